//! The row events of all databases as one log, whose positions (LSNs) count its bytes.
//!
//! A commit cannot know its position, since no node orders all commits. So readers count, from an
//! [`Anchor`]. All of them read the same events in the same order, and get the same positions.
//!
//! ```text
//! timestamp    100         200           300         400
//! commit       30 bytes    the head      30 bytes    50 bytes
//! LSNs         71..101     201           201..231    231..281
//! ```
//! Counting begins with a commit that writes the [head](super::head). Before that, which means
//! without slots or before cluster version 9, the current position is the time, and a commit ends
//! right after its timestamp. So positions of both kinds compare as they should.
//!
//! Caveat: when the last slot is dropped, the position becomes the time again. It would go back if
//! the events had averaged more than a byte per nanosecond.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use futures::StreamExt;
use futures::stream::BoxStream;
use meridian_sql_ir::events::size_bytes;
use meridian_sql_ir::store::{Committed, Store};
use meridian_sql_types::{SqlError, SqlResult};

/// How often an idle feed advances: for a caller that waits for the present, and for a stream.
const PROMPT_PROGRESS: Duration = Duration::from_millis(50);
const STEADY_PROGRESS: Duration = Duration::from_millis(200);
/// The capacity of a [`Trail`].
const MAX_ANCHORS: usize = 4_096;

/// A point between two commits, from which the log can be read. Later ones are greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Anchor {
    /// The commits from this timestamp on follow it.
    pub at: u64,
    /// Its position. `None`: counting has not begun.
    pub counted: Option<u64>,
}

impl Anchor {
    /// A point whose position is its timestamp.
    pub const fn timed(at: u64) -> Self {
        Self { at, counted: None }
    }

    /// Its LSN.
    pub fn position(self) -> u64 {
        self.counted.unwrap_or(self.at)
    }

    pub(super) fn encode(self, out: &mut Vec<u8>) {
        out.put_u64(self.at);
        out.put_u64(self.counted.unwrap_or(0));
    }

    pub(super) fn decode(mut bytes: impl Buf) -> Option<Self> {
        Some(Self {
            at: bytes.try_get_u64().ok()?,
            counted: Some(bytes.try_get_u64().ok()?).filter(|position| *position != 0),
        })
    }
}

/// The row events with one commit timestamp. Their transactions become one, since no anchor lies
/// between them.
#[derive(Debug, PartialEq, Eq)]
pub struct Commit {
    /// That timestamp.
    pub timestamp: u64,
    /// The position before its events.
    pub start: u64,
    /// The position after them.
    pub end: u64,
    /// For each transaction: where it starts, its database, and its value in the outbox.
    pub events: VecDeque<(u64, u32, Bytes)>,
}

/// Reads the log.
pub struct WalReader {
    /// How far it has come.
    pub anchor: Anchor,
    feed: BoxStream<'static, SqlResult<Committed>>,
    /// Items of one timestamp, and perhaps the item that follows them.
    pending: Vec<Committed>,
}

fn timestamp(item: &Committed) -> u64 {
    let (Committed::Events(at, ..) | Committed::Head(at) | Committed::Through(at)) = item;
    *at
}

impl WalReader {
    /// For a caller that reads up to some point.
    pub fn new(store: &dyn Store, anchor: Anchor) -> Self {
        Self::of_feed(
            store.changes(anchor.at.saturating_sub(1), PROMPT_PROGRESS),
            anchor,
        )
    }

    /// For a caller that goes on reading.
    pub fn following(store: &dyn Store, anchor: Anchor) -> Self {
        Self::of_feed(
            store.changes(anchor.at.saturating_sub(1), STEADY_PROGRESS),
            anchor,
        )
    }

    /// `feed`: the items that follow `anchor`.
    pub fn of_feed(feed: BoxStream<'static, SqlResult<Committed>>, anchor: Anchor) -> Self {
        let pending = Vec::new();
        Self {
            anchor,
            feed,
            pending,
        }
    }

