//! The transactions of this node: all open ones, and recently ended ones.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use meridian_rpc::error::KvResult;
use meridian_rpc::{KvError, fair};
use meridian_types::{CommitToken, TxnId};
use parking_lot::Mutex;

use crate::client::ClientUsage;
use crate::txn::Txn;

/// The retry delay in the error when too many transactions are open.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// All transactions that this node knows.
pub(crate) struct Registry {
    open: AtomicUsize,
    max_open: usize,
    max_finished: usize,
    known: Mutex<RegistryState>,
}

/// Invariants: no id is in both maps. Each of `finished` names an entry of `by_age`. If a map has
/// no entry or another number for an id, that id was used again since.
#[derive(Default)]
struct RegistryState {
    /// With their generations.
    unfinished: HashMap<TxnId, (u64, Arc<Txn>)>,
    /// How many had finished before each. The entries are small, because they are used at random.
    finished: HashMap<TxnId, u64>,
    /// The oldest first.
    by_age: VecDeque<(TxnId, Finished)>,
    /// How many have left `by_age`.
    forgotten: u64,
    next_generation: u64,
}

/// What is remembered of an ended transaction.
enum Finished {
    /// Its client has a handle, and may repeat the commit or the rollback.
    Begun(Arc<Txn>),
    /// Any other that has committed or still may. Keeping all of it would make every new
    /// transaction use memory that has left the processor's caches.
    Executed(CommitToken),
}

impl RegistryState {
    fn finished(&self, id: TxnId) -> Option<&Finished> {
        let index = usize::try_from(self.finished.get(&id)? - self.forgotten).ok()?;
        Some(&self.by_age.get(index)?.1)
    }

    /// Returns the oldest if there are more than `limit` now.
    fn remember(&mut self, id: TxnId, finished: Finished, limit: usize) -> Option<Finished> {
        self.finished
            .insert(id, self.forgotten + self.by_age.len() as u64);
        self.by_age.push_back((id, finished));
        if self.by_age.len() <= limit {
            return None;
        }
        let (id, oldest) = self.by_age.pop_front()?;
        remove_if(&mut self.finished, id, |number| *number == self.forgotten);
        self.forgotten += 1;
        Some(oldest)
    }

    fn txn(&self, id: TxnId) -> Option<&Arc<Txn>> {
        match self.unfinished.get(&id) {
            Some((_, txn)) => Some(txn),
            None => match self.finished(id)? {
                Finished::Begun(txn) => Some(txn),
                Finished::Executed(_) => None,
            },
        }
    }

    /// Refuses the id of a transaction that is open, has committed or may still commit (I9).
    /// Returns whether an aborted one has it.
    fn check_unused(&self, id: TxnId, purpose: IdPurpose) -> KvResult<bool> {
        let other = match (self.unfinished.get(&id), self.finished(id)) {
            (Some((_, other)), _) | (_, Some(Finished::Begun(other))) => other,
            (_, Some(Finished::Executed(token))) => {
                return Err(KvError::OutcomeUnknown { token: *token });
            }
            (None, None) => return Ok(false),
        };
        if other.is_aborted() {
            Ok(true)
        } else if matches!(purpose, IdPurpose::Begin | IdPurpose::Deferred) && other.is_open() {
            Err(KvError::invalid(format!("transaction id {id} is in use")))
        } else {
            Err(KvError::OutcomeUnknown { token: other.token() })
        }
    }
}

/// Removes an entry, unless its id was used again.
fn remove_if<T>(map: &mut HashMap<TxnId, T>, id: TxnId, is_same: impl Fn(&T) -> bool) -> Option<T> {
    match map.entry(id) {
        Entry::Occupied(entry) if is_same(entry.get()) => Some(entry.remove()),
        _ => None,
    }
}

/// The request that begins a transaction. It decides what a repeated id means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IdPurpose {
    /// `Begin`: the transaction cannot commit without another request.
    Begin,
    /// The same from a SQL engine of this process, which never uses a handle.
    Deferred,
    /// `Execute`: if this is a repetition, the first request may commit at any moment.
    Execute,
    /// An `Execute` without writes. It is idempotent, so it is forgotten when it ends.
    Read,
}

/// Counts a transaction as open until it is dropped.
pub(crate) struct OpenSlot {
    registry: Weak<Registry>,
    client: Arc<ClientUsage>,
    id: TxnId,
    generation: u64,
    purpose: IdPurpose,
}

impl Drop for OpenSlot {
    fn drop(&mut self) {
        self.client.transactions.fetch_sub(1, Ordering::Relaxed);
        if let Some(registry) = self.registry.upgrade() {
            registry.open.fetch_sub(1, Ordering::Relaxed);
            registry.on_end(self.id, self.generation, self.purpose);
        }
    }
}

