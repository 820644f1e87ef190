//! Commits a transaction: sends attempts to the owner of its home stream until one has a definite
//! result (R1, R3).
//!
//! ```text
//! attempt n ── Decide to the home, Prepare to every other range
//!    ^           ├─> decided ──> committed, as the home or this region's journal node reports ──> commit wait (R3) ──> answer
//!    │           ├─> held, not ready ──> the same attempt again after a pause
//!    │           ├─> wrong epoch, given up ──> surely not committed: attempt n + 1 at the current owner
//!    │           ├─> locked ──> surely not committed: attempt n + 1 after a pause (R24)
//!    │           └─> refused ──> answer
//!    └── aborted <── AttemptOutcome <── answer lost, owner replaced, a participant refused
//!                        ├──> committed ──> commit wait (R3) ──> answer
//!                        └──> the client's deadline passes ──> OUTCOME_UNKNOWN
//! ```
//! An attempt is sent again only after it was answered, or if it was surely not sent. After a
//! temporary refusal, another copy of the request may still be on its way. So the owner must abort
//! the attempt before the client gets a definite error (I9).
//!
//! The future of a commit is one allocation, made for each transaction. Large and rarely used parts
//! are boxed separately to keep it small.
//!
//! | module | purpose |
//! |---|---|
//! | `attempts` | repeats attempts until one has a definite result |
//! | `detach_on_drop` | lets a commit continue when its caller is gone |
//! | `lock_wait` | paces the attempts that locks hold up |
//! | `options` | lockers, checks from earlier snapshots, and additions |
//! | `send` | sends one attempt once |
//! | `participants` | sends the prepares of an attempt |
//! | `verdict` | interprets answers |
//! | `resolve` | asks for the outcome of an attempt without an answer |

mod attempts;
mod detach_on_drop;
mod lock_wait;
mod options;
mod participants;
mod resolve;
mod send;
mod verdict;

use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use meridian_protocol::locks::is_version_key;
use meridian_rpc::KvError;
use meridian_rpc::error::KvResult;
use meridian_rpc::internal::{CommitBasis, DeletedRange, Refused, WriteSet};
use meridian_rpc::v1::hop::Kind;
use meridian_rpc::write_set;
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{
    Attempt, ClusterVersion, CommitToken, Epoch, Key, KeyRange, LEASES_PREFIX, NodeName, RangeMap, StreamId,
    TABLES_PREFIX, Timestamp, Write, is_table_key,
};
use tokio::time::Instant;

use crate::counters::stable_hash;
use crate::locks::Places;
use crate::plan::{HomeHints, Plan};
use crate::processor::Processor;
use crate::trace::Span;
use crate::txn::{CommitStart, CommitWork, Committed, Ending, Txn};

use detach_on_drop::DetachOnDrop;
pub(crate) use options::CommitOptions;

/// How long to wait for a commit after its deadline, because its own error says more than a
/// timeout.
const GRACE: Duration = Duration::from_millis(20);
/// How long the commit wait may last after the deadline.
const LONGEST_COMMIT_WAIT: Duration = Duration::from_secs(60);

/// The result of preparing a commit.
pub(crate) enum CommitStep {
    /// Ready to send: give the client the token, then call [`Processor::launch`].
    Ready(Box<Prepared>),
    /// Nothing to send, or already sent: [`Processor::commit_result`] returns the result.
    Decided,
}

/// A transaction that is ready to commit. Dropping it before `launch` rolls the transaction back.
pub(crate) struct Prepared {
    guard: CommitGuard,
    /// Its last snapshot.
    start: Timestamp,
    /// Its first snapshot, or a lower bound of it (R25).
    first_start: Timestamp,
    /// The transaction has read nothing.
    is_blind: bool,
    options: CommitOptions,
    /// Locks have held it up for so long that only firm ones still do (R24).
    has_waited: bool,
    /// Mirrors may check its control keys (R36).
    uses_mirrors: bool,
    /// The tables whose locks have held it up, and that the mirror of this region has then checked.
    asked_near: Vec<Key>,
    home: StreamId,
    /// The writes to all ranges, encoded as in the journal.
    write_set: bytes::Bytes,
    /// Sorted.
    written: Vec<Key>,
    /// The ranges that it deletes.
    deleted: Vec<KeyRange>,
    reads: Vec<KeyRange>,
    plan: Plan,
    /// An owner has refused the last attempt because it knows another one of the transaction.
    is_repeated: AtomicBool,
    /// Measures the commit if the transaction is traced.
    span: Span,
}

