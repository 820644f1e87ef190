//! The rows of `pg_depend`. Dumps order their objects by them, and `pg_restore --jobs` decides
//! from them what may run at the same time.

use super::relations::{PG_CLASS, PG_CONSTRAINT, default_number, oid, referenced_index, shown_indexes, text};
use super::{Record, describe};
use meridian_sql_ir::catalog::{Object, Table};
use meridian_sql_ir::expr::Env;
use meridian_sql_types::{Datum, Oid};

const PG_ATTRDEF: Oid = Oid(2604);

/// The object keeps the other one from being dropped.
const NORMAL: &str = "n";
/// It is dropped with the other one.
const AUTOMATIC: &str = "a";
/// It is a part of the other one.
const INTERNAL: &str = "i";

/// The catalogue that lists an object, and its number there.
type Address = (Oid, Oid);

/// `column` is 0 for the whole object `on`.
fn dependency(object: Address, on: Address, column: u32, kind: &str) -> Record {
    vec![
        ("classid", oid(object.0)),
        ("objid", oid(object.1)),
        ("refclassid", oid(on.0)),
        ("refobjid", oid(on.1)),
        (
            "refobjsubid",
            Datum::Int4(i32::try_from(column).unwrap_or_default()),
        ),
        ("deptype", text(kind)),
    ]
}

const fn relation(number: Oid) -> Address {
    (PG_CLASS, number)
}

pub(super) fn records(env: &Env) -> Vec<Record> {
    let mut all = Vec::new();
    for object in env.catalog.objects() {
        match &**object {
            Object::Sequence(sequence) => {
                let Some((table, id)) = sequence.owned_by else {
                    continue;
                };
                let column = env.catalog.table(table).and_then(|table| table.column(id));
                let is_identity = column.is_some_and(|column| column.identity.is_some());
                let kind = if is_identity { INTERNAL } else { AUTOMATIC };
                all.push(dependency(relation(sequence.oid), relation(table), id, kind));
            }
            Object::Table(table) => {
                add_defaults(&mut all, table);
                add_indexes(&mut all, table);
                add_constraints(&mut all, table, env);
            }
            Object::View(view) => {
                let used = view.uses.iter().filter(|used| **used != view.oid);
                all.extend(used.map(|used| dependency(relation(view.oid), relation(*used), 0, NORMAL)));
            }
            _ => {}
        }
    }
    all
}

fn add_defaults(all: &mut Vec<Record>, table: &Table) {
    for column in table.columns.iter().filter(|column| column.identity.is_none()) {
        let Some(default) = &column.default else { continue };
        let own = (PG_ATTRDEF, default_number(table, column));
        all.push(dependency(own, relation(table.oid), column.id, AUTOMATIC));
        for sequence in describe::named_relations(default) {
            all.push(dependency(own, relation(sequence), 0, NORMAL));
        }
    }
}

fn add_indexes(all: &mut Vec<Record>, table: &Table) {
    for index in shown_indexes(table) {
        let mut own = relation(index.oid);
        if table.index_constraints().any(|(other, _)| other.oid == index.oid) {
            own = (PG_CONSTRAINT, index.oid);
            all.push(dependency(relation(index.oid), own, 0, INTERNAL));
        }
        for part in &index.columns {
            all.push(dependency(own, relation(table.oid), part.column, AUTOMATIC));
        }
    }
}

fn add_constraints(all: &mut Vec<Record>, table: &Table, env: &Env) {
    // Other checks are dumped within their table.
    for check in table.checks.iter().filter(|check| check.is_unchecked) {
        all.push(dependency(
            (PG_CONSTRAINT, check.oid),
            relation(table.oid),
            0,
            AUTOMATIC,
        ));
    }
    for key in &table.foreign_keys {
        let own = (PG_CONSTRAINT, key.oid);
        for (from, to) in key.columns.iter().zip(&key.to_columns) {
            all.push(dependency(own, relation(table.oid), *from, AUTOMATIC));
            all.push(dependency(own, relation(key.to), *to, NORMAL));
        }
        all.extend(referenced_index(env, key).map(|index| dependency(own, relation(index), 0, NORMAL)));
    }
}
