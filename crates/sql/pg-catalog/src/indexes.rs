//! Indexes.

use meridian_sql_binder::definitions::parse_stored;
use meridian_sql_binder::output_name;
use meridian_sql_ir::catalog::operator_classes::OperatorClass;
use meridian_sql_ir::catalog::{Column, Index, IndexColumn, PG_CATALOG, Table};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::system::{Relation, Scope};
use meridian_sql_types::{Datum, Oid, SqlResult};

use crate::arguments::{int_at, is_true_at, oid_at, text_at, text_or_null};
use crate::collations::collation_of;
use crate::declare::{NO_OID, NULL, relation};
use crate::keys;
use crate::names::quoted;
use crate::{expressions, names};

pub(super) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_index = 2610, keys = &[keys::oid("indexrelid"), keys::oid("indrelid")];
        |env, scope| for (table, index) in all(env, scope);
        indexrelid: oid = index.oid,
        indrelid: oid = table.oid,
        indnatts: int2 = index.columns.len() + index.included.len(),
        indnkeyatts: int2 = index.columns.len(),
        indisunique: bool = index.is_declared_unique() || index.is_temporal,
        indnullsnotdistinct: bool = index.nulls_not_distinct,
        indisprimary: bool = table.primary_key().is_some_and(|primary| primary.oid == index.oid),
        indisexclusion: bool = index.is_exclusion(),
        indimmediate: bool = !index.is_deferrable,
        indisclustered: bool = index.is_clustered,
        indisvalid: bool = !index.is_building,
        indcheckxmin: bool = false,
        indisready: bool = true,
        indislive: bool = true,
        indisreplident: bool = index.is_replica_identity,
        indkey: int2vector = [index.column_ids(), index.included.clone()].concat(),
        indcollation: oidvector = each_key(index, |key| collation_of(&key_column(env, table, key))),
        indclass: oidvector = class_oids(env, table, index),
        indoption: int2vector =
            each_key(index, |key| i16::from(key.is_descending) + 2 * i16::from(nulls_first(key))),
        indexprs: text = key_expressions(index, str::to_owned),
        indpred: text = index.predicate.as_ref(),
    },
    relation! {
        PG_CATALOG.pg_indexes = 12043, keys = &[keys::name("indexname"), keys::name("tablename")];
        |env, scope| for (table, index) in all(env, scope);
        schemaname: name = env.catalog.schema_name(table.schema),
        tablename: name = &table.name,
        indexname: name = &index.name,
        tablespace: name = NULL,
        indexdef: text = create_statement(env, table, index, false),
    },
];

pub(super) static FUNCTIONS: &[Descriptor] = &[
    Descriptor::catalog("pg_get_indexdef", &[Oid::OID], Oid::TEXT, definition),
    Descriptor::catalog(
        "pg_get_indexdef",
        &[Oid::OID, Oid::INT4, Oid::BOOL],
        Oid::TEXT,
        definition,
    ),
    Descriptor::catalog(
        "pg_index_column_has_property",
        &[Oid::REGCLASS, Oid::INT4, Oid::TEXT],
        Oid::BOOL,
        |env, args| Ok(column_property(env, args).map_or(Datum::Null, Datum::Bool)),
    ),
];

/// The indexes in a scope, with their tables.
pub fn all<'a>(env: &'a Env, scope: &Scope) -> impl Iterator<Item = (&'a Table, &'a Index)> {
    scope
        .tables(&env.catalog)
        .flat_map(|table| table.shown_indexes().map(move |index| (table, index)))
}

/// Those that have entries, which the indexes of a partitioned table do not.
pub fn stored<'a>(env: &'a Env, scope: &Scope) -> impl Iterator<Item = (&'a Table, &'a Index)> {
    all(env, scope).filter(|(table, _)| !table.is_partitioned())
}

fn each_key<T>(index: &Index, value: impl Fn(&IndexColumn) -> T) -> Vec<T> {
    index.columns.iter().map(value).collect()
}

fn nulls_first(key: &IndexColumn) -> bool {
    key.nulls_first.unwrap_or(key.is_descending)
}

/// The keys, followed by the included columns.
fn parts(index: &Index) -> impl Iterator<Item = IndexColumn> {
    index
        .columns
        .iter()
        .cloned()
        .chain(index.included.iter().copied().map(IndexColumn::new))
}

