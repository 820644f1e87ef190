//! Mutation testing: rules of the protocol that tests can break on purpose, one at a time, to see
//! that a check notices.
//!
//! Every place that implements such a rule asks [`is_broken`]. Without debug assertions and the
//! feature `mutation`, as in every release, that is a constant `false` and leaves nothing in the
//! program.

use std::sync::atomic::{AtomicU8, Ordering};

/// The target of trace events with which code says, in the field `path`, that it has taken an
/// optional path. A mutation proves nothing about a path that no run takes, so simulations count
/// them.
pub const PATHS: &str = "meridian::paths";

/// A rule that can be broken. Each comment states the rule, and in brackets what happens instead
/// where that is not obvious. R… and I… are defined in `docs/protocol.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Rule {
    /// R1: a start is `now.latest` (broken: `now.earliest`).
    StartLatest,
    /// R1: the first read fixes the start (broken: every read takes another one).
    StartFixed,
    /// R2: a commit timestamp is above the transaction's start.
    CommitAfterStart,
    /// R2, I3: a commit timestamp is above the stream's floor.
    CommitOrder,
    /// R3: no node reports "committed" before the commit timestamp is past.
    CommitWait,
    /// R4: no read is answered before the timestamps of the versions that it consulted are past.
    UncertaintyWait,
    /// R5: a read waits until its range is closed through its start.
    ClosureWait,
    /// R6: a read returns the newest version at or below its start (broken: the newest of all).
    SnapshotVersion,
    /// R6: query processors ask a storage node only for keys that it holds, and it answers only for
    /// these (broken: any node is asked for any key).
    HeldKeys,
    /// A storage node deletes a replica only when the map shows that it was removed (broken: also
    /// one that an older list of members lacks).
    ReplicaRemoval,
    /// R7: a transaction reads its own writes.
    OwnWrites,
    /// I2: a conflict with a committed write is found.
    ConflictCheck,
    /// I2s: the reads that a transaction wants checked are checked.
    ReadCheck,
    /// Evicting recent writes raises `window_low`.
    WindowLow,
    /// I9: a new owner knows the outcomes in the log.
    OutcomesRecovered,
    /// I9: a client is told "aborted" only after the `Barred` record is committed.
    DurableBar,
    /// I9: an attempt that was reported as aborted is refused if it still arrives.
    AttemptBar,
    /// R22: an owner votes against a transaction that it has committed as home.
    RepeatedVote,
    /// R22: retired streams are asked whether they have committed a transaction.
    RetiredCommits,
    /// R22: *aborted* needs the answers of all streams (broken: only that of the token's home).
    EveryHome,
    /// R11: no transaction with a start below the promise of a vote may write the keys that the
    /// attempt writes.
    PromisedWrites,
    /// R11: no transaction with a start below the promise of a vote may write the keys that the
    /// attempt has checked.
    HeldReads,
    /// R12: a range is not closed at or above the `lower` of an open vote.
    PrepareClosure,
    /// R12: a vote stays open until the outcome is known (broken: silence is taken for an abort).
    PrepareOutcome,
    /// R2: a commit across ranges is above the home's floor at the time of the decision.
    HomeFloor,
    /// I5: a commit across ranges is not above any promise.
    HomePromise,
    /// An outcome raises the participants' floors to the commit timestamp.
    OutcomeFloor,
    /// R13: a participant's closed timestamps wait for the records of the outcomes that it has
    /// applied.
    OutcomeDependency,
    /// Outcomes are matched by the attempt's whole name.
    AttemptName,
    /// R19: an owner votes only for homes in the range map version that its last `Opened` or
    /// `Lease` record names.
    MapVersion,
    /// R19: a new owner closes nothing before the owners of the other streams have raised their
    /// floors.
    RaiseFloor,
    /// R13: a closed timestamp does not reach beyond the durable lease.
    ClosureLease,
    /// R13: a closed timestamp raises the floor.
    ClosureFloor,
    /// R14: a closed timestamp is sent, and relied on, only after everything that it depends on.
    ClosureOrder,
    /// R14: a storage node holds a closed timestamp back until it has the entries of other journal
    /// groups.
    GroupDependency,
    /// R37: a filtered feed has every deleted range that overlaps its keys (broken: only those that
    /// begin there).
    FeedFilter,
    /// R14: storage nodes are sent committed entries only.
    FeedCommitted,
    /// R18: a new owner's floor is above every lease in the log.
    TakeoverFloor,
    /// R18: a new owner's `window_low` is above every commit in the log.
    TakeoverWindow,
    /// R18: the owner after a planned move begins at the floor in the `Released` record, or above.
    ReleaseFloor,
    /// A sealed stream commits and closes nothing.
    SealedStream,
    /// A stream that takes over keys begins above every commit, closed timestamp, promise and lease
    /// of its sources.
    OriginFloor,
    /// Closed timestamps of a stream that took over keys wait for the last records of its sources.
    SourceDependency,
    /// I9: a stream that takes over keys bars the transactions that its sources have barred.
    InheritedBars,
    /// A planned move hands over the recent writes with the `window_low` that belongs to them
    /// (broken: `window_low` alone).
    HandOverWindow,
    /// The state from a planned move is used only if the adopted log ends with its `Released`
    /// record.
    HandOverPosition,
    /// A journal node refuses an append below the promised epoch.
    StaleAppend,
    /// A journal node refuses an append whose previous position differs from its log.
    PreviousPosition,
    /// I7: only entries of the current epoch count for what is committed.
    CurrentEpoch,
    /// I7: an entry is committed when a quorum has it (broken: when one replica has it).
    Quorum,
    /// I7: a new owner adopts the log with the highest last position (broken: the first in its
    /// list).
    LogChoice,
    /// R32: voters change through a joint configuration (broken: in one step).
    JointVoters,
    /// R32: a candidate needs a quorum of the voters in the log that it adopts (broken: of those in
    /// its range map).
    AdoptedVoters,
    /// R32: a learner does not count its own copy of an entry.
    LearnerVote,
    /// I8: a journal node persists its promise before it answers a fence.
    FencePromise,
    /// I7: a journal node acknowledges an append only after `fdatasync`.
    SyncBeforeAck,
    /// A disk that replaced a lost one votes immediately only in streams that are younger than
    /// itself.
    YoungerStream,
    /// A disk that lacks entries which it has acknowledged does not count.
    ForgottenPromise,
    /// A journal node trims only entries that every storage node has in a checkpoint.
    TrimEarly,
    /// R30: that includes the storage nodes that have joined.
    JoinedStorage,
    /// R30: that includes the replicas that the cluster has placed.
    PlacedReplicas,
    /// R35: a journal node ignores checkpoints that were reported with newer members than it knows.
    ReportVersion,
    /// R35: only replicas whose checkpoints the journal continues replace another one.
    ReplicaSuccessors,
    /// The replicas of a dead node are given up, so that the journal is trimmed again.
    DeadNodes,
    /// R34: the replicas of a region from which no node answers are kept.
    LostRegion,
    /// R31: only members that are able to do its work replace a decommissioned node.
    Successors,
    /// A storage node joins a cluster of shards without a replica (broken: with one of all keys,
    /// which no other can fill).
    EmptyJoin,
    /// R34: a replica that is restored from several others adds to each checkpoint the entries up
    /// to the latest of their positions.
    MergedPositions,
    /// A storage node caches only the newest version of a key (broken: the newest at a start,
    /// whatever was applied meanwhile).
    CacheNewest,
    /// R5: a read waits for entries in flight that may write its keys.
    InFlight,
    /// R11: a transaction that has read nothing may not write promised keys either (broken: it
    /// conflicts with nothing).
    BlindPromise,
    /// A storage node applies an entry's writes and its position in one atomic batch.
    AtomicApply,
    /// An ingestion of bulk writes includes the small commits between them.
    WholeIngestion,
    /// SQL: the commit of a transaction that writes a table fails if the table's definition has
    /// changed meanwhile.
    TableVersion,
    /// R36: the ranges that mirror a key vote on every write of it.
    MirroredWrites,
    /// R36: a lock that conflicts with weak table locks waits for their holders at all mirrors.
    MirroredLocks,
    /// R42: a span of several keys goes to the ranges of all stripes.
    StripedSpans,
    /// SQL: a transaction that is replayed after a conflict commits only if every result is what
    /// the client has received.
    SameResults,
    /// SQL: the rows of a bulk load are durable before the table that shows them (broken: after
    /// it).
    RowsFirst,
    /// SQL: a backfill computes an entry again if its key was written since its row was read.
    BackfillSuspects,
    /// SQL: a large load replaces the rows of a table only if it is still empty at the commit.
    EmptyTable,
    /// SQL: the holder of a table lock checks at its commit that no other transaction has written
    /// the table.
    TableLock,
    /// SQL: the holder of a row lock writes the row (broken: it only checks it).
    RowLock,
    /// SQL: a new foreign key conflicts with the open transactions that write the referenced table.
    NewParent,
    /// I2: a write conflicts with a deletion, after its start, of a range that holds its key.
    DeletedRange,
    /// R21: transactions are read in commit order only as far as all ranges are closed.
    CommitCut,
    /// The journal keeps the commits that are not archived yet.
    ArchiveHold,
    /// A checkpoint of the archive counts only from the last moment at which its keys were read.
    CheckpointEnd,
    /// A new key is added to the cached span that it falls into.
    CacheSpans,
    /// The balancer leaves pinned ranges alone.
    Pins,
    /// A journal node recovers from the index of a segment only if its checksum is right.
    IndexChecksum,
    /// R7: the client library drops a value that it has prefetched when the key is written.
    ReadAhead,
    /// A thin checkpoint has the version of each key that is visible at its horizon.
    ThinVisible,
    /// A thin checkpoint counts only when what it lacks has expired.
    ThinWait,
    /// An increment of a checkpoint holds what was applied after the positions of the last one
    /// (broken: what has a later timestamp).
    IncrementPosition,
    /// An increment also holds what was applied before a restart.
    IncrementGap,
    /// Only a merge of all parts of a checkpoint drops tombstones and range tombstones.
    PartialMerge,
    /// That merge keeps a tombstone while an older version of its key can still arrive.
    MergeClosed,
    /// R25: an owner checks keys from the earlier snapshots that a commit names.
    EarlierChecks,
    /// R25: an owner compares the first snapshot of a transaction with `outcome_low`.
    FirstStart,
    /// R24: a commit is refused while another session has locked one of its keys.
    LockedCommit,
    /// R23: a request does not overtake an earlier one that waits for a conflicting lock.
    LockQueue,
    /// R23a: a transaction that has lost a requested lock does not commit.
    LostLock,
    /// R23: a lock is not granted while another session holds a conflicting one.
    LockExclusion,
    /// R23d: a packed lock holds up requests and commits like any other.
    PackedLock,
    /// R23: a grant names the newest write of its keys.
    GrantNewest,
    /// R23: only a member of a cycle gets a deadlock (broken: every request that waits for long).
    DeadlockCycle,
    /// R26: an addition builds only on the newest write of its key.
    AdditionLatest,
    /// R26: the result of an addition stays within its bounds.
    AdditionBounds,
    /// R26: the other reads of a transaction are checked if its addition is repeated.
    AdditionReads,
    /// R26: the home journals the values that its participants have computed.
    VotedValues,
    /// R26: a vote leaves only when the writes on which its values build are committed.
    VotedBasis,
    /// R26: no addition is repeated if a participant has found one of the other reads changed.
    VotedReads,
    /// R26: a participant protects the other reads until it knows the outcome.
    GuardedReads,
    /// R22: only a transaction without copies may have a home that it does not write.
    CheckedHome,
    /// SQL: each statement of READ COMMITTED takes a new snapshot.
    StatementSnapshot,
    /// SQL: a deletion or a change of a referenced key writes the guard key of its row.
    GuardKey,
    /// SQL: the holder of a shared row lock leaves a marker that exclusive holders check.
    SharedMarker,
    /// Storage keeps its horizon at or below every pinned snapshot.
    PinnedHorizon,
    /// A deletion counts when storage is asked what has changed since a snapshot.
    ChangedDeletions,
    /// SQL: storage validates the keys of a transaction that is too large or old for the owners.
    OldChecks,
    /// SQL: readers merge a published layer over its tables.
    LayerRead,
    /// SQL: a transaction that writes or checks a table heeds its fence and its layer.
    LayerFence,
    /// SQL: the commit that publishes a layer checks its tables from their validation on.
    LayerSpan,
    /// SQL: keys whose lease has ended are never published.
    LayerLease,
    /// SQL: a commit first folds the blocks of a layer that have its keys.
    LayerBlocks,
    /// SQL: the writer of a staged key revokes the announcement of its layer.
    LayerRevoked,
    /// SQL: whoever checks a staged marker revokes the announcement of its layer.
    StagedMarker,
    /// SQL: a publisher first folds the blocks of other layers that have its staged keys.
    StagedBlocks,
    /// SQL: a publication revokes the announcements of the layers that have one of its staged keys.
    StagedRevoked,
    /// R29b: an undo layer has only keys that did not exist.
    UndoAbsent,
    /// R29b: an undo layer is abandoned before any of its blocks is folded.
    UndoAbandoned,
    /// R29b: a key that an undo layer has hidden conflicts with the commit of that layer.
    UndoCommitted,
    /// R36a: a partition whose constraint narrows gets a new version.
    PartitionBound,
    /// R36a: a foreign key that refers to a partitioned table also refers to its partitions.
    PartitionReference,
    /// R36a: a writer of a referring table does not pass a pending detach.
    PendingDetach,
    /// R36a: the last step of a concurrent detach gives the leaves new revisions.
    CompleteDetach,
    /// SQL: a key that was read from a layer is checked from the fold of its block.
    FoldTime,
    /// R29a: no index takes an id whose entries are marked as garbage.
    MarkedIndexId,
    /// R6: a read below the horizon is refused.
    ReadHorizon,
    /// R6: garbage collection keeps the value of each key that is visible at the horizon.
    SweepVisible,
    /// A range tombstone is garbage-collected only after what it hides is removed.
    SweepPurge,
    /// R6: compaction drops only versions that are hidden at the horizon.
    MergeVisible,
    /// R6: a read of the past consults the runs of superseded versions.
    RunRead,
    /// A run is deleted only when the horizon has left its periods.
    RunExpiry,
    /// Garbage collection stays out of a period while a run has versions of it.
    RunSweep,
    /// A scan that the shortcut has cut short is sent again on the stream.
    ShortcutCut,
    /// R14 holds for a closed timestamp that a read gets from an owner of its process.
    LocalClosure,
    /// A caller within the process takes the replies that the service has attached.
    DirectReplies,
    /// SQL: a replay queues the deferred triggers and checks of its statements again.
    ReplayTriggers,
    /// SQL: the commit checks the entries that a deferrable unique constraint has counted.
    DeferredUnique,
    /// SQL: the commit checks the entries that an exclusion constraint has searched.
    ExclusionCheck,
    /// SQL: notifications are delivered in the order of their commits.
    NotifyOrder,
    /// R21: a progress mark waits for all streams (broken: for any one).
    WatchMark,
    /// R3: a watch gets a transaction only when its timestamp has passed.
    WatchWait,
    /// The commit checks the key of a guard again.
    LockGuard,
    /// A renewal moves the deadline of its lease.
    LeaseRenewal,
    /// A later write of a key cancels its expiry.
    ExpiryOverwrite,
    /// R23b: a reference whose lock was not awaited is checked again before the commit.
    UnawaitedReference,
    /// SQL: a writer passes a schema change only if its writes are valid under the new definition.
    CompatibleChange,
    /// SQL: the backfill of an announced index begins only after its older writers.
    OlderWriters,
    /// SQL: the holder of FOR KEY SHARE conflicts with a change of any key of its row.
    KeyShare,
    /// SQL: `setval` and RESTART void the values of the sequence that were reserved ahead.
    VoidReserved,
    /// SQL: a new unique key without a lock passes a conflict only if it is free again.
    UnlockedKey,
    /// SQL: a reference without a lock passes a conflict only if its parent still exists.
    UnlockedReference,
    /// SQL: the merge of two changes of a table keeps the privileges that either has set.
    MergedPrivileges,
    /// SQL: the merge of two changes of a role brings back no membership that one has ended.
    MergedRoles,
    /// SQL: a rename also rewrites the definitions that others have stored while it was open.
    MergedNames,
    /// SQL: such a merge also keeps the privileges of a view.
    MergedView,
    /// SQL: such a merge also keeps the privileges of a sequence.
    MergedSequence,
    /// SQL: such a merge also keeps the privileges of a column.
    MergedColumn,
    /// R23b: the writes of rehearsed statements are undone before these run.
    RehearsalUndone,
    /// SQL: a writer that passes a new column adds it to its row events.
    EventColumns,
    /// SQL: a writer that passes a new publication records its earlier rows.
    OutdatedEvents,
    /// SQL: a writer does not pass the loss of a column that it has given a value.
    LostColumn,
    /// R22a: every attempt of a SQL transaction has the id of its token.
    TokenId,
    /// SQL: whoever is granted an advisory lock sees what its last holder has committed.
    AdvisoryHandover,
    /// SQL: a liveness lease that rests is challenged if no node vouches for it.
    LeaseChallenge,
}

