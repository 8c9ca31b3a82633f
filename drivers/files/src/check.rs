//! Looks at what a tree has on disk, as its next life would find it. Changes nothing, and can be done while the tree is served.

use crate::{journal::Journal, objects};
use dunix_ids::{Ino, VolumeId};
use dunix_volume::tree::Restoring;
use std::{collections::BTreeSet, fs, io, path::Path};

/// What was found.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Checked {
    /// Directories that were made or changed.
    pub directories: usize,
    /// Files and whatever else that were.
    pub files: usize,
    /// Bytes of all data.
    pub bytes: u64,
    /// Bytes of last changes that were not written whole: it is as if they had not been begun.
    pub cut: usize,
    /// Data of files that are no more; they go when the node starts.
    pub left: usize,
    /// What is damaged or lost, each in a sentence.
    pub faults: Vec<String>,
}

/// Checks the tree or view whose journal and data are in `upper` ([`VolumeConfig::upper`](crate::VolumeConfig::upper)). `reads`: all data are read, which finds
/// out what the disk cannot give back.
///
/// # Errors
/// The host's; `InvalidData`: the journal is of another version.
pub fn check(volume: VolumeId, upper: &Path, reads: bool) -> io::Result<Checked> {
    let mut checked = Checked::default();
    // First: what is new by the time that the journal is read has its record there.
    let objects = objects::list(upper)?;
    let mut restoring = Restoring::of_volume(volume);
    let scan = Journal::scan(upper, |record| restoring.add(record))?;
    checked.cut = scan.cut;
    let damaged = scan.damaged.into_iter().map(|part| {
        format!(
            "journal: bytes {} to {} are damaged; the changes there are lost",
            part.start, part.end
        )
    });
    checked.faults.extend(damaged);
    if scan.is_missing && !objects.is_empty() {
        checked.faults.push("the journal is missing; all files have lost their names".to_owned());
    }
    (checked.directories, checked.files) = restoring.counts();
    for (dir, name) in restoring.broken_names() {
        let name = String::from_utf8_lossy(name);
        checked.faults.push(format!("{name:?} in directory {} leads nowhere", dir.0));
    }
    let mut unseen = restoring.needed_objects();
    for (ino, path) in objects {
        unseen.remove(&ino);
        if !restoring.has_object(ino) {
            checked.left += 1;
        } else if let Err(error) = measure(&path, reads).map(|bytes| checked.bytes += bytes) {
            checked.faults.push(format!("the data of file {} cannot be read: {error}", ino.0));
        }
    }
    for ino in missing(volume, upper, unseen)? {
        checked.faults.push(format!("the data of file {} are missing", ino.0));
    }
    Ok(checked)
}

/// Leaves out of files whose objects were not seen those that have been written or removed meanwhile.
fn missing(volume: VolumeId, upper: &Path, mut unseen: BTreeSet<Ino>) -> io::Result<BTreeSet<Ino>> {
    if unseen.is_empty() {
        return Ok(unseen);
    }
    for (ino, _) in objects::list(upper)? {
        unseen.remove(&ino);
    }
    let mut restoring = Restoring::of_volume(volume);
    Journal::scan(upper, |record| restoring.add(record))?;
    Ok(&unseen & &restoring.needed_objects())
}

fn measure(object: &Path, reads: bool) -> io::Result<u64> {
    match fs::File::open(object) {
        Ok(file) if reads => {
            objects::read_runs(&file, |_, mut run| io::copy(&mut run, &mut io::sink()))
        }
        Ok(file) => Ok(file.metadata()?.len()),
        // It was removed meanwhile.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holes_are_not_read() {
        let object = tempfile::NamedTempFile::new().unwrap();
        fs::write(object.path(), "data").unwrap();
        object.as_file().set_len(1 << 40).unwrap();
        let began = std::time::Instant::now();
        assert_eq!(measure(object.path(), true).unwrap(), 1 << 40);
        assert!(began.elapsed().as_secs() < 20);
    }
}
