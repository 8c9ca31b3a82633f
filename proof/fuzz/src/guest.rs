//! What guests can have the shim and the daemon read: their programs, their code, texts that name them, numbers.

use crate::steps;
use dunix_guest_abi::{layout, proc_text, script};
use dunix_shim_core::{
    bpf::Instruction,
    elf, entries, lock, memory, proc_path,
    rewrite::{self, Form, Site, cpuid, decode, known},
    table,
    time::{Time, standing},
    vdso, verdict, wait,
};

/// Bytes of an x86-64 instruction, at most.
const INSTRUCTION_MAX: usize = 15;
/// Addresses that a program can have.
const ADDRESSES: u64 = 1 << 47;

/// Reads a file as it is, and as what calls itself a program for this machine.
pub(crate) fn read_program(input: &[u8]) {
    read_file(input);
    let mut program = input.to_vec();
    for (at, bytes) in [(0, &b"\x7fELF\x02\x01\x01"[..]), (16, &[3, 0, 62, 0]), (54, &[56, 0])] {
        if let Some(place) = program.get_mut(at..at + bytes.len()) {
            place.copy_from_slice(bytes);
        }
    }
    read_file(&program);
}

fn read_file(input: &[u8]) {
    if let Ok(header) = elf::header(input) {
        let headers = input.get(elf::HEADER_BYTES..).unwrap_or_default();
        let segments = headers.chunks(elf::PROGRAM_HEADER_BYTES).take(header.segments);
        let segments = segments.filter_map(elf::segment);
        if let Ok(span) = elf::span(segments.clone(), header.is_relocatable) {
            let mut loads = segments.filter(|it| it.kind == elf::PT_LOAD && it.bytes_memory > 0);
            let is_reserved = loads
                .any(|it| it.address < layout::END && it.address + it.bytes_memory > layout::BASE);
            assert!(span.start < span.end && span.end <= elf::USER_END, "{span:x?}");
            assert!(header.is_relocatable || !is_reserved, "{span:x?} lies on the shim");
        }
    }
    if let Some(script) = script::parse(input) {
        let is_blank = |byte: &u8| b" \t\n\0".contains(byte);
        assert!(!script.interpreter.is_empty() && !script.interpreter.iter().any(is_blank));
        assert!(script.argument.is_none_or(|text| !is_blank(&text[0])));
    }
    let _ = vdso::find(input, "clock_gettime");
}

/// Reads `number, address, text`: the text has a call instruction somewhere.
pub(crate) fn read_code(input: &[u8]) {
    let Some((words, text)) = input.split_first_chunk::<10>() else { return };
    let [n0, n1, address @ ..] = *words;
    let number = u64::from(u16::from_le_bytes([n0, n1]));
    let call = u64::from_le_bytes(address) % ADDRESSES;
    let mut from = 0;
    while let Some((at, known)) = known::find(text, from, |_| true) {
        let is_one = matches!(text[at..], [0x0f, 0x05 | 0xa2, ..]);
        assert!(at >= from && is_one, "neither a call nor cpuid at {at}");
        assert_eq!(known::known(text, at, |_| true), Some(known));
        if let known::Known::Cpuid(moved) = known {
            let code = &text[at - moved.before..][..moved.bytes()];
            let stub = cpuid::stub(moved, code, call, call ^ number, number);
            // What follows may name data that the stub does not reach.
            assert!(stub.is_some() || moved.behind != 0, "no stub for {moved:?}");
        }
        from = at + 1;
    }
    for at in 0..text.len() {
        let (before, code) = text.split_at(at);
        if let Some(length) = decode::movable(code) {
            assert!((1..=INSTRUCTION_MAX).contains(&length), "an instruction of {length} bytes");
        }
        if let Some(form) = rewrite::choose(before, code, number) {
            rewrite_call(form, call, code);
        }
    }
}

/// What is written for a call says where that was, and jumps to where it says.
fn rewrite_call(form: Form, call: u64, code: &[u8]) {
    let slot = (call ^ 0x0600_0000) & !(rewrite::SLOT_BYTES - 1);
    let _ = rewrite::jump(form, call, slot);
    if let Some(stub) = rewrite::stub(form, call, slot, code, 0x20) {
        let site = Site::of(&stub);
        assert_eq!((Form::of(&stub), site.call), (form, call));
        assert_eq!(site.start(), call.wrapping_sub(form.bytes_before()));
        for offset in 0..rewrite::SLOT_BYTES {
            let shown = site.shown(offset).wrapping_sub(site.start());
            assert!(shown <= 7 + INSTRUCTION_MAX as u64, "{offset} is shown as {shown} further");
        }
    }
}

pub(crate) fn read_text(input: &[u8]) {
    let path = [b"/proc/", input].concat();
    if let Some(proc_path::ProcPath::Process { rest, .. }) = proc_path::parse(&path, 7) {
        let _ = proc_path::is_composed(rest);
        let _ = proc_path::thread_of(rest);
    }
    let _ = proc_path::own_descriptor(input, 7);
    let _ = proc_path::pseudo_terminal(input);
    let mut room = [0; 1024];
    entries::rename_processes(input, &mut room, |pid| pid.checked_mul(3));
    let names = proc_text::Names { node: b"n1", ids_base: 1000, ..proc_text::Names::default() };
    proc_text::stat(input, &names, &mut room);
    proc_text::status(input, &names, &mut room);
    proc_text::mountinfo(input, |device| device.checked_add(1), &mut room);
    proc_text::ipc_line(input, [1, 2], |pid| pid / 2, &mut room);
}

/// Reads numbers, four at a time.
pub(crate) fn read_arguments(input: &[u8]) {
    for numbers in steps::<[i64; 4]>(input) {
        let [a, b, c, d] = numbers;
        let [ua, ub, uc, _] = numbers.map(i64::cast_unsigned);
        check_lock([a, b, c, d]);
        check_times([a, b], [c, d]);
        let standing = standing(ua, ub, uc);
        assert!(standing.has_expired || standing.left > 0, "it is due and has not expired");
        let parts = memory::outside(ua, ub).into_iter().flatten().flatten();
        for (start, length) in parts {
            let end = start.checked_add(length).expect("a range of addresses");
            assert!(end <= layout::BASE || start >= layout::END, "{start:x}..{end:x} is reserved");
        }
        let _ = table::class((ua & 0xffff_ffff) as u32);
        let _ = table::is_at_home(ua, ub);
        let _ = wait::Target::of_wait4((a & 0xffff) as i32 - 0x8000).as_waitid();
        let (code, k) = ((ua & 0xffff) as u16, (ub & 0xffff_ffff) as u32);
        let _ = verdict::installed(Instruction { code, jt: 0, jf: 0, k });
        let _ = verdict::of(k.cast_signed());
    }
}

fn check_lock([kind, base, start, length]: [i64; 4]) {
    let place = lock::place((kind & 3) as i16, base, start, length);
    if let Some((first, last)) = place {
        assert!(first <= last, "a lock of nothing: {first}..={last}");
        let (start, length) = lock::start_and_length(first, last);
        assert_eq!(lock::place(lock::F_RDLCK, 0, start, length), place);
    }
}

fn check_times(one: [i64; 2], other: [i64; 2]) {
    let _ = Time::of_timeval(one);
    let _ = Time::of_millis(one[0]);
    if let (Some(one), Some(other)) = (Time::of_timespec(one), Time::of_timespec(other)) {
        let sum = one.plus(other);
        assert!(sum.seconds == i64::MAX || sum.since(other) == one, "{one:?} + {other:?}");
        assert!(one.since(other).is_zero() || other.since(one).is_zero());
    }
}
