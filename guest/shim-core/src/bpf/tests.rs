//! The programs, run by an interpreter of classic BPF.

use super::*;
use crate::table::ROWS;
use crate::table::nr;
use std::vec::Vec;

struct Call {
    arch: u32,
    nr: u32,
    ip: u64,
    args: [u64; 6],
}

fn run(program: &Program, call: &Call) -> u32 {
    run_code(program.instructions(), call)
}

fn run_code(code: &[Instruction], call: &Call) -> u32 {
    let mut data = [0u8; 64];
    data[0..4].copy_from_slice(&call.nr.to_le_bytes());
    data[4..8].copy_from_slice(&call.arch.to_le_bytes());
    data[8..16].copy_from_slice(&call.ip.to_le_bytes());
    for (index, arg) in call.args.iter().enumerate() {
        data[16 + 8 * index..24 + 8 * index].copy_from_slice(&arg.to_le_bytes());
    }
    let (mut at, mut acc) = (0usize, 0u32);
    loop {
        let i = code[at];
        at += 1;
        match i.code {
            LOAD => {
                let k = i.k as usize;
                acc = u32::from_le_bytes(data[k..k + 4].try_into().expect("four bytes"));
            }
            JUMP => at += i.k as usize,
            EQUAL => at += usize::from(if acc == i.k { i.jt } else { i.jf }),
            GREATER_EQUAL => at += usize::from(if acc >= i.k { i.jt } else { i.jf }),
            LOAD_CONSTANT => acc = i.k,
            AND => acc &= i.k,
            RETURN => return i.k,
            other => panic!("unknown operation {other:#x}"),
        }
    }
}

fn guest(nr: u64, args: [u64; 6]) -> u32 {
    let call =
        Call { arch: ARCH_X86_64, nr: u32::try_from(nr).expect("a number"), ip: 0x5555_0000, args };
    run(&Program::filter(Bell::Notify), &call)
}

/// What the filter is to answer: the table's words, one after the other.
fn wanted(bell: Bell, call: &Call) -> u32 {
    if call.arch != ARCH_X86_64 {
        return ret_errno(Errno::ENOSYS);
    }
    let class = class(call.nr);
    let native = |is_native| if is_native { RET_ALLOW } else { RET_TRAP };
    let is_of_the_shim = (layout::BASE..layout::TEXT_END).contains(&call.ip);
    if is_of_the_shim && u64::from(call.nr) == doorbell::NR {
        return match bell {
            Bell::Notify | Bell::NotifyWithBaseline => RET_NOTIFY,
            Bell::Solo => ret_errno(Errno::EOPNOTSUPP),
        };
    }
    // Numbers, sizes of requests and clocks are the kernel's `int`s.
    let [first, second, third, fourth, ..] = call.args;
    match class {
        Class::Native => RET_ALLOW,
        Class::Refuse(errno) => ret_errno(errno),
        Class::Family if low(first) == 40 => ret_errno(Errno::EAFNOSUPPORT),
        Class::Family => RET_ALLOW,
        _ if is_of_the_shim => RET_ALLOW,
        Class::Trap => RET_TRAP,
        Class::Sharing | Class::Protecting
            if bell == Bell::NotifyWithBaseline && low(third) & 4 != 0 =>
        {
            RET_TRAP
        }
        Class::Remapping if low(fourth) & 1 != 0 => RET_TRAP,
        Class::Sharing if low(fourth) & 0x21 == 1 && low(third) & 2 != 0 => RET_TRAP,
        Class::Sharing if low(fourth) & 0x2108 != 0 => RET_TRAP,
        Class::Protecting if low(third) & 2 != 0 => RET_TRAP,
        Class::Mapping | Class::Protecting | Class::Sharing | Class::Remapping => {
            let is_long = second >> 32 != 0;
            let before = layout::BASE - (1 << 32);
            native(!is_long && !(before..layout::END).contains(&first))
        }
        Class::Futex => match low(second) & 0x7f {
            0 | 9 => native(fourth == 0 && (low(call.args[2]) >> 31 == 0 || second & 128 != 0)),
            1..=4 | 10 => RET_ALLOW,
            _ => RET_TRAP,
        },
        Class::Terminal => {
            native(low(second) & 0xff00 != 0x5400 && !(0x8901..=0x8904).contains(&low(second)))
        }
        Class::DescriptorFlags => native(
            (1..=3).contains(&low(second)) || (low(second) == 4 && low(third) & 0o20_000 == 0),
        ),
        Class::PeerCredentials => native(low(third) != 17),
        Class::PassCredentials => native(low(third) != 16),
        Class::Watch => native(low(second) != 1),
        Class::OtherProcess => native(low(first) == 0),
        Class::CpuClock => native(matches!(low(first), 0 | 1 | 4..24)),
        Class::ThreadPointer => native(low(first) == 0x1002),
        Class::Random => native(second <= 256),
    }
}

