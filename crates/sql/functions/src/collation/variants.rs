//! The functions and operators whose results depend on case rules or on character classes.

use meridian_sql_types::{Datum, Oid, SqlResult};

use super::CaseRules;
use crate::args::text;
use crate::{Function, Operator, SetFunction, like, regex};

/// Replacements for the built-in functions and operators with the same signatures.
pub struct Variants {
    /// The rules of the collations under which they apply.
    pub rules: CaseRules,
    /// Scalar functions.
    pub functions: &'static [Function],
    /// Set-returning functions.
    pub sets: &'static [SetFunction],
    /// Operators. Those for `text` also stand for those of the other string types.
    pub operators: &'static [Operator],
}

macro_rules! case_mapping {
    ($rules:expr) => {
        Variants {
            rules: $rules,
            functions: &[
                case_mapping!($rules, lower),
                case_mapping!($rules, upper),
                case_mapping!($rules, initcap),
            ],
            sets: &[],
            operators: &[
                case_mapping!($rules, "~~*", true),
                case_mapping!($rules, "!~~*", false),
            ],
        }
    };
    ($rules:expr, $name:ident) => {
        Function::new(stringify!($name), &[Oid::TEXT], Oid::TEXT, |_, args| {
            Ok(Datum::text($rules.$name(text(args, 0)?)))
        })
    };
    ($rules:expr, $symbol:literal, $expected:literal) => {
        Operator::binary($symbol, Oid::TEXT, Oid::TEXT, Oid::BOOL, |_, args| {
            Ok(Datum::Bool(ilike($rules, args)? == $expected))
        })
    };
}

/// All replacements.
pub static VARIANTS: &[Variants] = &[
    case_mapping!(CaseRules::Ascii),
    case_mapping!(CaseRules::Full),
    case_mapping!(CaseRules::Turkic),
    Variants {
        rules: CaseRules::Ascii,
        functions: &regex::functions::<true>(),
        sets: &regex::sets::<true>(),
        operators: &regex::operators::<true>(),
    },
];

fn ilike(rules: CaseRules, args: &[Datum]) -> SqlResult<bool> {
    like::matches(
        &rules.lower(text(args, 0)?),
        &rules.lower(text(args, 1)?),
        Some('\\'),
    )
}
