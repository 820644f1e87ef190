//! Large and old transactions, one case at a time.

use std::sync::Arc;
use std::time::Duration;

use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::{Begin, ProgramScan, Store, Transaction};
use meridian_sql_ir::temp::TempSpace;
use meridian_sql_transaction::{Transactions, Workspace};
use meridian_sql_types::SqlResult;
use meridian_sql_types::error::state;
use meridian_types::RowLookup;
use meridian_types::limits::{MAX_TXN_KEYS, MAX_VALUE_BYTES};

use crate::store::{Fault, TestStore};
use crate::{begin, cluster, fill, number, process, row, values};

async fn filled() -> (TestStore, Arc<Transactions>) {
    let (store, transactions) = cluster();
    let txn = begin(&transactions).await;
    fill(&*txn, 7, 0..30, 1).await;
    txn.commit().await.unwrap();
    (store, transactions)
}

/// Sets the first 20 rows to 2.
async fn large(transactions: &Arc<Transactions>) -> Arc<Workspace> {
    let txn = begin(transactions).await;
    fill(&*txn, 7, 0..20, 2).await;
    txn
}

pub async fn small(transactions: &Arc<Transactions>, id: u16) -> Arc<Workspace> {
    let txn = begin(transactions).await;
    txn.put(row(7, id), number(100)).await.unwrap();
    txn
}

pub async fn sum(transactions: &Arc<Transactions>) -> i64 {
    values(&*begin(transactions).await, 7).await.iter().sum()
}

/// The row that a refusal names.
pub fn lost_on(committed: SqlResult<()>) -> Option<bytes::Bytes> {
    let error = committed.unwrap_err();
    assert_eq!(error.code, state::SERIALIZATION_FAILURE);
    error.refusal()?.key().cloned()
}

/// Its client has locked nothing, so it must hear of no deadlock.
#[tokio::test(start_paused = true)]
async fn a_large_commit_is_resubmitted_after_a_deadlock_over_fences() {
    let (store, transactions) = filled().await;
    let txn = large(&transactions).await;
    store.state().fence_deadlocks = 2;
    txn.commit().await.unwrap();
    assert_eq!(store.state().fence_deadlocks, 0);
    assert_eq!(sum(&transactions).await, 50);
}

#[tokio::test(start_paused = true)]
async fn a_large_commit_never_passes_without_its_fences() {
    let (store, transactions) = filled().await;
    let txn = large(&transactions).await;
    store.state().fence_deadlocks = usize::MAX;
    assert_eq!(lost_on(txn.commit().await), None);
    assert_eq!(sum(&transactions).await, 30);
}

/// Commits the large transaction in a process that dies with its commit of this number. Returns
/// whether it has died.
async fn dies(store: &TestStore, commit: usize) -> bool {
    let doomed = process(store, &TempSpace::in_memory(u64::MAX));
    let txn = large(&doomed).await;
    let faults = (0..100).map(|number| (number >= commit).then_some(Fault::Died));
    store.state().faults = faults.collect();
    let has_died = tokio::time::timeout(Duration::from_secs(1), txn.commit())
        .await
        .is_err();
    store.state().faults.clear();
    has_died
}

/// A table whose layer is published, and partly folded.
async fn half_folded() -> (TestStore, Arc<Transactions>) {
    for commit in 0.. {
        let (store, transactions) = filled().await;
        assert!(dies(&store, commit).await);
        if values(&*store.begin(Begin::default()).await.unwrap(), 7).await[5] == 2 {
            return (store, transactions);
        }
    }
    unreachable!()
}