/// Arguments at which some class decides otherwise, and their neighbours.
fn telling_arguments() -> Vec<u64> {
    let mut values: Vec<u64> = (0..24).chain(0x1001..=0x1004).collect();
    values.extend([0x7f, 0x80, 0x81, 0x89, 0x8a, 0xff, 256, 257, 0x53ff, 0x5400, 0x54ff, 0x5500]);
    values.extend([39, 40, 41, (1 << 32) | 40, 0x2000, 0x4_0000, 0x2_0022]);
    values.extend([0x8912, 0x7fff_ffff, 0x8000_0000, 0xffff_fffe, 0xffff_ffff, 1 << 32, 17 << 32]);
    values.extend([layout::BASE, layout::DATA_START, layout::END].map(|at| at - 1));
    values.extend([layout::BASE, layout::DATA_START, layout::END]);
    values.extend([(1 << 63) | 1, u64::MAX]);
    values
}

#[test]
fn every_call_is_decided_as_its_class_says() {
    let last = ROWS.last().map_or(0, |row| row.nr);
    let bell = low(doorbell::NR);
    let ends = [0x4000_0000, 0x4000_0001, bell - 1, bell, bell + 1, i32::MAX as u32, 1 << 31];
    let numbers: Vec<u32> = (0..last + 200).chain(ends).chain([u32::MAX]).collect();
    let edges = [layout::BASE, layout::TEXT_END, layout::END];
    let places = edges.into_iter().flat_map(|at| [at - 1, at]).chain([0, 0x40_0000, u64::MAX]);
    let places: Vec<u64> = places.collect();
    let telling = telling_arguments();
    for bell in [Bell::Notify, Bell::NotifyWithBaseline, Bell::Solo] {
        let program = Program::filter(bell);
        for &nr in &numbers {
            for &ip in &places {
                // Each of the first four arguments in turn; for futex(2) three of them count.
                for (index, &value) in (0..4).flat_map(|i| telling.iter().map(move |v| (i, v))) {
                    for operation in [0, 9, 128] {
                        let mut args = [0, operation, 0, 0, 0, 0];
                        args[index] = value;
                        let call = Call { arch: ARCH_X86_64, nr, ip, args };
                        let (got, wanted) = (run(&program, &call), wanted(bell, &call));
                        assert_eq!(got, wanted, "call {nr} at {ip:#x} with {args:x?}");
                    }
                }
            }
            for arch in [0, 0x4000_0003, 0xc000_00b7] {
                let call = Call { arch, nr, ip: layout::TEXT_START, args: [0; 6] };
                assert_eq!(run(&program, &call), wanted(bell, &call), "call {nr} of {arch:#x}");
            }
        }
    }
}

#[test]
fn who_shares_a_file_for_writing_asks_first() {
    let program = Program::filter(Bell::Notify);
    // Private, shared, validated; with and without a file; readable, writable.
    let sharing = [1, 3, 0x8001];
    for flags in [1, 2, 3, 0x21, 0x22, 0x23, 0x8001] {
        for protection in [0, 1, 2, 3, 7] {
            let args = [0, 4096, protection, flags, 3, 0];
            let call = Call { arch: ARCH_X86_64, nr: low(nr::MMAP), ip: 0x40_0000, args };
            let asks = sharing.contains(&flags) && protection & 2 != 0;
            let wanted = if asks { RET_TRAP } else { RET_ALLOW };
            assert_eq!(run(&program, &call), wanted, "flags {flags:x}, protection {protection}");
        }
    }
}

