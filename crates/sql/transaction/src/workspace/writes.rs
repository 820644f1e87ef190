//! Sends the writes of a transaction to its buffer, or to a bulk load.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use meridian_sql_ir::catalog::{FIRST_AHEAD, keys};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::sizes::{check_lengths, takes_long_keys};
use super::{Size, State, Workspace, is_row_key};
use crate::buffer::ALL;
use crate::commit::{OUTBOX, around};
use crate::lease::Lease;
use crate::load::Chunks;
use crate::overlay::Writes;
use crate::{Span, successor};

/// A key, and its value unless it is deleted.
type Write = (Bytes, Option<Bytes>);

/// The rows under one leased number. The transaction publishes them if its buffer has
/// [`keys::kept`] of the number, so a rollback to a savepoint decides that too.
#[derive(Clone)]
pub(crate) struct Load {
    pub(crate) lease: Arc<Lease>,
    /// Of the buffer, when the load began.
    epoch: u64,
    /// A rollback could not undo a chunk, and a view could not hide it. So after a savepoint or a
    /// view, all further writes go to the buffer, and become chunks at the commit.
    is_buffered: bool,
    /// An earlier run of the transaction has written its rows, and may still need them as they are.
    pub(super) is_adopted: bool,
    writes: u64,
}

pub(super) fn read_only() -> SqlError {
    SqlError::new(
        state::READ_ONLY_SQL_TRANSACTION,
        "cannot write in a read-only transaction",
    )
}

/// A success. This future has no size, so it is not allocated.
pub(super) fn done<'a>() -> BoxFuture<'a, SqlResult<()>> {
    std::future::poll_fn(|_| Poll::Ready(Ok(()))).boxed()
}

/// What remains to do for a write.
enum Rest {
    Nothing,
    Settle,
    /// The write set may be beyond the limits of a cluster without layers.
    Count,
    Chunk(Arc<Lease>, Bytes, Option<Bytes>),
}

impl State {
    pub(crate) fn load_of(&self, key: &[u8]) -> Option<&Load> {
        if self.loads.is_empty() || !is_row_key(key) {
            return None;
        }
        self.loads.get(&keys::storage(key)?)
    }
}

impl Workspace {
    /// Of a write, as the store counts them.
    pub(crate) fn write_bytes(&self, key: &Bytes, value: Option<&Bytes>) -> usize {
        self.shared.key_overhead + key.len() + value.map_or(0, Bytes::len)
    }

    /// Says whether the writes that follow are those of a `DELETE` statement.
    pub fn set_deleting(&self, is_deleting: bool) {
        self.state().sizes.is_deleting = is_deleting;
    }

