//! The decisions about times to live and leases: the records and the time go in, writes come out.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use bytes::Bytes;
use meridian_access::catalogue::RESERVED;
use meridian_rpc::KvError;
use meridian_rpc::error::{KvResult, check_limit};
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Key, Timestamp, is_table_key, limits, millis};

use super::Writes;
use super::records::{Queue, Record, attachment_key, deadline_key, expiry_key, grant_key};
use crate::buffer::check_key;

/// Most keys that one commit removes from a lease. Each takes three deletions of about its size.
/// Only transactions that attach keys concurrently can take a lease beyond its limit.
pub(super) const KEYS_PER_ENDING: usize = limits::MAX_LEASE_KEYS * 3 / 2;
/// Most keys with a time to live of their own that one commit handles.
const KEYS_PER_COMMIT: usize = 1_000;
/// Up to this time to live, every write of a key gets an entry of its own in the queue.
const SHORT_TTL: Duration = Duration::from_secs(60);
/// A longer time without a successful read is an outage.
pub(super) const OUTAGE: Duration = Duration::from_secs(1);
/// A holder that had this long after an outage could have renewed its lease. Without a bound, a
/// short outage every day would keep leases of a day alive for ever.
const TIME_TO_RENEW: Duration = Duration::from_secs(30);

/// Refuses a key that cannot expire.
pub(super) fn check_expiring(key: &[u8]) -> KvResult<()> {
    check_key(key)?;
    if is_table_key(key) || key >= RESERVED {
        return Err(KvError::invalid(
            "keys of SQL and reserved keys cannot expire: choose another key",
        ));
    }
    let limit = "length of a key that expires, in bytes";
    check_limit(limit, key.len(), limits::MAX_EXPIRING_KEY_BYTES)
}

/// Refuses a time to live outside of the limits.
pub(super) fn check_ttl(ttl_ms: u64, min: Duration) -> KvResult<Duration> {
    let (min, max) = (millis(min), millis(limits::MAX_TTL));
    if (min..=max).contains(&ttl_ms) {
        return Ok(Duration::from_millis(ttl_ms));
    }
    Err(KvError::invalid(format!(
        "the time to live is {ttl_ms} ms: choose one from {min} to {max} ms"
    )))
}

/// A key with its expiry, in one snapshot.
#[derive(Clone, Debug)]
pub(super) struct KeyState {
    pub(super) key: Key,
    /// The commit timestamp of its value; `None` without a value.
    pub(super) version: Option<Timestamp>,
    /// With its commit timestamp.
    pub(super) expiry: Option<(Record, Timestamp)>,
}

impl KeyState {
    /// Its expiry, unless the key was written since.
    pub(super) fn current(&self) -> Option<&(Record, Timestamp)> {
        let expiry = self.expiry.as_ref();
        expiry.filter(|(_, written)| self.version == Some(*written) || is_broken(Rule::ExpiryOverwrite))
    }

    /// Whether its expiry names this lease, current or not.
    pub(super) fn names(&self, lease: u64) -> bool {
        self.expiry
            .as_ref()
            .is_some_and(|(record, _)| record.lease == lease)
    }

    /// Whether it ends with this lease.
    pub(super) fn is_held_by(&self, lease: u64) -> bool {
        self.names(lease) && self.current().is_some()
    }
}

/// A lease, in one snapshot.
#[derive(Clone, Debug)]
pub(super) struct Lease {
    pub(super) id: u64,
    pub(super) due: Timestamp,
    /// `None` if it has ended, and keys are left to delete.
    pub(super) grant: Option<Record>,
}

/// The writes that give a key a time to live.
pub(super) fn set_ttl(key: &Key, ttl: Duration, now: Timestamp) -> Writes {
    let expiry = Record {
        ttl_ms: millis(ttl),
        ..Record::default()
    };
    let entry = Queue::Keys.entry(first_look(key, ttl, now), key.as_ref());
    vec![
        (expiry_key(key), Some(expiry.to_bytes())),
        (entry, Some(Bytes::new())),
    ]
}

/// When the reaper looks at a key first. A blind write cannot remove the entry of the one before
/// it, so long times are rounded down until the writes of half of one share an entry. Each key is
/// rounded to other moments, or all would be due simultaneously.
fn first_look(key: &Key, ttl: Duration, now: Timestamp) -> Timestamp {
    let end = now.saturating_add(ttl);
    if ttl <= SHORT_TTL {
        return end;
    }
    let period = u64::try_from(ttl.as_nanos() / 2).unwrap_or(u64::MAX);
    // `DefaultHasher::new` has fixed keys, so all nodes agree.
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    Timestamp(end.0 - end.0.saturating_sub(hasher.finish() % period) % period)
}

/// What to do about a key whose entry is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Nothing: the entry is outdated.
    Outdated,
    /// Delete the expiry, which a later write has cancelled.
    Cancelled,
    /// Look again at this time.
    Later(Timestamp),
    Expired,
}