impl Registry {
    pub(crate) fn new(max_open: usize, max_finished: usize) -> Arc<Self> {
        Arc::new(Self {
            open: AtomicUsize::new(0),
            max_open,
            max_finished,
            known: Mutex::default(),
        })
    }

    /// Adds a transaction created by `make`. Refused if too many are open, or if the id belongs to
    /// a transaction that is open, has committed or may still commit.
    ///
    /// A repeated `Execute` is not checked against its preconditions: they may fail only because
    /// the first request committed. The client is told to ask for the outcome.
    pub(crate) fn begin(
        self: &Arc<Self>,
        id: TxnId,
        purpose: IdPurpose,
        client: Arc<ClientUsage>,
        make: impl FnOnce(OpenSlot) -> Txn,
    ) -> KvResult<Arc<Txn>> {
        let mut known = self.known.lock();
        let is_reused = known.check_unused(id, purpose)?;
        let slot = self.take_slot(&mut known, id, purpose, client)?;
        let generation = slot.generation;
        let txn = Arc::new(make(slot));
        if is_reused {
            known.finished.remove(&id);
        }
        known.unfinished.insert(id, (generation, txn.clone()));
        Ok(txn)
    }

    /// Counts a stateless read like an open transaction, for the limits and for draining.
    pub(crate) fn admit_read(self: &Arc<Self>, id: TxnId, client: Arc<ClientUsage>) -> KvResult<OpenSlot> {
        let mut known = self.known.lock();
        known.check_unused(id, IdPurpose::Read)?;
        self.take_slot(&mut known, id, IdPurpose::Read, client)
    }

    fn take_slot(
        self: &Arc<Self>,
        known: &mut RegistryState,
        id: TxnId,
        purpose: IdPurpose,
        client: Arc<ClientUsage>,
    ) -> KvResult<OpenSlot> {
        let free = self.max_open.saturating_sub(self.open.load(Ordering::Relaxed));
        if free == 0 {
            return Err(KvError::overloaded(
                format!("{} transactions are open, the limit of this node", self.max_open),
                RETRY_AFTER,
            ));
        }
        let own = client.transactions.load(Ordering::Relaxed);
        if !fair::leaves_room(self.max_open, free, own + 1) {
            let what = format!(
                "{own} transactions of this connection are open, and this node reserves its remaining capacity for others"
            );
            return Err(KvError::overloaded(what, RETRY_AFTER));
        }
        self.open.fetch_add(1, Ordering::Relaxed);
        client.transactions.fetch_add(1, Ordering::Relaxed);
        let generation = known.next_generation;
        known.next_generation += 1;
        Ok(OpenSlot {
            registry: Arc::downgrade(self),
            client,
            id,
            generation,
            purpose,
        })
    }

    /// Finds an open or recently ended transaction.
    pub(crate) fn get(&self, id: TxnId) -> KvResult<Arc<Txn>> {
        let txn = self.known.lock().txn(id).cloned();
        txn.ok_or_else(|| KvError::TransactionNotFound { txn: id.to_string() })
    }

    fn on_end(&self, id: TxnId, generation: u64, purpose: IdPurpose) {
        let mut known = self.known.lock();
        let Some((_, txn)) = remove_if(&mut known.unfinished, id, |entry| entry.0 == generation) else {
            return;
        };
        let finished = match purpose {
            IdPurpose::Begin => Finished::Begun(txn),
            IdPurpose::Execute | IdPurpose::Deferred if !txn.is_aborted() => Finished::Executed(txn.token()),
            IdPurpose::Execute | IdPurpose::Deferred | IdPurpose::Read => return,
        };
        let freed = known.remember(id, finished, self.max_finished);
        drop(known);
        drop(freed);
    }

    /// How many transactions are open or committing.
    pub(crate) fn open(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    /// All transactions that have not ended, in the order of their ids.
    pub(crate) fn unfinished(&self) -> Vec<Arc<Txn>> {
        let known = self.known.lock();
        let mut all: Vec<_> = known.unfinished.values().map(|(_, txn)| txn.clone()).collect();
        drop(known);
        all.sort_unstable_by_key(|txn| txn.id);
        all
    }
}

#[cfg(test)]
mod tests {
    use meridian_types::Timestamp;

    use super::*;

    #[test]
    fn an_id_that_was_used_again_outlives_its_first_entry() {
        let id = |number| TxnId(uuid::Uuid::from_u128(number));
        let mut state = RegistryState::default();
        for (txn, start) in [(id(1), 10), (id(2), 20), (id(1), 30), (id(3), 40)] {
            let token = CommitToken {
                txn,
                start: Timestamp(start),
                home: None,
            };
            state.remember(txn, Finished::Executed(token), 2);
        }
        let start = |number| match state.finished(id(number)) {
            Some(Finished::Executed(token)) => Some(token.start.0),
            _ => None,
        };
        assert_eq!([1, 2, 3].map(start), [Some(30), None, Some(40)]);
    }
}
