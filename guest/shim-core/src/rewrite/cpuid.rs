//! `cpuid` instructions of a dynamic linker, which [a table](dunix_guest_abi::cpuid) can answer.
//!
//! A jump takes the place of five bytes: of the load of its question, or of the instruction itself and what follows.
//!
//! ```text
//! led       b8 leaf, movable instructions, 0f a2    only the load is lost; who jumps behind it asks the processor
//! followed  0f a2, instructions of 3 bytes or more  all are, so no branch nearby may lead between them
//! slot:     the lead; lea rsp, [rsp - RED_ZONE]; mov rbx, ROUTINE; call rbx; what follows; jmp behind the site
//! ```

use super::decode::{movable, relocatable};
use super::{CALL_BYTES, JUMP_BYTES, Jump, Slot, Writer, loaded_by, near_jump};
use core::ops::Range;
use dunix_guest_abi::cpuid::has_leaf;

/// Bytes below the stack pointer that are the program's (System V ABI, 3.2.2); the routine gives them back.
pub const RED_ZONE: u8 = 128;
/// Bytes of `cpuid`.
const OWN_BYTES: usize = 2;
/// Most bytes of a lead.
const LEAD_MAX: usize = 40;
/// How far from a site branches are looked for. Compilers use an answer in the block that asks; this guards against one that has merged
/// the ends of two blocks.
const NEARBY_BYTES: usize = 1024;
/// How far a branch of two bytes leads, from its first.
const SHORT_REACH: usize = 130;
/// `mov r/m32, r32`, and the bits of its `ModRM` that name the source.
const MOVE: u8 = 0x89;
const SOURCE: u8 = 0b0011_1000;

/// What goes into the stub with a `cpuid`: so many bytes before it, and behind it. One of the two is 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Moved {
    pub before: usize,
    pub behind: usize,
}

impl Moved {
    /// Bytes of the whole site.
    #[must_use]
    pub const fn bytes(self) -> usize {
        self.before + OWN_BYTES + self.behind
    }

    /// Whether a branch near the `cpuid` at `at` may lead to an instruction that the jump hides.
    #[must_use]
    pub fn may_be_entered(self, text: &[u8], at: usize) -> bool {
        self.behind != 0 && may_branch_to(text, at + OWN_BYTES..at + size_of::<Jump>())
    }
}

/// What is moved with the `cpuid` at `at`, if its surroundings say that it is one.
#[must_use]
pub fn moved(text: &[u8], at: usize) -> Option<Moved> {
    let (before, behind) = (text.get(..at)?, text.get(at + OWN_BYTES..)?);
    let is_load = |bytes: &usize| {
        let (load, between) = before.split_at(at - bytes + size_of::<Jump>());
        loaded_by(load).is_some_and(has_leaf) && are_movable(between)
    };
    if let Some(before) = (size_of::<Jump>()..=LEAD_MAX.min(at)).find(is_load) {
        return Some(Moved { before, behind: 0 });
    }
    let mut beside = [before.last_chunk(), behind.first_chunk()].into_iter().flatten();
    if !ends_with_question(before) && !beside.any(keeps_answer) {
        return None;
    }
    let mut bytes = 0;
    while OWN_BYTES + bytes < size_of::<Jump>() {
        bytes += relocatable(&behind[bytes..])?.length;
    }
    Some(Moved { before: 0, behind: bytes })
}

fn are_movable(mut code: &[u8]) -> bool {
    while let Some(length) = movable(code) {
        code = &code[length..];
    }
    code.is_empty()
}

/// Whether a text ends with `mov eax, r32` or `mov ecx, r32`.
fn ends_with_question(text: &[u8]) -> bool {
    matches!(*text, [.., MOVE, modrm] if matches!(modrm & !SOURCE, 0xc0 | 0xc1))
}

