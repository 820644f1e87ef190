//! The operators of the registry.

use meridian_sql_ir::catalog::PG_CATALOG;
use meridian_sql_ir::function::{Comparison, Descriptor};
use meridian_sql_ir::privileges::inquiry::BOOTSTRAP;
use meridian_sql_ir::system::Relation;
use meridian_sql_types::Oid;

use crate::system::builtins;
use crate::system::declare::{NO_OID, relation};

pub(super) static RELATIONS: &[Relation] = &[relation! {
    PG_CATALOG.pg_operator = 2617;
    |_| for operator in all();
    oid: oid = Oid(operator.id.0),
    oprname: name = operator.name,
    oprnamespace: oid = PG_CATALOG,
    oprowner: oid = BOOTSTRAP,
    oprkind: char = if operator.args.len() == 1 { "l" } else { "b" },
    oprcanmerge: bool = operator.comparison == Some(Comparison::Equal),
    oprcanhash: bool = operator.comparison == Some(Comparison::Equal),
    oprleft: oid = operator.args.iter().copied().nth_back(1).unwrap_or(NO_OID),
    oprright: oid = operator.args.last().copied(),
    oprresult: oid = operator.result,
    oprcom: oid = partner(operator, COMMUTATORS, &Vec::from_iter(operator.args.iter().copied().rev())),
    oprnegate: oid = partner(operator, NEGATORS, operator.args),
    oprcode: regproc = builtins().functions.function_of(operator).map_or(NO_OID, |found| Oid(found.id.0)),
    oprrest: regproc = NO_OID,
    oprjoin: regproc = NO_OID,
}];

const COMMUTATORS: &[(&str, &str)] = &[
    ("=", "="),
    ("<>", "<>"),
    ("<", ">"),
    ("<=", ">="),
    ("+", "+"),
    ("*", "*"),
    ("@>", "<@"),
    ("&&", "&&"),
];
const NEGATORS: &[(&str, &str)] = &[
    ("=", "<>"),
    ("<", ">="),
    (">", "<="),
    ("~", "!~"),
    ("~*", "!~*"),
    ("~~", "!~~"),
    ("~~*", "!~~*"),
];

pub(super) fn all() -> impl Iterator<Item = &'static Descriptor> {
    builtins()
        .functions
        .all()
        .iter()
        .filter(|found| found.is_operator && !found.is_internal)
}

/// The binary operator on these types whose symbol is paired with that of another.
fn partner(operator: &Descriptor, pairs: &[(&str, &str)], args: &[Oid]) -> Oid {
    let mut both_ways = pairs
        .iter()
        .flat_map(|&(left, right)| [(left, right), (right, left)]);
    let pair = both_ways.find(|(symbol, _)| *symbol == operator.name && args.len() == 2);
    pair.and_then(|(_, other)| builtins().functions.exact(other, args))
        .map_or(NO_OID, |found| Oid(found.id.0))
}
