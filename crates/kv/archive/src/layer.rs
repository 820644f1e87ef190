//! Checkpoints and deltas: rows sorted by key, in parts that are read on demand.
//!
//! The index names the keys of each part. It is written last, so a layer appears atomically.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;
use meridian_changes::Transaction;
use meridian_protocol::deletions::{Deleted, RangeDeletion};
use meridian_rpc::internal::DeletedRange;
use meridian_types::{Key, KeyRange, Timestamp};
use parking_lot::Mutex;
use prost::Message;

use crate::archive::{Archive, CONCURRENCY};
use crate::error::{Error, Result};
use crate::name::{FileName, Kind, Span, part_path};
use crate::view::Order;

/// The last version of a key.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Row {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The commit timestamp of the transaction that wrote it.
    #[prost(fixed64, tag = "2")]
    pub commit: u64,
    /// `None`: a tombstone. A view leaves such rows out.
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub value: Option<Bytes>,
}

impl Row {
    /// The size of its key and value in bytes.
    pub fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

#[derive(Message)]
pub(crate) struct Part {
    #[prost(message, repeated, tag = "1")]
    rows: Vec<Row>,
}

#[derive(Message)]
pub(crate) struct Index {
    #[prost(message, repeated, tag = "1")]
    pub parts: Vec<Bounds>,
    #[prost(message, repeated, tag = "2")]
    cleared: Vec<Cleared>,
}

/// The first and the last key of a part.
#[derive(Message)]
pub(crate) struct Bounds {
    #[prost(bytes = "bytes", tag = "1")]
    pub first: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    last: Bytes,
}

/// A range tombstone: hides the older rows of these keys, in all layers.
#[derive(Message)]
struct Cleared {
    #[prost(message, required, tag = "1")]
    keys: DeletedRange,
    #[prost(fixed64, tag = "2")]
    commit: u64,
}

impl Bounds {
    /// Copies the keys, which would otherwise keep whole files in memory.
    fn of(rows: &[Row]) -> Option<Self> {
        Some(Self {
            first: Bytes::copy_from_slice(&rows.first()?.key),
            last: Bytes::copy_from_slice(&rows.last()?.key),
        })
    }
}

/// Sorts rows by key, and keeps the newest of each.
pub(crate) fn keep_newest(rows: &mut Vec<Row>) {
    rows.sort_by(|one, other| one.key.cmp(&other.key).then(other.commit.cmp(&one.commit)));
    rows.dedup_by(|older, newer| older.key == newer.key);
}

/// An open layer.
pub(crate) struct Layer {
    pub index: Index,
    tag: String,
    /// A cache of the parts that were read last, by number.
    cached: Mutex<VecDeque<(usize, Arc<Part>)>>,
}

/// How a layer reads its parts.
#[derive(Clone, Copy)]
pub(crate) struct Reading<'a> {
    pub archive: &'a Archive,
    pub order: Order,
    /// The most rows of one call.
    pub limit: usize,
    /// The most parts that stay in memory.
    pub cached_parts: usize,
}

impl Layer {
    pub async fn open(archive: &Archive, name: &FileName) -> Result<Self> {
        let index = archive.read(&name.to_string()).await?;
        Ok(Self {
            index,
            tag: name.tag.clone(),
            cached: Mutex::default(),
        })
    }

    /// The changes of these transactions, as one part that stays in memory.
    pub fn of(transactions: &[Transaction]) -> Result<Self> {
        let (mut rows, mut cleared) = (Vec::new(), Vec::new());
        for transaction in transactions {
            let (commit, changes) = (
                transaction.commit.0,
                transaction.changes().map_err(Error::Invalid)?,
            );
            cleared.extend(changes.cleared.into_iter().map(|keys| Cleared {
                keys: keys.into(),
                commit,
            }));
            rows.extend(changes.writes.into_iter().map(|write| Row {
                key: write.key.0,
                commit,
                value: write.value,
            }));
        }
        keep_newest(&mut rows);
        Ok(Self {
            index: Index {
                parts: Bounds::of(&rows).into_iter().collect(),
                cleared,
            },
            tag: String::new(),
            cached: Mutex::new([(0, Arc::new(Part { rows }))].into()),
        })
    }

    pub fn deletions(&self) -> impl Iterator<Item = RangeDeletion> {
        self.index.cleared.iter().map(|cleared| RangeDeletion {
            timestamp: Timestamp(cleared.commit),
            keys: cleared.keys.clone().into(),
        })
    }

    /// The part with the first rows of the range, and the keys from the beginning of the range of
    /// which it has all rows, `limit` at most. `None` if the layer has no row in the range.
    pub async fn first(
        &self,
        range: &KeyRange,
        reading: Reading<'_>,
    ) -> Result<Option<(Arc<Part>, KeyRange)>> {
        let parts = &self.index.parts;
        let numbers = parts.partition_point(|part| part.last < range.start.0)
            ..parts.partition_point(|part| is_before_end(range, &part.first));
        let ahead: Vec<usize> = match reading.order {
            Order::Ascending => numbers.take(CONCURRENCY).collect(),
            Order::Descending => numbers.rev().take(CONCURRENCY).collect(),
        };
        let Some(part) = self.read(&ahead, reading).await? else {
            return Ok(None);
        };
        let (rows, mut complete) = (part.within(range), range.clone());
        let next_part = ahead.get(1).and_then(|number| parts.get(*number));
        match reading.order {
            Order::Ascending => {
                let next = rows
                    .get(reading.limit)
                    .map(|row| &row.key)
                    .or(next_part.map(|part| &part.first));
                complete.end = next.cloned().map(Key).or(complete.end);
            }
            Order::Descending => {
                let next = rows
                    .iter()
                    .nth_back(reading.limit)
                    .map(|row| &row.key)
                    .or(next_part.map(|part| &part.last));
                complete.start = next.map_or(complete.start, |key| Key(key.clone()).successor());
            }
        }
        Ok(Some((part, complete)))
    }

