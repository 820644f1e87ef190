//! What the buffer of a transaction keeps in memory.

use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::store::Transaction;
use meridian_sql_transaction::{Resources, Thresholds, Transactions};
use meridian_sql_types::memory::Budget;

use crate::store::TestStore;
use crate::{begin, liveness_of, row, values};

#[tokio::test]
async fn a_row_does_not_keep_the_block_of_its_replaced_neighbours() {
    const BLOCK_BYTES: usize = 2_048;
    let (store, budget) = (TestStore::default(), Arc::new(Budget::new(1 << 30)));
    let clock = store.clone();
    let transactions = Transactions::new(Resources {
        store: Arc::new(store.clone()),
        clock: Arc::new(move || clock.micros()),
        liveness: liveness_of(&store),
        budget: budget.clone(),
        temp_space: None,
        database: 0,
        thresholds: Thresholds::default(),
    });
    let txn = begin(&transactions).await;
    let block: Arc<[u8]> = vec![b'0'; BLOCK_BYTES].into();
    for id in 1..=1_000 {
        let mut rest = Bytes::from_owner(block.clone());
        txn.put(row(7, id), rest.split_to(8)).await.unwrap();
        while !rest.is_empty() {
            txn.put(row(7, 0), rest.split_to(510)).await.unwrap();
        }
        // Memory is counted in steps of 256 KiB.
        assert!(Arc::strong_count(&block) * BLOCK_BYTES < budget.used() + (300 << 10));
    }
    assert!(Arc::strong_count(&block) < 300);
    assert_eq!(values(&*txn, 7).await, [0; 1_001]);
}
