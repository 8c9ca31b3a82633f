//! Pipes between nodes that carry much.

use dunix_conformance::{Lab, Outcome, Scenario, Verdict};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("much_is_piped", much_is_piped),
    Scenario::new("a_writer_waits_for_its_reader", a_writer_waits_for_its_reader),
    Scenario::new("a_lone_reader_makes_no_calls", a_lone_reader_makes_no_calls),
    Scenario::new("outputs_of_a_run_take_no_calls", outputs_of_a_run_take_no_calls),
    Scenario::new("pipes_go_round_their_shell", pipes_go_round_their_shell),
    Scenario::new("two_ends_on_one_node_do_not_leave_it", two_ends_on_one_node_do_not_leave_it),
];

const PROGRAM: &str = include_str!("../programs/bulk.py");
/// A pipe may lead by way of the shell's node: two windows, and three pipes that have been widened.
const AHEAD_BYTES_MAX: u64 = (2 << 20) + (3 << 18);

fn piped(lab: &Lab, writer: &str, reader: &str) -> Result<Outcome, String> {
    let run = "/usr/bin/python3 -IS bulk.py";
    let script = format!("cat > bulk.py <<'END'\n{PROGRAM}END\n{run} {writer} | {run} {reader}");
    lab.script("--spread", &script)
}

/// Every byte arrives as it was written, by whichever call.
fn much_is_piped(lab: &Lab) -> Verdict {
    ["write", "sendfile", "vmsplice"].iter().try_for_each(|writer| {
        let outcome = piped(lab, writer, "read")?;
        if outcome.stdout == "640 of 640\n" { Ok(()) } else { Err(format!("{writer}: {outcome}")) }
    })
}

fn a_writer_waits_for_its_reader(lab: &Lab) -> Verdict {
    let outcome = piped(lab, "flood", "stall")?;
    let ahead = outcome.stderr.lines().next().and_then(|line| line.parse::<u64>().ok());
    if ahead.is_some_and(|it| it <= AHEAD_BYTES_MAX) { Ok(()) } else { Err(outcome.to_string()) }
}

/// Also if the writer leaves at the same moment. On a busy machine a shell may be late to close its own end.
fn a_lone_reader_makes_no_calls(_: &Lab) -> Verdict {
    const BYTES: u64 = 1000;
    let lab = Lab::start(3)?;
    let script = format!(
        "for n in $(seq 60); do head -c {BYTES} /dev/zero | dd bs=1 of=/dev/null status=none; done; echo done"
    );
    let outcome = lab.script("--spread", &script)?;
    let calls = remote_calls(&lab)?;
    if outcome.stdout == "done\n" && calls < 6 * BYTES {
        Ok(())
    } else {
        Err(format!("{calls} calls: {outcome}"))
    }
}

/// Of a program that is started at another node, from the machine or by a program. Who gives up root may open them by name, also after a move.
fn outputs_of_a_run_take_no_calls(_: &Lab) -> Verdict {
    const WRITES: &str = "for n in {1..1000}; do echo $n; echo $n >&2; done
$DUNIX move $$ n3 > /dev/null
exec setpriv --reuid 1000 sh -c \"echo end > /dev/stdout; echo end > /dev/stderr\"";
    let lab = Lab::start(3)?;
    let wanted: String = (1..=1000).map(|n| format!("{n}\n")).chain(["end\n".into()]).collect();
    let inside = format!("$DUNIX run --node n2 -- bash -c '{WRITES}'; :");
    for (node, script) in [("n2", WRITES), ("n1", &inside)] {
        let script = format!("export DUNIX={:?}\n{script}", dunix_conformance::binary()?);
        let outcome = lab.script(&format!("--node {node}"), &script)?;
        let calls = remote_calls(&lab)?;
        if outcome.stdout != wanted || outcome.stderr != wanted || calls > 100 {
            return Err(format!("from {node}, {calls} calls: {outcome}"));
        }
    }
    Ok(())
}

