//! Small files of the tree that the daemon itself reads and writes, on a thread that is [among guests](super::volumes::among_guests).
//!
//! The guests' root may have put anything in their places: none leads to what the daemon has, nor holds it up.

use dunix_linux::place::open_inside;
use rustix::fs::{AtFlags, Mode, OFlags, mkdirat, openat, unlinkat};
use rustix::io::Errno;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// What is behind so many bytes is not read.
const BYTES_MAX: u64 = 16 << 20;

/// The text of a regular file; what is no UTF-8 is replaced.
pub(super) fn read(path: &str) -> io::Result<String> {
    let file = File::from(open_inside(path, OFlags::NONBLOCK | OFlags::NOCTTY)?);
    if !file.metadata()?.is_file() {
        return Err(Errno::INVAL.into());
    }
    let mut bytes = Vec::new();
    file.take(BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy_owned(bytes))
}

/// Makes an empty file in the place of what has this path.
pub(super) fn replace(path: &str) -> io::Result<File> {
    let path = Path::new(path);
    let (folder, name) = path.parent().zip(path.file_name()).ok_or(Errno::INVAL)?;
    let folder = open_inside(folder, OFlags::PATH)?;
    match unlinkat(&folder, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => {}
        Err(errno) => return Err(errno.into()),
    }
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    Ok(File::from(openat(&folder, name, flags, Mode::from_raw_mode(0o666))?))
}

/// Makes a folder and those above it, unless they are there. Follows no symbolic link: a user may have made it.
pub(super) fn make_folders(path: &str) -> io::Result<()> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut folder = open_inside("/", flags)?;
    for name in path.split('/').filter(|name| !name.is_empty()) {
        match mkdirat(&folder, name, Mode::from_raw_mode(0o755)) {
            Ok(()) | Err(Errno::EXIST) => folder = openat(&folder, name, flags, Mode::empty())?,
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::{CWD, FileType, mknodat};
    use std::io::Write;

    #[test]
    fn only_regular_files_that_are_not_the_daemon_s_are_used() {
        let path = std::env::temp_dir().join(format!("dunix-settings-{}", std::process::id()));
        let path = path.to_str().unwrap();
        mknodat(CWD, path, FileType::Fifo, Mode::RWXU, 0).unwrap();
        assert!(read(path).is_err());
        replace(path).unwrap().write_all(b"text").unwrap();
        let linked = format!("/proc/self/root{path}");
        assert!(replace(&linked).is_err());
        for other in [linked.as_str(), "/proc/self/cmdline", "/dev/zero"] {
            assert!(read(other).is_err(), "{other}");
        }
        assert_eq!(read(path).unwrap(), "text");
        assert!(make_folders(&format!("{linked}.folder")).is_err());
        std::fs::remove_file(path).unwrap();
    }
}
