//! The embedded store: a file for each key, replaced as a whole by each change.

use crate::{Key, Store};
use std::{
    fs::{self, File},
    io::{self, Write},
    path::PathBuf,
};

/// A directory that the founder's machine has. Its errors are the host's, which do not name the file.
#[derive(Clone, Debug)]
pub struct Directory(PathBuf);

impl Directory {
    /// One that exists.
    pub fn new(path: impl Into<PathBuf>) -> Directory {
        Directory(path.into())
    }
}

impl Store for Directory {
    fn get(&self, key: Key) -> io::Result<Option<Vec<u8>>> {
        match fs::read(self.0.join(key.name())) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            bytes => bytes.map(Some),
        }
    }

    fn put(&self, key: Key, bytes: &[u8]) -> io::Result<()> {
        let path = self.0.join(key.name());
        let fresh = path.with_extension("new");
        let mut file = File::options().write(true).create(true).truncate(false).open(&fresh)?;
        file.write_all(bytes)?;
        file.set_len(bytes.len() as u64)?;
        file.sync_all()?;
        fs::rename(&fresh, path)?;
        File::open(&self.0)?.sync_all()?;
        // Room for the next change, should the disk be full then, and have lost power.
        let _ = File::create(fresh).and_then(|mut spare| {
            spare.write_all(bytes)?;
            spare.sync_all()
        });
        Ok(())
    }
}
