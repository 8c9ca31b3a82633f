//! `dunix invite` and `dunix join`: a further machine, without carrying a file to it.

use super::{EXIT_DUNIX, EXIT_FAILED, init, node, runtime};
use crate::cli::{InviteArgs, JoinArgs, NodePlaceArgs};
use dunix_lab::{LabError, NodeConfig, Root};
use dunix_transport::{
    MeshError,
    invitation::{Invitation, Token, accept},
    keys,
};
use rustix::fs::{Access, access};
use std::io::{BufRead, IsTerminal, Read, Write};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::unix::fs::DirBuilderExt;
use std::process::ExitCode;
use std::time::Duration;

/// The port of invitations, beside that of nodes.
const PORT: u16 = 4748;

/// Lets one machine join, or gives up in time.
pub fn invite(args: &InviteArgs) -> ExitCode {
    match wait_for_guest(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            say!("dunix: {error}");
            ExitCode::from(EXIT_FAILED)
        }
    }
}

fn wait_for_guest(args: &InviteArgs) -> Result<(), LabError> {
    let fabric = init::open(&args.dir.join(init::AUTHORITY), None)?.fabric;
    let port = args.port.unwrap_or(PORT);
    let runtime = runtime().map_err(|source| step("start", source))?;
    runtime.block_on(async {
        let invitation = Invitation::open(port).await.map_err(said)?;
        let place = args.address.unwrap_or_else(own_address);
        let place = SocketAddr::new(place, port);
        let minutes = args.minutes;
        say!("one machine may join fabric {fabric} within {minutes} minutes, by this command and token:");
        let shown = writeln!(std::io::stdout(), "dunix join {place}\n{}", invitation.token());
        shown.map_err(|source| step("print the token", source))?;
        let mut name = String::new();
        let accepted = invitation.accepted(|public_key| {
            let member = init::certify(&args.dir, public_key)?;
            name.clone_from(&member.name);
            serde_json::to_vec(&member).map_err(|error| step("encode the file", error.into()))
        });
        let limit = Duration::from_secs(60 * u64::from(minutes));
        let Ok(guest) = tokio::time::timeout(limit, accepted).await else {
            return Err(LabError::Config("nobody came: the invitation has expired".to_owned()));
        };
        let guest = guest?.ip().to_canonical();
        say!("{guest} is {name} of fabric {fabric} now");
        Ok(())
    })
}

/// The address from which this machine reaches others.
fn own_address() -> IpAddr {
    // Addresses of documentation (RFC 5737, RFC 3849): nothing is sent by connecting.
    let of = |own: &str, other: &str| {
        let socket = UdpSocket::bind((own, 0)).ok()?;
        socket.connect((other, 9)).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    let found = of("0.0.0.0", "192.0.2.1").or_else(|| of("::", "2001:db8::1"));
    found.unwrap_or(IpAddr::from([127, 0, 0, 1]))
}

/// Gets this machine's file by an invitation, and is the node.
pub fn join(args: &JoinArgs) -> ExitCode {
    // The file has them.
    let place = NodePlaceArgs { peer: Vec::new(), ..args.place.clone() };
    match get_file(args).and_then(|file| node::be_node(&file, &place)) {
        Ok(status) => ExitCode::from(status),
        Err(error) => {
            say!("dunix: {error}");
            ExitCode::from(EXIT_DUNIX)
        }
    }
}

fn get_file(args: &JoinArgs) -> Result<std::path::PathBuf, LabError> {
    let hosts = node::resolve(&args.host, PORT)?;
    let host = *hosts.first().ok_or_else(|| LabError::Config(format!("{}: nobody", args.host)))?;
    // Before the token is used up.
    let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&args.dir);
    made.and_then(|()| Ok(access(&args.dir, Access::WRITE_OK)?))
        .map_err(|source| step(&format!("write to {}", args.dir.display()), source))?;
    args.place.peer.iter().try_for_each(|peer| node::resolve(peer, PORT).map(drop))?;
    let token = read_token()?;
    let key = keys::make_key().map_err(said)?;
    let runtime = runtime().map_err(|source| step("start", source))?;
    let answer = runtime.block_on(accept(host, &token, key.public)).map_err(said)?;
    let member: NodeConfig = serde_json::from_slice(&answer)
        .map_err(|error| LabError::Config(format!("{host} answers no node's file: {error}")))?;
    if !is_for_a_guest(&member) {
        return Err(LabError::Config(format!(
            "{host} answers with a file that no invited node has"
        )));
    }
    let mut member = NodeConfig { key_pem: key.key_pem, port: args.place.port, ..member };
    // Who invites knows the fabric, most likely as one of its nodes.
    member.peers.extend(args.place.peer.iter().cloned().chain([host.ip().to_string()]));
    let file = init::write_member(&args.dir, &member)?;
    let (name, fabric, file_shown) = (&member.name, &member.fabric, file.display());
    let link = args.place.interface.as_ref().map(|interface| format!(" --interface {interface}"));
    let link = link.unwrap_or_default();
    say!("this machine is {name} of fabric {fabric}; from now on: dunix node {file_shown}{link}");
    Ok(file)
}

fn read_token() -> Result<Token, LabError> {
    /// More than a token has.
    const LINE_BYTES_MAX: u64 = 256;
    let (input, mut line) = (std::io::stdin(), String::new());
    if input.is_terminal() {
        say!("the token that dunix invite has printed:");
    }
    let read = input.lock().take(LINE_BYTES_MAX).read_line(&mut line);
    read.map_err(|source| step("read the token", source))?;
    let token = line.trim().parse();
    token.map_err(|error| LabError::Config(format!("{error}; it is read from standard input")))
}

/// Who invites gets no rights on this machine: its files are not the tree's, and the name is a plain one of a file.
fn is_for_a_guest(member: &NodeConfig) -> bool {
    member.name == member.node.to_string()
        && member.node != member.authority
        && member.root == Root::Cow
}

fn said(error: MeshError) -> LabError {
    LabError::Config(error.to_string())
}

fn step(step: &str, source: std::io::Error) -> LabError {
    LabError::Step { step: step.to_owned(), source }
}
