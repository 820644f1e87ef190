//! The content of the table, for operators, for deadlocks across ranges, and for a successor.

use std::time::Duration;

use meridian_types::{Key, KeySet, KnownKeys, Lock, LockEntry, LockWait, LockWaiting, LockerId};

use super::holders::Hold;
use super::mirrors::is_weak;
use super::queues::Requester;
use super::turns::is_turn;
use super::{LockAction, LockTable, LockerRequest, Reach, WaitId, obstructs};

/// A wait names so many of the waiters ahead of it, or a listing would grow with the square of a
/// queue's length. The others are reached through those.
const NEAREST: usize = 16;
/// The size of an entry in a message, excluding its key and sessions.
const ENTRY_BYTES: usize = 48;
/// A younger wait that is neither patient nor firm is no edge of the waits-for graph. SQL gives up
/// such a wait for hot rows by itself, which a waiter with a short deadlock timeout must not miss.
const TENTATIVE_FOR: Duration = Duration::from_millis(900);

/// The order of the requests in a handover.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    /// Firm locks and bystanders, by their arrival.
    Firm(WaitId),
    Yielding,
    Yielded,
    Queued,
}

impl LockTable {
    /// The waits, and then the locks that are held, up to about `max_bytes`. Of a bulk locker, it
    /// has only the first lock in each table, and those that others have waited for.
    pub fn list(&self, only_waiting: bool, max_bytes: usize) -> Vec<LockEntry> {
        let waits = self.waits.iter().filter(|(_, wait)| wait.turn.is_none());
        let waiting = waits.flat_map(|(id, wait)| {
            wait.locks.iter().map(|lock| LockEntry {
                lock: lock.clone(),
                locker: wait.requester.locker,
                waiting: Some(self.waiting(*id, wait.requester, lock)),
            })
        });
        let held = self
            .held()
            .take_while(|_| !only_waiting)
            .filter(|(lock, _)| !self.is_copy(lock))
            .map(|(lock, hold)| LockEntry {
                lock,
                locker: hold.locker,
                waiting: None,
            });
        let mut bytes = 0;
        let fits = |entry: &LockEntry| {
            let sessions = entry
                .waiting
                .as_ref()
                .map_or(0, |waiting| waiting.blocked_by.len());
            bytes += ENTRY_BYTES + entry.lock.key.0.len() + 16 * sessions;
            bytes <= max_bytes
        };
        let samples = if only_waiting {
            Vec::new()
        } else {
            self.packed_samples()
        };
        waiting.chain(held).chain(samples).take_while(fits).collect()
    }

