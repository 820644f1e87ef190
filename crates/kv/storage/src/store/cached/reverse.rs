//! Walks backwards through cached spans, and caches what it reads in the gaps between them.

use std::ops::ControlFlow;

use meridian_types::{Key, KeyRange, Timestamp};

use super::spans::{SPAN_BYTES, Span, SpanLookup, row_bytes};
use super::{CachedStore, Result};
use crate::store::{Direction, VisitRef, stop_if};

/// Whether the walk goes on after a span or a gap, and the key from which it has passed all.
type Passed = ControlFlow<Key, Key>;

/// One call of [`crate::store::VersionStore::walk`] in reverse.
pub(super) struct ReverseWalk<'a, 'v> {
    pub store: &'a CachedStore,
    pub rest: KeyRange,
    pub at: Timestamp,
    pub steps_left: usize,
    pub visit: &'a mut VisitRef<'v>,
}

impl ReverseWalk<'_, '_> {
    pub fn run(mut self) -> Result<Option<Key>> {
        while !self.rest.is_empty() {
            let found = self.store.spans.lock().look_up_before(self.rest.end.as_ref());
            let passed = match found {
                SpanLookup::Hit(span) => self.pass_span(&span)?,
                SpanLookup::Gap { until, changes } => self.pass_gap(until, changes)?,
            };
            // Empty spans and gaps are work too.
            self.steps_left = self.steps_left.saturating_sub(1);
            match passed {
                Passed::Continue(end) if self.steps_left > 0 => self.rest.end = Some(end),
                Passed::Continue(end) | Passed::Break(end) => {
                    return Ok((end > self.rest.start).then_some(end));
                }
            }
        }
        Ok(None)
    }

    fn pass_span(&mut self, span: &Span) -> Result<Passed> {
        let index_of = |bound: &Key| span.rows.partition_point(|(key, _)| key < bound);
        let end = self.rest.end.as_ref().map_or(span.rows.len(), index_of);
        for (key, newest) in span.rows[index_of(&self.rest.start)..end].iter().rev() {
            if self.steps_left == 0 {
                return Ok(Passed::Break(key.successor()));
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
                return Ok(Passed::Break(key.clone()));
            }
        }
        Ok(Passed::Continue(span.keys.start.clone()))
    }

    /// Reads the newest versions of all, because only those may be cached. From the first one that
    /// is newer than the snapshot, the engine answers alone.
    fn pass_gap(&mut self, until: Option<Key>, changes: u64) -> Result<Passed> {
        let engine = &self.store.engine;
        let mut keys = KeyRange {
            start: until.unwrap_or_default().max(self.rest.start.clone()),
            end: self.rest.end.clone(),
        };
        let (mut rows, mut bytes, mut is_stopped, mut too_new) = (Vec::new(), 0, false, None);
        let resume = engine.walk(
            &keys,
            Timestamp::MAX,
            Direction::Reverse,
            self.steps_left,
            &mut |key, version| {
                if version.timestamp > self.at {
                    too_new = Some(key.successor());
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
        keys.start = too_new.clone().or(resume).unwrap_or(keys.start);
        if bytes <= 2 * SPAN_BYTES {
            rows.reverse();
            let span = Span::new(&keys, &rows);
            self.store.spans.lock().keep(span, changes);
        }
        Ok(match too_new {
            Some(end) => {
                let (rest, steps) = (
                    KeyRange::new(self.rest.start.clone(), end),
                    self.steps_left.max(1),
                );
                let resume = engine.walk_values(&rest, self.at, Direction::Reverse, steps, self.visit)?;
                Passed::Break(resume.unwrap_or(rest.start))
            }
            None if is_stopped || is_out_of_steps => Passed::Break(keys.start),
            None => Passed::Continue(keys.start),
        })
    }
}
