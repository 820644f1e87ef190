use std::hash::DefaultHasher;

use super::*;
use crate::types::text;
use crate::{Context, Type};

fn value(text: &str, ty: impl Into<Type>) -> Datum {
    text::parse(text, ty.into(), &Context::default()).unwrap()
}

fn hashed(value: &Datum) -> u64 {
    let mut state = DefaultHasher::new();
    hash(value, &mut state);
    state.finish()
}

/// Checks that texts stand for values in ascending order.
fn assert_ascending(ty: Oid, texts: &[&str]) {
    for pair in texts.windows(2) {
        let [a, b] = [value(pair[0], ty), value(pair[1], ty)];
        assert_eq!(compare(&a, &b), Ordering::Less, "{pair:?}");
        assert_eq!(compare(&b, &a), Ordering::Greater, "{pair:?}");
        assert_eq!(compare(&a, &a), Ordering::Equal);
    }
}

#[test]
fn orders() {
    assert_ascending(
        Oid::NUMERIC,
        &[
            "-inf", "-1e3", "-1.5", "0", "0.001", "1", "10.5", "1e30", "inf", "nan",
        ],
    );
    assert_ascending(Oid::FLOAT8, &["-inf", "-1", "0", "1e-300", "1", "inf", "nan"]);
    assert_ascending(Oid::TEXT, &["", "A", "a", "a ", "ab", "b", "é"]);
    assert_ascending(
        Oid(1007),
        &[
            "{}",
            "{1}",
            "[5:5]={1}",
            "{{1}}",
            "{1,2}",
            "{{1,2}}",
            "{{1},{2}}",
            "{1,3}",
            "{2}",
            "{null}",
        ],
    );
    assert_ascending(Oid::OID, &["1", "4294967295"]);
}

#[test]
fn times_compare_as_instants() {
    let noon = |zone: i32, hours: i64| Datum::TimeTz(hours * 3_600_000_000, zone);
    assert_eq!(compare(&noon(0, 12), &noon(-3600, 12)), Ordering::Greater);
    // The same instant: the zone decides.
    assert_eq!(compare(&noon(0, 12), &noon(-3600, 13)), Ordering::Greater);
    let month = Datum::Interval(Interval {
        months: 1,
        days: 0,
        micros: 0,
    });
    let days = Datum::Interval(Interval {
        months: 0,
        days: 30,
        micros: 0,
    });
    assert_eq!(compare(&month, &days), Ordering::Equal);
    assert_eq!(hashed(&month), hashed(&days));
}

#[test]
fn equal_values_have_equal_hashes() {
    for (a, b, ty) in [
        ("1.0", "1.00", Oid::NUMERIC),
        ("100", "1e2", Oid::NUMERIC),
        ("0", "0.000", Oid::NUMERIC),
        ("100000000000000000000", "100000000000000000000.00", Oid::NUMERIC),
        ("0", "-0", Oid::FLOAT8),
        ("nan", "-nan", Oid::FLOAT4),
        ("{\"a\":1.0}", "{\"a\":1}", Oid::JSONB),
    ] {
        let [a, b] = [value(a, ty), value(b, ty)];
        assert_eq!(compare(&a, &b), Ordering::Equal, "{a:?} {b:?}");
        assert_eq!(hashed(&a), hashed(&b), "{a:?} {b:?}");
    }
    assert_eq!(hashed(&Datum::Int2(-5)), hashed(&Datum::Int8(-5)));
}

#[test]
fn spaces_after_char_values_do_not_count() {
    assert_eq!(compare_char("a  ", "a"), Ordering::Equal);
    assert_eq!(compare_char("a  ", "b"), Ordering::Less);
}
