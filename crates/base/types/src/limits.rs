//! The limits of the public interface. The node that receives a request checks them and names the
//! limit in the error. All services behind it may rely on them.

use std::time::Duration;

/// Longest key, in bytes. The shortest has one byte. Escaping can double a key in the storage
/// engine, which takes less than 64 KiB.
pub const MAX_KEY_BYTES: usize = 16 << 10;
/// Longest key that can be written or locked before cluster version 15.
pub const OLD_MAX_KEY_BYTES: usize = 4_096;
/// Longest key with which a range or a shard can begin. Every node holds all of these.
pub const MAX_SPLIT_KEY_BYTES: usize = 4_096;
/// Longest value that every cluster version takes, in bytes. SQL writes no longer ones.
pub const MAX_VALUE_BYTES: usize = 1 << 20;
/// Longest value from cluster version 15, in bytes. A page of a scan or watch that ends with one
/// stays below the 4 MiB that gRPC clients accept by default.
pub const MAX_LARGE_VALUE_BYTES: usize = 2 << 20;
/// Limit on bytes (keys and values) that a transaction may write.
pub const MAX_TXN_BYTES: usize = 10 << 20;
/// Limit on keys that a transaction may write.
pub const MAX_TXN_KEYS: usize = 10_000;
/// Limit on key ranges that a transaction may delete as a whole. Ranges that overlap or touch count
/// as one.
pub const MAX_TXN_DELETED_RANGES: usize = 100;
/// Limit on keys and ranges that a transaction may have checked at commit (`for update` and
/// serializable reads).
pub const MAX_TXN_READS: usize = 10_000;
/// Limit on bytes that the bounds of those keys and ranges may have together: writes and reads of
/// one commit fit into one message.
pub const MAX_TXN_READ_BYTES: usize = 4 << 20;
/// The longest life of a transaction.
pub const MAX_TXN_AGE: Duration = Duration::from_secs(5 * 60);
/// A transaction that is not used for this long is rolled back.
pub const DEFAULT_TXN_IDLE: Duration = Duration::from_secs(60);
/// Longest deadline of one request.
pub const MAX_DEADLINE: Duration = Duration::from_secs(60);
/// Deadline of a request that does not name one.
pub const DEFAULT_DEADLINE: Duration = Duration::from_secs(10);
/// Older versions are garbage-collected, except the newest one: the longest life of a transaction,
/// the longest deadline, and a margin for clock errors.
pub const DEFAULT_RETENTION: Duration = Duration::from_secs(6 * 60);
/// How long an outcome can be asked for at least: twice the longest life of a transaction.
pub const OUTCOME_RETENTION: Duration = Duration::from_secs(10 * 60);
/// Transactions whose id is older than this are refused. With the longest age and two deadlines,
/// this stays within the time for which a barred transaction is remembered. So a delayed request
/// cannot commit a transaction that its client was told is aborted.
pub const MAX_ID_AGE: Duration = OUTCOME_RETENTION
    .saturating_sub(MAX_TXN_AGE)
    .saturating_sub(MAX_DEADLINE)
    .saturating_sub(MAX_DEADLINE);
/// The `idle_timeout_ms` by which an SQL engine says that it has used the id before (R22a).
/// `BeginRequest` is exported and cannot gain a field. All servers cut it to the longest age.
#[doc(hidden)]
pub const FURTHER_RUN_IDLE_MS: u64 = 0xffff_ffff;
/// Largest gRPC message that a node accepts: a full transaction and its frame.
pub const MAX_MESSAGE_BYTES: usize = 16 << 20;
/// About how many bytes one message of a scan carries (at least one row, whatever its size).
pub const SCAN_PAGE_BYTES: usize = 256 << 10;
/// Limit on bytes that the bounds of the further ranges of one scan may have together.
pub const MAX_SCAN_RANGE_BYTES: usize = 2 << 20;
/// Longest program of a scan, in bytes.
pub const MAX_PROGRAM_BYTES: usize = 128 << 10;
/// Limit on keys of one batch read, and on further ranges of one scan.
pub const MAX_BATCH_KEYS: usize = 10_000;
/// Limit on open savepoints of a transaction.
pub const MAX_SAVEPOINTS: usize = 1_000;
/// Longest name of the holder of a pin, in bytes.
pub const MAX_PIN_HOLDER_BYTES: usize = 100;
/// Longest key that can expire, in bytes. Reserved keys contain it.
pub const MAX_EXPIRING_KEY_BYTES: usize = 2_048;
/// Limit on keys of a lease, because one commit deletes them all.
pub const MAX_LEASE_KEYS: usize = 1_000;
/// Shortest time to live of a lease.
pub const MIN_LEASE_TTL: Duration = Duration::from_secs(1);
/// Longest time to live of a key or lease: ten years.
pub const MAX_TTL: Duration = Duration::from_secs(3_653 * 24 * 60 * 60);
