//! Throttles the chunks that precede a large commit. At full speed, they fill the write buffers of
//! storage, and then all reads wait.
//!
//! The clients of other processes are noticed only if they write a table of the transaction, other
//! than one that it loads, fills beneath an undo layer, or gives a new index.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use meridian_sql_ir::catalog::keys;
use meridian_sql_types::SqlResult;
use meridian_types::{Key, KeyRange};

use super::{BYTES_PER_KEY, Throttle, YIELDING_COMMITS};
use crate::pipeline::Pipeline;
use crate::{Transactions, Workspace};

/// One of so many chunks looks for writers.
const CHUNKS_PER_LOOK: usize = YIELDING_COMMITS / 4;
/// It watches at most so many tables.
const MAX_TABLES: usize = 1_000;
/// Older writes do not count. Nor, therefore, do the bounds that owners give for forgotten ones.
const RECENT_NANOS: u64 = 1_000_000_000;

/// A pipeline that gives way to clients.
pub(crate) struct Staging {
    pipeline: Pipeline,
    /// `None`: writers may be waiting for a table lock, and pauses would prolong that.
    throttle: Option<Throttle>,
    lookout: Arc<Lookout>,
    chunks: usize,
}

struct Lookout {
    shared: Arc<Transactions>,
    leased: u32,
    /// The rows of the transaction's tables, except where its own chunks go.
    rows: Vec<KeyRange>,
    snapshot: u64,
    has_seen_writer: AtomicBool,
}

impl Staging {
    /// `leased`: the storage id of the chunks.
    pub(crate) fn new(workspace: &Workspace, leased: u32, in_flight: usize) -> Self {
        let (shared, state) = (&workspace.shared, workspace.state());
        let is_own = |storage: &u32| {
            let unpublished = state.unpublished.as_ref();
            state.loads.contains_key(storage) || unpublished.is_some_and(|it| it.has_lease_in(*storage))
        };
        let rows_of = |storage| {
            let (start, end) = (keys::lock_markers(storage).0, keys::table_contents(storage).1);
            KeyRange::new(Key(start), Key(end))
        };
        let tables = state.sizes.tables.iter().map(|(storage, _)| *storage);
        let watched = tables.filter(|storage| !is_own(storage)).take(MAX_TABLES);
        Self {
            pipeline: Pipeline::new(shared.store().clone(), in_flight),
            throttle: (!state.settings.locks_table).then(|| Throttle::new(shared)),
            lookout: Arc::new(Lookout {
                shared: shared.clone(),
                leased,
                rows: watched.map(rows_of).collect(),
                snapshot: state.snapshot.timestamp.unwrap_or_default(),
                has_seen_writer: false.into(),
            }),
            chunks: 0,
        }
    }

    /// Starts the commit of a chunk when it is due. `commit` returns its snapshot. The pause
    /// depends on its `bytes` alone: counted by keys, narrow rows would delay their client in vain.
    pub(crate) async fn start(
        &mut self,
        bytes: usize,
        commit: impl Future<Output = SqlResult<Option<u64>>> + Send + 'static,
    ) -> SqlResult<()> {
        let lookout = self.lookout.clone();
        self.pipeline.make_room().await?;
        if let Some(throttle) = &mut self.throttle {
            if lookout.has_seen_writer.swap(false, Relaxed) {
                throttle.note_writer();
            }
            if throttle.gives_way(&lookout.shared) {
                self.pipeline.finish().await?;
                throttle.pause(&lookout.shared, bytes / BYTES_PER_KEY).await;
            }
        }
        // Not the first one, which may be the only one.
        let looks = self.chunks % CHUNKS_PER_LOOK == 1 && self.throttle.is_some();
        self.chunks += 1;
        self.pipeline.start(async move {
            if let Some(now) = commit.await?.filter(|_| looks)
                && lookout.finds_writer(now).await
            {
                lookout.has_seen_writer.store(true, Relaxed);
            }
            Ok(())
        });
        Ok(())
    }

    /// The next commit gives way.
    pub(crate) fn note_writer(&self) {
        self.lookout.has_seen_writer.store(true, Relaxed);
    }

    /// Waits for all commits.
    pub(crate) async fn finish(&mut self) -> SqlResult<()> {
        self.pipeline.finish().await
    }
}

impl Lookout {
    async fn finds_writer(&self, now: u64) -> bool {
        let since = self.snapshot.max(now.saturating_sub(RECENT_NANOS));
        !self.rows.is_empty()
            && self
                .shared
                .has_writers(self.leased, self.rows.clone(), since)
                .await
    }
}