    /// The key that holds up a request, after it was applied and is not done.
    pub fn awaited_key<'a>(&self, request: &'a LockerRequest) -> Option<&'a Key> {
        let locker = request.locker;
        let is_blocked = |lock: &&Lock| {
            let holders = self.holders.get(&lock.key).into_iter();
            let mut holders = holders.flat_map(|holders| holders.of(|mode| mode.conflicts_with(lock.mode)));
            let mut waiters = self.waiters_between(WaitId::default(), WaitId::NEW, locker, lock);
            holders.any(|(_, hold)| obstructs(hold.locker, locker)) || waiters.next().is_some()
        };
        let mut missing = request.locks.iter().filter(|lock| !self.holds(locker, lock));
        missing.find(is_blocked).map(|lock| &lock.key)
    }

    fn held(&self) -> impl Iterator<Item = (Lock, &Hold)> {
        let all = self.holders.iter().flat_map(|(key, holders)| {
            holders.of(|_| true).map(|(mode, hold)| {
                let key = key.clone();
                (Lock { key, mode }, hold)
            })
        });
        all.filter(|(_, hold)| !is_turn(hold.locker))
    }

    fn waiting(&self, id: WaitId, requester: Requester, lock: &Lock) -> LockWaiting {
        let end = if requester.goes_ahead {
            WaitId::default()
        } else {
            id
        };
        let ahead = self
            .waiters_between(WaitId::default(), end, requester.locker, lock)
            .rev();
        let ahead = ahead.map(|wait| (wait.requester.locker, wait.requester.is_firm));
        let mut others: Vec<(LockerId, bool)> = ahead.take(NEAREST).collect();
        let most_holders = if others.len() < NEAREST {
            usize::MAX
        } else {
            NEAREST
        };
        let holders = self.holders.get(&lock.key).into_iter();
        let holders = holders
            .flat_map(|holders| holders.of(|mode| mode.conflicts_with(lock.mode)))
            .filter(|(_, hold)| hold.blocks(id, requester.locker))
            .filter(|(_, hold)| requester.is_patient || !hold.has_yielded(self.now));
        others.extend(
            holders
                .map(|(_, hold)| (hold.locker, hold.is_firm))
                .take(most_holders),
        );
        let sessions = |only_firm: bool| {
            let wanted = others.iter().filter(|(_, is_firm)| *is_firm || !only_firm);
            let mut sessions: Vec<u64> = wanted.map(|(locker, _)| locker.session).collect();
            sessions.sort_unstable();
            sessions.dedup();
            sessions
        };
        let waited = self.now.saturating_sub(requester.since);
        let may_last = requester.is_patient || requester.is_firm || waited >= TENTATIVE_FOR;
        LockWaiting {
            waited,
            blocked_by: sessions(false),
            waits_for: if may_last {
                sessions(!requester.is_patient)
            } else {
                Vec::new()
            },
        }
    }

    /// Requests that rebuild the table when they are applied in their order. Turns are left out. A
    /// lock that has yielded is lost if another session has taken it.
    pub fn hand_over(&self) -> Vec<LockerRequest> {
        let single = self.held().filter(|(_, hold)| !hold.locker.is_bulk());
        let held = single.map(|(lock, hold)| {
            let place = match hold.is_firm {
                true => Place::Firm(hold.after),
                false if hold.has_yielded(self.now) => Place::Yielded,
                false => Place::Yielding,
            };
            let request = LockerRequest {
                locker: hold.locker,
                action: LockAction::Renew,
                locks: vec![lock],
                is_firm: hold.is_firm,
            };
            (place, request)
        });
        let waits = self.waits.iter().filter(|(_, wait)| wait.turn.is_none());
        let waits = waits.map(|(id, wait)| {
            let request = LockerRequest {
                locker: wait.requester.locker,
                action: LockAction::Take(match wait.requester.is_patient {
                    true => LockWait::Patiently,
                    false => LockWait::Together,
                }),
                locks: wait.locks.clone(),
                is_firm: wait.requester.is_firm,
            };
            match request.locker.is_bystander() {
                true => (Place::Firm(*id), request),
                false => (Place::Queued, request),
            }
        });
        // The sort is stable, so a bystander precedes the holders that came right after it.
        let mut all: Vec<_> = waits.chain(held).collect();
        all.sort_by_key(|(place, _)| *place);
        let requests = all.into_iter().map(|(_, request)| request);
        self.hand_over_packed().chain(requests).collect()
    }
}

impl LockerRequest {
    /// Whether an heir applies this request from [`LockTable::hand_over`] first: it keeps a firm
    /// weak lock of a mirror, for which a strong lock that another source has granted may wait.
    pub fn is_inherited_first(&self, is_own: impl Fn(&[u8]) -> bool) -> bool {
        let is_at_mirror = |lock: &Lock| is_weak(lock) && !is_own(lock.key.as_ref());
        self.is_firm && self.action == LockAction::Renew && self.locks.iter().any(is_at_mirror)
    }

    /// The part of a request from [`LockTable::hand_over`] that a range inherits in a split or
    /// merge. `source`: the keys of the range that has handed it over.
    pub fn inherited(&self, source: &KeySet, heir: &KnownKeys<'_>) -> Option<Self> {
        if self.action == LockAction::Adopt {
            return self.adoption_within(heir.own);
        }
        let is_inherited = |lock: &&Lock| {
            let key = lock.key.as_ref();
            let is_held = self.action == LockAction::Renew;
            match Reach::of(key, lock.mode) {
                Reach::Any if !source.contains(key) => is_held && heir.contains(key),
                // A copy may outlast its lock, and must not replace that of the next holder.
                _ if heir.own.contains(key) => source.contains(key),
                Reach::Copied | Reach::All => is_held && heir.mirrors(key),
                Reach::Owner | Reach::Any => false,
            }
        };
        let locks: Vec<Lock> = self.locks.iter().filter(is_inherited).cloned().collect();
        (!locks.is_empty()).then_some(Self { locks, ..*self })
    }
}
