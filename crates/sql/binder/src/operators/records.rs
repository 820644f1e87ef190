//! Composite type comparison. Unlike row constructors, records are compared without casts, so it is
//! an error to reach fields of different types.

use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_types::types::order;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use crate::expr::text_constant;
use crate::{BOOL, Binder};

static GUARD: Descriptor = Descriptor::pure(
    "are_comparable",
    &[Oid::RECORD, Oid::RECORD, Oid::INT4, Oid::TEXT],
    Oid::BOOL,
    are_comparable,
);

/// Where the fields of two records stop being comparable.
pub(super) struct Dissimilarity {
    index: usize,
    message: String,
}

impl Dissimilarity {
    /// A condition that fails unless an earlier field decides the comparison.
    pub(super) fn guard(&self, records: &[Expr]) -> Expr {
        let index = Datum::Int4(i32::try_from(self.index).unwrap_or(i32::MAX));
        let mut args = records.to_vec();
        args.extend([Expr::constant(index, Oid::INT4), text_constant(&self.message)]);
        Expr::call(&GUARD, args, BOOL)
    }
}

impl Binder<'_> {
    pub(super) fn dissimilarity(&self, [left, right]: &[Expr; 2]) -> Option<Dissimilarity> {
        if !left.ty.oid.is_row() || self.is_lenient() {
            return None;
        }
        let (left, right) = (self.fields_of(left)?, self.fields_of(right)?);
        let mut pairs = left.iter().zip(right.iter()).enumerate();
        match pairs.find(|(_, (a, b))| a.ty.oid != b.ty.oid) {
            Some((index, (a, b))) => {
                let (a, b, number) = (self.type_name(a.ty.oid), self.type_name(b.ty.oid), index + 1);
                let message =
                    format!("cannot compare dissimilar column types {a} and {b} at record column {number}");
                Some(Dissimilarity { index, message })
            }
            None => (left.len() != right.len()).then(|| Dissimilarity {
                index: left.len().min(right.len()),
                message: "cannot compare record types with different numbers of columns".to_owned(),
            }),
        }
    }
}

fn are_comparable(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let [
        Datum::Record(left),
        Datum::Record(right),
        Datum::Int4(count),
        Datum::Text(message),
    ] = args
    else {
        return Err(SqlError::internal(
            "a comparison of records has unexpected arguments",
        ));
    };
    let mut similar = left.iter().zip(right.iter()).zip(0..*count);
    match similar.any(|((a, b), _)| order::compare(a, b).is_ne()) {
        true => Ok(Datum::Bool(true)),
        false => Err(SqlError::type_mismatch(&**message)),
    }
}
