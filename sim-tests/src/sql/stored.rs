//! Finds keys inside the present tables, at which the operator splits ranges (R36).

use std::sync::Arc;

use meridian_client::{Client, Key, KeyRange, ScanOptions};
use meridian_sql::catalog::{self, Catalog, keys};
use meridian_sql::store::{Begin, Store};
use meridian_sql_gateway::ClientStore;
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};

/// Mostly one of the first rows of a table, which leaves the others to the new range. `None` while
/// there is no table, or the cluster does not answer.
pub async fn in_table(client: &Client, rng: &mut StdRng) -> Option<Key> {
    let begin = Begin {
        read_only: true,
        ..Begin::default()
    };
    let txn = ClientStore::new(client.clone()).begin(begin).await.ok()?;
    let catalog = catalog::load(&*txn, &Arc::new(Catalog::new(0, []))).await.ok()?;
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
