//! Commits a workspace (R29).
//!
//! A small, young transaction gives its writes and checks to the store's transaction that has read
//! its snapshot. Any other *advances* to a new snapshot first, and is checked from its own ones:
//!
//! | it advances because | and also |
//! |---|---|
//! | it is too large | has staged a [layer](crate::layer), and locks the fences of its tables |
//! | a layer has one of its keys | [folds](passing) the blocks with them |
//! | it has inserted beneath an [undo] layer | locks the fences of those tables |
//! | an undo layer [may have hidden](uncommitted) one of its keys | has storage validate its keys |
//! | the store's transaction has ended, or the owners have forgotten its snapshot | has storage validate its keys |
//! | it is read-only, and sends notifications | |
//! | it has a bulk load, [unpublished] keys or staged row events | sees that its [lease](crate::lease) still holds |

mod announcement;
mod key_shares;
mod marked_rows;
mod markers;
mod outbox;
mod partition;
mod passing;
mod progress;
mod publications;
mod references;
mod sharing;
mod uncommitted;
mod undo;
mod unpublished;
mod validate;
mod waits;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_sql_ir::catalog::{Catalog, keys};
use meridian_sql_ir::store::{ChecksSince, CommitOptions, Locker, Transaction, Validation};
use meridian_sql_types::error::{Refusal, state};
use meridian_sql_types::in_place::boxed;
use meridian_sql_types::{SqlError, SqlResult};
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{LockerId, Write};

use self::announcement::Announcement;
pub use self::key_shares::key_values;
pub(crate) use self::marked_rows::MarkedRows;
pub(crate) use self::markers::RowMarkers;
pub(crate) use self::outbox::OUTBOX;
use self::partition::{PartitionedWrites, Staged};
pub(crate) use self::progress::Progress;
pub use self::progress::{CommitPhase, CommitProgress};
use self::sharing::Overlaps;
use self::undo::{Fills, Undo};
pub(crate) use self::unpublished::{Unpublished, around};
use self::validate::{Footprint, Horizon};
use self::waits::Waits;
use crate::Workspace;
use crate::before_layers::send_plain_checks;
use crate::block::Version;
use crate::checks::Checked;
use crate::layer::{Layer, fence_value, note_commit};
use crate::pipeline::{commit, write};
use crate::retry::Refusals;
use crate::snapshot::Snapshot;
use crate::workspace::{Growth, is_row_key};

/// What a commit needs to know of its session.
#[derive(Clone, Default)]
pub struct CommitSettings {
    /// The committed catalog of the last snapshot. With it, entries of non-unique indexes are not
    /// checked from earlier ones: their rows protect them.
    pub catalog: Option<Arc<Catalog>>,
    /// The session that holds the transaction's locks; 0: it has none.
    pub session: u64,
    /// Holds those of its promised locks that are packed (R23d).
    pub bulk_locker: Option<Arc<dyn Locker>>,
    /// It has not asked for the locks on some keys that it writes, so any lock there refuses it
    /// (R24). After a refusal, [`Submission::end_caution`] must precede the next attempt.
    pub is_cautious: bool,
    /// It changes publications: the fences among its writes keep their stored values.
    pub touches_fences: bool,
    /// It waits for row locks that are not firm until they end.
    pub is_patient: bool,
    /// A wait for another transaction fails with 55P03 after this time; 0: never.
    pub lock_timeout_ms: u64,
    /// That time also ends a wait for a fold, because writers may be waiting for its locks.
    pub stops_writers: bool,
    /// It holds a lock that excludes all writers of some table, so its staging does not pause.
    pub locks_table: bool,
    /// Set from when the transaction may be committed. Until then, the commit can be cancelled.
    pub is_committing: Option<Arc<AtomicBool>>,
}

struct Commit {
    workspace: Arc<Workspace>,
    /// Without the catalog, which `horizon` has.
    settings: CommitSettings,
    options: CommitOptions,
    partitioned: PartitionedWrites,
    checks: Vec<(Checked, u64)>,
    footprint: Footprint,
    /// The tables whose fences it touches.
    touched: BTreeSet<u32>,
    horizon: Horizon,
    /// That of the next attempt.
    snapshot: Arc<Snapshot>,
    has_advanced: bool,
    /// The owners cannot check its keys from their own snapshots.
    needs_storage: bool,
    announcement: Announcement,
    /// How often it has announced its layer.
    announcements: usize,
    overlaps: Overlaps,
    /// The numbers of the layers that have none of its own writes and checks any more.
    passed_layers: Vec<u32>,
    /// Others have written the tables of its layer.
    has_met_writers: bool,
    /// It was refused on a key that an undo layer may have hidden.
    has_met_hidden: bool,
    waits: Waits,
    refusals: Refusals,
    /// The backoff before the next attempt.
    pause_ms: Option<u64>,
}

