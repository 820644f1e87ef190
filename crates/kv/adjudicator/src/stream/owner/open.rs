//! Opening an epoch: from a won fence to the committed `Opened` record.

use std::sync::Arc;

use meridian_protocol::adjudication::{Adjudication, HandedOver, Opening};
use meridian_protocol::events;
use meridian_protocol::lease::Lease;
use meridian_protocol::locks::LockTable;
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Lsn, RangeMap, RangeMapEntry, StreamId, Timestamp};
use tokio::time::Instant;

use super::{Owner, locks};
use crate::context::Context;
use crate::records;
use crate::stream::calls::PendingCalls;
use crate::stream::closing::Closing;
use crate::stream::cross::{NamedMaps, OpenVotes, ParkedCommits, PendingCommits, other_streams};
use crate::stream::lifecycle::{InheritedBars, JournalMove, LeaseKeeper, Lifecycle, Phase};
use crate::stream::log::OwnerLog;
use crate::stream::parked::ParkedRequests;
use crate::stream::pending_answers::PendingAnswers;
use crate::takeover::{Fence, Won};

/// What an owner knows at the beginning of an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Knowledge {
    /// Only the log (R18).
    Recovered,
    /// The state that the previous owner has handed over.
    HandedOver,
    /// Its own state of the previous epoch.
    Resumed,
}

impl Knowledge {
    /// The label of the metric: one of [`meridian_metrics::names::EPOCHS`].
    fn name(self) -> &'static str {
        match self {
            Self::Recovered => "anew",
            Self::HandedOver => "handed_over",
            Self::Resumed => "resumed",
        }
    }
}

impl Owner {
    /// The owner after its fence was won. Its `Opened` record is in flight.
    pub(in crate::stream) fn open(
        ctx: Arc<Context>,
        stream: StreamId,
        range: RangeMapEntry,
        won: Won,
        handed: Option<&HandedOver>,
    ) -> Self {
        let Won { fence, recovered } = won;
        let now = ctx.now();
        let mut floor = fence.floor.max(recovered.last_commit);
        if recovered.outcome_low > Timestamp::ZERO {
            // Bars from before the part of the log that was read are forgotten: no transaction that
            // old may commit any more.
            let max_error = ctx.env.clock.max_error();
            floor = floor.max(recovered.outcome_low.saturating_add(max_error));
        }
        // One map for everything here: each stream that it names is either among the others, or it
        // is known how it ended.
        let known_map = ctx.map.borrow().clone();
        let reshaping = &known_map.reshaping;
        // Other streams ordered these keys before: this owner must not contradict any answer of
        // their owners.
        let origin = reshaping.origins.get(&stream);
        if let Some(origin) = origin.filter(|_| !is_broken(Rule::OriginFloor)) {
            floor = floor.max(origin.floor);
        }
        let policy = ctx.config.lease();
        let lease_end = Lease::opening_end(policy, floor, now);
        let opened = fence.fenced.last.lsn.next();
        let opening = Opening {
            range: range.id,
            stream,
            epoch: fence.epoch,
            floor,
            lease_end,
            opened,
            outcome_low: recovered.outcome_low,
        };
        let limits = ctx.config.limits(ctx.env.clock.max_error());
        let others = other_streams(&known_map, stream);
        let taken =
            handed.and_then(|handed| Adjudication::take_over(opening, fence.fenced.last, limits, handed));
        let knowledge = if taken.is_some() {
            Knowledge::HandedOver
        } else {
            Knowledge::Recovered
        };
        let mut adjudication = match taken {
            Some(mut taken) => {
                taken.on_map_durable(others);
                taken
            }
            None => Adjudication::open(opening, limits).with_streams(others),
        };
        // A client that got *aborted* got it for every stream, the successors of those included.
        for txn in origin.map(|origin| &origin.barred).into_iter().flatten() {
            adjudication.inherit_bar(*txn);
        }
        let inherited_bars =
            origin.and_then(|origin| InheritedBars::new(&origin.barred, &recovered.barred, opened));
        if !is_broken(Rule::OutcomesRecovered) {
            adjudication.recover_commits(recovered.commits);
            for (txn, lsn) in recovered.barred {
                adjudication.recover_bar(txn, lsn);
            }
        }
        // The streams that ordered these keys before have ended, and so may have streams that a
        // predecessor voted for (R19): closed timestamps wait for their last records.
        for (ended, retired) in reshaping.retired.iter().filter(|(ended, _)| **ended != stream) {
            if is_broken(Rule::SourceDependency) {
                break;
            }
            adjudication.note_dependency(*ended, retired.last);
        }
        if recovered.sealed.is_some() && !is_broken(Rule::SealedStream) {
            adjudication.seal_stream();
        }
        let log = OwnerLog::adopt(ctx.clone(), stream, &fence, recovered.log, recovered.base);
        let map = (stream == StreamId::META).then(|| match recovered.map {
            Some(map) if map.version > RangeMap::CONFIGURED => map,
            // At most the cluster version was written. The ranges still follow the configuration.
            written => RangeMap {
                cluster_version: written.unwrap_or_default().cluster_version,
                ..known_map.as_ref().clone()
            },
        });
        // For other streams, the takeover has checked that this node knows the map of their last
        // lease.
        let moving = JournalMove::new(map.as_ref().map_or(0, |map| map.version));
        let logs_events = tracing::event_enabled!(target: events::TARGET, tracing::Level::TRACE);
        let locks = LockTable::new(locks::TABLE_BYTES, logs_events).of_range(range.set.clone());
        let mut owner = Self {
            stream,
            range,
            map,
            adjudication,
            log,
            answers: PendingAnswers::default(),
            locks,
            parked: ParkedRequests::default(),
            lifecycle: Lifecycle::new(recovered.sealed),
            moving,
            lease: LeaseKeeper::new(policy, lease_end, now),
            unleased_work: None,
            unleased_questions: Vec::new(),
            closing: Closing::new(ctx.clone(), stream, now),
            pending: PendingCommits::default(),
            parked_commits: ParkedCommits::default(),
            votes: OpenVotes::new(ctx.config.prepare_timeout() / 4),
            named_maps: NamedMaps::new(known_map.version),
            inherited_bars: inherited_bars.filter(|_| !is_broken(Rule::InheritedBars)),
            calls: PendingCalls::new(),
            outbox: Vec::new(),
            unsent: Vec::new(),
            next_forgetting: Instant::now(),
            are_journals_near: false,
            ctx,
        };
        owner.follow_journal_group();
        owner.resume_votes();
        owner.append_opened(&fence, lease_end, &known_map, knowledge);
        if let Some(handed) = handed.filter(|_| knowledge == Knowledge::HandedOver) {
            owner.resume_locks(handed);
        } else if opened > Lsn(1) {
            let was_first = origin.is_none() && recovered.has_one_epoch;
            owner.begin_grace(if was_first {
                Some(Timestamp::ZERO)
            } else {
                recovered.opened_by
            });
        } else if let Some(inherited) = owner.ctx.inheritance.of(stream, &known_map) {
            if origin.is_some() {
                owner.adjudication.inherit(&inherited);
            }
            owner.resume_locks(&inherited);
        } else {
            owner.begin_grace(None);
        }
        owner
    }

