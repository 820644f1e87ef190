//! The statements of a body that have no plan: what a routine may issue, and where the effects wait
//! for the session.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::BoxFuture;
use meridian_sql_binder::Variables;
use meridian_sql_ddl::Ddl;
use meridian_sql_executor::Waiting;
use meridian_sql_parser::ast::{self, Statement as Tree};
use meridian_sql_plpgsql::{Spi as _, Statement as _};
use meridian_sql_types::error::{Refusal, state};
use meridian_sql_types::{SqlError, SqlResult};

use super::embedded::capture;
use super::{Embedded, Opened, RoutineRuntime, Spi};
use crate::engine::describe::{analyzed_part, fields_of};
use crate::engine::frame::Frame;
use crate::engine::lock_table::{lock_altered, lock_requested};
use crate::engine::modes::takes_snapshot;
use crate::engine::plans::trial;
use crate::engine::replay::NoReplay;
use crate::engine::schema_change::command_name;
use crate::engine::statement::Command;
use crate::engine::utility::{Issuer, set_modes};
use crate::syntax;

/// A utility statement of a body, while it runs.
pub(in crate::engine) struct RoutineStatement<'a> {
    pub(in crate::engine) spi: &'a Spi,
    pub(in crate::engine) host: &'a RoutineRuntime,
    pub(in crate::engine) frame: &'a Frame,
    pub(in crate::engine) variables: &'a dyn Variables,
    /// The first word of the statement, for errors.
    pub(in crate::engine) verb: &'a str,
    /// Receives the rows, since a routine has no portal.
    pub(in crate::engine) result: &'a mut Opened,
}

impl Spi {
    pub(super) async fn utility(&self, statement: &Embedded, variables: &dyn Variables) -> SqlResult<Opened> {
        let Some(tree) = statement.tree() else {
            return Ok(Opened::listed(None, Vec::new()));
        };
        let word = syntax::source(&statement.prepared.statement)
            .split_whitespace()
            .next();
        let verb = word.unwrap_or_default().to_uppercase();
        if !matches!(tree, Tree::Show(_)) {
            self.require_volatile(&match tree {
                Tree::Ddl(ddl) => command_name(ddl),
                _ => verb.clone(),
            })?;
        }
        if self.lags() {
            let env = self.env()?;
            // The others may name variables, or contain statements that a trial does not reach.
            let is_simple = !takes_snapshot(tree) || matches!(tree, Tree::Close(_) | Tree::Deallocate(_));
            if !(is_simple && trial::statement(&statement.prepared, &env.context, &env.catalog)) {
                self.catch_up().await?;
            }
        }
        let mut frame = self.frame_for(&statement.prepared, self.present()?);
        if let Some(body) = analyzed_part(tree) {
            capture(&mut frame, body, variables, &self.first_catalog)?;
        }
        let changes_session = match tree {
            Tree::Declare(declare) => declare.hold,
            Tree::Listen(_) | Tree::Unlisten(_) | Tree::Prepare(_) | Tree::Deallocate(_) | Tree::Close(_) => {
                true
            }
            _ => false,
        };
        if frame.env.context.is_restricted && changes_session {
            let what = format!("cannot execute {verb} within security-restricted operation");
            return Err(
                SqlError::new(state::INSUFFICIENT_PRIVILEGE, what).hint("Run it in a statement of its own.")
            );
        }
        let level = self.level();
        let host = &*level.host;
        if matches!(tree, Tree::Prepare(_) | Tree::Execute(_) | Tree::Deallocate(_)) {
            let reason = "a prepared statement in a routine";
            if frame.run.is_repeated {
                // The first run has taken another path, and no handler may catch this.
                return Err(Refusal::Outdated.with_message(reason));
            }
            host.cursors.forbid_replay(NoReplay::Used(reason));
        }
        let mut result = Opened::listed(None, Vec::new());
        let issued = RoutineStatement {
            spi: self,
            host,
            frame: &frame,
            variables,
            verb: &verb,
            result: &mut result,
        };
        issued.run(tree).await?;
        Ok(result)
    }
}

