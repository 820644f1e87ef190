//! Turns the records of one transaction back into changes. It does no I/O, and holds one part or
//! one record at a time, whichever is longer.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::labels::Label;
use super::selection::{Filter, Filtered};
use super::{CASCADE, FORMAT, HAS_USER_TYPE, IS_KEY, PART_BYTES, RESTART_IDENTITY, flag};
use crate::catalog::{Event, keys};

/// The format, the number of the staged parts, and their count.
const HEADER_BYTES: u64 = 9;

/// A table as it was when its rows were changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Relation {
    /// Its OID.
    pub oid: Oid,
    /// The name of its schema.
    pub schema: String,
    /// Its name.
    pub name: String,
    /// The letter of `relreplident`.
    pub identity: u8,
    /// The columns of which rows have values.
    pub columns: Vec<Attribute>,
}

/// A column of such a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attribute {
    /// Its name.
    pub name: String,
    /// The type that it was declared with.
    pub ty: Oid,
    /// The typmod of that type.
    pub modifier: i32,
    /// Whether it belongs to the replica identity.
    pub is_key: bool,
    /// The schema and the name of its type, unless that has a fixed OID.
    pub user_type: Option<(String, String)>,
}

/// A value of a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// NULL.
    Null,
    /// A large value that an update has left as it was.
    Unchanged,
    /// In UTF-8, with dates in the ISO style, times in UTC, and floats that lose no digit.
    Text(Bytes),
}

/// What a statement has done. An old row has NULLs outside of the replica identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// An inserted row.
    Insert {
        /// Its table.
        relation: Arc<Relation>,
        /// Its values.
        new: Vec<Value>,
    },
    /// An updated row.
    Update {
        /// Its table.
        relation: Arc<Relation>,
        /// Its old values, if its identity has changed or is FULL.
        old: Option<Vec<Value>>,
        /// Its new values.
        new: Vec<Value>,
    },
    /// A deleted row.
    Delete {
        /// Its table.
        relation: Arc<Relation>,
        /// Its values.
        old: Vec<Value>,
    },
    /// TRUNCATE.
    Truncate {
        /// Its tables, of which there is at least one.
        relations: Vec<Arc<Relation>>,
        /// CASCADE.
        cascade: bool,
        /// RESTART IDENTITY.
        restart_identity: bool,
    },
}

/// What a decoder has next.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// A change.
    Change(Change),
    /// A change about which row filters decide.
    Filtered(Filtered),
    /// It needs the value of this key of the database, from any snapshot after the commit.
    Read(Bytes),
    /// The transaction has no further change.
    End,
}

/// Decodes the events of one transaction.
#[derive(Debug)]
pub struct Decoder {
    publications: Vec<String>,
    /// The number of its staged parts, and those that are yet to be read.
    number: u32,
    parts: Range<u32>,
    /// What follows them.
    last: Option<Bytes>,
    /// Begins with a record.
    buffer: BytesMut,
    current: Option<Current>,
    /// Where the record that was read last lies among the transaction's events.
    record: Range<u64>,
}

/// The table of the next rows.
#[derive(Debug)]
struct Current {
    relation: Arc<Relation>,
    /// The flags of the commands that are wanted for it.
    commands: u8,
    /// How many columns the recorded rows have.
    width: usize,
    /// The position of each of its columns in these rows, unless it has them all in their order.
    order: Option<Vec<usize>>,
    /// Whether it stands for one of its partitions.
    is_ancestor: bool,
    /// For each publication that decides about its rows: the flags of its commands, and its filter.
    filters: Vec<(u8, Option<Arc<Filter>>)>,
    /// Whether these publications list different columns.
    is_ambiguous: bool,
}

impl Current {
    /// `None`: the record or its labels are damaged.
    fn read(mut body: Bytes, publications: &[String]) -> Option<Self> {
        let own = take_relation(&mut body)?;
        let mut labels = Label::wanted(body, publications)?;
        let commands = labels.iter().fold(0, |all, label| all | label.commands);
        // As in PostgreSQL, only the selections of the highest ancestor count.
        let depth = labels.iter().map(Label::depth).min();
        labels.retain(|label| {
            Some(label.depth()) == depth && (label.commands != 0 || label.ancestor.is_some())
        });
        let ancestor = labels.first_mut().and_then(|label| label.ancestor.take());
        let is_ancestor = ancestor.is_some();
        let (mut relation, mut order) = match ancestor {
            Some((_, ancestor)) => own.seen_as(ancestor),
            None => (own.clone(), Vec::from_iter(0..own.columns.len())),
        };
        let lists = Vec::from_iter(labels.iter().map(|label| label.selected.sent_columns(&relation)));
        if let Some(list) = lists.first() {
            let columns = relation.columns.into_iter().zip(order).zip(list);
            (relation.columns, order) = columns
                .filter_map(|(column, is_sent)| is_sent.then_some(column))
                .unzip();
        }
        let filter = |label: Label| Some((label.commands, label.selected.into_filter(&own)?));
        Some(Self {
            relation: Arc::new(relation),
            commands,
            width: own.columns.len(),
            order: Some(order).filter(|order| !order.iter().copied().eq(0..own.columns.len())),
            is_ancestor,
            filters: labels.into_iter().map(filter).collect::<Option<_>>()?,
            is_ambiguous: lists.iter().any(|list| *list != lists[0]),
        })
    }

