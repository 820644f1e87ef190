//! Changes the plans of mutated runs, so that the faults occur that the broken rule guards against.

mod coordination;
mod journal;
mod owners;
mod ranges;
mod sql;
mod storage;

use meridian_types::mutation::Rule;

use super::{Environment, Mutation};
use crate::plan::{Plan, Scenario};

/// A change of a plan.
#[derive(Clone, Copy)]
pub struct Bias {
    /// A description for the table of mutations.
    pub description: &'static str,
    /// Applies the change.
    pub apply: fn(&mut Plan),
}

impl Mutation {
    /// The mutation's bias, if it needs one.
    pub fn bias(self) -> Option<Bias> {
        let (description, apply): (_, fn(&mut Plan)) = match self {
            Self::Environment(Environment::SyncLies) | Self::Rule(Rule::SyncBeforeAck) => (
                "power losses that lose everything not synced",
                journal::power_losses,
            ),
            Self::Environment(Environment::CommitWaitSkipped | Environment::UncertaintyWaitSkipped)
            | Self::Rule(Rule::CommitWait | Rule::UncertaintyWait | Rule::StartLatest) => (
                "clocks that differ and jump, a lead, busy clients",
                owners::clocks_apart,
            ),
            Self::Environment(Environment::TakeoverWaits) => {
                ("faults that spare a majority", Plan::spare_majority)
            }
            Self::Rule(Rule::PreviousPosition) => (
                "owners cut off with one journal node each, while others take over repeatedly",
                journal::left_behind,
            ),
            Self::Rule(Rule::JointVoters | Rule::AdoptedVoters | Rule::LearnerVote) => (
                "journal nodes that join and leave during takeovers",
                journal::moves,
            ),
            Self::Rule(Rule::ForgottenPromise) => {
                ("journal disks replaced by older copies", journal::older_disks)
            }
            Self::Rule(Rule::TrimEarly | Rule::ArchiveHold) => {
                ("trimming, in small segments", journal::trimming)
            }
            Self::Rule(Rule::JoinedStorage) => ("trimming, storage nodes that join", storage::joins),
            Self::Rule(Rule::PlacedReplicas | Rule::DeadNodes) => {
                ("shards move, and a storage node dies", storage::dying)
            }
            Self::Rule(Rule::ReplicaSuccessors) => {
                ("trimming, shards move over a slow network", storage::moving)
            }
            Self::Rule(Rule::MergedPositions) => ("shards merge, storage restarts", storage::merging),
            Self::Rule(Rule::ReportVersion) => (
                "a storage node joins and fails, and a journal node does not hear of it",
                storage::unheard,
            ),
            Self::Rule(Rule::ReplicaRemoval) => (
                "shards move, and storage nodes restart without a map",
                storage::forgetful,
            ),
            Self::Rule(Rule::LostRegion) => ("regions are lost for long", storage::lost_regions),
            Self::Rule(Rule::Successors) => (
                "trimming, storage nodes that join and lose their stores",
                storage::successors,
            ),
            Self::Rule(Rule::EmptyJoin) => (
                "trimming, a storage node joins after shards have split",
                storage::late_join,
            ),
            Self::Rule(Rule::IndexChecksum) => {
                ("power losses that tear files, no trimming", journal::torn_indexes)
            }
            Self::Rule(Rule::ThinVisible | Rule::ThinWait) => (
                "thin checkpoints, trimming, a lost store",
                storage::thin_checkpoints,
            ),
            Self::Rule(
                Rule::IncrementPosition | Rule::IncrementGap | Rule::PartialMerge | Rule::MergeClosed,
            ) => (
                "frequent increments, deletions, crashes, damaged stores",
                storage::increments,
            ),
            Self::Rule(Rule::HeldKeys) => ("storage nodes with different keys", storage::different_keys),
            Self::Rule(Rule::FeedFilter) => {
                ("storage nodes with different keys, deletions", storage::filtering)
            }
            Self::Rule(Rule::GroupDependency) => {
                ("transactions across journal groups", ranges::across_groups)
            }
            Self::Rule(Rule::StripedSpans) => ("an operator who divides ranges", ranges::divided),
            Self::Rule(Rule::Pins) => ("an eager balancer, an operator who moves and pins", ranges::pins),
            Self::Rule(Rule::WindowLow) => ("little memory for recent writes", owners::little_memory),
            Self::Rule(Rule::TakeoverFloor | Rule::ClosureLease) => (
                "a tuned lead, a wide clock bound, a short lease, adjudicators crash",
                owners::fast_takeovers,
            ),
            Self::Rule(Rule::ReleaseFloor) => (
                "a tuned lead, a wide clock bound, adjudicators restart",
                owners::fast_handovers,
            ),
            Self::Rule(Rule::HandOverWindow | Rule::HandOverPosition) => (
                "adjudicators restart and get their ranges back at once; long transactions",
                owners::moves,
            ),
            Self::Rule(
                Rule::PromisedWrites
                | Rule::BlindPromise
                | Rule::HeldReads
                | Rule::PrepareClosure
                | Rule::PrepareOutcome
                | Rule::HomeFloor
                | Rule::OutcomeDependency,
            ) => ("transactions across many ranges", ranges::across),
            Self::Rule(Rule::HomePromise) => (
                "transactions across many ranges, late votes, a short lease",
                ranges::across_late,
            ),
            Self::Rule(Rule::OutcomeFloor) => (
                "transactions across many ranges, clocks that differ and jump",
                ranges::across_clocks,
            ),
            Self::Rule(Rule::AttemptName) => (
                "transactions across many ranges, a slow network, late outcomes",
                ranges::across_slow,
            ),
            Self::Rule(
                Rule::MapVersion | Rule::SealedStream | Rule::OriginFloor | Rule::SourceDependency,
            ) => ("ranges split and merged all the time", ranges::restless),
            Self::Rule(Rule::InheritedBars) => (
                "ranges split and merged all the time, late calls, broken connections",
                ranges::restless_calls,
            ),
            Self::Rule(Rule::RaiseFloor) => (
                "transactions across many ranges, adjudicators crash",
                ranges::across_takeovers,
            ),
            Self::Rule(Rule::OutcomesRecovered | Rule::TakeoverWindow | Rule::AtomicApply) => {
                ("crashes", owners::crashes)
            }
            Self::Rule(Rule::DurableBar) => (
                "clients that ask for outcomes during commits, owners that lose the journal",
                owners::doubts,
            ),
            Self::Rule(Rule::RepeatedVote | Rule::EveryHome) => {
                ("transactions sent again, many ranges", ranges::resent)
            }
            Self::Rule(Rule::CheckedHome) => (
                "transactions sent again, three ranges, no faults",
                ranges::resent_calmly,
            ),
            Self::Rule(Rule::RetiredCommits) => (
                "transactions sent again, ranges split and merged all the time",
                ranges::resent_restless,
            ),
            Self::Rule(Rule::AttemptBar) => ("broken connections, a slow network", owners::late_requests),
            Self::Rule(
                Rule::CurrentEpoch | Rule::FencePromise | Rule::StaleAppend | Rule::LogChoice | Rule::Quorum,
            ) => (
                "repeated takeovers, each with part of the journal",
                journal::takeovers,
            ),
            Self::Rule(Rule::MirroredWrites) => (
                "SQL clients, split tables, constant changes of the schema",
                sql::changing_split_tables,
            ),
            Self::Rule(Rule::MirroredLocks) => ("the scenario that counts round trips", |plan| {
                *plan = Plan {
                    mutation: plan.mutation,
                    ..Scenario::RoundTrips.plan(plan.seed)
                }
            }),
            Self::Rule(Rule::TableVersion) => (
                "SQL clients, constant changes of the schema",
                sql::changing_schema,
            ),
            Self::Rule(Rule::SameResults) => ("SQL clients that compute values themselves", sql::computing),
            Self::Rule(Rule::BackfillSuspects | Rule::MarkedIndexId) => {
                ("SQL clients, index builds in chunks", sql::backfilling)
            }
            Self::Rule(Rule::WholeIngestion) => ("fjall, large SQL transactions", storage::ingesting),
            Self::Rule(Rule::RowsFirst) => ("SQL clients that load tables", sql::loading),
            Self::Rule(Rule::EmptyTable) => (
                "SQL clients that load tables, an old cluster version",
                sql::loading_old,
            ),
            Self::Rule(Rule::TableLock | Rule::RowLock) => {
                ("SQL clients with locks and migrations", sql::locking)
            }
            Self::Rule(Rule::NewParent) => ("SQL clients, new foreign keys", sql::referring),
            Self::Rule(
                Rule::PartitionBound | Rule::PartitionReference | Rule::PendingDetach | Rule::CompleteDetach,
            ) => (
                "SQL clients, partitions that come and go, lost locks",
                sql::partitioning,
            ),
            Self::Rule(Rule::EarlierChecks) => {
                ("SQL clients that transfer, lost locks", sql::losing_accounts)
            }
            Self::Rule(Rule::LostLock) => (
                "SQL clients that hold locks for long, lost locks",
                sql::losing_gates,
            ),
            Self::Rule(Rule::SharedMarker) => {
                ("SQL clients that reserve desks, lost locks", sql::losing_desks)
            }
            Self::Rule(Rule::CompatibleChange | Rule::OlderWriters) => (
                "SQL clients, new indexes and constraints, no faults",
                sql::constraining,
            ),
            Self::Rule(Rule::EventColumns | Rule::OutdatedEvents | Rule::SlotClaim) => {
                ("SQL clients with a slot, no faults", sql::publishing)
            }
            Self::Rule(Rule::KeyShare) => ("SQL clients that share keys, no faults", sql::sharing_keys),
            Self::Rule(Rule::VoidReserved) => ("SQL clients that set a sequence, no faults", sql::paying),
            Self::Rule(Rule::UnlockedKey) => ("SQL clients that copy names, no faults", sql::copying_names),
            Self::Rule(Rule::UnlockedReference) => {
                ("SQL clients that copy children, no faults", sql::copying_children)
            }
            Self::Rule(
                Rule::MergedPrivileges
                | Rule::MergedRoles
                | Rule::MergedView
                | Rule::MergedSequence
                | Rule::MergedColumn,
            ) => ("SQL clients that revoke, no faults", sql::revoking),
            Self::Rule(Rule::MergedNames | Rule::LostColumn) => (
                "SQL clients that swap names and drop columns, no faults",
                sql::swapping_names,
            ),
            Self::Rule(Rule::TokenId | Rule::AdvisoryHandover) => (
                "SQL clients with advisory locks and commit tokens, no faults",
                sql::using_session_locks,
            ),
            Self::Rule(Rule::GiveWay | Rule::RetakenLocks) => {
                ("SQL clients that give way, no faults", sql::offering)
            }
            Self::Rule(Rule::OlderCatalog) => ("SQL clients with temporary tables, no faults", sql::posting),
            Self::Rule(Rule::LeaseChallenge) => ("idle SQL clients, nodes that crash", sql::lodging),
            Self::Rule(Rule::LeaseProof) => ("idle leaders, SQL nodes that fall silent", sql::leading),
            Self::Rule(Rule::RehearsalUndone) => ("SQL clients that transfer, no faults", sql::transferring),
            Self::Rule(Rule::GuardKey | Rule::UnawaitedReference) => {
                ("SQL clients with foreign keys, lost locks", sql::losing_parents)
            }
            Self::Rule(
                Rule::LockedCommit
                | Rule::LockQueue
                | Rule::LockExclusion
                | Rule::GrantNewest
                | Rule::DeadlockCycle
                | Rule::StatementSnapshot,
            ) => ("SQL clients that wait for locks, no faults", sql::waiting),
            Self::Rule(Rule::AdditionLatest | Rule::AdditionBounds | Rule::AdditionReads) => {
                ("clients that add, no faults", sql::adding)
            }
            Self::Rule(Rule::VotedValues | Rule::VotedBasis | Rule::VotedReads | Rule::GuardedReads) => {
                ("clients that add across ranges, no faults", sql::adding_across)
            }
            Self::Rule(Rule::ChangedDeletions | Rule::OldChecks | Rule::LayerRevoked) => {
                ("SQL transactions that storage validates", sql::validated)
            }
            Self::Rule(
                Rule::PinnedHorizon
                | Rule::LayerRead
                | Rule::LayerFence
                | Rule::LayerSpan
                | Rule::LayerBlocks
                | Rule::FoldTime,
            ) => ("large and long SQL transactions, lost locks", sql::large),
            Self::Rule(Rule::StagedBlocks | Rule::StagedRevoked) => {
                ("layers that share a table", sql::sharing_tables)
            }
            Self::Rule(Rule::UndoAbsent | Rule::UndoAbandoned | Rule::UndoCommitted) => {
                ("large inserts, lost locks", sql::inserting)
            }
            Self::Rule(Rule::StagedMarker) => ("layers of shared locks, lost locks", sql::sharing_many_keys),
            Self::Rule(Rule::PackedLock) => ("large SQL transactions that lock their rows", sql::packing),
            Self::Rule(Rule::LayerLease) => (
                "large SQL transactions whose leases end at once",
                sql::short_leases,
            ),
            Self::Rule(Rule::ReadHorizon | Rule::SweepVisible | Rule::SweepPurge) => (
                "a short retention, deletions, reads of the past",
                storage::frequent_gc,
            ),
            Self::Rule(Rule::MergeVisible | Rule::RunRead | Rule::RunExpiry | Rule::RunSweep) => (
                "fjall, a short retention, deletions, reads of the past",
                storage::compacting,
            ),
            Self::Rule(Rule::LocalClosure) => ("nodes with all roles, no lead", storage::beside_owners),
            Self::Rule(Rule::ShortcutCut | Rule::DirectReplies) => {
                ("nodes with all roles", storage::together)
            }
            Self::Rule(Rule::ReplayTriggers | Rule::NotifyOrder) => {
                ("SQL clients with triggers, no faults", sql::triggering)
            }
            Self::Rule(Rule::DeferredUnique | Rule::ExclusionCheck) => {
                ("SQL clients with constraints, no faults", sql::seating)
            }
            Self::Rule(Rule::WatchMark) => ("watches, many ranges", coordination::watching_ranges),
            Self::Rule(Rule::WatchWait) => (
                "watches, a wide clock bound, a lead",
                coordination::watching_clocks,
            ),
            Self::Rule(Rule::LockGuard | Rule::LeaseRenewal | Rule::ExpiryOverwrite) => {
                ("elections and keys that expire, no faults", coordination::leasing)
            }
            _ => return None,
        };
        Some(Bias { description, apply })
    }
}
