//! Takes the steps that [`decide`] chooses after a refused commit.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_sql_ir::catalog::{Catalog, Column, Object, Routine, keys};
use meridian_sql_pg_catalog::dependencies::mentioned;
use meridian_sql_transaction::retry::{Facts, Next, Rerun, decide};
use meridian_sql_transaction::{Usage, logged};
use meridian_sql_types::error::{Refusal, state};
use meridian_sql_types::{SqlError, SqlResult};

use super::Engine;
use super::catalog_merge::with_names_of;
use super::client::EngineSession;
use super::commit::Attempt;
use super::compatible::CoarseCheck;
use super::conflict::explained;
use super::conflict_queue::{Contender, deadlock_as_conflict};
use super::contention_stats::Phase;
use super::replay::NoReplay;
use super::transaction::{Concurrency, Redo, TransactionState, no_transaction};

/// After so many refusals, a row under FOR KEY SHARE is too busy, and its updates are held up.
const MAX_UNQUEUED: usize = 20;
/// The errors of a schema change that has lost the race for a name.
const NAME_IS_TAKEN: [&str; 6] = [
    state::DUPLICATE_COLUMN,
    state::DUPLICATE_DATABASE,
    state::DUPLICATE_FUNCTION,
    state::DUPLICATE_OBJECT,
    state::DUPLICATE_SCHEMA,
    state::DUPLICATE_TABLE,
];

impl EngineSession {
    /// Returns the step that has made the transaction ready for another commit.
    pub(super) async fn prepare_retry(
        &mut self,
        error: SqlError,
        attempt: &mut Option<Attempt>,
        rerun: Rerun,
        contender: &mut Contender,
    ) -> SqlResult<Next> {
        let (Some(open), Some(refusal)) = (&self.open, error.refusal()) else {
            return Err(error);
        };
        let usage = match refusal.key() {
            Some(key) => open.workspace.usage(key).await?,
            None => Usage::default(),
        };
        // A redo compares the catalog itself, and rows protect their derived keys.
        let is_exempt = refusal.key().is_some_and(|key| {
            keys::orders_schema_changes(key)
                || usage.is_written && (open.is_derived_key(key) || open.may_merge_descriptor(key))
        });
        let unawaited = refusal.key().filter(|key| open.has_skipped_grant(key));
        let record = refusal
            .key()
            .filter(|key| open.may_merge_record(key, &self.context));
        let obstacle = open
            .log
            .obstacle()
            .or_else(|| self.cursors.lock().no_replay.clone());
        let mut no_replay = obstacle.filter(|_| rerun == Rerun::Replay);
        let mut facts = Facts {
            incidental: attempt
                .as_ref()
                .and_then(|attempt| attempt.submission.incidental()),
            needs_key_since: usage.since.filter(|_| !is_exempt && unawaited.is_none()),
            is_about_catalog: refusal.key().is_some_and(|key| keys::orders_schema_changes(key)),
            can_redo: open.is_redoable() && open.workspace.snapshot().is_some(),
            is_load: contender.is_load || open.log.steps.iter().any(|step| step.is_load),
            ..Facts::default()
        };
        let (coarse, is_read_committed) = (open.coarse_check(refusal), open.is_read_committed());
        // A fence may also lie in a range that it has read.
        let coarse = coarse.filter(|check| *check != CoarseCheck::Publications || usage.since.is_none());
        if coarse == Some(CoarseCheck::Publications) {
            // A plain redo would keep the outdated events.
            facts.needs_key_since = Some(0);
        }
        if rerun == Rerun::Replay
            && contender.refusals.total == 0
            && let Some(key) = refusal.key().filter(|_| usage.is_written)
        {
            self.note_lost_row(key).await;
        }
        loop {
            let has_changed = facts
                .needs_key_since
                .is_some_and(|since| Some(since) < refusal.written_at());
            let refined = coarse.filter(|check| match check {
                CoarseCheck::Gate => true,
                _ if rerun == Rerun::Restart => false,
                // A replay is better for a writer without locks: its rows get the new defaults.
                CoarseCheck::Version | CoarseCheck::Publications => is_read_committed || no_replay.is_some(),
                CoarseCheck::Entry | CoarseCheck::Row => {
                    no_replay.is_some() && usage.is_written && has_changed
                }
                CoarseCheck::Guard => no_replay.is_some() && !usage.is_written && has_changed,
                CoarseCheck::KeyShare | CoarseCheck::Markers => true,
            });
            let merged = record.filter(|_| no_replay.is_some() && has_changed);
            facts.can_refine = refined.is_some() || merged.is_some();
            let needs_no_lock = !matches!(refined, None | Some(CoarseCheck::Version | CoarseCheck::Markers));
            facts.refusals = contender.refusals;
            facts.rerun = no_replay.is_none().then_some(rerun);
            let next = decide(refusal, &facts);
            if let Some(attempt) = attempt.take_if(|_| next != Next::Resubmit) {
                self.withdraw(attempt, refusal).await?;
            }
            let open = self.open.as_mut().ok_or_else(no_transaction)?;
            match next {
                Next::Resubmit => return Ok(next),
                Next::Wait
                    if needs_no_lock && unawaited.is_none() && contender.refusals.total < MAX_UNQUEUED =>
                {
                    contender.refusals.add(refusal);
                    open.begin.min_start = open.begin.min_start.max(refusal.written_at());
                    facts.waited = Some(0);
                }
                Next::Wait => {
                    let began = self.contention.begin_step();
                    let newest = match contender
                        .wait(&self.engine, open, (refusal, usage), rerun, &self.context)
                        .await
                    {
                        // The client knows of none of its locks, so they can be released.
                        Err(error)
                            if error.code == state::DEADLOCK_DETECTED
                                && rerun == Rerun::Restart
                                && contender.may_escape_deadlock(open) =>
                        {
                            open.release_locks().await;
                            0
                        }
                        waited => waited.map_err(|error| deadlock_as_conflict(error, &self.context))?,
                    };
                    self.contention.end_step(Phase::Queue, began);
                    // The winner may have a timestamp in the future. Until then every run loses.
                    open.begin.min_start = open.begin.min_start.max((newest > 0).then_some(newest));
                    facts.waited = Some(newest);
                    if std::mem::take(&mut contender.must_lock_writes) {
                        open.concurrency = Concurrency::ReadCommitted { locks_writes: true };
                        return self
                            .reopen_statement()
                            .await
                            .map(|()| Next::Rerun(Rerun::Restart));
                    }
                    if let Some(key) = unawaited
                        && !Box::pin(
                            self.engine
                                .pass_holders(open, std::slice::from_ref(key), &self.context),
                        )
                        .await?
                    {
                        facts.needs_key_since = usage.since.filter(|_| !is_exempt);
                    }
                }
                Next::Redo => {
                    let began = self.contention.retries();
                    facts.can_redo = self.engine.redo(open, rerun, refined).await?;
                    if let Some(check) = refined.filter(|_| facts.can_redo) {
                        facts.can_redo = self.engine.refine(open, check, refusal, &self.context).await?;
                    }
                    if let Some(key) = merged.filter(|_| facts.can_redo) {
                        let passed = Box::pin(self.engine.merge_records(open, key, &self.context)).await;
                        facts.can_redo =
                            logged(passed, "merge the records of roles and databases") == Some(true);
                    }
                    self.contention.end_step(Phase::Redo, began);
                    if facts.can_redo {
                        return Ok(next);
                    }
                }
                Next::Rerun(Rerun::Restart) => {
                    self.reopen_statement().await?;
                    return Ok(next);
                }
                Next::Rerun(Rerun::Replay) => {
                    let began = self.contention.retries();
                    let replayed = self.replay().await;
                    self.contention.end_step(Phase::Replay, began);
                    match replayed {
                        Ok(()) => return Ok(next),
                        Err(NoReplay::Failed(failed)) if failed.is_refusal() => {
                            contender.refusals.keyless += 1
                        }
                        Err(reason) => no_replay = Some(reason),
                    }
                }
                Next::Fail => {
                    if facts.can_redo && facts.waited.is_none()
                        || matches!(refined, Some(CoarseCheck::Entry | CoarseCheck::Row))
                    {
                        contender.note(refusal, usage);
                    }
                    let is_block = self.block.is_explicit();
                    return Err(failure(error, no_replay, is_block, is_read_committed));
                }
            }
        }
    }

