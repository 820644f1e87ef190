//! Values of composite types, domains and user-defined range types, which only the catalog can
//! read. The constraints of domains are left to the expressions that take the values.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_sql_types::error::state;
use meridian_sql_types::interrupt;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::types::{array, binary, range, record};
use meridian_sql_types::value::Record;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult, Type};

use super::{Catalog, Column, FIRST_OID};

/// Reads the text form of a type that [names objects](names_objects).
pub type ReadName<'a> = &'a dyn Fn(&str, Oid) -> SqlResult<Datum>;

/// Whether a type is an alias of `oid`, such as `regclass`, or an array of one.
pub fn names_objects(ty: Oid) -> bool {
    let base = ty.element().unwrap_or(ty);
    base.is_oid() && base != Oid::OID
}

impl Catalog {
    /// Whether a type, or any part of its values, [names objects](names_objects).
    pub fn holds_names(&self, ty: Oid) -> bool {
        let has_such_part = |ty: Oid| {
            let fields = self.attributes(ty).into_iter().flatten();
            let others = self
                .subtype(ty)
                .into_iter()
                .chain([self.base_type(ty.into()).oid]);
            fields
                .map(|column| column.ty.oid)
                .chain(others)
                .any(names_objects)
        };
        names_objects(ty) || self.nested_types([ty]).into_iter().any(has_such_part)
    }

    /// Like [`Self::read_text`], which takes only numbers where a value names an object. Here
    /// `read_name` gets each such part with its type.
    pub fn read_text_with(
        &self,
        text: &str,
        ty: Type,
        context: &Context,
        read_name: ReadName<'_>,
    ) -> SqlResult<Datum> {
        match ty.oid {
            oid if oid.0 >= FIRST_OID => self.read_own_text(text, ty, context, read_name),
            oid if names_objects(oid) => read_name(text, oid),
            _ => self.read_text(text, ty, context),
        }
    }

    /// A record without values, whose copies have the names and types of a composite type.
    pub fn empty_record(&self, ty: Oid) -> Option<Record> {
        let attributes: Vec<&Column> = self.attributes(ty)?.collect();
        let names = attributes.iter().map(|column| column.name.clone()).collect();
        let declared = attributes.iter().map(|column| column.declared().oid).collect();
        Some(Record::of_type(names, declared).with_types(attributes.iter().map(|column| column.ty.oid)))
    }

    fn composite(&self, ty: Oid) -> SqlResult<(Record, Vec<&Column>)> {
        let found = self.empty_record(ty).zip(self.attributes(ty).map(Vec::from_iter));
        found.ok_or_else(|| undefined(ty))
    }

    /// Reads the text form of a user-defined type.
    pub(super) fn read_own_text(
        &self,
        text: &str,
        ty: Type,
        context: &Context,
        read_name: ReadName<'_>,
    ) -> SqlResult<Datum> {
        let read = |text: &str, ty: Type| {
            interrupt::catch(|| with_stack(|| self.read_text_with(text, ty, context, read_name)))
        };
        if let Some(base) = Some(self.base_type(ty)).filter(|base| base.oid != ty.oid) {
            read(text, base)
        } else if let Some(element) = self.element_type(ty.oid) {
            let array = array::parse(text, element, context.array_nulls, &|text| {
                read(text, element.into())
            })?;
            Ok(Datum::Array(array.into()))
        } else if let Some(subtype) = self.declared_subtype(ty.oid) {
            range::parse(text, ty.oid, &|text| read(text, subtype.into()))
        } else if self.enum_type(ty.oid).is_some() {
            self.enum_value(ty.oid, text)
        } else {
            let (empty, attributes) = self.composite(ty.oid)?;
            let fields = record::parse(text, attributes.len())?.into_iter().zip(attributes);
            let values =
                fields.map(|(text, column)| text.map_or(Ok(Datum::Null), |text| read(&text, column.ty)));
            Ok(Datum::Record(
                empty.with_values(values.collect::<SqlResult<_>>()?),
            ))
        }
    }

