//! Statements that change the catalog.
//!
//! They run within the transaction of the session, so several of them, also together with changes
//! of data, are atomic. Every transaction that writes a table checks at its commit that the table's
//! version is still the one that it used.
//!
//! Invariant: a statement finds its targets through `ownership`, which checks the user's rights
//! before any row is read and before anything is changed.
//!
//! This crate is an internal part of Meridian, whose interface may change in any release.
#![forbid(unsafe_code)]

mod collation;
mod comment;
mod composite;
mod conversions;
mod database;
mod default_privileges;
mod definitions;
mod domain;
mod drop;
mod enums;
mod expressions;
mod extension;
mod frame;
mod grant;
mod large_objects;
mod locks;
mod numbers;
mod owned;
mod ownership;
mod placement;
mod policy;
mod publication;
mod region;
mod relocate;
mod role;
mod routine;
mod schema;
mod sequence;
mod setting_values;
mod table;
mod trigger;
mod truncate;
mod user_types;
mod view;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use meridian_sql_binder::Binder;
use meridian_sql_executor::ExecutionContext;
use meridian_sql_ir::LockMode;
use meridian_sql_ir::catalog::{self, Catalog, Object, PUBLIC, Schema, keys};
use meridian_sql_ir::expr::Env;
use meridian_sql_parser::ast;
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt;
use meridian_sql_types::roles::Roles;
use meridian_sql_types::session::{Notice, Statement};
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};
use parking_lot::Mutex;

pub use self::database::{Template, new_database, require_createdb};
pub use self::definitions::follow_renames;
pub use self::frame::{Frame, NestedQuery};
pub use self::numbers::Numbers;
pub use self::region::pinned_region;
pub use self::role::{applied_removals, is_use};
pub use self::setting_values::{setting_text, zone_of_interval};
pub use self::table::announced_replacement;

/// Runs one statement that changes the catalog.
pub struct Ddl<'a> {
    frame: &'a dyn Frame,
    pub(crate) run: &'a ExecutionContext,
    /// The catalog with the changes so far.
    pub(crate) catalog: Catalog,
    /// The catalog before the statement.
    before: Arc<Catalog>,
    pub(crate) context: &'a Arc<Context>,
    pub(crate) search_path: &'a [Oid],
    pub(crate) text: &'a str,
    /// The command tag: the name of the statement, or `SELECT` if it stores the result of a query.
    tag: &'a str,
    pub(crate) notices: Vec<Notice>,
    /// Temporary relations that were created, and whether they end with the transaction.
    temporary: Vec<(Oid, bool)>,
    /// Whether an index may be left for a job.
    may_build: bool,
    /// The indexes that were.
    building: Vec<Oid>,
    /// See [`Done::awaited`].
    awaited: Vec<Oid>,
    rewritten: Vec<Rewritten>,
    /// See [`Done::is_concurrent`].
    is_concurrent: bool,
    completed_job: Option<Oid>,
    numbers: &'a Numbers,
    /// What is left of the OIDs that the statement has taken last.
    taken: Range<u32>,
    changed: BTreeSet<Oid>,
    /// The objects whose definitions have only taken up new names, or a new record of their
    /// conversions. They need no lock or version.
    followers: BTreeSet<Oid>,
    /// The relations that it has looked up by their names, each with a mode that conflicts with
    /// the changes that could matter.
    reached: Mutex<BTreeSet<(Oid, LockMode)>>,
    /// The table whose ALTER TABLE actions are running.
    altered: Option<Oid>,
    has_changed_database: bool,
    has_stored: bool,
    /// IF EXISTS or IF NOT EXISTS has passed over something.
    has_skipped: bool,
    roles: Option<Arc<Roles>>,
}

/// A rewrite that has changed no value.
pub struct Rewritten {
    /// The old storage id.
    pub from: u32,
    /// The new one.
    pub to: u32,
    /// How many rows it has copied.
    pub rows: usize,
}

