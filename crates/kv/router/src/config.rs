//! The configuration of a router.

use serde::Deserialize;

use crate::placement::PlacementSettings;

/// The configuration of a router. The defaults fit a small machine.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Most open sessions. Further ones are refused with OVERLOADED.
    pub max_sessions: usize,
    /// Most other open calls. Further ones are refused with OVERLOADED. One connection can never
    /// use this or `max_sessions` up.
    pub max_requests: usize,
    /// The shortest retry delay for refused clients, in milliseconds.
    pub retry_after_ms: u64,
    /// How often each query processor is probed, in milliseconds.
    pub probe_interval_ms: u64,
    /// How long a query processor may take to answer a probe, in milliseconds.
    pub probe_timeout_ms: u64,
    /// How long a node may take to report its status, in milliseconds.
    pub status_timeout_ms: u64,
    /// How long a client may take to send the transaction handle of a request, in milliseconds.
    pub header_timeout_ms: u64,
    /// How long a client may take to send a whole request, in milliseconds. Does not apply to
    /// sessions.
    pub request_timeout_ms: u64,
    /// How long open calls and sessions may continue after shutdown begins, in milliseconds. Then
    /// they are cut.
    pub drain_ms: u64,
    /// The age at which clients are asked to replace a session or connection, in milliseconds; 0:
    /// never. A random factor between 0.75 and 1 applies. Renewal spreads clients over new routers
    /// and makes them look up addresses again. Connections between nodes are not renewed. A session
    /// whose client ignores the request is cut 5 minutes later, when no transaction can be open in
    /// it.
    pub max_connection_age_ms: u64,
    /// How long a node must be silent before others take over its data, and shards must stay small
    /// before they merge, in milliseconds. Below a minute, idle nodes keep reporting at their full
    /// rate.
    pub replace_after_ms: u64,
    /// Raise the cluster version without an operator, unless an older program answers: the cluster
    /// was created by this program. Not read from the file.
    #[serde(skip)]
    pub raises_version: bool,
    /// Whether nodes may join and be decommissioned: each is a process of its own. Not read from
    /// the file.
    #[serde(skip)]
    pub changes_members: bool,
    /// Whether the cluster began with the data of an archive. Not read from the file.
    #[serde(skip)]
    pub is_restored: bool,
    /// From `[cluster.settings.placement]`.
    #[serde(skip)]
    pub placement: PlacementSettings,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            max_sessions: 10_000,
            max_requests: 6_144,
            retry_after_ms: 100,
            probe_interval_ms: 500,
            probe_timeout_ms: 1_000,
            status_timeout_ms: 2_000,
            header_timeout_ms: 10_000,
            request_timeout_ms: 30_000,
            drain_ms: 4_000,
            max_connection_age_ms: 20 * 60 * 1_000,
            replace_after_ms: 10 * 60 * 1_000,
            raises_version: false,
            changes_members: false,
            is_restored: false,
            placement: PlacementSettings::default(),
        }
    }
}

impl Config {
    /// Refuses limits that would refuse every client.
    pub(crate) fn check(&self) -> Result<(), String> {
        let bounds = [
            ("max_sessions", self.max_sessions == 0),
            ("max_requests", self.max_requests == 0),
            ("probe_timeout_ms", self.probe_timeout_ms == 0),
            ("header_timeout_ms", self.header_timeout_ms == 0),
            ("request_timeout_ms", self.request_timeout_ms == 0),
        ];
        match bounds.into_iter().find(|(_, is_zero)| *is_zero) {
            Some((name, _)) => Err(format!("{name} must be at least 1")),
            None => Ok(()),
        }
    }
}
