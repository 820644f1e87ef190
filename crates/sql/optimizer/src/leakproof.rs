//! Leakproof predicates, which may be pushed below a security barrier, so that an index can serve
//! them.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_types::Oid;
use meridian_sql_types::stack::with_stack;

use crate::properties::widened;

/// Types whose comparisons cannot fail.
const COMPARABLE: [Oid; 17] = [
    Oid::OID,
    Oid::NAME,
    Oid::CHAR,
    Oid::BOOL,
    Oid::INT2,
    Oid::INT4,
    Oid::INT8,
    Oid::FLOAT4,
    Oid::FLOAT8,
    Oid::NUMERIC,
    Oid::TEXT,
    Oid::BPCHAR,
    Oid::BYTEA,
    Oid::UUID,
    Oid::DATE,
    Oid::TIMESTAMP,
    Oid::TIMESTAMPTZ,
];

/// Whether no row can make an expression fail or have an effect. Parts without columns must be so,
/// too: whether they are reached tells something about the row.
pub(crate) fn is_leakproof(expr: &Expr) -> bool {
    with_stack(|| match &expr.kind {
        Kind::Const(_) | Kind::Var(_) | Kind::Column(_) | Kind::Outer(..) | Kind::Param(_) => true,
        Kind::And(operands) | Kind::Or(operands) => operands.iter().all(is_leakproof),
        Kind::Not(input) | Kind::IsNull(input) | Kind::Is(input, _) => is_leakproof(input),
        Kind::Cast { .. } => widened(expr).is_some_and(is_leakproof),
        Kind::Call { function, args } => is_safe_comparison(function) && args.iter().all(is_leakproof),
        Kind::Quantified {
            left,
            array,
            function,
            ..
        } => {
            let is_plain = match &array.kind {
                // An array of arrays fails if their dimensions differ.
                Kind::Array(values) => values
                    .iter()
                    .all(|value| value.ty.oid != array.ty.oid && is_leakproof(value)),
                _ => is_leakproof(array),
            };
            is_plain && is_safe_comparison(function) && is_leakproof(left)
        }
        _ => false,
    })
}

fn is_safe_comparison(function: &Descriptor) -> bool {
    function.comparison.is_some() && function.args.iter().all(|ty| COMPARABLE.contains(ty))
}
