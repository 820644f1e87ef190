//! Which keys a watch sees.

use crate::{Key, KeyRange, TABLES_PREFIX};

/// The keys from this one on belong to the system.
pub const RESERVED_KEYS: &[u8] = &[0xff; 32];
/// The first key after those of SQL.
const TABLES_END: &[u8] = b"\xffT";

/// All keys of SQL.
pub fn table_keys() -> KeyRange {
    KeyRange::new(Key::from_static(TABLES_PREFIX), Key::from_static(TABLES_END))
}

/// The parts of `keys` that a watch sees: ascending, and none of them empty. Never the reserved
/// keys, and those of SQL only `with_tables`.
pub fn watched_spans(keys: &KeyRange, with_tables: bool) -> Vec<KeyRange> {
    let span = |start, end| KeyRange::new(Key::from_static(start), Key::from_static(end));
    let first: &'static [u8] = &[];
    let visible = match with_tables {
        true => vec![span(first, RESERVED_KEYS)],
        false => vec![span(first, TABLES_PREFIX), span(TABLES_END, RESERVED_KEYS)],
    };
    visible
        .iter()
        .filter_map(|span| span.intersection(keys))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_sees_no_reserved_key_and_tables_only_on_request() {
        assert_eq!(table_keys(), KeyRange::prefix(TABLES_PREFIX.into()));
        let sees = |key: &[u8], with_tables| {
            let spans = watched_spans(&KeyRange::all(), with_tables);
            spans.iter().any(|span| span.contains(key))
        };
        let keys: [&[u8]; 6] = [b"a", b"\xffR\xff", b"\xffS", b"\xffS\xff", b"\xffT", &[0xff; 33]];
        assert_eq!(
            keys.map(|key| sees(key, false)),
            [true, true, false, false, true, false]
        );
        assert_eq!(
            keys.map(|key| sees(key, true)),
            [true, true, true, true, true, false]
        );
        assert!(watched_spans(&table_keys(), false).is_empty());
    }
}
