//! Encodes row events as the messages of `pgoutput`, version 1. No I/O.
//!
//! BEGIN, each change and COMMIT have ascending positions of their own: Debezium resumes after the
//! last message that has its stored position. As in PostgreSQL, descriptions have none.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::{Buf, BufMut};
use meridian_sql_executor::slots::Commit;
use meridian_sql_ir::catalog::Catalog;
use meridian_sql_ir::events::{Attribute, Change, Relation, Value};
use meridian_sql_types::charset::{Charset, utf8};
use meridian_sql_types::session::Wal;
use meridian_sql_types::types::datetime::calendar::UNIX_EPOCH_MICROS;
use meridian_sql_types::{Context, Oid, SqlResult, Type};

/// Lower transaction ids have special meanings.
const FIRST_XID: u32 = 3;
/// The capacity of the cache of described relations. Describing one again does no harm.
const MAX_DESCRIBED: usize = 10_000;

pub(super) struct Encoder {
    charset: Charset,
    /// For the option `binary`: what it takes to read the recorded texts.
    binary: Option<(Arc<Catalog>, Context)>,
    /// Whether a transaction has begun.
    is_open: bool,
    /// The relations as the consumer knows them.
    described: BTreeMap<Oid, Arc<Relation>>,
    steps: VecDeque<Wal>,
}

fn micros(commit: u64) -> i64 {
    (commit / 1_000).cast_signed() - UNIX_EPOCH_MICROS
}

/// The commit LSN and the transaction id, if the message is a BEGIN.
pub(super) fn read_begin(message: &[u8]) -> Option<(u64, u32)> {
    let mut body = message.strip_prefix(b"B")?;
    let last = body.try_get_u64().ok()?;
    Some((last, body.get(8..)?.try_get_u32().ok()?))
}

impl Encoder {
    /// `binary`: send values in the binary form of the types in this catalog.
    pub(super) fn new(charset: Charset, binary: Option<Arc<Catalog>>) -> Self {
        Self {
            charset,
            binary: binary.map(|catalog| (catalog, Context::default())),
            is_open: false,
            described: BTreeMap::new(),
            steps: VecDeque::new(),
        }
    }

    /// The next step to send.
    pub(super) fn pop(&mut self) -> Option<Wal> {
        self.steps.pop_front()
    }

    /// All commits up to this position have ended.
    pub(super) fn progress(&mut self, position: u64) {
        self.steps.push_back(Wal { position, data: None });
    }

