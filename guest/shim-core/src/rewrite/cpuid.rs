//! `cpuid` instructions of a dynamic linker, which [a table](dunix_guest_abi::cpuid) can answer.
//!
//! One is known by its *lead*, the instructions before it that load its question. A jump takes the place of the first five bytes:
//!
//! ```text
//! b8 leaf, movable instructions, 0f a2    only the load is lost; who jumps behind it asks the processor
//! mov eax, r32; mov ecx, r32; 0f a2       all three are, so no branch nearby may lead between them
//! slot:  the lead; lea rsp, [rsp - RED_ZONE]; mov rbx, ROUTINE; call rbx; jmp behind the site
//! ```

use super::decode::movable;
use super::{CALL_BYTES, JUMP_BYTES, Jump, Slot, Writer, loaded_by, near_jump};
use core::ops::Range;
use dunix_guest_abi::cpuid::has_leaf;

/// Bytes below the stack pointer that are the program's (System V ABI, 3.2.2); the routine gives them back.
pub const RED_ZONE: u8 = 128;
/// Most bytes of a lead.
const LEAD_MAX: usize = 40;
/// Bytes of two moves between registers.
const MOVES_BYTES: usize = 4;
/// How far from those branches are looked for. Compilers put such moves into the block of their instruction; this guards against one that has merged
/// the ends of two blocks.
const NEARBY_BYTES: usize = 1024;
/// How far a branch of two bytes leads, from its first.
const SHORT_REACH: usize = 130;

/// Bytes of the lead of the `cpuid` at `at`, if it has one.
#[must_use]
pub fn lead(text: &[u8], at: usize) -> Option<usize> {
    let before = text.get(..at)?;
    let is_load = |bytes: &usize| {
        let (load, between) = before.split_at(at - bytes + size_of::<Jump>());
        loaded_by(load).is_some_and(has_leaf) && are_movable(between)
    };
    (size_of::<Jump>()..=LEAD_MAX.min(at)).find(is_load).or_else(|| {
        let is_it = ends_with_moves(before) && !may_branch_to(text, at - MOVES_BYTES + 1..at + 1);
        is_it.then_some(MOVES_BYTES)
    })
}

fn are_movable(mut code: &[u8]) -> bool {
    while let Some(length) = movable(code) {
        code = &code[length..];
    }
    code.is_empty()
}

/// Whether a text ends with `mov eax, r32; mov ecx, r32`, behind nothing that could be a prefix.
fn ends_with_moves(text: &[u8]) -> bool {
    const SOURCE: u8 = 0b0011_1000;
    let [.., prefix, 0x89, first, 0x89, second] = *text else { return false };
    !matches!(prefix, 0x40..=0x4f | 0x66) && [first & !SOURCE, second & !SOURCE] == [0xc0, 0xc1]
}

/// Whether any bytes nearby would lead to one of these places if they were a relative branch.
fn may_branch_to(text: &[u8], places: Range<usize>) -> bool {
    let around = |bytes: usize| {
        let first = places.start.saturating_sub(bytes);
        let to_places = i32::try_from(places.start - first).unwrap_or(0);
        (to_places, &text[first..text.len().min(places.end + bytes)])
    };
    let is_among = |offset: i32| (offset.cast_unsigned() as usize) < places.len();
    let (to_places, near) = around(SHORT_REACH);
    let short = (2 - to_places..).zip(near.array_windows()).any(|(end, [opcode, distance])| {
        is_among(end + i32::from(distance.cast_signed()))
            && matches!(opcode, 0x70..=0x7f | 0xe0..=0xe3 | 0xeb)
    });
    let (to_places, near) = around(NEARBY_BYTES);
    let mut long = (4 - to_places..).zip(near.array_windows());
    short || long.any(|(end, distance)| is_among(end.wrapping_add(i32::from_le_bytes(*distance))))
}

/// The stub of a site whose `cpuid` lies at `call`, for the slot at `slot`.
#[must_use]
pub fn stub(lead: &[u8], call: u64, slot: u64, routine: u64) -> Option<Slot> {
    let mut out = Writer { bytes: [0xcc; size_of::<Slot>()], at: 0 };
    out.put(Some(lead).filter(|lead| lead.len() <= LEAD_MAX)?);
    out.put(&[0x48, 0x8d, 0x64, 0x24, RED_ZONE.wrapping_neg(), 0x48, 0xbb]);
    out.put(&routine.to_le_bytes());
    out.put(&[0xff, 0xd3]);
    out.put(&near_jump(slot + out.at as u64 + JUMP_BYTES, call + CALL_BYTES)?);
    Some(out.bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOVES: [u8; 4] = [0x89, 0xf8, 0x89, 0xf1];

    fn lead_of(before: &[&[u8]], after: &[u8]) -> Option<usize> {
        let before = [&[0x90; 3], before.concat().as_slice()].concat();
        lead(&[&before[..], &[0x0f, 0xa2], after].concat(), before.len())
    }

    #[test]
    fn a_load_leads_over_what_may_be_moved() {
        let load = [0xb8, 4, 0, 0, 0];
        assert_eq!(lead_of(&[&load], &[]), Some(5));
        assert_eq!(lead_of(&[&load, &[0x31, 0xc9, 0x41, 0x56]], &[]), Some(9));
        assert_eq!(lead_of(&[&load, &[0x74, 0x10]], &[]), None, "a branch");
        assert_eq!(lead_of(&[&load, &[0x66, 0xb9]], &[]), None, "an immediate");
        assert_eq!(lead_of(&[&load, &[0x90; LEAD_MAX - 4]], &[]), None);
        assert_eq!(lead_of(&[&[0xb8, 0x99, 0, 0, 0]], &[]), None, "no leaf of the table");
    }

    #[test]
    fn moves_lead_unless_a_branch_goes_between_them() {
        let back = |bytes: i8| [0x75, (-4 - bytes).cast_unsigned()];
        assert_eq!(lead_of(&[&MOVES], &back(4)), Some(4));
        assert_eq!(lead_of(&[&MOVES], &back(2)), None);
        assert_eq!(lead_of(&[&MOVES], &back(0)), None);
        assert_eq!(lead_of(&[&[0xe9, 202, 0, 0, 0], &[0x90; 200], &MOVES], &[]), None);
        assert_eq!(lead_of(&[&[0x44], &MOVES], &[]), None, "another register, perhaps");
    }

    #[test]
    fn a_stub_is_what_its_listing_says() {
        let made = stub(&MOVES, 0x2000, 0x1000, 0x567f_0000_0800).expect("it is near");
        assert_eq!(made[..9], [0x89, 0xf8, 0x89, 0xf1, 0x48, 0x8d, 0x64, 0x24, 0x80]);
        assert_eq!(made[9..21], [0x48, 0xbb, 0, 8, 0, 0, 0x7f, 0x56, 0, 0, 0xff, 0xd3]);
        assert_eq!(made[21..26], [0xe9, 0xe8, 0x0f, 0, 0]);
        assert_eq!(super::super::Site::found(&made), None, "it is no call's");
        assert!(stub(&[0x90; LEAD_MAX], 0x2000, 0x1000, 0).is_some());
    }
}
