//! Large commits that write the rows of a new table without a layer (R29a).

use std::sync::Arc;

use futures::future::join;
use meridian_sql_ir::catalog::{Catalog, Object, PUBLIC, Table, keys};
use meridian_sql_ir::store::{Begin, Store, Transaction};
use meridian_sql_transaction::{CommitSettings, Transactions, Workspace};
use meridian_sql_types::Oid;
use meridian_sql_types::error::state;

use crate::layers::{lost_on, small};
use crate::store::{Fault, TestStore};
use crate::{begin, cluster, fill, number, row, values};

/// The storage id of the new table.
const NEW: u32 = 20_000;

/// A transaction that has filled the new table, and is about to commit.
pub async fn filled(version: u32, rows: u16) -> (TestStore, Arc<Transactions>, Arc<Workspace>) {
    let (store, transactions) = cluster();
    store.state().has_large_data = version >= 14;
    store.state().has_ordered_layers = version >= 15;
    let txn = begin(&transactions).await;
    fill(&*txn, NEW, 0..rows, 1).await;
    begin_attempt(&txn).await;
    (store, transactions, txn)
}

/// A row of another table stands for the version of the catalog, which each attempt writes.
async fn begin_attempt(txn: &Workspace) {
    let committed = Catalog::default();
    let mut own = committed.clone();
    own.insert(Object::Table(Table::new(
        Oid(NEW),
        PUBLIC,
        "new".to_owned(),
        "me".to_owned(),
    )));
    txn.begin_commit(CommitSettings::default());
    txn.declare_catalog(&committed, &own);
    txn.put(row(7, 0), number(1)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_new_table_takes_a_layer_before_cluster_version_15() {
    for version in [14, 15] {
        let (store, transactions, txn) = filled(version, 20).await;
        txn.commit().await.unwrap();
        assert_eq!(store.keys().contains(&keys::next_ahead()), version == 14);
        assert_eq!(values(&*begin(&transactions).await, NEW).await, [1; 20]);
    }
}

#[tokio::test(start_paused = true)]
async fn no_lost_answer_leaves_published_rows_marked_as_garbage() {
    // The mark and ten chunks precede the commit.
    let last = 11;
    for step in 0..=last {
        let (store, transactions, txn) = filled(15, 20).await;
        store.state().faults.resize(step, None);
        store.state().faults.push_back(Some(Fault::AnswerLost));
        assert_eq!(txn.commit().await.is_ok(), step < last, "{step}");
        txn.rollback().await;
        transactions.end_leases().await.unwrap();
        assert!(!store.keys().contains(&keys::garbage(NEW)), "{step}");
        assert_eq!(values(&*begin(&transactions).await, NEW).await, [1; 20]);
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_written_once_the_mark_has_another_stamp() {
    let (store, transactions, txn) = filled(15, 100).await;
    let take_over = async {
        while store.state().commits < 2 {
            tokio::task::yield_now().await;
        }
        let other = store.begin(Begin::default()).await.unwrap();
        other.put(keys::garbage(NEW), number(1)).await.unwrap();
        other.commit().await.unwrap();
        store.state().commits
    };
    let (committed, commits) = join(txn.commit(), take_over).await;
    assert_eq!(
        committed.unwrap_err().code,
        state::OBJECT_NOT_IN_PREREQUISITE_STATE
    );
    txn.rollback().await;
    // The chunks in flight hold the lease.
    store.sleep(10_000).await;
    transactions.end_leases().await.unwrap();
    assert_eq!(store.state().commits, commits);
}

/// Lets the present attempt lose, and begins the next one.
async fn redo(transactions: &Arc<Transactions>, txn: &Workspace) {
    small(transactions, 0).await.commit().await.unwrap();
    assert_eq!(lost_on(txn.commit().await), Some(row(7, 0)));
    assert!(txn.rebase(None).await.unwrap());
    begin_attempt(txn).await;
}

#[tokio::test(start_paused = true)]
async fn a_redo_does_not_take_its_own_chunks_for_committed_rows() {
    let (store, transactions, txn) = filled(15, 20).await;
    redo(&transactions, &txn).await;
    assert!(store.keys().contains(&row(NEW, 0)));
    let found = txn.committed().get(vec![row(NEW, 0), row(7, 0)], false).await;
    assert_eq!(found.unwrap(), [None, Some(number(100))]);
    let commits = store.state().commits;
    txn.commit().await.unwrap();
    assert_eq!(store.state().commits, commits + 1);
}

#[tokio::test(start_paused = true)]
async fn the_rows_of_its_own_load_are_no_committed_rows() {
    let (_store, transactions) = cluster();
    let txn = begin(&transactions).await;
    let storage = txn.begin_bulk_load().await.unwrap().unwrap();
    fill(&*txn, storage, 0..20, 1).await;
    txn.flush_loads().await.unwrap();
    let found = txn.committed().get(vec![row(storage, 0)], false).await;
    assert!(found.unwrap()[0].is_none());
}

#[tokio::test(start_paused = true)]
async fn a_redo_with_other_rows_does_not_publish_the_earlier_chunks() {
    let (store, transactions, txn) = filled(15, 20).await;
    txn.put(row(NEW, 0), number(2)).await.unwrap();
    redo(&transactions, &txn).await;
    txn.put(row(NEW, 0), number(3)).await.unwrap();
    assert_eq!(lost_on(txn.commit().await), None);
    assert!(store.keys().contains(&keys::garbage(NEW)));
}

#[tokio::test(start_paused = true)]
async fn each_attempt_may_delete_all_rows() {
    let (store, transactions, txn) = filled(15, 20).await;
    for is_refused in [true, false] {
        for id in 0..20 {
            txn.delete(row(NEW, id)).await.unwrap();
        }
        if is_refused {
            redo(&transactions, &txn).await;
        }
    }
    txn.commit().await.unwrap();
    assert_eq!(store.keys(), [row(7, 0)]);
}