impl Prepared {
    /// The token. It is valid before any commit message is sent, and stays so if the home changes.
    pub(crate) fn token(&self) -> CommitToken {
        CommitToken {
            txn: self.guard.txn.id,
            start: self.first_start,
            home: Some(self.home),
        }
    }

    /// Names a new attempt of the query processor `node`.
    fn next_attempt(&self, home_epoch: Epoch, node: &NodeName) -> Attempt {
        let txn = &self.guard.txn;
        // Votes are matched by name, and those for a copy were checked from another start.
        let may_meet_votes = txn.options.may_have_copies && !self.plan.is_single_range(self.home);
        // The home may have barred the numbers of an earlier run (R22a).
        let first = match may_meet_votes || txn.options.first_run.is_some() {
            true => first_number(node, self.start),
            false => 0,
        };
        Attempt {
            txn: txn.id,
            number: first.saturating_add(txn.next_attempt()),
            home: self.home,
            home_epoch,
        }
    }

    /// Whether it writes or deletes any of these keys.
    fn writes_in(&self, keys: &KeyRange) -> bool {
        let first = self.written.partition_point(|key| *key < keys.start);
        self.written
            .get(first)
            .is_some_and(|key| keys.contains(key.as_ref()))
            || self.deleted.iter().any(|deleted| deleted.overlaps(keys))
    }

    /// Notes what an owner's refusal says about other attempts of the transaction.
    fn note_refusal(&self, refused: &Refused) {
        self.is_repeated.fetch_or(refused.is_repeated, Ordering::Relaxed);
    }

    /// Whether its keys are grouped by this version of the range map.
    fn matches_map(&self, map: &RangeMap) -> bool {
        self.plan.map_version == map.version
    }

    /// Groups the keys again if the range map has changed.
    fn regroup(&mut self, map: &RangeMap) -> KvResult<()> {
        if !self.matches_map(map) {
            self.asked_near.clear();
            self.group(map)?;
        }
        Ok(())
    }

    fn group(&mut self, map: &RangeMap) -> KvResult<()> {
        self.plan = Plan::new(map, &self.written, &self.deleted, &self.reads, self.uses_mirrors)?;
        self.options
            .plan_additions(&mut self.plan, map, self.uses_mirrors);
        Ok(())
    }

    /// Whether a lock has held the commit up at a range that may not know its own locks, which
    /// could let it pass. The next attempt then asks one that does: the mirror that grants the weak
    /// locks of this region, and at last the key's owner.
    fn moves_check(&mut self, error: &KvError, places: Places<'_>) -> KvResult<bool> {
        let KvError::Conflict { key, .. } = error else {
            return Ok(false);
        };
        if !verdict::is_locked(error) || self.options.locker().is_none() {
            return Ok(false);
        }
        let check = KeyRange::point(key.clone());
        if is_version_key(key.as_ref())
            && !self.asked_near.contains(key)
            && let Some(near) = places.near_mirror(&check)
            && let Some(at) = self.reads.iter().position(|read| *read == check)
        {
            self.asked_near.push(key.clone());
            if self.plan.move_read(at, near) {
                return Ok(true);
            }
        }
        if !self.plan.checks_at_mirror(key) {
            return Ok(false);
        }
        // Grouping anew undoes the moves to near mirrors, so these may be needed again.
        if take(&mut self.uses_mirrors) {
            self.asked_near.clear();
        }
        self.group(places.map)?;
        Ok(true)
    }
}

/// Ends the transaction if its caller disappears between preparing and sending the commit.
struct CommitGuard {
    txn: Arc<Txn>,
    sent: bool,
}

