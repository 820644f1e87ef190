//! The configuration of an adjudicator.

use std::time::Duration;

use meridian_protocol::adjudication::AdjudicationLimits;
use meridian_protocol::lead::LeadPolicy;
use meridian_protocol::lease::LeasePolicy;
use serde::Deserialize;

use crate::error::ConfigError;

/// The longest lease while the journal is slow, unless the configured one is longer.
pub(crate) const LONGEST_LEASE: Duration = Duration::from_secs(5);

/// About how much memory one outcome needs.
const OUTCOME_BYTES: usize = 38;

/// The settings of one adjudicator process. They may differ between processes; none affects safety.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The length of a lease in milliseconds. It is renewed after a third of that while the range
    /// is in use, and limits how long writes pause after an owner died. At least 4 round trips to
    /// the quorum.
    pub lease_length_ms: u64,
    /// A range that was not used for this many milliseconds lets its lease lapse and sends no
    /// closed timestamps.
    pub idle_after_ms: u64,
    /// The interval at which a range in use is closed (R15), in milliseconds.
    pub closed_interval_ms: u64,
    /// How far ahead of the present transactions commit (R16).
    pub lead: Lead,
    /// How long a measurement counts for the automatic lead, in milliseconds.
    pub lead_window_ms: u64,
    /// After an owner was silent for this many milliseconds, other candidates ask it whether it is
    /// alive, and replace it if it does not answer.
    pub suspect_after_ms: u64,
    /// The longest random delay before a takeover, in milliseconds. It keeps candidates from
    /// deposing each other (R17).
    pub takeover_delay_ms: u64,
    /// How far above its lowest timestamp the votes allow a transaction across ranges to commit, in
    /// milliseconds. Its home waits half of this for votes; after a quarter without an outcome, the
    /// other ranges ask the home. The leads of ranges must not differ by more than this. At least 4
    /// round trips between regions.
    pub prepare_timeout_ms: u64,
    /// A standby reads the headers of a stream's new entries whenever there are this many, so that
    /// a takeover has less to read. Journal nodes keep about 8 MiB of the newest entries in memory:
    /// the entries between two reads should not be much more.
    pub read_along_entries: u64,
    /// Memory for recent writes, in bytes. With more memory, older transactions can commit.
    pub recent_bytes: usize,
    /// Memory for the outcomes of one range, in bytes: 38 for each. It should hold the outcomes of
    /// 10 minutes. When half of it is in use, the rest is rationed over the time until the first
    /// outcomes are forgotten, so commits in the range may be throttled.
    pub outcome_bytes: usize,
    /// The limit on one stream's commit requests that wait for a decision. More are refused as
    /// overloaded.
    pub queue_requests: usize,
    /// The limit on one stream's write sets that wait for a decision, in bytes.
    pub queue_bytes: usize,
    /// The limit on open commit requests per connection. With more, the connection is not read
    /// (backpressure). Half as many requests may wait for locks or turns, in all connections
    /// together.
    pub connection_requests: usize,
    /// About how many bytes one message to a journal node has; it holds at least one entry.
    pub append_batch_bytes: usize,
    /// The limit on decided transactions that are not durable yet, in bytes. With more, decisions
    /// wait.
    pub max_in_flight_bytes: usize,
    /// Memory for the newest entries, in bytes, for journal nodes that lag. Older entries are read
    /// from another journal node.
    pub tail_bytes: usize,
    /// How long one call to a journal node may take, in milliseconds.
    pub call_timeout_ms: u64,
    /// How long a clean shutdown may take to hand the range over, in milliseconds.
    pub release_timeout_ms: u64,
    /// The limit on recent writes that a handover sends to the next owner, in bytes. Transactions
    /// that began before the oldest of them have to begin again after the move. More bytes take
    /// longer to send, and the range pauses for that time.
    pub hand_over_bytes: usize,
    /// An owner that is not the preferred one hands the range back after the preferred one has been
    /// ready for this many milliseconds. It should be longer than an unstable region stays up. It
    /// doubles, up to a minute, each time that the range comes back to this node soon after.
    pub return_after_ms: u64,
    /// When ranges change by themselves.
    pub balance: Balance,
}

/// The settings of the balancer, which moves, splits and merges ranges to follow their load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Balance {
    /// Whether it follows the load. That is measured in any case, and pins to regions take effect.
    pub enabled: bool,
    /// The length of one measurement, in milliseconds.
    pub interval_ms: u64,
    /// From so many commits per second on, the adjudicators of a region share them.
    pub busy_commits_per_s: u64,
    /// Its splits are undone after both sides had no commit for so many seconds. The default
    /// outlasts a weekend, because each split and merge makes the range map larger.
    pub merge_after_s: u64,
    /// It does not split if there are so many ranges. Each one needs memory at its owner. By
    /// default it is [`Self::AUTOMATIC`].
    pub max_ranges: usize,
}

impl Default for Balance {
    fn default() -> Self {
        Self {
            enabled: true,
            interval_ms: 4_000,
            busy_commits_per_s: 5_000,
            merge_after_s: 3 * 86_400,
            max_ranges: Self::AUTOMATIC,
        }
    }
}

impl Balance {
    /// As `max_ranges`: the limit follows the number of adjudicators and journal groups.
    pub const AUTOMATIC: usize = usize::MAX;

    pub(crate) fn interval(&self) -> Duration {
        Duration::from_millis(self.interval_ms)
    }
}

