//! The table of all metrics: name, kind, labels, roles and meaning. The unit is the last part of a
//! name. `docs/metrics.md` is generated from this table, and tests compare the dashboard and the
//! alerts with it.

use crate::{Family, Kind};

/// Buckets for operations that take between a quarter of a millisecond and some seconds: calls,
/// commits, syncs.
const LATENCIES: &[f64] = &[
    0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];
/// Buckets for passes of a loop, which should take microseconds.
const PASSES: &[f64] = &[
    0.000_01, 0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.05, 0.25,
];
/// Buckets for SQL statements, from point reads to reports. The engine counts with the same.
const STATEMENTS: &[f64] = &[
    0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0, 30.0, 60.0,
];
/// Buckets for counts.
const SIZES: &[f64] = &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 1_024.0];
const COUNTER: Kind = Kind::Counter;
const GAUGE: Kind = Kind::Gauge;
const LATENCY: Kind = Kind::Histogram(LATENCIES);
const PASS: Kind = Kind::Histogram(PASSES);
const STATEMENT: Kind = Kind::Histogram(STATEMENTS);
const SIZE: Kind = Kind::Histogram(SIZES);

const ALL_ROLES: &[&str] = &[];
const JOURNAL: &[&str] = &["journal"];
const ADJUDICATOR: &[&str] = &["adjudicator"];
const STORAGE: &[&str] = &["storage"];
const ARCHIVE: &[&str] = &["archive"];
const QUERY: &[&str] = &["query"];
const ROUTER: &[&str] = &["router"];
const SQL: &[&str] = &["sql"];

/// For metrics that exist from the start of the process.
const ALWAYS: &str = "";
const KEEPS_FILES: &str = "it has a data directory";
const USES_TLS: &str = "the cluster uses TLS";
const LINK_IS_FAULTY: &str = "the link has that fault";
const OWNS: &str = "it owns the range";
const HAS_STREAM: &str = "it holds the stream";
const FOLLOWS: &str = "the range map names the stream";
const ARCHIVES: &str = "the cluster has an archive";

/// Why a commit was retried: the labels of [`QUERY_RETRIES`].
pub const RETRIES: &[&str] = &[
    "another_owner",
    "given_up",
    "held",
    "locked",
    "not_ready",
    "not_sent",
];
/// How an adjudicator answered: the labels of [`ADJUDICATOR_ANSWERS`]. `voted`: the transaction is
/// committed by another range. `unknown`: the caller has to ask again. The labels in capitals are
/// the reasons of refusals.
pub const ANSWERS: &[&str] = &[
    "committed",
    "voted",
    "unknown",
    "WRONG_EPOCH",
    "CONFLICT",
    "HELD",
    "SNAPSHOT_TOO_OLD",
    "FORGOTTEN",
    "BARRED",
    "OVERLOADED",
    "START_AHEAD",
    "INVALID",
    "NOT_READY",
    "GAVE_UP",
    "LOCKED",
    "REASON_UNSPECIFIED",
];
/// How a request about locks was answered: the labels of [`ADJUDICATOR_LOCKS`].
pub const LOCK_ANSWERS: &[&str] = &["done", "waiting", "deadlock", "refused"];
/// The result of looking for an owner: the labels of [`ADJUDICATOR_TAKEOVERS`].
pub const TAKEOVERS: &[&str] = &["won", "owned_elsewhere", "failed"];
/// How an owner started an epoch: the labels of [`ADJUDICATOR_EPOCHS`].
pub const EPOCHS: &[&str] = &["anew", "handed_over", "resumed"];
/// The result of writing a checkpoint: the labels of [`STORAGE_CHECKPOINTS`].
pub const CHECKPOINTS: &[&str] = &["written", "failed"];
/// Why a router refused: the labels of [`ROUTER_REFUSED`].
pub const REFUSALS: &[&str] = &["overloaded", "draining"];
/// The operations of a session: the labels of [`QUERY_OPERATION`].
pub const OPERATIONS: &[&str] = &[
    "get",
    "batch_get",
    "delete_range",
    "scan_page",
    "commit",
    "execute",
    "outcome",
    "atomic",
    "expire",
    "lease",
];

