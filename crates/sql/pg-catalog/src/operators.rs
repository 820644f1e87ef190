//! The operators of the registry, and those of users.

use std::cell::LazyCell;
use std::sync::LazyLock;

use meridian_sql_functions::extensions;
use meridian_sql_ir::catalog::operators_and_casts::Operator;
use meridian_sql_ir::catalog::{PG_CATALOG, Routine};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::{Comparison, Descriptor};
use meridian_sql_ir::privileges::inquiry::BOOTSTRAP;
use meridian_sql_ir::system::{Relation, Scope};
use meridian_sql_parser::ast;
use meridian_sql_types::Oid;

use crate::declare::{NO_OID, relation};
use crate::members::Member;
use crate::roles::owner_oid;
use crate::{builtins, keys, names, procedures, search_path};

pub(super) static RELATIONS: &[Relation] = &[relation! {
    PG_CATALOG.pg_operator = 2617, keys = &[keys::oid("oid"), keys::routine_name("oprname")];
    |env, scope| for operator in members().iter()
        .filter(|it| scope.has(Oid(it.function.id.0)))
        .filter_map(|it| Entry::built_in(env, it))
        .chain(of_users(env, scope));
    oid: oid = operator.oid,
    oprname: name = operator.name,
    oprnamespace: oid = operator.schema,
    oprowner: oid = operator.owner,
    oprkind: char = if operator.operands.len() == 1 { "l" } else { "b" },
    oprcanmerge: bool = operator.merges,
    oprcanhash: bool = operator.hashes,
    oprleft: oid = operator.operands.iter().copied().nth_back(1).unwrap_or(NO_OID),
    oprright: oid = operator.operands.last().copied(),
    oprresult: oid = operator.result,
    oprcom: oid = operator.commutator,
    oprnegate: oid = operator.negator,
    oprcode: regproc = operator.function,
    oprrest: regproc = NO_OID,
    oprjoin: regproc = NO_OID,
}];

struct Entry<'a> {
    oid: Oid,
    name: &'a str,
    schema: Oid,
    owner: Oid,
    operands: Vec<Oid>,
    result: Oid,
    function: Oid,
    commutator: Oid,
    negator: Oid,
    hashes: bool,
    merges: bool,
}

impl Entry<'_> {
    fn built_in(env: &Env, member: &Member) -> Option<Self> {
        let operator = member.function;
        let is_equality = operator.comparison == Some(Comparison::Equal);
        Some(Self {
            oid: Oid(operator.id.0),
            name: operator.name,
            schema: member.schema(&env.catalog)?,
            owner: BOOTSTRAP,
            operands: operator.args.to_vec(),
            result: operator.result,
            function: builtins()
                .functions
                .function_of(operator)
                .map_or(NO_OID, |found| Oid(found.id.0)),
            commutator: partner(operator, COMMUTATORS, &swapped(operator.args)),
            negator: partner(operator, NEGATORS, operator.args),
            hashes: is_equality,
            merges: is_equality,
        })
    }
}

fn swapped(operands: &[Oid]) -> Vec<Oid> {
    operands.iter().copied().rev().collect()
}

fn commutator(operator: &Operator) -> Option<&str> {
    operator.commutator.as_deref()
}

fn negator(operator: &Operator) -> Option<&str> {
    operator.negator.as_deref()
}

fn of_users<'a>(env: &'a Env, scope: &Scope) -> Vec<Entry<'a>> {
    let within = |scope: &Scope| -> Vec<(&'a Routine, &'a Operator)> {
        let routines = scope.routines(&env.catalog);
        routines
            .filter_map(|found| Some((&**found, found.as_operator()?)))
            .collect()
    };
    let all = LazyCell::new(|| within(&Scope::ALL));
    let mut entries = Vec::new();
    for (routine, operator) in within(scope) {
        // It is enough that one of the two names the other.
        let linked = |link: fn(&Operator) -> Option<&str>, operands: &[Oid]| {
            let found = all.iter().find(|(other, its)| {
                (link(operator) == Some(other.name.as_str()) || link(its) == Some(routine.name.as_str()))
                    && other.schema == routine.schema
                    && other.input_types() == operands
            });
            let built_in = || Some(Oid(builtins().functions.exact(link(operator)?, operands)?.id.0));
            found
                .map(|(other, _)| other.oid)
                .or_else(built_in)
                .unwrap_or(NO_OID)
        };
        let operands = routine.input_types();
        entries.push(Entry {
            oid: routine.oid,
            name: &routine.name,
            schema: routine.schema,
            owner: owner_oid(env, &routine.owner),
            result: routine.result,
            function: procedures::implementation(routine),
            commutator: linked(commutator, &swapped(&operands)),
            negator: linked(negator, &operands),
            hashes: operator.hashes,
            merges: operator.merges,
            operands,
        });
    }
    entries
}

