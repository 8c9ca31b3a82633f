//! Paths below `/proc` that name a process.
//!
//! The host's `/proc` knows host PIDs; guests name processes of the fabric. The shim rewrites the
//! number and answers what the host would answer wrongly (`exe` is the shim there, `self` a host PID).

/// What a path below `/proc` means.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProcPath<'a> {
    /// `/proc/self` or `/proc/thread-self` itself (a symbolic link whose text is a PID).
    SelfLink {
        /// It was `thread-self`.
        of_thread: bool,
    },
    /// `exe` of the caller: the program, not the shim.
    OwnExe,
    /// A text below `/proc/thread-self` that has numbers of processes.
    OwnThread {
        /// Its name, beginning with `/`.
        rest: &'a [u8],
    },
    /// `/proc/<pid>` and what follows, `rest` being empty or beginning with `/`.
    Process {
        /// The PID of the fabric.
        pid: u32,
        /// The remainder.
        rest: &'a [u8],
    },
}

/// Reads a path; `None` if it is outside `/proc` or names no process.
#[must_use]
pub fn parse(path: &[u8], own_pid: u32) -> Option<ProcPath<'_>> {
    let below = path.strip_prefix(b"/proc/")?;
    let below = &below[below.iter().position(|&b| b != b'/').unwrap_or(below.len())..];
    let end = below.iter().position(|&b| b == b'/').unwrap_or(below.len());
    let (name, rest) = below.split_at(end);
    let of_thread = name == b"thread-self";
    if of_thread || name == b"self" {
        return match rest {
            b"" => Some(ProcPath::SelfLink { of_thread }),
            b"/exe" => Some(ProcPath::OwnExe),
            b"/stat" | b"/status" | CHILDREN if of_thread => Some(ProcPath::OwnThread { rest }),
            b"/stat" | b"/status" | b"/mountinfo" if !of_thread => {
                Some(ProcPath::Process { pid: own_pid, rest })
            }
            _ if !of_thread && is_tasks(rest) => Some(ProcPath::Process { pid: own_pid, rest }),
            _ => None,
        };
    }
    let pid = number(name)?;
    if pid == own_pid && rest == b"/exe" {
        Some(ProcPath::OwnExe)
    } else {
        Some(ProcPath::Process { pid, rest })
    }
}

/// Whether a path that begins like this may be below `/proc`. A prefix of `/` doubles the slash.
#[must_use]
#[inline]
pub fn may_begin_proc(start: [u8; 6]) -> bool {
    matches!(&start, b"/proc/" | b"//proc")
}

/// Makes one slash of each `//` and `/./` in a path below `/proc`.
#[must_use]
pub fn tidy(path: &mut [u8]) -> &[u8] {
    if !path.starts_with(b"/proc/") && !path.starts_with(b"//proc/") {
        return path;
    }
    let mut used = 0;
    for at in 0..path.len() {
        path[used] = path[at];
        used = match path[..=used] {
            [.., b'/', b'/'] => used,
            [.., b'/', b'.', b'/'] => used - 1,
            _ => used + 1,
        };
    }
    &path[..used]
}

fn is_tasks(rest: &[u8]) -> bool {
    rest.strip_prefix(b"/task").is_some_and(|below| below.is_empty() || below[0] == b'/')
}

/// The list of a thread's children, of which the host knows nothing.
pub const CHILDREN: &[u8] = b"/children";

/// Texts of a process that hold nothing which leads to an object of its node. (`oom_score_adj` may be written.)
const TEXTS: [&[u8]; 20] = [
    b"/stat",
    b"/status",
    b"/cmdline",
    b"/comm",
    b"/statm",
    b"/limits",
    b"/wchan",
    b"/sched",
    b"/schedstat",
    b"/oom_score",
    b"/loginuid",
    b"/sessionid",
    b"/cgroup",
    b"/mountinfo",
    CHILDREN,
    b"/io",
    b"/environ",
    b"/maps",
    b"/smaps",
    b"/auxv",
];

/// Whether the nodes compose a file of another process: wherever that is at this instant, and with the fabric's
/// numbers. `rest` is what follows the process's folder. What is left leads to objects (`fd/3`, `ns/net`), which the host
/// has while the process is on the same node.
#[must_use]
pub fn is_composed(rest: &[u8]) -> bool {
    matches!(rest, b"" | b"/" | b"/exe" | b"/fd" | b"/fd/")
        || TEXTS.contains(&rest)
        || match thread_of(rest) {
            Some((_, file)) => matches!(file, b"" | b"/") || TEXTS.contains(&file),
            None => is_tasks(rest),
        }
}

