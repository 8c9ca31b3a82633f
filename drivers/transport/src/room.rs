//! Room for bytes that the kernel copies out of its pages.

use bytes::{Buf, Bytes, BytesMut};
use dunix_wire::frame::STREAM_CHUNK_BYTES_MAX;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Bytes of a page of memory.
const PAGE_BYTES: usize = 4096;
/// Most rooms that wait for their next use; a further one is freed.
const SPARE_MAX: usize = 8;
/// So few bytes are copied out of their room: a stream's window of them would hold too many.
const COPIED_BYTES_MAX: usize = STREAM_CHUNK_BYTES_MAX / 8;

static SPARE: Mutex<Vec<BytesMut>> = Mutex::new(Vec::new());

/// Room for one frame of a stream, [`STREAM_CHUNK_BYTES_MAX`]. It is used again and again, and has what was in it before.
#[derive(Debug)]
pub struct Room(BytesMut);

impl Room {
    /// Takes a spare one, or makes one.
    #[must_use]
    pub fn take() -> Room {
        let spare = spare().pop();
        Room(spare.unwrap_or_else(|| of(STREAM_CHUNK_BYTES_MAX)))
    }

    /// Returns its first bytes; it is spare again when nobody has them any more.
    #[must_use]
    pub fn into_bytes(self, count: usize) -> Bytes {
        if count <= COPIED_BYTES_MAX {
            return Bytes::copy_from_slice(&self.0[..count]);
        }
        Bytes::from_owner(self).slice(..count)
    }
}

impl AsRef<[u8]> for Room {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl AsMut<[u8]> for Room {
    fn as_mut(&mut self) -> &mut [u8] {
        &mut self.0
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        let mut spare = spare();
        if spare.len() < SPARE_MAX {
            spare.push(std::mem::take(&mut self.0));
        }
    }
}

fn spare() -> MutexGuard<'static, Vec<BytesMut>> {
    SPARE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Makes room for so many bytes, at the start of a page. Allocations begin 16 bytes behind one, and to there some processors
/// (AMD's family 19h) copy pages at a quarter of their speed.
pub(crate) fn of(bytes: usize) -> BytesMut {
    let mut room = BytesMut::zeroed(bytes + PAGE_BYTES);
    room.advance(room.as_ptr().align_offset(PAGE_BYTES));
    room.truncate(bytes);
    room
}

#[cfg(test)]
mod tests {
    use super::{COPIED_BYTES_MAX, Room};

    #[test]
    fn bytes_keep_their_room_while_anybody_has_them() {
        let filled = |byte, count| {
            let mut room = Room::take();
            room.as_mut().fill(byte);
            room.into_bytes(count)
        };
        for count in [1, COPIED_BYTES_MAX, COPIED_BYTES_MAX + 1] {
            let first = filled(1, count).clone();
            let second = filled(2, count);
            assert!(first == vec![1; count] && second == vec![2; count]);
        }
    }

    #[test]
    fn room_begins_with_a_page() {
        for bytes in [1, 4096, 65536, 300_000] {
            let room = super::of(bytes);
            assert_eq!((room.len(), room.as_ptr().addr() % 4096), (bytes, 0));
        }
    }
}
