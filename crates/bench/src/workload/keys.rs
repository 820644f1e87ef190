//! The keys and values of the users table.

use std::ops::Range;

use bytes::Bytes;
use rand::RngExt;

/// The range that contains the keys of all users.
pub const USERS: Range<&[u8]> = b"user".as_slice()..b"uses".as_slice();

/// The key of a user. Different indices have different keys, and those of neighbours are far apart.
pub fn user(index: u64) -> Bytes {
    Bytes::from(format!("user{:016x}", scatter(index)))
}

/// The end key of a scan that starts at user `index` and should find `rows` rows, if the table has
/// `count` keys: on average there are twice as many rows before it. Scans need an end because etcd
/// counts all keys of a range, whatever the limit is.
pub fn end_of_scan(index: u64, rows: u32, count: u64) -> Bytes {
    let width = u64::MAX / count.max(1);
    match scatter(index).checked_add(width.saturating_mul(u64::from(rows) * 2)) {
        Some(end) => Bytes::from(format!("user{end:016x}")),
        None => Bytes::from_static(USERS.end),
    }
}

/// The key that divides the users into two equal halves.
pub const USERS_MIDDLE: &str = "user8";

/// A bijection of 64-bit numbers that spreads neighbours (the finalizer of SplitMix64).
fn scatter(index: u64) -> u64 {
    let mut mixed = index.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// The characters of values.
const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// A value of random characters of base64.
pub fn value(random: &mut impl RngExt, length: usize) -> Bytes {
    let mut value = vec![0; length];
    random.fill_bytes(&mut value);
    for byte in &mut value {
        *byte = LETTERS[usize::from(*byte % 64)];
    }
    value.into()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_scan_range_has_enough_rows_and_few_more() {
        const COUNT: u64 = 10_000;
        let keys: BTreeSet<Bytes> = (0..COUNT).map(user).collect();
        for index in 0..500 {
            let (from, end) = (user(index), end_of_scan(index, 100, COUNT));
            let there = keys.range(from.clone()..end).count();
            let to_the_end = keys.range(from..).count();
            assert!(
                (100.min(to_the_end)..300).contains(&there),
                "{there} of {to_the_end}"
            );
        }
    }

    #[test]
    fn keys_are_distinct_and_in_both_halves_of_the_table() {
        let keys: BTreeSet<Bytes> = (0..10_000).map(user).collect();
        assert_eq!(keys.len(), 10_000);
        assert!(keys.iter().all(|key| USERS.contains(&key.as_ref())));
        let low = keys.iter().filter(|key| key.as_ref() < USERS_MIDDLE.as_bytes());
        let low = low.count();
        assert!((4_800..5_200).contains(&low), "{low} in the lower half");
    }
}
