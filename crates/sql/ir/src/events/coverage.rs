//! Decides whether a writer may commit events that it has recorded for older publications.
//!
//! As in PostgreSQL, a change of publications concerns only later statements, and passes the open
//! writers. These are then *outdated*: their events lack rows. So they must be in the initial copy.
//!
//! ```text
//! change   stores its catalog version as `changed`, and writes no key of a table
//! slot     waits for older writers ─> writes the tables' fences ─> `settled` = `changed` ─> starts
//! writer   from a snapshot before the change: checks the fences, like every commit
//!          from a later one: sees that it is outdated, and reads and checks `settled`
//! ```
//!
//! Invariant: no outdated writer commits after the start of a slot that is newer than the change.
//! The wait only spares writers their refusal.

use bytes::Bytes;
use meridian_sql_types::{SqlError, SqlResult};

use crate::catalog::keys;
use crate::store::Transaction;

/// Three versions of a database's catalog, as one snapshot has them.
#[derive(Clone, Copy, Debug)]
pub struct Coverage {
    /// That of the snapshot.
    pub current: u64,
    /// That of the last change of publications that has passed their writers; 0: none.
    pub changed: u64,
    /// That of the last such change whose outdated writers can no longer commit.
    pub settled: u64,
}

impl Coverage {
    /// Reads them.
    pub async fn read(txn: &dyn Transaction) -> SqlResult<Self> {
        let wanted = vec![
            keys::catalog_version(),
            keys::changed_publications(),
            keys::settled_publications(),
        ];
        let mut found = txn.get(wanted, false).await?.into_iter();
        let mut next = || decode(found.next().flatten());
        Ok(Self {
            current: next()?,
            changed: next()?,
            settled: next()?,
        })
    }

    /// The stored form of `changed` and `settled`.
    pub fn encode(version: u64) -> Bytes {
        Bytes::copy_from_slice(&version.to_be_bytes())
    }

    /// Whether a slot can start here.
    pub fn is_settled(self) -> bool {
        self.changed <= self.settled
    }

    /// Whether a writer may commit whose events were right up to this version, but are no longer.
    pub fn admits_outdated(self, version: u64) -> bool {
        (self.settled..self.changed).contains(&version)
    }
}

fn decode(value: Option<Bytes>) -> SqlResult<u64> {
    let Some(value) = value else { return Ok(0) };
    let version = value.first_chunk().copied().map(u64::from_be_bytes);
    version.ok_or_else(|| SqlError::internal("the stored version of the publications is too short"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_stays_readable() {
        let stored = Bytes::from_static(&[0, 0, 0, 0, 0, 0, 1, 2]);
        assert_eq!(Coverage::encode(258), stored);
        assert_eq!(decode(Some(stored)).unwrap(), 258);
        assert!(decode(Some(Bytes::new())).is_err());
        assert!(keys::changed_publications().ends_with(b"n\0\0\0\x02\xff\xff\xff\xff"));
        assert!(keys::settled_publications().ends_with(b"n\0\0\0\x02\xff\xff\xff\xfe"));
    }

    #[test]
    fn only_a_change_that_no_slot_has_followed_admits_outdated_writers() {
        let coverage = Coverage {
            current: 9,
            changed: 7,
            settled: 5,
        };
        let found = [4, 5, 6, 7].map(|version| coverage.admits_outdated(version));
        assert_eq!(found, [false, true, true, false]);
    }
}
