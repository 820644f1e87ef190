//! From which snapshot each key of a commit is checked, and the validation by storage (R28).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use meridian_sql_ir::catalog::{Catalog, keys};
use meridian_sql_ir::store::Validation;
use meridian_sql_types::SqlResult;
use meridian_sql_types::error::Refusal;
use meridian_types::LockMode;
use meridian_types::limits::MAX_TXN_READ_BYTES;
use meridian_types::mutation::{Rule, is_broken};
use parking_lot::Mutex;
use smallvec::SmallVec;

use super::announcement::Announcement;
use super::partition::PartitionedWrites;
use super::passing::{ReadLayer, span_of};
use super::uncommitted::Comparison;
use super::unpublished::exempt;
use super::{Commit, CommitPhase, validation};
use crate::checks::Checked;
use crate::layer::Layer;
use crate::twins::Twins;
use crate::workspace::is_row_key;
use crate::{Span, Workspace, successor};

/// With more tables, a commit checks the list of layers instead of their fences.
const MAX_FENCES: usize = 1_000;
/// The limits of one request to storage.
const BATCH_KEYS: usize = 4_000;
const BATCH_BYTES: usize = 1 << 20;

/// Each unneeded guard key costs another request, so a batch passes only so many.
const MAX_PASSED_GUARDS: usize = 1_000;

/// The tables that a commit writes or checks.
pub(super) struct Footprint {
    /// Their storage, ascending. `None`: it may be any.
    tables: Option<SmallVec<u32, 4>>,
}

/// The storage of the one table in which all of these keys lie.
fn table_of((start, end): &Checked) -> Option<u32> {
    let storage = keys::storage(start)?;
    let is_within = |end: &Bytes| keys::storage(end) == Some(storage) || *end <= keys::table(storage).1;
    end.as_ref().is_none_or(is_within).then_some(storage)
}

impl Footprint {
    pub(super) fn of(partitioned: &PartitionedWrites, checks: &[(Checked, u64)]) -> Self {
        let mut tables = SmallVec::<u32, 4>::new();
        let mut add = |storage: u32| {
            if tables.last() != Some(&storage) {
                tables.push(storage);
            }
        };
        partitioned
            .writes
            .iter()
            .filter_map(|(key, _)| keys::storage(key))
            .for_each(&mut add);
        partitioned
            .staged
            .iter()
            .flat_map(|staged| &staged.layer.tables)
            .copied()
            .for_each(&mut add);
        for (checked, _) in checks {
            match (table_of(checked), &checked.1) {
                (Some(storage), _) => add(storage),
                (None, Some(end)) if checked.0 < keys::table(u32::MAX).1 && *end > keys::table_version(0) => {
                    return Self { tables: None };
                }
                (None, _) => {}
            }
        }
        tables.sort_unstable();
        tables.dedup();
        let tables = Some(tables).filter(|tables| tables.len() <= MAX_FENCES);
        Self { tables }
    }

    pub(super) fn tables(&self) -> &[u32] {
        self.tables.as_deref().unwrap_or_default()
    }

    pub(super) fn meets(&self, layer: &Layer) -> bool {
        !is_broken(Rule::LayerFence)
            && (self.tables.as_ref()).is_none_or(|tables| tables.iter().any(|storage| layer.covers(*storage)))
    }

    /// Keys of which the publication of a layer that it meets writes one.
    pub(super) fn fences(&self) -> impl Iterator<Item = Bytes> {
        let fences = self.tables().iter().copied().map(keys::fence);
        (fences.chain(self.tables.is_none().then(keys::layers))).filter(|_| !is_broken(Rule::LayerFence))
    }
}

/// Up to when keys are known to be unchanged.
pub(super) struct Horizon {
    /// The last snapshot of the workspace.
    last: u64,
    floors: BTreeMap<Bytes, u64>,
    pub(super) catalog: Option<Arc<Catalog>>,
    /// Storage has validated all keys up to here.
    validated: u64,
    /// The last index that was looked up, and whether it is derived.
    known_index: Mutex<Option<((u32, u32), bool)>>,
}

impl Horizon {
    pub(super) fn new(last: Option<u64>, floors: BTreeMap<Bytes, u64>) -> Self {
        Self {
            last: last.unwrap_or_default(),
            floors,
            catalog: None,
            validated: 0,
            known_index: Mutex::default(),
        }
    }

    /// Whether only the writers of one row and the builder of its index write a key.
    fn is_derived(&self, key: &[u8]) -> bool {
        let (Some(catalog), Some(index)) = (&self.catalog, keys::storage(key).zip(keys::index_of(key)))
        else {
            return false;
        };
        let mut known = self.known_index.lock();
        let look_up = || (index, catalog.is_derived_index(index.0, index.1));
        known.take_if(|(known, _)| *known != index);
        known.get_or_insert_with(look_up).1
    }