impl Drop for CommitGuard {
    fn drop(&mut self) {
        if self.txn.has_ended() {
            return;
        }
        if self.sent {
            // Reached only after a panic or when the runtime stops: the commit may be under way.
            self.txn.end(Err(KvError::OutcomeUnknown {
                token: self.txn.token(),
            }));
        } else {
            let why = "its client disconnected before the commit was sent".to_owned();
            self.txn.end(Err(KvError::Aborted { why }));
        }
    }
}

impl Processor {
    /// Takes the transaction's writes and fixes its start (R1). A transaction without writes
    /// commits without any message (R7): it read one snapshot and is serializable at that point.
    pub(crate) async fn prepare_commit(
        &self,
        txn: &Arc<Txn>,
        carried: Vec<Write>,
        mut options: CommitOptions,
        deadline: Instant,
    ) -> KvResult<CommitStep> {
        if options.is_traced {
            txn.start_trace();
        }
        let span = txn.span(Kind::Commit);
        let CommitStart::Begins(mut work) = txn.begin_commit(carried)? else {
            return Ok(CommitStep::Decided);
        };
        let guard = CommitGuard {
            txn: txn.clone(),
            sent: false,
        };
        if work.writes.is_empty() && work.deleted.is_empty() {
            let commit = Timestamp::ZERO;
            // Record the span before the transaction ends, so that its trace is complete.
            drop(span);
            txn.end(Ok(Committed {
                commit,
                token: txn.token(),
            }));
            return Ok(CommitStep::Decided);
        }
        match self
            .plan_commit(txn, &mut work, &mut options, deadline, &span)
            .await
        {
            Ok(prepare) => Ok(CommitStep::Ready(Box::new(prepare(guard, options, span)))),
            Err(error) => {
                drop(span);
                txn.end(Err::<Committed, KvError>(error));
                Ok(CommitStep::Decided)
            }
        }
    }

    /// Fixes the start and the home. The guard stays with the caller, which knows why planning
    /// failed.
    async fn plan_commit(
        &self,
        txn: &Txn,
        work: &mut CommitWork,
        options: &mut CommitOptions,
        deadline: Instant,
        span: &Span,
    ) -> KvResult<impl FnOnce(CommitGuard, CommitOptions, Span) -> Prepared + use<>> {
        let is_blind = !txn.has_started() && work.earlier.is_none();
        let start = txn
            .start(&work.snapshot, self, KeyRange::all, deadline, span)
            .await
            .map_err(abort_on_timeout)?;
        let first_start = txn.first_start().min(start);
        let began = span.now();
        let (deleted, writes) = (take(&mut work.deleted), take(&mut work.writes));
        let demand = self.disks.demand(&writes, options.take_space_hint(txn));
        let (write_set, written) = encode(writes, &deleted, &CommitBasis::new(start, is_blind));
        if let Some(earlier) = &work.earlier {
            earlier.join(&mut work.reads, &written)?;
        }
        let mut reads = take(&mut work.reads).into_ranges();
        let first_of_tables = written.partition_point(|key| key.as_ref() < TABLES_PREFIX);
        let writes_tables = written
            .get(first_of_tables)
            .is_some_and(|key| is_table_key(key.as_ref()));
        if (writes_tables || deletes_tables(&deleted)) && !txn.options.changes_tables {
            reads.extend(Box::pin(self.check_tables(start, deadline, span)).await?);
        }
        options.complete(txn, work.earlier.take(), take(&mut work.additions))?;
        options.fit(&write_set, &reads)?;
        options.drop_covered_checks(start);
        options.limit_addition_reads(first_start < start, &self.counters);
        let map = self.owners.map();
        let mut plan = Plan::new(&map, &written, &deleted, &reads, true)?;
        options.plan_additions(&mut plan, &map, true);
        let hints = self.home_hints(&map, txn, &plan, options);
        let home = self.choose_home(&map, &plan, &hints, &written, &deleted)?;
        if let Some(demand) = demand {
            Box::pin(self.disks.admit(demand, home, &written, deadline)).await?;
        }
        txn.set_home(home);
        if !plan.is_single_range(home) {
            self.measure_delays(&plan);
        }
        span.step(Kind::Plan, began);
        Ok(move |guard, options, span| Prepared {
            guard,
            start,
            first_start,
            is_blind,
            options,
            has_waited: false,
            uses_mirrors: true,
            asked_near: Vec::new(),
            home,
            write_set,
            written,
            deleted,
            reads,
            plan,
            is_repeated: AtomicBool::new(false),
            span,
        })
    }

