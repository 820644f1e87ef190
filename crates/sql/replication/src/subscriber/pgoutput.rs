//! The messages of streaming replication, and those of version 1 of `pgoutput` within them.

use bytes::{Buf, BufMut, Bytes};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

/// A message of the publisher.
#[derive(Debug, PartialEq, Eq)]
pub struct Received {
    /// Its LSN. For a keepalive: all commits below it were sent.
    pub lsn: u64,
    /// When it was sent.
    pub time: i64,
    /// What the publisher says.
    pub message: Message,
}

/// A keepalive, or a message of `pgoutput`.
#[derive(Debug, PartialEq, Eq)]
pub enum Message {
    /// The publisher reports only its position.
    Keepalive,
    /// With the LSN and the time of its commit.
    Begin(u64, i64),
    /// With the LSN after that.
    Commit(u64),
    /// Describes a relation for the changes that follow.
    Relation(Relation),
    /// With the publisher's OID of the relation.
    Change(u32, Change),
    /// The publisher has emptied tables.
    Truncate {
        /// The publisher's OIDs of the tables.
        relations: Vec<u32>,
        /// RESTART IDENTITY
        restarts_identity: bool,
    },
    /// An origin, or the name of a type. Values are read by the types of their target columns.
    Ignored,
}

/// A table of the publisher.
#[derive(Debug, PartialEq, Eq)]
pub struct Relation {
    /// The publisher's OID of the table.
    pub oid: u32,
    /// The name of its schema.
    pub schema: String,
    /// The name of the table.
    pub name: String,
    /// REPLICA IDENTITY FULL
    pub is_full: bool,
    /// Their names, and whether they belong to the replica identity.
    pub columns: Vec<(String, bool)>,
}

/// The change of one row.
#[derive(Debug, PartialEq, Eq)]
pub enum Change {
    /// With the new row.
    Insert(Vec<Value>),
    /// With the old replica identity, if that was sent, and the new row.
    Update(Option<Vec<Value>>, Vec<Value>),
    /// With the replica identity of the row.
    Delete(Vec<Value>),
}

/// The value of a column.
#[derive(Debug, PartialEq, Eq)]
pub enum Value {
    /// NULL
    Null,
    /// A large value that an update has not changed, and that was not sent.
    Unchanged,
    /// A value in its text form.
    Text(String),
}

/// Confirms a position. `wants_reply`: the publisher is to answer with a keepalive.
pub fn standby_status(position: u64, now: i64, wants_reply: bool) -> Bytes {
    let mut out = vec![b'r'];
    // Written, flushed and applied.
    for _ in 0..3 {
        out.put_u64(position);
    }
    out.put_i64(now);
    out.put_u8(wants_reply.into());
    out.into()
}

/// Decodes the content of one CopyData message.
pub fn decode(mut data: &[u8]) -> SqlResult<Received> {
    received(&mut data).ok_or_else(|| violation("a message is malformed"))
}

/// The error for a publisher that has broken the protocol.
pub fn violation(what: &str) -> SqlError {
    SqlError::new(
        state::PROTOCOL_VIOLATION,
        format!("the publisher has broken the protocol of logical replication: {what}"),
    )
}

fn received(data: &mut &[u8]) -> Option<Received> {
    let (kind, lsn) = (data.try_get_u8().ok()?, data.try_get_u64().ok()?);
    if kind == b'w' {
        let _end_of_wal = data.try_get_u64().ok()?;
    }
    let time = data.try_get_i64().ok()?;
    let message = match kind {
        b'k' => Message::Keepalive,
        b'w' => message(data)?,
        _ => return None,
    };
    Some(Received { lsn, time, message })
}

