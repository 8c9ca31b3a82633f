//! A lab for the tests, and folders for native runs.

use crate::{Outcome, outcome::run_or_examine, run_within, wait_within};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::{
    cmp::Reverse,
    fs,
    io::{BufRead, BufReader},
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, ChildStderr, Command, Stdio},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU32, Ordering},
        mpsc::{self, Sender},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

/// How long one command may take. The longest take 20 s, and three times that on a busy machine.
const COMMAND_LIMIT: Duration = Duration::from_secs(150);
const START_LIMIT: Duration = Duration::from_secs(60);
const STOP_LIMIT: Duration = Duration::from_secs(30);
/// How long a node that is there may not answer.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);
const POLL_PAUSE: Duration = Duration::from_millis(50);

/// Has further options for all labs, such as `--latency=1ms`.
const OPTIONS_VARIABLE: &str = "DUNIX_LAB_OPTIONS";

/// Where labs keep their nodes' logs.
const LOGS: &str = "/var/lib/dunix";
/// What a line of a log contains that a failure may be explained by.
const TROUBLE: [&str; 5] = [" WARN ", " ERROR ", "peer is down", "panicked", "dunix:"];
const TROUBLE_LINES_MAX: usize = 10;
const LAST_LINES: usize = 5;
/// Of how many processes the message of a hang tells, and how long its lines are.
const EXPLAINED_MAX: usize = 6;
const LINE_CHARS_MAX: usize = 160;

static SERIAL: AtomicU32 = AtomicU32::new(0);

/// A running lab; dropped, it is taken down, and so it is when the thread ends that has started it.
pub struct Lab {
    pub name: String,
    /// How many it was started with.
    nodes: usize,
    process: Child,
    /// What it writes to standard error, if that is collected.
    said: Option<JoinHandle<String>>,
    /// Where scenarios make their folders.
    place: Mutex<String>,
}

/// Where that is, unless a scenario wants it [elsewhere](Lab::at).
const PLACE: &str = "/var/tmp";

/// The binary under test, beside the test's own.
///
/// # Errors
/// There is none.
pub fn binary() -> Result<PathBuf, String> {
    if let Some(path) = std::env::var_os("DUNIX_BINARY") {
        return Ok(path.into());
    }
    let test = std::env::current_exe().map_err(|error| error.to_string())?;
    // How deep below the programs a test lies is Cargo's own matter.
    (test.ancestors().map(|folder| folder.join("dunix")).find(|path| path.is_file()))
        .ok_or_else(|| "no dunix binary: build the workspace first".to_owned())
}

/// `PATH` for all that is run, on the host and in a lab: the system's programs come first. What a user has before them may be a wrapper, such as
/// pyenv's `python3`, which starts dozens of programs by itself.
fn search_path() -> String {
    format!("/usr/bin:{}", std::env::var("PATH").unwrap_or_default())
}

/// Returns all that a lab with a storm says, and tells when that `begins`.
fn listen_to_storm(stderr: ChildStderr, begins: &Sender<()>) -> String {
    let mut said = String::new();
    // What was read before an error still counts.
    for line in BufReader::new(stderr).split(b'\n').map_while(Result::ok) {
        if line.starts_with(b"the storm has begun") {
            // Nobody may wait any more.
            let _ = begins.send(());
        }
        said.extend([&String::from_utf8_lossy(&line), "\n"]);
    }
    said
}

impl Lab {
    /// Starts a lab and waits until every node is up.
    pub fn start(nodes: usize) -> Result<Lab, String> {
        Lab::start_with(nodes, &[], Stdio::inherit())
    }

    /// Starts a lab whose nodes' programs may use so much memory each (such as `256M`).
    pub fn start_limited(nodes: usize, memory: &str) -> Result<Lab, String> {
        Lab::start_with(nodes, &["--memory-per-node", memory], Stdio::inherit())
    }

    /// Starts a lab that has a device of this machine, as in `--device`.
    pub fn start_granting(nodes: usize, device: &str) -> Result<Lab, String> {
        Lab::start_with(nodes, &["--device", device], Stdio::inherit())
    }

    /// Starts a lab whose link delays each frame by `latency` (such as `1ms`).
    pub fn start_distant(nodes: usize, latency: &str) -> Result<Lab, String> {
        Lab::start_with(nodes, &["--latency", latency], Stdio::inherit())
    }

    /// Starts a lab whose processes are moved each after `mean` (such as `50ms`) on average, and
    /// waits until that has begun; its report comes with [`Lab::end`].
    pub fn start_storm(nodes: usize, mean: &str, seed: u64) -> Result<Lab, String> {
        let options = ["--storm", mean, "--seed", &seed.to_string(), "--json"];
        Lab::start_with(nodes, &options, Stdio::piped())
    }

