//! `cpuid` instructions in text that is about to run, which a table can answer.
//!
//! On a virtual machine each leaves for the hypervisor, and a dynamic linker executes dozens. Those that lie right behind
//! the load of a steady leaf's number are [known](super::known), and the load becomes a jump as that of a call does.
//!
//! ```text
//! b8 leaf, 0f a2  ->  e9 rel32, 0f a2       slot at 0: mov rcx, ANSWER; mov eax, [rcx]; mov ebx, [rcx + 4]
//!                                                      mov edx, [rcx + 12]; jmp TAIL
//!                                        at TAIL_AT:   mov ecx, [rcx + 8]; jmp behind the site
//! ```

use super::{CALL_AT, CALL_BYTES, FORM_AT, Slot, TAIL_AT, Writer};

/// The slot of a site whose `cpuid` lies at `call`; the answer is at `answer`, in the order eax, ebx, ecx, edx.
#[must_use]
pub fn slot(call: u64, answer: u64) -> Option<Slot> {
    let mut out = Writer { bytes: [0xcc; size_of::<Slot>()], at: 0 };
    let jump_to = |from: usize, to: u64| (to.wrapping_sub(from as u64 + 2) & 0xff) as u8;
    out.put(&[0x48, 0xb9]);
    out.put(&answer.to_le_bytes());
    out.put(&[0x8b, 0x01, 0x8b, 0x59, 0x04, 0x8b, 0x51, 0x0c]);
    let to_tail = jump_to(out.at, TAIL_AT);
    out.put(&[0xeb, to_tail]);
    debug_assert!(out.at <= FORM_AT);
    out.at = FORM_AT;
    out.put(&[1, 0]);
    out.at = usize::try_from(TAIL_AT).ok()?;
    out.put(&[0x8b, 0x49, 0x08, 0xff, 0x25, 0, 0, 0, 0]);
    out.put(&(call + CALL_BYTES).to_le_bytes());
    debug_assert!(out.at <= CALL_AT);
    out.at = CALL_AT;
    out.put(&call.to_le_bytes());
    Some(out.bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_what_its_listing_says() {
        let slot = slot(0x7f00_0000_1234, 0x7000_0810_0010).expect("a slot");
        assert_eq!(slot[..10], [0x48, 0xb9, 0x10, 0, 0x10, 0x08, 0, 0x70, 0, 0]);
        assert_eq!(slot[18..20], [0xeb, 4]);
        assert_eq!(slot[24..33], [0x8b, 0x49, 0x08, 0xff, 0x25, 0, 0, 0, 0]);
        assert_eq!(slot[33..41], 0x7f00_0000_1236_u64.to_le_bytes());
        let site = super::super::Site::of(&slot);
        assert_eq!((site.call, site.start()), (0x7f00_0000_1234, 0x7f00_0000_122f));
        assert!(!site.hides_after());
    }
}
