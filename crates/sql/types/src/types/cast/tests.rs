use super::*;
use CastContext::{Assignment, Explicit, Implicit};

/// Converts the value that a text stands for, and shows the result.
fn converted(text: &str, from: Oid, to: impl Into<Type>, is_explicit: bool) -> String {
    let context = Context::default();
    let to = to.into();
    let value = text::parse(text, from.into(), &context).unwrap();
    match cast(value, from.into(), to, is_explicit, &context) {
        Ok(value) => {
            let mut out = String::new();
            text::write(&value, to, &context, &mut out);
            out
        }
        Err(error) => format!("{}: {}", error.code, error.message),
    }
}

#[test]
fn contexts() {
    for (from, to, expected) in [
        (Oid::INT4, Oid::INT8, Some(Implicit)),
        (Oid::INT8, Oid::INT4, Some(Assignment)),
        (Oid::INT4, Oid::BOOL, Some(Explicit)),
        (Oid::INT8, Oid::BOOL, None),
        (Oid::FLOAT8, Oid::NUMERIC, Some(Assignment)),
        (Oid::NUMERIC, Oid::FLOAT8, Some(Implicit)),
        (Oid::INT4, Oid::TEXT, Some(Assignment)),
        (Oid::TEXT, Oid::INT4, Some(Explicit)),
        (Oid::UNKNOWN, Oid::DATE, Some(Implicit)),
        (Oid::DATE, Oid::TIMESTAMPTZ, Some(Implicit)),
        (Oid::REGCLASS, Oid::OID, Some(Implicit)),
        (Oid::REGCLASS, Oid::REGTYPE, None),
        (Oid(1007), Oid(1016), Some(Implicit)),
        (Oid(1007), Oid(1009), Some(Assignment)),
        (Oid(1007), Oid::TEXT, Some(Assignment)),
        (Oid::JSONB, Oid::NUMERIC, Some(Explicit)),
        (Oid::UUID, Oid::INT4, None),
    ] {
        assert_eq!(context(from, to), expected, "{from} to {to}");
    }
}

#[test]
fn numbers() {
    for (text, from, to, expected) in [
        ("1.5", Oid::NUMERIC, Oid::INT4, "2"),
        ("-2.5", Oid::NUMERIC, Oid::INT2, "-3"),
        ("2.5", Oid::FLOAT8, Oid::INT4, "2"),
        ("3000000000", Oid::INT8, Oid::INT4, "22003: integer out of range"),
        ("100000", Oid::INT4, Oid::INT2, "22003: smallint out of range"),
        ("1e20", Oid::FLOAT8, Oid::INT8, "22003: bigint out of range"),
        (
            "9223372036854775807",
            Oid::FLOAT8,
            Oid::INT8,
            "22003: bigint out of range",
        ),
        ("1e20", Oid::NUMERIC, Oid::INT8, "22003: bigint out of range"),
        ("NaN", Oid::FLOAT8, Oid::INT4, "22003: integer out of range"),
        (
            "NaN",
            Oid::NUMERIC,
            Oid::INT4,
            "0A000: cannot convert NaN to integer",
        ),
        (
            "inf",
            Oid::NUMERIC,
            Oid::INT2,
            "0A000: cannot convert infinity to smallint",
        ),
        (
            "1e300",
            Oid::FLOAT8,
            Oid::FLOAT4,
            "22003: value out of range: overflow",
        ),
        (
            "1e-300",
            Oid::FLOAT8,
            Oid::FLOAT4,
            "22003: value out of range: underflow",
        ),
        ("0.1", Oid::FLOAT4, Oid::FLOAT8, "0.10000000149011612"),
        ("0.1", Oid::FLOAT4, Oid::NUMERIC, "0.1"),
        ("1234567", Oid::FLOAT4, Oid::NUMERIC, "1234570"),
        ("1e-7", Oid::FLOAT8, Oid::NUMERIC, "0.0000001"),
        ("123456789.123", Oid::FLOAT8, Oid::NUMERIC, "123456789.123"),
        ("16777217", Oid::INT4, Oid::FLOAT4, "1.6777216e+07"),
        ("-1", Oid::INT8, Oid::OID, "22003: OID out of range"),
        ("-1", Oid::INT4, Oid::OID, "4294967295"),
        ("4294967295", Oid::OID, Oid::INT4, "-1"),
        ("4294967295", Oid::OID, Oid::INT8, "4294967295"),
        ("300", Oid::INT4, Oid::BOOL, "t"),
        ("65", Oid::INT4, Oid::CHAR, "A"),
        ("200", Oid::INT4, Oid::CHAR, "22003: \"char\" out of range"),
        ("a", Oid::CHAR, Oid::INT4, "97"),
        ("1.5", Oid::JSONB, Oid::INT2, "2"),
        (
            "\"a\"",
            Oid::JSONB,
            Oid::INT4,
            "22023: cannot cast jsonb string to type integer",
        ),
        ("true", Oid::JSONB, Oid::BOOL, "t"),
    ] {
        assert_eq!(
            converted(text, from, to, true),
            expected,
            "{text} from {from} to {to}"
        );
    }
}

#[test]
fn texts() {
    let varchar = |length: i32| Type {
        oid: Oid::VARCHAR,
        modifier: length + 4,
    };
    let char = |length: i32| Type {
        oid: Oid::BPCHAR,
        modifier: length + 4,
    };
    assert_eq!(converted("12345", Oid::INT4, varchar(3), true), "123");
    assert_eq!(
        converted("12345", Oid::INT4, varchar(3), false),
        "22001: value too long for type character varying(3)"
    );
    assert_eq!(converted("ab  ", Oid::TEXT, varchar(3), false), "ab ");
    assert_eq!(converted("ab  ", Oid::BPCHAR, varchar(3), false), "ab");
    assert_eq!(converted("abcd", Oid::TEXT, char(3), true), "abc");
    assert_eq!(converted("a", Oid::TEXT, char(3), false), "a  ");
    assert_eq!(converted("t", Oid::BOOL, Oid::TEXT, false), "true");
    assert_eq!(converted("t", Oid::BOOL, Oid::NAME, false), "t");
    assert_eq!(converted("\"a\"", Oid::JSONB, Oid::TEXT, false), "\"a\"");
    assert_eq!(converted("1", Oid::TEXT, Oid::BOOL, true), "t");
}

#[test]
fn arrays() {
    let one_digit = Type {
        oid: Oid(1231),
        modifier: (3 << 16 | 1) + 4,
    };
    assert_eq!(converted("{1.234,5}", Oid(1231), one_digit, true), "{1.2,5.0}");
    assert_eq!(converted("{1.5,2.5}", Oid(1022), Oid(1007), true), "{2,2}");
    assert_eq!(converted("{t,f}", Oid(1000), Oid(1009), true), "{true,false}");
    assert_eq!(converted("1 2", Oid::INT2VECTOR, Oid(1005), true), "[0:1]={1,2}");
    assert_eq!(converted("{1,2}", Oid(1007), Oid::TEXT, true), "{1,2}");
    assert_eq!(converted("{1,2}", Oid::TEXT, Oid(1007), true), "{1,2}");
}
