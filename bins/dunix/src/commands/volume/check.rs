//! `dunix volume fsck`: what a fabric of machines keeps on this one.

use super::{Failure, table};
use crate::cli::VolumeFsckArgs;
use dunix_coordination::{Directory, Key};
use dunix_files::Checked;
use dunix_ids::VolumeId;
use std::{
    io::{self, Write},
    path::Path,
};

/// Checks the files of a fabric, and says what was found.
pub(super) fn run(fabric: Option<&str>, args: &VolumeFsckArgs) -> Result<(), Failure> {
    let kept = dunix_lab::kept_fabrics().map_err(|error| match error.kind() {
        io::ErrorKind::PermissionDenied => Failure::failed("permission denied; run dunix as root"),
        _ => Failure::from(error),
    })?;
    let fabric = choose(fabric.map(dunix_lab::fabric_of), &kept).map_err(Failure::failed)?;
    let tree = dunix_lab::tree_directory(fabric);
    let tree = tree.exists().then_some((VolumeId::TREE, tree));
    let all: Vec<_> = tree.into_iter().chain(dunix_lab::kept_views(fabric)?).collect();
    if all.is_empty() {
        writeln!(io::stdout(), "this machine keeps no files of {fabric} any more")?;
    }
    let mut is_sound = true;
    for (volume, directory) in all {
        is_sound &= check(volume, &directory, args.data)?;
    }
    if is_sound { Ok(()) } else { Err(Failure::failed("")) }
}

/// Tells of the tree or a view. Returns whether nothing is damaged.
fn check(volume: VolumeId, directory: &Path, reads: bool) -> Result<bool, Failure> {
    let failed = |error: io::Error| Failure::failed(format!("{}: {error}", directory.display()));
    let mut checked = dunix_files::check(volume, directory, reads).map_err(failed)?;
    for key in dunix_coordination::damaged(&Directory::new(directory)).map_err(failed)? {
        let outcome = match key {
            Key::Members => "the other nodes begin anew with the next start",
            Key::Blocks | Key::Volumes | Key::Limits => "the node does not start",
        };
        checked.faults.push(format!("{}: the table is damaged; {outcome}", key.name()));
    }
    tell(directory, &checked)?;
    Ok(checked.faults.is_empty())
}

fn choose<'a>(wanted: Option<&str>, kept: &'a [String]) -> Result<&'a str, String> {
    let list = kept.join(", ");
    match (wanted, kept) {
        (_, []) => Err("this machine keeps no fabric's files: the first one of its machines does, and labs keep nothing".to_owned()),
        (Some(name), _) => kept.iter().find(|kept| *kept == name).map(String::as_str).ok_or_else(|| {
            format!("this machine does not keep the files of {name:?}; it has those of {list}")
        }),
        (None, [only]) => Ok(only),
        (None, _) => Err(format!("this machine keeps files of {list}; choose one with --fabric NAME")),
    }
}

fn tell(directory: &Path, checked: &Checked) -> io::Result<()> {
    let mut stdout = io::stdout();
    for fault in &checked.faults {
        writeln!(stdout, "{}", table::printable(fault))?;
    }
    let Checked { directories, files, bytes, cut, left, faults } = checked;
    if *cut > 0 {
        writeln!(stdout, "the last changes were not written whole, and count as not made")?;
    }
    if *left > 0 {
        writeln!(stdout, "data of {left} removed files go when the node starts")?;
    }
    let faults = match faults.len() {
        0 => "nothing is damaged".to_owned(),
        1 => "1 fault".to_owned(),
        count => format!("{count} faults"),
    };
    writeln!(
        stdout,
        "{}: {files} files and {directories} directories made or changed, {} bytes of data; {faults}",
        directory.display(),
        table::bytes(*bytes),
    )
}

#[cfg(test)]
mod tests {
    use super::choose;

    #[test]
    fn errors_say_which_fabrics_there_are() {
        let kept = ["home".to_owned(), "work".to_owned()];
        assert_eq!(choose(None, &kept[..1]), Ok("home"));
        assert_eq!(choose(Some("work"), &kept), Ok("work"));
        for wrong in [choose(None, &kept), choose(Some("x"), &kept)] {
            assert!(wrong.is_err_and(|error| error.contains("home, work")));
        }
        assert!(choose(None, &[]).is_err_and(|error| error.contains("labs keep nothing")));
    }
}
