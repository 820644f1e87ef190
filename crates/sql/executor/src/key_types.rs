//! The two sides of a foreign key may have different types. Values are compared in those of the
//! referenced columns.

use meridian_sql_ir::catalog::{ForeignKey, KeyForm, Table};
use meridian_sql_ir::expr::Row;
use meridian_sql_types::types::cast::{cast, is_immutable};
use meridian_sql_types::types::order;
use meridian_sql_types::{Context, Datum, Oid, SqlResult, Type};

use super::rows::as_stored;
use super::sort::HashKey;

/// For each column of a foreign key, the referencing type, the referenced one, and the form of
/// the referenced key.
pub(super) struct KeyTypes(Vec<(Type, Type, KeyForm)>);

impl KeyTypes {
    pub(super) fn new(child: &Table, parent: &Table, key: &ForeignKey) -> Self {
        let pairs = key.columns.iter().zip(&key.to_columns);
        let types = pairs.filter_map(|(from, to)| {
            let form = form_of(parent, key, *to).cloned().unwrap_or_default();
            Some((child.column(*from)?.ty, parent.column(*to)?.ty, form))
        });
        Self(types.collect())
    }

    /// Whether the values of the two sides can be compared as they are, in the column at this
    /// position of the key.
    pub(super) fn is_alike(&self, position: usize) -> bool {
        self.0
            .get(position)
            .is_some_and(|(from, to, _)| are_alike(*from, *to))
    }

    /// Whether a conversion between the sides depends on a setting, such as the time zone.
    pub(super) fn reads_session(&self) -> bool {
        self.0.iter().any(|(from, to, _)| !is_immutable(from.oid, to.oid))
    }

    /// Whether the referenced key leaves out trailing spaces at this position.
    pub(super) fn ignores_padding(&self, position: usize) -> bool {
        self.0
            .get(position)
            .is_some_and(|(.., form)| form.ignores_padding())
    }

    /// The form of the referenced key at this position.
    pub(super) fn form(&self, position: usize) -> Option<&KeyForm> {
        self.0.get(position).map(|(.., form)| form)
    }

    /// Referenced values as they are compared, which is under the collations of their columns.
    pub(super) fn key(&self, mut values: Row) -> HashKey {
        for (value, (.., form)) in values.iter_mut().zip(&self.0) {
            if !form.is_deterministic() {
                form.normalize(value);
            }
        }
        HashKey(values)
    }

    /// The [unpadded](unpad) referenced values that equal these referencing ones. NULL where none
    /// can.
    pub(super) fn referenced(&self, values: &[Datum], context: &Context) -> Row {
        let convert = |(value, (from, to, form)): (&Datum, &(Type, Type, KeyForm))| {
            let mut value = if are_alike(*from, *to) {
                value.clone()
            } else {
                equal_value(value, *from, *to, context).unwrap_or_default()
            };
            form.unpad(&mut value);
            value
        };
        values.iter().zip(&self.0).map(convert).collect()
    }

    /// What ON UPDATE CASCADE assigns to the referencing columns.
    pub(super) fn referring(&self, values: &[Datum], context: &Context) -> SqlResult<Row> {
        let pairs = values.iter().zip(&self.0);
        pairs
            .map(|(value, (to, from, _))| cast(value.clone(), *from, *to, false, context))
            .collect()
    }
}

/// Removes the trailing spaces from referenced values that do not count in their key.
pub(super) fn unpad(parent: &Table, key: &ForeignKey, values: &mut Row) {
    for (value, id) in values.iter_mut().zip(&key.to_columns) {
        if let Some(form) = form_of(parent, key, *id) {
            form.unpad(value);
        }
    }
}

fn form_of<'t>(parent: &'t Table, key: &ForeignKey, column: u32) -> Option<&'t KeyForm> {
    let index = parent.indexes.get(parent.unique_over(&key.to_columns)?)?;
    Some(&index.columns.iter().find(|part| part.column == column)?.form)
}

fn are_alike(a: Type, b: Type) -> bool {
    let both = |types: &[Oid]| types.contains(&a.oid) && types.contains(&b.oid);
    // Values of `character` are padded to the length of their column.
    a == b
        || a.oid == b.oid && a.oid != Oid::BPCHAR
        || both(&[Oid::INT2, Oid::INT4, Oid::INT8])
        || both(&[Oid::TEXT, Oid::VARCHAR])
}

fn equal_value(value: &Datum, from: Type, to: Type, context: &Context) -> Option<Datum> {
    let converted = cast(value.clone(), from, to.oid.into(), true, context).ok()?;
    // Exact numbers are compared with floating-point ones after rounding.
    let is_float = |ty: Type| matches!(ty.oid, Oid::FLOAT4 | Oid::FLOAT8);
    if !to.oid.is_text() && (is_float(from) || !is_float(to)) {
        // A conversion that rounds would find a row with another value.
        let back = cast(converted.clone(), to, from.oid.into(), true, context).ok()?;
        order::compare(value, &back).is_eq().then_some(())?;
    }
    as_stored(converted, to)
}
