//! The transactions of this node: all open ones, and recently ended ones.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use meridian_rpc::error::KvResult;
use meridian_rpc::{KvError, fair};
use meridian_types::TxnId;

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

/// Invariants: `unfinished` lists the transactions of `txns` that have not ended, so that the many
/// ended ones need not be searched. `finished` lists each remembered one once, the oldest first. If
/// an entry's `generation` differs from that in `txns`, its id was used again since.
#[derive(Default)]
struct RegistryState {
    txns: BTreeMap<TxnId, (u64, Arc<Txn>)>,
    unfinished: BTreeSet<(TxnId, u64)>,
    finished: VecDeque<(TxnId, u64)>,
    next_generation: u64,
}

/// The request that begins a transaction. It decides what a repeated id means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IdPurpose {
    /// `Begin`: the transaction cannot commit without another request.
    Begin,
    /// `Execute`: if this is a repetition, the first request may commit at any moment.
    Execute,
    /// An `Execute` without writes. A repetition does no harm, so it is forgotten when it ends.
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

    fn lock(&self) -> MutexGuard<'_, RegistryState> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a transaction created by `make`. Refused if too many are open, or if the id belongs to
    /// a transaction that is open, has committed or may still commit.
    ///
    /// A repeated `Execute` is not checked against its preconditions: they may fail only because
    /// the first request committed. Asking the home first would cost a durable record for every
    /// failed precondition, so the client is told to ask for the outcome.
    pub(crate) fn begin(
        self: &Arc<Self>,
        id: TxnId,
        purpose: IdPurpose,
        client: Arc<ClientUsage>,
        make: impl FnOnce(OpenSlot) -> Txn,
    ) -> KvResult<Arc<Txn>> {
        let mut known = self.lock();
        if let Some((_, other)) = known.txns.get(&id) {
            match other.ending() {
                Some(Err(error)) if error.is_definite() => {}
                None if purpose == IdPurpose::Begin && other.is_open() => {
                    return Err(KvError::invalid(format!("transaction id {id} is in use")));
                }
                // This request has not committed, but the transaction with this id has or still may
                // (I9).
                _ => return Err(KvError::OutcomeUnknown { token: other.token() }),
            }
        }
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
        let txn = Arc::new(make(OpenSlot {
            registry: Arc::downgrade(self),
            client,
            id,
            generation,
            purpose,
        }));
        known.txns.insert(id, (generation, txn.clone()));
        known.unfinished.insert((id, generation));
        Ok(txn)
    }

    /// Finds an open or recently ended transaction.
    pub(crate) fn get(&self, id: TxnId) -> KvResult<Arc<Txn>> {
        let known = self.lock();
        let txn = known.txns.get(&id).map(|(_, txn)| txn.clone());
        txn.ok_or_else(|| KvError::TransactionNotFound { txn: id.to_string() })
    }

    fn on_end(&self, id: TxnId, generation: u64, purpose: IdPurpose) {
        let mut known = self.lock();
        known.unfinished.remove(&(id, generation));
        let forgotten = if purpose == IdPurpose::Read {
            Some((id, generation))
        } else {
            known.finished.push_back((id, generation));
            let is_full = known.finished.len() > self.max_finished;
            is_full.then(|| known.finished.pop_front()).flatten()
        };
        let freed = forgotten.and_then(|(id, generation)| match known.txns.entry(id) {
            Entry::Occupied(entry) if entry.get().0 == generation => Some(entry.remove()),
            _ => None,
        });
        drop(known);
        drop(freed);
    }

    /// How many transactions are open or committing.
    pub(crate) fn open(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    /// All transactions that have not ended.
    pub(crate) fn unfinished(&self) -> Vec<Arc<Txn>> {
        let known = self.lock();
        let all = known.unfinished.iter().filter_map(|(id, _)| known.txns.get(id));
        all.map(|(_, txn)| txn.clone()).collect()
    }
}
