//! Queues of constraint checks that are deferred to the end of a statement or transaction, however
//! many they are.

use std::collections::HashSet;
use std::sync::Arc;

use futures::TryStreamExt;
use meridian_sql_ir::expr::Env;
use meridian_sql_types::memory::size;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use crate::locks::LAST_TURN;
use crate::sort::HashKey;
use crate::spill::{Tape, TapeWriter};
use crate::triggers::EventLog;
use crate::{BATCH_BYTES, CheckKind, ConstraintModes, ExecutionContext, PendingCheck, Place, pause};

/// About so many checks run together, and so many stay in memory.
pub(crate) const CHUNK_CHECKS: usize = 4_096;
/// COPY remembers so many of the values for which it has queued a check.
const MAX_SEEN: usize = 4 * CHUNK_CHECKS;

/// Checks in the order of their arrival. Clones share what is spilled.
#[derive(Clone, Default)]
pub struct Checks {
    spilled: Vec<Segment>,
    pub(crate) recent: Vec<PendingCheck>,
    /// At least what the values of `recent` have allocated.
    recent_bytes: usize,
    /// Which events of triggers among them have yet to fire.
    pub(crate) events: EventLog,
}

#[derive(Clone)]
struct Segment {
    tape: Arc<Tape>,
    /// How many of its first checks count.
    len: usize,
    /// The first check of each kind and constraint, with its position.
    firsts: Vec<(usize, PendingCheck)>,
}

impl PendingCheck {
    /// As a row: its kind, its table, its constraint, its place, the number of its values, these,
    /// and the key.
    fn write(&self, tape: &mut TapeWriter) -> SqlResult<()> {
        let (table, key) = self.id;
        let count = Datum::Int8(self.values.len().try_into().unwrap_or_default());
        let kind = Datum::Int4(self.kind as i32);
        let head = [
            kind,
            Datum::Oid(table),
            Datum::Oid(key),
            self.place.to_datum(),
            count,
        ];
        tape.push(head.iter().chain(&self.values).chain(&self.row))
            .map(drop)
    }

    fn read(written: &[Datum]) -> Option<Self> {
        use crate::CheckKind::{Children, Exclusion, Parent, Restrict, Trigger, Unique};
        let (
            [
                Datum::Int4(kind),
                Datum::Oid(table),
                Datum::Oid(key),
                place,
                Datum::Int8(count),
            ],
            rest,
        ) = written.split_first_chunk()?
        else {
            return None;
        };
        let (values, row) = rest.split_at_checked((*count).try_into().ok()?)?;
        let kinds = [Parent, Children, Restrict, Trigger, Unique, Exclusion];
        Some(Self {
            kind: kinds.into_iter().find(|known| *known as i32 == *kind)?,
            id: (*table, *key),
            values: values.to_vec(),
            row: row.to_vec(),
            place: Place::from_datum(place),
        })
    }
}

impl Extend<PendingCheck> for Checks {
    fn extend<I: IntoIterator<Item = PendingCheck>>(&mut self, checks: I) {
        checks.into_iter().for_each(|check| self.push(check));
    }
}

impl Checks {
    /// How many there are.
    pub fn len(&self) -> usize {
        self.recent.len() + self.spilled.iter().map(|segment| segment.len).sum::<usize>()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.recent.is_empty() && self.spilled.is_empty()
    }

    /// Keeps only the first ones.
    pub fn truncate(&mut self, mut len: usize) {
        self.events.truncate(len);
        self.spilled.retain_mut(|segment| {
            segment.len = segment.len.min(len);
            len -= segment.len;
            segment.len > 0
        });
        self.recent.truncate(len);
    }

    /// At least one of each kind and constraint, apart from the events of triggers.
    pub fn examples(&self) -> impl Iterator<Item = &PendingCheck> {
        let firsts = self.spilled.iter().flat_map(|segment| {
            let counted = segment
                .firsts
                .iter()
                .filter(|(position, _)| *position < segment.len);
            counted.map(|(_, check)| check)
        });
        firsts.chain(&self.recent)
    }

