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
