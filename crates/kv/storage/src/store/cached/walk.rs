//! Walks through cached spans, and caches what it reads in the gaps between them.

use std::ops::ControlFlow;

use meridian_types::{Key, KeyRange, Timestamp};

use super::spans::{SPAN_BYTES, Span, SpanLookup, row_bytes};
use super::{CachedStore, Result};
use crate::store::{Direction, VisitRef, stop_if};

/// Whether the walk goes on after a span or a gap, and the *border* between the keys that it has
/// passed and the rest: the least key of the upper side. `None`: no key is left.
type Passed = ControlFlow<Option<Key>, Option<Key>>;

/// One call of [`crate::store::VersionStore::walk`]. The direction is a constant of its methods, so
/// that the loop over the rows does not test it.
pub(super) struct Walk<'a, 'v> {
    pub store: &'a CachedStore,
    pub rest: KeyRange,
    pub at: Timestamp,
    pub steps_left: usize,
    pub visit: &'a mut VisitRef<'v>,
}

impl Walk<'_, '_> {
    pub fn run<const FORWARD: bool>(mut self) -> Result<Option<Key>> {
        while !self.rest.is_empty() {
            let found = if FORWARD {
                self.store.spans.lock().look_up(&self.rest.start)
            } else {
                self.store.spans.lock().look_up_before(self.rest.end.as_ref())
            };
            let passed = match found {
                SpanLookup::Hit(span) => self.pass_span::<FORWARD>(&span)?,
                SpanLookup::Gap { until, changes } => self.pass_gap::<FORWARD>(until, changes)?,
            };
            // Empty spans and gaps are work too.
            self.steps_left = self.steps_left.saturating_sub(1);
            let is_stopped = passed.is_break() || self.steps_left == 0;
            let (Passed::Continue(Some(border)) | Passed::Break(Some(border))) = passed else {
                break;
            };
            keep_side(&mut self.rest, border, FORWARD);
            if is_stopped && !self.rest.is_empty() {
                return Ok(if FORWARD {
                    Some(self.rest.start)
                } else {
                    self.rest.end
                });
            }
        }
        Ok(None)
    }

    fn pass_span<const FORWARD: bool>(&mut self, span: &Span) -> Result<Passed> {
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
        let mut rows = span.rows[first..end.map_or(span.rows.len(), index_of)].iter();
        while let Some((key, newest)) = if FORWARD { rows.next() } else { rows.next_back() } {
            if self.steps_left == 0 {
                return Ok(Passed::Break(Some(border_at(key, !FORWARD))));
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
                return Ok(Passed::Break(Some(border_at(key, FORWARD))));
            }
        }
        Ok(Passed::Continue(border_after::<FORWARD>(&span.keys)))
    }

    /// Reads the newest versions of all, because only those may be cached. From the first one that
    /// is newer than the snapshot, the engine answers alone.
    fn pass_gap<const FORWARD: bool>(&mut self, until: Option<Key>, changes: u64) -> Result<Passed> {
        let engine = &self.store.engine;
        let direction = if FORWARD {
            Direction::Forward
        } else {
            Direction::Reverse
        };
        let mut keys = self.rest.clone();
        if let Some(until) = until.filter(|until| keys.contains(until.as_ref())) {
            keep_side(&mut keys, until, !FORWARD);
        }
        let (mut rows, mut bytes, mut is_stopped, mut too_new) = (Vec::new(), 0, false, None);
        let resume = engine.walk(
            &keys,
            Timestamp::MAX,
            direction,
            self.steps_left,
            &mut |key, version| {
                if version.timestamp > self.at {
                    too_new = Some(border_at(&key, !FORWARD));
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
        if let Some(border) = too_new.clone().or(resume) {
            keep_side(&mut keys, border, !FORWARD);
        }
        if bytes <= 2 * SPAN_BYTES {
            if !FORWARD {
                rows.reverse();
            }
            let span = Span::new(&keys, &rows);
            self.store.spans.lock().keep(span, changes);
        }
        Ok(match too_new {
            Some(border) => {
                keep_side(&mut self.rest, border, FORWARD);
                let steps = self.steps_left.max(1);
                Passed::Break(engine.walk_values(&self.rest, self.at, direction, steps, self.visit)?)
            }
            None if is_stopped || is_out_of_steps => Passed::Break(border_after::<FORWARD>(&keys)),
            None => Passed::Continue(border_after::<FORWARD>(&keys)),
        })
    }
}

/// The border just above a key, or just below it.
fn border_at(key: &Key, is_above: bool) -> Key {
    if is_above { key.successor() } else { key.clone() }
}

/// The border at which a walk has passed these keys.
fn border_after<const FORWARD: bool>(keys: &KeyRange) -> Option<Key> {
    if FORWARD {
        keys.end.clone()
    } else {
        Some(keys.start.clone())
    }
}

/// Narrows the keys to those above a border, or to those below it.
fn keep_side(keys: &mut KeyRange, border: Key, is_above: bool) {
    if is_above {
        keys.start = border;
    } else {
        keys.end = Some(border);
    }
}
