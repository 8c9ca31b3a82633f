//! One file system that is mounted twice, as two machines have it.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// The mounts `one` and `other` of a folder, in namespaces that end when this is dropped.
#[derive(Debug)]
pub struct Twice(Child);

impl Twice {
    /// A CephFS of one host, with two clients.
    pub const CEPH: &str = include_str!("ceph.sh");
    /// The simplest file system that has no idmapped mounts.
    pub const RAMFS: &str = "set -e; mkdir one other; mount -t ramfs files one; mount --bind one other; echo up; read _";

    /// Runs one of those scripts in a folder, until it is up.
    ///
    /// # Errors
    /// What the script has said, if it fails; the host's.
    pub fn start(script: &str, folder: &Path) -> io::Result<Twice> {
        let log = folder.join("log");
        let mut holder = Command::new("unshare");
        holder.args(["--mount", "--net", "--pid", "--kill-child", "timeout", "900"]);
        holder.args(["sh", "-c", script]).current_dir(folder);
        holder.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(&log)?);
        let (mut twice, mut said) = (Twice(holder.spawn()?), String::new());
        BufReader::new(twice.0.stdout.take().expect("piped")).read_line(&mut said)?;
        if said == "up\n" { Ok(twice) } else { Err(io::Error::other(fs::read_to_string(log)?)) }
    }

    /// Returns the PID of a process that has its mounts and its network, for nsenter(1).
    #[must_use]
    pub fn holder(&self) -> String {
        self.0.id().to_string()
    }
}

impl Drop for Twice {
    /// The end of its input ends it.
    fn drop(&mut self) {
        let _ = self.0.wait();
    }
}
