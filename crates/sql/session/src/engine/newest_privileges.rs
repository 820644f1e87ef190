//! Gives the statements of open transactions the newest privileges.
//!
//! A read of the newest catalog may take a round trip to another region, so statements make none
//! until their node has heard of a change:
//!
//! ```text
//! REVOKE commits ─> announces its version to all SQL nodes ─> answers its client
//!                            │
//!   the next statement of a block sees a higher version, and takes the privileges of that catalog
//! ```
//!
//! An announcement can be lost, and not every writer makes one. So after commits, a node with an
//! open transaction also reads the version within a second, or ten in a cluster without roles.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::join_all;
use meridian_sql_ir::catalog::NewPrivileges;
use meridian_sql_monitor::announcements::Announcement;
use meridian_sql_pg_catalog::dependencies::mentioned;
use meridian_sql_types::SqlResult;

use super::catalog_merge::with_names_of;
use super::client::EngineSession;
use super::transaction::TransactionState;
use super::{Engine, Engines};

/// How far a transaction has followed the privileges of its database.
pub(super) struct Followed {
    /// The newest version of the catalog that the node has heard of. Only the engine and its open
    /// transactions hold it, so the count of references tells whether there are any.
    newest: Arc<AtomicU64>,
    /// The version whose privileges lie over the transaction's catalogs; 0: none.
    pub(super) version: u64,
}

impl Followed {
    pub(super) fn new(engine: &Engine) -> Self {
        let newest = engine.newest_version.clone();
        // Only now do the jobs see that a transaction is open.
        engine.jobs.wake_for_transaction();
        Self { newest, version: 0 }
    }
}

impl EngineSession {
    /// Comes before a statement that may check privileges.
    pub(super) async fn follow_privileges(&mut self) -> SqlResult<()> {
        let Some(open) = &mut self.open else { return Ok(()) };
        let heard = open.followed.newest.load(Ordering::Acquire);
        if heard <= open.before.version.max(open.followed.version) {
            return Ok(());
        }
        // A predefined role is no superuser, even where all other names are.
        let roles = &self.context.roles;
        if roles.is_unrestricted() && !roles.exists(&self.context.user) {
            return Ok(());
        }
        if self.engine.known_catalog().version < heard {
            Box::pin(self.engine.read_newest_catalog()).await?;
        }
        let mut newest = self.engine.known_catalog();
        let base = open.before.clone();
        // Policies bind in the snapshot, so they need its names.
        if newest.version > base.version
            && base.privileges_differ(&newest)
            && let Some(renamed) = with_names_of(&newest, &base)
        {
            newest = renamed.whole;
        }
        if newest.version > base.version
            && let Some(privileges) = NewPrivileges::between(&base, &newest, &mentioned)
        {
            open.replace_catalogs(|own| Some(Arc::new(privileges.over(own))));
            open.show_catalogs();
        }
        open.followed.version = heard.max(newest.version);
        Ok(())
    }

    /// What the other nodes must hear after this transaction has committed.
    pub(super) fn announcement(&self, open: &TransactionState) -> Option<Announcement> {
        let roles = &self.context.roles;
        let has_changed_roles = roles.committed().is_some();
        let has_changed_privileges = open.changes_schema() && open.before.privileges_differ(&open.catalog);
        (has_changed_roles || has_changed_privileges || open.changes_subscriptions).then(|| Announcement {
            database: open.catalog.database.number,
            catalog_version: open.catalog.version,
            changes_subscriptions: open.changes_subscriptions,
            ..Announcement::default()
        })
    }

    /// Tells the other nodes of a commit, once this one has adopted its roles.
    pub(super) async fn announce(&mut self, mut announcement: Announcement) {
        announcement.roles_version = self.engine.directory.0.roles().version();
        self.engine.monitor.announce(&announcement).await;
    }
}

impl Engine {
    pub(super) fn has_open_transaction(&self) -> bool {
        Arc::strong_count(&self.newest_version) > 1
    }

    /// Lets the process know every change of the catalog that was acknowledged before this call.
    pub(super) async fn read_newest_catalog(&self) -> SqlResult<()> {
        self.latest_catalog(&self.known_catalog()).await.map(drop)
    }
}

impl Engines {
    /// Reads the newest catalog of each database that has an open transaction.
    pub(super) async fn poll_privileges(&self) -> SqlResult<()> {
        let engines = self.opened();
        let mut reads = Vec::new();
        for engine in &engines {
            if engine.has_open_transaction() {
                reads.push(engine.read_newest_catalog());
            }
        }
        join_all(reads).await.into_iter().collect()
    }
}
