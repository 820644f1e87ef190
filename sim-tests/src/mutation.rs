//! Breaks one rule on purpose, to prove that the checkers notice.
//!
//! Some mutations break the environment of the services (the disk, the clock); every build has
//! them. The others break the services' own code ([`Rule`]) and need debug assertions or the
//! feature `mutation`. A mutation may have a [`Bias`], which changes the plan so that the faults
//! occur that the rule guards against. The checkers are always the same.
//!
//! Some rules are caught only outside the simulation:
//!
//! | mutation | in the simulation | caught by |
//! |---|---|---|
//! | `inherited-bars` | not in sixty seeds | a test of the adjudicator |
//! | `handover-position` | not in sixty seeds | the random model of ranges |
//! | `first-start` | never: it needs a bar that has expired after ten minutes | a test of the protocol |
//!
//! The model of checkpoints catches `partial-merge` and `merge-closed`. To break the rules in the
//! models of the protocol and of checkpoints:
//!
//! ```text
//! cargo test -p meridian-protocol --features mutation broken_rules
//! cargo test -p meridian-storage --features mutation broken_rules -- --ignored
//! ```

use std::fmt;
use std::str::FromStr;

use meridian_types::mutation::{CAN_BREAK, Rule, break_rule};

mod bias;

pub use bias::Bias;

/// What is broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mutation {
    /// The environment of the services.
    Environment(Environment),
    /// The services' own code.
    Rule(Rule),
}

/// Faults of the environment that have the same effect as code that ignores the rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Environment {
    /// Journal nodes acknowledge entries that are not durable, because the disk's sync does
    /// nothing.
    SyncLies,
    /// R3: query processors report a commit without the commit wait.
    CommitWaitSkipped,
    /// R4: storage nodes answer without waiting for the versions' timestamps to pass.
    UncertaintyWaitSkipped,
    /// R17: no takeover ends before all faults have.
    TakeoverWaits,
}

impl Environment {
    const ALL: [Self; 4] = [
        Self::SyncLies,
        Self::CommitWaitSkipped,
        Self::UncertaintyWaitSkipped,
        Self::TakeoverWaits,
    ];

    /// Whether this run has the mutation.
    pub fn is_on(self, mutation: Option<Mutation>) -> bool {
        mutation == Some(Mutation::Environment(self))
    }

    fn name(self) -> &'static str {
        match self {
            Self::SyncLies => "no-sync",
            Self::CommitWaitSkipped => "no-commit-wait",
            Self::UncertaintyWaitSkipped => "no-uncertainty-wait",
            Self::TakeoverWaits => "no-takeover",
        }
    }
}

impl Mutation {
    /// All mutations, whether this build has them or not.
    pub fn all() -> impl Iterator<Item = Self> {
        let rules = Rule::ALL.into_iter().map(Self::Rule);
        rules.chain(Environment::ALL.into_iter().map(Self::Environment))
    }

    /// Whether this build has it.
    pub fn is_available(self) -> bool {
        CAN_BREAK || matches!(self, Self::Environment(_))
    }

    /// Breaks the rule in this process.
    pub fn arm(self) -> Result<(), String> {
        match self {
            Self::Environment(_) => Ok(()),
            Self::Rule(rule) if CAN_BREAK => {
                break_rule(rule);
                Ok(())
            }
            Self::Rule(rule) => Err(format!(
                "{} breaks the services' code, which this build cannot: \
                 cargo run --release -p sim-tests --features mutation -- --mutation {0}",
                rule.name()
            )),
        }
    }

    /// What is broken, for the table of mutations.
    pub fn description(self) -> &'static str {
        match self {
            Self::Environment(Environment::SyncLies) => "journal: the disk's sync does nothing",
            Self::Environment(Environment::TakeoverWaits) => "R17: takeovers wait for the end of all faults",
            Self::Environment(Environment::CommitWaitSkipped) => {
                "R3: query processors' clocks claim to be exact"
            }
            Self::Environment(Environment::UncertaintyWaitSkipped) => {
                "R4: storage nodes' clocks claim to be exact"
            }
            Self::Rule(rule) => rule_description(rule),
        }
    }
}

