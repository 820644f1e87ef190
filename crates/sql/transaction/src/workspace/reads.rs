//! The reads of a transaction: its own writes, over layers, over its snapshot.
//!
//! The keys of one scan belong to one table.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::pushdown::found_rows;
use meridian_sql_ir::store::{Pages, ProgramPage, ProgramPages, ProgramScan, Scan, Transaction};
use meridian_sql_types::SqlResult;
use meridian_sql_types::in_place::boxed;
use meridian_types::RowLookup;

use super::Workspace;
use super::hidden::Empty;
use super::writes::read_only;
use crate::Span;
use crate::block::Version;
use crate::buffer::{Buffer, Mark, Reading};
use crate::checks::References;
use crate::load::Chunks;
use crate::merge::Source;
use crate::overlay::{Interleaved, Overlay, Writes, hull};

/// With more reads, a transaction's additions conflict like other writes.
const MAX_READS: usize = 64;

/// Visibility: which of its own writes a read sees.
pub(super) enum Sight {
    All,
    Before(Arc<Mark>),
    Committed,
}

/// The writes that a transaction had made at one time. They stay readable while this exists.
pub struct Moment(pub(super) Arc<Mark>);

/// A read-only view of a transaction.
pub(super) struct View {
    pub(super) workspace: Arc<Workspace>,
    pub(super) sight: Sight,
}

impl View {
    pub(super) fn new(workspace: Arc<Workspace>, sight: Sight) -> Self {
        Self { workspace, sight }
    }
}

impl Sight {
    fn mark(&self) -> Option<&Arc<Mark>> {
        match self {
            Self::Before(mark) => Some(mark),
            Self::All | Self::Committed => None,
        }
    }
}

/// Where a scan reads.
struct Sources {
    txn: Arc<dyn Transaction>,
    /// `None`: nothing lies over its keys.
    reading: Option<Reading>,
}

/// The pages of a lookup whose rows join the read set.
struct CheckedRows {
    pages: Box<dyn ProgramPages>,
    workspace: Arc<Workspace>,
    /// The beginning of the keys of all rows.
    prefix: Bytes,
    /// The scan keeps its snapshot when the transaction takes a newer one.
    since: u64,
}

impl CheckedRows {
    fn check(&self, output: &[u8]) -> SqlResult<()> {
        let mut state = self.workspace.state();
        for found in found_rows(output) {
            let key = [&self.prefix[..], found?.primary_key].concat();
            state.check((key.into(), None), self.since);
        }
        Ok(())
    }
}

impl ProgramPages for CheckedRows {
    fn next(&mut self) -> BoxFuture<'_, SqlResult<Option<ProgramPage>>> {
        async move {
            let page = self.pages.next().await?;
            for output in page.iter().flat_map(|page| &page.outputs) {
                self.check(output)?;
            }
            Ok(page)
        }
        .boxed()
    }
}

impl Workspace {
    /// The buffer with the writes that a read sees. A [`Moment`] may be another transaction's.
    fn buffer_for<'a>(&'a self, sight: &'a Sight) -> &'a Arc<Buffer> {
        sight.mark().map_or(&self.buffer, |mark| &mark.buffer)
    }

    /// Whether a read joins the read set.
    fn is_checked(&self, for_update: bool) -> SqlResult<bool> {
        match self.begin.read_only {
            true if for_update => Err(read_only()),
            true => Ok(false),
            false => Ok(for_update || self.begin.serializable),
        }
    }

    pub(super) fn check_key(&self, key: Bytes) -> SqlResult<()> {
        self.is_checked(true)?;
        let state = &mut *self.state();
        state.check((key, None), state.since());
        Ok(())
    }

