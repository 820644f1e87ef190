//! The relations of `pg_catalog` and `information_schema`, which are views of the catalogue, and
//! the functions that look into it.

mod acl;
mod columns;
mod dependencies;
pub(crate) mod describe;
mod expressions;
mod functions;
mod information;
mod queries;
mod relations;
mod roles;
pub(crate) mod views;

pub(crate) use expressions::bound_text;
pub(crate) use relations::shown_indexes;
pub(crate) use roles::has_database_privilege;

use std::sync::LazyLock;

use meridian_sql_ir::catalog::{Catalog, PUBLIC};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_types::{Datum, Oid, SqlResult};

/// All functions that look into the catalogue or the session.
pub fn functions() -> impl Iterator<Item = &'static SystemFunction> {
    functions::FUNCTIONS.iter().chain(roles::FUNCTIONS)
}

/// The fields of a row that are not empty.
pub(crate) type Record = Vec<(&'static str, Datum)>;

/// The function that reads arrays, by which pg_type tells them from other types.
pub(crate) const ARRAY_IN: Oid = Oid(750);
/// The number of the bootstrap superuser, who owns what is built in. Other owners are kept by name.
const OWNER: Oid = Oid(10);
/// The role that owns the schema public. It does not depend on the owner of the database.
const DATABASE_OWNER: Oid = Oid(6171);

/// A relation whose rows are computed.
pub struct Relation {
    /// Its number.
    pub oid: u32,
    /// Whether it is in `information_schema` instead of `pg_catalog`.
    pub is_information: bool,
    /// Its name.
    pub name: &'static str,
    /// Its columns.
    pub columns: &'static [(&'static str, Oid)],
    /// Computes its rows.
    records: fn(&Env) -> Vec<Record>,
}

impl std::fmt::Debug for Relation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

impl Relation {
    /// Whether it shows jobs, which the catalogue has only for it.
    pub(crate) fn shows_jobs(&self) -> bool {
        ["pg_stat_progress_create_index", "sys.jobs"].contains(&self.name)
    }

    /// Whether only superusers may read it.
    pub(crate) fn is_restricted(&self) -> bool {
        [
            "pg_authid",
            "pg_shadow",
            "pg_user_mapping",
            "pg_statistic_ext_data",
        ]
        .contains(&self.name)
    }

    /// Whether it shows databases, which the catalogue has only for it.
    pub(crate) fn shows_databases(&self) -> bool {
        // The roles include owners that are neither users nor roles of the cluster.
        ["pg_database", "pg_roles", "pg_authid"].contains(&self.name)
    }

    /// Its rows.
    pub fn rows(&self, env: &Env) -> SqlResult<Vec<Row>> {
        let row = |record: Record| -> Row {
            let value = |(name, ty): &(&str, Oid)| {
                let given = record
                    .iter()
                    .find(|(known, _)| known == name)
                    .map(|(_, value)| value.clone());
                given.unwrap_or_else(|| {
                    if self.is_information {
                        Datum::Null
                    } else {
                        empty(*ty)
                    }
                })
            };
            self.columns.iter().map(value).collect()
        };
        Ok((self.records)(env).into_iter().map(row).collect())
    }
}

/// The value of a column that means nothing here.
fn empty(ty: Oid) -> Datum {
    match ty {
        Oid::BOOL => Datum::Bool(false),
        Oid::INT2 => Datum::Int2(0),
        Oid::INT4 => Datum::Int4(0),
        Oid::INT8 => Datum::Int8(0),
        Oid::FLOAT4 => Datum::Float4(0.0),
        Oid::OID | Oid::REGPROC => Datum::Oid(Oid(0)),
        Oid::CHAR | Oid::NAME => Datum::text(""),
        _ => Datum::Null,
    }
}

/// A function that looks into the catalogue.
pub struct SystemFunction {
    /// Its name.
    pub name: &'static str,
    /// The types of its arguments.
    pub args: &'static [Oid],
    /// The type of its result.
    pub result: Oid,
    /// Whether it is NULL if an argument is.
    pub is_strict: bool,
    /// Computes the result.
    pub call: fn(&Env, &[Datum]) -> SqlResult<Datum>,
}

impl std::fmt::Debug for SystemFunction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

/// All relations.
pub static RELATIONS: LazyLock<Vec<Relation>> = LazyLock::new(|| {
    let relation = |(name, oid, is_information, columns): &columns::Described| Relation {
        oid: *oid,
        is_information: *is_information,
        name,
        columns,
        records: match is_information {
            true => information::records(name),
            false => relations::records(name),
        },
    };
    columns::COLUMNS.iter().map(relation).collect()
});

/// The relation with this name.
pub fn named(is_information: bool, name: &str) -> Option<&'static Relation> {
    RELATIONS
        .iter()
        .find(|relation| relation.is_information == is_information && relation.name == name)
}

/// The schemas in which the session looks up names.
fn search_path(env: &Env) -> Vec<Oid> {
    let path = env
        .context
        .settings
        .get("search_path")
        .map_or("\"$user\", public", String::as_str);
    let names = path.split(',').map(|name| name.trim().trim_matches(['"', '\'']));
    let named = names.filter_map(|name| {
        let name = if name == "$user" { &env.context.user } else { name };
        env.catalog.schema(name).ok()
    });
    let temporary = env.context.temporary_schema;
    let temporary = temporary.filter(|schema| env.catalog.object(*schema).is_some());
    temporary.into_iter().chain(named).collect()
}

/// The name of a relation, with its schema if the search path does not find it.
fn relation_name(env: &Env, oid: Oid) -> Option<String> {
    let (schema, name) = match env.catalog.object(oid) {
        Some(object) => (object.schema(), object.name().to_owned()),
        None => match env.catalog.index(oid) {
            Some((table, index)) => (table.schema, index.name.clone()),
            None => {
                return RELATIONS
                    .iter()
                    .find(|relation| relation.oid == oid.0)
                    .map(|found| found.name.to_owned());
            }
        },
    };
    let quoted = crate::syntax::quoted(&name);
    let found = search_path(env)
        .into_iter()
        .find(|schema| env.catalog.relation_in(*schema, &name).is_some());
    Some(match found == Some(schema) {
        true => quoted,
        false => format!(
            "{}.{quoted}",
            crate::syntax::quoted(env.catalog.schema_name(schema))
        ),
    })
}

/// A vector of small integers, as pg_index has them.
fn vector(values: impl IntoIterator<Item = i16>) -> Datum {
    let values: Vec<Datum> = values.into_iter().map(Datum::Int2).collect();
    let dimensions = vec![(0, values.len())];
    Datum::Array(std::sync::Arc::new(meridian_sql_types::value::Array {
        element: Oid::INT2,
        dimensions,
        values,
    }))
}

fn int2_array(values: impl IntoIterator<Item = u32>) -> Datum {
    let values = values
        .into_iter()
        .map(|value| Datum::Int2(i16::try_from(value).unwrap_or_default()))
        .collect();
    Datum::Array(std::sync::Arc::new(meridian_sql_types::value::Array::new(Oid::INT2, values)))
}

/// Whether the search path finds an object by its name alone.
fn is_visible(catalog: &Catalog, path: &[Oid], schema: Oid, name: &str) -> bool {
    let first = path
        .iter()
        .find(|schema| catalog.relation_in(**schema, name).is_some());
    first == Some(&schema) || path.is_empty() && schema == PUBLIC
}
