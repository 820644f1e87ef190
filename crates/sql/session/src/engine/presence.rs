//! What a process stores about its sessions for the other processes, and its removal after the
//! process has died.
//!
//! - The progress of its long statements, with the time until which that counts.
//! - A claim for each schema of temporary tables. A drop cannot be undone, so another process
//!   measures the term on its own clock, and must have polled several times: after an outage of the
//!   cluster, the owner has time to go on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_sql_ir::catalog::{self, keys};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::liveness::{AT_REST, Claim, OldRecord, Stamp};
use meridian_sql_ir::records::try_commit;
use meridian_sql_ir::store::{Begin, KeyValue, Transaction, read_range};
use meridian_sql_transaction::{CommitPhase, Workspace};
use meridian_sql_types::progress::{self, Activity, Progress, Sessions, Shown, Source};
use meridian_sql_types::{Context, Oid, SqlResult};
use parking_lot::Mutex;

use super::Engine;

/// Statements that have run for so long are shown to other processes.
const LONG_MICROS: i64 = 1_000_000;
/// How long a stored report counts. It is refreshed every second.
const REPORT_MICROS: i64 = 5_000_000;
/// The pause between two rounds of claims. Most temporary schemas end sooner, and need none.
const ROUND_MICROS: i64 = 20_000_000;
/// A schema is abandoned if so many polls, over a term, have found no renewal of its claim.
const SILENT_POLLS: usize = 3;
pub(super) const TERM_MICROS: i64 = 100_000_000;
/// How many keys one transaction writes.
const CHUNK: usize = 1_000;

/// What a process knows of its own sessions, and of those of others.
#[derive(Default)]
pub(super) struct Presence {
    pub(super) sessions: Arc<Sessions>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    has_stored_reports: bool,
    /// The temporary schemas of its sessions. Some may be dropped, or not committed.
    schemas: Vec<(Weak<Progress>, Oid)>,
    claims: BTreeMap<Oid, Claim>,
    last_round: i64,
    /// The temporary schemas of other processes.
    watched: BTreeMap<Oid, Silence>,
}

/// How long the expiry of a claim has not changed.
struct Silence {
    expiry: i64,
    since: i64,
    polls: usize,
}

impl State {
    fn own_schemas(&mut self) -> BTreeSet<Oid> {
        self.schemas.retain(|(session, _)| session.strong_count() > 0);
        self.schemas.iter().map(|(_, schema)| *schema).collect()
    }

    /// Ends the claims of ended sessions, and returns the schemas that are due to get one.
    fn unclaimed(&mut self, now: i64) -> Vec<Oid> {
        let own = self.own_schemas();
        self.claims.retain(|schema, _| own.contains(schema));
        let is_due =
            |schema: &Oid| now - self.last_round >= ROUND_MICROS && !self.claims.contains_key(schema);
        own.into_iter().filter(is_due).collect()
    }

    /// When the next round of claims is due. `None`: every schema has one.
    fn next_round(&self) -> Option<i64> {
        let lacks_claim = self
            .schemas
            .iter()
            .any(|(_, schema)| !self.claims.contains_key(schema));
        lacks_claim.then_some(self.last_round + ROUND_MICROS)
    }

    /// Notes the expiries of all temporary schemas, and returns those that stand still.
    fn look(&mut self, expiries: Vec<(Oid, i64)>, now: i64) -> Vec<(Oid, i64)> {
        let (own, mut before) = (self.own_schemas(), std::mem::take(&mut self.watched));
        let mut abandoned = Vec::new();
        for (schema, expiry) in expiries.into_iter().filter(|(schema, _)| !own.contains(schema)) {
            let known = before.remove(&schema).filter(|known| known.expiry == expiry);
            let (since, polls) = known.map_or((now, 1), |known| (known.since, known.polls + 1));
            self.watched.insert(schema, Silence { expiry, since, polls });
            if polls >= SILENT_POLLS && now - since >= TERM_MICROS {
                abandoned.push((schema, expiry));
            }
        }
        abandoned
    }
}

/// The commit of a large transaction.
#[derive(Debug)]
struct LargeCommit(Weak<Workspace>);

impl Source for LargeCommit {
    fn describe(&self, activity: &mut Activity) {
        let Some(progress) = self.0.upgrade().and_then(|workspace| workspace.progress()) else {
            return;
        };
        let phase = match progress.phase {
            CommitPhase::Staging => "staging",
            CommitPhase::Waiting => "waiting",
            CommitPhase::Validating => "validating",
            CommitPhase::Folding => "folding",
        };
        activity.enter(phase, Some(progress.total));
        activity.done = progress.done;
    }
}

/// Shows other sessions a commit, until the result is dropped.
pub(super) fn show_commit(workspace: &Arc<Workspace>, context: &Context) -> Option<Shown> {
    let shown = context.progress.begin(Activity {
        command: "COMMIT".into(),
        phase: "committing".into(),
        began: context.statement_time,
        ..Activity::default()
    })?;
    if workspace.is_large() {
        shown.follow(LargeCommit(Arc::downgrade(workspace)));
    }
    Some(shown)
}

async fn read_prefix(txn: &dyn Transaction, prefix: Vec<u8>) -> SqlResult<Vec<KeyValue>> {
    let end = keys::prefix_end(&prefix);
    read_range(txn, (prefix.into(), end)).await
}

