//! Machines of a test: network and mount namespaces of their own, each with one end of a cable to a common switch.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Once;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

pub(crate) const DUNIX: &str = env!("CARGO_BIN_EXE_dunix");
/// How long a machine's node may take to end after SIGTERM. The first one waits for a disk that other tests write to.
const ENDS_WITHIN: Timespec = Timespec { tv_sec: 25, tv_nsec: 0 };
/// What a node whose daemon was killed takes to end, many times over.
const SOON: Duration = Duration::from_secs(10);
/// More than anything that a test waits for may take.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
/// How often a test looks.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// A switch and the network namespaces that are plugged into it; the interface is `port` in each.
pub(crate) struct Link {
    switch: String,
    pub(crate) spaces: Vec<String>,
}

impl Link {
    pub(crate) fn new(machines: usize) -> Link {
        static LINKS: AtomicU32 = AtomicU32::new(0);
        static KILLED_BEFORE: Once = Once::new();
        KILLED_BEFORE.call_once(sweep);
        let number = LINKS.fetch_add(1, Ordering::Relaxed);
        let name = |what: &str| format!("dunix-{}-{number}-{what}", std::process::id());
        let spaces = (0..machines).map(|at| name(&at.to_string())).collect();
        let link = Link { switch: name("switch"), spaces };
        ip(&["netns", "add", &link.switch]);
        ip(&["-n", &link.switch, "link", "add", "bridge", "type", "bridge", "mcast_snooping", "0"]);
        ip(&["-n", &link.switch, "link", "set", "bridge", "up"]);
        for (at, space) in link.spaces.iter().enumerate() {
            ip(&["netns", "add", space]);
            link.plug(at);
        }
        link
    }

    /// One whose first so many machines can [lose power](Mains); `None` if this host cannot, and the test is said to be skipped.
    pub(crate) fn with_disks(machines: usize, disks: usize) -> Option<Link> {
        let link = Link::new(machines);
        let has_them = link.spaces[..disks].iter().all(|space| add_file_system(space));
        if !has_them {
            dunix_skip::skip("needs mke2fs, and ext4 on a loop device");
        }
        has_them.then_some(link)
    }

    fn plug(&self, machine: usize) {
        let (port, space) = (format!("p{machine}"), self.spaces[machine].as_str());
        let add = ["-n", &self.switch, "link", "add", &port, "type", "veth", "peer", "port"];
        ip(&[&add[..], &["netns", space]].concat());
        ip(&["-n", &self.switch, "link", "set", &port, "master", "bridge", "up"]);
        ip(&["-n", space, "link", "set", "port", "up"]);
    }

    /// Gives a machine another cable; what it had on the last one is gone.
    pub(crate) fn replace(&self, machine: usize) {
        ip(&["-n", &self.switch, "link", "delete", &format!("p{machine}")]);
        self.plug(machine);
    }

    /// Nothing passes to or from a machine any more, which its own end of the cable does not tell.
    pub(crate) fn cut(&self, machine: usize) {
        ip(&["-n", &self.switch, "link", "set", &format!("p{machine}"), "nomaster"]);
    }

    pub(crate) fn mend(&self, machine: usize) {
        ip(&["-n", &self.switch, "link", "set", &format!("p{machine}"), "master", "bridge"]);
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.spaces.iter().chain([&self.switch]).for_each(|space| remove(space));
    }
}

fn remove(space: &str) {
    let _ = Command::new("ip").args(["netns", "delete", space]).status();
    let _ = std::fs::remove_dir_all(disk(space));
}

/// Removes what tests have left that were killed.
fn sweep() {
    let places = [PathBuf::from("/run/netns"), std::env::temp_dir()];
    let entries = places.iter().flat_map(std::fs::read_dir).flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    for name in names.collect::<BTreeSet<_>>() {
        let process = name.strip_prefix("dunix-").and_then(|rest| rest.split('-').next());
        let process = process.filter(|process| process.parse::<u32>().is_ok());
        if process.is_some_and(|process| !Path::new("/proc").join(process).exists()) {
            remove(&name);
        }
    }
}