    /// Adds the next change of a commit.
    pub(super) fn change(&mut self, commit: &Commit, position: u64, change: &Change) -> SqlResult<()> {
        if !self.is_open {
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
                return self.truncate(position, relations, flags);
            }
        };
        self.describe(relation)?;
        let mut out = vec![kind];
        out.put_u32(relation.oid.0);
        if let Some(old) = old {
            out.put_u8(if relation.identity == b'f' { b'O' } else { b'K' });
            self.put_tuple(&mut out, relation, old)?;
        }
        if let Some(new) = new {
            out.put_u8(b'N');
            self.put_tuple(&mut out, relation, new)?;
        }
        self.push(position, out);
        Ok(())
    }

    fn push(&mut self, position: u64, message: Vec<u8>) {
        let data = Some(message.into());
        self.steps.push_back(Wal { position, data });
    }

    fn begin(&mut self, commit: &Commit) {
        let mut out = vec![b'B'];
        out.put_u64(commit.end - 1);
        out.put_i64(micros(commit.timestamp));
        // There are no transaction ids, and consumers only show this one.
        out.put_u32(((commit.timestamp / 1_000) as u32).max(FIRST_XID));
        // The previous COMMIT may have the position `start`.
        self.push(commit.start + 1, out);
        self.is_open = true;
    }

    /// The commit has no further change.
    pub(super) fn end(&mut self, commit: &Commit) {
        if std::mem::take(&mut self.is_open) {
            let mut out = vec![b'C', 0];
            out.put_u64(commit.end - 1);
            out.put_u64(commit.end);
            out.put_i64(micros(commit.timestamp));
            self.push(commit.end, out);
        }
        self.progress(commit.end);
    }

    fn truncate(&mut self, position: u64, relations: &[Arc<Relation>], flags: u8) -> SqlResult<()> {
        let mut out = vec![b'T'];
        out.put_u32(relations.len() as u32);
        out.put_u8(flags);
        for relation in relations {
            self.describe(relation)?;
            out.put_u32(relation.oid.0);
        }
        self.push(position, out);
        Ok(())
    }

    /// Sends a relation and its user-defined types, unless the consumer knows them.
    fn describe(&mut self, relation: &Arc<Relation>) -> SqlResult<()> {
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
                self.push(0, ty);
            }
        }
        self.push(0, out);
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

    /// `None`: the value is sent as text. The protocol allows that for each value, and it is needed
    /// if its type has no binary form, or has changed.
    fn binary_form(&self, text: &str, column: &Attribute) -> Option<Vec<u8>> {
        let (catalog, context) = self.binary.as_ref()?;
        let ty = catalog.base_type(Type {
            oid: column.ty,
            modifier: column.modifier,
        });
        if ty.oid.element().unwrap_or(ty.oid) == Oid::ACLITEM {
            return None;
        }
        let value = catalog.read_text(text, ty, context).ok()?;
        let mut out = Vec::new();
        self.charset.write_binary(&value, ty, context, &mut out).ok()?;
        Some(out)
    }

    fn put_tuple(&self, out: &mut Vec<u8>, relation: &Relation, values: &[Value]) -> SqlResult<()> {
        out.put_u16(values.len() as u16);
        for (value, column) in values.iter().zip(&relation.columns) {
            match value {
                Value::Null => out.put_u8(b'n'),
                Value::Unchanged => out.put_u8(b'u'),
                Value::Text(text) => {
                    let text = utf8(text)?;
                    let (kind, bytes) = match self.binary_form(text, column) {
                        Some(bytes) => (b'b', bytes.into()),
                        None => (b't', self.charset.encode(text)?),
                    };
                    out.put_u8(kind);
                    out.put_u32(bytes.len() as u32);
                    out.put_slice(&bytes);
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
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

    fn commit(start: u64) -> Commit {
        Commit {
            timestamp: 5,
            start,
            end: start + 30,
            events: VecDeque::new(),
        }
    }

    fn steps(encoder: &mut Encoder) -> Vec<Wal> {
        std::iter::from_fn(|| encoder.pop()).collect()
    }

    #[test]
    fn changed_relations_are_described_again_and_commits_without_changes_only_advance() {
        let mut encoder = Encoder::new(Charset::UTF8, None);
        for (position, column) in [(10, "a"), (15, "a"), (20, "b")] {
            encoder.change(&commit(0), position, &insert(column)).unwrap();
        }
        encoder.end(&commit(0));
        encoder.end(&commit(30));
        let shown = |step: &Wal| {
            let kind = step.data.as_ref().map_or('-', |data| char::from(data[0]));
            format!("{kind}@{}", step.position)
        };
        let shown: Vec<String> = steps(&mut encoder).iter().map(shown).collect();
        assert_eq!(shown.join(" "), "B@1 R@0 I@10 I@15 R@0 I@20 C@30 -@30 -@60");
    }

    #[test]
    fn messages_have_the_bytes_of_postgresql_in_the_encoding_of_the_client() {
        let mut encoder = Encoder::new(Charset::named("LATIN1").unwrap(), None);
        encoder.change(&commit(0), 10, &insert("a")).unwrap();
        let messages: Vec<_> = steps(&mut encoder)
            .into_iter()
            .filter_map(|step| step.data)
            .collect();
        let relation = b"R\0\0\x40\x07public\0t\0d\0\x01\x01a\0\0\0\0\x19\xff\xff\xff\xff";
        assert_eq!(messages[1], &relation[..]);
        assert_eq!(messages[2], &b"I\0\0\x40\x07N\0\x01t\0\0\0\x01\xe9"[..]);
    }
}
