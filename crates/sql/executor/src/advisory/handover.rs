//! Tells the releases that make a snapshot outdated from those that do not.
//!
//! Whoever is granted a lock must see, or fail for, all that its earlier holders have committed.
//! Their work is not marked, so the writes that end their locks stand for it: a snapshot is
//! outdated if one of these *traces* is newer. But a record may be deleted long after its
//! holder's work:
//!
//! ```text
//! holder   work   unlock ─────────── the record is deleted
//! next                     snapshot                          lock
//! ```
//!
//! So a node remembers its own deletions, each with a snapshot that has the work. For snapshots
//! from that one on, the deletion is *harmless*. Every other trace still counts.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::try_join_all;
use meridian_sql_ir::catalog::keys::{self, AdvisoryLock};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::store::{Begin, Store, Transaction};
use meridian_sql_types::SqlResult;
use meridian_types::mutation::{Rule, is_broken};

use super::session::{Owner, SessionLock};

/// With so many deletions, a node forgets the older half.
const MAX_DELETIONS: usize = 20_000;

/// In place of a snapshot, if none is known to have the work of a holder.
pub(super) const NO_SNAPSHOT: u64 = u64::MAX;

/// Single keys, and ranges.
type Traces = (Vec<Bytes>, Vec<(Bytes, Bytes)>);

/// The deletion of a record.
#[derive(Clone, Copy)]
pub(super) struct Deletion {
    /// Its commit timestamp.
    pub(super) at: u64,
    /// This snapshot has the work of all who have had the record's key until then.
    pub(super) seen_from: u64,
    /// The last of them, and its snapshot at the grant. That one lacks at most its own work.
    pub(super) taken_in: (Owner, u64),
}

/// The last deletion by this node of each holder key.
#[derive(Default)]
pub(super) struct Deletions(BTreeMap<Bytes, Deletion>);

impl Deletions {
    pub(super) fn note(&mut self, holder: Bytes, deletion: Deletion) {
        if self.0.len() >= MAX_DELETIONS {
            let mut times: Vec<u64> = self.0.values().map(|known| known.at).collect();
            let median = *times.select_nth_unstable(MAX_DELETIONS / 2).1;
            self.0.retain(|_, known| known.at > median);
        }
        self.0.insert(holder, deletion);
    }

    /// What they mean for a session that takes a lock in this snapshot.
    pub(super) fn handover(&self, named: SessionLock, owner: Owner, snapshot: u64) -> Handover {
        let (start, end) = part_range(named.name, b'h', b't');
        let mut handover = Handover {
            named,
            snapshot,
            harmless: BTreeMap::new(),
            is_outdated: false,
        };
        let newer = self.0.range(start..end).filter(|(_, known)| known.at > snapshot);
        for (holder, deletion) in newer {
            let is_own = deletion.taken_in == (owner, snapshot);
            if is_own || deletion.seen_from <= snapshot || is_broken(Rule::AdvisoryHandover) {
                handover.harmless.insert(holder.clone(), deletion.at);
            } else {
                handover.is_outdated |= !named.is_shared || *holder == keys::advisory(named.name, b'h');
            }
        }
        handover
    }
}

/// What a node knows about the holders of a lock that have ended after a snapshot.
pub(super) struct Handover {
    named: SessionLock,
    snapshot: u64,
    /// The holder keys of the harmless deletions, with their timestamps.
    harmless: BTreeMap<Bytes, u64>,
    /// Another deletion has ended a lock that excludes this one.
    is_outdated: bool,
}

fn part_range(name: AdvisoryLock, start: u8, end: u8) -> (Bytes, Bytes) {
    (keys::advisory(name, start), keys::advisory(name, end))
}

/// The keys and the ranges with the traces of the holders that exclude a lock. They leave out the
/// key of the lock: within a checked range, it would not let its holder refuse a commit (R24).
pub(super) fn excluding_traces(named: SessionLock) -> Traces {
    let single = b"hx".map(|part| keys::advisory(named.name, part));
    let ranges = match named.is_shared {
        true => Vec::new(),
        false => vec![
            part_range(named.name, b'm', b'n'),
            part_range(named.name, b's', b't'),
        ],
    };
    (single.into(), ranges)
}

impl Handover {
    /// Divides [`excluding_traces`]: the keys of harmless deletions, which count only after their
    /// timestamps, and the rest, which counts from the snapshot on.
    fn traces(&self) -> (Vec<(Bytes, u64)>, Traces) {
        let (mut single, mut ranges) = excluding_traces(self.named);
        let mut harmless = Vec::new();
        for (holder, at) in &self.harmless {
            if let Some(position) = single.iter().position(|key| key == holder) {
                single.remove(position);
            } else if let Some((_, end)) = ranges.last_mut() {
                // The keys of shared records ascend within the last range.
                let rest = (keys::prefix_end(holder), std::mem::replace(end, holder.clone()));
                ranges.push(rest);
            } else {
                continue;
            }
            harmless.push((holder.clone(), *at));
        }
        ranges.retain(|(start, end)| start < end);
        (harmless, (single, ranges))
    }

    /// Lets a commit fail if a holder that excludes the lock has ended since the snapshot, unless
    /// that was harmless.
    pub(super) async fn check_at_commit(&self, txn: &dyn Transaction) -> SqlResult<()> {
        let (harmless, (single, ranges)) = self.traces();
        for (holder, at) in harmless {
            if let Some(validation) = txn.validation() {
                validation.set_floor(holder.clone(), at);
            }
            txn.check_at_commit(holder).await?;
        }
        for key in single {
            txn.check_at_commit(key).await?;
        }
        for (start, end) in ranges {
            txn.check_range(start, end).await?;
        }
        Ok(())
    }

    /// The timestamp up to which the snapshot of `txn` has the work of all holders that exclude the
    /// lock. `None`: it is outdated. After a harmless deletion, this asks storage for other traces.
    pub(super) async fn seen_through(
        &self,
        store: &dyn Store,
        txn: &dyn Transaction,
    ) -> SqlResult<Option<u64>> {
        if self.is_outdated {
            return Ok(None);
        }
        let Some(last) = self.harmless.values().copied().max() else {
            return Ok(Some(self.snapshot));
        };
        if !Feature::LargeTransactions.is_enabled(txn) {
            return Ok(None);
        }
        let later = store.begin(Begin::reading_at(last)).await?;
        let Some(storage) = later.validation() else {
            return Ok(None);
        };
        let (harmless, (single, ranges)) = self.traces();
        let mut searches = vec![storage.first_change(self.snapshot, single, ranges)];
        for (holder, at) in harmless.into_iter().filter(|(_, at)| *at < last) {
            searches.push(storage.first_change(at, vec![holder], Vec::new()));
        }
        let changes = try_join_all(searches).await?;
        Ok(changes.iter().all(Option::is_none).then_some(last))
    }
}
