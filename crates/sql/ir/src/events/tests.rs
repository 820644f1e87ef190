use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_types::error::state;
use meridian_sql_types::{Datum, Oid, SqlResult};

use super::*;
use crate::catalog::{
    Catalog, Column, Index, IndexColumn, Object, PG_CATALOG, PUBLIC, Publication, Schema, Table, keys,
};
use crate::expr::Env;

const NUMBER: u32 = 0x8000_0001;

/// Cluster version 8 writes these.
const STORED: &[u8] = b"\
    \0\0\0\x34R\0\0\x40\x10public\0t\0d\0\0\0\x02\
        id\0\0\0\0\x17\xff\xff\xff\xff\x01v\0\0\0\0\x19\xff\xff\xff\xff\0all\0\x0fnew\0\x01\
    \0\0\0\x0dIt\0\0\0\x011t\0\0\0\x01a\
    \0\0\0\x08Ut\0\0\0\x011u\
    \0\0\0\x0fKt\0\0\0\x011nt\0\0\0\x012n\
    \0\0\0\x08dt\0\0\0\x012n\
    \0\0\0\x0dit\0\0\0\x011t\0\0\0\x01a\
    \0\0\0\x08Dt\0\0\0\x011n\
    \0\0\0\x3aT\x02\0\0\0\x34R\0\0\x40\x10public\0t\0d\0\0\0\x02\
        id\0\0\0\0\x17\xff\xff\xff\xff\x01v\0\0\0\0\x19\xff\xff\xff\xff\0all\0\x0fnew\0\x01";

fn table() -> Table {
    let primary = Index {
        is_unique: true,
        is_constraint: true,
        ..Index::new(Oid(16_401), "t_pkey".to_owned(), 1, vec![IndexColumn::new(1)])
    };
    Table {
        columns: vec![
            Column::new(1, "id".to_owned(), Oid::INT4.into()),
            Column::new(2, "v".to_owned(), Oid::TEXT.into()),
        ],
        indexes: vec![primary],
        ..Table::new(Oid(16_400), PUBLIC, "t".to_owned(), "me".to_owned())
    }
}

/// With the publication `all`, and `new` of inserts.
fn env() -> Env {
    let publication = |oid, name: &str| Publication {
        has_all_tables: true,
        ..Publication::new(Oid(oid), name.to_owned(), "me".to_owned())
    };
    let new = Publication {
        events: vec![Event::Insert],
        ..publication(16_403, "new")
    };
    let schema = Schema {
        publications: vec![publication(16_402, "all"), new],
        ..Schema::new(PG_CATALOG, "pg_catalog".to_owned(), "me".to_owned())
    };
    Env {
        context: Arc::default(),
        catalog: Arc::new(Catalog::new(1, [Object::Schema(schema)])),
        params: Arc::new([]),
        outer: Vec::new(),
    }
}

fn shown(change: &Change) -> String {
    let row = |values: &[Value]| {
        let text = |value: &Value| match value {
            Value::Null => "-".to_owned(),
            Value::Unchanged => "=".to_owned(),
            Value::Text(text) => String::from_utf8_lossy(text).into_owned(),
        };
        values.iter().map(text).collect::<String>()
    };
    match change {
        Change::Insert { new, .. } => format!("insert {}", row(new)),
        Change::Update { old, new, .. } => {
            format!("update {}>{}", row(old.as_deref().unwrap_or_default()), row(new))
        }
        Change::Delete { old, .. } => format!("delete {}", row(old)),
        Change::Truncate {
            relations,
            cascade,
            restart_identity,
        } => format!("truncate {} {cascade} {restart_identity}", relations[0].name),
    }
}