    /// The snapshot from which a written key must still be checked, if it is before `now`.
    pub(super) fn of_write(&self, key: &Bytes, since: u64, now: u64) -> Option<u64> {
        // Only garbage collection can have written its key of the outbox.
        let is_exempt = || keys::is_outbox(key) || self.is_derived(key);
        Some(self.of_key(key, since)).filter(|since| *since < now && !is_exempt())
    }

    pub(super) fn of_check(&self, checked: &Checked, since: u64) -> u64 {
        match checked {
            (key, None) => self.of_key(key, since),
            _ => self.of_range(since),
        }
    }

    pub(super) fn of_range(&self, since: u64) -> u64 {
        since.min(self.last).max(self.validated)
    }

    fn of_key(&self, key: &Bytes, since: u64) -> u64 {
        // With each new snapshot, the engine has compared the catalog.
        let since = if keys::orders_schema_changes(key) {
            self.last
        } else {
            since.min(self.last)
        };
        let floor = self.floors.get(key).copied().unwrap_or_default();
        since.max(floor).max(self.validated)
    }

    pub(super) fn is_validated(&self) -> bool {
        self.validated > 0
    }
}

/// Keys for one request to storage, each with its snapshot.
#[derive(Default)]
struct Batch {
    items: Vec<(u64, Checked)>,
    bytes: usize,
    /// See [`Commit::read_layers`].
    read_layers: Vec<Arc<ReadLayer>>,
    /// Set while all its ranges come from the read set of this workspace.
    reader: Option<Arc<Workspace>>,
    /// See [`PartitionedWrites::exclusive`].
    exclusive: Vec<Span>,
    /// Set if keys that were absent, and still are, count as unchanged.
    comparison: Option<Comparison>,
}

impl Batch {
    /// The keys that the snapshot had in a layer count from their fold, and all others from
    /// `since`. The last layer that had a key decides.
    async fn add(&mut self, storage: &dyn Validation, checked: Checked, since: u64) -> SqlResult<()> {
        // Each part has yet to be compared with so many of the oldest layers.
        let mut parts = SmallVec::<_, 1>::from([(self.read_layers.len(), checked)]);
        while let Some((layers, checked)) = parts.pop() {
            let Some(position) = self.last_layer_in(layers, &checked, since) else {
                self.push(storage, checked, since).await?;
                continue;
            };
            let read = self.read_layers[position].clone();
            let Some((index, key)) = read.first_key(&span_of(&checked)).await? else {
                parts.push((position, checked));
                continue;
            };
            if let Some(at) = read.committed_at {
                return Err(Refusal::Conflict(key, at).error());
            }
            let ((start, end), after) = (checked, successor(&key));
            if end.as_ref().is_some_and(|end| after < *end) {
                parts.push((position + 1, (after, end)));
            }
            if start < key {
                parts.push((position, (start, Some(key.clone()))));
            }
            let folded_at = read.folded_at(storage, index).await?;
            if Some(folded_at) != storage.snapshot() {
                self.push(storage, (key, None), since.max(folded_at)).await?;
            }
        }
        Ok(())
    }

    /// The same for the markers of one row.
    async fn add_markers(
        &mut self,
        storage: &dyn Validation,
        twins: Twins,
        markers: Span,
        since: u64,
    ) -> SqlResult<()> {
        for (start, end) in twins.with(markers) {
            self.add(storage, (start, Some(end)), since).await?;
        }
        Ok(())
    }

    /// The position of the last of these layers that may have had the keys in their snapshot.
    fn last_layer_in(&self, layers: usize, checked: &Checked, since: u64) -> Option<usize> {
        self.read_layers[..layers].iter().rposition(|read| {
            let is_covered = table_of(checked).map(|storage| read.layer.covers(storage));
            match read.committed_at {
                Some(at) => since < at && is_covered != Some(false),
                None => read.at <= since && is_covered == Some(true),
            }
        })
    }

    async fn push(&mut self, storage: &dyn Validation, checked: Checked, since: u64) -> SqlResult<()> {
        self.bytes += checked.0.len() + checked.1.as_ref().map_or(0, Bytes::len);
        self.items.push((since, checked));
        match self.items.len() >= BATCH_KEYS || self.bytes >= BATCH_BYTES {
            true => self.ask(storage).await,
            false => Ok(()),
        }
    }

    /// Fails if a key has changed that the transaction needs.
    async fn ask(&mut self, storage: &dyn Validation) -> SqlResult<()> {
        let (mut items, mut passed) = (std::mem::take(&mut self.items), 0);
        self.bytes = 0;
        while let Some((key, at)) = self.first_conflict(storage, &mut items).await? {
            if let Some(comparison) = &mut self.comparison
                && Box::pin(comparison.pass(&mut items, &key, at)).await?
            {
                continue;
            }
            let is_unneeded = self
                .reader
                .as_ref()
                .is_some_and(|reader| reader.state().checks.is_unneeded_guard(&key));
            if !is_unneeded || passed == MAX_PASSED_GUARDS || !cut_out(&mut items, &key) {
                return Err(Refusal::Conflict(key, at).error());
            }
            passed += 1;
        }
        Ok(())
    }

