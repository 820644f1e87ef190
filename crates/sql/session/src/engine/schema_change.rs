//! Runs DDL in a session's transaction, and ends temporary tables with it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_sql_ddl::{Ddl, Done};
use meridian_sql_executor::Effects;
use meridian_sql_ir::catalog::{Table, keys};
use meridian_sql_ir::store::Transaction;
use meridian_sql_parser::ast;
use meridian_sql_types::progress::Activity;
use meridian_sql_types::session::{Execution, Prepared, Statement};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::client::EngineSession;
use super::detaching::{concurrent_detachment, detachment};
use super::frame::Frame;
use super::removers::MAX_REPETITIONS;
use super::replay::{NoReplay, Step, checksum_of};
use super::transaction::TransactionState;
use super::utility::Issuer;
use crate::syntax::{self, quoted};

impl Issuer<'_> {
    pub(super) async fn run_ddl(
        &mut self,
        prepared: &Arc<Prepared>,
        ddl: &ast::Ddl,
        params: Vec<Datum>,
    ) -> SqlResult<Execution> {
        let tag = &command_name(ddl);
        self.refuse_read_only(tag)?;
        if let Some(command) = nontransactional(ddl)? {
            self.session(command)?.refuse_block(command)?;
        }
        let session = match self {
            Self::Client(session) => session,
            Self::Routine(inner) => return inner.change_schema(ddl, tag).await.map(Execution::Done),
        };
        if let ast::Ddl::CreateTableAs(create) = ddl
            && let ast::TableSource::Execute(execute) = &create.source
        {
            let named = session.context.objects.statement(&execute.name.value)?;
            if !matches!(
                syntax::tree(&named.statement),
                Some(ast::Statement::Dml(ast::Dml::Query(_)))
            ) {
                return Err(SqlError::wrong_object("prepared statement is not a SELECT"));
            }
            // By the time of a replay, the name may stand for another statement.
            session.transaction().await?;
            session.forbid_replay(NoReplay::Used("CREATE TABLE AS EXECUTE"));
        }
        let is_alone = session.block.is_autocommit();
        if let Some((names, mode)) = detachment(ddl) {
            Box::pin(session.before_detach(names, mode)).await?;
        }
        let before = session.open.as_ref().map(|open| open.catalog.clone());
        let execution = session.run_change(prepared, params).await?;
        if let Some(before) = before
            && let Some(open) = &session.open
        {
            session.cursors.check_tables(ddl, &before, &open.catalog, tag)?;
        }
        if let Some(names) = concurrent_detachment(ddl) {
            Box::pin(session.complete_detach(names)).await?;
        }
        if is_alone && matches!(execution, Execution::Done(_)) {
            Box::pin(session.commit_within_timeout()).await?;
        }
        Ok(execution)
    }
}

impl EngineSession {
    /// Commits an autocommit schema change that has a `statement_timeout`. It may wait for its
    /// locks only in its commit, and that of Sync has no timeout.
    async fn commit_within_timeout(&mut self) -> SqlResult<()> {
        if self.open.is_some() && self.context.settings.integer("statement_timeout") > 0 {
            self.commit().await?;
            // A timeout from now on would tell the client that the change is rolled back.
            self.is_committing.store(true, Ordering::Relaxed);
            self.block.follows_commit = true;
        }
        Ok(())
    }

