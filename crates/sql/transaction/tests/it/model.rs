//! Random writes, savepoints and reads of one transaction, compared with a map that is copied for
//! each.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::{KeyValue, Pages, ProgramScan, Scan, Transaction};
use meridian_sql_ir::temp::TempSpace;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::store::TestStore;
use crate::{begin, drain, number, process, row};

type Model = BTreeMap<Bytes, Bytes>;

const IDS: u16 = 90;

fn within(model: &Model, start: &Bytes, end: &Bytes) -> Vec<KeyValue> {
    let rows = model.iter().filter(|(key, _)| (start..end).contains(key));
    rows.map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// Begins a random scan, and returns what it must read.
async fn scan(
    rng: &mut SmallRng,
    txn: &dyn Transaction,
    table: u32,
    model: &Model,
) -> (Box<dyn Pages>, Vec<KeyValue>) {
    let [start, end] = [0, 30].map(|more| row(table, rng.random_range(0..IDS) + more));
    let (limit, reverse) = (rng.random_range(0..3) * rng.random_range(1..6), rng.random());
    let mut expected = within(model, &start, &end);
    if reverse {
        expected.reverse();
    }
    expected.truncate(if limit > 0 { limit as usize } else { usize::MAX });
    let scan = Scan {
        start,
        end,
        limit,
        reverse,
        for_update: false,
    };
    (txn.scan(scan).await.unwrap(), expected)
}

async fn compare(rng: &mut SmallRng, txn: &dyn Transaction, table: u32, model: &Model) {
    let keys: Vec<Bytes> = (0..5).map(|_| row(table, rng.random_range(0..IDS))).collect();
    let expected: Vec<_> = keys.iter().map(|key| model.get(key).cloned()).collect();
    assert_eq!(txn.get(keys, false).await.unwrap(), expected);

    let (pages, expected) = scan(rng, txn, table, model).await;
    assert_eq!(drain(pages).await, expected);

    let bounds: Vec<Bytes> = (0..IDS)
        .filter(|_| rng.random_ratio(1, 9))
        .map(|id| row(table, id))
        .collect();
    let ranges: Vec<_> = bounds
        .as_chunks()
        .0
        .iter()
        .map(|[start, end]| (start.clone(), end.clone()))
        .collect();
    let expected: Vec<_> = ranges
        .iter()
        .flat_map(|(start, end)| within(model, start, end))
        .collect();
    assert_eq!(
        drain(txn.scan_ranges(ranges.clone()).await.unwrap()).await,
        expected
    );

    let scan = ProgramScan {
        ranges,
        ..ProgramScan::default()
    };
    if let Some(mut pages) = txn.scan_with_program(scan).await.unwrap() {
        let mut entries = Vec::new();
        while let Some(page) = pages.next().await.unwrap() {
            entries.extend(page.entries);
        }
        assert_eq!(entries, expected);
    }
}

/// Returns whether it has spilled.
async fn run(
    rng: &mut SmallRng,
    txn: &Arc<meridian_sql_transaction::Workspace>,
    tables: &[u32],
    model: &mut Model,
) -> bool {
    let (mut savepoints, mut has_spilled) = (Vec::<(String, Model)>::new(), false);
    let (mut views, mut scans) = (Vec::new(), Vec::new());
    for step in 0..[5, 60, 700][rng.random_range(0..3)] {
        let table = tables[rng.random_range(0..tables.len())];
        let key = row(table, rng.random_range(0..IDS));
        match rng.random_range(0..100) {
            0..60 => {
                txn.put(key.clone(), number(step)).await.unwrap();
                model.insert(key, number(step));
            }
            60..80 => {
                txn.delete(key.clone()).await.unwrap();
                model.remove(&key);
            }
            80..85 => {
                txn.savepoint(step.to_string()).await.unwrap();
                savepoints.push((step.to_string(), model.clone()));
            }
            85..89 if !savepoints.is_empty() => {
                let position = savepoints.len() - 1 - rng.random_range(0..savepoints.len().min(3));
                let (name, before) = savepoints[position].clone();
                if rng.random() {
                    txn.release(&name).unwrap();
                    savepoints.truncate(position);
                } else {
                    txn.rollback_to(name).await.unwrap();
                    savepoints.truncate(position + 1);
                    (*model, views, scans) = (before, Vec::new(), Vec::new());
                }
            }
            89 => views.push((txn.frozen().unwrap(), model.clone())),
            90 => scans.push(scan(rng, &**txn, table, model).await),
            91 => {
                if let Some((view, model)) = views.pop() {
                    compare(rng, &*view, table, &model).await;
                }
                if let Some((pages, expected)) = scans.pop() {
                    assert_eq!(drain(pages).await, expected);
                }
            }
            92..97 => compare(rng, &**txn, table, model).await,
            _ => {}
        }
        has_spilled |= txn.spilled_bytes() > 0;
    }
    has_spilled
}

#[tokio::test(start_paused = true)]
async fn a_transaction_reads_and_commits_what_a_copy_of_the_store_would() {
    let mut spills = 0;
    for seed in 0..12 {
        let (rng, store) = (&mut SmallRng::seed_from_u64(seed), TestStore::default());
        let space = TempSpace::in_memory(u64::MAX);
        let (transactions, mut model, mut tables) = (process(&store, &space), Model::new(), vec![7, 9]);
        for _ in 0..4 {
            let txn = begin(&transactions).await;
            if rng.random_ratio(1, 3) {
                tables.extend(txn.begin_bulk_load().await.unwrap());
            }
            spills += usize::from(run(rng, &txn, &tables, &mut model).await);
            txn.commit().await.unwrap();
            assert_eq!(space.used_bytes(), 0, "seed {seed}");

            let mut stored = store.keys();
            stored.retain(|key| *key != keys::layers() && *key != keys::next_ahead());
            stored.retain(|key| keys::storage(key).is_none_or(|storage| *key != keys::fence(storage)));
            assert_eq!(stored, model.keys().cloned().collect::<Vec<_>>(), "seed {seed}");
            compare(rng, &*begin(&transactions).await, 7, &model).await;
        }
        assert!(
            store.state().largest_commit <= crate::TINY.commit_keys + 3,
            "seed {seed}"
        );
    }
    assert!(spills > 5, "{spills}");
}
