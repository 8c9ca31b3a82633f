//! `dunix volume`: parts of the tree with files of their own.

mod check;
mod enter;

use super::{
    Failure, away, find_fabric, nodes, runtime,
    table::{self, Align, Table},
};
use crate::{
    admin::{ROOT_ONLY, client, discovery::Fabric},
    cli::{ListArgs, VolumeArgs, VolumeCommand, VolumeCreateArgs, VolumeStatusArgs},
};
use dunix_admin_api::{NodeInfo, NodeState, VolumeInfo, VolumeRequest, VolumeSource};
use dunix_ids::NodeId;
use dunix_lab::Sharing;
use std::{
    io::Write,
    net::TcpStream,
    os::{
        fd::{AsFd, OwnedFd},
        unix::{fs::MetadataExt, net::UnixStream},
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// Runs one of the commands.
pub fn run(fabric: Option<&str>, args: &VolumeArgs) -> Result<(), Failure> {
    let running = || find_fabric(fabric);
    let request = match &args.command {
        VolumeCommand::Fsck(args) => return check::run(fabric, args),
        VolumeCommand::Enter(args) => return enter::run(args),
        VolumeCommand::Create(args) => return create_and_mount(&running()?, args),
        VolumeCommand::Ls(args) => {
            let fabric = &running()?;
            return wait(fabric, list(fabric, &args.list));
        }
        VolumeCommand::Status(args) => {
            let fabric = &running()?;
            return wait(fabric, status(fabric, args));
        }
        VolumeCommand::Mount(args) => {
            if args.mkdir {
                make_directory(&running()?, &args.path)?;
            }
            VolumeRequest::Mount { name: args.name.clone(), path: args.path.clone() }
        }
        VolumeCommand::Umount(args) => VolumeRequest::Unmount { name: args.name.clone() },
        VolumeCommand::Rm(args) => VolumeRequest::Remove { name: args.name.clone() },
        VolumeCommand::Move(args) => {
            VolumeRequest::Move { name: args.name.clone(), node: args.node.clone() }
        }
    };
    ask(&running()?, request).map(drop)
}

/// Waits for a request, on a runtime that ends with it.
fn wait<T>(
    fabric: &Fabric,
    request: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    runtime()?.block_on(away::patiently(fabric, request))
}

fn ask(fabric: &Fabric, request: VolumeRequest) -> Result<Vec<VolumeInfo>, Failure> {
    wait(fabric, async { Ok(client::volumes(fabric, request).await?) })
}

fn create_and_mount(fabric: &Fabric, args: &VolumeCreateArgs) -> Result<(), Failure> {
    let path = match (&args.mount, &args.path) {
        (None, _) => return create(fabric.clone(), args),
        (Some(Some(path)), _) => path.clone(),
        (Some(None), Some(own)) => resolved(own)?,
        (Some(None), None) => return Err(Failure::failed("where? Say --mount=PATH")),
    };
    create(fabric.clone(), args)?;
    let name = &args.name;
    let mount = || {
        let volumes = ask(fabric, VolumeRequest::List)?;
        // A shared one, by the same command on another machine.
        if volumes.iter().any(|it| it.name == *name && it.mounted_at.as_ref() == Some(&path)) {
            return Ok(());
        }
        make_directory(fabric, &path)?;
        let request = VolumeRequest::Mount { name: name.clone(), path: path.clone() };
        ask(fabric, request).map(drop)
    };
    mount().map_err(|Failure { message, status }| Failure {
        message: format!("volume {name} is made, but not mounted: {message}"),
        status,
    })
}

/// Has mkdir(1) make a directory of the fabric, and say what is wrong. A relative path is left to be refused by the mount.
fn make_directory(fabric: &Fabric, path: &str) -> Result<(), Failure> {
    if !path.starts_with('/') {
        return Ok(());
    }
    let mut run = Command::new(std::env::current_exe()?);
    run.args(["--fabric", &fabric.name, "run", "--local", "-C", "/", "mkdir", "-p", path]);
    let is_made = run.stdin(Stdio::null()).status()?.success();
    if is_made { Ok(()) } else { Err(Failure::failed(format!("there is no directory {path}"))) }
}

/// The path of a directory of this machine, without links.
fn resolved(path: &Path) -> Result<String, Failure> {
    let path = path.canonicalize().map_err(|error| failed(path, &error.to_string()))?;
    Ok(path.to_str().ok_or_else(|| failed(&path, "not a name in UTF-8"))?.to_owned())
}

fn create(mut fabric: Fabric, args: &VolumeCreateArgs) -> Result<(), Failure> {
    let name = args.name.clone();
    if let Some(address) = &args.server {
        let connection = connect(address)?;
        let source = VolumeSource::Server { address: address.clone(), export: args.export.clone() };
        runtime()?.block_on(node_here(&mut fabric, args.node.as_deref()))?;
        return share(&fabric, name, source, &connection);
    }
    let Some(path) = &args.path else {
        let (node, bytes) = (args.node.clone(), args.size.unwrap_or_default());
        let request = VolumeRequest::CreateMemory { name, node, bytes };
        return ask(&fabric, request).map(drop);
    };
    let shown = resolved(path)?;
    let path = PathBuf::from(&shown);
    let node = runtime()?.block_on(node_here(&mut fabric, args.node.as_deref()))?;
    if !args.cow {
        let volumes = ask(&fabric, VolumeRequest::List)?;
        check_apart(&volumes, node, &name, &path)?;
    } else if path.metadata().is_ok_and(|it| it.is_dir() && it.mode() & 0o001 == 0) {
        return Err(failed(&path, "not all users may enter it, so --cow would show nothing"));
    }
    let (source, sharing) = match (args.cow, args.shared) {
        (true, _) => (VolumeSource::View(shown), Sharing::View),
        (_, true) => (VolumeSource::Shared(shown), Sharing::Whole),
        _ => (VolumeSource::Directory(shown), Sharing::Whole),
    };
    // Between two runtimes, while this process has one thread.
    let directory = dunix_lab::open_for_node(node.member(), &path, sharing);
    let directory = directory.map_err(|error| Failure::failed(error.to_string()))?;
    share(&fabric, name, source, &directory)?;
    dunix_lab::share_lastingly(&fabric.name, &args.name, &path, sharing).map_err(|error| {
        Failure::failed(format!("the volume is there until the node ends, no longer: {error}"))
    })
}

fn share(
    fabric: &Fabric,
    name: String,
    source: VolumeSource,
    shared: &OwnedFd,
) -> Result<(), Failure> {
    wait(fabric, async { Ok(client::share(fabric, name, source, shared.as_fd()).await?) })
}

/// Refuses a directory that has files in common with another volume of its node: neither would hear of the other's changes.
fn check_apart(
    volumes: &[VolumeInfo],
    node: NodeId,
    name: &str,
    path: &Path,
) -> Result<(), Failure> {
    let is_it = |server: &NodeId| server.member() == node.member();
    let own =
        volumes.iter().filter(|volume| is_it(&volume.node) || volume.others.iter().any(is_it));
    // One that is absent comes back as it was.
    if own.clone().any(|volume| volume.name == name) {
        return Ok(());
    }
    // A volume ends where another file system is mounted.
    let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
    for volume in own {
        if let VolumeSource::Directory(other) | VolumeSource::Shared(other) = &volume.source
            && (path.starts_with(other) || Path::new(other).starts_with(path))
            && device(path) == device(Path::new(other))
        {
            let what =
                format!("overlaps volume {} of the same node", table::printable(&volume.name));
            return Err(failed(path, &format!("{what}; neither would show the other's changes")));
        }
    }
    Ok(())
}

/// Connects to a server of files: at a TCP port if it is host:port, else at the path of a Unix socket.
fn connect(address: &str) -> Result<OwnedFd, Failure> {
    let connected = if address.contains('/') || !address.contains(':') {
        UnixStream::connect(address).map(OwnedFd::from)
    } else {
        TcpStream::connect(address).and_then(|stream| {
            // Questions are short, and somebody waits for each.
            stream.set_nodelay(true)?;
            Ok(OwnedFd::from(stream))
        })
    };
    connected.map_err(|error| Failure::failed(format!("no server answers at {address}: {error}")))
}

/// Finds the node that is meant, and leaves of the fabric's sockets only its own: it has to be of this machine.
async fn node_here(fabric: &mut Fabric, name: Option<&str>) -> Result<NodeId, Failure> {
    if fabric.is_ours() || !rustix::process::geteuid().is_root() {
        return Err(Failure::failed(ROOT_ONLY));
    }
    let nodes = client::nodes(fabric).await?;
    let found = match name {
        Some(name) => NodeInfo::find(&nodes, name),
        None => nodes.iter().find(|node| node.answering),
    };
    let Some(node) = found else {
        let names: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
        let message =
            format!("no node {}; there are {}", name.unwrap_or_default(), names.join(", "));
        return Err(Failure::failed(message));
    };
    let socket = format!("n{}.sock", node.id.member());
    fabric.sockets.retain(|path| path.ends_with(&socket));
    if fabric.sockets.is_empty() {
        let message = format!("node {0} is another machine: create the volume there", node.name);
        return Err(Failure::failed(message));
    }
    Ok(node.id)
}

async fn list(fabric: &Fabric, args: &ListArgs) -> Result<(), Failure> {
    table::show(args, || async {
        table::text(args, &client::volumes(fabric, VolumeRequest::List).await?, lay_out)
    })
    .await
}

fn lay_out(volumes: &[VolumeInfo]) -> Table {
    let mut table = Table::new(&[
        ("VOLUME", Align::Left),
        ("NODE", Align::Left),
        ("STATE", Align::Left),
        ("SIZE", Align::Right),
        ("FREE", Align::Right),
        ("FILES", Align::Left),
        ("MOUNTED ON", Align::Left),
    ]);
    for volume in volumes {
        table.push(vec![
            volume.name.clone(),
            volume.node.to_string(),
            state(volume).to_owned(),
            bytes(volume.bytes_total),
            bytes(volume.bytes_free),
            source(&volume.source),
            volume.mounted_at.clone().unwrap_or_else(|| "-".to_owned()),
        ]);
    }
    table
}

async fn status(fabric: &Fabric, args: &VolumeStatusArgs) -> Result<(), Failure> {
    let volumes = client::volumes(fabric, VolumeRequest::List).await?;
    let Some(volume) = volumes.iter().find(|volume| volume.name == args.name) else {
        let message = format!("there is no volume {}; see `dunix volume ls`", args.name);
        return Err(Failure::failed(message));
    };
    let mut stdout = std::io::stdout();
    if args.json {
        serde_json::to_writer(&mut stdout, volume).map_err(std::io::Error::from)?;
        return Ok(stdout.write_all(b"\n")?);
    }
    let mounted = volume.mounted_at.as_deref().unwrap_or("nowhere");
    let others: Vec<String> = volume.others.iter().map(ToString::to_string).collect();
    let others = if others.is_empty() { "none can serve it".to_owned() } else { others.join(", ") };
    for (name, value) in [
        ("volume", volume.name.as_str()),
        ("mounted on", mounted),
        ("node", &format!("{}, {}", volume.node, state(volume))),
        ("others", &others),
        ("files", &source(&volume.source)),
        ("size", &bytes(volume.bytes_total)),
        ("free", &bytes(volume.bytes_free)),
    ] {
        writeln!(stdout, "{name:12}{}", table::printable(value))?;
    }
    if volume.state == NodeState::Down && !matches!(volume.source, VolumeSource::Memory(_)) {
        let source = volume.source.to_string();
        let (name, source) = (table::printable(&volume.name), table::printable(&source));
        writeln!(
            stdout,
            "back when   its machine is; if that is up, run there: dunix volume create {name} {source}"
        )?;
    }
    Ok(())
}

/// A volume without its node is there again when the node is.
fn state(volume: &VolumeInfo) -> &'static str {
    match volume.state {
        NodeState::Down => "absent",
        state => nodes::state(state),
    }
}

fn source(source: &VolumeSource) -> String {
    match source {
        VolumeSource::Directory(path) | VolumeSource::Shared(path) => path.clone(),
        VolumeSource::View(path) => format!("cow {path}"),
        VolumeSource::Memory(_) => "in memory".to_owned(),
        VolumeSource::Server { address, export } => {
            format!("9p {address} {export}").trim_end().to_owned()
        }
    }
}

fn bytes(count: Option<u64>) -> String {
    count.map_or_else(|| "?".to_owned(), table::bytes)
}

fn failed(path: &Path, what: &str) -> Failure {
    Failure::failed(format!("{}: {what}", path.display()))
}
