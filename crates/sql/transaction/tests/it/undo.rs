//! Large inserts beneath undo layers, from cluster version 18 on.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::poll;
use meridian_sql_ir::catalog::{Catalog, keys};
use meridian_sql_ir::store::Transaction;
use meridian_sql_ir::temp::TempSpace;
use meridian_sql_transaction::{CommitSettings, Transactions, Workspace};
use meridian_sql_types::SqlResult;
use meridian_types::{Key, Lock, LockMode};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::task::yield_now;

use crate::layers::{lost_on, small, sum};
use crate::passing::{even_rows, is_listed};
use crate::store::{Fault, TestStore};
use crate::{begin, cluster, fill, number, process, row, values};

const ROWS: u16 = 20;

fn current_cluster() -> (TestStore, Arc<Transactions>) {
    let (store, transactions) = cluster();
    store.state().has_undo_layers = true;
    (store, transactions)
}

/// Only the commits of sessions, which know a catalog, have undo layers.
fn settings() -> CommitSettings {
    CommitSettings {
        catalog: Some(Arc::new(Catalog::new(0, Vec::new()))),
        ..CommitSettings::default()
    }
}

fn commit(txn: &Workspace) -> BoxFuture<'_, SqlResult<()>> {
    txn.begin_commit(settings());
    txn.commit()
}

fn stored_rows(store: &TestStore) -> usize {
    let rows = store
        .keys()
        .into_iter()
        .filter(|key| keys::storage(key) == Some(7));
    rows.filter(|key| keys::index_of(key) == Some(1)).count()
}

/// Polls a commit until so many rows are in their places, and lets its chunks arrive.
async fn fill_until(store: &TestStore, load: &mut (impl Future + Unpin), rows: u16) {
    while stored_rows(store) < usize::from(rows) {
        assert!(poll!(&mut *load).is_pending());
        yield_now().await;
    }
    tokio::time::sleep(Duration::from_millis(1)).await;
}

/// What the collector does with the leases of a dead process.
async fn end_leases(store: &TestStore, transactions: &Arc<Transactions>) {
    for mark in store
        .keys()
        .into_iter()
        .filter(|key| keys::garbage_storage(key).is_some())
    {
        let collector = begin(transactions).await;
        collector.delete(mark).await.unwrap();
        collector.commit().await.unwrap();
    }
}

/// What a session does if a commit is refused on a key that no statement has used.
async fn redo(txn: &Workspace) -> SqlResult<()> {
    assert!(txn.rebase(None).await.unwrap());
    commit(txn).await
}

#[tokio::test(start_paused = true)]
async fn an_insert_writes_its_values_once_and_is_hidden_until_its_commit() {
    for (has_undo_layers, copies) in [(true, 1), (false, 2)] {
        let (store, transactions) = cluster();
        store.state().has_shared_layers = true;
        store.state().has_undo_layers = has_undo_layers;
        commit(&*small(&transactions, 5).await).await.unwrap();
        let (txn, rng) = (begin(&transactions).await, &mut SmallRng::seed_from_u64(0));
        for id in 0..ROWS {
            let value: Vec<u8> = (0..10_000).map(|_| rng.random()).collect();
            txn.put(row(7, 2 * id), value.into()).await.unwrap();
        }
        let mut load = commit(&txn);
        if has_undo_layers {
            fill_until(&store, &mut load, ROWS + 1).await;
            transactions.fold_layers().await.unwrap();
            assert_eq!(sum(&transactions).await, 100);
        }
        load.await.unwrap();
        assert_eq!(store.written_bytes() / 200_000, copies);
        assert_eq!((stored_rows(&store), is_listed(&store).await), (21, false));
    }
}

