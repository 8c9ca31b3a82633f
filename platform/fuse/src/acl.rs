//! The users and groups in lists of access: `linux/posix_acl_xattr.h`.

const HEADER_BYTES: usize = 4;
const ENTRY_BYTES: usize = 8;
const TAG_USER: u8 = 0x02;
const TAG_GROUP: u8 = 0x08;

/// Returns a list with other numbers for those whom it names. Whether it is sound is for others to say.
#[must_use]
pub fn with_ids(list: &[u8], other: impl Fn(u32) -> u32) -> Vec<u8> {
    let mut list = list.to_vec();
    let entries = list.get_mut(HEADER_BYTES..).unwrap_or_default();
    for [tag, _, _, _, id @ ..] in entries.as_chunks_mut::<ENTRY_BYTES>().0 {
        if matches!(*tag, TAG_USER | TAG_GROUP) {
            *id = other(u32::from_le_bytes(*id)).to_le_bytes();
        }
    }
    list
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_those_who_are_named_have_numbers() {
        let list = [2, 0, 0, 0, 1, 0, 7, 0, 255, 255, 255, 255, 2, 0, 6, 0, 232, 3, 0, 0];
        let back = with_ids(&with_ids(&list, |id| id + 100_000), |id| id - 100_000);
        assert_eq!(back, list);
        assert_eq!(with_ids(&list, |_| 0)[..16], list[..16]);
        assert_eq!(with_ids(&list, |_| 0)[16..], [0; 4]);
        assert_eq!(with_ids(b"x", |_| 0), b"x");
    }
}
