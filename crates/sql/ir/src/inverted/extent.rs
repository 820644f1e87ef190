//! The items of values that cover an interval of a line: ranges, networks and shapes.
//!
//! Their bounds become numbers of 64 bits, in the same order. A value has one item: the number of
//! hexadecimal digits of its length, and its start. Those of one such *level* that overlap an
//! interval begin within it, or less than the level's greatest length before it. So a search reads
//! one range for each of the 17 levels.

use std::ops::Bound;

use meridian_sql_functions::geometry::horizontal_extent;
use meridian_sql_types::Datum;
use meridian_sql_types::types::inet::mask;
use meridian_sql_types::types::numeric;
use meridian_sql_types::value::Numeric;

use super::{EMPTY, Item, ItemQuery, encoded};

const LEVEL_BITS: u32 = 4;
const SIGN: u64 = 1 << 63;

/// The first and the last point of a value. `None`: it is empty.
pub(super) type Extent = Option<(u64, u64)>;

pub(super) fn item(extent: Extent) -> Item {
    extent.map_or(EMPTY, |(start, end)| {
        let bits = u64::BITS - end.saturating_sub(start).leading_zeros();
        at(bits.div_ceil(LEVEL_BITS), start)
    })
}

fn at(level: u32, start: u64) -> Item {
    [&[level as u8][..], &start.to_be_bytes()].concat()
}

pub(super) fn overlapping(extent: Extent) -> ItemQuery {
    let levels = extent.into_iter().flat_map(|(start, end)| {
        (0..=u64::BITS / LEVEL_BITS).map(move |level| {
            let longest = u64::MAX.checked_shr(u64::BITS - level * LEVEL_BITS).unwrap_or(0);
            ItemQuery::Between(at(level, start.saturating_sub(longest)), at(level, end))
        })
    });
    ItemQuery::any(levels)
}

/// For an operator of ranges whose right operand has this extent.
pub(super) fn range_query(operator: &str, extent: Extent) -> ItemQuery {
    match (operator, extent) {
        ("@>", None) => ItemQuery::Anything,
        ("=" | "<@", None) => ItemQuery::Item(EMPTY),
        ("<@", _) => ItemQuery::any([ItemQuery::Item(EMPTY), overlapping(extent)]),
        ("<<" | "&<", Some((_, end))) => overlapping(Some((0, end))),
        (">>" | "&>", Some((start, _))) => overlapping(Some((start, u64::MAX))),
        _ => overlapping(extent),
    }
}

/// Of a range, a multirange or an element. Both bounds count, so adjacent ranges overlap.
pub(super) fn of_range(value: &Datum) -> Extent {
    let Datum::Range(range) = value else {
        return Some((point(value), point(value)));
    };
    let end = |bound: &Bound<Datum>, infinite| match bound {
        Bound::Included(value) | Bound::Excluded(value) => point(value),
        Bound::Unbounded => infinite,
    };
    Some((
        end(&range.spans.first()?.lower, 0),
        end(&range.spans.last()?.upper, u64::MAX),
    ))
}

/// A number that is monotonically non-decreasing in the value.
fn point(value: &Datum) -> u64 {
    let integer = |number: i64| number.cast_unsigned() ^ SIGN;
    match value {
        Datum::Int4(number) | Datum::Date(number) => integer((*number).into()),
        Datum::Int8(number) | Datum::Timestamp(number) | Datum::TimestampTz(number) => integer(*number),
        Datum::Numeric(number) => {
            // Beyond the range of floats, it is either huge or tiny.
            let beyond = |_| {
                let is_above = |other: i64| numeric::compare(number, &Numeric::Finite(other.into())).is_gt();
                f64::MAX * f64::from(i8::from(is_above(1)) - i8::from(!is_above(-1)))
            };
            float_point(numeric::to_f64(number).unwrap_or_else(beyond))
        }
        _ => {
            let bytes = encoded(value).into_iter().chain([0; 8]).take(8);
            bytes.fold(0, |number, byte| number << 8 | u64::from(byte))
        }
    }
}

fn float_point(float: f64) -> u64 {
    match float + 0.0 {
        float if float.is_nan() => u64::MAX,
        float if float < 0.0 => !float.to_bits(),
        float => float.to_bits() | SIGN,
    }
}

pub(super) fn of_shape(value: &Datum) -> Extent {
    let extent = horizontal_extent(value);
    Some(extent.map_or((0, u64::MAX), |(left, right)| {
        (float_point(left), float_point(right))
    }))
}

/// Of an address of IPv6, only the first half counts.
pub(super) fn of_network(value: &Datum) -> Extent {
    let Datum::Inet(inet) = value else {
        return None;
    };
    let first = inet.network().number();
    Some(((first >> 64) as u64, ((first | !mask(inet.bits)) >> 64) as u64))
}