#[tokio::test(start_paused = true)]
async fn beside_a_client_its_chunks_pause_by_their_bytes() {
    for (bytes, pauses) in [(10, false), (60_000, true)] {
        let (store, transactions) = current_cluster();
        let txn = begin(&transactions).await;
        for id in 0..ROWS {
            txn.put(row(7, 2 * id), vec![1; bytes].into()).await.unwrap();
        }
        let mut load = commit(&txn);
        fill_until(&store, &mut load, 1).await;
        commit(&*small(&transactions, 99).await).await.unwrap();
        // This clock advances only while all tasks sleep.
        let began = tokio::time::Instant::now();
        load.await.unwrap();
        assert_eq!(began.elapsed() > Duration::from_millis(5), pauses, "{bytes}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_that_exists_is_never_hidden_or_rolled_back() {
    for id in [0, 2, 38] {
        let (store, transactions) = current_cluster();
        commit(&*small(&transactions, id).await).await.unwrap();
        let txn = even_rows(&store, ROWS).await;
        let mut load = commit(&txn);
        while poll!(&mut load).is_pending() {
            assert!([100, 20].contains(&sum(&transactions).await));
        }
        assert_eq!(sum(&transactions).await, 20);
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_conflicts_with_the_commit_of_the_keys_that_were_hidden_from_it() {
    for (id, is_conflict) in [(4, true), (38, true), (5, false)] {
        for takes_new_snapshot in [false, true] {
            let (store, transactions) = current_cluster();
            let txn = even_rows(&store, ROWS).await;
            let mut load = commit(&txn);
            fill_until(&store, &mut load, 1).await;
            let writer = begin(&transactions).await;
            fill_until(&store, &mut load, ROWS).await;
            writer.refresh(0).await.unwrap();
            writer.put(row(7, id), number(100)).await.unwrap();
            let reader = small(&transactions, 99).await;
            reader
                .check_ranges(vec![(row(7, id), row(7, id + 1))])
                .await
                .unwrap();
            load.await.unwrap();
            for other in [reader, writer] {
                if takes_new_snapshot {
                    other.refresh(0).await.unwrap();
                }
                match is_conflict {
                    true => assert_eq!(lost_on(commit(&other).await), Some(row(7, id))),
                    false => commit(&other).await.unwrap(),
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn writers_of_other_rows_commit_beside_it() {
    let (store, transactions) = current_cluster();
    let (older, txn) = (small(&transactions, 3).await, even_rows(&store, ROWS).await);
    let mut load = commit(&txn);
    fill_until(&store, &mut load, ROWS / 2).await;
    commit(&older).await.unwrap();
    for id in [5, 37] {
        commit(&*small(&transactions, id).await).await.unwrap();
    }
    load.await.unwrap();
    assert_eq!(sum(&transactions).await, 320);
}

#[tokio::test(start_paused = true)]
async fn the_first_committer_of_a_key_wins() {
    for (id, filled) in [(2, ROWS), (2, 2), (38, 2)] {
        let (store, transactions) = current_cluster();
        let txn = even_rows(&store, ROWS).await;
        let mut load = commit(&txn);
        fill_until(&store, &mut load, filled).await;
        commit(&*small(&transactions, id).await).await.unwrap();
        let mut lost = lost_on(load.await);
        if filled == ROWS {
            lost = lost_on(redo(&txn).await);
        }
        assert_eq!(lost, Some(row(7, id)));
        txn.rollback().await;
        assert_eq!((sum(&transactions).await, stored_rows(&store)), (100, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_writer_that_is_refused_on_a_hidden_key_rolls_nothing_back() {
    let (store, transactions) = current_cluster();
    let (older, txn) = (small(&transactions, 2).await, even_rows(&store, ROWS).await);
    let mut load = commit(&txn);
    fill_until(&store, &mut load, ROWS).await;
    assert_eq!(lost_on(commit(&older).await), Some(row(7, 2)));
    load.await.unwrap();
    assert_eq!(sum(&transactions).await, 20);
}

#[tokio::test(start_paused = true)]
async fn a_range_passes_the_rows_of_an_open_transaction_but_no_other_write() {
    for written in [None, Some(1), Some(7), Some(8), Some(35)] {
        for filled in [0, 2] {
            let (store, transactions) = current_cluster();
            for id in [3, 7, 9] {
                commit(&*small(&transactions, id).await).await.unwrap();
            }
            let txn = even_rows(&store, ROWS).await;
            let mut load = commit(&txn);
            fill_until(&store, &mut load, 3 + filled).await;
            let reader = small(&transactions, 99).await;
            reader.check_ranges(vec![(row(7, 0), row(7, 50))]).await.unwrap();
            fill_until(&store, &mut load, 3 + ROWS).await;
            let Some(id) = written else {
                commit(&reader).await.unwrap();
                load.await.unwrap();
                assert_eq!(sum(&transactions).await, 420);
                continue;
            };
            let writer = begin(&transactions).await;
            writer.put(row(7, id), number(5)).await.unwrap();
            commit(&writer).await.unwrap();
            assert_eq!(lost_on(commit(&reader).await), Some(row(7, id)));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_range_that_has_passed_hidden_rows_still_conflicts_with_their_commit() {
    let (store, transactions) = current_cluster();
    let (reader, txn) = (small(&transactions, 99).await, even_rows(&store, ROWS).await);
    reader.check_ranges(vec![(row(7, 3), row(7, 50))]).await.unwrap();
    let mut load = commit(&txn);
    fill_until(&store, &mut load, ROWS).await;
    // It is refused on the fence and on a hidden row. The attempt after its validation is aborted.
    store.state().faults.extend([None, None, Some(Fault::Aborted)]);
    let mut reading = commit(&reader);
    while !store.state().faults.is_empty() {
        assert!(poll!(&mut reading).is_pending());
    }
    load.await.unwrap();
    assert_eq!(lost_on(reading.await), Some(row(7, 4)));
}

#[tokio::test(start_paused = true)]
async fn a_rollback_fails_no_other_writer_of_its_keys() {
    let (store, transactions) = current_cluster();
    let (rival, txn) = (even_rows(&store, ROWS).await, even_rows(&store, ROWS).await);
    let mut load = commit(&txn);
    fill_until(&store, &mut load, ROWS).await;
    drop(load);
    txn.rollback().await;
    transactions.fold_layers().await.unwrap();
    assert_eq!(stored_rows(&store), 0);
    let mut load = commit(&rival);
    fill_until(&store, &mut load, ROWS).await;
    assert_eq!(sum(&transactions).await, 0, "it has no undo layer");
    load.await.unwrap();
    assert_eq!(sum(&transactions).await, 20);
}

/// Another transaction inserts the row after the first snapshot, and deletes it after the second.
#[tokio::test(start_paused = true)]
async fn a_row_that_only_a_later_snapshot_had_conflicts_with_its_deletion() {
    for usage in ["updated", "checked twice", "checked from before"] {
        let (store, transactions) = current_cluster();
        let txn = even_rows(&store, ROWS).await;
        let (first, key) = (
            txn.first_snapshot(),
            row(if usage == "updated" { 7 } else { 9 }, 5),
        );
        for value in [Some(number(1)), None] {
            let other = begin(&transactions).await;
            match value.clone() {
                Some(value) => other.put(key.clone(), value).await.unwrap(),
                None => other.delete(key.clone()).await.unwrap(),
            }
            commit(&other).await.unwrap();
            if value.is_some() {
                txn.refresh(0).await.unwrap();
                match usage {
                    "updated" => txn.put(key.clone(), number(2)).await.unwrap(),
                    "checked twice" => {
                        txn.check_key_since(key.clone(), first);
                        txn.check_key_since(key.clone(), txn.snapshot().unwrap());
                    }
                    _ => {
                        txn.note_reads_after(first);
                        txn.check_key_since(key.clone(), first);
                    }
                }
            }
        }
        store.pass(20);
        assert_eq!(lost_on(commit(&txn).await), Some(key), "{usage}");
    }
}

/// A table lock under READ COMMITTED checks a range in which every deletion counts.
#[tokio::test(start_paused = true)]
async fn a_range_that_needs_tombstones_passes_only_those_of_a_rollback() {
    for is_folded_before in [false, true] {
        for came_and_went in [None, Some(4), Some(5)] {
            let (store, transactions) = current_cluster();
            let txn = even_rows(&store, ROWS).await;
            let mut load = commit(&txn);
            fill_until(&store, &mut load, 1).await;
            let holder = small(&transactions, 99).await;
            fill_until(&store, &mut load, ROWS).await;
            drop(load);
            end_leases(&store, &transactions).await;
            holder.refresh(0).await.unwrap();
            let first = holder.snapshot().unwrap();
            holder.check_span_since((row(7, 0), row(7, 50)), first);
            holder.note_reads_after(first);
            if let Some(id) = came_and_went {
                commit(&*small(&transactions, id).await).await.unwrap();
                let other = begin(&transactions).await;
                other.delete(row(7, id)).await.unwrap();
                commit(&other).await.unwrap();
            }
            if is_folded_before {
                transactions.fold_layers().await.unwrap();
            }
            store.pass(1);
            holder.refresh(0).await.unwrap();
            assert!(holder.snapshot() > Some(first));
            match came_and_went {
                Some(id) => assert_eq!(lost_on(commit(&holder).await), Some(row(7, id))),
                None => commit(&holder).await.unwrap(),
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_rollback_of_a_newer_layer_does_not_hide_the_commit_of_its_keys() {
    let (store, transactions) = current_cluster();
    let older = even_rows(&store, ROWS).await;
    let mut load = commit(&older);
    fill_until(&store, &mut load, 1).await;
    let (filled, last) = (stored_rows(&store) as u16, 2 * (ROWS - 1));
    let newer = begin(&process(&store, &TempSpace::in_memory(u64::MAX))).await;
    fill(&*newer, 7, last..last + ROWS, 1).await;
    let mut cancelled = commit(&newer);
    fill_until(&store, &mut cancelled, filled + ROWS).await;
    drop(cancelled);
    let writer = small(&transactions, 99).await;
    writer.note_reads_after(writer.first_snapshot());
    newer.rollback().await;
    transactions.fold_layers().await.unwrap();
    assert_eq!(stored_rows(&store), usize::from(filled));
    fill_until(&store, &mut load, ROWS).await;
    writer.refresh(0).await.unwrap();
    writer.put(row(7, last), number(100)).await.unwrap();
    load.await.unwrap();
    assert_eq!(lost_on(commit(&writer).await), Some(row(7, last)));
}

#[tokio::test(start_paused = true)]
async fn an_index_build_conflicts_with_the_tombstone_of_an_absent_key() {
    let (store, transactions) = current_cluster();
    let (builder, writer) = (small(&transactions, 1).await, begin(&transactions).await);
    writer.delete(row(7, 1)).await.unwrap();
    commit(&writer).await.unwrap();
    store.pass(20);
    assert_eq!(lost_on(builder.commit().await), Some(row(7, 1)));
}

#[tokio::test(start_paused = true)]
async fn only_a_schema_change_that_drops_an_index_waits_for_a_rollback() {
    for filled in [2, ROWS] {
        for drops_index in [false, true] {
            let (store, transactions) = current_cluster();
            let txn = even_rows(&store, ROWS).await;
            let mut load = commit(&txn);
            fill_until(&store, &mut load, filled).await;
            let other = begin(&transactions).await;
            other.put(keys::table_version(7), "".into()).await.unwrap();
            if drops_index {
                other.put(keys::dropped_index(7, 2), "".into()).await.unwrap();
            }
            commit(&other).await.unwrap();
            assert_eq!(
                (sum(&transactions).await, is_listed(&store).await),
                (0, !drops_index)
            );
            if filled == ROWS && drops_index {
                assert!(keys::storage(&lost_on(load.await).unwrap()).is_none());
                redo(&txn).await.unwrap();
            } else {
                load.await.unwrap();
            }
            assert_eq!((sum(&transactions).await, is_listed(&store).await), (20, false));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_strong_lock_after_a_refused_commit_folds_only_an_abandoned_layer() {
    for is_abandoned in [false, true] {
        let (store, transactions) = current_cluster();
        let txn = even_rows(&store, ROWS).await;
        let mut load = commit(&txn);
        fill_until(&store, &mut load, ROWS / 2).await;
        let refused = small(&transactions, 99).await;
        commit(&*small(&transactions, 99).await).await.unwrap();
        assert_eq!(lost_on(commit(&refused).await), Some(row(7, 99)));
        if is_abandoned {
            end_leases(&store, &transactions).await;
        }
        let lock = Lock {
            key: Key(keys::table_version(7)),
            mode: LockMode::AccessExclusive,
        };
        refused.await_folds(&[lock], 0).await.unwrap();
        assert_eq!(is_listed(&store).await, !is_abandoned);
    }
}

#[tokio::test(start_paused = true)]
async fn a_redo_keeps_the_rows_unless_they_have_changed() {
    for is_changed in [false, true] {
        let (store, transactions) = current_cluster();
        let txn = even_rows(&store, ROWS).await;
        txn.begin_commit(settings());
        txn.get(vec![row(9, 0)], true).await.unwrap();
        let other = begin(&transactions).await;
        other.put(row(9, 0), number(1)).await.unwrap();
        commit(&other).await.unwrap();
        assert_eq!(lost_on(txn.commit().await), Some(row(9, 0)));
        assert!(txn.rebase(None).await.unwrap());
        txn.begin_commit(settings());
        if is_changed {
            txn.put(row(7, 1), number(100)).await.unwrap();
        }
        let before = store.state().commits;
        txn.commit().await.unwrap();
        assert_eq!(store.state().commits == before + 1, !is_changed);
        assert_eq!(sum(&transactions).await, if is_changed { 120 } else { 20 });
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_of_publications_in_the_same_commit_does_not_list_it_again() {
    let (store, transactions) = current_cluster();
    let txn = even_rows(&store, ROWS).await;
    txn.put(keys::fence(9), "".into()).await.unwrap();
    txn.begin_commit(CommitSettings {
        touches_fences: true,
        ..settings()
    });
    txn.commit().await.unwrap();
    assert_eq!((sum(&transactions).await, is_listed(&store).await), (20, false));
}

#[tokio::test(start_paused = true)]
async fn a_fault_in_any_of_its_commits_leaves_all_rows_or_none() {
    let mut outcomes = [0, 0];
    for fault in [Fault::Aborted, Fault::AnswerLost, Fault::Died] {
        for position in 0..20 {
            let (store, transactions) = current_cluster();
            let txn = even_rows(&store, ROWS).await;
            store
                .state()
                .faults
                .extend((0..position).map(|_| None).chain([Some(fault)]));
            let committed = tokio::time::timeout(Duration::from_secs(1), commit(&txn)).await;
            store.state().faults.clear();
            end_leases(&store, &transactions).await;
            transactions.fold_layers().await.unwrap();
            let rows = values(&*begin(&transactions).await, 7).await.len();
            assert_eq!((stored_rows(&store), is_listed(&store).await), (rows, false));
            assert_eq!(
                rows,
                if committed.is_ok() { 20 } else { 0 },
                "{fault:?} at {position}"
            );
            outcomes[usize::from(rows > 0)] += 1;
        }
    }
    assert!(outcomes[0] > 10 && outcomes[1] > 40, "{outcomes:?}");
}

/// Each transaction inserts its own number into some free rows.
#[tokio::test(start_paused = true)]
async fn no_row_is_inserted_twice_and_no_snapshot_has_a_part_of_an_insert() {
    const SIZES: [usize; 2] = [1, 10];
    let is_whole = |found: &[i64]| {
        (found.iter()).all(|it| found.iter().filter(|other| *other == it).count() == SIZES[*it as usize % 2])
    };
    let mut large = 0;
    for seed in 0..24 {
        let (store, transactions) = current_cluster();
        let client = async |client: i64| {
            let transactions = process(&store, &TempSpace::in_memory(u64::MAX));
            let (rng, mut committed) = (
                &mut SmallRng::seed_from_u64(seed * 10 + client as u64),
                Vec::new(),
            );
            for round in 0..6 {
                let own = 2 * (10 * round + client) + rng.random_range(0..2);
                let (txn, mut missing) = (begin(&transactions).await, SIZES[own as usize % 2]);
                assert!(is_whole(&values(&*txn, 7).await), "seed {seed}");
                let mut id = rng.random_range(0..150);
                while missing > 0 {
                    id += rng.random_range(1..4);
                    if txn.get(vec![row(7, id)], false).await.unwrap()[0].is_none() {
                        txn.put(row(7, id), number(own)).await.unwrap();
                        missing -= 1;
                    }
                    if rng.random_ratio(1, 8) {
                        txn.refresh(0).await.unwrap();
                    }
                }
                for _ in 0..rng.random_range(0..60) {
                    yield_now().await;
                }
                match commit(&txn).await.is_ok() || redo(&txn).await.is_ok() {
                    true => committed.push(own),
                    false => txn.rollback().await,
                }
            }
            committed
        };
        let mut committed = futures::future::join_all((0..4).map(client)).await.concat();
        transactions.fold_layers().await.unwrap();
        let mut found = values(&*begin(&transactions).await, 7).await;
        assert!(
            is_whole(&found) && stored_rows(&store) == found.len(),
            "seed {seed}"
        );
        for numbers in [&mut committed, &mut found] {
            numbers.sort_unstable();
            numbers.dedup();
        }
        assert_eq!(found, committed, "seed {seed}");
        large += found.iter().filter(|own| *own % 2 == 1).count();
    }
    assert!(large > 100, "{large}");
}