/// How far ahead of the present transactions commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Lead {
    /// The measured latency of the journal, between these bounds.
    Auto {
        /// The shortest lead in milliseconds.
        floor_ms: u64,
        /// The longest lead in milliseconds.
        ceiling_ms: u64,
    },
    /// Always the same.
    Fixed {
        /// The lead in milliseconds.
        ms: u64,
    },
}

impl Lead {
    /// The lead of a cluster that configures none: automatic while a distant region reads the
    /// range, and otherwise 0. No lease allows its ceiling, so it equals no configured lead.
    pub const BY_REGIONS: Self = Self::Auto {
        floor_ms: 0,
        ceiling_ms: u64::MAX,
    };

    /// The shortest and the longest lead, with a lease of this length.
    pub fn bounds(self, lease: Duration) -> (Duration, Duration) {
        let millis = Duration::from_millis;
        match self {
            Self::BY_REGIONS => (Duration::ZERO, millis(250).min(lease / 2)),
            Self::Auto { floor_ms, ceiling_ms } => (millis(floor_ms), millis(ceiling_ms)),
            Self::Fixed { ms } => (millis(ms), millis(ms)),
        }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            lease_length_ms: 1_000,
            idle_after_ms: 3_000,
            closed_interval_ms: 20,
            lead: Lead::Auto {
                floor_ms: 0,
                ceiling_ms: 250,
            },
            lead_window_ms: 10_000,
            suspect_after_ms: 1_000,
            takeover_delay_ms: 50,
            prepare_timeout_ms: 1_000,
            read_along_entries: 8_192,
            recent_bytes: 128 << 20,
            outcome_bytes: 1 << 30,
            queue_requests: 8_192,
            queue_bytes: 64 << 20,
            connection_requests: 4_096,
            append_batch_bytes: 1 << 20,
            max_in_flight_bytes: 64 << 20,
            tail_bytes: 64 << 20,
            call_timeout_ms: 1_000,
            release_timeout_ms: 3_000,
            hand_over_bytes: 16 << 20,
            return_after_ms: 3_000,
            balance: Balance::default(),
        }
    }
}

impl Config {
    /// Refuses settings with which an adjudicator cannot work.
    pub fn check(&self) -> Result<(), ConfigError> {
        let positive = [
            ("lease_length_ms", self.lease_length_ms),
            ("closed_interval_ms", self.closed_interval_ms),
            ("suspect_after_ms", self.suspect_after_ms),
            ("call_timeout_ms", self.call_timeout_ms),
            ("prepare_timeout_ms", self.prepare_timeout_ms),
            ("queue_requests", self.queue_requests as u64),
            ("queue_bytes", self.queue_bytes as u64),
            ("connection_requests", self.connection_requests as u64),
            ("append_batch_bytes", self.append_batch_bytes as u64),
            ("max_in_flight_bytes", self.max_in_flight_bytes as u64),
            ("outcome_bytes", self.outcome_bytes as u64),
            ("read_along_entries", self.read_along_entries),
            ("balance.interval_ms", self.balance.interval_ms),
        ];
        match positive.into_iter().find(|(_, value)| *value == 0) {
            Some((setting, _)) => Err(ConfigError::Zero { setting }),
            None => Ok(()),
        }
    }

    pub(crate) fn lease(&self) -> LeasePolicy {
        LeasePolicy {
            length: Duration::from_millis(self.lease_length_ms),
            idle_after: self.idle_after(),
        }
    }

    pub(crate) fn lead_policy(&self) -> LeadPolicy {
        let (shortest, longest) = self.lead.bounds(self.lease().length);
        LeadPolicy {
            shortest,
            longest,
            window: Duration::from_millis(self.lead_window_ms),
            closed_interval: self.closed_interval(),
        }
    }

    pub(crate) fn limits(&self, max_clock_error: Duration) -> AdjudicationLimits {
        AdjudicationLimits {
            recent_writes_bytes: self.recent_bytes,
            outcomes: self.outcomes(),
            max_clock_error,
            ..AdjudicationLimits::default()
        }
    }

    pub(crate) fn outcomes(&self) -> usize {
        (self.outcome_bytes / OUTCOME_BYTES).max(1)
    }

    /// How far ahead of the present the timestamps of an owner's records may lie, by its own clock.
    pub(crate) fn furthest_ahead(&self) -> Duration {
        let lease = Duration::from_millis(self.lease_length_ms).max(LONGEST_LEASE);
        lease + self.lead_policy().longest + self.prepare_timeout()
    }

    pub(crate) fn idle_after(&self) -> Duration {
        Duration::from_millis(self.idle_after_ms)
    }

    pub(crate) fn closed_interval(&self) -> Duration {
        Duration::from_millis(self.closed_interval_ms)
    }

    pub(crate) fn suspect_after(&self) -> Duration {
        Duration::from_millis(self.suspect_after_ms)
    }

    pub(crate) fn prepare_timeout(&self) -> Duration {
        Duration::from_millis(self.prepare_timeout_ms)
    }

    pub(crate) fn call_timeout(&self) -> Duration {
        Duration::from_millis(self.call_timeout_ms)
    }

    pub(crate) fn return_after(&self) -> Duration {
        Duration::from_millis(self.return_after_ms)
    }

    pub(crate) fn release_timeout(&self) -> Duration {
        Duration::from_millis(self.release_timeout_ms)
    }
}
