//! Commits beside announced and published layers, from cluster version 14 on.

use std::sync::Arc;
use std::time::Duration;

use futures::poll;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::{Begin, Store, Transaction, Validation};
use meridian_sql_ir::temp::TempSpace;
use meridian_sql_transaction::{
    CommitPhase, CommitSettings, Transactions, Workspace, has_no_layers, listed_layers,
};
use meridian_sql_types::error::state;
use meridian_types::{Key, Lock, LockMode};
use tokio::task::yield_now;

use crate::layers::{lost_on, small, sum};
use crate::store::{Fault, TestStore};
use crate::{begin, cluster, fill, number, process, row};

fn current_cluster() -> (TestStore, Arc<Transactions>) {
    let (store, transactions) = cluster();
    store.state().has_large_data = true;
    (store, transactions)
}

/// Sets so many even rows to 1, in another process. Each block has two of them.
pub async fn even_rows(store: &TestStore, rows: u16) -> Arc<Workspace> {
    let txn = begin(&process(store, &TempSpace::in_memory(u64::MAX))).await;
    for id in 0..rows {
        txn.put(row(7, 2 * id), number(1)).await.unwrap();
    }
    txn
}

pub async fn is_listed(store: &TestStore) -> bool {
    let txn = store.begin(Begin::default()).await.unwrap();
    !has_no_layers(txn.get(vec![keys::layers()], false).await.unwrap()[0].as_ref())
}

/// Publishes the even rows, and folds none.
pub async fn publish(store: &TestStore, rows: u16) {
    let txn = even_rows(store, rows).await;
    let mut commit = txn.commit();
    while !store.keys().contains(&keys::layers()) {
        assert!(poll!(&mut commit).is_pending());
        yield_now().await;
    }
}

/// How many commits of the store the commit of a transaction takes.
pub async fn commits_of(store: &TestStore, txn: &Workspace) -> usize {
    let before = store.state().commits;
    txn.commit().await.unwrap();
    store.state().commits - before
}

pub fn is_validating(txn: &Workspace) -> bool {
    txn.progress()
        .is_some_and(|progress| progress.phase == CommitPhase::Validating)
}

#[tokio::test(start_paused = true)]
async fn a_writer_folds_only_the_block_with_its_key_whatever_the_size_of_the_layer() {
    for rows in [20, 200] {
        let (store, transactions) = current_cluster();
        let older = small(&transactions, 5).await;
        publish(&store, rows).await;
        assert_eq!(commits_of(&store, &older).await, 1);
        for (id, commits) in [(1, 1), (2, 2), (0, 1)] {
            let txn = small(&transactions, id).await;
            assert_eq!(commits_of(&store, &txn).await, commits, "{id}");
        }
        assert_eq!(sum(&transactions).await, i64::from(rows) + 398);
        transactions.fold_layers().await.unwrap();
        assert_eq!(sum(&transactions).await, i64::from(rows) + 398);
    }
}

#[tokio::test(start_paused = true)]
async fn an_older_snapshot_conflicts_with_a_block_that_is_not_folded() {
    let (store, transactions) = current_cluster();
    let (writer, reader) = (small(&transactions, 4).await, small(&transactions, 99).await);
    reader.check_ranges(vec![(row(7, 9), row(7, 11))]).await.unwrap();
    publish(&store, 20).await;
    assert_eq!(lost_on(writer.commit().await), Some(row(7, 4)));
    assert_eq!(lost_on(reader.commit().await), Some(row(7, 10)));
}

