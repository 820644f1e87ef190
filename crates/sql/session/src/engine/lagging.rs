//! Spares statements the reads that would tell them of the temporary objects of other sessions.
//!
//! The record of the catalog's version says since when only temporary objects have changed. If the
//! node knows a catalog from that time, a transaction takes it, and *lags* behind its snapshot.
//!
//! Invariant: while a transaction lags, it runs only plans whose results no temporary object can
//! affect. Before anything else it reads the exact catalog, in the same snapshot.

use std::sync::Arc;

use meridian_sql_ir::catalog::Catalog;
use meridian_sql_transaction::Workspace;
use meridian_sql_types::SqlResult;

use super::Engine;
use super::client::EngineSession;
use super::transaction::TransactionState;

impl Engine {
    /// A catalog with the permanent objects of a transaction's snapshot, and whether it lags.
    pub(super) async fn sufficient_catalog(
        &self,
        workspace: &Arc<Workspace>,
        likely: &Arc<Catalog>,
    ) -> SqlResult<(Arc<Catalog>, bool)> {
        if !workspace.has_catalog(likely) {
            // The node may know a catalog that is later than the snapshot.
            for candidate in [self.known_catalog(), likely.clone()] {
                if candidate.version >= likely.version && workspace.has_permanent_objects_of(&candidate) {
                    let lags = !workspace.has_catalog(&candidate);
                    return Ok((candidate, lags));
                }
            }
        }
        Ok((self.load_catalog(&workspace.committed(), likely).await?, false))
    }

    /// Gives a transaction the exact catalog of its snapshot.
    pub(super) async fn catch_up(&self, open: &mut TransactionState) -> SqlResult<()> {
        if !open.lags {
            return Ok(());
        }
        let exact = Box::pin(self.load_catalog(&open.workspace.committed(), &open.before)).await?;
        if exact.version > open.before.version {
            open.replace_catalogs(|_| Some(exact.clone()));
            open.show_catalogs();
        }
        open.lags = false;
        Ok(())
    }
}

impl EngineSession {
    pub(super) fn lags(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.lags)
    }

    /// Whether its next snapshot may lag. Cursors and triggers of earlier statements would run in
    /// it, and the session's own temporary objects may hide permanent ones.
    pub(super) fn may_lag(&self) -> bool {
        self.context.temporary_schema.is_none()
            && self.cursors.is_empty()
            && !self.has_portals()
            && !self.has_deferred_triggers()
            && self.open.as_ref().is_some_and(|open| !open.changes_schema())
    }

    /// Gives its transaction the exact catalog, and keeps the newest privileges.
    pub(super) async fn catch_up(&mut self) -> SqlResult<()> {
        let Some(open) = &mut self.open else { return Ok(()) };
        let had_newer_privileges = open.followed.version > 0;
        self.engine.catch_up(open).await?;
        if had_newer_privileges {
            self.follow_privileges().await?;
        }
        Ok(())
    }
}
