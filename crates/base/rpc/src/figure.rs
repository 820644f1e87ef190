//! The names of the figures in a service's status on which other crates base a metric, a finding or
//! a decision. Nodes of different releases exchange them, so their texts never change.
#![allow(missing_docs)]

// Every node
pub const DISK_RESERVE_BYTES: &str = "disk_reserve_bytes";
pub const DISK_ROOM_BYTES: &str = "disk_room_bytes";
/// Followed by a peer.
pub const LINK_LOST: &str = "link_lost:";
/// Followed by a peer, a comma and the relay.
pub const LINK_RELAYED: &str = "link_relayed:";
/// Followed by a peer.
pub const LINK_SLOW: &str = "link_slow:";
pub const NODE_SLOW: &str = "node_slow";

// Adjudicator
pub const QUEUED_REQUESTS: &str = "queued_requests";
/// Followed by a stream whose first span is striped: a last byte with which keys there belong to
/// it.
pub const STRIPE_OF: &str = "stripe_of_";

// Archive
pub const BEGAN: &str = "began";
pub const DAMAGED: &str = "damaged";
pub const DATA_LOSS_MS: &str = "data_loss_ms";
pub const DIVERGED_AT: &str = "diverged_at";
pub const FAULTS: &str = "faults";
pub const GAPS: &str = "gaps";
pub const INTERVAL_MS: &str = "interval_ms";
pub const KEEP_MS: &str = "keep_ms";
pub const LAST_GAP_FROM: &str = "last_gap_from";
pub const LAST_GAP_TO: &str = "last_gap_to";
pub const LATEST_DAMAGED: &str = "latest_damaged";
pub const RESTORABLE_TO: &str = "restorable_to";
pub const SHARES_DISK: &str = "shares_disk";
pub const WRITING: &str = "writing";

// Journal
pub const APPEND_CONNECTIONS: &str = "append_connections";
pub const ARCHIVE_HOLD_BYTES: &str = "archive_hold_bytes";
pub const LOG_BYTES: &str = "log_bytes";
pub const LOST_COMMITS_ALARMS: &str = "lost_commits_alarms";
pub const LOST_SLOTS: &str = "lost_slots";
pub const REPLACED_BYTES: &str = "replaced_bytes";
pub const SLOTS_UNREPORTED_S: &str = "slots_unreported_s";
pub const SLOT_HELD_BYTES: &str = "slot_held_bytes";
pub const SLOT_HOLD_BYTES: &str = "slot_hold_bytes";
pub const TAIL_BYTES: &str = "tail_bytes";
pub const WAITING_MESSAGES: &str = "waiting_messages";

// Query processor
pub const BYTES_HELD: &str = "bytes_held";
pub const COMMITS: &str = "commits";
pub const COMMITS_FAILED: &str = "commits_failed";
pub const COMMITS_TOLD_BY_JOURNAL: &str = "commits_told_by_journal";
pub const COMMITS_UNKNOWN: &str = "commits_unknown";
pub const CONFLICTS: &str = "conflicts";
pub const HEDGES_LOST: &str = "hedges_lost";
pub const HEDGES_WON: &str = "hedges_won";
pub const KEYS_EXPIRED: &str = "keys_expired";
pub const LEASES_EXPIRED: &str = "leases_expired";
pub const READS: &str = "reads";
pub const SESSIONS_OPEN: &str = "sessions_open";
pub const TRANSACTIONS_BEGUN: &str = "transactions_begun";
pub const TRANSACTIONS_OPEN: &str = "transactions_open";
pub const WATCHES_OPEN: &str = "watches_open";

// Router
pub const ANSWERS_BROKEN: &str = "answers_broken";
pub const JOURNAL_GROUPS_AT_RISK: &str = "journal_groups_at_risk";
pub const JOURNAL_GROUPS_LOST: &str = "journal_groups_lost";
pub const JOURNAL_GROUPS_SOUND: &str = "journal_groups_sound";
pub const QUERY_PROCESSORS_READY: &str = "query_processors_ready";
pub const REFUSED_DRAINING: &str = "refused_draining";
pub const REFUSED_OVERLOADED: &str = "refused_overloaded";
pub const REGION_DRAINED: &str = "region_drained";
pub const REPLICAS_ADDED: &str = "replicas_added";
pub const REPLICAS_WANTED: &str = "replicas_wanted";
pub const REQUESTS: &str = "requests";
pub const REQUESTS_SERVED: &str = "requests_served";
pub const SESSIONS: &str = "sessions";
pub const SESSIONS_SERVED: &str = "sessions_served";
pub const SHARDS_UNDER_REPLICATED: &str = "shards_under_replicated";

// SQL: a suffix to the name of a task
pub const FAILING_S: &str = "_failing_s";

// Storage
pub const CHECKPOINTS_FAILED: &str = "checkpoints_failed";
pub const CHECKPOINTS_WRITTEN: &str = "checkpoints_written";
pub const CHECKPOINT_BEGUN: &str = "checkpoint_begun";
pub const CHECKPOINT_BYTES: &str = "checkpoint_bytes";
pub const CHECKPOINT_FAILING: &str = "checkpoint_failing";
pub const CHECKPOINT_MS: &str = "checkpoint_ms";
pub const CLOSES_ASKED: &str = "closes_asked";
pub const DISK_BYTES: &str = "disk_bytes";
pub const ENTRIES_APPLIED: &str = "entries_applied";
pub const FEEDS_OPENED: &str = "feeds_opened";
pub const FEED_BYTES: &str = "feed_bytes";
pub const FILLS: &str = "fills";
pub const KEPT_CHECKPOINTS: &str = "kept_checkpoints";
pub const NEWEST_HITS: &str = "newest_hits";
pub const NEWEST_MISSES: &str = "newest_misses";
pub const READS_OPEN: &str = "reads_open";
pub const READS_REFUSED: &str = "reads_refused";
pub const READS_TIMED_OUT: &str = "reads_timed_out";
pub const READS_WAITED: &str = "reads_waited";
pub const READ_BYTES_OPEN: &str = "read_bytes_open";
pub const RECOVERABLE: &str = "recoverable";
pub const REPLICAS_FAILED: &str = "replicas_failed";
pub const REPLICAS_READY: &str = "replicas_ready";
pub const REPLICAS_STARTING: &str = "replicas_starting";
pub const REPLICA_ROOM_BYTES: &str = "replica_room_bytes";
pub const VERSIONS_APPLIED: &str = "versions_applied";
pub const VERSIONS_DROPPED: &str = "versions_dropped";

// Verifier
pub const LAST_VIOLATION_S: &str = "last_violation_s";

// Prefixes, to which the journal appends the name of a node, a slot or a subscription
pub const ARCHIVE_KNOWN_TO: &str = "archive_known_to_";
pub const SILENT_MS_OF: &str = "silent_ms_";
pub const SLOT_HELD_BYTES_OF: &str = "slot_held_bytes.";
pub const SLOT_LOST: &str = "slot_lost.";
pub const SUBSCRIPTION_FAILS: &str = "subscription_fails.";
