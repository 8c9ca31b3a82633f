//! Mapping programs and their interpreters, as the kernel would (`fs/binfmt_elf.c`).

use crate::baseline::{self, Text};
use crate::host;
use crate::rewrite;
use dunix_guest_abi::doorbell::PATH_BYTES;
use dunix_guest_abi::layout;
use dunix_shim_core::elf::{self, Header, PAGE, Segment, Span};
use dunix_shim_core::{Errno, nr};

/// Where position-independent programs go, before randomisation (two thirds of the user half).
const RELOCATABLE_BASE: u64 = 0x5555_5555_4000;
/// Pages of randomness for the base, as x86-64's default `mmap_rnd_bits`.
const BASE_RANDOM_PAGES: u64 = 1 << 28;
/// Pages of randomness between program and heap.
const HEAP_RANDOM_PAGES: u64 = 1 << 13;
const ADDR_NO_RANDOMIZE: u64 = 0x0004_0000;

/// A loaded program.
pub(crate) struct Program {
    /// First instruction to run: the interpreter's, if there is one.
    pub(crate) start: u64,
    /// The program's own entry (`AT_ENTRY`).
    pub(crate) entry: u64,
    /// Address of the program headers (`AT_PHDR`).
    pub(crate) headers: u64,
    /// How many there are.
    pub(crate) headers_count: usize,
    /// Load bias of the interpreter (`AT_BASE`), or 0.
    pub(crate) interpreter_base: u64,
    /// Start and end of the code.
    pub(crate) code: (u64, u64),
    /// Start and end of the data.
    pub(crate) data: (u64, u64),
    /// Start of the heap.
    pub(crate) heap: u64,
    pub(crate) wants_executable_stack: bool,
}

/// Room for the first bytes of a file: as a rule they hold all of an ELF file's headers, and its interpreter's name.
pub(crate) type Start = [u8; 1024];

/// An ELF file's checked headers.
pub(crate) struct Headers<'a> {
    fd: i32,
    header: Header,
    span: Span,
    /// The program headers.
    table: &'a [u8],
    start: &'a [u8],
}

impl Headers<'_> {
    /// Does something with the headers of an open file that begins so.
    ///
    /// # Errors
    /// What `what` reports; `ENOEXEC` as in [`elf`].
    pub(crate) fn with<T>(
        fd: i32,
        start: &[u8],
        what: impl Fn(&Headers<'_>) -> Result<T, Errno>,
    ) -> Result<T, Errno> {
        let header = elf::header(start)?;
        let bytes = header.segments * elf::PROGRAM_HEADER_BYTES;
        with_part(fd, start, header.segments_offset, bytes, &|table| {
            let span = elf::span(segments(table), header.is_relocatable)?;
            what(&Headers { fd, header, span, table, start })
        })
    }

    fn segments(&self) -> impl Iterator<Item = Segment> {
        segments(self.table)
    }

    /// Does something with the path of the program's interpreter, which ends with its zero; `None` if it names none.
    ///
    /// # Errors
    /// What `what` reports; `ENOEXEC` for a name without end.
    pub(crate) fn with_interpreter<T>(
        &self,
        what: impl Fn(&[u8]) -> Result<T, Errno>,
    ) -> Result<Option<T>, Errno> {
        let Some(segment) = self.segments().find(|s| s.kind == elf::PT_INTERP) else {
            return Ok(None);
        };
        let bytes = usize::try_from(segment.bytes_file).map_err(|_| Errno::ENOEXEC)?;
        with_part(self.fd, self.start, segment.offset, bytes, &|path| match path {
            [_, .., 0] => what(path).map(Some),
            _ => Err(Errno::ENOEXEC),
        })
    }
}

fn segments(table: &[u8]) -> impl Iterator<Item = Segment> {
    let (headers, _) = table.as_chunks::<{ elf::PROGRAM_HEADER_BYTES }>();
    headers.iter().filter_map(|header| elf::segment(header))
}

/// Reads the first bytes of a file.
///
/// # Errors
/// What pread(2) reports.
pub(crate) fn read_start(fd: i32, room: &mut Start) -> Result<&[u8], Errno> {
    let bytes = host::pread(fd, room, 0)?;
    Ok(&room[..bytes])
}

/// What is done with a part of a file.
type Use<'a, T> = &'a dyn Fn(&[u8]) -> Result<T, Errno>;

/// Does something with a part of a file that begins so, no longer than a path may be; `ENOEXEC` if it has fewer bytes there.
fn with_part<T>(
    fd: i32,
    start: &[u8],
    at: u64,
    bytes: usize,
    what: Use<'_, T>,
) -> Result<T, Errno> {
    match usize::try_from(at).ok().and_then(|at| start.get(at..)?.get(..bytes)) {
        Some(part) => what(part),
        None => with_read(fd, at, bytes, what),
    }
}