    /// The first of these parts. If a scan has come from the neighbouring part, prefetches the
    /// others.
    async fn read(&self, numbers: &[usize], reading: Reading<'_>) -> Result<Option<Arc<Part>>> {
        let Some(wanted) = numbers.first() else {
            return Ok(None);
        };
        let cached = || self.cached.lock();
        if let Some((_, part)) = cached().iter().find(|(number, _)| number == wanted) {
            return Ok(Some(part.clone()));
        }
        let is_scan = cached()
            .back()
            .is_some_and(|(number, _)| number.abs_diff(*wanted) == 1);
        let count = if is_scan { reading.cached_parts } else { 1 };
        let paths: Vec<_> = numbers
            .iter()
            .take(count)
            .map(|number| part_path(&self.tag, *number))
            .collect();
        let parts = try_join_all(paths.iter().map(|path| reading.archive.read::<Part>(path))).await?;
        let parts: Vec<_> = parts.into_iter().map(Arc::new).collect();
        let mut cached = cached();
        cached.extend(numbers.iter().copied().zip(parts.iter().cloned()));
        let excess = cached.len().saturating_sub(reading.cached_parts);
        cached.drain(..excess);
        Ok(parts.into_iter().next())
    }
}

fn is_before_end(range: &KeyRange, key: &Bytes) -> bool {
    range.end.as_ref().is_none_or(|end| *key < end.0)
}

impl Part {
    pub fn within(&self, range: &KeyRange) -> &[Row] {
        let first = self.rows.partition_point(|row| row.key < range.start.0);
        let end = self.rows.partition_point(|row| is_before_end(range, &row.key));
        self.rows.get(first..end).unwrap_or_default()
    }
}

/// Writes a layer. After an error nothing is lost, and the call can be retried.
pub(crate) struct LayerWriter<'a> {
    archive: &'a Archive,
    tag: String,
    part_bytes: usize,
    index: Index,
    /// The next part, and its size in memory.
    open: (Part, usize),
    /// Sealed parts that are not written yet, with their paths.
    sealed: Vec<(String, Bytes)>,
    bytes: u64,
}

impl<'a> LayerWriter<'a> {
    pub fn new(archive: &'a Archive, tag: String, part_bytes: usize, deleted: &Deleted) -> Self {
        let cleared = deleted.segments().map(|(keys, commit)| Cleared {
            keys: keys.into(),
            commit: commit.0,
        });
        let index = Index {
            parts: Vec::new(),
            cleared: cleared.collect(),
        };
        Self {
            archive,
            tag,
            part_bytes,
            index,
            open: Default::default(),
            sealed: Vec::new(),
            bytes: 0,
        }
    }

    /// Adds rows in ascending key order.
    pub fn extend(&mut self, rows: impl IntoIterator<Item = Row>) -> Result<()> {
        for row in rows {
            self.bytes += row.bytes() as u64;
            self.open.1 += row.bytes() + size_of::<Row>();
            self.open.0.rows.push(row);
            if self.open.1 >= self.part_bytes {
                self.seal()?;
            }
        }
        Ok(())
    }

    fn seal(&mut self) -> Result<()> {
        if let Some(bounds) = Bounds::of(&self.open.0.rows) {
            let path = part_path(&self.tag, self.index.parts.len());
            let file = self.archive.seal(&path, &self.open.0)?;
            self.sealed.push((path, file));
            self.index.parts.push(bounds);
            self.open = Default::default();
        }
        Ok(())
    }

    /// Writes the sealed parts once there are enough to keep the store busy.
    pub async fn write_if_due(&mut self) -> Result<()> {
        self.write_while(CONCURRENCY).await
    }

    async fn write_while(&mut self, least: usize) -> Result<()> {
        while self.sealed.len() >= least {
            let next = self.sealed.iter().take(CONCURRENCY);
            let written =
                try_join_all(next.map(|(path, file)| self.archive.objects.put(path, file.clone()))).await?;
            self.sealed.drain(..written.len());
        }
        Ok(())
    }

    /// Writes all remaining parts.
    pub async fn write_rest(&mut self) -> Result<()> {
        self.seal()?;
        self.write_while(1).await
    }

    /// Writes the rest and the index.
    pub async fn finish(&mut self, kind: Kind, span: Span) -> Result<()> {
        self.write_rest().await?;
        let name = FileName {
            span,
            kind,
            bytes: self.bytes,
            tag: self.tag.clone(),
        };
        self.archive.write(&name, &self.index).await
    }
}
