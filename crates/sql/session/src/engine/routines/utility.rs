//! The statements of a body that have no plan.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::{StreamExt, stream};
use meridian_sql_binder::Variables;
use meridian_sql_ddl::Ddl;
use meridian_sql_ir::expr::Row;
use meridian_sql_parser::ast::{self, Statement as Tree};
use meridian_sql_plpgsql::Statement as _;
use meridian_sql_types::error::{Refusal, state};
use meridian_sql_types::session::Notice;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::embedded::capture;
use super::{Embedded, Opened, Spi};
use crate::engine::cursor::Caller;
use crate::engine::describe::{analyzed_part, fields_of, infer};
use crate::engine::frame::Frame;
use crate::engine::lock_table::lock_requested;
use crate::engine::locks::new_parents;
use crate::engine::modes::read_only;
use crate::engine::replay::NoReplay;
use crate::engine::schema_change::{command_name, nontransactional};
use crate::engine::set::assignments;
use crate::engine::statement::Command;
use crate::engine::utility::set_modes;
use crate::engine::{explain, maintenance};
use crate::syntax;

impl Spi {
    pub(super) async fn utility(&self, statement: &Embedded, variables: &dyn Variables) -> SqlResult<Opened> {
        let Some(tree) = statement.tree() else {
            return Ok(Opened::done(None));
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
        if let Some(signalled) = frame.signal(tree) {
            return signalled.map(|_| Opened::done(None));
        }
        let context = &frame.env.context;
        let cursors = self.level().host.cursors.clone();
        if matches!(tree, Tree::Prepare(_) | Tree::Execute(_) | Tree::Deallocate(_)) {
            let reason = "a prepared statement in a routine";
            if frame.run.is_repeated {
                // The first run has taken another path, and no handler may catch this.
                return Err(Refusal::Outdated.with_message(reason));
            }
            cursors.forbid_replay(NoReplay::Used(reason));
        }
        match tree {
            Tree::Ddl(ddl) => return Box::pin(self.change_schema(&frame, ddl)).await.map(Opened::done),
            Tree::Set { local, setting } => {
                for (name, value) in assignments(setting, context, statement.text())? {
                    context.set_config(&name, value.as_deref(), *local)?;
                }
            }
            Tree::Declare(declare) => Box::pin(self.declare(statement, declare, variables)).await?,
            Tree::Fetch {
                cursor,
                direction,
                is_move,
            } => {
                let (columns, rows, _) = self.fetch(&cursor.value, *direction, *is_move).await?;
                return Ok(Opened {
                    columns: (!is_move).then_some(columns),
                    rows: stream::iter([Ok(rows)]).boxed(),
                    changed: None,
                });
            }
            Tree::Close(name) => {
                cursors.close(name.as_ref().map(|name| &*name.value), Caller::Routine)?;
            }
            Tree::Prepare(prepare) => {
                prepare_named(&frame, prepare)?;
                cursors.remember_statement(prepare.name.value.clone(), None);
            }
            Tree::Execute(_) => return Box::pin(execute_named(&frame, tree)).await,
            Tree::Deallocate(Some(name)) => {
                let freed = context.objects.deallocate(&name.value)?;
                cursors.remember_statement(name.value.clone(), Some(freed));
            }
            Tree::Deallocate(None) => {
                let all = std::mem::take(&mut *context.objects.statements());
                for (name, freed) in all {
                    cursors.remember_statement(name, Some(freed));
                }
            }
            Tree::Checkpoint => _ = maintenance::checkpoint(context)?,
            Tree::Reset(Some(name)) => drop(context.set_config(name, None, false)?),
            Tree::Show(Some(name)) => {
                let rows = vec![vec![Datum::text(context.current_setting(name)?)]];
                return Ok(listed(name, Oid::TEXT, rows));
            }
            Tree::Explain(explain) => {
                let rows = Box::pin(explain::within(&frame, explain)).await?;
                return Ok(listed("QUERY PLAN", explain::result_type(explain)?, rows));
            }
            Tree::SetConstraints { names, deferred } => {
                self.set_constraints(&frame, names, *deferred).await?
            }
            Tree::Lock(locking) => self.lock_tables(&frame, locking).await?,
            Tree::Vacuum(vacuum) if !vacuum.is_vacuum => {
                for error in Box::pin(maintenance::maintain(&frame, vacuum)).await? {
                    self.notice(Notice {
                        severity: "WARNING",
                        error,
                    });
                }
            }
            Tree::Vacuum(_) => return Err(nested("VACUUM")),
            Tree::CreateDatabase(_) | Tree::DropDatabase(_) => {
                return Err(nested(&format!("{verb} DATABASE")));
            }
            Tree::Unsupported(unsupported) => self.notice(Notice {
                severity: "NOTICE",
                error: unsupported.outcome()?.1,
            }),
            _ => {
                return Err(SqlError::unsupported(format!(
                    "this form of {verb} in a function"
                )));
            }
        }
        Ok(Opened::done(None))
    }

    /// Returns the number of rows of CREATE TABLE AS.
    async fn change_schema(&self, frame: &Frame, tree: &ast::Ddl) -> SqlResult<Option<u64>> {
        let level = self.level();
        let (statement, name) = (&frame.prepared.statement, command_name(tree));
        if level.run.is_read_only {
            return Err(read_only(&name));
        }
        if let Some(command) = nontransactional(tree)? {
            return Err(nested(command));
        }
        if level.host.is_changing() {
            return Err(SqlError::unsupported(format!(
                "{name} in a function that a change of the schema calls"
            )));
        }
        let changing = level.host.begin_change();
        let done = Ddl::run(frame, &level.host.numbers, statement, tree, false).await?;
        drop(changing);
        let cursors = &level.host.cursors;
        if let Err(error) = cursors.check_tables(tree, &frame.env.catalog, &done.catalog, &name) {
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
        done.notices.into_iter().for_each(|notice| self.notice(notice));
        let mut pending = level.host.pending.lock();
        pending
            .changes
            .extend(done.has_changed.then(|| syntax::redacted(statement)));
        pending.temporary.extend(done.temporary);
        pending.roles = done.roles.or(pending.roles.take());
        pending.has_new_parents = !new_parents(&pending.committed, &done.catalog).is_empty();
        (pending.catalog, pending.has_changed) = (done.catalog, true);
        Ok((done.tag == "SELECT").then(|| frame.run.affected.load(Ordering::Relaxed)))
    }

    async fn set_constraints(
        &self,
        frame: &Frame,
        names: &[ast::QualifiedName],
        is_deferred: bool,
    ) -> SqlResult<()> {
        let level = self.level();
        let mut modes = level.run.transaction.constraints.lock().clone();
        set_modes(
            &mut modes,
            &frame.env.catalog,
            &frame.env.context,
            names,
            is_deferred,
        )?;
        level.run.transaction.constraints.lock().clone_from(&modes);
        level.host.pending.lock().constraints = Some(modes.clone());
        match is_deferred {
            true => Ok(()),
            // The statement may yet be undone, so the checks stay in their queue.
            false => Box::pin(frame.run.check_deferred(Some(&modes), true, &frame.env)).await,
        }
    }

    async fn lock_tables(&self, frame: &Frame, locking: &ast::Lock) -> SqlResult<()> {
        let level = self.level();
        let committed = Arc::clone(&level.host.pending.lock().committed);
        let since = level.host.workspace.snapshot().unwrap_or_default();
        lock_requested(
            frame,
            locking,
            &committed,
            (!level.run.is_read_only).then_some(since),
        )
        .await
    }
}

fn prepare_named(frame: &Frame, prepare: &ast::Prepare) -> SqlResult<()> {
    // An evicted statement is found again by its exact place in the text, which a body lacks.
    let own = &frame.prepared.statement;
    let parsed = syntax::parse(&own.text)?;
    let outer = parsed.iter().find(|found| found.source.start >= own.source.start);
    let given = frame.given_statement(outer.unwrap_or(own), prepare)?;
    let Frame { env, search_path, .. } = frame;
    let prepared = infer(given, &prepare.statement, &env.catalog, &env.context, search_path)?;
    frame.name_statement(&prepare.name, prepared)
}

async fn execute_named(frame: &Frame, tree: &Tree) -> SqlResult<Opened> {
    let nested = frame.nest(&frame.prepared.statement.text, tree).await?;
    if nested.properties.cursor.is_some() {
        return Err(SqlError::unsupported("a prepared DECLARE in a function"));
    }
    let Frame { run, env, .. } = &nested.frame;
    let is_query = nested.properties.command == Command::Select;
    Ok(Opened {
        rows: run.buffered(nested.rows()?, env).await?,
        columns: (is_query || !nested.columns.is_empty()).then(|| fields_of(&nested.columns)),
        changed: None,
    })
}

fn listed(column: &str, ty: Oid, rows: Vec<Row>) -> Opened {
    Opened {
        columns: Some([(column.to_owned(), ty.into())].into_iter().collect()),
        rows: stream::iter([Ok(rows)]).boxed(),
        changed: None,
    }
}

fn nested(command: &str) -> SqlError {
    SqlError::new(
        state::ACTIVE_SQL_TRANSACTION,
        format!("{command} cannot be executed from a function"),
    )
}
