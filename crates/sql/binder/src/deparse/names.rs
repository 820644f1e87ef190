//! The names of relations and types, and constants, which may hold such names.

use std::sync::Arc;

use meridian_sql_functions::quote;
use meridian_sql_ir::catalog::{Catalog, FIRST_OID, PG_CATALOG, names_objects};
use meridian_sql_ir::privileges::inquiry::role_name;
use meridian_sql_ir::system::{Builtins, MERIDIAN, MERIDIAN_ALIAS, extension_home, unlisted_schema_name};
use meridian_sql_types::collation::Collation;
use meridian_sql_types::keywords::quote_identifier;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::types::text_search::configurations;
use meridian_sql_types::types::{datetime, numeric, text};
use meridian_sql_types::value::Array;
use meridian_sql_types::{Context, Datum, Oid, Type};

use super::Style;
use super::precedence::{Class, Fragment};

/// The name of a type in SQL, with its schema if the search path does not find it.
pub fn format_type(catalog: &Catalog, search_path: &[Oid], ty: Type) -> String {
    let Type { oid, modifier } = ty;
    if let Some(found) = oid.built_in().filter(|_| oid.extension().is_none()) {
        let name = found.sql_name;
        return match oid {
            Oid::VARCHAR | Oid::BPCHAR if modifier > 4 => format!("{name}({})", modifier - 4),
            Oid::BIT | Oid::VARBIT if modifier > 0 => format!("{name}({modifier})"),
            Oid::BIT => "\"bit\"".to_owned(),
            // `character` would mean a length of 1.
            Oid::BPCHAR => "bpchar".to_owned(),
            Oid::NUMERIC => match numeric::precision_and_scale(modifier) {
                Some((precision, scale)) => format!("numeric({precision},{scale})"),
                None => name.to_owned(),
            },
            Oid::TIME | Oid::TIMETZ | Oid::TIMESTAMP | Oid::TIMESTAMPTZ if modifier >= 0 => {
                name.replacen(' ', &format!("({modifier}) "), 1)
            }
            Oid::INTERVAL => datetime::fields::type_name(modifier),
            _ => name.to_owned(),
        };
    }
    if let Some(oid) = catalog.element_type(oid) {
        return format!("{}[]", format_type(catalog, search_path, Type { oid, modifier }));
    }
    if oid.is_vector() && modifier > 0 {
        return format!("{}({modifier})", format_type(catalog, search_path, oid.into()));
    }
    let Some((schema, name)) = catalog.type_name(oid) else {
        return "???".to_owned();
    };
    let mut path = [PG_CATALOG].into_iter().chain(search_path.iter().copied());
    match path.find_map(|schema| catalog.find_type(schema, name)) == Some(oid) {
        true => quote_identifier(name),
        false => format!(
            "{}.{}",
            quote_identifier(catalog.schema_name(schema)),
            quote_identifier(name)
        ),
    }
}

/// The same for a collation.
pub fn format_collation(
    catalog: &Catalog,
    search_path: &[Oid],
    collation: Collation,
    quoted: &dyn Fn(&str) -> String,
) -> String {
    let (schema, name) = catalog.collation_name(collation);
    match catalog.find_collation(search_path, name) == Some(collation) {
        true => quoted(name),
        false => format!("{}.{}", quoted(catalog.schema_name(schema)), quoted(name)),
    }
}

/// Whom a text is for.
#[derive(Clone, Copy)]
pub(crate) struct Names<'a> {
    pub(crate) builtins: &'static Builtins,
    pub(crate) catalog: &'a Catalog,
    pub(crate) context: &'a Context,
    /// Objects that it does not find are qualified.
    pub(crate) search_path: &'a [Oid],
    pub(crate) style: Style,
}

impl<'a> Names<'a> {
    pub(super) fn quoted(&self, name: &str) -> String {
        match self.style {
            Style::Stored => quote_identifier(name),
            Style::Parenthesized | Style::Pretty => quote::identifier_in(name, self.context),
        }
    }

    pub(super) fn string(&self, text: &str) -> String {
        let text = text.replace('\'', "''");
        match self.style == Style::Stored || self.context.settings.is_on("standard_conforming_strings") {
            true => format!("'{text}'"),
            false => format!("'{}'", text.replace('\\', "\\\\")),
        }
    }

    pub(super) fn type_name(&self, ty: impl Into<Type>) -> String {
        format_type(self.catalog, self.search_path, ty.into())
    }

    pub(super) fn collation(&self, collation: Collation) -> String {
        format_collation(self.catalog, self.search_path, collation, &|name| {
            self.quoted(name)
        })
    }

    /// The schema and the name of a relation or an index.
    pub(super) fn relation_parts(&self, oid: Oid) -> Option<(Oid, &'a str)> {
        if let Some(object) = self.catalog.object(oid) {
            return Some((object.schema(), object.name()));
        }
        let system = self
            .builtins
            .relation_by_oid(oid)
            .map(|found| (found.schema, found.name));
        system.or_else(|| {
            self.catalog
                .index(oid)
                .map(|(table, index)| (table.schema, index.name.as_str()))
        })
    }