/// How many calls processes have made on descriptors of other nodes.
fn remote_calls(lab: &Lab) -> Result<u64, String> {
    let mut calls = 0;
    for node in ["n1", "n2", "n3"] {
        let metrics = lab.dunix(&["metrics", "-n", node])?.stdout;
        let count = |line: &str| {
            line.strip_prefix("dunix_doorbell_calls_total{call=\"remote\"} ")?.parse::<u64>().ok()
        };
        calls += metrics.lines().find_map(count).unwrap_or(0);
    }
    Ok(calls)
}

/// 32 MiB by each kind of stream, between a parent and its child at another node than the founder: that sends less than one of them.
fn two_ends_on_one_node_do_not_leave_it(_: &Lab) -> Verdict {
    const CARRIES: &str = "
import os, socket as s
def connection(family, name):
    server, client = s.create_server(name, family=family), s.socket(family)
    return client.connect(server.getsockname()) or (server.accept()[0].detach(), client.detach())
def datagrams():
    one, other = (s.socket(type=s.SOCK_DGRAM) for _ in 'ab')
    one.bind(('127.0.0.1', 0)), other.connect(one.getsockname())
    return one.detach(), other.detach()
def fifo(): return os.mkfifo('/tmp/own.fifo') or [os.open('/tmp/own.fifo', os.O_RDWR) for _ in 'ab']
for source, sink in os.pipe(), fifo(), connection(s.AF_UNIX, '/tmp/own.socket'), connection(s.AF_INET, ('127.0.0.1', 0)), datagrams():
    answers, answer = os.pipe()
    if os.fork() == 0: [(os.write(sink, bytes(32768)), os.read(answers, 1)) for _ in range(1024)], os._exit(0)
    def take(left): return left and take(left - len(os.read(source, left)))
    print(sum(take(32768) + os.write(answer, b'.') for _ in range(1024)), os.wait()[1])";
    let lab = Lab::start(2)?;
    let outcome =
        lab.dunix(&["run", "--node=n2", "-eDUNIX_PLACE=local", "python3", "-c", CARRIES])?;
    let nodes = lab.list("nodes")?;
    let traffic = &nodes.iter().find(|node| node["name"] == "n2").ok_or("no n2")?["traffic"];
    match ["stream_bytes_sent", "message_bytes_sent"]
        .map(|it| traffic[it].as_u64())
        .into_iter()
        .sum()
    {
        Some(1..0x10_0000) if outcome.stdout == "1024 0\n".repeat(5) => Ok(()),
        sent => Err(format!("{outcome}; n2 has sent {sent:?} bytes")),
    }
}

/// Between two other nodes, and within one: every line comes, in order, and few by the shell's node.
fn pipes_go_round_their_shell(_: &Lab) -> Verdict {
    // Each program takes the nodes in a turn of its own.
    const SCRIPT: &str = r#"cp /usr/bin/perl a; cp a b; cp a c
for p in a b c; do until ./$p -ne 'exit 1 if /^Node:.n[23]/' /proc/self/status; do :; done; done
write='for (1..12800) { select undef, undef, undef, 0.01 unless $_ % 64; print pack "N x4092", $_ }'
read='while (read STDIN, $_, 4096) { unpack("N", $_) == ++$n or die } print "$n\n"'
./a -e "$write" | ./a -e "$read"
./b -e "$write" | ./c -e "$read""#;
    let lab = Lab::start(3)?;
    let outcome = lab.script("--spread", SCRIPT)?;
    let mib = |node: &serde_json::Value| Some(node["traffic"]["stream_bytes_sent"].as_u64()? >> 20);
    let sent: Vec<u64> = lab.list("nodes")?.iter().filter_map(mib).collect();
    match (outcome.stdout.as_str(), &sent[..]) {
        ("12800\n12800\n", [..40, two, three]) if two + three >= 50 => Ok(()),
        _ => Err(format!("{outcome}; the nodes have sent {sent:?} MiB")),
    }
}
