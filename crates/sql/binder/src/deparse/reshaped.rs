//! Constructors and literals of a composite type that has gained or lost attributes since its
//! definition was bound. As in stored values, dropped fields go, and new ones are NULL.

use std::collections::BTreeMap;

use meridian_sql_ir::catalog::{Catalog, Column};
use meridian_sql_parser::ast::{self, ExprKind};
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::value::Array;
use meridian_sql_types::{Datum, Oid};

use super::Deparser;
use super::precedence::Fragment;

impl<'a> Deparser<'a> {
    /// The catalog of the binding, if values of this type had other fields there.
    fn former_catalog(&self, ty: Oid) -> Option<&'a Catalog> {
        self.reshapes_from
            .filter(|former| self.names.catalog.reshaped_since(former, [ty]).is_some())
    }

    /// `ROW(…)` or `ARRAY[…]` that is converted to this type. `None`: it stays as it is.
    pub(super) fn reshaped(&mut self, expr: &ast::Expr, ty: Oid) -> Option<Fragment> {
        let former = self.former_catalog(ty)?;
        let ty = former.base_type(ty.into()).oid;
        let style = self.names.style;
        with_stack(|| match &expr.kind {
            // The word ROW is needed if a single field remains.
            ExprKind::Row { fields, explicit: _ } => {
                let old: Vec<&Column> = former.attributes(ty)?.collect();
                let mut values = Vec::new();
                for field in fields {
                    match old
                        .get(values.len())
                        .and_then(|to| self.reshaped(field, to.ty.oid))
                    {
                        Some(nested) => values.push(nested),
                        None => values.extend(self.expanded_list(std::slice::from_ref(field))),
                    }
                }
                let null = || Fragment::atom("NULL".to_owned());
                Some(style.call("ROW", self.rearranged(ty, old.into_iter().zip(values), null)?))
            }
            ExprKind::Array(elements) => {
                let element = ty.element().unwrap_or(ty);
                let elements = elements.iter().map(|value| self.coerced(value, Some(element)));
                Some(Fragment::atom(format!(
                    "ARRAY[{}]",
                    style.list(elements.collect())
                )))
            }
            _ => None,
        })
    }

    /// The value of a literal of this type. `None`: it stays as it is.
    pub(super) fn reshaped_value(&self, value: &Datum, ty: Oid) -> Option<Datum> {
        let former = self.former_catalog(ty)?;
        let part = |value: &Datum, ty: Oid| {
            with_stack(|| self.reshaped_value(value, ty)).unwrap_or_else(|| value.clone())
        };
        match value {
            Datum::Record(record) => {
                let old = former.attributes(ty)?.zip(record.iter());
                let old = old.map(|(attribute, field)| (attribute, part(field, attribute.ty.oid)));
                let fields = self.rearranged(ty, old, Datum::default)?;
                Some(Datum::Record(
                    self.names.catalog.empty_record(ty)?.with_values(fields),
                ))
            }
            Datum::Array(array) => {
                let mut array = Array::clone(array);
                for element in &mut array.values {
                    *element = part(element, ty.element()?);
                }
                Some(Datum::Array(array.into()))
            }
            _ => None,
        }
    }

    /// A field for each present attribute of a type, given those of its former attributes.
    fn rearranged<'c, T>(
        &self,
        ty: Oid,
        old: impl Iterator<Item = (&'c Column, T)>,
        null: impl Fn() -> T,
    ) -> Option<Vec<T>> {
        let mut old: BTreeMap<u32, T> = old.map(|(attribute, field)| (attribute.id, field)).collect();
        let present = self.names.catalog.attributes(ty)?;
        Some(
            present
                .map(|attribute| old.remove(&attribute.id).unwrap_or_else(&null))
                .collect(),
        )
    }
}
