//! The options that a client chooses when it begins a transaction, and the check of transaction
//! ids.

use std::time::Duration;

use meridian_rpc::KvError;
use meridian_rpc::error::KvResult;
use meridian_rpc::v1::{BeginRequest, Isolation};
use meridian_types::limits::{self, MAX_ID_AGE};
use meridian_types::{Timestamp, TxnId};

use crate::config::Config;

/// An id that appears older than this is taken for random bytes and not checked. One of 64 random
/// ids looks like a UUID of version 7, with a time between 1970 and beyond the year 10000; one in
/// seven million appears to be from the last 30 days and is refused.
const MAX_DETECTED_AGE: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// The earliest start of any copy of a transaction, given the start of one (R22). Copies of a
/// transaction whose id carries no time cannot be dated.
pub(crate) fn first_start(id: TxnId, start: Timestamp) -> Timestamp {
    let is_possible = |made_at: &Timestamp| start.since(*made_at) <= MAX_ID_AGE + limits::MAX_TXN_AGE;
    id.made_at()
        .filter(is_possible)
        .map_or(start, |made_at| made_at.min(start))
}

/// When the id was created, if that is too long ago: the client may have been told that the
/// transaction aborted, and no node remembers it any more.
pub(crate) fn stale_since(id: TxnId, now: Timestamp) -> Option<Timestamp> {
    id.made_at()
        .filter(|made_at| (MAX_ID_AGE..=MAX_DETECTED_AGE).contains(&now.since(*made_at)))
}

/// Whether an SQL engine has used the request's id before (R22a).
pub(crate) fn is_further_run(request: &BeginRequest) -> bool {
    request.changes_tables && request.idle_timeout_ms == limits::FURTHER_RUN_IDLE_MS
}

/// R22a: an SQL engine may use an id again for as long as its first transaction could have lived.
pub(crate) fn may_run_again(id: TxnId, now: Timestamp) -> bool {
    id.made_at()
        .is_some_and(|made_at| now.since(made_at) <= limits::MAX_TXN_AGE)
}

/// The snapshot that a transaction reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Snapshot {
    /// The time of its first read.
    Present,
    /// A timestamp in the past.
    At(Timestamp),
    /// Bounded staleness: the newest snapshot that can be read without waiting, if it is at most
    /// this old.
    NotOlderThan(Duration),
}

/// The options of a transaction.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) serializable: bool,
    pub(crate) read_only: bool,
    /// The earliest allowed snapshot.
    pub(crate) min_start: Timestamp,
    pub(crate) snapshot: Snapshot,
    pub(crate) idle_timeout: Duration,
    /// Record where its time goes.
    pub(crate) trace: bool,
    /// It belongs to an SQL engine and may change tables.
    pub(crate) changes_tables: bool,
    /// Its client has chosen the id, so other query processors may run copies of it (R22).
    pub(crate) may_have_copies: bool,
    /// If an SQL engine has used its id before: the earliest start of such a run (R22a).
    pub(crate) first_run: Option<Timestamp>,
    /// It has begun at cluster version 15 or later.
    pub(crate) has_wider_limits: bool,
}

impl Options {
    /// The longest value that it may write. Older storage nodes take a checkpoint with a large one
    /// for damaged.
    pub(crate) fn max_value_bytes(&self) -> usize {
        match self.has_wider_limits {
            true => limits::MAX_LARGE_VALUE_BYTES,
            false => limits::MAX_VALUE_BYTES,
        }
    }

