//! Streams: read fjall's records in order for a long scan, past the block cache.
//!
//! fjall's iterator allocates most keys, counts references to every value, and reads and caches
//! each block by itself. A stream lends its records, and reads many blocks at once.
//!
//! ```text
//! overlays, such as the write buffer ──┐
//! the memtable, as of one moment ──────┼── merge: of equal keys, the highest sequence number
//! each sorted run of files ────────────┘
//! ```
//! Caveat: like the [filters](super::filters), this uses undocumented parts of lsm-tree.

mod files;

use std::cmp::Reverse;
use std::io;
use std::sync::Arc;

use fjall::{AbstractTree, AnyTree, Database, Slice};
use lsm_tree::{InternalValue, Memtable, Result, SeqNo, ValueType};

use files::Files;

/// How many records of the memtable share a search.
const MEMTABLE_CHUNK: usize = 32;
/// Overlays are numbered from here, above all of fjall's records.
const FIRST_OVERLAY: SeqNo = SeqNo::MAX - (1 << 16);

/// A key with its sequence number and its value; `None` removes it.
type Record = (Slice, SeqNo, Option<Slice>);

/// Where a source is.
#[derive(Default)]
struct Head {
    key: Vec<u8>,
    seqno: SeqNo,
    is_removal: bool,
}

impl Head {
    #[inline]
    fn order(&self) -> (&[u8], Reverse<SeqNo>) {
        (&self.key, Reverse(self.seqno))
    }
}

/// Records in the order of their heads.
trait Source {
    /// Fills `head` with the record after that of the key `last`. Returns `false` at the end.
    fn advance(&mut self, last: &[u8], head: &mut Head) -> Result<bool>;

    /// The value of the current record.
    fn value(&self) -> &[u8];

    /// Before the first record is read: the last key and the estimated records of each block, until
    /// `end` or until they add up to `records`.
    fn blocks(&self, _end: &[u8], _records: u64) -> Result<Vec<(Slice, u64)>> {
        Ok(Vec::new())
    }
}

/// The records of an iterator.
struct Listed<I> {
    records: I,
    value: Option<Slice>,
}

impl<I: Iterator<Item = io::Result<Record>>> Source for Listed<I> {
    fn advance(&mut self, _last: &[u8], head: &mut Head) -> Result<bool> {
        let Some((key, seqno, value)) = self.records.next().transpose()? else {
            return Ok(false);
        };
        head.key.clear();
        head.key.extend_from_slice(&key);
        (head.seqno, head.is_removal) = (seqno, value.is_none());
        self.value = value;
        Ok(true)
    }

    fn value(&self) -> &[u8] {
        self.value.as_deref().unwrap_or_default()
    }
}

/// A snapshot of a range of records.
pub struct Stream<'a> {
    unopened: Vec<Box<dyn Source + 'a>>,
    /// In the order of their heads. The first one has the current record.
    sources: Vec<(Head, Box<dyn Source + 'a>)>,
    /// The key of the record before the current one. No record has an empty one.
    last: Vec<u8>,
    end: Vec<u8>,
}

impl<'a> Stream<'a> {
    /// The records from `start` up to `end`. Reads no file yet. `None` while the tree changes, or
    /// has sealed memtables, which only fjall's iterator can read.
    pub(super) fn of(database: &Database, tree: &AnyTree, start: &[u8], end: &[u8]) -> Option<Self> {
        let memtable = tree.active_memtable();
        if tree.sealed_memtable_count() > 0 || !matches!(tree, AnyTree::Standard(_)) {
            return None;
        }
        let version = tree.current_version();
        let visible = database.snapshot().seqno();
        // All three must be of one moment: a removal can rely on an earlier compaction.
        if tree.current_version().id() != version.id() || !Arc::ptr_eq(&memtable, &tree.active_memtable()) {
            return None;
        }
        let mut stream = Self {
            unopened: Vec::new(),
            sources: Vec::new(),
            last: Vec::new(),
            end: end.to_vec(),
        };
        let bounds = Slice::from(start)..Slice::from(end);
        for run in version.iter_levels().flat_map(|level| level.iter()) {
            if let Some((first, last)) = run.range_overlap_indexes(&bounds) {
                let files = Files::new(tree.id(), run.get(first..=last)?.to_vec(), start);
                stream.unopened.push(Box::new(files));
            }
        }
        let records = unflushed(memtable, bounds.start).take_while(move |(key, ..)| *key < bounds.end);
        stream.add(records.filter(move |(_, seqno, _)| *seqno < visible).map(Ok));
        Some(stream)
    }