/// The thread that what follows `/proc/<pid>` names, and what follows it in turn.
#[must_use]
pub fn thread_of(rest: &[u8]) -> Option<(u32, &[u8])> {
    let below = rest.strip_prefix(b"/task/")?;
    let end = below.iter().position(|&b| b == b'/').unwrap_or(below.len());
    let (name, rest) = below.split_at(end);
    Some((number(name)?, rest))
}

/// Writes a path of the host's that leads below `/proc/<pid>` with the numbers that `shown` gives for the process and its thread.
/// Returns the bytes used; `None` if it is no such path, a number has none, or `out` is too short.
pub fn renumbered(
    path: &[u8],
    shown: impl Fn(u32) -> Option<u32>,
    out: &mut [u8],
) -> Option<usize> {
    let below = path.strip_prefix(b"/proc/")?;
    let (name, rest) = below.split_at(below.iter().position(|&b| b == b'/').unwrap_or(below.len()));
    let mut used = 0;
    let mut add = |text: &[u8], id: Option<u32>| {
        out.get_mut(used..used + text.len())?.copy_from_slice(text);
        used += text.len();
        if let Some(id) = id {
            used += write_number(shown(id)?.into(), &mut out[used..])?;
        }
        Some(used)
    };
    add(b"/proc/", Some(number(name)?))?;
    match thread_of(rest) {
        Some((thread, rest)) => add(b"/task/", Some(thread)).and_then(|_| add(rest, None)),
        None => add(rest, None),
    }
}

/// Reads a path that stands for a descriptor of the caller: `/dev/fd/N`, `/dev/stdin` and kin,
/// `/proc/self/fd/N`, and the same by `own`, its PID.
#[must_use]
pub fn own_descriptor(path: &[u8], own: u32) -> Option<u32> {
    match path {
        b"/dev/stdin" => Some(0),
        b"/dev/stdout" => Some(1),
        b"/dev/stderr" => Some(2),
        _ => {
            let by_number = || match parse(path, own)? {
                ProcPath::Process { pid, rest } if pid == own => descriptor(rest),
                _ => None,
            };
            let name = [&b"/dev/fd/"[..], b"/proc/self/fd/", b"/proc/thread-self/fd/"]
                .into_iter()
                .find_map(|folder| path.strip_prefix(folder));
            name.map_or_else(by_number, number)
        }
    }
}

/// Reads the path of what is told of a descriptor of the caller: `/proc/self/fdinfo/N`, and the same by `own`, its PID.
#[must_use]
pub fn own_descriptor_info(path: &[u8], own: u32) -> Option<u32> {
    let by_name = [&b"/proc/self"[..], b"/proc/thread-self"].map(|own| path.strip_prefix(own));
    let by_number = || match parse(path, own)? {
        ProcPath::Process { pid, rest } if pid == own => Some(rest),
        _ => None,
    };
    number(by_name[0].or(by_name[1]).or_else(by_number)?.strip_prefix(b"/fdinfo/")?)
}

/// Reads `/fd/<fd>`, as it follows the folder of a process.
#[must_use]
pub fn descriptor(rest: &[u8]) -> Option<u32> {
    number(rest.strip_prefix(b"/fd/")?)
}

/// Whether what follows the folder of a process leads to an object that the kernel of its node alone can open.
#[must_use]
pub fn is_object(rest: &[u8]) -> bool {
    matches!(rest, b"/mem" | b"/pagemap")
        || descriptor(rest).is_some()
        || [&b"/ns/"[..], b"/map_files/"]
            .into_iter()
            .any(|folder| rest.strip_prefix(folder).is_some_and(|name| !name.is_empty()))
}

/// Whether a path that begins like this may be a number, and no more.
#[must_use]
pub fn may_begin_number(start: [u8; 6]) -> bool {
    start[0] != 0 && start.iter().take_while(|byte| **byte != 0).all(u8::is_ascii_digit)
}

/// Whether a path that begins like this may need the kernel of a process if it is looked up in that one's folder: it leads to an
/// [object](is_object), or to what another process may write.
#[must_use]
pub fn may_begin_kernels(start: [u8; 6]) -> bool {
    matches!(
        &start,
        [b'f', b'd', b'/', ..]
            | [b'n', b's', b'/', ..]
            | [b'm', b'e', b'm', 0, ..]
            | b"pagema"
            | b"map_fi"
            | b"oom_sc"
            | b"oom_ad"
            | b"clear_"
            | b"coredu"
            | b"uid_ma"
            | b"gid_ma"
            | b"setgro"
    )
}

