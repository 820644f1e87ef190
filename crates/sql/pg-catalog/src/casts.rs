//! The casts of users, and the built-in ones other than those through the text form.

use meridian_sql_ir::catalog::{Catalog, PG_CATALOG};
use meridian_sql_ir::system::Relation;
use meridian_sql_types::Oid;
use meridian_sql_types::types::BUILT_IN;
use meridian_sql_types::types::cast::{self, CastContext};

use crate::declare::{NO_OID, relation};

pub(super) static RELATIONS: &[Relation] = &[relation! {
    PG_CATALOG.pg_cast = 2605;
    |env| for (oid, (from, to, context), function, method) in all(&env.catalog);
    oid: oid = oid,
    castsource: oid = from,
    casttarget: oid = to,
    castfunc: oid = function,
    castcontext: char = match context {
        CastContext::Implicit => "i",
        CastContext::Assignment => "a",
        CastContext::Explicit => "e",
    },
    castmethod: char = method,
}];

type Conversion = (Oid, Oid, CastContext);

fn all(catalog: &Catalog) -> impl Iterator<Item = (Oid, Conversion, Oid, &'static str)> {
    let exists = |ty: Oid| {
        ty.extension()
            .is_none_or(|name| catalog.extension_schema(name).is_some())
    };
    let built_in = built_in().zip(10_000..);
    let built_in = built_in
        .filter(move |((from, to, _), _)| exists(*from) && exists(*to))
        .map(|(found, oid)| {
            let method = if is_binary_coercible(found.0, found.1) {
                "b"
            } else {
                "f"
            };
            let function = function_of(found.0, found.1).filter(|_| method == "f");
            (Oid(oid), found, function.unwrap_or(NO_OID), method)
        });
    built_in.chain(catalog.casts().map(|(from, found, cast)| {
        let method = if cast.function.is_some() { "f" } else { "i" };
        let function = super::procedures::implementation(found);
        (found.oid, (from, found.result, cast.context), function, method)
    }))
}

fn built_in() -> impl Iterator<Item = Conversion> {
    let pairs = BUILT_IN
        .iter()
        .flat_map(|from| BUILT_IN.iter().map(|to| (from.oid, to.oid)));
    pairs.filter_map(|(from, to)| {
        let context = match from == to {
            true => super::types::has_modifier(from).then_some(CastContext::Implicit)?,
            false => cast::listed(from, to).or_else(|| to_string(from, to))?,
        };
        Some((from, to, context))
    })
}

/// The casts to strings that PostgreSQL lists, although any type can be assigned to a string.
fn to_string(from: Oid, to: Oid) -> Option<CastContext> {
    let is_listed = matches!(from, Oid::BOOL | Oid::CHAR | Oid::CIDR | Oid::INET | Oid::NAME)
        && matches!(to, Oid::TEXT | Oid::VARCHAR | Oid::BPCHAR);
    is_listed.then_some(CastContext::Assignment)
}

/// The function of a cast. Types with the same values share theirs.
fn function_of(from: Oid, to: Oid) -> Option<Oid> {
    let general = |ty: Oid| match ty {
        Oid::VARCHAR | Oid::BPCHAR => Oid::TEXT,
        Oid::CIDR => Oid::INET,
        _ if ty.is_oid() => Oid::OID,
        _ => ty,
    };
    let pairs = [
        (from, to),
        (general(from), to),
        (from, general(to)),
        (general(from), general(to)),
    ];
    let mut pairs = pairs.into_iter().filter(|_| from != to);
    pairs.find_map(|(from, to)| super::procedures::conversion(from, to))
}

fn is_binary_coercible(from: Oid, to: Oid) -> bool {
    let is_word = |ty: Oid| ty == Oid::INT4 || ty.is_oid();
    let is_alike = matches!(
        (from, to),
        (
            Oid::TEXT | Oid::VARCHAR | Oid::PG_NODE_TREE | Oid::XML,
            Oid::TEXT | Oid::VARCHAR | Oid::BPCHAR
        ) | (Oid::CIDR, Oid::INET)
            | (Oid::CITEXT, Oid::TEXT | Oid::VARCHAR)
            | (Oid::BIT | Oid::VARBIT, Oid::BIT | Oid::VARBIT)
    );
    from != to && (is_alike || is_word(from) && is_word(to))
}