    /// Lays sorted changes of its range over all that it has, before the first record is read.
    pub(super) fn overlay<K: AsRef<[u8]> + 'a, V: AsRef<[u8]> + 'a>(
        &mut self,
        changes: impl Iterator<Item = io::Result<(K, Option<V>)>> + 'a,
    ) {
        let seqno = FIRST_OVERLAY + self.unopened.len() as u64;
        self.add(changes.map(move |change| -> io::Result<Record> {
            let (key, value) = change?;
            let value = value.map(|value| Slice::from(value.as_ref()));
            Ok((Slice::from(key.as_ref()), seqno, value))
        }));
    }

    fn add(&mut self, records: impl Iterator<Item = io::Result<Record>> + 'a) {
        self.unopened.push(Box::new(Listed { records, value: None }));
    }

    /// Up to `count` keys with about so many records of files before each. Reads only indexes.
    pub(super) fn borders(self, records: u64, count: usize) -> Result<Vec<Slice>> {
        let mut blocks: Vec<(Slice, u64)> = Vec::new();
        for source in &self.unopened {
            blocks.extend(source.blocks(&self.end, records.saturating_mul(count as u64 + 1))?);
        }
        blocks.sort();
        let (mut borders, mut passed) = (Vec::new(), 0_u64);
        for (last, in_block) in blocks {
            passed += in_block;
            if passed >= records && borders.len() < count {
                borders.push(last);
                passed = 0;
            }
        }
        Ok(borders)
    }

    /// The next key and its value.
    #[inline]
    pub(super) fn next_record(&mut self) -> Result<Option<(&[u8], &[u8])>> {
        match self.unopened.is_empty() {
            true => self.advance()?,
            false => self.open()?,
        }
        loop {
            let Some((head, _)) = self.sources.first().filter(|(head, _)| head.key < self.end) else {
                return Ok(None);
            };
            if !head.is_removal && head.key != self.last {
                break;
            }
            self.advance()?;
        }
        let (head, source) = &self.sources[0];
        Ok(Some((head.key.as_slice(), source.value())))
    }

    fn open(&mut self) -> Result<()> {
        for mut source in self.unopened.drain(..) {
            let mut head = Head::default();
            if source.advance(&[], &mut head)? {
                self.sources.push((head, source));
            }
        }
        self.sources.sort_by(|(a, _), (b, _)| a.order().cmp(&b.order()));
        Ok(())
    }

    /// One source has most records and stays the first, so this takes fewer steps than a heap.
    #[inline]
    fn advance(&mut self) -> Result<()> {
        let Some(((head, source), others)) = self.sources.split_first_mut() else {
            return Ok(());
        };
        std::mem::swap(&mut self.last, &mut head.key);
        if !source.advance(&self.last, head)? {
            self.sources.remove(0);
            return Ok(());
        }
        let passed = others
            .iter()
            .take_while(|(other, _)| other.order() < head.order())
            .count();
        if passed > 0 {
            self.sources[..=passed].rotate_left(1);
        }
        Ok(())
    }
}

/// The records of a memtable from `start` on. Its own iterator would borrow it.
fn unflushed(memtable: Arc<Memtable>, start: Slice) -> impl Iterator<Item = Record> {
    let first = InternalValue::from_components(start, Slice::empty(), SeqNo::MAX, ValueType::Value);
    let mut from = Some(first.key);
    let chunks = std::iter::from_fn(move || {
        let entries = memtable.items.range(from.take()?..).take(MEMTABLE_CHUNK + 1);
        let mut chunk: Vec<_> = entries
            .map(|entry| (entry.key().clone(), entry.value().clone()))
            .collect();
        if chunk.len() > MEMTABLE_CHUNK {
            from = chunk.pop().map(|(key, _)| key);
        }
        Some(chunk)
    });
    chunks.flatten().map(|(key, value)| {
        let value = (!key.is_tombstone()).then_some(value);
        (key.user_key, key.seqno, value)
    })
}
