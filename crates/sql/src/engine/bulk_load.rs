//! Bulk loads, whose rows no other transaction sees before they are complete.
//!
//! A transaction can write a limited number of keys. Rows of a table that it has created or
//! emptied, or that is empty, need not fit: they are committed ahead, in transactions of their own,
//! under a number that nothing refers to yet. The descriptor, which the transaction itself writes,
//! publishes them.
//!
//! ```text
//! own transaction   take a number, mark it as garbage from tomorrow on
//! own transactions  rows under this number
//! the transaction   the descriptor with the number, and a record that keeps the rows
//! ```
//! If the transaction does not commit, the rows are deleted like those of a dropped table. After a
//! conflict they stay until its rollback, because the engine may run it again and publish them.

mod chunks;
mod undo;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::lock::Mutex;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::{
    Begin, Hop, Pages, ProgramPage, ProgramPages, ProgramScan, Scan, Store, Transaction, Validation,
};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};
use meridian_types::limits::{MAX_TXN_BYTES, MAX_TXN_KEYS};
use meridian_types::mutation::{Rule, is_broken};

use self::chunks::Chunks;
use self::undo::UndoLog;
use super::Clock;

/// How long a load may take: 23 hours.
const MAX_MICROS: i64 = 82_800_000_000;
/// When its rows are deleted unless something keeps them. The clocks of processes may differ, so
/// this is an hour later.
const LEASE_MICROS: i64 = MAX_MICROS + 3_600_000_000;
/// How often a number is tried to be taken if others do the same.
const ATTEMPTS: usize = 100;
/// Numbers of this kind begin here, above those of objects.
const FIRST: u32 = meridian_sql_ir::catalog::FIRST_AHEAD;

/// A transaction that can commit rows ahead.
pub(super) struct BulkLoad {
    main: Arc<dyn Transaction>,
    store: Arc<dyn Store>,
    clock: Clock,
    state: Mutex<State>,
    /// The writes of `main`, and their bytes.
    main_count: AtomicUsize,
    main_bytes: AtomicUsize,
}

#[derive(Default)]
struct State {
    /// The numbers whose rows are committed ahead.
    storages: BTreeMap<u32, Rows>,
    /// When the first number was taken.
    began: Option<i64>,
    chunks: Chunks,
    undo: UndoLog,
}

/// The rows under one number.
#[derive(Clone, Copy, Default)]
struct Rows {
    /// The transaction has dropped or emptied their table again.
    is_dropped: bool,
    /// An earlier run of the transaction has written them.
    is_adopted: bool,
    writes: u64,
}

impl BulkLoad {
    pub(super) fn new(main: Arc<dyn Transaction>, store: Arc<dyn Store>, clock: Clock) -> Self {
        Self {
            main,
            store,
            clock,
            state: Mutex::default(),
            main_count: AtomicUsize::new(0),
            main_bytes: AtomicUsize::new(0),
        }
    }

    fn count_write(&self, bytes: usize) {
        self.main_count.fetch_add(1, Relaxed);
        self.main_bytes.fetch_add(bytes, Relaxed);
    }

    /// The number of the key's rows if they are committed ahead.
    async fn ahead_of(&self, key: &[u8]) -> Option<u32> {
        let storage = keys::storage(key).filter(|storage| *storage >= FIRST)?;
        let is_ahead = self.state.lock().await.storages.contains_key(&storage);
        is_ahead.then_some(storage)
    }

    async fn is_ahead(&self, key: &[u8]) -> bool {
        self.ahead_of(key).await.is_some()
    }

    /// How often the transaction has written rows under a number that it still wants. `None`: they
    /// are incomplete.
    pub(super) async fn writes(&self, storage: u32) -> Option<u64> {
        let state = self.state.lock().await;
        let rows = state.storages.get(&storage).filter(|rows| !rows.is_dropped);
        rows.filter(|_| !state.chunks.is_incomplete())
            .map(|rows| rows.writes)
    }

