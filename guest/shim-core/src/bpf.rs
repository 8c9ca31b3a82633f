//! The seccomp program, assembled from the table of classes (seccomp(2), `linux/filter.h`).
//!
//! ```text
//! other architecture -> ENOSYS
//! the doorbell       -> issued by the shim: notify the daemon (or EOPNOTSUPP when solo); else ENOSYS
//! native by number   -> allow          (arch and number only: the kernel caches these)
//! refused            -> its errno      (whoever issues it: a guest can jump into the shim)
//! issued by the shim -> allow
//! otherwise          -> class of the number, with a look at one argument where the class says so
//! ```
//! Invariant: every path ends in a return, no jump leaves the program (checked by the tests'
//! interpreter over all numbers).

use crate::Errno;
use crate::memory::MARKING_FLAGS;
use crate::table::{Class, END, class, nr};
use dunix_guest_abi::{doorbell, layout};

/// One instruction of classic BPF (`struct sock_filter`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[repr(C)]
pub struct Instruction {
    /// Operation.
    pub code: u16,
    /// Jump if true.
    pub jt: u8,
    /// Jump if false.
    pub jf: u8,
    /// Operand.
    pub k: u32,
}

/// Room for the program; the tests check that it suffices.
pub const PROGRAM_MAX: usize = 1024;

/// What the doorbell's number answers when the shim rings it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bell {
    /// A notification to the daemon.
    Notify,
    /// The same at a node with a baseline, where the shim is to see all that is made executable, too.
    NotifyWithBaseline,
    /// There is no daemon: `EOPNOTSUPP` (an unfiltered kernel would say `ENOSYS`).
    Solo,
}

const LOAD: u16 = 0x20;
const LOAD_CONSTANT: u16 = 0x00;
const JUMP: u16 = 0x05;
const EQUAL: u16 = 0x15;
const GREATER_EQUAL: u16 = 0x35;
const AND: u16 = 0x54;
const RETURN: u16 = 0x06;

const AT_NR: u32 = 0;
const AT_ARCH: u32 = 4;
const AT_IP_LOW: u32 = 8;
const AT_IP_HIGH: u32 = 12;
const fn at_arg(index: u32) -> u32 {
    16 + 8 * index
}

const ARCH_X86_64: u32 = 0xc000_003e;
const RET_ALLOW: u32 = 0x7fff_0000;
const RET_TRAP: u32 = 0x0003_0000;
const RET_NOTIFY: u32 = 0x7fc0_0000;
const RET_ERRNO: u32 = 0x0005_0000;

/// Upper half of every address in the reserved range.
const RESERVED_HIGH: u32 = high(layout::BASE);
const _: () = assert!(high(layout::END) == RESERVED_HIGH + 1 && low(layout::END) == 0);
const _: () = assert!(low(layout::BASE) == 0 && high(layout::TEXT_END) == RESERVED_HIGH);

const fn high(address: u64) -> u32 {
    (address >> 32) as u32
}

#[expect(clippy::cast_possible_truncation, reason = "takes the lower half")]
const fn low(address: u64) -> u32 {
    address as u32
}

const fn ret_errno(errno: Errno) -> u32 {
    RET_ERRNO | errno.get() as u32
}

/// Which argument of mmap(2) has the flags, and the bit that `MAP_SHARED_VALIDATE` has, too.
const MMAP_FLAGS: u32 = 3;
const MAP_SHARED: u32 = 1;
const MAP_ANONYMOUS: u32 = 0x20;
const PROT_WRITE: u32 = 2;
const PROT_EXEC: u32 = 4;
/// Of socket(2): vsock(7).
const AF_VSOCK: u32 = 40;
/// Of arch_prctl(2).
const ARCH_SET_FS: u32 = 0x1002;

/// Instructions of [`WIDE`].
const WIDE_LENGTH: usize = 20 + crate::table::WIDE.len();

/// Asked by the shim of [`WIDE`] whether it is there: it answers `EALREADY`.
pub const WIDE_PROBE: u64 = doorbell::NR + 1;

/// Asked by the shim of the filters of guests whether there is one: it answers `EALREADY`.
pub const GUEST_PROBE: u64 = doorbell::NR + 2;

