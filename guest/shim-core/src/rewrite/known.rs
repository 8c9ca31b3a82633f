//! Sites that are known by their bytes, before anything has trapped there.
//!
//! ```text
//! .., 0f a2, ..                       `cpuid` behind what loads its question, or beside a store of its answer
//! b8 number, 0f 05                    a hot call behind the load of its number
//! 31 c0, 0f 05, 48 3d 00 f0 ff ff     read(2), and the test for an error that C libraries make
//! b8 number .. 0f 05, 48 3d 00 f0 ff ff   a hot call whose load is a few instructions away
//! ```
//! Nothing proves that such bytes begin an instruction but that there are six or more of them; a disassembler is asked about
//! a machine's text (`tests/disassembler.rs`). They are looked for only in a dynamic linker, and in a page of text where
//! calls have trapped. A wrong guess of a number does no harm: the shim goes by the one that the call is made with.

use super::{Form, SYSCALL, cpuid, loaded_by};

/// How both instructions begin.
const ESCAPE: u8 = 0x0f;
const CPUID: [u8; 2] = [ESCAPE, 0xa2];
/// `xor eax, eax`: the number of read(2).
const LOAD_ZERO: [u8; 2] = [0x31, 0xc0];
/// `cmp rax, -4096`.
const ERROR_TEST: [u8; 6] = [0x48, 0x3d, 0x00, 0xf0, 0xff, 0xff];
/// The form of a call that this follows.
const TESTED: Form = Form::Followed(6);
/// Most bytes between a load and its call.
const DISTANCE_MAX: usize = 16;
/// Bytes that are looked at together.
const CHUNK: usize = 64;

/// What is at a site.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Known {
    /// A call, and how it is rewritten.
    Call(Form),
    /// `cpuid`, and what goes along.
    Cpuid(cpuid::Moved),
}

/// Finds the first site whose instruction lies at or behind `from`; of calls only those whose number `is_hot`.
pub fn find(text: &[u8], mut from: usize, is_hot: fn(u64) -> bool) -> Option<(usize, Known)> {
    let site = |at: usize| match known(text, at, is_hot)? {
        Known::Cpuid(moved) if moved.may_be_entered(text, at) => None,
        known => Some((at, known)),
    };
    while from < text.len() {
        let chunk = text[from..].first_chunk();
        let end = text.len().min(from + CHUNK);
        let mut escapes = (from..end).filter(|at| text[*at] == ESCAPE);
        if chunk.is_none_or(holds)
            && let Some(found) = escapes.find_map(site)
        {
            return Some(found);
        }
        from = end;
    }
    None
}

/// Whether the bytes of either instruction are there, looked for in all places at once.
fn holds(chunk: &[u8; CHUNK + 1]) -> bool {
    let mut found = 0;
    for at in 0..CHUNK {
        let second = u8::from(chunk[at + 1] == CPUID[1]) | u8::from(chunk[at + 1] == SYSCALL[1]);
        found |= u8::from(chunk[at] == ESCAPE) & second;
    }
    found != 0
}

