//! The functions and operators of the extension `ltree`.
//!
//! `operators.txt` of `sql-ir` cannot name the functions behind these operators, because those
//! must not exist without the extension.

pub mod terms;

use crate::args::{any, int, opaque, reserve, text};
use crate::compare::{comparison_function, order};
use crate::hashes::extended;
use crate::{Function, Operator};
use meridian_sql_types::interrupt::spend;
use meridian_sql_types::types::ltree::lquery::Pattern;
use meridian_sql_types::types::ltree::ltxtquery::Query;
use meridian_sql_types::types::ltree::{self, MAX_LABELS, datum, is_ancestor, stored};
use meridian_sql_types::types::{binary, text as text_form};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

const BOOL: Oid = Oid::BOOL;
const INT4: Oid = Oid::INT4;
const TEXT: Oid = Oid::TEXT;
const LTREE: Oid = Oid::LTREE;
const LQUERY: Oid = Oid::LQUERY;
const LTXTQUERY: Oid = Oid::LTXTQUERY;
const LTREES: Oid = Oid(LTREE.0 + 1);
const LQUERIES: Oid = Oid(LQUERY.0 + 1);

/// Whether it is a type of the extension, or an array of one.
pub(crate) fn is_own_type(ty: Oid) -> bool {
    (LTREE.0..=LTXTQUERY.0 + 1).contains(&ty.0)
}

fn text_of(value: &Datum) -> SqlResult<&str> {
    opaque(std::slice::from_ref(value), 0).map(stored)
}

fn labels(args: &[Datum], index: usize) -> SqlResult<Vec<&str>> {
    Ok(ltree::labels(text_of(any(args, index)?)?).collect())
}

/// The elements of an array, or a single value.
fn each(value: &Datum) -> SqlResult<&[Datum]> {
    match value {
        Datum::Array(array) if array.dimensions.len() > 1 => {
            Err(SqlError::array_subscript("array must be one-dimensional"))
        }
        Datum::Array(array) if array.values.iter().any(Datum::is_null) => {
            Err(SqlError::null_value("array must not contain nulls"))
        }
        Datum::Array(array) => Ok(&array.values),
        single => Ok(std::slice::from_ref(single)),
    }
}

/// What a path is tested for, with an operand.
#[derive(Clone, Copy)]
enum Test {
    Ancestor,
    Descendant,
    Pattern,
    Query,
}

impl Test {
    /// The position of the first path that passes with one operand.
    fn position(self, paths: &[Datum], operand: &str) -> SqlResult<Option<usize>> {
        let first = |passes: &dyn Fn(&str) -> bool| -> SqlResult<Option<usize>> {
            for (position, path) in paths.iter().enumerate() {
                spend(16)?;
                if passes(text_of(path)?) {
                    return Ok(Some(position));
                }
            }
            Ok(None)
        };
        match self {
            Self::Ancestor => first(&|path| is_ancestor(path, operand)),
            Self::Descendant => first(&|path| is_ancestor(operand, path)),
            Self::Pattern => {
                let pattern = Pattern::parse(operand)?;
                first(&|path| pattern.matches(&Vec::from_iter(ltree::labels(path))))
            }
            Self::Query => {
                let query = Query::parse(operand)?;
                first(&|path| query.matches(&Vec::from_iter(ltree::labels(path))))
            }
        }
    }

    /// A path of the argument `side` that passes with the other argument. Both may be arrays.
    fn find(self, args: &[Datum], side: usize) -> SqlResult<Option<&Datum>> {
        let paths = each(any(args, side)?)?;
        for operand in each(any(args, 1 - side)?)? {
            if let Some(position) = self.position(paths, text_of(operand)?)? {
                return Ok(paths.get(position));
            }
        }
        Ok(None)
    }
}

/// Defines each test as a function, as an operator, and as a twin of that which uses no index.
/// The number tells which operand has the paths.
macro_rules! tests {
    ($($name:literal: $left:ident $symbol:literal $right:ident, $test:ident $side:literal;)*) => {
        /// The functions behind [`TESTS`].
        pub const TEST_FUNCTIONS: &[Function] =
            &[$(Function::new($name, &[$left, $right], BOOL, tests!($test, $side)),)*];

        /// The operators that test paths.
        pub const TESTS: &[Operator] = &[$(
            Operator::binary($symbol, $left, $right, BOOL, tests!($test, $side)),
            Operator::binary(concat!("^", $symbol), $left, $right, BOOL, tests!($test, $side)),
        )*];
    };
    ($test:ident, $side:literal) => {
        |_, args| Ok(Datum::Bool(Test::$test.find(args, $side)?.is_some()))
    };
}