pub(crate) fn validation(txn: &dyn Transaction) -> SqlResult<&dyn Validation> {
    txn.validation()
        .ok_or_else(|| SqlError::internal("this store has one snapshot for each transaction"))
}

/// The writes and checks of a workspace on their way to the store. After an *incidental* refusal,
/// which says nothing against them, it keeps its layer and its fences, and can be sent again.
#[derive(Default)]
pub struct Submission(Option<Box<Commit>>);

impl Submission {
    /// For a workspace whose only writes are these, which are not in its buffer. They ascend, and
    /// fit into one commit.
    pub(crate) fn of_chunk(
        workspace: &Arc<Workspace>,
        chunk: Vec<Write>,
        since: u64,
        fills: Option<Fills>,
    ) -> SqlResult<Self> {
        let versioned = |Write { key, value }| {
            (
                key.0,
                Version {
                    epoch: 0,
                    since,
                    value,
                },
            )
        };
        let partitioned = PartitionedWrites {
            writes: chunk.into_iter().map(versioned).collect(),
            fills,
            ..PartitionedWrites::default()
        };
        Commit::of(workspace, partitioned).map(Self)
    }

    /// Makes one attempt to commit.
    pub fn send<'a>(&'a mut self, workspace: &'a Arc<Workspace>) -> BoxFuture<'a, SqlResult<()>> {
        boxed(move || async move {
            let commit = match self.0.take() {
                Some(refused) => Some(refused),
                None => Commit::stage(workspace).await?,
            };
            match commit {
                Some(commit) => commit.attempt(self).await?,
                None => commit_reads(workspace).await?,
            }
            workspace.end().await;
            Ok(())
        })
    }

    /// Its refusals, if the last one was incidental.
    pub fn incidental(&self) -> Option<Refusals> {
        self.0.as_ref().map(|commit| commit.refusals)
    }

    /// A cautious commit was refused, and this locker has taken its locks since.
    pub fn end_caution(&mut self, locker: Option<Arc<dyn Locker>>, stops_writers: bool) {
        if let Some(commit) = &mut self.0 {
            (commit.settings.is_cautious, commit.settings.stops_writers) = (false, stops_writers);
            commit.options.locker = locker;
        }
    }

    /// Gives up its layer and its fences.
    pub async fn withdraw(self) {
        if let Some(mut commit) = self.0 {
            commit.waits.end().await;
            boxed(|| commit.withdraw_announcement()).await;
        }
    }
}

/// A transaction without writes has read one snapshot, and is serializable at that point.
async fn commit_reads(workspace: &Workspace) -> SqlResult<()> {
    let txn = {
        let state = workspace.state();
        let is_open = !state.snapshot.is_suspended();
        state
            .committer
            .clone()
            .or_else(|| is_open.then(|| state.snapshot.txn.clone()))
    };
    let flag = workspace.state().settings.is_committing.clone();
    flag.iter().for_each(|flag| flag.store(true, Relaxed));
    match txn {
        Some(txn) => txn
            .commit()
            .await
            .inspect_err(|_| flag.iter().for_each(|flag| flag.store(false, Relaxed))),
        None => Ok(()),
    }
}

impl Commit {
    /// Collects the writes and checks, and stages a layer if they need one. `None`: no writes.
    async fn stage(workspace: &Arc<Workspace>) -> SqlResult<Option<Box<Self>>> {
        let mut partitioned = PartitionedWrites::of(workspace).await?;
        if workspace.has_events.load(Relaxed) {
            boxed(|| partitioned.pack_events(workspace)).await?;
        }
        Self::of(workspace, partitioned)
    }