/// A second filter, behind the first, for a process that may have descriptors of other nodes: traps
/// the guest's calls of [`crate::table::WIDE`], and mmap(2) without `MAP_ANONYMOUS`. It allows others by their number alone: the kernel runs
/// no filter for a call that all of them allow so.
pub const WIDE: [Instruction; WIDE_LENGTH] = wide();

#[expect(clippy::cast_possible_truncation, reason = "small numbers, checked by the test")]
const fn wide() -> [Instruction; WIDE_LENGTH] {
    const fn at(code: u16, jt: u8, jf: u8, k: u32) -> Instruction {
        Instruction { code, jt, jf, k }
    }
    let calls = crate::table::WIDE;
    let (count, allow) = (calls.len() as u8, at(RETURN, 0, 0, RET_ALLOW));
    let head = [
        at(LOAD, 0, 0, AT_ARCH),
        at(EQUAL, 0, count + 3, ARCH_X86_64),
        at(LOAD, 0, 0, AT_NR),
        at(EQUAL, count + 10, 0, low(WIDE_PROBE)),
        at(EQUAL, count + 1, 0, low(nr::MMAP)),
    ];
    let tail = [
        allow,
        // mmap(2).
        at(LOAD, 0, 0, at_arg(MMAP_FLAGS)),
        at(AND, 0, 0, MAP_ANONYMOUS),
        at(EQUAL, 0, 10, 0),
        // The calls.
        at(LOAD, 0, 0, AT_IP_HIGH),
        at(EQUAL, 0, 2, RESERVED_HIGH),
        at(LOAD, 0, 0, AT_IP_LOW),
        at(GREATER_EQUAL, 0, 6, low(layout::TEXT_END)),
        at(RETURN, 0, 0, RET_TRAP),
        // The probe.
        at(LOAD, 0, 0, AT_IP_HIGH),
        at(EQUAL, 0, 3, RESERVED_HIGH),
        at(LOAD, 0, 0, AT_IP_LOW),
        at(GREATER_EQUAL, 1, 0, low(layout::TEXT_END)),
        at(RETURN, 0, 0, ret_errno(Errno::EALREADY)),
        allow,
    ];
    let mut code = [allow; WIDE_LENGTH];
    let (first, rest) = code.split_at_mut(head.len());
    let (tests, last) = rest.split_at_mut(calls.len());
    first.copy_from_slice(&head);
    last.copy_from_slice(&tail);
    let mut index = 0;
    while index < calls.len() {
        tests[index] = at(EQUAL, count - index as u8 + 3, 0, low(calls[index]));
        index += 1;
    }
    code
}

/// Goes before a guest's own filter: calls that the shim issues pass; the guest's program then
/// begins with an accumulator of zero, as it expects. Jumps are relative and need no change.
pub const GUEST_PROLOGUE: [Instruction; 9] = [
    Instruction { code: LOAD, jt: 0, jf: 0, k: AT_IP_HIGH },
    Instruction { code: EQUAL, jt: 0, jf: 6, k: RESERVED_HIGH },
    Instruction { code: LOAD, jt: 0, jf: 0, k: AT_IP_LOW },
    Instruction { code: GREATER_EQUAL, jt: 4, jf: 0, k: low(layout::TEXT_END) },
    Instruction { code: LOAD, jt: 0, jf: 0, k: AT_NR },
    Instruction { code: EQUAL, jt: 0, jf: 1, k: low(GUEST_PROBE) },
    Instruction { code: RETURN, jt: 0, jf: 0, k: ret_errno(Errno::EALREADY) },
    Instruction { code: RETURN, jt: 0, jf: 0, k: RET_ALLOW },
    Instruction { code: LOAD_CONSTANT, jt: 0, jf: 0, k: 0 },
];
/// Counts as a filter of the guest's, and allows every call by its number alone, so that the kernel need not run it.
pub const MARK: [Instruction; 4] = [
    Instruction { code: LOAD, jt: 0, jf: 0, k: AT_NR },
    Instruction { code: EQUAL, jt: 0, jf: 1, k: low(GUEST_PROBE) },
    Instruction { code: RETURN, jt: 0, jf: 0, k: ret_errno(Errno::EALREADY) },
    Instruction { code: RETURN, jt: 0, jf: 0, k: RET_ALLOW },
];
/// Most instructions of a filter (`BPF_MAXINSNS`).
pub const INSTRUCTIONS_MAX: usize = 4096;

