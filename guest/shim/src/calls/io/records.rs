//! Descriptors whose records name processes, and so are rewritten when they are read: signalfds, and groups of fanotify(7).

use super::descriptor;
use crate::arch::frame::Context;
use crate::calls::fs::fanotify;
use crate::calls::task::signalfd;
use crate::calls::{Answer, blocking};
use crate::guest::{self, GuestAddr};
use crate::host;
use crate::thread::Thread;
use dunix_guest_abi::doorbell::RecordFdList;
use dunix_shim_core::io::PARTS_MAX;
use dunix_shim_core::stat::FileType;
use dunix_shim_core::{Errno, nr};

/// Notes those that a new image has. The list is the word of the former one, which may have had fewer rights.
pub(crate) fn inherit(thread: &Thread, list: RecordFdList) {
    list.into_iter().filter(|entry| *entry != 0).for_each(|entry| note(thread, !entry));
}

/// Notes a descriptor from elsewhere, if it is one.
pub(crate) fn note(thread: &Thread, fd: i32) {
    let (number, mut target) = (host::fd_arg(fd), [0u8; 32]);
    // Most have a type, which is sooner found than their link: the way to that leads through the tree.
    if host::identity(number).is_ok_and(|stat| stat.file_type() == FileType::None)
        && let Some(b"anon_inode:[signalfd]" | b"anon_inode:[fanotify]") =
            descriptor::link_of(number, &mut target)
    {
        thread.process().record_fds.insert(fd);
    } else {
        thread.process().record_fds.remove(fd);
    }
}

/// read(2), readv(2) or preadv2(2) of one.
pub(crate) fn read(thread: &Thread, context: &Context, number: u64, args: [u64; 6]) -> Answer {
    // SAFETY: the guest's own call.
    let answer = unsafe { blocking(context, number, args) };
    let Answer::Return(bytes @ 1..) = answer else { return answer };
    let (buffers, bytes) = (Buffers { number, args }, bytes.cast_unsigned());
    let rewritten = fanotify::are_events(&buffers).and_then(|are_events| match are_events {
        true => fanotify::rewrite(thread, &buffers, bytes),
        false => signalfd::rewrite(thread, &buffers, bytes),
    });
    rewritten.map(|()| bytes).into()
}

/// What such a call has filled.
pub(crate) struct Buffers {
    number: u64,
    args: [u64; 6],
}

impl Buffers {
    /// The words that follow the first `skip` bytes.
    pub(crate) fn read<const N: usize>(&self, skip: u64) -> Result<[u32; N], Errno> {
        let mut bytes = [[0u8; 4]; N];
        self.copy(skip, bytes.as_flattened_mut(), guest::read_bytes)?;
        Ok(bytes.map(u32::from_ne_bytes))
    }

    /// Replaces them.
    pub(crate) fn write<const N: usize>(&self, skip: u64, words: [u32; N]) -> Result<(), Errno> {
        let mut bytes = words.map(u32::to_ne_bytes);
        self.copy(skip, bytes.as_flattened_mut(), |to, from| guest::write_bytes(to, from))
    }

    fn copy(
        &self,
        mut skip: u64,
        bytes: &mut [u8],
        piece: impl Fn(GuestAddr, &mut [u8]) -> Result<(), Errno>,
    ) -> Result<(), Errno> {
        let Buffers { number, args } = *self;
        if number == nr::READ {
            return piece(GuestAddr(args[1]).plus(skip), bytes);
        }
        let mut done = 0;
        for index in 0..args[2].min(PARTS_MAX) {
            let [start, room] = guest::read::<[u64; 2]>(GuestAddr(args[1]).plus(index * 16))?;
            let count = host::to_usize(room.saturating_sub(skip)).min(bytes.len() - done);
            if count > 0 {
                piece(GuestAddr(start).plus(skip), &mut bytes[done..done + count])?;
            }
            skip = skip.saturating_sub(room);
            done += count;
            if done == bytes.len() {
                break;
            }
        }
        Ok(())
    }
}
