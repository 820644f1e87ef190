//! Conditions that may pass a security barrier, so that an index can serve them.

use meridian_sql_types::Oid;
use meridian_sql_ir::expr::{Expr, Kind};

/// Types whose comparisons cannot fail.
const COMPARABLE: [Oid; 15] = [
    Oid::BOOL,
    Oid::INT2,
    Oid::INT4,
    Oid::INT8,
    Oid::FLOAT4,
    Oid::FLOAT8,
    Oid::NUMERIC,
    Oid::TEXT,
    Oid::VARCHAR,
    Oid::BPCHAR,
    Oid::BYTEA,
    Oid::UUID,
    Oid::DATE,
    Oid::TIMESTAMP,
    Oid::TIMESTAMPTZ,
];
/// From narrow to wide.
const INTEGERS: [Oid; 3] = [Oid::INT2, Oid::INT4, Oid::INT8];

/// Whether no row can make an expression fail or have an effect. Parts without columns must be so,
/// too: whether they are reached tells something about the row.
pub(super) fn is_leakproof(expr: &Expr) -> bool {
    match &expr.kind {
        Kind::Const(_) | Kind::Column(_) | Kind::Outer(..) | Kind::Param(_) => true,
        Kind::And(parts) | Kind::Or(parts) => parts.iter().all(is_leakproof),
        Kind::Not(part) | Kind::IsNull(part) | Kind::Is(part, _) => is_leakproof(part),
        Kind::Cast { input, .. } => is_widening(input, expr) && is_leakproof(input),
        Kind::Call {
            name: "=" | "<>" | "<" | "<=" | ">" | ">=",
            args,
            ..
        } => {
            matches!(args.as_slice(), [a, b] if are_comparable(a.ty.oid, b.ty.oid))
                && args.iter().all(is_leakproof)
        }
        Kind::Quantified {
            left,
            array,
            symbol: "=",
            ..
        } => {
            let is_plain = match &array.kind {
                Kind::Array(values) => values.iter().all(is_leakproof),
                _ => is_leakproof(array),
            };
            let element = array.ty.oid.element();
            is_plain
                && is_leakproof(left)
                && element.is_some_and(|element| are_comparable(left.ty.oid, element))
        }
        _ => false,
    }
}

fn are_comparable(a: Oid, b: Oid) -> bool {
    (a == b && COMPARABLE.contains(&a)) || (INTEGERS.contains(&a) && INTEGERS.contains(&b))
}

fn is_widening(from: &Expr, to: &Expr) -> bool {
    let rank = |expr: &Expr| INTEGERS.iter().position(|oid| *oid == expr.ty.oid);
    match (rank(from), rank(to)) {
        (Some(from), Some(to)) => from <= to,
        _ => (from.ty.oid, to.ty.oid) == (Oid::VARCHAR, Oid::TEXT),
    }
}
