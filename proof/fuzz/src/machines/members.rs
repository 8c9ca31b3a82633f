//! Membership: strangers' beacons, links that come and go in any order, alarms.

use super::{OWN, peer};
use crate::steps;
use dunix_membership::{Endpoint, Input, Membership};
use serde::Deserialize;
use std::{net::Ipv6Addr, time::Duration};

#[derive(Deserialize)]
enum Step {
    Beacon { node: u8, port: u16 },
    DialFailed { node: u8, port: u16 },
    LinkUp { node: u8, link: u64 },
    LinkDown { node: u8, link: u64 },
    Doubt,
    Alarm,
    Passes { milliseconds: u32 },
}

pub(crate) fn run(input: &[u8]) {
    let mut now = Duration::ZERO;
    let mut members = Membership::new(OWN);
    let endpoint = |port| Endpoint { address: Ipv6Addr::LOCALHOST, port };
    for step in steps(input) {
        let input = match step {
            Step::Beacon { node, port } => {
                Input::Beacon { node: peer(node), endpoint: endpoint(port) }
            }
            Step::DialFailed { node, port } => {
                Input::DialFailed { node: peer(node), endpoint: endpoint(port) }
            }
            Step::LinkUp { node, link } => Input::LinkUp { node: peer(node), link },
            Step::LinkDown { node, link } => Input::LinkDown { node: peer(node), link },
            Step::Doubt => Input::Doubt,
            Step::Alarm => Input::Alarm,
            Step::Passes { milliseconds } => {
                now += Duration::from_millis(milliseconds.into());
                Input::Tick
            }
        };
        members.step(now, input);
        members.check_invariants();
        assert!(members.deadline(now) >= now, "a deadline that has passed");
    }
}