/// Longer than any half of today's filter, so that comparisons do not reach over it.
#[test]
fn a_tree_too_long_for_comparisons_is_searched_all_the_same() {
    let errnos = [Errno::EPERM, Errno::ENOENT, Errno::ESRCH, Errno::EINTR, Errno::EIO];
    let errno = |at: u32| errnos[at as usize % errnos.len()];
    let class =
        |at: u32| if at.is_multiple_of(2) { Class::Futex } else { Class::Refuse(errno(at)) };
    let runs: Vec<Run> = (0..80).map(|at| Run { start: at * 3, class: class(at) }).collect();
    let mut program =
        Program { code: [Instruction::default(); PROGRAM_MAX], len: 0, traps_text: false };
    program.emit(LOAD, 0, 0, AT_NR);
    program.tree(&runs, Program::decide);
    assert!(program.code[1].jt == 0 && program.code[2].code == JUMP, "it is too short");
    for nr in 0..240 {
        let got = run(&program, &Call { arch: 0, nr, ip: 0, args: [0, 0, 0, 1, 0, 0] });
        let wanted = match class(nr / 3) {
            Class::Refuse(errno) => ret_errno(errno),
            _ => RET_TRAP,
        };
        assert_eq!(got, wanted, "call {nr}");
    }
}

#[test]
fn every_number_answers_its_class() {
    let program = Program::filter(Bell::Notify);
    for nr in 0..1200u32 {
        let got = run(&program, &Call { arch: ARCH_X86_64, nr, ip: 0x40_0000, args: [0; 6] });
        let want = match class(nr) {
            Class::Native
            | Class::Mapping
            | Class::Protecting
            | Class::Sharing
            | Class::Remapping
            | Class::Futex => RET_ALLOW,
            Class::PeerCredentials | Class::PassCredentials => RET_ALLOW,
            Class::OtherProcess | Class::Random | Class::Family => RET_ALLOW,
            Class::CpuClock | Class::Watch | Class::Terminal => RET_ALLOW,
            Class::Trap | Class::DescriptorFlags => RET_TRAP,
            Class::ThreadPointer => RET_TRAP,
            Class::Refuse(errno) => ret_errno(errno),
        };
        assert_eq!(got, want, "call {nr}");
    }
}

#[test]
fn the_shims_own_calls_pass() {
    for bell in [Bell::Notify, Bell::NotifyWithBaseline, Bell::Solo] {
        let program = Program::filter(bell);
        let call = |nr: u64, ip| Call {
            arch: ARCH_X86_64,
            nr: u32::try_from(nr).expect("nr"),
            ip,
            args: [0; 6],
        };
        assert_eq!(run(&program, &call(nr::EXECVE, layout::TEXT_START)), RET_ALLOW);
        assert_eq!(run(&program, &call(nr::EXECVE, layout::TEXT_END - 1)), RET_ALLOW);
        assert_eq!(run(&program, &call(nr::EXECVE, layout::TEXT_END)), RET_TRAP);
        assert_eq!(run(&program, &call(nr::EXECVE, layout::BASE - 1)), RET_TRAP);
        let answer = if bell != Bell::Solo { RET_NOTIFY } else { ret_errno(Errno::EOPNOTSUPP) };
        assert_eq!(run(&program, &call(doorbell::NR, layout::TEXT_START + 9)), answer);
        assert_eq!(run(&program, &call(doorbell::NR, 0x1234)), ret_errno(Errno::ENOSYS));
    }
}

#[test]
fn a_guests_filter_judges_only_the_guest() {
    let mut program =
        Program { code: [Instruction::default(); PROGRAM_MAX], len: 0, traps_text: false };
    for i in GUEST_PROLOGUE {
        program.emit(i.code, i.jt, i.jf, i.k);
    }
    program.emit(EQUAL, 0, 1, 0);
    program.give(RET_TRAP);
    program.give(RET_NOTIFY);
    let at = |ip| run(&program, &Call { arch: ARCH_X86_64, nr: 1, ip, args: [0; 6] });
    assert_eq!(at(layout::TEXT_START), RET_ALLOW);
    assert_eq!(at(layout::TEXT_END), RET_TRAP);
    assert_eq!(at(0x40_0000), RET_TRAP);
}

