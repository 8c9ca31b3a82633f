//! The steward's side. What a daemon says is an allegation: it gets no more than an idmapped mount of the directory would give it.
//!
//! Refuses: descriptors of other mounts; names that are paths; owners that guests cannot be; set-id bits, devices, and extended
//! attributes that are not a file's own.

use super::{Answer, Call, MESSAGE_BYTES_MAX, Reply};
use crate::{
    authority::directory::{
        Host, New, Store, harmless,
        store::{IDS, STRANGER, is_own},
    },
    host::{errno, io_error},
};
use dunix_linux::scm;
use dunix_wire::files::{Attr, Errno, Kind, pack, unpack};
use rustix::{
    event::{PollFd, PollFlags, poll},
    fs::{AtFlags, StatxFlags, statx},
};
use std::{
    fs::File,
    io,
    os::fd::{AsFd, OwnedFd},
    sync::Arc,
};

/// How many calls are worked at at a time; others wait.
const WORKERS: usize = 16;

/// Does what is asked for on `connection`, a SEQPACKET socket, until its other end has closed. `directory` has to be the root of a
/// mount that nobody else has (open_tree(2)). Calls that are under way at the end go on, on threads of their own.
///
/// # Errors
/// The host's.
pub fn serve(directory: OwnedFd, connection: OwnedFd) -> io::Result<()> {
    let mount = mount_of(&directory).map_err(io_error)?;
    let steward = Arc::new(Steward { host: Host::new(directory), mount, connection });
    for _ in 0..WORKERS {
        let steward = steward.clone();
        std::thread::Builder::new().name("steward".into()).spawn(move || steward.work())?;
    }
    let mut polled = [PollFd::new(&steward.connection, PollFlags::empty())];
    rustix::io::retry_on_intr(|| poll(&mut polled, None))?;
    Ok(())
}

struct Steward {
    host: Host,
    /// The kernel's number of the directory's mount.
    mount: u64,
    connection: OwnedFd,
}

impl Steward {
    fn work(&self) {
        let mut body = vec![0; MESSAGE_BYTES_MAX];
        loop {
            let (length, descriptors) = match scm::receive(self.connection.as_fd(), &mut body, true)
            {
                // Its socket has been closed, which answers it.
                Err(rustix::io::Errno::MSGSIZE) => continue,
                Ok((0, descriptors)) if descriptors.is_empty() => return,
                Err(_) => return,
                Ok(message) => message,
            };
            let mut descriptors = descriptors.into_iter();
            let Some(asker) = descriptors.next() else { continue };
            let files: Vec<File> = descriptors.map(File::from).collect();
            let call = unpack::<Call<'_>>(&body[..length]).map_err(|_| Errno::EINVAL);
            let (answer, file): (Answer, _) =
                match call.and_then(|(call, _)| self.act(call, &files)) {
                    Ok((reply, file)) => (Ok(reply), file),
                    Err(errno) => (Err(errno), None),
                };
            let file = file.as_ref().map(AsFd::as_fd);
            // Who has gone needs no answer.
            let _ = scm::send(asker.as_fd(), &pack(&answer, &[]), file.as_slice());
        }
    }

    fn act(&self, call: Call<'_>, files: &[File]) -> Result<(Reply, Option<File>), Errno> {
        for file in files {
            if mount_of(file)? != self.mount {
                return Err(Errno::EXDEV);
            }
        }
        let host = &self.host;
        let found = |file: File| {
            let (id, kind) = host.identity(&file)?;
            Ok((Reply::File(id, kind), Some(file)))
        };
        let done = |()| Reply::Done;
        let reply = match (call, files) {
            (Call::Find(path), []) => return found(host.find(path)?),
            (Call::Child(name), [dir]) => return found(host.child(dir, plain(name)?)?),
            (Call::Make { name, kind, mode, owner: (uid, gid), target }, [dir]) => {
                let (mode, uid, gid) = (harmless(mode, kind), guests(uid)?, guests(gid)?);
                let new = New { kind, mode, uid, gid, target };
                return found(match name {
                    Some(name) => host.make((dir, plain(name)?), &new)?,
                    None if kind == Kind::File => host.make_nameless(dir, &new)?,
                    None => return Err(Errno::EINVAL),
                });
            }
            (Call::Open { writes }, [file]) => match host.identity(file)?.1 {
                Kind::File | Kind::Directory => return found(host.open(file, writes)?),
                _ => Err(Errno::EPERM),
            },
            (Call::Attr, [file]) => host.attr(file).map(shown).map(Reply::Attr),
            (Call::Set(set), [file]) => {
                set.uid.into_iter().chain(set.gid).try_for_each(|id| guests(id).map(drop))?;
                host.set(file, set).map(done)
            }
            (Call::Link(name), [file, dir]) => host.link(file, (dir, plain(name)?)).map(done),
            (Call::Remove { name, is_dir }, [dir]) => {
                host.remove((dir, plain(name)?), is_dir).map(done)
            }
            (Call::Rename { from, to, mode }, [old, new]) => {
                host.rename((old, plain(from)?), (new, plain(to)?), mode).map(done)
            }
            (Call::Target, [file]) => host.target(file).map(Reply::Bytes),
            (Call::Attribute(name), [file]) => host.attribute(file, own(name)?).map(Reply::Bytes),
            (Call::Attributes, [file]) => host.attributes(file).map(Reply::Bytes),
            (Call::SetAttribute { name, value, flags }, [file]) => {
                host.set_attribute(file, own(name)?, value, flags).map(done)
            }
            (Call::RemoveAttribute(name), [file]) => {
                host.remove_attribute(file, own(name)?).map(done)
            }
            (Call::Resize(size), [data]) => host.resize(data, size).map(done),
            (Call::SyncAll, []) => host.sync_all().map(done),
            (Call::Sizes, []) => host.sizes().map(Reply::Sizes),
            (Call::Mark, []) => host.mark().map(Reply::Mark),
            (Call::Engine, []) => Ok(Reply::Engine(host.engine())),
            _ => Err(Errno::EINVAL),
        };
        Ok((reply?, None))
    }
}

/// Asks the kernel alone, not the file's system, which may be the daemon's own.
fn mount_of(file: impl AsFd) -> Result<u64, Errno> {
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    Ok(statx(file, "", flags, StatxFlags::MNT_ID).map_err(errno)?.stx_mnt_id)
}

fn plain(name: &[u8]) -> Result<&[u8], Errno> {
    if name == b".." || name.contains(&b'/') { Err(Errno::EINVAL) } else { Ok(name) }
}

fn guests(id: u32) -> Result<u32, Errno> {
    if id < IDS { Ok(id) } else { Err(Errno::EINVAL) }
}

fn own(attribute: &[u8]) -> Result<&[u8], Errno> {
    if is_own::<Host>(attribute) { Ok(attribute) } else { Err(Errno::EPERM) }
}

fn shown(attr: Attr) -> Attr {
    let [uid, gid] = [attr.uid, attr.gid].map(|id| guests(id).unwrap_or(STRANGER));
    Attr { uid, gid, ..attr }
}