    fn home_hints(&self, map: &RangeMap, txn: &Txn, plan: &Plan, options: &CommitOptions) -> HomeHints {
        if plan.streams().nth(1).is_none() || map.cluster_version < ClusterVersion::HARMLESS_SPLITS {
            return HomeHints::default();
        }
        let added = options.additions().iter().map(|addition| &addition.key[..]);
        let busiest = self.counters.busiest(added.take_while(|_| plan.has_additions));
        let holds = |key| {
            plan.streams()
                .find(|stream| plan.part(*stream).is_some_and(|part| part.keys.contains(key)))
        };
        HomeHints {
            // R22: copies may check other keys, but SQL engines send none.
            may_be_unwritten: txn.options.changes_tables || is_broken(Rule::CheckedHome),
            busy: busiest.as_ref().and_then(|busiest| holds(busiest.key)),
            is_saturated: busiest.is_some_and(|busiest| busiest.is_saturated),
            txn: Some(txn.id),
        }
    }

    /// Notes which addition has lost a conflict, or which of a commit across ranges were repeated.
    fn note_counters(&self, prepared: &Prepared, ended: &KvResult<Timestamp>) {
        if let Err(error @ KvError::Conflict { key, .. }) = ended {
            let mut added = prepared.options.additions().iter();
            if !verdict::is_locked(error) && added.any(|addition| addition.key == key.0) {
                self.counters.note_conflict(&key.0);
            }
        } else if ended.is_ok()
            && prepared.plan.has_additions
            && !prepared.plan.is_single_range(prepared.home)
        {
            let repeated = prepared.guard.txn.repeated_keys();
            for addition in prepared.options.additions() {
                self.counters
                    .note(&addition.key, repeated.contains(&addition.key));
            }
        }
    }

    /// R22: copies of a transaction may write different records for its expiries, so only the
    /// ranges of its other keys can be the home.
    fn choose_home(
        &self,
        map: &RangeMap,
        plan: &Plan,
        hints: &HomeHints,
        written: &[Key],
        deleted: &[KeyRange],
    ) -> KvResult<StreamId> {
        let round_trip = |stream: StreamId| self.round_trip(stream);
        match written.partition_point(|key| key.as_ref() < LEASES_PREFIX) {
            own if own == 0 || own == written.len() => plan.choose_home(hints, round_trip),
            own => Plan::new(map, &written[..own], deleted, &[], true)?.choose_home(hints, round_trip),
        }
    }

    /// The owner of a stream, or the most likely one. Used to estimate the round trip.
    fn probable_owner(&self, stream: StreamId) -> Option<NodeName> {
        if let Some(owner) = self.owners.known(stream) {
            return Some(owner.node);
        }
        self.owners.map().candidates(stream).into_iter().next()
    }

    fn round_trip(&self, stream: StreamId) -> Duration {
        let owner = self.probable_owner(stream);
        owner.map_or(Duration::ZERO, |owner| {
            self.adjudicators.delays.round_trip(&owner)
        })
    }

    /// Measures round trips for the choice of later homes.
    fn measure_delays(&self, plan: &Plan) {
        for stream in plan.streams() {
            if let Some(owner) = self.probable_owner(stream) {
                self.adjudicators.measure(&owner, stream);
            }
        }
    }

    /// Sends the commit and waits for its result until the deadline. The commit continues even if
    /// the caller is dropped.
    pub(crate) fn launch(
        self: &Arc<Self>,
        mut prepared: Box<Prepared>,
        deadline: Instant,
    ) -> impl Future<Output = ()> + use<> {
        prepared.guard.sent = true;
        let processor = self.clone();
        let commit = Box::pin(async move {
            let began = Instant::now();
            let ending = processor.drive(&mut prepared, began, deadline).await;
            processor.figures.count(&ending, began.elapsed());
            // Record the span before the transaction ends, so that its trace is complete.
            drop(take(&mut prepared.span));
            prepared.guard.txn.end(ending);
        });
        // After the deadline the commit continues in its own task.
        tokio::time::timeout_at(deadline + GRACE, DetachOnDrop::new(commit)).map(drop)
    }