/// The changes in records that are staged in parts of this length.
fn decoded(records: &[u8], part_bytes: usize, publication: &str) -> SqlResult<Vec<String>> {
    let parts = records.chunks_exact(part_bytes);
    let value = outbox_value(NUMBER, parts.len() as u32, parts.remainder());
    let (mut decoder, mut parts) = (Decoder::new(value, &[publication.to_owned()])?, (0..).zip(parts));
    let mut changes = Vec::new();
    loop {
        match decoder.step()? {
            Step::Change(change) => changes.push(shown(&change)),
            Step::Filtered(_) => unreachable!("no publication here has a filter"),
            Step::Read(key) => {
                let (number, part) = parts.next().unwrap();
                assert_eq!(key, keys::staged_events(NUMBER, number));
                decoder.feed(Some(Bytes::copy_from_slice(part)))?;
            }
            Step::End => return Ok(changes),
        }
    }
}

#[test]
fn the_stored_form_stays() {
    let env = env();
    let published = Published::of(&env.catalog, &table()).unwrap().unwrap();
    let (one, two) = ([Datum::Int4(1), Datum::text("a")], [Datum::Int4(2), Datum::Null]);
    let mut records = published.description.to_vec();
    for event in [
        RowEvent::Insert(&one),
        RowEvent::Update {
            old: &one,
            new: &one,
            unchanged: &[0, 1],
        },
        RowEvent::Update {
            old: &one,
            new: &two,
            unchanged: &[],
        },
        RowEvent::Vacate(&two),
        RowEvent::Reinsert(&one),
        RowEvent::Delete(&one),
    ] {
        published.encode(event, &env, &mut records).unwrap();
    }
    records.extend(truncate_record(&[published], false, true).unwrap());
    assert_eq!(records, STORED);
    assert_eq!(outbox_value(NUMBER, 2, b"x"), &b"\x01\x80\0\0\x01\0\0\0\x02x"[..]);
    assert_eq!(
        keys::staged_events(NUMBER, 2),
        &b"\xffSt\x80\0\0\x01\0\0\0\x01\0\0\0\x02"[..]
    );
}

#[test]
fn parts_may_end_anywhere_and_publications_choose_commands() {
    let all = [
        "insert 1a",
        "update >1=",
        "update 1->2-",
        "delete 2-",
        "insert 1a",
        "delete 1-",
        "truncate t false true",
    ];
    for part_bytes in 1..=STORED.len() + 1 {
        assert_eq!(decoded(STORED, part_bytes, "all").unwrap(), all);
    }
    assert_eq!(decoded(STORED, 7, "new").unwrap(), ["insert 1a"]);
    assert_eq!(decoded(STORED, 7, "other").unwrap(), [""; 0]);
}

#[test]
fn what_is_missing_is_an_error_and_no_gap() {
    let cut = decoded(&STORED[..STORED.len() - 1], 7, "all").unwrap_err();
    assert_eq!(cut.code, state::DATA_CORRUPTED);
    let mut decoder = Decoder::new(outbox_value(NUMBER, 1, b""), &[]).unwrap();
    assert!(matches!(decoder.step(), Ok(Step::Read(_))));
    let lost = decoder.feed(None).unwrap_err();
    assert_eq!(lost.code, state::OBJECT_NOT_IN_PREREQUISITE_STATE);
    assert!(Decoder::new(Bytes::from_static(b"\x02\0\0\0\0\0\0\0\0"), &[]).is_err());
}

#[test]
fn only_published_updates_and_deletes_need_an_identity() {
    let (env, mut table) = (env(), table());
    let commands = [Event::Insert, Event::Update, Event::Delete, Event::Truncate];
    for (letter, expected) in [
        (None, [true; 4]),
        (Some('f'), [true; 4]),
        (Some('n'), [true, false, false, true]),
        // Its index was dropped.
        (Some('i'), [true, false, false, true]),
    ] {
        table.replica_identity = letter;
        let published = Published::of(&env.catalog, &table).unwrap().unwrap();
        let allowed = commands.map(|command| published.require_identity(&table, command).is_ok());
        assert_eq!(allowed, expected, "{letter:?}");
    }
}