    pub(super) async fn run_change(
        &mut self,
        prepared: &Arc<Prepared>,
        params: Vec<Datum>,
    ) -> SqlResult<Execution> {
        self.block.has_snapshot = true;
        self.refresh_roles().await?;
        self.read_ahead().await;
        let may_build = self.may_build(&prepared.statement);
        let (frame, done) = self.change_schema(prepared, params, may_build).await?;
        if !done.awaited.is_empty() {
            drop(frame);
            Box::pin(self.outlast_jobs(done.awaited, done.is_concurrent)).await?;
            return Box::pin(self.run_change(prepared, Vec::new())).await;
        }
        if self.block.is_explicit() {
            let engine = self.engine.clone();
            engine.note_discards(self.transaction().await?).await?;
        }
        self.notices.extend(done.notices);
        self.add_temporary(&done.temporary);
        if let Some(roles) = done.roles {
            self.use_roles(roles);
        }
        self.apply_requested_settings()?;
        let step = Step {
            is_skipped: done.is_skipped,
            ..Step::of(&frame)
        };
        self.record(step, checksum_of(&done.tag), &frame.run);
        if let Some(job) = done.completed_job {
            // The job would get another number.
            self.forbid_replay(NoReplay::Used("ALTER TABLE ASYNC"));
            return Ok(self.rows(vec![vec![Datum::text(job.to_string())]], "ALTER TABLE"));
        }
        match done.building.is_empty() {
            true => Ok(Execution::Done(done.tag)),
            false => {
                self.build(prepared, done.building, done.tag, done.is_concurrent)
                    .await
            }
        }
    }

    /// Runs DDL until it has seen the latest state of the tables that it has locked.
    async fn change_schema(
        &mut self,
        prepared: &Arc<Prepared>,
        params: Vec<Datum>,
        may_build: bool,
    ) -> SqlResult<(Frame, Done)> {
        let (mut earlier, mut new_objects) = (Effects::default(), self.new_objects());
        let engine = self.engine.clone();
        let (mut has_waited, mut failures) = (false, 0);
        self.transaction().await?;
        loop {
            if changes_shared_record(&prepared.statement) {
                Box::pin(self.merge_newer_records()).await;
            }
            let frame = self.frame_after(prepared, params.clone(), earlier, 0)?;
            let start = self.statement_start().await?;
            let open = self.transaction().await?;
            let changes = open.changes.len();
            let writes = open.workspace.write_totals().0;
            let done = match open.change_catalog(&frame, may_build).await {
                Ok(done) => Ok(done),
                // A violation counts only if it is still there under the lock.
                Err(violation) if violation.code.starts_with("23") && open.is_read_committed() => {
                    frame.run.want_only_causes();
                    Err(violation)
                }
                Err(error)
                    if failures < MAX_REPETITIONS
                        && Box::pin(open.await_definitions(&frame.run, &frame.env, &error)).await? =>
                {
                    failures += 1;
                    frame.run.want_only_causes();
                    Err(error)
                }
                Err(error) => {
                    // Writes of the failed attempt would stay if only the catalog grew.
                    let is_clean = open.workspace.write_totals().0 == writes && open.changes.len() == changes;
                    self.forget_start(start)?;
                    if is_clean && self.finds_new_objects(&mut new_objects, &error).await? {
                        earlier = frame.run.take_effects();
                        continue;
                    }
                    return Err(error);
                }
            };
            let is_beside_writers = done.as_ref().is_ok_and(|done| done.is_concurrent);
            let is_read_committed = open.is_read_committed();
            if is_beside_writers {
                let is_first = !std::mem::replace(&mut has_waited, true);
                Box::pin(open.lock_beside_writers(&engine, &frame.env, is_first)).await?;
            } else if is_read_committed {
                open.lock_changed_tables(&engine, &frame.env, is_concurrent(&prepared.statement))
                    .await?;
            }
            if is_read_committed {
                self.lock_writes(&frame).await?;
            }
            if !self.restarts(start).await? {
                return Ok((frame, done?));
            }
            self.context.take_requests();
            earlier = frame.run.take_effects();
            // It may have waited for the rename of a role that it names.
            Box::pin(self.refresh_roles()).await?;
        }
    }

    /// Runs DDL of the engine's own, which leaves no notice and no line in the audit log.
    pub(super) async fn run_text(&mut self, text: &str) -> SqlResult<()> {
        self.run_internal(syntax::parse(text)?).await
    }

