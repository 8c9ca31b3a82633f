//! `dunix init`: the keys of a fabric that spans machines, and files for further nodes of it.
//!
//! ```text
//! DIR/ca.json   the administrator's: certifies members, counts them. Goes to no node
//! DIR/n1.json   a node's own key, and what vouches for it
//! ```
//! Invariant: a number is counted as given before its file is written, so that none is given twice.

use super::EXIT_FAILED;
use crate::cli::InitArgs;
use dunix_lab::{FabricKeys, LabError, NodeConfig};
use rustix::fs::{FlockOperation, flock};
use serde::{Serialize, de::DeserializeOwned};
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::SystemTime;

/// The authority's file.
pub(super) const AUTHORITY: &str = "ca.json";
/// Most bytes of a file of keys.
const FILE_BYTES_MAX: u64 = 32 << 10;

/// Writes one file for each node; overwrites none.
pub fn run(args: &InitArgs) -> ExitCode {
    match write_all(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            say!("dunix: {error}");
            ExitCode::from(EXIT_FAILED)
        }
    }
}

fn write_all(args: &InitArgs) -> Result<(), LabError> {
    // The directory is made last, and only for a new fabric: what is refused leaves none.
    let fresh = args.add.is_none().then(|| found(args)).transpose()?;
    if fresh.is_some() {
        let failed = |source| LabError::State { path: args.dir.clone(), source };
        DirBuilder::new().recursive(true).mode(0o700).create(&args.dir).map_err(failed)?;
    }
    let count = args.add.or(args.nodes).unwrap_or(1);
    let members = change(&args.dir, |path| {
        let mut keys = match fresh {
            Some(_) if path.exists() => return Err(taken(path, args)),
            Some(keys) => keys,
            None => open(path, Some(&args.name))?,
        };
        let members = (0..count).map(|_| keys.next_member()).collect::<Result<Vec<_>, _>>()?;
        Ok((keys, members))
    })?;
    for member in members {
        let path = write_member(&args.dir, &member)?;
        // The others' numbers are given: their files are written, whether or not anybody reads this.
        let _ = writeln!(io::stdout(), "{}", path.display());
    }
    Ok(())
}

/// Has the fabric's authority certify one more member, whose key is elsewhere.
pub(super) fn certify(directory: &Path, public_key: &[u8]) -> Result<NodeConfig, LabError> {
    change(directory, |path| {
        let mut keys = open(path, None)?;
        let member = keys.certify(public_key)?;
        Ok((keys, member))
    })
}

/// Writes the authority's file as `make` has it, which is given its path; returns what else that makes.
fn change<T>(
    directory: &Path,
    make: impl FnOnce(&Path) -> Result<(FabricKeys, T), LabError>,
) -> Result<T, LabError> {
    let failed = |source| LabError::State { path: directory.to_owned(), source };
    let opened = File::open(directory).map_err(failed)?;
    // Of two that add nodes at the same time the second counts on.
    flock(&opened, FlockOperation::LockExclusive).map_err(|error| failed(error.into()))?;
    let path = directory.join(AUTHORITY);
    let (keys, made) = make(&path)?;
    replace(&path, &keys).map_err(|source| LabError::State { path, source })?;
    opened.sync_all().map_err(failed)?;
    Ok(made)
}

/// Why no fabric begins where the file of one's authority is.
fn taken(path: &Path, args: &InitArgs) -> LabError {
    let (path, name, dir) = (path.display(), &args.name, args.dir.display());
    let hint = format!("add nodes to it with: dunix init {name} --add 1 --dir {dir}");
    LabError::Config(format!("{path} is there already, a fabric's; {hint}"))
}

/// Makes the authority of a new fabric.
fn found(args: &InitArgs) -> Result<FabricKeys, LabError> {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let clock_zero_s = now.ok().map(|now| now.as_secs());
    let mut keys = FabricKeys::new(&args.name)?;
    (keys.spread, keys.peers, keys.clock_zero_s) = (args.spread, args.peer.clone(), clock_zero_s);
    keys.baseline = args.baseline.map(|baseline| baseline.to_string());
    Ok(keys)
}

/// Takes up the authority of a fabric, which must be of this name if one is given.
pub(super) fn open(path: &Path, name: Option<&str>) -> Result<FabricKeys, LabError> {
    let keys: FabricKeys = read(path, "file of a fabric's authority")?;
    if let Some(name) = name.filter(|name| **name != keys.fabric) {
        let (path, other) = (path.display(), &keys.fabric);
        return Err(LabError::Config(format!("{path} is of the fabric {other}, not of {name}")));
    }
    Ok(keys)
}

/// Writes a node's file, which must not be there yet; returns its path.
pub(super) fn write_member(directory: &Path, member: &NodeConfig) -> Result<PathBuf, LabError> {
    let path = directory.join(format!("{}.json", member.name));
    write(&path, member).map_err(|source| LabError::State { path: path.clone(), source })?;
    Ok(path)
}

/// Writes a file anew, which is there whole or not at all.
fn replace(path: &Path, contents: &impl Serialize) -> io::Result<()> {
    let fresh: PathBuf = path.with_extension("new");
    match fs::remove_file(&fresh) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => write(&fresh, contents)?,
    }
    fs::rename(fresh, path)
}

fn write(path: &Path, contents: &impl Serialize) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    serde_json::to_writer_pretty(&mut file, contents)?;
    file.write_all(b"\n")?;
    file.sync_all()
}

/// Reads a file of keys; `what` it should be is for people.
///
/// # Errors
/// There is none, or it is something else.
pub(super) fn read<T: DeserializeOwned>(path: &Path, what: &str) -> Result<T, LabError> {
    let failed = |source| LabError::State { path: path.to_owned(), source };
    let other = |why: String| LabError::Config(format!("{}: no {what}{why}", path.display()));
    if fs::metadata(path).map_err(failed)?.len() > FILE_BYTES_MAX {
        return Err(other(String::new()));
    }
    let text = fs::read(path).map_err(failed)?;
    serde_json::from_slice(&text).map_err(|error| other(format!(": {error}")))
}