/// As [`Link`], with a router in place of the switch: machine `at` has the addresses `10.0.AT.2` and `fd00:AT::2`.
pub(crate) struct Routes(Link);

impl Routes {
    pub(crate) fn new(machines: usize) -> Routes {
        let routes = Routes(Link::new(machines));
        let router = &routes.0.switch;
        let forward = "echo 1 > /proc/sys/net/ipv4/ip_forward; echo 1 > /proc/sys/net/ipv6/conf/all/forwarding";
        ip(&["netns", "exec", router, "sh", "-ec", forward]);
        for (at, space) in routes.spaces().iter().enumerate() {
            routes.0.cut(at);
            for (net, bits) in [(format!("10.0.{at}."), "24"), (format!("fd00:{at}::"), "64")] {
                let (near, far) = (format!("{net}2/{bits}"), format!("{net}1/{bits}"));
                ip(&["-n", router, "address", "add", &far, "dev", &format!("p{at}"), "nodad"]);
                ip(&["-n", space, "address", "add", &near, "dev", "port", "nodad"]);
                ip(&["-n", space, "route", "add", "default", "via", &format!("{net}1")]);
            }
        }
        routes
    }

    pub(crate) fn spaces(&self) -> &[String] {
        &self.0.spaces
    }
}

pub(crate) fn ip(arguments: &[&str]) {
    let status = Command::new("ip").args(arguments).status().expect("ip runs");
    assert!(status.success(), "ip {arguments:?}");
}

/// Where a machine's own directories are.
pub(crate) fn disk(space: &str) -> PathBuf {
    std::env::temp_dir().join(space)
}

/// Gives a machine a file system of its own for `/var/lib`, so that it can [lose power](Mains); false: this host cannot.
fn add_file_system(space: &str) -> bool {
    let script = "mkdir -p \"$0/lib\" && mke2fs -q -t ext4 \"$0/image\" 512M && mount -o loop \"$0/image\" \"$0/lib\"";
    let tried =
        Command::new("unshare").args(["--mount", "sh", "-c", script]).arg(disk(space)).output();
    await_unmount(space);
    tried.expect("unshare runs").status.success()
}

fn await_unmount(space: &str) {
    let devices =
        || Command::new("losetup").arg("--associated").arg(disk(space).join("image")).output();
    wait_until("it is unmounted", || devices().expect("losetup runs").stdout.is_empty());
}

/// Whether keepers can freeze programs on this host; else the test is said to be skipped.
pub(crate) fn can_freeze() -> bool {
    let mounts = std::fs::read_to_string("/proc/self/mounts").expect("mounts");
    let can = mounts.contains(" cgroup2 rw");
    if !can {
        dunix_skip::skip("needs control groups of version 2");
    }
    can
}

/// Waits for what nobody announces.
pub(crate) fn wait_until(what: &str, is_so: impl Fn() -> bool) {
    let since = Instant::now();
    while !is_so() {
        assert!(since.elapsed() < PATIENCE, "never: {what}");
        std::thread::sleep(LOOK_EVERY);
    }
}

/// A machine on which a node runs.
pub(crate) struct Machine {
    node: Child,
    /// The lines that it has said, which somebody always takes: else it would wait in the end.
    said: Receiver<String>,
}

/// Takes what a node says, and keeps it in `DUNIX_KEEP_LOGS` if that is a directory.
fn listen(node: &mut Child, space: &str) -> Receiver<String> {
    let said = BufReader::new(node.stderr.take().expect("piped"));
    let (sender, receiver) = mpsc::channel();
    let kept = std::env::var_os("DUNIX_KEEP_LOGS").map(|directory| {
        let name = format!("{space}-{}", node.id());
        File::create(Path::new(&directory).join(name)).expect("writable")
    });
    std::thread::spawn(move || {
        for line in said.lines().map_while(Result::ok) {
            if let Some(mut kept) = kept.as_ref() {
                writeln!(kept, "{line}").expect("written");
            }
            // Nobody may want it any more.
            let _ = sender.send(line + "\n");
        }
    });
    receiver
}