    fn of(workspace: &Arc<Workspace>, mut partitioned: PartitionedWrites) -> SqlResult<Option<Box<Self>>> {
        if partitioned.writes.is_empty() && partitioned.staged.is_none() && partitioned.leases.is_empty() {
            return Ok(None);
        }
        let state = &mut *workspace.state();
        let has_listed = !state.snapshot.layers.is_empty() || !state.snapshot.announced.is_empty();
        if state.snapshot.timestamp.is_none() && has_listed {
            return Err(Refusal::UnknownVersion.error());
        }
        partitioned.take_marked_rows(state);
        let hulls = state
            .checks
            .has_references()
            .then(|| partitioned.take_references(&mut state.checks))
            .transpose()?;
        let mut checks: Vec<_> = state
            .checks
            .iter()
            .map(|(checked, since)| (checked.clone(), since))
            .collect();
        if let Some(staged) = &mut partitioned.staged {
            staged.take_markers(state, &mut checks);
            checks.extend(hulls.unwrap_or_default());
        }
        let mut horizon = Horizon::new(state.snapshot.timestamp, state.floors.clone());
        let mut settings = state.settings.clone();
        horizon.catalog = settings.catalog.take();
        Ok(Some(Box::new(Self {
            workspace: workspace.clone(),
            settings,
            options: std::mem::take(&mut state.options),
            footprint: Footprint::of(&partitioned, &checks),
            touched: match state.settings.touches_fences {
                true => partitioned.take_fences(),
                false => BTreeSet::new(),
            },
            partitioned,
            checks,
            horizon,
            snapshot: state.snapshot.clone(),
            has_advanced: false,
            needs_storage: false,
            announcement: Announcement::Absent,
            announcements: 0,
            overlaps: Overlaps::new(),
            passed_layers: Vec::new(),
            has_met_writers: false,
            has_met_hidden: false,
            waits: Waits::default(),
            refusals: Refusals::default(),
            pause_ms: None,
        })))
    }

    /// After an incidental refusal, the commit stays in `submission`.
    async fn attempt(mut self: Box<Self>, submission: &mut Submission) -> SqlResult<()> {
        if let Some(pause_ms) = self.pause_ms.take() {
            self.workspace.shared.store().sleep(pause_ms).await;
        }
        let mut committed = Ok(());
        if self.refusals.total > 0 || self.must_advance() {
            committed = boxed(|| self.advance_snapshot()).await;
        } else if self.meets_layer() {
            committed = boxed(|| self.pass_layers()).await;
        }
        if committed.is_ok()
            && let Some(known) = &self.horizon.catalog
            && !self.checks.is_empty()
            && !self.snapshot.has_permanent_objects_of(known)
        {
            committed = boxed(|| self.compare_publications(known)).await;
        }
        // Staging and waiting can outlast the engine's last look at the locks (R23a).
        if let Some(locker) = self.options.locker.as_ref().filter(|locker| !locker.is_certain()) {
            committed = locker.confirm().await.and(committed);
        }
        if let Some(locker) = self
            .settings
            .bulk_locker
            .as_ref()
            .filter(|locker| !locker.is_certain())
        {
            committed = locker.confirm().await.and(committed);
        }
        let is_sent = committed.is_ok();
        if is_sent {
            committed = self.send().await;
        }
        if let Some(refusal) = committed.as_ref().err().and_then(SqlError::refusal)
            && self.prepare_resubmission(refusal, is_sent)
        {
            self.refusals.add(refusal);
            self.waits.was_refused = true;
            if self.settings.is_cautious {
                // It waits for its tables next, whose holders may need the fences.
                self.waits.end().await;
            }
            submission.0 = Some(self);
            return committed;
        }
        self.waits.end().await;
        // After other errors, the cluster may not answer.
        if self.announcements > 0 && committed.as_ref().is_err_and(SqlError::is_refusal) {
            boxed(|| self.withdraw_announcement()).await;
        }
        committed?;
        if self.is_client_beside_layer() {
            note_commit(&self.workspace.shared, &self.snapshot);
        }
        if is_broken(Rule::RowsFirst) {
            boxed(|| self.workspace.flush_loads()).await?;
        }
        if self.partitioned.staged.is_some() {
            boxed(|| self.fold_own()).await;
        }
        Ok(())
    }

    /// Whether its snapshot has the layer of another transaction.
    fn has_other_layer(&self) -> bool {
        (self.snapshot.layers.iter()).any(|layer| !self.partitioned.has_undo(layer))
    }

