//! [Fault points](dunix_linux::fault) of an authority.
//!
//! | point | what is done there | and what is not |
//! |---|---|---|
//! | `rename.asked`, and so for each request by its [name](FileRequest::name) | it is made and in the journal | others have not been recalled, the asker has no answer |
//! | `rename.told` | the same of one that a node has made by itself | those that it has made later |
//! | `append.noted` | the journal has the size to come | the bytes are not written |
//! | `copy-up.copied` | a file of the machine has an object | the journal does not know it |
//! | `resize.cut` | the object has its new size | its time and mode are the old ones |

use dunix_wire::files::FileRequest;

/// Has the fault, if this is its point.
pub(crate) fn reach(request: &FileRequest, when: &str) {
    dunix_linux::fault::reach(request.name(), when);
}
