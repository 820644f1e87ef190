//! For every deletion at d of a key that only reapers delete, whose value was written at w:
//!
//! - that value has an expiry, whatever earlier values had;
//! - with a time to live t: d >= w + t;
//! - with a lease: d is not before the end of any period that was acknowledged, and the same commit
//!   deletes all keys of the lease.
//!
//! At the end of a run, no value with an expiry is left.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_client::{Expiry, LeaseId};
use meridian_types::{Key, Timestamp};

use super::Violation;
use super::commits::Commit;
use crate::coordination::is_named;

const NAME: &str = "keys expire, and never early";
/// Begins the names of the keys.
pub const EXPIRING: &str = "expiring/";

/// The value that a client writes with this expiry.
pub fn value_of(expiry: Option<Expiry>) -> String {
    match expiry {
        Some(Expiry::Ttl(ttl)) => format!("ttl {}", ttl.as_millis()),
        Some(Expiry::Lease(lease)) => format!("lease {lease}"),
        _ => "endless".to_owned(),
    }
}

fn expiry_of(value: &[u8]) -> Option<Expiry> {
    match std::str::from_utf8(value).ok()?.split_once(' ')? {
        ("ttl", millis) => Some(Expiry::Ttl(Duration::from_millis(millis.parse().ok()?))),
        (_, lease) => Some(Expiry::Lease(lease.parse().ok()?)),
    }
}

/// Checks all commits of a run, which are in commit order. `promised`: the timestamp before which
/// each lease must not end.
pub fn check(commits: &[Commit], promised: &BTreeMap<LeaseId, Timestamp>) -> Option<Violation> {
    let what = replay(commits, promised).err()?;
    Some(Violation::new(NAME, what, []))
}

fn replay(commits: &[Commit], promised: &BTreeMap<LeaseId, Timestamp>) -> Result<(), String> {
    // The keys whose values expire, and when these were written.
    let mut expiring: BTreeMap<Key, (Expiry, Timestamp)> = BTreeMap::new();
    for Commit { at, writes, .. } in commits {
        let mut ended = None;
        for write in writes.iter().filter(|write| is_named(&write.key, EXPIRING)) {
            let key = &write.key;
            let before = expiring.remove(key);
            if let Some(value) = &write.value {
                expiring.extend(expiry_of(value).map(|expiry| (key.clone(), (expiry, *at))));
                continue;
            }
            let due = match before {
                Some((Expiry::Ttl(ttl), written)) => written.saturating_add(ttl),
                Some((Expiry::Lease(lease), _)) => {
                    ended = Some(Expiry::Lease(lease));
                    promised.get(&lease).copied().unwrap_or_default()
                }
                _ => return Err(format!("{key} is deleted at {at}, but has no value that expires")),
            };
            if *at < due {
                return Err(format!("{key} is deleted at {at}, but must last until {due}"));
            }
        }
        if let Some((key, _)) = expiring.iter().find(|(_, (expiry, _))| Some(*expiry) == ended) {
            return Err(format!(
                "{key} outlasts the other keys of its lease, which end at {at}"
            ));
        }
    }
    match expiring.first_key_value() {
        Some((key, (expiry, written))) => {
            Err(format!("{key} of {written} never expires, despite {expiry:?}"))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordination::{high, low};
    use crate::invariants::commits::commit;

    const MS: u64 = 1_000_000;
    const TTL: Option<Expiry> = Some(Expiry::Ttl(Duration::from_millis(10)));
    const LEASE: Option<Expiry> = Some(Expiry::Lease(LeaseId(7)));

    fn put(ms: u64, expiry: Option<Expiry>) -> Commit {
        commit(ms * MS, low(EXPIRING), Some(&value_of(expiry)))
    }

    fn delete(ms: u64) -> Commit {
        commit(ms * MS, low(EXPIRING), None)
    }

    #[test]
    fn only_values_with_an_expiry_end_and_not_before_their_time() {
        let other = commit(2 * MS, high(EXPIRING), Some(&value_of(LEASE)));
        let promised = BTreeMap::from([(LeaseId(7), Timestamp(50 * MS))]);
        for (commits, expected) in [
            (vec![put(1, TTL), delete(11), put(12, LEASE), delete(50)], ""),
            (vec![put(1, TTL), put(2, None)], ""),
            (vec![put(1, TTL), put(5, TTL), delete(11)], "must last"),
            (vec![put(1, LEASE), delete(49)], "must last"),
            (
                vec![put(1, TTL), put(2, None), delete(11)],
                "no value that expires",
            ),
            (vec![put(1, LEASE), other, delete(50)], "outlasts"),
            (vec![put(1, TTL)], "never expires"),
        ] {
            let what = replay(&commits, &promised).err().unwrap_or_default();
            assert!(
                what.contains(expected) && what.is_empty() == expected.is_empty(),
                "{expected}: {what}"
            );
        }
    }
}