    /// The chunks of undo layers give way to clients, and not to each other.
    fn is_client_beside_layer(&self) -> bool {
        self.partitioned.fills.is_none() && self.has_other_layer()
    }

    fn own_layer(&self) -> Option<&Layer> {
        self.partitioned.staged.as_ref().map(|staged| &staged.layer)
    }

    /// Its layer, unless the announcement vouches for the staged keys.
    fn unguarded_layer(&self) -> Option<&Staged> {
        self.partitioned
            .staged
            .as_ref()
            .filter(|_| self.announcement != Announcement::Validated)
    }

    fn must_advance(&self) -> bool {
        let state = self.workspace.state();
        let is_elsewhere = |txn: &Arc<dyn Transaction>| !Arc::ptr_eq(txn, &self.snapshot.txn);
        self.snapshot.timestamp.is_some()
            && (self.partitioned.staged.is_some()
                || self.partitioned.leases.iter().any(|lease| lease.is_renewed)
                || state.committer.as_ref().is_some_and(is_elsewhere)
                || self.workspace.begin.at.is_some()
                || self.workspace.begin.read_only
                || self.snapshot.is_suspended()
                || self.ended_undo_layers(&state).next().is_some()
                || self.is_old())
    }

    /// Returns whether a refusal is incidental, and notes what the next attempt must do about it.
    fn prepare_resubmission(&mut self, refusal: &Refusal, is_sent: bool) -> bool {
        // A question about the outcome bars the id of a token for good.
        let may_be_barred = *refusal == Refusal::Aborted && self.workspace.has_token();
        if may_be_barred || !self.snapshot.has_layers {
            return false;
        }
        let Some(key) = refusal.key() else {
            self.waits.newest = self.waits.newest.max(refusal.min_start().unwrap_or_default());
            self.pause_ms = Some((1 << self.refusals.keyless) - 1);
            self.needs_storage = true;
            return true;
        };
        // A conflict that storage has found is exact.
        if !is_sent {
            return false;
        }
        // Garbage collection has emptied that part of the outbox since its snapshot.
        if keys::is_outbox(key) {
            return true;
        }
        let storage = keys::storage(key);
        let written_at = refusal.written_at();
        // An earlier write lies in a range that it has read.
        let is_recent = written_at.is_none_or(|at| Some(at) > self.snapshot.timestamp);
        if is_recent && keys::is_fence(key) {
            self.waits.needs_fences = true;
            return true;
        }
        if self.settings.is_cautious && matches!(refusal, Refusal::Locked(_)) {
            return true;
        }
        // Its tables were checked as a whole. Only storage knows whether its own keys have changed.
        let is_coarse =
            |layer: &Layer| storage.is_some_and(|storage| layer.covers(storage)) && is_row_key(key);
        if written_at.is_some()
            && (self.own_layer().is_some_and(is_coarse) || self.may_be_other_reference(key))
        {
            (self.needs_storage, self.has_met_writers) = (true, true);
            self.has_met_hidden |= self.may_be_hidden(key);
            return true;
        }
        if let Some(at) = written_at.filter(|_| self.may_be_hidden(key)) {
            self.waits.newest = self.waits.newest.max(at);
            (self.needs_storage, self.has_met_hidden, self.waits.needs_fences) = (true, true, true);
            return true;
        }
        if written_at.is_some()
            && is_row_key(key)
            && storage.is_some_and(|at| self.may_conflict_with_fold(at))
        {
            self.needs_storage = true;
            return true;
        }
        let is_mark = self.partitioned.leases.iter().any(|lease| lease.mark == *key);
        is_recent && (*key == keys::layers() || is_mark)
    }

    /// Takes a snapshot in which no layer has one of its keys, and validates up to there.
    async fn advance_snapshot(&mut self) -> SqlResult<()> {
        loop {
            let is_unfenced = self.needs_storage && self.validates_unfenced();
            match is_unfenced {
                true => self.waits.admit_writers().await,
                false => self.lock_fences().await?,
            }
            self.snapshot = self.next_snapshot().await?;
            self.has_advanced = true;
            self.note_revocation();
            let has_ended_undo = self.ended_undo_layers(&self.workspace.state()).next().is_some();
            self.needs_storage |= has_ended_undo;
            if is_unfenced && self.announcement == Announcement::Absent {
                // The next announcement needs its turn.
                continue;
            }
            let must_compare = self.must_compare();
            // Other layers of its tables are searched after the announcement, without its fences.
            if !must_compare && let Some(obstacle) = self.obstacle().await? {
                self.fold(obstacle).await?;
                continue;
            }
            self.check_leases().await?;
            self.has_met_writers |= must_compare;
            self.needs_storage |= must_compare || self.is_old();
            if self.needs_storage && self.announce().await? {
                continue;
            }
            if self.meets_other_layers().await? {
                continue;
            }
            if std::mem::take(&mut self.needs_storage) && self.snapshot.has_layers {
                self.validate().await?;
                if is_unfenced || self.snapshot.is_suspended() {
                    // The owners check the time that the validation has taken.
                    continue;
                }
            }
            if !self.wait_for_row_locks().await? {
                return Ok(());
            }
        }
    }

