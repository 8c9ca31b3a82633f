//! What a node's processors can do, as far as programs choose their code by it (`cpuid`, Intel SDM vol. 2A).
//!
//! A program may have asked at any time, so it goes on only where there is all that it was shown: all that its node has, or a [`Baseline`].

mod baseline;

pub use baseline::{BadBaseline, Baseline};

use alloc::{format, string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// The registers of an answer.
const EAX: usize = 0;
const EBX: usize = 1;
const ECX: usize = 2;
const EDX: usize = 3;
/// The first extended leaf, which names the last.
const EXTENDED: u32 = 0x8000_0000;
/// SSE, AVX, MPX, AVX-512 and APX: glibc's `STATE_SAVE_MASK`.
const SAVED: u32 = 0xee | 1 << 19;

/// Leaf, subleaf and register, and its bits that stand for instructions of programs, with their names.
type Word = (u32, u32, usize, &'static [(u32, &'static str)]);

/// A feature's place here is its bit in [`Processor::features`]: further ones come last.
#[rustfmt::skip]
const WORDS: [Word; 9] = [
    (1, 0, ECX, &[(0, "sse3"), (1, "pclmulqdq"), (9, "ssse3"), (12, "fma"), (13, "cx16"), (19, "sse4_1"),
        (20, "sse4_2"), (22, "movbe"), (23, "popcnt"), (25, "aes"), (27, "osxsave"), (28, "avx"), (29, "f16c"),
        (30, "rdrand")]),
    (7, 0, EBX, &[(0, "fsgsbase"), (3, "bmi1"), (4, "hle"), (5, "avx2"), (8, "bmi2"), (11, "rtm"), (16, "avx512f"),
        (17, "avx512dq"), (18, "rdseed"), (19, "adx"), (21, "avx512ifma"), (23, "clflushopt"), (24, "clwb"),
        (28, "avx512cd"), (29, "sha_ni"), (30, "avx512bw"), (31, "avx512vl")]),
    (7, 0, ECX, &[(1, "avx512vbmi"), (4, "ospke"), (5, "waitpkg"), (6, "avx512_vbmi2"), (8, "gfni"), (9, "vaes"),
        (10, "vpclmulqdq"), (11, "avx512_vnni"), (12, "avx512_bitalg"), (14, "avx512_vpopcntdq"), (22, "rdpid"),
        (27, "movdiri"), (28, "movdir64b")]),
    (7, 0, EDX, &[(8, "avx512_vp2intersect"), (14, "serialize"), (22, "amx_bf16"), (23, "avx512_fp16"),
        (24, "amx_tile"), (25, "amx_int8")]),
    (7, 1, EAX, &[(0, "sha512"), (1, "sm3"), (2, "sm4"), (4, "avx_vnni"), (5, "avx512_bf16"), (7, "cmpccxadd"),
        (21, "amx_fp16"), (23, "avx_ifma")]),
    (7, 1, EDX, &[(4, "avx_vnni_int8"), (5, "avx_ne_convert"), (10, "avx_vnni_int16"), (19, "avx10"), (21, "apx")]),
    (13, 1, EAX, &[(0, "xsaveopt"), (1, "xsavec"), (2, "xgetbv1")]),
    (EXTENDED + 1, 0, ECX, &[(0, "lahf_lm"), (5, "abm"), (6, "sse4a"), (8, "prefetchw"), (11, "xop"), (16, "fma4"),
        (21, "tbm")]),
    (EXTENDED + 1, 0, EDX, &[(27, "rdtscp")]),
];

/// Each feature's bit, and its name.
fn features() -> impl Iterator<Item = (u128, &'static str)> {
    WORDS
        .into_iter()
        .flat_map(|(.., bits)| bits)
        .enumerate()
        .map(|(at, (_, name))| (1 << at, *name))
}

fn names_of(some: u128) -> impl Iterator<Item = &'static str> {
    features().filter(move |(bit, _)| some & bit != 0).map(|(_, name)| name)
}

/// The kind of a node's processors, or what a process needs of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Processor {
    /// As `GenuineIntel`; zeros: any. Makers lay saved registers out in ways of their own, and those of a process that moves are saved.
    pub vendor: [u8; 12],
    /// A bit for each extension of the instruction set.
    pub features: u128,
    /// The sets of registers that a dynamic linker saves (`xsave`), in room that it has measured when its program started.
    pub saved: u32,
}