fn key_column(env: &Env, table: &Table, key: &IndexColumn) -> Column {
    let (name, ty, collation) = match table.column(key.column) {
        Some(column) => (column.name.clone(), column.ty, column.collation.clone()),
        None => {
            let text = key.expression.as_deref().unwrap_or_default();
            let bound = names::inspector(env).stored_expression(text, table);
            let collation = bound
                .as_ref()
                .ok()
                .and_then(|bound| names::inspector(env).row_collation(table, bound));
            let name = parse_stored(text).ok().and_then(|expr| output_name(&expr));
            (
                name.unwrap_or_else(|| "expr".to_owned()),
                bound.map_or(Oid::UNKNOWN.into(), |bound| bound.ty),
                collation.map(String::from),
            )
        }
    };
    Column {
        domain: table.column(key.column).and_then(|column| column.domain),
        collation: key.collation.clone().or(collation),
        statistics_target: key.statistics_target,
        storage: table.column(key.column).and_then(|column| column.storage),
        ..Column::new(0, name, ty)
    }
}

/// The columns of an index as a relation.
pub fn columns_of(env: &Env, table: &Table, index: &Index) -> Vec<Column> {
    let mut all: Vec<Column> = Vec::new();
    for (key, id) in parts(index).zip(1..) {
        let column = key_column(env, table, &key);
        let mut candidates = std::iter::once(column.name.clone())
            .chain((1..id).map(|number| format!("{}{number}", column.name)));
        let name = candidates
            .find(|name| all.iter().all(|known| known.name != *name))
            .unwrap_or_default();
        all.push(Column { id, name, ..column });
    }
    all
}

/// The operator class of each key.
pub(super) fn operator_classes(
    env: &Env,
    table: &Table,
    index: &Index,
) -> Vec<Option<&'static OperatorClass>> {
    each_key(index, |key| operator_class(env, table, index, key))
}

pub(super) fn class_oids(env: &Env, table: &Table, index: &Index) -> Vec<Oid> {
    each_key(index, |key| {
        operator_class(env, table, index, key).map_or(NO_OID, |class| class.oid)
    })
}

fn operator_class(
    env: &Env,
    table: &Table,
    index: &Index,
    key: &IndexColumn,
) -> Option<&'static OperatorClass> {
    OperatorClass::of_key(
        &env.catalog,
        index.method(),
        key,
        key_column(env, table, key).ty.oid,
    )
}

/// The operator class of a key, unless it is the default and has no parameters.
fn class_clause(env: &Env, table: &Table, index: &Index, key: &IndexColumn) -> Option<String> {
    (key.operator_class.is_some() || !key.class_options.is_empty()).then_some(())?;
    let class = operator_class(env, table, index, key)?;
    let name = match class.home(&env.catalog) {
        Some((schema, _)) if !names::is_visible(env, schema, class.name, |_, _, _| None) => {
            names::qualified(env, schema, class.name)
        }
        _ => quoted(env, class.name),
    };
    Some(match options_list(env, &key.class_options) {
        Some(options) => format!(" {name} ({options})"),
        None => format!(" {name}"),
    })
}

/// The operator of a key in an exclusion constraint. PostgreSQL finds that of an extension's type
/// only in the schema of the extension.
fn operator_clause(env: &Env, table: &Table, index: &Index, key: &IndexColumn, symbol: &str) -> String {
    let extension = operator_class(env, table, index, key).and_then(|class| class.input.extension());
    match extension.and_then(|name| env.catalog.extension_schema(name)) {
        Some(schema) if !names::is_visible(env, schema, symbol, |_, _, _| None) => {
            format!(
                " WITH OPERATOR({}.{symbol})",
                quoted(env, env.catalog.schema_name(schema))
            )
        }
        _ => format!(" WITH {symbol}"),
    }
}

fn options_list(env: &Env, options: &[(String, String)]) -> Option<String> {
    let shown = options
        .iter()
        .map(|(name, value)| match quoted(env, value) == *value {
            true => format!("{name}={value}"),
            false => format!("{name}={}", meridian_sql_functions::quote::literal(value)),
        });
    shown.reduce(|all, next| all + ", " + &next)
}

pub(super) fn key_expressions(index: &Index, text: impl Fn(&str) -> String) -> Option<String> {
    let stored = index.columns.iter().filter_map(|key| key.expression.as_deref());
    stored.map(text).reduce(|all, next| all + ", " + &next)
}

fn key_text(env: &Env, table: &Table, key: &IndexColumn, is_pretty: bool) -> String {
    let Some(text) = &key.expression else {
        return names::column_list(env, table, &[key.column]);
    };
    let text = expressions::shown(env, Some(table), text, None, is_pretty);
    if is_call(&text) { text } else { format!("({text})") }
}