#[inline(never)] // Its buffer would be on the stack of every start.
fn with_read<T>(fd: i32, at: u64, bytes: usize, what: Use<'_, T>) -> Result<T, Errno> {
    let mut buffer = [0u8; PATH_BYTES];
    let part = buffer.get_mut(..bytes).ok_or(Errno::ENOEXEC)?;
    if host::pread(fd, part, at)? != bytes {
        return Err(Errno::ENOEXEC);
    }
    what(part)
}

const _: () = assert!(elf::SEGMENTS_MAX * elf::PROGRAM_HEADER_BYTES <= PATH_BYTES);

/// Loads a program and its interpreter.
///
/// # Errors
/// What is wrong with the files; nothing can be undone then.
pub(crate) fn program(fd: i32) -> Result<Program, Errno> {
    let mut room: Start = [0; _];
    let (mut program, interpreter) = Headers::with(fd, read_start(fd, &mut room)?, |headers| {
        let random = Random::new();
        let bias = map(headers, Some(&random), 0)?;
        hide_cpuid(headers, bias);
        let open = |path: &[u8]| host::openat(host::AT_FDCWD, path, host::O_CLOEXEC);
        Ok((describe(headers, bias, &random), headers.with_interpreter(open)?))
    })?;
    if let Some(fd) = interpreter {
        let loaded = read_start(fd, &mut room).and_then(|start| Headers::with(fd, start, linker));
        (program.interpreter_base, program.start) = loaded.map_err(|error| match error {
            Errno::ENOEXEC => Errno::ELIBBAD,
            error => error,
        })?;
        host::close(fd);
    }
    Ok(program)
}

/// Loads an interpreter; returns its bias and its entry.
#[inline(never)] // It would lie in the text that every child runs.
fn linker(headers: &Headers<'_>) -> Result<(u64, u64), Errno> {
    // Its text is changed before it runs.
    let is_changed = rewrite::is_on();
    let bias = map(headers, None, if is_changed { host::PROT_WRITE } else { 0 })?;
    for text in headers.segments().filter(|segment| is_changed && is_text(segment)) {
        let start = bias.wrapping_add(text.address);
        // SAFETY: mapped just now, writable, and only the shim runs.
        unsafe { rewrite::linker(start, text.bytes_file) };
        let page = start & !(PAGE - 1);
        // SAFETY: as the file says from now on.
        unsafe { host::mprotect(page, start + text.bytes_file - page, protection(text.flags)) }?;
    }
    hide_cpuid(headers, bias);
    Ok((bias, bias.wrapping_add(headers.header.entry)))
}

/// Keeps what has been loaded within the node's baseline, if there is one.
fn hide_cpuid(headers: &Headers<'_>, bias: u64) {
    let is_code = |it: &Segment| it.kind == elf::PT_LOAD && it.flags & elf::PF_X != 0;
    for code in headers.segments().take_while(|_| baseline::is_within()).filter(is_code) {
        let before = code.address % PAGE;
        baseline::hide(Text {
            fd: headers.fd,
            offset: code.offset - before,
            start: bias.wrapping_add(code.address - before),
            bytes: before + code.bytes_file,
            protection: protection(code.flags),
        });
    }
}

/// Whether a segment is text that nobody writes to.
fn is_text(segment: &Segment) -> bool {
    segment.kind == elf::PT_LOAD
        && segment.flags & (elf::PF_R | elf::PF_W | elf::PF_X) == elf::PF_R | elf::PF_X
}

/// Maps all loaded segments and returns their bias; `random` chooses the base of a relocatable program, the kernel that of an
/// interpreter. Text gets `more` protection for now.
fn map(headers: &Headers<'_>, random: Option<&Random>, more: u64) -> Result<u64, Errno> {
    let span = &headers.span;
    // A new image has nothing where programs go, but the reserved range.
    let base = match random {
        _ if !headers.header.is_relocatable => span.start,
        Some(random) => {
            (RELOCATABLE_BASE + random.pages(0, BASE_RANDOM_PAGES) * PAGE) & !(span.align - 1)
        }
        None => free_range(span.end - span.start)?,
    };
    let bias = base.wrapping_sub(span.start);
    let end = base.checked_add(span.end - span.start).ok_or(Errno::ENOMEM)?;
    if headers.header.is_relocatable && base < layout::END && end > layout::BASE {
        return Err(Errno::ENOMEM);
    }
    for load in headers.segments().filter(|s| s.kind == elf::PT_LOAD && s.bytes_memory > 0) {
        let prot = protection(load.flags) | if is_text(&load) { more } else { 0 };
        map_segment(headers.fd, &load, bias, prot)?;
    }
    Ok(bias)
}