#[test]
fn foreign_architectures_and_x32_are_refused() {
    let program = Program::filter(Bell::Notify);
    let i386 = Call { arch: 0x4000_0003, nr: 1, ip: 0, args: [0; 6] };
    assert_eq!(run(&program, &i386), ret_errno(Errno::ENOSYS));
    assert_eq!(guest(0x4000_0001, [0; 6]), ret_errno(Errno::ENOSYS));
}

#[test]
fn arguments_decide_where_the_class_says_so() {
    let reserved = layout::DATA_START;
    assert_eq!(guest(nr::MUNMAP, [reserved, 1, 0, 0, 0, 0]), RET_TRAP);
    assert_eq!(guest(nr::MUNMAP, [layout::END, 1, 0, 0, 0, 0]), RET_ALLOW);
    assert_eq!(guest(nr::MUNMAP, [0, 1 << 46, 0, 0, 0, 0]), RET_TRAP);
    assert_eq!(guest(nr::FUTEX, [0, 128, 0, 0, 0, 0]), RET_ALLOW, "wait");
    assert_eq!(guest(nr::FUTEX, [0, 128, 0, 8, 0, 0]), RET_TRAP, "wait with deadline");
    assert_eq!(guest(nr::FUTEX, [0, 128 + 9, 0, 8 << 32, 0, 0]), RET_TRAP);
    assert_eq!(guest(nr::FUTEX, [0, 128 + 1, 0, 8, 0, 0]), RET_ALLOW, "wake");
    assert_eq!(guest(nr::FUTEX, [0, 10, 0, 8, 0, 0]), RET_ALLOW, "wake bitset");
    assert_eq!(guest(nr::FUTEX, [0, 128 + 5, 0, 0, 0, 0]), RET_TRAP, "wake-op");
    assert_eq!(guest(nr::FUTEX, [0, 6, 0, 0, 0, 0]), RET_TRAP, "lock PI");
    assert_eq!(guest(nr::FUTEX, [0, 11, 0, 0, 0, 0]), RET_TRAP, "wait, then lock PI");
    for (clock, want) in [(1, RET_ALLOW), (2, RET_TRAP), (3, RET_TRAP), (4, RET_ALLOW)] {
        assert_eq!(guest(nr::CLOCK_GETTIME, [clock, 0, 0, 0, 0, 0]), want, "clock {clock}");
    }
    assert_eq!(guest(nr::CLOCK_GETTIME, [0xffff_fffe, 0, 0, 0, 0, 0]), RET_TRAP);
    assert_eq!(guest(nr::CLOCK_GETTIME, [11, 0, 0, 0, 0, 0]), RET_ALLOW);
    assert_eq!(guest(nr::IOCTL, [0, 0x5401, 0, 0, 0, 0]), RET_TRAP);
    assert_eq!(guest(nr::IOCTL, [0, 0x8901, 0, 0, 0, 0]), RET_TRAP, "owner");
    assert_eq!(guest(nr::IOCTL, [0, 0x8905, 0, 0, 0, 0]), RET_ALLOW);
    assert_eq!(guest(nr::IOCTL, [0, 0x8912, 0, 0, 0, 0]), RET_ALLOW);
    assert_eq!(guest(nr::FCNTL, [0, 2, 0, 0, 0, 0]), RET_ALLOW);
    assert_eq!(guest(nr::FCNTL, [0, 4, 0, 0, 0, 0]), RET_ALLOW);
    assert_eq!(guest(nr::FCNTL, [0, 4, 0o20_000, 0, 0, 0]), RET_TRAP);
    assert_eq!(guest(nr::FCNTL, [0, 5, 0, 0, 0, 0]), RET_TRAP);
    assert_eq!(guest(nr::GETSOCKOPT, [0, 1, 17, 0, 0, 0]), RET_TRAP);
    assert_eq!(guest(nr::GETRANDOM, [0, 256, 0, 0, 0, 0]), RET_ALLOW);
    assert_eq!(guest(nr::GETRANDOM, [0, 257, 0, 0, 0, 0]), RET_TRAP);
    assert_eq!(guest(nr::GETRANDOM, [0, 1 << 32, 0, 0, 0, 0]), RET_TRAP);
    assert_eq!(guest(nr::PRLIMIT64, [5, 0, 0, 0, 0, 0]), RET_TRAP);
}

