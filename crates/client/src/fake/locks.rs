//! The locks of the fake cluster: the table of a real owner, for a single range.

use meridian_protocol::locks::{CommitKeys, LockAction, LockStep, LockTable, LockerRequest};
use meridian_rpc::KvError;
use meridian_rpc::error::KvResult;
use meridian_rpc::locks::CONFIRMING;
use meridian_rpc::v1::lock_request::Action;
use meridian_rpc::v1::lock_response::Status;
use meridian_rpc::v1::{self, ListLocksResponse, LockResponse};
use meridian_types::{Key, KeyRange, Lock, LockWait, LockerId, Timestamp};
use tokio::time::Instant;

use super::store::{Store, Txn};

/// How often requests and commits that wait for a lock are tried again.
pub(super) const POLL_MS: u64 = 5;
const TABLE_BYTES: usize = 64 << 20;

/// Leases and yielding follow tokio's clock.
#[derive(Default)]
pub(super) struct Locks {
    /// With the moment from which its times count. `None` until the first use.
    table: Option<(LockTable, Instant)>,
}

impl Locks {
    fn table(&mut self) -> &mut LockTable {
        let new = || (LockTable::new(TABLE_BYTES, false), Instant::now());
        let (table, origin) = self.table.get_or_insert_with(new);
        table.advance(origin.elapsed());
        // Waiters find out by asking again.
        table.take_ended();
        table
    }

    pub(super) fn apply(&mut self, store: &Store, request: v1::LockRequest) -> KvResult<LockResponse> {
        let action = action_of(&request)?;
        let locks = request.locks.into_iter().map(Lock::try_from);
        let asked = LockerRequest {
            locker: request.locker.unwrap_or_default().try_into()?,
            action,
            locks: locks.collect::<KvResult<_>>()?,
            is_firm: request.is_firm,
        };
        let written = |key: &Key| store.newest_write(&KeyRange::point(key.clone()));
        let mut response = LockResponse::default();
        let table = self.table();
        let step = table.apply(&asked, written);
        let awaited = match step {
            LockStep::Done(_) => None,
            _ => table.awaited_key(&asked),
        };
        let watched: Vec<KeyRange> = request.watched.into_iter().map(Into::into).collect();
        match step {
            LockStep::Done(grant) if action == LockAction::Renew && asked.locker.is_bulk() => {
                response.set_status(Status::Done);
                response.newest = grant.newest.0;
            }
            LockStep::Done(grant) if !table.awaits_layer(asked.locker, &watched) => {
                let is_try = matches!(action, LockAction::Take(LockWait::Never { .. }));
                let locks = asked.locks.iter().enumerate();
                let held =
                    locks.filter(|(position, _)| !is_try || grant.taken.binary_search(position).is_ok());
                let watched = watched.iter().map(|range| store.newest_write(range));
                let newest = held.map(|(_, lock)| written(&lock.key)).chain(watched).max();
                response.set_status(Status::Done);
                response.newest = newest.unwrap_or_default().0;
                response.newest_skipped = grant.newest_skipped.0;
                response.taken = grant.taken.into_iter().flat_map(u32::try_from).collect();
            }
            LockStep::Done(_) | LockStep::Queued(_) | LockStep::Full => {
                response.set_status(Status::Waiting);
                response.pause_ms = POLL_MS;
            }
            LockStep::Deadlock(cycle) => {
                response.set_status(Status::Deadlock);
                response.cycle = cycle;
            }
        }
        // The client does the waiting, in its pause.
        let waited_us = response.pause_ms * 1_000;
        response.delays.extend(awaited.map(|key| v1::LockDelay {
            key: key.0.clone(),
            waited_us,
        }));
        Ok(response)
    }

    pub(super) fn list(&mut self, only_waiting: bool) -> ListLocksResponse {
        let entries = self.table().list(only_waiting, TABLE_BYTES).into_iter();
        ListLocksResponse {
            entries: entries.map(Into::into).collect(),
        }
    }

    /// A key of the commit that another session has locked.
    pub(super) fn locked_key(
        &mut self,
        txn: &Txn,
        request: &v1::CommitRequest,
        has_waited: bool,
    ) -> Option<Key> {
        if txn.writes.is_empty() || (request.ignores_locks && txn.changes_tables) {
            return None;
        }
        let written: Vec<Key> = txn.writes.keys().cloned().collect();
        let additions = request.additions.iter();
        let mut added: Vec<Key> = additions.map(|addition| Key(addition.key.clone())).collect();
        added.sort();
        self.table().locked_key(&CommitKeys {
            locker: request.locker.and_then(|locker| locker.try_into().ok()),
            has_waited,
            written: &written,
            added: &added,
            deleted: &[],
            reads: &txn.checked,
        })
    }

    pub(super) fn release_all(&mut self, locker: LockerId) {
        self.table().release_all(locker);
    }
}

fn action_of(request: &v1::LockRequest) -> KvResult<LockAction> {
    Ok(match request.action() {
        Action::WaitPatiently => LockAction::Take(LockWait::Patiently),
        Action::WaitBriefly => LockAction::Take(LockWait::Briefly),
        Action::WaitTogether => LockAction::Take(LockWait::Together),
        Action::Try => LockAction::Take(LockWait::Never {
            wanted: request.wanted as usize,
            unchanged_since: (request.unchanged_since != 0).then_some(Timestamp(request.unchanged_since)),
        }),
        Action::Renew if request.wanted == CONFIRMING => LockAction::Confirm,
        Action::Renew => LockAction::Renew,
        Action::Release => LockAction::Release,
        Action::Unspecified => return Err(KvError::invalid("a request for locks without an action")),
    })
}