    /// Gives the rows under a number to a transaction that publishes them instead of this one.
    pub(super) async fn hand_over(&self, storage: u32, to: &Self) {
        let (rows, began) = {
            let mut state = self.state.lock().await;
            (state.storages.remove(&storage), state.began)
        };
        if let Some(rows) = rows {
            let mut state = to.state.lock().await;
            state.storages.insert(
                storage,
                Rows {
                    is_adopted: true,
                    ..rows
                },
            );
            state.began = state.began.min(began).or(began);
        }
    }

    /// Whether some of its rows may not be committed.
    pub(super) async fn is_incomplete(&self) -> bool {
        self.state.lock().await.chunks.is_incomplete()
    }

    /// Commits all rows that were written ahead.
    pub(super) async fn flush(&self) -> SqlResult<()> {
        self.state.lock().await.chunks.flush(&self.store).await
    }

    /// Takes over all loads of a transaction that this one redoes.
    pub(super) async fn take_over(&self, from: &Self) {
        let state = std::mem::take(&mut *from.state.lock().await);
        *self.state.lock().await = state;
    }

    async fn write(&self, storage: u32, key: Bytes, value: Option<Bytes>) -> SqlResult<()> {
        let mut state = self.state.lock().await;
        if let Some(rows) = state.storages.get_mut(&storage) {
            rows.writes += 1;
        }
        if state.undo.admits(storage, &key) {
            let old = state
                .get(&*self.store, storage, std::slice::from_ref(&key))
                .await?
                .pop();
            state.undo.note(key.clone(), old.flatten());
        }
        state.chunks.write(&self.store, key, value).await
    }

    /// A transaction that sees all rows that were written.
    async fn reading(&self) -> SqlResult<Arc<dyn Transaction>> {
        let chunks = &mut self.state.lock().await.chunks;
        chunks.flush(&self.store).await?;
        chunks.committed(&*self.store).await
    }