fn message(data: &mut &[u8]) -> Option<Message> {
    Some(match data.try_get_u8().ok()? {
        b'B' => Message::Begin(data.try_get_u64().ok()?, data.try_get_i64().ok()?),
        b'C' => {
            let _flags_and_commit = data.split_off(..9)?;
            Message::Commit(data.try_get_u64().ok()?)
        }
        b'R' => Message::Relation(relation(data)?),
        kind @ (b'I' | b'U' | b'D') => Message::Change(data.try_get_u32().ok()?, change(kind, data)?),
        b'T' => {
            let (count, options) = (data.try_get_u32().ok()?, data.try_get_u8().ok()?);
            Message::Truncate {
                relations: (0..count)
                    .map(|_| data.try_get_u32().ok())
                    .collect::<Option<_>>()?,
                restarts_identity: options & 2 != 0,
            }
        }
        b'O' | b'Y' => Message::Ignored,
        _ => return None,
    })
}

fn relation(data: &mut &[u8]) -> Option<Relation> {
    let (oid, schema, name) = (data.try_get_u32().ok()?, string(data)?, string(data)?);
    let (identity, mut columns) = (data.try_get_u8().ok()?, Vec::new());
    for _ in 0..data.try_get_u16().ok()? {
        let is_key = data.try_get_u8().ok()? & 1 != 0;
        columns.push((string(data)?, is_key));
        let _type_and_modifier = data.split_off(..8)?;
    }
    Some(Relation {
        oid,
        schema,
        name,
        is_full: identity == b'f',
        columns,
    })
}

fn change(kind: u8, data: &mut &[u8]) -> Option<Change> {
    let (part, first) = (data.try_get_u8().ok()?, tuple(data)?);
    Some(match (kind, part) {
        (b'I', b'N') => Change::Insert(first),
        (b'U', b'N') => Change::Update(None, first),
        (b'U', b'K' | b'O') => {
            *data = data.strip_prefix(b"N")?;
            Change::Update(Some(first), tuple(data)?)
        }
        (b'D', b'K' | b'O') => Change::Delete(first),
        _ => return None,
    })
}

fn tuple(data: &mut &[u8]) -> Option<Vec<Value>> {
    let mut values = Vec::new();
    for _ in 0..data.try_get_u16().ok()? {
        values.push(match data.try_get_u8().ok()? {
            b'n' => Value::Null,
            b'u' => Value::Unchanged,
            b't' => {
                let length = data.try_get_u32().ok()? as usize;
                Value::Text(String::from_utf8(data.split_off(..length)?.to_vec()).ok()?)
            }
            _ => return None,
        });
    }
    Some(values)
}

fn string(data: &mut &[u8]) -> Option<String> {
    let length = data.iter().position(|byte| *byte == 0)?;
    let (_, text) = data.split_off(..length + 1)?.split_last()?;
    String::from_utf8(text.to_vec()).ok()
}

#[cfg(test)]
mod tests {
    use meridian_sql_types::types::opaque::lsn::lsn_text;

    use meridian_sql_types::types::opaque::lsn::parse_lsn;

    use super::*;

    #[test]
    fn a_message_that_is_cut_short_is_refused() {
        let update = [
            &b"w"[..],
            &[0; 24],
            b"U\0\0\0\x07K\0\x02t\0\0\0\x011nN\0\x02t\0\0\0\x012u",
        ]
        .concat();
        let text = |text: &str| Value::Text(text.to_owned());
        let expected = Change::Update(
            Some(vec![text("1"), Value::Null]),
            vec![text("2"), Value::Unchanged],
        );
        assert_eq!(decode(&update).unwrap().message, Message::Change(7, expected));
        for length in 0..update.len() {
            assert!(decode(&update[..length]).is_err(), "{length}");
        }
    }

    #[test]
    fn an_lsn_has_two_halves() {
        assert_eq!(lsn_text(0x1_0000_00ab), "1/AB");
        assert_eq!(parse_lsn("1/ab"), Ok(0x1_0000_00ab));
        assert!(parse_lsn("1").is_err() && parse_lsn("1/100000000").is_err());
    }
}
