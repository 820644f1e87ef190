//! Removes the padding of `character` fields before records are compared. At run time, a record
//! does not know the types of its fields.

use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::value::Array;
use meridian_sql_types::{Datum, Oid, SqlError};

use super::RECORDS;
use crate::Binder;
use crate::expr::Field;

/// Bounds the search, because a row that contains another one twice doubles with each level.
const MAX_VISITED_FIELDS: usize = 10_000;

static TRIM_FIELDS: Descriptor = Descriptor::pure(
    "trim_fields",
    &[Oid::ANY, Oid::RECORD],
    Oid::ANY,
    |_, args| match args {
        [value, mask] => Ok(trimmed(value, mask)),
        _ => Err(SqlError::internal("trim_fields has unexpected arguments")),
    },
);

impl Binder<'_> {
    /// The operands of a comparison. Unless the fields of both are known, both keep their padding.
    pub(crate) fn unpadded_records(&self, operands: [Expr; 2]) -> [Expr; 2] {
        let has_fields = |value: &Expr| {
            matches!(value.ty.oid, Oid::RECORD | RECORDS) && self.properties(value).fields.is_some()
        };
        match operands.iter().all(has_fields) {
            true => operands.map(|value| self.unpadded_fields(value)),
            false => operands,
        }
    }

    /// A record, or an array of records, without padding. Other values stay as they are.
    pub(crate) fn unpadded_fields(&self, value: Expr) -> Expr {
        let (ty, mut budget) = (value.ty, MAX_VISITED_FIELDS);
        if !matches!(ty.oid, Oid::RECORD | RECORDS) || self.is_lenient() {
            return value;
        }
        match self
            .properties(&value)
            .fields
            .and_then(|fields| mask(&fields, &mut budget))
        {
            Some(mask) => Expr::call(&TRIM_FIELDS, vec![value, Expr::constant(mask, Oid::RECORD)], ty),
            None => value,
        }
    }
}

/// A record of the same shape that is NULL where there is no padding; `None` if there is none.
fn mask(fields: &[Field], budget: &mut usize) -> Option<Datum> {
    *budget = budget.checked_sub(fields.len())?;
    let of_field = |field: &Field| match &field.properties.fields {
        Some(inner) => with_stack(|| mask(inner, budget)).unwrap_or_default(),
        None if field.ty.oid.element().unwrap_or(field.ty.oid) == Oid::BPCHAR => Datum::Bool(true),
        None => Datum::Null,
    };
    let masks: Vec<Datum> = fields.iter().map(of_field).collect();
    (!masks.iter().all(Datum::is_null)).then(|| Datum::Record(masks.into()))
}

fn trimmed(value: &Datum, mask: &Datum) -> Datum {
    with_stack(|| match (value, mask) {
        (_, Datum::Null) => value.clone(),
        (Datum::Text(text), _) => Datum::text(text.trim_end_matches(' ')),
        (Datum::Array(array), _) => {
            let values = array.values.iter().map(|value| trimmed(value, mask)).collect();
            Datum::Array(
                Array {
                    element: array.element,
                    dimensions: array.dimensions.clone(),
                    values,
                }
                .into(),
            )
        }
        (Datum::Record(fields), Datum::Record(masks)) if fields.len() == masks.len() => Datum::Record(
            fields
                .iter()
                .zip(masks.iter())
                .map(|(field, mask)| trimmed(field, mask))
                .collect(),
        ),
        _ => value.clone(),
    })
}
