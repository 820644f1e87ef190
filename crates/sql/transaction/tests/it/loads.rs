//! Bulk loads, and the sorter that makes their chunks.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::{ChecksSince, Transaction, read_range};
use meridian_sql_ir::temp::{TempFile, TempFiles, TempSpace};
use meridian_sql_transaction::Sorter;
use meridian_sql_types::SqlResult;
use meridian_types::{Key, Write};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::store::{Fault, TestStore};
use crate::{begin, cluster, fill, number, process, row, values};

/// The numbers below 101, beginning with the greatest.
fn shuffled() -> impl Iterator<Item = u16> {
    (0..101).map(|n| (100 + n * 37) % 101)
}

async fn take_due(sorter: &mut Sorter, keys: &mut Vec<Bytes>) {
    while let Some(chunk) = sorter.next_chunk().await.unwrap() {
        assert!(matches!(chunk.len(), 1..=2));
        keys.extend(chunk.into_iter().map(|write| write.key.0));
    }
}

#[tokio::test(start_paused = true)]
async fn only_keys_that_come_out_of_order_wait_in_files() {
    let space = TempSpace::in_memory(u64::MAX);
    let txn = begin(&process(&TestStore::default(), &space)).await;
    let (mut sorter, mut keys) = (Sorter::without_lookups(&txn), Vec::new());
    for (ordered, other) in (0..).zip(shuffled()) {
        for key in [row(7, ordered), row(8, other)] {
            if !sorter.try_copy(&key, &number(1)) {
                sorter.add(key, Some(number(1)));
            }
            take_due(&mut sorter, &mut keys).await;
        }
    }
    assert_eq!((keys.len(), space.used_bytes() > 0), (100, true));
    sorter.drain();
    take_due(&mut sorter, &mut keys).await;
    assert!(keys.is_sorted_by(|a, b| a < b));
    assert_eq!((keys.len(), space.used_bytes()), (202, 0));
}

/// Remembers the files that were asked for.
struct CountedFiles(Arc<TempSpace>, Arc<Mutex<Vec<Weak<dyn TempFile>>>>);

impl TempFiles for CountedFiles {
    fn create(&self) -> Arc<dyn TempFile> {
        let file = self.0.create();
        self.1.lock().push(Arc::downgrade(&file));
        file
    }
}