/// The result of a statement.
pub struct Done {
    /// The command tag.
    pub tag: String,
    /// Whether it has changed the schema or privileges.
    pub has_changed: bool,
    /// Whether IF EXISTS or IF NOT EXISTS has left it nothing to do.
    pub is_skipped: bool,
    /// The catalog after the statement.
    pub catalog: Arc<Catalog>,
    /// The notices and warnings for the client.
    pub notices: Vec<Notice>,
    /// Temporary relations that were created, and whether they end with the transaction.
    pub temporary: Vec<(Oid, bool)>,
    /// Indexes that a job has to backfill after the commit.
    pub building: Vec<Oid>,
    /// Indexes whose jobs are in its way. It must be rolled back, and run again after them.
    pub awaited: Vec<Oid>,
    /// The tables whose statistics still describe them, although their storage is new.
    pub rewritten: Vec<Rewritten>,
    /// Whether it has CONCURRENTLY, and can commit beside the open writers of its tables.
    pub is_concurrent: bool,
    /// A job that the statement has done itself, and whose number the client gets.
    pub completed_job: Option<Oid>,
    /// The roles, if it has changed them. Later statements need them in their context.
    pub roles: Option<Arc<Roles>>,
}

impl<'a> Ddl<'a> {
    fn new(frame: &'a dyn Frame, numbers: &'a Numbers, text: &'a str, before: Arc<Catalog>) -> Self {
        Self {
            frame,
            run: frame.run(),
            catalog: (*before).clone(),
            before,
            context: &frame.env().context,
            search_path: frame.search_path(),
            text,
            tag: "",
            notices: Vec::new(),
            temporary: Vec::new(),
            may_build: false,
            building: Vec::new(),
            awaited: Vec::new(),
            rewritten: Vec::new(),
            is_concurrent: false,
            completed_job: None,
            numbers,
            taken: 0..0,
            changed: BTreeSet::new(),
            followers: BTreeSet::new(),
            reached: Mutex::default(),
            altered: None,
            has_changed_database: false,
            has_stored: false,
            has_skipped: false,
            roles: None,
        }
    }

    /// Runs a statement. `may_build`: whether it may leave the backfill of an index to a job.
    pub async fn run(
        frame: &'a dyn Frame,
        numbers: &'a Numbers,
        statement: &'a Statement,
        tree: &ast::Ddl,
        command: &'a str,
        may_build: bool,
    ) -> SqlResult<Done> {
        let mut ddl = Self {
            may_build,
            tag: command,
            ..Self::new(frame, numbers, &statement.text, frame.env().catalog.clone())
        };
        if ddl.context.user != ddl.context.login_user() {
            ddl.note_role(&ddl.context.user);
        }
        // After a rename, the name could mean another relation on the search path.
        let named = ddl.named_locks(tree);
        let mark = ddl.run.transaction.locks.mark_reads();
        if let Err(error) = Box::pin(ddl.statement(tree)).await {
            ddl.note_causes(tree, named.as_deref().unwrap_or_default(), &error);
            if error.code.starts_with("23") {
                ddl.note_locks_after_violation(named?);
            }
            return Err(error);
        }
        // New databases would lack what is meant for them.
        if ddl.context.is_template && !ddl.changed.is_empty() {
            return Err(SqlError::unsupported("changing objects in template1")
                .hint("Connect to the database that needs them."));
        }
        if ddl.only_validates(tree) {
            let is_routine = |number| match ddl.before.table_stored_at(number) {
                Some(_) => Some(false),
                None => Some(ddl.before.object(Oid(number))?.as_routine().is_some()),
            };
            ddl.run.transaction.locks.note_validation(mark, is_routine);
        }
        Box::pin(ddl.follow_types()).await?;
        Box::pin(ddl.republish_partitions()).await?;
        Box::pin(ddl.complete_not_nulls()).await?;
        ddl.check_virtual_columns()?;
        // A definition that cannot be bound is passed over, but not because of an interrupt.
        interrupt::check()?;
        ddl.store(Some(tree)).await?;
        ddl.note_locks(tree, named?);
        let has_changed = ddl.has_changed_database || ddl.has_stored;
        Ok(Done {
            has_changed,
            is_skipped: ddl.has_skipped && !has_changed,
            tag: ddl.tag.to_owned(),
            catalog: Arc::new(ddl.catalog),
            notices: ddl.notices,
            temporary: ddl.temporary,
            building: ddl.building,
            awaited: ddl.awaited,
            rewritten: ddl.rewritten,
            is_concurrent: ddl.is_concurrent,
            completed_job: ddl.completed_job,
            roles: ddl.roles,
        })
    }

