//! Writes the blocks and the directory of a layer, which no reader knows before it is published.
//! The row events of a large transaction are staged in the same way, as plain parts.

use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::{CommitOptions, KeyValue, Transaction, Validation};
use meridian_sql_types::SqlResult;

use super::{Layer, block_parts, encode_info, page_key};
use crate::block::{BlockInfo, BlockWriter, Version};
use crate::lease::{Lease, check_mark};
use crate::pipeline::{persist, write};
use crate::throttle::Staging;
use crate::workspace::{Growth, is_row_key};
use crate::{CHUNK_BYTES, Transactions, Workspace};

const PAGE_BYTES: usize = 256 << 10;
const IN_FLIGHT: usize = 2;

pub(crate) struct Stager {
    shared: Arc<Transactions>,
    lease: Arc<Lease>,
    writer: BlockWriter,
    blocks: usize,
    page: Vec<u8>,
    pages: u32,
    /// The writes of the next commit.
    chunk: Vec<KeyValue>,
    chunk_bytes: usize,
    staging: Staging,
    /// Whether the transaction only deletes.
    is_deletion: bool,
}

/// Asks the write set, because the sizes also count undone writes and the markers of locks.
async fn deletes_rows(workspace: &Workspace) -> SqlResult<bool> {
    let mut writes = workspace.write_set();
    while let Some((key, version)) = writes.next().await? {
        if version.value.is_none() && is_row_key(&key) && keys::index_of(&key) != Some(0) {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Stager {
    pub(crate) async fn new(workspace: &Workspace) -> SqlResult<Self> {
        let shared = &workspace.shared;
        let is_deletion = workspace.state().sizes.growth() < Growth::Data;
        let lease = Lease::take(shared, true).await?;
        Ok(Self {
            is_deletion,
            writer: BlockWriter::new(false, shared.resources.thresholds.chunk_keys()),
            blocks: 0,
            page: Vec::new(),
            pages: 0,
            chunk: Vec::new(),
            chunk_bytes: 0,
            staging: Staging::new(workspace, lease.number, IN_FLIGHT),
            lease,
            shared: shared.clone(),
        })
    }

    /// For [`Workspace::stage_parts`]. They may use a full disk's reserve only if rows are deleted.
    pub(crate) async fn for_parts(workspace: &Workspace) -> SqlResult<Self> {
        let mut stager = Self::new(workspace).await?;
        stager.is_deletion = stager.is_deletion && deletes_rows(workspace).await?;
        Ok(stager)
    }

    /// Adds the write of the next key.
    pub(crate) async fn add(&mut self, key: Bytes, version: Version) -> SqlResult<()> {
        let Some((info, block)) = self.writer.add(key, &[version]) else {
            return Ok(());
        };
        self.add_block(&info, &block);
        self.send_if_full().await
    }

    /// Adds a block to the directory alone.
    pub(crate) async fn add_absent_block(&mut self, info: &BlockInfo) -> SqlResult<()> {
        self.add_info(info);
        self.send_if_full().await
    }

    /// Adds a part of row events. A stager takes these or writes, never both.
    pub(crate) async fn add_events(&mut self, part: u32, bytes: Bytes) -> SqlResult<()> {
        self.chunk_bytes += bytes.len();
        self.chunk
            .push((keys::staged_events(self.lease.number, part), bytes));
        self.send_if_full().await
    }

    /// Returns when all parts are known to be committed.
    pub(crate) async fn finish_events(mut self) -> SqlResult<Arc<Lease>> {
        if !self.chunk.is_empty() {
            self.send().await?;
        }
        self.staging.finish().await?;
        Ok(self.lease)
    }

    async fn send_if_full(&mut self) -> SqlResult<()> {
        let is_full = self.chunk.len() >= self.shared.resources.thresholds.chunk_keys();
        match is_full || self.chunk_bytes >= CHUNK_BYTES / 2 {
            true => self.send().await,
            false => Ok(()),
        }
    }

    fn add_block(&mut self, info: &BlockInfo, block: &Bytes) {
        self.chunk
            .extend(block_parts(self.lease.number, self.blocks, info, block));
        self.chunk_bytes += block.len();
        self.add_info(info);
    }

    fn add_info(&mut self, info: &BlockInfo) {
        self.blocks += 1;
        encode_info(info, &mut self.page);
        if self.page.len() >= PAGE_BYTES {
            self.end_page();
        }
    }

    fn end_page(&mut self) {
        let page = std::mem::take(&mut self.page);
        self.chunk_bytes += page.len();
        self.chunk
            .push((page_key(self.lease.number, self.pages), page.into()));
        self.pages += 1;
    }

    async fn send(&mut self) -> SqlResult<()> {
        let (chunk, store, lease) = (
            std::mem::take(&mut self.chunk),
            self.shared.store().clone(),
            self.lease.clone(),
        );
        let bytes = std::mem::take(&mut self.chunk_bytes);
        let is_deletion = self.is_deletion;
        let commit = async move {
            let (chunk, lease) = (&chunk, &lease);
            let work = |txn: Arc<dyn Transaction>| async move {
                // The read also waits for a storage node that lags.
                let mark = txn.get(vec![keys::garbage(lease.number)], false).await?.pop();
                check_mark(mark.flatten().as_ref())?;
                if let Some(validation) = txn.validation().filter(|_| is_deletion) {
                    validation.set_commit_options(CommitOptions {
                        is_deletion,
                        ..CommitOptions::default()
                    });
                }
                let put = |(key, value): &KeyValue| write(key.clone(), Some(value.clone()));
                let snapshot = txn.validation().and_then(Validation::snapshot);
                Ok((snapshot, chunk.iter().map(put).collect()))
            };
            persist(&*store, work).await
        };
        self.staging.start(bytes, commit).await
    }

    /// Returns when everything is known to be committed. `tables`: those of its keys, ascending.
    pub(crate) async fn finish(mut self, tables: Vec<u32>) -> SqlResult<(Layer, Arc<Lease>)> {
        if let Some((info, block)) = self.writer.finish() {
            self.add_block(&info, &block);
        }
        self.end_page();
        self.send().await?;
        self.staging.finish().await?;
        let (number, pages) = (self.lease.number, self.pages);
        Ok((
            Layer {
                number,
                pages,
                tables,
                undo_lease: None,
            },
            self.lease,
        ))
    }
}
