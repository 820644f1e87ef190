//! The selectivities that the optimizer estimates, and the prefixes that it finds in patterns.

use meridian_sql_ir::statistics::ColumnStatistics;
use meridian_sql_optimizer::{Distribution, like_prefix, regex_prefix};
use meridian_sql_types::Datum;

/// A tenth is NULL, half is 7, and the rest is spread evenly from 0 to 400.
fn statistics() -> ColumnStatistics {
    ColumnStatistics {
        null_fraction: 0.1,
        distinct: 401.0,
        common: vec![(Datum::Int4(7), 0.5)],
        histogram: [0, 100, 200, 300, 400].map(Datum::Int4).into(),
        ..ColumnStatistics::default()
    }
}

fn assert_near(found: f64, expected: f64) {
    assert!((found - expected).abs() < 1e-9, "{found} is not {expected}");
}

#[test]
fn common_values_have_their_own_fraction() {
    let statistics = statistics();
    let column = Distribution::new(Some(&statistics), 10_000.0, 401.0, true);
    assert_near(column.equal(Some(&Datum::Int8(7))), 0.5);
    assert_near(column.equal(Some(&Datum::Int4(8))), 0.001);
    assert_near(column.equal(Some(&Datum::Null)), 0.0);
    assert_near(column.any(&[Datum::Int4(7), Datum::Int4(8)]), 0.501);
}

#[test]
fn ranges_interpolate_within_a_bucket() {
    let statistics = statistics();
    let column = Distribution::new(Some(&statistics), 10_000.0, 401.0, true);
    let below = |value, is_included| column.below(&Datum::Int4(value), is_included).unwrap();
    assert_near(below(-1, true), 0.0);
    assert_near(below(7, false), 0.007);
    assert_near(below(7, true), 0.507);
    assert_near(below(250, false), 0.75);
    assert_near(below(999, false), 0.9);
}

#[test]
fn a_prefix_ends_before_the_first_wildcard() {
    for (pattern, prefix) in [
        ("ab%c", "ab"),
        ("a_", "a"),
        ("a\\%b_", "a%b"),
        ("%a", ""),
        ("a\\", "a"),
    ] {
        assert_eq!(like_prefix(pattern), prefix, "{pattern}");
    }
    for (pattern, prefix) in [
        ("^ab.", "ab"),
        ("^ab*", "a"),
        ("^ab+", "ab"),
        ("^a|b", ""),
        ("ab", ""),
    ] {
        assert_eq!(regex_prefix(pattern), prefix, "{pattern}");
    }
}