/// Whether an instruction stores eax, ecx, edx or ebx into data that lie less than a MiB ahead.
fn keeps_answer(code: &[u8; 6]) -> bool {
    matches!(code, [MOVE, 0x05 | 0x0d | 0x15 | 0x1d, _, _, 0..0x10, 0])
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

/// The stub of a site that begins at `start` with `code`, for the slot at `slot`.
#[must_use]
pub fn stub(moved: Moved, code: &[u8], start: u64, slot: u64, routine: u64) -> Option<Slot> {
    let mut out = Writer { bytes: [0xcc; size_of::<Slot>()], at: 0 };
    out.put(code.get(..moved.before).filter(|lead| lead.len() <= LEAD_MAX)?);
    out.put(&[0x48, 0x8d, 0x64, 0x24, RED_ZONE.wrapping_neg(), 0x48, 0xbb]);
    out.put(&routine.to_le_bytes());
    out.put(&[0xff, 0xd3]);
    let further = (start + moved.before as u64 + CALL_BYTES).wrapping_sub(slot + out.at as u64);
    let mut rest = code.get(moved.before + OWN_BYTES..moved.bytes())?;
    while !rest.is_empty() {
        let (instruction, at) = (relocatable(rest)?, out.at);
        out.put(rest.split_off(..instruction.length)?);
        if let Some(distance_at) = instruction.distance_at {
            let distance = out.bytes[at + distance_at..].first_chunk_mut()?;
            let wanted = i64::from(i32::from_le_bytes(*distance)) + further.cast_signed();
            *distance = i32::try_from(wanted).ok()?.to_le_bytes();
        }
    }
    out.put(&near_jump(slot + out.at as u64 + JUMP_BYTES, start + moved.bytes() as u64)?);
    Some(out.bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CPUID: [u8; 2] = [0x0f, 0xa2];
    /// `mov ecx, esi`.
    const QUESTION: [u8; 2] = [0x89, 0xf1];
    /// `mov edx, eax; and edx, 31`.
    const USE: [u8; 5] = [0x89, 0xc2, 0x83, 0xe2, 0x1f];
    /// `mov [rip + 0x1e2df], eax`.
    const STORE: [u8; 6] = [0x89, 0x05, 0xdf, 0xe2, 1, 0];

    fn moved_with(before: &[&[u8]], behind: &[&[u8]]) -> Option<(usize, usize)> {
        let before = [&[0x90; 3], before.concat().as_slice()].concat();
        let (text, at) = ([&before[..], &CPUID, &behind.concat()].concat(), before.len());
        moved(&text, at).filter(|it| !it.may_be_entered(&text, at)).map(|it| (it.before, it.behind))
    }

    #[test]
    fn a_load_leads_over_what_may_be_moved() {
        let load = [0xb8, 4, 0, 0, 0];
        assert_eq!(moved_with(&[&load], &[]), Some((5, 0)));
        assert_eq!(moved_with(&[&load, &[0x31, 0xc9, 0x41, 0x56]], &[]), Some((9, 0)));
        assert_eq!(moved_with(&[&load, &[0x74, 0x10]], &[]), None, "a branch");
        assert_eq!(moved_with(&[&load, &[0x66, 0xb9]], &[]), None, "an immediate");
        assert_eq!(moved_with(&[&load, &[0x90; LEAD_MAX - 4]], &[]), None);
        assert_eq!(moved_with(&[&[0xb8, 0x99, 0, 0, 0]], &[]), None, "no leaf of the table");
    }

    #[test]
    fn without_a_load_it_is_known_by_its_question_or_its_answer() {
        assert_eq!(moved_with(&[&QUESTION], &[&USE]), Some((0, 5)));
        assert_eq!(moved_with(&[&STORE], &[&USE]), Some((0, 5)));
        assert_eq!(moved_with(&[], &[&STORE, &USE]), Some((0, 6)));
        assert_eq!(moved_with(&[], &[&USE]), None, "any two bytes");
        assert_eq!(moved_with(&[&QUESTION], &[&USE[..2], &[0x74, 0x10]]), None, "no room");
    }

    #[test]
    fn no_branch_may_lead_into_what_follows() {
        let back = |bytes: i8| [0x75, (-2 - bytes).cast_unsigned()];
        assert_eq!(moved_with(&[&QUESTION], &[&USE, &back(7)]), Some((0, 5)), "to its start");
        assert_eq!(moved_with(&[&QUESTION], &[&USE, &back(5)]), None);
        assert_eq!(moved_with(&[&QUESTION], &[&USE, &back(3)]), None);
        assert_eq!(moved_with(&[&[0xe9, 204, 0, 0, 0], &[0x90; 200], &QUESTION], &[&USE]), None);
    }

    #[test]
    fn a_stub_is_what_its_listing_says() {
        let (lead, led) = ([0xb8, 4, 0, 0, 0], Moved { before: 5, behind: 0 });
        let made = stub(led, &[&lead[..], &CPUID].concat(), 0x2000, 0x1000, 0x567f_0000_0800);
        let made = made.expect("it is near");
        assert_eq!(made[..10], [0xb8, 4, 0, 0, 0, 0x48, 0x8d, 0x64, 0x24, 0x80]);
        assert_eq!(made[10..22], [0x48, 0xbb, 0, 8, 0, 0, 0x7f, 0x56, 0, 0, 0xff, 0xd3]);
        assert_eq!(made[22..27], [0xe9, 0xec, 0x0f, 0, 0]);
        assert_eq!(super::super::Site::found(&made), None, "it is no call's");
        let longest = Moved { before: LEAD_MAX, behind: 0 };
        assert!(stub(longest, &[0x90; LEAD_MAX + OWN_BYTES], 0x2000, 0x1000, 0).is_some());
    }

    #[test]
    fn what_follows_names_the_same_data_in_its_stub() {
        let (code, moved) = ([&CPUID[..], &STORE].concat(), Moved { before: 0, behind: 6 });
        let made = stub(moved, &code, 0x2000, 0x1000, 0).expect("it is near");
        let distance = i32::from_le_bytes([made[19], made[20], made[21], made[22]]);
        assert_eq!((&made[17..19], 0x1017 + distance), (&STORE[..2], 0x2008 + 0x1e2df));
        assert_eq!(made[23..28], [0xe9, 0xec, 0x0f, 0, 0]);
        assert_eq!(stub(moved, &code, 0x7fff_2000, 0x1000, 0), None, "its data are too far");
    }
}
