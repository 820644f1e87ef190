//! The names of the figures in a service's status on which other crates base a finding or a
//! decision. Nodes of different releases exchange them, so their texts never change.
#![allow(missing_docs)]

// Every node
pub const DISK_RESERVE_BYTES: &str = "disk_reserve_bytes";
pub const DISK_ROOM_BYTES: &str = "disk_room_bytes";
pub const NODE_SLOW: &str = "node_slow";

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
pub const ARCHIVE_HOLD_BYTES: &str = "archive_hold_bytes";
pub const LOG_BYTES: &str = "log_bytes";
pub const REPLACED_BYTES: &str = "replaced_bytes";
pub const SLOT_HOLD_BYTES: &str = "slot_hold_bytes";
pub const SLOTS_UNREPORTED_S: &str = "slots_unreported_s";

// Query processor
pub const COMMITS: &str = "commits";
pub const COMMITS_FAILED: &str = "commits_failed";
pub const COMMITS_UNKNOWN: &str = "commits_unknown";
pub const CONFLICTS: &str = "conflicts";
pub const READS: &str = "reads";

// Router
pub const REGION_DRAINED: &str = "region_drained";
pub const REPLICAS_WANTED: &str = "replicas_wanted";

// Storage
pub const CHECKPOINT_BEGUN: &str = "checkpoint_begun";
pub const CHECKPOINT_FAILING: &str = "checkpoint_failing";
pub const CHECKPOINT_MS: &str = "checkpoint_ms";
pub const KEPT_CHECKPOINTS: &str = "kept_checkpoints";
pub const RECOVERABLE: &str = "recoverable";
pub const REPLICA_ROOM_BYTES: &str = "replica_room_bytes";
pub const REPLICAS_READY: &str = "replicas_ready";

// Verifier
pub const LAST_VIOLATION_S: &str = "last_violation_s";

// Prefixes, to which the journal appends the name of a node, a slot or a subscription
pub const ARCHIVE_KNOWN_TO: &str = "archive_known_to_";
pub const SILENT_MS_OF: &str = "silent_ms_";
pub const SLOT_HELD_BYTES_OF: &str = "slot_held_bytes.";
pub const SLOT_LOST: &str = "slot_lost.";
pub const SUBSCRIPTION_FAILS: &str = "subscription_fails.";
