//! What an ELF file says of its code (elf(5)). All of it is an allegation.

use crate::Unknown;
use gimli::{BaseAddresses, CieOrFde, EhFrame, UnwindSection};
use object::elf::{self, FileHeader64, ProgramHeader64, SectionHeader64};
use object::read::elf::{FileHeader, ProgramHeader, SectionHeader};
use object::{LittleEndian as Le, Pod};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// Most bytes of a table.
const TABLE_BYTES_MAX: u64 = 128 << 20;
/// Most bytes of all texts together.
const TEXT_BYTES_MAX: u64 = 4 << 30;

pub(crate) struct Elf<'a> {
    /// Its executable sections, or without any its executable segments.
    pub(crate) texts: Vec<Text<'a>>,
    /// Those that unwinders know, in order.
    functions: Vec<Range<u64>>,
}

/// Bytes of a file that may be executed.
pub(crate) struct Text<'a> {
    file: &'a File,
    pub(crate) addresses: Range<u64>,
    offset: u64,
}

impl Elf<'_> {
    pub(crate) fn read(file: &File) -> Result<Elf<'_>, Unknown> {
        let header: FileHeader64<Le> = table(file, 0, size_of::<FileHeader64<Le>>() as u64)?[0];
        if !header.is_supported() || header.e_machine(Le) != elf::EM_X86_64 {
            return Err(Unknown::Format);
        }
        let bytes = |count: u16, each: u16| u64::from(count) * u64::from(each);
        let (of_segments, of_sections) = (
            bytes(header.e_phnum(Le), header.e_phentsize(Le)),
            bytes(header.e_shnum(Le), header.e_shentsize(Le)),
        );
        let segments = table(file, header.e_phoff(Le), of_segments)?;
        // No loader needs them.
        let sections = table(file, header.e_shoff(Le), of_sections).unwrap_or_default();
        let names = header.shstrndx(Le, &[][..]).ok().and_then(|at| sections.get(at as usize));
        let functions = names.and_then(|names| functions(file, &sections, names));
        let texts = texts(file, &segments, &sections).ok_or(Unknown::Format)?;
        Ok(Elf { texts, functions: functions.unwrap_or_default() })
    }

    /// The last function of those that begin at an address or before it.
    pub(crate) fn function_before(&self, address: u64) -> Option<&Range<u64>> {
        self.functions[..self.functions.partition_point(|it| it.start <= address)].last()
    }
}

fn texts<'a>(
    file: &'a File,
    segments: &[ProgramHeader64<Le>],
    sections: &[SectionHeader64<Le>],
) -> Option<Vec<Text<'a>>> {
    let sections = sections.iter().filter(|it| {
        it.sh_type(Le) == elf::SHT_PROGBITS && it.sh_flags(Le).contains(elf::SHF_EXECINSTR)
    });
    let segments = segments
        .iter()
        .filter(|it| it.p_type(Le) == elf::PT_LOAD && it.p_flags(Le).contains(elf::PF_X));
    let mut parts: Vec<_> =
        sections.map(|it| (it.sh_addr(Le), it.sh_size(Le), it.sh_offset(Le))).collect();
    if parts.is_empty() {
        parts.extend(segments.map(|it| (it.p_vaddr(Le), it.p_filesz(Le), it.p_offset(Le))));
    }
    let all = parts.iter().try_fold(0_u64, |all, (_, bytes, _)| all.checked_add(*bytes))?;
    let text = |(start, bytes, offset): (u64, u64, u64)| {
        offset.checked_add(bytes)?;
        Some(Text { file, addresses: start..start.checked_add(bytes)?, offset })
    };
    (all <= TEXT_BYTES_MAX).then(|| parts.into_iter().map(text).collect())?
}

/// What `.eh_frame` describes (Linux Standard Base, 10.6). `names`: the section that has those of all.
fn functions(
    file: &File,
    sections: &[SectionHeader64<Le>],
    names: &SectionHeader64<Le>,
) -> Option<Vec<Range<u64>>> {
    let contents =
        |it: &SectionHeader64<Le>| table::<u8>(file, it.sh_offset(Le), it.sh_size(Le)).ok();
    let names = contents(names)?;
    let section = sections.iter().find(|it| {
        names.get(it.sh_name(Le) as usize..).is_some_and(|name| name.starts_with(b".eh_frame\0"))
    })?;
    let (bytes, bases) =
        (contents(section)?, BaseAddresses::default().set_eh_frame(section.sh_addr(Le)));
    let frames = EhFrame::new(&bytes, gimli::LittleEndian);
    let (mut entries, mut all) = (frames.entries(&bases), Vec::new());
    while let Ok(Some(entry)) = entries.next() {
        if let CieOrFde::Fde(partial) = entry
            && let Ok(function) = partial.parse(EhFrame::cie_from_offset)
        {
            all.push(function.initial_address()..function.end_address());
        }
    }
    all.sort_unstable_by_key(|function| function.start);
    Some(all)
}

impl Text<'_> {
    pub(crate) fn offset_of(&self, address: u64) -> u64 {
        self.offset + (address - self.addresses.start)
    }

    /// What it has from one of its addresses on, up to another one or its end.
    pub(crate) fn read(&self, wanted: Range<u64>) -> io::Result<Vec<u8>> {
        let length = wanted.end.min(self.addresses.end).saturating_sub(wanted.start);
        let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        self.file.read_exact_at(&mut bytes, self.offset_of(wanted.start))?;
        Ok(bytes)
    }
}

/// Reads so many bytes of a file as rows.
fn table<T: Pod>(file: &File, offset: u64, bytes: u64) -> Result<Vec<T>, Unknown> {
    let length = usize::try_from(bytes).ok().filter(|_| bytes <= TABLE_BYTES_MAX);
    let mut read = vec![0; length.ok_or(Unknown::Format)?];
    file.read_exact_at(&mut read, offset).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => Unknown::Format,
        _ => error.into(),
    })?;
    object::pod::slice_from_all_bytes(&read).map(<[T]>::to_vec).map_err(|()| Unknown::Format)
}
