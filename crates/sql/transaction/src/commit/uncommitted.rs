//! Commits beside the undo layers of other transactions (R29b).
//!
//! To owners and storage, a key changes when its chunk hides it and when a rollback deletes it, but
//! not when its transaction commits. To SQL it is the reverse, and the validation corrects both.

use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::store::{KeyValue, Transaction, first_keys};
use meridian_sql_types::SqlResult;
use meridian_sql_types::error::state;
use meridian_types::mutation::{Rule, is_broken};

use super::announcement::Announcement;
use super::{Commit, validation};
use crate::checks::Checked;
use crate::layer::Layer;
use crate::workspace::{State, is_entry};
use crate::{Workspace, successor};

/// So many keys of two snapshots are compared at a time.
const COMPARED_KEYS: usize = 1_000;

impl Commit {
    /// Whether a key that was absent and is absent now counts as unchanged. That holds for
    /// sessions, and for their chunks from the first snapshot. It does not hold for an index build,
    /// which relies on the tombstones of entries that it has yet to write.
    pub(super) fn passes_absent_keys(&self) -> bool {
        (self.horizon.catalog.is_some() || self.partitioned.fills.is_some_and(|it| it.is_from_first_snapshot))
            && Feature::UndoLayers.is_enabled(&*self.snapshot.txn)
    }

    /// Whether the owners may have refused it for a write of an undo layer. Without a sign of
    /// one, the refusal stands, so that ordinary conflicts cost no validation.
    pub(super) fn may_be_hidden(&self, key: &[u8]) -> bool {
        let has_key = |layer: &Layer| {
            layer.undo_lease.is_some() && keys::storage(key).is_some_and(|storage| layer.covers(storage))
        };
        is_entry(key)
            && self.passes_absent_keys()
            && (self.waits.needs_fences
                || self.snapshot.layers.iter().any(has_key)
                || self
                    .workspace
                    .state()
                    .seen
                    .iter()
                    .any(|(layer, _)| has_key(layer)))
    }

    /// The numbers whose fences hold up the chunks that could overtake each of its validations.
    pub(super) fn overtaking_leases(&self) -> impl Iterator<Item = u32> {
        let layers = self.snapshot.layers.iter().filter(|layer| {
            self.has_met_hidden && self.footprint.meets(layer) && !self.partitioned.has_undo(layer)
        });
        layers.filter_map(|layer| layer.undo_lease)
    }

    /// Whether its next validation may be long, and must not stop the writers of its tables.
    pub(super) fn validates_unfenced(&self) -> bool {
        match self.announcement {
            Announcement::Listed | Announcement::Compared => true,
            Announcement::Absent => false,
            // With its staged keys validated, the rest is short.
            Announcement::Validated => self.overtaking_leases().next().is_none(),
        }
    }

    /// Those that it has seen, and that may have been committed since its last validation.
    pub(super) fn ended_undo_layers<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a Layer> {
        state.seen.iter().map(|(layer, _)| layer).filter(|layer| {
            layer.undo_lease.is_some()
                && self.footprint.meets(layer)
                && !self.snapshot.layers.contains(layer)
                && !self.passed_layers.contains(&layer.number)
        })
    }

    /// After a validation: its keys count from this snapshot, whose undo layers may hide some.
    pub(super) fn note_undo_layers(&mut self) {
        let mut state = self.workspace.state();
        let ended = Vec::from_iter(self.ended_undo_layers(&state).map(|layer| layer.number));
        let listed = self.snapshot.layers.iter();
        state.note_layers(
            listed.filter(|layer| layer.undo_lease.is_some()),
            self.snapshot.timestamp,
        );
        self.passed_layers.extend(ended);
    }

    /// The timestamp at which an ended undo layer was committed, if that is after `since`.
    pub(super) async fn committed_at(&self, layer: &Layer, since: u64) -> SqlResult<Option<u64>> {
        let (storage, key) = (validation(&*self.snapshot.txn)?, keys::undo_commit(layer.number));
        let deletion = storage.first_change(since, vec![key], Vec::new()).await?;
        Ok(deletion
            .map(|(_, at)| at)
            .filter(|_| !is_broken(Rule::UndoCommitted)))
    }
}

