//! Rewriting of system-call sites: which form fits, and the bytes of site and stub.
//!
//! ```text
//! LOADED    b8 imm32, 0f 05                      ->  e9 rel32, 0f 05
//! FOLLOWED  0f 05, an instruction of >= 3 bytes  ->  e9 rel32            byte 1 of rel32 is 06
//! ```
//! Whoever goes on behind the call of a followed site (a thread that was in the call, a signal frame, a jump) meets the
//! byte 06, which is no instruction: SIGILL, and the shim puts it right. A stub is a [slot](dunix_guest_abi::slot).
//!
//! Invariants: only instructions that [`decode::movable`] knows are moved; a slot is written once.

pub mod cpuid;
pub mod decode;
pub mod known;

use decode::{INSTRUCTION_MAX, movable};
use dunix_guest_abi::slot::{BEGINNING, CALL_AT, FORM_AT, JUMP, LOAD_AT, TRAP};
pub use dunix_guest_abi::slot::{
    CALL_BYTES, JUMP_BYTES, LOAD_BYTES, SLOT_BYTES, Site, Slot, TAIL_AT, TRAP_AT,
};

/// From tail to trap.
pub const TRAP_FROM_TAIL: u64 = TRAP_AT - TAIL_AT;
/// An opcode that is none in 64-bit mode.
pub const INVALID: u8 = 0x06;
/// Bytes of an arena of slots.
pub const ARENA_BYTES: u64 = 0x2_0000;
/// What a site becomes.
pub type Jump = [u8; 5];
const _: () = assert!(size_of::<Jump>() as u64 == JUMP_BYTES && JUMP_BYTES == LOAD_BYTES);

const SYSCALL: [u8; 2] = [0x0f, 0x05];
const LOAD: u8 = 0xb8;
/// Where the number lies in a stub that loads it.
const NUMBER_AT: usize = 8;
const _: () = assert!(NUMBER_AT as u64 == LOAD_AT + 1);

/// How a site is rewritten.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Form {
    /// The call and a moved instruction of this length become a relative jump.
    Followed(u8),
    /// The load of the number becomes one; the call stays, for whoever comes with a number of his own.
    Loaded(u32),
}

impl Form {
    /// Bytes before the call that belong to the site.
    #[must_use]
    pub const fn bytes_before(self) -> u64 {
        match self {
            Form::Followed(_) => 0,
            Form::Loaded(_) => LOAD_BYTES,
        }
    }

    /// The form that a slot's bytes were written for.
    #[must_use]
    pub fn of(slot: &Slot) -> Form {
        let mut number = [0; 4];
        number.copy_from_slice(&slot[NUMBER_AT..NUMBER_AT + 4]);
        if slot[FORM_AT] == 0 {
            Form::Followed(slot[FORM_AT + 1])
        } else {
            Form::Loaded(u32::from_le_bytes(number))
        }
    }
}

/// Chooses the form for a call of `number`, given what lies before the call instruction (its last
/// bytes, at least eight for the loaded form) and what begins with it.
#[must_use]
pub fn choose(before: &[u8], from: &[u8], number: u64) -> Option<Form> {
    let after = from.strip_prefix(&SYSCALL)?;
    // What only looks like a load has not loaded the number.
    if let Some(loaded) = loaded_by(before).filter(|loaded| u64::from(*loaded) == number) {
        return Some(Form::Loaded(loaded));
    }
    let length = movable(&after[..after.len().min(INSTRUCTION_MAX)]).filter(|it| *it >= 3)?;
    Some(Form::Followed(u8::try_from(length).ok()?))
}

/// What the last instruction of a text loads into eax, if it is such a load.
fn loaded_by(text: &[u8]) -> Option<u32> {
    /// Its opcode could be the displacement of one of these, before their immediate.
    const WITH_IMMEDIATE: [u8; 4] = [0x69, 0x81, 0xc7, 0xf7];
    let [.., a, b, prefix, LOAD, i, j, k, l] = *text else { return None };
    // Of the prefixes that make another register of it, assemblers write these only.
    let is_load = !matches!(prefix, 0x41 | 0x48 | 0x49 | 0x66)
        && !WITH_IMMEDIATE.contains(&a)
        && !WITH_IMMEDIATE.contains(&b);
    is_load.then_some(u32::from_le_bytes([i, j, k, l]))
}

/// The jump that a site becomes; `None` if `slot` is not where the form needs it.
#[must_use]
pub fn jump(form: Form, call: u64, slot: u64) -> Option<Jump> {
    let end = call.wrapping_sub(form.bytes_before()).wrapping_add(JUMP_BYTES);
    near_jump(end, slot).filter(|jump| matches!(form, Form::Loaded(_)) || jump[2] == INVALID)
}

/// The jump that ends at `end` and leads to `to`, if that is near enough.
fn near_jump(end: u64, to: u64) -> Option<Jump> {
    let [a, b, c, d] = i32::try_from(to.wrapping_sub(end).cast_signed()).ok()?.to_le_bytes();
    Some([JUMP, a, b, c, d])
}

/// The few slots of an arena whose distance from a followed site has the byte that its jump needs.
pub fn slots_of_followed(call: u64, arena: u64) -> impl Iterator<Item = u64> {
    const PERIOD: u64 = 0x1_0000;
    const RUN_BYTES: u64 = 0x100;
    let first = call.wrapping_add(JUMP_BYTES + u64::from(INVALID) * RUN_BYTES).wrapping_sub(arena);
    let first = (first % PERIOD).next_multiple_of(SLOT_BYTES);
    let in_period = (0..RUN_BYTES / SLOT_BYTES).map(move |it| (first + it * SLOT_BYTES) % PERIOD);
    (0..ARENA_BYTES / PERIOD)
        .flat_map(move |period| in_period.clone().map(move |at| arena + period * PERIOD + at))
}

