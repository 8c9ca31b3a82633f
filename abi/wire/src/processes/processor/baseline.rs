//! A part of what processors can do, which is all that programs are shown: so they go on at any node that has this much.

use super::{EAX, EBX, ECX, EDX, EXTENDED, Processor, WORDS, features, names_of};
use alloc::string::String;
use core::{fmt, str::FromStr};

/// The levels of the System V ABI for x86-64 (3.1.1), and what each has beyond the one before.
const LEVELS: [(&str, &[&str]); 4] = [
    ("x86-64", &[]),
    ("x86-64-v2", &["cx16", "lahf_lm", "popcnt", "sse3", "sse4_1", "sse4_2", "ssse3"]),
    ("x86-64-v3", &["abm", "avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "movbe", "osxsave"]),
    ("x86-64-v4", &["avx512bw", "avx512cd", "avx512dq", "avx512f", "avx512vl"]),
];

/// How the features begin that no baseline has. What `xsavec` has saved only a processor with as many registers restores; the others have
/// registers or versions of their own.
const NEVER: [&str; 5] = ["xsavec", "ospke", "amx", "apx", "avx10"];

/// Leaf, subleaf and register of answers that name instructions, and those of their bits that are always shown: what all processors have, and
/// hints. Bits that nobody knows yet are hidden.
#[rustfmt::skip]
const SHOWN: [(u32, u32, usize, u32); 14] = [
    // pcid, x2apic, hypervisor
    (1, 0, ECX, 1 << 17 | 1 << 21 | 1 << 31),
    // erms
    (7, 0, EBX, 1 << 9),
    (7, 0, ECX, 0),
    // fsrm, hybrid
    (7, 0, EDX, 1 << 4 | 1 << 15),
    // fzrm, fsrs, fsrc
    (7, 1, EAX, 0b111 << 10),
    (7, 1, EBX, 0), (7, 1, ECX, 0), (7, 1, EDX, 0), (13, 1, EAX, 0), (0x14, 0, EBX, 0), (0x19, 0, EBX, 0),
    // cmp_legacy, topoext
    (EXTENDED + 1, 0, ECX, 1 << 1 | 1 << 22),
    // All but mmxext, rdtscp and 3dnow.
    (EXTENDED + 1, 0, EDX, !(1 << 22 | 1 << 27 | 0b11 << 30)),
    (EXTENDED + 8, 0, EBX, 0),
];

/// Of leaf 1's ecx.
const XSAVE: u32 = 1 << 26;
const OSXSAVE: u32 = 1 << 27;
/// Bytes that `xsave` writes of all registers but those of AMX, on any processor. A dynamic linker measures that once.
const SAVED_BYTES: u32 = 2752;
/// Names in `/proc/cpuinfo` that are others here.
const ALIASES: [(&str, &str); 4] =
    [("pni", "sse3"), ("3dnowprefetch", "prefetchw"), ("xsave", "osxsave"), ("pku", "ospke")];

/// Features, written as a level and further ones: `x86-64-v3,aes,pclmulqdq`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Baseline(u128);

/// Why a text is no [`Baseline`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BadBaseline {
    #[error(
        "{0:?} is neither a level (x86-64, x86-64-v2, x86-64-v3, x86-64-v4) nor a feature; `dunix nodes --baseline` shows what all nodes have"
    )]
    Unknown(String),
    #[error("{0} cannot be part of a baseline")]
    Never(String),
}

/// The bits of the features with such names.
fn bits(is_meant: impl Fn(&str) -> bool) -> u128 {
    features().filter(|(_, name)| is_meant(name)).map(|(bit, _)| bit).sum()
}

fn never() -> u128 {
    bits(|name| NEVER.iter().any(|start| name.starts_with(start)))
}

/// Each level's name, and all that it has.
fn levels() -> impl Iterator<Item = (&'static str, u128)> {
    LEVELS.into_iter().scan(0, |all, (level, more)| {
        *all |= bits(|name| more.contains(&name));
        Some((level, *all))
    })
}

impl Baseline {
    /// The greatest one that a processor has.
    #[must_use]
    pub fn of(processor: &Processor) -> Baseline {
        Baseline(processor.features & !never())
    }

    /// What both have.
    #[must_use]
    pub fn common(self, other: Baseline) -> Baseline {
        Baseline(self.0 & other.0)
    }

    /// What a process needs that was shown no more than this by such a processor.
    #[must_use]
    pub fn needs(self, shown_by: &Processor) -> Processor {
        // Makers agree on where the registers of AVX are saved, and not on those of AVX-512.
        let has_avx512 = self.0 & bits(|name| name.starts_with("avx512")) != 0;
        let vendor = if has_avx512 { shown_by.vendor } else { [0; _] };
        Processor { vendor, features: self.0, saved: u32::MAX }
    }

    /// What programs are shown of a processor's answer to a leaf and a subleaf, which is 0 where the leaf has none.
    #[must_use]
    pub fn answer(self, question: (u32, u32), mut answer: [u32; 4]) -> [u32; 4] {
        for (leaf, subleaf, register, always) in SHOWN {
            if (leaf, subleaf) == question {
                answer[register] &= always | self.word((leaf, subleaf, register));
            }
        }
        match question {
            (1, 0) if answer[ECX] & OSXSAVE != 0 => answer[ECX] |= XSAVE,
            (13, 0) => {
                [EBX, ECX].into_iter().for_each(|at| answer[at] = answer[at].max(SAVED_BYTES))
            }
            _ => {}
        }
        answer
    }

