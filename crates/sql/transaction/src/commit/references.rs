//! Checks that nobody has added a reference to a row that a layer removes (R29).
//!
//! The owners check one hull for each referencing index, and storage the exact ranges. After the
//! announcement neither is needed: whoever adds such a reference checks a staged key, and revokes.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;
use meridian_sql_types::SqlResult;

use super::Commit;
use super::partition::PartitionedWrites;
use super::passing::span_of;
use crate::Span;
use crate::checks::{Checked, Checks};
use crate::layer::Layer;
use crate::run::Run;

/// Without an announcement, the writers of a hull could make a commit validate again and again.
const MAX_REFUSALS: usize = 16;

impl PartitionedWrites {
    /// Gives its layer the references to its tables. Returns their hulls, which must be the last
    /// checks of the commit.
    pub(super) fn take_references(&mut self, checks: &mut Checks) -> SqlResult<Vec<(Checked, u64)>> {
        let Some(staged) = &mut self.staged else {
            return checks.references_to(&[]).map(|_| Vec::new());
        };
        staged.references = checks.references_to(&staged.layer.tables)?;
        let mut hulls = BTreeMap::new();
        for (packed, since) in &staged.references {
            let (start, end) = &packed.hull;
            let index = (keys::storage(start), keys::index_of(start));
            let known = hulls.entry(index).or_insert((start, end, *since));
            *known = (start.min(known.0), end.max(known.1), known.2.min(*since));
        }
        staged.hulls = hulls.len();
        let hulls = hulls.into_values();
        Ok(hulls
            .map(|(start, end, since)| ((start.clone(), Some(end.clone())), since))
            .collect())
    }
}

impl Commit {
    /// Its checks without the hulls of its references.
    pub(super) fn plain_checks(&self) -> &[(Checked, u64)] {
        let hulls = self.partitioned.staged.as_ref().map_or(0, |staged| staged.hulls);
        &self.checks[..self.checks.len() - hulls]
    }

    /// The checks that no announcement vouches for.
    pub(super) fn owners_checks(&self) -> &[(Checked, u64)] {
        match self.unguarded_layer() {
            Some(_) => &self.checks,
            None => self.plain_checks(),
        }
    }

    /// Whether storage should decide about a conflict on this key, because it lies in a hull, or
    /// is the guard of a row to which the transaction does not refer.
    pub(super) fn may_be_other_reference(&self, key: &Bytes) -> bool {
        let hulls = self.owners_checks().iter().skip(self.plain_checks().len());
        self.refusals.total < MAX_REFUSALS
            && (self.workspace.state().checks.is_unneeded_guard(key)
                || hulls
                    .map(|(hull, _)| span_of(hull))
                    .any(|(start, end)| start <= *key && *key < end))
    }

    /// Its checks in the tables from which an announced layer removes referenced rows. A foreign
    /// key checks a guard key, or in a transaction without locks the referenced key itself.
    pub(super) fn possible_references(&self, layer: &Layer, run: &Run) -> Vec<Span> {
        let mut spans = Vec::new();
        for storage in &layer.tables {
            let guards = keys::guard(&keys::index(*storage, 0));
            if run.find(&guards, &keys::prefix_end(&guards), false).is_some() {
                let (from, to) = keys::table_contents(*storage);
                let checked = self.checks.iter().map(|(checked, _)| span_of(checked));
                spans.extend(checked.filter(|(start, end)| *start < to && *end > from));
            }
        }
        spans
    }
}
