//! Files of a server that speaks 9P2000 itself (Plan 9's manual, section 5): plain files and directories, with one name each.
//!
//! Refuses: links, special files, extended attributes, owners that are no numbers (those are root), and names that move to another
//! directory (`EXDEV`, on which mv(1) copies).

use super::{
    Told,
    client::Fid,
    wire::{Fields, Question, TCREATE, TOPEN, TREAD, TREMOVE, TSTAT, TWSTAT},
};
use crate::{
    authority::{
        Effort, Fail,
        directory::{At, Listed, New, Store},
    },
    host::now,
    lock,
};
use dunix_ids::Ino;
use dunix_volume::HostId;
use dunix_wire::files::{Attr, Errno, Kind, RenameMode, SetAttr, SetTime, Statfs, Time};
use std::sync::{Arc, Mutex};

const OREAD: u8 = 0;
const OWRITE: u8 = 1;
const ORDWR: u8 = 2;
const DMDIR: u32 = 1 << 31;
const PERMISSIONS: u32 = 0o777;
/// Bytes of an entry without its size and the texts themselves (stat(5)).
const ENTRY_BYTES: usize = 47;

/// What a server shows.
pub(super) struct Server {
    root: Fid,
    /// The file that was made last, as its maker has it open: who may write to it whatever its mode is.
    made: Mutex<Option<(HostId, Fid)>>,
    /// Held while something is written at the end of a file: the server knows offsets only.
    appending: Mutex<()>,
}

/// A file of a server.
pub(crate) struct Found {
    /// Never open: from those nobody walks on.
    fid: Arc<Fid>,
    data: Option<Fid>,
    /// As it was found.
    entry: Entry,
}

/// What a server tells of a file.
#[derive(Clone, Copy)]
struct Entry {
    id: HostId,
    /// With the bits that Unix has not.
    mode: u32,
    attr: Attr,
}

/// What is to be different; all else stays.
#[derive(Default)]
struct Wish<'a> {
    mode: Option<u32>,
    mtime: Option<u32>,
    length: Option<u64>,
    name: &'a [u8],
}

impl Server {
    pub(super) fn new(root: Fid) -> Server {
        Server { root, made: Mutex::default(), appending: Mutex::default() }
    }
}

impl Found {
    fn of(fid: Fid) -> Result<Found, Errno> {
        Ok(Found { entry: stat(&fid)?, fid: Arc::new(fid), data: None })
    }

    fn open(&self, mode: u8) -> Result<Fid, Errno> {
        let fid = self.fid.walk(&[])?.0;
        fid.client().ask(Question::new(TOPEN).u32(fid.number).bytes(&[mode]))?;
        Ok(fid)
    }

    fn data(&self) -> Result<&Fid, Errno> {
        self.data.as_ref().ok_or(Errno::EBADF)
    }

    fn change(&self, wish: &Wish<'_>) -> Result<(), Errno> {
        match self.change_as((!0, !0), wish) {
            // Some servers want to be told the file's own qid, where the manual has none.
            Err(Errno::EINVAL) => {
                self.change_as((self.entry.mode.to_be_bytes()[0], self.entry.id.1), wish)
            }
            changed => changed,
        }
    }

    fn change_as(&self, (kind, path): (u8, u64), wish: &Wish<'_>) -> Result<(), Errno> {
        let size =
            u16::try_from(ENTRY_BYTES + 2 + wish.name.len()).map_err(|_| Errno::ENAMETOOLONG)?;
        let question = Question::new(TWSTAT).u32(self.fid.number).u16(size).u16(size - 2);
        let question = question.u16(!0).u32(!0).bytes(&[kind]).u32(!0).u64(path);
        let question = question.u32(wish.mode.unwrap_or(!0)).u32(!0).u32(wish.mtime.unwrap_or(!0));
        let question = question.u64(wish.length.unwrap_or(!0)).text(wish.name);
        self.fid.client().ask(question.text(b"").text(b"").text(b"")).map(drop)
    }

    fn rename(&self, name: &[u8]) -> Result<(), Errno> {
        self.change(&Wish { name, ..Wish::default() })
    }
}

impl Store for Server {
    type File = Found;

    const IS_STEADY: bool = false;
    const HAS_ACLS: bool = false;

    fn find(&self, path: &[u8]) -> Result<Found, Errno> {
        Found::of(self.root.find(path).map_err(missing)?.0)
    }