impl Engine {
    /// Keeps a temporary schema from being dropped as long as its session lives.
    pub(super) fn keep_temporary(&self, session: &Arc<Progress>, schema: Oid) {
        let (catalog, session) = (self.known_catalog(), Arc::downgrade(session));
        let state = &mut *self.presence.state.lock();
        if state.schemas.is_empty() {
            state.last_round = (self.clock)();
        }
        // A rollback can bring back only a schema that is committed.
        let is_gone = |known: Oid| known == schema || catalog.object(known).is_none();
        state
            .schemas
            .retain(|(owner, known)| !(owner.ptr_eq(&session) && is_gone(*known)));
        state.schemas.push((session, schema));
    }

    /// Stores a claim for each temporary schema that lacks one.
    pub(super) async fn claim_temporary(&self) -> SqlResult<()> {
        let now = (self.clock)();
        let unclaimed = self.presence.state.lock().unclaimed(now);
        for chunk in unclaimed.chunks(CHUNK) {
            let txn = self.store.begin(Begin::default()).await?;
            let descriptors = chunk.iter().copied().map(keys::descriptor).collect();
            let mut claims = Vec::new();
            for (schema, descriptor) in chunk.iter().zip(txn.get(descriptors, false).await?) {
                // Before the schema is committed, others would delete its claim as useless.
                if descriptor.is_some() {
                    let claim = self.liveness.claim(&*txn, TERM_MICROS);
                    claim.allow_rest();
                    txn.put(keys::heartbeat(*schema), claim.stamp.encode()).await?;
                    claims.push((*schema, claim));
                }
            }
            txn.commit().await?;
            for (schema, claim) in claims {
                let claim = claim.or_renewing(OldRecord::new(&self.store, keys::heartbeat(schema)));
                self.presence.state.lock().claims.insert(schema, claim);
            }
        }
        let state = &mut *self.presence.state.lock();
        if !unclaimed.is_empty() {
            state.last_round = now;
        }
        if let Some(due) = state.next_round() {
            self.jobs.sessions.wake_in(due - now);
        }
        Ok(())
    }

    /// Stores the progress of long statements.
    pub(super) async fn show_progress(&self) -> SqlResult<()> {
        let (now, sessions) = ((self.clock)(), &self.presence.sessions);
        let mut reports = sessions.reports();
        reports.retain(|report| now - report.activity.began >= LONG_MICROS);
        if reports.is_empty() && !self.presence.state.lock().has_stored_reports {
            return Ok(());
        }
        self.jobs.sessions.wake();
        let key = [&keys::progress()[..], &sessions.id()].concat().into();
        let value = (!reports.is_empty()).then(|| progress::encode(now + REPORT_MICROS, &reports).into());
        if self.write_presence(&[(key, value)]).await? {
            self.presence.state.lock().has_stored_reports = !reports.is_empty();
        }
        Ok(())
    }

    /// Returns `false` after a conflict with a process that cleans up.
    async fn write_presence(&self, writes: &[(Bytes, Option<Bytes>)]) -> SqlResult<bool> {
        for chunk in writes.chunks(CHUNK) {
            let txn = self.store.begin(Begin::default()).await?;
            for (key, value) in chunk.iter().cloned() {
                match value {
                    Some(value) => txn.put(key, value).await?,
                    None => txn.delete(key).await?,
                }
            }
            if !try_commit(&*txn).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Drops the temporary tables of processes that have died, and deletes their records.
    pub fn drop_abandoned(self: &Arc<Self>) -> BoxFuture<'_, SqlResult<()>> {
        Box::pin(async move {
            let txn = self.store.begin(Begin::only_reading()).await?;
            let catalog = catalog::load(&*txn, &self.known_catalog()).await?;
            self.learn(&catalog);
            let reports = read_prefix(&*txn, keys::progress()).await?;
            let mut heartbeats = BTreeMap::from_iter(read_prefix(&*txn, keys::heartbeats()).await?);
            let all_beat = Feature::Heartbeats.is_enabled(&*txn);
            let mut schemas: Vec<Oid> = catalog.schemas().map(|schema| schema.oid).collect();
            schemas.retain(|schema| catalog.is_temporary_schema(*schema));
            let mut expiries = Vec::new();
            for schema in schemas {
                let stamp = Stamp::decode(&heartbeats.remove(&keys::heartbeat(schema)).unwrap_or_default());
                expiries.push((schema, stamp.expiry(&*txn, TERM_MICROS).await?));
            }
            txn.rollback().await;
            // The challenge of their lease is a commit, which wakes this job.
            expiries.retain(|(_, expiry)| *expiry != AT_REST);
            let now = (self.clock)();
            let abandoned = self.presence.state.lock().look(expiries, now);
            // The death of their process would be no event.
            if !reports.is_empty() || !self.presence.state.lock().watched.is_empty() {
                self.jobs.garbage.wake();
            }
            let mut result = Ok(());
            for (schema, expiry) in abandoned.into_iter().filter(|_| all_beat) {
                // After an error, the next poll decides again.
                result = result.and(self.drop_temporary(&[schema], Some((schema, expiry))).await);
            }
            let ended = reports
                .into_iter()
                .filter(|(_, value)| progress::decode(value, now).is_none());
            let useless: Vec<_> = ended.chain(heartbeats).map(|(key, _)| (key, None)).collect();
            result = result.and(self.write_presence(&useless).await.map(drop));
            // All databases share the leases.
            if catalog.database.number == 0
                && let Some(micros) = self.liveness.collect_garbage().await?
            {
                self.jobs.garbage.wake_in(micros);
                // The end of the last lease makes that run needless.
                self.jobs.garbage.wake_on_commit();
            }
            result
        })
    }
}