#[tokio::test(start_paused = true)]
async fn the_runs_of_a_level_share_a_file_and_are_merged_once() {
    let files = Arc::<Mutex<Vec<_>>>::default();
    let counted = CountedFiles(TempSpace::in_memory(u64::MAX), files.clone());
    let space = TempSpace::new(counted, u64::MAX);
    let txn = begin(&process(&TestStore::default(), &space)).await;
    let (mut sorter, mut keys) = (Sorter::without_lookups(&txn), Vec::new());
    let open = || files.lock().iter().filter(|file| file.strong_count() > 0).count();
    let mut ids = (0..u16::MAX).rev();
    for (runs, levels) in [(200, 1), (300, 2)] {
        // Each run asks for a file, which is opened only by a write.
        while files.lock().len() < runs {
            sorter.add(row(7, ids.next().unwrap()), Some(number(1)));
            take_due(&mut sorter, &mut keys).await;
        }
        assert_eq!(open(), levels);
        assert_eq!(space.written_bytes() == space.used_bytes(), levels == 1);
    }
    sorter.drain();
    take_due(&mut sorter, &mut keys).await;
    let added = (ids.next().unwrap() + 1..u16::MAX).map(|id| row(7, id));
    assert_eq!(keys, added.collect::<Vec<_>>());
    assert_eq!((open(), space.used_bytes()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_write_among_unordered_ones_keeps_no_shared_block() {
    let txn = begin(&cluster().1).await;
    let (mut sorter, block) = (Sorter::new(&txn), Bytes::from(vec![0_u8; 64]));
    for id in [5, 6, 1, 7] {
        sorter.add(row(7, id), Some(block.slice(..1)));
        take_due(&mut sorter, &mut Vec::new()).await;
    }
    assert!(block.is_unique());
}

#[tokio::test(start_paused = true)]
async fn a_load_keeps_the_last_write_of_each_key_with_any_temporary_space() {
    for quota_bytes in [0, 1_000, u64::MAX] {
        let transactions = process(&TestStore::default(), &TempSpace::in_memory(quota_bytes));
        let txn = begin(&transactions).await;
        let storage = txn.begin_bulk_load().await.unwrap().unwrap();
        for (old, new) in [(None, 1), (Some(1), 2)] {
            for id in (0..20).chain(shuffled().map(|id| id + 20)) {
                let found = txn.get(vec![row(storage, id)], false).await.unwrap();
                assert_eq!(found, [old.map(number)], "{id} with {quota_bytes} bytes");
                txn.put(row(storage, id), number(new)).await.unwrap();
            }
        }
        txn.delete(row(storage, 3)).await.unwrap();
        txn.commit().await.unwrap();
        assert_eq!(values(&*begin(&transactions).await, storage).await, [2; 120]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_random_load_agrees_with_a_map() {
    for (seed, quota_bytes) in (0..30).zip([0, 1_000, u64::MAX].into_iter().cycle()) {
        let (mut rng, mut model) = (SmallRng::seed_from_u64(seed), BTreeMap::<Bytes, Bytes>::new());
        let transactions = process(&TestStore::default(), &TempSpace::in_memory(quota_bytes));
        let txn = begin(&transactions).await;
        let storage = txn.begin_bulk_load().await.unwrap().unwrap();
        for step in 0..300_u16 {
            // Keys rise slowly, and some differ only in trailing zeros or after a long prefix.
            let mut key = row(storage, rng.random_range(0..=step / 30)).to_vec();
            key.extend(std::iter::repeat_n(0_u8, 9 * rng.random_range(0..3_usize)));
            key.extend(std::iter::repeat_n(255_u8, rng.random_range(0..2_usize)));
            let key = Bytes::from(key);
            match rng.random_range(0..100_u8) {
                0 => txn.flush_loads().await.unwrap(),
                1..20 => {
                    model.remove(&key);
                    txn.delete(key).await.unwrap();
                }
                20..45 => {
                    let expected = [model.get(&key).cloned()];
                    assert_eq!(txn.get(vec![key], false).await.unwrap(), expected, "seed {seed}");
                }
                _ => {
                    let value = Bytes::from(step.to_string().repeat(rng.random_range(0..3_usize)));
                    model.insert(key.clone(), value.clone());
                    txn.put(key, value).await.unwrap();
                }
            }
        }
        txn.commit().await.unwrap();
        let reader = begin(&transactions).await;
        let stored = read_range(&*reader, keys::entries(storage, 1)).await.unwrap();
        assert_eq!(stored, Vec::from_iter(model), "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_retried_chunk_does_not_overwrite_a_later_write_of_its_key() {
    let store = TestStore::default();
    let transactions = process(&store, &TempSpace::in_memory(u64::MAX));
    let txn = begin(&transactions).await;
    let storage = txn.begin_bulk_load().await.unwrap().unwrap();
    store.state().faults.push_back(Some(Fault::Aborted));
    // The first two fill a chunk. Nothing is read, because a read would wait for that chunk too.
    for (id, value) in [(0, 1), (1, 1), (0, 2)] {
        txn.put(row(storage, id), number(value)).await.unwrap();
    }
    txn.flush_loads().await.unwrap();
    assert!(store.state().faults.is_empty());
    txn.commit().await.unwrap();
    assert_eq!(values(&*begin(&transactions).await, storage).await, [2, 1]);
}

async fn commit_chunk(txn: &dyn Transaction, ids: &[u16]) -> SqlResult<()> {
    let write = |id: &u16| Write {
        key: Key(row(7, *id)),
        value: Some(number(1)),
    };
    let (validation, writes) = (txn.validation().unwrap(), ids.iter().map(write).collect());
    validation.commit_with(writes, ChecksSince::new(), &|| ()).await
}

#[tokio::test(start_paused = true)]
async fn only_a_lone_ascending_chunk_bypasses_the_buffer() {
    for (earlier, ids, buffered) in [
        (0, vec![1, 2], 0),
        (0, vec![2, 1], 2),
        (1, vec![1, 2], 3),
        (0, (0..9).collect(), 9),
    ] {
        let (_, transactions) = cluster();
        let txn = begin(&transactions).await;
        fill(&*txn, 7, 0..earlier, 1).await;
        commit_chunk(&*txn, &ids).await.unwrap();
        assert_eq!(txn.write_totals().0, buffered);
        let stored = values(&*begin(&transactions).await, 7).await;
        assert_eq!(stored.len(), usize::from(earlier) + ids.len());
    }
}

#[tokio::test(start_paused = true)]
async fn a_chunk_loses_to_a_small_commit_and_to_a_layer_with_its_key() {
    for rows in [2, 20] {
        let (_, transactions) = cluster();
        let (txn, writer) = (begin(&transactions).await, begin(&transactions).await);
        fill(&*writer, 7, 0..rows, 2).await;
        writer.commit().await.unwrap();
        assert!(commit_chunk(&*txn, &[1, 30]).await.unwrap_err().is_refusal());
        assert!(!values(&*begin(&transactions).await, 7).await.contains(&1));
    }
}