    fn child(&self, dir: &Found, name: &[u8]) -> Result<Found, Errno> {
        Found::of(dir.fid.walk(&[name]).map_err(missing)?.0)
    }

    fn identity(&self, file: &Found) -> Result<(HostId, Kind), Errno> {
        Ok((file.entry.id, file.entry.attr.kind))
    }

    fn is_at_hand(&self, file: &Found) -> bool {
        stat(&file.fid).is_ok_and(|entry| entry.id == file.entry.id)
    }

    fn attr(&self, file: &Found) -> Result<Attr, Errno> {
        match stat(&file.fid).map_err(missing) {
            Ok(entry) if entry.id == file.entry.id => Ok(entry.attr),
            Ok(_) | Err(Errno::ENOENT) => Ok(Attr { nlink: 0, ..file.entry.attr }),
            Err(errno) => Err(errno),
        }
    }

    fn set(&self, file: &Found, set: SetAttr) -> Result<(), Errno> {
        let Entry { mode, attr, .. } = file.entry;
        if (set.uid.unwrap_or(attr.uid), set.gid.unwrap_or(attr.gid)) != (attr.uid, attr.gid) {
            return Err(Errno::EPERM);
        }
        let mode = set.mode.map(|new| mode & !PERMISSIONS | new & PERMISSIONS);
        let mtime = set.mtime.map(|time| if let SetTime::At(at) = time { at } else { now() });
        // A file that was cut has its time.
        let mtime =
            mtime.filter(|_| set.size.is_none()).map(|at| u32::try_from(at.secs)).transpose();
        let wish = Wish { mode, mtime: mtime.map_err(|_| Errno::EINVAL)?, ..Wish::default() };
        if wish.mode.or(wish.mtime).is_some() { file.change(&wish) } else { Ok(()) }
    }

    fn list(&self, dir: &Found) -> Result<Vec<Listed>, Errno> {
        let opened = dir.open(OREAD)?;
        let most = u32::try_from(opened.client().data_bytes_max()).unwrap_or(u32::MAX);
        let (mut listed, mut offset, mut told) = (Vec::new(), 0, Told::begin());
        loop {
            let answer = opened
                .client()
                .ask(Question::new(TREAD).u32(opened.number).u64(offset).u32(most))?;
            let mut entries = Fields(Fields(&answer).data()?);
            if entries.0.is_empty() {
                return Ok(listed);
            }
            offset += entries.0.len() as u64;
            while !entries.0.is_empty() {
                let (Entry { id, attr, .. }, name) = entry(&mut entries)?;
                if told.try_count(name)? {
                    listed.push(Listed { name: name.to_vec(), id, kind: attr.kind });
                }
            }
        }
    }

    fn make(&self, (dir, name): At<'_, Found>, new: &New<'_>) -> Result<Found, Errno> {
        let (kind, mode) = match new.kind {
            Kind::File => (0, ORDWR),
            Kind::Directory => (DMDIR, OREAD),
            _ => return Err(Errno::EPERM),
        };
        // What was the directory is the file then, and open.
        let made = dir.fid.walk(&[])?.0;
        let create = Question::new(TCREATE).u32(made.number).text(name);
        made.client().ask(create.u32(kind | new.mode & PERMISSIONS).bytes(&[mode]))?;
        let found = self.child(dir, name)?;
        *lock(&self.made) = (kind == 0).then_some((found.entry.id, made));
        Ok(found)
    }

    fn link(&self, _: &Found, _: At<'_, Found>) -> Result<(), Errno> {
        Err(Errno::EPERM)
    }

    fn remove(&self, (dir, name): At<'_, Found>, _: bool) -> Result<(), Errno> {
        dir.fid.walk(&[name]).map_err(missing)?.0.end_by(TREMOVE)
    }

    /// No node looks meanwhile.
    fn rename(
        &self,
        from: At<'_, Found>,
        to: At<'_, Found>,
        mode: RenameMode,
    ) -> Result<(), Errno> {
        if from.0.entry.id != to.0.entry.id {
            return Err(Errno::EXDEV);
        }
        let file = self.child(from.0, from.1)?;
        let other = match (mode, self.child(to.0, to.1)) {
            (RenameMode::Exchange, _) => return Err(Errno::EINVAL),
            (_, Err(Errno::ENOENT)) => return file.rename(to.1),
            (RenameMode::NoReplace, Ok(_)) => return Err(Errno::EEXIST),
            (_, other) => other?,
        };
        if other.entry.attr.kind == Kind::Directory {
            return self.remove(to, true).and_then(|()| file.rename(to.1));
        }
        // A server replaces nothing. What has the name is not lost if the file cannot have it.
        let aside = format!(".replaced-{:x}", other.entry.id.1);
        other.rename(aside.as_bytes())?;
        match file.rename(to.1) {
            Ok(()) => self.remove((to.0, aside.as_bytes()), false),
            Err(errno) => other.rename(to.1).and(Err(errno)),
        }
    }