    /// Whether a statement reads rows only for indexes and constraints, which a writer's commit can
    /// apply too.
    fn only_validates(&self, statement: &ast::Ddl) -> bool {
        let is_about_table = matches!(
            statement,
            ast::Ddl::AlterTable(_) | ast::Ddl::CreateIndex(_) | ast::Ddl::Reindex(_)
        );
        is_about_table || self.tag == "ALTER DOMAIN"
    }

    async fn statement(&mut self, statement: &ast::Ddl) -> SqlResult<()> {
        match statement {
            ast::Ddl::CreateTable(create) => self.create_table(create).await,
            ast::Ddl::CreateTableAs(create) => self.create_table_as(create).await,
            ast::Ddl::CreateMaterializedView(create) => self.create_materialized_view(create).await,
            ast::Ddl::Refresh(refresh) => self.refresh(refresh).await,
            ast::Ddl::CreateIndex(create) => self.create_index(create).await,
            ast::Ddl::CreateView(create) => self.create_view(create).await,
            ast::Ddl::CreateTrigger(create) => self.create_trigger(create).await,
            ast::Ddl::RenameTrigger { trigger, to } => self.rename_trigger(trigger, &to.value).await,
            ast::Ddl::DropTrigger {
                trigger,
                if_exists,
                cascade,
            } => self.drop_trigger(trigger, *if_exists, *cascade).await,
            ast::Ddl::CreateSequence(create) => self.create_sequence(create).await,
            ast::Ddl::CreateEnum(create) => self.create_enum(create).await,
            ast::Ddl::CreateCollation(create) => self.create_collation(create).await,
            ast::Ddl::RefreshCollationVersion(name) => self.refresh_collation(name),
            ast::Ddl::CreateSchema(create) => self.create_schema(create).await,
            ast::Ddl::CreateExtension(create) => self.create_extension(create).await,
            ast::Ddl::Routine(statement) => Box::pin(self.routine(statement)).await,
            ast::Ddl::AlterTable(alter) => self.alter_table(alter).await,
            ast::Ddl::AlterObject(alter) => self.alter_object(alter).await,
            ast::Ddl::AlterSequence(alter) => self.alter_sequence(alter).await,
            ast::Ddl::AlterEnum(alter) => self.alter_enum(alter),
            ast::Ddl::AlterLargeObject { object, owner } => {
                Box::pin(self.alter_large_object(object, owner)).await
            }
            ast::Ddl::Type(statement) => Box::pin(self.type_statement(statement)).await,
            ast::Ddl::AlterDatabase(alter) => self.alter_database(alter).await,
            ast::Ddl::AlterRole(alter) => self.alter_role(alter).await,
            ast::Ddl::Policy(statement) => self.policy(statement).await,
            ast::Ddl::Publication(statement) => Box::pin(self.publication(statement)).await,
            ast::Ddl::Role(statement) => Box::pin(self.change_roles(statement)).await,
            ast::Ddl::AlterDefaultPrivileges(alter) => self.alter_default_privileges(alter),
            ast::Ddl::Drop(drop) => self.drop(drop).await,
            ast::Ddl::Truncate(truncate) => self.truncate(truncate).await,
            ast::Ddl::Comment(comment) => self.comment(comment).await,
            ast::Ddl::Reindex(reindex) => self.reindex(reindex).await,
            ast::Ddl::Grant(grant) => self.grant(grant).await,
            ast::Ddl::UpdateExtension { name, version } => {
                self.update_extension(&name.value, version.as_deref())
            }
            ast::Ddl::DropOwned { roles, cascade } => self.drop_owned(roles, *cascade).await,
            ast::Ddl::ReassignOwned { roles, to } => self.reassign_owned(roles, to).await,
        }
    }

