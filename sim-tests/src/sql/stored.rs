//! Looks at the keys of tables, past the SQL nodes. No other client knows how SQL is stored.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use meridian_client::{Client, Key, KeyRange, ScanOptions};
use meridian_sql::catalog::{self, Catalog, FIRST_AHEAD, keys};
use meridian_sql::engine::{Engine, Options};
use meridian_sql::error::state;
use meridian_sql::liveness::Liveness;
use meridian_sql::store::{Begin, Store};
use meridian_sql::types::datetime::calendar::UNIX_EPOCH_MICROS;
use meridian_sql::{SqlError, SqlResult};
use meridian_sql_gateway::ClientStore;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};

/// Bulk-loaded rows, for tables that nobody published, are deleted after a day.
const TOMORROW: Duration = Duration::from_secs(25 * 3_600);

/// Checks what no statement shows.
pub(super) struct Inspector {
    client: Client,
    /// Has neither sessions nor tasks, and a clock that is a day ahead.
    engine: Arc<Engine>,
}

impl Inspector {
    pub(super) fn new(client: Client) -> Self {
        let tomorrow = || {
            let since = (SystemTime::now() + TOMORROW).duration_since(UNIX_EPOCH);
            i64::try_from(since.unwrap_or_default().as_micros()).unwrap_or(i64::MAX) - UNIX_EPOCH_MICROS
        };
        let store = Arc::new(ClientStore::new(client.clone()));
        let engine = Engine::new(store, Arc::new(tomorrow), Options::default());
        Self { client, engine }
    }

    /// Describes where indexes and rows differ.
    pub(super) async fn verify(&self) -> SqlResult<Vec<String>> {
        self.engine.verify().await
    }

    /// Deletes what the nodes would take for garbage a day later.
    pub(super) async fn collect_tomorrow(&self) -> SqlResult<()> {
        self.engine.collect_garbage().await
    }

    /// The nodes whose liveness leases rest.
    pub(super) async fn resting_leases(&self) -> SqlResult<Vec<u64>> {
        let store = Arc::new(ClientStore::new(self.client.clone()));
        let outsider = Liveness::new(store, Arc::new(|| 0), || ());
        Ok(outsider.others().await?.resting)
    }

    /// Describes a layer, or a key of a large commit that no table or index owns.
    pub(super) async fn leftover(&self) -> SqlResult<Option<String>> {
        let client = &self.client;
        let failed =
            |error: meridian_client::Error| SqlError::new(state::CONNECTION_FAILURE, error.to_string());
        let layers = client.get(Key(keys::layers())).await.map_err(failed)?;
        if let Some((number, _)) = meridian_sql::transaction::listed_layers(layers.as_ref())?.first() {
            return Ok(Some(format!("layer {number} is not folded")));
        }
        if !meridian_sql::transaction::has_no_layers(layers.as_ref()) {
            return Ok(Some("a layer is still announced".to_owned()));
        }
        let catalog = read_catalog(client).await?;
        for table in catalog.tables() {
            let bound = |index| Key(keys::entries(table.storage, index).0);
            let unused = KeyRange::new(bound(table.next_index), bound(keys::LARGE_VALUES));
            let first = client.scan(unused, ScanOptions::default().keys_only().limit(1));
            if let Some(entry) = first.await.map_err(failed)?.first() {
                return Ok(Some(format!("{} belongs to no index", entry.key)));
            }
        }
        let leased = KeyRange::new(Key(keys::table(FIRST_AHEAD).0), Key(keys::table(u32::MAX).1));
        let rows = client
            .scan(leased, ScanOptions::default().keys_only())
            .await
            .map_err(failed)?;
        let is_owned = |key: &Key| {
            catalog
                .tables()
                .any(|table| Some(table.storage) == keys::storage(&key.0))
        };
        let left = rows.iter().find(|row| !is_owned(&row.key));
        Ok(left.map(|row| format!("{} belongs to no table", row.key)))
    }
}

async fn read_catalog(client: &Client) -> SqlResult<Arc<Catalog>> {
    let begin = Begin {
        read_only: true,
        ..Begin::default()
    };
    let txn = ClientStore::new(client.clone()).begin(begin).await?;
    catalog::load(&*txn, &Arc::new(Catalog::new(0, []))).await
}

/// A key at which the operator splits a range (R36): mostly one of the first rows of a table, which
/// leaves the others to the new range. `None` while there is no table, or the cluster does not
/// answer.
pub async fn border_in_table(client: &Client, rng: &mut StdRng) -> Option<Key> {
    let catalog = read_catalog(client).await.ok()?;
    let table = catalog.tables().choose(rng)?;
    let index = match rng.random_range(0..10) {
        0 => return Some(Key(keys::fence(table.storage))),
        1 => return Some(Key(keys::all_share_markers(table.storage).0)),
        2 => table.indexes.choose(rng)?,
        _ => table.primary()?,
    };
    let (start, end) = keys::entries(table.storage, index.id);
    let entries = KeyRange::new(Key(start.clone()), Key(end));
    let first = client.scan(entries, ScanOptions::default().keys_only().limit(4));
    let first = first.await.ok()?;
    Some(first.choose(rng).map_or(Key(start), |entry| entry.key.clone()))
}
