use super::*;

fn read(text: &str, ty: impl Into<Type>) -> SqlResult<Datum> {
    parse(text, ty.into(), &Context::default())
}

/// Reads a text and writes the value again.
fn echo(text: &str, ty: impl Into<Type>) -> String {
    let ty = ty.into();
    match read(text, ty) {
        Ok(value) => {
            let mut out = String::new();
            write(&value, ty, &Context::default(), &mut out);
            out
        }
        Err(error) => match &error.detail {
            Some(detail) => format!("{}: {} {detail}", error.code, error.message),
            None => format!("{}: {}", error.code, error.message),
        },
    }
}

fn modified(oid: Oid, modifier: i32) -> Type {
    Type { oid, modifier }
}

#[test]
fn booleans() {
    for text in ["t", "tr", "TRUE", " yes ", "y", "on", "1"] {
        assert_eq!(echo(text, Oid::BOOL), "t", "{text}");
    }
    for text in ["f", "no", "of", "off", "0"] {
        assert_eq!(echo(text, Oid::BOOL), "f", "{text}");
    }
    for text in ["o", "", "2", "truee"] {
        assert_eq!(
            echo(text, Oid::BOOL),
            format!("22P02: invalid input syntax for type boolean: \"{text}\"")
        );
    }
}

#[test]
fn integers() {
    assert_eq!(echo(" -32768\n", Oid::INT2), "-32768");
    assert_eq!(echo("+7", Oid::INT4), "7");
    assert_eq!(echo("-9223372036854775808", Oid::INT8), "-9223372036854775808");
    assert_eq!(
        echo("2147483648", Oid::INT4),
        "22003: value \"2147483648\" is out of range for type integer"
    );
    assert_eq!(
        echo("1 2", Oid::INT4),
        "22P02: invalid input syntax for type integer: \"1 2\""
    );
    assert_eq!(
        echo("", Oid::INT8),
        "22P02: invalid input syntax for type bigint: \"\""
    );
    assert_eq!(
        echo("- 1", Oid::INT4),
        "22P02: invalid input syntax for type integer: \"- 1\""
    );
    assert_eq!(echo("-1", Oid::OID), "4294967295");
    assert_eq!(echo("0", Oid::REGCLASS), "-");
    assert_eq!(echo("1 2  3", Oid::INT2VECTOR), "1 2 3");
}

#[test]
fn floats() {
    for (text, shown) in [
        ("1e23", "9.999999999999999e+22"),
        ("1e15", "1e+15"),
        ("1e14", "100000000000000"),
        ("0.0001", "0.0001"),
        ("1e-5", "1e-05"),
        ("-0", "-0"),
        ("0x1.8p1", "3"),
        (" +inf ", "Infinity"),
        ("nan(abc)", "NaN"),
        ("5e-324", "5e-324"),
        ("123.456", "123.456"),
        // Between 1988832168714849.2 and .3.
        ("1988832168714849.25", "1.9888321687148492e+15"),
        (
            "1e400",
            "22003: \"1e400\" is out of range for type double precision",
        ),
        (
            "1e-400",
            "22003: \"1e-400\" is out of range for type double precision",
        ),
        (
            "1x",
            "22P02: invalid input syntax for type double precision: \"1x\"",
        ),
        ("0e500", "0"),
    ] {
        assert_eq!(echo(text, Oid::FLOAT8), shown, "{text}");
    }
    for (text, shown) in [
        ("1e6", "1e+06"),
        ("123456.5", "123456.5"),
        ("100000", "100000"),
        ("0.1", "0.1"),
    ] {
        assert_eq!(echo(text, Oid::FLOAT4), shown, "{text}");
    }
}

#[test]
fn float_digits_follow_the_setting() {
    let context = Context {
        extra_float_digits: 0,
        ..Context::default()
    };
    for (value, shown) in [
        (Datum::Float8(0.1 + 0.2), "0.3"),
        (Datum::Float8(1.0 / 3.0), "0.333333333333333"),
        (Datum::Float8(1e15), "1e+15"),
        (Datum::Float4(1.0 / 3.0), "0.333333"),
    ] {
        let mut out = String::new();
        write(&value, Oid::FLOAT8.into(), &context, &mut out);
        assert_eq!(out, shown);
    }
}