/// As `seccomp_is_const_allow` of the kernel has it: any other load ends the program here.
#[test]
fn native_calls_are_allowed_by_their_number_alone() {
    let blind = |code: &[Instruction]| -> Vec<Instruction> {
        let looks = |it: &Instruction| it.code == LOAD && ![AT_NR, AT_ARCH].contains(&it.k);
        let trap = Instruction { code: RETURN, jt: 0, jf: 0, k: RET_TRAP };
        code.iter().map(|it| if looks(it) { trap } else { *it }).collect()
    };
    let (first, second) = (blind(Program::filter(Bell::Notify).instructions()), blind(&WIDE));
    for nr in (0..END).filter(|nr| class(*nr) == Class::Native) {
        let call = Call { arch: ARCH_X86_64, nr, ip: 0, args: [0; 6] };
        assert_eq!(run_code(&first, &call), RET_ALLOW, "{nr}");
        let is_wide = crate::table::WIDE.contains(&nr.into());
        assert_eq!(run_code(&second, &call) == RET_ALLOW, !is_wide, "{nr}");
    }
    let anonymous = [0, 0, 0, MAP_ANONYMOUS.into(), 0, 0];
    let call = Call { arch: ARCH_X86_64, nr: low(nr::MMAP), ip: 0, args: anonymous };
    assert_eq!(run_code(&WIDE, &call), RET_ALLOW);
}

#[test]
fn the_second_filter_traps_its_calls_of_the_guest_only() {
    let ask = |nr, ip| run_code(&WIDE, &Call { arch: ARCH_X86_64, nr: low(nr), ip, args: [0; 6] });
    for number in 0..512 {
        let is_trapped = crate::table::WIDE.contains(&number) || number == nr::MMAP;
        let wanted = if is_trapped { RET_TRAP } else { RET_ALLOW };
        assert_eq!(ask(number, 0x40_0000), wanted, "{number}");
        assert_eq!(ask(number, layout::TEXT_START), RET_ALLOW, "{number}");
        assert_eq!(ask(number, layout::TEXT_END), wanted, "{number}");
    }
    assert_eq!(ask(WIDE_PROBE, layout::TEXT_START), ret_errno(Errno::EALREADY));
    assert_eq!(ask(WIDE_PROBE, 0x40_0000), RET_ALLOW);
    assert_eq!(ask(doorbell::NR, layout::TEXT_START), RET_ALLOW);
    let other = Call { arch: 1, nr: low(nr::PREAD64), ip: 0x40_0000, args: [0; 6] };
    assert_eq!(run_code(&WIDE, &other), RET_ALLOW);
}

#[test]
fn strict_mode_leaves_four_calls_and_the_shims() {
    let trap = RET_TRAP | crate::verdict::STRICT;
    let ask = |arch, nr, ip| run_code(&STRICT, &Call { arch, nr, ip, args: [0; 6] });
    for number in (0..512).chain([0x4000_0000, 0x4000_0001, low(doorbell::NR), u32::MAX]) {
        let is_left = [nr::READ, nr::WRITE, nr::EXIT, nr::RT_SIGRETURN].contains(&number.into());
        let wanted = if is_left { RET_ALLOW } else { trap };
        assert_eq!(ask(ARCH_X86_64, number, 0x40_0000), wanted, "{number}");
        assert_eq!(ask(ARCH_X86_64, number, layout::TEXT_END), wanted, "{number}");
        assert_eq!(ask(ARCH_X86_64, number, layout::TEXT_START), RET_ALLOW, "{number}");
        assert_eq!(ask(0x4000_0003, number, 0x40_0000), trap, "{number}");
    }
    assert_eq!(ask(ARCH_X86_64, low(GUEST_PROBE), layout::TEXT_START), ret_errno(Errno::EALREADY));
}
