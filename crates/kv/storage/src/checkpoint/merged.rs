//! Reads several parts as if they were one: a k-way merge.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeSet, BinaryHeap};
use std::sync::Arc;

use bytes::Bytes;
use meridian_protocol::deletions::RangeDeletion;
use meridian_types::{Key, KeyRange, Timestamp};

use super::{Next, Part, Reader, WriteError, format};
use crate::error::CheckpointFault;
use crate::store::VersionWrite;

/// A part that was verified cannot be read any more.
pub(crate) struct Damage {
    pub part: Arc<Part>,
    pub fault: CheckpointFault,
}

impl From<Damage> for CheckpointFault {
    fn from(damage: Damage) -> Self {
        damage.fault
    }
}

impl From<Damage> for WriteError {
    fn from(damage: Damage) -> Self {
        damage.fault.into()
    }
}

/// The next version of a part, and the index of that part.
type Head = (Key, Reverse<Timestamp>, usize, Option<Bytes>);

/// The versions of some parts, in order and each once. Holds one frame of each part.
pub(crate) struct Merged {
    cursors: Vec<Cursor>,
    heads: BinaryHeap<Reverse<Head>>,
}

struct Cursor {
    part: Arc<Part>,
    reader: Reader,
    /// The rest of the current frame.
    versions: std::vec::IntoIter<VersionWrite>,
}

impl Cursor {
    /// Do not call it again after the end.
    fn next(&mut self, index: usize) -> Result<Option<Head>, Damage> {
        loop {
            if let Some(write) = self.versions.next() {
                return Ok(Some((write.key, Reverse(write.timestamp), index, write.value)));
            }
            match self.reader.next().map_err(|fault| damage(&self.part, fault))? {
                Next::Versions(frame) => self.versions = frame.writes().collect::<Vec<_>>().into_iter(),
                Next::Deletions(_) | Next::List(_) => {}
                Next::End(_) => return Ok(None),
            }
        }
    }
}

fn damage(part: &Arc<Part>, fault: CheckpointFault) -> Damage {
    let part = part.clone();
    Damage { part, fault }
}

impl Merged {
    pub fn open(parts: &[Arc<Part>]) -> Result<Self, Damage> {
        let (mut cursors, mut heads) = (Vec::new(), BinaryHeap::new());
        for (index, part) in parts.iter().enumerate() {
            let (_, reader) = Reader::open(part.file.clone()).map_err(|fault| damage(part, fault))?;
            let mut cursor = Cursor {
                part: part.clone(),
                reader,
                versions: Vec::new().into_iter(),
            };
            heads.extend(cursor.next(index)?.map(Reverse));
            cursors.push(cursor);
        }
        Ok(Self { cursors, heads })
    }

    /// What the parts delete of these keys, the oldest first.
    pub fn deletions(parts: &[Arc<Part>], keys: &KeyRange) -> Vec<RangeDeletion> {
        let all = parts.iter().flat_map(|part| &part.deletions);
        let ours: BTreeSet<_> = all.filter_map(|deletion| deletion.within(keys)).collect();
        ours.into_iter().collect()
    }

    /// Whether all versions were returned. All files are intact then.
    pub fn is_done(&self) -> bool {
        self.heads.is_empty()
    }

    pub fn bytes_read(&self) -> u64 {
        self.cursors.iter().map(|cursor| cursor.reader.at).sum()
    }

    /// The next versions, until one of the limits is reached.
    pub fn step(&mut self, max_versions: usize, max_bytes: usize) -> Result<Vec<VersionWrite>, Damage> {
        let (mut versions, mut bytes) = (Vec::new(), 0);
        while versions.len() < max_versions
            && bytes < max_bytes as u64
            && let Some(version) = self.next()?
        {
            bytes += format::version_bytes(version.borrowed());
            versions.push(version);
        }
        Ok(versions)
    }

    /// The next version, which shares the memory of its frame.
    pub fn next(&mut self) -> Result<Option<VersionWrite>, Damage> {
        let Some((key, Reverse(timestamp), _, value)) = self.pop()? else {
            return Ok(None);
        };
        // A whole checkpoint has some versions beyond its positions, which increments repeat.
        let repeats = |Reverse(head): &Reverse<Head>| head.1 == Reverse(timestamp) && head.0 == key;
        while self.heads.peek().is_some_and(repeats) {
            self.pop()?;
        }
        Ok(Some(VersionWrite {
            key,
            timestamp,
            value,
        }))
    }

    fn pop(&mut self) -> Result<Option<Head>, Damage> {
        let Some(mut least) = self.heads.peek_mut() else {
            return Ok(None);
        };
        let index = least.0.2;
        Ok(Some(match self.cursors[index].next(index)? {
            Some(next) => std::mem::replace(&mut least.0, next),
            None => PeekMut::pop(least).0,
        }))
    }
}
