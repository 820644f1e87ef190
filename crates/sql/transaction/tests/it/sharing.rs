//! Several layers of one table, from cluster version 17 on.

use std::sync::Arc;

use futures::poll;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::{Begin, Store, Transaction};
use meridian_sql_transaction::{Transactions, Workspace, listed_layers};
use meridian_types::LockMode;
use tokio::task::yield_now;

use crate::layers::{lost_on, small, sum};
use crate::passing::{commits_of, even_rows, is_listed, is_validating, publish, sharer};
use crate::store::TestStore;
use crate::{begin, cluster, number, row};

fn current_cluster() -> (TestStore, Arc<Transactions>) {
    let (store, transactions) = cluster();
    store.state().has_shared_layers = true;
    (store, transactions)
}

/// Sets ten odd rows to 100, and also these.
async fn batch(transactions: &Arc<Transactions>, others: &[u16]) -> Arc<Workspace> {
    let txn = begin(transactions).await;
    for id in (1..20).step_by(2).chain(others.iter().copied()) {
        txn.put(row(7, id), number(100)).await.unwrap();
    }
    txn
}

async fn published(store: &TestStore) -> usize {
    let txn = store.begin(Begin::default()).await.unwrap();
    let list = txn.get(vec![keys::layers()], false).await.unwrap().remove(0);
    listed_layers(list.as_ref()).unwrap().len()
}

/// Publishes it as the second layer, and folds none of its blocks.
async fn publish_second(store: &TestStore, txn: &Workspace) {
    let mut commit = txn.commit();
    while published(store).await < 2 {
        assert!(poll!(&mut commit).is_pending());
        yield_now().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_second_layer_folds_only_the_blocks_with_its_keys_whatever_the_size_of_the_first() {
    let mut commits = Vec::new();
    for rows in [20, 200] {
        for others in [&[][..], &[2, 30]] {
            let (store, transactions) = current_cluster();
            publish(&store, rows).await;
            commits.push(commits_of(&store, &*batch(&transactions, others).await).await);
            let expected = i64::from(rows) + 1_000 + 99 * others.len() as i64;
            assert_eq!((published(&store).await, sum(&transactions).await), (1, expected));
            transactions.fold_layers().await.unwrap();
            assert_eq!((published(&store).await, sum(&transactions).await), (0, expected));
        }
    }
    assert_eq!(commits[..2], commits[2..]);
}

#[tokio::test(start_paused = true)]
async fn a_second_layer_conflicts_with_a_block_that_its_snapshot_lacked() {
    for (id, is_conflict) in [(21, false), (22, true)] {
        let (store, transactions) = current_cluster();
        let txn = batch(&transactions, &[id]).await;
        publish(&store, 20).await;
        match is_conflict {
            true => assert_eq!(lost_on(txn.commit().await), Some(row(7, id))),
            false => txn.commit().await.unwrap(),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_range_from_two_layers_conflicts_with_its_writers_but_with_neither_fold() {
    for (written, is_conflict) in [(5, true), (6, true), (2, false), (13, false)] {
        let (store, transactions) = current_cluster();
        publish(&store, 20).await;
        publish_second(&store, &*batch(&transactions, &[]).await).await;
        let reader = small(&transactions, 99).await;
        let found = reader.get(vec![row(7, 4), row(7, 5)], false).await.unwrap();
        assert_eq!(found, [Some(number(1)), Some(number(100))]);
        assert_eq!(sum(&transactions).await, 1_020);
        reader.check_ranges(vec![(row(7, 3), row(7, 13))]).await.unwrap();
        small(&transactions, written).await.commit().await.unwrap();
        transactions.fold_layers().await.unwrap();
        match is_conflict {
            true => assert_eq!(lost_on(reader.commit().await), Some(row(7, written))),
            false => reader.commit().await.unwrap(),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_layer_with_a_staged_key_revokes_an_announcement() {
    for (id, is_staged) in [(21, false), (22, true)] {
        let (store, transactions) = current_cluster();
        let txn = even_rows(&store, 20).await;
        small(&transactions, 99).await.commit().await.unwrap();
        let mut commit = txn.commit();
        while !is_validating(&txn) {
            assert!(poll!(&mut commit).is_pending());
            yield_now().await;
        }
        batch(&transactions, &[id]).await.commit().await.unwrap();
        assert_eq!(is_listed(&store).await, !is_staged);
        match is_staged {
            true => assert_eq!(lost_on(commit.await), Some(row(7, id))),
            false => commit.await.unwrap(),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_second_layer_conflicts_with_the_staged_markers_of_its_rows() {
    for (id, is_conflict) in [(21, false), (22, true)] {
        let (store, transactions) = current_cluster();
        let txn = batch(&transactions, &[id]).await;
        txn.check_ranges(vec![keys::all_share_markers(7)]).await.unwrap();
        txn.narrow_markers(7, 1, false, Default::default(), Vec::new());
        let first = sharer(&store, LockMode::ForShare).await;
        let mut commit = first.commit();
        while published(&store).await == 0 {
            assert!(poll!(&mut commit).is_pending());
            yield_now().await;
        }
        drop(commit);
        let marker = keys::share_marker(&row(7, id), false, 9);
        match is_conflict {
            true => assert_eq!(lost_on(txn.commit().await), Some(marker)),
            false => txn.commit().await.unwrap(),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_layer_with_markers_sees_the_rows_of_an_earlier_layer() {
    let (store, _) = current_cluster();
    let txn = sharer(&store, LockMode::ForShare).await;
    publish(&store, 20).await;
    assert_eq!(lost_on(txn.commit().await), Some(row(7, 0)));
}
