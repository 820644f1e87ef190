//! Ranges that enclose what a condition allows: a subnet, or `< ANY (array)`.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::{Comparison, Descriptor};
use meridian_sql_types::types::inet::mask;
use meridian_sql_types::types::order;
use meridian_sql_types::value::Inet;
use meridian_sql_types::{Datum, Oid};

static FIRST_ADDRESS: Descriptor = Descriptor::pure("first_address", &[Oid::INET], Oid::INET, |_, args| {
    Ok(of_network(args, Inet::network))
});
static LAST_ADDRESS: Descriptor = Descriptor::pure("last_address", &[Oid::INET], Oid::INET, |_, args| {
    Ok(of_network(args, |network| Inet {
        bits: network.length(),
        ..network.with_number(network.number() | !mask(network.bits))
    }))
});
static LEAST: Descriptor = Descriptor::pure("least_element", &[Oid::ANYARRAY], Oid::ANY, |_, args| {
    Ok(elements(args)
        .min_by(|a, b| order::compare(a, b))
        .cloned()
        .unwrap_or_default())
});
static GREATEST: Descriptor = Descriptor::pure("greatest_element", &[Oid::ANYARRAY], Oid::ANY, |_, args| {
    Ok(elements(args)
        .max_by(|a, b| order::compare(a, b))
        .cloned()
        .unwrap_or_default())
});

fn of_network(args: &[Datum], address: fn(Inet) -> Inet) -> Datum {
    match args {
        [Datum::Inet(network)] => Datum::Inet(address(*network)),
        _ => Datum::Null,
    }
}

fn elements(args: &[Datum]) -> impl Iterator<Item = &Datum> {
    let values = match args {
        [Datum::Array(array)] => array.values.as_slice(),
        _ => &[],
    };
    values.iter().filter(|value| !value.is_null())
}

/// The key of a condition, and comparisons that hold for it.
pub(super) fn bounds(condition: &Expr) -> Option<(&Expr, Vec<(Comparison, Expr)>)> {
    match &condition.kind {
        Kind::Quantified {
            left,
            array,
            function,
            is_all: false,
        } if left.ty.oid != Oid::BPCHAR => {
            let operator = function.comparison.filter(|operator| operator.is_ordering())?;
            let is_lower = matches!(operator, Comparison::Greater | Comparison::GreaterOrEqual);
            let element = if is_lower { &LEAST } else { &GREATEST };
            Some((
                left,
                vec![(operator, Expr::call(element, vec![(**array).clone()], left.ty))],
            ))
        }
        Kind::Call { function, args } if function.args == [Oid::INET; 2] => {
            let (address, network) = match (function.name, args.as_slice()) {
                ("<<" | "<<=", [address, network]) | (">>" | ">>=", [network, address]) => (address, network),
                _ => return None,
            };
            let ends = [
                (Comparison::GreaterOrEqual, &FIRST_ADDRESS),
                (Comparison::LessOrEqual, &LAST_ADDRESS),
            ];
            Some((
                address,
                ends.map(|(operator, end)| (operator, Expr::call(end, vec![network.clone()], Oid::INET)))
                    .into(),
            ))
        }
        _ => None,
    }
}
