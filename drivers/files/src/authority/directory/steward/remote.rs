//! The daemon's side: a store that asks a steward.

use super::{Answer, Call, MESSAGE_BYTES_MAX, Reply};
use crate::authority::{
    Effort, Fail,
    data::length_of,
    directory::{
        At, Listed, New, Store,
        host::{self, Data},
    },
};
use dunix_linux::scm;
use dunix_volume::HostId;
use dunix_wire::{
    files::{Attr, Engine, Errno, Kind, RenameMode, SetAttr, Statfs, pack, unpack},
    mounts::Mark,
};
use std::{
    fs::File,
    os::fd::{AsFd, OwnedFd},
    sync::Once,
};

/// The directory of the steward at the other end of a socket.
pub(crate) struct Remote {
    connection: OwnedFd,
    lost: Once,
}

/// A file, and what the steward has said that it is: the daemon may not be let to ask.
pub(crate) struct Lent {
    pub(super) file: File,
    identity: (HostId, Kind),
}

impl From<Lent> for File {
    fn from(lent: Lent) -> File {
        lent.file
    }
}

impl Remote {
    pub(crate) fn new(connection: OwnedFd) -> Remote {
        Remote { connection, lost: Once::new() }
    }

    /// What tells the directory from others.
    pub(crate) fn mark(&self) -> Result<Mark, Errno> {
        let (Reply::Mark(mark), _) = self.ask(Call::Mark, &[])? else { return Err(Errno::EIO) };
        Ok(mark)
    }

    /// Takes as long as the file system does. Each call has a socket of its own for the answer, which closes if the steward ends.
    fn ask(&self, call: Call<'_>, files: &[&Lent]) -> Result<(Reply, Option<OwnedFd>), Errno> {
        let (ours, theirs) = scm::packet_pair().map_err(crate::host::errno)?;
        let files = files.iter().map(|lent| lent.file.as_fd());
        let descriptors: Vec<_> = [theirs.as_fd()].into_iter().chain(files).collect();
        if let Err(error) = scm::send(self.connection.as_fd(), &pack(&call, &[]), &descriptors) {
            self.lost
                .call_once(|| tracing::error!(%error, "a directory's steward does not answer"));
            return Err(Errno::EIO);
        }
        drop(theirs);
        let mut body = vec![0; MESSAGE_BYTES_MAX];
        let (length, file) = scm::receive(ours.as_fd(), &mut body, true).map_err(|_| Errno::EIO)?;
        let (answer, _) = unpack::<Answer>(&body[..length]).map_err(|_| Errno::EIO)?;
        Ok((answer?, file.into_iter().next()))
    }

    fn file(&self, call: Call<'_>, files: &[&Lent]) -> Result<Lent, Errno> {
        let (Reply::File(id, kind), Some(file)) = self.ask(call, files)? else {
            return Err(Errno::EIO);
        };
        Ok(Lent { file: file.into(), identity: (id, kind) })
    }

    fn bytes(&self, call: Call<'_>, file: &Lent) -> Result<Vec<u8>, Errno> {
        let (Reply::Bytes(bytes), _) = self.ask(call, &[file])? else { return Err(Errno::EIO) };
        Ok(bytes)
    }

    fn done(&self, call: Call<'_>, files: &[&Lent]) -> Result<(), Errno> {
        self.ask(call, files).map(drop)
    }
}

impl Store for Remote {
    type File = Lent;

    /// What others do there shows late.
    const IS_STEADY: bool = true;
    const HAS_ACLS: bool = true;

    fn engine(&self) -> Option<Engine> {
        let (Reply::Engine(engine), _) = self.ask(Call::Engine, &[]).ok()? else { return None };
        engine
    }

    fn find(&self, path: &[u8]) -> Result<Lent, Errno> {
        self.file(Call::Find(path), &[])
    }

    fn child(&self, dir: &Lent, name: &[u8]) -> Result<Lent, Errno> {
        self.file(Call::Child(name), &[dir])
    }

    fn identity(&self, file: &Lent) -> Result<(HostId, Kind), Errno> {
        Ok(file.identity)
    }

    fn attr(&self, file: &Lent) -> Result<Attr, Errno> {
        let (Reply::Attr(attr), _) = self.ask(Call::Attr, &[file])? else { return Err(Errno::EIO) };
        Ok(attr)
    }

