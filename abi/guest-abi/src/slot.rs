//! Where a rewritten system call is made: a *slot*, which its site jumps to. Whoever says where a thread is has to know the two apart.
//!
//! ```text
//! at 0          lea rcx, [TAIL]; (mov eax, imm32); jmp gs:[entry]
//! at FORM_AT    which form, and the length of the moved instruction
//! at TAIL_AT    the moved instruction; jmp behind it
//! at CALL_AT    address of the site's call instruction
//! at TRAP_AT    syscall; jmp TAIL     for calls that the shim wants to see as a trap
//! ```

/// Bytes of a slot; slots are aligned to it.
pub const SLOT_BYTES: u64 = 64;
/// What a slot holds.
pub type Slot = [u8; 64];
const _: () = assert!(size_of::<Slot>() as u64 == SLOT_BYTES);
/// Which form of site a slot is for, and in the next byte the length of the moved instruction.
pub const FORM_AT: usize = 22;
/// Where a slot goes on after the call.
pub const TAIL_AT: u64 = 24;
/// Where the address of the site's call instruction is.
pub const CALL_AT: usize = 48;
/// The slot's trap.
pub const TRAP_AT: u64 = 56;
const TRAP_INDEX: usize = 56;
const _: () = assert!(TRAP_INDEX as u64 == TRAP_AT);
/// How every slot begins.
pub const BEGINNING: [u8; 7] = [0x48, 0x8d, 0x0d, 17, 0, 0, 0];
const _: () = assert!(TAIL_AT == 7 + 17);
/// `syscall`, and a jump to the tail.
pub const TRAP: [u8; 4] = [0x0f, 0x05, 0xeb, 0xdc];
const _: () = assert!(TAIL_AT + 0x100 == TRAP_AT + 4 + 0xdc);
/// Bytes of the call instruction.
pub const CALL_BYTES: u64 = 2;
/// Bytes of the load of a number, right before the call.
pub const LOAD_BYTES: u64 = 5;
/// Where a stub loads the number.
pub const LOAD_AT: u64 = 7;
/// The opcode of the relative jump that a site becomes: in the place of the load, or of the call and what follows.
pub const JUMP: u8 = 0xe9;
/// Bytes of that jump.
pub const JUMP_BYTES: u64 = 5;

/// What a written slot says of its site.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Site {
    /// Address of the call instruction.
    pub call: u64,
    is_loaded: bool,
    moved: u64,
}

impl Site {
    /// Reads it back from a slot's bytes.
    #[must_use]
    pub fn of(slot: &Slot) -> Site {
        let mut call = [0; 8];
        call.copy_from_slice(&slot[CALL_AT..CALL_AT + 8]);
        Site {
            call: u64::from_le_bytes(call),
            is_loaded: slot[FORM_AT] != 0,
            moved: u64::from(slot[FORM_AT + 1]),
        }
    }

    /// The same for bytes that may be anything.
    #[must_use]
    pub fn found(bytes: &Slot) -> Option<Site> {
        let is_slot = bytes.starts_with(&BEGINNING) && bytes[TRAP_INDEX..].starts_with(&TRAP);
        is_slot.then(|| Site::of(bytes))
    }

    /// First address of the jump.
    #[must_use]
    pub const fn start(self) -> u64 {
        if self.is_loaded { self.call - LOAD_BYTES } else { self.call }
    }

    /// Address behind the call instruction.
    #[must_use]
    pub const fn after(self) -> u64 {
        self.call + CALL_BYTES
    }

    /// Whether the address behind the call is inside the jump.
    #[must_use]
    pub const fn hides_after(self) -> bool {
        !self.is_loaded
    }

    /// What the guest is to see instead of an address `offset` bytes into the slot.
    #[must_use]
    pub const fn shown(self, offset: u64) -> u64 {
        if offset <= LOAD_AT {
            self.start()
        } else if offset < TAIL_AT || offset == TRAP_AT {
            self.call
        } else if offset == TAIL_AT || offset > TRAP_AT {
            self.after()
        } else {
            self.after() + self.moved
        }
    }
}

/// Where the bytes at `start` lead, if they are a jump. It is a rewritten site's if a slot is there that says so.
#[must_use]
pub fn target(start: u64, bytes: [u8; 5]) -> Option<u64> {
    let [JUMP, distance @ ..] = bytes else { return None };
    Some(start.wrapping_add(JUMP_BYTES).wrapping_add_signed(i32::from_le_bytes(distance).into()))
}