    /// Passes the next commit, or some time without one. Cancel safe.
    pub async fn step(&mut self) -> SqlResult<Option<Commit>> {
        loop {
            match self.pending.as_slice() {
                [Committed::Through(through)] => {
                    self.anchor.at = self.anchor.at.max(through + 1);
                    self.pending.clear();
                    return Ok(None);
                }
                [first, .., Committed::Through(through)] if *through < timestamp(first) => {
                    self.pending.pop();
                }
                [first, .., last]
                    if matches!(last, Committed::Through(_)) || timestamp(last) > timestamp(first) =>
                {
                    return Ok(Some(self.pass(timestamp(first))));
                }
                _ => {}
            }
            let item = self.feed.next().await;
            self.pending
                .push(item.ok_or_else(|| SqlError::internal("the change feed has ended"))??);
        }
    }

    /// Gives positions to all pending items but the last.
    fn pass(&mut self, timestamp: u64) -> Commit {
        let mut is_counted = self.anchor.counted.is_some();
        let mut events = Vec::new();
        for item in self.pending.drain(..self.pending.len() - 1) {
            match item {
                Committed::Events(_, database, value) => events.push((0, database, value)),
                Committed::Head(_) => is_counted = true,
                Committed::Through(_) => {}
            }
        }
        // The feed promises no order within a timestamp.
        events.sort();
        let size: u64 = events.iter().map(|(_, _, value)| size_bytes(value)).sum();
        let at = timestamp + 1;
        let start = self.anchor.counted.unwrap_or(at.saturating_sub(size));
        let mut end = start;
        for (position, _, value) in &mut events {
            *position = end;
            end += size_bytes(value);
        }
        let counted = is_counted.then_some(end);
        self.anchor = Anchor { at, counted };
        let events = events.into();
        Commit {
            timestamp,
            start,
            end,
            events,
        }
    }

    /// Reads on, and returns the anchor before the commits from `at` on. Cancel safe.
    pub async fn anchor_at(&mut self, at: u64) -> SqlResult<Anchor> {
        while self.anchor.at < at {
            let counted = self.anchor.counted;
            self.step().await?;
            if self.anchor.at > at {
                return Ok(Anchor { at, counted });
            }
        }
        Ok(self.anchor)
    }

    /// Reads on, and returns the last anchor up to a position that the log has passed.
    pub async fn anchor_before(&mut self, position: u64) -> SqlResult<Anchor> {
        let mut trail = Trail::new(self.anchor);
        while self.anchor.position() < position {
            self.step().await?;
            trail.push(self.anchor);
            trail.confirm(position);
        }
        Ok(trail.find(position))
    }
}

/// The anchors that a reader has passed and its consumer has not. Ascending, and never empty.
pub struct Trail(VecDeque<Anchor>);

impl Trail {
    /// For a reader that begins there.
    pub fn new(first: Anchor) -> Self {
        Self([first].into())
    }

    /// Adds the next one. A full trail gets a gap, so a slot restarts earlier than necessary.
    pub fn push(&mut self, anchor: Anchor) {
        if self.0.len() >= MAX_ANCHORS || self.0.back().is_some_and(|last| last.counted == anchor.counted) {
            self.0.pop_back();
        }
        self.0.push_back(anchor);
    }

    fn index(&self, position: u64) -> usize {
        let after = self.0.partition_point(|anchor| anchor.position() <= position);
        after.saturating_sub(1)
    }

    /// The last anchor up to a position that is not before the confirmed one.
    pub fn find(&self, position: u64) -> Anchor {
        match self.0[self.index(position)] {
            Anchor { at, counted: None } => Anchor::timed(at.min(position)),
            counted => counted,
        }
    }

    /// The same, and forgets the earlier ones.
    pub fn confirm(&mut self, position: u64) -> Anchor {
        self.0.drain(..self.index(position));
        self.find(position)
    }
}