    pub(crate) fn push(&mut self, check: PendingCheck) {
        let spilled = self.spilled.iter().map(|segment| segment.len);
        self.events
            .note(&check, || self.recent.len() + spilled.sum::<usize>());
        self.recent_bytes += check.values.iter().map(size::heap).sum::<usize>();
        self.recent.push(check);
    }

    /// Spills checks to the transaction's temporary file if there are many.
    /// [`ExecutionContext::flush_spilled`] must follow soon.
    pub(crate) fn limit(&mut self, run: &ExecutionContext, env: &Env) -> SqlResult<()> {
        if self.recent.len() < 2 || run.session.temp_space.is_none() {
            return Ok(());
        }
        let limit = run.chunk_rows(CHUNK_CHECKS, env);
        if self.recent.len() < limit && self.recent_bytes < BATCH_BYTES {
            return Ok(());
        }
        // Triggers and foreign keys take turns only within a chunk.
        run.leave_order();
        let mut segments = Vec::new();
        for checks in self.recent.chunks(2 * limit) {
            let mut tape = TapeWriter::new(run.transaction_spill(env));
            let mut firsts: Vec<(usize, PendingCheck)> = Vec::new();
            for (position, check) in checks.iter().enumerate() {
                check.write(&mut tape)?;
                let kind = |check: &PendingCheck| (check.kind, check.id);
                let is_event = check.kind == CheckKind::Trigger;
                if !is_event && firsts.iter().all(|(_, first)| kind(first) != kind(check)) {
                    firsts.push((position, check.clone()));
                }
            }
            let (tape, len) = (tape.close()?, checks.len());
            segments.push(Segment { tape, len, firsts });
        }
        self.spilled.append(&mut segments);
        (self.recent, self.recent_bytes) = (Vec::new(), 0);
        Ok(())
    }

    /// A copy that begins at or before a position, and the position of its first check.
    pub(crate) fn since(&self, position: usize) -> (usize, Self) {
        let (mut start, mut copy) = (0, Self::default());
        for segment in &self.spilled {
            match copy.spilled.is_empty() && start + segment.len <= position {
                true => start += segment.len,
                false => copy.spilled.push(segment.clone()),
            }
        }
        let skipped = if copy.spilled.is_empty() {
            position - start
        } else {
            0
        };
        copy.recent = self.recent.get(skipped..).unwrap_or_default().to_vec();
        (start + skipped, copy)
    }

    /// Takes them chunk by chunk.
    pub(crate) fn into_chunks(self) -> CheckChunks {
        CheckChunks {
            spilled: self.spilled.into_iter(),
            recent: self.recent,
        }
    }
}

pub(crate) struct CheckChunks {
    spilled: std::vec::IntoIter<Segment>,
    recent: Vec<PendingCheck>,
}

impl CheckChunks {
    pub(crate) async fn next(&mut self) -> SqlResult<Option<Vec<PendingCheck>>> {
        let Some(Segment { tape, len, .. }) = self.spilled.next() else {
            return Ok(Some(std::mem::take(&mut self.recent)).filter(|recent| !recent.is_empty()));
        };
        pause().await;
        let (mut checks, mut rows) = (Vec::with_capacity(tape.len()), tape.rows());
        while let Some(batch) = rows.try_next().await? {
            for row in batch {
                let check = PendingCheck::read(&row);
                checks.push(check.ok_or_else(|| SqlError::internal("a spilled check is damaged"))?);
            }
        }
        checks.truncate(len);
        Ok(Some(checks))
    }
}

/// The checks of a COPY. They wait for its end, because a row may refer to a later one.
#[derive(Default)]
pub(crate) struct PostponedChecks {
    checks: Checks,
    /// COPY changes no row that it has written, so one check for each value is enough.
    seen: HashSet<(Oid, HashKey)>,
}

impl ExecutionContext {
    /// From now on, the checks of statements wait for [`Self::end_postponing`].
    pub fn begin_postponing(&self) {
        *self.postponed.lock() = Some(PostponedChecks::default());
    }

