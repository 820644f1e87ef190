//! Requests whose answers wait for the lock table, or for votes. No I/O.
//!
//! Each keeps a slot in its connection. So that they never starve commits, they also need room in
//! [`Context::parked`](crate::context::Context::parked).

use std::collections::{BTreeMap, BTreeSet};

use meridian_protocol::locks::WaitId;
use meridian_types::{Attempt, Grant, Key, Timestamp};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::request::{LockCall, ReplyTo};

/// A request that waits.
pub(super) struct Parked<T> {
    pub(super) what: T,
    pub(super) reply: ReplyTo,
    pub(super) _room: OwnedSemaphorePermit,
}

/// A request in the queues of the lock table.
pub(super) enum Queued {
    Locks(LockCall),
    Turn(LostConflict),
}

/// A commit that is refused when its turn has come.
pub(super) struct LostConflict {
    pub(super) written: Vec<Key>,
    pub(super) key: Key,
    pub(super) with: Timestamp,
}

/// A request that has its locks, but cannot name the newest write of their keys yet.
pub(super) struct Granted {
    pub(super) call: LockCall,
    pub(super) grant: Grant,
    /// The attempts that may write them. Later ones do not count, or the wait might never end.
    pub(super) open: BTreeSet<Attempt>,
}

/// The requests that wait at one owner.
#[derive(Default)]
pub(super) struct ParkedRequests {
    queued: BTreeMap<WaitId, Parked<Queued>>,
    /// Of the requests for locks in `queued`. The table ends the waits for turns.
    deadlines: BTreeSet<(Instant, WaitId)>,
    granted: Vec<Parked<Granted>>,
}

impl ParkedRequests {
    pub(super) fn is_empty(&self) -> bool {
        self.queued.is_empty() && self.granted.is_empty()
    }

    /// Adds the request for a wait that has none.
    pub(super) fn add_queued(&mut self, id: WaitId, parked: Parked<Queued>) {
        if let Queued::Locks(call) = &parked.what {
            self.deadlines.insert((call.deadline, id));
        }
        self.queued.insert(id, parked);
    }

    pub(super) fn take_queued(&mut self, id: WaitId) -> Option<Parked<Queued>> {
        let parked = self.queued.remove(&id)?;
        if let Queued::Locks(call) = &parked.what {
            self.deadlines.remove(&(call.deadline, id));
        }
        Some(parked)
    }

    /// A queued request that has to be answered by now.
    pub(super) fn take_overdue(&mut self, at: Instant) -> Option<Parked<Queued>> {
        let (_, id) = *self.deadlines.first().filter(|(deadline, _)| *deadline <= at)?;
        self.take_queued(id)
    }

    pub(super) fn add_granted(&mut self, parked: Parked<Granted>) {
        self.granted.push(parked);
    }

    /// The granted requests that `is_due` names.
    pub(super) fn take_granted(&mut self, is_due: impl Fn(&Granted) -> bool) -> Vec<Parked<Granted>> {
        self.granted
            .extract_if(.., |parked| is_due(&parked.what))
            .collect()
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let granted = self.granted.iter().map(|parked| parked.what.call.deadline);
        granted
            .chain(self.deadlines.first().map(|(deadline, _)| *deadline))
            .min()
    }

    /// Removes all queued requests.
    pub(super) fn take_all_queued(&mut self) -> impl Iterator<Item = Parked<Queued>> + use<> {
        self.deadlines.clear();
        std::mem::take(&mut self.queued).into_values()
    }
}
