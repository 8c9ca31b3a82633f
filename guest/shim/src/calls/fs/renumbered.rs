//! Pipes and sockets that came from another node with their processes: guests see the numbers that they were made with.

use crate::doorbell::node_facts;
use crate::guest::{self, GuestAddr};
use crate::host;
use core::sync::atomic::Ordering;
use dunix_shim_core::proc_path;

/// Whether a device, as the kernel packs it, is that of pipes or of sockets, and some have come.
pub(super) fn have_come(device: u32) -> bool {
    let facts = node_facts();
    let devices = [&facts.pipes_device, &facts.sockets_device];
    device != 0 && devices.iter().any(|known| known.load(Ordering::Acquire) == device)
}

/// The number of a pipe or socket as guests know it, given by its number here; `None`: it is that.
pub(super) fn shown(own: u64) -> Option<u64> {
    node_facts().streams.shown(own)
}

/// Puts the number of a pipe or socket into the text of a link that the host has given a guest, of so many bytes; returns how many there are then.
pub(super) fn rename_link(to: GuestAddr, bytes: u64, room: u64) -> u64 {
    let mut text = [0u8; 32];
    let Some(text) = text.get_mut(..host::to_usize(bytes)) else { return bytes };
    // What cannot be read or written the guest has unmapped since.
    if node_facts().streams.is_unused() || guest::read_bytes(to, text).is_err() {
        return bytes;
    }
    let numbered = proc_path::numbered(text);
    let shown = numbered.and_then(|(kind, own)| Some((kind, shown(own)?)));
    let Some((kind, number)) = shown else { return bytes };
    let mut renamed = [0u8; 32];
    let used = proc_path::numbered_link(kind, number, &mut renamed).min(host::to_usize(room));
    match guest::write_bytes(to, &renamed[..used]) {
        Ok(()) => used as u64,
        Err(_) => bytes,
    }
}
