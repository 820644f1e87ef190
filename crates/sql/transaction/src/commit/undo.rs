//! Writes the keys of a large insert straight to their places, beneath an *undo layer* (R29b).
//!
//! ```text
//! stage     some commits   the directory of a layer that has a tombstone for each key
//! list      one commit     the layer in the list of layers, still without blocks
//! fill      many commits   each writes some blocks, and beneath them the values of their keys
//! commit    ONE commit     the list without the layer, the fences of its tables, other writes
//! ```
//!
//! Readers merge it like any layer, so the keys stay absent until the commit. Its fold is the
//! rollback. Whoever needs a block folded first *abandons* the layer, by ending its lease. The
//! transaction then stages these keys as an ordinary layer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use meridian_sql_ir::catalog::{Catalog, keys};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::store::{Begin, CommitOptions, Transaction};
use meridian_sql_types::error::Refusal;
use meridian_sql_types::{SqlError, SqlResult};
use meridian_types::Write;
use meridian_types::mutation::{PATHS, Rule, is_broken};

use super::unpublished::{Contents, MAX_LEASES};
use super::waits::new_scope;
use super::{CommitPhase, Submission, around};
use crate::block::{BlockInfo, BlockWriter, Version};
use crate::layer::{Fold, Layer, Stager, block_parts, busy_key, is_leased, list_undo};
use crate::lease::Lease;
use crate::overlay::Writes;
use crate::pipeline::{repeat, write};
use crate::snapshot::Snapshot;
use crate::throttle::Staging;
use crate::workspace::{Growth, Size};
use crate::{CHUNK_BYTES, Span, Workspace, logged};

const IN_FLIGHT: usize = 3;

/// The undo layer of a transaction. It outlasts an attempt to commit, so a redo writes nothing
/// again.
#[derive(Clone)]
pub(super) struct Undo {
    pub(super) layer: Layer,
    pub(super) lease: Arc<Lease>,
    directory: Arc<[BlockInfo]>,
    /// What the write buffer had in each of its tables, by their storage.
    contents: BTreeMap<u32, Contents>,
    is_filled: bool,
}

/// The keys of the rows, index entries and large values of a table.
fn entries_of(storage: u32) -> Span {
    (keys::lock_markers(storage).1, keys::table_contents(storage).1)
}

/// Cuts the writes of a table into blocks, always in the same way.
struct Blocks {
    writes: Writes,
    writer: BlockWriter,
    next: Option<(Bytes, Version)>,
}

struct Block {
    info: BlockInfo,
    tombstones: Bytes,
    writes: Vec<(Bytes, Version)>,
    /// Of these keys and values.
    bytes: usize,
}

impl Blocks {
    async fn of(workspace: &Workspace, storage: u32) -> SqlResult<Self> {
        let mut writes = workspace.writes_within(&entries_of(storage));
        Ok(Self {
            next: writes.next().await?,
            writes,
            writer: BlockWriter::new(false, workspace.shared.resources.thresholds.chunk_keys()),
        })
    }

    /// A block has keys of one index, whose values take at most about half a chunk.
    async fn next(&mut self) -> SqlResult<Option<Block>> {
        let (mut writes, mut bytes) = (Vec::new(), 0);
        while let Some((key, version)) = self.next.take() {
            self.next = self.writes.next().await?;
            bytes += key.len() + version.value_bytes();
            let is_last = bytes >= CHUNK_BYTES / 2
                || (self.next.as_ref()).is_none_or(|(next, _)| keys::index_of(next) != keys::index_of(&key));
            let full = self.writer.add(key.clone(), &[Version::default()]);
            writes.push((key, version));
            if let Some((info, tombstones)) = full.or_else(|| is_last.then(|| self.writer.finish())?) {
                return Ok(Some(Block {
                    info,
                    tombstones,
                    writes,
                    bytes,
                }));
            }
        }
        Ok(None)
    }
}

/// What all chunks of an undo layer have in common.
struct Filling {
    /// The transaction that they belong to.
    owner: Arc<Workspace>,
    undo: Undo,
    /// The snapshot in which none of their keys existed.
    since: u64,
    /// Another process has asked them to give way.
    is_asked: AtomicBool,
    is_refused: AtomicBool,
}

/// What the commit of a chunk knows of its undo layer.
#[derive(Clone, Copy)]
pub(crate) struct Fills {
    pub(super) layer: u32,
    /// All values of the chunk were written in the first snapshot, which lacks their keys.
    /// Otherwise one may update a newer row, whose deletion only its tombstone shows.
    pub(super) is_from_first_snapshot: bool,
}