    async fn take_number(&self) -> SqlResult<u32> {
        let mut attempt = 0;
        loop {
            attempt += 1;
            let txn = self.store.begin(Begin::default()).await?;
            let found = txn.get(vec![keys::next_ahead()], false).await?.pop().flatten();
            let known = found.and_then(|bytes| Some(u32::from_be_bytes(bytes.as_ref().try_into().ok()?)));
            let number = known.unwrap_or(FIRST);
            let next = number
                .checked_add(1)
                .ok_or_else(|| SqlError::new(state::PROGRAM_LIMIT_EXCEEDED, "no number for rows is left"))?;
            let end = (self.clock)().saturating_add(LEASE_MICROS);
            txn.put(keys::next_ahead(), next.to_be_bytes().to_vec().into())
                .await?;
            txn.put(keys::garbage(number), end.to_be_bytes().to_vec().into())
                .await?;
            match txn.commit().await {
                Ok(()) => return Ok(number),
                Err(error) if error.code == state::SERIALIZATION_FAILURE && attempt < ATTEMPTS => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Lets rows be deleted now instead of tomorrow: all, or those that are no longer wanted.
    async fn abandon(&self, all: bool) {
        let mut state = self.state.lock().await;
        // Rows that arrived after their deletion would stay for ever.
        let _ = state.chunks.settle().await;
        state.chunks = Chunks::default();
        let mut storages = std::mem::take(&mut state.storages);
        storages.retain(|_, rows| all || rows.is_dropped);
        if storages.is_empty() {
            return;
        }
        if let Ok(txn) = self.store.begin(Begin::default()).await {
            for storage in storages.into_keys() {
                let _ = txn.put(keys::garbage(storage), Bytes::new()).await;
            }
            // Otherwise they are deleted when their time has passed.
            let _ = txn.commit().await;
        }
    }
}

impl State {
    /// The numbers whose rows the transaction would publish.
    fn wanted(&self) -> BTreeSet<u32> {
        let wanted = self.storages.iter().filter(|(_, rows)| !rows.is_dropped);
        wanted.map(|(storage, _)| *storage).collect()
    }

    async fn get(
        &mut self,
        store: &dyn Store,
        storage: u32,
        keys: &[Bytes],
    ) -> SqlResult<Vec<Option<Bytes>>> {
        let is_adopted = self.storages.get(&storage).is_none_or(|rows| rows.is_adopted);
        self.chunks.get(store, keys, is_adopted).await
    }
}

#[deny(clippy::missing_trait_methods)]
impl Transaction for BulkLoad {
    fn get(&self, keys: Vec<Bytes>, for_update: bool) -> BoxFuture<'_, SqlResult<Vec<Option<Bytes>>>> {
        async move {
            // The keys of one call belong to one table.
            if let Some(key) = keys.first()
                && let Some(storage) = self.ahead_of(key).await
            {
                return self.state.lock().await.get(&*self.store, storage, &keys).await;
            }
            self.main.get(keys, for_update).await
        }
        .boxed()
    }

    fn check_at_commit(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        async move {
            match self.is_ahead(&key).await {
                // No other transaction knows the number.
                true => Ok(()),
                false => self.main.check_at_commit(key).await,
            }
        }
        .boxed()
    }

    fn check_range(&self, start: Bytes, end: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        async move {
            match self.is_ahead(&start).await {
                true => Ok(()),
                false => self.main.check_range(start, end).await,
            }
        }
        .boxed()
    }

    fn check_ranges(&self, ranges: Vec<(Bytes, Bytes)>) -> BoxFuture<'_, SqlResult<()>> {
        async move {
            match ranges.first() {
                Some((start, _)) if self.is_ahead(start).await => Ok(()),
                _ => self.main.check_ranges(ranges).await,
            }
        }
        .boxed()
    }

    fn scan(&self, mut scan: Scan) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        async move {
            if self.is_ahead(&scan.start).await {
                scan.for_update = false;
                let txn = self.reading().await?;
                let pages = txn.scan(scan).await?;
                return Ok(Box::new(HeldPages { pages, _txn: txn }) as Box<dyn Pages>);
            }
            self.main.scan(scan).await
        }
        .boxed()
    }

