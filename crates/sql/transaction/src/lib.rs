//! SQL transactions of any size and duration, over a store whose own are small and short.
//!
//! A [`Workspace`] keeps its writes and checks in the SQL node. Until the commit, the transaction
//! of the store only reads a snapshot, so the query processor holds nothing that could be lost.
//!
//! ```text
//! a read sees    the write buffer: a memtable, then sorted runs in memory and in temporary files
//!                published layers: large transactions that are committed, but not yet folded
//!                the snapshot of the store
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | `workspace` | one transaction: its reads, writes and savepoints |
//! | `buffer`, `checks` | its write set, which spills; its read set, which widens |
//! | `block`, `run`, `merge` | sorted runs, and cursors over several |
//! | `overlay` | merges writes into the scans of the store |
//! | `snapshot` | a snapshot of the store with its layers |
//! | `commit` | validates and commits, also after the store's transaction has ended |
//! | `retry` | decides the next step after a refused commit |
//! | `hot_rows` | remembers the rows on which transactions keep conflicting |
//! | `layer` | stages a large write set, and folds it into its tables |
//! | `load` | bulk loads, whose rows no other transaction sees |
//! | `sorter` | makes the ascending chunks of loads and index builds |
//! | `throttle` | lets background work give way to clients |
//! | `lease` | numbers for keys that are garbage unless a commit keeps them |
//! | `pipeline` | the small transactions that carry the parts of a large one |
//! | `before_layers` | the limits, leases and checks below cluster version 5 |
//! | `twins` | the cut guard keys and markers below cluster version 16 |
#![forbid(unsafe_code)]

mod before_layers;
mod block;
mod buffer;
mod checks;
mod commit;
mod gaps;
pub mod hot_rows;
mod layer;
mod lease;
mod load;
mod merge;
mod overlay;
mod pipeline;
pub mod retry;
mod run;
mod snapshot;
mod sorter;
mod throttle;
mod twins;
mod workspace;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_sql_ir::catalog::keys;
pub use meridian_sql_ir::liveness::Clock;
use meridian_sql_ir::liveness::Liveness;
use meridian_sql_ir::store::{Begin, Store};
use meridian_sql_ir::temp::TempSpace;
use meridian_sql_types::SqlResult;
use meridian_sql_types::memory::Budget;
use meridian_types::limits::{MAX_TXN_BYTES, MAX_TXN_KEYS};

pub use self::commit::{CommitPhase, CommitProgress, CommitSettings, Submission, key_values};
pub use self::layer::{covers_any, has_no_layers, listed_layers};
pub use self::sorter::Sorter;
pub use self::throttle::Throttle;
pub use self::workspace::{Moment, Pinned, Usage, Workspace};

/// The first key, and the end, which is exclusive.
type Span = (Bytes, Bytes);

/// The sizes and times at which a transaction changes its method. Tests make them tiny; no result
/// depends on them.
#[derive(Clone, Copy, Debug)]
pub struct Thresholds {
    /// A memtable with so many bytes becomes a sorted run. Runs with twice as many spill.
    pub buffer_bytes: usize,
    /// A transaction with more keys commits as a layer. At most the store's limit.
    pub commit_keys: usize,
    /// For how long staged keys outlive their process.
    pub lease_ms: u64,
    /// Storage validates the keys of snapshots that are older, which owners may have forgotten.
    pub owner_window_ms: u64,
}

impl Default for Thresholds {
    fn default() -> Self {
        Self {
            buffer_bytes: 8 << 20,
            commit_keys: MAX_TXN_KEYS,
            lease_ms: 600_000,
            owner_window_ms: 120_000,
        }
    }
}

impl Thresholds {
    /// The term of the claim on staged keys.
    pub fn lease_micros(&self) -> i64 {
        i64::try_from(self.lease_ms.saturating_mul(1_000)).unwrap_or(i64::MAX)
    }

    /// The key limit of a transaction that carries a part of a large one. Other commits of its
    /// range wait while the owner decides it.
    fn chunk_keys(&self) -> usize {
        (self.commit_keys / 4).max(1)
    }
}

/// The same in bytes. With one more block, it must still fit into a transaction.
const CHUNK_BYTES: usize = MAX_TXN_BYTES / 5;

/// What the transactions of one database in one process use.
pub struct Resources {
    /// The keys of the database.
    pub store: Arc<dyn Store>,
    /// For leases.
    pub clock: Clock,
    /// Renews the claims on staged keys.
    pub liveness: Arc<Liveness>,
    /// Counts the write buffers.
    pub budget: Arc<Budget>,
    /// Where they spill. `None`: they stay in memory.
    pub temp_space: Option<Arc<TempSpace>>,
    /// The number of the database, which the store puts before its keys unless it is 0.
    pub database: u32,
    /// See there.
    pub thresholds: Thresholds,
}

/// Begins the transactions of a database, and finishes what they leave to do.
pub struct Transactions {
    resources: Resources,
    /// How many bytes the store adds to each key.
    key_overhead: usize,
    leases: Arc<lease::Leases>,
    directories: layer::Directories,
    folds: layer::Folds,
    /// Counts the commits of sessions, and all from snapshots with a layer.
    client_commits: AtomicU64,
}

impl Transactions {
    /// No transaction is open yet.
    pub fn new(resources: Resources) -> Arc<Self> {
        let key_overhead = match resources.database {
            0 => 0,
            number => keys::within_database(number).len() - keys::PREFIX.len(),
        };
        Arc::new(Self {
            resources,
            key_overhead,
            leases: Arc::default(),
            directories: layer::Directories::default(),
            folds: layer::Folds::default(),
            client_commits: AtomicU64::new(0),
        })
    }

    /// Begins a transaction, and reads its snapshot. `expected`: keys that it will probably read,
    /// and that are prefetched in the same step. A wrong guess changes no result.
    pub fn begin(
        self: &Arc<Self>,
        begin: Begin,
        expected: Vec<Bytes>,
    ) -> BoxFuture<'_, SqlResult<Arc<Workspace>>> {
        self.begin_within(self.resources.budget.clone(), begin, expected)
    }

    /// Like [`Self::begin`], but its writes count against the budget of a session.
    pub fn begin_within(
        self: &Arc<Self>,
        budget: Arc<Budget>,
        begin: Begin,
        expected: Vec<Bytes>,
    ) -> BoxFuture<'_, SqlResult<Arc<Workspace>>> {
        Box::pin(Workspace::begin(self, budget, begin, expected))
    }

    /// Hands the staged keys of dropped transactions to the garbage collector.
    pub fn end_leases(&self) -> BoxFuture<'_, SqlResult<()>> {
        Box::pin(self.leases.end_dropped(&self.resources))
    }

    /// Folds the layers whose own process has not done so.
    pub fn fold_layers(self: &Arc<Self>) -> BoxFuture<'_, SqlResult<()>> {
        Box::pin(layer::fold_all(self))
    }

    fn store(&self) -> &Arc<dyn Store> {
        &self.resources.store
    }
}

/// Logs the failure of work that a transaction can do without.
pub fn logged<T>(result: SqlResult<T>, work: &str) -> Option<T> {
    result
        .inspect_err(|error| tracing::warn!(%error, "could not {work}"))
        .ok()
}

/// The least key after this one.
pub fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}