/// Compares what SQL sees in the snapshot of a validation with earlier snapshots.
pub(super) struct Comparison {
    workspace: Arc<Workspace>,
    now: u64,
    /// Of `now` and of the last other snapshot.
    readers: [Option<Arc<Workspace>>; 2],
}

impl Comparison {
    pub(super) fn new(workspace: Arc<Workspace>, now: u64) -> Self {
        let readers = [None, None];
        Self {
            workspace,
            now,
            readers,
        }
    }

    async fn reader(&mut self, at: u64) -> SqlResult<Arc<Workspace>> {
        let known = &mut self.readers[usize::from(at != self.now)];
        match known.as_ref().filter(|reader| reader.snapshot() == Some(at)) {
            Some(reader) => Ok(reader.clone()),
            None => Ok(known
                .insert(Box::pin(self.workspace.begin_reader(at)).await?)
                .clone()),
        }
    }

    /// Storage has found that `key` was written at `at`. If it is absent before and after, this
    /// removes it from one of the items, with others that are unchanged. Returns whether it has.
    pub(super) async fn pass(
        &mut self,
        items: &mut Vec<(u64, Checked)>,
        key: &Bytes,
        at: u64,
    ) -> SqlResult<bool> {
        let has_key = |(since, (start, end)): &(u64, Checked)| {
            *since < at && end.as_ref().map_or(start == key, |end| start <= key && key < end)
        };
        let Some(position) = items.iter().position(has_key).filter(|_| is_entry(key)) else {
            return Ok(false);
        };
        let (since, (start, end)) = items[position].clone();
        if !self.absent(vec![key.clone()], since).await?.contains(key) {
            return Ok(false);
        }
        items.remove(position);
        let Some(end) = end else {
            let is_alike =
                |(from, (other, end)): &(u64, Checked)| *from == since && end.is_none() && is_entry(other);
            let later = items[position..].iter().filter(|item| is_alike(item));
            let asked = later.take(COMPARED_KEYS).map(|(_, (key, _))| key.clone());
            let absent = self.absent(asked.collect(), since).await?;
            items.retain(|item| !is_alike(item) || absent.binary_search(&item.1.0).is_err());
            return Ok(true);
        };
        let reached = self.equal_until(key, &end, since).await?;
        let rests = [(start, key.clone()), (reached, end)].into_iter();
        items.extend(
            rests
                .filter(|(start, end)| start < end)
                .map(|(start, end)| (since, (start, Some(end)))),
        );
        Ok(true)
    }

    /// Some of the keys that neither snapshot has, in the same order. Of a single key it is sure.
    async fn absent(&mut self, mut keys: Vec<Bytes>, since: u64) -> SqlResult<Vec<Bytes>> {
        for at in [self.now, since] {
            let found = match self.reader(at).await?.get(keys.clone(), false).await {
                Err(error) if error.code == state::PROGRAM_LIMIT_EXCEEDED => return Ok(Vec::new()),
                found => found?,
            };
            let mut found = found.into_iter();
            keys.retain(|_| found.next() == Some(None));
        }
        Ok(keys)
    }

    /// The end of a range in which both snapshots are equal. It begins with `key`, which both lack,
    /// and stays within its index.
    async fn equal_until(&mut self, key: &Bytes, end: &Bytes, since: u64) -> SqlResult<Bytes> {
        let index = keys::storage(key).zip(keys::index_of(key));
        let end = index.map_or_else(
            || successor(key),
            |(storage, id)| keys::entries(storage, id).1.min(end.clone()),
        );
        let mut pages: Vec<Vec<KeyValue>> = Vec::new();
        for at in [self.now, since] {
            let reader = self.reader(at).await?;
            pages.push(first_keys(&*reader, key.clone(), end.clone(), COMPARED_KEYS as u64).await?);
        }
        let equal = pages[0].iter().zip(&pages[1]).take_while(|(new, old)| new == old);
        let firsts = pages.iter().filter_map(|page| Some(page.first()?.0.clone()));
        Ok(equal
            .last()
            .map_or_else(|| firsts.min().unwrap_or(end), |((last, _), _)| successor(last)))
    }
}