    fn note_keys(&self, sight: &Sight, keys: &[Bytes], for_update: bool) -> SqlResult<()> {
        // A chunk never changes, and whoever deletes it writes its row, which was read before.
        let is_chunk = |key: &Bytes| keys::index_of(key) == Some(keys::LARGE_VALUES);
        if matches!(sight, Sight::Committed) || !for_update && keys.iter().all(is_chunk) {
            return Ok(());
        }
        let (is_checked, state) = (self.is_checked(for_update)?, &mut *self.state());
        // The mark of a skipped index id shows in no result, and each replay would change one.
        let is_relevant = |key: &Bytes| for_update || keys::entries_of_dropped(key).is_none();
        for key in keys.iter().filter(|key| is_checked && is_relevant(key)) {
            state.check((key.clone(), None), state.since());
        }
        state.has_other_reads |= state.reads.len() + keys.len() > MAX_READS;
        if !state.has_other_reads {
            state.reads.extend(keys.iter().cloned());
        }
        Ok(())
    }

    pub(super) fn note_spans(&self, sight: &Sight, spans: &[Span], for_update: bool) -> SqlResult<()> {
        if matches!(sight, Sight::Committed) {
            return Ok(());
        }
        let (is_checked, state) = (self.is_checked(for_update)?, &mut *self.state());
        state.has_other_reads = true;
        for (start, end) in spans.iter().filter(|_| is_checked) {
            state.check((start.clone(), Some(end.clone())), state.since());
        }
        Ok(())
    }

    /// Returns whether the read set has taken these ranges as [`References`].
    pub(super) fn note_references(&self, parent: u32, ranges: &[Span], fit: bool) -> bool {
        let state = &mut *self.state();
        // The scan of a serializable transaction adds the same ranges as plain checks.
        let is_useful = matches!(ranges, [(first, _), _, ..] if state.load_of(first).is_none())
            && !self.begin.serializable
            && Feature::LargeData.is_enabled(&*state.snapshot.txn);
        let (since, epoch) = (state.since(), state.epoch());
        is_useful
            && References::pack(parent, ranges, fit, &self.buffer.budget)
                .is_some_and(|references| state.checks.add_references(references, since, epoch))
    }

    pub(super) async fn read(
        &self,
        sight: &Sight,
        keys: Vec<Bytes>,
        for_update: bool,
    ) -> SqlResult<Vec<Option<Bytes>>> {
        self.note_keys(sight, &keys, for_update)?;
        let own = match sight {
            Sight::Committed => self.hide_chunks(&keys),
            _ => {
                self.buffer_for(sight)
                    .get(&keys, sight.mark().map(Arc::as_ref), false)
                    .await?
            }
        };
        if own.iter().all(Option::is_none) {
            return self.read_under(keys).await;
        }
        let others = keys.into_iter().zip(&own).filter(|(_, own)| own.is_none());
        let mut found = self
            .read_under(others.map(|(key, _)| key).collect())
            .await?
            .into_iter();
        let value = |own: Option<Version>| own.map_or_else(|| found.next().flatten(), |own| own.value);
        Ok(own.into_iter().map(value).collect())
    }

    /// Tombstones for the keys under its own leases. The store has them, but they are not among the
    /// committed rows, whose violations of a foreign key a redo tolerates.
    fn hide_chunks(&self, keys: &[Bytes]) -> Vec<Option<Version>> {
        let state = self.state();
        if state.loads.is_empty() && state.unpublished.is_none() {
            return Vec::new();
        }
        let is_own = |key: &Bytes| {
            state.load_of(key).is_some() || state.unpublished.as_ref().is_some_and(|it| it.is_leased(key))
        };
        keys.iter()
            .map(|key| is_own(key).then(Version::default))
            .collect()
    }

