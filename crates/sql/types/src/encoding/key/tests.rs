use std::cmp::Ordering;

use proptest::prelude::*;

use super::*;
use crate::encoding::samples::{types, value, values};
use crate::types::order::compare;

/// Two rows with two columns, and for each column its type and whether it is descending.
fn rows() -> impl Strategy<Value = ([(Oid, bool); 2], [[Datum; 2]; 2])> {
    [(types(), any::<bool>()), (types(), any::<bool>())].prop_flat_map(|columns| {
        let row = columns.map(|(ty, _)| values(ty));
        (Just(columns), [row.clone(), row])
    })
}

fn key(columns: &[(Oid, bool); 2], row: &[Datum; 2]) -> Vec<u8> {
    let mut key = Vec::new();
    for ((_, descending), value) in columns.iter().zip(row) {
        append(value, *descending, &mut key);
    }
    key
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn keys_sort_like_rows((columns, [a, b]) in rows()) {
        let expected = columns.iter().zip(a.iter().zip(&b)).fold(Ordering::Equal, |order, ((_, descending), (a, b))| {
            let next = compare(a, b);
            order.then(if *descending { next.reverse() } else { next })
        });
        prop_assert_eq!(key(&columns, &a).cmp(&key(&columns, &b)), expected);
    }

    #[test]
    fn keys_are_read_as_equal_values((columns, [row, _]) in rows()) {
        let key = key(&columns, &row);
        let mut rest = key.as_slice();
        for ((ty, descending), value) in columns.iter().zip(&row) {
            let read = take(&mut rest, *ty, *descending).unwrap();
            prop_assert_eq!(compare(&read, value), Ordering::Equal, "{:?}", read);
            if is_exact(*ty) {
                prop_assert_eq!(format!("{read:?}"), format!("{value:?}"));
            }
        }
        prop_assert!(rest.is_empty());
    }

    #[test]
    fn truncated_keys_are_refused((columns, [row, _]) in rows()) {
        let ((ty, descending), mut key) = (columns[0], Vec::new());
        append(&row[0], descending, &mut key);
        for len in 0..key.len() {
            let read = take(&mut &key[..len], ty, descending);
            prop_assert_eq!(read.err().map(|error| error.code), Some("XX001"), "{} of {:?}", len, key);
        }
    }

    #[test]
    fn random_keys_are_corrupt_or_hold_a_value(bytes in prop::collection::vec(any::<u8>(), 0..12), ty in types()) {
        let mut rest = bytes.as_slice();
        match take(&mut rest, ty, false) {
            Ok(_) => prop_assert!(rest.len() < bytes.len()),
            Err(error) => prop_assert_eq!((error.code, rest), ("XX001", bytes.as_slice())),
        }
    }
}

/// A stored format: these bytes must never change.
#[test]
fn golden_bytes() {
    for (text, ty, descending, expected) in [
        ("0", Oid::INT4, false, "11"),
        ("221", Oid::INT8, false, "ee"),
        ("222", Oid::INT8, false, "efde"),
        ("70000", Oid::INT4, false, "f1011170"),
        ("-1", Oid::INT2, false, "10ff"),
        ("-257", Oid::INT2, false, "0ffeff"),
        ("1", Oid::INT4, true, "ed"),
        ("t", Oid::BOOL, false, "12"),
        ("1.5", Oid::FLOAT8, false, "01bff8000000000000"),
        ("-1.5", Oid::FLOAT4, false, "01403fffff"),
        ("abc", Oid::TEXT, false, "61626300"),
        ("\\x0001ff", Oid::BYTEA, false, "0101010102ff00"),
        ("12.5", Oid::NUMERIC, false, "04120d3300"),
        ("-12.50", Oid::NUMERIC, false, "02edf2ccff"),
        ("0.00", Oid::NUMERIC, false, "03"),
        ("{1,null}", Oid(1007), false, "011201ff001212"),
        ("{\"a\": [1]}", Oid::JSONB, false, "0812610007120404120200"),
        (
            "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11",
            Oid::UUID,
            false,
            "01a0eebc999c0b4ef8bb6d6bb9bd380a11",
        ),
    ] {
        let mut bytes = Vec::new();
        append(&value(text, ty), descending, &mut bytes);
        let bytes: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(bytes, expected, "{text}");
    }
    let mut null = Vec::new();
    append(&Datum::Null, false, &mut null);
    append(&Datum::Null, true, &mut null);
    assert_eq!(null, [0xff, 0x00]);
}

