//! Walks forwards through cached spans, and caches what it reads in the gaps between them.

use std::ops::ControlFlow;

use meridian_types::{Key, KeyRange, Timestamp};

use super::spans::{SPAN_BYTES, Span, SpanLookup, row_bytes};
use super::{CachedStore, Result};
use crate::store::{Direction, VisitRef, stop_if};

/// Whether the walk goes on after a span or a gap, and the first key that it has not passed. `None`
/// is the end of all keys.
type Passed = ControlFlow<Option<Key>, Option<Key>>;

/// One call of [`crate::store::VersionStore::walk`].
pub(super) struct Walk<'a, 'v> {
    pub store: &'a CachedStore,
    pub rest: KeyRange,
    pub at: Timestamp,
    pub steps_left: usize,
    pub visit: &'a mut VisitRef<'v>,
}

impl Walk<'_, '_> {
    pub fn run(mut self) -> Result<Option<Key>> {
        while !self.rest.is_empty() {
            let found = self.store.spans.lock().look_up(&self.rest.start);
            let passed = match found {
                SpanLookup::Hit(span) => self.pass_span(&span)?,
                SpanLookup::Gap { until, changes } => self.pass_gap(until, changes)?,
            };
            // Empty spans and gaps are work too.
            self.steps_left = self.steps_left.saturating_sub(1);
            match passed {
                Passed::Continue(Some(next)) if self.steps_left > 0 => self.rest.start = next,
                Passed::Continue(next) | Passed::Break(next) => {
                    return Ok(next.filter(|next| self.rest.contains(next.as_ref())));
                }
            }
        }
        Ok(None)
    }

    fn pass_span(&mut self, span: &Span) -> Result<Passed> {
        let index_of = |bound: &Key| span.rows.partition_point(|(key, _)| key < bound);
        // A long scan passes whole spans, and a search would only wait for the memory.
        let first = match self.rest.start <= span.keys.start {
            true => 0,
            false => index_of(&self.rest.start),
        };
        let end = self
            .rest
            .end
            .as_ref()
            .filter(|end| span.keys.contains(end.as_ref()));
        for (key, newest) in &span.rows[first..end.map_or(span.rows.len(), index_of)] {
            if self.steps_left == 0 {
                return Ok(Passed::Break(Some(key.clone())));
            }
            self.steps_left -= 1;
            let flow = match newest.timestamp <= self.at {
                true => (self.visit)(key, newest),
                false => match self.store.engine.newest(key.as_ref(), self.at)? {
                    Some(older) => (self.visit)(key, &older),
                    None => continue,
                },
            };
            if flow.is_break() {
                return Ok(Passed::Break(Some(key.successor())));
            }
        }
        Ok(Passed::Continue(span.keys.end.clone()))
    }

    /// Reads the newest versions of all, because only those may be cached. From the first one that
    /// is newer than the snapshot, the engine answers alone.
    fn pass_gap(&mut self, until: Option<Key>, changes: u64) -> Result<Passed> {
        let engine = &self.store.engine;
        let mut keys = KeyRange {
            start: self.rest.start.clone(),
            end: until.into_iter().chain(self.rest.end.clone()).min(),
        };
        let (mut rows, mut bytes, mut is_stopped, mut too_new) = (Vec::new(), 0, false, None);
        let resume = engine.walk(
            &keys,
            Timestamp::MAX,
            Direction::Forward,
            self.steps_left,
            &mut |key, version| {
                if version.timestamp > self.at {
                    too_new = Some(key);
                    return ControlFlow::Break(());
                }
                bytes += row_bytes(&key, version.value.as_ref());
                is_stopped = (self.visit)(&key, &version).is_break();
                rows.push((key, version));
                stop_if(is_stopped || bytes >= SPAN_BYTES)
            },
        )?;
        self.steps_left = self.steps_left.saturating_sub(rows.len());
        let is_out_of_steps = resume.is_some() && bytes < SPAN_BYTES;
        keys.end = too_new.clone().or(resume).or(keys.end);
        if bytes <= 2 * SPAN_BYTES {
            let span = Span::new(&keys, &rows);
            self.store.spans.lock().keep(span, changes);
        }
        Ok(match too_new {
            Some(start) => {
                let (rest, steps) = (
                    KeyRange {
                        start,
                        end: self.rest.end.clone(),
                    },
                    self.steps_left.max(1),
                );
                Passed::Break(engine.walk_values(&rest, self.at, Direction::Forward, steps, self.visit)?)
            }
            None if is_stopped || is_out_of_steps => Passed::Break(keys.end),
            None => Passed::Continue(keys.end),
        })
    }
}
