//! When the chunks before a large commit give way to clients.

use std::sync::Arc;

use futures::poll;
use meridian_sql_ir::store::Transaction;
use meridian_sql_ir::temp::TempSpace;
use meridian_sql_transaction::{CommitSettings, Workspace};
use tokio::task::yield_now;

use crate::store::TestStore;
use crate::unpublished::filled;
use crate::{begin, cluster, fill, number, process, row};

/// Commits a row in another process.
async fn write_elsewhere(store: &TestStore, table: u32) {
    let writer = begin(&process(store, &TempSpace::in_memory(u64::MAX))).await;
    writer.put(row(table, 999), number(1)).await.unwrap();
    writer.commit().await.unwrap();
}

/// A resubmission may also pause, but only once.
async fn is_throttled(store: &TestStore, txn: &Workspace) -> bool {
    store.state().has_lockers = true;
    txn.commit().await.unwrap();
    store.state().pauses > 1
}

#[tokio::test(start_paused = true)]
async fn a_layer_gives_way_to_recent_writers_of_its_tables_in_other_processes() {
    for (table, age_seconds, gives_way) in [(7, 0, true), (8, 0, false), (7, 2, false)] {
        let (store, transactions) = cluster();
        // The snapshot has this one.
        write_elsewhere(&store, 7).await;
        let txn = begin(&transactions).await;
        fill(&*txn, 7, 0..40, 1).await;
        write_elsewhere(&store, table).await;
        store.pass(age_seconds);
        assert_eq!(
            is_throttled(&store, &txn).await,
            gives_way,
            "{table} {age_seconds}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn unpublished_chunks_give_way_to_such_writers_but_not_to_each_other() {
    for (table, gives_way) in [(7, true), (8, false)] {
        let (store, _transactions, txn) = filled(15, 20).await;
        write_elsewhere(&store, table).await;
        assert_eq!(is_throttled(&store, &txn).await, gives_way, "{table}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_layer_gives_way_to_any_client_of_its_process_unless_it_locks_a_table() {
    for locks_table in [false, true] {
        let (store, transactions) = cluster();
        let (txn, client) = (begin(&transactions).await, begin(&transactions).await);
        fill(&*txn, 7, 0..40, 1).await;
        txn.note_stopped_writers(locks_table);
        let mut commit = txn.commit();
        // Its lease, and its first chunk.
        while store.state().commits < 2 {
            assert!(poll!(&mut commit).is_pending());
            yield_now().await;
        }
        client.put(row(8, 0), number(1)).await.unwrap();
        client.begin_commit(CommitSettings {
            catalog: Some(Arc::default()),
            ..CommitSettings::default()
        });
        client.commit().await.unwrap();
        commit.await.unwrap();
        assert_eq!(store.state().pauses > 0, !locks_table);
    }
}
