//! Files that are mapped at one node while others read, write and resize them.

use super::moved::{same_here, script};
use super::volumes::Mounted;
use dunix_conformance::{Lab, Scenario, Scratch, Verdict};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("calls_find_the_pages_of_a_memfd", |lab| unmapped(lab, "memfd")),
    Scenario::new("calls_find_the_pages_of_named_memory", |lab| unmapped(lab, "named")),
    Scenario::new("new_mappings_undo_no_change", |lab| newly_mapped(lab, "overtaken")),
    Scenario::new("dates_outlast_earlier_stores", |lab| newly_mapped(lab, "dated")),
    Scenario::new("mappings_of_removed_files_end", |lab| newly_mapped(lab, "removed")),
    Scenario::new("stores_behind_a_former_end_last", |lab| {
        resized(lab, "lengthened", include_str!("lengthened.py"))
    }),
    Scenario::new("stores_during_an_append_last", |lab| {
        resized(lab, "trailed", include_str!("trailed.py"))
    }),
    Scenario::new("followers_miss_no_append", |lab| {
        resized(lab, "chased", include_str!("chased.py"))
    }),
    Scenario::new("offsets_follow_appends", |lab| {
        resized(lab, "appended", include_str!("appended.py"))
    }),
    Scenario::new("stores_undo_no_cut", |lab| {
        resized(lab, "shortened", include_str!("shortened.py"))
    }),
    Scenario::new("stores_behind_crossed_appends_last", |lab| {
        resized(lab, "crossed", concat!(include_str!("couple.py"), include_str!("crossed.py")))
    }),
    Scenario::new("seeks_miss_no_cut", |lab| {
        resized(lab, "rotated", concat!(include_str!("couple.py"), include_str!("rotated.py")))
    }),
    Scenario::new("reports_to_watchers_undo_no_growth", |lab| {
        resized(lab, "reported", include_str!("reported.py"))
    }),
    Scenario::new("kept_mappings_follow_a_model", |lab| {
        resized(lab, "modelled", include_str!("modelled.py"))
    }),
];

/// read(2), write(2): at the node of a file of memory, whose pages another node has mapped.
fn unmapped(lab: &Lab, kind: &str) -> Verdict {
    same_here(lab, include_str!("unmapped.py"), kind)
}

fn newly_mapped(lab: &Lab, case: &str) -> Verdict {
    same_here(lab, include_str!("newly_mapped.py"), case)
}

/// mmap(2): whoever has changed the size of the file; on the tree and on a directory.
fn resized(lab: &Lab, name: &'static str, program: &str) -> Verdict {
    let shared = Scratch::new()?;
    let path = shared.path().display().to_string();
    let volume = Mounted::new(lab, name, &["--node", "n1", "--path", &path])?;
    let folders = format!(". {}", volume.path);
    let found = lab.script("--local", &script(program, &folders)?)?;
    volume.remove()?;
    if found.stdout == "ended with 0\n" { Ok(()) } else { Err(found.to_string()) }
}
