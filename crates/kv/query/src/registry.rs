//! The transactions of this node: all open ones, and recently ended ones.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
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

/// Invariants: no id is in both maps. `by_age` lists each of `finished` once, the oldest first.
/// If an entry's generation differs from that in a map, its id was used again since.
#[derive(Default)]
struct RegistryState {
    unfinished: BTreeMap<TxnId, (u64, Arc<Txn>)>,
    finished: BTreeMap<TxnId, (u64, Finished)>,
    by_age: VecDeque<(TxnId, u64)>,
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
    fn txn(&self, id: TxnId) -> Option<&Arc<Txn>> {
        match self.unfinished.get(&id) {
            Some((_, txn)) => Some(txn),
            None => match self.finished.get(&id)? {
                (_, Finished::Begun(txn)) => Some(txn),
                (_, Finished::Executed(_)) => None,
            },
        }
    }

    /// Refuses the id of a transaction that is open, has committed or may still commit (I9).
    fn check_unused(&self, id: TxnId, purpose: IdPurpose) -> KvResult<()> {
        let other = match (self.unfinished.get(&id), self.finished.get(&id)) {
            (Some((_, other)), _) | (_, Some((_, Finished::Begun(other)))) => other,
            (_, Some((_, Finished::Executed(token)))) => {
                return Err(KvError::OutcomeUnknown { token: *token });
            }
            (None, None) => return Ok(()),
        };
        if other.is_aborted() {
            Ok(())
        } else if matches!(purpose, IdPurpose::Begin | IdPurpose::Deferred) && other.is_open() {
            Err(KvError::invalid(format!("transaction id {id} is in use")))
        } else {
            Err(KvError::OutcomeUnknown { token: other.token() })
        }
    }
}

/// Removes an entry, unless its id was used again.
fn remove<T>(map: &mut BTreeMap<TxnId, (u64, T)>, id: TxnId, generation: u64) -> Option<T> {
    match map.entry(id) {
        Entry::Occupied(entry) if entry.get().0 == generation => Some(entry.remove().1),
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
        let slot = self.take_slot(&mut known, id, purpose, client)?;
        let generation = slot.generation;
        let txn = Arc::new(make(slot));
        known.finished.remove(&id);
        known.unfinished.insert(id, (generation, txn.clone()));
        Ok(txn)
    }

    /// Counts a stateless read like an open transaction, for the limits and for draining.
    pub(crate) fn admit_read(self: &Arc<Self>, id: TxnId, client: Arc<ClientUsage>) -> KvResult<OpenSlot> {
        self.take_slot(&mut self.known.lock(), id, IdPurpose::Read, client)
    }

    fn take_slot(
        self: &Arc<Self>,
        known: &mut RegistryState,
        id: TxnId,
        purpose: IdPurpose,
        client: Arc<ClientUsage>,
    ) -> KvResult<OpenSlot> {
        known.check_unused(id, purpose)?;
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
        let Some(txn) = remove(&mut known.unfinished, id, generation) else {
            return;
        };
        let finished = match purpose {
            IdPurpose::Begin => Finished::Begun(txn),
            IdPurpose::Execute | IdPurpose::Deferred if !txn.is_aborted() => Finished::Executed(txn.token()),
            IdPurpose::Execute | IdPurpose::Deferred | IdPurpose::Read => return,
        };
        known.finished.insert(id, (generation, finished));
        known.by_age.push_back((id, generation));
        let is_full = known.by_age.len() > self.max_finished;
        let oldest = is_full.then(|| known.by_age.pop_front()).flatten();
        let freed = oldest.and_then(|(id, generation)| remove(&mut known.finished, id, generation));
        drop(known);
        drop(freed);
    }

    /// How many transactions are open or committing.
    pub(crate) fn open(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    /// All transactions that have not ended.
    pub(crate) fn unfinished(&self) -> Vec<Arc<Txn>> {
        let known = self.known.lock();
        known.unfinished.values().map(|(_, txn)| txn.clone()).collect()
    }
}