    /// Replaces the transaction of an autocommit statement by a new one, in which it runs again.
    pub(super) async fn reopen_statement(&mut self) -> SqlResult<()> {
        let open = self.open.as_mut().ok_or_else(no_transaction)?;
        self.contention.reruns();
        let again = self.engine.reopen(open).await?;
        if let Some(before) = open.log.sequences_before.get() {
            self.sequences.lock().clone_from(before);
        }
        self.cursors.undo(0, &self.context.objects)?;
        std::mem::replace(open, again).txn.rollback().await;
        Ok(())
    }

    /// Names the row of a conflict for the client, whose own retry will queue for it.
    pub(super) fn give_up(&mut self, mut error: SqlError, contender: &Contender) -> SqlError {
        NoReplay::RetryRefused.explain(&mut error);
        match (&self.open, error.refusal()) {
            (Some(open), Some(refusal)) if *refusal != Refusal::LostLock => {
                self.last_conflict = contender
                    .last_conflict(&self.engine, open)
                    .filter(|_| !self.block.hot.has_found_earlier_rows);
                explained(error, open, &self.context)
            }
            _ => error,
        }
    }
}

/// The error of a commit that is not retried any further.
fn failure(refused: SqlError, reason: Option<NoReplay>, is_block: bool, is_read_committed: bool) -> SqlError {
    match reason.unwrap_or(NoReplay::Exhausted) {
        _ if refused.refusal() == Some(&Refusal::LostLock) => refused,
        // Running it again would give the client this error.
        NoReplay::Failed(error) if error.code.starts_with("23") && (!is_block || is_read_committed) => *error,
        NoReplay::Failed(error) if NAME_IS_TAKEN.contains(&error.code) && !is_block => *error,
        NoReplay::Failed(error) if error.code == state::DEADLOCK_DETECTED && is_read_committed => *error,
        reason => refused.hint(reason.hint()),
    }
}