    /// Stores the changed descriptors. A table keeps its version, which its writers check, if the
    /// `finished` statement spares them.
    async fn store(&mut self, finished: Option<&ast::Ddl>) -> SqlResult<()> {
        if self.changed.is_empty() {
            return Ok(());
        }
        self.has_stored = true;
        self.record_conversions()?;
        self.touch().await?;
        for oid in std::mem::take(&mut self.changed) {
            if self.before.object(oid).is_none()
                && let Some(mut new) = self.catalog.object(oid).map(|object| (**object).clone())
            {
                self.add_default_grants(&mut new);
                self.catalog.insert(new);
            }
            let object = self.catalog.object(oid).cloned().or_else(|| {
                let tombstone = Schema {
                    is_dropped: true,
                    ..Schema::new(oid, String::new(), String::new())
                };
                (oid == PUBLIC).then(|| Arc::new(Object::Schema(tombstone)))
            });
            match object.as_deref() {
                Some(object) if finished.is_some_and(|statement| self.spares_writers(statement, oid)) => {
                    let descriptor = catalog::encode_descriptor(object)?;
                    self.run.txn.put(keys::descriptor(oid), descriptor).await?;
                }
                object => catalog::store(&*self.run.txn, oid, object).await?,
            }
        }
        Ok(())
    }

    /// Raises the version of the catalog, once for the statement.
    async fn touch(&mut self) -> SqlResult<()> {
        if self.catalog.version == self.before.version {
            self.catalog.version = catalog::next_version(&*self.run.txn, &self.catalog).await?;
        }
        Ok(())
    }

    /// Adds or replaces an object.
    pub(crate) fn put(&mut self, object: Object) {
        self.changed.insert(object.oid());
        self.catalog.insert(object);
    }

    pub(crate) fn remove(&mut self, oid: Oid) {
        self.changed.insert(oid);
        self.catalog.remove(oid);
    }

    /// Marks the rows of a table for garbage collection, and makes their writers conflict.
    pub(crate) async fn discard(&self, storage: u32) -> SqlResult<()> {
        self.run
            .txn
            .put(keys::garbage(storage), bytes::Bytes::new())
            .await?;
        self.run
            .txn
            .put(keys::table_version(storage), bytes::Bytes::new())
            .await
    }

    pub(crate) fn notice(&mut self, what: impl Into<String>) {
        let error = SqlError::new(state::SUCCESSFUL_COMPLETION, what);
        self.notices.push(Notice::new(error));
    }

    pub(crate) fn warn(&mut self, error: SqlError) {
        self.notices.push(Notice::warning(error));
    }

    /// Fails because an object is missing. With IF EXISTS, tells the client instead.
    pub(crate) fn skip_missing(&mut self, error: SqlError, if_exists: bool) -> SqlResult<()> {
        let missing = [
            state::UNDEFINED_TABLE,
            state::UNDEFINED_OBJECT,
            state::UNDEFINED_FUNCTION,
            state::INVALID_SCHEMA_NAME,
        ];
        self.fail_unless(if_exists && missing.contains(&error.code), error)
    }

    /// Fails because a name is taken. With IF NOT EXISTS, tells the client instead.
    pub(crate) fn skip_duplicate(&mut self, error: SqlError, if_not_exists: bool) -> SqlResult<()> {
        if !if_not_exists {
            return Err(error);
        }
        self.has_skipped = true;
        let skipped = SqlError::new(error.code, format!("{}, skipping", error.message));
        self.notices.push(Notice::new(skipped));
        Ok(())
    }

    /// Changes the descriptor of an object, if it still exists.
    pub(crate) fn change(&mut self, oid: Oid, change: impl FnOnce(&mut Object)) {
        if let Some(object) = self.catalog.object(oid) {
            let mut object = (**object).clone();
            change(&mut object);
            self.put(object);
        }
    }

    pub(crate) fn binder(&self) -> Binder<'_> {
        meridian_sql_pg_catalog::binder(
            &self.catalog,
            self.context,
            self.search_path,
            self.text,
            Vec::new(),
        )
    }

    /// The environment of expressions, with the catalog as it is now.
    pub(crate) fn env(&self) -> Arc<Env> {
        Arc::new(Env {
            context: self.context.clone(),
            catalog: Arc::new(self.catalog.clone()),
            ..(**self.frame.env()).clone()
        })
    }
}
