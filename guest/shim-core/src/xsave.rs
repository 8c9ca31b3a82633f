//! Vector registers in a signal's frame, as `xsave` lays them out (Intel SDM, volume 1, 13.4) and the kernel marks them (`asm/sigcontext.h`).
//!
//! Of a frame with other marks than its own a kernel restores the registers of SSE only, without a word. So one that was made at another node
//! may have to be [laid out anew](convert).

/// Where the marks are.
pub const MARKS_AT: usize = 464;
const FIRST_MAGIC: u32 = 0x4650_5853;
/// Behind the last register.
const LAST_MAGIC: u32 = 0x4650_5845;
/// Where the header has a bit for each set of registers that is not as at first; where the sets begin.
const USED_AT: usize = 512;
const SETS_AT: usize = 576;
/// Bits of sets.
const KEYS: u64 = 1 << 9;
const TILES: u64 = 1 << 18;

/// The first words of `struct _fpx_sw_bytes`: magic, bytes with the last magic, the sets of registers in two words, their bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Marks(pub [u32; 5]);

impl Marks {
    fn sets(self) -> u64 {
        u64::from(self.0[3]) << 32 | u64::from(self.0[2])
    }

    fn bytes(self) -> usize {
        self.0[4] as usize
    }

    /// How many bytes of such a frame are wanted by a kernel that marks its own so, in `room` bytes; `None`: it is to take it as it is. Who has tiles
    /// has longer frames, and stays on his node.
    #[must_use]
    pub fn bytes_for(self, own: Marks, room: usize) -> Option<usize> {
        let is_marked = |marks: Marks| marks.0[0] == FIRST_MAGIC && marks.bytes() >= SETS_AT;
        let fits = own.bytes() + size_of_val(&LAST_MAGIC) <= room;
        (self != own && is_marked(self) && is_marked(own) && fits && self.sets() & TILES == 0)
            .then(|| self.bytes().min(own.bytes()))
    }
}

/// Makes an area that begins with [so many](Marks::bytes_for) bytes of a frame one with the marks `own`. The sets that the process uses lie alike in
/// both: it has come to no processor of which that does not hold. Makers differ in where they have the rights by keys.
pub fn convert(area: &mut [u8], kept: usize, own: Marks, has_keys: bool) {
    let (sets, rest) = area.split_at_mut(own.bytes());
    sets[kept..].fill(0);
    rest[..size_of_val(&LAST_MAGIC)].copy_from_slice(&LAST_MAGIC.to_le_bytes());
    sets[MARKS_AT..][..size_of::<Marks>()]
        .copy_from_slice(own.0.map(u32::to_le_bytes).as_flattened());
    let usable = own.sets() & if has_keys { u64::MAX } else { !KEYS };
    sets[USED_AT..].iter_mut().zip(usable.to_le_bytes()).for_each(|(used, usable)| *used &= usable);
}

#[cfg(test)]
mod tests {
    use super::*;

    const AVX: Marks = Marks([FIRST_MAGIC, 836, 0x7, 0, 832]);
    const AVX512: Marks = Marks([FIRST_MAGIC, 2700, 0x2e7, 0, 2696]);

    #[test]
    fn registers_of_avx_are_kept_either_way() {
        for (from, to, used) in [(AVX, AVX512, [0xe7, 0]), (AVX512, AVX, [0x07, 0])] {
            let mut area = [0xff; 4096];
            convert(&mut area, from.bytes_for(to, 4096).unwrap(), to, false);
            assert_eq!(area[SETS_AT..832], [0xff; 256]);
            assert!(area[832..to.bytes()].iter().all(|byte| *byte == 0));
            assert_eq!(area[USED_AT..][..2], used);
            assert_eq!(&area[MARKS_AT..][..20], to.0.map(u32::to_le_bytes).as_flattened());
            assert_eq!(area[to.bytes()..][..4], LAST_MAGIC.to_le_bytes());
        }
    }

    #[test]
    fn only_frames_of_other_kernels_are_touched() {
        let (unmarked, tiled) = (Marks([0; 5]), Marks([FIRST_MAGIC, 11012, 0x6_02e7, 0, 11008]));
        let short = Marks([FIRST_MAGIC, 4, 0x7, 0, 0]);
        for (frame, own) in [
            (AVX, AVX),
            (unmarked, AVX),
            (AVX, unmarked),
            (tiled, AVX512),
            (short, AVX),
            (AVX, tiled),
        ] {
            assert_eq!(frame.bytes_for(own, 4096), None);
        }
    }
}
