//! Converts values and rows to the types of variables and results.

use meridian_sql_binder::{deparse, names_objects};
use meridian_sql_ir::catalog::Catalog;
use meridian_sql_ir::expr::Row;
use meridian_sql_types::collation::Collation;
use meridian_sql_types::types::text;
use meridian_sql_types::value::Record;
use meridian_sql_types::variables::{Fields, Shape};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

use super::locals::{Locals, Typed};
use super::spi::{Frame, Spi};

const MAX_TEMPLATES: usize = 8;

/// A type, with its fields if it is composite.
pub(super) fn shape_of(catalog: &Catalog, ty: Type) -> Shape {
    let attributes = || catalog.attributes(catalog.base_type(ty).oid);
    let fields = attributes().map(|all| {
        let collations = attributes()
            .into_iter()
            .flatten()
            .map(|field| Collation::named(field.collation.as_ref()?));
        Fields::from_iter(all.map(|field| (field.name.clone(), field.declared()))).with_collations(collations)
    });
    Shape { fields, ..ty.into() }
}

/// The fields of a record that only its value tells.
fn fields_in(record: &Record) -> Fields {
    let field = |(index, value): (usize, &Datum)| {
        let name = record.names().and_then(|names| names.get(index)).cloned();
        let evident = || {
            if value.is_null() {
                Oid::TEXT
            } else {
                value.type_of()
            }
        };
        let ty = record.field_type(index).unwrap_or_else(evident);
        (name.unwrap_or_else(|| format!("f{}", index + 1)), ty.into())
    };
    record.iter().enumerate().map(field).collect()
}

impl<S: Spi> Locals<'_, S> {
    /// The type of a value, with the fields if it is a row.
    pub(super) fn with_fields(&self, value: &Datum, shape: &Shape) -> SqlResult<Shape> {
        Ok(match value {
            _ if shape.fields.is_some() => shape.clone(),
            Datum::Record(record) if shape.ty.oid == Oid::RECORD => Shape::record(fields_in(record)),
            _ => shape_of(&self.spi.env()?.catalog, shape.ty),
        })
    }

    pub(super) fn type_name(&self, ty: Oid) -> SqlResult<String> {
        Ok(self.spi.frame()?.binder("").type_name(ty))
    }

    pub(super) fn type_with_modifier(&self, ty: Type) -> SqlResult<String> {
        let frame = self.spi.frame()?;
        let binder = frame.binder("");
        Ok(deparse::format_type(binder.catalog, &binder.search_path, ty))
    }

    /// A record of values that have the types of these fields.
    pub(super) fn record(&self, values: Row, fields: &Fields) -> Datum {
        let mut templates = self.body.templates.lock();
        if let Some((_, template)) = templates.iter().find(|(known, _)| known == fields) {
            return Datum::Record(template.with_values(values));
        }
        let names = fields.iter().map(|(name, _)| name.clone()).collect();
        let empty = Record::of_type(names, fields.iter().map(|(_, ty)| ty.oid).collect());
        let template = empty.with_types(fields.iter().map(|(_, ty)| self.env.catalog.base_type(*ty).oid));
        let record = template.with_values(values);
        templates.truncate(MAX_TEMPLATES - 1);
        templates.insert(0, (fields.clone(), template));
        Datum::Record(record)
    }

    /// Coerces a value as an assignment does. A `record` accepts any row.
    pub(super) async fn converted(&self, (value, from): Typed, to: &Shape) -> SqlResult<Datum> {
        if from.ty == to.ty && (to.ty.oid != Oid::RECORD || from.fields == to.fields) {
            return Ok(value);
        }
        match (&value, &to.fields) {
            (Datum::Record(record), Some(_)) => {
                let fields = self.with_fields(&value, &from)?.fields.unwrap_or_default();
                self.converted_row(record.to_vec(), &fields, to).await
            }
            (Datum::Record(_) | Datum::Null, _) if to.ty.oid == Oid::RECORD => Ok(value),
            _ if to.ty.oid == Oid::RECORD || to.is_row() && !from.ty.oid.is_text() && !value.is_null() => {
                let what = "cannot assign non-composite value to a record variable";
                Err(SqlError::type_mismatch(what))
            }
            _ => self.spi.cast(value, from.ty, to.ty).await,
        }
    }

    /// Makes a row of another type, by position. Missing values are NULL.
    pub(super) async fn converted_row(&self, row: Row, from: &Fields, to: &Shape) -> SqlResult<Datum> {
        let Some(fields) = &to.fields else {
            return Ok(self.record(row, from));
        };
        let mut given = row.into_iter().zip(from.iter().map(|(_, ty)| *ty));
        let mut values = Vec::with_capacity(fields.len());
        for (_, ty) in fields.iter() {
            values.push(match given.next().unwrap_or((Datum::Null, Oid::TEXT.into())) {
                (value, from) if from == *ty => value,
                (value, from) => self.spi.cast(value, from, *ty).await?,
            });
        }
        // The type may be a domain.
        let base = self.env.catalog.base_type(to.ty);
        self.spi.cast(self.record(values, fields), base, to.ty).await
    }

    /// The text that the output function of its type gives for a value.
    pub(super) async fn printed(&self, mut value: Datum, shape: &Shape) -> SqlResult<Option<String>> {
        let (env, mut ty) = (self.spi.env()?, shape.ty);
        // Only the catalog knows the names of objects.
        if let Datum::Record(record) = &value {
            let fields = self.with_fields(&value, shape)?.fields.unwrap_or_default();
            if fields.iter().any(|(_, ty)| names_objects(ty.oid)) {
                let field = |(name, ty): &(String, Type)| {
                    (
                        name.clone(),
                        if names_objects(ty.oid) {
                            Oid::TEXT.into()
                        } else {
                            *ty
                        },
                    )
                };
                let shown = Shape::record(fields.iter().map(field).collect());
                value = self.converted_row(record.to_vec(), &fields, &shown).await?;
                ty = shown.ty;
            }
        }
        if names_objects(ty.oid) {
            value = self.spi.cast(value, ty, Oid::TEXT.into()).await?;
            ty = Oid::TEXT.into();
        }
        Ok((!value.is_null()).then(|| text::to_string(&value, env.catalog.base_type(ty), &env.context)))
    }
}
