//! Tables with a row for each relay. They are sorted vectors: a tree would stay half empty, since keys ascend. One that doubled would be a
//! third empty on average, and stay as large as it ever was.

use litemap::LiteMap;

/// Makes room for one more row, and up to a quarter more.
pub(super) fn make_room<T>(rows: &mut Vec<T>) {
    let spare = rows.len() / 8 + 4;
    if rows.len() == rows.capacity() {
        rows.reserve_exact(spare);
    } else if rows.capacity() > rows.len() + 2 * spare {
        rows.shrink_to(rows.len() + spare);
    }
}

/// As [`LiteMap::insert`], but it [makes room](make_room) itself.
pub(crate) fn insert<K: Ord, V>(table: &mut LiteMap<K, V>, key: K, value: V) -> Option<V> {
    let mut rows = std::mem::take(table).into_tuple_vec();
    make_room(&mut rows);
    *table = LiteMap::from_sorted_store_unchecked(rows);
    table.insert(key, value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_follows_the_rows_both_ways_and_seldom() {
        let (mut rows, mut changes) = (Vec::new(), 0);
        for length in (0..10_000).chain((0..10_000).rev()) {
            rows.truncate(length);
            let before = rows.capacity();
            make_room(&mut rows);
            assert!((length + 1..=length + length / 4 + 8).contains(&rows.capacity()));
            changes += u32::from(rows.capacity() != before);
            rows.push(0_u8);
        }
        assert!(changes < 150, "{changes}");
    }
}