#[tokio::test(start_paused = true)]
async fn storage_looks_up_no_rows_if_a_layer_has_rows_or_entries() {
    let (_store, transactions) = half_folded().await;
    let txn = begin(&transactions).await;
    // The layer has keys of index 1 of table 7.
    for (table, scanned, index, is_pushed) in [(7, 2, 1, false), (7, 1, 2, false), (8, 2, 1, true)] {
        let lookup = RowLookup {
            index,
            has_included: false,
        };
        let scan = ProgramScan {
            ranges: vec![keys::entries(table, scanned)],
            program: lookup.to_program(),
            ..ProgramScan::default()
        };
        let pages = txn.scan_with_program(scan).await.unwrap();
        assert_eq!(pages.is_some(), is_pushed, "{table} {scanned}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_death_at_any_step_leaves_all_or_nothing() {
    let mut sums = Vec::new();
    for commit in 0.. {
        let (store, transactions) = filled().await;
        let has_died = dies(&store, commit).await;
        sums.push(sum(&transactions).await);
        transactions.fold_layers().await.unwrap();
        let stored: i64 = values(&*store.begin(Begin::default()).await.unwrap(), 7)
            .await
            .iter()
            .sum();
        assert_eq!(Some(&stored), sums.last(), "{commit}");
        if !has_died {
            break;
        }
    }
    assert!(sums.len() > 15 && sums.is_sorted(), "{sums:?}");
    sums.dedup();
    assert_eq!(sums, [30, 50]);
}

#[tokio::test(start_paused = true)]
async fn a_lost_answer_or_a_takeover_at_any_step_fails_no_large_commit() {
    for (commit, fault) in (0..25).flat_map(|commit| [(commit, Fault::Aborted), (commit, Fault::AnswerLost)])
    {
        let (store, transactions) = filled().await;
        let txn = large(&transactions).await;
        store.state().faults = std::iter::repeat_n(None, commit).chain([Some(fault)]).collect();
        if let Err(error) = txn.commit().await {
            // Only for the commit that publishes it.
            assert_eq!(error.code, state::TRANSACTION_RESOLUTION_UNKNOWN);
        }
        drop(txn);
        transactions.end_leases().await.unwrap();
        assert_eq!(sum(&transactions).await, 50, "{fault:?} at {commit}");
    }
}

#[tokio::test(start_paused = true)]
async fn writers_of_other_rows_commit_before_and_after_a_large_transaction() {
    let (_store, transactions) = filled().await;
    let (first, second, third) = (
        small(&transactions, 25).await,
        large(&transactions).await,
        small(&transactions, 26).await,
    );
    for txn in [first, second, third] {
        txn.commit().await.unwrap();
    }
    assert_eq!(sum(&transactions).await, 50 + 2 * 99);
}

#[tokio::test(start_paused = true)]
async fn the_second_of_two_writers_of_a_row_loses() {
    for is_large_first in [false, true] {
        let (_store, transactions) = filled().await;
        let mut order = [small(&transactions, 19).await, large(&transactions).await];
        order.rotate_left(usize::from(is_large_first));
        order[0].commit().await.unwrap();
        assert_eq!(lost_on(order[1].commit().await), Some(row(7, 19)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_writer_that_has_read_a_layer_folds_it_and_does_not_conflict_with_that() {
    let (_store, transactions) = half_folded().await;
    let txn = begin(&transactions).await;
    assert_eq!(txn.get(vec![row(7, 19)], true).await.unwrap(), [Some(number(2))]);
    txn.put(row(7, 19), number(3)).await.unwrap();
    txn.commit().await.unwrap();
    assert_eq!(sum(&transactions).await, 51);
}

#[tokio::test(start_paused = true)]
async fn a_write_after_a_fold_conflicts_with_a_reader_of_its_layer() {
    let (_store, transactions) = half_folded().await;
    let (first, second) = (small(&transactions, 19).await, small(&transactions, 19).await);
    first.commit().await.unwrap();
    assert_eq!(lost_on(second.commit().await), Some(row(7, 19)));
}

#[tokio::test(start_paused = true)]
async fn a_check_of_a_row_sees_a_layer_that_is_not_folded() {
    let (store, transactions) = filled().await;
    let txn = begin(&transactions).await;
    txn.check_at_commit(row(7, 19)).await.unwrap();
    txn.put(row(9, 0), number(1)).await.unwrap();
    // After its publication.
    assert!(dies(&store, 9).await && sum(&transactions).await == 50);
    assert_eq!(lost_on(txn.commit().await), Some(row(7, 19)));
}

#[tokio::test(start_paused = true)]
async fn storage_validates_each_key_of_an_old_transaction_from_its_own_snapshot() {
    for (changed, is_conflict) in [(0, true), (1, false)] {
        let (store, transactions) = filled().await;
        let txn = small(&transactions, 0).await;
        let other = begin(&transactions).await;
        other.delete(row(7, changed)).await.unwrap();
        other.commit().await.unwrap();
        txn.refresh(0).await.unwrap();
        txn.put(row(7, 1), number(5)).await.unwrap();
        store.pass(3_600);
        match is_conflict {
            true => assert_eq!(lost_on(txn.commit().await), Some(row(7, 0))),
            false => txn.commit().await.unwrap(),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_load_is_published_only_while_its_lease_holds() {
    for is_renewed in [true, false] {
        let store = TestStore::default();
        let liveness = crate::liveness_of(&store);
        let transactions = crate::process_with(&store, &TempSpace::in_memory(u64::MAX), liveness.clone());
        let txn = begin(&transactions).await;
        let storage = txn.begin_bulk_load().await.unwrap().unwrap();
        fill(&*txn, storage, 0..20, 1).await;
        for _ in 0..10 {
            store.pass(30);
            if is_renewed {
                liveness.renew().await.unwrap();
            }
        }
        // What the garbage collector does.
        let collector = store.begin(Begin::default()).await.unwrap();
        let mark = collector
            .get(vec![keys::garbage(storage)], false)
            .await
            .unwrap()
            .remove(0)
            .unwrap();
        if i64::from_be_bytes(mark[..].try_into().unwrap()) < store.micros() {
            collector.delete(keys::garbage(storage)).await.unwrap();
        }
        collector.commit().await.unwrap();
        assert_eq!(txn.commit().await.is_ok(), is_renewed);
        // The commit has sent the last rows, which need a mark again.
        assert_eq!(store.keys().contains(&keys::garbage(storage)), !is_renewed);
    }
}

#[tokio::test(start_paused = true)]
async fn the_blocks_of_a_transaction_that_has_lost_are_garbage_at_once() {
    let (store, transactions) = filled().await;
    let txn = large(&transactions).await;
    small(&transactions, 3).await.commit().await.unwrap();
    txn.commit().await.unwrap_err();
    txn.rollback().await;
    let marks = keys::all_garbage();
    let marks =
        meridian_sql_ir::store::read_range(&*store.begin(Begin::default()).await.unwrap(), marks).await;
    assert!(matches!(&marks.unwrap()[..], [(_, due)] if due.is_empty()));
}

#[tokio::test(start_paused = true)]
async fn a_layer_takes_values_of_the_largest_size() {
    let (_store, transactions) = cluster();
    let (txn, value) = (
        begin(&transactions).await,
        bytes::Bytes::from(vec![7; MAX_VALUE_BYTES]),
    );
    fill(&*txn, 7, 1..12, 1).await;
    txn.put(row(7, 0), value.clone()).await.unwrap();
    let refused = txn.put(row(7, 1), vec![7; MAX_VALUE_BYTES + 1].into()).await;
    assert_eq!(refused.unwrap_err().code, state::PROGRAM_LIMIT_EXCEEDED);
    txn.commit().await.unwrap();
    assert!(
        begin(&transactions)
            .await
            .get(vec![row(7, 0)], false)
            .await
            .unwrap()
            == [Some(value)]
    );
}

#[tokio::test(start_paused = true)]
async fn a_rollback_to_a_savepoint_recovers_from_a_full_temporary_space() {
    let (store, space) = (TestStore::default(), TempSpace::in_memory(20_000));
    let transactions = process(&store, &space);
    let txn = large(&transactions).await;
    txn.savepoint("s".into()).await.unwrap();
    let mut ids = 20..;
    let error = loop {
        if let Err(error) = txn.put(row(7, ids.next().unwrap()), number(1)).await {
            break error;
        }
    };
    assert_eq!(error.code, state::CONFIGURATION_LIMIT_EXCEEDED);
    txn.rollback_to("s".into()).await.unwrap();
    txn.commit().await.unwrap();
    assert_eq!((sum(&transactions).await, space.used_bytes()), (40, 0));
}

#[tokio::test(start_paused = true)]
async fn rehearsed_writes_do_not_make_a_transaction_large() {
    let (store, space) = (TestStore::default(), TempSpace::in_memory(1 << 20));
    let transactions = process(&store, &space);
    let txn = begin(&transactions).await;
    txn.put(row(7, 0), number(5)).await.unwrap();
    let totals = txn.write_totals();
    let writing = async {
        for id in 0..40 {
            txn.put(row(7, id), number(1)).await.unwrap();
        }
        txn.is_large()
    };
    assert!(txn.rehearse(writing).await.unwrap());
    assert_eq!((txn.is_large(), txn.write_totals()), (false, totals));
    txn.commit().await.unwrap();
    assert_eq!(sum(&transactions).await, 5);
}

#[tokio::test(start_paused = true)]
async fn an_older_cluster_refuses_the_write_that_passes_its_limit() {
    let store = TestStore::default();
    store.state().has_old_version = true;
    let transactions = Transactions::new(meridian_sql_transaction::Resources {
        store: Arc::new(store.clone()),
        clock: Arc::new(|| 0),
        liveness: crate::liveness_of(&store),
        budget: Arc::default(),
        temp_space: None,
        database: 0,
        thresholds: Default::default(),
    });
    let txn = begin(&transactions).await;
    fill(&*txn, 7, 0..MAX_TXN_KEYS as u16, 1).await;
    txn.savepoint("s".into()).await.unwrap();
    txn.put(row(7, 0), number(2)).await.unwrap();
    let error = txn.put(row(9, 0), number(1)).await.unwrap_err();
    assert!(error.into_fields().hint.unwrap().contains("raise-version"));
    txn.rollback_to("s".into()).await.unwrap();
    txn.commit().await.unwrap();
    assert_eq!(store.state().commits, 1);

    store.state().has_old_version = false;
    let txn = begin(&transactions).await;
    fill(&*txn, 7, 0..MAX_TXN_KEYS as u16 + 1, 3).await;
    txn.commit().await.unwrap();
    assert_eq!(sum(&transactions).await, 3 * (MAX_TXN_KEYS as i64 + 1));
}

#[tokio::test(start_paused = true)]
async fn rows_that_are_loaded_after_the_end_of_their_lease_are_garbage() {
    let (store, transactions) = cluster();
    let txn = begin(&transactions).await;
    let storage = txn.begin_bulk_load().await.unwrap().unwrap();
    store.pass(300);
    let collector = store.begin(Begin::default()).await.unwrap();
    collector.delete(keys::garbage(storage)).await.unwrap();
    collector.commit().await.unwrap();
    fill(&*txn, storage, 0..20, 1).await;
    txn.flush_loads().await.unwrap();
    let left = store.keys();
    assert!(left.contains(&row(storage, 0)) && left.contains(&keys::garbage(storage)));
    let error = txn.commit().await.unwrap_err();
    assert_eq!(error.code, state::OBJECT_NOT_IN_PREREQUISITE_STATE);
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_from_before_the_raise_does_not_rely_on_the_guard_of_the_catalog() {
    let (store, transactions) = cluster();
    let old = begin(&transactions).await;
    store.state().has_catalog_guard = true;
    assert!(!old.has_catalog_guard());
    let import = Begin {
        at: old.snapshot(),
        ..Default::default()
    };
    let imported = transactions.begin(import, Vec::new()).await.unwrap();
    assert!(!imported.has_catalog_guard());
    old.refresh(0).await.unwrap();
    assert!(old.has_catalog_guard());
}

#[tokio::test]
async fn staged_parts_count_as_deletions_only_beside_deleted_rows() {
    for (deleted, stored, claims) in [(0, 0, 0), (1, 0, 1), (1, 1, 0)] {
        let (store, transactions) = cluster();
        let txn = begin(&transactions).await;
        for id in 0..deleted {
            txn.delete(row(1, id)).await.unwrap();
        }
        fill(&*txn, 2, 0..stored, 1).await;
        txn.stage_parts(&mut std::iter::once(number(1))).await.unwrap();
        assert_eq!(store.state().claimed_deletions, claims, "{deleted} {stored}");
    }
}

#[tokio::test]
async fn undone_deletions_and_lock_markers_do_not_open_the_reserve_to_staged_parts() {
    let marker = keys::share_marker(&row(1, 0), false, 9);
    for (kept, claims) in [(None, 0), (Some(marker), 0), (Some(row(1, 0)), 1)] {
        let (store, transactions) = cluster();
        let txn = begin(&transactions).await;
        if let Some(key) = kept {
            txn.delete(key).await.unwrap();
        }
        txn.savepoint("s".to_owned()).await.unwrap();
        txn.delete(row(1, 1)).await.unwrap();
        txn.rollback_to("s".to_owned()).await.unwrap();
        txn.stage_parts(&mut std::iter::once(number(1))).await.unwrap();
        assert_eq!(store.state().claimed_deletions, claims);
    }
}

#[tokio::test]
async fn undone_rows_neither_close_nor_open_the_reserve() {
    // Whether a DELETE stores the row that is kept, and the one that is undone.
    for (kept, undone, claims) in [(Some(true), false, 1), (Some(false), true, 0), (None, true, 0)] {
        let (store, transactions) = cluster();
        let txn = begin(&transactions).await;
        txn.delete(row(1, 0)).await.unwrap();
        if let Some(is_deleting) = kept {
            txn.set_deleting(is_deleting);
            txn.put(row(1, 1), number(1)).await.unwrap();
        }
        txn.savepoint("s".to_owned()).await.unwrap();
        txn.set_deleting(undone);
        txn.put(row(1, 2), number(1)).await.unwrap();
        txn.rollback_to("s".to_owned()).await.unwrap();
        txn.commit().await.unwrap();
        assert_eq!(store.state().claimed_deletions, claims, "{kept:?} {undone}");
    }
}