/// `queued`: the commit timestamp of the entry.
pub(super) fn judge(state: &KeyState, queued: Timestamp, now: Timestamp) -> Verdict {
    if !state.names(0) {
        return Verdict::Outdated;
    }
    let Some((expiry, written)) = state.current() else {
        return Verdict::Cancelled;
    };
    let end = written.saturating_add(Duration::from_millis(expiry.ttl_ms));
    if end <= now {
        Verdict::Expired
    } else if queued < *written {
        // The later write has an entry of its own.
        Verdict::Outdated
    } else {
        Verdict::Later(end)
    }
}

impl Verdict {
    /// Its writes, besides the deletion of the entry.
    pub(super) fn writes(self, key: &Key) -> Writes {
        match self {
            Self::Outdated => Vec::new(),
            Self::Cancelled => vec![(expiry_key(key), None)],
            Self::Later(due) => vec![(Queue::Keys.entry(due, key.as_ref()), Some(Bytes::new()))],
            Self::Expired => vec![(expiry_key(key), None), (key.clone(), None)],
        }
    }
}

/// How many entries of the queue of keys go into one commit. One key that is written meanwhile
/// fails it, so the number shrinks after failures. Not if another reaper has taken the entries: all
/// but one of them lose each race, so all would end up with single keys.
#[derive(Debug, Default)]
pub(super) struct Batch {
    halvings: u32,
    /// The first entry of the last commit that failed.
    failed_at: Bytes,
}

impl Batch {
    pub(super) fn size(&self) -> usize {
        KEYS_PER_COMMIT >> self.halvings
    }

    pub(super) fn on_success(&mut self) {
        self.halvings = self.halvings.saturating_sub(1);
    }

    pub(super) fn on_failure(&mut self, first: &Bytes) {
        if self.failed_at == *first && self.size() > 1 {
            self.halvings += 1;
        }
        self.failed_at = first.clone();
    }
}

/// The writes that attach a key to a lease.
pub(super) fn attach(key: &Key, lease: u64) -> Writes {
    let expiry = Record {
        lease,
        ..Record::default()
    };
    vec![
        (expiry_key(key), Some(expiry.to_bytes())),
        (attachment_key(lease, key), Some(Bytes::new())),
    ]
}

/// The writes that move the deadline of a lease. `old`: `None` for a new lease.
pub(super) fn set_deadline(lease: u64, old: Option<Timestamp>, due: Timestamp) -> Writes {
    let deadline = Record {
        due: due.0,
        ..Record::default()
    };
    let entry = |due: Timestamp| Queue::Leases.entry(due, &lease.to_be_bytes());
    let mut writes: Writes = old.into_iter().map(|old| (entry(old), None)).collect();
    writes.push((entry(due), Some(Bytes::new())));
    writes.push((deadline_key(lease), Some(deadline.to_bytes())));
    writes
}

/// The writes that end a lease with these attachments. If it may have more, it stays in the queue
/// without its grant.
pub(super) fn end(lease: &Lease, attached: &[KeyState], now: Timestamp) -> Writes {
    let id = lease.id;
    let mut writes = vec![(grant_key(id), None)];
    for state in attached {
        writes.push((attachment_key(id, &state.key), None));
        if state.names(id) {
            writes.push((expiry_key(&state.key), None));
        }
        if state.is_held_by(id) {
            writes.push((state.key.clone(), None));
        }
    }
    if attached.len() < KEYS_PER_ENDING {
        writes.push((Queue::Leases.entry(lease.due, &id.to_be_bytes()), None));
        writes.push((deadline_key(id), None));
    } else {
        writes.extend(set_deadline(id, Some(lease.due), now));
    }
    writes
}

/// The deadline of a lease, if the cluster has worked since `recovered`.
pub(super) fn deadline_after_outage(lease: &Lease, recovered: Timestamp) -> Timestamp {
    let ttl = lease
        .grant
        .as_ref()
        .map(|grant| Duration::from_millis(grant.ttl_ms));
    match ttl {
        Some(ttl) if lease.due < recovered.saturating_add(ttl.min(TIME_TO_RENEW)) => {
            recovered.saturating_add(ttl)
        }
        _ => lease.due,
    }
}

/// Since when this node has seen the cluster work. A node that has just started has not, so a
/// restart, a restore and a fork are outages too.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Uptime {
    since: Timestamp,
    last_read: Timestamp,
}

impl Uptime {
    pub(super) fn on_read(&mut self, now: Timestamp) {
        *self = Self {
            since: self.recovered(now),
            last_read: now,
        };
    }

    pub(super) fn on_outage(&mut self, now: Timestamp) {
        self.since = now;
    }

