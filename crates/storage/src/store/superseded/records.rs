//! Reads several runs and a range of the engine as one sorted sequence.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;
use meridian_types::Timestamp;

use super::run::{Run, take_pair};
use crate::store::encoding;

type Bounds = (Bound<Vec<u8>>, Bound<Vec<u8>>);

/// The versions of some runs, from a timestamp on.
#[derive(Default)]
pub struct Records {
    runs: Vec<Arc<Run>>,
    from: Timestamp,
}

impl Records {
    pub(super) fn of(runs: Vec<Arc<Run>>, from: Timestamp) -> Self {
        Self { runs, from }
    }

    /// Adds the records within the bounds to those of the engine. One that is in both comes once.
    pub fn with<S, E>(
        self,
        stored: impl Iterator<Item = Result<(S, S), E>>,
        bounds: impl FnOnce() -> Bounds,
    ) -> impl Iterator<Item = Result<(S, S), E>>
    where
        S: AsRef<[u8]> + for<'a> From<&'a [u8]>,
        E: From<io::Error>,
    {
        let mut merged = (!self.runs.is_empty()).then(|| Box::new(Merged::new(self, bounds())));
        let mut stored = stored.peekable();
        std::iter::from_fn(move || {
            let Some(merged) = &mut merged else {
                return stored.next();
            };
            let limit = match stored.peek() {
                Some(Ok((key, _))) => Some(key.as_ref()),
                Some(Err(_)) => return stored.next(),
                None => None,
            };
            match merged.next_before(limit) {
                Ok(Some((key, value))) => Some(Ok((S::from(&key), S::from(&value)))),
                Ok(None) => stored.next(),
                Err(error) => Some(Err(error.into())),
            }
        })
    }
}

/// The position in one run.
struct Cursor {
    run: Arc<Run>,
    block: usize,
    /// The rest of the block; `None` until it is needed, because a block can have a megabyte.
    pairs: Option<Bytes>,
}

/// Several runs in the order of their keys.
struct Merged {
    cursors: Vec<Cursor>,
    /// Each cursor's next key, or the first key of its block if that was not read yet.
    heads: BinaryHeap<Reverse<(Bytes, usize)>>,
    bounds: Bounds,
    from: Timestamp,
    /// The key that was returned last. After a crash, two runs can have the same version.
    previous: Bytes,
}

impl Merged {
    fn new(records: Records, bounds: Bounds) -> Self {
        let mut merged = Self {
            cursors: Vec::new(),
            heads: BinaryHeap::new(),
            bounds,
            from: records.from,
            previous: Bytes::new(),
        };
        for run in records.runs {
            let block = run
                .blocks
                .partition_point(|block| merged.is_before_start(&block.last));
            let pairs = None;
            merged.cursors.push(Cursor { run, block, pairs });
            merged.enter_block(merged.cursors.len() - 1);
        }
        merged
    }

    fn is_before_start(&self, key: &[u8]) -> bool {
        let start = self.bounds.0.as_ref().map(Vec::as_slice);
        !RangeBounds::<[u8]>::contains(&(start, Bound::Unbounded), key)
    }

    fn is_after_end(&self, key: &[u8]) -> bool {
        let end = self.bounds.1.as_ref().map(Vec::as_slice);
        !RangeBounds::<[u8]>::contains(&(Bound::Unbounded, end), key)
    }

    /// The next record, if its key is below `limit`.
    fn next_before(&mut self, limit: Option<&[u8]>) -> io::Result<Option<(Bytes, Bytes)>> {
        while let Some(Reverse((key, index))) = self.heads.peek() {
            if limit.is_some_and(|limit| key[..] > *limit) || self.is_after_end(key) {
                break;
            }
            let index = *index;
            self.heads.pop();
            if let Some((key, value)) = self.step(index)?
                && key != self.previous
                && limit != Some(&key[..])
            {
                self.previous = key.clone();
                return Ok(Some((key, value)));
            }
        }
        Ok(None)
    }

    /// Reads the cursor's block, or takes its next record. Then moves to the next wanted one.
    fn step(&mut self, index: usize) -> io::Result<Option<(Bytes, Bytes)>> {
        let cursor = &mut self.cursors[index];
        let is_at_record = cursor.pairs.is_some();
        let pairs = match cursor.pairs.take() {
            Some(pairs) => pairs,
            None => cursor.run.read(&cursor.run.blocks[cursor.block])?,
        };
        let damaged = || self.cursors[index].run.damaged();
        let mut rest = &pairs[..];
        let mut record = None;
        if is_at_record {
            let (key, value) = take_pair(&mut rest).ok_or_else(damaged)?;
            record = Some((pairs.slice_ref(key), pairs.slice_ref(value)));
        }
        while !rest.is_empty() {
            let unread = rest;
            let (key, _) = take_pair(&mut rest).ok_or_else(damaged)?;
            let (_, timestamp) = encoding::split(key).ok_or_else(damaged)?;
            if timestamp >= self.from && !self.is_before_start(key) {
                self.heads.push(Reverse((pairs.slice_ref(key), index)));
                self.cursors[index].pairs = Some(pairs.slice_ref(unread));
                return Ok(record);
            }
        }
        self.cursors[index].block += 1;
        self.enter_block(index);
        Ok(record)
    }

    /// Skips blocks without wanted versions. Their keys may be gone from the engine, so nothing
    /// else would limit how many of them one step reads.
    fn enter_block(&mut self, index: usize) {
        let Cursor { run, block, .. } = &mut self.cursors[index];
        while let Some(next) = run.blocks.get(*block) {
            if next.newest >= self.from {
                return self.heads.push(Reverse((next.first.clone(), index)));
            }
            *block += 1;
        }
    }
}