/// Whether the statements that have run with `before` may have other results in `latest`.
fn has_outdated_objects(open: &TransactionState, before: &Arc<Catalog>, latest: &Catalog) -> bool {
    let used = open.used_objects(before);
    let renamed = LazyCell::new(|| with_names_of(before, latest));
    let in_definitions = LazyCell::new(|| {
        let locked = open.scope.locks.uses().into_iter();
        let tables = locked.filter_map(|it| before.object(before.table_stored_at(it.lock.storage)?.oid));
        let mut holders = Vec::from_iter(tables.chain(used.iter().copied()));
        let types = before.nested_types(holders.iter().flat_map(|holder| holder.used_types()));
        holders.extend(
            types
                .into_iter()
                .filter_map(|ty| before.object(before.type_holder(ty)?)),
        );
        BTreeSet::from_iter(holders.into_iter().flat_map(|holder| mentioned(before, holder)))
    });
    used.iter().any(|old| {
        let Some(now) = latest.object(old.oid()) else {
            return true;
        };
        let schema = before.schema_name(old.schema());
        let is_renamed = (schema, old.name()) != (latest.schema_name(now.schema()), now.name());
        // Nothing records whether a statement has also named a routine that a definition calls. As
        // for columns, a name that is gone passes.
        let needs_no_name = |routine: &Arc<Routine>| {
            let namesakes = |catalog: &Catalog| {
                let named = catalog.routines_named(&routine.name);
                let in_schema = named.filter(|it| catalog.schema_name(it.schema) == schema);
                BTreeSet::from_iter(in_schema.map(|it| it.oid))
            };
            in_definitions.contains(&routine.oid) && namesakes(latest).is_subset(&namesakes(before))
        };
        let followed = || (*renamed).as_ref()?.in_definitions.object(old.oid()).cloned();
        // The owner decides which policies apply.
        old.owner() != now.owner()
            || is_renamed && !old.as_routine().is_some_and(needs_no_name)
            || is_replaced(old, now) && followed().is_none_or(|old| is_replaced(&old, now))
            || old.columns().any(|column| has_other_meaning(column, now))
    })
}

/// Whether the name of `old` stands for other values, or another order of them, in the relation
/// `now`. A name that is gone passes: nothing records which columns were read, and dropping an
/// unused one must fail no transaction.
fn has_other_meaning(old: &Column, now: &Object) -> bool {
    let named = now.columns().find(|column| column.name == old.name);
    named.is_some_and(|now| (old.id, &old.collation) != (now.id, &now.collation))
}

/// Whether a table has other rows or policies, or a view or routine computes something else.
fn is_replaced(old: &Object, now: &Object) -> bool {
    match (old, now) {
        (Object::View(old), Object::View(now)) => {
            (&old.query, &old.options, &old.triggers) != (&now.query, &now.options, &now.triggers)
        }
        (Object::Routine(old), Object::Routine(now)) => {
            (&old.body, &old.standard_body) != (&now.body, &now.standard_body)
                || (&old.parameters, &old.aggregate) != (&now.parameters, &now.aggregate)
                || (old.is_strict, &old.settings) != (now.is_strict, &now.settings)
                || old.is_security_definer != now.is_security_definer
        }
        (Object::Table(old), Object::Table(now)) => {
            old.storage != now.storage || old.row_security != now.row_security
        }
        _ => false,
    }
}

impl Engine {
    /// Replaces the store's transaction by one with the same writes and a newer snapshot. Returns
    /// `false` if only a rerun can go on.
    async fn redo(
        &self,
        open: &mut TransactionState,
        rerun: Rerun,
        refined: Option<CoarseCheck>,
    ) -> SqlResult<bool> {
        let locked = open.locks.all();
        if !open.workspace.rebase(open.begin.min_start).await? {
            return Ok(false);
        }
        let latest = self
            .load_catalog(&open.workspace.committed(), &open.before)
            .await?;
        // A statement that can restart should see every definition that may concern it.
        if rerun == Rerun::Restart && !latest.has_permanent_objects_of(&open.before) {
            return Ok(false);
        }
        if open.begin.serializable {
            // Earlier statements ran with the snapshot's policies, later ones with the overlay.
            let original = open.before.without_overlay();
            for before in original.iter().chain([&open.before]) {
                if has_outdated_objects(open, before, &latest) {
                    return Ok(false);
                }
            }
        }
        open.locked = locked;
        open.redo = Redo::Done;
        // Its schema changes must not overwrite those of others, and a refit reads this snapshot.
        // So does a new check of references, which must not use an index that was rebuilt since.
        let must_follow = open.changes_schema()
            || open.needs_refit()
            || matches!(
                refined,
                Some(
                    CoarseCheck::Version
                        | CoarseCheck::Publications
                        | CoarseCheck::Entry
                        | CoarseCheck::Guard
                )
            );
        let fits = !must_follow || open.follow_catalog(&latest);
        open.check_versions();
        Ok(fits)
    }
}
