//! Functions, operators and aggregates, in tables with the types of their arguments.
//!
//! Values arrive with the types that the table names. Polymorphic arguments (ANYELEMENT, ANYARRAY
//! and so on) all have the same element type, and ANY takes everything.
//!
//! | module | purpose |
//! |---|---|
//! | `arithmetic`, `numeric` | `+ - * / %` and the like; numbers of any length |
//! | `math`, `degrees`, `logarithms` | mathematical functions; those of numeric that need series |
//! | `compare` | `= <> < <= > >=` for all types |
//! | `like` | LIKE and ILIKE |
//! | `regex`, `regex_*`, `similar` | regular expressions and SIMILAR TO |
//! | `number_pattern`, `number_format`, `number_parse` | `to_char` and `to_number` |
//! | `strings`, `unicode`, [`collation`] | texts, their normal forms and sort keys |
//! | [`quote`] | identifiers and literals as SQL writes them, and `format` |
//! | `bytes`, `hashes` | bytes, their encodings and digests; hash values of texts |
//! | `arrays`, `array_search`, `array_assign` | arrays |
//! | `ids` | UUIDs |
//! | `extensions`, `encryption` | functions of `uuid-ossp` and `pgcrypto` |
//! | [`text_search`], `trigrams`, `unaccent` | full-text search; `pg_trgm` and `unaccent` |
//! | [`index_terms`] | what inverted indexes store for them |
//! | `bits`, [`hstore`], [`passwords`] | bit strings; `hstore`; `crypt` |
//! | `distances` | `<->` of `btree_gist` |
//! | [`ltree`], [`fuzzystrmatch`] | the extensions of these names |
//! | [`xml`] | XML and XPath |
//! | `vectors` | the extension `vector` |
//! | `network` | addresses of networks |
//! | [`newer`] | the functions that PostgreSQL 16 to 18 have added |
//! | [`ranges`], `citext` | ranges and multiranges; the extension `citext` |
//! | [`geometry`], `money` | the geometric types; `money` and `pg_lsn` |
//! | `support` | support functions of aggregates |
//! | `sets` | set-returning functions |
//! | `aggregates`, `statistics`, `collect` | aggregate functions |
//! | [`datetime`], [`json`] | dates, times and intervals; json and jsonb |
#![forbid(unsafe_code)]

mod aggregates;
mod args;
mod arithmetic;
mod array_assign;
mod array_search;
mod arrays;
mod bits;
mod bytes;
mod citext;
pub mod collation;
mod collect;
mod compare;
mod degrees;
mod distances;
mod encryption;
mod exact_sum;
pub mod extensions;
pub mod fuzzystrmatch;
pub mod geometry;
pub mod hashes;
pub mod hstore;
mod ids;
pub mod index_terms;
mod like;
mod logarithms;
pub mod ltree;
mod math;
mod money;
mod network;
pub mod newer;
mod number_format;
mod number_parse;
mod number_pattern;
pub mod numeric;
pub mod passwords;
pub mod quote;
pub mod ranges;
mod regex;
mod regex_automaton;
mod regex_matcher;
mod regex_posix;
mod regex_search;
mod regex_stepper;
mod regex_syntax;
mod regex_tree;
mod sets;
mod similar;
pub mod sql_ascii;
mod statistics;
mod strings;
mod support;
pub mod text_search;
mod trigrams;
mod unaccent;
mod unicode;
mod vectors;
pub mod xml;

mod conversions;
pub mod datetime;
pub mod json;

#[cfg(test)]
mod tests;

pub use array_assign::{set_element, set_slice};
pub use exact_sum::ExactSum;

pub use meridian_sql_types::clauses::Volatility;
use meridian_sql_types::{Context, Datum, Oid, SqlResult};

/// Computes the result of a function.
pub type Call = fn(&Context, &[Datum]) -> SqlResult<Datum>;

/// A scalar function.
#[derive(Clone, Copy)]
pub struct Function {
    /// Its name, in lower case.
    pub name: &'static str,
    /// The types of its arguments.
    pub args: &'static [Oid],
    /// The names of its arguments, for named notation; empty if they have none.
    pub arg_names: &'static [&'static str],
    /// The defaults of its last arguments, as input texts.
    pub defaults: &'static [&'static str],
    /// Whether it is variadic: the last argument may be repeated.
    pub is_variadic: bool,
    /// The type of its result.
    pub result: Oid,
    /// Whether it is strict: it returns NULL if an argument is NULL, without being called.
    pub is_strict: bool,
    /// Its volatility.
    pub volatility: Volatility,
    /// Computes the result.
    pub call: Call,
}