impl Machine {
    /// Starts `dunix node`, or `dunix join`, with these arguments.
    pub(crate) fn start(space: &str, arguments: &[&str]) -> Machine {
        Machine::start_with_fault(space, arguments, "")
    }

    /// The same of a node that has a fault at this point (`DUNIX_FAULT`).
    pub(crate) fn start_with_fault(space: &str, arguments: &[&str], fault: &str) -> Machine {
        Machine::start_with(space, arguments, &[("DUNIX_FAULT", fault)])
    }

    /// The same with these variables in its environment. `MACHINE` is its name, if not the host's; `MOUNTS_OF` a process whose mounts it begins with;
    /// `INPUT` a file for its standard input.
    pub(crate) fn start_with(
        space: &str,
        arguments: &[&str],
        variables: &[(&str, &str)],
    ) -> Machine {
        // What a machine keeps there is its own, and outlives its node. Not over /var/lib/dunix: a lab on the host that
        // ends removes that folder, and the kernel what is mounted over it elsewhere. Tests work in /srv, where the host's names
        // would be in their way.
        let script = "exec 9<\"$SPACE\" <\"${INPUT:-/dev/null}\" && mkdir -p \"$DISK/run\" \"$DISK/lib\" \"$DISK/srv\" \
             && case $DUNIX in /srv/*) ;; *) mount --bind \"$DISK/srv\" /srv ;; esac \
             && mount --bind \"$DISK/run\" /run && mount --bind \"$DISK/lib\" /var/lib \
             && { ! test -e \"$DISK/image\" || mount -o loop \"$DISK/image\" /var/lib; } \
             && { test -z \"$MACHINE\" || hostname \"$MACHINE\"; } \
             && exec nsenter --net=/proc/self/fd/9 \"$DUNIX\" \"$@\"";
        let mounts = variables.iter().filter(|(name, _)| *name == "MOUNTS_OF");
        let node = Command::new("setpriv")
            .args(["--pdeathsig", "KILL"])
            .args(mounts.flat_map(|(_, process)| ["nsenter", "--mount", "--target", process]))
            .args(["unshare", "--mount", "--uts", "sh", "-c", script, "machine"])
            .args(arguments)
            .env("SPACE", format!("/run/netns/{space}"))
            .env("DISK", disk(space))
            .env("DUNIX", DUNIX)
            .env_remove("MACHINE")
            .envs(variables.iter().copied())
            .stderr(Stdio::piped())
            .spawn();
        let mut node = node.expect("unshare starts");
        let said = listen(&mut node, space);
        Machine { node, said }
    }

    /// Starts a further node on it.
    pub(crate) fn start_beside(&self, arguments: &[&str]) -> Machine {
        let entered = self.command(arguments);
        let mut node = Command::new("setpriv");
        node.args(["--pdeathsig", "KILL"]).arg(entered.get_program()).args(entered.get_args());
        let mut node = node.stderr(Stdio::piped()).spawn().expect("nsenter starts");
        let said = listen(&mut node, "beside");
        Machine { node, said }
    }

    /// Reads what the node says until it says this. It ends when it gives up, which may take longer than other waits.
    pub(crate) fn wait_until_says(&mut self, text: &str) {
        let mut said = String::new();
        while !said.contains(text) {
            match self.said.recv_timeout(5 * PATIENCE) {
                Ok(line) => said += &line,
                Err(_) => panic!("it never says {text:?}: {said}"),
            }
        }
    }

    /// Waits for the end; returns the exit status and what the node said.
    pub(crate) fn wait_until_ended(mut self) -> (Option<i32>, String) {
        let said = self.said.iter().collect();
        (self.node.wait().expect("wait").code(), said)
    }