    fn start_with(nodes: usize, options: &[&str], stderr: Stdio) -> Result<Lab, String> {
        let serial = SERIAL.fetch_add(1, Ordering::Relaxed);
        let name = format!("test{}-{serial}", std::process::id());
        // So that it ends with a test that is killed.
        let mut command = Command::new("setpriv");
        command.arg("--pdeathsig=TERM").arg(binary()?);
        command.args(["lab", "--nodes", &nodes.to_string(), "--name", &name]).args(options);
        command.args(std::env::var(OPTIONS_VARIABLE).unwrap_or_default().split_whitespace());
        command.stdin(Stdio::null()).stderr(stderr).process_group(0);
        let mut process = command.spawn().map_err(|error| error.to_string())?;
        let (begins, begun) = mpsc::channel();
        let said = (process.stderr.take())
            .map(|stderr| thread::spawn(move || listen_to_storm(stderr, &begins)));
        let mut lab = Lab { name, nodes, process, said, place: Mutex::new(PLACE.to_owned()) };
        let deadline = Instant::now() + START_LIMIT;
        while lab.nodes_up() != nodes {
            if let Ok(Some(status)) = lab.process.try_wait() {
                return Err(format!("the lab ended at its start: {status}"));
            }
            if Instant::now() > deadline {
                return Err(format!("the lab is not up after {} s", START_LIMIT.as_secs()));
            }
            thread::sleep(POLL_PAUSE);
        }
        if lab.said.is_some() && begun.recv_timeout(START_LIMIT).is_err() {
            return Err(format!("the storm does not begin: {:?}", lab.end()));
        }
        Ok(lab)
    }

    /// The command line, with this lab chosen.
    pub fn command(&self, arguments: &[&str]) -> Command {
        // The binary was there when the lab was started.
        let mut command = Command::new(binary().unwrap_or_default());
        command.args(["--fabric", &self.name]).args(arguments).stdin(Stdio::null());
        command.env("PATH", search_path());
        command
    }

    /// Runs a command of dunix to its end.
    pub fn dunix(&self, arguments: &[&str]) -> Result<Outcome, String> {
        run_or_examine(&mut self.command(arguments), COMMAND_LIMIT, || self.standstill())
    }

    /// For the message of a hang: the host's threads that the kernel holds, what the youngest processes wait for, and the nodes' complaints.
    fn standstill(&self) -> String {
        let ask = |command: &mut Command| match run_within(command, ANSWER_LIMIT) {
            Ok(Outcome { stdout, stderr, .. }) => (stdout, stderr),
            Err(error) => (String::new(), error),
        };
        let (threads, _) = ask(Command::new("ps").args(["-eLo", "state,pid,comm,wchan:40"]));
        let held: Vec<_> = threads.lines().filter(|line| line.starts_with('D')).collect();
        let (listed, trouble) = ask(&mut self.command(&["ps", "--json"]));
        let mut processes: Vec<Value> = serde_json::from_str(&listed).unwrap_or_default();
        processes.sort_by_key(|process| Reverse(process["started_unix_ms"].as_u64()));
        let explain = |it: &Value| ask(&mut self.command(&["explain", &it["pid"].to_string()])).0;
        let explained: String = processes.iter().take(EXPLAINED_MAX).map(explain).collect();
        // A line with a command has all of its script.
        let cut = |line: &str| line.chars().take(LINE_CHARS_MAX).chain(['\n']).collect::<String>();
        let explained: String = explained.lines().map(cut).collect();
        let (count, complaints) = (processes.len(), self.complaints());
        format!("; held {held:?}\n{count} processes are listed\n{trouble}{explained}{complaints}")
    }

    /// The path of a scenario's own folder, which it is to make.
    #[must_use]
    pub fn folder(&self, name: &str) -> String {
        let place = self.place.lock().unwrap_or_else(PoisonError::into_inner);
        format!("{place}/{}-{name}", self.name)
    }

    /// Has `work` make its folders in another directory of the fabric.
    pub fn at<T>(&self, place: &str, work: impl FnOnce(&Lab) -> T) -> T {
        let put = |place: String| {
            std::mem::replace(
                &mut *self.place.lock().unwrap_or_else(PoisonError::into_inner),
                place,
            )
        };
        let before = put(place.to_owned());
        let done = work(self);
        put(before);
        done
    }