    async fn next_snapshot(&self) -> SqlResult<Arc<Snapshot>> {
        let (min_start, committer) = {
            let state = self.workspace.state();
            let min_start = state
                .next_start()
                .max(self.snapshot.timestamp)
                .max(Some(self.waits.newest));
            let is_token_open = state.token_id.is_some() && self.refusals.total == 0;
            (min_start, state.committer.clone().filter(|_| is_token_open))
        };
        let txn = match committer {
            Some(txn) => {
                validation(&*txn)?.refresh(min_start.unwrap_or_default()).await?;
                txn
            }
            None => self.workspace.begin_run(min_start).await?,
        };
        let snapshot = Snapshot::read(txn, Vec::new()).await?;
        match snapshot.timestamp.is_some() && snapshot.has_layers >= self.snapshot.has_layers {
            true => Ok(snapshot),
            false => Err(Refusal::UnknownVersion.error()),
        }
    }

    async fn check_leases(&self) -> SqlResult<()> {
        let txn = &*self.snapshot.txn;
        let mut renewed = self.partitioned.leases.clone();
        renewed.retain(|lease| lease.is_renewed);
        let marks: Vec<Bytes> = renewed.iter().map(|lease| lease.mark.clone()).collect();
        if !marks.is_empty() && !is_broken(Rule::LayerLease) {
            let found = txn.get(marks, false).await?;
            for (lease, mark) in renewed.iter().zip(found) {
                let undo = (self.partitioned.undo.as_ref()).filter(|undo| undo.lease.mark == lease.mark);
                let now = self.snapshot.timestamp.unwrap_or_default();
                lease
                    .check(mark.as_ref())
                    .map_err(|expired| undo.map_or(expired, |undo| undo.abandoned(now)))?;
            }
        }
        Ok(())
    }

    async fn send(&mut self) -> SqlResult<()> {
        if self.horizon.catalog.is_some() || self.is_client_beside_layer() {
            self.workspace.shared.client_commits.fetch_add(1, Relaxed);
        }
        let txn = self.snapshot.txn.clone();
        self.workspace.state().committer = Some(txn.clone());
        let mut writes = self.writes()?;
        let may_change_list = self.partitioned.staged.is_some()
            || self.partitioned.undo.is_some()
            || !self.snapshot.announced.is_empty();
        let changes_list = may_change_list && boxed(|| self.write_list(&mut writes)).await?;
        if !self.touched.is_empty() {
            boxed(|| self.touch_fences(&mut writes)).await?;
        }
        let checks = match self.snapshot.timestamp {
            Some(now) => self.checks_since(now),
            None => {
                let fences = self.footprint.fences().collect();
                boxed(|| send_plain_checks(&*txn, fences, &self.checks)).await?;
                ChecksSince::new()
            }
        };
        if let Some(validation) = txn.validation() {
            validation.set_commit_options(self.commit_options(changes_list));
        }
        let on_commit = || self.set_may_be_committed(true);
        let committed = commit(&*txn, writes, checks, &on_commit).await;
        // The store also refuses writes for which it has no room.
        let definite = [state::DISK_FULL, state::PROGRAM_LIMIT_EXCEEDED];
        if committed
            .as_ref()
            .is_err_and(|error| error.is_refusal() || definite.contains(&error.code))
        {
            self.set_may_be_committed(false);
        }
        committed
    }

    fn set_may_be_committed(&self, may_be: bool) {
        self.partitioned
            .leases
            .iter()
            .for_each(|lease| lease.set_may_be_published(may_be));
        self.settings
            .is_committing
            .iter()
            .for_each(|flag| flag.store(may_be, Relaxed));
    }

