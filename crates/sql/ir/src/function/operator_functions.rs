//! The names of the functions behind the operators, such as `int4pl`.
//!
//! A line of `operators.txt` has a symbol, and then names with the types of their operands. Those
//! for which the engine has no operator are left out.

use meridian_sql_types::Oid;
use meridian_sql_types::types::BUILT_IN;

/// A function that is another name of an operator.
pub(super) struct OperatorFunction {
    pub(super) name: &'static str,
    pub(super) symbol: &'static str,
    pub(super) args: Vec<Oid>,
}

pub(super) fn all() -> impl Iterator<Item = OperatorFunction> {
    let lines = include_str!("operators.txt").lines();
    lines
        .filter_map(|line| line.split_once(' '))
        .flat_map(|(symbol, functions)| {
            functions.split(' ').filter_map(move |function| {
                let (name, types) = function.strip_suffix(')')?.split_once('(')?;
                let args = types.split(',').map(type_named).collect::<Option<_>>()?;
                Some(OperatorFunction { name, symbol, args })
            })
        })
}

fn type_named(name: &str) -> Option<Oid> {
    match name.strip_prefix('_') {
        Some(element) => type_named(element)?.array(),
        None => BUILT_IN.iter().find(|ty| ty.name == name).map(|ty| ty.oid),
    }
}