/// A program being assembled.
pub struct Program {
    code: [Instruction; PROGRAM_MAX],
    len: usize,
    traps_text: bool,
}

/// A run of numbers of the same class, up to the next run's start.
#[derive(Clone, Copy)]
struct Run {
    start: u32,
    class: Class,
}

const RUNS_MAX: usize = 400;

struct Runs {
    runs: [Run; RUNS_MAX],
    len: usize,
}

impl Runs {
    /// Collects the runs of the whole number space under `simplify`; a number that it has no class for
    /// belongs to the run before it.
    fn collect(simplify: impl Fn(Class) -> Option<Class>) -> Runs {
        let mut all = Runs { runs: [Run { start: 0, class: Class::Trap }; RUNS_MAX], len: 0 };
        for number in 0..=END {
            let Some(class) = simplify(class(number)) else { continue };
            if all.len == 0 || all.runs[all.len - 1].class != class {
                all.runs[all.len] = Run { start: number, class };
                all.len += 1;
            }
        }
        all
    }

    fn as_slice(&self) -> &[Run] {
        &self.runs[..self.len]
    }
}

impl Program {
    /// Assembles the filter.
    #[must_use]
    pub fn filter(bell: Bell) -> Program {
        let traps_text = bell == Bell::NotifyWithBaseline;
        let mut program =
            Program { code: [Instruction::default(); PROGRAM_MAX], len: 0, traps_text };
        program.check_architecture();
        program.doorbell(bell);
        let fixups = program.len;
        let untrapped = Runs::collect(|c| Some(if c.may_trap() { Class::Trap } else { c }));
        program.untrapped_tree(untrapped.as_slice());
        let tail = program.len;
        program.aim_jumps(fixups, tail);
        program.give_the_shim(RET_ALLOW);
        program.emit(LOAD, 0, 0, AT_NR);
        // The others have been answered: they may count to any neighbour.
        program.tree(Runs::collect(|c| c.may_trap().then_some(c)).as_slice(), Program::decide);
        program
    }

    /// Returns the instructions.
    #[must_use]
    pub fn instructions(&self) -> &[Instruction] {
        &self.code[..self.len]
    }

    fn emit(&mut self, code: u16, jt: u8, jf: u8, k: u32) {
        self.code[self.len] = Instruction { code, jt, jf, k };
        self.len += 1;
    }

    fn give(&mut self, action: u32) {
        self.emit(RETURN, 0, 0, action);
    }

    fn check_architecture(&mut self) {
        self.emit(LOAD, 0, 0, AT_ARCH);
        self.emit(EQUAL, 1, 0, ARCH_X86_64);
        self.give(ret_errno(Errno::ENOSYS));
        self.emit(LOAD, 0, 0, AT_NR);
    }

    /// Emits a binary search; leaves are `leaf(class)`.
    fn tree(&mut self, runs: &[Run], leaf: fn(&mut Program, Class)) {
        match runs {
            [] => self.give(ret_errno(Errno::ENOSYS)),
            [run] => leaf(self, run.class),
            _ => {
                let (left, right) = runs.split_at(runs.len() / 2);
                let at = self.len;
                self.emit(GREATER_EQUAL, 0, 0, right[0].start);
                self.tree(left, leaf);
                self.aim_over(at);
                self.tree(right, leaf);
            }
        }
    }

    /// Makes a comparison jump, if it holds, over all that was emitted after it.
    fn aim_over(&mut self, at: usize) {
        let (first, end) = (at + 1, self.len);
        if let Ok(skipped) = u8::try_from(end - first) {
            self.code[at].jt = skipped;
            return;
        }
        // Too far for a comparison: it chooses between a long jump and what it goes over, which moves
        // by one. Jumps within it are relative and stay right.
        self.emit(JUMP, 0, 0, 0);
        self.code.copy_within(first..end, first + 1);
        let k = u32::try_from(end - first).unwrap_or(u32::MAX);
        self.code[first] = Instruction { code: JUMP, jt: 0, jf: 0, k };
        self.code[at].jf = 1;
    }

    fn untrapped_tree(&mut self, runs: &[Run]) {
        self.tree(runs, |program, class| match class {
            // Aimed at the tail once its place is known.
            Class::Trap => program.emit(JUMP, 0, 0, u32::MAX),
            _ => program.decide(class),
        });
    }