    async fn run_internal(&mut self, statements: Vec<Arc<Statement>>) -> SqlResult<()> {
        for statement in statements {
            let prepared = syntax::undescribed(statement);
            let recorded = self.open.as_ref().map_or(0, |open| open.changes.len());
            let notices = self.notices.len();
            self.run_change(&prepared, Vec::new()).await?;
            self.notices.truncate(notices);
            let open = self.transaction().await?;
            open.changes.truncate(recorded);
            if let Some(step) = open.log.steps.last_mut() {
                step.is_internal |= Arc::ptr_eq(&step.prepared, &prepared);
            }
        }
        Ok(())
    }

    /// Remembers temporary relations, and whether they have ON COMMIT DROP.
    pub(super) fn add_temporary(&mut self, tables: &[(Oid, bool)]) {
        let Some(open) = self.open.as_mut().filter(|_| !tables.is_empty()) else {
            return;
        };
        // Their schema has another OID in a replay.
        open.log.forbid_replay(NoReplay::Used("CREATE TEMP"));
        let schema = tables
            .iter()
            .find_map(|(oid, _)| Some(open.catalog.object(*oid)?.schema()));
        open.dropped_on_commit
            .extend(tables.iter().filter(|(_, ends)| *ends).map(|(oid, _)| *oid));
        if let Some(schema) = schema {
            self.engine.keep_temporary(&self.context.progress, schema);
            Arc::make_mut(&mut self.context).temporary_schema = Some(schema);
        }
    }

    /// ON COMMIT DROP and ON COMMIT DELETE ROWS.
    pub(super) async fn run_on_commit_actions(&mut self, schema: Oid) -> SqlResult<()> {
        let Some(open) = &mut self.open else { return Ok(()) };
        let text = open.on_commit_actions(schema);
        if text.is_empty() {
            return Ok(());
        }
        // Deferred constraints must see the rows.
        open.savepoints.clear();
        self.engine.check_deferred(open, None, &self.context).await?;
        let (shared, mut statements) = (Arc::<str>::from(text.as_str()), Vec::new());
        for mut parsed in meridian_sql_parser::parse(&text)? {
            if let ast::Statement::Ddl(ddl) = &mut parsed.statement
                && let ast::Ddl::Truncate(truncate) = &mut **ddl
            {
                truncate.is_on_commit = true;
            }
            let statement = syntax::statement(
                shared.clone(),
                parsed.source,
                parsed.statement,
                Default::default(),
                None,
            );
            statements.push(Arc::new(statement));
        }
        self.run_internal(statements).await
    }
}

impl TransactionState {
    /// Runs the DDL of a frame. `may_build`: it may leave the backfill of an index to a job.
    pub(super) async fn change_catalog(&mut self, frame: &Frame, may_build: bool) -> SqlResult<Done> {
        let statement = &frame.prepared.statement;
        let Some(ast::Statement::Ddl(tree)) = syntax::tree(statement) else {
            return Err(SqlError::internal("the statement is not DDL"));
        };
        let command = command_name(tree);
        let _shown = frame.env.context.progress.begin(Activity {
            command: command.clone().into(),
            phase: "changing the schema".into(),
            began: frame.env.context.statement_time,
            ..Activity::default()
        });
        let changing = self.host.begin_change();
        let mut done = Box::pin(Ddl::run(
            frame,
            &self.host.numbers,
            statement,
            tree,
            &command,
            may_build,
        ))
        .await?;
        drop(changing);
        frame.statistics.follow_rewrites(&done, frame).await;
        if done.has_changed {
            self.changes.push(syntax::redacted(statement));
        }
        self.catalog = done.catalog.clone();
        if done.tag == "SELECT" {
            done.tag = format!("SELECT {}", frame.run.affected.load(Ordering::Relaxed));
        }
        Ok(done)
    }

