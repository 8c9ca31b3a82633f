//! Name servers for programs that reach other machines (resolv.conf(5)).
//!
//! The tree's first file is the machine's. What that names on the machine's loopback, as systemd-resolved(8) does, no program of the
//! fabric reaches; and a link to a file in `/run` leads nowhere. Then the fabric gets a file of its own, once.

use super::{settings, volumes::among_guests};
use dunix_lab::NAME_SERVER;
use std::{
    io::{self, Write},
    net::IpAddr,
    os::fd::OwnedFd,
};

const FILE: &str = "/etc/resolv.conf";

/// Sees to it that the tree names a server that answers. `guests`: their namespace of mounts, where their root has this id. Blocks on the tree.
///
/// # Errors
/// The tree cannot be written.
pub(super) fn provide(guests: &OwnedFd, root: u32) -> io::Result<()> {
    among_guests(guests, root, || {
        let Some(text) = own_text(&settings::read(FILE).unwrap_or_default()) else {
            return Ok(());
        };
        settings::replace(FILE)?.write_all(text.as_bytes())
    })
}

/// What is to be there instead, if no server is named that can be reached.
fn own_text(text: &str) -> Option<String> {
    let server = |line: &str| line.trim_start().strip_prefix("nameserver")?.trim().parse().ok();
    let is_elsewhere = |server: IpAddr| !server.is_loopback();
    if text.lines().filter_map(server).any(is_elsewhere) {
        return None;
    }
    let kept = text.lines().filter(|line| !line.trim_start().starts_with("nameserver"));
    Some(
        kept.map(|line| format!("{line}\n"))
            .chain([format!("nameserver {NAME_SERVER}\n")])
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_on_loopback_is_replaced() {
        let own = format!("nameserver {NAME_SERVER}\n");
        assert_eq!(own_text("").as_ref(), Some(&own));
        let stub = "# by systemd-resolved\nnameserver 127.0.0.53\noptions edns0\n";
        assert_eq!(own_text(stub), Some(format!("# by systemd-resolved\noptions edns0\n{own}")));
        assert_eq!(own_text("nameserver 192.0.2.53\nnameserver 127.0.0.1\n"), None);
        assert_eq!(own_text(&own), None);
    }
}
