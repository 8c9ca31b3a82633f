//! Functions of POSIX and Linux, one by one, between processes on the same node and on different ones: each says in the fabric what
//! it says on the host (`tests/programs/posix`). The program checks that its parties are where they are meant to be.

use dunix_conformance::{Lab, Outcome, Scenario, Scratch, Verdict, binary, is_full};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("posix_of_processes", |lab| as_on_the_host(lab, PROCESSES, usual())),
    Scenario::new("posix_of_streams", |lab| as_on_the_host(lab, STREAMS, usual())),
    Scenario::new("posix_permissions_are_the_table", permissions_are_the_table),
    Scenario::long("posix_of_processes_started_apart", |lab| {
        as_on_the_host(lab, PROCESSES, &[STARTED])
    }),
    Scenario::long("posix_of_streams_started_apart", |lab| {
        as_on_the_host(lab, STREAMS, &[STARTED])
    }),
];

const PARTIES: &str = include_str!("../programs/posix/parties.py");
const PROCESSES: &str = include_str!("../programs/posix/processes.py");
const STREAMS: &str = include_str!("../programs/posix/streams.py");
const PERMISSIONS: &str = include_str!("../programs/posix/permissions.py");
const TABLE: &str = include_str!("../../../../docs/permissions.md");

/// Where parties run, and the placement by which they get there.
type Placing = (&'static str, &'static str);
const TOGETHER: Placing = ("together", "--local");
const STARTED: Placing = ("started", "--spread");
const MOVED: Placing = ("moved", "--local");

fn usual() -> &'static [Placing] {
    if is_full() { &[TOGETHER, MOVED] } else { &[MOVED] }
}

fn as_on_the_host(lab: &Lab, cases: &str, placings: &[Placing]) -> Verdict {
    let host = Scratch::new()?.script(&script("", cases, "host")?)?;
    if host.status != 0 {
        return Err(format!("on the host: {host}"));
    }
    placings.iter().try_for_each(|(placing, placement)| {
        let found = lab.script(placement, &script("", cases, placing)?)?;
        says(placing, &found, &host.stdout)
    })
}

/// kill(2), ptrace(2), `dunix move`: every cell of the table in the manual; the host agrees on those that it has.
fn permissions_are_the_table(lab: &Lab) -> Verdict {
    /// Among the parts of a row between its bars.
    const MOVE_AT: usize = 5;
    let rows = || TABLE.split_inclusive('\n').filter(|line| line.starts_with('|')).skip(2);
    let without_move = |row: &str| {
        let cells = row.split('|').enumerate().filter(|(at, _)| *at != MOVE_AT);
        cells.map(|(_, cell)| cell).collect::<Vec<_>>().join("|")
    };
    let table: String = rows().collect();
    let before = format!("cat > rows <<'END'\n{table}END");
    let host = Scratch::new()?.script(&script(&before, PERMISSIONS, "host")?)?;
    says("host", &host, &rows().map(without_move).collect::<String>())?;
    [TOGETHER, MOVED].iter().try_for_each(|(placing, placement)| {
        says(placing, &lab.script(placement, &script(&before, PERMISSIONS, placing)?)?, &table)
    })
}

/// Runs the cases of a file, after some other commands. It is compiled once, not by each party.
fn script(before: &str, cases: &str, placing: &str) -> Result<String, String> {
    let dunix = binary()?;
    Ok(format!(
        "{before}\ncat > posix.py <<'END'\n{PARTIES}{cases}main()\nEND\n\
         /usr/bin/python3 -IS -c 'import py_compile; py_compile.compile(\"posix.py\", \"posix.pyc\")'\n\
         /usr/bin/python3 -IS $PWD/posix.pyc {placing} '{}' all",
        dunix.display()
    ))
}

/// Names the lines that are not as wanted; each begins with its function.
fn says(placing: &str, found: &Outcome, wanted: &str) -> Verdict {
    if found.status == 0 && found.stdout == wanted && !wanted.is_empty() {
        return Ok(());
    }
    let pairs = found.stdout.lines().zip(wanted.lines()).filter(|(found, wanted)| found != wanted);
    let lines: Vec<String> =
        pairs.map(|(found, wanted)| format!("{found}\n  not {wanted}")).collect();
    let Outcome { status, stderr, .. } = found;
    Err(format!("{placing}: status {status}\n{}\n{stderr}", lines.join("\n")))
}