/// The last name of a path if it is that of one of `lists`, which are given below `/proc`. The caller's folder has those of `net`, too.
#[must_use]
pub fn list<'a>(path: &'a [u8], lists: &[&str]) -> Option<&'a [u8]> {
    let below = path.strip_prefix(b"/proc/")?;
    let own = below.strip_prefix(b"self/").or_else(|| below.strip_prefix(b"thread-self/"));
    let below = own.filter(|own| own.starts_with(b"net/")).unwrap_or(below);
    below
        .rsplit(|&byte| byte == b'/')
        .next()
        .filter(|_| lists.iter().any(|it| it.as_bytes() == below))
}

/// Reads the path of a list of IPC objects, `/proc/sysvipc/shm` or `msg`; says which of its columns, counted from 0,
/// are processes.
#[must_use]
pub fn ipc_list(path: &[u8]) -> Option<[usize; 2]> {
    match path {
        b"/proc/sysvipc/shm" => Some([4, 5]),
        b"/proc/sysvipc/msg" => Some([5, 6]),
        _ => None,
    }
}

/// Reads the path of a pseudo-terminal, `/dev/pts/N`.
#[must_use]
pub fn pseudo_terminal(path: &[u8]) -> Option<u32> {
    number(path.strip_prefix(b"/dev/pts/")?)
}

/// Whether a path that begins like this needs the fabric's numbers, or all pages, if it is looked up in `/proc/self`.
#[must_use]
pub fn may_begin_own(start: [u8; 6]) -> bool {
    matches!(&start, b"status" | b"mounti")
        || matches!(start.first_chunk(), Some(b"exe\0" | b"mem\0"))
        || matches!(start.first_chunk(), Some(b"stat\0" | b"task\0" | b"task/"))
}

/// Whether a path that begins like this is a process's if it is looked up in `/proc`: `self`, `thread-self`, or a number.
#[must_use]
pub fn may_begin_process(start: [u8; 6]) -> bool {
    let name = start.split(|&byte| byte == b'/' || byte == 0).next().unwrap_or(&start);
    match name.first() {
        Some(b'1'..=b'9') => name.iter().all(u8::is_ascii_digit),
        Some(b's') => name == b"self",
        Some(b't') => name == b"thread",
        _ => false,
    }
}

/// Reads a decimal number without sign or leading zero, below 2^30.
#[must_use]
pub fn number(text: &[u8]) -> Option<u32> {
    decimal(text).and_then(|value| u32::try_from(value).ok()).filter(|&pid| pid < 1 << 30)
}

fn decimal(text: &[u8]) -> Option<u64> {
    if text.is_empty() || text.len() > 10 || (text[0] == b'0' && text.len() > 1) {
        return None;
    }
    text.iter().try_fold(0u64, |sum, &digit| {
        digit.is_ascii_digit().then(|| sum * 10 + u64::from(digit - b'0'))
    })
}

/// Reads the link of a descriptor of a pipe without a name, `pipe:[N]`, or of a socket, `socket:[N]`: what comes before the number, and
/// that.
#[must_use]
pub fn numbered(link: &[u8]) -> Option<(&'static [u8], u64)> {
    const KINDS: [&[u8]; 2] = [b"pipe:[", b"socket:["];
    let kind = KINDS.into_iter().find(|kind| link.starts_with(kind))?;
    Some((kind, decimal(link[kind.len()..].strip_suffix(b"]")?)?))
}

/// Writes such a link at the start of `out`; returns the bytes used.
pub fn numbered_link(kind: &'static [u8], number: u64, out: &mut [u8; 32]) -> usize {
    let (start, rest) = out.split_at_mut(kind.len());
    start.copy_from_slice(kind);
    // Twenty digits have room.
    let digits = write_number(number, rest).unwrap_or(0);
    rest[digits] = b']';
    kind.len() + digits + 1
}

/// Reads the number in the link of a namespace, such as `net:[N]` (namespaces(7)).
#[must_use]
pub fn namespace_number(link: &[u8]) -> Option<u64> {
    decimal(link.strip_suffix(b"]")?.rsplit(|&byte| byte == b'[').next()?)
}

