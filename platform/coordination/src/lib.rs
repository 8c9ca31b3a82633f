//! What all nodes must agree on, and the store that keeps it: members with their lives, blocks of PIDs, authorities of volumes, limits.
//!
//! Owns: which [`Key`]s there are, and that a value is read whole or refused. Refuses: deciding. The founder decides, writes, and only then tells
//! anybody; it has one life at a time, so a [`Store`] has one writer.
//!
//! ```text
//!  a value in a store:   "dunix " key, padded to 8 | 0 | version | CRC-32 of what follows | the value
//! ```

mod directory;

pub use directory::Directory;

use serde::{Serialize, de::DeserializeOwned};
use std::{fmt::Debug, io, marker::PhantomData, sync::Arc};

/// What is agreed on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Key {
    /// Which life of each member is the present one, and what the founder knew for them when it ended.
    Members,
    /// Up to where blocks of PIDs may have been granted.
    Blocks,
    /// The volumes, their authorities and where they are mounted.
    Volumes,
    /// How many processes users may have.
    Limits,
}

impl Key {
    pub const ALL: [Key; 4] = [Key::Members, Key::Blocks, Key::Volumes, Key::Limits];

    /// Returns its name in a store: 8 letters at most.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Key::Members => "members",
            Key::Blocks => "blocks",
            Key::Volumes => "volumes",
            Key::Limits => "limits",
        }
    }

    fn heading(self) -> String {
        format!("dunix {:8}\0", self.name())
    }
}

/// Keeps bytes by their key. Both calls may block.
pub trait Store: Debug + Send + Sync {
    /// Returns what was put last; `None`: nothing was.
    ///
    /// # Errors
    /// The store's own.
    fn get(&self, key: Key) -> io::Result<Option<Vec<u8>>>;

    /// Puts bytes in the place of those there; they outlive a loss of power when this returns.
    ///
    /// # Errors
    /// The store's own. Then, as after a crash, it has the old bytes or the new ones.
    fn put(&self, key: Key, bytes: &[u8]) -> io::Result<()>;
}

/// One key of a store, with the type of its value. Cheap to clone.
#[derive(Debug)]
pub struct Register<T> {
    store: Arc<dyn Store>,
    key: Key,
    version: u8,
    value: PhantomData<fn(T) -> T>,
}

impl<T> Clone for Register<T> {
    fn clone(&self) -> Register<T> {
        Register { store: self.store.clone(), ..*self }
    }
}

impl<T: Serialize + DeserializeOwned> Register<T> {
    /// `version` goes up whenever `T` changes.
    #[must_use]
    pub fn new(store: Arc<dyn Store>, key: Key, version: u8) -> Register<T> {
        Register { store, key, version, value: PhantomData }
    }

    /// Reads the value; `None`: there is none yet.
    ///
    /// # Errors
    /// The store's; `InvalidData`: it is damaged, or of another version.
    pub fn read(&self) -> io::Result<Option<T>> {
        let Some(bytes) = self.store.get(self.key)? else { return Ok(None) };
        let body = unpack(self.key, &bytes).filter(|(version, _)| *version == self.version);
        let value = body.and_then(|(_, body)| dunix_wire::decode(body).ok());
        value.map(Some).ok_or_else(|| {
            io::Error::new(io::ErrorKind::InvalidData, "it is damaged, or of another version")
        })
    }

    /// Puts a value in the place of the one there.
    ///
    /// # Errors
    /// As [`Store::put`].
    pub fn write(&self, value: &T) -> io::Result<()> {
        let body = dunix_wire::encode(value);
        let (heading, sum) = (self.key.heading(), crc32fast::hash(&body).to_le_bytes());
        self.store.put(self.key, &[heading.as_bytes(), &[self.version], &sum, &body].concat())
    }
}

/// Returns the keys whose values are damaged; one of whatever version is not.
///
/// # Errors
/// The store's.
pub fn damaged(store: &dyn Store) -> io::Result<Vec<Key>> {
    let mut damaged = Vec::new();
    for key in Key::ALL {
        if store.get(key)?.is_some_and(|bytes| unpack(key, &bytes).is_none()) {
            damaged.push(key);
        }
    }
    Ok(damaged)
}

/// The version and what follows the checksum, if that is right.
fn unpack(key: Key, bytes: &[u8]) -> Option<(u8, &[u8])> {
    let (version, rest) = bytes.strip_prefix(key.heading().as_bytes())?.split_first()?;
    let (sum, body) = rest.split_first_chunk()?;
    (crc32fast::hash(body) == u32::from_le_bytes(*sum)).then_some((*version, body))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_value_is_read_whole_or_refused() {
        let path = std::env::temp_dir().join(format!("dunix-store-{}", std::process::id()));
        fs::create_dir(&path).unwrap();
        let store = Arc::new(Directory::new(&path));
        let register = |key, version| Register::<Vec<String>>::new(store.clone(), key, version);
        let limits = register(Key::Limits, 1);
        assert_eq!(limits.read().unwrap(), None, "there was none yet");
        limits.write(&vec!["old".to_owned()]).unwrap();
        let value = vec!["new".to_owned(), "er".to_owned()];
        limits.write(&value).unwrap();
        assert_eq!(limits.read().unwrap(), Some(value));
        assert_eq!(register(Key::Volumes, 1).read().unwrap(), None, "keys are apart");
        assert!(register(Key::Limits, 2).read().is_err(), "it is of another version");
        assert_eq!(damaged(&*store).unwrap(), []);
        let whole = store.get(Key::Limits).unwrap().unwrap();
        let is_refused = |bytes: &[u8]| {
            fs::write(path.join("limits"), bytes).unwrap();
            limits.read().is_err_and(|error| error.kind() == io::ErrorKind::InvalidData)
        };
        for at in 0..whole.len() {
            let mut altered = whole.clone();
            altered[at] ^= 1;
            assert!(is_refused(&altered), "altered at {at}");
            assert!(is_refused(&whole[..at]), "cut at {at}");
            assert_eq!(damaged(&*store).unwrap(), [Key::Limits], "cut at {at}");
        }
        fs::remove_dir_all(path).unwrap();
    }
}
