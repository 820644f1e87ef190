//! Validates a staged layer while others write its tables (R29).
//!
//! ```text
//! announce   one commit    lists the layer as announced, and touches its fences
//! validate   no lock       storage finds the writes of its keys from before the announcement
//! publish    one commit    from a snapshot that still has the announcement
//! ```
//!
//! The fences make every later writer of the tables see the announcement. One that writes a staged
//! key or checks a staged marker *revokes* it. So the first to commit wins, and only other
//! publishers wait for the validation, if it keeps its turn.

use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::features::Feature;
use meridian_sql_types::SqlResult;
use meridian_sql_types::error::state;
use meridian_types::Write;
use meridian_types::limits::{MAX_TXN_BYTES, MAX_TXN_KEYS};
use meridian_types::mutation::{Rule, is_broken};

use super::Commit;
use super::passing::span_of;
use crate::layer::{Layer, List, announce, revoke};
use crate::logged;
use crate::run::Run;

/// After so many, a publisher validates with its fences locked, so that others cannot starve it.
const MAX_ANNOUNCEMENTS: usize = 8;

/// A publisher gives up its turn during the validations of so many announcements. Then it keeps
/// it, so that other layers cannot use up the rest.
const ANNOUNCEMENTS_WITHOUT_TURN: usize = MAX_ANNOUNCEMENTS / 2;
/// A layer with the keys of at most so many commits keeps its turn: its validation is short.
const SHORT_LAYER_COMMITS: usize = 4;

/// The state of a commit's own announcement, as of the snapshot of its next attempt.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Announcement {
    Absent,
    Listed,
    /// It knows the blocks of earlier layers that have its [staged keys](super::sharing).
    Compared,
    /// No staged key has changed, and that holds for as long as the announcement is listed.
    Validated,
}

impl Commit {
    /// Notices that a new snapshot lacks its announcement.
    pub(super) fn note_revocation(&mut self) {
        let is_listed = self
            .own_layer()
            .is_some_and(|own| self.snapshot.announced.contains(own));
        if self.announcement != Announcement::Absent && !is_listed {
            (self.announcement, self.needs_storage) = (Announcement::Absent, true);
        }
    }

    /// Announces its layer if it may. Returns whether it has, and needs a new snapshot.
    pub(super) async fn announce(&mut self) -> SqlResult<bool> {
        let Some(layer) = self.own_layer().filter(|own| self.may_announce(own)).cloned() else {
            return Ok(false);
        };
        self.waits.admit_writers().await;
        self.announcements += 1;
        self.announcement = Announcement::Listed;
        announce(&self.workspace.shared, &layer).await?;
        let short_keys = SHORT_LAYER_COMMITS * self.workspace.shared.resources.thresholds.commit_keys;
        if self.announcements <= ANNOUNCEMENTS_WITHOUT_TURN
            && self
                .sharable_layer()
                .is_some_and(|staged| staged.keys > short_keys)
        {
            self.waits.give_up_turns().await;
        }
        Ok(true)
    }

    pub(super) fn may_announce(&self, layer: &Layer) -> bool {
        // A check of these keys would conflict with the announcement itself.
        let mut written = layer
            .tables
            .iter()
            .copied()
            .map(keys::fence)
            .chain([keys::layers()]);
        let spans: Vec<_> = self.checks.iter().map(|(checked, _)| span_of(checked)).collect();
        self.announcement == Announcement::Absent
            && (self.marked_rows().is_empty() || Feature::OrderedLayers.is_enabled(&*self.snapshot.txn))
            && self.announcements < MAX_ANNOUNCEMENTS
            && Feature::LargeData.is_enabled(&*self.snapshot.txn)
            && !written.any(|key| spans.iter().any(|(start, end)| *start <= key && key < *end))
    }

    /// Spares writers the lookups in a layer that has failed. Otherwise the job `layers` does so.
    pub(super) async fn withdraw_announcement(&self) {
        if let Some(own) = self
            .own_layer()
            .filter(|_| self.announcement != Announcement::Absent)
        {
            let revoked = revoke(&self.workspace.shared, &[own.number]).await;
            logged(revoked, "withdraw the announcement of a layer");
        }
    }

    /// Adds the list of layers to the writes of an attempt, if it publishes, commits or revokes
    /// one. Returns whether it has.
    pub(super) async fn write_list(&mut self, writes: &mut Vec<Write>) -> SqlResult<bool> {
        self.narrow_beside_layers();
        let mut list = List {
            published: self.snapshot.layers.clone(),
            announced: Vec::new(),
        };
        let undo = self.partitioned.undo.as_ref().map(|undo| &undo.layer);
        let is_listed = undo.is_none_or(|undo| list.published.contains(undo));
        assert!(
            is_listed || is_broken(Rule::LayerLease) || is_broken(Rule::UndoAbandoned),
            "an undo layer is committed after its rollback"
        );
        list.published.retain(|layer| Some(layer) != undo);
        let mut revoked = Vec::new();
        for layer in &self.snapshot.announced {
            match self.must_revoke(layer).await? {
                true => revoked.push(layer.number),
                false => list.announced.push(layer.clone()),
            }
        }
        match self.own_layer() {
            Some(own) => {
                let is_shared = list.published.iter().any(|layer| self.shares_table_with(layer));
                assert!(
                    !is_shared || self.announcement == Announcement::Validated || is_broken(Rule::LayerFence),
                    "a layer is published beside another one whose keys it does not know"
                );
                list.published.push(own.clone());
            }
            None if undo.is_some() => {}
            None if revoked.is_empty() => return Ok(false),
            // A commit that is refused, as for the publisher's row lock, should revoke nothing.
            None if self.touched.is_empty() && has_room(writes) => {}
            None => return revoke(&self.workspace.shared, &revoked).await.map(|()| false),
        }
        writes.push(list.to_write());
        Ok(true)
    }

    async fn must_revoke(&self, layer: &Layer) -> SqlResult<bool> {
        if self.own_layer() == Some(layer) || self.shares_table_with(layer) && !self.is_apart_from(layer) {
            return Ok(true);
        }
        if !self.footprint.meets(layer) || is_broken(Rule::LayerRevoked) {
            return Ok(false);
        }
        // The directory and the blocks of an abandoned layer are collected as garbage.
        let run: Arc<Run> = match self.snapshot.run_of(&self.workspace.shared, layer).await {
            Err(error) if error.code == state::DATA_CORRUPTED => return Ok(true),
            run => run?,
        };
        let mut spans = self.written_or_marked(layer);
        spans.extend(self.possible_references(layer, &run));
        if !is_broken(Rule::StagedMarker) {
            spans.extend(self.checked_markers(layer));
        }
        // The run caches only its last block.
        spans.sort_unstable();
        for span in &spans {
            for index in run.blocks_within(span) {
                let (block, positions) = run.positions(index, span).await?;
                if block.key(0).is_none() || !positions.is_empty() {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

/// Whether one more write certainly keeps a commit within the limits of the store.
fn has_room(writes: &[Write]) -> bool {
    let bytes = |write: &Write| write.key.0.len() + write.value.as_ref().map_or(0, Bytes::len);
    writes.len() < MAX_TXN_KEYS && writes.iter().map(bytes).sum::<usize>() < MAX_TXN_BYTES / 2
}
