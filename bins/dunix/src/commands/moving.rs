//! `dunix move`: a running process to another node.

use super::{Failure, moving_tree, table};
use crate::{
    admin::{client, discovery::Fabric},
    cli::MoveArgs,
};
use dunix_admin_api::{MoveOutcome, MoveRequest, Moved};
use dunix_ids::{Company, Pid};
use std::io::Write;

/// Moves the process and says what came of it.
pub async fn run(fabric: &Fabric, args: &MoveArgs) -> Result<(), Failure> {
    if args.with_children {
        return moving_tree::run(fabric, args).await;
    }
    let pid = args.pid;
    let request = MoveRequest {
        pid,
        node: args.node.clone(),
        safe: args.safe,
        wait: !args.no_wait,
        pins: false,
        company: if args.alone { Company::Few } else { Company::Sharers },
    };
    let outcome = client::move_process(fabric, request).await?;
    let mut stdout = std::io::stdout();
    if args.json {
        serde_json::to_writer(&mut stdout, &outcome).map_err(std::io::Error::from)?;
        stdout.write_all(b"\n")?;
    }
    match outcome {
        MoveOutcome::Moved(moved) if !args.json => Ok(writeln!(
            stdout,
            "{}",
            in_words(pid, &moved, ", which share memory or an epoll set with it")
        )?),
        MoveOutcome::Moved(_) => Ok(()),
        MoveOutcome::Refused(refused) => {
            let what = if refused.gone { "is gone" } else { moving_tree::whereabouts(&refused) };
            let why = table::printable(&refused.message);
            Err(Failure::failed(format!("process {pid} {what}: {why}")))
        }
    }
}

/// `why`: why its companions moved, too.
pub(super) fn in_words(pid: Pid, moved: &Moved, why: &str) -> String {
    let followed = match moved.bytes_after {
        Some(bytes) => format!("{} followed", table::bytes(bytes)),
        None => "the rest follows".to_owned(),
    };
    let companions: Vec<String> = moved.companions.iter().map(Pid::to_string).collect();
    let with = match companions.as_slice() {
        [] => String::new(),
        companions => format!(" with {}{why}", companions.join(", ")),
    };
    let ahead = match moved.bytes_ahead {
        0 => String::new(),
        bytes => format!("{} copied ahead, ", table::bytes(bytes)),
    };
    format!(
        "process {pid} moved from {} to {}{with}: frozen for {}; {ahead}{} sent before it ran, {followed}; {} in all",
        moved.from,
        moved.to,
        table::milliseconds(moved.frozen_us),
        table::bytes(moved.bytes_before),
        table::milliseconds(moved.total_us),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_ids::NodeId;

    #[test]
    fn a_move_in_words() {
        let mut moved = Moved {
            from: NodeId(1),
            to: NodeId(3),
            frozen_us: 8_240,
            total_us: 61_000,
            bytes_ahead: 0,
            bytes_before: 150_000,
            bytes_after: Some(20 << 20),
            companions: Vec::new(),
        };
        let begin = "process 7 moved from n1 to n3: frozen for 8.2 ms; 146K sent before it ran, ";
        let words = |moved: &Moved| in_words(Pid::new(7).unwrap(), moved, ", as asked");
        assert_eq!(words(&moved), format!("{begin}20M followed; 61 ms in all"));
        moved.bytes_after = None;
        assert_eq!(words(&moved), format!("{begin}the rest follows; 61 ms in all"));
        moved.bytes_ahead = 300 << 20;
        assert!(words(&moved).contains("8.2 ms; 300M copied ahead, 146K sent before it ran"));
        moved.companions = [8, 9].map(|pid| Pid::new(pid).unwrap()).to_vec();
        let words = words(&moved);
        assert!(words.contains("to n3 with 8, 9, as asked: frozen"), "{words}");
    }
}
