//! Large and small transfers between the same accounts, in a store without locks: the fences and
//! the checks alone must keep them apart.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use meridian_sql_ir::store::Transaction;
use meridian_sql_ir::temp::TempSpace;
use meridian_sql_transaction::Transactions;
use meridian_sql_types::error::state;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::store::{Fault, TestStore};
use crate::{begin, fill, number, parsed, process, row, values};

const TABLES: [u32; 2] = [7, 9];
const ACCOUNTS: u16 = 40;

async fn total(txn: &dyn Transaction) -> i64 {
    let mut total = 0;
    for table in TABLES {
        total += values(txn, table).await.iter().sum::<i64>();
    }
    total
}

async fn client(seed: u64, store: &TestStore, transactions: Arc<Transactions>, large: &AtomicUsize) {
    let rng = &mut SmallRng::seed_from_u64(seed);
    for _ in 0..15 {
        let (txn, transfers) = (
            begin(&transactions).await,
            if rng.random_ratio(1, 3) { 7 } else { 1 },
        );
        assert_eq!(total(&*txn).await, 0, "seed {seed}");
        // Layers of one table can both commit only if their accounts differ.
        let (first, step) = match store.state().has_shared_layers {
            true => (rng.random_range(0..2), 2),
            false => (0, 1),
        };
        for _ in 0..transfers {
            let amount = rng.random_range(1..100);
            for change in [amount, -amount] {
                let key = row(
                    TABLES[usize::from(rng.random_ratio(1, 4))],
                    first + step * rng.random_range(0..ACCOUNTS / step),
                );
                let old = txn
                    .get(vec![key.clone()], false)
                    .await
                    .unwrap()
                    .remove(0)
                    .unwrap();
                txn.put(key, number(parsed(&old) + change)).await.unwrap();
            }
            if rng.random_ratio(1, 8) {
                txn.refresh(0).await.unwrap();
            }
        }
        match rng.random_range(0..12) {
            0 => store.pass(20),
            1 => store
                .state()
                .faults
                .extend([None, Some(Fault::Aborted), None, Some(Fault::AnswerLost)]),
            2..5 => tokio::time::sleep(Duration::from_millis(rng.random_range(1..9))).await,
            _ => {}
        }
        match txn.commit().await {
            Ok(()) => _ = large.fetch_add(usize::from(transfers > 1), Relaxed),
            Err(error) if error.code == state::TRANSACTION_RESOLUTION_UNKNOWN => {}
            Err(error) => {
                assert_eq!(error.code, state::SERIALIZATION_FAILURE, "seed {seed}: {error}");
                txn.rollback().await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn every_snapshot_has_the_same_total() {
    let large = AtomicUsize::new(0);
    for seed in 0..36 {
        let (store, space) = (TestStore::default(), TempSpace::in_memory(u64::MAX));
        store.state().has_large_data = seed >= 12;
        store.state().has_shared_layers = seed >= 24;
        let txn = begin(&process(&store, &space)).await;
        for table in TABLES {
            fill(&*txn, table, 0..ACCOUNTS, 0).await;
        }
        txn.commit().await.unwrap();
        let clients =
            (0..4).map(|number| client(seed * 10 + number, &store, process(&store, &space), &large));
        futures::future::join_all(clients).await;
        assert_eq!(
            total(&*begin(&process(&store, &space)).await).await,
            0,
            "seed {seed}"
        );
    }
    assert!(large.load(Relaxed) > 45, "{large:?}");
}
