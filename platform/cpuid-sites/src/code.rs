//! Bytes as instructions, and whether they look like code.

use iced_x86::{Decoder, DecoderOptions, Instruction, Mnemonic, OpKind, Register};

/// With fewer [ordinary](is_ordinary) instructions in a row it is data.
const DOUBTFUL_FROM: usize = 10;
/// So many chance makes at fewer than one place in a million.
const CERTAIN_FROM: usize = 24;
/// One of so many before a `cpuid` loads its question.
const QUESTION_WITHIN: usize = 8;

/// What the bytes of a `cpuid` are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    Instruction,
    Doubtful,
    /// Data, or a part of another instruction.
    Other,
}

/// Instructions, one after the other. A byte that begins none counts as an invalid one.
pub(crate) struct Decoded(Vec<Instruction>);

impl Decoded {
    /// `start`: the address of the first byte.
    pub(crate) fn of(start: u64, bytes: &[u8]) -> Decoded {
        let mut decoder = Decoder::with_ip(64, bytes, start, DecoderOptions::NONE);
        let mut all = Vec::new();
        while decoder.can_decode() {
            let (next, mut instruction) = (decoder.position() + 1, decoder.decode());
            if instruction.is_invalid() && decoder.set_position(next).is_ok() {
                decoder.set_ip(start.wrapping_add(next as u64));
                instruction.set_next_ip(decoder.ip());
            }
            all.push(instruction);
        }
        Decoded(all)
    }

    /// Of those at an address. `is_function`: one begins with the first instruction, and reaches there.
    pub(crate) fn judge(&self, address: u64, is_function: bool) -> Verdict {
        let (before, from) = self.0.split_at(self.0.partition_point(|it| it.next_ip() <= address));
        let Some(own) = from.first().filter(|it| it.mnemonic() == Mnemonic::Cpuid) else {
            return Verdict::Other;
        };
        // One with a prefix is not what is overwritten.
        let found = if own.ip() == address { Verdict::Instruction } else { Verdict::Doubtful };
        if is_function && !before.iter().any(Instruction::is_invalid) {
            return found;
        }
        let lead = || before.iter().rev().take_while(|it| is_ordinary(it));
        let is_asked = lead().take(QUESTION_WITHIN).any(may_load_question);
        match lead().chain(from.iter().take_while(|it| is_ordinary(it))).count() {
            CERTAIN_FROM.. if is_asked => found,
            CERTAIN_FROM.. => Verdict::Doubtful,
            DOUBTFUL_FROM.. if is_asked => Verdict::Doubtful,
            _ => Verdict::Other,
        }
    }
}

fn may_load_question(instruction: &Instruction) -> bool {
    matches!(instruction.op0_register(), Register::EAX | Register::RAX)
}

/// Whether it is one of those that code consists of which finds out about its processor. Half of all that chance makes is not.
fn is_ordinary(instruction: &Instruction) -> bool {
    use Mnemonic::*;
    let is_byte = instruction.op0_register() == Register::AL
        || instruction.op1_register() == Register::AL && instruction.op0_kind() == OpKind::Memory;
    match instruction.mnemonic() {
        // Zeros decode as a sum of bytes.
        Add | Sub | Or => !is_byte,
        Mov | Movzx | Movsxd | Lea | Push | Pop | Pushfq | Popfq | Cld => true,
        And | Xor | Not | Inc | Dec | Shl | Shr | Sar | Bt | Bts | Btr | Cmp | Test => true,
        Cmove | Cmovne | Cmovb | Cmovae | Sete | Setne | Xorps => true,
        Call | Jmp | Ret | Leave | Nop | Endbr64 | Int3 | Ud2 => true,
        Cpuid | Xgetbv | Rdtsc | Rdtscp | Lfence | Mfence => true,
        // Which saves rbx.
        Xchg => [instruction.op0_register(), instruction.op1_register()].contains(&Register::RBX),
        Je | Jne | Jb | Jbe | Ja | Jae | Jl | Jle | Jg | Jge | Js | Jns => true,
        _ => (Register::XMM0..=Register::YMM15).contains(&instruction.op1_register()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chance_is_not_taken_for_code() {
        const PLACES: usize = 1_000_000;
        // xorshift64.
        let mut state = 0x9e37_79b9_7f4a_7c15_u64;
        let mut word = || {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            state.to_le_bytes()
        };
        let mut verdict = || {
            let mut words: [[u8; 8]; 32] = std::array::from_fn(|_| word());
            words[16][..2].copy_from_slice(&crate::CPUID);
            Decoded::of(0, words.as_flattened()).judge(16 * 8, false)
        };
        let verdicts: Vec<Verdict> = (0..PLACES).map(|_| verdict()).collect();
        let count = |wanted| verdicts.iter().filter(|it| **it == wanted).count();
        assert_eq!(count(Verdict::Instruction), 0);
        assert!(count(Verdict::Doubtful) < PLACES / 500);
    }
}
