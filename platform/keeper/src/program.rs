//! Finding a program in the guest's tree, with the guest's rights, as execvp(3) and execve(2) do.

use crate::protocol::Program;
use dunix_guest_abi::script::{self, Script};
use dunix_linux::Errno;
use rustix::fs::{Access, AtFlags, CWD, FileType, Mode, OFlags, accessat, fstat, open};
use std::os::fd::{AsRawFd, OwnedFd};

/// A program that can be loaded.
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) file: OwnedFd,
    /// Its absolute path, links followed.
    pub(crate) path: Vec<u8>,
    /// What the caller named: the script's path for a script.
    pub(crate) exec_fn: Vec<u8>,
    /// The arguments, rewritten for a script.
    pub(crate) argv: Vec<Vec<u8>>,
}

/// Who reads a script that names no interpreter (execvp(3)).
const SHELL: Script<'_> = Script { interpreter: b"/bin/sh", argument: None };

/// Finds the program and follows `#!` lines. One that a user has named, and so is searched for, may be text without such a line; `ELIBACC`
/// says that its interpreter is missing, not itself.
pub(crate) fn find(program: &Program, argv: &[Vec<u8>]) -> Result<Found, Errno> {
    let named = candidate(program)?;
    let mut argv = argv.to_vec();
    let mut path = named.clone();
    let mut meant = program.meant;
    let is_users = program.search.is_some();
    for depth in 0..=script::DEPTH_MAX {
        let file = match open_executable(&path) {
            Err(Errno::NOENT) if is_users && depth > 0 => Err(Errno::LIBACC),
            opened => opened,
        }?;
        if meant.take().is_some_and(|it| !fstat(&file).is_ok_and(|found| it.is_found(&found))) {
            return Err(Errno::NOENT);
        }
        let mut head = [0; script::HEAD_BYTES];
        let length = rustix::io::pread(&file, &mut head, 0)?;
        let head = &head[..length];
        if head.starts_with(b"\x7fELF") {
            if !is_of_this_machine(head) {
                return Err(Errno::NOEXEC);
            }
            let link = format!("/proc/self/fd/{}", file.as_raw_fd());
            let target = rustix::fs::readlink(link, Vec::new());
            let canonical = target.map_or(path, |target| target.into_bytes());
            return Ok(Found { file, path: canonical, exec_fn: named, argv });
        }
        let is_plain = is_users && depth == 0 && !head.starts_with(b"#!") && !head.contains(&0);
        let script = script::parse(head).or(is_plain.then_some(SHELL));
        let Script { interpreter, argument } = script.ok_or(Errno::NOEXEC)?;
        let rest = argv.drain(..).skip(1).collect::<Vec<_>>();
        argv.push(interpreter.to_vec());
        argv.extend(argument.map(<[u8]>::to_vec));
        argv.push(path);
        argv.extend(rest);
        path = interpreter.to_vec();
    }
    Err(Errno::LOOP)
}

/// Whether an ELF header is of a 64-bit program for x86-64 (elf(5): `EI_CLASS`, `e_machine`).
fn is_of_this_machine(head: &[u8]) -> bool {
    const CLASS_64: u8 = 2;
    const MACHINE_X86_64: [u8; 2] = 62u16.to_le_bytes();
    head.get(4) == Some(&CLASS_64) && head.get(18..20) == Some(&MACHINE_X86_64)
}

/// The path as given if it has a slash or no search is wanted, else the first that `PATH` offers.
fn candidate(program: &Program) -> Result<Vec<u8>, Errno> {
    let Some(search) = &program.search else { return Ok(program.path.clone()) };
    if program.path.is_empty() {
        return Err(Errno::NOENT);
    }
    if program.path.contains(&b'/') {
        return Ok(program.path.clone());
    }
    let mut denied = false;
    for directory in search.split(|&b| b == b':') {
        let directory = if directory.is_empty() { b"." } else { directory };
        let path = [directory, b"/", &program.path].concat();
        match open_executable(&path) {
            Ok(_) => return Ok(path),
            // A shell looks whether it is there: a directory that cannot be searched has nothing.
            Err(Errno::ACCESS) => {
                denied |= accessat(CWD, &path, Access::EXISTS, AtFlags::empty()).is_ok()
            }
            Err(_) => {}
        }
    }
    Err(if denied { Errno::ACCESS } else { Errno::NOENT })
}

fn open_executable(path: &[u8]) -> Result<OwnedFd, Errno> {
    accessat(CWD, path, Access::EXEC_OK, AtFlags::EACCESS)?;
    let file = open(path, OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK, Mode::empty())?;
    match FileType::from_raw_mode(fstat(&file)?.st_mode) {
        FileType::RegularFile => Ok(file),
        _ => Err(Errno::ACCESS),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::Meant;

    #[test]
    fn a_program_is_the_one_that_was_meant_or_none() {
        let stat = rustix::fs::stat("/bin/sh").unwrap();
        let refusal = |device, inode| {
            let meant = Some(Meant { inode, device: Some(device) });
            find(&Program { path: b"/bin/sh".to_vec(), search: None, meant }, &[]).err()
        };
        assert_eq!(refusal(stat.st_dev, stat.st_ino), None);
        assert_eq!(refusal(stat.st_dev, stat.st_ino + 1), Some(Errno::NOENT));
        assert_eq!(refusal(stat.st_dev + 1, stat.st_ino), Some(Errno::NOENT));
    }

    #[test]
    fn an_interpreter_whose_name_may_be_cut_is_refused() {
        let file = rustix::fs::memfd_create("script", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
        rustix::io::write(&file, format!("#!/{}\n", "a".repeat(300)).as_bytes()).unwrap();
        let path = format!("/proc/self/fd/{}", file.as_raw_fd()).into_bytes();
        assert_eq!(find(&Program { path, ..Program::default() }, &[]).err(), Some(Errno::NOEXEC));
    }

    #[test]
    fn only_what_a_user_names_may_lack_its_first_line() {
        let errors = |text: &[u8]| {
            let file = rustix::fs::memfd_create("script", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
            rustix::io::write(&file, text).unwrap();
            let path = format!("/proc/self/fd/{}", file.as_raw_fd()).into_bytes();
            [Some(Vec::new()), None]
                .map(|search| find(&Program { path: path.clone(), search, meant: None }, &[]).err())
        };
        assert_eq!(errors(b"echo\n"), [None, Some(Errno::NOEXEC)]);
        assert_eq!(errors(b"MZ\0\0"), [Some(Errno::NOEXEC); 2]);
        assert_eq!(errors(b"#!/bin/sh\r\n"), [Some(Errno::LIBACC), Some(Errno::NOENT)]);
    }

    #[test]
    fn programs_are_searched_and_scripts_followed() {
        let search = Some(b"/nonexistent:/usr/bin:/bin".to_vec());
        let program = Program { path: b"sh".to_vec(), search: search.clone(), meant: None };
        let found = find(&program, &[b"sh".to_vec()]).unwrap();
        assert!(found.path.starts_with(b"/"), "{:?}", found.path);
        assert_eq!(found.argv, [b"sh".to_vec()]);
        let missing = Program { path: b"no-such-program-here".to_vec(), search, meant: None };
        assert_eq!(find(&missing, &[]).err(), Some(Errno::NOENT));
        let directory = Program { path: b"/tmp".to_vec(), ..Program::default() };
        assert_eq!(find(&directory, &[]).err(), Some(Errno::ACCESS));
    }
}
