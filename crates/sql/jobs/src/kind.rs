//! The table of all kinds of jobs.

use std::time::Duration;

/// What a job does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Challenges the liveness leases that rest, if their nodes do not vouch for them.
    Challenges,
    /// Finds the databases that were created or dropped, and wakes the jobs that have work.
    Databases,
    /// Deletes temporary tables of ended sessions, and the rows of dropped tables.
    Garbage,
    /// Resumes index builds that have no builder.
    Indexes,
    /// Folds the layers of large transactions whose node has died.
    Layers,
    /// Renews the node's liveness lease.
    Liveness,
    /// Reads the notifications for the sessions that listen.
    Notifications,
    /// Tells the range map which keys are pinned to which region.
    Regions,
    /// Takes the privileges of removed users and roles away, if no session has done so.
    Removals,
    /// Stores the number of sessions of roles with a connection limit.
    RoleLimits,
    /// Reads roles and privileges, in case an announcement was lost.
    Roles,
    /// Stores and releases the claims of sessions, and publishes their progress.
    Sessions,
    /// Finds the replication slots that have ended or are lost.
    SlotChecks,
    /// Tells the journal what replication slots need.
    SlotReports,
    /// Exchanges statistics with other nodes, and samples tables that have changed.
    Statistics,
    /// Applies the changes of one subscription.
    SubscriptionWorker,
    /// Starts a worker for each subscription that lacks one.
    Subscriptions,
    /// Stores the current LSN.
    WalHead,
}

impl Kind {
    /// The name, the task and the interval in milliseconds.
    fn row(self) -> (&'static str, Option<&'static str>, u64) {
        match self {
            Self::Challenges => ("challenges", Some("locks"), 4_000),
            Self::Databases => ("databases", Some("garbage"), 10_000),
            Self::Garbage => ("garbage", Some("garbage"), 60_000),
            Self::Indexes => ("indexes", Some("indexes"), 10_000),
            Self::Layers => ("layers", Some("layers"), 10_000),
            Self::Liveness => ("liveness", Some("locks"), 1_000),
            Self::Notifications => ("notifications", None, 50),
            Self::Regions => ("regions", None, 1_000),
            Self::Removals => ("removals", Some("removals"), 5_000),
            Self::RoleLimits => ("role limits", Some("locks"), 1_000),
            Self::Roles => ("roles", Some("roles"), 1_000),
            Self::Sessions => ("sessions", Some("locks"), 1_000),
            Self::SlotChecks => ("slot checks", Some("slots"), 60_000),
            Self::SlotReports => ("slot reports", Some("slots"), 10_000),
            Self::Statistics => ("statistics", Some("statistics"), 5_000),
            Self::SubscriptionWorker => ("subscription worker", None, 0),
            Self::Subscriptions => ("subscriptions", None, 10_000),
            Self::WalHead => ("wal head", Some("slots"), 10_000),
        }
    }

    /// The name in `meridian.jobs` and in the log.
    pub fn name(self) -> &'static str {
        self.row().0
    }

    /// The label under which the metrics report lasting failures.
    pub fn task(self) -> Option<&'static str> {
        self.row().1
    }

    /// The usual pause between two runs, however many events there are.
    pub fn interval(self) -> Duration {
        Duration::from_millis(self.row().2)
    }
}