    /// Runs a script in the fabric, in a folder that exists only there.
    pub fn script(&self, placement: &str, script: &str) -> Result<Outcome, String> {
        let serial = SERIAL.fetch_add(1, Ordering::Relaxed);
        let folder = self.folder(&serial.to_string());
        let script = format!("mkdir {folder}; cd {folder}\n{script}");
        let mut arguments = vec!["run", "--cwd", "/", "--env", "LC_ALL=C"];
        arguments.extend(placement.split_whitespace());
        arguments.extend(["--", "bash", "-c", &script]);
        self.dunix(&arguments)
    }

    /// `dunix nodes --json` or `dunix ps --json`.
    pub fn list(&self, what: &str) -> Result<Vec<Value>, String> {
        let outcome = self.dunix(&[what, "--json"])?;
        if outcome.status != 0 {
            return Err(format!("dunix {what}: {outcome}"));
        }
        serde_json::from_str(&outcome.stdout).map_err(|error| format!("dunix {what}: {error}"))
    }

    /// Checks that every node is there still.
    ///
    /// # Errors
    /// One is lost; with what the nodes' logs say of it.
    pub fn check_nodes(&self) -> Result<(), String> {
        let (nodes, asked) = (self.nodes, Instant::now());
        let mut up = self.nodes_up();
        // A list has those that answer in time. A busy one does so later, a lost one never.
        while up < nodes && asked.elapsed() < ANSWER_LIMIT {
            thread::sleep(POLL_PAUSE);
            up = self.nodes_up();
        }
        if up == nodes {
            return Ok(());
        }
        Err(format!("{up} of {nodes} nodes are left\n{}", self.complaints()))
    }

    /// What the nodes' logs have of trouble, and their last lines: for the message of a failure.
    #[must_use]
    pub fn complaints(&self) -> String {
        (1..=self.nodes).map(|node| self.complaints_of(node)).collect::<Vec<_>>().join("\n")
    }

    fn complaints_of(&self, node: usize) -> String {
        let log = Path::new(LOGS).join(&self.name).join(format!("n{node}.log"));
        let text = match fs::read(&log) {
            Ok(bytes) => String::from_utf8_lossy_owned(bytes),
            Err(error) => return format!("n{node}: {}: {error}", log.display()),
        };
        let lines: Vec<&str> = text.lines().collect();
        let is_trouble = |line: &&str| TROUBLE.iter().any(|word| line.contains(word));
        let (early, last) = lines.split_at(lines.len().saturating_sub(LAST_LINES));
        let trouble: Vec<&str> = early.iter().copied().filter(is_trouble).collect();
        let latest = &trouble[trouble.len().saturating_sub(TROUBLE_LINES_MAX)..];
        format!("n{node}:\n  {}", [latest, last].concat().join("\n  "))
    }

    fn nodes_up(&self) -> usize {
        let nodes = self.list("nodes").unwrap_or_default();
        nodes.iter().filter(|node| node["state"] == "up").count()
    }

    /// The process that holds the lab.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.process.id()
    }
}

impl Lab {
    /// Takes the lab down; returns what it wrote to standard error, if that was collected.
    pub fn end(mut self) -> String {
        self.stop();
        self.said.take().and_then(|said| said.join().ok()).unwrap_or_default()
    }

    fn stop(&mut self) {
        // It may have ended already.
        let _ = kill_process(Pid::from_child(&self.process), Signal::TERM);
        if !matches!(wait_within(&mut self.process, STOP_LIMIT), Ok(None)) {
            return;
        }
        eprintln!("lab {} did not end: killed", self.name);
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if let Ok(None) = self.process.try_wait() {
            self.stop();
        }
    }
}

/// A folder for native runs, removed when dropped. Anyone may read it.
pub struct Scratch(PathBuf);

impl Scratch {
    /// Makes a fresh folder.
    pub fn new() -> Result<Scratch, String> {
        Scratch::within("/var/tmp")
    }

    /// Makes one in a certain directory.
    pub fn within(place: &str) -> Result<Scratch, String> {
        let serial = SERIAL.fetch_add(1, Ordering::Relaxed);
        let path = PathBuf::from(format!("{place}/dunix-test-{}-{serial}", std::process::id()));
        fs::create_dir(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(Scratch(path))
    }

    /// The folder.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Runs a script on the host.
    pub fn script(&self, script: &str) -> Result<Outcome, String> {
        let mut command = Command::new("bash");
        command
            .args(["-c", script])
            .current_dir(&self.0)
            .env("LC_ALL", "C")
            .env("PATH", search_path());
        run_within(command.stdin(Stdio::null()), COMMAND_LIMIT)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            eprintln!("{}: {error}", self.0.display());
        }
    }
}
