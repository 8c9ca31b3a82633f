//! Files of a server that speaks 9P2000.L, such as diod: all that Linux has.

use super::wire::{
    Fields, Qid, Question, TCLUNK, TFSYNC, TGETATTR, TLCREATE, TLINK, TLOPEN, TMKDIR, TMKNOD,
    TREADDIR, TREADLINK, TREMOVE, TRENAME, TRENAMEAT, TSETATTR, TSTATFS, TSYMLINK, TUNLINKAT,
    TXATTRCREATE, TXATTRWALK,
};
use super::{Told, client::Fid};
use crate::{
    authority::{
        Effort, Fail,
        directory::{At, Listed, New, Store, harmless, own},
    },
    lock,
};
use dunix_ids::Ino;
use dunix_volume::HostId;
use dunix_wire::files::{
    Attr, Errno, Kind, RenameMode, SetAttr, SetTime, Statfs, Time, XATTR_BYTES_MAX,
};
use std::sync::{Mutex, MutexGuard};

/// All but times of birth and versions.
const BASIC_ATTRIBUTES: u64 = 0x7ff;
const O_RDWR: u32 = 2;
const O_CREAT: u32 = 0o100;
const O_EXCL: u32 = 0o200;
const O_DIRECTORY: u32 = 0o200_000;
const AT_REMOVEDIR: u32 = 0x200;
const S_IFIFO: u32 = 0o010_000;
const S_IFSOCK: u32 = 0o140_000;
const XATTR_REPLACE: i32 = 2;

/// What may be set (`valid` of `Tsetattr`).
mod set {
    pub(super) const MODE: u32 = 1;
    pub(super) const UID: u32 = 1 << 1;
    pub(super) const GID: u32 = 1 << 2;
    pub(super) const SIZE: u32 = 1 << 3;
    pub(super) const ATIME: u32 = 1 << 4;
    pub(super) const MTIME: u32 = 1 << 5;
    pub(super) const ATIME_GIVEN: u32 = 1 << 7;
    pub(super) const MTIME_GIVEN: u32 = 1 << 8;
}

/// A file of a server, and what was last seen of it: some servers know files by their paths, and cannot tell of one that was
/// removed.
pub(crate) struct Found {
    fid: Fid,
    id: HostId,
    kind: Kind,
    /// Its [harmless] mode, if it had another when it was found.
    disarmed: Option<u32>,
    last: Mutex<Option<Attr>>,
}

impl Found {
    fn last(&self) -> MutexGuard<'_, Option<Attr>> {
        lock(&self.last)
    }

    /// The same file by a fid that is open.
    fn by(&self, fid: Fid) -> Found {
        let last = Mutex::new(*self.last());
        Found { fid, id: self.id, kind: self.kind, disarmed: None, last }
    }
}

/// What a server shows.
pub(crate) struct Server {
    root: Fid,
    /// Held while something is written at the end of a file: the server knows offsets only.
    appending: Mutex<()>,
    /// The file that was made last, as that has opened it: its mode may forbid to open it again.
    made: Mutex<Option<(HostId, Fid)>>,
}

impl Server {
    pub(super) fn new(root: Fid) -> Server {
        Server { root, appending: Mutex::default(), made: Mutex::default() }
    }

    fn ask(&self, question: Question) -> Result<Vec<u8>, Errno> {
        self.root.client().ask(question)
    }

    /// Looks what a file is.
    fn found(&self, fid: Fid) -> Result<Found, Errno> {
        let (id, attr, is_armed) = self.attributes_of(&fid)?;
        let disarmed = is_armed.then_some(attr.mode);
        Ok(Found { fid, id, kind: attr.kind, disarmed, last: Mutex::new(Some(attr)) })
    }

    /// The same file once more, to open it.
    fn open_as(&self, file: &Found, flags: u32) -> Result<Found, Errno> {
        let fid = file.fid.walk(&[])?.0;
        self.ask(Question::new(TLOPEN).u32(fid.number).u32(flags))?;
        Ok(file.by(fid))
    }

    /// Takes the set-id bits from a program that is about to be changed: guests do not see them, and a server that is root leaves them.
    fn disarm(&self, file: &Found) -> Result<(), Errno> {
        let Some(mode) = file.disarmed else { return Ok(()) };
        match self.change(&file.fid, set::MODE, &SetAttr { mode: Some(mode), ..SetAttr::default() })
        {
            // They go with a change by any other.
            Err(Errno::EPERM) => Ok(()),
            changed => changed,
        }
    }