#[test]
fn numerics() {
    for (text, shown) in [
        ("1e 5", "100000"),
        ("0e1000000", "0"),
        (" 1.50 ", "1.50"),
        ("1.5e-3", "0.0015"),
        (".5", "0.5"),
        ("5.", "5"),
        ("-0.00", "0.00"),
        ("-inf", "-Infinity"),
        ("nan", "NaN"),
        ("1e131072", "22003: value overflows numeric format"),
        (".", "22P02: invalid input syntax for type numeric: \".\""),
        ("1e", "22P02: invalid input syntax for type numeric: \"1e\""),
        (
            "123456789012345678901234567890.123456789",
            "123456789012345678901234567890.123456789",
        ),
    ] {
        assert_eq!(echo(text, Oid::NUMERIC), shown, "{text}");
    }
    let five_two = modified(Oid::NUMERIC, (5 << 16 | 2) + 4);
    assert_eq!(echo("-1.005", five_two), "-1.01");
    assert_eq!(echo("999.994", five_two), "999.99");
    assert_eq!(
        echo("999.995", five_two),
        "22003: numeric field overflow A field with precision 5, scale 2 must round to an absolute value \
         less than 10^3."
    );
    assert_eq!(
        echo("inf", five_two),
        "22003: numeric field overflow A field with precision 5, scale 2 cannot hold an infinite value."
    );
    assert_eq!(echo("1e-16384", five_two), "0.00");
    // numeric(3, -2)
    assert_eq!(
        echo("12350", modified(Oid::NUMERIC, (3 << 16 | 0x7fe) + 4)),
        "12400"
    );
}

#[test]
fn texts() {
    assert_eq!(echo("abc  ", modified(Oid::VARCHAR, 7)), "abc");
    assert_eq!(echo("äöü", modified(Oid::VARCHAR, 7)), "äöü");
    assert_eq!(
        echo("abcd", modified(Oid::VARCHAR, 7)),
        "22001: value too long for type character varying(3)"
    );
    assert_eq!(echo("a", modified(Oid::BPCHAR, 7)), "a  ");
    assert_eq!(
        echo("abcd", modified(Oid::BPCHAR, 7)),
        "22001: value too long for type character(3)"
    );
    assert_eq!(echo(&"é".repeat(40), Oid::NAME), "é".repeat(31));
    assert_eq!(echo("abc", Oid::CHAR), "a");
    assert_eq!(echo("é", Oid::CHAR), "\\303");
}

#[test]
fn bytes_and_uuids() {
    assert_eq!(echo("\\x12 3F", Oid::BYTEA), "\\x123f");
    assert_eq!(echo("a\\134\\\\b", Oid::BYTEA), "\\x615c5c62");
    assert_eq!(
        echo("\\x1", Oid::BYTEA),
        "22023: invalid hexadecimal data: odd number of digits"
    );
    assert_eq!(
        echo("\\9", Oid::BYTEA),
        "22P02: invalid input syntax for type bytea"
    );
    let uuid = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11";
    assert_eq!(echo(uuid, Oid::UUID), uuid);
    assert_eq!(echo("{A0EEBC999C0B-4ef8bb6d6bb9bd380a11}", Oid::UUID), uuid);
    assert!(read("a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a1", Oid::UUID).is_err());
}

#[test]
fn arrays() {
    let text = Oid(1009);
    let int = Oid(1007);
    for (input, ty, shown) in [
        (
            "{ a b , \"c\" ,null, \"null\"}",
            text,
            "{\"a b\",c,NULL,\"null\"}",
        ),
        ("{a\\ , \"\\\"\\\\\", \"\"}", text, "{\"a \",\"\\\"\\\\\",\"\"}"),
        ("[0:1]={1,2}", int, "[0:1]={1,2}"),
        ("[1:2]={1,2}", int, "{1,2}"),
        ("{{1,2},{3,4}}", int, "{{1,2},{3,4}}"),
        (" { } ", int, "{}"),
    ] {
        assert_eq!(echo(input, ty), shown, "{input}");
    }
    for (input, detail) in [
        ("{1,2", "Unexpected end of input."),
        ("{1,{2}}", "Unexpected \"{\" character."),
        (
            "{{1},{2,3}}",
            "Multidimensional arrays must have sub-arrays with matching dimensions.",
        ),
        (
            "[1:2]={1,2,3}",
            "Specified array dimensions do not match array contents.",
        ),
        ("{}}", "Junk after closing right brace."),
        ("{a\"b\"}", "Unexpected array element."),
        ("{\"b\"a}", "Unexpected array element."),
        ("{,}", "Unexpected \",\" character."),
        (
            "{{a},{{b}}}",
            "Multidimensional arrays must have sub-arrays with matching dimensions.",
        ),
        ("{a,}", "Unexpected \"}\" character."),
        ("{{},{}}", "Unexpected \"}\" character."),
        ("1", "Array value must start with \"{\" or dimension information."),
    ] {
        let expected = format!("22P02: malformed array literal: \"{input}\" {detail}");
        assert_eq!(echo(input, text), expected);
    }
}

#[test]
fn records() {
    let record = Datum::Record(
        [
            Datum::Int4(1),
            Datum::Null,
            Datum::text("a b"),
            Datum::text(""),
            Datum::text("x\"\\"),
        ]
        .into(),
    );
    let mut out = String::new();
    write(&record, Oid::RECORD.into(), &Context::default(), &mut out);
    assert_eq!(out, "(1,,\"a b\",\"\",\"x\"\"\\\\\")");
}

#[test]
fn integers_keep_their_sign_and_all_digits() {
    for value in [0, 9, 10, -1, -100, i64::MAX, i64::MIN] {
        let mut text = String::new();
        write_integer(value, &mut text);
        assert_eq!(text, value.to_string());
    }
}