    /// ON COMMIT DELETE ROWS without a change of the catalog, which would conflict with those of
    /// all other sessions. The transaction has written every key itself, so the deletions fit.
    pub(super) async fn delete_rows_on_commit(&self) -> SqlResult<()> {
        let written = self.scope.written_tables.lock().clone();
        for storage in written {
            let table = self.catalog.table_stored_at(storage);
            let Some(table) = table.filter(|table| table.deletes_rows_on_commit) else {
                continue;
            };
            let indexes = table.indexes.iter().map(|index| index.id);
            for index in indexes.chain([keys::LARGE_VALUES]) {
                let mut pages = (self
                    .workspace
                    .scan_ranges(vec![keys::entries(table.storage, index)]))
                .await?;
                while let Some(page) = pages.try_next().await? {
                    for (key, _) in page {
                        self.workspace.delete(key).await?;
                    }
                }
            }
        }
        Ok(())
    }

    /// The statements for the temporary tables of this schema.
    fn on_commit_actions(&self, schema: Oid) -> String {
        let names = |tables: &[&Table]| {
            let name = |table: &&Table| {
                format!(
                    "{}.{}",
                    quoted(self.catalog.schema_name(schema)),
                    quoted(&table.name)
                )
            };
            tables.iter().map(name).collect::<Vec<_>>().join(", ")
        };
        let own = || {
            self.catalog
                .objects_in(schema)
                .filter_map(|object| object.as_table())
        };
        let dropped: Vec<&Table> = own()
            .filter(|table| self.dropped_on_commit.contains(&table.oid))
            .collect();
        // Partitions have actions of their own, which TRUNCATE of their parent would override.
        let is_emptied = |table: &&Table| table.deletes_rows_on_commit && !table.is_partitioned();
        let emptied: Vec<&Table> = own().filter(is_emptied).collect();
        // New storage may hold a bulk load. For other tables, `delete_rows_on_commit` is enough.
        let has_new_storage = |table: &&Table| self.shared_table(table.storage).is_none();
        let mut text = String::new();
        if emptied.iter().any(has_new_storage) {
            text += &format!("TRUNCATE {};", names(&emptied));
        }
        if !dropped.is_empty() {
            text += &format!("DROP TABLE {} CASCADE", names(&dropped));
        }
        text
    }
}

/// Whether a statement is about a database, or about the settings of a role.
fn changes_shared_record(statement: &Statement) -> bool {
    let Some(ast::Statement::Ddl(ddl)) = syntax::tree(statement) else {
        return false;
    };
    let kind = match &**ddl {
        ast::Ddl::AlterDatabase(_) | ast::Ddl::AlterRole(_) => return true,
        ast::Ddl::AlterObject(alter) => alter.kind,
        ast::Ddl::Grant(grant) => match grant.target {
            ast::GrantTarget::Objects { kind, .. } => kind,
            _ => return false,
        },
        ast::Ddl::Comment(comment) => match comment.target {
            ast::CommentTarget::Object { kind, .. } => kind,
            _ => return false,
        },
        _ => return false,
    };
    kind == ast::ObjectKind::Database
}

/// Whether a statement creates, drops or rebuilds indexes with CONCURRENTLY.
fn is_concurrent(statement: &Statement) -> bool {
    let Some(ast::Statement::Ddl(ddl)) = syntax::tree(statement) else {
        return false;
    };
    matches!(nontransactional(ddl), Ok(Some(name)) if name.ends_with("CONCURRENTLY"))
}