    fn commit_options(&mut self, changes_list: bool) -> CommitOptions {
        // Only the first attempt has the snapshot from which the additions were computed.
        let additions = std::mem::take(&mut self.options.additions);
        let addition_reads = std::mem::take(&mut self.options.addition_reads);
        let (additions, addition_reads) = if self.has_advanced {
            Default::default()
        } else {
            (additions, addition_reads)
        };
        let staged = self.partitioned.staged.as_ref();
        let growth = self.workspace.state().sizes.growth();
        CommitOptions {
            // The store recognizes other deletions by their writes.
            is_deletion: growth == Growth::ByDeletion || (growth == Growth::None && changes_list),
            deferred_bytes: staged.map_or(0, |staged| staged.bytes),
            locker: self.named_locker(),
            // The holder of that lock may be waiting for its fences.
            fails_if_locked: self.options.fails_if_locked || self.waits.has_fences(),
            ignores_locks: self.options.ignores_locks,
            additions,
            addition_reads,
            observer: self.options.observer.clone(),
        }
    }

    fn named_locker(&self) -> Option<Arc<dyn Locker>> {
        if self.settings.is_cautious {
            let (session, scope) = (self.settings.session, LockerId::CAUTIOUS_SCOPE);
            return self.workspace.shared.store().locker(LockerId { session, scope });
        }
        self.options.locker.clone().or_else(|| self.waits.locker.clone())
    }

    /// Its own writes, and those that keep its leased keys and fence the tables of its layers.
    fn writes(&self) -> SqlResult<Vec<Write>> {
        let own = self.partitioned.writes.iter();
        let mut writes: Vec<_> = own
            .map(|(key, version)| write(key.clone(), version.value.clone()))
            .collect();
        for lease in &self.partitioned.leases {
            match lease.is_renewed {
                true => writes.push(write(lease.mark.clone(), None)),
                false => lease.check_time((self.workspace.shared.resources.clock)())?,
            }
        }
        if let Some(staged) = &self.partitioned.staged {
            let leases = &self.partitioned.leases;
            assert!(
                leases.iter().any(|lease| lease.number == staged.layer.number),
                "a published layer stays marked as garbage"
            );
        }
        if let Some(fenced) = self.partitioned.fenced() {
            let fence = fence_value(fenced.number, None);
            for storage in fenced.tables {
                writes.push(write(keys::fence(storage), Some(fence.clone())));
            }
            writes.extend(self.partitioned.undo.iter().flat_map(Undo::last_writes));
        }
        Ok(writes)
    }

    /// What the owners must check, each key from its own snapshot.
    fn checks_since(&self, now: u64) -> ChecksSince {
        // Most commits have one snapshot, and then need no tree.
        let mut earlier = BTreeMap::new();
        let mut latest = (Vec::<Bytes>::new(), Vec::<(Bytes, Bytes)>::new());
        let mut add = |(start, end): Checked, since: u64| {
            let (keys, spans) = match since >= now {
                true => &mut latest,
                false => earlier.entry(since).or_insert_with(|| (Vec::new(), Vec::new())),
            };
            match end {
                Some(end) => spans.push((start, end)),
                None => keys.push(start),
            }
        };
        for (key, version) in &self.partitioned.writes {
            if let Some(since) = self.horizon.of_write(key, version.since, now) {
                add((key.clone(), None), since);
            }
        }
        for (checked, since) in self.owners_checks() {
            add(checked.clone(), self.horizon.of_check(checked, *since));
        }
        for (checked, since) in self
            .unguarded_layer()
            .into_iter()
            .flat_map(|staged| &staged.spans)
        {
            if !is_broken(Rule::LayerSpan) {
                add(checked.clone(), self.horizon.of_check(checked, *since));
            }
        }
        // Also if its snapshot has no layers yet: the cluster version may rise before it commits.
        self.footprint.fences().for_each(|fence| add((fence, None), now));
        let has_latest = !latest.0.is_empty() || !latest.1.is_empty();
        let mut groups = ChecksSince::with_capacity(earlier.len() + usize::from(has_latest));
        groups.extend(earlier);
        groups.extend(has_latest.then_some((now, latest)));
        if !self.partitioned.exclusive.is_empty() {
            self.partitioned.exempt_exclusive(&mut groups);
        }
        groups
    }
}