    fn set(&self, file: &Lent, set: SetAttr) -> Result<(), Errno> {
        self.done(Call::Set(set), &[file])
    }

    fn list(&self, dir: &Lent) -> Result<Vec<Listed>, Errno> {
        let ((device, _), _) = dir.identity;
        let kind_at = |name: &[u8]| Some(self.child(dir, name).ok()?.identity.1);
        host::entries(self.open(dir, false)?.file.into(), device, kind_at)
    }

    fn make(&self, (dir, name): At<'_, Lent>, new: &New<'_>) -> Result<Lent, Errno> {
        self.file(making(Some(name), new), &[dir])
    }

    fn make_nameless(&self, dir: &Lent, new: &New<'_>) -> Result<Lent, Errno> {
        self.file(making(None, new), &[dir])
    }

    fn link(&self, file: &Lent, (dir, name): At<'_, Lent>) -> Result<(), Errno> {
        self.done(Call::Link(name), &[file, dir])
    }

    fn remove(&self, (dir, name): At<'_, Lent>, is_dir: bool) -> Result<(), Errno> {
        self.done(Call::Remove { name, is_dir }, &[dir])
    }

    fn rename(&self, from: At<'_, Lent>, to: At<'_, Lent>, mode: RenameMode) -> Result<(), Errno> {
        self.done(Call::Rename { from: from.1, to: to.1, mode }, &[from.0, to.0])
    }

    fn target(&self, file: &Lent) -> Result<Vec<u8>, Errno> {
        self.bytes(Call::Target, file)
    }

    fn attribute(&self, file: &Lent, name: &[u8]) -> Result<Vec<u8>, Errno> {
        self.bytes(Call::Attribute(name), file)
    }

    fn attributes(&self, file: &Lent) -> Result<Vec<u8>, Errno> {
        self.bytes(Call::Attributes, file)
    }

    fn set_attribute(
        &self,
        file: &Lent,
        name: &[u8],
        value: &[u8],
        flags: i32,
    ) -> Result<(), Errno> {
        self.done(Call::SetAttribute { name, value, flags }, &[file])
    }

    fn remove_attribute(&self, file: &Lent, name: &[u8]) -> Result<(), Errno> {
        self.done(Call::RemoveAttribute(name), &[file])
    }

    fn open(&self, file: &Lent, writes: bool) -> Result<Lent, Errno> {
        self.file(Call::Open { writes }, &[file])
    }

    fn read(&self, data: &Lent, offset: u64, size: usize, effort: Effort) -> Result<Vec<u8>, Fail> {
        Data(&data.file).read(offset, size, effort)
    }

    fn length(data: &Lent) -> Result<Option<u64>, Errno> {
        length_of(&data.file).map(Some)
    }

    fn write(&self, data: &Lent, offset: Option<u64>, bytes: &[u8]) -> Result<usize, Errno> {
        Data(&data.file).write(offset, bytes)
    }

    /// A file system may ask who does it, whoever has opened the file.
    fn resize(&self, data: &Lent, size: u64) -> Result<(), Errno> {
        self.done(Call::Resize(size), &[data])
    }

    fn sync(&self, data: &Lent, data_only: bool) -> Result<(), Errno> {
        Data(&data.file).sync(data_only)
    }

    fn allocate(&self, data: &Lent, part: (u64, u64), mode: i32) -> Result<(), Errno> {
        Data(&data.file).allocate(part, mode)
    }

    fn seek(&self, data: &Lent, offset: u64, hole: bool) -> Result<u64, Errno> {
        Data(&data.file).seek(offset, hole)
    }

    fn copy(&self, from: (&Lent, u64), to: (&Lent, u64), length: usize) -> Result<usize, Errno> {
        Data(&from.0.file).copy(from.1, (&to.0.file, to.1), length)
    }

    fn sync_all(&self) -> Result<(), Errno> {
        self.ask(Call::SyncAll, &[]).map(drop)
    }

    fn sizes(&self) -> Result<Statfs, Errno> {
        let (Reply::Sizes(sizes), _) = self.ask(Call::Sizes, &[])? else { return Err(Errno::EIO) };
        Ok(sizes)
    }
}

fn making<'a>(name: Option<&'a [u8]>, new: &New<'a>) -> Call<'a> {
    let &New { kind, mode, uid, gid, target } = new;
    Call::Make { name, kind, mode, owner: (uid, gid), target }
}