#[tokio::test(start_paused = true)]
async fn a_range_from_a_layer_conflicts_with_its_writers_but_not_with_the_fold() {
    for (written, is_conflict) in [(5, true), (6, true), (2, false), (13, false)] {
        for is_removed in [false, true] {
            let (store, transactions) = current_cluster();
            publish(&store, 20).await;
            let reader = small(&transactions, 99).await;
            reader.check_ranges(vec![(row(7, 3), row(7, 13))]).await.unwrap();
            small(&transactions, written).await.commit().await.unwrap();
            if is_removed {
                transactions.fold_layers().await.unwrap();
            }
            match is_conflict {
                true => assert_eq!(lost_on(reader.commit().await), Some(row(7, written))),
                false => reader.commit().await.unwrap(),
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_not_heard_of_the_raise_sees_the_writers_that_have_passed() {
    let (store, transactions) = cluster();
    publish(&store, 20).await;
    let late = small(&transactions, 4).await;
    store.state().has_large_data = true;
    small(&transactions, 4).await.commit().await.unwrap();
    assert!(is_listed(&store).await);
    store.state().has_large_data = false;
    assert_eq!(lost_on(late.commit().await), Some(row(7, 4)));
    assert!(!is_listed(&store).await);
}

#[tokio::test(start_paused = true)]
async fn a_schema_change_waits_for_the_whole_fold() {
    let (store, transactions) = current_cluster();
    publish(&store, 20).await;
    let txn = begin(&transactions).await;
    txn.put(keys::table_version(7), number(0)).await.unwrap();
    txn.commit().await.unwrap();
    assert!(!is_listed(&store).await);
}

/// The store has no locks, so nothing stops these writers.
#[tokio::test(start_paused = true)]
async fn a_large_commit_succeeds_though_another_row_is_written_after_each_of_its_steps() {
    let (store, transactions) = current_cluster();
    let txn = even_rows(&store, 20).await;
    let mut commit = txn.commit();
    let writers = async {
        loop {
            let writer = small(&transactions, 5).await;
            writer.commit().await.unwrap();
            tokio::time::sleep(Duration::from_millis(1)).await;
            if let std::task::Poll::Ready(committed) = poll!(&mut commit) {
                return committed;
            }
        }
    };
    writers.await.unwrap();
    assert_eq!(sum(&transactions).await, 120);
    assert!(!is_listed(&store).await);
}

/// Commits so many even rows, after another transaction has written their table.
async fn commit_beside_writer(store: &TestStore, transactions: &Arc<Transactions>, rows: u16) {
    let txn = even_rows(store, rows).await;
    small(transactions, 5).await.commit().await.unwrap();
    txn.commit().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_commit_leaves_only_a_slow_fold_behind() {
    let (store, transactions) = current_cluster();
    even_rows(&store, 200).await.commit().await.unwrap();
    assert!(!is_listed(&store).await);

    let (store, transactions_beside) = current_cluster();
    commit_beside_writer(&store, &transactions_beside, 200).await;
    assert!(is_listed(&store).await);
    assert_eq!(sum(&transactions_beside).await, sum(&transactions).await + 100);
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(!is_listed(&store).await);
    assert_eq!(sum(&transactions_beside).await, sum(&transactions).await + 100);
}

#[tokio::test(start_paused = true)]
async fn a_commit_with_a_lock_timeout_awaits_its_slow_fold() {
    let (store, transactions) = current_cluster();
    let txn = even_rows(&store, 200).await;
    small(&transactions, 5).await.commit().await.unwrap();
    txn.begin_commit(CommitSettings {
        lock_timeout_ms: 1,
        ..CommitSettings::default()
    });
    txn.commit().await.unwrap();
    assert_eq!((sum(&transactions).await, is_listed(&store).await), (300, false));
}

#[tokio::test(start_paused = true)]
async fn lock_timeout_ends_the_wait_for_a_fold_only_if_the_waiter_stops_writers() {
    for stops_writers in [false, true] {
        let (store, transactions) = current_cluster();
        publish(&store, 20).await;
        let txn = begin(&transactions).await;
        txn.put(keys::table_version(7), number(0)).await.unwrap();
        txn.begin_commit(CommitSettings {
            lock_timeout_ms: 1,
            stops_writers,
            ..CommitSettings::default()
        });
        // The fold backs off after each of these.
        store.state().faults.extend([Some(Fault::Aborted); 8]);
        let code = txn.commit().await.err().map(|error| error.code);
        assert_eq!(code, stops_writers.then_some(state::LOCK_NOT_AVAILABLE));
    }
}

#[tokio::test(start_paused = true)]
async fn lock_timeout_ends_the_wait_for_a_fold_once_the_commit_has_locked_all_its_rows() {
    let (store, transactions) = current_cluster();
    store.state().has_lockers = true;
    store.state().fails_listings = true;
    let txn = begin(&transactions).await;
    fill(&*txn, 7, 100..120, 3).await;
    txn.begin_commit(CommitSettings {
        lock_timeout_ms: 1,
        ..CommitSettings::default()
    });
    let mut commit = txn.commit();
    while store.state().row_locks == 0 {
        assert!(poll!(&mut commit).is_pending());
        yield_now().await;
    }
    publish(&store, 20).await;
    store.state().faults.extend([Some(Fault::Aborted); 8]);
    assert_eq!(commit.await.unwrap_err().code, state::LOCK_NOT_AVAILABLE);
}

#[tokio::test(start_paused = true)]
async fn a_commit_awaits_its_slow_fold_if_another_table_has_a_layer() {
    let (store, transactions) = current_cluster();
    let other = begin(&transactions).await;
    fill(&*other, 8, 0..20, 3).await;
    let mut commit = other.commit();
    while !store.keys().contains(&keys::layers()) {
        assert!(poll!(&mut commit).is_pending());
        yield_now().await;
    }
    drop(commit);
    commit_beside_writer(&store, &transactions, 200).await;
    let txn = store.begin(Begin::default()).await.unwrap();
    let list = txn.get(vec![keys::layers()], false).await.unwrap().remove(0);
    let layers = listed_layers(list.as_ref()).unwrap();
    assert!(
        matches!(&layers[..], [(_, tables)] if *tables == [8]),
        "{layers:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn only_a_writer_of_a_staged_key_revokes_an_announcement() {
    for (id, is_staged) in [(5, false), (6, true)] {
        let (store, transactions) = current_cluster();
        let (txn, older) = (even_rows(&store, 20).await, small(&transactions, id).await);
        small(&transactions, 1).await.commit().await.unwrap();
        let mut commit = txn.commit();
        while !is_validating(&txn) {
            assert!(poll!(&mut commit).is_pending());
            yield_now().await;
        }
        assert_eq!(commits_of(&store, &older).await, 1);
        assert_eq!(
            (sum(&transactions).await, is_listed(&store).await),
            (200, !is_staged)
        );
        match is_staged {
            true => assert_eq!(lost_on(commit.await), Some(row(7, id))),
            false => commit.await.unwrap(),
        }
        assert!(!is_listed(&store).await);
    }
}

#[tokio::test(start_paused = true)]
async fn the_announcement_of_a_cancelled_commit_ends_with_its_lease() {
    let (store, transactions) = current_cluster();
    let txn = even_rows(&store, 20).await;
    small(&transactions, 1).await.commit().await.unwrap();
    let mut commit = txn.commit();
    while !is_validating(&txn) {
        assert!(poll!(&mut commit).is_pending());
        yield_now().await;
    }
    transactions.fold_layers().await.unwrap();
    assert!(is_listed(&store).await);
    drop(commit);
    txn.rollback().await;
    transactions.fold_layers().await.unwrap();
    assert_eq!((sum(&transactions).await, is_listed(&store).await), (100, false));
}

#[tokio::test(start_paused = true)]
async fn a_layer_conflicts_only_with_the_markers_of_its_own_rows() {
    let cases = [(5, false), (5, true), (6, false), (6, true)].into_iter();
    for ((id, is_announced), is_checked) in cases.flat_map(|case| [(case, true), (case, false)]) {
        let (store, transactions) = current_cluster();
        let txn = even_rows(&store, 20).await;
        txn.check_ranges(vec![keys::all_share_markers(7)]).await.unwrap();
        txn.narrow_markers(7, 1, false, Default::default(), Vec::new());
        small(&transactions, 1).await.commit().await.unwrap();
        let mut commit = txn.commit();
        while is_announced && !is_validating(&txn) {
            assert!(poll!(&mut commit).is_pending());
            yield_now().await;
        }
        let (sharer, marker) = (
            begin(&transactions).await,
            keys::share_marker(&row(7, id), false, 9),
        );
        if is_checked {
            sharer.check_at_commit(row(7, id)).await.unwrap();
        }
        sharer.delete(marker.clone()).await.unwrap();
        sharer.commit().await.unwrap();
        match id {
            6 => assert_eq!(lost_on(commit.await), Some(marker)),
            _ => commit.await.unwrap(),
        }
    }
}

/// Row `n` of table 8 refers to row `n` of table 7.
#[tokio::test(start_paused = true)]
async fn a_purge_conflicts_only_with_references_to_its_own_rows() {
    for (id, is_announced) in [(5, false), (5, true), (6, false), (6, true)] {
        for checked in [keys::guard(&row(7, id)), row(7, id)] {
            let (store, transactions) = current_cluster();
            let (txn, mut ranges) = (even_rows(&store, 20).await, Vec::new());
            for gone in (0..40).step_by(2) {
                txn.delete(keys::guard(&row(7, gone))).await.unwrap();
                ranges.push((row(8, gone), row(8, gone + 1)));
            }
            assert!(txn.check_references(7, &ranges, false));
            let (early, late) = (begin(&transactions).await, begin(&transactions).await);
            early.put(row(8, 1), number(0)).await.unwrap();
            early.commit().await.unwrap();
            let mut commit = txn.commit();
            while is_announced && !is_validating(&txn) {
                assert!(poll!(&mut commit).is_pending());
                yield_now().await;
            }
            late.check_at_commit(checked).await.unwrap();
            late.put(row(8, id), number(0)).await.unwrap();
            late.commit().await.unwrap();
            match id {
                6 => assert_eq!(lost_on(commit.await), Some(row(8, id))),
                _ => commit.await.unwrap(),
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn references_to_a_table_without_a_layer_are_plain_checks() {
    for (fit, id, is_conflict) in [(true, 5, false), (true, 6, true), (false, 6, true)] {
        let (store, transactions) = current_cluster();
        let (txn, other) = (even_rows(&store, 20).await, begin(&transactions).await);
        assert!(txn.check_references(9, &[(row(8, 4), row(8, 5)), (row(8, 6), row(8, 7))], fit));
        other.put(row(8, id), number(0)).await.unwrap();
        other.commit().await.unwrap();
        assert_eq!(txn.commit().await.is_err(), is_conflict);
    }
}

#[tokio::test(start_paused = true)]
async fn a_busy_process_asks_the_fold_once_and_the_request_ends_with_the_layer() {
    let (store, transactions) = current_cluster();
    let is_asked = || store.keys().iter().any(|key| keys::index_of(key) == Some(3));
    publish(&store, 20).await;
    let before = store.state().commits;
    for _ in 0..40 {
        small(&transactions, 1).await.commit().await.unwrap();
    }
    assert_eq!(store.state().commits - before, 41);
    assert!(is_asked());
    transactions.fold_layers().await.unwrap();
    assert!(!is_asked());
}

/// Has shared locks on 20 even rows. No owner knows them, as after a fault.
pub async fn sharer(store: &TestStore, mode: LockMode) -> Arc<Workspace> {
    let txn = begin(&process(store, &TempSpace::in_memory(u64::MAX))).await;
    for half in 0..20 {
        let key = row(7, 2 * half);
        let marker = keys::share_marker(&key, mode == LockMode::ForKeyShare, 9);
        txn.delete(marker).await.unwrap();
        txn.check_marked_row(key, mode, txn.first_snapshot());
    }
    txn
}

#[tokio::test(start_paused = true)]
async fn many_marked_rows_conflict_only_with_their_own_writers() {
    for mode in [LockMode::ForShare, LockMode::ForKeyShare] {
        let (store, transactions) = current_cluster();
        let txn = sharer(&store, mode).await;
        small(&transactions, 5).await.commit().await.unwrap();
        txn.commit().await.unwrap();
        let txn = sharer(&store, mode).await;
        small(&transactions, 6).await.commit().await.unwrap();
        assert_eq!(lost_on(txn.commit().await), Some(row(7, 6)));
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_change_that_a_staged_marker_excludes_revokes_its_announcement() {
    for (mode, id, removes_key, is_excluded) in [
        (LockMode::ForShare, 5, true, false),
        (LockMode::ForShare, 6, false, true),
        (LockMode::ForKeyShare, 6, false, false),
        (LockMode::ForKeyShare, 6, true, true),
    ] {
        let (store, transactions) = current_cluster();
        store.state().has_ordered_layers = true;
        let (txn, writer) = (sharer(&store, mode).await, small(&transactions, id).await);
        writer
            .check_ranges(vec![keys::all_share_markers(7)])
            .await
            .unwrap();
        writer.narrow_markers(7, 1, removes_key, Default::default(), Vec::new());
        small(&transactions, 1).await.commit().await.unwrap();
        let mut commit = txn.commit();
        while !is_validating(&txn) {
            assert!(poll!(&mut commit).is_pending());
            yield_now().await;
        }
        writer.commit().await.unwrap();
        assert_eq!(is_listed(&store).await, !is_excluded);
        match is_excluded {
            true => assert_eq!(lost_on(commit.await), Some(row(7, id))),
            false => commit.await.unwrap(),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_second_large_commit_does_not_wait_for_a_fold_that_stands_still() {
    let (store, transactions) = current_cluster();
    publish(&store, 20).await;
    store.state().faults.push_back(Some(Fault::Died));
    let limit = Duration::from_secs(5);
    assert!(
        tokio::time::timeout(limit, transactions.fold_layers())
            .await
            .is_err()
    );
    let txn = begin(&transactions).await;
    fill(&*txn, 7, 0..20, 3).await;
    tokio::time::timeout(limit, txn.commit()).await.unwrap().unwrap();
    assert_eq!((sum(&transactions).await, is_listed(&store).await), (70, false));
}

#[tokio::test(start_paused = true)]
async fn a_layer_is_folded_before_a_lock_that_stops_the_writers_of_its_table() {
    let (store, transactions) = current_cluster();
    publish(&store, 20).await;
    let txn = begin(&transactions).await;
    for (table, mode, stays) in [
        (8, LockMode::Share, true),
        (7, LockMode::RowExclusive, true),
        (7, LockMode::Share, false),
    ] {
        let key = Key(keys::table_version(table));
        txn.await_folds(&[Lock { key, mode }], 0).await.unwrap();
        assert_eq!(is_listed(&store).await, stays);
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_read_set_conflicts_only_on_the_guards_of_its_own_parents() {
    for (id, is_referenced) in [(5, false), (6, true)] {
        let (_store, transactions) = current_cluster();
        let (txn, remover) = (small(&transactions, 1).await, begin(&transactions).await);
        for half in 0..7_600 {
            txn.check_key_since(keys::guard(&row(8, 2 * half)), txn.first_snapshot());
        }
        let guard = keys::guard(&row(8, id));
        assert!(txn.usage(&guard).await.unwrap().since.is_some());
        remover.delete(guard.clone()).await.unwrap();
        remover.commit().await.unwrap();
        match is_referenced {
            true => assert_eq!(lost_on(txn.commit().await), Some(guard)),
            false => txn.commit().await.unwrap(),
        }
    }
}