impl Rule {
    /// All rules.
    pub const ALL: [Self; 178] = [
        Self::StartLatest,
        Self::StartFixed,
        Self::CommitAfterStart,
        Self::CommitOrder,
        Self::CommitWait,
        Self::UncertaintyWait,
        Self::ClosureWait,
        Self::SnapshotVersion,
        Self::HeldKeys,
        Self::ReplicaRemoval,
        Self::OwnWrites,
        Self::ConflictCheck,
        Self::ReadCheck,
        Self::WindowLow,
        Self::OutcomesRecovered,
        Self::DurableBar,
        Self::AttemptBar,
        Self::RepeatedVote,
        Self::RetiredCommits,
        Self::EveryHome,
        Self::PromisedWrites,
        Self::HeldReads,
        Self::PrepareClosure,
        Self::PrepareOutcome,
        Self::HomeFloor,
        Self::HomePromise,
        Self::OutcomeFloor,
        Self::OutcomeDependency,
        Self::AttemptName,
        Self::MapVersion,
        Self::RaiseFloor,
        Self::ClosureLease,
        Self::ClosureFloor,
        Self::ClosureOrder,
        Self::GroupDependency,
        Self::FeedFilter,
        Self::FeedCommitted,
        Self::TakeoverFloor,
        Self::TakeoverWindow,
        Self::ReleaseFloor,
        Self::SealedStream,
        Self::OriginFloor,
        Self::SourceDependency,
        Self::InheritedBars,
        Self::HandOverWindow,
        Self::HandOverPosition,
        Self::StaleAppend,
        Self::PreviousPosition,
        Self::CurrentEpoch,
        Self::Quorum,
        Self::LogChoice,
        Self::JointVoters,
        Self::AdoptedVoters,
        Self::LearnerVote,
        Self::FencePromise,
        Self::SyncBeforeAck,
        Self::YoungerStream,
        Self::ForgottenPromise,
        Self::TrimEarly,
        Self::JoinedStorage,
        Self::PlacedReplicas,
        Self::ReportVersion,
        Self::ReplicaSuccessors,
        Self::DeadNodes,
        Self::LostRegion,
        Self::Successors,
        Self::EmptyJoin,
        Self::MergedPositions,
        Self::CacheNewest,
        Self::InFlight,
        Self::BlindPromise,
        Self::AtomicApply,
        Self::WholeIngestion,
        Self::TableVersion,
        Self::MirroredWrites,
        Self::MirroredLocks,
        Self::StripedSpans,
        Self::SameResults,
        Self::RowsFirst,
        Self::BackfillSuspects,
        Self::EmptyTable,
        Self::TableLock,
        Self::RowLock,
        Self::NewParent,
        Self::DeletedRange,
        Self::CommitCut,
        Self::ArchiveHold,
        Self::CheckpointEnd,
        Self::CacheSpans,
        Self::Pins,
        Self::IndexChecksum,
        Self::ReadAhead,
        Self::ThinVisible,
        Self::ThinWait,
        Self::IncrementPosition,
        Self::IncrementGap,
        Self::PartialMerge,
        Self::MergeClosed,
        Self::EarlierChecks,
        Self::FirstStart,
        Self::LockedCommit,
        Self::LockQueue,
        Self::LostLock,
        Self::LockExclusion,
        Self::PackedLock,
        Self::GrantNewest,
        Self::DeadlockCycle,
        Self::AdditionLatest,
        Self::AdditionBounds,
        Self::AdditionReads,
        Self::VotedValues,
        Self::VotedBasis,
        Self::VotedReads,
        Self::GuardedReads,
        Self::CheckedHome,
        Self::StatementSnapshot,
        Self::GuardKey,
        Self::SharedMarker,
        Self::PinnedHorizon,
        Self::ChangedDeletions,
        Self::OldChecks,
        Self::LayerRead,
        Self::LayerFence,
        Self::LayerSpan,
        Self::LayerLease,
        Self::LayerBlocks,
        Self::LayerRevoked,
        Self::StagedMarker,
        Self::StagedBlocks,
        Self::StagedRevoked,
        Self::UndoAbsent,
        Self::UndoAbandoned,
        Self::UndoCommitted,
        Self::PartitionBound,
        Self::PartitionReference,
        Self::PendingDetach,
        Self::CompleteDetach,
        Self::FoldTime,
        Self::MarkedIndexId,
        Self::ReadHorizon,
        Self::SweepVisible,
        Self::SweepPurge,
        Self::MergeVisible,
        Self::RunRead,
        Self::RunExpiry,
        Self::RunSweep,
        Self::ShortcutCut,
        Self::LocalClosure,
        Self::DirectReplies,
        Self::ReplayTriggers,
        Self::DeferredUnique,
        Self::ExclusionCheck,
        Self::NotifyOrder,
        Self::WatchMark,
        Self::WatchWait,
        Self::LockGuard,
        Self::LeaseRenewal,
        Self::ExpiryOverwrite,
        Self::UnawaitedReference,
        Self::CompatibleChange,
        Self::OlderWriters,
        Self::KeyShare,
        Self::VoidReserved,
        Self::UnlockedKey,
        Self::UnlockedReference,
        Self::MergedPrivileges,
        Self::MergedRoles,
        Self::MergedNames,
        Self::MergedView,
        Self::MergedSequence,
        Self::MergedColumn,
        Self::RehearsalUndone,
        Self::EventColumns,
        Self::OutdatedEvents,
        Self::LostColumn,
        Self::TokenId,
        Self::AdvisoryHandover,
        Self::LeaseChallenge,
    ];