impl<'a> RoutineStatement<'a> {
    /// The box keeps the futures of the client's statements out of the type of each routine's.
    fn run(self, tree: &'a Tree) -> BoxFuture<'a, SqlResult<()>> {
        let frame = self.frame;
        Box::pin(async move {
            let mut issuer = Issuer::Routine(self);
            issuer
                .run_utility(&frame.prepared, tree, Vec::new())
                .await
                .map(drop)
        })
    }

    /// Runs DDL with this command name, and returns its tag.
    pub(in crate::engine) async fn change_schema(
        &mut self,
        tree: &ast::Ddl,
        name: &str,
    ) -> SqlResult<String> {
        let Self { spi, host, frame, .. } = *self;
        let level = spi.level();
        let statement = &frame.prepared.statement;
        if host.is_changing() {
            return Err(SqlError::unsupported(format!(
                "{name} in a function that a change of the schema calls"
            )));
        }
        let changing = host.begin_change();
        let done = Ddl::run(frame, &host.numbers, statement, tree, name, false).await?;
        drop(changing);
        // The other locks are taken at the end of the client's statement, or of a body's statement
        // that restarts alone. By then the body's timeout and handlers are gone.
        let has_timeout = Waiting::of(&frame.env.context).timeout_ms > 0;
        if has_timeout && frame.run.locking.is_read_committed || spi.has_own_waits(&frame.env.context) {
            let committed = Arc::clone(&host.pending.lock().committed);
            lock_altered(frame, &committed).await?;
        }
        frame.statistics.follow_rewrites(&done, frame).await;
        let cursors = &host.cursors;
        if let Err(error) = cursors.check_tables(tree, &frame.env.catalog, &done.catalog, name) {
            // A handler may catch the error, which a replay without the cursor would not raise.
            cursors.forbid_replay(NoReplay::Used("a schema change of the table of a cursor"));
            return Err(error);
        }
        // Their writers would go on with the old indexes, constraints and publications.
        for old in level
            .run
            .busy_tables()
            .iter()
            .filter_map(|oid| frame.env.catalog.object(*oid))
        {
            let is_republished = old
                .as_table()
                .is_some_and(|table| !done.catalog.publishes_like(&frame.env.catalog, table));
            if is_republished || done.catalog.object(old.oid()) != Some(old) {
                let what = format!(
                    "cannot {name} \"{}\" because it is being used by active queries in this session",
                    old.name()
                );
                return Err(SqlError::new(state::OBJECT_IN_USE, what));
            }
        }
        done.notices.into_iter().for_each(|notice| spi.notice(notice));
        let mut pending = host.pending.lock();
        pending
            .changes
            .extend(done.has_changed.then(|| syntax::redacted(statement)));
        pending.temporary.extend(done.temporary);
        pending.roles = done.roles.or(pending.roles.take());
        pending.has_new_parents = host.has_new_parents(&pending.committed, &done.catalog);
        (pending.catalog, pending.has_changed) = (done.catalog, true);
        self.result.changed = (done.tag == "SELECT").then(|| frame.run.affected.load(Ordering::Relaxed));
        Ok(done.tag)
    }

    pub(in crate::engine) async fn set_constraints(
        &mut self,
        names: &[ast::QualifiedName],
        is_deferred: bool,
    ) -> SqlResult<&'static str> {
        let Frame { run, env, .. } = self.frame;
        let mut modes = run.transaction.constraints.lock().clone();
        set_modes(&mut modes, &env.catalog, &env.context, names, is_deferred)?;
        run.transaction.constraints.lock().clone_from(&modes);
        self.host.pending.lock().constraints = Some(modes.clone());
        if !is_deferred {
            // The statement may yet be undone, so the checks stay in their queue.
            run.check_deferred(Some(&modes), true, env).await?;
        }
        Ok("SET CONSTRAINTS")
    }

    pub(in crate::engine) async fn lock_tables(&mut self, lock: &ast::Lock) -> SqlResult<&'static str> {
        let committed = Arc::clone(&self.host.pending.lock().committed);
        let snapshot = self.host.workspace.snapshot().unwrap_or_default();
        let since = (!self.frame.run.is_read_only).then_some(snapshot);
        lock_requested(self.frame, lock, &committed, since).await?;
        Ok("LOCK TABLE")
    }

    pub(in crate::engine) async fn execute_named(&mut self, tree: &Tree) -> SqlResult<&'static str> {
        let nested = self.frame.nest(&self.frame.prepared.statement.text, tree).await?;
        if nested.planned.properties.cursor.is_some() {
            return Err(SqlError::unsupported("a prepared DECLARE in a function"));
        }
        let Frame { run, env, .. } = &nested.frame;
        let is_query = nested.planned.properties.command == Command::Select;
        *self.result = Opened {
            rows: run.buffered(nested.rows()?, env).await?,
            columns: (is_query || !nested.planned.columns.is_empty())
                .then(|| fields_of(&nested.planned.columns)),
            changed: None,
            locked: None,
            limited: None,
        };
        Ok("EXECUTE")
    }
}
