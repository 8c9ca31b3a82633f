//! Tells what cannot be read because its reader lacks descriptors or memory from what is not there to be read.
//!
//! A file of `/proc` that does not open means, as a rule, that its process has ended or is none of the reader's business, and so has
//! nothing. After a shortage nothing is known.

use crate::{Errno, Result};
use std::ffi::OsString;
use std::io;
use std::str::FromStr;

/// What was read; nothing if that failed for another reason than a shortage.
///
/// # Errors
/// `EMFILE`, `ENFILE` and `ENOMEM`.
pub fn or_nothing<T: Default>(read: core::result::Result<T, impl Into<io::Error>>) -> Result<T> {
    let error: io::Error = match read {
        Ok(found) => return Ok(found),
        Err(error) => error.into(),
    };
    match Errno::from_io_error(&error) {
        Some(errno @ (Errno::MFILE | Errno::NFILE | Errno::NOMEM)) => Err(errno),
        _ => Ok(T::default()),
    }
}

/// The names in a folder that are numbers: of processes, threads or descriptors.
///
/// # Errors
/// As [`or_nothing`].
pub fn numbers_in<T: FromStr>(folder: &str) -> Result<Vec<T>> {
    let names: io::Result<Vec<OsString>> = std::fs::read_dir(folder)
        .and_then(|all| all.map(|entry| entry.map(|entry| entry.file_name())).collect());
    Ok(or_nothing(names)?.iter().filter_map(|name| name.to_str()?.parse().ok()).collect())
}

/// For tests: runs the calling one in a process of its own, which may open so many more descriptors.
///
/// # Panics
/// If it fails there.
pub fn with_free_descriptors(free: u64, test: impl FnOnce()) {
    use rustix::process::{Resource, Rlimit, setrlimit};
    use std::os::fd::AsRawFd;
    const INSIDE: &str = "DUNIX_TEST_SHORTAGE";
    if std::env::var_os(INSIDE).is_some() {
        let next = std::fs::File::open("/dev/null").unwrap().as_raw_fd();
        let most = Some(u64::try_from(next).unwrap() + free);
        setrlimit(Resource::Nofile, Rlimit { current: most, maximum: most }).unwrap();
        return test();
    }
    let mut own = std::process::Command::new(std::env::current_exe().unwrap());
    own.args(["--exact", std::thread::current().name().unwrap()]).env(INSIDE, "1");
    let said = String::from_utf8(own.output().unwrap().stdout).unwrap();
    assert!(said.contains(" 1 passed"), "{said}");
}
