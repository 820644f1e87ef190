//! Objects as SQL: what `\d` and dumps show.

use super::expressions;
use meridian_sql_ir::catalog::{Action, Catalog, ForeignKey, Index, Table};
use meridian_sql_ir::expr::Env;
use crate::syntax::quoted;
use meridian_sql_types::{Oid, Type};

/// The name of a type as `format_type` shows it.
pub(crate) fn type_name(catalog: &Catalog, ty: Type) -> String {
    if let Some(found) = ty.oid.built_in() {
        let modifier = ty.modifier;
        return match ty.oid {
            Oid::VARCHAR | Oid::BPCHAR if modifier > 4 => format!("{}({})", found.sql_name, modifier - 4),
            Oid::BPCHAR if modifier == -1 => "bpchar".to_owned(),
            Oid::NUMERIC => match meridian_sql_types::types::numeric::precision_and_scale(modifier) {
                Some((precision, scale)) => format!("numeric({precision},{scale})"),
                None => "numeric".to_owned(),
            },
            Oid::TIME | Oid::TIMETZ | Oid::TIMESTAMP | Oid::TIMESTAMPTZ if modifier >= 0 => {
                found.sql_name.replacen(' ', &format!("({modifier}) "), 1)
            }
            Oid::INTERVAL => meridian_sql_types::types::datetime::fields::type_name(modifier),
            _ => found.sql_name.to_owned(),
        };
    }
    if let Some(element) = ty.oid.element() {
        let element = Type {
            oid: element,
            modifier: ty.modifier,
        };
        return format!("{}[]", type_name(catalog, element));
    }
    let enums = catalog.objects().filter_map(|object| match &**object {
        meridian_sql_ir::catalog::Object::Enum(found) => Some(found),
        _ => None,
    });
    for found in enums {
        if found.oid == ty.oid {
            return quoted(&found.name);
        }
        if found.array == ty.oid {
            return format!("{}[]", quoted(&found.name));
        }
    }
    "???".to_owned()
}

/// The name of a type, with its schema if the search path does not find it.
pub(crate) fn shown_type(env: &Env, ty: Type) -> String {
    let catalog = &env.catalog;
    let name = type_name(catalog, ty);
    let element = catalog.enum_array(ty.oid).unwrap_or(ty.oid);
    let Some(found) = catalog.enum_type(element) else {
        return name;
    };
    let mut path = super::search_path(env).into_iter();
    let first = path.find_map(|schema| catalog.type_in(schema, &found.name));
    match first == Some(found.oid) {
        true => name,
        false => format!("{}.{name}", quoted(catalog.schema_name(found.schema))),
    }
}

/// A stored expression as users wrote it: relations by their names instead of their numbers.
pub(crate) fn expression(env: &Env, text: &str) -> String {
    let mut shown = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('\'') {
        let named = after.split_once('\'').and_then(|(number, after)| {
            let kind = after.get(..CLASS.len())?;
            let number = number.parse().ok().filter(|_| kind.eq_ignore_ascii_case(CLASS))?;
            Some((super::relation_name(env, Oid(number))?, after.get(CLASS.len()..)?))
        });
        shown += before;
        match named {
            Some((name, after)) => {
                shown += &format!("{}{CLASS}", meridian_sql_functions::quote::literal(&name));
                rest = after;
            }
            None => {
                shown.push('\'');
                rest = after;
            }
        }
    }
    shown + rest
}

/// The conversion of a relation's number in stored expressions.
const CLASS: &str = "::regclass";

/// The relations that a stored expression names: the sequences of a default.
pub(crate) fn named_relations(text: &str) -> Vec<Oid> {
    let text = text.to_ascii_lowercase();
    let parts: Vec<&str> = text.split('\'').collect();
    let number = |pair: &[&str]| match pair {
        [number, after] if after.starts_with(CLASS) => number.parse().ok().map(Oid),
        _ => None,
    };
    parts.windows(2).filter_map(number).collect()
}

fn names(table: &Table, ids: &[u32]) -> String {
    let name = |id: &u32| table.column(*id).map(|column| quoted(&column.name));
    ids.iter().filter_map(name).collect::<Vec<_>>().join(", ")
}