macro_rules! families {
    ($($name:ident: $kind:ident $text:literal [$($label:literal),*] $roles:ident $only:ident, $help:literal;)*) => {
        $(#[doc = $help] pub static $name: Family = Family {
            name: $text,
            kind: $kind,
            labels: &[$($label),*],
            roles: $roles,
            only: $only,
            help: $help,
        };)*

        /// All metrics.
        pub static ALL: &[&Family] = &[$(&$name),*];
    };
}

families! {
    BUILD: GAUGE "meridian_build_info" ["version"] ALL_ROLES ALWAYS,
        "Always 1. The label names the running version.";
    UPTIME: GAUGE "meridian_uptime_seconds" [] ALL_ROLES ALWAYS,
        "Time since the process started.";
    MEMORY: GAUGE "meridian_resident_memory_bytes" [] ALL_ROLES ALWAYS,
        "Resident memory of the process (Linux only; 0 elsewhere).";
    CLOCK_BOUND: GAUGE "meridian_clock_bound_seconds" [] ALL_ROLES ALWAYS,
        "The error bound of the node's clock: how far it may be from true time.";
    CLOCK_HEALTHY: GAUGE "meridian_clock_healthy" [] ALL_ROLES ALWAYS,
        "1 while the error bound is within max_clock_error_ms. With 0 the node takes no new transactions.";
    CLOCK_SOURCE: GAUGE "meridian_clock_source" ["source"] ALL_ROLES ALWAYS,
        "1 for the source of the error bound: the configured one (fixed), AWS ClockBound (clockbound), the kernel \
         (kernel), an assumed bound because no source was found (assumed), or a growing bound because the source \
         has gone (lost).";
    CERTIFICATE: GAUGE "meridian_certificate_valid_seconds" [] ALL_ROLES USES_TLS,
        "Time until the node's certificate or its certificate authority (CA) expires.";
    LOG_LOST: COUNTER "meridian_log_lines_lost_total" [] ALL_ROLES ALWAYS,
        "Log lines that were dropped because standard error was full, closed or not read.";
    PANICS: COUNTER "meridian_panics_total" [] ALL_ROLES ALWAYS,
        "Tasks and threads that ended with a panic, which is always a bug. The log says where.";
    DISK: GAUGE "meridian_disk_bytes" [] ALL_ROLES KEEPS_FILES,
        "Size of the file system that holds the data directory.";
    DISK_FREE: GAUGE "meridian_disk_free_bytes" [] ALL_ROLES KEEPS_FILES,
        "Free space of that file system for this process.";
    DISK_ROOM: GAUGE "meridian_disk_room_bytes" [] ALL_ROLES KEEPS_FILES,
        "The part of it that new data may take. At 0, only the reserve is left.";
    DISK_STALLED: GAUGE "meridian_disk_stalled_seconds" [] ALL_ROLES ALWAYS,
        "How long a write of the journal or of storage has been waiting for the disk. 0 below 5 seconds.";
    READY: GAUGE "meridian_service_ready" ["role"] ALL_ROLES ALWAYS,
        "1 while the service with this role can do its work.";
    NODE_SLOW: GAUGE "meridian_node_slow" [] ALL_ROLES ALWAYS,
        "1 while the node answers much later than the others, and so gives its work away.";
    LINK_FAULT: GAUGE "meridian_link_fault" ["peer", "fault"] ALL_ROLES LINK_IS_FAULTY,
        "1 for a link to another node that is slow, relayed or lost.";

    RPC_CALLS: COUNTER "meridian_rpc_calls_total" ["method"] ALL_ROLES ALWAYS,
        "Calls and streams that this node received.";
    RPC_OPEN: GAUGE "meridian_rpc_open" ["method"] ALL_ROLES ALWAYS,
        "Calls and streams in progress.";
    RPC_ERRORS: COUNTER "meridian_rpc_errors_total" ["method", "reason"] ALL_ROLES ALWAYS,
        "Calls and streams that ended with an error, by the reason in its ErrorInfo. CANCELLED: the caller went \
         away; OTHER: an error without such a reason.";
    RPC_SECONDS: LATENCY "meridian_rpc_seconds" ["method"] ALL_ROLES ALWAYS,
        "Time until a call was answered. Streams are not included.";

    ROUTER_REQUESTS: COUNTER "meridian_router_requests_total" [] ROUTER ALWAYS,
        "Calls that a query processor has answered, sessions not included.";
    ROUTER_SESSIONS: COUNTER "meridian_router_sessions_total" [] ROUTER ALWAYS,
        "Sessions that a query processor has opened.";
    ROUTER_REFUSED: COUNTER "meridian_router_refused_total" ["why"] ROUTER ALWAYS,
        "Calls and sessions that the router refused because too many were open (overloaded) or because it was \
         stopping (draining).";
    ROUTER_BROKEN: COUNTER "meridian_router_answers_broken_total" [] ROUTER ALWAYS,
        "Answers that broke off or never arrived.";
    ROUTER_OPEN_REQUESTS: GAUGE "meridian_router_open_requests" [] ROUTER ALWAYS,
        "Calls in progress.";
    ROUTER_OPEN_SESSIONS: GAUGE "meridian_router_open_sessions" [] ROUTER ALWAYS,
        "Open sessions.";
    ROUTER_READY: GAUGE "meridian_router_query_processors_ready" [] ROUTER ALWAYS,
        "Query processors that accept new sessions.";
    ROUTER_UNDER_REPLICATED: GAUGE "meridian_router_under_replicated_shards" [] ROUTER ALWAYS,
        "Shards with too few ready replicas in some region. 0 except at the router that places shards.";
    ROUTER_REPLICAS_ADDED: COUNTER "meridian_router_replicas_added_total" [] ROUTER ALWAYS,
        "Replicas that the router has added to split, move or repair shards.";
    ROUTER_JOURNAL_GROUPS: GAUGE "meridian_router_journal_groups" ["state"] ROUTER ALWAYS,
        "Journal groups that are sound, at_risk or lost (without a majority). Counted by the first router that \
         answers, once a journal node has joined.";
    VERIFY_CHECKED: COUNTER "meridian_verify_checked_total" ["check"] ROUTER ALWAYS,
        "What `kv-cli verify` has checked through this router: commits (journal), keys (storage), and rows and \
         index entries (sql).";
    VERIFY_VIOLATIONS: COUNTER "meridian_verify_violations_total" ["check"] ROUTER ALWAYS,
        "Violations of invariants that it has found. Each pass counts those that are still there.";
    VERIFY_UNCHECKED: COUNTER "meridian_verify_unchecked_total" ["check"] ROUTER ALWAYS,
        "Times that it could not check something, for example because a node did not answer.";

    QUERY_BEGUN: COUNTER "meridian_query_transactions_begun_total" [] QUERY ALWAYS,
        "Transactions that began at the query processor. Omits most SQL transactions with only small reads.";
    QUERY_OPEN: GAUGE "meridian_query_open_transactions" [] QUERY ALWAYS,
        "Open transactions that count against max_open_transactions. Short SQL ones usually do only at commit.";
    QUERY_SESSIONS: COUNTER "meridian_query_sessions_total" [] QUERY ALWAYS,
        "Sessions that were opened.";
    QUERY_OPEN_SESSIONS: GAUGE "meridian_query_open_sessions" [] QUERY ALWAYS,
        "Open sessions.";
    QUERY_OPEN_WATCHES: GAUGE "meridian_query_open_watches" [] QUERY ALWAYS,
        "Open watches. Each call that carries them counts as one more.";
    QUERY_BUFFERED: GAUGE "meridian_query_buffered_bytes" [] QUERY ALWAYS,
        "Memory used by open transactions.";
    QUERY_REFUSED: COUNTER "meridian_query_refused_total" [] QUERY ALWAYS,
        "Transactions and operations that were refused before any work because of overload.";
    QUERY_COMMITS: COUNTER "meridian_query_commits_total" [] QUERY ALWAYS,
        "Committed transactions with writes.";
    QUERY_TOLD_EARLY: COUNTER "meridian_query_commits_told_by_journal_total" [] QUERY ALWAYS,
        "Commits that the region's journal node confirmed before the owner did.";
    QUERY_EXPIRED: COUNTER "meridian_query_expired_total" ["what"] QUERY ALWAYS,
        "Keys that the reaper has deleted after their own time to live (key), and leases that it has ended (lease).";
    QUERY_HEDGES: COUNTER "meridian_query_hedged_reads_total" ["result"] QUERY ALWAYS,
        "Reads that were slow and went to a second storage node too, by whether that one answered first (won) or \
         not (lost).";
    QUERY_ABORTS: COUNTER "meridian_query_aborts_total" ["reason"] QUERY ALWAYS,
        "Commits that failed or whose outcome is unknown, by the reason that the client received.";
    QUERY_RETRIES: COUNTER "meridian_query_commit_retries_total" ["why"] QUERY ALWAYS,
        "Retried commits, because the owner had changed (another_owner), the attempt was given up (given_up), \
         another transaction held a key (held) or had locked it (locked), or the owner was not ready (not_ready) \
         or not reached (not_sent).";
    QUERY_ATTEMPTS: LATENCY "meridian_query_commit_attempts_seconds" [] QUERY ALWAYS,
        "Time from sending a commit until its outcome is known, retries included.";
    QUERY_WAIT: LATENCY "meridian_query_commit_wait_seconds" [] QUERY ALWAYS,
        "Time that a commit then waited until its timestamp was certainly in the past (the commit wait, R3).";
    QUERY_OPERATION: LATENCY "meridian_query_operation_seconds" ["operation"] QUERY ALWAYS,
        "Duration of the operations of sessions, errors included. Unary calls are in meridian_rpc_seconds.";
    QUERY_ERRORS: COUNTER "meridian_query_operation_errors_total" ["reason"] QUERY ALWAYS,
        "Operations of sessions that were answered with an error.";
    QUERY_BUSY: PASS "meridian_query_session_pass_seconds" [] QUERY ALWAYS,
        "Passes in which a session's task reads and starts operations. The sum is the time that the task was busy.";

    SQL_STATEMENTS: COUNTER "meridian_sql_statements_total" ["kind"] SQL ALWAYS,
        "Statements of clients that have ended, with or without an error: select, insert, update, delete, \
         merge, copy, ddl, transaction or other.";
    SQL_DURATION: STATEMENT "meridian_sql_statement_seconds" [] SQL ALWAYS,
        "Duration of those statements.";
    SQL_ERRORS: COUNTER "meridian_sql_errors_total" ["class"] SQL ALWAYS,
        "Errors that sessions have sent, by the first two characters of their SQLSTATE. Rare classes count \
         as other.";
    SQL_TRANSACTIONS: COUNTER "meridian_sql_transactions_total" ["outcome"] SQL ALWAYS,
        "Transactions that were committed or rolled_back, also read-only ones.";
    SQL_OLDEST: GAUGE "meridian_sql_oldest_transaction_seconds" [] SQL ALWAYS,
        "Age of the oldest open transaction; 0 without any.";
    SQL_CONFLICTS: COUNTER "meridian_sql_conflicts_total" [] SQL ALWAYS,
        "Conflicts with other transactions, also those that no client has noticed.";
    SQL_REPLAYS: COUNTER "meridian_sql_replays_total" [] SQL ALWAYS,
        "Transactions and statements that the server ran again after a conflict.";
    SQL_LOCK_WAITS: COUNTER "meridian_sql_lock_waits_total" [] SQL ALWAYS,
        "Waits for locks that have ended.";
    SQL_LOCK_WAIT_TIME: COUNTER "meridian_sql_lock_wait_seconds_total" [] SQL ALWAYS,
        "Duration of those waits.";
    SQL_DEADLOCKS: COUNTER "meridian_sql_deadlocks_total" [] SQL ALWAYS,
        "Detected deadlocks.";
    SQL_SESSIONS: GAUGE "meridian_sql_sessions" ["state"] SQL ALWAYS,
        "Sessions that are active, idle, idle_in_transaction, or in an aborted transaction.";
    SQL_REFUSED: COUNTER "meridian_sql_connections_refused_total" ["reason"] SQL ALWAYS,
        "Clients that got no session: max_connections of the node, connection_limit of a role or database, \
         denied, unknown_database, unavailable or other.";
    SQL_FAILED_LOGINS: COUNTER "meridian_sql_failed_logins_total" [] SQL ALWAYS,
        "Logins with a wrong password or an unknown user.";
    SQL_MEMORY: GAUGE "meridian_sql_memory_bytes" [] SQL ALWAYS,
        "Memory of statements, transactions and cursors.";
    SQL_MEMORY_LIMIT: GAUGE "meridian_sql_memory_limit_bytes" [] SQL ALWAYS,
        "The budget for that memory.";
    SQL_OUT_OF_MEMORY: COUNTER "meridian_sql_out_of_memory_total" [] SQL ALWAYS,
        "Errors 53200, at the limit of a statement, a user, a database or the node.";
    SQL_TEMP: GAUGE "meridian_sql_temp_file_bytes" [] SQL ALWAYS,
        "Size of the temporary files.";
    SQL_TEMP_LIMIT: GAUGE "meridian_sql_temp_file_limit_bytes" [] SQL ALWAYS,
        "The quota for them; 0 if nothing can spill.";
    SQL_SPILLED: COUNTER "meridian_sql_spilled_bytes_total" [] SQL ALWAYS,
        "Bytes written to temporary files.";
    SQL_WORKERS: GAUGE "meridian_sql_subscription_workers" [] SQL ALWAYS,
        "Workers of subscriptions that run on this node.";
    SQL_WORKER_ERRORS: COUNTER "meridian_sql_subscription_errors_total" [] SQL ALWAYS,
        "Workers that ended with an error.";
    SQL_WORKER_LAG: GAUGE "meridian_sql_subscription_lag_seconds" [] SQL ALWAYS,
        "How far the slowest worker is behind its publisher, by the publisher's commit times; 0 during the \
         initial copy.";
    SQL_FAILING: GAUGE "meridian_sql_task_failing_seconds" ["task"] SQL ALWAYS,
        "How long every run of a background task has failed; 0 after a run without an error. The tasks free \
         dropped and temporary tables (garbage), continue index builds (indexes), fold the large \
         transactions of dead processes (layers), renew advisory locks and leases (locks), \
         take the privileges of removed users away (removals), read the roles of a cluster \
         without TLS (roles), look after replication slots (slots), and sample tables (statistics).";

    ADJUDICATOR_ANSWERS: COUNTER "meridian_adjudicator_answers_total" ["answer"] ADJUDICATOR ALWAYS,
        "Answered commit requests by answer: committed, voted (this range's vote on a commit of another range), \
         unknown, or the reason of a refusal.";
    ADJUDICATOR_LOCKS: COUNTER "meridian_adjudicator_lock_answers_total" ["answer"] ADJUDICATOR ALWAYS,
        "Answered requests about locks by answer: done, waiting (the sender asks again), deadlock, or refused.";
    ADJUDICATOR_BUSY: PASS "meridian_adjudicator_pass_seconds" [] ADJUDICATOR ALWAYS,
        "Passes of the decision loops of all ranges. The sum is the time that the loops were busy; its rate \
         divided by the owned ranges is the share of a core that a range needs.";
    ADJUDICATOR_QUEUE: GAUGE "meridian_adjudicator_queued_requests" [] ADJUDICATOR ALWAYS,
        "Commit requests that wait for a decision.";
    ADJUDICATOR_LEASES: COUNTER "meridian_adjudicator_lease_records_total" [] ADJUDICATOR ALWAYS,
        "Lease renewals that were sent to the journal.";
    ADJUDICATOR_TAKEOVERS: COUNTER "meridian_adjudicator_takeovers_total" ["result"] ADJUDICATOR ALWAYS,
        "Attempts to take over a stream that seemed to have no owner, by result.";
    ADJUDICATOR_EPOCHS: COUNTER "meridian_adjudicator_epochs_total" ["start"] ADJUDICATOR ALWAYS,
        "Epochs that started here: recovered from the log (anew), handed over by the previous owner (handed_over), \
         or resumed by the same owner with a new fence (resumed).";
    ADJUDICATOR_DEPOSED: COUNTER "meridian_adjudicator_deposed_total" [] ADJUDICATOR ALWAYS,
        "Times that an owner found that another one had replaced it.";
    ADJUDICATOR_OWNED: GAUGE "meridian_adjudicator_owned_ranges" [] ADJUDICATOR ALWAYS,
        "Ranges that this node owns.";
    ADJUDICATOR_RECOVERING: GAUGE "meridian_adjudicator_recovering_ranges" [] ADJUDICATOR ALWAYS,
        "Ranges that this node is taking over.";
    RANGE_EPOCH: GAUGE "meridian_range_epoch" ["range", "stream"] ADJUDICATOR OWNS,
        "The owner's epoch.";
    RANGE_LEASE: GAUGE "meridian_range_lease_remaining_seconds" ["range", "stream"] ADJUDICATOR OWNS,
        "Remaining time of the lease; negative if it has expired, which is normal while the range is not used.";
    RANGE_LEAD: GAUGE "meridian_range_lead_seconds" ["range", "stream"] ADJUDICATOR OWNS,
        "How far ahead of the present the range was last closed.";
    RANGE_CLOSED: GAUGE "meridian_range_closed_lag_seconds" ["range", "stream"] ADJUDICATOR OWNS,
        "How far the closed timestamp is behind the present; negative if it is ahead. It grows while the range is \
         not used, which is normal: the next read closes the range on demand.";
    RANGE_LAST: GAUGE "meridian_range_last_lsn" ["range", "stream"] ADJUDICATOR OWNS,
        "The last lsn of the range's log.";
    RANGE_COMMITTED: GAUGE "meridian_range_committed_lsn" ["range", "stream"] ADJUDICATOR OWNS,
        "The last committed lsn.";
    RANGE_REPLICA_LAG: GAUGE "meridian_range_replica_lag_records" ["range", "stream", "journal"] ADJUDICATOR OWNS,
        "Records that this journal node has not acknowledged yet.";

    JOURNAL_SYNC: LATENCY "meridian_journal_sync_seconds" [] JOURNAL ALWAYS,
        "Time to write a group of records to the write-ahead log and sync it.";
    JOURNAL_GROUP: SIZE "meridian_journal_group_records" [] JOURNAL ALWAYS,
        "Records per sync (group commit).";
    JOURNAL_BUSY: PASS "meridian_journal_writer_pass_seconds" [] JOURNAL ALWAYS,
        "Passes of the log's writer, from taking a group to acknowledging it, sync included. The sum is the time \
         that the writer was busy.";
    JOURNAL_LOST_COMMITS: GAUGE "meridian_journal_lost_commits_alarms" [] JOURNAL ALWAYS,
        "Disks of any journal node that hold commits which the cluster has lost, until the alarm is dismissed.";
    JOURNAL_REFUSED: COUNTER "meridian_journal_refused_messages_total" [] JOURNAL ALWAYS,
        "Messages from owners that were refused because the disk was full.";
    JOURNAL_TRIMMED_SEGMENTS: COUNTER "meridian_journal_trimmed_segments_total" [] JOURNAL ALWAYS,
        "Segments of the write-ahead log that were trimmed.";
    JOURNAL_TRIMMED_BYTES: COUNTER "meridian_journal_trimmed_bytes_total" [] JOURNAL ALWAYS,
        "Size of the trimmed segments.";
    JOURNAL_SLOT_HELD: GAUGE "meridian_journal_slot_held_bytes" [] JOURNAL ALWAYS,
        "The log that the slowest replication slot needs. `kv-cli doctor` names slots that near the limit.";
    JOURNAL_SLOT_LIMIT: GAUGE "meridian_journal_slot_limit_bytes" [] JOURNAL ALWAYS,
        "`slot_hold_bytes`: a slot that needs more is lost.";
    JOURNAL_SLOTS_UNREPORTED: GAUGE "meridian_journal_slots_unreported_seconds" [] JOURNAL ALWAYS,
        "Time since the last report on the replication slots, while the node keeps its log until the next one.";
    JOURNAL_SLOTS_LOST: GAUGE "meridian_journal_lost_slots" [] JOURNAL ALWAYS,
        "Replication slots of the cluster that are lost, and not dropped yet.";
    JOURNAL_LOG: GAUGE "meridian_journal_log_bytes" [] JOURNAL ALWAYS,
        "Size of the write-ahead log, including the base file. It grows without limit while a storage node writes \
         no checkpoints.";
    JOURNAL_WAITING: GAUGE "meridian_journal_waiting_messages" [] JOURNAL ALWAYS,
        "Messages whose records wait for their sync.";
    JOURNAL_CONNECTIONS: GAUGE "meridian_journal_append_connections" [] JOURNAL ALWAYS,
        "Connected owners.";
    JOURNAL_TAIL: GAUGE "meridian_journal_tail_bytes" [] JOURNAL ALWAYS,
        "Recent records that are kept in memory.";
    JOURNAL_EPOCH: GAUGE "meridian_journal_stream_promised_epoch" ["stream"] JOURNAL HAS_STREAM,
        "The promised epoch. The node refuses owners of lower epochs.";
    JOURNAL_LAST: GAUGE "meridian_journal_stream_last_lsn" ["stream"] JOURNAL HAS_STREAM,
        "The last lsn that the node holds.";
    JOURNAL_COMMITTED: GAUGE "meridian_journal_stream_committed_lsn" ["stream"] JOURNAL HAS_STREAM,
        "The last lsn that the node knows to be committed.";
    JOURNAL_BYTES: GAUGE "meridian_journal_stream_bytes" ["stream"] JOURNAL HAS_STREAM,
        "Size of the stream's records on the disk.";

    STORAGE_ENTRIES: COUNTER "meridian_storage_entries_applied_total" [] STORAGE ALWAYS,
        "Applied records of the journal.";
    STORAGE_VERSIONS: COUNTER "meridian_storage_versions_applied_total" [] STORAGE ALWAYS,
        "Versions of keys that those records wrote.";
    STORAGE_DROPPED: COUNTER "meridian_storage_versions_dropped_total" [] STORAGE ALWAYS,
        "Old versions that compaction and garbage collection have removed.";
    STORAGE_BUSY: PASS "meridian_storage_apply_pass_seconds" [] STORAGE ALWAYS,
        "Batches that were applied to the store. The sum is the time that the applier was busy.";
    STORAGE_READ_BUSY: PASS "meridian_storage_read_pass_seconds" [] STORAGE ALWAYS,
        "Passes that process reads. The sum is the time that this took.";
    STORAGE_READ_WAIT: LATENCY "meridian_storage_read_wait_seconds" [] STORAGE ALWAYS,
        "Time that reads waited for their range to be closed through their snapshot (R5). Only reads that had to \
         wait.";
    STORAGE_READS: COUNTER "meridian_storage_reads_total" [] STORAGE ALWAYS,
        "Received reads.";
    STORAGE_WAITED: COUNTER "meridian_storage_reads_waited_total" [] STORAGE ALWAYS,
        "Reads that had to wait for their range to be closed.";
    STORAGE_REFUSED: COUNTER "meridian_storage_reads_refused_total" [] STORAGE ALWAYS,
        "Reads that were refused because too many were open.";
    STORAGE_TIMED_OUT: COUNTER "meridian_storage_reads_timed_out_total" [] STORAGE ALWAYS,
        "Reads that reached their deadline.";
    STORAGE_HITS: COUNTER "meridian_storage_newest_hits_total" [] STORAGE ALWAYS,
        "Lookups that were answered from the cache of newest versions (newest_cache_bytes).";
    STORAGE_MISSES: COUNTER "meridian_storage_newest_misses_total" [] STORAGE ALWAYS,
        "Lookups that had to use the storage engine, because the key was not in that cache or its version there \
         was newer than the snapshot. Both counters stay 0 without that cache.";
    STORAGE_OPEN: GAUGE "meridian_storage_open_reads" [] STORAGE ALWAYS,
        "Reads in progress.";
    STORAGE_OPEN_BYTES: GAUGE "meridian_storage_open_read_bytes" [] STORAGE ALWAYS,
        "Memory used by the requests of those reads.";
    STORAGE_CLOSES: COUNTER "meridian_storage_closes_asked_total" [] STORAGE ALWAYS,
        "Requests to an owner to close its range.";
    STORAGE_FEED_BYTES: COUNTER "meridian_storage_feed_bytes_total" [] STORAGE ALWAYS,
        "Size of the messages that the node received from journal nodes' feeds.";
    STORAGE_FEEDS: COUNTER "meridian_storage_feeds_opened_total" [] STORAGE ALWAYS,
        "Times that the node connected to a journal node's feed.";
    STORAGE_BYTES: GAUGE "meridian_storage_store_bytes" [] STORAGE ALWAYS,
        "Size of the store on the disk.";
    STORAGE_CHECKPOINTS: COUNTER "meridian_storage_checkpoints_total" ["result"] STORAGE ALWAYS,
        "Checkpoints that were written and verified, and attempts that failed.";
    STORAGE_CHECKPOINT_AGE: GAUGE "meridian_storage_checkpoint_age_seconds" [] STORAGE ALWAYS,
        "Time since the valid checkpoint was started, or since the process started if there is none. The journal \
         keeps everything after the oldest checkpoint of all storage nodes.";
    STORAGE_CHECKPOINT_BYTES: GAUGE "meridian_storage_checkpoint_bytes" [] STORAGE ALWAYS,
        "Size of the valid checkpoint; 0 if there is none.";
    STORAGE_CHECKPOINT_SECONDS: GAUGE "meridian_storage_checkpoint_write_seconds" [] STORAGE ALWAYS,
        "Time to write and verify the last checkpoint.";
    STORAGE_KEPT: GAUGE "meridian_storage_kept_checkpoints" [] STORAGE ALWAYS,
        "Checkpoints that are kept because the journal has lost entries that they hold.";
    STORAGE_FILLS: COUNTER "meridian_storage_fills_total" [] STORAGE ALWAYS,
        "Times that the store was restored from a checkpoint.";
    STORAGE_REPLICAS: GAUGE "meridian_storage_replicas" ["state"] STORAGE ALWAYS,
        "Replicas of shards on this node: ready, starting (restoring or catching up), or failed and waiting for a \
         restart.";
    STORAGE_APPLIED: GAUGE "meridian_storage_applied_lsn" ["stream"] STORAGE FOLLOWS,
        "The last applied lsn of the stream. Compare with meridian_journal_stream_committed_lsn.";
    STORAGE_CLOSED: GAUGE "meridian_storage_closed_lag_seconds" ["stream"] STORAGE FOLLOWS,
        "How far the closed timestamp of the stream's range is behind the present on this node; negative if it is \
         ahead. It grows while the range is not used.";

    ARCHIVE_LOSS: GAUGE "meridian_archive_data_loss_seconds" [] ARCHIVE ARCHIVES,
        "The archive lag (RPO): the age of the last moment that can be restored. The lowest \
         value of all archivers counts. Infinite until the archiver has seen a checkpoint.";
    ARCHIVE_FAULTS: GAUGE "meridian_archive_faults" [] ARCHIVE ARCHIVES,
        "Damaged or missing files, and gaps, that the audit of the writing archiver has found.";
    ARCHIVE_WRITING: GAUGE "meridian_archive_writing" [] ARCHIVE ARCHIVES,
        "1 at the archiver that writes, 0 at those that stand by.";
}
