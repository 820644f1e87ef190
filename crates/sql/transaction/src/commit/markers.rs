//! Narrows a layer's check of all markers of shared locks in a table to those of its own rows.
//!
//! The read set has no room for a range per row, so the validation derives them from the writes.
//! Afterwards the check of the whole table covers them, or the announcement does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;
use meridian_types::LockList;

use super::Commit;
use super::partition::Staged;
use super::passing::span_of;
use crate::checks::{Checked, fit};
use crate::layer::Layer;
use crate::workspace::State;
use crate::{Span, Workspace};

/// Which markers of a table concern a transaction.
#[derive(Clone)]
pub(crate) struct RowMarkers {
    /// The index that holds the rows.
    primary: u32,
    with_key_share: bool,
    /// The rows that exclude FOR KEY SHARE in any case, by the snapshot in which they were locked.
    pub(super) for_update: Arc<BTreeMap<u64, LockList>>,
    /// Markers that are checked in any case, each from a snapshot.
    pub(super) noted: Arc<[(Span, u64)]>,
}

impl RowMarkers {
    /// The markers of a written key, if it is a row.
    pub(super) fn of(&self, key: &[u8]) -> Option<Span> {
        (keys::index_of(key) == Some(self.primary)).then(|| keys::share_markers(key, self.with_key_share))
    }
}

/// By the storage of their tables, with the snapshots from which they are checked.
pub(super) type NarrowedMarkers = BTreeMap<u32, (RowMarkers, u64)>;

impl Workspace {
    /// Declares that this attempt's check of [`keys::all_share_markers`] is only meant for the rows
    /// that it has written. `primary`: the index that holds them. `for_update`: those of them that
    /// exclude FOR KEY SHARE even if the others do not, by the snapshot of their lock. `noted`:
    /// markers to check in any case, each from a snapshot.
    pub fn narrow_markers(
        &self,
        storage: u32,
        primary: u32,
        with_key_share: bool,
        for_update: BTreeMap<u64, LockList>,
        noted: Vec<(Span, u64)>,
    ) {
        let markers = RowMarkers {
            primary,
            with_key_share,
            for_update: Arc::new(for_update),
            noted: noted.into(),
        };
        self.state().row_markers.insert(storage, markers);
    }
}

impl Staged {
    /// Takes over the checks that may be narrowed.
    pub(super) fn take_markers(&mut self, state: &State, checks: &mut Vec<(Checked, u64)>) {
        for (storage, (_, earliest)) in self.layer.tables.iter().zip(&mut self.spans) {
            let (start, end) = keys::all_share_markers(*storage);
            let all = (start, Some(end));
            if let Some(markers) = state.row_markers.get(storage)
                && let Some(position) = checks.iter().position(|(checked, _)| *checked == all)
            {
                let (_, since) = checks.remove(position);
                *earliest = since.min(*earliest);
                self.markers.insert(*storage, (markers.clone(), since));
            }
        }
    }
}

impl Commit {
    /// Narrows its checks in the tables of other layers, if a range for each row fits. With a check
    /// of all markers, it would fold every block of them, or revoke their announcement.
    pub(super) fn narrow_beside_layers(&mut self) {
        let narrowable = self.workspace.state().row_markers.clone();
        for (storage, markers) in narrowable {
            let (start, end) = keys::all_share_markers(storage);
            let all = (start, Some(end));
            let mut listed = self.snapshot.layers.iter().chain(&self.snapshot.announced);
            if !listed.any(|layer| layer.covers(storage))
                || self.own_layer().is_some_and(|own| own.covers(storage))
            {
                continue;
            }
            let Some(position) = self.checks.iter().position(|(checked, _)| *checked == all) else {
                continue;
            };
            let since = self.checks[position].1;
            // One range for each row and extent, from its earliest snapshot.
            let mut spans = BTreeMap::<Span, u64>::new();
            let mut add = |span: Span, from: u64| {
                let known = spans.entry(span).or_insert(from);
                *known = from.min(*known);
            };
            for (span, from) in markers.noted.iter() {
                add(span.clone(), *from);
            }
            for (locked_at, rows) in markers.for_update.iter() {
                for row in rows.locks() {
                    add(keys::share_markers(&row.key.0, true), *locked_at);
                }
            }
            for (key, version) in &self.partitioned.writes {
                if keys::storage(key) == Some(storage)
                    && let Some(span) = markers.of(key)
                    && spans
                        .get(&keys::share_markers(key, true))
                        .is_none_or(|from| *from > version.since)
                {
                    let known = spans.entry(span).or_insert(version.since);
                    *known = version.since.min(*known);
                }
            }
            let twins = self.workspace.state().twins;
            let by_row: Vec<(Checked, u64)> = spans
                .into_iter()
                .flat_map(|(span, from)| twins.with(span).map(move |span| (span, from)))
                .map(|((start, end), from)| ((start, Some(end)), since.max(from)))
                .collect();
            if fit(self.checks.iter().chain(&by_row).map(|(checked, _)| checked)) {
                self.checks.splice(position..=position, by_row);
            }
        }
    }

    /// Its checks of markers in the tables of a layer. They stand for the shared locks that its
    /// changes exclude.
    pub(super) fn checked_markers(&self, layer: &Layer) -> Vec<Span> {
        let mut spans = Vec::new();
        for storage in &layer.tables {
            let (from, to) = keys::all_share_markers(*storage);
            for (start, end) in self.checks.iter().map(|(checked, _)| span_of(checked)) {
                if start < to && end > from {
                    spans.push((start.max(from.clone()), end.min(to.clone())));
                }
            }
        }
        spans
    }

    /// The keys that it writes in the tables of a layer, and the rows whose markers it writes. A
    /// marker does not name its row exactly. If that is not among the checks, it may be any row.
    pub(super) fn written_or_marked(&self, layer: &Layer) -> Vec<Span> {
        let mut spans = self.writes_in(layer);
        let mut markers: BTreeSet<Bytes> = spans.iter().map(|(key, _)| key.clone()).collect();
        markers.retain(|key| {
            keys::storage(key).is_some_and(|storage| key.starts_with(&keys::all_share_markers(storage).0))
        });
        if markers.is_empty() {
            return spans;
        }
        let twins = self.workspace.state().twins;
        for (checked, _) in &self.checks {
            spans.push(span_of(checked));
            if checked.1.is_none() && keys::index_of(&checked.0).is_some_and(|index| index > 0) {
                for (start, end) in twins.with(keys::share_markers(&checked.0, true)) {
                    while let Some(marker) = markers.range(start.clone()..end.clone()).next().cloned() {
                        markers.remove(&marker);
                    }
                }
            }
        }
        let tables: BTreeSet<u32> = markers.iter().filter_map(|key| keys::storage(key)).collect();
        spans.extend(tables.into_iter().map(keys::table_contents));
        spans
    }
}