/// Reads a line of an epoll set's `fdinfo` (proc_pid_fdinfo(5)): the descriptor that is watched, for which events, and its data.
#[must_use]
pub fn watched(line: &[u8]) -> Option<(u32, u32, u64)> {
    let mut words = line.split(|&byte| byte == b' ').filter(|word| !word.is_empty());
    let mut value = |name: &[u8]| words.next().filter(|word| *word == name).and(words.next());
    let (fd, events, data) = (value(b"tfd:")?, value(b"events:")?, value(b"data:")?);
    Some((number(fd)?, u32::try_from(hexadecimal(events)?).ok()?, hexadecimal(data)?))
}

fn hexadecimal(text: &[u8]) -> Option<u64> {
    let digit = |byte: u8| char::from(byte).to_digit(16).map(u64::from);
    let is_number = (1..=16).contains(&text.len());
    text.iter().filter(|_| is_number).try_fold(0, |sum, &byte| Some(sum << 4 | digit(byte)?))
}

/// Writes `value` in decimal at the start of `out`; returns the bytes used, or `None` if too few.
pub fn write_number(value: u64, out: &mut [u8]) -> Option<usize> {
    let mut digits = [0u8; 20];
    let mut at = digits.len();
    let mut rest = value;
    loop {
        at -= 1;
        digits[at] = b'0' + u8::try_from(rest % 10).unwrap_or(0);
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    let text = &digits[at..];
    out.get_mut(..text.len())?.copy_from_slice(text);
    Some(text.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_and_descriptors_are_recognized() {
        let name = |path: &'static [u8]| list(path, &["net/tcp", "locks"]);
        assert_eq!([name(b"/proc/net/tcp"), name(b"/proc/self/net/tcp")], [Some(&b"tcp"[..]); 2]);
        assert_eq!(name(b"/proc/locks"), Some(&b"locks"[..]));
        assert_eq!([name(b"/proc/self/locks"), name(b"/proc/net/tcp6")], [None; 2]);
        assert_eq!([descriptor(b"/fd/0"), descriptor(b"/fd/3/x")], [Some(0), None]);
        assert!(is_object(b"/fd/3") && is_object(b"/ns/net") && is_object(b"/mem"));
        assert!(!is_object(b"/fd/") && !is_object(b"/ns/") && !is_object(b"/maps"));
        assert!(may_begin_number(*b"0\0abcd") && !may_begin_number(*b"12/sta"));
        assert!([*b"fd/3\0x", *b"mem\0ab", *b"oom_sc"].into_iter().all(may_begin_kernels));
        assert!(![*b"fdinfo", *b"memory", *b"status"].into_iter().any(may_begin_kernels));
    }

    #[test]
    fn processes_are_recognized_in_their_folder() {
        let is = |start: &[u8; 6]| may_begin_process(*start);
        assert!(is(b"self/x") && is(b"self\0x") && is(b"thread") && is(b"12/sta") && is(b"123456"));
        assert!(
            !is(b"selfie")
                && !is(b"src/a.")
                && !is(b"12a/b\0")
                && !is(b"0\0....")
                && !is(b"/self/")
        );
    }

    #[test]
    fn a_watched_descriptor_is_read() {
        let line = b"tfd:       16 events: 8000201d data:     7ffe12345678  pos:0 ino:1f sdev:8";
        assert_eq!(watched(line), Some((16, 0x8000_201d, 0x7ffe_1234_5678)));
        assert_eq!((watched(b"flags:\t02"), watched(b"tfd: 1 events: x data: 0")), (None, None));
    }

    #[test]
    fn names_of_processes_are_found() {
        assert_eq!(parse(b"/proc/12/stat", 7), Some(ProcPath::Process { pid: 12, rest: b"/stat" }));
        assert_eq!(parse(b"/proc//12", 7), Some(ProcPath::Process { pid: 12, rest: b"" }));
        assert_eq!(parse(b"/proc/7/exe", 7), Some(ProcPath::OwnExe));
        assert_eq!(parse(b"/proc/8/exe", 7), Some(ProcPath::Process { pid: 8, rest: b"/exe" }));
        assert_eq!(parse(b"/proc/self/exe", 7), Some(ProcPath::OwnExe));
        assert_eq!(parse(b"/proc/self", 7), Some(ProcPath::SelfLink { of_thread: false }));
        assert_eq!(
            parse(b"/proc/self/stat", 7),
            Some(ProcPath::Process { pid: 7, rest: b"/stat" })
        );
        assert_eq!(parse(b"/proc/self/fd/3", 7), None);
        let of_thread = ProcPath::OwnThread { rest: b"/status" };
        assert_eq!(parse(b"/proc/thread-self/status", 7), Some(of_thread));
        assert_eq!(parse(b"/proc/thread-self/comm", 7), None);
        let tasks = ProcPath::Process { pid: 7, rest: b"/task" };
        assert_eq!(parse(b"/proc/self/task", 7), Some(tasks));
        let task = ProcPath::Process { pid: 7, rest: b"/task/8/comm" };
        assert_eq!(parse(b"/proc/self/task/8/comm", 7), Some(task));
    }

    #[test]
    fn files_with_numbers_are_composed() {
        for rest in [&b""[..], b"/", b"/stat", b"/exe", b"/task", b"/task/8", b"/task/8/stat"] {
            assert!(is_composed(rest));
        }
        for rest in [&b"/oom_score_adj"[..], b"/fd/1", b"/mem", b"/tasks", b"/cwd", b"/task/8/mem"]
        {
            assert!(!is_composed(rest));
        }
    }

    #[test]
    fn other_paths_are_left_alone() {
        for path in
            [&b"/proc"[..], b"/proc/", b"/proc/cpuinfo", b"/proc/01", b"/proc/12x", b"/etc/12"]
        {
            assert_eq!(parse(path, 7), None);
        }
        assert_eq!(parse(b"/proc/4294967297/x", 7), None);
    }

    #[test]
    fn folders_of_the_host_get_the_fabrics_numbers() {
        let is = |path: &[u8], wanted: Option<&[u8]>| {
            let mut out = [0; 24];
            let used = renumbered(path, |id| (id < 9).then_some(id * 100), &mut out);
            assert_eq!(used.map(|used| &out[..used]), wanted);
        };
        is(b"/proc/7", Some(b"/proc/700"));
        is(b"/proc/7/task/8/fd", Some(b"/proc/700/task/800/fd"));
        is(b"/proc/7/task/8/fdinfo", None);
        is(b"/proc/9", None);
        is(b"/proc/sys", None);
    }

    #[test]
    fn threads_have_names() {
        assert_eq!(thread_of(b"/task/12/mem"), Some((12, &b"/mem"[..])));
        assert_eq!(thread_of(b"/task/12"), Some((12, &b""[..])));
        assert_eq!(thread_of(b"/task"), None);
        assert_eq!(thread_of(b"/task/x/mem"), None);
    }

    #[test]
    fn descriptors_have_names() {
        assert_eq!(own_descriptor(b"/dev/fd/63", 7), Some(63));
        assert_eq!(own_descriptor(b"/proc/self/fd/0", 7), Some(0));
        assert_eq!(own_descriptor(b"/dev/stderr", 7), Some(2));
        assert_eq!(own_descriptor(b"/dev/fd/6x", 7), None);
        assert_eq!([7, 8].map(|own| own_descriptor(b"/proc/7/fd/3", own)), [Some(3), None]);
        assert_eq!(own_descriptor(b"/dev/fd", 7), None);
        assert_eq!(pseudo_terminal(b"/dev/pts/12"), Some(12));
        assert_eq!(pseudo_terminal(b"/dev/pts/ptmx"), None);
    }

    #[test]
    fn links_with_numbers_are_read_and_written() {
        for link in [&b"pipe:[4294967295]"[..], b"socket:[7]"] {
            let mut out = [0; 32];
            let (kind, number) = numbered(link).unwrap();
            let used = numbered_link(kind, number, &mut out);
            assert_eq!(&out[..used], link);
        }
        for other in [&b"pipe:[]"[..], b"pipe:[7", b"net:[7]", b"pipe:[07]", b"/pipe:[7]"] {
            assert_eq!(numbered(other), None);
        }
        assert_eq!(namespace_number(b"net:[4026531840]"), Some(4_026_531_840));
        assert_eq!(namespace_number(b"net:[4026"), None);
    }

    #[test]
    fn numbers_are_written_in_decimal() {
        let mut out = [0; 4];
        assert_eq!(write_number(0, &mut out), Some(1));
        assert_eq!(write_number(9075, &mut out), Some(4));
        assert_eq!(&out, b"9075");
        assert_eq!(write_number(12345, &mut out), None);
    }
}