    /// The schema and the extension of a system relation that an extension brings in PostgreSQL.
    pub(super) fn extension_home(&self, oid: Oid) -> Option<(&'a str, Option<Oid>)> {
        let (_, name) = self.relation_parts(oid).filter(|_| oid.0 < FIRST_OID)?;
        extension_home(self.catalog, name)
    }

    /// The name of a relation. `ctes`: the names that would mean something else.
    pub(super) fn relation(&self, oid: Oid, ctes: &[String]) -> Option<String> {
        let (schema, name) = self.relation_parts(oid)?;
        // Dumps have an empty search path, and PostgreSQL does not find it in `pg_catalog`.
        if let Some((home, _)) = self.extension_home(oid)
            && self.style != Style::Stored
            && self
                .search_path
                .iter()
                .all(|oid| self.catalog.schema_name(*oid) != home)
        {
            return Some(format!("{}.{name}", self.quoted(home)));
        }
        let has_it = |schema: &&Oid| {
            self.builtins.relation_in(self.catalog, **schema, name).is_some()
                || self.catalog.relation_in(**schema, name).is_some()
        };
        let implicit = Some(&PG_CATALOG).filter(|schema| !self.search_path.contains(schema));
        let is_found = implicit.into_iter().chain(self.search_path).find(has_it) == Some(&schema);
        if is_found && self.style != Style::Stored && !ctes.iter().any(|cte| cte == name) {
            return Some(self.quoted(name));
        }
        let schema = match unlisted_schema_name(self.catalog, schema, name) {
            // A table that a user creates later must not take its place.
            _ if schema == MERIDIAN && self.style == Style::Stored => MERIDIAN_ALIAS,
            Some(unlisted) => unlisted,
            None => self.catalog.schema_name(schema),
        };
        Some(format!("{}.{}", self.quoted(schema), self.quoted(name)))
    }

    /// The text of a value. `None`: it stays as it was written.
    pub(super) fn value_text(&self, value: &Datum, oid: Oid) -> Option<String> {
        let (value, oid) = match value {
            // A role gets another OID with another name, so no text could follow it.
            Datum::Oid(_) if oid == Oid::REGROLE && self.style == Style::Stored => return None,
            Datum::Array(array)
                if names_objects(array.element) || self.catalog.enum_type(array.element).is_some() =>
            {
                let name = |value: &Datum| match value {
                    Datum::Null => Some(Datum::Null),
                    value => self.value_text(value, array.element).map(Datum::text),
                };
                let values = array.values.iter().map(name).collect::<Option<_>>()?;
                let names = Array {
                    element: Oid::TEXT,
                    dimensions: array.dimensions.clone(),
                    values,
                };
                (Datum::Array(Arc::new(names)), Oid::TEXT.array()?)
            }
            Datum::Enum(value) => {
                let mut labels = self.catalog.enum_type(value.oid)?.labels.iter();
                return Some(labels.find(|(ordinal, _)| *ordinal == value.ordinal)?.1.clone());
            }
            Datum::Oid(object) if names_objects(oid) => return Some(self.identifier(*object, oid)),
            value => {
                let label = |ty: Oid, ordinal: i64| {
                    let mut labels = self
                        .catalog
                        .enum_type(ty)
                        .into_iter()
                        .flat_map(|found| &found.labels);
                    Arc::from(
                        labels
                            .find(|(known, _)| *known == ordinal)
                            .map_or("", |(_, label)| label),
                    )
                };
                let value = match self.catalog.holds_names(oid) {
                    true => self.with_identifiers(value, oid),
                    false => value.clone(),
                };
                (value.with_labels(&label), oid)
            }
        };
        Some(match self.style {
            Style::Stored => text::to_string(&value, oid.into(), &Context::default()),
            Style::Parenthesized | Style::Pretty => text::to_string(&value, oid.into(), self.context),
        })
    }

    /// A value of a user-defined type, with texts for the parts that name objects. They are stored
    /// as OIDs, like those in rows: no rename concerns these, and older nodes read nothing else.
    fn with_identifiers(&self, value: &Datum, ty: Oid) -> Datum {
        let part = |value: &Datum, ty: Oid| with_stack(|| self.with_identifiers(value, ty));
        let ty = self.catalog.base_type(ty.into()).oid;
        match value {
            Datum::Oid(object) if names_objects(ty) => Datum::text(match self.style {
                Style::Stored => object.0.to_string(),
                Style::Parenthesized | Style::Pretty => self.identifier(*object, ty),
            }),
            Datum::Array(array) if self.catalog.holds_names(array.element) => {
                let values = array.values.iter().map(|value| part(value, array.element));
                let element = if names_objects(ty) {
                    Oid::TEXT
                } else {
                    array.element
                };
                array.with_values(element, values.collect())
            }
            Datum::Record(record) if let Some(attributes) = self.catalog.attributes(ty) => {
                let fields = record.iter().zip(attributes);
                let values = fields.map(|(value, column)| part(value, column.ty.oid));
                Datum::Record(record.with_values(values.collect()))
            }
            Datum::Range(range) if let Some(subtype) = self.catalog.subtype(ty) => {
                let mut range = range.clone();
                for bound in Arc::make_mut(&mut range).values_mut() {
                    *bound = part(bound, subtype);
                }
                Datum::Range(range)
            }
            value => value.clone(),
        }
    }

