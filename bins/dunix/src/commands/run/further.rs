//! Descriptors beyond the standard three that go along: those that `--fd` names, or an argument, as a shell's `<(...)` does.
//!
//! Not all that are inherited: an input is read ahead, which would take make's tokens, or the list of a loop that reads from descriptor 3.

use super::streams::End;
use crate::cli::RunArgs;
use dunix_admin_api::{Direction, Stream};
use rustix::fs::{FileType, OFlags, fcntl_getfl, fstat};
use std::{
    collections::{BTreeMap, BTreeSet},
    os::fd::OwnedFd,
};

#[derive(Default)]
pub(super) struct Further(Vec<(End, Direction)>);

impl Further {
    /// Takes them over, so nothing of this process may be open yet. An error is the user's.
    pub(super) fn named_by(args: &RunArgs) -> Result<Further, String> {
        let mentioned = args.command.iter().filter_map(|argument| number_in(argument.to_str()?));
        let numbers: BTreeSet<u8> = mentioned.chain(args.fd.iter().copied()).collect();
        let mut further = Vec::new();
        for number in numbers {
            let fd = dunix_linux::descriptors::inherited(number.into());
            match fd.map(|fd| (direction_of(&fd), fd)) {
                Some((Ok(direction), fd)) => {
                    further.push((End::Further(Stream(number), fd), direction));
                }
                Some((Err(why), _)) => return Err(format!("descriptor {number} {why}")),
                None if args.fd.contains(&number) => {
                    return Err(format!("descriptor {number} is not open"));
                }
                // The program may open it itself.
                None => {}
            }
        }
        Ok(Further(further))
    }

    pub(super) fn directions(&self) -> BTreeMap<Stream, Direction> {
        self.0.iter().map(|(end, direction)| (end.stream(), *direction)).collect()
    }

    pub(super) fn take(&mut self) -> Vec<(End, Direction)> {
        std::mem::take(&mut self.0)
    }
}

/// The further descriptor whose path an argument is, alone or as the value of an option. A script that ends with one is no such argument.
fn number_in(argument: &str) -> Option<u8> {
    let split = ["/dev/fd/", "/proc/self/fd/"].iter().find_map(|own| argument.rsplit_once(own));
    let (option, number) = split?;
    let number = number.parse().ok().filter(|number| Stream(*number) > Stream::STDERR);
    number.filter(|_| !option.contains(char::is_whitespace))
}

/// The error says why a pipe cannot stand for it.
fn direction_of(fd: &OwnedFd) -> Result<Direction, &'static str> {
    if fstat(fd).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_dir()) {
        return Err("is a directory, and only bytes go along");
    }
    match fcntl_getfl(fd).map(|flags| flags & OFlags::ACCMODE) {
        Ok(OFlags::RDONLY) => Ok(Direction::Input),
        Ok(OFlags::WRONLY) => Ok(Direction::Output),
        _ => Err("goes along as a pipe, so it must be open either for reading or for writing"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_counts_alone_or_behind_an_option() {
        for named in ["/dev/fd/63", "/proc/self/fd/63", "--from=/dev/fd/63", "-f/dev/fd/63"] {
            assert_eq!(number_in(named), Some(63), "{named}");
        }
        for other in ["/dev/fd/2", "/dev/fd/", "/dev/fd/3/x", "exec 3<f; cat /dev/fd/3", "63"] {
            assert_eq!(number_in(other), None, "{other}");
        }
    }
}