/// The columns of an index.
pub(crate) fn index_columns(env: &Env, table: &Table, index: &Index, is_short: bool) -> Vec<String> {
    let column = |part: &meridian_sql_ir::catalog::IndexColumn| {
        let name = match &part.expression {
            Some(text) => {
                let text = expressions::shown(env, Some(table), text, None, is_short);
                match is_call(&text) {
                    true => text,
                    false => format!("({text})"),
                }
            }
            None => names(table, &[part.column]),
        };
        if part.is_descending {
            format!("{name} DESC")
        } else {
            name
        }
    };
    index.columns.iter().map(column).collect()
}

/// Whether an expression is the call of a function, which needs no parentheses in an index.
fn is_call(text: &str) -> bool {
    let Some((name, _)) = text.split_once('(') else {
        return false;
    };
    // Its first parenthesis must end with the text.
    let mut depth = 0_usize;
    let closes = text.char_indices().find_map(|(place, character)| {
        match character {
            '(' => depth += 1,
            ')' => depth = depth.saturating_sub(1),
            _ => return None,
        }
        (depth == 0).then_some(place)
    });
    !name.is_empty() && !name.contains([' ', '\'']) && closes == Some(text.len() - 1)
}

/// CREATE INDEX. The short form names the schema of the table only if it must.
pub(crate) fn index(env: &Env, table: &Table, index: &Index, is_short: bool) -> String {
    let unique = if index.is_unique { "UNIQUE " } else { "" };
    let columns = index_columns(env, table, index, is_short).join(", ");
    let distinct = if index.nulls_not_distinct {
        " NULLS NOT DISTINCT"
    } else {
        ""
    };
    let predicate = index.predicate.as_ref().map_or_else(String::new, |text| {
        let condition = expressions::shown(env, Some(table), text, None, is_short);
        format!(" WHERE {condition}")
    });
    let full = || {
        let schema = quoted(env.catalog.schema_name(table.schema));
        format!("{schema}.{}", quoted(&table.name))
    };
    let included = match index.included.as_slice() {
        [] => String::new(),
        columns => format!(" INCLUDE ({})", names(table, columns)),
    };
    let on = super::relation_name(env, table.oid).filter(|_| is_short);
    format!(
        "CREATE {unique}INDEX {} ON {} USING btree ({columns}){included}{distinct}{predicate}",
        quoted(&index.name),
        on.unwrap_or_else(full)
    )
}

/// PRIMARY KEY or UNIQUE.
pub(crate) fn unique(env: &Env, table: &Table, index: &Index, is_primary: bool) -> String {
    let kind = match (is_primary, index.nulls_not_distinct) {
        (true, _) => "PRIMARY KEY",
        (_, true) => "UNIQUE NULLS NOT DISTINCT",
        _ => "UNIQUE",
    };
    format!("{kind} ({})", index_columns(env, table, index, false).join(", "))
}

/// FOREIGN KEY.
pub(crate) fn foreign_key(env: &Env, table: &Table, key: &ForeignKey) -> String {
    let parent = env.catalog.table(key.to);
    let mut text = format!(
        "FOREIGN KEY ({}) REFERENCES {}({})",
        names(table, &key.columns),
        super::relation_name(env, key.to).unwrap_or_default(),
        parent.map_or_else(String::new, |parent| names(parent, &key.to_columns))
    );
    if key.is_match_full {
        text.push_str(" MATCH FULL");
    }
    for (event, action) in [("UPDATE", key.on_update), ("DELETE", key.on_delete)] {
        let action = match action {
            Action::NoAction => continue,
            Action::Restrict => "RESTRICT",
            Action::Cascade => "CASCADE",
            Action::SetNull => "SET NULL",
            Action::SetDefault => "SET DEFAULT",
        };
        text.push_str(&format!(" ON {event} {action}"));
    }
    if key.is_deferrable {
        text.push_str(" DEFERRABLE");
    }
    if key.is_deferred {
        text.push_str(" INITIALLY DEFERRED");
    }
    text
}
