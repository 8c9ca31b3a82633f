//! The command for connections from outside.

use clap::Args;
use std::{net::IpAddr, str::FromStr};

/// Let others connect to servers in the fabric through this machine
///
/// Takes connections at TCP ports of this machine and leads each to a port of the fabric, on whichever node its server runs,
/// now or later; and datagrams at UDP ports. Runs until interrupted, which ends the connections, too. Several machines may do this for
/// the same server, which sees the own addresses of clients that connect by TCP.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  dunix expose 8080                    connections to this machine's port 8080 reach the fabric's
  dunix expose 80:8080 443:8443        port 80 leads to 8080, and 443 to 8443
  dunix expose 53:5353/udp 53:5353     a name server takes both
  dunix expose {60000..60010}/udp      a range, which the shell writes out
  dunix expose --address 127.0.0.1 5432    for programs of this machine alone")]
pub struct ExposeArgs {
    /// A port of this machine and, if it is another, that of the fabric
    #[arg(value_name = "PORT[:FABRIC_PORT][/udp]", required = true)]
    pub ports: Vec<Exposure>,
    /// This machine's address to listen at [default: all]
    #[arg(long, value_name = "ADDRESS")]
    pub address: Option<IpAddr>,
}

/// A port that is open to others, and where it leads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Exposure {
    pub outside: u16,
    pub inside: u16,
    /// UDP, not TCP.
    pub is_udp: bool,
}

impl FromStr for Exposure {
    type Err = String;

    fn from_str(text: &str) -> Result<Exposure, String> {
        let (text, is_udp) = match text.split_once('/') {
            None | Some((_, "tcp")) => (text.trim_end_matches("/tcp"), false),
            Some((ports, "udp")) => (ports, true),
            Some((_, other)) => return Err(format!("{other:?} is neither tcp nor udp")),
        };
        let (outside, inside) = text.split_once(':').unwrap_or((text, text));
        let port = |text: &str| match text.parse() {
            Ok(0) | Err(_) => Err(format!("{text:?} is no port: 1 to 65535")),
            Ok(port) => Ok(port),
        };
        Ok(Exposure { outside: port(outside)?, inside: port(inside)?, is_udp })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_one_or_two_numbers() {
        let exposure = |outside, inside, is_udp| Ok(Exposure { outside, inside, is_udp });
        assert_eq!("80".parse(), exposure(80, 80, false));
        assert_eq!("80:8080/tcp".parse(), exposure(80, 8080, false));
        assert_eq!("53:5353/udp".parse(), exposure(53, 5353, true));
        for wrong in ["", "0", "80:", ":80", "80:80:80", "65536", "http", "80/sctp", "/udp"] {
            assert!(wrong.parse::<Exposure>().is_err(), "{wrong}");
        }
    }
}