    /// Whether the node's daemon has crashed, or does so soon.
    pub(crate) fn has_crashed(&mut self) -> bool {
        let until = Instant::now() + SOON;
        let next = || self.said.recv_timeout(until.saturating_duration_since(Instant::now())).ok();
        std::iter::from_fn(next).any(|line| line.contains("it comes back"))
    }

    /// Kills the one program of this name that a helper of the node runs.
    pub(crate) fn kill_helpers_program(&self, name: &str) {
        let script = "kill -KILL $(pgrep --exact \"$1\" --parent \"$(pgrep --delimiter , --parent \"$0\")\")";
        let node = self.node.id().to_string();
        let status = Command::new("sh").args(["-ec", script, &node, name]).status();
        assert!(status.expect("sh runs").success(), "no {name}");
    }

    /// Returns what cuts off its power. It is machine `at` of the link, and has a [disk](Link::with_disks).
    pub(crate) fn mains<'a>(&self, link: &'a Link, at: usize) -> Mains<'a> {
        Mains { link, at, file_system: File::open(self.path("var/lib")).expect("it is there") }
    }

    /// Where this process finds one of its files.
    pub(crate) fn path(&self, from_root: &str) -> PathBuf {
        format!("/proc/{}/root/{from_root}", self.node.id()).into()
    }

    /// Kills the node's daemon.
    pub(crate) fn kill_daemon(&self) {
        self.signal_daemon(Signal::KILL);
    }

    pub(crate) fn signal_daemon(&self, signal: Signal) {
        kill_process(self.process("--daemon").expect("a daemon"), signal).expect("alive");
    }

    /// Whether a process of this machine has a file open whose path ends so.
    pub(crate) fn has_open(&self, path: &str) -> bool {
        let all = dunix_lab::traces::descendants(self.node.id()).into_iter();
        let descriptors = all.flat_map(|pid| std::fs::read_dir(format!("/proc/{pid}/fd")));
        let mut files = descriptors.flatten().flatten().flat_map(|it| it.path().read_link());
        files.any(|file| file.to_string_lossy().ends_with(path))
    }

    pub(crate) fn is_daemon_stopped(&self) -> bool {
        let daemon = self.process("--daemon").expect("a daemon").as_raw_nonzero();
        let status = std::fs::read_to_string(format!("/proc/{daemon}/status"));
        status.expect("alive").contains("State:\tT")
    }

    /// Looks for the host's process of this machine whose last argument this is.
    pub(crate) fn process(&self, argument: &str) -> Option<Pid> {
        let below = |parent: u32| {
            let children = format!("/proc/{parent}/task/{parent}/children");
            let children = std::fs::read_to_string(children).unwrap_or_default();
            children.split_whitespace().map(|pid| pid.parse::<u32>().expect("a number")).collect()
        };
        let mut found: Vec<u32> = vec![self.node.id()];
        while let Some(pid) = found.pop() {
            let said = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            if said.ends_with(format!("\0{argument}\0").as_bytes()) {
                return Pid::from_raw(pid.cast_signed());
            }
            let children: Vec<u32> = below(pid);
            found.extend(children);
        }
        None
    }

    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let target = self.node.id().to_string();
        let mut command = Command::new("nsenter");
        command.args(["--mount", "--net", "--target", &target, DUNIX]).args(arguments);
        command
    }

    /// Runs a command that succeeds; returns what it prints.
    pub(crate) fn dunix(&self, arguments: &[&str]) -> String {
        let Output { status, stdout, stderr } =
            self.command(arguments).output().expect("nsenter runs");
        let errors = String::from_utf8_lossy(&stderr);
        assert!(status.success(), "{arguments:?}: {status}: {errors}");
        String::from_utf8_lossy_owned(stdout)
    }

    /// Waits until what a command prints is as wanted.
    pub(crate) fn wait_until_prints(&self, arguments: &[&str], is_wanted: impl Fn(&str) -> bool) {
        let since = Instant::now();
        loop {
            let printed = self.dunix(arguments);
            if is_wanted(&printed) {
                return;
            }
            assert!(since.elapsed() < PATIENCE, "{arguments:?} still prints {printed}");
            std::thread::sleep(LOOK_EVERY);
        }
    }

    /// Ends the node as a user does.
    pub(crate) fn end(mut self) {
        let pid = Pid::from_child(&self.node);
        kill_process(pid, Signal::TERM).expect("alive");
        let ended = pidfd_open(pid, PidfdFlags::empty()).expect("a child");
        let mut ended = [PollFd::new(&ended, PollFlags::IN)];
        let events = poll(&mut ended, Some(&ENDS_WITHIN)).expect("poll");
        assert_eq!(events, 1, "it does not end");
        let status = self.node.wait().expect("wait");
        let said: String = self.said.iter().collect();
        assert_eq!(status.code(), Some(128 + 15), "{status}: {said}");
    }
}

