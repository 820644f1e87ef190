//! Functions, operators and aggregates of ranges and multiranges.

use std::ops::Bound;

use meridian_sql_types::error::state;
use meridian_sql_types::memory::size;
use meridian_sql_types::types::range::{Cut, Range, Span};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use super::aggregates::{fold, strict};
use super::args::any;
use super::{Accumulator, Aggregate, Function, Operator, Rows, SetFunction};

const R: Oid = Oid::ANYRANGE;
const M: Oid = Oid::ANYMULTIRANGE;
const E: Oid = Oid::ANYELEMENT;

fn range(args: &[Datum], index: usize) -> SqlResult<&Range> {
    match any(args, index)? {
        Datum::Range(range) => Ok(range),
        _ => Err(SqlError::internal("an argument is not a range")),
    }
}

/// The constructor of a range type. It takes the bounds, and may take a text such as `[)`.
pub fn construct(ty: Oid, args: &[Datum]) -> SqlResult<Datum> {
    let brackets = match args.get(2) {
        None => "[)",
        Some(Datum::Text(text)) if ["[]", "[)", "(]", "()"].contains(&&**text) => text,
        Some(Datum::Null) => {
            let what = "range constructor flags argument must not be null";
            return Err(SqlError::new(state::DATA_EXCEPTION, what));
        }
        Some(_) => {
            return Err(
                SqlError::syntax("invalid range bound flags").hint("Use \"[]\", \"[)\", \"(]\" or \"()\".")
            );
        }
    };
    let lower = Span::bound(any(args, 0)?.clone(), brackets.starts_with('['));
    let upper = Span::bound(any(args, 1)?.clone(), brackets.ends_with(']'));
    Range::new(ty, lower, upper).map(Datum::from)
}

/// The constructor of a multirange type. It takes any number of ranges.
pub fn construct_multirange(ty: Oid, args: &[Datum]) -> SqlResult<Datum> {
    let mut spans = Vec::new();
    for arg in args {
        match arg {
            Datum::Range(range) => spans.extend_from_slice(&range.spans),
            _ if args.len() == 1 => return Ok(Datum::Null),
            _ => {
                let what = "multirange values cannot contain null members";
                return Err(SqlError::null_value(what));
            }
        }
    }
    Ok(Range::union(ty, spans).into())
}

macro_rules! constructors {
    ($($range:ident $name:literal $multirange:ident $multiname:literal $subtype:ident,)*) => {
        &[$(
            Function::new($name, &[Oid::$subtype; 2], Oid::$range, |_, args| construct(Oid::$range, args))
                .with_nulls(),
            Function::new($name, &[Oid::$subtype, Oid::$subtype, Oid::TEXT], Oid::$range, |_, args| {
                construct(Oid::$range, args)
            })
            .with_nulls(),
            Function::new($multiname, &[], Oid::$multirange, |_, args| {
                construct_multirange(Oid::$multirange, args)
            }),
            Function::new($multiname, &[Oid::$range], Oid::$multirange, |_, args| {
                construct_multirange(Oid::$multirange, args)
            })
            .variadic()
            .with_nulls(),
        )*]
    };
}

/// The constructors of the built-in types.
pub const CONSTRUCTORS: &[Function] = constructors! {
    INT4RANGE "int4range" INT4MULTIRANGE "int4multirange" INT4,
    INT8RANGE "int8range" INT8MULTIRANGE "int8multirange" INT8,
    NUMRANGE "numrange" NUMMULTIRANGE "nummultirange" NUMERIC,
    DATERANGE "daterange" DATEMULTIRANGE "datemultirange" DATE,
    TSRANGE "tsrange" TSMULTIRANGE "tsmultirange" TIMESTAMP,
    TSTZRANGE "tstzrange" TSTZMULTIRANGE "tstzmultirange" TIMESTAMPTZ,
};

fn lower(range: &Range) -> Option<&Bound<Datum>> {
    range.spans.first().map(|span| &span.lower)
}

