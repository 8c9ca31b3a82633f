//! Random walks of calls, forks, execs and moves (`tests/programs/walks`): drawn on the host, and followed in the fabric.
//!
//! `DUNIX_WALKS=FIRST` begins with another seed.

use super::moved::same_here;
use dunix_conformance::{Lab, Scenario, Scratch, Verdict, binary};
use std::ops::Range;

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::long("walks_with_streams", |lab| walk(lab, "streams", 0)),
    Scenario::long("walks_with_names", |lab| walk(lab, "names", 100)),
    Scenario::long("walks_with_files", |lab| walk(lab, "files", 200)),
    Scenario::long("walks_with_mappings", |lab| walk(lab, "mappings", 300)),
    Scenario::long("walks_with_processes", |lab| walk(lab, "processes", 400)),
    Scenario::long("walks_in_the_tree", |lab| walk(lab, "tree", 500)),
    Scenario::long("walks_alone_with_memory", |lab| walk(lab, "memory", 600)),
    Scenario::long("walks_alone_with_objects", |lab| walk(lab, "objects", 700)),
    Scenario::long("walks_alone_with_settings", |lab| walk(lab, "settings", 800)),
    Scenario::long("walks_of_families", |lab| walk(lab, "family", 900)),
    Scenario::new("two_walks_of_families", |lab| compare(lab, "family", 940, 2)),
    Scenario::new("a_shutdown_outlasts_an_exec", |lab| follow(lab, SHUT, 0..1)),
    Scenario::new("a_walk_alone_shows_no_move", |lab| {
        FEW.into_iter().try_for_each(|(theme, seed)| compare(lab, theme, seed, 1))
    }),
    Scenario::new("what_is_cut_from_afar_is_gone", |lab| same_here(lab, WALKED, "cut")),
    Scenario::new("what_is_cut_at_home_is_gone", |lab| same_here(lab, WALKED, "cut_at_home")),
    Scenario::new("a_seal_loses_no_stores", |lab| same_here(lab, WALKED, "sealed")),
    Scenario::new("handles_and_owners_are_named", |lab| same_here(lab, WALKED, "refused")),
    Scenario::new("packets_and_marks_outlast_a_move", |lab| same_here(lab, WALKED, "queued")),
    Scenario::new("rare_settings_outlast_a_move", |lab| same_here(lab, WALKED, "settings")),
];

const GUIDE: &str = include_str!("../programs/walks/guide.py");
const WALKER: &str = include_str!("../programs/walks/walker.py");
const SHUT: &str = include_str!("../programs/walks/shut.txt");
const WALKED: &str = include_str!("walked.py");
/// The walks that are always taken, with seeds that the others do not have.
const FEW: [(&str, u32); 3] = [("memory", 640), ("objects", 740), ("settings", 840)];
/// Walks of a theme, and of one script, whose text is one argument of a shell's: 128 KiB at most.
const WALKS: u32 = 40;
const AT_A_TIME: u32 = 5;

/// `offset`: of its seeds, by which walks have their ports.
fn walk(lab: &Lab, theme: &str, offset: u32) -> Verdict {
    let first = std::env::var("DUNIX_WALKS").map_or(Ok(0), |first| first.parse::<u32>());
    let first = first.map_err(|error| format!("DUNIX_WALKS: {error}"))? + offset;
    (0..WALKS / AT_A_TIME)
        .try_for_each(|turn| compare(lab, theme, first + turn * AT_A_TIME, AT_A_TIME))
}

/// Takes so many walks, from a seed on.
fn compare(lab: &Lab, theme: &str, seed: u32, count: u32) -> Verdict {
    let drawn = Scratch::new()?.script(&guide(&format!("draw {theme} {seed} {count}")))?;
    if drawn.status != 0 {
        return Err(format!("on the host: {}", drawn.stderr));
    }
    follow(lab, &drawn.stdout, seed..seed + count)
}

fn follow(lab: &Lab, walks: &str, seeds: Range<u32>) -> Verdict {
    let script = guide(&format!("follow {:?} <<'END'\n{walks}END", binary()?));
    let found = lab.script("--local", &script)?;
    let wanted: String = seeds.map(|seed| format!("{seed} alike\n")).collect();
    if found.status != 0 || found.stdout != wanted {
        return Err(format!("{}{}", found.stdout, found.stderr));
    }
    Ok(())
}

/// A script that runs the guide.
fn guide(arguments: &str) -> String {
    format!(
        "cat > guide.py <<'END'\n{GUIDE}END\ncat > walker.py <<'END'\n{WALKER}END\n/usr/bin/python3 -I guide.py {arguments}"
    )
}
