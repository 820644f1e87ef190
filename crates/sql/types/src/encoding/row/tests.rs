use proptest::prelude::*;

use super::*;
use crate::encoding::samples::{ENUM, types, value, values};

/// Reads the columns of a row that `is_wanted` names, and skips the others.
fn decode_columns(bytes: &[u8], is_wanted: impl Fn(u32) -> bool) -> SqlResult<Vec<(u32, Datum)>> {
    let mut values = Vec::new();
    let mut reader = Reader::new(bytes)?;
    while let Some(column) = reader.column() {
        if is_wanted(column) {
            values.push((column, reader.take()?));
        } else {
            reader.skip()?;
        }
    }
    Ok(values)
}

proptest! {
    #[test]
    fn rows_are_read_as_written(
        row in prop::collection::vec((any::<u32>(), types().prop_flat_map(values)), 0..5),
        wanted in any::<u32>(),
    ) {
        let mut bytes = Vec::new();
        encode(&row.iter().map(|(column, value)| (*column, value)).collect::<Vec<_>>(), &mut bytes);
        let expected: Vec<_> = row.into_iter().filter(|(_, value)| !value.is_null()).collect();
        prop_assert_eq!(format!("{:?}", decode(&bytes).unwrap()), format!("{expected:?}"));
        let some: Vec<_> = expected.into_iter().filter(|(column, _)| *column > wanted).collect();
        let read = decode_columns(&bytes, |column| column > wanted).unwrap();
        prop_assert_eq!(format!("{read:?}"), format!("{some:?}"));
    }

    #[test]
    fn rows_that_end_within_a_value_are_refused(column in any::<u32>(), value in types().prop_flat_map(values)) {
        let mut bytes = Vec::new();
        encode(&[(column, &value)], &mut bytes);
        for (len, is_wanted) in (1..bytes.len()).flat_map(|len| [(len, true), (len, false)]) {
            let read = decode_columns(&bytes[..len], |_| is_wanted);
            prop_assert_eq!(read.err().map(|error| error.code), Some("XX001"), "{} of {:?}", len, bytes);
        }
    }

    #[test]
    fn random_rows_are_corrupt_or_can_be_skipped_too(bytes in prop::collection::vec(any::<u8>(), 0..20)) {
        match (decode(&bytes), decode_columns(&bytes, |_| false)) {
            (Ok(_), skipped) => prop_assert!(skipped.is_ok_and(|values| values.is_empty())),
            (Err(error), _) => prop_assert_eq!(error.code, "XX001"),
        }
    }
}

/// A stored format: these bytes must never change.
#[test]
fn golden_bytes() {
    let record = Datum::Record([Datum::Int4(1), Datum::Null].into());
    let label = EnumValue {
        oid: ENUM,
        ordinal: 2,
        label: "red".into(),
    };
    for (value, expected) in [
        (Datum::Bool(true), "22"),
        (Datum::Int2(-1), "2301"),
        (Datum::Int4(1), "2402"),
        (Datum::Int8(300), "25d804"),
        (Datum::Float4(1.5), "260000c03f"),
        (Datum::Float8(1.5), "27000000000000f83f"),
        (value("-12.50", Oid::NUMERIC), "2803041efb"),
        (value("NaN", Oid::NUMERIC), "2902"),
        (Datum::text("abc"), "2a03616263"),
        (value("\\x00ff", Oid::BYTEA), "2b0200ff"),
        (Datum::Date(9000), "2cd08c01"),
        (Datum::Time(1), "2d02"),
        (Datum::TimeTz(1, -3600), "2e029f38"),
        (Datum::Timestamp(1), "2f0100000000000000"),
        (Datum::TimestampTz(-1), "30ffffffffffffffff"),
        (
            Datum::Interval(Interval {
                months: 1,
                days: -1,
                micros: 2,
            }),
            "31020104",
        ),
        (Datum::Uuid([7; 16]), "3207070707070707070707070707070707"),
        (value("{}", Oid::JSON), "33027b7d"),
        (
            value("{\"a\": [1, \"b\", null]}", Oid::JSONB),
            "340e0601016105030302000104016200",
        ),
        (Datum::Oid(Oid(300)), "35ac02"),
        (Datum::Enum(label), "36a09c0104"),
        (value("{1,null}", Oid(1007)), "370717010202040200"),
        (record, "3803040200"),
    ] {
        let mut bytes = Vec::new();
        encode(&[(1, &value)], &mut bytes);
        let bytes: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(bytes, expected, "{value:?}");
    }
    let mut bytes = Vec::new();
    let [first, second] = [Datum::Int4(1), Datum::Bool(false)];
    encode(&[(1, &first), (2, &Datum::Null), (300, &second)], &mut bytes);
    assert_eq!(bytes, [0x24, 2, 0xe1, 0x4a]);
}

#[test]
fn labels_are_filled_in() {
    let place = |ordinal| {
        Datum::Enum(EnumValue {
            oid: ENUM,
            ordinal,
            label: "".into(),
        })
    };
    let array = Datum::Array(Array::new(ENUM, vec![place(1), Datum::Null]).into());
    let record = Datum::Record([array, place(2), Datum::Int4(3)].into());
    let filled = record.with_labels(&|ty, ordinal| {
        assert_eq!(ty, ENUM);
        format!("label {ordinal}").into()
    });
    let mut text = String::new();
    crate::types::text::write(&filled, Oid::RECORD.into(), &crate::Context::default(), &mut text);
    assert_eq!(text, "(\"{\"\"label 1\"\",NULL}\",\"label 2\",3)");
}

#[test]
fn a_value_is_located_without_its_header() {
    let (text, number, mut bytes) = (Datum::text("abc"), Datum::Int4(300), Vec::new());
    encode(
        &[(1, &text), (2, &Datum::Null), (300, &number), (301, &text)],
        &mut bytes,
    );
    let found = [1, 2, 300, 301].map(|column| bytes_around(&bytes, column));
    assert_eq!(found, [Some((1, 9)), None, Some((7, 5)), Some((10, 0))]);
}

#[test]
fn copied_and_new_values_make_the_same_row_as_encoding_all() {
    let (number, text) = (Datum::Int4(-300), Datum::text("carried"));
    let (mut old, mut expected) = (Vec::new(), Vec::new());
    encode(
        &[(0, &number), (1, &text), (2, &text), (4, &text), (90, &number)],
        &mut old,
    );
    encode(&[(1, &text), (2, &number), (90, &number)], &mut expected);
    let mut old = Reader::new(&old).unwrap();
    let mut new = large::Builder::in_buffer(Vec::new());
    assert!(new.add_from(1, &mut old).unwrap());
    assert!(new.add_value(2, &number));
    assert!(!new.add_from(3, &mut old).unwrap());
    assert!(!new.add_value(4, &Datum::Null));
    assert!(new.add_from(90, &mut old).unwrap());
    assert!(!new.add_from(91, &mut old).unwrap());
    assert_eq!(new.finish(), expected);
}
