//! The columns of all relations, and their defaults.

use meridian_sql_ir::catalog::{Column, Identity, Object, PG_CATALOG, Table};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::system::{Relation, Scope};
use meridian_sql_types::{Datum, Oid, SqlResult};

use crate::arguments::{is_true_at, oid_at, text_at, text_or_null};
use crate::classes::{self, Entry, Source, option_list};
use crate::collations::collation_of;
use crate::declare::{NO_OID, NULL, relation};
use crate::indexes::key_expressions;
use crate::keys;
use crate::parts::Part;
use crate::types::Layout;
use crate::{expressions, partitions};

pub(super) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_attribute = 1249, keys = &[keys::oid("attrelid")];
        |env, scope| for Attribute { relation, number, column, layout, is_inherited } in all(env, scope);
        attrelid: oid = relation,
        attname: name = &column.name,
        atttypid: oid = column.declared().oid,
        attstattarget: int4 = column.statistics_target.unwrap_or(-1),
        attlen: int2 = layout.length,
        attnum: int2 = number,
        attndims: int4 = i32::from(layout.is_array && env.catalog.domain(column.declared().oid).is_none()),
        attcacheoff: int4 = -1,
        atttypmod: int4 = column.declared().modifier,
        attbyval: bool = layout.is_by_value(),
        attalign: char = layout.alignment,
        attstorage: char = column.storage.map_or_else(|| layout.storage.to_owned(), String::from),
        attcompression: char = String::from_iter(column.compression),
        attnotnull: bool = column.refuses_null(),
        atthasdef: bool = expression_of(&column).is_some(),
        atthasmissing: bool = column.missing.is_some(),
        attidentity: char =
            column.identity.map_or("", |kind| if kind == Identity::Always { "a" } else { "d" }),
        attgenerated: char = column.generated.as_ref().map_or("", |_| if column.is_virtual { "v" } else { "s" }),
        attisdropped: bool = column.ty.oid == NO_OID,
        attislocal: bool = !is_inherited,
        attinhcount: int4 = i32::from(is_inherited),
        attcollation: oid = collation_of(&column),
        attacl: aclitem_array = super::acl::of_column(env, relation, &column),
        attoptions: text_array = option_list(&column.options),
        attfdwoptions: text_array = NULL,
        attmissingval: text = NULL,
    },
    relation! {
        PG_CATALOG.pg_attrdef = 2604, keys = &[keys::oid("adrelid"), keys::oid_or_default("oid")];
        |env, scope| for (object, column, text) in defaults(env, scope);
        oid: oid = Part::Default.oid(&env.catalog, object.oid(), column.id),
        adrelid: oid = object.oid(),
        adnum: int2 = column.id,
        adbin: text = node_tree(column, text),
    },
];

pub(super) static FUNCTIONS: &[Descriptor] = &[
    Descriptor::catalog("pg_get_expr", &[Oid::TEXT, Oid::OID], Oid::TEXT, expression),
    Descriptor::catalog(
        "pg_get_expr",
        &[Oid::TEXT, Oid::OID, Oid::BOOL],
        Oid::TEXT,
        expression,
    ),
];

/// The system columns that tables have.
pub(super) const SYSTEM_COLUMNS: [(i32, &str, Oid); 4] = [
    (-6, "tableoid", Oid::OID),
    (-4, "xmax", Oid::XID),
    (-2, "xmin", Oid::XID),
    (-1, "ctid", Oid::TID),
];

struct Attribute {
    relation: Oid,
    number: i32,
    column: Column,
    layout: Layout,
    is_inherited: bool,
}

fn all(env: &Env, scope: &Scope) -> Vec<Attribute> {
    let mut all = Vec::new();
    for class in classes::all(env, scope) {
        let system = SYSTEM_COLUMNS.iter().filter(|_| class.table().is_some());
        let system = system.map(|(number, name, ty)| {
            (
                *number,
                Column {
                    statistics_target: Some(0),
                    ..required(0, name, *ty)
                },
            )
        });
        let is_partition = class.table().is_some_and(|table| table.listed_parent().is_some());
        for (number, column) in system.chain((1..).zip(columns_of(env, &class))) {
            all.push(Attribute {
                relation: class.oid,
                number,
                layout: Layout::of(&env.catalog, column.ty.oid),
                is_inherited: is_partition && number > 0 && column.ty.oid != NO_OID,
                column,
            });
        }
    }
    all
}