tests! {
    "ltree_isparent": LTREE "@>" LTREE, Ancestor 0;
    "ltree_risparent": LTREE "<@" LTREE, Descendant 0;
    "_ltree_isparent": LTREES "@>" LTREE, Ancestor 0;
    "_ltree_r_isparent": LTREE "<@" LTREES, Ancestor 1;
    "_ltree_risparent": LTREES "<@" LTREE, Descendant 0;
    "_ltree_r_risparent": LTREE "@>" LTREES, Descendant 1;
    "ltq_regex": LTREE "~" LQUERY, Pattern 0;
    "ltq_rregex": LQUERY "~" LTREE, Pattern 1;
    "_ltq_regex": LTREES "~" LQUERY, Pattern 0;
    "_ltq_rregex": LQUERY "~" LTREES, Pattern 1;
    "lt_q_regex": LTREE "?" LQUERIES, Pattern 0;
    "lt_q_rregex": LQUERIES "?" LTREE, Pattern 1;
    "_lt_q_regex": LTREES "?" LQUERIES, Pattern 0;
    "_lt_q_rregex": LQUERIES "?" LTREES, Pattern 1;
    "ltxtq_exec": LTREE "@" LTXTQUERY, Query 0;
    "ltxtq_rexec": LTXTQUERY "@" LTREE, Query 1;
    "_ltxtq_exec": LTREES "@" LTXTQUERY, Query 0;
    "_ltxtq_rexec": LTXTQUERY "@" LTREES, Query 1;
}

/// The function that returns the first path of an array that passes a test.
macro_rules! first {
    ($test:ident) => {
        |_, args| Ok(Test::$test.find(args, 0)?.cloned().unwrap_or(Datum::Null))
    };
}

fn from_text(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    text_form::parse(text(args, 0)?, LTREE.into(), context)
}

/// Joins two paths, of which one may be given as a text.
fn concatenate(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let _memory = reserve(context, args.iter().map(Datum::steps).sum())?;
    let path = |index| match any(args, index)? {
        Datum::Text(_) => from_text(context, &args[index..]),
        path => Ok(path.clone()),
    };
    let paths = [path(0)?, path(1)?];
    let all = [labels(&paths, 0)?, labels(&paths, 1)?].concat();
    match all.len() {
        ..=MAX_LABELS => Ok(datum(&all)),
        count => Err(SqlError::over_limit(format!(
            "number of ltree levels ({count}) exceeds the maximum allowed ({MAX_LABELS})"
        ))),
    }
}

/// The labels from `start`, which must be the position of one, up to before `end`.
fn slice(labels: &[&str], start: i64, end: i64) -> SqlResult<Datum> {
    let count = labels.len() as i64;
    match (0..count).contains(&start) && start <= end {
        true => Ok(datum(&labels[start as usize..end.min(count) as usize])),
        false => Err(SqlError::invalid_value("invalid positions")),
    }
}

fn subpath(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let labels = labels(args, 0)?;
    let count = labels.len() as i64;
    let from_end = |offset: i64| if offset < 0 { offset + count } else { offset };
    // PostgreSQL lets an offset before the first label wrap around once more.
    let start = from_end(from_end(int(args, 1)?));
    let end = match args.get(2).and_then(Datum::as_int) {
        None => count,
        Some(length @ ..0) => count + length,
        Some(length) => start + length,
    };
    slice(&labels, start, end)
}

fn index(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (path, part) = (labels(args, 0)?, labels(args, 1)?);
    let start = match args.get(2).and_then(Datum::as_int).unwrap_or(0) {
        offset @ ..0 => path.len().saturating_sub(offset.unsigned_abs() as usize),
        offset => offset as usize,
    };
    for (position, candidate) in path.windows(part.len().max(1)).enumerate().skip(start) {
        spend(8 * candidate.len())?;
        if candidate == part {
            return Ok(Datum::Int4(position as i32));
        }
    }
    Ok(Datum::Int4(-1))
}

/// The longest path that is a proper ancestor of all paths.
fn common_ancestor(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let paths = match args {
        [array] => each(array)?,
        paths => paths,
    };
    let mut common: Option<Vec<&str>> = None;
    for index in 0..paths.len() {
        let mut parent = labels(paths, index)?;
        if parent.pop().is_none() {
            return Ok(Datum::Null);
        }
        if let Some(common) = &common {
            parent.truncate(parent.iter().zip(common).take_while(|(a, b)| a == b).count());
        }
        common = Some(parent);
    }
    Ok(common.map_or(Datum::Null, |labels| datum(&labels)))
}

/// PostgreSQL's hash of a stored path.
pub(crate) fn hash(path: &[u8], seed: u64) -> u64 {
    let add = |all: u64, label: &str| {
        all.wrapping_mul(31)
            .wrapping_add(extended(label.as_bytes(), seed))
    };
    match path {
        [] => seed.wrapping_add(1),
        _ => ltree::labels(stored(path)).fold(1, add),
    }
}