#[test]
fn keys_sort_as_in_postgresql() {
    let types = [
        ("boolean", Oid::BOOL),
        ("smallint", Oid::INT2),
        ("integer", Oid::INT4),
        ("bigint", Oid::INT8),
        ("real", Oid::FLOAT4),
        ("double precision", Oid::FLOAT8),
        ("numeric", Oid::NUMERIC),
        ("text", Oid::TEXT),
        ("varchar", Oid::VARCHAR),
        ("bytea", Oid::BYTEA),
        ("date", Oid::DATE),
        ("time", Oid::TIME),
        ("timetz", Oid::TIMETZ),
        ("timestamp", Oid::TIMESTAMP),
        ("timestamptz", Oid::TIMESTAMPTZ),
        ("interval", Oid::INTERVAL),
        ("uuid", Oid::UUID),
        ("oid", Oid::OID),
        ("jsonb", Oid::JSONB),
        ("integer[]", Oid(1007)),
        ("text[]", Oid(1009)),
    ];
    let lines = include_str!("postgres.txt").lines().skip(1);
    assert_eq!(lines.clone().count(), types.len());
    for (line, (name, ty)) in lines.zip(types) {
        let values = line
            .strip_prefix(name)
            .and_then(|rest| rest.strip_prefix(": "))
            .unwrap();
        // The keys of equal values are equal.
        let groups = values.split(" < ").map(|group| {
            let keys = group.split(" = ").map(|text| {
                let mut key = Vec::new();
                append(&value(text, ty), false, &mut key);
                key
            });
            let mut keys: Vec<_> = keys.collect();
            keys.dedup();
            assert_eq!(keys.len(), 1, "{name}: {group}");
            keys.remove(0)
        });
        let groups: Vec<_> = groups.collect();
        let wrong = groups.windows(2).position(|pair| pair[0] >= pair[1]);
        assert_eq!(wrong, None, "{name}: the place in {line}");
    }
}

fn index_key(text: &str, descending: bool) -> Vec<u8> {
    let mut key = Vec::new();
    append_to_index(&Datum::text(text), descending, &mut key);
    key
}

fn stack_trace(frames: usize) -> String {
    let frame = |number: usize| format!("at frame {} of the handler {}\n", number % 7, number % 11);
    (0..frames).map(frame).collect::<Vec<_>>().concat()
}

#[test]
fn long_values_keep_their_order_and_are_read_back() {
    let (trace, mut texts) = (stack_trace(400), Vec::new());
    // Around the end of the plain bytes, and around the longest run of one byte.
    for length in [4_094, 4_095, 4_096, 4_097, 4_222, 4_223, 4_224, 9_000] {
        for end in ["", "\u{1}", "\u{2}at frame 3", "f", "\u{e9} of the handler"] {
            texts.push(format!("{}{end}", &trace[..length]));
        }
    }
    texts.sort();
    texts.dedup();
    for descending in [false, true] {
        let mut keys = Vec::new();
        for text in &texts {
            let mut key = index_key(text, descending);
            append_to_index(&Datum::Int4(7), false, &mut key);
            let mut rest = key.as_slice();
            let read = take(&mut rest, Oid::TEXT, descending).unwrap();
            assert_eq!(read.as_text(), Some(text.as_str()));
            assert_eq!(rest, [ZERO + 7]);
            assert!(take(&mut &key[..key.len() - 2], Oid::TEXT, descending).is_err());
            keys.push(key);
        }
        assert!(keys.is_sorted_by(|a, b| if descending { a > b } else { a < b }));
    }
}

#[test]
fn long_values_are_compressed_as_in_release_0_1_30() {
    let text = stack_trace(150) + &"x".repeat(100_000) + "\u{1}at frame 3 of the end";
    let steps = b"\x032\xf56\x99xxxxx\x7f\x01\x86\x9b\x01\x02\x02at f\xfa3\x08end\x01\x01\x00";
    let stored = [&text.as_bytes()[..PLAIN_BYTES], &steps[..]].concat();
    assert_eq!(index_key(&text, false), stored);
    let read = take(&mut stored.as_slice(), Oid::TEXT, false).unwrap();
    assert_eq!(read.as_text(), Some(text.as_str()));
}

#[test]
fn a_key_that_is_too_long_is_cut_and_keeps_its_place() {
    let start = "x".repeat(1 << 20);
    let keys = ["x", &"x".repeat(20_000), "y"].map(|end| index_key(&format!("{start}{end}"), false));
    assert_eq!(keys[1].len(), MAX_KEY_BYTES + 1);
    assert!(keys[0].len() < MAX_KEY_BYTES && keys.is_sorted_by(|a, b| a < b));
}
