//! Structural equality of expressions.

use std::mem::discriminant;

use meridian_sql_types::Datum;
use meridian_sql_types::interrupt::tick;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::types::order;
use meridian_sql_types::value::{Json, Numeric};

use super::{Expr, Kind};

impl PartialEq for Expr {
    fn eq(&self, other: &Self) -> bool {
        tick(1);
        self.ty.oid == other.ty.oid
            && discriminant(&self.kind) == discriminant(&other.kind)
            && with_stack(|| same_kind(self, other))
    }
}

fn same_kind(this: &Expr, other: &Expr) -> bool {
    match (&this.kind, &other.kind) {
        (Kind::Const(a), Kind::Const(b)) => identical(a, b),
        (Kind::Var(a), Kind::Var(b)) => a == b,
        (Kind::Column(a), Kind::Column(b)) | (Kind::Param(a), Kind::Param(b)) => a == b,
        (Kind::Outer(a, i), Kind::Outer(b, j)) => (a, i) == (b, j),
        (Kind::Subquery(a), Kind::Subquery(b)) => a == b,
        (Kind::SubPlan(a), Kind::SubPlan(b)) => a == b,
        (Kind::Operand, Kind::Operand) => true,
        (Kind::Call { function: f, args: a }, Kind::Call { function: g, args: b })
        | (Kind::VariadicCall { function: f, args: a }, Kind::VariadicCall { function: g, args: b }) => {
            f == g && a == b
        }
        (Kind::Routine { callee: f, args: a }, Kind::Routine { callee: g, args: b }) => f == g && a == b,
        (Kind::Let { value: a, body: x }, Kind::Let { value: b, body: y })
        | (Kind::Each { array: a, body: x }, Kind::Each { array: b, body: y })
        | (Kind::IsDistinct(a, x), Kind::IsDistinct(b, y)) => a == b && x == y,
        (Kind::Collate(a, x), Kind::Collate(b, y)) => x == y && a == b,
        // Without a typmod, an explicit cast does the same as an implicit one.
        (
            Kind::Cast {
                input: a,
                is_explicit: x,
            },
            Kind::Cast {
                input: b,
                is_explicit: y,
            },
        ) => this.ty == other.ty && (x == y || this.ty.modifier < 0) && a == b,
        (Kind::ToEnum(a), Kind::ToEnum(b))
        | (Kind::Not(a), Kind::Not(b))
        | (Kind::IsNull(a), Kind::IsNull(b)) => a == b,
        (Kind::And(a), Kind::And(b))
        | (Kind::Or(a), Kind::Or(b))
        | (Kind::Coalesce(a), Kind::Coalesce(b))
        | (Kind::Array(a), Kind::Array(b))
        | (Kind::Row(a), Kind::Row(b)) => a == b,
        (Kind::Is(a, x), Kind::Is(b, y)) => x == y && a == b,
        (Kind::Case(a, x), Kind::Case(b, y)) => a == b && x == y,
        (Kind::Extreme(a, x), Kind::Extreme(b, y)) => x == y && a == b,
        (Kind::NamedRow(a, x), Kind::NamedRow(b, y)) => x == y && a == b,
        (
            Kind::Quantified {
                function: f,
                is_all: x,
                ..
            },
            Kind::Quantified {
                function: g,
                is_all: y,
                ..
            },
        ) => f == g && x == y && this.children() == other.children(),
        (Kind::Subscript { array: a, indexes: x }, Kind::Subscript { array: b, indexes: y }) => {
            a == b && x == y
        }
        (Kind::Field(a, i), Kind::Field(b, j)) => i == j && a == b,
        (Kind::Segment(a), Kind::Segment(b)) => a == b,
        _ => false,
    }
}

/// Whether nothing can tell two constants apart. `1.0` and `1.00` are equal, but not identical.
fn identical(a: &Datum, b: &Datum) -> bool {
    tick(a.steps());
    let all = |a: &[Datum], b: &[Datum]| a.len() == b.len() && a.iter().zip(b).all(|(a, b)| identical(a, b));
    match (a, b) {
        (Datum::Null, Datum::Null) => true,
        (Datum::Float4(a), Datum::Float4(b)) => a.to_bits() == b.to_bits(),
        (Datum::Float8(a), Datum::Float8(b)) => a.to_bits() == b.to_bits(),
        (Datum::Numeric(Numeric::Finite(a)), Datum::Numeric(Numeric::Finite(b))) => {
            a.fractional_digit_count() == b.fractional_digit_count() && a == b
        }
        (Datum::Interval(a), Datum::Interval(b)) => a == b,
        (Datum::Json(a), Datum::Json(b)) => a == b,
        (Datum::Jsonb(a), Datum::Jsonb(b)) => a == b && same_scales(a, b),
        (Datum::Array(a), Datum::Array(b)) => a.dimensions == b.dimensions && all(&a.values, &b.values),
        (Datum::Opaque(_, a), Datum::Opaque(_, b)) => a == b,
        (Datum::Range(a), Datum::Range(b)) => {
            a.compare(b).is_eq() && a.bounds().zip(b.bounds()).all(|(a, b)| identical(a, b))
        }
        (Datum::Record(a), Datum::Record(b)) => {
            a.names() == b.names()
                && all(a, b)
                && (0..a.len()).all(|position| a.is_padded(position) == b.is_padded(position))
        }
        _ => discriminant(a) == discriminant(b) && order::compare(a, b).is_eq(),
    }
}

/// Whether the numbers of two equal documents are also written alike.
fn same_scales(a: &Json, b: &Json) -> bool {
    with_stack(|| match (a, b) {
        (Json::Number(a), Json::Number(b)) => a.fractional_digit_count() == b.fractional_digit_count(),
        (Json::Array(a), Json::Array(b)) => a.iter().zip(b).all(|(a, b)| same_scales(a, b)),
        (Json::Object(a), Json::Object(b)) => a.iter().zip(b).all(|((_, a), (_, b))| same_scales(a, b)),
        _ => true,
    })
}

#[cfg(test)]
mod tests {
    use meridian_sql_types::types::text;
    use meridian_sql_types::{Context, Oid, Type};

    use super::*;

    #[test]
    fn equal_constants_that_print_differently_are_different_expressions() {
        let cases = [
            (Oid::NUMERIC, "1.0", "1.00"),
            (Oid::FLOAT8, "0", "-0"),
            (Oid::INTERVAL, "1 day", "24 hours"),
            (Oid::JSONB, r#"{"a": [1.0]}"#, r#"{"a": [1]}"#),
        ];
        for (ty, a, b) in cases {
            let constant =
                |written| Expr::constant(text::parse(written, ty.into(), &Context::default()).unwrap(), ty);
            assert_eq!(constant(a), constant(a));
            assert_ne!(constant(a), constant(b));
        }
    }

    #[test]
    fn casts_differ_only_if_they_can_give_different_results() {
        let cast = |modifier, is_explicit| {
            let input = Box::new(Expr::column(0, Oid::TEXT));
            Expr::new(
                Kind::Cast { input, is_explicit },
                Type {
                    oid: Oid::VARCHAR,
                    modifier,
                },
            )
        };
        assert_eq!(cast(-1, true), cast(-1, false));
        assert_ne!(cast(5, true), cast(5, false));
        assert_ne!(cast(5, true), cast(6, true));
    }
}