    /// Its name on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::StartLatest => "start-latest",
            Self::StartFixed => "start-fixed",
            Self::CommitAfterStart => "commit-after-start",
            Self::CommitOrder => "commit-order",
            Self::CommitWait => "commit-wait",
            Self::UncertaintyWait => "uncertainty-wait",
            Self::ClosureWait => "closure-wait",
            Self::SnapshotVersion => "snapshot-version",
            Self::HeldKeys => "held-keys",
            Self::ReplicaRemoval => "replica-removal",
            Self::OwnWrites => "own-writes",
            Self::ConflictCheck => "conflict-check",
            Self::ReadCheck => "read-check",
            Self::WindowLow => "window-low",
            Self::OutcomesRecovered => "outcomes-recovered",
            Self::DurableBar => "durable-bar",
            Self::AttemptBar => "attempt-bar",
            Self::RepeatedVote => "repeated-vote",
            Self::RetiredCommits => "retired-commits",
            Self::EveryHome => "every-home",
            Self::PromisedWrites => "promised-writes",
            Self::HeldReads => "held-reads",
            Self::PrepareClosure => "prepare-closure",
            Self::PrepareOutcome => "prepare-outcome",
            Self::HomeFloor => "home-floor",
            Self::HomePromise => "home-promise",
            Self::OutcomeFloor => "outcome-floor",
            Self::OutcomeDependency => "outcome-dependency",
            Self::AttemptName => "attempt-name",
            Self::MapVersion => "map-version",
            Self::RaiseFloor => "raise-floor",
            Self::ClosureLease => "closure-lease",
            Self::ClosureFloor => "closure-floor",
            Self::ClosureOrder => "closure-order",
            Self::GroupDependency => "group-dependency",
            Self::FeedFilter => "feed-filter",
            Self::FeedCommitted => "feed-committed",
            Self::TakeoverFloor => "takeover-floor",
            Self::TakeoverWindow => "takeover-window",
            Self::ReleaseFloor => "release-floor",
            Self::SealedStream => "sealed-stream",
            Self::OriginFloor => "origin-floor",
            Self::SourceDependency => "source-dependency",
            Self::InheritedBars => "inherited-bars",
            Self::HandOverWindow => "handover-window",
            Self::HandOverPosition => "handover-position",
            Self::StaleAppend => "stale-append",
            Self::PreviousPosition => "previous-position",
            Self::CurrentEpoch => "current-epoch",
            Self::Quorum => "quorum",
            Self::LogChoice => "log-choice",
            Self::JointVoters => "joint-voters",
            Self::AdoptedVoters => "adopted-voters",
            Self::LearnerVote => "learner-vote",
            Self::FencePromise => "fence-promise",
            Self::SyncBeforeAck => "sync-before-ack",
            Self::YoungerStream => "younger-stream",
            Self::ForgottenPromise => "forgotten-promise",
            Self::TrimEarly => "trim-early",
            Self::JoinedStorage => "joined-storage",
            Self::PlacedReplicas => "placed-replicas",
            Self::ReportVersion => "report-version",
            Self::ReplicaSuccessors => "replica-successors",
            Self::DeadNodes => "dead-nodes",
            Self::LostRegion => "lost-region",
            Self::Successors => "successors",
            Self::EmptyJoin => "empty-join",
            Self::MergedPositions => "merged-positions",
            Self::CacheNewest => "cache-newest",
            Self::InFlight => "in-flight",
            Self::BlindPromise => "blind-promise",
            Self::WholeIngestion => "whole-ingestion",
            Self::AtomicApply => "atomic-apply",
            Self::TableVersion => "table-version",
            Self::MirroredWrites => "mirrored-writes",
            Self::MirroredLocks => "mirrored-locks",
            Self::StripedSpans => "striped-spans",
            Self::SameResults => "same-results",
            Self::RowsFirst => "rows-first",
            Self::BackfillSuspects => "backfill-suspects",
            Self::EmptyTable => "empty-table",
            Self::TableLock => "table-lock",
            Self::RowLock => "row-lock",
            Self::NewParent => "new-parent",
            Self::DeletedRange => "deleted-range",
            Self::CommitCut => "commit-cut",
            Self::ArchiveHold => "archive-hold",
            Self::CheckpointEnd => "checkpoint-end",
            Self::CacheSpans => "cache-spans",
            Self::Pins => "pins",
            Self::IndexChecksum => "index-checksum",
            Self::ReadAhead => "read-ahead",
            Self::ThinVisible => "thin-visible",
            Self::ThinWait => "thin-wait",
            Self::IncrementPosition => "increment-position",
            Self::IncrementGap => "increment-gap",
            Self::PartialMerge => "partial-merge",
            Self::MergeClosed => "merge-closed",
            Self::EarlierChecks => "earlier-checks",
            Self::FirstStart => "first-start",
            Self::LockedCommit => "locked-commit",
            Self::LockQueue => "lock-queue",
            Self::LostLock => "lost-lock",
            Self::LockExclusion => "lock-exclusion",
            Self::PackedLock => "packed-lock",
            Self::GrantNewest => "grant-newest",
            Self::DeadlockCycle => "deadlock-cycle",
            Self::AdditionLatest => "addition-latest",
            Self::AdditionBounds => "addition-bounds",
            Self::AdditionReads => "addition-reads",
            Self::VotedValues => "voted-values",
            Self::VotedBasis => "voted-basis",
            Self::VotedReads => "voted-reads",
            Self::GuardedReads => "guarded-reads",
            Self::CheckedHome => "checked-home",
            Self::StatementSnapshot => "statement-snapshot",
            Self::GuardKey => "guard-key",
            Self::SharedMarker => "shared-marker",
            Self::PinnedHorizon => "pinned-horizon",
            Self::ChangedDeletions => "changed-deletions",
            Self::OldChecks => "old-checks",
            Self::LayerRead => "layer-read",
            Self::LayerFence => "layer-fence",
            Self::LayerSpan => "layer-span",
            Self::LayerLease => "layer-lease",
            Self::LayerBlocks => "layer-blocks",
            Self::LayerRevoked => "layer-revoked",
            Self::StagedMarker => "staged-marker",
            Self::StagedBlocks => "staged-blocks",
            Self::StagedRevoked => "staged-revoked",
            Self::UndoAbsent => "undo-absent",
            Self::UndoAbandoned => "undo-abandoned",
            Self::UndoCommitted => "undo-committed",
            Self::PartitionBound => "partition-bound",
            Self::PartitionReference => "partition-reference",
            Self::PendingDetach => "pending-detach",
            Self::CompleteDetach => "complete-detach",
            Self::FoldTime => "fold-time",
            Self::MarkedIndexId => "marked-index-id",
            Self::ReadHorizon => "read-horizon",
            Self::SweepVisible => "sweep-visible",
            Self::SweepPurge => "sweep-purge",
            Self::MergeVisible => "merge-visible",
            Self::RunRead => "run-read",
            Self::RunExpiry => "run-expiry",
            Self::RunSweep => "run-sweep",
            Self::ShortcutCut => "shortcut-cut",
            Self::LocalClosure => "local-closure",
            Self::DirectReplies => "direct-replies",
            Self::ReplayTriggers => "replay-triggers",
            Self::DeferredUnique => "deferred-unique",
            Self::ExclusionCheck => "exclusion-check",
            Self::NotifyOrder => "notify-order",
            Self::WatchMark => "watch-mark",
            Self::WatchWait => "watch-wait",
            Self::LockGuard => "lock-guard",
            Self::LeaseRenewal => "lease-renewal",
            Self::ExpiryOverwrite => "expiry-overwrite",
            Self::UnawaitedReference => "unawaited-reference",
            Self::CompatibleChange => "compatible-change",
            Self::OlderWriters => "older-writers",
            Self::KeyShare => "key-share",
            Self::VoidReserved => "void-reserved",
            Self::UnlockedKey => "unlocked-key",
            Self::UnlockedReference => "unlocked-reference",
            Self::MergedPrivileges => "merged-privileges",
            Self::MergedRoles => "merged-roles",
            Self::MergedNames => "merged-names",
            Self::MergedView => "merged-view",
            Self::MergedSequence => "merged-sequence",
            Self::MergedColumn => "merged-column",
            Self::RehearsalUndone => "rehearsal-undone",
            Self::EventColumns => "event-columns",
            Self::OutdatedEvents => "outdated-events",
            Self::LostColumn => "lost-column",
            Self::TokenId => "token-id",
            Self::AdvisoryHandover => "advisory-handover",
            Self::LeaseChallenge => "lease-challenge",
        }
    }
}

/// Whether this build can break rules.
pub const CAN_BREAK: bool = cfg!(any(debug_assertions, feature = "mutation"));

const NONE: u8 = u8::MAX;
static BROKEN: AtomicU8 = AtomicU8::new(NONE);

/// Breaks this rule in this process from now on, and no other one, if the build [can](CAN_BREAK).
pub fn break_rule(rule: Rule) {
    BROKEN.store(rule as u8, Ordering::Relaxed);
}

/// Whether this process breaks the rule.
#[inline]
pub fn is_broken(rule: Rule) -> bool {
    CAN_BREAK && BROKEN.load(Ordering::Relaxed) == rule as u8
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_have_different_names_and_none_is_broken_by_default() {
        let mut names: Vec<&str> = Rule::ALL.iter().map(|rule| rule.name()).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), Rule::ALL.len());
        assert!(Rule::ALL.iter().all(|rule| !is_broken(*rule)));
        let places: Vec<usize> = Rule::ALL.iter().map(|rule| *rule as usize).collect();
        assert_eq!(
            places,
            (0..Rule::ALL.len()).collect::<Vec<_>>(),
            "every rule is in the list"
        );
    }
}
