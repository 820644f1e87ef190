//! Proves that one predicate implies another, for partial indexes.

use meridian_sql_types::stack::with_stack;
use meridian_sql_types::types::cast::cast;
use meridian_sql_types::types::order;
use meridian_sql_types::{Context, Datum, Oid};

use super::{Expr, Kind};
use crate::function::Comparison;

/// Nested AND and OR can take exponential time, so a proof is given up after this many steps.
const MAX_STEPS: usize = 100_000;
/// Longer IN lists are only compared as a whole.
const MAX_LIST: usize = 100;

/// Whether `wanted` is true for every row for which `given` is. False if no proof is found.
pub fn implies(given: &Expr, wanted: &Expr, context: &Context) -> bool {
    prove(&normalized(given, context), &normalized(wanted, context), &mut 0)
}

/// Folds the casts of constants, and spells out IN lists.
fn normalized(condition: &Expr, context: &Context) -> Expr {
    let mut condition = condition.clone();
    condition.transform(&mut |part| {
        if let Kind::Cast { input, is_explicit } = &part.kind
            && let Kind::Const(value) = &input.kind
            && let Ok(value) = cast(value.clone(), input.ty, part.ty, *is_explicit, context)
        {
            part.kind = Kind::Const(value);
        }
    });
    condition.replace(&mut comparisons_of_list);
    condition
}

fn comparisons_of_list(condition: &Expr) -> Option<Expr> {
    let Kind::Quantified {
        left,
        array,
        function,
        is_all,
    } = &condition.kind
    else {
        return None;
    };
    let list = match &array.kind {
        Kind::Cast {
            input,
            is_explicit: _,
        } if input.ty.oid.element() == Some(Oid::VARCHAR) && left.ty.oid == Oid::TEXT => input,
        _ => array,
    };
    let elements = match &list.kind {
        Kind::Array(elements) => elements.clone(),
        Kind::Const(Datum::Array(list)) if list.values.len() <= MAX_LIST => {
            let constant = |value: &Datum| Expr::constant(value.clone(), left.ty.oid);
            list.values.iter().map(constant).collect()
        }
        _ => return None,
    };
    let is_scalar =
        |element: &Expr| matches!(&element.kind, Kind::Const(value) if !matches!(value, Datum::Array(_)));
    if elements.len() > MAX_LIST || !elements.iter().all(is_scalar) {
        return None;
    }
    let tests = elements
        .iter()
        .map(|element| Expr::call(function, vec![(**left).clone(), element.clone()], Oid::BOOL))
        .collect();
    Some(Expr::new(
        if *is_all {
            Kind::And(tests)
        } else {
            Kind::Or(tests)
        },
        Oid::BOOL,
    ))
}

fn prove(given: &Expr, wanted: &Expr, steps: &mut usize) -> bool {
    *steps += 1;
    if *steps > MAX_STEPS {
        return false;
    }
    if given == wanted || *wanted == Expr::boolean(true) {
        return true;
    }
    with_stack(|| match (&given.kind, &wanted.kind) {
        (_, Kind::And(all)) => all.iter().all(|part| prove(given, part, steps)),
        (Kind::Or(all), _) => all.iter().all(|part| prove(part, wanted, steps)),
        (_, Kind::Or(any)) if any.iter().any(|part| prove(given, part, steps)) => true,
        (Kind::And(any), _) => any.iter().any(|part| prove(part, wanted, steps)),
        _ => implies_atom(given, wanted),
    })
}

fn implies_atom(given: &Expr, wanted: &Expr) -> bool {
    use Comparison::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual, NotEqual};
    if let Kind::Not(negated) = &wanted.kind
        && let Kind::IsNull(tested) = &negated.kind
    {
        return is_strict_in(given, tested);
    }
    let ((value, given, known), (other, wanted, bound)) = (comparison(given), comparison(wanted));
    // Constants of type `character` may be equal in spite of different bytes.
    let is_padded = |constant: &Datum| constant.as_text().is_some_and(|text| text.ends_with(' '));
    if value != other || value.ty.oid == Oid::BPCHAR && (is_padded(known) || is_padded(bound)) {
        return false;
    }
    let order = order::compare(known, bound);
    match (given, wanted) {
        (Equal, Equal) | (NotEqual, NotEqual) => order.is_eq(),
        (Equal, NotEqual) => order.is_ne(),
        (Less, Less | NotEqual) | (Less | LessOrEqual | Equal, LessOrEqual) => order.is_le(),
        (LessOrEqual | Equal, Less) | (LessOrEqual, NotEqual) => order.is_lt(),
        (Greater, Greater | NotEqual) | (Greater | GreaterOrEqual | Equal, GreaterOrEqual) => order.is_ge(),
        (GreaterOrEqual | Equal, Greater) | (GreaterOrEqual, NotEqual) => order.is_gt(),
        _ => false,
    }
}

/// Whether an expression is NULL whenever this part of it is.
fn is_strict_in(expr: &Expr, part: &Expr) -> bool {
    expr == part
        || match &expr.kind {
            Kind::Call { function, args } => {
                function.is_strict && args.iter().any(|arg| with_stack(|| is_strict_in(arg, part)))
            }
            Kind::Cast {
                input,
                is_explicit: _,
            } => with_stack(|| is_strict_in(input, part)),
            _ => false,
        }
}

/// A condition as the comparison of a value with a constant. Any `c` is at least `c = true`.
fn comparison(condition: &Expr) -> (&Expr, Comparison, &Datum) {
    if let Kind::Call { function, args } = &condition.kind
        && let (Some(comparison), [left, right]) = (function.comparison, args.as_slice())
    {
        match (&left.kind, &right.kind) {
            (_, Kind::Const(constant)) if !constant.is_null() => return (left, comparison, constant),
            (Kind::Const(constant), _) if !constant.is_null() => {
                return (right, comparison.commuted(), constant);
            }
            _ => {}
        }
    }
    match &condition.kind {
        Kind::Not(negated) => (negated, Comparison::Equal, &Datum::Bool(false)),
        _ => (condition, Comparison::Equal, &Datum::Bool(true)),
    }
}