    fn scan_ranges(&self, ranges: Vec<(Bytes, Bytes)>) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        async move {
            match ranges.first() {
                Some((start, _)) if self.is_ahead(start).await => {
                    let txn = self.reading().await?;
                    let pages = txn.scan_ranges(ranges).await?;
                    Ok(Box::new(HeldPages { pages, _txn: txn }) as Box<dyn Pages>)
                }
                _ => self.main.scan_ranges(ranges).await,
            }
        }
        .boxed()
    }

    fn scan_with_program(
        &self,
        scan: ProgramScan,
    ) -> BoxFuture<'_, SqlResult<Option<Box<dyn ProgramPages>>>> {
        async move {
            match scan.ranges.first() {
                Some((start, _)) if self.is_ahead(start).await => {
                    let txn = self.reading().await?;
                    let pages = txn
                        .scan_with_program(ProgramScan {
                            for_update: false,
                            ..scan
                        })
                        .await?;
                    Ok(pages.map(|pages| Box::new(HeldPages { pages, _txn: txn }) as Box<dyn ProgramPages>))
                }
                _ => self.main.scan_with_program(scan).await,
            }
        }
        .boxed()
    }

    fn put(&self, key: Bytes, value: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        async move {
            if let Some(storage) = self.ahead_of(&key).await {
                return self.write(storage, key, Some(value)).await;
            }
            if let Some(storage) = keys::garbage_storage(&key)
                && storage >= FIRST
            {
                if let Some(rows) = self.state.lock().await.storages.get_mut(&storage) {
                    // The mark exists already.
                    rows.is_dropped = true;
                    return Ok(());
                }
                self.main.delete(keys::kept(storage)).await?;
            }
            self.count_write(key.len() + value.len());
            self.main.put(key, value).await
        }
        .boxed()
    }

    fn delete(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        async move {
            match self.ahead_of(&key).await {
                Some(storage) => self.write(storage, key, None).await,
                None => {
                    self.count_write(key.len());
                    self.main.delete(key).await
                }
            }
        }
        .boxed()
    }

    fn savepoint(&self, name: String) -> BoxFuture<'_, SqlResult<()>> {
        async move {
            self.mark(name.clone()).await?;
            self.main.savepoint(name).await
        }
        .boxed()
    }

    fn rollback_to(&self, name: String) -> BoxFuture<'_, SqlResult<()>> {
        async move {
            self.undo(&name).await?;
            self.main.rollback_to(name).await
        }
        .boxed()
    }

    fn count(&self, start: Bytes, end: Bytes) -> BoxFuture<'_, SqlResult<Option<u64>>> {
        self.main.count(start, end)
    }

    fn may_overflow(&self, count: usize, bytes: usize) -> bool {
        self.main_count.load(Relaxed) + count >= MAX_TXN_KEYS * 4 / 5
            || self.main_bytes.load(Relaxed) + bytes >= MAX_TXN_BYTES * 4 / 5
    }

    /// The keys of a range may belong to different transactions.
    fn clear(&self, _start: Bytes, _end: Bytes) -> BoxFuture<'_, SqlResult<bool>> {
        Box::pin(async { Ok(false) })
    }

    fn frozen(&self) -> Option<Arc<dyn Transaction>> {
        None
    }

    fn token(&self) -> Option<String> {
        self.main.token()
    }

    fn hops(&self) -> Vec<Hop> {
        self.main.hops()
    }

    fn write_ahead(&self) -> BoxFuture<'_, SqlResult<Option<u32>>> {
        async move {
            let number = self.take_number().await?;
            let mut state = self.state.lock().await;
            state.storages.insert(number, Rows::default());
            state.began = state.began.or(Some((self.clock)()));
            Ok(Some(number))
        }
        .boxed()
    }

    fn validation(&self) -> Option<&dyn Validation> {
        self.main.validation()
    }

    fn commit(&self) -> BoxFuture<'_, SqlResult<()>> {
        async move {
            let (wanted, began) = {
                let mut state = self.state.lock().await;
                if !is_broken(Rule::RowsFirst) {
                    state.chunks.flush(&self.store).await?;
                }
                (state.wanted(), state.began)
            };
            if began.is_some_and(|began| (self.clock)().saturating_sub(began) > MAX_MICROS) {
                let what = "a transaction that fills new tables may take at most 23 hours";
                return Err(SqlError::new(state::PROGRAM_LIMIT_EXCEEDED, what));
            }
            for storage in wanted {
                self.main.put(keys::kept(storage), Bytes::new()).await?;
            }
            self.main.commit().await?;
            if is_broken(Rule::RowsFirst) {
                self.flush().await?;
            }
            self.abandon(false).await;
            Ok(())
        }
        .boxed()
    }

    fn rollback(&self) -> BoxFuture<'_, ()> {
        async move {
            self.main.rollback().await;
            self.abandon(true).await;
        }
        .boxed()
    }
}

/// Pages whose transaction lives as long as they are read.
struct HeldPages<P: ?Sized> {
    pages: Box<P>,
    _txn: Arc<dyn Transaction>,
}

impl ProgramPages for HeldPages<dyn ProgramPages> {
    fn next(&mut self) -> BoxFuture<'_, SqlResult<Option<ProgramPage>>> {
        self.pages.next()
    }
}

impl Pages for HeldPages<dyn Pages> {
    fn next(&mut self) -> BoxFuture<'_, SqlResult<Vec<meridian_sql_ir::store::KeyValue>>> {
        self.pages.next()
    }
}
