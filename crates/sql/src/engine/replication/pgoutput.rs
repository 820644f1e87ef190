//! Encodes row events as the messages of `pgoutput`, version 1. No I/O.
//!
//! Transactions with the same commit timestamp become one: they share an LSN, so a consumer could
//! not confirm one without the other.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::BufMut;
use meridian_sql_ir::events::{Change, Relation, Value};
use meridian_sql_types::charset::{Charset, utf8};
use meridian_sql_types::session::Wal;
use meridian_sql_types::{Oid, SqlResult};

/// The microseconds from 1970 to 2000.
const EPOCH_MICROS: i64 = 946_684_800_000_000;
/// Lower transaction ids have special meanings.
const FIRST_XID: u32 = 3;
/// The capacity of the cache of described relations. Describing one again does no harm.
const MAX_DESCRIBED: usize = 10_000;

pub(super) struct Encoder {
    charset: Charset,
    /// The commit timestamp of the transaction that has begun.
    open: Option<u64>,
    /// The relations as the consumer knows them.
    described: BTreeMap<Oid, Arc<Relation>>,
    steps: VecDeque<Wal>,
}

fn micros(commit: u64) -> i64 {
    (commit / 1_000).cast_signed() - EPOCH_MICROS
}

impl Encoder {
    pub(super) fn new(charset: Charset) -> Self {
        Self {
            charset,
            open: None,
            described: BTreeMap::new(),
            steps: VecDeque::new(),
        }
    }

    /// The next step to send.
    pub(super) fn pop(&mut self) -> Option<Wal> {
        self.steps.pop_front()
    }

    /// All changes up to this commit timestamp have been added.
    pub(super) fn progress(&mut self, through: u64) {
        if self.open.is_some_and(|commit| commit <= through) {
            self.end();
        }
        self.steps.push_back(Wal {
            position: through + 1,
            data: None,
        });
    }

    /// Adds the next change. Commit timestamps do not decrease.
    pub(super) fn change(&mut self, commit: u64, change: &Change) -> SqlResult<()> {
        if self.open != Some(commit) {
            self.end();
            self.begin(commit);
        }
        let (kind, relation, old, new) = match change {
            Change::Insert { relation, new } => (b'I', relation, None, Some(new)),
            Change::Update { relation, old, new } => (b'U', relation, old.as_ref(), Some(new)),
            Change::Delete { relation, old } => (b'D', relation, Some(old), None),
            Change::Truncate {
                relations,
                cascade,
                restart_identity,
            } => {
                let flags = u8::from(*cascade) + 2 * u8::from(*restart_identity);
                return self.truncate(commit, relations, flags);
            }
        };
        self.describe(commit, relation)?;
        let mut out = vec![kind];
        out.put_u32(relation.oid.0);
        if let Some(old) = old {
            out.put_u8(if relation.identity == b'f' { b'O' } else { b'K' });
            self.put_tuple(&mut out, old)?;
        }
        if let Some(new) = new {
            out.put_u8(b'N');
            self.put_tuple(&mut out, new)?;
        }
        self.push(commit, out);
        Ok(())
    }

    fn push(&mut self, position: u64, message: Vec<u8>) {
        let data = Some(message.into());
        self.steps.push_back(Wal { position, data });
    }

    fn begin(&mut self, commit: u64) {
        let mut out = vec![b'B'];
        out.put_u64(commit);
        out.put_i64(micros(commit));
        // There are no transaction ids, and consumers only show this one.
        out.put_u32(((commit / 1_000) as u32).max(FIRST_XID));
        self.push(commit, out);
        self.open = Some(commit);
    }

    fn end(&mut self) {
        let Some(commit) = self.open.take() else { return };
        let mut out = vec![b'C', 0];
        out.put_u64(commit);
        out.put_u64(commit + 1);
        out.put_i64(micros(commit));
        self.push(commit + 1, out);
    }

    fn truncate(&mut self, commit: u64, relations: &[Arc<Relation>], flags: u8) -> SqlResult<()> {
        let mut out = vec![b'T'];
        out.put_u32(relations.len() as u32);
        out.put_u8(flags);
        for relation in relations {
            self.describe(commit, relation)?;
            out.put_u32(relation.oid.0);
        }
        self.push(commit, out);
        Ok(())
    }