    fn aim_jumps(&mut self, from: usize, target: usize) {
        for (between, instruction) in (0..).zip(self.code[from..target].iter_mut().rev()) {
            if instruction.code == JUMP && instruction.k == u32::MAX {
                instruction.k = between;
            }
        }
    }

    fn doorbell(&mut self, bell: Bell) {
        self.emit(EQUAL, 0, 6, low(doorbell::NR));
        self.give_the_shim(match bell {
            Bell::Notify | Bell::NotifyWithBaseline => RET_NOTIFY,
            Bell::Solo => ret_errno(Errno::EOPNOTSUPP),
        });
        self.give(ret_errno(Errno::ENOSYS));
    }

    /// Goes on behind this if the shim has not issued the call.
    fn give_the_shim(&mut self, action: u32) {
        self.emit(LOAD, 0, 0, AT_IP_HIGH);
        self.emit(EQUAL, 0, 3, RESERVED_HIGH);
        self.emit(LOAD, 0, 0, AT_IP_LOW);
        self.emit(GREATER_EQUAL, 1, 0, low(layout::TEXT_END));
        self.give(action);
    }

    fn decide(&mut self, class: Class) {
        if self.traps_text && matches!(class, Class::Sharing | Class::Protecting) {
            self.trap_protection(PROT_EXEC);
        }
        match class {
            Class::Native => self.give(RET_ALLOW),
            Class::Trap => self.give(RET_TRAP),
            Class::Refuse(errno) => self.give(ret_errno(errno)),
            Class::Family => self.family(),
            Class::Mapping => self.mapping(),
            Class::Sharing => self.sharing(),
            Class::Protecting => self.protecting(),
            Class::Remapping => self.remapping(),
            Class::Futex => self.futex(),
            Class::Terminal => self.terminal(),
            Class::DescriptorFlags => self.descriptor_flags(),
            Class::PeerCredentials => self.allow_unless(2, u32::MAX, 17),
            Class::PassCredentials => self.allow_unless(2, u32::MAX, 16),
            Class::OtherProcess => self.allow_if(0, 0),
            Class::ThreadPointer => self.allow_if(0, ARCH_SET_FS),
            Class::Watch => self.allow_unless(1, u32::MAX, 1),
            Class::Random => self.random(),
            Class::CpuClock => self.cpu_clock(),
        }
    }

    fn allow_or_trap(&mut self) {
        self.give(RET_ALLOW);
        self.give(RET_TRAP);
    }

    fn family(&mut self) {
        self.emit(LOAD, 0, 0, at_arg(0));
        self.emit(EQUAL, 1, 0, AF_VSOCK);
        self.give(RET_ALLOW);
        self.give(ret_errno(Errno::EAFNOSUPPORT));
    }

    fn mapping(&mut self) {
        // Long ranges, and those that begin in the reserved one or in the 4 GiB before it.
        self.emit(LOAD, 0, 0, at_arg(1) + 4);
        self.emit(EQUAL, 0, 4, 0);
        self.emit(LOAD, 0, 0, at_arg(0) + 4);
        self.emit(EQUAL, 2, 0, RESERVED_HIGH);
        self.emit(EQUAL, 1, 0, RESERVED_HIGH - 1);
        self.allow_or_trap();
    }

    fn sharing(&mut self) {
        self.emit(LOAD, 0, 0, at_arg(MMAP_FLAGS));
        self.emit(AND, 0, 0, MARKING_FLAGS);
        self.emit(EQUAL, 1, 0, 0);
        self.give(RET_TRAP);
        self.emit(LOAD, 0, 0, at_arg(MMAP_FLAGS));
        self.emit(AND, 0, 0, MAP_SHARED | MAP_ANONYMOUS);
        self.emit(EQUAL, 0, 4, MAP_SHARED);
        self.protecting();
    }

    fn protecting(&mut self) {
        self.trap_protection(PROT_WRITE);
        self.mapping();
    }

    /// Goes on behind this unless memory is to get this right.
    fn trap_protection(&mut self, bit: u32) {
        self.emit(LOAD, 0, 0, at_arg(2));
        self.emit(AND, 0, 0, bit);
        self.emit(EQUAL, 0, 1, bit);
        self.give(RET_TRAP);
    }