    /// The filters of which a row must pass one. `None`: all rows of the command are sent.
    fn filters_of(&self, command: Event) -> Option<Vec<Arc<Filter>>> {
        let sending = self
            .filters
            .iter()
            .filter(|(commands, _)| commands & flag(command) != 0);
        let filters: Vec<_> = sending.map(|(_, filter)| filter.clone()).collect::<Option<_>>()?;
        (!filters.is_empty()).then_some(filters)
    }

    /// The values of a recorded row that are sent.
    fn sent(&self, row: Vec<Value>) -> Vec<Value> {
        match &self.order {
            Some(order) => order.iter().map(|at| row[*at].clone()).collect(),
            None => row,
        }
    }
}

/// The size of the events of a transaction with this value in the outbox, with its staged parts.
pub fn size_bytes(value: &[u8]) -> u64 {
    let parts = value.get(5..).and_then(|mut rest| rest.try_get_u32().ok());
    u64::from(parts.unwrap_or(0)) * PART_BYTES as u64 + value.len() as u64
}

fn damaged() -> SqlError {
    SqlError::new(
        state::DATA_CORRUPTED,
        "the row events of a transaction are damaged",
    )
    .hint("Create the replication slot again, and repeat the initial copy of the tables.")
}

fn different_lists(Relation { schema, name, .. }: &Relation) -> SqlError {
    SqlError::no_feature(format!(
        "cannot use different column lists for table \"{schema}.{name}\" in different publications"
    ))
    .hint("Read only one of these publications with this slot.")
}

pub(super) fn take(bytes: &mut Bytes) -> Option<Bytes> {
    let length = bytes.try_get_u32().ok()? as usize;
    (length <= bytes.len()).then(|| bytes.split_to(length))
}

pub(super) fn take_name(bytes: &mut Bytes) -> Option<String> {
    let length = bytes.iter().position(|byte| *byte == 0)?;
    let name = String::from_utf8(bytes[..length].to_vec()).ok()?;
    bytes.advance(length + 1);
    Some(name)
}

fn take_attribute(bytes: &mut Bytes) -> Option<Attribute> {
    let (name, ty) = (take_name(bytes)?, Oid(bytes.try_get_u32().ok()?));
    let (modifier, flags) = (bytes.try_get_i32().ok()?, bytes.try_get_u8().ok()?);
    let user_type = match flags & HAS_USER_TYPE {
        0 => None,
        _ => Some((take_name(bytes)?, take_name(bytes)?)),
    };
    Some(Attribute {
        name,
        ty,
        modifier,
        is_key: flags & IS_KEY != 0,
        user_type,
    })
}

/// The body of an `R` record up to its labels.
pub(super) fn take_relation(body: &mut Bytes) -> Option<Relation> {
    let mut relation = Relation {
        oid: Oid(body.try_get_u32().ok()?),
        schema: take_name(body)?,
        name: take_name(body)?,
        identity: body.try_get_u8().ok()?,
        columns: Vec::new(),
    };
    for _ in 0..body.try_get_u32().ok()? {
        relation.columns.push(take_attribute(body)?);
    }
    Some(relation)
}

fn take_row(bytes: &mut Bytes, width: usize) -> Option<Vec<Value>> {
    let mut row = Vec::with_capacity(width);
    for _ in 0..width {
        row.push(match bytes.try_get_u8().ok()? {
            b'n' => Value::Null,
            b'u' => Value::Unchanged,
            b't' => Value::Text(take(bytes)?),
            _ => return None,
        });
    }
    Some(row)
}