/// The stub of a site whose call instruction lies at `call`, for the slot at `slot`. `from` begins with
/// the call instruction, `entry` is the offset of the shim's entry from the GS base.
#[must_use]
pub fn stub(form: Form, call: u64, slot: u64, from: &[u8], entry: u32) -> Option<Slot> {
    let mut out = Writer { bytes: [0xcc; size_of::<Slot>()], at: 0 };
    out.put(&BEGINNING);
    if let Form::Loaded(number) = form {
        out.put(&[LOAD]);
        out.put(&number.to_le_bytes());
    }
    // jmp gs:[entry]
    out.put(&[0x65, 0xff, 0x24, 0x25]);
    out.put(&entry.to_le_bytes());
    let moved = match form {
        Form::Followed(length) => length,
        Form::Loaded(_) => 0,
    };
    out.at = FORM_AT;
    out.put(&[u8::from(matches!(form, Form::Loaded(_))), moved]);
    out.at = usize::try_from(TAIL_AT).ok()?;
    if moved != 0 {
        out.put(from.get(2..2 + usize::from(moved))?);
    }
    let behind = call + CALL_BYTES + u64::from(moved);
    out.put(&near_jump(slot + out.at as u64 + JUMP_BYTES, behind)?);
    debug_assert!(out.at <= CALL_AT);
    out.at = CALL_AT;
    out.put(&call.to_le_bytes());
    out.put(&TRAP);
    Some(out.bytes)
}

struct Writer {
    bytes: Slot,
    at: usize,
}

impl Writer {
    fn put(&mut self, bytes: &[u8]) {
        self.bytes[self.at..self.at + bytes.len()].copy_from_slice(bytes);
        self.at += bytes.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunix_guest_abi::slot::target;
    use std::vec::Vec;

    const CALL: u64 = 0x7f12_3456_7890;
    const FOLLOWED: [u8; 8] = [0x0f, 0x05, 0x48, 0x3d, 0x00, 0xf0, 0xff, 0xff];

    fn load(prefix: u8) -> [u8; 8] {
        [0x90, 0x90, prefix, 0xb8, 1, 1, 0, 0]
    }

    #[test]
    fn the_load_before_the_call_is_used_if_it_is_one() {
        let from = [0x0f, 0x05, 0xc3, 0, 0, 0];
        assert_eq!(choose(&load(0xc0), &FOLLOWED, 257), Some(Form::Loaded(257)));
        assert_eq!(choose(&load(0xc0), &from, 1), None);
        assert_eq!(choose(&load(0x41), &from, 257), None);
        assert_eq!(choose(&load(0xc0)[1..], &from, 257), None);
    }

    #[test]
    fn else_a_long_instruction_behind_it_is_moved() {
        assert_eq!(choose(&load(0xc0), &FOLLOWED, 1), Some(Form::Followed(6)));
        assert_eq!(choose(&[], &FOLLOWED[..7], 1), None);
    }

    #[test]
    fn the_jump_hides_the_end_of_the_call() {
        let arena = (CALL - 0x1000_0000) & !0xfff;
        for call in (CALL..CALL + 0x1_0000).step_by(37) {
            let all = (arena..arena + ARENA_BYTES).step_by(64);
            let fitting: Vec<_> =
                all.filter(|slot| jump(Form::Followed(6), call, *slot).is_some()).collect();
            let mut named: Vec<_> = slots_of_followed(call, arena).collect();
            named.sort_unstable();
            assert_eq!((named.len(), &named), (8, &fitting));
            assert_eq!(jump(Form::Followed(6), call, named[0]).map(|it| it[2]), Some(INVALID));
        }
    }

    #[test]
    fn a_jump_leads_back_to_its_slot() {
        let arena = (CALL - 0x1000_0000) & !0xffff;
        let followed = slots_of_followed(CALL, arena).map(|slot| (Form::Followed(6), slot));
        let loaded = (arena..arena + ARENA_BYTES).step_by(64).map(|slot| (Form::Loaded(1), slot));
        for (form, slot) in followed.chain(loaded) {
            let jump = jump(form, CALL, slot).expect("it is near");
            assert_eq!(target(CALL - form.bytes_before(), jump), Some(slot));
        }
        assert_eq!(target(CALL, [0x90; 5]), None);
        assert_eq!(jump(Form::Loaded(1), CALL, CALL - (1 << 32)), None);
    }

    #[test]
    fn a_stub_says_where_it_belongs() {
        let slot = CALL & !0xff_ffff;
        for form in [Form::Followed(6), Form::Loaded(39)] {
            let stub = stub(form, CALL, slot, &FOLLOWED, 0x20).expect("near enough");
            let site = Site::of(&stub);
            assert_eq!(Form::of(&stub), form);
            assert_eq!(site.call, CALL);
            assert_eq!(site.after(), CALL + 2);
            assert_eq!(site.start(), CALL - form.bytes_before());
            assert_eq!(site.shown(0), site.start());
            assert_eq!(site.shown(TAIL_AT), CALL + 2);
            assert_eq!(site.shown(LOAD_AT), site.start());
            assert_eq!(site.shown(LOAD_AT + 5), CALL);
            assert_eq!(site.shown(TRAP_AT), CALL);
            assert_eq!(site.shown(TRAP_AT + 2), CALL + 2);
            assert_eq!(stub[56..60], [0x0f, 0x05, 0xeb, 0xdc]);
        }
        assert_eq!(
            Site::of(&stub(Form::Followed(6), CALL, slot, &FOLLOWED, 0).expect("near")).shown(30),
            CALL + 8
        );
    }
}