    /// The values of keys that the buffer lacks.
    async fn read_under(&self, keys: Vec<Bytes>) -> SqlResult<Vec<Option<Bytes>>> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let (snapshot, has_chunks) = {
            let state = self.state();
            let has_chunks = state.has_hidden() || keys.iter().any(|key| state.load_of(key).is_some());
            (state.snapshot.clone(), has_chunks)
        };
        match has_chunks {
            true => boxed(|| self.read_with_chunks(&keys)).await,
            false => snapshot.get(&self.shared, keys).await,
        }
    }

    /// The same if some of the keys may belong to bulk loads or hidden tables.
    async fn read_with_chunks(&self, keys: &[Bytes]) -> SqlResult<Vec<Option<Bytes>>> {
        let storage = keys::storage;
        let tables: Vec<&[Bytes]> = keys.chunk_by(|a, b| storage(a) == storage(b)).collect();
        let (snapshot, mut found) = (self.current(), Vec::with_capacity(keys.len()));
        for keys in tables {
            let is_adopted = self.state().load_of(&keys[0]).map(|load| load.is_adopted);
            if let Some(is_adopted) = is_adopted {
                let mut chunks = self.chunks.lock().await;
                let chunks = chunks.get_or_insert_with(|| Box::new(Chunks::new(self)));
                found.extend(chunks.get(keys, is_adopted).await?);
            } else {
                let stored = snapshot.get(&self.shared, keys.to_vec()).await?;
                for (key, value) in keys.iter().zip(stored) {
                    found.push(value.filter(|_| !self.state().is_hidden(key)));
                }
            }
        }
        Ok(found)
    }

    /// A transaction of the store that sees all rows of the loads.
    async fn loaded(&self) -> SqlResult<Arc<dyn Transaction>> {
        let mut chunks = self.chunks.lock().await;
        let chunks = chunks.get_or_insert_with(|| Box::new(Chunks::new(self)));
        chunks.flush().await?;
        chunks.committed().await
    }

    async fn sources(&self, sight: &Sight, span: &Span) -> SqlResult<Sources> {
        let mut reading = match sight {
            Sight::Committed => Reading::default(),
            _ => self.buffer_for(sight).reading(span, sight.mark()),
        };
        let (snapshot, is_load, is_hidden) = {
            let state = self.state();
            let storage = keys::storage(&span.0);
            (
                state.snapshot.clone(),
                storage.is_some_and(|storage| state.loads.contains_key(&storage)),
                state.is_hidden(&span.0),
            )
        };
        let layers = snapshot.layers_of(&self.shared, &span.0).await?.into_iter();
        let layers = layers.filter(|run| run.find(&span.0, &span.1, false).is_some());
        reading.sources.extend(layers.map(Source::Run));
        Ok(Sources {
            txn: match is_load {
                true => boxed(|| self.loaded()).await?,
                false if is_hidden => Arc::new(Empty),
                false => snapshot.txn.clone(),
            },
            reading: Some(reading).filter(|reading| !reading.sources.is_empty()),
        })
    }

    /// The first key that a layer of the snapshot writes or deletes, in ascending ranges of one
    /// table. Storage learns of such a change only from its fold (R29).
    pub async fn first_in_layer(&self, ranges: &[Span]) -> SqlResult<Option<Bytes>> {
        let Some(reading) = self.sources(&Sight::Committed, &hull(ranges)).await?.reading else {
            return Ok(None);
        };
        let first = Writes::new(reading, ranges, false).next().await?;
        Ok(first.map(|(key, _)| key))
    }

    pub(super) async fn read_range(&self, sight: &Sight, mut scan: Scan) -> SqlResult<Box<dyn Pages>> {
        let span = [(scan.start.clone(), scan.end.clone())];
        self.note_spans(sight, &span, std::mem::take(&mut scan.for_update))?;
        let Sources { txn, reading } = self.sources(sight, &span[0]).await?;
        let Some(reading) = reading else {
            return txn.scan(scan).await;
        };
        Ok(Box::new(boxed(|| Overlay::of_scan(&txn, scan, reading)).await?))
    }

    pub(super) async fn read_ranges(&self, sight: &Sight, ranges: Vec<Span>) -> SqlResult<Box<dyn Pages>> {
        self.note_spans(sight, &ranges, false)?;
        let Sources { txn, reading } = self.sources(sight, &hull(&ranges)).await?;
        let Some(reading) = reading else {
            return txn.scan_ranges(ranges).await;
        };
        let writes = Writes::new(reading, &ranges, false);
        Ok(Box::new(Overlay::new(txn.scan_ranges(ranges).await?, writes)))
    }

    pub(super) async fn read_with_program(
        &self,
        sight: &Sight,
        mut scan: ProgramScan,
    ) -> SqlResult<Option<Box<dyn ProgramPages>>> {
        if let Some(lookup) = RowLookup::from_program(&scan.program) {
            return self.read_with_rows(sight, scan, lookup).await;
        }
        self.note_spans(sight, &scan.ranges, std::mem::take(&mut scan.for_update))?;
        let Sources { txn, reading } = self.sources(sight, &hull(&scan.ranges)).await?;
        let Some(reading) = reading else {
            return txn.scan_with_program(scan).await;
        };
        let pages = boxed(|| Interleaved::begin(&txn, scan, reading)).await?;
        Ok(pages.map(|pages| Box::new(pages) as _))
    }

    /// Scans an index, and lets storage look up its rows. `None`: own writes, a layer or a load may
    /// have changed the entries or the rows, which storage does not know.
    async fn read_with_rows(
        &self,
        sight: &Sight,
        mut scan: ProgramScan,
        lookup: RowLookup,
    ) -> SqlResult<Option<Box<dyn ProgramPages>>> {
        let entries = hull(&scan.ranges);
        let storage = keys::storage(&entries.0).filter(|storage| !self.state().loads.contains_key(storage));
        let (Some(storage), Some(workspace)) = (storage, self.this.upgrade()) else {
            return Ok(None);
        };
        let rows = keys::entries(storage, lookup.index);
        let Sources { txn, reading } = self.sources(sight, &rows).await?;
        if reading.is_some() || self.sources(sight, &entries).await?.reading.is_some() {
            return Ok(None);
        }
        let for_update = std::mem::take(&mut scan.for_update);
        self.note_spans(sight, &scan.ranges, for_update)?;
        if matches!(sight, Sight::Committed) || !self.is_checked(for_update)? {
            return txn.scan_with_program(scan).await;
        }
        let (prefix, since) = (rows.0, self.state().since());
        let Some(pages) = txn.scan_with_program(scan).await? else {
            return Ok(None);
        };
        Ok(Some(Box::new(CheckedRows {
            pages,
            workspace,
            prefix,
            since,
        })))
    }

    pub(super) async fn count_keys(&self, sight: &Sight, span: Span) -> SqlResult<Option<u64>> {
        self.note_spans(sight, std::slice::from_ref(&span), false)?;
        let sources = self.sources(sight, &span).await?;
        match sources.reading {
            Some(_) => Ok(None),
            None => sources.txn.count(span.0, span.1).await,
        }
    }

    /// Its writes so far. The open loads buffer their later ones.
    pub fn moment(&self) -> Moment {
        let mark = Arc::new(self.buffer.mark());
        self.state().last_frozen = mark.epoch;
        Moment(mark)
    }

    /// A view of these writes over its own snapshot. If it is a [reader](Self::begin_reader) for
    /// their transaction, it lacks that one's [bulk loads](Self::has_loads).
    pub fn view_at(self: &Arc<Self>, moment: &Moment) -> Arc<dyn Transaction> {
        Arc::new(View::new(self.clone(), Sight::Before(moment.0.clone())))
    }

    /// Whether it has begun a bulk load, whose rows are neither in its buffer nor in its snapshots.
    pub fn has_loads(&self) -> bool {
        !self.state().loads.is_empty()
    }

    pub(super) fn freeze(&self) -> Option<View> {
        Some(View::new(self.this.upgrade()?, Sight::Before(self.moment().0)))
    }
}
