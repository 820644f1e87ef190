//! The stored bytes of opaque types must never change, and their binary forms are PostgreSQL's.

use crate::types::{binary, text};
use crate::{Context, Datum, Oid};

const ONE_TWO: &str = "3ff00000000000004000000000000000";
const ONE_TWO_ZERO: &str = "3ff000000000000040000000000000000000000000000000";
const CORNERS: &str = "3ff0000000000000400000000000000000000000000000000000000000000000";
const POLYGON: &str = "000000013ff00000000000004000000000000000";
const CLOSED_PATH: &str = "01000000013ff00000000000004000000000000000";

/// The type, a text, its stored bytes, and what PostgreSQL 15 sends for it.
const SAMPLES: &[(Oid, &str, &str, &str)] = &[
    (
        Oid::TSVECTOR,
        "a:1A,2 bc",
        "0000001200000002006100fffdfff8fff701626300",
        "0000000261000002c00100026263000000",
    ),
    (
        Oid::TSQUERY,
        "!a:*B <2> b",
        "00000004000000040004f14110f96200000003046848414361000401fffd",
        "0000000402040002010000620002010104016100",
    ),
    (
        Oid::VECTOR,
        "[1,-2]",
        "bf8000003fffffff",
        "000200003f800000c0000000",
    ),
    (Oid::HALFVEC, "[1,-2]", "bc003fff", "000200003c00c000"),
    (
        Oid::SPARSEVEC,
        "{2:1}/3",
        "fffffffebf80000000000003",
        "000000030000000100000000000000013f800000",
    ),
    (Oid::MONEY, "-$2.56", "7fffffffffffff00", "ffffffffffffff00"),
    (Oid::PG_LSN, "1/A", "000000010000000a", "000000010000000a"),
    (Oid::POINT, "1,2", ONE_TWO, ONE_TWO),
    (Oid::CIRCLE, "1,2,0", ONE_TWO_ZERO, ONE_TWO_ZERO),
    (Oid::LINE, "{1,2,0}", ONE_TWO_ZERO, ONE_TWO_ZERO),
    (Oid::LSEG, "1,2,0,0", CORNERS, CORNERS),
    (Oid::BOX, "0,2,1,0", CORNERS, CORNERS),
    (Oid::POLYGON, "1,2", POLYGON, POLYGON),
    (Oid::PATH, "1,2", CLOSED_PATH, CLOSED_PATH),
    (Oid::VARBIT, "101000001", "a541", "00000009a080"),
    (Oid::JSONPATH, "$.a", "242e61", "01242e226122"),
    (
        Oid::HSTORE,
        "bb=>1, a=>NULL",
        "000000020000000161ffffffff0000000262620000000131",
        "000000020000000161ffffffff0000000262620000000131",
    ),
];

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn sent(value: &Datum, ty: Oid) -> Vec<u8> {
    let mut bytes = Vec::new();
    binary::write(value, ty.into(), &mut bytes).unwrap();
    bytes
}

#[test]
fn stored_and_binary_forms_stay() {
    for (ty, written, stored, wire) in SAMPLES.iter().copied() {
        let value = text::parse(written, ty.into(), &Context::default()).unwrap();
        assert!(
            matches!(&value, Datum::Opaque(_, bytes) if hex(bytes) == stored),
            "{value:02x?}"
        );
        let bytes = sent(&value, ty);
        assert_eq!(hex(&bytes), wire);
        assert_eq!(sent(&binary::parse(&bytes, ty.into()).unwrap(), ty), bytes);
    }
}

#[test]
fn binary_forms_that_are_cut_short_are_refused() {
    for (ty, written, ..) in SAMPLES.iter().copied().filter(|(ty, ..)| *ty != Oid::JSONPATH) {
        let bytes = sent(&text::parse(written, ty.into(), &Context::default()).unwrap(), ty);
        for end in 0..bytes.len() {
            assert!(
                binary::parse(&bytes[..end], ty.into()).is_err(),
                "{written}: {end}"
            );
        }
    }
}