impl Function {
    /// An immutable, strict function.
    pub const fn new(name: &'static str, args: &'static [Oid], result: Oid, call: Call) -> Self {
        Self {
            name,
            args,
            arg_names: &[],
            defaults: &[],
            is_variadic: false,
            result,
            is_strict: true,
            volatility: Volatility::Immutable,
            call,
        }
    }

    /// The same, but variadic.
    #[must_use]
    pub const fn variadic(mut self) -> Self {
        self.is_variadic = true;
        self
    }

    /// The same, but not strict: it is called on NULL input.
    #[must_use]
    pub const fn with_nulls(mut self) -> Self {
        self.is_strict = false;
        self
    }

    /// The same with names for its arguments, and defaults for the last ones. Overloads can share a
    /// list of names: surplus ones are left out.
    #[must_use]
    pub const fn named(mut self, names: &'static [&'static str], defaults: &'static [&'static str]) -> Self {
        self.arg_names = names.split_at(self.args.len()).0;
        self.defaults = defaults;
        self
    }

    /// The same with this volatility.
    #[must_use]
    pub const fn volatility(mut self, volatility: Volatility) -> Self {
        self.volatility = volatility;
        self
    }
}

/// An operator. All are strict.
#[derive(Clone, Copy)]
pub struct Operator {
    /// Its symbol.
    pub symbol: &'static str,
    /// The type of its left argument; `None` for a prefix operator.
    pub left: Option<Oid>,
    /// The type of its right argument.
    pub right: Oid,
    /// The type of its result.
    pub result: Oid,
    /// Its volatility.
    pub volatility: Volatility,
    /// Computes the result.
    pub call: Call,
}

impl Operator {
    /// A binary operator.
    pub const fn binary(symbol: &'static str, left: Oid, right: Oid, result: Oid, call: Call) -> Self {
        Self {
            symbol,
            left: Some(left),
            right,
            volatility: Volatility::Immutable,
            result,
            call,
        }
    }

    /// The same, but stable: its result depends on settings.
    #[must_use]
    pub const fn stable(mut self) -> Self {
        self.volatility = Volatility::Stable;
        self
    }

    /// A prefix operator.
    pub const fn prefix(symbol: &'static str, right: Oid, result: Oid, call: Call) -> Self {
        Self {
            symbol,
            left: None,
            right,
            volatility: Volatility::Immutable,
            result,
            call,
        }
    }
}

/// The rows that a set-returning function produces, one value for each of its columns.
pub type Rows = Box<dyn Iterator<Item = SqlResult<Vec<Datum>>> + Send>;

/// A set-returning function, such as `generate_series`.
#[derive(Clone, Copy)]
pub struct SetFunction {
    /// Its name.
    pub name: &'static str,
    /// The types of its arguments.
    pub args: &'static [Oid],
    /// Its columns. A single column without a name is called like the function.
    pub columns: &'static [(&'static str, Oid)],
    /// The names of its arguments, for named notation; empty if they have none.
    pub arg_names: &'static [&'static str],
    /// The defaults of its last arguments, as input texts.
    pub defaults: &'static [&'static str],
    /// Whether it is strict: it returns no rows if an argument is NULL, without being called.
    pub is_strict: bool,
    /// Produces the rows.
    pub call: fn(&Context, &[Datum]) -> SqlResult<Rows>,
}

impl SetFunction {
    /// A strict function.
    pub const fn new(
        name: &'static str,
        args: &'static [Oid],
        columns: &'static [(&'static str, Oid)],
        call: fn(&Context, &[Datum]) -> SqlResult<Rows>,
    ) -> Self {
        Self {
            name,
            args,
            columns,
            arg_names: &[],
            defaults: &[],
            is_strict: true,
            call,
        }
    }

    /// The same, but not strict: it is called on NULL input.
    #[must_use]
    pub const fn with_nulls(mut self) -> Self {
        self.is_strict = false;
        self
    }

    /// The same with names for its arguments, and defaults for the last ones.
    #[must_use]
    pub const fn named(self, arg_names: &'static [&'static str], defaults: &'static [&'static str]) -> Self {
        Self {
            arg_names,
            defaults,
            ..self
        }
    }
}

