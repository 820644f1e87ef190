//! A skipped row does not count against a LIMIT, so further ones follow the rows of the reader.
//!
//! They come from the query itself, which has paused at its LIMIT. A claim returns them as changes
//! of the rows with the next numbers.
//!
//! A claim comes again after its statement was undone, but the query cannot go back.
//!
//! | while it computed the rows, the query has | the next claim |
//! |---|---|
//! | done nothing that was undone | returns the same results |
//! | locked, notified, changed settings or descriptors | rechecks each row, which does so again |
//! | also done what no rollback undoes, or has written | fails with 40001 |

use std::sync::Arc;

use meridian_sql_executor::{BATCH, Candidates, LockingQuery};
use meridian_sql_types::SqlResult;
use meridian_sql_types::error::Refusal;
use parking_lot::Mutex;

use super::{Changed, Claim};

/// The least number of further rows to compute, if nothing can tell that some are not needed.
const MIN_FURTHER: usize = 32;

pub(super) struct Refill(Mutex<State>);

struct State {
    /// The candidates of each part, with the number of the first.
    parts: Vec<(usize, Arc<Candidates>)>,
    /// A claim takes it out to compute a part. After a cancellation it stays lost.
    query: Option<LockingQuery>,
    /// The numbers of the skipped candidates. Those from the reader's position on are void.
    skipped: Vec<usize>,
    /// The position of the last claim during which the query has written, or met an outdated row.
    acted_at: Option<usize>,
    /// That of the last one during which it has done something else that a restart undoes.
    undone_at: Option<usize>,
    /// That of the last one during which it has done what no rollback undoes.
    lasting_at: Option<usize>,
}

impl State {
    /// The number after the last known candidate.
    fn end(&self) -> usize {
        self.parts.last().map_or(0, |(start, part)| start + part.count())
    }

    /// The part that has the candidate with this number.
    fn part_of(&self, number: usize) -> Option<(usize, Arc<Candidates>)> {
        let after = self.parts.partition_point(|(start, _)| *start <= number);
        self.parts[..after]
            .last()
            .filter(|_| number < self.end())
            .cloned()
    }

    /// Whether a claim from this number on must compute its rows again.
    fn rechecks_all(&self, first: usize) -> SqlResult<bool> {
        let is_ahead = |at: Option<usize>| at.is_some_and(|at| at >= first);
        if is_ahead(self.acted_at) || is_ahead(self.undone_at) && is_ahead(self.lasting_at) {
            let cause = "A row has changed since the query began, and the query cannot repeat its effects.";
            return Err(Refusal::Outdated.error().detail(cause));
        }
        Ok(is_ahead(self.undone_at))
    }

    fn goes_on(&self) -> bool {
        self.query.as_ref().is_none_or(LockingQuery::goes_on)
    }
}

impl Refill {
    pub(super) fn new(first: Arc<Candidates>, query: LockingQuery) -> Self {
        Self(Mutex::new(State {
            parts: vec![(0, first)],
            query: Some(query),
            skipped: Vec::new(),
            acted_at: None,
            undone_at: None,
            lasting_at: None,
        }))
    }

    /// The reader has passed the first part without a claim, and has skipped so many of it.
    pub(super) fn note_skipped(&self, count: usize) {
        self.0.lock().skipped = Vec::from_iter(0..count);
    }

    /// How many candidates before this number are skipped.
    pub(super) fn skipped_before(&self, number: usize) -> usize {
        self.0.lock().skipped.partition_point(|skipped| *skipped < number)
    }

    /// Whether the next claim from this number on computes again all that the last one has.
    pub(super) fn repeats_all(&self, first: usize) -> bool {
        let state = self.0.lock();
        let has_extended = matches!(state.parts[..], [_, .., (start, _)] if start >= first);
        !has_extended || state.rechecks_all(first).unwrap_or(false)
    }

    /// Claims candidates from the number `first` on, until `wanted` remain. Also returns whether
    /// further ones may follow those of the query's first part.
    pub(super) async fn claim(
        &self,
        claim: &mut Claim<'_>,
        (first, mut wanted): (usize, usize),
    ) -> SqlResult<(Changed, bool)> {
        claim.rechecks_all = self.0.lock().rechecks_all(first)?;
        let (limit, has_ties) = claim.locked.candidates.limit();
        let earlier = self.skipped_before(first);
        let (mut rows, mut skipped, mut next) = (Changed::new(), Vec::new(), first);
        let left = |next: usize, skipped: usize| limit.saturating_sub(next - earlier - skipped);
        while wanted > 0 {
            let left = left(next, skipped.len());
            let Some((start, part)) = self.0.lock().part_of(next) else {
                if left == 0 || claim.is_late() || !self.0.lock().goes_on() {
                    break;
                }
                self.extend(claim, first, left.min(wanted)).await?;
                continue;
            };
            // A part ends with all ties of its last row, so it counts as a whole.
            let allowed = match has_ties && (left > 0 || next > start) {
                true => wanted,
                false => left.min(wanted),
            };
            if allowed == 0 {
                break;
            }
            let (mut changed, end) = claim.among(&part, (next - start, allowed)).await?;
            for number in next - start..end {
                match changed.remove(&number) {
                    Some(None) => {
                        skipped.push(start + number);
                        continue;
                    }
                    Some(rechecked) => _ = rows.insert(start + number, rechecked),
                    None if start == 0 => {}
                    None => {
                        let row = part.result(number).cloned();
                        claim.held.add_rows(row.as_slice())?;
                        rows.insert(start + number, row);
                    }
                }
                wanted -= 1;
            }
            next = start + end;
        }
        let mut state = self.0.lock();
        let end = state.end();
        // The reader may have places for the other candidates, from a claim that was undone.
        let others = (next..end).filter(|_| wanted > 0);
        rows.extend(skipped.iter().copied().chain(others).map(|number| (number, None)));
        state.skipped.truncate(earlier);
        state.skipped.extend(&skipped);
        let has_room = left(next, skipped.len()) > 0 || has_ties && next < end;
        Ok((rows, wanted == 0 && has_room && !state.skipped.is_empty()))
    }

    /// Computes a further part for a claim from the number `first` on.
    async fn extend(&self, claim: &Claim<'_>, first: usize, missing: usize) -> SqlResult<()> {
        let (query, known) = {
            let mut state = self.0.lock();
            (state.query.take(), state.end())
        };
        let lost = "An earlier fetch has ended before its query could find further rows.";
        let mut query = query.ok_or_else(|| Refusal::Outdated.error().detail(lost))?;
        let count = match claim.locked.can_compute_ahead() {
            true => missing.max(known.clamp(MIN_FURTHER, BATCH)),
            false => missing,
        };
        let (scope, requests) = (&claim.frame.run.transaction, &claim.frame.env.context.requests);
        let acted = || (scope.written.mark(), scope.held.is_outdated());
        let undone = || {
            (
                scope.held.mark(),
                scope.signals.lock().mark(),
                scope.descriptors.read(Clone::clone),
                requests.lock().clone(),
            )
        };
        let before = (acted(), undone(), query.lasting_calls());
        let _kept = claim.host.keep_catalogs();
        let part = query.further(count.min(BATCH)).await;
        let mut state = self.0.lock();
        if acted() != before.0 {
            state.acted_at = Some(first);
        }
        if undone() != before.1 {
            state.undone_at = Some(first);
        }
        if query.lasting_calls() != before.2 {
            state.lasting_at = Some(first);
        }
        state.query = Some(query);
        let part = part?.filter(|part| part.count() > 0);
        state.parts.extend(part.map(|part| (known, Arc::new(part))));
        Ok(())
    }
}
