//! The image of the fabric's vDSO: an ELF shared object of half a page that C libraries and Go parse.
//!
//! Each function is a stub that leads where a table says: to the host's own vDSO, or the shim's
//! system call if the host has none. `PT_DYNAMIC` lies in the read-only segment (glibc 2.36
//! ignores the image otherwise), and symbols carry the version `LINUX_2.6`.

/// Bytes of the image.
pub const IMAGE_BYTES: usize = 2048;
/// Functions of the image, in the order of [`Image::build`]'s table.
pub const FUNCTIONS: [&str; 5] = [
    "__vdso_clock_gettime",
    "__vdso_gettimeofday",
    "__vdso_time",
    "__vdso_getcpu",
    "__vdso_clock_getres",
];

const SONAME: &str = "linux-vdso.so.1";
const VERSION: &str = "LINUX_2.6";
/// ELF hash of [`VERSION`].
const VERSION_HASH: u32 = elf_hash(VERSION.as_bytes());
const SONAME_HASH: u32 = elf_hash(SONAME.as_bytes());
const STUB_BYTES: usize = 16;

const AT_PROGRAM_HEADERS: usize = 64;
const AT_DYNAMIC: usize = 0x100;
const AT_HASH: usize = 0x1c0;
const AT_SYMBOLS: usize = 0x220;
const AT_STRINGS: usize = 0x300;
const AT_VERSYM: usize = 0x400;
const AT_VERDEF: usize = 0x420;
const AT_TEXT: usize = 0x500;

/// The System V hash of a symbol's name.
#[must_use]
pub const fn elf_hash(name: &[u8]) -> u32 {
    let mut hash: u32 = 0;
    let mut at = 0;
    while at < name.len() {
        hash = (hash << 4).wrapping_add(name[at] as u32);
        let top = hash & 0xf000_0000;
        hash ^= top >> 24;
        hash &= !top;
        at += 1;
    }
    hash
}

/// An image being built.
pub struct Image {
    page: [u8; IMAGE_BYTES],
    strings: u32,
}

impl Image {
    /// Builds the image; function `i` goes on behind its end, with the address of word `i` of `table` in `rax`.
    #[must_use]
    pub const fn build(table: u64) -> [u8; IMAGE_BYTES] {
        let mut image = Image { page: [0; IMAGE_BYTES], strings: 1 };
        image.header();
        let soname = image.string(SONAME);
        let version = image.string(VERSION);
        image.symbols(table);
        image.version(1, SONAME_HASH, soname);
        image.version(2, VERSION_HASH, version);
        image.dynamic(soname);
        image.page
    }

    const fn put(&mut self, at: usize, bytes: &[u8]) {
        self.page.split_at_mut(at).1.split_at_mut(bytes.len()).0.copy_from_slice(bytes);
    }

    const fn put16(&mut self, at: usize, value: u16) {
        self.put(at, &value.to_le_bytes());
    }

    const fn put32(&mut self, at: usize, value: u32) {
        self.put(at, &value.to_le_bytes());
    }

    const fn put64(&mut self, mut at: usize, mut values: &[u64]) {
        while let [value, rest @ ..] = values {
            self.put(at, &value.to_le_bytes());
            (at, values) = (at + 8, rest);
        }
    }

    #[expect(clippy::cast_possible_truncation, reason = "the names are short")]
    const fn string(&mut self, text: &str) -> u32 {
        let offset = self.strings;
        self.put(AT_STRINGS + offset as usize, text.as_bytes());
        self.strings += text.len() as u32 + 1;
        offset
    }

    const fn header(&mut self) {
        self.put(0, b"\x7fELF\x02\x01\x01");
        self.put16(16, 3);
        self.put16(18, 62);
        self.put32(20, 1);
        self.put64(24, &[AT_TEXT as u64, AT_PROGRAM_HEADERS as u64]);
        self.put16(52, 64);
        self.put16(54, 56);
        self.put16(56, 2);
        self.put16(58, 64);
        self.program_header(0, 1, 5, 0, IMAGE_BYTES as u64, 4096);
        self.program_header(1, 2, 4, AT_DYNAMIC as u64, (AT_HASH - AT_DYNAMIC) as u64, 8);
    }

    const fn program_header(
        &mut self,
        index: usize,
        kind: u32,
        flags: u32,
        at: u64,
        bytes: u64,
        align: u64,
    ) {
        let header = AT_PROGRAM_HEADERS + 56 * index;
        self.put32(header, kind);
        self.put32(header + 4, flags);
        self.put64(header + 8, &[at, at, at, bytes, bytes, align]);
    }

