//! The open writers of a node, for which a new slot waits. Most of them hold no lock.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use futures::future::BoxFuture;
use meridian_sql_ir::catalog::Catalog;
use parking_lot::Mutex;

use crate::{ExecutionContext, TransactionScope};

/// Without a fault, a slot has written its fences so long after its last question.
const FENCING_MICROS: i64 = 10_000_000;

/// The open writers of all SQL nodes.
pub trait Writers: Send + Sync {
    /// Those of this node.
    fn local(&self) -> &Arc<OpenWriters>;
    /// Asks [`OpenWriters::has_older`] of the nodes that answer.
    fn has_older(&self, database: u32, version: u64) -> BoxFuture<'_, bool>;
}

/// Counts the open writers of a node.
#[derive(Default)]
pub struct OpenWriters {
    /// By their database, and the catalog version of the publications at their first write.
    counts: Mutex<BTreeMap<(u32, u64), usize>>,
    /// For a database: the time until which a slot may write fences.
    fencing: Mutex<BTreeMap<u32, i64>>,
}

/// Counts a writer until it is dropped.
pub struct Counted {
    writers: Arc<OpenWriters>,
    key: (u32, u64),
}

impl OpenWriters {
    /// Whether a writer began with the publications before this version. The slot that asks will
    /// write fences next.
    pub fn has_older(&self, database: u32, version: u64, now: i64) -> bool {
        self.fencing.lock().insert(database, now + FENCING_MICROS);
        let counts = self.counts.lock();
        counts.range((database, 0)..(database, version)).next().is_some()
    }

    /// Makes slots wait for a commit that must meet none of their fences. `None`: it is too late
    /// for a transaction that began at this time.
    pub fn hold_back_fences(self: &Arc<Self>, database: u32, began: i64) -> Option<Counted> {
        let fencing = self.fencing.lock();
        let is_quiet = fencing.get(&database).is_none_or(|until| *until < began);
        is_quiet.then(|| self.count((database, 0)))
    }

    fn count(self: &Arc<Self>, key: (u32, u64)) -> Counted {
        *self.counts.lock().entry(key).or_default() += 1;
        let writers = self.clone();
        Counted { writers, key }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let mut counts = self.writers.counts.lock();
        if let Entry::Occupied(mut count) = counts.entry(self.key) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

impl ExecutionContext {
    /// Counts the transaction as a writer, because a statement with this catalog may write.
    pub fn begin_writing(&self, catalog: &Catalog) {
        self.transaction.writing.lock().get_or_insert_with(|| {
            let version = catalog.publisher_version(self.committed.as_deref().unwrap_or(catalog));
            self.session
                .writers
                .local()
                .count((catalog.database.number, version))
        });
    }
}

impl TransactionScope {
    /// Lets slots stop waiting for it. A portal may keep the scope for longer.
    pub fn end_writing(&self) {
        *self.writing.lock() = None;
    }
}