    /// With whether it has set-id bits that they do not show.
    fn attributes_of(&self, file: &Fid) -> Result<(HostId, Attr, bool), Errno> {
        let answer = self.ask(Question::new(TGETATTR).u32(file.number).u64(BASIC_ATTRIBUTES))?;
        let mut fields = Fields(&answer);
        fields.u64()?;
        let Qid { path, .. } = fields.qid()?;
        let mode = fields.u32()?;
        let [uid, gid] = file.client().owners([fields.u32()?, fields.u32()?]);
        let (nlink, _, size) = (fields.u64()?, fields.u64()?, fields.u64()?);
        let (_, blocks) = (fields.u64()?, fields.u64()?);
        let (atime, mtime, ctime) = (time(&mut fields)?, time(&mut fields)?, time(&mut fields)?);
        let kind = Kind::of_mode(mode).ok_or(Errno::EIO)?;
        let attr = Attr {
            ino: Ino(0),
            kind,
            mode: harmless(mode, kind),
            nlink: u32::try_from(nlink).unwrap_or(u32::MAX),
            uid,
            gid,
            // A device of the server's is none here.
            rdev: 0,
            size,
            blocks,
            atime,
            mtime,
            ctime,
            // Who wants to know asks.
            xattrs: true,
        };
        Ok(((0, path), attr, attr.mode != mode & 0o7777))
    }

    fn change(&self, file: &Fid, valid: u32, set: &SetAttr) -> Result<(), Errno> {
        let question = Question::new(TSETATTR).u32(file.number).u32(valid);
        let question = question.u32(set.mode.unwrap_or(0)).u32(set.uid.unwrap_or(0));
        let question = question.u32(set.gid.unwrap_or(0)).u64(set.size.unwrap_or(0));
        let question = [set.atime, set.mtime].into_iter().fold(question, |question, time| {
            let Some(SetTime::At(Time { secs, nanos })) = time else {
                return question.u64(0).u64(0);
            };
            question.u64(secs.cast_unsigned()).u64(nanos.into())
        });
        self.ask(question).map(drop)
    }
}

impl Store for Server {
    type File = Found;

    const IS_STEADY: bool = false;
    const HAS_ACLS: bool = false;

    fn find(&self, path: &[u8]) -> Result<Found, Errno> {
        match self.root.find(path)? {
            // Often it is a directory, to use names in it.
            (fid, Some(Qid { is_dir: true, path })) => {
                let (id, kind) = ((0, path), Kind::Directory);
                Ok(Found { fid, id, kind, disarmed: None, last: Mutex::default() })
            }
            (fid, _) => self.found(fid),
        }
    }

    fn child(&self, dir: &Found, name: &[u8]) -> Result<Found, Errno> {
        self.found(dir.fid.walk(&[name])?.0)
    }

    fn identity(&self, file: &Found) -> Result<(HostId, Kind), Errno> {
        Ok((file.id, file.kind))
    }

    /// No path leads to a file without links. A number alone could be that of a file of another file system.
    fn is_at_hand(&self, file: &Found) -> bool {
        self.attributes_of(&file.fid).is_ok_and(|(id, attr, _)| id == file.id && attr.nlink == 0)
    }

    fn attr(&self, file: &Found) -> Result<Attr, Errno> {
        let told = self.attributes_of(&file.fid);
        let mut last = file.last();
        let attr = match told {
            Ok((id, attr, _)) if id == file.id => attr,
            // Its name is another's by now, or nobody's.
            Ok(_) | Err(Errno::ENOENT) => Attr { nlink: 0, ..last.ok_or(Errno::ENOENT)? },
            Err(error) => return Err(error),
        };
        *last = Some(attr);
        Ok(attr)
    }

    fn set(&self, file: &Found, set: SetAttr) -> Result<(), Errno> {
        let mut valid = 0;
        for (is_set, bit) in [
            (set.mode.is_some(), set::MODE),
            (set.uid.is_some(), set::UID),
            (set.gid.is_some(), set::GID),
            (set.atime.is_some(), set::ATIME),
            (set.mtime.is_some(), set::MTIME),
            (matches!(set.atime, Some(SetTime::At(_))), set::ATIME_GIVEN),
            (matches!(set.mtime, Some(SetTime::At(_))), set::MTIME_GIVEN),
        ] {
            valid |= if is_set { bit } else { 0 };
        }
        if valid == 0 {
            return Ok(());
        }
        let mode = set.mode.map(|mode| harmless(mode, file.kind));
        self.change(&file.fid, valid, &SetAttr { mode, ..set })
    }

