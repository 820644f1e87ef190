//! A skipped row does not count against a LIMIT, so the following ones move up.
//!
//! The reader has one row for each of the first candidates, and a claim replaces those whose place
//! a later candidate takes. When none is left, the query runs again with a higher limit.

use std::sync::Arc;

use meridian_sql_executor::Candidates;
use meridian_sql_types::SqlResult;
use parking_lot::Mutex;

use super::origin::Origin;
use super::{Changed, Claim, may_be_avoidable};

/// The least number of candidates that a further run asks for.
const MIN_FURTHER: usize = 32;

pub(super) struct Refill(Mutex<State>);

struct State {
    /// They only ever get further ones at their end.
    candidates: Arc<Candidates>,
    /// The number of the first one that the reader can get.
    start: usize,
    /// The LIMIT of the last further run.
    asked: usize,
    /// No further run would find others.
    is_complete: bool,
    /// For each claimed row, its candidate's number. Those beyond the reader's position are void.
    taken: Vec<usize>,
}

impl Refill {
    pub(super) fn new(candidates: Arc<Candidates>, start: usize) -> Self {
        Self(Mutex::new(State {
            candidates,
            start,
            asked: 0,
            is_complete: false,
            taken: Vec::new(),
        }))
    }

    /// The candidates, and the number of the next one for a reader that has passed so many rows.
    pub(super) fn after(&self, passed: usize) -> (Arc<Candidates>, usize) {
        let state = self.0.lock();
        let last = state.taken.iter().take(passed).next_back();
        (
            state.candidates.clone(),
            last.map_or(state.start, |last| last + 1),
        )
    }

    /// Finds candidates for `wanted` rows of the reader, from the number `first` on.
    pub(super) async fn claim(
        &self,
        claim: &mut Claim<'_>,
        origin: &Origin,
        (first, wanted): (usize, usize),
    ) -> SqlResult<Changed> {
        let count = claim.locked.candidates.keys().len();
        let wanted = wanted.min(count.saturating_sub(first));
        let (mut candidates, mut next) = self.after(first);
        let (mut rows, mut taken) = (Changed::new(), Vec::new());
        loop {
            let (mut changed, end) = claim.among(&candidates, (next, wanted - taken.len())).await?;
            for number in next..end {
                let place = first + taken.len();
                match changed.remove(&number) {
                    Some(None) => continue,
                    Some(rechecked) => _ = rows.insert(place, rechecked),
                    None if number == place => {}
                    None => {
                        let row = candidates.result(number).cloned();
                        claim.held.add_rows(row.as_slice())?;
                        rows.insert(place, row);
                    }
                }
                taken.push(number);
            }
            if taken.len() == wanted {
                break;
            }
            if claim.is_late() || self.0.lock().is_complete {
                rows.extend((first + taken.len()..count).map(|place| (place, None)));
                break;
            }
            let missing = wanted - taken.len();
            (candidates, next) = (self.extend(&candidates, missing, claim, origin).await?, end);
        }
        let mut state = self.0.lock();
        state.taken.truncate(first);
        state.taken.append(&mut taken);
        Ok(rows)
    }

    async fn extend(
        &self,
        known: &Candidates,
        missing: usize,
        claim: &Claim<'_>,
        origin: &Origin,
    ) -> SqlResult<Arc<Candidates>> {
        let passed = known.keys().len().max(self.0.lock().asked);
        let (frame, mut count) = (claim.frame, 2 * passed + MIN_FURTHER);
        let rows = match origin.first_rows(frame, claim.host, count).await {
            // The cause may be a row that the LIMIT never reaches.
            Err(error) if may_be_avoidable(&error) => {
                tracing::debug!(code = error.code, "a LIMIT is refilled without spare rows");
                count = passed + missing;
                origin.first_rows(frame, claim.host, count).await?
            }
            rows => rows?,
        };
        let is_complete = rows.len() < count;
        let candidates = Arc::new(known.extended(rows, origin.query.partners(), frame.run.memory.hold())?);
        let is_complete = is_complete || candidates.is_cut();
        let mut state = self.0.lock();
        (state.candidates, state.asked, state.is_complete) = (candidates.clone(), count, is_complete);
        Ok(candidates)
    }
}