    /// Runs the checks that were postponed, and the AFTER triggers.
    pub async fn end_postponing(&self, env: &Arc<Env>) -> SqlResult<()> {
        let postponed = self.postponed.lock().take().unwrap_or_default();
        self.check_all(postponed.checks, false, env).await?;
        Box::pin(self.fire_after(env)).await
    }

    /// Returns the checks that are due now.
    fn postpone(&self, checks: Vec<PendingCheck>, env: &Env) -> SqlResult<Vec<PendingCheck>> {
        let Some(PostponedChecks { checks: kept, seen }) = &mut *self.postponed.lock() else {
            return Ok(checks);
        };
        if seen.len() > MAX_SEEN {
            seen.clear();
        }
        kept.extend(checks.into_iter().filter(|check| match check.kind {
            CheckKind::Parent => seen.insert((check.id.1, HashKey(check.values.clone()))),
            _ => true,
        }));
        kept.limit(self, env).map(|()| Vec::new())
    }

    /// Runs the checks of a statement, or defers them to the end of COPY or of the transaction.
    pub(crate) async fn check_or_defer(&self, checks: Checks, env: &Arc<Env>) -> SqlResult<()> {
        let is_long = self.show_checking(&checks, env);
        let mut chunks = checks.into_chunks();
        while let Some(mut checks) = chunks.next().await? {
            env.context.progress.advance(usize::from(is_long) * checks.len());
            {
                let (modes, mut deferred) = (
                    self.transaction.constraints.lock(),
                    self.transaction.deferred.lock(),
                );
                let later = checks.extract_if(.., |check| modes.defers(check, &env.catalog));
                deferred.extend(later.map(|check| self.with_deferred_place(check)));
                deferred.limit(self, env)?;
            }
            self.check(self.postpone(checks, env)?, env).await?;
        }
        Ok(())
    }

    /// Runs the deferred checks: those that these modes no longer defer, or at the commit all.
    /// `keeps_all`: they stay, because a rollback may undo what satisfies them now.
    pub async fn check_deferred(
        &self,
        modes: Option<&ConstraintModes>,
        keeps_all: bool,
        env: &Arc<Env>,
    ) -> SqlResult<()> {
        Box::pin(self.fire_deferred(modes, env)).await?;
        let deferred = self.transaction.deferred.lock().clone();
        let Some(modes) = modes else {
            self.check_all(deferred, true, env).await?;
            let rechecks = self.transaction.rechecks.lock().clone();
            return self.check_all(rechecks, false, env).await;
        };
        let (events, mut positions) = (deferred.events.clone(), 0..);
        let (mut chunks, mut waiting) = (deferred.into_chunks(), Checks::default());
        while let Some(mut checks) = chunks.next().await? {
            checks.retain(|check| positions.next().is_some_and(|at| !events.is_spent(check, at)));
            let later = checks.extract_if(.., |check| modes.defers(check, &env.catalog));
            waiting.extend(later.filter(|_| !keeps_all));
            waiting.limit(self, env)?;
            self.check(self.without_retracted(checks, env).await?, env)
                .await?;
        }
        self.reach_turn(LAST_TURN);
        if !keeps_all {
            *self.transaction.deferred.lock() = waiting;
        }
        Ok(())
    }

    /// `are_deferred`: each is for one row. A postponed one stands for all rows with its values.
    async fn check_all(&self, checks: Checks, are_deferred: bool, env: &Arc<Env>) -> SqlResult<()> {
        let is_long = self.show_checking(&checks, env);
        let mut chunks = checks.into_chunks();
        while let Some(mut checks) = chunks.next().await? {
            env.context.progress.advance(usize::from(is_long) * checks.len());
            if are_deferred {
                checks = self.without_retracted(checks, env).await?;
            }
            self.check(checks, env).await?;
        }
        Ok(())
    }

    /// Shows many checks as a phase of their own, and returns whether they are so many.
    fn show_checking(&self, checks: &Checks, env: &Env) -> bool {
        let is_long = !checks.spilled.is_empty() && self.postponed.lock().is_none();
        if is_long {
            let total = Some(checks.len() as u64);
            env.context
                .progress
                .update(|shown| shown.enter("checking constraints", total));
        }
        is_long
    }
}
