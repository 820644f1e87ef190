//! The transactions of a session by the client's numbers, and the order of their operations.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use meridian_rpc::error::KvResult;
use meridian_rpc::v1::SessionOp;

use super::Received;
use crate::scan::Scan;
use crate::txn::Txn;

/// One transaction of the session.
pub(super) struct Slot {
    /// The transaction, or the error of its `Begin`, which all of its operations then get.
    pub(super) txn: KvResult<Arc<Txn>>,
    /// Distinguishes transactions that used the same number one after the other.
    generation: u64,
    /// Operations in progress.
    running: usize,
    /// Whether one of them is exclusive, so that the others wait.
    exclusive: bool,
    /// Queued operations, in order.
    waiting: VecDeque<Received>,
}

/// All transactions of a session.
///
/// Invariant: `waiting` is the number of operations in all queues.
#[derive(Default)]
pub(super) struct Table {
    slots: BTreeMap<u64, Slot>,
    waiting: usize,
    next_generation: u64,
}

/// An open scan of the session.
pub(super) struct ScanSlot {
    /// The client's number of its transaction.
    pub(super) txn: u64,
    /// `None` while a page is being read.
    pub(super) scan: Option<Scan>,
    /// The timeouts, in milliseconds, of pages that were requested meanwhile.
    pub(super) wanted: VecDeque<u64>,
}

/// The transaction to which an operation belongs.
#[derive(Clone, Copy)]
pub(super) struct Place {
    /// The client's number of the transaction.
    pub(super) txn: u64,
    /// The slot's generation.
    generation: u64,
    /// The other operations of the transaction wait for it.
    is_exclusive: bool,
}

impl Place {
    /// For an operation outside the session's transactions.
    pub(super) const NONE: Self = Self {
        txn: 0,
        generation: u64::MAX,
        is_exclusive: false,
    };
}

/// An operation that has ended.
pub(super) struct CompletedOp {
    pub(super) place: Place,
    /// If it has read a page: the id of the scan, and the scan unless it has ended.
    pub(super) page: Option<(u64, Option<Box<Scan>>)>,
    /// Whether the client received the reply.
    pub(super) answered: bool,
}

impl CompletedOp {
    /// An operation for which no other one waits.
    pub(super) fn standalone(answered: bool) -> Self {
        Self {
            place: Place::NONE,
            page: None,
            answered,
        }
    }
}

impl Table {
    pub(super) fn get(&self, number: u64) -> Option<&Slot> {
        self.slots.get(&number)
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn waiting(&self) -> usize {
        self.waiting
    }

    /// Adds a transaction under a free number.
    pub(super) fn insert(&mut self, number: u64, txn: KvResult<Arc<Txn>>) {
        let generation = self.next_generation;
        self.next_generation += 1;
        let slot = Slot {
            txn,
            generation,
            running: 0,
            exclusive: false,
            waiting: VecDeque::new(),
        };
        self.slots.insert(number, slot);
    }

    /// Whether an operation of the transaction may start now. An exclusive one must wait until no
    /// other is in progress.
    pub(super) fn may_start(&self, number: u64, exclusive: bool) -> bool {
        self.slots.get(&number).is_none_or(|slot| {
            !slot.exclusive && slot.waiting.is_empty() && (!exclusive || slot.running == 0)
        })
    }

    /// Queues an operation behind those that it waits for.
    pub(super) fn queue(&mut self, number: u64, op: Received) {
        if let Some(slot) = self.slots.get_mut(&number) {
            slot.waiting.push_back(op);
            self.waiting += 1;
        }
    }

    /// Records the start of an operation.
    pub(super) fn on_start(&mut self, number: u64, exclusive: bool) -> Place {
        let Some(slot) = self.slots.get_mut(&number) else {
            return Place::NONE;
        };
        slot.running += 1;
        slot.exclusive |= exclusive;
        Place {
            txn: number,
            generation: slot.generation,
            is_exclusive: exclusive,
        }
    }

    /// Records the end of an operation.
    pub(super) fn on_done(&mut self, place: Place) {
        if let Some(slot) = self.slots.get_mut(&place.txn)
            && slot.generation == place.generation
        {
            slot.running = slot.running.saturating_sub(1);
            slot.exclusive &= !place.is_exclusive;
        }
    }

    /// Takes the next queued operation of a transaction if it may start.
    pub(super) fn next_waiting(
        &mut self,
        number: u64,
        is_exclusive: impl Fn(&SessionOp) -> bool,
    ) -> Option<Received> {
        let slot = self.slots.get_mut(&number)?;
        let next = slot.waiting.front()?;
        if slot.exclusive || (is_exclusive(&next.op) && slot.running > 0) {
            return None;
        }
        self.waiting -= 1;
        slot.waiting.pop_front()
    }

    /// Frees the numbers of ended transactions that have no operations left.
    pub(super) fn forget_ended(&mut self) {
        self.slots.retain(|_, slot| {
            let ended = slot.txn.as_ref().map_or(true, |txn| txn.has_ended());
            !ended || slot.running > 0 || !slot.waiting.is_empty()
        });
    }

    /// Frees the number of an ended transaction unless operations are queued.
    pub(super) fn forget_if_ended(&mut self, number: u64) {
        let forget = self.slots.get(&number).is_some_and(|slot| {
            let ended = slot.txn.as_ref().map_or(true, |txn| txn.has_ended());
            ended && slot.waiting.is_empty()
        });
        if forget {
            self.slots.remove(&number);
        }
    }

    /// Whether any transaction is open.
    pub(super) fn has_open(&self) -> bool {
        self.slots
            .values()
            .any(|slot| slot.txn.as_ref().is_ok_and(|txn| !txn.has_ended()))
    }

    /// Rolls back open transactions. Commits that were sent continue.
    pub(super) fn roll_back_all(&self) {
        for txn in self.slots.values().filter_map(|slot| slot.txn.as_ref().ok()) {
            txn.abort("its session ended");
        }
    }
}
