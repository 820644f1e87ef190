//! Reads several runs and a range of the engine as one sorted sequence.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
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
                Ok(Some(record)) => Some(Ok(record)),
                Ok(None) => stored.next(),
                Err(error) => Some(Err(error.into())),
            }
        })
    }
}

/// The position in one run. Ordered by its key.
struct Cursor {
    run: Arc<Run>,
    block: usize,
    /// `None` until the block is needed, because it can have a megabyte.
    pairs: Option<Bytes>,
    /// Where the current record lies in `pairs`.
    key: Range<usize>,
    value: Range<usize>,
}

impl Cursor {
    /// The key of the current record, or the first key of the block if that was not read yet.
    fn key(&self) -> &[u8] {
        match &self.pairs {
            Some(pairs) => &pairs[self.key.clone()],
            None => &self.run.blocks[self.block].first,
        }
    }

    /// The value of the current record, if there is one.
    fn value(&self) -> Option<&[u8]> {
        self.pairs.as_ref()?.get(self.value.clone())
    }

    /// Moves to the next wanted record, or to the next block. Returns `false` at the run's end.
    fn advance(&mut self, start: Bound<&[u8]>, from: Timestamp) -> io::Result<bool> {
        let (pairs, at, start) = match self.pairs.take() {
            // The current record has reached the start.
            Some(pairs) => (pairs, self.value.end, Bound::Unbounded),
            None => (self.run.read(&self.run.blocks[self.block])?, 0, start),
        };
        let mut rest = &pairs[at..];
        while !rest.is_empty() {
            let (key, value) = take_pair(&mut rest).ok_or_else(|| self.run.damaged())?;
            let (_, timestamp) = encoding::split(key).ok_or_else(|| self.run.damaged())?;
            if timestamp >= from && !is_before(key, start) {
                let end = pairs.len() - rest.len();
                self.value = end - value.len()..end;
                self.key = self.value.start - key.len()..self.value.start;
                self.pairs = Some(pairs);
                return Ok(true);
            }
        }
        self.block += 1;
        Ok(self.enter_block(from))
    }

    /// Skips blocks without wanted versions. Their keys may be gone from the engine, so nothing
    /// else would limit how many of them one step reads. Returns `false` at the run's end.
    fn enter_block(&mut self, from: Timestamp) -> bool {
        let rest = &self.run.blocks[self.block..];
        self.block += rest.iter().take_while(|block| block.newest < from).count();
        self.block < self.run.blocks.len()
    }
}

impl Ord for Cursor {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(other.key())
    }
}

impl PartialOrd for Cursor {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Cursor {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Cursor {}

fn is_before(key: &[u8], start: Bound<&[u8]>) -> bool {
    !RangeBounds::<[u8]>::contains(&(start, Bound::Unbounded), key)
}

fn is_after(key: &[u8], end: Bound<&[u8]>) -> bool {
    !RangeBounds::<[u8]>::contains(&(Bound::Unbounded, end), key)
}

/// Several runs in the order of their keys.
struct Merged {
    /// The cursors that have not reached the end of their run.
    cursors: BinaryHeap<Reverse<Cursor>>,
    bounds: Bounds,
    from: Timestamp,
    /// The key that was returned last. After a crash, two runs can have the same version.
    previous: Vec<u8>,
}

impl Merged {
    fn new(Records { runs, from }: Records, bounds: Bounds) -> Self {
        let start = bounds.0.as_ref().map(Vec::as_slice);
        let open = |run: Arc<Run>| {
            let mut cursor = Cursor {
                block: run.blocks.partition_point(|block| is_before(&block.last, start)),
                run,
                pairs: None,
                key: 0..0,
                value: 0..0,
            };
            cursor.enter_block(from).then_some(Reverse(cursor))
        };
        Self {
            cursors: runs.into_iter().filter_map(open).collect(),
            bounds,
            from,
            previous: Vec::new(),
        }
    }

    /// The next record, if its key is below `limit`.
    fn next_before<S>(&mut self, limit: Option<&[u8]>) -> io::Result<Option<(S, S)>>
    where
        S: for<'a> From<&'a [u8]>,
    {
        let start = self.bounds.0.as_ref().map(Vec::as_slice);
        let end = self.bounds.1.as_ref().map(Vec::as_slice);
        while let Some(mut first) = self.cursors.peek_mut() {
            let key = first.0.key();
            let order = limit.map_or(Ordering::Less, |limit| key.cmp(limit));
            if order.is_gt() || is_after(key, end) {
                break;
            }
            let is_new = order.is_lt() && key != self.previous;
            let record = first.0.value().filter(|_| is_new).map(|value| {
                key.clone_into(&mut self.previous);
                (key.into(), value.into())
            });
            let goes_on = first.0.advance(start, self.from);
            if !matches!(goes_on, Ok(true)) {
                PeekMut::pop(first);
            }
            goes_on?;
            if record.is_some() {
                return Ok(record);
            }
        }
        Ok(None)
    }
}
