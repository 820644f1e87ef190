use std::cmp::Ordering;

use proptest::prelude::*;

use super::*;
use crate::Context;
use crate::encoding::samples::{ENUM, types, values};
use crate::types::order::compare;

proptest! {
    /// Only values that PostgreSQL does not have are refused, such as dates after its last one.
    #[test]
    fn values_are_read_as_sent((ty, value) in types().prop_flat_map(|ty| (Just(ty), values(ty)))) {
        prop_assume!(!value.is_null());
        let mut bytes = Vec::new();
        write(&value, ty.into(), &mut bytes).unwrap();
        match parse(&bytes, ty.into()) {
            Ok(read) => prop_assert_eq!(compare(&read, &value), Ordering::Equal),
            Err(error) => prop_assert!(error.code == "22008" || ty.built_in().is_none(), "{error}"),
        }
    }

    #[test]
    fn values_of_the_wrong_length_are_refused((ty, value) in types().prop_flat_map(|ty| (Just(ty), values(ty)))) {
        // These end where their message ends.
        prop_assume!(!value.is_null() && !matches!(ty, Oid::TEXT | Oid::BYTEA | Oid::JSONB | ENUM));
        let mut bytes = Vec::new();
        write(&value, ty.into(), &mut bytes).unwrap();
        let whole = bytes.len();
        bytes.push(0);
        for len in (0..=bytes.len()).filter(|len| *len != whole) {
            prop_assert!(parse(&bytes[..len], ty.into()).is_err(), "{len} of {bytes:?}");
        }
    }

    #[test]
    fn random_values_are_refused_or_can_be_sent_again(bytes in prop::collection::vec(prop_oneof![0..3u8, any::<u8>()], 0..40), ty in types()) {
        // The catalog reads the labels of enums.
        prop_assume!(ty != ENUM);
        match parse(&bytes, ty.into()) {
            Ok(value) => {
                let mut sent = Vec::new();
                write(&value, ty.into(), &mut sent).unwrap();
                prop_assert_eq!(compare(&parse(&sent, ty.into()).unwrap(), &value), Ordering::Equal);
            }
            // PostgreSQL too reports an unknown version of jsonb as an internal error.
            Err(error) => prop_assert!(!error.code.starts_with("XX") || ty == Oid::JSONB, "{error}"),
        }
    }
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Writes the value that a text stands for, and checks that it can be read again.
fn sent(text: &str, oid: Oid) -> String {
    let context = Context::default();
    let value = text::parse(text, oid.into(), &context).unwrap();
    let mut bytes = Vec::new();
    write(&value, oid.into(), &mut bytes).unwrap();
    let again = parse(&bytes, oid.into()).unwrap();
    let mut echo = String::new();
    text::write(&again, oid.into(), &context, &mut echo);
    let mut expected = String::new();
    text::write(&value, oid.into(), &context, &mut expected);
    assert_eq!(echo, expected);
    hexadecimal(&bytes)
}

#[test]
fn numerics() {
    for (text, bytes) in [
        ("0", "0000000000000000"),
        ("0.00", "0000000000000002"),
        ("1", "00010000000000000001"),
        ("-1.50", "000200004000000200011388"),
        ("12345.6789", "0003000100000004000109291a85"),
        ("10000", "00010001000000000001"),
        ("0.0001", "0001ffff000000040001"),
        ("0.00001234", "0001fffe0000000804d2"),
        (
            "123456789012345678901234567890.5",
            "0009000700000001000c0d801ed204d2162e23340d801ed21388",
        ),
        ("NaN", "00000000c0000000"),
        ("Infinity", "00000000d0000020"),
        ("-Infinity", "00000000f0000020"),
        ("1000000000000", "00010003000000000001"),
        ("99990000.00", "0001000100000002270f"),
        ("1e-10", "0001fffd0000000a0064"),
        ("0.00010", "0001ffff000000050001"),
    ] {
        assert_eq!(sent(text, Oid::NUMERIC), bytes, "{text}");
    }
}

#[test]
fn other_types() {
    assert_eq!(
        sent("{1,2,null}", Oid(1007)),
        "000000010000000100000017000000030000000100000004000000010000000400000002ffffffff"
    );
    assert_eq!(
        sent("[0:1][1:1]={{a},{b}}", Oid(1009)),
        "0000000200000000000000190000000200000000000000010000000100000001610000000162"
    );
    assert_eq!(sent("{}", Oid(1007)), "000000000000000000000017");
    assert_eq!(sent("a", Oid::CHAR), "61");
    assert_eq!(sent("t", Oid::BOOL), "01");
    assert_eq!(sent("{\"a\": 1}", Oid::JSONB), "017b2261223a20317d");
    let record = Datum::Record([Datum::Int4(1), Datum::text("x"), Datum::Null].into());
    let mut bytes = Vec::new();
    write(&record, Oid::RECORD.into(), &mut bytes).unwrap();
    assert!(hexadecimal(&bytes).starts_with("0000000300000017000000040000000100000019000000017800"));
    let interval = Datum::Interval(Interval {
        months: 1,
        days: 2,
        micros: 3_000_000,
    });
    bytes.clear();
    write(&interval, Oid::INTERVAL.into(), &mut bytes).unwrap();
    assert_eq!(hexadecimal(&bytes), "00000000002dc6c00000000200000001");
}

#[test]
fn malformed_values() {
    let code = |bytes: &[u8], oid: Oid| parse(bytes, oid.into()).unwrap_err().code;
    assert_eq!(code(&[0, 0, 1], Oid::INT4), "08P01");
    assert_eq!(code(&[0, 0, 0, 0, 1], Oid::INT4), "22P03");
    assert_eq!(code(&[0xff], Oid::TEXT), "22021");
    assert_eq!(code(&[2, b'1'], Oid::JSONB), "XX000");
    // An array that claims more elements than the message can hold.
    let mut array = Vec::new();
    for number in [1, 0, 23, i32::MAX, 1] {
        array.extend(number.to_be_bytes());
    }
    assert_eq!(code(&array, Oid(1007)), "08P01");
}