    fn remapping(&mut self) {
        const MREMAP_MAYMOVE: u32 = 1;
        self.emit(LOAD, 0, 0, at_arg(3));
        self.emit(AND, 0, 0, MREMAP_MAYMOVE);
        self.emit(EQUAL, 1, 0, 0);
        self.give(RET_TRAP);
        self.mapping();
    }

    fn futex(&mut self) {
        // Wake and requeue have no deadline; wait and wait-bitset may; wake-op and what inherits priority are trapped.
        self.emit(LOAD, 0, 0, at_arg(1));
        self.emit(AND, 0, 0, 0x7f);
        self.emit(EQUAL, 4, 0, 0);
        self.emit(EQUAL, 3, 0, 9);
        self.emit(GREATER_EQUAL, 0, 1, 5);
        self.emit(EQUAL, 0, 11, 10);
        self.give(RET_ALLOW);
        self.emit(LOAD, 0, 0, at_arg(3));
        self.emit(EQUAL, 0, 8, 0);
        self.emit(LOAD, 0, 0, at_arg(3) + 4);
        self.emit(EQUAL, 0, 6, 0);
        // A wait that is not private, for a word with `FUTEX_WAITERS`, may be one for a robust lock.
        self.emit(LOAD, 0, 0, at_arg(2));
        self.emit(GREATER_EQUAL, 0, 3, 1 << 31);
        self.emit(LOAD, 0, 0, at_arg(1));
        self.emit(AND, 0, 0, 128);
        self.emit(EQUAL, 1, 0, 0);
        self.allow_or_trap();
    }

    fn terminal(&mut self) {
        // From `FIOSETOWN` to `SIOCGPGRP` are about who owns a socket.
        self.emit(LOAD, 0, 0, at_arg(1));
        self.emit(GREATER_EQUAL, 0, 1, 0x8901);
        self.emit(GREATER_EQUAL, 0, 3, 0x8905);
        self.emit(AND, 0, 0, 0xff00);
        self.emit(EQUAL, 1, 0, 0x5400);
        self.allow_or_trap();
    }

    /// Allows unless `argument & mask == value`.
    fn allow_unless(&mut self, argument: u32, mask: u32, value: u32) {
        self.emit(LOAD, 0, 0, at_arg(argument));
        self.emit(AND, 0, 0, mask);
        self.emit(EQUAL, 1, 0, value);
        self.allow_or_trap();
    }

    fn allow_if(&mut self, argument: u32, value: u32) {
        self.emit(LOAD, 0, 0, at_arg(argument));
        self.emit(EQUAL, 0, 1, value);
        self.allow_or_trap();
    }

    /// getrandom(2): up to 256 bytes come whole.
    fn random(&mut self) {
        self.emit(LOAD, 0, 0, at_arg(1) + 4);
        self.emit(EQUAL, 0, 3, 0);
        self.emit(LOAD, 0, 0, at_arg(1));
        self.emit(GREATER_EQUAL, 1, 0, 257);
        self.allow_or_trap();
    }

    fn cpu_clock(&mut self) {
        // Of the process, of the thread, and those that name whose they are.
        self.emit(LOAD, 0, 0, at_arg(0));
        self.emit(GREATER_EQUAL, 3, 0, crate::cpu_clock::NAMING_FROM);
        self.emit(GREATER_EQUAL, 0, 1, 2);
        self.emit(GREATER_EQUAL, 0, 1, 4);
        self.allow_or_trap();
    }

    fn descriptor_flags(&mut self) {
        // F_GETFD, F_SETFD, F_GETFL; F_SETFL without `O_ASYNC`.
        self.emit(LOAD, 0, 0, at_arg(1));
        self.emit(GREATER_EQUAL, 0, 6, 1);
        self.emit(GREATER_EQUAL, 5, 0, 5);
        self.emit(EQUAL, 0, 3, 4);
        self.emit(LOAD, 0, 0, at_arg(2));
        self.emit(AND, 0, 0, low(crate::fcntl::O_ASYNC));
        self.emit(EQUAL, 0, 1, 0);
        self.allow_or_trap();
    }
}

mod strict;
pub use strict::STRICT;

#[cfg(test)]
mod tests;
