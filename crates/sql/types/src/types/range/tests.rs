use super::*;
use crate::Context;
use crate::encoding::{key, row};
use crate::types::{binary, text};

fn value(written: &str, ty: Oid) -> Datum {
    text::parse(written, ty.into(), &Context::default()).unwrap()
}

fn key_of(value: &Datum) -> Vec<u8> {
    let mut bytes = Vec::new();
    key::append(value, false, &mut bytes);
    bytes
}

#[test]
fn keys_sort_as_ranges_do_and_all_forms_keep_them() {
    let ranges = [
        "empty", "(,1)", "(,1]", "(,)", "[1,1]", "[1,2)", "[1,2]", "[1,)", "(1,2)", "[2,3)",
    ];
    let multiranges = [
        "{}",
        "{(,1)}",
        "{[1,2)}",
        "{[1,2),(2,3)}",
        "{[1,2),[3,4)}",
        "{[1,2]}",
    ];
    for (ty, sorted) in [(Oid::NUMRANGE, &ranges[..]), (Oid::NUMMULTIRANGE, &multiranges)] {
        let values: Vec<Datum> = sorted.iter().map(|written| value(written, ty)).collect();
        assert!(values.is_sorted_by(|a, b| order::compare(a, b).is_lt() && key_of(a) < key_of(b)));
        for value in &values {
            let (mut stored, mut sent) = (Vec::new(), Vec::new());
            row::encode(&[(1, value)], &mut stored);
            binary::write(value, ty.into(), &mut sent).unwrap();
            for copy in [
                key::take(&mut key_of(value).as_slice(), ty, false).unwrap(),
                row::decode(&stored).unwrap().remove(0).1,
                binary::parse(&sent, ty.into()).unwrap(),
            ] {
                assert!(order::compare(value, &copy).is_eq(), "{value:?} became {copy:?}");
            }
        }
    }
}

#[test]
fn stored_bytes_stay_the_same() {
    let range = value("[1,)", Oid::INT4RANGE);
    let mut stored = Vec::new();
    row::encode(&[(1, &range)], &mut stored);
    assert_eq!(stored, [60, 7, 0xc0, 0x1e, 1, 4, 2, 0, 0]);
    assert_eq!(key_of(&range), [1, 1, 0x12, 0, 2, 0]);
    assert_eq!(key_of(&value("aB", Oid::CITEXT)), [1, b'a', b'b', 0]);
}
