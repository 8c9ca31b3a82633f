//! Random walks of calls, forks, execs and moves (`tests/programs/walks`): drawn on the host, and followed in the fabric.
//!
//! `DUNIX_WALKS=FIRST` begins with another seed.

use super::moved::same_here;
use dunix_conformance::{Lab, Scenario, Scratch, Verdict, binary};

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
    Scenario::new("a_family_walks_with_pipes", |lab| follow(lab, PIPES)),
    Scenario::new("a_family_walks_with_sockets", |lab| follow(lab, SOCKETS)),
    Scenario::new("a_shutdown_outlasts_an_exec", |lab| follow(lab, SHUT)),
    Scenario::new("what_is_sent_from_afar_becomes_ready", |lab| follow(lab, PASSED)),
    Scenario::new("a_walk_alone_shows_no_move", |lab| {
        FEW.into_iter().try_for_each(|(theme, seed)| compare(lab, theme, seed))
    }),
    Scenario::new("what_is_cut_from_afar_is_gone", |lab| same_here(lab, WALKED, "cut")),
    Scenario::new("what_is_cut_at_home_is_gone", |lab| same_here(lab, WALKED, "cut_at_home")),
    Scenario::new("what_is_cut_does_not_grow_back", |lab| same_here(lab, WALKED, "regrown")),
    Scenario::new("allocating_hides_no_stores", |lab| same_here(lab, WALKED, "allocated")),
    Scenario::new("a_far_file_is_emptied_by_its_link", |lab| same_here(lab, WALKED, "emptied")),
    Scenario::new("any_open_finds_a_far_file", |lab| same_here(lab, WALKED, "reopened")),
    Scenario::new("a_seal_loses_no_stores", |lab| same_here(lab, WALKED, "sealed")),
    Scenario::new("handles_and_owners_are_named", |lab| same_here(lab, WALKED, "refused")),
    Scenario::new("packets_and_marks_outlast_a_move", |lab| same_here(lab, WALKED, "queued")),
    Scenario::new("rare_settings_outlast_a_move", |lab| same_here(lab, WALKED, "settings")),
];

/// Files of the walks' folder, with their texts.
macro_rules! sources {
    ($($path:literal,)*) => { &[$(($path, include_str!(concat!("../programs/walks/", $path)))),*] };
}

const SOURCES: &[(&str, &str)] = sources![
    "guide.py",
    "steps/descriptors.py",
    "steps/linux.py",
    "steps/memory.py",
    "steps/processes.py",
    "steps/sockets.py",
    "themes/alone.py",
    "themes/family.py",
    "themes/several.py",
    "themes/theme.py",
    "walk.py",
    "walker.py",
];
// What is drawn for a family depends on how soon the host delivers. In these each step waits for what it needs, and bytes are read
// before another process writes.
const PIPES: &str = include_str!("../programs/walks/kept/pipes.txt");
const SOCKETS: &str = include_str!("../programs/walks/kept/sockets.txt");
const SHUT: &str = include_str!("../programs/walks/kept/shut.txt");
const PASSED: &str = include_str!("../programs/walks/kept/passed.txt");
const WALKED: &str = include_str!("walked.py");
/// Walks that are always taken, with seeds that the others do not have. They are drawn each time, since kernels answer them differently.
const FEW: [(&str, u32); 3] = [("memory", 640), ("objects", 740), ("settings", 840)];
/// Walks of a theme.
const WALKS: u32 = 40;

/// `offset`: of its seeds, by which walks have their ports.
fn walk(lab: &Lab, theme: &str, offset: u32) -> Verdict {
    let first = std::env::var("DUNIX_WALKS").map_or(Ok(0), |first| first.parse::<u32>());
    let first = first.map_err(|error| format!("DUNIX_WALKS: {error}"))? + offset;
    (first..first + WALKS).try_for_each(|seed| compare(lab, theme, seed))
}

fn compare(lab: &Lab, theme: &str, seed: u32) -> Verdict {
    let drawn = Scratch::new()?.script(&guide(&format!("draw {theme} {seed} 1")))?;
    if drawn.status != 0 {
        return Err(format!("on the host: {}", drawn.stderr));
    }
    follow(lab, &drawn.stdout)
}

/// One walk at a time: with the sources it is one argument of a shell's, 128 KiB at most.
fn follow(lab: &Lab, walk: &str) -> Verdict {
    let script = guide(&format!("follow {:?} <<'END'\n{walk}END", binary()?));
    let found = lab.script("--local", &script)?;
    let seed = walk.lines().next().unwrap_or_default();
    if found.status != 0 || found.stdout != format!("{seed} alike\n") {
        return Err(format!("{}{}", found.stdout, found.stderr));
    }
    Ok(())
}

/// A script that runs the guide.
fn guide(arguments: &str) -> String {
    let files: String =
        SOURCES.iter().map(|(path, text)| format!("cat > {path} <<'END'\n{text}END\n")).collect();
    format!("mkdir steps themes\n{files}/usr/bin/python3 -BES guide.py {arguments}")
}