    /// The text of a value of a type such as `regclass`: a name if there is one, or else the OID.
    fn identifier(&self, object: Oid, ty: Oid) -> String {
        let is_operator = matches!(ty, Oid::REGOPER | Oid::REGOPERATOR);
        let name = match object {
            Oid(0) => (self.style != Style::Stored && !is_operator).then(|| "-".to_owned()),
            _ => self.object_name(object, ty),
        };
        name.unwrap_or_else(|| object.0.to_string())
    }

    fn object_name(&self, object: Oid, ty: Oid) -> Option<String> {
        let is_stored = self.style == Style::Stored;
        match ty {
            // The OIDs of these may differ in another release.
            Oid::REGPROC | Oid::REGPROCEDURE | Oid::REGOPER | Oid::REGOPERATOR if object.0 < FIRST_OID => {
                let implicit = (!is_stored).then_some(PG_CATALOG);
                let path = Vec::from_iter(implicit.into_iter().chain(self.search_path.iter().copied()));
                (self.builtins.name_built_in)(self.catalog, self.context, &path, object, ty)
            }
            // Unlike a name, an OID cannot become ambiguous by a later overload.
            Oid::REGCLASS | Oid::REGPROC | Oid::REGOPER | Oid::REGOPERATOR if is_stored => None,
            Oid::REGCLASS => self.relation(object, &[]),
            Oid::REGPROC | Oid::REGPROCEDURE | Oid::REGOPER | Oid::REGOPERATOR => {
                self.routine_identifier(object, ty)
            }
            Oid::REGROLE => role_name(self.context, self.catalog, object).map(|name| self.quoted(name)),
            Oid::REGTYPE => self
                .catalog
                .type_descriptor(object)
                .map(|_| self.type_name(object)),
            Oid::REGDICTIONARY if object == configurations::UNACCENT => {
                let schema = self
                    .catalog
                    .extension_schema("unaccent")
                    .filter(|oid| !self.search_path.contains(oid));
                Some(schema.map_or("unaccent".to_owned(), |oid| {
                    format!("{}.unaccent", self.quoted(self.catalog.schema_name(oid)))
                }))
            }
            Oid::REGCOLLATION => Some(self.collation(self.catalog.collation(object)?)),
            Oid::REGCONFIG | Oid::REGDICTIONARY => configurations::name_of(object, ty),
            Oid::REGNAMESPACE => Some(self.quoted(&self.catalog.object(object)?.as_schema()?.name)),
            _ => None,
        }
    }

    /// The same for a user's routine or operator.
    fn routine_identifier(&self, object: Oid, ty: Oid) -> Option<String> {
        let routine = self.catalog.routine(object)?;
        let mut types = Vec::from_iter(routine.inputs().map(|input| self.type_name(input.ty)));
        let name = match ty {
            Oid::REGOPER | Oid::REGOPERATOR => {
                routine.as_operator()?;
                if types.len() == 1 {
                    types.insert(0, "NONE".to_owned());
                }
                let applied = self.operator(routine);
                let qualified = applied
                    .strip_prefix("OPERATOR(")
                    .and_then(|rest| rest.strip_suffix(')'));
                qualified.unwrap_or(&applied).to_owned()
            }
            _ if routine.notation.is_none() => self.routine(routine),
            _ => return None,
        };
        Some(match ty {
            Oid::REGPROC | Oid::REGOPER => name,
            _ => format!("{name}({})", types.join(",")),
        })
    }

    /// A constant with this text, or NULL. It names its type unless it would get that one anyway.
    pub(super) fn constant(&self, text: Option<&str>, ty: Type) -> Fragment {
        let is_number = |text: &str| text.starts_with(|first: char| first.is_ascii_digit());
        let (literal, has_type) = match (text, ty.oid) {
            (None, oid) => ("NULL".to_owned(), oid == Oid::UNKNOWN),
            (Some(text), Oid::BOOL) => ((text == "t").to_string(), true),
            (Some(text), Oid::INT4) if is_number(text) => (text.to_owned(), true),
            (Some(text), Oid::NUMERIC) if is_number(text) && text.contains('.') => {
                (text.to_owned(), ty.modifier < 0)
            }
            (Some(text), oid) => (self.string(text), oid == Oid::UNKNOWN),
        };
        let text = if has_type {
            literal
        } else {
            format!("{literal}::{}", self.type_name(ty))
        };
        Fragment::new(text, Class::Constant)
    }
}
