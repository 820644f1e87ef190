//! The statistics of tables, from which the optimizer estimates.
//!
//! ```text
//! ANALYZE, refresh ─ sample ─> record in the store ─ refresh ─> cache of each process ─> plans
//! a plan that finds nothing usable ─ quick sample ───────────────^
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | `analyze`, `distribution` | the statistics of a table from a sample; those of a column |
//! | `policy` | the parameters of a table, and when its sample is too old |
//! | `record`, `stored` | the stored format; reads and writes it |
//! | `cache` | what a process knows, with the rows that it has changed since |
//! | `transaction` | what a transaction knows beyond that; ANALYZE |
//! | `partitions` | passes the changes of partitions on to the tables above them |
//! | `planning` | which statistics a statement needs, and when its plan is outdated |
//! | `refresh` | the background task |
//! | `shown` | loads them for `pg_class` and `pg_stats` |
//! | `live` | how many rows each table has now, for `pg_stat_all_tables` |
//! | `sizes`, `size_cache` | measures ranges of keys; bounds what that costs |
//! | `monitored` | shows all this to the monitor |
//!
//! Statistics belong to the storage id of a table, so TRUNCATE leaves them behind. A rewrite that
//! changes no value copies them. They are read and written in transactions of their own, which no
//! other one conflicts with.
//!
//! Invariant: no other transaction sees a sample of rows or definitions that are not committed.

mod analyze;
mod cache;
mod distribution;
pub mod live;
mod monitored;
mod partitions;
mod planning;
mod policy;
pub mod record;
mod refresh;
mod shown;
mod size_cache;
mod sizes;
mod stored;
mod transaction;

use std::sync::Arc;

use meridian_sql_ir::catalog::Catalog;
use meridian_sql_ir::store::{Begin, Store, Transaction};
use meridian_sql_transaction::{Transactions, Workspace};
use meridian_sql_types::SqlResult;
use meridian_sql_types::tally::DatabaseTally;
use parking_lot::{Mutex, MutexGuard};

use self::cache::Cache;
pub(super) use self::planning::{Assumptions, StatementMetadata, has_choice, scanned_tables};
pub(super) use self::shown::Shown;
use self::size_cache::SizeCache;
pub(super) use self::transaction::{OwnSamples, TransactionStatistics};
use super::Clock;

/// The statistics of one database in this process.
pub(super) struct Statistics {
    store: Arc<dyn Store>,
    transactions: Arc<Transactions>,
    clock: Clock,
    /// The latest committed catalog that the engine knows.
    catalog: Arc<Mutex<Arc<Catalog>>>,
    cache: Mutex<Cache>,
    sizes: Mutex<SizeCache>,
    /// What the sessions of this process have done with the database.
    pub(super) tally: Arc<DatabaseTally>,
}

impl Statistics {
    pub(super) fn new(
        store: Arc<dyn Store>,
        transactions: Arc<Transactions>,
        clock: Clock,
        catalog: Arc<Mutex<Arc<Catalog>>>,
    ) -> Self {
        Self {
            store,
            transactions,
            clock,
            catalog,
            cache: Mutex::default(),
            sizes: Mutex::default(),
            tally: Arc::default(),
        }
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock()
    }

    fn catalog(&self) -> Arc<Catalog> {
        self.catalog.lock().clone()
    }

    /// Forgets the counts of dropped tables and indexes.
    pub(super) fn forget_dropped(&self) {
        let catalog = self.catalog();
        self.tally
            .retain(|oid| catalog.table(oid).is_some() || catalog.index(oid).is_some());
    }

    /// The latest snapshot, with the rows of its layers. Dropping it ends it.
    async fn rows(&self) -> SqlResult<Arc<Workspace>> {
        self.transactions.begin(Begin::only_reading(), Vec::new()).await
    }

    /// The same without layers, for stored statistics and for sizes on disk.
    async fn snapshot(&self) -> SqlResult<Box<dyn Transaction>> {
        self.store.begin(Begin::only_reading()).await
    }
}
