//! Nodes of one process, each with a real mount, in a mount namespace that dies with the test.
#![allow(dead_code, reason = "each test binary uses its part")]

use dunix_files::{
    Backing, Durability, Earlier, Files, LowerConfig, VolumeConfig, loopback::Loopback,
};
use dunix_ids::{NodeId, VolumeId};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::{
    fs::File,
    os::{fd::OwnedFd, unix::net::UnixStream},
    path::{Path, PathBuf},
    process::{Child, Command},
    time::{Duration, Instant},
};
use tokio::runtime::Runtime;

const INSIDE: &str = "DUNIX_FILES_INSIDE";

/// Runs `body` in a mount namespace of its own, by running this test once more under unshare(1).
pub(crate) fn in_private_namespace(test: &str, body: impl FnOnce()) {
    if std::env::var_os(INSIDE).is_some() {
        // As a daemon does.
        let most = getrlimit(Resource::Nofile).maximum;
        setrlimit(Resource::Nofile, Rlimit { current: most, maximum: most }).expect("it may");
        return body();
    }
    let exe = std::env::current_exe().expect("own path");
    let status = Command::new("unshare")
        .args(["--mount", "--propagation", "private", "--fork", "--kill-child"])
        .arg(exe)
        .args(["--exact", test, "--nocapture", "--test-threads=1"])
        .args(std::env::args().filter(|argument| argument.ends_with("-ignored")))
        .env(INSIDE, "1")
        .status()
        .expect("unshare(1) runs");
    assert!(status.success(), "{test} failed in its namespace (it needs root and /dev/fuse)");
}

/// What the files of a shared volume are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Shared {
    /// A copy-on-write view of the lower.
    View,
    /// One that comes back after a [restart](Fabric::restart).
    LastingView,
    /// Those of the lower itself.
    Directory,
    /// Those of the lower, as a server shows them that speaks 9P (diod).
    Server,
}

/// Starts a server of a directory.
fn serve(lower: &Path) -> (Backing, Child) {
    let (ours, its) = UnixStream::pair().expect("a connection");
    let export = lower.to_str().expect("a path in UTF-8").to_owned();
    let mut diod = Command::new("diod");
    diod.args(["--foreground", "--no-auth", "--rfdno", "0", "--wfdno", "0", "--export", &export]);
    // It dumps core where it works, at times when its client goes.
    diod.current_dir("/proc");
    let server = diod.stdin(OwnedFd::from(its)).spawn().expect("diod (of the package diod) runs");
    (Backing::Server { connection: ours.into(), export, user: None }, server)
}

/// Nodes that share one volume.
pub(crate) struct Fabric {
    pub(crate) nodes: Loopback,
    pub(crate) mounts: Vec<PathBuf>,
    pub(crate) lower: PathBuf,
    pub(crate) shared: Shared,
    authority: Option<Files>,
    dir: PathBuf,
    server: Option<Child>,
    runtime: Option<Runtime>,
}

impl Fabric {
    /// Starts `count` nodes over a lower that `fill` makes.
    pub(crate) fn start(count: u32, shared: Shared, fill: impl FnOnce(&Path)) -> Fabric {
        let dir = std::env::temp_dir().join(format!("dunix-files-{}", std::process::id()));
        let lower = dir.join("lower");
        std::fs::create_dir_all(&lower).expect("a lower");
        fill(&lower);
        Fabric::over(count, shared, dir, lower)
    }