    /// Writes symbols 1.. and their stubs, and one bucket that chains them; symbol 0 is the null symbol.
    const fn symbols(&mut self, table: u64) {
        let mut number: u32 = 1;
        while number as usize <= FUNCTIONS.len() {
            let index = number as usize - 1;
            let text = AT_TEXT + STUB_BYTES * index;
            let symbol = AT_SYMBOLS + 24 * (index + 1);
            let name = self.string(FUNCTIONS[index]);
            self.put32(symbol, name);
            self.page[symbol + 4] = 0x12;
            self.put16(symbol + 6, 1);
            self.put64(symbol + 8, &[text as u64, STUB_BYTES as u64]);
            self.put16(AT_VERSYM + 2 * (index + 1), 2);
            // mov rax, imm64; jmp rel32
            self.put16(text, 0xb848);
            self.put64(text + 2, &[table + 8 * index as u64]);
            self.page[text + 10] = 0xe9;
            self.put(text + 11, (IMAGE_BYTES - (text + 15)).to_le_bytes().split_at(4).0);
            // The bucket, or the link of the symbol before.
            self.put32(if index == 0 { AT_HASH + 8 } else { AT_HASH + 12 + 4 * index }, number);
            number += 1;
        }
        self.put32(AT_HASH, 1);
        self.put32(AT_HASH + 4, number);
    }

    /// Defines version 1, the file's own, or 2, the last.
    const fn version(&mut self, number: u16, hash: u32, name: u32) {
        let at = AT_VERDEF + 28 * (number as usize - 1);
        self.put16(at, 1);
        self.put16(at + 2, (number == 1) as u16);
        self.put16(at + 4, number);
        self.put16(at + 6, 1);
        self.put32(at + 8, hash);
        self.put32(at + 12, 20);
        self.put32(at + 16, if number == 1 { 28 } else { 0 });
        self.put32(at + 20, name);
    }

    const fn dynamic(&mut self, soname: u32) {
        let entries = [
            [14, soname as u64],
            [4, AT_HASH as u64],
            [5, AT_STRINGS as u64],
            [6, AT_SYMBOLS as u64],
            [10, self.strings as u64],
            [11, 24],
            [0x6fff_fff0, AT_VERSYM as u64],
            [0x6fff_fffc, AT_VERDEF as u64],
            [0x6fff_fffd, 2],
            [0, 0],
        ];
        self.put64(AT_DYNAMIC, entries.as_flattened());
    }
}

/// Finds a function in the host's vDSO image, by name; returns its offset from the image's start.
///
/// Reads the section-less form that every kernel maps: `PT_DYNAMIC`, `DT_SYMTAB`, `DT_STRTAB`; the
/// symbols end where the strings begin.
#[must_use]
pub fn find(image: &[u8], name: &str) -> Option<u64> {
    let word = |at: usize| image.get(at..)?.first_chunk().map(|word| u64::from_le_bytes(*word));
    let header = crate::elf::header(image).ok()?;
    let mut dynamic = None;
    for index in 0..header.segments {
        let at = usize::try_from(header.segments_offset).ok()?;
        let at = at.checked_add(index * crate::elf::PROGRAM_HEADER_BYTES)?;
        let segment = crate::elf::segment(image.get(at..)?)?;
        if segment.kind == 2 {
            dynamic = usize::try_from(segment.offset).ok();
        }
    }
    let (mut symbols, mut strings) = (None, None);
    for entry in 0..64 {
        let at = dynamic?.checked_add(16 * entry)?;
        match word(at)? {
            0 => break,
            5 => strings = usize::try_from(word(at + 8)?).ok(),
            6 => symbols = usize::try_from(word(at + 8)?).ok(),
            _ => {}
        }
    }
    let (symbols, strings) = (symbols?, strings?);
    for symbol in (symbols..strings.max(symbols)).step_by(24).take(64) {
        let at = strings.checked_add(usize::try_from(word(symbol)? & 0xffff_ffff).ok()?)?;
        let text = image.get(at..)?.strip_prefix(name.as_bytes());
        if text.is_some_and(|rest| rest.starts_with(&[0])) {
            return word(symbol + 8);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_image_answers_its_own_functions() {
        let page = Image::build(0x1110);
        for (index, name) in FUNCTIONS.into_iter().enumerate() {
            let at = usize::try_from(find(&page, name).expect(name)).expect("small");
            assert_eq!(at, AT_TEXT + STUB_BYTES * index);
            assert_eq!(&page[at..at + 2], &[0x48, 0xb8]);
            assert_eq!(page[at + 2], 0x10 + 8 * u8::try_from(index).expect("small"));
        }
        assert_eq!(find(&page, "__vdso_nothing"), None);
    }

    #[test]
    fn tables_beyond_all_addresses_are_not_looked_for() {
        let page = Image::build(0);
        // Where program headers, the dynamic segment, strings and symbols begin.
        for at in [32, AT_PROGRAM_HEADERS + 64, AT_DYNAMIC + 40, AT_DYNAMIC + 56] {
            let mut page = page;
            page[at..at + 8].fill(0xff);
            assert_eq!(find(&page, "__vdso_nothing"), None, "{at:#x}");
        }
    }

    #[test]
    fn tables_do_not_overlap() {
        let page = Image::build(0);
        const {
            assert!(AT_DYNAMIC + 16 * 10 <= AT_HASH);
            assert!(AT_HASH + 12 + 4 * 6 <= AT_SYMBOLS);
            assert!(AT_SYMBOLS + 24 * 6 <= AT_STRINGS);
        }
        assert!(page[AT_VERSYM - 16..AT_VERSYM].iter().all(|&b| b == 0), "strings end early");
        assert_eq!(VERSION_HASH, 0x03ae_75f6);
    }
}