    /// Asks from the earliest snapshot for all, and bisects the snapshots only if the answer may be
    /// too early for its key.
    async fn first_conflict(
        &self,
        storage: &dyn Validation,
        items: &mut [(u64, Checked)],
    ) -> SqlResult<Option<(Bytes, u64)>> {
        items.sort();
        let mut parts = vec![&*items];
        while let Some(part) = parts.pop() {
            let Some((&(earliest, _), &(latest, _))) = part.first().zip(part.last()) else {
                continue;
            };
            let (mut keys, mut spans) = in_order(part);
            if !exempt(&mut keys, &mut spans, &self.exclusive) {
                continue;
            }
            match storage.first_change(earliest, keys, spans).await? {
                Some((key, at)) if at > latest || earliest == latest => return Ok(Some((key, at))),
                Some(_) => {
                    let middle = part[(part.len() - 1) / 2].0.min(latest - 1);
                    let (early, late) = part.split_at(part.partition_point(|(since, _)| *since <= middle));
                    parts.extend([late, early]);
                }
                None => {}
            }
        }
        Ok(None)
    }
}

/// Removes a key from the ranges. Returns whether one had it. A check of the key alone stays.
fn cut_out(items: &mut Vec<(u64, Checked)>, key: &Bytes) -> bool {
    let mut rests = Vec::new();
    for (since, (start, end)) in &mut *items {
        if *start <= *key && end.as_ref().is_some_and(|end| key < end) {
            rests.push((*since, (successor(key), end.replace(key.clone()))));
        }
    }
    let had_it = !rests.is_empty();
    items.append(&mut rests);
    items.retain(|(_, (start, end))| end.as_ref().is_none_or(|end| start < end));
    had_it
}

/// The keys and the ranges, ascending and disjoint.
fn in_order(items: &[(u64, Checked)]) -> (Vec<Bytes>, Vec<Span>) {
    let mut all: Vec<&Checked> = items.iter().map(|(_, checked)| checked).collect();
    all.sort();
    all.dedup();
    let (mut keys, mut spans) = (Vec::new(), Vec::<Span>::new());
    for (start, end) in all.into_iter().cloned() {
        match (end, spans.last_mut()) {
            (None, _) => keys.push(start),
            (Some(end), Some((_, reached))) if start <= *reached => *reached = end.max(reached.clone()),
            (Some(end), _) => spans.push((start, end)),
        }
    }
    (keys, spans)
}

impl Commit {
    /// Whether the owners have probably forgotten one of its snapshots, or cannot be sent all keys
    /// of the earlier ones.
    pub(super) fn is_old(&self) -> bool {
        let Some(now) = self
            .snapshot
            .timestamp
            .filter(|_| self.snapshot.has_layers && !self.horizon.is_validated())
        else {
            return false;
        };
        let writes = self.partitioned.writes.iter();
        let earlier = writes.filter(|(_, version)| version.since.min(self.horizon.last) < now);
        let bytes: usize = earlier.map(|(key, _)| key.len()).sum();
        let window_ms = self.workspace.shared.resources.thresholds.owner_window_ms;
        let age = now.saturating_sub(self.earliest_snapshot());
        age / 1_000_000 > window_ms || bytes > MAX_TXN_READ_BYTES / 4
    }

    /// No key is checked from an earlier snapshot.
    pub(super) fn earliest_snapshot(&self) -> u64 {
        let writes = self.partitioned.writes.iter().map(|(_, version)| version.since);
        let spans = self.partitioned.staged.iter().flat_map(|staged| &staged.spans);
        let checks = self.checks.iter().chain(spans).map(|(_, since)| *since);
        writes.chain(checks).fold(self.horizon.last, u64::min)
    }

    /// The earliest snapshot of the checks that a row must fail even if it came and went.
    pub(super) fn tombstones_since(&self) -> Option<u64> {
        self.workspace.state().checks.backdated.since(self.horizon.last)
    }

    /// Asks storage whether one of its keys has changed up to the snapshot of the next attempt.
    pub(super) async fn validate(&mut self) -> SqlResult<()> {
        if !is_broken(Rule::OldChecks)
            && let Err(error) = self.ask_storage().await
        {
            if let Some(key) = error.refusal().and_then(Refusal::key) {
                self.note_lost_row(key);
            }
            return Err(error);
        }
        self.note_undo_layers();
        self.horizon.validated = self.snapshot.timestamp.unwrap_or_default();
        if self.announcement == Announcement::Compared {
            self.announcement = Announcement::Validated;
        }
        Ok(())
    }