/// Whole blocks for one commit.
#[derive(Default)]
struct Chunk {
    values: Vec<Write>,
    parts: Vec<Write>,
    bytes: usize,
    /// The latest snapshot in which one of the values was written.
    latest: u64,
}

impl Filling {
    async fn start(self: &Arc<Self>, staging: &mut Staging, chunk: Chunk) -> SqlResult<()> {
        if self.is_asked.load(Relaxed) {
            staging.note_writer();
        }
        let (this, bytes) = (self.clone(), chunk.bytes);
        let commit = async move {
            let snapshot = repeat(&**this.owner.shared.store(), || this.commit(&chunk)).await?;
            this.is_refused.fetch_or(snapshot.is_none(), Relaxed);
            Ok(snapshot)
        };
        staging.start(bytes, commit).await
    }

    /// Commits a chunk like a client's transaction from `since`, so it respects the writes, locks
    /// and layers of others. Returns its snapshot. `None`: it is refused.
    async fn commit(&self, chunk: &Chunk) -> SqlResult<Option<u64>> {
        let (shared, Undo { layer, lease, .. }) = (&self.owner.shared, &self.undo);
        let first_part = chunk.parts.first().map(|part| part.key.0.clone());
        let wanted = Vec::from_iter(
            [lease.mark.clone(), busy_key(layer.number)]
                .into_iter()
                .chain(first_part),
        );
        let txn = shared.begin(Begin::default(), wanted.clone()).await?;
        let (found, now) = (txn.get(wanted, false).await?, txn.snapshot());
        if lease.check(found[0].as_ref()).is_err() {
            return Ok(None);
        }
        self.is_asked.fetch_or(found[1].is_some(), Relaxed);
        if found.get(2).is_some_and(Option::is_some) {
            // An attempt with an unknown outcome has committed it.
            return Ok(now);
        }
        // No chunk may follow the abandonment, a change of its table, or a lock of that.
        for writes in chunk
            .values
            .chunk_by(|a, b| keys::storage(&a.key.0) == keys::storage(&b.key.0))
        {
            let storage = keys::storage(&writes[0].key.0).unwrap_or_default();
            txn.check_key_since(keys::table_version(storage), self.since);
        }
        for key in [lease.mark.clone(), keys::fence(lease.number)] {
            txn.check_at_commit(key).await?;
        }
        txn.note_layers_of(&self.owner);
        // A commit releases the locks of its locker, so it must not name that of the transaction.
        let session = self.owner.state().settings.session;
        let locker = (session != 0).then(|| shared.store().locker(new_scope(session)));
        txn.state().options = CommitOptions {
            locker: locker.flatten(),
            fails_if_locked: true,
            ..CommitOptions::default()
        };
        let mut writes = [&chunk.values[..], &chunk.parts[..]].concat();
        writes.sort_by(|a, b| a.key.cmp(&b.key));
        let fills = Fills {
            layer: layer.number,
            is_from_first_snapshot: chunk.latest <= self.since,
        };
        let submission = Submission::of_chunk(&txn, writes, self.since, Some(fills))?;
        match txn.submit(submission).await {
            Ok(()) => Ok(now),
            Err(error) if error.is_refusal() => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl Workspace {
    /// Stores the keys of those tables in which it has only inserted, and omits them from the write
    /// set. `layered`: the tables that need a layer otherwise.
    pub(super) async fn store_inserts(&self, layered: &[u32]) -> SqlResult<Option<Undo>> {
        let (mut undo, has_rolled_back) = self.with_unpublished(|it| (it.undo.clone(), it.has_rolled_back));
        match &mut undo {
            Some(undo) => undo.is_filled = undo.is_filled && self.is_intact(undo).await?,
            None if has_rolled_back => {}
            None => undo = self.list_undo_layer(layered).await?,
        }
        let Some(undo) = undo else { return Ok(None) };
        if !undo.is_filled {
            return self.roll_back(&undo).await.map(|()| None);
        }
        undo.layer
            .tables
            .iter()
            .for_each(|storage| self.omit(entries_of(*storage)));
        Ok(Some(undo))
    }

    /// Its own chunks would conflict with a check of the table. In a table that it alters, they
    /// could fill an index whose id another one takes.
    fn may_fill(&self, storage: u32) -> bool {
        let span = entries_of(storage);
        let is_whole = self.with_unpublished(|it| around(span.clone(), &it.omitted) == [span.clone()]);
        is_whole && !self.has_written_version(storage) && !self.checks_within(&span)
    }

    /// Whether the layer of an earlier attempt still stands for its writes.
    async fn is_intact(&self, undo: &Undo) -> SqlResult<bool> {
        for (storage, contents) in &undo.contents {
            if !self.may_fill(*storage) || self.contents_of(entries_of(*storage)).await? != *contents {
                return Ok(false);
            }
        }
        let txn = self.state().snapshot.txn.clone();
        is_leased(&*txn, undo.lease.number).await
    }

    /// Lists and fills a layer, unless no table qualifies.
    async fn list_undo_layer(&self, layered: &[u32]) -> SqlResult<Option<Undo>> {
        let (least, mut tables) = (self.least_in_place(), self.state().sizes.tables.to_vec());
        tables.retain(|(storage, size)| {
            layered.binary_search(storage).is_ok() && !size.is_within(least) && self.may_fill(*storage)
        });
        let spare_keys = Size::MAX.keys.saturating_sub(self.state().sizes.direct().keys);
        tables.truncate(MAX_LEASES.min(spare_keys / 8));
        // What a DELETE stores may need the reserve of a full disk, which chunks cannot use.
        let is_data = self.state().sizes.growth() == Growth::Data;
        let catalog = self.state().settings.catalog.clone();
        let Some(catalog) =
            catalog.filter(|_| is_data && !tables.is_empty() && Feature::UndoLayers.is_enabled(self))
        else {
            return Ok(None);
        };
        let since = self.first_snapshot();
        let Some(before) = logged(self.snapshot_at(since).await, "read the first snapshot again") else {
            return Ok(None);
        };
        let (mut contents, mut directory) = (BTreeMap::new(), Vec::new());
        for (storage, _) in tables {
            if let Some((found, blocks)) = self.new_keys(storage, &before, &catalog).await? {
                contents.insert(storage, found);
                directory.extend(blocks);
            }
        }
        if contents.is_empty() {
            return Ok(None);
        }
        tracing::trace!(target: PATHS, path = "undo-layer");
        let mut stager = Stager::new(self).await?;
        for info in &directory {
            stager.add_absent_block(info).await?;
        }
        let (mut layer, staged) = stager.finish(contents.keys().copied().collect()).await?;
        let lease = Lease::take(&self.shared, true).await?;
        layer.undo_lease = Some(lease.number);
        staged.set_may_be_published(true);
        let bytes = contents.values().map(|contents| contents.size.bytes).sum();
        if !list_undo(&self.shared, &layer, bytes).await? {
            return Ok(None);
        }
        let mut undo = Undo {
            layer,
            lease,
            directory: directory.into(),
            contents,
            is_filled: false,
        };
        self.with_unpublished(|it| it.undo = Some(undo.clone()));
        undo.is_filled = self.fill(&undo, since).await?;
        self.with_unpublished(|it| it.undo = Some(undo.clone()));
        Ok(Some(undo))
    }

    async fn snapshot_at(&self, at: u64) -> SqlResult<Arc<Snapshot>> {
        let present = self.state().snapshot.clone();
        match present.timestamp == Some(at) {
            true => Ok(present),
            false => Snapshot::at(&self.shared, at).await,
        }
    }

    /// The blocks of a table. `None`: it deletes a key there, or writes one that `before` has.
    async fn new_keys(
        &self,
        storage: u32,
        before: &Snapshot,
        catalog: &Catalog,
    ) -> SqlResult<Option<(Contents, Vec<BlockInfo>)>> {
        let (mut blocks, mut directory) = (Blocks::of(self, storage).await?, Vec::new());
        let mut contents = Contents::default();
        while let Some(Block { info, writes, .. }) = blocks.next().await? {
            let is_put =
                |version: &Version| version.value.is_some() && Some(version.since) >= before.timestamp;
            if !writes.iter().all(|(_, version)| is_put(version)) {
                return Ok(None);
            }
            let mut asked: Vec<Bytes> = writes.iter().map(|(key, _)| key.clone()).collect();
            // The rows come first. If they are new, so are the entries that end with their keys.
            let is_derived =
                keys::index_of(&info.first).is_some_and(|id| catalog.is_derived_index(storage, id));
            asked.retain(|_| directory.is_empty() || !is_derived);
            // The first key gives most updates away, and spares reading their old rows.
            let rest = asked.split_off(usize::from(directory.is_empty()));
            for asked in [asked, rest].into_iter().filter(|keys| !keys.is_empty()) {
                let found = logged(
                    before.get(&self.shared, asked).await,
                    "look for the keys of an insert",
                );
                if found.is_none_or(|found| found.iter().any(Option::is_some)) && !is_broken(Rule::UndoAbsent)
                {
                    return Ok(None);
                }
            }
            for (key, version) in &writes {
                contents.add(self.write_bytes(key, version.value.as_ref()), version);
            }
            directory.push(info);
        }
        Ok((!directory.is_empty()).then_some((contents, directory)))
    }

    /// Commits the blocks with their values. Returns `false` if one was refused.
    async fn fill(&self, undo: &Undo, since: u64) -> SqlResult<bool> {
        let (number, done) = (undo.layer.number, Arc::<AtomicU64>::default());
        let total = undo.directory.iter().map(|info| info.keys).sum();
        self.enter(CommitPhase::Staging, &done, total);
        let filling = Arc::new(Filling {
            owner: self.strong(),
            undo: undo.clone(),
            since,
            is_asked: false.into(),
            is_refused: false.into(),
        });
        let (mut staging, mut chunk) = (Staging::new(self, number, IN_FLIGHT), Chunk::default());
        let (chunk_keys, mut position) = (self.shared.resources.thresholds.chunk_keys(), 0);
        for storage in &undo.layer.tables {
            let mut blocks = Blocks::of(self, *storage).await?;
            while !filling.is_refused.load(Relaxed)
                && let Some(block) = blocks.next().await?
            {
                let is_listed = undo.directory.get(position) == Some(&block.info);
                assert!(is_listed, "a block of an undo layer differs from its directory");
                let is_full =
                    chunk.values.len() + block.info.keys > chunk_keys || chunk.bytes >= CHUNK_BYTES / 2;
                if is_full && !chunk.values.is_empty() {
                    filling.start(&mut staging, std::mem::take(&mut chunk)).await?;
                }
                let parts = block_parts(number, position, &block.info, &block.tombstones);
                chunk
                    .parts
                    .extend(parts.map(|(key, part)| write(key, Some(part))));
                let snapshots = block.writes.iter().map(|(_, version)| version.since);
                chunk.latest = snapshots.fold(chunk.latest, u64::max);
                let values = block.writes.into_iter();
                chunk
                    .values
                    .extend(values.map(|(key, version)| write(key, version.value)));
                chunk.bytes += block.bytes;
                done.fetch_add(block.info.keys as u64, Relaxed);
                position += 1;
            }
        }
        if !filling.is_refused.load(Relaxed) {
            filling.start(&mut staging, chunk).await?;
        }
        staging.finish().await?;
        let is_filled = !filling.is_refused.load(Relaxed);
        assert!(
            !is_filled || position == undo.directory.len(),
            "an undo layer is committed without all its blocks"
        );
        Ok(is_filled)
    }

    /// Folds its undo layer. The validation passes the tombstones that this leaves.
    async fn roll_back(&self, undo: &Undo) -> SqlResult<()> {
        tracing::trace!(target: PATHS, path = "undo-rollback");
        self.enter(CommitPhase::Waiting, &Arc::default(), 0);
        Fold::awaited(&self.shared, &undo.layer).ended.await?;
        self.with_unpublished(|it| (it.undo, it.has_rolled_back) = (None, true));
        Ok(())
    }
}

impl Undo {
    /// The storage and the size of each of its tables.
    pub(super) fn sizes(&self) -> impl Iterator<Item = (u32, Size)> {
        self.contents
            .iter()
            .map(|(storage, contents)| (*storage, contents.size))
    }

    /// The refusal of a commit whose snapshot `now` shows that the layer is abandoned. A session
    /// may lock the key of a conflict, so it is one that nobody writes any more.
    pub(super) fn abandoned(&self, now: u64) -> SqlError {
        Refusal::Conflict(keys::undo_commit(self.layer.number), now).error()
    }

    /// What its commit writes, besides the list of layers and the mark of its lease.
    pub(super) fn last_writes(&self) -> impl Iterator<Item = Write> {
        let number = self.layer.number;
        [
            write(keys::garbage(number), Some(Bytes::new())),
            write(keys::undo_commit(number), None),
        ]
        .into_iter()
    }
}