fn rule_description(rule: Rule) -> &'static str {
    match rule {
        Rule::StartLatest => "R1: `start` is `now.earliest`",
        Rule::StartFixed => "R1: every read takes a new snapshot",
        Rule::CommitAfterStart => "R2: a commit may be at or below `start`",
        Rule::CommitOrder => "R2, I3: a commit may be at or below `floor`",
        Rule::CommitWait => "R3: commits are reported without the commit wait",
        Rule::UncertaintyWait => "R4: reads are answered without the uncertainty wait",
        Rule::ClosureWait => "R5: reads do not wait for the closed timestamp",
        Rule::SnapshotVersion => "R6: reads return the newest version of all",
        Rule::HeldKeys => "R6: any storage node is asked for any key, and answers",
        Rule::ReplicaRemoval => "storage: a replica is deleted because an older list of members lacks it",
        Rule::OwnWrites => "R7: reads of single keys miss the transaction's own writes",
        Rule::ConflictCheck => "I2: conflicts are not checked",
        Rule::ReadCheck => "I2s: reads are not checked",
        Rule::WindowLow => "I2: forgetting recent writes does not raise `window_low`",
        Rule::OutcomesRecovered => "I9: a new owner does not learn the outcomes in the log",
        Rule::DurableBar => "I9: \"aborted\" is reported before the `Barred` record is durable",
        Rule::AttemptBar => "I9: an attempt reported as aborted is not refused later",
        Rule::RepeatedVote => "R22: an owner votes for a transaction that it has committed as home",
        Rule::RetiredCommits => "R22: retired streams are not asked for earlier copies of a transaction",
        Rule::EveryHome => "R22: only the token's home is asked before the answer aborted",
        Rule::PromisedWrites => "R11: keys that a vote promised may be written",
        Rule::HeldReads => "R11: reads that a vote checked may be overwritten",
        Rule::PrepareClosure => "R12: closed timestamps do not wait for open prepares",
        Rule::PrepareOutcome => "R12: a prepare ends without an outcome",
        Rule::HomeFloor => "I3: the home commits at or below its floor",
        Rule::HomePromise => "I5: the home commits above a promise",
        Rule::OutcomeFloor => "R13: an outcome does not raise the participants' floors",
        Rule::OutcomeDependency => "R13: closed timestamps do not depend on the records of other homes",
        Rule::AttemptName => "I9: an outcome ends any attempt of its transaction",
        Rule::MapVersion => "I5: owners vote for homes of any version of the range map",
        Rule::RaiseFloor => "R19: a new owner closes without asking the other streams",
        Rule::ClosureLease => "R13: closed timestamps reach beyond the lease",
        Rule::ClosureFloor => "R13: closed timestamps do not raise the floor",
        Rule::ClosureOrder => "R14: closed timestamps overtake the entries that they depend on",
        Rule::GroupDependency => "R14: closed timestamps overtake the entries of other journal groups",
        Rule::FeedFilter => "R37: a filtered feed drops deleted ranges that begin outside its keys",
        Rule::FeedCommitted => "R14: storage nodes get entries that are not committed",
        Rule::TakeoverFloor => "R18: a new owner's floor ignores leases",
        Rule::TakeoverWindow => "R18: a new owner's `window_low` is zero",
        Rule::ReleaseFloor => "R18: a handed over range is opened without its floor",
        Rule::SealedStream => "range changes: a sealed stream continues",
        Rule::OriginFloor => "range changes: a new stream ignores the floors of its sources",
        Rule::SourceDependency => "range changes: closed timestamps do not wait for the ends of the sources",
        Rule::InheritedBars => "range changes: a new stream forgets which transactions are barred",
        Rule::HandOverWindow => "handover: the window arrives without the recent writes",
        Rule::HandOverPosition => "handover: the state is used at another end of the log",
        Rule::StaleAppend => "journal: appends below the promised epoch are accepted",
        Rule::PreviousPosition => "journal: the epoch of the previous entry is not compared",
        Rule::CurrentEpoch => "journal: entries of older epochs are counted as committed",
        Rule::Quorum => "journal: one replica counts as a quorum",
        Rule::LogChoice => "journal: a new owner adopts any log that it gets",
        Rule::JointVoters => "R32: a stream changes its voters without a joint configuration",
        Rule::AdoptedVoters => "R32: a candidate counts the voters of its range map, not those of the log",
        Rule::LearnerVote => "R32: a learner counts its own copy towards a majority",
        Rule::FencePromise => "journal: the promise of a fence is not durable",
        Rule::SyncBeforeAck => "journal: entries are acknowledged without a sync",
        Rule::YoungerStream => "journal: a replaced disk votes on older streams",
        Rule::ForgottenPromise => "journal: a disk that lacks what it acknowledged votes",
        Rule::JoinedStorage => "R30: the journal keeps nothing for storage nodes that have joined",
        Rule::PlacedReplicas => "R30: the journal keeps nothing for replicas that were placed",
        Rule::ReportVersion => "R35: a journal node with old members believes newer reports",
        Rule::ReplicaSuccessors => "R35: a replica leaves although its successors have no usable checkpoint",
        Rule::DeadNodes => "placement: the replicas of a dead node stay for ever",
        Rule::LostRegion => "R34: the replicas of a lost region are given up",
        Rule::Successors => "R31: a node is decommissioned although no other can do its work",
        Rule::EmptyJoin => "placement: a node joins with a replica of all keys, although shards have split",
        Rule::MergedPositions => "R34: a merged replica lacks the entries between its sources' checkpoints",
        Rule::TrimEarly => "journal: entries are trimmed that no checkpoint holds yet",
        Rule::CacheNewest => {
            "storage: the cache takes the newest version of a snapshot for the newest of all"
        }
        Rule::InFlight => "storage: reads do not wait for entries in flight that write their keys",
        Rule::BlindPromise => "R11: a transaction without reads may write promised keys",
        Rule::WholeIngestion => "storage: an ingestion leaves out the small commits",
        Rule::AtomicApply => "storage: the position is stored before the writes",
        Rule::TableVersion => "SQL: writers do not check that the table's definition is still the same",
        Rule::MirroredWrites => "R36: a schema change reaches only the first range of its table",
        Rule::MirroredLocks => "R36: a strong table lock passes the weak ones at mirrors",
        Rule::SameResults => "SQL: replayed transactions commit whatever their results are",
        Rule::BackfillSuspects => "SQL: a backfill writes entries that their rows have lost",
        Rule::RowsFirst => "SQL: a table is published before the rows that were loaded into it",
        Rule::EmptyTable => "SQL: a bulk load replaces rows that others add to its empty table meanwhile",
        Rule::TableLock => "SQL: migrations and LOCK TABLE do not notice writers that commit first",
        Rule::RowLock => "SQL: two holders of one row lock both commit",
        Rule::NewParent => "SQL: open transactions delete rows that a new table refers to",
        Rule::DeletedRange => "I2: deleted ranges conflict with nothing",
        Rule::CommitCut => "R21: transactions are archived as far as any one range is closed",
        Rule::ArchiveHold => "archive: the journal trims what is not archived yet",
        Rule::CheckpointEnd => "archive: a checkpoint counts from the moment at which it was begun",
        Rule::CacheSpans => "storage: cached scans miss new keys",
        Rule::StripedSpans => "R42: a span misses the ranges of the other stripes",
        Rule::Pins => "the balancer changes pinned ranges",
        Rule::IndexChecksum => "journal: a node recovers from an index that a power loss has torn",
        Rule::ReadAhead => "R7: a value that the client has prefetched hides its own write",
        Rule::ThinVisible => "storage: a thin checkpoint lacks the versions that are visible at its horizon",
        Rule::ThinWait => "storage: a thin checkpoint counts while reads still need what it lacks",
        Rule::IncrementPosition => "storage: an increment selects its versions by timestamp",
        Rule::IncrementGap => "storage: an increment lacks what was applied before a restart",
        Rule::PartialMerge => "storage: a merge of some parts of a checkpoint drops tombstones",
        Rule::MergeClosed => "storage: a merge of a checkpoint drops tombstones above the closed timestamp",
        Rule::EarlierChecks => "R25: keys are checked only from the last snapshot of a transaction",
        Rule::FirstStart => "R25: the last snapshot is compared with `outcome_low`",
        Rule::LockedCommit => "R24: commits pass the locks of other sessions",
        Rule::LockQueue => "R23: requests overtake those that wait for a conflicting lock",
        Rule::LostLock => "R23a: a transaction goes on after it has lost a requested lock",
        Rule::PackedLock => "R23d: packed locks hold up nobody",
        Rule::LockExclusion => "R23: conflicting locks are granted together",
        Rule::GrantNewest => "R23: a grant does not name the newest write of its keys",
        Rule::DeadlockCycle => "R23: a long wait counts as a deadlock",
        Rule::AdditionLatest => "R26: an addition builds on a value that was overwritten",
        Rule::AdditionBounds => "R26: a repeated addition may leave its bounds",
        Rule::AdditionReads => "R26: the other reads are not checked if an addition is repeated",
        Rule::VotedValues => "R26: the home ignores the values that its participants have computed",
        Rule::VotedBasis => "R26: a vote carries a value that builds on a record in flight",
        Rule::VotedReads => "R26: an addition is repeated although a participant's reads have changed",
        Rule::GuardedReads => "R26: a participant does not protect the other reads",
        Rule::CheckedHome => "R22: a transaction with copies has a home that it does not write",
        Rule::StatementSnapshot => "SQL: READ COMMITTED keeps its first snapshot",
        Rule::GuardKey => "SQL: parents are deleted without writing their guard keys",
        Rule::SharedMarker => "SQL: exclusive holders of a row miss shared holders that commit first",
        Rule::UnawaitedReference => "R23b: a reference whose lock was not awaited is not checked again",
        Rule::OlderWriters => "SQL: a concurrent build neither awaits nor fences older writers",
        Rule::CompatibleChange => "SQL: a writer passes new indexes and constraints without a refit",
        Rule::TokenId => "R22a: a second attempt commits, although its token says aborted",
        Rule::AdvisoryHandover => "SQL: the holder of an advisory lock misses the work of the last one",
        Rule::GiveWay => "SQL: a statement keeps the locks that it has taken too soon",
        Rule::RetakenLocks => "SQL: a statement that has given way goes on without its locks",
        Rule::OlderCatalog => "SQL: a temporary table hides the schema changes before it",
        Rule::LeaseChallenge => "SQL: the liveness lease of a dead node rests for ever",
        Rule::LeaseProof => "SQL: a node that is cut off keeps the advisory locks that rest",
        Rule::SlotClaim => "SQL: a session takes a replication slot that another one has claimed",
        Rule::LostColumn => "SQL: a writer commits values of a column that was dropped",
        Rule::OutdatedEvents => "SQL: a writer passes a new publication without events",
        Rule::EventColumns => "SQL: row events lack a column that was added before their commit",
        Rule::KeyShare => "SQL: the holder of FOR KEY SHARE passes a change of its row's key",
        Rule::VoidReserved => "SQL: values that were reserved ahead outlive setval and RESTART",
        Rule::UnlockedKey => "SQL: COPY commits a unique key that was taken meanwhile",
        Rule::UnlockedReference => "SQL: COPY commits a reference to a row that was deleted meanwhile",
        Rule::MergedPrivileges => "SQL: an open change of a table undoes a GRANT or REVOKE",
        Rule::MergedView => "SQL: an open change undoes a GRANT or REVOKE on a view",
        Rule::MergedSequence => "SQL: an open change undoes a GRANT or REVOKE on a sequence",
        Rule::MergedColumn => "SQL: an open change undoes a GRANT or REVOKE on a column",
        Rule::MergedNames => "SQL: a rename misses a view that was stored meanwhile",
        Rule::MergedRoles => "SQL: an open change of a role undoes the REVOKE of its membership",
        Rule::RehearsalUndone => "R23b: a rehearsed statement writes twice",
        Rule::PinnedHorizon => "storage drops versions that a pinned snapshot reads",
        Rule::ChangedDeletions => "storage reports no deletion as a change since a snapshot",
        Rule::OldChecks => "SQL: a large or old transaction commits without validation by storage",
        Rule::LayerRead => "SQL: readers miss the rows of a layer that is not folded yet",
        Rule::LayerFence => "SQL: writers disregard the layer of their table",
        Rule::LayerSpan => "SQL: a write between the validation and the publication of a layer is lost",
        Rule::LayerLease => "SQL: a transaction publishes keys that were collected as garbage",
        Rule::LayerBlocks => "SQL: a commit passes a block of a layer that has its key",
        Rule::LayerRevoked => "SQL: a layer stays announced after a write of one of its keys",
        Rule::StagedBlocks => "SQL: a layer is published while another one has one of its keys",
        Rule::StagedRevoked => "SQL: a layer stays announced after another one is published with its key",
        Rule::UndoAbsent => "R29b: an undo layer hides a row that exists",
        Rule::UndoAbandoned => "R29b: a transaction commits although a block of its undo layer is folded",
        Rule::UndoCommitted => "R29b: a commit passes a row that an undo layer had hidden from it",
        Rule::PartitionBound => "R36a: a writer misses that its default partition has lost values",
        Rule::PartitionReference => "R36a: a partition gives up a row that a foreign key needs",
        Rule::PendingDetach => "R36a: a reference commits to a partition whose detach is pending",
        Rule::CompleteDetach => "R36a: an older writer reaches a partition after its detach",
        Rule::StagedMarker => "SQL: a layer stays announced after a change of a row that it shares",
        Rule::MarkedIndexId => "R29a: an index takes an id that has the entries of a failed commit",
        Rule::FoldTime => "SQL: a write after the fold of its key is taken for the fold",
        Rule::ReadHorizon => "R6: reads below the horizon are answered",
        Rule::SweepVisible => {
            "storage: garbage collection removes the values that are visible at the horizon"
        }
        Rule::SweepPurge => "storage: a deleted range is forgotten before its keys are removed",
        Rule::MergeVisible => "storage: compaction drops versions that only a later horizon would hide",
        Rule::RunRead => "storage: reads miss the versions in superseded runs",
        Rule::RunExpiry => "storage: a superseded run is deleted when the horizon reaches it",
        Rule::RunSweep => "storage: garbage collection removes tombstones that hide versions in runs",
        Rule::ShortcutCut => "storage: the shortcut takes the first rows of a long scan for all",
        Rule::LocalClosure => "R14: a read that closes its range itself overtakes the entries in flight",
        Rule::DirectReplies => "rpc: a direct call reads its replies from the empty body",
        Rule::ReplayTriggers => "SQL: a replay loses deferred triggers and checks",
        Rule::DeferredUnique => "SQL: a deferrable unique constraint misses concurrent writers",
        Rule::ExclusionCheck => "SQL: an exclusion constraint misses concurrent writers",
        Rule::NotifyOrder => "SQL: notifications are delivered lane by lane",
        Rule::WatchMark => "R21: a watch gets a progress mark as soon as any one range is complete",
        Rule::WatchWait => "R3: a watch gets transactions before their commit wait",
        Rule::LockGuard => "locks: the commit does not check a guard again",
        Rule::LeaseRenewal => "leases: a renewal leaves the deadline as it was",
        Rule::ExpiryOverwrite => "expiry: the reaper deletes a key that was overwritten",
    }
}

impl fmt::Display for Mutation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Environment(world) => world.name(),
            Self::Rule(rule) => rule.name(),
        })
    }
}

impl FromStr for Mutation {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = Self::all().find(|mutation| mutation.to_string() == name);
        found.ok_or_else(|| {
            let names: Vec<String> = Self::all().map(|mutation| mutation.to_string()).collect();
            format!("there is no mutation {name:?}, only {}", names.join(", "))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_can_be_parsed() {
        for mutation in Mutation::all() {
            assert_eq!(mutation.to_string().parse(), Ok(mutation));
            assert!(!mutation.description().is_empty());
        }
        assert!("no-such-rule".parse::<Mutation>().is_err());
    }

    #[test]
    fn only_mutations_with_a_bias_change_the_plan() {
        use crate::plan::Plan;
        let shown = |mutation| {
            let mut plan = Plan::new(7, mutation);
            plan.mutation = None;
            format!("{plan:?}")
        };
        let plain = shown(None);
        let unbiased = Mutation::all().filter(|mutation| mutation.bias().is_none());
        for mutation in unbiased {
            assert_eq!(shown(Some(mutation)), plain, "{mutation}");
        }
    }
}