/// The name of a statement that PostgreSQL refuses in a transaction block.
fn nontransactional(ddl: &ast::Ddl) -> SqlResult<Option<&'static str>> {
    Ok(match ddl {
        ast::Ddl::CreateIndex(create) if create.concurrently => Some("CREATE INDEX CONCURRENTLY"),
        ast::Ddl::Drop(drop) if drop.concurrently => Some("DROP INDEX CONCURRENTLY"),
        _ if concurrent_detachment(ddl).is_some() => Some("ALTER TABLE ... DETACH CONCURRENTLY"),
        ast::Ddl::Reindex(reindex) => {
            let option = reindex
                .options
                .iter()
                .rfind(|option| option.name.value == "concurrently");
            match reindex.target {
                _ if option.map_or(Ok(false), ast::Parameter::boolean)? => Some("REINDEX CONCURRENTLY"),
                ast::ReindexTarget::Index | ast::ReindexTarget::Table => None,
                ast::ReindexTarget::Schema => Some("REINDEX SCHEMA"),
                ast::ReindexTarget::Database => Some("REINDEX DATABASE"),
                ast::ReindexTarget::System => Some("REINDEX SYSTEM"),
            }
        }
        _ => None,
    })
}

/// The name of a statement in errors, and its command tag.
pub(super) fn command_name(ddl: &ast::Ddl) -> String {
    let name = match ddl {
        ast::Ddl::AlterTable(ast::AlterTable { kind, .. })
        | ast::Ddl::AlterObject(ast::AlterObject { kind, .. }) => {
            return format!("ALTER {}", kind.name().to_uppercase());
        }
        ast::Ddl::Drop(drop) => return format!("DROP {}", drop.kind.name().to_uppercase()),
        ast::Ddl::Grant(grant) if grant.change.is_grant => "GRANT",
        ast::Ddl::Grant(_) => "REVOKE",
        ast::Ddl::Routine(statement) => statement.tag(),
        ast::Ddl::CreateTable(_) => "CREATE TABLE",
        ast::Ddl::CreateTableAs(_) => "CREATE TABLE AS",
        ast::Ddl::CreateMaterializedView(_) => "CREATE MATERIALIZED VIEW",
        ast::Ddl::Refresh(_) => "REFRESH MATERIALIZED VIEW",
        ast::Ddl::CreateIndex(_) => "CREATE INDEX",
        ast::Ddl::CreateView(_) => "CREATE VIEW",
        ast::Ddl::CreateTrigger(_) => "CREATE TRIGGER",
        ast::Ddl::RenameTrigger { .. } => "ALTER TRIGGER",
        ast::Ddl::DropTrigger { .. } => "DROP TRIGGER",
        ast::Ddl::CreateSequence(_) => "CREATE SEQUENCE",
        ast::Ddl::CreateEnum(_) => "CREATE TYPE",
        ast::Ddl::CreateCollation(_) => "CREATE COLLATION",
        ast::Ddl::RefreshCollationVersion(_) => "ALTER COLLATION",
        ast::Ddl::CreateSchema(_) => "CREATE SCHEMA",
        ast::Ddl::CreateExtension(_) => "CREATE EXTENSION",
        ast::Ddl::AlterSequence(_) => "ALTER SEQUENCE",
        ast::Ddl::AlterEnum(_) => "ALTER TYPE",
        ast::Ddl::AlterLargeObject { .. } => "ALTER LARGE OBJECT",
        ast::Ddl::Type(statement) => statement.command(),
        ast::Ddl::AlterDatabase(_) => "ALTER DATABASE",
        ast::Ddl::AlterRole(_) => "ALTER ROLE",
        ast::Ddl::Policy(statement) => statement.tag(),
        ast::Ddl::Publication(statement) => statement.tag(),
        ast::Ddl::Role(statement) => statement.tag(),
        ast::Ddl::UpdateExtension { .. } => "ALTER EXTENSION",
        ast::Ddl::Truncate(_) => "TRUNCATE TABLE",
        ast::Ddl::Comment(_) => "COMMENT",
        ast::Ddl::Reindex(_) => "REINDEX",
        ast::Ddl::AlterDefaultPrivileges(_) => "ALTER DEFAULT PRIVILEGES",
        ast::Ddl::DropOwned { .. } => "DROP OWNED",
        ast::Ddl::ReassignOwned { .. } => "REASSIGN OWNED",
    };
    name.to_owned()
}