    /// Writes a key that was locked in an earlier snapshot. `None` deletes it.
    pub fn write_since(&self, key: Bytes, value: Option<Bytes>, since: u64) -> BoxFuture<'_, SqlResult<()>> {
        self.write(key, value, Some(since))
    }

    pub(super) fn write(
        &self,
        key: Bytes,
        value: Option<Bytes>,
        since: Option<u64>,
    ) -> BoxFuture<'_, SqlResult<()>> {
        match self.route(key, value, since) {
            Ok(Rest::Nothing) => done(),
            Ok(Rest::Settle) => self.buffer.settle().boxed(),
            Ok(Rest::Count) => self.check_size().boxed(),
            Ok(Rest::Chunk(lease, key, value)) => {
                if let Some(mut chunks) = self.chunks.try_lock()
                    && let Some(chunks) = chunks.as_mut().filter(|chunks| chunks.has_room())
                {
                    chunks.add(&lease, key, value);
                    return done();
                }
                async move { self.write_chunk(&lease, key, value).await }.boxed()
            }
            Err(error) => async { Err(error) }.boxed(),
        }
    }

    fn route(&self, key: Bytes, value: Option<Bytes>, since: Option<u64>) -> SqlResult<Rest> {
        let state = &mut *self.state();
        if state.is_read_only {
            return Err(read_only());
        }
        check_lengths(
            self.shared.key_overhead + key.len(),
            value.as_ref().map_or(0, Bytes::len),
            || takes_long_keys(&*state.snapshot.txn),
        )?;
        if value.is_some() && is_row_key(&key) {
            state.sizes.grow(state.epoch());
        }
        let since = since.unwrap_or(state.since());
        if let Some(number) =
            keys::garbage_storage(&key).filter(|number| *number >= FIRST_AHEAD && value.is_some())
        {
            let rest = self.buffer_write(state, keys::kept(number), None, since)?;
            if state.loads.contains_key(&number) {
                // The mark exists already.
                return Ok(rest);
            }
        }
        let hidden_before = state.epoch().max(state.last_frozen + 1);
        let storage = keys::storage(&key).filter(|_| !state.loads.is_empty() && is_row_key(&key));
        if let Some(load) = storage.and_then(|storage| state.loads.get_mut(&storage)) {
            load.writes += 1;
            load.is_buffered |= load.is_adopted || load.epoch < hidden_before;
            if !load.is_buffered {
                return Ok(Rest::Chunk(load.lease.clone(), key, value));
            }
        }
        if let Some(twin) = state.twins.of_key(&key) {
            // What remains to do for this write remains after the next one too.
            self.buffer_write(state, twin, value.clone(), since)?;
        }
        self.buffer_write(state, key, value, since)
    }

    fn buffer_write(
        &self,
        state: &mut State,
        key: Bytes,
        value: Option<Bytes>,
        since: u64,
    ) -> SqlResult<Rest> {
        let bytes = self.write_bytes(&key, value.as_ref());
        let (storage, is_loaded) = (
            keys::storage(&key).filter(|_| is_row_key(&key)),
            state.load_of(&key).is_some(),
        );
        let is_event = storage.is_none() && keys::is_event(&key);
        if is_event {
            self.has_events.store(true, Relaxed);
        } else if storage.is_none() {
            state.sizes.add_direct(&key, bytes, state.epoch())?;
        }
        let (is_new, must_settle) = self.buffer.write(key, since, value);
        if !is_loaded && !is_event {
            state.sizes.add(storage, bytes, is_new);
        }
        Ok(match must_settle {
            _ if !state.snapshot.has_layers && !state.sizes.distinct.is_within(Size::MAX) => Rest::Count,
            true => Rest::Settle,
            false => Rest::Nothing,
        })
    }

    /// The write set in the order of its keys, without the unpublished ones that its commit omits.
    pub(crate) fn write_set(&self) -> Writes {
        let reading = self.buffer.reading(&ALL, None);
        match &self.state().unpublished {
            Some(unpublished) => Writes::new(reading, &around(ALL, &unpublished.omitted), false),
            None => Writes::new(reading, &[ALL], false),
        }
    }

    /// The first keys that it has written, also if they have spilled to files.
    pub async fn written_keys(&self, limit: usize) -> SqlResult<Vec<Bytes>> {
        let mut writes = self.write_set();
        let mut keys = Vec::new();
        while keys.len() < limit
            && let Some((key, _)) = writes.next().await?
        {
            keys.push(key);
        }
        Ok(keys)
    }

    /// Its first writes in a range, which then begins after them. `None`: there are no more.
    pub async fn next_writes(&self, rest: &mut Span, limit: usize) -> SqlResult<Option<Vec<Write>>> {
        let mut writes = Writes::new(self.buffer.reading(rest, None), std::slice::from_ref(rest), false);
        let mut found = Vec::new();
        while found.len() < limit
            && let Some((key, version)) = writes.next().await?
        {
            found.push((key, version.value));
        }
        let Some((last, _)) = found.last() else {
            return Ok(None);
        };
        rest.0 = successor(last);
        Ok(Some(found))
    }

    /// The exact size of the write set without its loads and events. `None`: it is too large.
    pub(crate) async fn size_within(&self, limit: Size) -> SqlResult<Option<Size>> {
        let (mut writes, mut size) = (self.write_set(), Size::default());
        while let Some((key, version)) = writes.next().await? {
            if !keys::is_event(&key) && self.state().load_of(&key).is_none() {
                let bytes = self.write_bytes(&key, version.value.as_ref());
                size.add(Size { keys: 1, bytes });
            }
            if !size.is_within(limit) {
                return Ok(None);
            }
        }
        Ok(Some(size))
    }

    pub(crate) async fn write_chunk(
        &self,
        lease: &Arc<Lease>,
        key: Bytes,
        value: Option<Bytes>,
    ) -> SqlResult<()> {
        let mut chunks = self.chunks.lock().await;
        let chunks = chunks.get_or_insert_with(|| Box::new(Chunks::new(self)));
        chunks.write(lease, key, value).await
    }

    /// Commits all rows of its loads that have bypassed the buffer.
    pub async fn flush_loads(&self) -> SqlResult<()> {
        match &mut *self.chunks.lock().await {
            Some(chunks) => chunks.flush().await,
            None => Ok(()),
        }
    }

    pub(super) async fn begin_load(&self) -> SqlResult<u32> {
        let lease = Lease::take(&self.shared, self.is_unlimited()).await?;
        let number = lease.number;
        let load = Load {
            lease,
            epoch: 0,
            is_buffered: false,
            is_adopted: false,
            writes: 0,
        };
        self.add_load(load).await.map(|()| number)
    }

    async fn add_load(&self, load: Load) -> SqlResult<()> {
        let (number, epoch) = (load.lease.number, self.buffer.epoch());
        self.state().loads.insert(number, Load { epoch, ..load });
        self.write(keys::kept(number), Some(Bytes::new()), None).await
    }

    /// Whether it would publish the rows under this number.
    pub(crate) async fn keeps(&self, number: u32) -> SqlResult<bool> {
        let kept = self
            .buffer
            .get(&[keys::kept(number)], None, false)
            .await?
            .pop()
            .flatten();
        Ok(kept.is_some_and(|version| version.value.is_some()))
    }

    /// How often it has written rows under the number of a load. `None`: it does not want them any
    /// more, or not all of them are committed.
    pub async fn load_writes(&self, number: u32) -> SqlResult<Option<u64>> {
        if let Err(error) = self.flush_loads().await {
            tracing::debug!(%error, "the rows of a bulk load are incomplete, and cannot be used again");
            return Ok(None);
        }
        let is_complete = self.keeps(number).await?;
        let state = self.state();
        let load = state
            .loads
            .get(&number)
            .filter(|load| is_complete && !load.is_buffered);
        Ok(load.map(|load| load.writes))
    }

    /// Publishes the rows of a load instead of the transaction that has written them.
    pub async fn adopt_load(&self, from: &Self, number: u32) -> SqlResult<()> {
        let load = from.state().loads.get(&number).cloned();
        let load = load.ok_or_else(|| SqlError::internal("the rows of a bulk load are unknown"))?;
        self.add_load(Load {
            is_adopted: true,
            ..load
        })
        .await
    }

    /// The number and the bytes of all writes outside of loads, also of replaced and undone ones.
    pub fn write_totals(&self) -> (usize, usize) {
        let all = self.state().sizes.all;
        (all.keys, all.bytes)
    }

    /// Whether it may be too large for one commit of the store.
    pub fn is_large(&self) -> bool {
        !self.state().sizes.distinct.is_within(self.commit_limit())
    }

    pub(crate) fn commit_limit(&self) -> Size {
        let reserved = match self.has_events.load(Relaxed) {
            true => OUTBOX,
            false => Size::default(),
        };
        let commit_keys = self.shared.resources.thresholds.commit_keys;
        Size {
            keys: commit_keys.min(Size::MAX.keys - reserved.keys),
            bytes: Size::MAX.bytes - reserved.bytes,
        }
    }

    /// Whether it has written the version of a table.
    pub fn has_written_version(&self, storage: u32) -> bool {
        self.state().sizes.has_direct(&keys::table_version(storage))
    }

    /// The size of its temporary files.
    pub fn spilled_bytes(&self) -> u64 {
        self.buffer.file_bytes()
    }
}
