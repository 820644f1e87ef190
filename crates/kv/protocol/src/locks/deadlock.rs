//! Deadlock detection: finds the cycles in the waits-for graph that a new wait closes.
//!
//! A cycle of holders is a deadlock. In a cycle that depends on the order of a queue, the later
//! wait goes ahead instead. That only removes edges, so it cannot close another cycle.

use std::collections::{BTreeMap, VecDeque};

use meridian_types::{Lock, LockerId};

use super::queues::Requester;
use super::{LockTable, Locker, WaitId};

/// For a session with up to so many locks, it is cheaper to see first whether any is waited for.
const FEW_LOCKS: usize = 64;

/// An edge of the waits-for graph, from a wait to a session that blocks it.
#[derive(Clone, Copy)]
struct Edge {
    wait: WaitId,
    /// The session of the wait.
    from: u64,
    /// The other session does not hold the key, but waits for it too.
    is_in_queue: bool,
}

impl LockTable {
    /// Returns the sessions of a deadlock that the newest wait has closed.
    pub(super) fn resolve_cycles(&mut self, id: WaitId) -> Option<Vec<u64>> {
        if !self.may_be_awaited(id) {
            return None;
        }
        if let Some(cycle) = self.find_cycle(id, false) {
            return Some(cycle.iter().map(|edge| edge.from).collect());
        }
        loop {
            // As in PostgreSQL, the edge that is farthest from the newest wait gives way.
            let edge = self
                .find_cycle(id, true)?
                .into_iter()
                .rfind(|edge| edge.is_in_queue)?;
            self.waits.get_mut(&edge.wait)?.requester.goes_ahead = true;
            self.note_keys_of(edge.wait);
        }
    }

    /// False if nothing waits for the session of the newest wait.
    fn may_be_awaited(&self, id: WaitId) -> bool {
        let session = self
            .waits
            .get(&id)
            .map_or(0, |wait| wait.requester.locker.session);
        self.lockers_of(session).any(|locker| {
            locker.waits.iter().any(|other| *other != id)
                || locker.held.len() > FEW_LOCKS
                || locker.held.iter().any(|lock| self.queues.contains_key(&lock.key))
        })
    }

    fn lockers_of(&self, session: u64) -> impl Iterator<Item = &Locker> {
        let id = |scope| LockerId { session, scope };
        self.lockers.range(id(0)..=id(u64::MAX)).map(|(_, locker)| locker)
    }

    /// A shortest cycle from this wait back to its session.
    fn find_cycle(&self, first: WaitId, follows_queues: bool) -> Option<Vec<Edge>> {
        let origin = self.waits.get(&first)?.requester.locker.session;
        let mut reached: BTreeMap<u64, Edge> = BTreeMap::new();
        // How far each queue was followed for a kind of wait, so that a long one is read once.
        let mut followed: BTreeMap<(&Lock, bool), WaitId> = BTreeMap::new();
        let mut next = VecDeque::from([first]);
        while let Some(id) = next.pop_front() {
            let wait = self.waits.get(&id)?;
            let requester = wait.requester;
            for lock in &wait.locks {
                let kind = (lock, requester.is_patient);
                let before = followed.get(&kind).copied();
                let begin = before.unwrap_or_default();
                let end = if follows_queues && !requester.goes_ahead {
                    id.max(begin)
                } else {
                    begin
                };
                // The first wait skips the origin's own locks, which later ones must find. So does
                // a bystander with the newer holders.
                if id != first && !requester.locker.is_bystander() {
                    followed.insert(kind, end);
                }
                let holders = before
                    .is_none()
                    .then(|| self.lasting_holders(id, requester, lock));
                let waiters = self.waiters_between(begin, end, requester.locker, lock);
                let waiters = waiters.filter(|other| requester.is_patient || other.requester.is_firm);
                let holders = holders.into_iter().flatten().map(|session| (session, false));
                for (to, is_in_queue) in
                    holders.chain(waiters.map(|other| (other.requester.locker.session, true)))
                {
                    let edge = Edge {
                        wait: id,
                        from: requester.locker.session,
                        is_in_queue,
                    };
                    if to == origin {
                        let back = |edge: &Edge| reached.get(&edge.from).copied();
                        let mut cycle: Vec<Edge> = std::iter::successors(Some(edge), back).collect();
                        cycle.reverse();
                        return Some(cycle);
                    }
                    reached.entry(to).or_insert_with(|| {
                        next.extend(self.lockers_of(to).flat_map(|locker| &locker.waits));
                        edge
                    });
                }
            }
        }
        None
    }

    /// The sessions whose locks conflict with this one, and will not yield to the requester.
    fn lasting_holders(&self, id: WaitId, requester: Requester, lock: &Lock) -> impl Iterator<Item = u64> {
        let holders = self.holders.get(&lock.key).into_iter();
        holders
            .flat_map(|holders| holders.of(|mode| mode.conflicts_with(lock.mode)))
            .filter(move |(_, hold)| hold.blocks(id, requester.locker))
            .filter(move |(_, hold)| requester.is_patient || hold.is_firm)
            .map(|(_, hold)| hold.locker.session)
    }
}