fn upper(range: &Range) -> Option<&Bound<Datum>> {
    range.spans.last().map(|span| &span.upper)
}

fn value(bound: Option<&Bound<Datum>>) -> Datum {
    bound.and_then(Span::value).cloned().unwrap_or_default()
}

fn is_inclusive(bound: Option<&Bound<Datum>>) -> Datum {
    Datum::Bool(matches!(bound, Some(Bound::Included(_))))
}

fn is_infinite(bound: Option<&Bound<Datum>>) -> Datum {
    Datum::Bool(matches!(bound, Some(Bound::Unbounded)))
}

fn is_missing(bound: Option<&Bound<Datum>>) -> Datum {
    Datum::Bool(bound.is_none())
}

/// The least range that contains all arguments.
fn merge(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (first, last) = (range(args, 0)?, range(args, args.len().saturating_sub(1))?);
    let extents = first.extent().into_iter().chain(last.extent());
    let extent = extents.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
    let spans = Vec::from_iter(extent.and_then(|(start, end)| Span::between(start, end)));
    let ty = first.ty.range().unwrap_or(first.ty);
    Ok(Range { ty, spans }.into())
}

macro_rules! functions {
    ($($name:literal $result:expr, $show:ident $bound:ident;)*) => {
        &[
            $(
                Function::new($name, &[R], $result, |_, args| Ok($show($bound(range(args, 0)?)))),
                Function::new($name, &[M], $result, |_, args| Ok($show($bound(range(args, 0)?)))),
            )*
            Function::new("range_merge", &[R, R], R, merge),
            Function::new("range_merge", &[M], R, merge),
            Function::new("multirange", &[R], M, |_, args| {
                construct_multirange(range(args, 0)?.ty.multirange().unwrap_or_default(), args)
            }),
        ]
    };
}

/// The functions of all range and multirange types.
pub const FUNCTIONS: &[Function] = functions! {
    "lower" E, value lower;
    "upper" E, value upper;
    "lower_inc" Oid::BOOL, is_inclusive lower;
    "upper_inc" Oid::BOOL, is_inclusive upper;
    "lower_inf" Oid::BOOL, is_infinite lower;
    "upper_inf" Oid::BOOL, is_infinite upper;
    "isempty" Oid::BOOL, is_missing lower;
};

fn contains(a: &Range, b: &Range) -> bool {
    b.spans.iter().all(|span| a.covers(span.start(), span.end()))
}

/// Where a range begins and ends.
type Extent<'a> = (Cut<'a>, Cut<'a>);

/// A test of where two ranges lie, which is false for empty ones.
fn lie<'a>(a: &'a Range, b: &'a Range, test: fn(Extent<'a>, Extent<'a>) -> bool) -> bool {
    a.extent().zip(b.extent()).is_some_and(|(a, b)| test(a, b))
}

macro_rules! tests {
    ($($symbol:literal |$a:ident, $b:ident| $test:expr;)*) => {
        &[$(
            tests!($symbol, R, R, $a, $b, $test),
            tests!($symbol, R, M, $a, $b, $test),
            tests!($symbol, M, R, $a, $b, $test),
            tests!($symbol, M, M, $a, $b, $test),
        )*]
    };
    ($symbol:literal, $left:ident, $right:ident, $a:ident, $b:ident, $test:expr) => {
        Operator::binary($symbol, $left, $right, Oid::BOOL, |_, args| {
            let ($a, $b) = (range(args, 0)?, range(args, 1)?);
            Ok(Datum::Bool($test))
        })
    };
}

/// The tests between two ranges or multiranges.
pub const TESTS: &[Operator] = tests! {
    "@>" |a, b| contains(a, b);
    "<@" |a, b| contains(b, a);
    "&&" |a, b| a.intersection(b).next().is_some();
    "<<" |a, b| lie(a, b, |a, b| a.1 <= b.0);
    ">>" |a, b| lie(a, b, |a, b| a.0 >= b.1);
    "&<" |a, b| lie(a, b, |a, b| a.1 <= b.1);
    "&>" |a, b| lie(a, b, |a, b| a.0 >= b.0);
    "-|-" |a, b| lie(a, b, |a, b| a.1 == b.0 || b.1 == a.0);
};