    fn list(&self, dir: &Found) -> Result<Vec<Listed>, Errno> {
        let opened = self.open_as(dir, O_DIRECTORY)?;
        let most = u32::try_from(self.root.client().data_bytes_max()).unwrap_or(u32::MAX);
        let (mut listed, mut after, mut told) = (Vec::new(), 0, Told::begin());
        loop {
            let answer =
                self.ask(Question::new(TREADDIR).u32(opened.fid.number).u64(after).u32(most))?;
            let mut entries = Fields(Fields(&answer).data()?);
            if entries.0.is_empty() {
                return Ok(listed);
            }
            let before = after;
            while !entries.0.is_empty() {
                let Qid { path, .. } = entries.qid()?;
                after = entries.u64()?;
                let (kind, name) = (kind_of(entries.u8()?), entries.text()?);
                if !told.try_count(name)? {
                    continue;
                }
                let kind = match kind {
                    Some(kind) => kind,
                    None => self.child(dir, name)?.kind,
                };
                listed.push(Listed { name: name.to_vec(), id: (0, path), kind });
            }
            if after == before {
                // It would go on so.
                return Err(Errno::EIO);
            }
        }
    }

    fn make(&self, at: At<'_, Found>, new: &New<'_>) -> Result<Found, Errno> {
        let opened = self.enter(at, new)?;
        let settled = at.0.fid.walk(&[at.1]).and_then(|(made, _)| {
            self.settle(&made, new)?;
            let found = self.found(made)?;
            *self.made() = opened.map(|opened| (found.id, opened));
            Ok(found)
        });
        settled.inspect_err(|_| {
            // What is said is why there is no file; this can only fail for the same reason.
            let _ = self.remove(at, new.kind == Kind::Directory);
        })
    }

    fn link(&self, file: &Found, (dir, name): At<'_, Found>) -> Result<(), Errno> {
        let link = Question::new(TLINK).u32(dir.fid.number).u32(file.fid.number).text(name);
        self.ask(link).map(drop)
    }

    fn remove(&self, (dir, name): At<'_, Found>, is_dir: bool) -> Result<(), Errno> {
        let flags = if is_dir { AT_REMOVEDIR } else { 0 };
        match self.ask(Question::new(TUNLINKAT).u32(dir.fid.number).text(name).u32(flags)) {
            // It is newer than some servers.
            Err(Errno::EOPNOTSUPP) => self.child(dir, name)?.fid.end_by(TREMOVE),
            removed => removed.map(drop),
        }
    }

    fn rename(
        &self,
        from: At<'_, Found>,
        to: At<'_, Found>,
        mode: RenameMode,
    ) -> Result<(), Errno> {
        if mode != RenameMode::Replace {
            return Err(Errno::EINVAL);
        }
        let rename = Question::new(TRENAMEAT).u32(from.0.fid.number).text(from.1);
        match self.ask(rename.u32(to.0.fid.number).text(to.1)) {
            // As above.
            Err(Errno::EOPNOTSUPP) => {
                let file = self.child(from.0, from.1)?;
                let rename = Question::new(TRENAME).u32(file.fid.number).u32(to.0.fid.number);
                self.ask(rename.text(to.1)).map(drop)
            }
            renamed => renamed.map(drop),
        }
    }

    fn target(&self, file: &Found) -> Result<Vec<u8>, Errno> {
        let answer = self.ask(Question::new(TREADLINK).u32(file.fid.number))?;
        Fields(&answer).text().map(<[u8]>::to_vec)
    }

    fn attribute(&self, file: &Found, name: &[u8]) -> Result<Vec<u8>, Errno> {
        let client = self.root.client();
        let number = client.new_fid();
        let walk = Question::new(TXATTRWALK).u32(file.fid.number).u32(number).text(name);
        let walked = client.ask(walk);
        let size = walked.as_deref().map_or(Ok(0), |answer| Fields(answer).u64())?;
        let value = client.bind(number, walked.map(drop))?;
        match usize::try_from(size) {
            Ok(size) if size <= XATTR_BYTES_MAX => value.read_all((0, size as u64), size),
            _ => Err(Errno::ERANGE),
        }
    }

    fn attributes(&self, file: &Found) -> Result<Vec<u8>, Errno> {
        Ok(own::<Server>(&self.attribute(file, b"")?))
    }

    fn set_attribute(
        &self,
        file: &Found,
        name: &[u8],
        value: &[u8],
        flags: i32,
    ) -> Result<(), Errno> {
        let written = file.fid.walk(&[])?.0;
        let create = Question::new(TXATTRCREATE).u32(written.number).text(name);
        self.ask(create.u64(value.len() as u64).u32(flags.cast_unsigned()))?;
        written.write_all(0, value)?;
        // Only then the server sets it.
        written.end_by(TCLUNK)
    }

    fn remove_attribute(&self, file: &Found, name: &[u8]) -> Result<(), Errno> {
        self.set_attribute(file, name, b"", XATTR_REPLACE)
    }

    fn open(&self, file: &Found, writes: bool) -> Result<Found, Errno> {
        let made = self.made().take_if(|(id, _)| *id == file.id);
        match made {
            Some((_, fid)) => Ok(file.by(fid)),
            None if writes => self.disarm(file).and_then(|()| self.open_as(file, O_RDWR)),
            None => self.open_as(file, 0),
        }
    }

