//! Workspaces over a store in memory, with thresholds so tiny that every mechanism is at work.
#![allow(clippy::unwrap_used)]

mod concurrent;
mod layers;
mod liveness;
mod loads;
mod memory;
mod model;
mod passing;
mod retry;
mod sharing;
mod staging;
mod store;
mod undo;
mod unpublished;

use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::liveness::Liveness;
use meridian_sql_ir::store::{Begin, KeyValue, Pages, Transaction, read_range};
use meridian_sql_ir::temp::TempSpace;
use meridian_sql_transaction::{Resources, Thresholds, Transactions, Workspace};

use self::store::TestStore;

const TINY: Thresholds = Thresholds {
    buffer_bytes: 600,
    commit_keys: 8,
    lease_ms: 60_000,
    owner_window_ms: 10_000,
};

fn liveness_of(store: &TestStore) -> Arc<Liveness> {
    let clock = store.clone();
    Liveness::new(Arc::new(store.clone()), Arc::new(move || clock.micros()), || ())
}

/// The transactions of one process.
fn process(store: &TestStore, temp_space: &Arc<TempSpace>) -> Arc<Transactions> {
    process_with(store, temp_space, liveness_of(store))
}

fn process_with(
    store: &TestStore,
    temp_space: &Arc<TempSpace>,
    liveness: Arc<Liveness>,
) -> Arc<Transactions> {
    let clock = store.clone();
    Transactions::new(Resources {
        store: Arc::new(store.clone()),
        clock: Arc::new(move || clock.micros()),
        liveness,
        budget: Arc::default(),
        temp_space: Some(temp_space.clone()),
        database: 0,
        thresholds: TINY,
    })
}

fn cluster() -> (TestStore, Arc<Transactions>) {
    let store = TestStore::default();
    let transactions = process(&store, &TempSpace::in_memory(u64::MAX));
    (store, transactions)
}

async fn begin(transactions: &Arc<Transactions>) -> Arc<Workspace> {
    transactions.begin(Begin::default(), Vec::new()).await.unwrap()
}

fn row(table: u32, id: u16) -> Bytes {
    [&keys::index(table, 1)[..], &id.to_be_bytes()].concat().into()
}

fn number(value: i64) -> Bytes {
    value.to_string().into()
}

fn parsed(value: &[u8]) -> i64 {
    std::str::from_utf8(value).unwrap().parse().unwrap()
}

async fn fill(txn: &dyn Transaction, table: u32, ids: std::ops::Range<u16>, value: i64) {
    for id in ids {
        txn.put(row(table, id), number(value)).await.unwrap();
    }
}

async fn values(txn: &dyn Transaction, table: u32) -> Vec<i64> {
    let rows = read_range(txn, keys::entries(table, 1)).await.unwrap();
    rows.iter().map(|(_, value)| parsed(value)).collect()
}

async fn drain(mut pages: Box<dyn Pages>) -> Vec<KeyValue> {
    let mut all = Vec::new();
    while let Some(page) = Some(pages.next().await.unwrap()).filter(|page| !page.is_empty()) {
        all.extend(page);
    }
    all
}
