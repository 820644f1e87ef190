//! A view of a transaction that stays as it is, also when the transaction takes a newer snapshot.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::{Pages, ProgramPages, ProgramScan, Scan, Transaction, Validation};
use meridian_sql_types::SqlResult;

use super::Workspace;
use super::reads::Sight;
use super::traits::only_reads;
use crate::Span;
use crate::overlay::hull;

/// The snapshot, the writes and the bulk loads that a transaction had at one time.
pub struct Pinned {
    workspace: Arc<Workspace>,
    sight: Sight,
    snapshot: Option<u64>,
    /// Reads that snapshot, once the transaction has left it.
    reader: OnceLock<Arc<Workspace>>,
}

impl Workspace {
    /// What it sees now. The open loads buffer their later writes.
    pub fn pin(self: &Arc<Self>) -> Arc<Pinned> {
        Arc::new(Pinned {
            workspace: self.clone(),
            sight: Sight::Before(self.moment().0),
            snapshot: self.snapshot(),
            reader: OnceLock::new(),
        })
    }

    /// Whether a key belongs to a table of its bulk loads, which no snapshot has.
    pub fn is_loaded(&self, key: &[u8]) -> bool {
        keys::storage(key).is_some_and(|storage| self.state().loads.contains_key(&storage))
    }
}

impl Pinned {
    /// The snapshot, if the transaction has left it.
    pub fn left_snapshot(&self) -> Option<u64> {
        self.snapshot
            .filter(|_| self.workspace.snapshot() != self.snapshot)
    }

    /// A transaction with the snapshot.
    pub async fn reader(&self) -> SqlResult<&Arc<Workspace>> {
        let Some(snapshot) = self.left_snapshot() else {
            return Ok(&self.workspace);
        };
        if let Some(reader) = self.reader.get() {
            return Ok(reader);
        }
        let reader = Box::pin(self.workspace.begin_reader(snapshot)).await?;
        Ok(self.reader.get_or_init(|| reader))
    }

    /// The transaction that has the table of a key.
    async fn source(&self, key: &[u8]) -> SqlResult<&Arc<Workspace>> {
        match self.workspace.is_loaded(key) {
            true => Ok(&self.workspace),
            false => self.reader().await,
        }
    }
}

impl Transaction for Pinned {
    fn get(&self, keys: Vec<Bytes>, for_update: bool) -> BoxFuture<'_, SqlResult<Vec<Option<Bytes>>>> {
        async move {
            if self.left_snapshot().is_none() {
                return self.workspace.read(&self.sight, keys, for_update).await;
            }
            let mut found = Vec::with_capacity(keys.len());
            let tables: Vec<&[Bytes]> = keys
                .chunk_by(|a, b| keys::storage(a) == keys::storage(b))
                .collect();
            for keys in tables {
                let source = self.source(&keys[0]).await?;
                found.extend(source.read(&self.sight, keys.to_vec(), for_update).await?);
            }
            Ok(found)
        }
        .boxed()
    }

    fn check_at_commit(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.workspace.check_at_commit(key)
    }

    fn check_ranges(&self, ranges: Vec<Span>) -> BoxFuture<'_, SqlResult<()>> {
        self.workspace.check_ranges(ranges)
    }

    fn scan(&self, scan: Scan) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        async move {
            let source = self.source(&scan.start).await?;
            source.read_range(&self.sight, scan).await
        }
        .boxed()
    }

    fn scan_ranges(&self, ranges: Vec<Span>) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        async move {
            let source = self.source(&hull(&ranges).0).await?;
            source.read_ranges(&self.sight, ranges).await
        }
        .boxed()
    }

    fn scan_with_program(
        &self,
        scan: ProgramScan,
    ) -> BoxFuture<'_, SqlResult<Option<Box<dyn ProgramPages>>>> {
        async move {
            let source = self.source(&hull(&scan.ranges).0).await?;
            source.read_with_program(&self.sight, scan).await
        }
        .boxed()
    }

    fn count(&self, start: Bytes, end: Bytes) -> BoxFuture<'_, SqlResult<Option<u64>>> {
        async move {
            let source = self.source(&start).await?;
            source.count_keys(&self.sight, (start, end)).await
        }
        .boxed()
    }

    fn validation(&self) -> Option<&dyn Validation> {
        self.workspace.validation()
    }

    fn put(&self, _key: Bytes, _value: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        only_reads()
    }

    fn delete(&self, _key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        only_reads()
    }

    fn commit(&self) -> BoxFuture<'_, SqlResult<()>> {
        only_reads()
    }

    fn rollback(&self) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }
}