    /// The result of the commit, or `OutcomeUnknown` if the deadline passes first.
    pub(crate) async fn commit_result(&self, txn: &Txn, deadline: Instant) -> Ending {
        match txn.wait_for_end(deadline + GRACE).await {
            Some(ending) => ending,
            None => Err(KvError::OutcomeUnknown { token: txn.token() }),
        }
    }

    /// Prepares, sends and awaits a commit, for callers that do not send the token first.
    pub(crate) async fn commit(
        self: &Arc<Self>,
        txn: &Arc<Txn>,
        carried: Vec<Write>,
        options: CommitOptions,
        deadline: Instant,
    ) -> Ending {
        if let CommitStep::Ready(prepared) = self.prepare_commit(txn, carried, options, deadline).await? {
            self.launch(prepared, deadline).await;
        }
        self.commit_result(txn, deadline).await
    }

    async fn drive(&self, prepared: &mut Prepared, sent: Instant, deadline: Instant) -> Ending {
        let ended = self.attempts(prepared, sent, deadline).await;
        let token = prepared.token();
        let known = Instant::now();
        self.figures.attempts.record(known - sent);
        self.note_counters(prepared, &ended);
        let commit = ended.map_err(|error| explain_old_nodes(error, prepared))?;
        if is_broken(Rule::CommitWait) {
            return Ok(Committed { commit, token });
        }
        // Replication has usually taken longer than the clock's error, so no timer is needed.
        if !prepared.span.is_on() && self.env.clock.now().earliest > commit {
            self.figures.commit_wait.record(Duration::ZERO);
            return Ok(Committed { commit, token });
        }
        let wait = meridian_clock::wait_until_past(&*self.env.clock, commit);
        let waited = tokio::time::timeout_at(deadline + LONGEST_COMMIT_WAIT, wait).await;
        self.figures.commit_wait.record(known.elapsed());
        if !prepared.span.has(Kind::CommitWait) {
            prepared.span.step(Kind::CommitWait, known);
        }
        match waited {
            Ok(()) => Ok(Committed { commit, token }),
            Err(_) => {
                tracing::debug!(%commit, "a commit is too far ahead of this node's clock to be acknowledged");
                Err(KvError::OutcomeUnknown { token })
            }
        }
    }
}

/// Where the numbers of attempts begin for one copy of a transaction: a hash below 2^31.
fn first_number(node: &NodeName, start: Timestamp) -> u32 {
    u32::try_from(stable_hash((&node.0, start.0)) >> 33).unwrap_or_default()
}

/// The payload of the journal entry, and the written keys in their order.
fn encode(writes: Vec<Write>, deleted: &[KeyRange], basis: &CommitBasis) -> (bytes::Bytes, Vec<Key>) {
    let set = WriteSet {
        writes: writes.into_iter().map(Into::into).collect(),
        deleted: deleted.iter().cloned().map(DeletedRange::from).collect(),
    };
    let payload = write_set::encode_with(&set, basis);
    (
        payload,
        set.writes.into_iter().map(|write| Key(write.key)).collect(),
    )
}

/// Whether one of these ranges has keys of SQL.
fn deletes_tables(deleted: &[KeyRange]) -> bool {
    let is_hit = |range: &KeyRange| range.overlaps(&KeyRange::prefix(Key::from_static(TABLES_PREFIX)));
    deleted.iter().any(is_hit)
}

/// Adds to an error why nodes of older versions refuse transactions that delete ranges.
fn explain_old_nodes(error: KvError, prepared: &Prepared) -> KvError {
    match error {
        KvError::Invalid { what } if !prepared.deleted.is_empty() => KvError::invalid(format!(
            "ranges of keys can be deleted only when all nodes of the cluster are upgraded: {what}"
        )),
        other => other,
    }
}

/// If the deadline passes before anything was sent, the transaction is definitely aborted.
fn abort_on_timeout(error: KvError) -> KvError {
    match error {
        KvError::DeadlineExceeded { waiting_for } => KvError::Aborted {
            why: format!("the deadline passed before its commit, while {waiting_for}"),
        },
        other => other,
    }
}