    /// The end of the last outage; `now` during one.
    pub(super) fn recovered(&self, now: Timestamp) -> Timestamp {
        match now.since(self.last_read) > OUTAGE {
            true => now,
            false => self.since,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn at(seconds: u64) -> Timestamp {
        Timestamp((1_800_000_000 + seconds) * 1_000_000_000)
    }

    fn record(ttl_s: u64, lease: u64) -> Record {
        Record {
            ttl_ms: ttl_s * 1_000,
            lease,
            ..Record::default()
        }
    }

    /// A key that got its expiry at second 100, and its value at `version`.
    fn state(key: &str, expiry: Record, version: Option<u64>) -> KeyState {
        KeyState {
            key: key.into(),
            version: version.map(at),
            expiry: Some((expiry, at(100))),
        }
    }

    fn lease(ttl_s: u64, due: u64) -> Lease {
        Lease {
            id: 7,
            due: at(due),
            grant: Some(record(ttl_s, 0)),
        }
    }

    #[test]
    fn only_the_value_that_got_the_time_to_live_expires_and_never_early() {
        let verdict = |expiry, version, queued, now| judge(&state("k", expiry, version), at(queued), at(now));
        assert_eq!(verdict(record(10, 0), Some(100), 100, 110), Verdict::Expired);
        assert_eq!(
            verdict(record(10, 0), Some(100), 100, 109),
            Verdict::Later(at(110))
        );
        assert_eq!(verdict(record(10, 0), Some(100), 99, 109), Verdict::Outdated);
        assert_eq!(verdict(record(10, 0), Some(101), 100, 999), Verdict::Cancelled);
        assert_eq!(verdict(record(10, 0), None, 100, 999), Verdict::Cancelled);
        assert_eq!(verdict(record(0, 7), Some(100), 99, 999), Verdict::Outdated);
    }

    #[test]
    fn a_key_that_is_written_often_has_few_entries_and_none_is_late() {
        let (key, ttl) = (Key::from("k"), Duration::from_secs(1_000));
        let mut entries = BTreeSet::new();
        for second in 0..1_000 {
            let look = first_look(&key, ttl, at(second));
            assert!(at(second + 500) < look && look <= at(second + 1_000));
            entries.insert(look);
        }
        assert!(entries.len() <= 3, "{entries:?}");
        assert_ne!(
            first_look(&key, ttl, at(0)),
            first_look(&"other".into(), ttl, at(0))
        );
    }

    #[test]
    fn a_batch_shrinks_only_while_no_reaper_gets_on() {
        let mut batch = Batch::default();
        for first in ["a", "b", "c"] {
            batch.on_failure(&first.into());
        }
        assert_eq!(batch.size(), KEYS_PER_COMMIT);
        (0..100).for_each(|_| batch.on_failure(&"c".into()));
        assert_eq!(batch.size(), 1);
        (0..100).for_each(|_| batch.on_success());
        assert_eq!(batch.size(), KEYS_PER_COMMIT);
    }

    #[test]
    fn a_lease_takes_only_the_keys_that_it_still_holds() {
        let attached = [
            state("held", record(0, 7), Some(100)),
            state("overwritten", record(0, 7), Some(101)),
            state("moved", record(0, 8), Some(100)),
        ];
        let writes = end(&lease(10, 110), &attached, at(111));
        assert!(writes.iter().all(|(_, value)| value.is_none()));
        let deletes = |key: &Key| writes.iter().any(|(written, _)| written == key);
        let deleted = attached.map(|KeyState { key, .. }| {
            (
                deletes(&key),
                deletes(&expiry_key(&key)),
                deletes(&attachment_key(7, &key)),
            )
        });
        assert_eq!(
            deleted,
            [(true, true, true), (false, true, true), (false, false, true)]
        );
    }

    #[test]
    fn the_largest_ending_fits_into_a_commit_and_leaves_the_rest_in_the_queue() {
        let key = "k".repeat(limits::MAX_EXPIRING_KEY_BYTES);
        let attached = vec![state(&key, record(0, 7), Some(100)); KEYS_PER_ENDING];
        let writes = end(&lease(10, 110), &attached, at(111));
        let bytes: usize = writes.iter().map(|(key, _)| key.0.len()).sum();
        assert!(bytes + 100 < limits::MAX_TXN_BYTES && writes.len() < limits::MAX_TXN_KEYS);
        assert!(writes.ends_with(&set_deadline(7, Some(at(110)), at(111))));
    }

    #[test]
    fn an_outage_near_the_deadline_gives_one_more_period() {
        for (ttl_s, due, recovered, expected) in [
            (10, 110, 500, 510),
            (10, 110, 105, 115),
            (10, 110, 100, 110),
            (10, 510, 500, 510),
            (1_000, 1_000, 980, 1_980),
            (1_000, 1_000, 900, 1_000),
        ] {
            assert_eq!(
                deadline_after_outage(&lease(ttl_s, due), at(recovered)),
                at(expected)
            );
        }
    }

    #[test]
    fn a_start_and_a_pause_are_outages() {
        let mut uptime = Uptime::default();
        assert_eq!(uptime.recovered(at(5)), at(5));
        (10..20).for_each(|second| uptime.on_read(at(second)));
        assert_eq!(uptime.recovered(at(20)), at(10));
        assert_eq!(uptime.recovered(at(21)), at(21));
        uptime.on_read(at(30));
        assert_eq!(uptime.recovered(at(31)), at(30));
    }
}