fn has_element(args: &[Datum], whole: usize, element: usize) -> SqlResult<Datum> {
    let value = any(args, element)?;
    Ok(Datum::Bool(
        range(args, whole)?.covers(Cut::Before(value), Cut::After(value)),
    ))
}

/// The result of an operation. That of two ranges must have no gap.
fn combined(ty: Oid, spans: Vec<Span>, operation: &str) -> SqlResult<Datum> {
    if spans.len() > 1 && ty.is_range() {
        let what = format!("result of range {operation} would not be contiguous");
        return Err(SqlError::new(state::DATA_EXCEPTION, what));
    }
    Ok(Range { ty, spans }.into())
}

fn union(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (a, b) = (range(args, 0)?, range(args, 1)?);
    combined(
        a.ty,
        Range::union(a.ty, [&a.spans[..], &b.spans].concat()).spans,
        "union",
    )
}

fn intersection(args: &[Datum]) -> SqlResult<Datum> {
    let (a, b) = (range(args, 0)?, range(args, 1)?);
    combined(a.ty, a.intersection(b).collect(), "intersection")
}

fn difference(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (a, b) = (range(args, 0)?, range(args, 1)?);
    combined(a.ty, a.difference(b), "difference")
}

/// The other operators.
pub const OPERATORS: &[Operator] = &[
    Operator::binary("@>", R, E, Oid::BOOL, |_, args| has_element(args, 0, 1)),
    Operator::binary("@>", M, E, Oid::BOOL, |_, args| has_element(args, 0, 1)),
    Operator::binary("<@", E, R, Oid::BOOL, |_, args| has_element(args, 1, 0)),
    Operator::binary("<@", E, M, Oid::BOOL, |_, args| has_element(args, 1, 0)),
    Operator::binary("+", R, R, R, union),
    Operator::binary("+", M, M, M, union),
    Operator::binary("*", R, R, R, |_, args| intersection(args)),
    Operator::binary("*", M, M, M, |_, args| intersection(args)),
    Operator::binary("-", R, R, R, difference),
    Operator::binary("-", M, M, M, difference),
];

fn unnest(_: &Context, args: &[Datum]) -> SqlResult<Rows> {
    let Range { ty, spans } = range(args, 0)?.clone();
    let ty = ty.range().unwrap_or(ty);
    Ok(Box::new(spans.into_iter().map(move |span| {
        let spans = vec![span];
        Ok(vec![Range { ty, spans }.into()])
    })))
}

/// The set-returning functions.
pub const SETS: &[SetFunction] = &[SetFunction::new("unnest", &[M], &[("", R)], unnest)];

/// `range_agg`
#[derive(Default)]
struct Union {
    /// `None` until there is a row.
    ty: Option<Oid>,
    spans: Vec<Span>,
    bytes: usize,
}

impl Accumulator for Union {
    fn add(&mut self, args: &[Datum]) -> SqlResult<()> {
        let range = range(args, 0)?;
        self.ty = range.ty.multirange().or(Some(range.ty));
        self.spans.extend_from_slice(&range.spans);
        self.bytes += size::heap(any(args, 0)?);
        Ok(())
    }

    fn result(&self, _: &Context) -> SqlResult<Datum> {
        Ok(self
            .ty
            .map_or(Datum::Null, |ty| Range::union(ty, self.spans.clone()).into()))
    }

    fn bytes(&self) -> usize {
        size_of::<Self>() + size::buffer(&self.spans) + self.bytes
    }
}

/// The aggregates.
pub const AGGREGATES: &[Aggregate] = &[
    strict("range_agg", &[R], M, |_| Box::<Union>::default()),
    strict("range_agg", &[M], M, |_| Box::<Union>::default()),
    strict("range_intersect_agg", &[R], R, |_| fold(intersection)),
    strict("range_intersect_agg", &[M], M, |_| fold(intersection)),
];
