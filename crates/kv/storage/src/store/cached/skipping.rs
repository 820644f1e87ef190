//! Walks that skip [holes](super::holes), and find new ones where they step over tombstones.

use std::ops::ControlFlow;

use meridian_protocol::visibility::Version;
use meridian_types::mutation::PATHS;
use meridian_types::{Key, KeyRange, Timestamp};

use super::admission::Chunk;
use super::holes::{Ahead, Hole, MIN_TOMBSTONES, Part, trailing};
use super::{CachedStore, Result};
use crate::store::{Direction, VisitRef};

/// What a walk has met.
#[derive(Default)]
struct Tally {
    keys: usize,
    has_value: bool,
    /// The tombstones since the last value.
    adjacent: u64,
    has_hole: bool,
}

impl Tally {
    #[inline]
    fn note(&mut self, is_value: bool) {
        self.keys += 1;
        self.has_value |= is_value;
        self.adjacent = if is_value { 0 } else { self.adjacent + 1 };
        self.has_hole |= self.adjacent >= MIN_TOMBSTONES;
    }
}

impl CachedStore {
    /// One call of [`crate::store::VersionStore::walk_values`].
    pub(super) fn walk_around_holes(
        &self,
        range: &KeyRange,
        at: Timestamp,
        direction: Direction,
        max_steps: usize,
        chunk: &mut Chunk,
        visit: &mut VisitRef<'_>,
    ) -> Result<Option<Key>> {
        let (mut rest, mut steps_left, mut follows_hole) = (range.clone(), max_steps, false);
        loop {
            let (mut keys, ahead) = self.holes.lock().ahead(&rest, at, direction);
            let (mut tally, mut is_over) = (Tally::default(), false);
            if let Ahead::Deleted(timestamp) = ahead {
                tracing::trace!(target: PATHS, path = "hole-skipped");
                is_over = visit(
                    &keys.start,
                    &Version {
                        timestamp,
                        value: None,
                    },
                )
                .is_break();
            } else {
                let resume = self.walk_spans(&keys, at, direction, steps_left, &mut |key, version| {
                    tally.note(version.value.is_some());
                    chunk.note(&key.0, version.value.as_deref());
                    let flow = visit(key, version);
                    is_over = flow.is_break();
                    flow
                })?;
                is_over |= resume.is_some();
                match (resume, direction) {
                    (Some(end), Direction::Forward) => keys.end = Some(end),
                    (Some(start), Direction::Reverse) => keys.start = start,
                    (None, _) => {}
                }
            }
            let next = trailing(&rest, &keys, direction);
            let joins_holes = follows_hole && next.is_some() && !tally.has_value;
            if ahead == Ahead::Unknown && (tally.has_hole || joins_holes) {
                self.survey(&keys, max_steps.saturating_mul(2))?;
            }
            let Some(next) = next else {
                return Ok(None);
            };
            steps_left = steps_left.saturating_sub(tally.keys + 1);
            if is_over || steps_left == 0 {
                return Ok(match direction {
                    Direction::Forward => Some(next.start),
                    Direction::Reverse => next.end,
                });
            }
            (rest, follows_hole) = (next, ahead != Ahead::Unknown);
        }
    }

    /// Reads keys again to find their holes: a snapshot does not show what was written after it.
    fn survey(&self, keys: &KeyRange, max_steps: usize) -> Result<()> {
        if !self.holes.lock().begin_survey(keys) {
            return Ok(());
        }
        let mut finder = Finder {
            start: Some(copy(&keys.start)),
            ..Finder::default()
        };
        let walked = self.walk_spans(
            keys,
            Timestamp::MAX,
            Direction::Forward,
            max_steps,
            &mut |key, version| {
                match version.value {
                    Some(_) => finder.on_value(),
                    None => finder.on_tombstone(key, version.timestamp),
                }
                ControlFlow::Continue(())
            },
        );
        let found = match &walked {
            Ok(resume) => finder.finish(resume.as_ref().or(keys.end.as_ref()).map(copy)),
            Err(_) => Vec::new(),
        };
        self.holes.lock().end_survey(keys, found);
        walked.map(drop)
    }
}

/// Makes holes of ascending keys. The outer ones reach to the borders of the survey, so that they
/// touch their neighbours.
#[derive(Default)]
struct Finder {
    found: Vec<Hole>,
    /// The start of the survey, until it meets a value.
    start: Option<Key>,
    hole: Hole,
    /// The open part. Its `end` is still its last key.
    part: Option<Part>,
}

impl Finder {
    fn on_tombstone(&mut self, key: &Key, timestamp: Timestamp) {
        let part = self.part.get_or_insert_with(|| Part {
            start: copy(key),
            end: Key::default(),
            newest: timestamp,
            count: 0,
        });
        part.end.clone_from(key);
        part.newest = part.newest.max(timestamp);
        part.count += 1;
        if part.count == MIN_TOMBSTONES {
            self.end_part();
        }
    }

    fn on_value(&mut self) {
        self.end_part();
        let start = self.start.take();
        if let Some(extent) = self.hole.extent() {
            self.end_hole(start.unwrap_or(extent.start), extent.end);
        }
    }

    fn finish(mut self, end: Option<Key>) -> Vec<Hole> {
        self.end_part();
        if let Some(start) = self
            .start
            .take()
            .or(self.hole.extent().map(|extent| extent.start))
        {
            self.end_hole(start, end);
        }
        self.found
    }

    fn end_part(&mut self) {
        if let Some(mut part) = self.part.take() {
            part.end = part.end.successor();
            self.hole.push(part);
        }
    }

    fn end_hole(&mut self, start: Key, end: Option<Key>) {
        self.hole.keys = KeyRange { start, end };
        self.found.push(std::mem::take(&mut self.hole));
    }
}

/// A slice would keep a whole span or message in memory.
fn copy(key: &Key) -> Key {
    Key::from(&key.0[..])
}