    fn target(&self, _: &Found) -> Result<Vec<u8>, Errno> {
        Err(Errno::EINVAL)
    }

    fn open(&self, file: &Found, writes: bool) -> Result<Found, Errno> {
        let made = lock(&self.made).take();
        let data = match made {
            Some((id, made)) if id == file.entry.id => made,
            // Files that take commands cannot be read.
            _ if writes => file.open(ORDWR).or_else(|_| file.open(OWRITE))?,
            _ => file.open(OREAD)?,
        };
        Ok(Found { fid: Arc::clone(&file.fid), data: Some(data), entry: file.entry })
    }

    fn read(
        &self,
        file: &Found,
        offset: u64,
        size: usize,
        effort: Effort,
    ) -> Result<Vec<u8>, Fail> {
        match effort {
            Effort::Prompt => Err(Fail::Deferred),
            Effort::Any => Ok(file.data()?.read_all((offset, self.attr(file)?.size), size)?),
        }
    }

    fn write(&self, file: &Found, offset: Option<u64>, bytes: &[u8]) -> Result<usize, Errno> {
        let _turn = offset.is_none().then(|| self.appending.lock());
        let offset = offset.map_or_else(|| self.attr(file).map(|attr| attr.size), Ok)?;
        file.data()?.write_all(offset, bytes)
    }

    fn resize(&self, file: &Found, size: u64) -> Result<(), Errno> {
        // Files that take commands have no length to set, and shells cut all that they write to.
        if self.attr(file)?.size == size {
            return Ok(());
        }
        file.change(&Wish { length: Some(size), ..Wish::default() })
    }

    /// A change of nothing asks for that. Servers that keep nothing refuse all changes.
    fn sync(&self, file: &Found, _: bool) -> Result<(), Errno> {
        file.change(&Wish::default())
            .or_else(|errno| if errno == Errno::EACCES { Ok(()) } else { Err(errno) })
    }

    fn sizes(&self) -> Result<Statfs, Errno> {
        stat(&self.root).map(|_| Statfs { block_bytes: 4096, ..Statfs::default() })
    }
}

/// What a server cannot find, in words of its own, is not there.
fn missing(errno: Errno) -> Errno {
    if errno == Errno::EINVAL { Errno::ENOENT } else { errno }
}

fn stat(fid: &Fid) -> Result<Entry, Errno> {
    let answer = fid.client().ask(Question::new(TSTAT).u32(fid.number))?;
    let (mut entry, _) = entry(&mut Fields(Fields(&answer).text()?))?;
    [entry.attr.uid, entry.attr.gid] = fid.client().owners([entry.attr.uid, entry.attr.gid]);
    Ok(entry)
}

/// Reads an entry, and its name.
fn entry<'a>(entries: &mut Fields<'a>) -> Result<(Entry, &'a [u8]), Errno> {
    let mut fields = Fields(entries.text()?);
    // Type and device are a kernel's.
    fields.bytes(6)?;
    let (qid, mode) = (fields.qid()?, fields.u32()?);
    let [atime, mtime] =
        [fields.u32()?, fields.u32()?].map(|secs| Time { secs: secs.into(), nanos: 0 });
    let (size, name) = (fields.u64()?, fields.text()?);
    let [uid, gid] = [fields.text()?, fields.text()?]
        .map(|name| String::from_utf8_lossy(name).parse().unwrap_or(0));
    let attr = Attr {
        ino: Ino(0),
        kind: if qid.is_dir { Kind::Directory } else { Kind::File },
        mode: mode & PERMISSIONS,
        nlink: 1,
        uid,
        gid,
        rdev: 0,
        size,
        blocks: size.div_ceil(512),
        atime,
        mtime,
        ctime: mtime,
        xattrs: false,
    };
    Ok((Entry { id: (0, qid.path), mode, attr }, name))
}