impl Decoder {
    /// `value`: that of the transaction's key under [`keys::outbox`]. It gives only the changes
    /// that one of these publications included when they were made.
    pub fn new(mut value: Bytes, publications: &[String]) -> SqlResult<Self> {
        let format = value.try_get_u8().map_err(|_| damaged())?;
        if format != FORMAT {
            let what = format!("row events have format {format}, and this program knows {FORMAT}");
            return Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
                .hint("Use the version of Meridian that has written them, or a later one."));
        }
        let number = value.try_get_u32().map_err(|_| damaged())?;
        let parts = value.try_get_u32().map_err(|_| damaged())?;
        Ok(Self {
            publications: publications.to_vec(),
            number,
            parts: 0..parts,
            last: Some(value),
            buffer: BytesMut::new(),
            current: None,
            record: 0..HEADER_BYTES,
        })
    }

    /// Where the last change begins, whatever the publications. Offsets are at least five bytes
    /// from each other, from 0 and from [`size_bytes`].
    pub fn offset(&self) -> u64 {
        self.record.start
    }

    /// The next change, or what it needs first. [`Step::Read`] is repeated until [`Self::feed`].
    pub fn step(&mut self) -> SqlResult<Step> {
        loop {
            if let Some(record) = self.next_record() {
                let step = self.decode(record).ok_or_else(damaged)?;
                if let Some(current) = self.current.as_ref().filter(|current| current.is_ambiguous) {
                    return Err(different_lists(&current.relation));
                }
                if let Some(step) = step {
                    return Ok(step);
                }
            } else if !self.parts.is_empty() {
                return Ok(Step::Read(keys::staged_events(self.number, self.parts.start)));
            } else if let Some(last) = self.last.take() {
                self.buffer.extend_from_slice(&last);
            } else if self.buffer.is_empty() {
                return Ok(Step::End);
            } else {
                return Err(damaged());
            }
        }
    }

    /// Takes the value of the key that [`Step::Read`] has named. `None`: it does not exist.
    pub fn feed(&mut self, part: Option<Bytes>) -> SqlResult<()> {
        let part = part.ok_or_else(|| {
            let what = "the row events of a large transaction were already deleted";
            SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
                .hint("Create the replication slot again, and repeat the initial copy of the tables.")
        })?;
        if self.parts.next().is_none() {
            return Err(SqlError::internal("a part of row events was not asked for"));
        }
        self.buffer.extend_from_slice(&part);
        Ok(())
    }

    /// `None`: the buffer has no whole record.
    fn next_record(&mut self) -> Option<Bytes> {
        let length = u32::from_be_bytes(*self.buffer.first_chunk()?) as usize;
        if self.buffer.len() - 4 < length {
            return None;
        }
        self.buffer.advance(4);
        self.record = self.record.end..self.record.end + 4 + length as u64;
        Some(self.buffer.split_to(length).freeze())
    }

    /// The wanted change in a record, if it has one. `None`: it is damaged.
    fn decode(&mut self, mut record: Bytes) -> Option<Option<Step>> {
        let letter = record.try_get_u8().ok()?;
        let command = match letter {
            b'R' => {
                self.current = Some(Current::read(record, &self.publications)?);
                return Some(None);
            }
            b'T' => return Some(self.truncate(record)?.map(Step::Change)),
            b'I' => Event::Insert,
            b'U' | b'K' | b'd' | b'i' => Event::Update,
            b'D' => Event::Delete,
            _ => return None,
        };
        let current = self.current.as_ref()?;
        if current.commands & flag(command) == 0 {
            return Some(None);
        }
        let first = take_row(&mut record, current.width)?;
        let second = if letter == b'K' {
            Some(take_row(&mut record, current.width)?)
        } else {
            None
        };
        let judged = current
            .filters_of(command)
            .map(|filters| (filters, [&first].into_iter().chain(&second).cloned().collect()));
        let relation = current.relation.clone();
        let row = current.sent(first);
        let change = match (letter, second) {
            (b'I' | b'i', _) => Change::Insert { relation, new: row },
            (b'D' | b'd', _) => Change::Delete { relation, old: row },
            (_, None) => Change::Update {
                relation,
                old: None,
                new: row,
            },
            (_, Some(new)) => Change::Update {
                relation,
                old: Some(row),
                new: current.sent(new),
            },
        };
        let step = match judged {
            Some((filters, rows)) => Step::Filtered(Filtered {
                change,
                filters,
                rows,
            }),
            None => Step::Change(change),
        };
        record.is_empty().then_some(Some(step))
    }

    fn truncate(&self, mut body: Bytes) -> Option<Option<Change>> {
        let (flags, mut relations) = (body.try_get_u8().ok()?, Vec::new());
        while !body.is_empty() {
            let mut record = take(&mut body)?;
            record.try_get_u8().ok().filter(|letter| *letter == b'R')?;
            let table = Current::read(record, &self.publications)?;
            // Sent as its ancestor, a partition would empty the others too.
            if table.commands & flag(Event::Truncate) != 0 && !table.is_ancestor {
                relations.push(table.relation);
            }
        }
        Some((!relations.is_empty()).then_some(Change::Truncate {
            relations,
            cascade: flags & CASCADE != 0,
            restart_identity: flags & RESTART_IDENTITY != 0,
        }))
    }
}