    fn read(
        &self,
        data: &Found,
        offset: u64,
        size: usize,
        effort: Effort,
    ) -> Result<Vec<u8>, Fail> {
        match effort {
            Effort::Prompt => Err(Fail::Deferred),
            Effort::Any => {
                let known = data.last().map_or(0, |last| last.size);
                Ok(data.fid.read_all((offset, known), size)?)
            }
        }
    }

    fn write(&self, data: &Found, offset: Option<u64>, bytes: &[u8]) -> Result<usize, Errno> {
        let turn = offset.is_none().then(|| self.appending.lock());
        let offset = offset.map_or_else(|| self.attr(data).map(|attr| attr.size), Ok)?;
        let written = data.fid.write_all(offset, bytes)?;
        drop(turn);
        if let Some(last) = &mut *data.last() {
            last.size = last.size.max(offset + written as u64);
        }
        Ok(written)
    }

    fn resize(&self, data: &Found, size: u64) -> Result<(), Errno> {
        let set = SetAttr { size: Some(size), ..SetAttr::default() };
        self.change(&data.fid, set::SIZE, &set)
    }

    fn note_size(&self, data: &Found, size: u64) {
        if let Some(last) = &mut *data.last() {
            last.size = size;
        }
    }

    fn sync(&self, data: &Found, data_only: bool) -> Result<(), Errno> {
        self.ask(Question::new(TFSYNC).u32(data.fid.number).u32(data_only.into())).map(drop)
    }

    fn sizes(&self) -> Result<Statfs, Errno> {
        let answer = self.ask(Question::new(TSTATFS).u32(self.root.number))?;
        let mut fields = Fields(&answer);
        fields.u32()?;
        Ok(Statfs {
            block_bytes: fields.u32()?,
            blocks: fields.u64()?,
            blocks_free: fields.u64()?,
            blocks_available: fields.u64()?,
            files: fields.u64()?,
            files_free: fields.u64()?,
        })
    }
}

impl Server {
    fn made(&self) -> MutexGuard<'_, Option<(HostId, Fid)>> {
        lock(&self.made)
    }

    /// Makes a name. Returns the open file, if it is a plain one.
    fn enter(&self, (dir, name): At<'_, Found>, new: &New<'_>) -> Result<Option<Fid>, Errno> {
        let (kind, mode, gid) = (new.kind, new.mode, new.gid);
        let question = match kind {
            Kind::File => {
                // What was the directory is the file then, and open.
                let made = dir.fid.walk(&[])?.0;
                let create = Question::new(TLCREATE).u32(made.number).text(name);
                let flags = O_RDWR | O_CREAT | O_EXCL;
                return self.ask(create.u32(flags).u32(mode).u32(gid)).map(|_| Some(made));
            }
            Kind::Directory => {
                Question::new(TMKDIR).u32(dir.fid.number).text(name).u32(mode).u32(gid)
            }
            Kind::Symlink => {
                Question::new(TSYMLINK).u32(dir.fid.number).text(name).text(new.target).u32(gid)
            }
            Kind::Fifo | Kind::Socket => {
                let kind = if kind == Kind::Fifo { S_IFIFO } else { S_IFSOCK };
                let make = Question::new(TMKNOD).u32(dir.fid.number).text(name).u32(kind | mode);
                make.u32(0).u32(0).u32(gid)
            }
            Kind::CharDevice | Kind::BlockDevice => return Err(Errno::EPERM),
        };
        self.ask(question).map(|_| None)
    }

    /// Gives a new file to its maker. Where only root may give files away, others' servers keep theirs.
    fn settle(&self, file: &Fid, new: &New<'_>) -> Result<(), Errno> {
        let (mode, uid, gid) = (Some(new.mode), Some(new.uid), Some(new.gid));
        let set = SetAttr { mode, uid, gid, ..SetAttr::default() };
        let of_mode = if new.kind == Kind::Symlink { 0 } else { set::MODE };
        match self.change(file, set::UID | set::GID | of_mode, &set) {
            Err(Errno::EPERM) if of_mode != 0 => self.change(file, of_mode, &set),
            Err(Errno::EPERM) => Ok(()),
            settled => settled,
        }
    }
}

fn time(fields: &mut Fields<'_>) -> Result<Time, Errno> {
    let (secs, nanos) = (fields.u64()?.cast_signed(), fields.u64()?);
    Ok(Time { secs, nanos: u32::try_from(nanos).unwrap_or(0) })
}

/// The kind that an entry of a directory has (`d_type`, readdir(3)), if it is told.
fn kind_of(entry: u8) -> Option<Kind> {
    Kind::of_mode(u32::from(entry) << 12)
}