    /// Reads the binary form of a user-defined type.
    pub(super) fn read_own_binary(&self, bytes: &[u8], ty: Type) -> SqlResult<Datum> {
        let read = |bytes: &[u8], ty: Type| interrupt::catch(|| with_stack(|| self.read_binary(bytes, ty)));
        if let Some(element) = self.element_type(ty.oid) {
            let element = self.base_type(element.into());
            binary::parse_array(bytes, element.oid, &|bytes| read(bytes, element))
        } else if let Some(domain) = self.domain(ty.oid) {
            read(bytes, domain.over)
        } else if let Some(subtype) = self.declared_subtype(ty.oid) {
            range::receive(bytes, ty.oid, &|bytes| read(bytes, subtype.into()))
        } else if self.enum_type(ty.oid).is_some() {
            let label = binary::parse(bytes, Oid::TEXT.into())?;
            self.enum_value(ty.oid, label.as_text().unwrap_or_default())
        } else {
            let (empty, attributes) = self.composite(ty.oid)?;
            let mut values = Vec::new();
            for ((sent, bytes), column) in record::receive(bytes, attributes.len())?
                .into_iter()
                .zip(attributes)
            {
                let ty = column.declared();
                // User-defined types have other OIDs in the database from which a dump comes.
                if sent != ty.oid.0 && sent.max(ty.oid.0) < FIRST_OID && ty.oid.extension().is_none() {
                    let what = format!(
                        "binary data has type {sent} instead of expected {} in record column {}",
                        ty.oid,
                        values.len() + 1
                    );
                    return Err(SqlError::type_mismatch(what));
                }
                values.push(bytes.map_or(Ok(Datum::Null), |bytes| read(bytes, ty))?);
            }
            Ok(Datum::Record(empty.with_values(values)))
        }
    }
}

fn undefined(ty: Oid) -> SqlError {
    SqlError::new(
        state::UNDEFINED_OBJECT,
        format!("type with OID {ty} does not exist"),
    )
}

/// Adds to the values of one type what rows do not store: the labels of enums, and the names and
/// types of fields.
#[derive(Clone, Debug)]
pub struct Completion {
    ty: Oid,
    /// By their types. Domains have those of their base types.
    parts: BTreeMap<Oid, Part>,
}

#[derive(Clone, Debug)]
enum Part {
    Labels(Vec<(i64, Arc<str>)>),
    Elements(Oid),
    Bounds(Oid),
    Fields(Record),
}

impl Completion {
    /// `None` if the type is built in, whose values lack nothing.
    pub fn new(ty: Oid, catalog: &Catalog) -> Option<Self> {
        if ty.0 < FIRST_OID {
            return None;
        }
        let part = |mut ty: Oid| {
            while let Some(domain) = catalog.domain(ty) {
                ty = domain.over.oid;
            }
            let labels = catalog.enum_type(ty).map(|found| {
                let labels = found.labels.iter();
                Part::Labels(
                    labels
                        .map(|(ordinal, label)| (*ordinal, label.as_str().into()))
                        .collect(),
                )
            });
            labels
                .or_else(|| catalog.element_type(ty).map(Part::Elements))
                .or_else(|| {
                    catalog
                        .declared_subtype(ty)
                        .filter(|ty| ty.0 >= FIRST_OID)
                        .map(Part::Bounds)
                })
                .or_else(|| catalog.empty_record(ty).map(Part::Fields))
        };
        let nested = catalog.nested_types([ty]).into_iter();
        let parts: BTreeMap<Oid, Part> = nested.filter_map(|ty| Some((ty, part(ty)?))).collect();
        (!parts.is_empty()).then_some(Self { ty, parts })
    }

    /// Completes a value.
    pub fn apply(&self, value: &mut Datum) {
        self.complete(value, self.ty, false);
    }

    /// The same for the binary protocol, in which an array of a domain names that.
    pub fn apply_for_client(&self, value: &mut Datum) {
        self.complete(value, self.ty, true);
    }

    fn complete(&self, value: &mut Datum, ty: Oid, names_domains: bool) {
        let nested = |value: &mut Datum, ty: Oid| with_stack(|| self.complete(value, ty, names_domains));
        match (self.parts.get(&ty), value) {
            (Some(Part::Labels(labels)), Datum::Enum(value)) => {
                if let Some((_, label)) = labels.iter().find(|(ordinal, _)| *ordinal == value.ordinal) {
                    value.label = label.clone();
                }
            }
            (Some(Part::Elements(element)), Datum::Array(array)) => {
                let array = Arc::make_mut(array);
                array.values.iter_mut().for_each(|value| nested(value, *element));
                if names_domains {
                    array.element = *element;
                }
            }
            (Some(Part::Bounds(subtype)), Datum::Range(range)) => {
                Arc::make_mut(range)
                    .values_mut()
                    .for_each(|value| nested(value, *subtype));
            }
            (Some(Part::Fields(empty)), Datum::Record(record)) => {
                let mut values = record.to_vec();
                for (position, value) in values.iter_mut().enumerate() {
                    nested(value, empty.field_type(position).unwrap_or_default());
                }
                *record = empty.with_values(values);
            }
            _ => {}
        }
    }
}