fn send(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let (value, mut bytes) = (any(args, 0)?, Vec::new());
    binary::write(value, value.type_of().into(), &mut bytes)?;
    Ok(Datum::Bytea(bytes.into()))
}

/// The other functions.
pub const FUNCTIONS: &[Function] = &[
    Function::new("nlevel", &[LTREE], INT4, |_, args| {
        Ok(Datum::Int4(labels(args, 0)?.len() as i32))
    }),
    Function::new("subltree", &[LTREE, INT4, INT4], LTREE, |_, args| {
        slice(&labels(args, 0)?, int(args, 1)?, int(args, 2)?)
    }),
    Function::new("subpath", &[LTREE, INT4], LTREE, subpath),
    Function::new("subpath", &[LTREE, INT4, INT4], LTREE, subpath),
    Function::new("index", &[LTREE, LTREE], INT4, index),
    Function::new("index", &[LTREE, LTREE, INT4], INT4, index),
    Function::new("text2ltree", &[TEXT], LTREE, from_text),
    Function::new("ltree2text", &[LTREE], TEXT, |_, args| {
        Ok(Datum::text(labels(args, 0)?.join(".")))
    }),
    Function::new("lca", &[LTREES], LTREE, common_ancestor),
    Function::new("lca", &[LTREE; 2], LTREE, common_ancestor),
    Function::new("lca", &[LTREE; 3], LTREE, common_ancestor),
    Function::new("lca", &[LTREE; 4], LTREE, common_ancestor),
    Function::new("lca", &[LTREE; 5], LTREE, common_ancestor),
    Function::new("lca", &[LTREE; 6], LTREE, common_ancestor),
    Function::new("lca", &[LTREE; 7], LTREE, common_ancestor),
    Function::new("lca", &[LTREE; 8], LTREE, common_ancestor),
    Function::new("ltree_addltree", &[LTREE, LTREE], LTREE, concatenate),
    Function::new("ltree_addtext", &[LTREE, TEXT], LTREE, concatenate),
    Function::new("ltree_textadd", &[TEXT, LTREE], LTREE, concatenate),
    Function::new(
        "_ltree_extract_isparent",
        &[LTREES, LTREE],
        LTREE,
        first!(Ancestor),
    ),
    Function::new(
        "_ltree_extract_risparent",
        &[LTREES, LTREE],
        LTREE,
        first!(Descendant),
    ),
    Function::new("_ltq_extract_regex", &[LTREES, LQUERY], LTREE, first!(Pattern)),
    Function::new("_ltxtq_extract_exec", &[LTREES, LTXTQUERY], LTREE, first!(Query)),
    Function::new("ltree_cmp", &[LTREE, LTREE], INT4, |_, args| {
        Ok(Datum::Int4(order(args)? as i32))
    }),
    comparison_function!("ltree_eq", LTREE, order, is_eq),
    comparison_function!("ltree_ne", LTREE, order, is_ne),
    comparison_function!("ltree_lt", LTREE, order, is_lt),
    comparison_function!("ltree_le", LTREE, order, is_le),
    comparison_function!("ltree_gt", LTREE, order, is_gt),
    comparison_function!("ltree_ge", LTREE, order, is_ge),
    Function::new("hash_ltree", &[LTREE], INT4, |_, args| {
        Ok(Datum::Int4(hash(opaque(args, 0)?, 0) as i32))
    }),
    Function::new(
        "hash_ltree_extended",
        &[LTREE, Oid::INT8],
        Oid::INT8,
        |_, args| {
            Ok(Datum::Int8(
                hash(opaque(args, 0)?, int(args, 1)?.cast_unsigned()).cast_signed(),
            ))
        },
    ),
    Function::new("ltree_send", &[LTREE], Oid::BYTEA, send),
    Function::new("lquery_send", &[LQUERY], Oid::BYTEA, send),
    Function::new("ltxtq_send", &[LTXTQUERY], Oid::BYTEA, send),
];

/// The operators that return paths.
pub const OPERATORS: &[Operator] = &[
    Operator::binary("||", LTREE, LTREE, LTREE, concatenate),
    Operator::binary("||", LTREE, TEXT, LTREE, concatenate),
    Operator::binary("||", TEXT, LTREE, LTREE, concatenate),
    Operator::binary("?@>", LTREES, LTREE, LTREE, first!(Ancestor)),
    Operator::binary("?<@", LTREES, LTREE, LTREE, first!(Descendant)),
    Operator::binary("?~", LTREES, LQUERY, LTREE, first!(Pattern)),
    Operator::binary("?@", LTREES, LTXTQUERY, LTREE, first!(Query)),
];
