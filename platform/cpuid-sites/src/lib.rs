//! Finds the `cpuid` instructions of an ELF file for x86-64.
//!
//! Their two bytes are also inside other instructions, and in tables that lie among the code. What is found gets overwritten, so nothing is
//! found that may be either:
//!
//! ```text
//! decoding from before comes to the bytes? --no--> they are a part of something else
//!   are they in a function that unwinders know? --yes--> found
//!   how many instructions around them look like code? --few--> data
//!                                                     --some--> doubtful: nothing is known of the file
//!                                                     --many--> found
//! ```
//! Refuses: code that is made while a program runs. Bounds: memory for some MiB of text, and for the file's table of functions.

mod code;
mod elf;

use code::{Decoded, Verdict};
use elf::{Elf, Text};
use std::fs::File;
use std::io;

/// The instruction (Intel SDM, volume 2A).
const CPUID: [u8; 2] = [0x0f, 0xa2];
/// So much of a text is searched at a time.
const PIECE_BYTES: u64 = 1 << 20;
/// From so far before, decoding finds the boundaries of instructions by itself.
const AROUND_BYTES: u64 = 512;
/// No function is decoded from further before.
const FUNCTION_BYTES_MAX: u64 = 256 << 10;
/// Most places of a file that have the two bytes: by chance that is one in 64 KiB.
const PLACES_MAX: usize = 1 << 14;

/// Why it is not known where a file asks.
#[derive(Debug, thiserror::Error)]
pub enum Unknown {
    #[error("cannot be read: {0}")]
    Unread(#[from] io::Error),
    #[error("is no program or library")]
    Format,
    #[error("may have code or data at offset {0:#x}")]
    Doubtful(u64),
}

/// Returns the offsets of all `cpuid` in a file, in order. Reads all of its text, and leaves its offset alone.
///
/// # Errors
/// There may be others.
pub fn find(file: &File) -> Result<Vec<u64>, Unknown> {
    let elf = Elf::read(file)?;
    let (mut found, mut room) = (Vec::new(), 0..PLACES_MAX);
    for text in &elf.texts {
        let mut piece = text.addresses.start;
        while piece < text.addresses.end {
            let next = piece.saturating_add(PIECE_BYTES);
            for at in memchr::memmem::find_iter(&text.read(piece..next.saturating_add(1))?, &CPUID)
            {
                let at = piece + at as u64;
                match room.next().map_or(Ok(Verdict::Doubtful), |_| judge(&elf, text, at))? {
                    Verdict::Instruction => found.push(text.offset_of(at)),
                    Verdict::Doubtful => return Err(Unknown::Doubtful(text.offset_of(at))),
                    Verdict::Other => {}
                }
            }
            piece = next;
        }
    }
    found.sort_unstable();
    Ok(found)
}

/// What the two bytes at an address are.
fn judge(elf: &Elf, text: &Text<'_>, at: u64) -> io::Result<Verdict> {
    let last = elf.function_before(at).filter(|last| at - last.start <= FUNCTION_BYTES_MAX);
    let own = last.filter(|last| last.contains(&at));
    let start = match own {
        Some(function) => function.start,
        None => at.saturating_sub(AROUND_BYTES).max(last.map_or(0, |last| last.end)),
    };
    let start = start.max(text.addresses.start);
    let code = Decoded::of(start, &text.read(start..at.saturating_add(AROUND_BYTES))?);
    Ok(code.judge(at, own.is_some()))
}