/// What is at a place where [`find`] has found a site in the same text; it is not looked for branches again.
pub fn known(text: &[u8], at: usize, is_hot: fn(u64) -> bool) -> Option<Known> {
    let (before, from) = text.split_at_checked(at)?;
    if from.starts_with(&CPUID) {
        return cpuid::moved(text, at).map(Known::Cpuid);
    }
    let after = from.strip_prefix(&SYSCALL)?;
    if let Some(number) = loaded_by(before) {
        return is_hot(number.into()).then_some(Known::Call(Form::Loaded(number)));
    }
    let mut loads = (1..=DISTANCE_MAX.min(at)).filter_map(|back| loaded_by(&before[..at - back]));
    let number = if before.ends_with(&LOAD_ZERO) { 0 } else { loads.next()? };
    (after.starts_with(&ERROR_TEST) && is_hot(number.into())).then_some(Known::Call(TESTED))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::vec::Vec;

    const LED: Known = Known::Cpuid(cpuid::Moved { before: 5, behind: 0 });

    /// Hot are the numbers below 10.
    fn all(text: &[u8]) -> Vec<(usize, Known)> {
        let next = |from| find(text, from, |number| number < 10);
        core::iter::successors(next(0), |(at, _)| next(at + 2)).collect()
    }

    fn behind_nops(parts: &[&[u8]]) -> Vec<Known> {
        let text = [&[0x90; 3], parts.concat().as_slice()].concat();
        all(&text).into_iter().map(|(_, known)| known).collect()
    }

    #[test]
    fn found_wherever_they_lie() {
        for shift in 0..200 {
            let mut text = std::vec![0x90; shift + 3];
            text.extend([0xb8, 1, 0, 0, 0, 0x0f, 0x05, 0x90, 0xb8, 7, 0, 0, 0x80, 0x0f, 0xa2]);
            let call = Known::Call(Form::Loaded(1));
            assert_eq!(all(&text), [(shift + 8, call), (shift + 16, LED)], "{shift}");
        }
    }

    #[test]
    fn a_place_that_is_named_has_to_have_its_site() {
        let text = [0x90, 0x90, 0x90, 0xb8, 1, 0, 0, 0, 0x0f, 0x05];
        let sites: Vec<_> = (0..20).filter(|at| known(&text, *at, |_| true).is_some()).collect();
        assert_eq!(sites, [8]);
    }

    #[test]
    fn a_call_without_its_load_is_known_by_the_test_behind_it() {
        let (hot, cold, between) = ([0xb8, 3, 0, 0, 0], [0xb8, 10, 0, 0, 0], [0x89, 0xf2]);
        assert_eq!(behind_nops(&[&LOAD_ZERO, &SYSCALL, &ERROR_TEST]), [Known::Call(TESTED)]);
        assert_eq!(behind_nops(&[&hot, &between, &SYSCALL, &ERROR_TEST]), [Known::Call(TESTED)]);
        assert_eq!(behind_nops(&[&hot, &between, &SYSCALL, &[0x90; 6]]), []);
        assert_eq!(behind_nops(&[&LOAD_ZERO, &SYSCALL, &ERROR_TEST[..5]]), []);
        assert_eq!(behind_nops(&[&cold, &between, &SYSCALL, &ERROR_TEST]), []);
        assert_eq!(behind_nops(&[&cold, &SYSCALL, &ERROR_TEST]), []);
        assert_eq!(behind_nops(&[&SYSCALL, &ERROR_TEST]), []);
    }

    #[test]
    fn what_only_looks_like_a_load_is_left() {
        for instruction in [CPUID, SYSCALL] {
            // mov dword ptr [rbp - 0x48], 1
            assert_eq!(behind_nops(&[&[0xc7, 0x45, 0xb8, 1, 0, 0, 0], &instruction]), []);
            // mov dword ptr [rsp - 0x48], 1
            assert_eq!(behind_nops(&[&[0xc7, 0x44, 0x24, 0xb8, 1, 0, 0, 0], &instruction]), []);
            // mov r8d, 1
            assert_eq!(behind_nops(&[&[0x41, 0xb8, 1, 0, 0, 0], &instruction]), []);
            assert_eq!(all(&[&[0xb8, 1, 0, 0, 0][..], &instruction].concat()), []);
        }
        // xor ecx, ecx between
        assert_eq!(behind_nops(&[&[0xb8, 1, 0, 0, 0, 0x31, 0xc9], &SYSCALL]), []);
        assert!(all(&[0x0f]).is_empty() && all(&[]).is_empty());
        // jbe +0x43; mov eax, 7; cpuid
        assert_eq!(all(&[0x90, 0x76, 0x43, 0xb8, 7, 0, 0, 0, 0x0f, 0xa2]), [(8, LED)]);
    }
}
