//! Settings: those that all nodes share, and those of a single process.

use std::path::PathBuf;
use std::time::Duration;

pub use meridian_adjudicator::{Balance, Lead};
use meridian_clock::DEFAULT_ERROR;
pub use meridian_router::PlacementSettings;
use meridian_types::{limits, micros, millis};
use serde::Deserialize;

/// `[cluster.settings]`: limits of the protocol. The guarantees of the protocol need the same
/// values at all nodes, so they are written once for the whole cluster.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AgreedSettings {
    /// The largest clock error to work with. A node whose clock may be further off takes no new
    /// transactions; a timestamp further ahead is refused (R20). Milliseconds.
    pub max_clock_error_ms: u64,
    /// The duration of an owner's lease. When an owner is lost, writes to its ranges stop for about
    /// this long. Milliseconds.
    pub lease_ms: u64,
    /// How far in the future commits are placed (R16): `{ fixed = { ms = 0 } }`, or
    /// `{ auto = { floor_ms = 0, ceiling_ms = 250 } }`, which measures what the journal needs. With
    /// a lead of 0 a commit takes one quorum write, and a read of a range under writes waits for
    /// the commits in flight. With a sufficient lead reads do not wait, and each commit takes at
    /// least the lead. Unless it is set, it is automatic while a distant region reads the range, up
    /// to 250 ms or half of the lease, and otherwise 0.
    pub lead: Lead,
    /// The MVCC retention: how long old versions are kept; the newest version of a key is always
    /// kept. Seconds.
    pub retention_s: u64,
    /// When ranges move, split and merge by themselves.
    pub balance: Balance,
    /// How shards are split, merged, and spread over the storage nodes.
    pub placement: PlacementSettings,
}

impl Default for AgreedSettings {
    fn default() -> Self {
        Self {
            max_clock_error_ms: 250,
            lease_ms: 1_000,
            lead: Lead::BY_REGIONS,
            // One second more than the longest transaction plus the longest deadline: room for
            // clock errors.
            retention_s: limits::DEFAULT_RETENTION.as_secs() + 1,
            balance: Balance::default(),
            placement: PlacementSettings::default(),
        }
    }
}

impl AgreedSettings {
    /// The largest clock error with which a node may serve.
    pub fn max_clock_error(&self) -> Duration {
        Duration::from_millis(self.max_clock_error_ms)
    }

    /// The length of a lease.
    pub fn lease(&self) -> Duration {
        Duration::from_millis(self.lease_ms)
    }

    /// The shortest lead.
    pub fn lead_floor(&self) -> Duration {
        self.lead.bounds(self.lease()).0
    }

    /// The longest lead.
    pub fn lead_ceiling(&self) -> Duration {
        self.lead.bounds(self.lease()).1
    }

    /// How far ahead of its clock a journal node must at least accept timestamps (R20).
    pub fn furthest_ahead(&self) -> Duration {
        self.lease() + self.lead_ceiling() + self.max_clock_error()
    }

    /// How long versions are kept.
    pub fn retention(&self) -> Duration {
        Duration::from_secs(self.retention_s)
    }
}

/// `clock = { source = "fixed", bound_us = 500 }`: the source of the clock's error bound.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(tag = "source", rename_all = "lowercase", deny_unknown_fields)]
pub enum ClockSource {
    /// AWS ClockBound if it runs, otherwise what the time service reports to the kernel.
    Auto {
        /// The bound to assume if neither is available. Microseconds; default 10 ms.
        #[serde(default = "usual_bound_us")]
        bound_us: u64,
    },
    /// AWS ClockBound only. Without it the node takes no transactions.
    ClockBound {
        /// The file that its daemon writes, if it is not at `/var/run/clockbound/shm0`.
        file: Option<PathBuf>,
    },
    /// What the time service reports to the kernel. While no time service keeps the clock, the node
    /// takes no transactions.
    Kernel {},
    /// This bound, whether or not a time service runs.
    Fixed {
        /// How far the machine's clock may be from true time. Microseconds.
        bound_us: u64,
    },
}

impl Default for ClockSource {
    fn default() -> Self {
        Self::Auto {
            bound_us: usual_bound_us(),
        }
    }
}

impl ClockSource {
    /// The bound that the configuration names, if any.
    pub fn stated_bound(&self) -> Option<Duration> {
        match self {
            Self::Auto { bound_us } | Self::Fixed { bound_us } => Some(Duration::from_micros(*bound_us)),
            Self::ClockBound { .. } | Self::Kernel {} => None,
        }
    }
}

fn usual_bound_us() -> u64 {
    micros(DEFAULT_ERROR)
}

/// `[node.settings]`: the settings of one process.
///
/// The services' own configuration types also contain fields that all nodes share; those are set
/// from `[cluster.settings]` and refused here.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ServiceSettings {
    /// The memory that the process may use, in bytes. Limits that are not configured follow from
    /// it, so set it if nodes share a machine. Default: the memory of the machine, container or
    /// `ulimit`.
    pub memory_bytes: Option<u64>,
    /// The size limit of the temporary files to which SQL spills, in bytes; 0: nothing spills.
    /// Default: a quarter of the free space of their disk, from 64 MiB to 16 GiB.
    pub sql_temp_bytes: Option<u64>,
    /// The settings of the role `journal`.
    pub journal: meridian_journal::Config,
    /// The settings of the role `adjudicator`.
    pub adjudicator: meridian_adjudicator::Config,
    /// The settings of the role `storage`.
    pub storage: meridian_storage::Config,
    /// The settings of the role `query`.
    pub query: meridian_query::Config,
    /// The settings of the role `router`.
    pub router: meridian_router::Config,
}

/// Fields of the services' configurations that may not be set per node: service, field, and where
/// the value comes from.
pub(super) const AGREED: [(&str, &str, &str); 7] = [
    (
        "journal",
        "max_ahead_ms",
        "follows from cluster.settings.lease_ms, lead and max_clock_error_ms",
    ),
    (
        "journal",
        "replace_lost_disk",
        "is set by `meridian init --replace-lost-disk`",
    ),
    (
        "adjudicator",
        "lease_length_ms",
        "belongs in cluster.settings.lease_ms",
    ),
    ("adjudicator", "lead", "belongs in cluster.settings.lead"),
    ("adjudicator", "balance", "belongs in cluster.settings.balance"),
    ("storage", "data_dir", "follows from the node's data_dir"),
    (
        "storage",
        "retention_ms",
        "belongs in cluster.settings.retention_s",
    ),
];

impl ServiceSettings {
    /// The journal's configuration.
    pub(crate) fn journal(&self, agreed: &AgreedSettings) -> meridian_journal::Config {
        let mut config = self.journal.clone();
        // Twice the required distance, so that no correct node is ever refused.
        let bound = millis(agreed.furthest_ahead() * 2);
        config.max_ahead_ms = bound.max(meridian_journal::Config::default().max_ahead_ms);
        config.replace_lost_disk = false;
        config
    }

    /// The adjudicator's configuration.
    pub(crate) fn adjudicator(&self, agreed: &AgreedSettings) -> meridian_adjudicator::Config {
        let mut config = self.adjudicator.clone();
        config.lease_length_ms = agreed.lease_ms;
        config.lead = agreed.lead;
        config.balance = agreed.balance;
        config
    }

    /// The storage node's configuration.
    pub(crate) fn storage(&self, agreed: &AgreedSettings, data_dir: PathBuf) -> meridian_storage::Config {
        let mut config = self.storage.clone();
        config.data_dir = data_dir;
        config.retention_ms = millis(agreed.retention());
        config
    }
}