impl Processor {
    /// Asks one; `cpuid` answers for a leaf and a subleaf with eax, ebx, ecx and edx.
    pub fn of(cpuid: impl Fn(u32, u32) -> [u32; 4]) -> Processor {
        let first = cpuid(0, 0);
        let mut vendor = [0; 12];
        vendor.copy_from_slice([EBX, EDX, ECX].map(|at| first[at].to_le_bytes()).as_flattened());
        // Beyond its last leaf a processor may answer as for that one.
        let is_known = |leaf: u32| leaf <= cpuid(leaf & EXTENDED, 0)[EAX];
        let has = WORDS.into_iter().flat_map(|(leaf, subleaf, register, bits)| {
            let word = if is_known(leaf) { cpuid(leaf, subleaf)[register] } else { 0 };
            bits.iter().map(move |(bit, _)| word >> bit & 1)
        });
        let features = has.enumerate().map(|(at, has)| u128::from(has) << at).sum();
        let saved = if is_known(13) { cpuid(13, 0)[EAX] & SAVED } else { 0 };
        Processor { vendor, features, saved }
    }

    /// Says what this one lacks for programs that have run on the other; `None`: nothing.
    #[must_use]
    pub fn lacks(&self, other: &Processor) -> Option<String> {
        if self.vendor != other.vendor && other.vendor != [0; _] {
            return Some(format!("the registers of {}", other.vendor.escape_ascii()));
        }
        let lacking = other.features & !self.features;
        if lacking != 0 {
            return Some(names_of(lacking).collect::<Vec<_>>().join(", "));
        }
        (self.saved & !other.saved != 0).then(|| "as few registers as it has room for".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One of Intel's whose last leaf is `last`, and that answers `seventh` for leaf 7 and beyond.
    fn intel(last: u32, seventh: [u32; 4]) -> Processor {
        let word = |text: &[u8; 4]| u32::from_le_bytes(*text);
        Processor::of(|leaf, subleaf| match (leaf, subleaf) {
            (0, _) => [last, word(b"Genu"), word(b"ntel"), word(b"ineI")],
            (1, _) => [0, 0, 1 << 28, 0],
            (7, 0) => seventh,
            _ => [0; 4],
        })
    }

    #[test]
    fn programs_go_where_there_is_all_that_they_had() {
        let (older, newer) =
            (intel(13, [0, 1 << 5, 0, 0]), intel(13, [0, 1 << 5 | 1 << 16, 1 << 9, 0]));
        assert_eq!(older.lacks(&newer).as_deref(), Some("avx512f, vaes"));
        assert_eq!([newer.lacks(&older), newer.lacks(&newer)], [None, None]);
        let amd = Processor { vendor: *b"AuthenticAMD", ..newer };
        assert_eq!(amd.lacks(&older).as_deref(), Some("the registers of GenuineIntel"));
    }

    #[test]
    fn programs_do_not_go_where_more_registers_are_saved() {
        let with = |sets| {
            Processor::of(|leaf, subleaf| match (leaf, subleaf) {
                (0, _) => [13, 0, 0, 0],
                (13, 0) => [sets, 0, 0, 0],
                _ => [0; 4],
            })
        };
        let (avx, with_keys, avx512) = (with(0x7), with(0x207), with(0xe7));
        assert_eq!((with_keys.lacks(&avx), avx512.lacks(&avx).is_some()), (None, true));
    }

    #[test]
    fn only_instructions_of_programs_count() {
        let (plain, mitigated) = (intel(13, [0; 4]), intel(13, [0, 1 << 7, 0, 1 << 26]));
        assert_eq!(plain, mitigated);
        assert_eq!(intel(6, [u32::MAX; 4]), plain, "it has no such leaf");
    }

    #[test]
    fn each_feature_has_a_bit() {
        let all = Processor::of(|_, _| [u32::MAX; 4]);
        let count: usize = WORDS.iter().map(|(.., bits)| bits.len()).sum();
        assert_eq!(all.features.count_ones() as usize, count);
    }
}