/// The transition state of an aggregate for one group.
pub trait Accumulator: Send {
    /// Adds the arguments of one row. NULLs arrive only if the aggregate takes them.
    fn add(&mut self, args: &[Datum]) -> SqlResult<()>;
    /// The result for the rows so far. Window functions go on adding afterwards.
    fn result(&self, context: &Context) -> SqlResult<Datum>;
    /// Its memory in bytes, with what it needs to grow and to compute its result.
    fn bytes(&self) -> usize {
        meridian_sql_types::memory::size::allocated(size_of_val(self))
    }
}

/// An aggregate function.
#[derive(Clone, Copy)]
pub struct Aggregate {
    /// Its name.
    pub name: &'static str,
    /// The types of its arguments.
    pub args: &'static [Oid],
    /// The type of its result.
    pub result: Oid,
    /// Whether it is strict: rows with a NULL argument are left out.
    pub is_strict: bool,
    /// Begins a group. Gets the types of the arguments, for polymorphic ones.
    pub begin: fn(&[Oid]) -> Box<dyn Accumulator>,
}

/// All scalar functions.
pub fn all() -> impl Iterator<Item = &'static Function> {
    let tables = [
        like::FUNCTIONS,
        strings::FUNCTIONS,
        quote::FUNCTIONS,
        arrays::FUNCTIONS,
        array_search::FUNCTIONS,
        bytes::FUNCTIONS,
        conversions::FUNCTIONS,
        bits::FUNCTIONS,
        hstore::FUNCTIONS,
        trigrams::FUNCTIONS,
        ltree::FUNCTIONS,
        ltree::TEST_FUNCTIONS,
        fuzzystrmatch::FUNCTIONS,
        xml::FUNCTIONS,
        unaccent::FUNCTIONS,
        hashes::FUNCTIONS,
        hashes::OF_TYPES,
        degrees::FUNCTIONS,
        number_format::FUNCTIONS,
        number_parse::FUNCTIONS,
        regex::FUNCTIONS,
        similar::FUNCTIONS,
        unicode::FUNCTIONS,
        ids::FUNCTIONS,
        extensions::FUNCTIONS,
        encryption::FUNCTIONS,
        network::FUNCTIONS,
        money::FUNCTIONS,
        support::FUNCTIONS,
        support::ORDERS,
        ranges::FUNCTIONS,
        ranges::CONSTRUCTORS,
        citext::FUNCTIONS,
        citext::SUPPORT,
        distances::FUNCTIONS,
        vectors::FUNCTIONS,
        datetime::FUNCTIONS,
        json::FUNCTIONS,
    ];
    let lists = math::FUNCTIONS
        .iter()
        .chain(text_search::FUNCTIONS)
        .chain(geometry::FUNCTIONS);
    lists.copied().chain(tables).flatten()
}

/// All operators.
pub fn operators() -> impl Iterator<Item = &'static Operator> {
    let tables = [
        math::OPERATORS,
        compare::OPERATORS,
        compare::UNORDERED,
        compare::BYTEWISE,
        compare::IMAGES,
        like::OPERATORS,
        regex::OPERATORS,
        bits::OPERATORS,
        hstore::OPERATORS,
        text_search::OPERATORS,
        trigrams::OPERATORS,
        ltree::OPERATORS,
        ltree::TESTS,
        strings::OPERATORS,
        arrays::OPERATORS,
        array_search::OPERATORS,
        datetime::OPERATORS,
        json::OPERATORS,
        network::OPERATORS,
        ranges::TESTS,
        ranges::OPERATORS,
        citext::OPERATORS,
        distances::OPERATORS,
        vectors::OPERATORS,
        network::TESTS,
        money::OPERATORS,
        money::SCALING,
    ];
    let lists = arithmetic::OPERATORS.iter().chain(geometry::OPERATORS);
    lists.copied().chain(tables).flatten()
}

/// All set-returning functions.
pub fn sets() -> impl Iterator<Item = &'static SetFunction> {
    sets::SETS
        .iter()
        .copied()
        .chain([regex::SETS, json::SETS, ranges::SETS, citext::SETS])
        .chain([text_search::SETS, hstore::SETS])
        .flatten()
}

/// All aggregate functions.
pub fn aggregates() -> impl Iterator<Item = &'static Aggregate> {
    [
        aggregates::SUMS,
        aggregates::EXTREMES,
        statistics::SPREADS,
        statistics::REGRESSIONS,
        collect::LISTS,
        aggregates::BOOLEANS,
        collect::BITS,
        ranges::AGGREGATES,
        bits::AGGREGATES,
        xml::AGGREGATES,
        money::AGGREGATES,
        vectors::AGGREGATES,
        json::AGGREGATES,
    ]
    .into_iter()
    .flatten()
}
