//! `dunix logs`: what the daemons have logged, by time.
//!
//! Nodes of this machine have files, which outlast their daemons. Those of other machines are asked for their last lines.

use super::{Failure, table};
use crate::{
    admin::{
        client::{self, ClientError},
        discovery::Fabric,
    },
    cli::LogsArgs,
};
use dunix_admin_api::NodeState;
use dunix_ids::NodeId;
use dunix_lab::STORE_DIRECTORY;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde::Serialize;
use std::{
    fs::File,
    io::{self, Read, Seek, Write},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

/// Between two looks for more.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Most bytes of one file that are read at a time.
const READ_BYTES_MAX: u64 = 16 << 20;

/// One node's log, read so far.
struct Log {
    node: String,
    source: Source,
    /// What is not printed yet.
    rest: Vec<u8>,
}

enum Source {
    File(File, PathBuf),
    /// The memory of one life of a node; so many bytes are known.
    Daemon(NodeId, u64),
}

/// For `--json`.
#[derive(Serialize)]
struct Line<'a> {
    node: &'a str,
    line: &'a str,
}

/// Prints what there is, and with `--follow` what comes.
pub async fn run(fabric: &Fabric, args: &LogsArgs) -> Result<(), Failure> {
    let wanted = args.node.as_deref();
    let mut logs = open(&Path::new(STORE_DIRECTORY).join(&fabric.name), wanted)?;
    loop {
        match add_others(&mut logs, fabric, wanted).await {
            Err(failure) if logs.is_empty() => return Err(failure),
            Ok(()) if logs.is_empty() => {
                let node = wanted.unwrap_or_default();
                return Err(Failure::failed(format!("no node {node}: `dunix nodes` lists them")));
            }
            // The files may tell why the node of this machine does not answer.
            Ok(()) | Err(_) => {}
        }
        let mut is_all = true;
        for log in &mut logs {
            is_all &= log.read(fabric).await?;
        }
        print(&mut logs, args.json)?;
        match (is_all, args.follow) {
            (true, false) => return Ok(()),
            (true, true) if is_unread() => {
                return Err(io::Error::from(io::ErrorKind::BrokenPipe).into());
            }
            (true, true) => tokio::time::sleep(LOOK_EVERY).await,
            (false, _) => {}
        }
    }
}

/// Whether the output's reader has left, as `grep -m 1` does. The next write would tell, but a log may be quiet for days.
fn is_unread() -> bool {
    let stdout = io::stdout();
    let mut ends = [PollFd::new(&stdout, PollFlags::empty())];
    poll(&mut ends, Some(&Timespec::default())).is_ok_and(|count| count > 0)
}

/// By name, or number alone, as elsewhere.
fn is_meant(name: &str, wanted: Option<&str>) -> bool {
    wanted.is_none_or(|wanted| wanted == name || name.strip_prefix('n') == Some(wanted))
}

/// Opens the files of this machine's nodes.
fn open(folder: &Path, wanted: Option<&str>) -> Result<Vec<Log>, Failure> {
    let entries = match std::fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        // The node says who may.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(Vec::new()),
        Err(error) => return Err(Failure::failed(format!("{}: {error}", folder.display()))),
        Ok(entries) => entries,
    };
    let mut logs = Vec::new();
    for entry in entries {
        let path = entry?.path();
        let node = path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default().to_owned();
        let is_log = path.extension().is_some_and(|extension| extension == "log");
        if is_log && is_meant(&node, wanted) {
            logs.push(Log {
                node,
                source: Source::File(File::open(&path)?, path),
                rest: Vec::new(),
            });
        }
    }
    logs.sort_by(|a, b| (a.node.len(), &a.node).cmp(&(b.node.len(), &b.node)));
    Ok(logs)
}

/// Adds the nodes that have no file here, and begins anew with those that have come back.
async fn add_others(
    logs: &mut Vec<Log>,
    fabric: &Fabric,
    wanted: Option<&str>,
) -> Result<(), Failure> {
    if wanted.is_some() && logs.iter().any(|log| matches!(log.source, Source::File(..))) {
        return Ok(());
    }
    let nodes = client::nodes(fabric).await?.into_iter();
    for node in nodes.filter(|node| node.state != NodeState::Down && is_meant(&node.name, wanted)) {
        let source = Source::Daemon(node.id, 0);
        match logs.iter_mut().find(|log| log.node == node.name) {
            None => logs.push(Log { node: node.name, source, rest: Vec::new() }),
            Some(log) if matches!(log.source, Source::Daemon(life, _) if life != node.id) => {
                log.source = source;
            }
            Some(_) => {}
        }
    }
    Ok(())
}