/// Whether the search path finds the operator of a user by its symbol and its operands.
pub(super) fn is_visible(env: &Env, operator: &Routine) -> bool {
    let (path, operands) = (search_path(env), operator.input_types());
    let binder = names::binder(&names::lookup(env, &path));
    let found = binder.exact_operator(&ast::Operator::new(operator.name.as_str()), &operands);
    builtins()
        .functions
        .exact(&operator.name, &operands)
        .is_none_or(|built_in| extensions::required_for(built_in.name, built_in.args).is_some())
        && found
            .ok()
            .flatten()
            .is_some_and(|found| found.oid == operator.oid)
}

/// The operator of a user as a value of `regoper`, or `with_operands` of `regoperator`.
pub(super) fn text(env: &Env, operator: &Routine, with_operands: bool) -> String {
    let symbol = &operator.name;
    let is_overloaded = env.catalog.operators_named(symbol).nth(1).is_some()
        || !builtins().functions.named(symbol).is_empty();
    let name = match is_visible(env, operator) && (with_operands || !is_overloaded) {
        true => symbol.clone(),
        false => format!(
            "{}.{symbol}",
            names::quoted(env, env.catalog.schema_name(operator.schema))
        ),
    };
    let types: Vec<String> = operator
        .inputs()
        .map(|input| names::type_name(env, input.ty))
        .collect();
    match (with_operands, types.len()) {
        (false, _) => name,
        (true, 1) => format!("{name}(NONE,{})", types.concat()),
        (true, _) => format!("{name}({})", types.join(",")),
    }
}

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

/// The comparisons for which the binder converts an operand, such as that of `int4` with `int8`.
/// Each has the OID of its function.
static CONVERTED: LazyLock<Vec<Descriptor>> = LazyLock::new(|| {
    let registry = &builtins().functions;
    let operator = |function: &Descriptor| {
        let name = registry.symbol_of(function)?;
        registry.exact(name, function.args).is_none().then(|| Descriptor {
            name,
            is_operator: true,
            comparison: Comparison::of_symbol(name),
            ..*function
        })
    };
    registry.all().iter().filter_map(operator).collect()
});

/// The built-in operators that `pg_operator` may have.
pub(super) fn members() -> &'static [Member] {
    static ALL: LazyLock<Vec<Member>> = LazyLock::new(|| {
        let registered = builtins().functions.all().iter();
        let registered = registered.filter(|found| found.is_operator && !found.is_internal);
        registered.chain(CONVERTED.iter()).map(Member::new).collect()
    });
    &ALL
}

/// The OID of the built-in operator with exactly this signature.
pub(super) fn exact(symbol: &str, operands: &[Oid]) -> Option<Oid> {
    let converted = || {
        CONVERTED
            .iter()
            .find(|it| it.args == operands && it.name == symbol)
    };
    let found = builtins().functions.exact(symbol, operands).or_else(converted);
    found.map(|found| Oid(found.id.0))
}

/// The binary operator on these types whose symbol is paired with that of another.
fn partner(operator: &Descriptor, pairs: &[(&str, &str)], args: &[Oid]) -> Oid {
    let mut both_ways = pairs
        .iter()
        .flat_map(|&(left, right)| [(left, right), (right, left)]);
    let pair = both_ways.find(|(symbol, _)| *symbol == operator.name && args.len() == 2);
    pair.and_then(|(_, other)| exact(other, args)).unwrap_or(NO_OID)
}
