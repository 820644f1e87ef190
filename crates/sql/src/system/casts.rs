//! The casts between built-in types, other than those through the text form.

use meridian_sql_ir::catalog::PG_CATALOG;
use meridian_sql_ir::system::Relation;
use meridian_sql_types::Oid;
use meridian_sql_types::types::BUILT_IN;
use meridian_sql_types::types::cast::{self, CastContext};

use crate::system::declare::{NO_OID, relation};

pub(super) static RELATIONS: &[Relation] = &[relation! {
    PG_CATALOG.pg_cast = 2605;
    |_| for ((from, to, context), oid) in all().zip(10_000..);
    oid: oid = Oid(oid),
    castsource: oid = from,
    casttarget: oid = to,
    castfunc: oid = NO_OID,
    castcontext: char = context,
    castmethod: char = if is_binary_coercible(from, to) { "b" } else { "f" },
}];

fn all() -> impl Iterator<Item = (Oid, Oid, &'static str)> {
    let pairs = BUILT_IN
        .iter()
        .flat_map(|from| BUILT_IN.iter().map(|to| (from.oid, to.oid)));
    pairs.filter_map(|(from, to)| {
        let context = match from == to {
            true => super::types::has_modifier(from).then_some(CastContext::Implicit)?,
            false => cast::listed(from, to)?,
        };
        Some((
            from,
            to,
            match context {
                CastContext::Implicit => "i",
                CastContext::Assignment => "a",
                CastContext::Explicit => "e",
            },
        ))
    })
}

fn is_binary_coercible(from: Oid, to: Oid) -> bool {
    let is_word = |ty: Oid| ty == Oid::INT4 || ty.is_oid();
    let is_alike = matches!(
        (from, to),
        (
            Oid::TEXT | Oid::VARCHAR | Oid::PG_NODE_TREE,
            Oid::TEXT | Oid::VARCHAR | Oid::BPCHAR
        ) | (Oid::CIDR, Oid::INET)
            | (Oid::BIT | Oid::VARBIT, Oid::BIT | Oid::VARBIT)
    );
    from != to && (is_alike || is_word(from) && is_word(to))
}