    /// Its features in one register of an answer.
    fn word(self, place: (u32, u32, usize)) -> u32 {
        let all = WORDS.into_iter().flat_map(|(leaf, subleaf, register, bits)| {
            bits.iter().map(move |(bit, _)| ((leaf, subleaf, register), 1 << bit))
        });
        let own =
            all.zip(features()).filter(|((at, _), (bit, _))| *at == place && self.0 & bit != 0);
        own.map(|((_, bit), _)| bit).sum()
    }

    /// Whether a flag of `/proc/cpuinfo` names instructions that programs are not shown.
    #[must_use]
    pub fn hides(self, flag: &str) -> bool {
        let flag = ALIASES.iter().find(|(alias, _)| *alias == flag).map_or(flag, |(_, name)| name);
        match bits(|name| name == flag) {
            0 => flag.starts_with("avx") || flag.starts_with("amx"),
            bit => self.0 & bit == 0,
        }
    }
}

impl FromStr for Baseline {
    type Err = BadBaseline;

    fn from_str(text: &str) -> Result<Baseline, BadBaseline> {
        let of_word = |word: &str| {
            let level = levels().find(|(level, _)| *level == word).map(|(_, all)| all);
            match level.or_else(|| Some(bits(|name| name == word)).filter(|bit| *bit != 0)) {
                None => Err(BadBaseline::Unknown(word.into())),
                Some(some) if some & never() != 0 => Err(BadBaseline::Never(word.into())),
                Some(some) => Ok(some),
            }
        };
        text.split(',').try_fold(Baseline(0), |all, word| Ok(Baseline(all.0 | of_word(word)?)))
    }
}

impl fmt::Display for Baseline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (level, all) =
            levels().filter(|(_, all)| all & !self.0 == 0).last().ok_or(fmt::Error)?;
        f.write_str(level)?;
        names_of(self.0 & !all).try_for_each(|name| write!(f, ",{name}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    fn baseline(text: &str) -> Baseline {
        text.parse().unwrap()
    }

    /// One that can do everything, as programs are shown it.
    fn shown(baseline: Baseline) -> Processor {
        Processor::of(|leaf, subleaf| baseline.answer((leaf, subleaf), [u32::MAX; 4]))
    }

    #[test]
    fn it_is_written_as_its_level_and_the_rest() {
        assert_eq!(baseline("aes,x86-64-v3,avx2").to_string(), "x86-64-v3,aes");
        assert_eq!(
            baseline("x86-64-v4").common(baseline("x86-64-v2,avx,aes")).to_string(),
            "x86-64-v2,avx"
        );
        assert_eq!("x86-64-v5".parse::<Baseline>(), Err(BadBaseline::Unknown("x86-64-v5".into())));
        assert_eq!(
            "x86-64-v3,xsavec".parse::<Baseline>(),
            Err(BadBaseline::Never("xsavec".into()))
        );
        let greatest = Baseline::of(&Processor::of(|_, _| [u32::MAX; 4]));
        assert_eq!(baseline(&greatest.to_string()), greatest);
        let counts = levels().map(|(_, all)| all.count_ones() as usize);
        assert!(counts.eq([0, 7, 16, 21]), "each name of a level is a feature's");
    }

    #[test]
    fn programs_are_shown_it_and_no_more() {
        let greatest = Baseline::of(&Processor::of(|_, _| [u32::MAX; 4]));
        for baseline in [baseline("x86-64"), baseline("x86-64-v3,sha_ni,rdtscp"), greatest] {
            assert_eq!(shown(baseline).features, baseline.0);
        }
        let xsave = |text| baseline(text).answer((1, 0), [u32::MAX; 4])[ECX] & XSAVE != 0;
        assert_eq!([xsave("x86-64-v2"), xsave("x86-64-v3")], [false, true]);
        assert_eq!(baseline("x86-64-v3").answer((13, 0), [7, 832, 832, 0]), [7, 2752, 2752, 0]);
        let hidden = ["pni", "xsave", "avx2", "avx512_new", "aes", "fpu"];
        assert_eq!(
            hidden.map(|flag| baseline("x86-64-v3").hides(flag)),
            [false, false, false, true, true, false]
        );
    }

    #[test]
    fn who_was_shown_it_goes_to_any_maker_unless_it_has_avx512() {
        let intel = Processor { vendor: *b"GenuineIntel", ..Processor::of(|_, _| [u32::MAX; 4]) };
        let amd = Processor { vendor: *b"AuthenticAMD", ..intel };
        let older = Processor { features: baseline("x86-64-v3").0, saved: 0b110, ..amd };
        let needs = |text| baseline(text).needs(&intel);
        assert_eq!(
            [amd.lacks(&needs("x86-64-v3")), older.lacks(&needs("x86-64-v3"))],
            [None, None]
        );
        assert_eq!(older.lacks(&needs("x86-64-v3,aes")).as_deref(), Some("aes"));
        assert!(
            amd.lacks(&needs("x86-64-v4")).is_some() && intel.lacks(&needs("x86-64-v4")).is_none()
        );
    }
}
