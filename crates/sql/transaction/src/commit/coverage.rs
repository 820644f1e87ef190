//! Refuses a commit whose row events lack what a slot needs: see [`Coverage`].

use std::collections::BTreeSet;

use meridian_sql_ir::catalog::{Catalog, PG_CATALOG, decode_descriptor, keys};
use meridian_sql_ir::events::Coverage;
use meridian_sql_types::SqlResult;
use meridian_sql_types::error::Refusal;
use meridian_types::mutation::{Rule, is_broken};

use super::Commit;
use crate::workspace::is_row_key;

/// What a transaction knows about the publications for which it has recorded events.
#[derive(Clone, Copy, Default)]
pub struct RecordedEvents {
    /// It has followed a change that concerns its earlier writes. Their events were right up to
    /// this version of the catalog.
    pub outdated_after: Option<u64>,
    /// No change from below cluster version 13 can have outdated them. Slots do not wait for the
    /// writers of such a change.
    pub may_be_outdated: bool,
}

/// How the events of an attempt compare with the publications of its snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Events {
    Current,
    /// The attempt checks that no slot is created meanwhile.
    Outdated,
    /// A slot would miss rows.
    Refused,
}

impl Commit {
    /// Whether the next attempt needs [`Self::check_events`].
    pub(super) fn may_have_outdated_events(&self) -> bool {
        let is_old = |catalog: &Catalog| !self.snapshot.has_catalog(catalog) && catalog.version > 0;
        self.settings.events.outdated_after.is_some() || self.settings.catalog.as_deref().is_some_and(is_old)
    }

    pub(super) async fn check_events(&mut self) -> SqlResult<()> {
        self.events = self.compare_events().await?;
        if self.events != Events::Refused || is_broken(Rule::OutdatedEvents) {
            return Ok(());
        }
        let what = "Another transaction has changed the publications of a table that this one has written.";
        Err(Refusal::Outdated.error().detail(what))
    }

    async fn compare_events(&self) -> SqlResult<Events> {
        let (Some(catalog), recorded) = (self.settings.catalog.as_deref(), self.settings.events) else {
            return Ok(Events::Current);
        };
        let coverage = Coverage::read(&*self.snapshot.txn).await?;
        let version = recorded.outdated_after.unwrap_or(catalog.publisher().version);
        let is_outdated = version < coverage.current
            && (recorded.outdated_after.is_some() || self.has_other_publications(catalog).await?);
        Ok(match is_outdated {
            false => Events::Current,
            true if recorded.may_be_outdated && coverage.admits_outdated(version) => Events::Outdated,
            true => Events::Refused,
        })
    }

    /// Whether the snapshot has other publications for a written table than this catalog.
    async fn has_other_publications(&self, catalog: &Catalog) -> SqlResult<bool> {
        let wanted = vec![keys::descriptor(PG_CATALOG)];
        let Some(holder) = self.snapshot.txn.get(wanted, false).await?.pop().flatten() else {
            return Ok(false);
        };
        let mut later = catalog.clone();
        later.set_publisher(None);
        later.insert(decode_descriptor(&holder)?);
        let mut written = BTreeSet::<u32>::new();
        for (key, _) in &self.partitioned.writes {
            // The markers of locks lie under the index id 0.
            written.extend(keys::storage(key).filter(|_| is_row_key(key) && keys::index_of(key) != Some(0)));
        }
        if let Some(staged) = &self.partitioned.staged {
            written.extend(staged.layer.tables.iter().copied());
        }
        let mut tables = written
            .into_iter()
            .filter_map(|storage| catalog.table_stored_at(storage));
        Ok(tables.any(|table| !catalog.publishes_like(&later, table)))
    }
}