    /// Sends a relation and its user-defined types, unless the consumer knows them.
    fn describe(&mut self, commit: u64, relation: &Arc<Relation>) -> SqlResult<()> {
        let known = self.described.get(&relation.oid);
        if known.is_some_and(|known| Arc::ptr_eq(known, relation)) {
            return Ok(());
        }
        if self.described.len() >= MAX_DESCRIBED {
            self.described.clear();
        }
        if self.described.insert(relation.oid, relation.clone()).as_ref() == Some(relation) {
            return Ok(());
        }
        let mut out = vec![b'R'];
        self.put_object(&mut out, relation.oid, &relation.schema, &relation.name)?;
        out.put_u8(relation.identity);
        out.put_u16(relation.columns.len() as u16);
        for column in &relation.columns {
            out.put_u8(column.is_key.into());
            self.put_name(&mut out, &column.name)?;
            out.put_u32(column.ty.0);
            out.put_i32(column.modifier);
            if let Some((schema, name)) = &column.user_type {
                let mut ty = vec![b'Y'];
                self.put_object(&mut ty, column.ty, schema, name)?;
                self.push(commit, ty);
            }
        }
        self.push(commit, out);
        Ok(())
    }

    fn put_object(&self, out: &mut Vec<u8>, oid: Oid, schema: &str, name: &str) -> SqlResult<()> {
        out.put_u32(oid.0);
        self.put_name(out, if schema == "pg_catalog" { "" } else { schema })?;
        self.put_name(out, name)
    }

    fn put_name(&self, out: &mut Vec<u8>, name: &str) -> SqlResult<()> {
        out.put_slice(&self.charset.encode(name)?);
        out.put_u8(0);
        Ok(())
    }

    fn put_tuple(&self, out: &mut Vec<u8>, values: &[Value]) -> SqlResult<()> {
        out.put_u16(values.len() as u16);
        for value in values {
            match value {
                Value::Null => out.put_u8(b'n'),
                Value::Unchanged => out.put_u8(b'u'),
                Value::Text(text) => {
                    let text = self.charset.encode(utf8(text)?)?;
                    out.put_u8(b't');
                    out.put_u32(text.len() as u32);
                    out.put_slice(&text);
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use meridian_sql_ir::events::Attribute;

    use super::*;

    fn insert(column: &str) -> Change {
        let relation = Arc::new(Relation {
            oid: Oid(0x4007),
            schema: "public".to_owned(),
            name: "t".to_owned(),
            identity: b'd',
            columns: vec![Attribute {
                name: column.to_owned(),
                ty: Oid::TEXT,
                modifier: -1,
                is_key: true,
                user_type: None,
            }],
        });
        let new = vec![Value::Text("é".into())];
        Change::Insert { relation, new }
    }

    fn steps(encoder: &mut Encoder) -> Vec<Wal> {
        std::iter::from_fn(|| encoder.pop()).collect()
    }

    #[test]
    fn transactions_with_one_timestamp_become_one_and_end_before_the_position_passes_them() {
        let mut encoder = Encoder::new(Charset::UTF8);
        for (commit, column) in [(5, "a"), (5, "a"), (8, "b")] {
            encoder.change(commit, &insert(column)).unwrap();
        }
        encoder.progress(7);
        encoder.progress(9);
        let shown = |step: &Wal| {
            let kind = step.data.as_ref().map_or('-', |data| char::from(data[0]));
            format!("{kind}@{}", step.position)
        };
        let shown: Vec<String> = steps(&mut encoder).iter().map(shown).collect();
        assert_eq!(shown.join(" "), "B@5 R@5 I@5 I@5 C@6 B@8 R@8 I@8 -@8 C@9 -@10");
    }

    #[test]
    fn messages_have_the_bytes_of_postgresql_in_the_encoding_of_the_client() {
        let mut encoder = Encoder::new(Charset::named("LATIN1").unwrap());
        encoder.change(5, &insert("a")).unwrap();
        let messages: Vec<_> = steps(&mut encoder)
            .into_iter()
            .filter_map(|step| step.data)
            .collect();
        let relation = b"R\0\0\x40\x07public\0t\0d\0\x01\x01a\0\0\0\0\x19\xff\xff\xff\xff";
        assert_eq!(messages[1], &relation[..]);
        assert_eq!(messages[2], &b"I\0\0\x40\x07N\0\x01t\0\0\0\x01\xe9"[..]);
    }
}
