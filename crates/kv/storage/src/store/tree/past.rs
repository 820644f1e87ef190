//! Joins the engine with its runs of [superseded versions](crate::store::superseded).

use std::ops::Bound;

use meridian_rpc::disk_stall::blocking;
use meridian_types::Timestamp;
use meridian_types::mutation::{Rule, is_broken};

use super::{Item, Result, Tree, TreeStore};
use crate::store::superseded::{Records, Superseded};
use crate::store::{VersionStore, encoding};

impl<T: Tree> TreeStore<T> {
    /// The records between two bounds, among them every version that is visible at `at`.
    pub(super) fn range_at(
        &self,
        bounds: impl Fn() -> (Bound<Vec<u8>>, Bound<Vec<u8>>),
        at: Timestamp,
    ) -> impl Iterator<Item = Item<T>> {
        let (start, end) = bounds();
        let stored = self.range(start, end);
        let runs = self.tree.superseded().map(|runs| runs.visible_at(at));
        runs.unwrap_or_default().with(stored, bounds)
    }

    /// All versions from `start` on that neither this horizon nor the stored one hides, and perhaps
    /// others.
    pub(super) fn versions_from(
        &self,
        start: Bound<Vec<u8>>,
        horizon: Timestamp,
    ) -> Result<impl Iterator<Item = Item<T>>> {
        let end = Bound::Excluded(encoding::AFTER_VERSIONS.to_vec());
        let stored = self.range(start.clone(), end.clone());
        let runs = match self.tree.superseded() {
            Some(runs) => runs.all(horizon.max(self.horizon()?)),
            None => Records::default(),
        };
        Ok(runs.with(stored, || (start, end)))
    }

    /// Takes the format with runs, once a compaction has wanted to write one. Older programs read
    /// the store until then.
    pub(super) fn allow_runs_if_wanted(&self) -> Result<()> {
        let Some(runs) = self.tree.superseded().filter(|runs| runs.is_wanted()) else {
            return Ok(());
        };
        blocking(|| {
            self.io(runs.create())?;
            self.note(encoding::FORMAT_KEY, encoding::FORMAT.to_be_bytes().to_vec())?;
            self.flush()?;
            self.io(runs.open())
        })
    }

    /// Tells compactions that a restore removes the versions up to `cleared`, and deletes all runs.
    /// The store must be durably incomplete.
    pub(super) fn disown_through(&self, cleared: Timestamp) -> Result<()> {
        if let Some(merges) = self.tree.merges() {
            merges.raise_cleared(cleared);
        }
        let runs = self.tree.superseded();
        runs.map_or(Ok(()), |runs| self.io(runs.delete_all(cleared)))
    }

    /// See [`VersionStore::release`].
    pub(super) fn release_runs(
        &self,
        runs: &Superseded,
        horizon: Timestamp,
        now: Timestamp,
    ) -> Result<Timestamp> {
        runs.advance(horizon.max(self.newest_cleared()?), now);
        if runs.reaches(horizon) {
            self.commit_with_horizon(self.tree.batch(), horizon)?;
            self.flush()?;
            self.io(runs.delete_expired(horizon))?;
        }
        Ok(match runs.reaches(horizon) && !is_broken(Rule::RunSweep) {
            true => Timestamp(runs.period_start(horizon).0.saturating_sub(1)),
            false => horizon,
        })
    }
}