/// Prints the complete lines that were read.
fn print(logs: &mut [Log], json: bool) -> io::Result<()> {
    let mut lines = Vec::new();
    for log in logs.iter_mut() {
        lines.extend(log.complete().into_iter().map(|(time, line)| (time, &*log.node, line)));
    }
    // Of one node they are in order already.
    lines.sort_by(|a, b| a.0.cmp(&b.0));
    let mut stdout = io::stdout().lock();
    for (_, node, line) in &lines {
        if json {
            serde_json::to_writer(&mut stdout, &Line { node, line })?;
            writeln!(stdout)?;
        } else {
            writeln!(stdout, "{node:<4} {}", table::printable(line))?;
        }
    }
    stdout.flush()
}

impl Log {
    /// Reads what was added; whether that was all.
    async fn read(&mut self, fabric: &Fabric) -> Result<bool, Failure> {
        match &mut self.source {
            Source::File(file, path) => {
                if file.metadata()?.len() < file.stream_position()? {
                    say!("dunix: {}'s log was full, and begins anew", self.node);
                    file.rewind()?;
                    self.rest.clear();
                }
                let read = file.take(READ_BYTES_MAX).read_to_end(&mut self.rest)?;
                // A node that has come back has another file.
                if read == 0
                    && file.metadata()?.nlink() == 0
                    && let Ok(next) = File::open(path)
                {
                    *file = next;
                    self.rest.clear();
                    return Ok(false);
                }
                Ok((read as u64) < READ_BYTES_MAX)
            }
            Source::Daemon(node, known) => {
                let part = match client::log(fabric, *node, *known).await {
                    Ok(Some(part)) => part,
                    // It has gone, or the node of this machine has: other logs tell of that.
                    Ok(None) | Err(ClientError::Connection(_)) => return Ok(true),
                    Err(refused) => return Err(refused.into()),
                };
                if part.offset > *known {
                    let (node, lost) = (&self.node, part.offset - *known);
                    say!("dunix: {lost} earlier bytes of {node}'s log are on its machine only");
                }
                *known = part.offset + part.bytes.len() as u64;
                self.rest.extend_from_slice(&part.bytes);
                Ok(true)
            }
        }
    }

    /// Takes what has been read of complete lines, each with the time that it begins with; one that begins with none has that
    /// of the line before.
    fn complete(&mut self) -> Vec<(String, String)> {
        let end = self.rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let bytes: Vec<u8> = self.rest.drain(..end).collect();
        let mut time = String::new();
        let timed = |line: &str| {
            let first = line.split(' ').next().unwrap_or_default();
            if first.contains('T') && first.ends_with('Z') {
                first.clone_into(&mut time);
            }
            (time.clone(), line.to_owned())
        };
        String::from_utf8_lossy(&bytes).lines().map(timed).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_that_comes_back_is_followed() {
        let folder = std::env::temp_dir().join(format!("dunix-lives-{}", std::process::id()));
        let fabric = Fabric { name: String::new(), sockets: Vec::new() };
        let (mut logs, mut lines) = (Vec::new(), Vec::new());
        for life in ["first\n", "second\n"] {
            std::fs::create_dir(&folder).unwrap();
            std::fs::write(folder.join("n1.log"), life).unwrap();
            if logs.is_empty() {
                logs = open(&folder, None).unwrap();
            }
            while !logs[0].read(&fabric).await.unwrap() {}
            lines.extend(logs[0].complete().into_iter().map(|(_, line)| line));
            std::fs::remove_dir_all(&folder).unwrap();
        }
        assert_eq!(lines, ["first", "second"]);
    }

    #[test]
    fn lines_are_printed_when_they_are_complete_each_with_its_time() {
        let folder = std::env::temp_dir().join(format!("dunix-logs-{}", std::process::id()));
        std::fs::create_dir(&folder).unwrap();
        let lines = b"2026-01-01T00:00:00.5Z  INFO up\n  at line 7\n2026-01-01T00:00:01Z half";
        std::fs::write(folder.join("n10.log"), lines).unwrap();
        std::fs::write(folder.join("n2.log"), b"").unwrap();
        std::fs::write(folder.join("other"), b"").unwrap();
        let names = |node| -> Vec<String> {
            open(&folder, node).unwrap().into_iter().map(|log| log.node).collect()
        };
        assert_eq!(names(None), ["n2", "n10"]);
        assert_eq!((names(Some("10")), names(Some("n2"))), (vec!["n10".into()], vec!["n2".into()]));
        assert!(
            names(Some("n3")).is_empty() && open(&folder.join("none"), None).unwrap().is_empty()
        );
        let mut log = open(&folder, Some("n10")).unwrap().remove(0);
        std::fs::remove_dir_all(&folder).unwrap();
        log.rest.extend(lines);
        let time = "2026-01-01T00:00:00.5Z".to_owned();
        let wanted = [(time.clone(), format!("{time}  INFO up")), (time, "  at line 7".into())];
        assert_eq!(log.complete(), wanted);
        log.rest.extend(b" done\n");
        assert_eq!(log.complete()[0].1, "2026-01-01T00:00:01Z half done");
    }
}
