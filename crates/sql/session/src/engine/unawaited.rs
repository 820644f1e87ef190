//! Makes up at the commit for locks that statements have not awaited (R23b).
//!
//! If such a lock was refused, so is the commit, which then waits for it. A replay could fail over
//! unrelated results, so the transaction first checks only what the lock would have protected:
//!
//! | the key is | if the holder has spoilt it | otherwise |
//! |---|---|---|
//! | a new unique key | 23505 | the usual retry |
//! | the guard of a referenced row | 23503 | the commit passes the holder's |
//! | the version of a table | the usual retry | if it has not read the table, `compatible` counts its lock from the grant |

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_executor::{Reference, Waiting, constraint_names, lock_on, wait_event};
use meridian_sql_ir::catalog::{Table, keys};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::store::{Begin, read_key};
use meridian_sql_transaction::logged;
use meridian_sql_types::error::state;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};
use meridian_types::LockMode;
use meridian_types::mutation::{PATHS, Rule, is_broken};

use super::Engine;
use super::client::EngineSession;
use super::conflict_queue::{has_ended_wait, index_with};
use super::plans::Properties;
use super::replay::NoReplay;
use super::statement::Command;
use super::transaction::TransactionState;

impl TransactionState {
    /// Whether the commit has all means to make up for a refused lock.
    pub(super) fn may_skip_grants(&self) -> bool {
        self.workspace.has_weak_locks() && self.log.obstacle().is_none() && !self.changes_schema()
    }

    /// Whether a statement has gone on without the grant for this key.
    pub(super) fn has_skipped_grant(&self, key: &Bytes) -> bool {
        self.scope.premises.lock().keys.contains(key)
    }

    /// Whether a statement that runs now only reads, and can see no write that a replay repeats.
    pub(super) fn is_leading_query(&self, statement: &Properties) -> bool {
        self.locks_writes()
            && statement.command == Command::Select
            && statement.cursor.is_none()
            && !(statement.writes || statement.locks || statement.may_have_effects)
            && !self.changes_schema()
            && self.scope.written_tables.lock().is_empty()
    }

    /// With ROW SHARE, a commit would pass the lock that has kept ROW EXCLUSIVE from it (R24).
    pub(super) fn check_share_gates(&self) {
        let held = &self.scope.held;
        let unconfirmed = held.unconfirmed();
        for lock in unconfirmed
            .iter()
            .filter(|lock| lock.mode == LockMode::RowExclusive)
        {
            let weaker = lock_on(lock.key.0.clone(), LockMode::RowShare);
            if let Some(storage) = keys::storage(&lock.key.0)
                && (held.has(&weaker) || unconfirmed.contains(&weaker))
            {
                self.workspace.check_key_since(
                    keys::share_gate(storage),
                    self.workspace.snapshot().unwrap_or_default(),
                );
            }
        }
    }

    /// Counts each lock from the snapshot of `now`, if it can. Returns whether that holds for all.
    async fn note_late_grants(&mut self, skipped: &[Bytes], now: &Self, env: &Env) -> SqlResult<bool> {
        let mut are_passed = true;
        self.workspace.note_layers_of(&now.workspace);
        for key in skipped {
            let is_tolerated = self.tolerates(key, now, env).await?;
            let granted = now.workspace.snapshot().filter(|_| is_tolerated);
            if let Some(storage) = keys::storage(key).filter(|storage| *key == keys::table_version(*storage))
            {
                self.refined.late_grants.insert(storage, granted);
            } else if let Some(floor) = granted {
                self.workspace.set_floor(key.clone(), floor);
            }
            are_passed &= granted.is_some();
        }
        Ok(are_passed)
    }

    /// Whether the holders of a key have spoilt none of its rows, up to the snapshot of `now`.
    async fn tolerates(&self, key: &Bytes, now: &Self, env: &Env) -> SqlResult<bool> {
        let Some(table) = keys::storage(key).and_then(|storage| now.shared_table(storage)) else {
            return Ok(false);
        };
        if self.workspace.usage(key).await?.is_written {
            let is_taken = read_key(&*now.txn, key.clone(), false).await?.is_some();
            return match index_with(&now.before, key).filter(|_| is_taken) {
                Some((_, index)) => Err(duplicate(table, &index.name, key, env)),
                None => Ok(false),
            };
        }
        let Some(references) = self.references_behind(key, table) else {
            return Ok(false);
        };
        if references.is_empty() || is_broken(Rule::UnawaitedReference) {
            return Ok(true);
        }
        let wanted: Vec<Bytes> = references.iter().map(|reference| reference.key.clone()).collect();
        // After a REINDEX, the old entries no longer tell which rows exist.
        if wanted.iter().any(|key| index_with(&now.before, key).is_none()) {
            return Ok(false);
        }
        let found = now.txn.get(wanted, false).await?;
        for (reference, value) in references.into_iter().zip(found) {
            let is_same = value.is_some() && (reference.entry.is_none() || reference.entry == value);
            if is_same || self.workspace.usage(&reference.key).await?.is_written {
                continue;
            }
            let is_missing = value.is_none() && keys::is_guard(key);
            return orphan(table, reference.constraint, env)
                .filter(|_| is_missing)
                .map_or(Ok(false), Err);
        }
        Ok(true)
    }