    fn append_opened(
        &mut self,
        fence: &Fence,
        lease_end: Timestamp,
        map: &Arc<RangeMap>,
        knowledge: Knowledge,
    ) {
        let at = self.log.begin_epoch(fence);
        self.log_voters(at.lsn);
        let (adopted, floor) = (fence.fenced.last, self.adjudication.floor());
        tracing::trace!(
            target: events::TARGET, event = "opening", stream = self.stream.0, epoch = at.epoch.0, lsn = at.lsn.0,
            adopted_epoch = adopted.epoch.0, adopted_lsn = adopted.lsn.0, floor = floor.0, lease_end = lease_end.0,
            map = map.version, resumed = knowledge == Knowledge::Resumed, handed = knowledge == Knowledge::HandedOver
        );
        self.ctx.metrics.epochs.count(knowledge.name());
        self.named_maps.on_appended(at.lsn, map);
        let record = self.lease_record(lease_end, map, fence.fenced.committed.min(adopted.lsn));
        self.log.push(records::opened(at, &record));
    }

    /// The owner has fenced again. It keeps its state if the adopted log ends where it left it;
    /// returns whether it does.
    #[must_use]
    pub(in crate::stream) fn reopen(&mut self, fence: &Fence) -> bool {
        let left = self.log.last();
        if fence.fenced.last != left || !matches!(self.phase(), Phase::Refencing) {
            return false;
        }
        self.abort_all_pending();
        let now = self.ctx.now();
        let policy = self.ctx.config.lease();
        let lease_end =
            Lease::opening_end(policy, self.adjudication.floor(), now).max(self.lease.requested_end());
        self.log.continue_in(fence);
        self.closing.skip_all_batches(left.lsn);
        self.lease.reopen(policy, lease_end, now);
        self.lifecycle.reopen(left);
        let known_map = self.ctx.map.borrow().clone();
        self.append_opened(fence, lease_end, &known_map, Knowledge::Resumed);
        true
    }

    /// The epoch's `Opened` record is committed: the owner may rely on what it carries.
    pub(super) fn on_opened(&mut self) {
        let opened = self.log.epoch_start();
        let lease_end = self.lease.requested_end();
        if let Phase::Reopening { adopted } = self.phase() {
            let epoch = self.log.epoch();
            if !self.adjudication.reopen(epoch, adopted, opened, lease_end) {
                // Cannot happen: `reopen` checked the same. Another takeover starts from the log.
                tracing::error!(stream = %self.stream, %epoch, "soft state does not fit the log");
                self.lifecycle.depose();
                return;
            }
        }
        self.lifecycle.on_opened();
        // A node that refused the `Opened` record refuses only once: it is sent nothing more.
        self.check_standing();
        let (stream, epoch, floor) = (self.stream, self.log.epoch(), self.adjudication.floor());
        tracing::info!(%stream, %epoch, lsn = %opened, %floor, %lease_end, "opened");
        tracing::trace!(
            target: events::TARGET, event = "serving", stream = stream.0, epoch = epoch.0, floor = floor.0,
            window_low = self.adjudication.window_low().0, lease_end = self.adjudication.lease_end().0
        );
    }
}