fn required(id: u32, name: &str, ty: Oid) -> Column {
    Column {
        not_null: true,
        ..Column::new(id, name.to_owned(), ty.into())
    }
}

/// The columns of a relation by their numbers, without gaps: a dropped one has no type.
pub(super) fn columns_of(env: &Env, class: &Entry<'_>) -> Vec<Column> {
    match class.source {
        Source::Table(table) => without_gaps(&table.columns, last_number(table) + 1),
        Source::Composite(found) => without_gaps(
            found.attributes(),
            found.as_composite().map_or(1, |it| it.next_attribute),
        ),
        Source::View(view) => view.columns.clone(),
        Source::Sequence(_) => vec![
            required(1, "last_value", Oid::INT8),
            required(2, "log_cnt", Oid::INT8),
            required(3, "is_called", Oid::BOOL),
        ],
        Source::Index(table, index) => super::indexes::columns_of(env, table, index),
        Source::System(relation) => relation
            .columns
            .iter()
            .zip(1..)
            .map(|((name, ty), id)| Column::new(id, (*name).to_owned(), (*ty).into()))
            .collect(),
    }
}

fn without_gaps(columns: &[Column], end: u32) -> Vec<Column> {
    let numbered = |id| match columns.iter().find(|column| column.id == id && !column.is_hidden) {
        Some(column) => column.clone(),
        None => Column {
            statistics_target: Some(0),
            ..Column::new(id, format!("........pg.dropped.{id}........"), NO_OID.into())
        },
    };
    (1..end).map(numbered).collect()
}

/// The highest number that a column of a table has had.
pub(super) fn last_number(table: &Table) -> u32 {
    (1..table.next_column)
        .rfind(|id| table.column(*id).is_none_or(|column| !column.is_hidden))
        .unwrap_or(0)
}

/// The stored default or generation expression. That of an identity column is not the user's.
pub(super) fn expression_of(column: &Column) -> Option<&str> {
    column
        .generated
        .as_deref()
        .or(column.default.as_deref().filter(|_| column.identity.is_none()))
}

fn defaults<'a>(env: &'a Env, scope: &Scope) -> impl Iterator<Item = (&'a Object, &'a Column, &'a str)> {
    scope.objects(&env.catalog).flat_map(|object| {
        object
            .columns()
            .filter_map(|column| Some((&**object, column, expression_of(column)?)))
    })
}

/// The same text can mean different values for columns of different types.
fn node_tree(column: &Column, text: &str) -> String {
    format!("{text} /*{}*/", column.id)
}

/// Where PostgreSQL has a node tree, the catalogs hold the stored text, which only this binds.
fn expression(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let (tree, object) = (text_at(args, 0), env.catalog.object(oid_at(args, 1)));
    if let Some(text) = super::domains::shown_tree(env, tree, is_true_at(args, 2)) {
        return Ok(Datum::text(text));
    }
    if let Some(bound) = partitions::shown_tree(env, tree) {
        return bound;
    }
    if object.is_none() && oid_at(args, 1) != NO_OID {
        return Ok(Datum::Null);
    }
    let table = object.and_then(|object| object.as_table());
    let show = |text: &str, ty| expressions::shown(env, table, text, ty, is_true_at(args, 2));
    for column in object.into_iter().flat_map(|object| object.columns()) {
        if let Some(text) = expression_of(column).filter(|text| node_tree(column, text) == tree) {
            return Ok(Datum::text(show(text, Some(column.ty))));
        }
    }
    if let Some(table) = table.filter(|table| table.row_security.conditions().any(|text| text == tree)) {
        return Ok(Datum::text(super::policies::shown(
            env,
            table,
            tree,
            is_true_at(args, 2),
        )));
    }
    let key = table
        .and_then(|table| table.partition_key.as_deref())
        .map(partitions::as_index);
    for index in table.into_iter().flat_map(|table| &table.indexes).chain(&key) {
        if key_expressions(index, str::to_owned).as_deref() == Some(tree) {
            return Ok(text_or_null(key_expressions(index, |text| show(text, None))));
        }
    }
    Ok(Datum::text(show(tree, None)))
}