/// Where the kernel would map so many bytes. Mapping segments over a reservation would cost a split for each.
fn free_range(bytes: u64) -> Result<u64, Errno> {
    let flags = host::MAP_PRIVATE | host::MAP_ANONYMOUS | host::MAP_NORESERVE;
    // SAFETY: replaces nothing, and nobody else maps anything meanwhile.
    unsafe {
        let start = host::mmap(0, bytes, 0, flags, -1, 0)?;
        host::munmap(start, bytes);
        Ok(start)
    }
}

fn protection(flags: u32) -> u64 {
    let mut prot = 0;
    for (flag, bit) in
        [(elf::PF_R, host::PROT_READ), (elf::PF_W, host::PROT_WRITE), (elf::PF_X, host::PROT_EXEC)]
    {
        if flags & flag != 0 {
            prot |= bit;
        }
    }
    prot
}

fn map_segment(fd: i32, load: &Segment, bias: u64, prot: u64) -> Result<(), Errno> {
    let start = bias.wrapping_add(load.address);
    let page = start & !(PAGE - 1);
    let file_end = start + load.bytes_file;
    let memory_end = (start + load.bytes_memory + PAGE - 1) & !(PAGE - 1);
    let mut anonymous = page;
    if load.bytes_file > 0 {
        let offset = load.offset - (start - page);
        let flags = host::MAP_PRIVATE | host::MAP_FIXED;
        // SAFETY: inside the image's own range.
        unsafe { host::mmap(page, file_end - page, prot, flags, fd, offset) }?;
        anonymous = (file_end + PAGE - 1) & !(PAGE - 1);
        if load.bytes_memory > load.bytes_file && load.flags & elf::PF_W != 0 {
            // SAFETY: the rest of the last page, just mapped writable.
            unsafe { (file_end as *mut u8).write_bytes(0, host::to_usize(anonymous - file_end)) };
        }
    }
    if memory_end > anonymous {
        let flags = host::MAP_PRIVATE | host::MAP_ANONYMOUS | host::MAP_FIXED;
        // SAFETY: inside the image's own range.
        unsafe { host::mmap(anonymous, memory_end - anonymous, prot, flags, -1, 0) }?;
    }
    Ok(())
}

fn describe(headers: &Headers<'_>, bias: u64, random: &Random) -> Program {
    let header = &headers.header;
    let at = |address: u64| bias.wrapping_add(address);
    let mut program = Program {
        start: at(header.entry),
        entry: at(header.entry),
        headers: 0,
        headers_count: header.segments,
        interpreter_base: 0,
        code: (u64::MAX, 0),
        data: (0, 0),
        heap: at(headers.span.end) + random.pages(1, HEAP_RANDOM_PAGES) * PAGE,
        wants_executable_stack: false,
    };
    for segment in headers.segments() {
        match segment.kind {
            elf::PT_PHDR => program.headers = at(segment.address),
            elf::PT_GNU_STACK => program.wants_executable_stack = segment.flags & elf::PF_X != 0,
            elf::PT_LOAD => describe_load(&mut program, header, &segment, bias),
            _ => {}
        }
    }
    program
}

fn describe_load(program: &mut Program, header: &Header, load: &Segment, bias: u64) {
    let start = bias.wrapping_add(load.address);
    let end = start + load.bytes_file;
    let holds_headers =
        (load.offset..load.offset + load.bytes_file).contains(&header.segments_offset);
    if program.headers == 0 && holds_headers {
        program.headers = start + (header.segments_offset - load.offset);
    }
    program.code.0 = program.code.0.min(start);
    if load.flags & elf::PF_X != 0 {
        program.code.1 = program.code.1.max(end);
    }
    program.data = (program.data.0.max(start), program.data.1.max(end));
}

/// Randomness for addresses; all zero if the personality asks for none.
struct Random([u64; 2]);

impl Random {
    fn new() -> Random {
        let mut words = [0u64; 2];
        // SAFETY: only asks.
        let personality = unsafe { host::call(nr::PERSONALITY, [0xffff_ffff, 0, 0, 0, 0, 0]) };
        if personality.is_ok_and(|flags| flags & ADDR_NO_RANDOMIZE == 0) {
            // SAFETY: writes the words only.
            let _ =
                unsafe { host::call(nr::GETRANDOM, [words.as_mut_ptr() as u64, 16, 0, 0, 0, 0]) };
        }
        Random(words)
    }

    fn pages(&self, word: usize, limit: u64) -> u64 {
        self.0[word] % limit
    }
}
