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

/// Defines [`Rule`] from one list of variants, each with its name on the command line.
macro_rules! rules {
    ($($(#[$doc:meta])* $rule:ident = $name:literal,)*) => {
        /// A rule that can be broken. Each comment states the rule, and in brackets what happens
        /// instead where that is not obvious. R… and I… are defined in `docs/protocol.md`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum Rule {
            $($(#[$doc])* $rule,)*
        }

        impl Rule {
            /// All rules.
            pub const ALL: [Self; [$($name),*].len()] = [$(Self::$rule),*];

            /// Its name on the command line.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$rule => $name,)*
                }
            }
        }
    };
}

rules! {
    /// R1: a start is `now.latest` (broken: `now.earliest`).
    StartLatest = "start-latest",
    /// R1: the first read fixes the start (broken: every read takes another one).
    StartFixed = "start-fixed",
    /// R2: a commit timestamp is above the transaction's start.
    CommitAfterStart = "commit-after-start",
    /// R2, I3: a commit timestamp is above the stream's floor.
    CommitOrder = "commit-order",
    /// R3: no node reports "committed" before the commit timestamp is past.
    CommitWait = "commit-wait",
    /// R4: no read is answered before the timestamps of the versions that it consulted are past.
    UncertaintyWait = "uncertainty-wait",
    /// R5: a read waits until its range is closed through its start.
    ClosureWait = "closure-wait",
    /// R6: a read returns the newest version at or below its start (broken: the newest of all).
    SnapshotVersion = "snapshot-version",
    /// R6: query processors ask a storage node only for keys that it holds, and it answers only for
    /// these (broken: any node is asked for any key).
    HeldKeys = "held-keys",
    /// A storage node deletes a replica only when the map shows that it was removed (broken: also
    /// one that an older list of members lacks).
    ReplicaRemoval = "replica-removal",
    /// R7: a transaction reads its own writes.
    OwnWrites = "own-writes",
    /// I2: a conflict with a committed write is found.
    ConflictCheck = "conflict-check",
    /// I2s: the reads that a transaction wants checked are checked.
    ReadCheck = "read-check",
    /// Evicting recent writes raises `window_low`.
    WindowLow = "window-low",
    /// I9: a new owner knows the outcomes in the log.
    OutcomesRecovered = "outcomes-recovered",
    /// I9: a client is told "aborted" only after the `Barred` record is committed.
    DurableBar = "durable-bar",
    /// I9: an attempt that was reported as aborted is refused if it still arrives.
    AttemptBar = "attempt-bar",
    /// R22: an owner votes against a transaction that it has committed as home.
    RepeatedVote = "repeated-vote",
    /// R22: retired streams are asked whether they have committed a transaction.
    RetiredCommits = "retired-commits",
    /// R22: *aborted* needs the answers of all streams (broken: only that of the token's home).
    EveryHome = "every-home",
    /// R11: no transaction with a start below the promise of a vote may write the keys that the
    /// attempt writes.
    PromisedWrites = "promised-writes",
    /// R11: no transaction with a start below the promise of a vote may write the keys that the
    /// attempt has checked.
    HeldReads = "held-reads",
    /// R12: a range is not closed at or above the `lower` of an open vote.
    PrepareClosure = "prepare-closure",
    /// R12: a vote stays open until the outcome is known (broken: silence is taken for an abort).
    PrepareOutcome = "prepare-outcome",
    /// R2: a commit across ranges is above the home's floor at the time of the decision.
    HomeFloor = "home-floor",
    /// I5: a commit across ranges is not above any promise.
    HomePromise = "home-promise",
    /// An outcome raises the participants' floors to the commit timestamp.
    OutcomeFloor = "outcome-floor",
    /// R13: a participant's closed timestamps wait for the records of the outcomes that it has
    /// applied.
    OutcomeDependency = "outcome-dependency",
    /// Outcomes are matched by the attempt's whole name.
    AttemptName = "attempt-name",
    /// R19: an owner votes only for homes in the range map version that its last `Opened` or
    /// `Lease` record names.
    MapVersion = "map-version",
    /// R19: a new owner closes nothing before the owners of the other streams have raised their
    /// floors.
    RaiseFloor = "raise-floor",
    /// R13: a closed timestamp does not reach beyond the durable lease.
    ClosureLease = "closure-lease",
    /// R13: a closed timestamp raises the floor.
    ClosureFloor = "closure-floor",
    /// R14: a closed timestamp is sent, and relied on, only after everything that it depends on.
    ClosureOrder = "closure-order",
    /// R14: a storage node holds a closed timestamp back until it has the entries of other journal
    /// groups.
    GroupDependency = "group-dependency",
    /// R37: a filtered feed has every deleted range that overlaps its keys (broken: only those that
    /// begin there).
    FeedFilter = "feed-filter",
    /// R14: storage nodes are sent committed entries only.
    FeedCommitted = "feed-committed",
    /// R18: a new owner's floor is above every lease in the log.
    TakeoverFloor = "takeover-floor",
    /// R18: a new owner's `window_low` is above every commit in the log.
    TakeoverWindow = "takeover-window",
    /// R18: the owner after a planned move begins at the floor in the `Released` record, or above.
    ReleaseFloor = "release-floor",
    /// A sealed stream commits and closes nothing.
    SealedStream = "sealed-stream",
    /// A stream that takes over keys begins above every commit, closed timestamp, promise and lease
    /// of its sources.
    OriginFloor = "origin-floor",
    /// Closed timestamps of a stream that took over keys wait for the last records of its sources.
    SourceDependency = "source-dependency",
    /// I9: a stream that takes over keys bars the transactions that its sources have barred.
    InheritedBars = "inherited-bars",
    /// A planned move hands over the recent writes with the `window_low` that belongs to them
    /// (broken: `window_low` alone).
    HandOverWindow = "handover-window",
    /// The state from a planned move is used only if the adopted log ends with its `Released`
    /// record.
    HandOverPosition = "handover-position",
    /// A journal node refuses an append below the promised epoch.
    StaleAppend = "stale-append",
    /// A journal node refuses an append whose previous position differs from its log.
    PreviousPosition = "previous-position",
    /// I7: only entries of the current epoch count for what is committed.
    CurrentEpoch = "current-epoch",
    /// I7: an entry is committed when a quorum has it (broken: when one replica has it).
    Quorum = "quorum",
    /// I7: a new owner adopts the log with the highest last position (broken: the first in its
    /// list).
    LogChoice = "log-choice",
    /// R32: voters change through a joint configuration (broken: in one step).
    JointVoters = "joint-voters",
    /// R32: a candidate needs a quorum of the voters in the log that it adopts (broken: of those in
    /// its range map).
    AdoptedVoters = "adopted-voters",
    /// R32: a learner does not count its own copy of an entry.
    LearnerVote = "learner-vote",
    /// I8: a journal node persists its promise before it answers a fence.
    FencePromise = "fence-promise",
    /// I7: a journal node acknowledges an append only after `fdatasync`.
    SyncBeforeAck = "sync-before-ack",
    /// A disk that replaced a lost one votes immediately only in streams that are younger than
    /// itself.
    YoungerStream = "younger-stream",
    /// A disk that lacks entries which it has acknowledged does not count.
    ForgottenPromise = "forgotten-promise",
    /// A journal node trims only entries that every storage node has in a checkpoint.
    TrimEarly = "trim-early",
    /// R30: that includes the storage nodes that have joined.
    JoinedStorage = "joined-storage",
    /// R30: that includes the replicas that the cluster has placed.
    PlacedReplicas = "placed-replicas",
    /// R35: a journal node ignores checkpoints that were reported with newer members than it knows.
    ReportVersion = "report-version",
    /// R35: only replicas whose checkpoints the journal continues replace another one.
    ReplicaSuccessors = "replica-successors",
    /// The replicas of a dead node are given up, so that the journal is trimmed again.
    DeadNodes = "dead-nodes",
    /// R34: the replicas of a region from which no node answers are kept.
    LostRegion = "lost-region",
    /// R31: only members that are able to do its work replace a decommissioned node.
    Successors = "successors",
    /// A storage node joins a cluster of shards without a replica (broken: with one of all keys,
    /// which no other can fill).
    EmptyJoin = "empty-join",
    /// R34: a replica that is restored from several others adds to each checkpoint the entries up
    /// to the latest of their positions.
    MergedPositions = "merged-positions",
    /// A storage node caches only the newest version of a key (broken: the newest at a start,
    /// whatever was applied meanwhile).
    CacheNewest = "cache-newest",
    /// R5: a read waits for entries in flight that may write its keys.
    InFlight = "in-flight",
    /// R11: a transaction that has read nothing may not write promised keys either (broken: it
    /// conflicts with nothing).
    BlindPromise = "blind-promise",
    /// A storage node applies an entry's writes and its position in one atomic batch.
    AtomicApply = "atomic-apply",
    /// An ingestion of bulk writes includes the small commits between them.
    WholeIngestion = "whole-ingestion",
    /// SQL: the commit of a transaction that writes a table fails if the table's definition has
    /// changed meanwhile.
    TableVersion = "table-version",
    /// R36: the ranges that mirror a key vote on every write of it.
    MirroredWrites = "mirrored-writes",
    /// R36: a lock that conflicts with weak table locks waits for their holders at all mirrors.
    MirroredLocks = "mirrored-locks",
    /// R42: a span of several keys goes to the ranges of all stripes.
    StripedSpans = "striped-spans",
    /// SQL: a transaction that is replayed after a conflict commits only if every result is what
    /// the client has received.
    SameResults = "same-results",
    /// SQL: the rows of a bulk load are durable before the table that shows them (broken: after
    /// it).
    RowsFirst = "rows-first",
    /// SQL: a backfill computes an entry again if its key was written since its row was read.
    BackfillSuspects = "backfill-suspects",
    /// SQL: a large load replaces the rows of a table only if it is still empty at the commit.
    EmptyTable = "empty-table",
    /// SQL: the holder of a table lock checks at its commit that no other transaction has written
    /// the table.
    TableLock = "table-lock",
    /// SQL: the holder of a row lock writes the row (broken: it only checks it).
    RowLock = "row-lock",
    /// SQL: a new foreign key conflicts with the open transactions that write the referenced table.
    NewParent = "new-parent",
    /// I2: a write conflicts with a deletion, after its start, of a range that holds its key.
    DeletedRange = "deleted-range",
    /// R21: transactions are read in commit order only as far as all ranges are closed.
    CommitCut = "commit-cut",
    /// The journal keeps the commits that are not archived yet.
    ArchiveHold = "archive-hold",
    /// A checkpoint of the archive counts only from the last moment at which its keys were read.
    CheckpointEnd = "checkpoint-end",
    /// A new key is added to the cached span that it falls into.
    CacheSpans = "cache-spans",
    /// The balancer leaves pinned ranges alone.
    Pins = "pins",
    /// A journal node recovers from the index of a segment only if its checksum is right.
    IndexChecksum = "index-checksum",
    /// R7: the client library drops a value that it has prefetched when the key is written.
    ReadAhead = "read-ahead",
    /// A thin checkpoint has the version of each key that is visible at its horizon.
    ThinVisible = "thin-visible",
    /// A thin checkpoint counts only when what it lacks has expired.
    ThinWait = "thin-wait",
    /// An increment of a checkpoint holds what was applied after the positions of the last one
    /// (broken: what has a later timestamp).
    IncrementPosition = "increment-position",
    /// An increment also holds what was applied before a restart.
    IncrementGap = "increment-gap",
    /// Only a merge of all parts of a checkpoint drops tombstones and range tombstones.
    PartialMerge = "partial-merge",
    /// That merge keeps a tombstone while an older version of its key can still arrive.
    MergeClosed = "merge-closed",
    /// R25: an owner checks keys from the earlier snapshots that a commit names.
    EarlierChecks = "earlier-checks",
    /// R25: an owner compares the first snapshot of a transaction with `outcome_low`.
    FirstStart = "first-start",
    /// R24: a commit is refused while another session has locked one of its keys.
    LockedCommit = "locked-commit",
    /// R23: a request does not overtake an earlier one that waits for a conflicting lock.
    LockQueue = "lock-queue",
    /// R23a: a transaction that has lost a requested lock does not commit.
    LostLock = "lost-lock",
    /// R23: a lock is not granted while another session holds a conflicting one.
    LockExclusion = "lock-exclusion",
    /// R23d: a packed lock holds up requests and commits like any other.
    PackedLock = "packed-lock",
    /// R23: a grant names the newest write of its keys.
    GrantNewest = "grant-newest",
    /// R23: only a member of a cycle gets a deadlock (broken: every request that waits for long).
    DeadlockCycle = "deadlock-cycle",
    /// R26: an addition builds only on the newest write of its key.
    AdditionLatest = "addition-latest",
    /// R26: the result of an addition stays within its bounds.
    AdditionBounds = "addition-bounds",
    /// R26: the other reads of a transaction are checked if its addition is repeated.
    AdditionReads = "addition-reads",
    /// R26: the home journals the values that its participants have computed.
    VotedValues = "voted-values",
    /// R26: a vote leaves only when the writes on which its values build are committed.
    VotedBasis = "voted-basis",
    /// R26: no addition is repeated if a participant has found one of the other reads changed.
    VotedReads = "voted-reads",
    /// R26: a participant protects the other reads until it knows the outcome.
    GuardedReads = "guarded-reads",
    /// R22: only a transaction without copies may have a home that it does not write.
    CheckedHome = "checked-home",
    /// SQL: each statement of READ COMMITTED takes a new snapshot.
    StatementSnapshot = "statement-snapshot",
    /// SQL: a deletion or a change of a referenced key writes the guard key of its row.
    GuardKey = "guard-key",
    /// SQL: the holder of a shared row lock leaves a marker that exclusive holders check.
    SharedMarker = "shared-marker",
    /// Storage keeps its horizon at or below every pinned snapshot.
    PinnedHorizon = "pinned-horizon",
    /// A deletion counts when storage is asked what has changed since a snapshot.
    ChangedDeletions = "changed-deletions",
    /// SQL: storage validates the keys of a transaction that is too large or old for the owners.
    OldChecks = "old-checks",
    /// SQL: readers merge a published layer over its tables.
    LayerRead = "layer-read",
    /// SQL: a transaction that writes or checks a table heeds its fence and its layer.
    LayerFence = "layer-fence",
    /// SQL: the commit that publishes a layer checks its tables from their validation on.
    LayerSpan = "layer-span",
    /// SQL: keys whose lease has ended are never published.
    LayerLease = "layer-lease",
    /// SQL: a commit first folds the blocks of a layer that have its keys.
    LayerBlocks = "layer-blocks",
    /// SQL: the writer of a staged key revokes the announcement of its layer.
    LayerRevoked = "layer-revoked",
    /// SQL: whoever checks a staged marker revokes the announcement of its layer.
    StagedMarker = "staged-marker",
    /// SQL: a publisher first folds the blocks of other layers that have its staged keys.
    StagedBlocks = "staged-blocks",
    /// SQL: a publication revokes the announcements of the layers that have one of its staged keys.
    StagedRevoked = "staged-revoked",
    /// R29b: an undo layer has only keys that did not exist.
    UndoAbsent = "undo-absent",
    /// R29b: an undo layer is abandoned before any of its blocks is folded.
    UndoAbandoned = "undo-abandoned",
    /// R29b: a key that an undo layer has hidden conflicts with the commit of that layer.
    UndoCommitted = "undo-committed",
    /// R36a: a partition whose constraint narrows gets a new version.
    PartitionBound = "partition-bound",
    /// R36a: a foreign key that refers to a partitioned table also refers to its partitions.
    PartitionReference = "partition-reference",
    /// R36a: a writer of a referring table does not pass a pending detach.
    PendingDetach = "pending-detach",
    /// R36a: the last step of a concurrent detach gives the leaves new revisions.
    CompleteDetach = "complete-detach",
    /// SQL: a key that was read from a layer is checked from the fold of its block.
    FoldTime = "fold-time",
    /// R29a: no index takes an id whose entries are marked as garbage.
    MarkedIndexId = "marked-index-id",
    /// R6: a read below the horizon is refused.
    ReadHorizon = "read-horizon",
    /// R6: garbage collection keeps the value of each key that is visible at the horizon.
    SweepVisible = "sweep-visible",
    /// A range tombstone is garbage-collected only after what it hides is removed.
    SweepPurge = "sweep-purge",
    /// R6: compaction drops only versions that are hidden at the horizon.
    MergeVisible = "merge-visible",
    /// R6: a read of the past consults the runs of superseded versions.
    RunRead = "run-read",
    /// A run is deleted only when the horizon has left its periods.
    RunExpiry = "run-expiry",
    /// Garbage collection stays out of a period while a run has versions of it.
    RunSweep = "run-sweep",
    /// A scan that the shortcut has cut short is sent again on the stream.
    ShortcutCut = "shortcut-cut",
    /// R14 holds for a closed timestamp that a read gets from an owner of its process.
    LocalClosure = "local-closure",
    /// A caller within the process takes the replies that the service has attached.
    DirectReplies = "direct-replies",
    /// SQL: a replay queues the deferred triggers and checks of its statements again.
    ReplayTriggers = "replay-triggers",
    /// SQL: the commit checks the entries that a deferrable unique constraint has counted.
    DeferredUnique = "deferred-unique",
    /// SQL: the commit checks the entries that an exclusion constraint has searched.
    ExclusionCheck = "exclusion-check",
    /// SQL: notifications are delivered in the order of their commits.
    NotifyOrder = "notify-order",
    /// R21: a progress mark waits for all streams (broken: for any one).
    WatchMark = "watch-mark",
    /// R3: a watch gets a transaction only when its timestamp has passed.
    WatchWait = "watch-wait",
    /// The commit checks the key of a guard again.
    LockGuard = "lock-guard",
    /// A renewal moves the deadline of its lease.
    LeaseRenewal = "lease-renewal",
    /// A later write of a key cancels its expiry.
    ExpiryOverwrite = "expiry-overwrite",
    /// R23b: a reference whose lock was not awaited is checked again before the commit.
    UnawaitedReference = "unawaited-reference",
    /// SQL: a writer passes a schema change only if its writes are valid under the new definition.
    CompatibleChange = "compatible-change",
    /// SQL: the backfill of an announced index begins only after its older writers.
    OlderWriters = "older-writers",
    /// SQL: the holder of FOR KEY SHARE conflicts with a change of any key of its row.
    KeyShare = "key-share",
    /// SQL: `setval` and RESTART void the values of the sequence that were reserved ahead.
    VoidReserved = "void-reserved",
    /// SQL: a new unique key without a lock passes a conflict only if it is free again.
    UnlockedKey = "unlocked-key",
    /// SQL: a reference without a lock passes a conflict only if its parent still exists.
    UnlockedReference = "unlocked-reference",
    /// SQL: the merge of two changes of a table keeps the privileges that either has set.
    MergedPrivileges = "merged-privileges",
    /// SQL: the merge of two changes of a role brings back no membership that one has ended.
    MergedRoles = "merged-roles",
    /// SQL: a rename also rewrites the definitions that others have stored while it was open.
    MergedNames = "merged-names",
    /// SQL: such a merge also keeps the privileges of a view.
    MergedView = "merged-view",
    /// SQL: such a merge also keeps the privileges of a sequence.
    MergedSequence = "merged-sequence",
    /// SQL: such a merge also keeps the privileges of a column.
    MergedColumn = "merged-column",
    /// R23b: the writes of rehearsed statements are undone before these run.
    RehearsalUndone = "rehearsal-undone",
    /// SQL: a writer that passes a new column adds it to its row events.
    EventColumns = "event-columns",
    /// SQL: a writer that passes a new publication records its earlier rows.
    OutdatedEvents = "outdated-events",
    /// SQL: a writer does not pass the loss of a column that it has given a value.
    LostColumn = "lost-column",
    /// R22a: every attempt of a SQL transaction has the id of its token.
    TokenId = "token-id",
    /// SQL: whoever is granted an advisory lock sees what its last holder has committed.
    AdvisoryHandover = "advisory-handover",
    /// SQL: a liveness lease that rests is challenged if no node vouches for it.
    LeaseChallenge = "lease-challenge",
    /// SQL: an advisory lock rests only while its node can prove that its lease is not challenged
    /// (silent journal nodes count as a proof).
    LeaseProof = "lease-proof",
    /// SQL: nobody takes a replication slot while the claim of another session holds.
    SlotClaim = "slot-claim",
    /// SQL: a statement that has left PostgreSQL's order of locks gives them up to end a cycle.
    GiveWay = "give-way",
    /// SQL: a statement that has given way takes its locks again.
    RetakenLocks = "retaken-locks",
    /// SQL: a statement uses an older catalog only if no permanent object has changed since.
    OlderCatalog = "older-catalog",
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
    }
}
