//! The signatures of the window functions. The executor computes them.

use meridian_sql_types::Oid;

use super::{Descriptor, Implementation};

/// A function that needs OVER.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WindowFunction {
    /// `row_number()`
    RowNumber,
    /// `rank()`
    Rank,
    /// `dense_rank()`
    DenseRank,
    /// `percent_rank()`
    PercentRank,
    /// `cume_dist()`
    CumeDist,
    /// `ntile(buckets)`
    Ntile,
    /// `lag(value [, offset [, default]])`
    Lag,
    /// `lead(value [, offset [, default]])`
    Lead,
    /// `first_value(value)`
    FirstValue,
    /// `last_value(value)`
    LastValue,
    /// `nth_value(value, n)`
    NthValue,
}

const fn window(
    name: &'static str,
    args: &'static [Oid],
    result: Oid,
    function: WindowFunction,
) -> Descriptor {
    Descriptor::new(name, args, result, Implementation::Window(function)).with_nulls()
}

const VALUE: Oid = Oid::ANYELEMENT;
const COMMON: Oid = Oid::ANYCOMPATIBLE;

pub(super) const FUNCTIONS: &[Descriptor] = &[
    window("row_number", &[], Oid::INT8, WindowFunction::RowNumber),
    window("rank", &[], Oid::INT8, WindowFunction::Rank),
    window("dense_rank", &[], Oid::INT8, WindowFunction::DenseRank),
    window("percent_rank", &[], Oid::FLOAT8, WindowFunction::PercentRank),
    window("cume_dist", &[], Oid::FLOAT8, WindowFunction::CumeDist),
    window("ntile", &[Oid::INT4], Oid::INT4, WindowFunction::Ntile),
    window("lag", &[VALUE], VALUE, WindowFunction::Lag),
    window("lag", &[VALUE, Oid::INT4], VALUE, WindowFunction::Lag),
    window("lag", &[COMMON, Oid::INT4, COMMON], COMMON, WindowFunction::Lag),
    window("lead", &[VALUE], VALUE, WindowFunction::Lead),
    window("lead", &[VALUE, Oid::INT4], VALUE, WindowFunction::Lead),
    window("lead", &[COMMON, Oid::INT4, COMMON], COMMON, WindowFunction::Lead),
    window("first_value", &[VALUE], VALUE, WindowFunction::FirstValue),
    window("last_value", &[VALUE], VALUE, WindowFunction::LastValue),
    window("nth_value", &[VALUE, Oid::INT4], VALUE, WindowFunction::NthValue),
];
