//! The functions and aggregates that PostgreSQL 16 to 18 have added. They have tables of their own,
//! because databases of version 15 do not list them.

mod arrays;
mod numbers;
mod times;

use std::cmp::Ordering;

use meridian_sql_types::{Datum, Oid};

pub use self::arrays::sort_by_keys;
pub use self::times::SETS;
use crate::aggregates::{fold, strict};
use crate::args::any;
use crate::compare::order;
use crate::{Aggregate, Function};

// Without ICU, folding is the mapping to lower case. The binder applies the collation.
const FUNCTIONS: &[Function] = &[Function::new("casefold", &[Oid::TEXT], Oid::TEXT, |_, args| {
    Ok(Datum::text(meridian_sql_types::unicode::fold_case(
        crate::args::text(args, 0)?,
    )))
})];

static AGGREGATES: &[Aggregate] = &[
    strict("any_value", &[Oid::ANYELEMENT], Oid::ANYELEMENT, |_| {
        fold(|args| any(args, 0).cloned())
    }),
    strict("max", &[Oid::BYTEA], Oid::BYTEA, |_| {
        fold(|args| extreme(args, Ordering::Less))
    }),
    strict("min", &[Oid::BYTEA], Oid::BYTEA, |_| {
        fold(|args| extreme(args, Ordering::Greater))
    }),
];

/// The second of two values if the first compares to it like this, and otherwise the first.
fn extreme(args: &[Datum], replaced: Ordering) -> meridian_sql_types::SqlResult<Datum> {
    any(args, usize::from(order(args)? == replaced)).cloned()
}

/// The scalar functions.
pub fn functions() -> impl Iterator<Item = &'static Function> {
    [
        FUNCTIONS,
        arrays::FUNCTIONS,
        numbers::FUNCTIONS,
        times::FUNCTIONS,
        crate::json::sql::FUNCTIONS,
    ]
    .into_iter()
    .flatten()
}

/// The aggregates.
pub fn aggregates() -> impl Iterator<Item = &'static Aggregate> {
    AGGREGATES.iter().chain(crate::json::sql::AGGREGATES)
}