    /// Those under FOR KEY SHARE are validated at once.
    async fn add_marked_rows(&self, batch: &mut Batch, now: u64) -> SqlResult<()> {
        let storage = validation(&*self.snapshot.txn)?;
        for (rows, since) in self.marked_rows() {
            let since = self.horizon.of_range(*since);
            if since >= now {
                continue;
            }
            let (mut key_shares, mut bytes) = (Vec::new(), 0);
            for row in rows.locks() {
                if row.mode != LockMode::ForKeyShare {
                    batch.add(storage, (row.key.0, None), since).await?;
                    continue;
                }
                bytes += row.key.0.len();
                key_shares.push(row.key.0);
                if key_shares.len() >= BATCH_KEYS || bytes >= BATCH_BYTES {
                    self.validate_key_shares(std::mem::take(&mut key_shares), since)
                        .await?;
                    bytes = 0;
                }
            }
            self.validate_key_shares(key_shares, since).await?;
        }
        Ok(())
    }

    async fn ask_storage(&self) -> SqlResult<()> {
        let (storage, mut batch) = (validation(&*self.snapshot.txn)?, Batch::default());
        batch.read_layers = self.read_layers().await?;
        batch.reader = Some(self.workspace.clone());
        batch.exclusive.clone_from(&self.partitioned.exclusive);
        let now = self.snapshot.timestamp.unwrap_or_default();
        batch.comparison = self
            .passes_absent_keys()
            .then(|| Comparison::new(self.workspace.clone(), now));
        for (key, version) in &self.partitioned.writes {
            if let Some(since) = self.horizon.of_write(key, version.since, now) {
                batch.add(storage, (key.clone(), None), since).await?;
            }
        }
        let mut of_writes = None;
        if self.tombstones_since().is_some() && batch.comparison.is_some() {
            batch.ask(storage).await?;
            of_writes = batch.comparison.take();
        }
        for (checked, since) in self.plain_checks() {
            let since = self.horizon.of_check(checked, *since);
            if since < now {
                batch.add(storage, checked.clone(), since).await?;
            }
        }
        batch.ask(storage).await?;
        batch.reader = None;
        let Some(staged) = self.unguarded_layer() else {
            return Ok(());
        };
        for (packed, since) in &staged.references {
            let since = self.horizon.of_range(*since);
            for range in packed.ranges()? {
                if since < now {
                    batch.add(storage, range, since).await?;
                }
            }
        }
        self.add_marked_rows(&mut batch, now).await?;
        let twins = self.workspace.state().twins;
        // Most tables have no new marker at all.
        let mut marked = BTreeMap::new();
        for (table, (markers, since)) in &staged.markers {
            let (all, since) = (keys::all_share_markers(*table), self.horizon.of_range(*since));
            if since < now
                && storage
                    .first_change(since, Vec::new(), vec![all])
                    .await?
                    .is_some()
            {
                marked.insert(*table, (markers, since));
                for (span, from) in markers.noted.iter() {
                    let since = since.max(self.horizon.of_range(*from));
                    if since < now {
                        batch.add_markers(storage, twins, span.clone(), since).await?;
                    }
                }
                for (locked_at, rows) in markers.for_update.iter() {
                    let since = since.max(self.horizon.of_range(*locked_at));
                    if since >= now {
                        break;
                    }
                    for row in rows.locks() {
                        let span = keys::share_markers(&row.key.0, true);
                        batch.add_markers(storage, twins, span, since).await?;
                    }
                }
            }
        }
        if of_writes.is_some() {
            batch.ask(storage).await?;
            batch.comparison = of_writes;
        }
        let (done, mut writes) = (Arc::<AtomicU64>::default(), self.workspace.write_set());
        self.workspace.enter(CommitPhase::Validating, &done, staged.keys);
        while let Some((key, version)) = writes.next().await? {
            if is_row_key(&key) && keys::storage(&key).is_some_and(|storage| staged.layer.covers(storage)) {
                if let Some(since) = self.horizon.of_write(&key, version.since, now) {
                    batch.add(storage, (key.clone(), None), since).await?;
                }
                if let Some(&(markers, since)) = keys::storage(&key).and_then(|table| marked.get(&table))
                    && let Some(span) = markers.of(&key)
                {
                    let since = since.max(self.horizon.of_range(version.since));
                    if since < now {
                        batch.add_markers(storage, twins, span, since).await?;
                    }
                }
                done.fetch_add(1, Relaxed);
                if let Some((storage, index)) = keys::storage(&key).zip(keys::index_of(&key))
                    && self.horizon.is_derived(&key)
                {
                    writes.seek(&keys::entries(storage, index).1);
                }
            }
        }
        batch.ask(storage).await
    }
}
