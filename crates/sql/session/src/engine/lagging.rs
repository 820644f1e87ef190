//! Spares statements the reads that would tell them of the temporary objects of other sessions.
//!
//! The record of the catalog's version says since when only temporary objects have changed. If the
//! node knows a catalog from that time, a transaction takes it, and *lags* behind its snapshot.
//!
//! Invariant: a lagging catalog serves only work whose result no temporary object can affect.
//! Before any other, the transaction *catches up*: it gets the exact catalog of the same snapshot.
//! The session decides for the client's statement, and a routine for each part of its body.
//!
//! Catching up usually takes no read, because the committing node has
//! [sent the changes](meridian_sql_monitor::handovers). They wait until then, since every new
//! catalog makes all cached plans check their basis.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use meridian_sql_ir::catalog::Catalog;
use meridian_sql_monitor::handovers::{Change, Follower};
use meridian_sql_parser::ast::Statement as Tree;
use meridian_sql_transaction::{Workspace, logged};
use meridian_sql_types::session::Prepared;
use meridian_sql_types::{SqlError, SqlResult};

use super::Engine;
use super::client::EngineSession;
use super::modes::takes_snapshot;
use super::transaction::TransactionState;
use crate::syntax;

/// Tells a transaction and its routines which of their catalogs lag.
#[derive(Default)]
pub(super) struct Lag {
    /// Their version; 0: none. It stays after a catch-up, because running plans keep their catalog.
    version: AtomicU64,
    engine: OnceLock<Weak<Engine>>,
}

impl Lag {
    pub(super) fn begin(&self, engine: &Engine, catalog: &Catalog) {
        self.engine.get_or_init(|| engine.this.clone());
        self.version.store(catalog.version, Ordering::Relaxed);
    }

    pub(super) fn end(&self) {
        self.version.store(0, Ordering::Relaxed);
    }

    pub(super) fn affects(&self, catalog: &Catalog) -> bool {
        catalog.version > 0 && catalog.version == self.version.load(Ordering::Relaxed)
    }

    /// What takes the place of a catalog that it affects. The newest privileges stay.
    pub(super) async fn exact(
        &self,
        workspace: &Arc<Workspace>,
        lagging: &Arc<Catalog>,
    ) -> SqlResult<Arc<Catalog>> {
        let engine = self.engine.get().and_then(Weak::upgrade);
        let engine = engine.ok_or_else(|| SqlError::internal("a transaction has outlasted its engine"))?;
        let exact = engine.load_catalog(&workspace.committed(), lagging).await?;
        if exact.version <= lagging.version {
            self.end();
            return Ok(lagging.clone());
        }
        Ok(lagging.with_temporary_objects_of(exact))
    }
}

/// Whether a statement may use the catalog before it has a frame or a plan, which would decide.
pub(super) fn needs_exact_catalog(tree: &Tree) -> bool {
    let decides_later = matches!(
        tree,
        Tree::Dml(_)
            | Tree::Call(_)
            | Tree::Close(_)
            | Tree::Copy(_)
            | Tree::Deallocate(_)
            | Tree::Declare(_)
            | Tree::Discard(_)
            | Tree::Do(_)
            | Tree::Execute(_)
            | Tree::Prepare(_)
    );
    takes_snapshot(tree) && !decides_later
}

impl Follower for Engine {
    fn receive(&self, changes: Vec<Change>) {
        for change in changes {
            if self.handed.lock().is_full_for(&change) {
                self.apply_handed();
            }
            self.handed.lock().push(change);
        }
    }
}

impl Engine {
    /// Moves the known catalog on by the changes from other nodes that follow it.
    pub fn apply_handed(&self) {
        self.apply_handed_until(u64::MAX);
    }

    /// The same up to a version, since an older snapshot could not use a later catalog.
    pub(super) fn apply_handed_until(&self, version: u64) {
        let known = self.known_catalog();
        let changes = self.handed.lock().take_following(known.version..version);
        if changes.is_empty() {
            return;
        }
        let mut next = Catalog::clone(&known);
        let applied = changes.iter().try_for_each(|change| change.apply(&mut next));
        if logged(applied, "take over temporary objects from another node").is_some() {
            self.learn(&Arc::new(next));
        }
    }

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
}

impl TransactionState {
    pub(super) fn lags(&self) -> bool {
        self.host.lag.affects(&self.before)
    }

    /// Gives it the exact catalog of its snapshot.
    pub(super) async fn catch_up(&mut self) -> SqlResult<()> {
        if self.lags() {
            self.show_catalogs();
            Box::pin(self.host.catch_up()).await?;
            self.follow_catch_up();
        }
        Ok(())
    }

    /// Takes over the exact catalog, if a routine has read it.
    pub(super) fn follow_catch_up(&mut self) {
        if !self.lags() {
            return;
        }
        let (exact, lagging) = (self.host.committed_catalog(), self.before.version);
        if exact.version > lagging {
            self.replace_catalogs(|own| Some(if own.version == lagging { &exact } else { own }.clone()));
        }
    }

    /// What has become of the catalog with which a statement began, if its routines have caught up.
    pub(super) fn caught_up(&self, catalog: Arc<Catalog>) -> Arc<Catalog> {
        match self.host.lag.affects(&catalog) {
            true => self.before.clone(),
            false => catalog,
        }
    }
}

impl EngineSession {
    pub(super) fn lags(&self) -> bool {
        self.open.as_ref().is_some_and(TransactionState::lags)
    }

    /// The catalog of its node, which its next snapshot will probably allow.
    pub(super) fn likely_catalog(&self) -> Arc<Catalog> {
        if self.context.temporary_schema.is_some() {
            self.engine.apply_handed();
        }
        self.engine.known_catalog()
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

    pub(super) async fn catch_up(&mut self) -> SqlResult<()> {
        match &mut self.open {
            Some(open) => open.catch_up().await,
            None => Ok(()),
        }
    }

    /// Catches up, unless no temporary object can affect a statement.
    pub(super) async fn catch_up_for(&mut self, prepared: &Arc<Prepared>) -> SqlResult<()> {
        let Some(open) = self.open.as_ref().filter(|open| open.lags()) else {
            return Ok(());
        };
        // A bulk load into a shared table is a schema change.
        let may_load = open.is_subscriber || !open.workspace.is_unlimited();
        // A field of a composite value may name any object.
        let holds_names = |ty| open.catalog.holds_names(ty);
        let ignores = match syntax::tree(&prepared.statement) {
            _ if may_load || prepared.parameters.iter().copied().any(holds_names) => false,
            Some(Tree::Fetch { cursor, .. }) => (self.cursors.get(&cursor.value))
                .is_ok_and(|cursor| !cursor.query.columns.iter().any(|it| holds_names(it.ty.oid))),
            _ => self.ignores_temporary_objects(prepared, &open.catalog),
        };
        if ignores { Ok(()) } else { self.catch_up().await }
    }
}