    /// The referenced rows that the check of a guard or version protects. `None`: it protects more.
    fn references_behind(&self, key: &Bytes, table: &Table) -> Option<Vec<Reference>> {
        let (locks, premises) = (&self.scope.locks, self.scope.premises.lock());
        let references = premises.references().filter(|_| !self.changes_schema())?.iter();
        if keys::is_guard(key) {
            let is_locked = locks.rows().iter().any(|row| keys::guard(&row.key) == *key);
            let of_row = references.filter(|reference| reference.guard == *key);
            return (!is_locked).then(|| of_row.cloned().collect());
        }
        let is_blind = *key == keys::table_version(table.storage)
            && !locks.has_read(table.storage)
            && locks.tables().iter().all(|lock| lock.storage != table.storage);
        let of_table = references.filter(|reference| keys::storage(&reference.key) == Some(table.storage));
        is_blind.then(|| of_table.cloned().collect())
    }
}

impl EngineSession {
    /// Does now what a refused commit would do, because one with a token is not replayed.
    pub(super) async fn confirm_skipped_grants(&mut self) -> SqlResult<()> {
        let Some(open) = self.open.as_mut().filter(|open| !open.workspace.has_token()) else {
            return Ok(());
        };
        let skipped = Vec::from_iter(open.scope.premises.lock().keys.iter().cloned());
        if skipped.is_empty() {
            return Ok(());
        }
        let grant = {
            let locks = open.scope.held.unconfirmed();
            let _shown = self.context.backend.show_wait(wait_event(&locks));
            open.scope
                .held
                .take(locks, Vec::new(), Waiting::of(&self.context))
                .await?
        };
        let newest = grant.map(|grant| grant.newest.0).filter(|newest| *newest > 0);
        open.begin.min_start = open.begin.min_start.max(newest);
        let is_unchanged = self.engine.are_unchanged(open, &skipped).await;
        if logged(is_unchanged, "look for the writes of earlier lock holders") == Some(true) {
            return Ok(());
        }
        self.engine.pass_holders(open, &skipped, &self.context).await?;
        if open.log.obstacle().is_some() || self.has_unread_result() {
            return Ok(());
        }
        match Box::pin(self.replay()).await {
            Err(NoReplay::Failed(error)) if error.code.starts_with("23") || has_ended_wait(&error) => {
                Err(*error)
            }
            // If a result differs, the commit may still pass with the rows as they are.
            _ => Ok(()),
        }
    }
}

impl Engine {
    /// Whether nobody has written these keys since the transaction began, not even in a layer.
    async fn are_unchanged(&self, open: &TransactionState, skipped: &[Bytes]) -> SqlResult<bool> {
        let fences = skipped
            .iter()
            .filter_map(|key| keys::storage(key).map(keys::fence));
        let asked: BTreeSet<Bytes> = fences.chain(skipped.iter().cloned()).collect();
        let begin = Begin {
            min_start: open.begin.min_start,
            ..Begin::only_reading()
        };
        let now = self.store.begin(begin).await?;
        let Some(storage) = now.validation() else {
            return Ok(false);
        };
        let change = storage
            .first_change(open.workspace.first_snapshot(), Vec::from_iter(asked), Vec::new())
            .await;
        now.rollback().await;
        Ok(change?.is_none())
    }

    /// After the wait for keys whose grants were skipped: returns whether a redo can pass what
    /// their holders have committed, or fails as the statement would have.
    pub(super) async fn pass_holders(
        &self,
        open: &mut TransactionState,
        skipped: &[Bytes],
        context: &Arc<Context>,
    ) -> SqlResult<bool> {
        tracing::trace!(target: PATHS, path = "late-grant");
        let now = self.reopen(open).await?;
        let env = Env::new(context.clone(), now.before.clone());
        let passed = open.note_late_grants(skipped, &now, &env).await;
        now.txn.rollback().await;
        passed
    }
}

pub(super) fn duplicate(table: &Table, index: &str, key: &[u8], env: &Env) -> SqlError {
    let what = format!("duplicate key value violates unique constraint \"{index}\"");
    let mut error = SqlError::new(state::UNIQUE_VIOLATION, what).names(constraint_names(table, index, env));
    error.detail = super::conflict::row(table, key, env).map(|row| format!("Key {row} already exists."));
    error
}

/// `None`: the foreign key was dropped.
fn orphan(parent: &Table, constraint: Oid, env: &Env) -> Option<SqlError> {
    let (child, key) = env
        .catalog
        .references_to(parent.oid)
        .find(|(_, key)| key.oid == constraint)?;
    let what = format!(
        "insert or update on table \"{}\" violates foreign key constraint \"{}\"",
        child.name, key.name
    );
    let error =
        SqlError::new(state::FOREIGN_KEY_VIOLATION, what).names(constraint_names(child, &key.name, env));
    Some(error.detail(format!("Key is not present in table \"{}\".", parent.name)))
}