/// A key with its collation and its operator class.
pub(super) fn key_clause(
    env: &Env,
    table: &Table,
    index: &Index,
    key: &IndexColumn,
    is_pretty: bool,
) -> String {
    let mut text = key_text(env, table, key, is_pretty);
    text.extend(crate::collations::clause(env, key.collation.as_ref()));
    text.extend(class_clause(env, table, index, key));
    text
}

/// Whether an expression is the call of a function, which needs no parentheses in an index.
fn is_call(text: &str) -> bool {
    let Some((name, arguments)) = text.split_once('(') else {
        return false;
    };
    let (mut depth, mut quote) = (1_usize, None);
    let end = arguments.find(|next| {
        match (quote, next) {
            (None, '\'' | '"') => quote = Some(next),
            (None, '(') => depth += 1,
            (None, ')') => depth -= 1,
            (Some(open), _) if open == next => quote = None,
            _ => {}
        }
        depth == 0
    });
    !["", "ROW"].contains(&name)
        && !name.contains([' ', '\'', ':'])
        && end.is_some_and(|end| end + 1 == arguments.len())
}

pub(super) fn include_clause(env: &Env, table: &Table, index: &Index) -> String {
    match index.included.as_slice() {
        [] => String::new(),
        ids => format!(" INCLUDE ({})", names::column_list(env, table, ids)),
    }
}

/// The pretty form names the schema of the table only if it must.
fn create_statement(env: &Env, table: &Table, index: &Index, is_pretty: bool) -> String {
    let on = names::relation_name(env, table.oid)
        .filter(|_| is_pretty)
        .unwrap_or_else(|| names::qualified(env, table.schema, &table.name));
    let unique = if index.is_declared_unique() || index.is_temporal {
        "UNIQUE "
    } else {
        ""
    };
    let only = if table.is_partitioned() { "ONLY " } else { "" };
    let clauses = clauses(env, table, index, &[], is_pretty);
    format!(
        "CREATE {unique}INDEX {} ON {only}{on} {clauses}",
        quoted(env, &index.name)
    )
}

/// The definition from USING on. `operators`: those of the keys, for an exclusion constraint.
pub(super) fn clauses(
    env: &Env,
    table: &Table,
    index: &Index,
    operators: &[String],
    is_pretty: bool,
) -> String {
    let keys = index.columns.iter().enumerate().map(|(at, key)| {
        let mut text = key_clause(env, table, index, key, is_pretty);
        text += match (key.is_descending, nulls_first(key)) {
            (false, false) => "",
            (false, true) => " NULLS FIRST",
            (true, true) => " DESC",
            (true, false) => " DESC NULLS LAST",
        };
        text.extend(
            operators
                .get(at)
                .map(|symbol| operator_clause(env, table, index, key, symbol)),
        );
        text
    });
    let keys: Vec<String> = keys.collect();
    let mut text = format!("USING {} ({})", quoted(env, index.method()), keys.join(", "));
    text += &include_clause(env, table, index);
    text.extend(index.nulls_not_distinct.then_some(" NULLS NOT DISTINCT"));
    text.extend(options_list(env, &index.options).map(|all| format!(" WITH ({all})")));
    if let Some(stored) = &index.predicate {
        let condition = expressions::shown(env, Some(table), stored, None, is_pretty);
        text += &match operators {
            [] => format!(" WHERE {condition}"),
            _ => format!(" WHERE ({condition})"),
        };
    }
    text
}

fn definition(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let is_pretty = is_true_at(args, 2);
    Ok(text_or_null(env.catalog.index(oid_at(args, 0)).map(
        |(table, index)| match int_at::<i64>(args, 1) {
            None | Some(0) => create_statement(env, table, index, is_pretty),
            Some(wanted) => {
                let found = parts(index).zip(1..).find(|(_, number)| *number == wanted);
                found
                    .map(|(key, _)| key_text(env, table, &key, is_pretty))
                    .unwrap_or_default()
            }
        },
    )))
}

fn column_property(env: &Env, args: &[Datum]) -> Option<bool> {
    let (_, index) = env.catalog.index(oid_at(args, 0))?;
    let key = index.columns.get(int_at::<usize>(args, 1)?.checked_sub(1)?)?;
    let in_btree = match text_at(args, 2).to_ascii_lowercase().as_str() {
        "asc" => !key.is_descending,
        "desc" => key.is_descending,
        "nulls_first" => nulls_first(key),
        "nulls_last" => !nulls_first(key),
        "orderable" | "returnable" | "search_array" | "search_nulls" => true,
        "distance_orderable" => false,
        _ => return None,
    };
    Some(in_btree && index.method() == "btree")
}