impl Drop for Machine {
    /// Kills it: the kernel ends the node.
    fn drop(&mut self) {
        let _ = self.node.kill();
        let _ = self.node.wait();
    }
}

/// The power of a machine.
pub(crate) struct Mains<'a> {
    link: &'a Link,
    at: usize,
    file_system: File,
}

impl Mains<'_> {
    /// Ends its node, if there is one, at this instant and unheard. Its file system loses the data that nobody has synced; names and sizes, too,
    /// unless it `commits` them (`EXT4_IOC_SHUTDOWN`).
    pub(crate) fn cut(self, machine: Option<Machine>, commits: bool) {
        let (link, at) = (self.link, self.at);
        machine.iter().for_each(|machine| machine.signal_daemon(Signal::STOP));
        link.cut(at);
        self.shut_down(commits, || drop(machine));
        // A new cable: the host would go on sending the ends of its connections.
        link.replace(at);
    }

    /// That of its disk alone: all calls fail there, until it is mounted again after `end` has seen to the node's.
    pub(crate) fn fail(self, end: impl FnOnce()) {
        self.shut_down(false, end);
    }

    fn shut_down(self, commits: bool, end: impl FnOnce()) {
        let flags = if commits { 1 } else { 2 };
        let script = format!("import fcntl; fcntl.ioctl(3, 0x8004587d, bytes([{flags}, 0, 0, 0]))");
        let shut = Command::new("sh")
            .args(["-c", "exec /usr/bin/python3 -Ic \"$0\" 3<&0 </dev/null", &script])
            .stdin(self.file_system)
            .status();
        assert!(shut.expect("python3 runs").success());
        end();
        await_unmount(&self.link.spaces[self.at]);
    }
}

/// A directory with the keys of a fabric, removed in the end.
pub(crate) struct Keys {
    pub(crate) directory: PathBuf,
    fabric: String,
}

impl Keys {
    pub(crate) fn new(fabric: &str, nodes: u32) -> Keys {
        let name = format!("dunix-{}-keys-{fabric}", std::process::id());
        Keys::new_in(std::env::temp_dir().join(name), fabric, nodes)
    }

    pub(crate) fn new_in(directory: PathBuf, fabric: &str, nodes: u32) -> Keys {
        let keys = Keys { directory, fabric: fabric.to_owned() };
        keys.init(&["--nodes", &nodes.to_string()]);
        keys
    }

    /// Runs `dunix init`, which succeeds.
    pub(crate) fn init(&self, arguments: &[&str]) -> String {
        let output = init(&self.fabric, &self.directory, arguments);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{errors}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// The file of a node.
    pub(crate) fn file(&self, node: u32) -> String {
        let file = self.directory.join(format!("n{node}.json"));
        file.to_str().expect("plain").to_owned()
    }
}

impl Drop for Keys {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.directory);
    }
}

pub(crate) fn init(fabric: &str, directory: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(DUNIX);
    command.args(["init", fabric, "--dir"]).arg(directory).args(arguments);
    command.output().expect("dunix runs")
}