    /// Reads the options of a request. `now`: the node's `now.latest`.
    pub(crate) fn new(request: &BeginRequest, config: &Config, now: Timestamp) -> KvResult<Self> {
        let min_start = Timestamp(request.min_start);
        let snapshot = match (request.at, request.max_staleness_ms) {
            (0, 0) => Snapshot::Present,
            (at, 0) => Snapshot::At(Timestamp(at)),
            (0, ms) => Snapshot::NotOlderThan(Duration::from_millis(ms)),
            _ => return Err(KvError::invalid("at and max_staleness_ms exclude each other")),
        };
        if snapshot != Snapshot::Present && !request.read_only {
            return Err(KvError::invalid(
                "at and max_staleness_ms are for read-only transactions",
            ));
        }
        if let Snapshot::At(at) = snapshot {
            // With `min_start` it waits for the clock: `at` may be from a node whose clock is
            // ahead.
            if at > now.max(min_start) {
                return Err(KvError::invalid(format!(
                    "at {at} is in the future: the time is {now}"
                )));
            }
            if at < min_start {
                return Err(KvError::invalid("at is before min_start"));
            }
        }
        check_min_start(min_start, now)?;
        Ok(Self {
            serializable: is_serializable(request.isolation)?,
            read_only: request.read_only,
            min_start,
            snapshot,
            idle_timeout: config.idle_timeout(request.idle_timeout_ms),
            trace: request.trace,
            changes_tables: request.changes_tables,
            may_have_copies: !request.txn_id.is_empty(),
            first_run: None,
            has_wider_limits: false,
        })
    }
}

/// A transaction waits until `min_start`, so a time beyond every deadline is refused immediately.
pub(crate) fn check_min_start(min_start: Timestamp, now: Timestamp) -> KvResult<()> {
    if min_start > now.saturating_add(limits::MAX_DEADLINE) {
        return Err(KvError::invalid(format!(
            "min_start {min_start} is too far in the future: the time is {now}"
        )));
    }
    Ok(())
}

fn is_serializable(isolation: i32) -> KvResult<bool> {
    match Isolation::try_from(isolation) {
        Ok(Isolation::Unspecified | Isolation::Snapshot) => Ok(false),
        Ok(Isolation::Serializable) => Ok(true),
        Err(_) => Err(KvError::invalid(format!("isolation {isolation} is not known"))),
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    const NOW: Timestamp = Timestamp(1_800_000_000_000_000_000);
    const DAY: Duration = Duration::from_secs(24 * 60 * 60);

    fn made(ago: Duration) -> Uuid {
        let millis = NOW.saturating_sub(ago).0 / 1_000_000;
        uuid::Builder::from_unix_timestamp_millis(millis, &[0x5a; 10]).into_uuid()
    }

    fn is_stale_id(id: Uuid) -> bool {
        stale_since(TxnId(id), NOW).is_some()
    }

    #[test]
    fn ids_from_minutes_to_weeks_ago_are_stale() {
        for ago in [MAX_ID_AGE + Duration::from_secs(1), DAY, 29 * DAY] {
            assert!(is_stale_id(made(ago)), "{ago:?}");
        }
        for ago in [Duration::ZERO, MAX_ID_AGE - Duration::from_secs(1)] {
            assert!(!is_stale_id(made(ago)), "{ago:?}");
        }
    }

    #[test]
    fn a_late_run_counts_as_begun_with_its_id() {
        let age = limits::MAX_TXN_AGE;
        let id = TxnId(made(age));
        assert!(may_run_again(id, NOW));
        assert!(!may_run_again(TxnId(made(age + Duration::from_secs(1))), NOW));
        assert_eq!(first_start(id, NOW), NOW.saturating_sub(age));
    }

    #[test]
    fn random_ids_are_not_checked_for_their_age() {
        // Version 7, but in variants without versions.
        let bytes = made(DAY).into_bytes();
        for variant in [0x11, 0x51, 0xd1, 0xf1] {
            let mut bytes = bytes;
            bytes[8] = variant;
            assert!(!is_stale_id(Uuid::from_bytes(bytes)), "{variant:x}");
        }
        // The right version and variant by chance, with an arbitrary time.
        for ago in [31 * DAY, 400 * DAY, 20_000 * DAY] {
            assert!(!is_stale_id(made(ago)), "{ago:?}");
        }
    }
}