    /// Starts nodes over the host's own root.
    pub(crate) fn over_root(count: u32) -> Fabric {
        let dir = std::env::temp_dir().join(format!("dunix-files-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a directory");
        Fabric::over(count, Shared::View, dir, PathBuf::from("/"))
    }

    fn over(count: u32, shared: Shared, dir: PathBuf, lower: PathBuf) -> Fabric {
        let runtime = Runtime::new().expect("a runtime");
        let entered = runtime.enter();
        let upper = dir.join("upper");
        std::fs::create_dir_all(&upper).expect("an upper");
        let mut shown = LowerConfig::default();
        shown.hidden.push(dir.to_string_lossy().trim_start_matches('/').to_string());
        let nodes = Loopback::default();
        let (mut mounts, mut server, mut first) = (Vec::new(), None, None);
        for number in 1..=count {
            let (node, authority) = (NodeId(number), NodeId(1));
            let link = nodes.link(node);
            let files = match shared {
                Shared::View | Shared::LastingView => {
                    let volume = (node == authority).then(|| VolumeConfig {
                        lower: lower.clone(),
                        upper: upper.clone(),
                        durability: match shared {
                            Shared::LastingView => Durability::OnSync,
                            _ => Durability::Never,
                        },
                        earlier: Earlier::Over,
                        shown: shown.clone(),
                    });
                    Files::with_link(link, node, authority, volume)
                }
                Shared::Directory | Shared::Server => {
                    let backing = (node == authority).then(|| match shared {
                        Shared::Server => {
                            let (backing, process) = serve(&lower);
                            server = Some(process);
                            backing
                        }
                        _ => Backing::Directory(File::open(&lower).expect("a directory").into()),
                    });
                    Files::with_backing(link, (VolumeId(7), authority), node, backing)
                }
            };
            let files = files.expect("files");
            nodes.join(node, files.clone());
            let mount = dir.join(format!("m{number}"));
            std::fs::create_dir_all(&mount).expect("a mount point");
            let device = dunix_fuse::mount_at(&mount, "dunix").expect("a mount");
            files.mount(device).expect("a session");
            mounts.push(mount);
            first.get_or_insert(files);
        }
        drop(entered);
        Fabric {
            nodes,
            mounts,
            lower,
            shared,
            authority: first,
            dir,
            server,
            runtime: Some(runtime),
        }
    }

    /// Runs a script in the lower, and has the nodes catch up.
    pub(crate) fn on_host(&self, script: &str) {
        shell(&self.lower, script);
        let (runtime, files) = self.runtime.as_ref().zip(self.authority.as_ref()).expect("it runs");
        runtime.block_on(files.catch_up());
    }

    /// No word of the host is taken in while the result lives.
    pub(crate) fn hold_still(&self) -> impl Send + use<> {
        let (runtime, files) = self.runtime.as_ref().zip(self.authority.as_ref()).expect("it runs");
        runtime.block_on(files.hold_still())
    }

    /// Ends all nodes at once, without a word to anyone, and starts them anew. `meanwhile` is given the lower.
    pub(crate) fn restart(&mut self, meanwhile: impl FnOnce(&Path)) {
        let count = u32::try_from(self.mounts.len()).expect("few nodes");
        self.end();
        meanwhile(&self.lower);
        *self = Fabric::over(count, self.shared, self.dir.clone(), self.lower.clone());
    }

    fn end(&mut self) {
        for mount in self.mounts.drain(..) {
            let done = Command::new("umount").arg("--lazy").arg(&mount).status();
            assert!(done.is_ok_and(|status| status.success()), "{} stays", mount.display());
        }
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
        if let Some(mut server) = self.server.take() {
            let ended = server.kill().and_then(|()| server.wait());
            ended.expect("the server ends");
        }
    }

    /// Counts the files whose data the volume keeps beside its directory.
    pub(crate) fn objects(&self) -> usize {
        if matches!(self.shared, Shared::Directory | Shared::Server) {
            return 0;
        }
        let shards = std::fs::read_dir(self.dir.join("upper/objects")).expect("the store");
        let shards = shards.map(|shard| shard.expect("a shard").path());
        shards.map(|shard| std::fs::read_dir(shard).expect("a shard").count()).sum()
    }

    /// Waits until they are so many: nodes let go of a file on their own, and nobody is told of that.
    #[track_caller]
    pub(crate) fn wait_for_objects(&self, count: usize) {
        let deadline = Instant::now() + Duration::from_secs(20);
        while self.objects() != count {
            assert!(Instant::now() < deadline, "{} objects, not {count}", self.objects());
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Returns a path as a node sees it.
    pub(crate) fn at(&self, node: usize, path: &str) -> PathBuf {
        self.mounts[node].join(path)
    }
}

impl Drop for Fabric {
    fn drop(&mut self) {
        if self.mounts.is_empty() {
            // Another one goes on in its place.
            return;
        }
        self.end();
        std::fs::remove_dir_all(&self.dir).expect("the directory goes");
    }
}

/// Runs a shell script, which must succeed; returns what it printed.
pub(crate) fn shell(dir: &Path, script: &str) -> String {
    let output = Command::new("sh").arg("-euc").arg(script).current_dir(dir).output().expect("sh");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{script}\n--- out\n{text}\n--- err\n{errors}");
    text
}
