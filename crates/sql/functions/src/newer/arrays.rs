//! Functions that reorder an array along its first dimension.

use std::cmp::Ordering;

use meridian_sql_types::interrupt::tick;
use meridian_sql_types::types::order::compare;
use meridian_sql_types::value::Array;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use crate::args::{array, boolean, elements, int, reserve};
use crate::{Function, Volatility};

const ARRAY: Oid = Oid::ANYARRAY;

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new("array_reverse", &[ARRAY], ARRAY, |context, args| {
        rearranged(context, array(args, 0)?, |items| items.reverse()).map(datum)
    }),
    Function::new("array_shuffle", &[ARRAY], ARRAY, |context, args| {
        rearranged(context, array(args, 0)?, |items| {
            shuffle(context, items, items.len())
        })
        .map(datum)
    })
    .volatility(Volatility::Volatile),
    Function::new("array_sample", &[ARRAY, Oid::INT4], ARRAY, sample).volatility(Volatility::Volatile),
    Function::new("array_sort", &[ARRAY], ARRAY, sort),
    Function::new("array_sort", &[ARRAY, Oid::BOOL], ARRAY, sort).named(SORT_NAMES, &[]),
    Function::new("array_sort", &[ARRAY, Oid::BOOL, Oid::BOOL], ARRAY, sort).named(SORT_NAMES, &[]),
];

const SORT_NAMES: &[&str] = &["array", "descending", "nulls_first"];

fn datum(array: Array) -> Datum {
    Datum::Array(array.into())
}

/// The array after `change` has reordered or removed the items of its first dimension.
fn rearranged(context: &Context, array: &Array, change: impl FnOnce(&mut Vec<&[Datum]>)) -> SqlResult<Array> {
    let _counted = reserve(context, elements(array.values.len()))?;
    let length = array.dimensions.first().map_or(1, |(_, length)| *length).max(1);
    let mut items = Vec::from_iter(array.values.chunks((array.values.len() / length).max(1)));
    change(&mut items);
    let mut result = Array::new(array.element, items.concat());
    if let Some(((lower, _), inner)) = array.dimensions.split_first().filter(|_| !items.is_empty()) {
        result.dimensions = [&[(*lower, items.len())], inner].concat();
    }
    Ok(result)
}

/// Keeps `count` items, chosen and ordered by chance: the first steps of Fisher and Yates.
fn shuffle(context: &Context, items: &mut Vec<&[Datum]>, count: usize) {
    for at in 0..count.min(items.len()) {
        tick(64);
        let offset = context.random.up_to((items.len() - 1 - at) as u64) as usize;
        items.swap(at, at + offset);
    }
    items.truncate(count);
}

fn sample(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let array = array(args, 0)?;
    let length = array.dimensions.first().map_or(0, |(_, length)| *length);
    let count = usize::try_from(int(args, 1)?)
        .ok()
        .filter(|count| *count <= length);
    let count = count
        .ok_or_else(|| SqlError::invalid_value(format!("sample size must be between 0 and {length}")))?;
    let mut result = rearranged(context, array, |items| shuffle(context, items, count))?;
    result
        .dimensions
        .iter_mut()
        .take(1)
        .for_each(|(lower, _)| *lower = 1);
    Ok(datum(result))
}

fn sort(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let is_descending = args.len() > 1 && boolean(args, 1)?;
    let nulls_first = if args.len() > 2 {
        boolean(args, 2)?
    } else {
        is_descending
    };
    let array = array(args, 0)?;
    let ascending = |a: &Datum, b: &Datum| match (a.is_null(), b.is_null()) {
        (false, false) => {
            tick(16 + a.steps().min(b.steps()));
            compare(a, b)
        }
        (a, b) => a.cmp(&b),
    };
    let order = |a: &&[Datum], b: &&[Datum]| {
        let found = a
            .iter()
            .zip(*b)
            .map(|(a, b)| ascending(a, b))
            .find(|order| order.is_ne());
        let has_null = array.dimensions.len() == 1 && a.iter().chain(*b).any(Datum::is_null);
        let order = found.unwrap_or(Ordering::Equal);
        let is_reversed = if has_null { nulls_first } else { is_descending };
        if is_reversed { order.reverse() } else { order }
    };
    rearranged(context, array, |items| items.sort_by(order)).map(datum)
}

/// `array_sort` under a collation. The first argument is `ARRAY[ROW(keys, values)]`.
pub fn sort_by_keys(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let Some(Datum::Record(pair)) = array(args, 0)?.values.first() else {
        return Err(SqlError::internal("an array lacks its sort keys"));
    };
    let (keys, values) = (array(pair, 0)?, array(pair, 1)?);
    let paired = keys
        .values
        .iter()
        .zip(&values.values)
        .map(|(key, value)| match value {
            Datum::Null => Datum::Null,
            _ => Datum::Record([key.clone(), value.clone()].into()),
        });
    let shaped = |element, all| Array {
        element,
        dimensions: values.dimensions.clone(),
        values: all,
    };
    let mut args = args.to_vec();
    args[0] = datum(shaped(Oid::RECORD, paired.collect()));
    let sorted = [sort(context, &args)?];
    let bare = array(&sorted, 0)?.values.iter().map(|pair| match pair {
        Datum::Record(pair) => pair.last().cloned().unwrap_or_default(),
        _ => Datum::Null,
    });
    Ok(datum(shaped(values.element, bare.collect())))
}
