//! Dispatches the utility statements of clients and routines, and runs the small ones.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use meridian_sql_binder::Clause;
use meridian_sql_executor::ConstraintModes;
use meridian_sql_ir::catalog::Catalog;
use meridian_sql_ir::expr::Row;
use meridian_sql_parser::ast::{self, Statement as Tree};
use meridian_sql_plpgsql::Spi as _;
use meridian_sql_types::error::state;
use meridian_sql_types::in_place::boxed;
use meridian_sql_types::session::{Execution, NamedStatement, Notice, Prepared, Statement};
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use self::Issuer::{Client, Routine};
use super::block::Arrival;
use super::client::{EngineSession, search_path_of};
use super::cursor::Caller;
use super::describe::{infer, utility_columns};
use super::explain;
use super::frame::Frame;
use super::maintenance::checkpoint;
use super::plans::{Plannable, check_result_type};
use super::replay::NoReplay;
use super::retained::CountingParser;
use super::routines::{Opened, RoutineStatement};

/// The only built-in procedure.
pub(super) const WAIT_FOR_JOB: &str = "sys.wait_for_job";

/// Who has issued a utility statement.
pub(super) enum Issuer<'a> {
    /// The statement has the session to itself, so it may restart, commit or open a portal.
    Client(&'a mut EngineSession),
    /// The statement is a part of the client's, whose restart or replay repeats it.
    Routine(RoutineStatement<'a>),
}

impl Issuer<'_> {
    pub(super) async fn run_utility(
        &mut self,
        prepared: &Arc<Prepared>,
        tree: &Tree,
        params: Vec<Datum>,
    ) -> SqlResult<Execution> {
        let statement = &prepared.statement;
        // Large futures are boxed, so that BEGIN and COMMIT do not pay for them.
        let tag = match (tree, &mut *self) {
            (Tree::Checkpoint, _) => checkpoint(self.context())?,
            (Tree::Close(name), _) => self.close(name.as_ref().map(|name| &*name.value))?,
            (Tree::Deallocate(name), _) => self.deallocate(name.as_ref())?,
            (Tree::Prepare(prepare), _) => Box::pin(self.prepare(prepared, prepare)).await?,
            (Tree::Show(name), _) => {
                let rows = self.show(name.as_deref()).await?;
                return self.rows(tree, rows, "SHOW");
            }
            (Tree::Vacuum(vacuum), _) => Box::pin(self.vacuum(prepared, vacuum)).await?,
            (Tree::Unsupported(unsupported), _) => return self.unsupported(unsupported),
            (Tree::CreateDatabase(create), _) => {
                Box::pin(
                    self.writing_session("CREATE DATABASE")?
                        .create_database(create, statement),
                )
                .await?;
                "CREATE DATABASE"
            }
            (Tree::DropDatabase(drop), _) => {
                Box::pin(
                    self.writing_session("DROP DATABASE")?
                        .drop_database(drop, statement),
                )
                .await?;
                "DROP DATABASE"
            }
            (Tree::Ddl(ddl), _) => return Box::pin(self.run_ddl(prepared, ddl, params)).await,
            (Tree::Explain(explain), issuer) => {
                let rows = match issuer {
                    Client(session) => Box::pin(session.explain(explain, prepared, params)).await?,
                    Routine(inner) => Box::pin(explain::within(inner.frame, explain)).await?,
                };
                return self.rows(tree, rows, "EXPLAIN");
            }
            (Tree::Set { local, setting }, _) => {
                self.set(setting, *local, &statement.text).await.map(|()| "SET")?
            }
            (Tree::Reset(name), Client(session)) => session.reset(name.as_deref()).map(|()| "RESET")?,
            (Tree::Reset(Some(name)), Routine(_)) => {
                self.context().set_config(name, None, false).map(|_| "RESET")?
            }
            (Tree::SetConstraints { names, deferred }, issuer) => match issuer {
                Client(session) => Box::pin(session.set_constraints(names, *deferred)).await?,
                Routine(inner) => Box::pin(inner.set_constraints(names, *deferred)).await?,
            },
            (Tree::Execute(execute), Client(session)) => {
                return Box::pin(session.execute_named(prepared, execute, params)).await;
            }
            (Tree::Execute(_), Routine(inner)) => Box::pin(inner.execute_named(tree)).await?,
            (Tree::Declare(declare), issuer) => match issuer {
                Client(session) => boxed(|| session.declare(prepared, declare, params)).await?,
                Routine(inner) => Box::pin(inner.declare(declare)).await?,
            },
            (
                Tree::Fetch {
                    cursor,
                    direction,
                    is_move,
                },
                issuer,
            ) => match issuer {
                Client(session) => {
                    return Box::pin(session.fetch_cursor(prepared, &cursor.value, *direction, *is_move))
                        .await;
                }
                Routine(inner) => {
                    let (columns, rows, _) =
                        inner.spi.fetch_rows(&cursor.value, *direction, *is_move).await?;
                    *inner.result = Opened::listed((!is_move).then_some(columns), rows);
                    "FETCH"
                }
            },
            (Tree::Lock(_), Client(session)) => session.lock_table(prepared).await?,
            (Tree::Lock(lock), Routine(inner)) => Box::pin(inner.lock_tables(lock)).await?,
            (Tree::Listen(_) | Tree::Unlisten(_) | Tree::Notify { .. }, issuer) => match issuer {
                Client(session) => Box::pin(session.signal(prepared)).await?,
                Routine(inner) => inner.frame.signal()?,
            },
            // A routine runs DML, DO and the calls of procedures as plans, and nothing else below.
            (_, Routine(inner)) => {
                let what = format!("this form of {} in a function", inner.verb);
                return Err(SqlError::unsupported(what));
            }
            (Tree::Dml(dml), Client(session)) => {
                return Box::pin(session.run_dml(prepared, dml, params)).await;
            }
            (Tree::Do(block), Client(session)) => {
                let running = boxed(|| session.run_planned(prepared, Plannable::Do(block), params));
                return Ok(running.await?.1);
            }
            (Tree::Call(call), Client(session)) => match Plannable::of(tree) {
                Some(body) => return Ok(boxed(|| session.run_planned(prepared, body, params)).await?.1),
                None => Box::pin(session.call(prepared, call, params)).await?,
            },
            (Tree::Cluster(cluster), Client(session)) => Box::pin(session.cluster(prepared, cluster)).await?,
            (Tree::Copy(copy), Client(session)) => {
                return Box::pin(session.run_copy(prepared, copy, params)).await;
            }
            (Tree::Discard(what), Client(session)) => Box::pin(session.discard(*what)).await?,
            (Tree::Subscription(tree), Client(session)) => {
                Box::pin(session.run_subscription(tree, statement)).await?
            }
            (Tree::Transaction(control), Client(session)) => session.control(control).await?,
        };
        Ok(Execution::Done(tag.to_owned()))
    }

    pub(super) fn context(&self) -> &Context {
        match self {
            Client(session) => &session.context,
            Routine(inner) => &inner.frame.env.context,
        }
    }

    pub(super) async fn frame(&mut self, prepared: &Arc<Prepared>) -> SqlResult<Frame> {
        match self {
            Client(session) => session.frame(prepared, Vec::new()).await,
            Routine(inner) => Ok(inner.frame.clone()),
        }
    }

    pub(super) fn notice(&mut self, severity: &'static str, error: SqlError) {
        match self {
            Client(session) => session.notices.push(Notice { severity, error }),
            Routine(inner) => inner.spi.notice(Notice { severity, error }),
        }
    }

    fn rows(&mut self, tree: &Tree, rows: Vec<Row>, tag: &'static str) -> SqlResult<Execution> {
        match self {
            Client(session) => Ok(session.rows(rows, tag)),
            Routine(inner) => {
                let columns = utility_columns(tree, &inner.frame.env.context, &inner.host.cursors)?;
                let fields = columns.map(|all| all.into_iter().map(|it| (it.name, it.ty)).collect());
                *inner.result = Opened::listed(fields, rows);
                Ok(Execution::Done(tag.to_owned()))
            }
        }
    }

    pub(super) fn refuse_read_only(&self, command: &str) -> SqlResult<()> {
        match self {
            Client(session) if !session.modes.begin.read_only => Ok(()),
            Routine(inner) if !inner.frame.run.is_read_only => Ok(()),
            _ => Err(SqlError::read_only(command)),
        }
    }

    /// The session, for a command that PostgreSQL refuses in routines.
    pub(super) fn session(&mut self, command: &str) -> SqlResult<&mut EngineSession> {
        let Client(session) = self else {
            let what = format!("{command} cannot be executed from a function");
            return Err(SqlError::new(state::ACTIVE_SQL_TRANSACTION, what));
        };
        Ok(session)
    }

    fn writing_session(&mut self, command: &str) -> SqlResult<&mut EngineSession> {
        self.refuse_read_only(command)?;
        self.session(command)
    }

    fn close(&self, name: Option<&str>) -> SqlResult<&'static str> {
        match self {
            Client(session) => session.cursors.close(name, Caller::Client),
            Routine(inner) => inner.host.cursors.close(name, Caller::Routine),
        }
    }

    async fn prepare(&mut self, outer: &Arc<Prepared>, prepare: &ast::Prepare) -> SqlResult<&'static str> {
        let frame = self.frame(outer).await?;
        let own = &outer.statement;
        let prepared = if let Client(session) = self {
            let given = frame.given_statement(own, prepare)?;
            session.infer_types(&given.statement, &given.parameters).await?
        } else {
            // An evicted statement is found by its exact place in the text, which a body lacks.
            let parsed = crate::syntax::parse_within(&own.text, &frame.env.context)?;
            let exact = parsed.iter().find(|found| found.source.start >= own.source.start);
            let given = frame.given_statement(exact.unwrap_or(own), prepare)?;
            let Frame { env, search_path, .. } = &frame;
            infer(
                given,
                &prepare.statement,
                &env.catalog,
                &env.context,
                search_path,
                &mut Vec::new(),
            )?
        };
        frame.name_statement(&prepare.name, prepared)?;
        self.remember_statement(prepare.name.value.clone(), None);
        Ok("PREPARE")
    }

    fn deallocate(&self, name: Option<&ast::Ident>) -> SqlResult<&'static str> {
        let objects = &self.context().objects;
        if let Some(name) = name {
            self.remember_statement(name.value.clone(), Some(objects.deallocate(&name.value)?));
            return Ok("DEALLOCATE");
        }
        let all = std::mem::take(&mut *objects.statements());
        for (name, freed) in all {
            self.remember_statement(name, Some(freed));
        }
        Ok("DEALLOCATE ALL")
    }

    /// The statement that has called a routine may restart, and must then find the same names.
    fn remember_statement(&self, name: String, before: Option<NamedStatement>) {
        if let Routine(inner) = self {
            inner.host.cursors.remember_statement(name, before);
        }
    }

    fn unsupported(&mut self, unsupported: &ast::Unsupported) -> SqlResult<Execution> {
        if unsupported.tag == "ALTER SYSTEM" {
            return Err(SqlError::unsupported(&unsupported.tag).hint(
                "Set a default for new sessions with ALTER ROLE ALL SET or ALTER DATABASE … SET, or in \
                 [cluster.sql] of the configuration file.",
            ));
        }
        let (tag, error) = unsupported.outcome()?;
        self.refuse_read_only(&tag)?;
        self.notice("NOTICE", error);
        Ok(Execution::Done(tag))
    }
}

impl EngineSession {
    /// The transaction logs the named statement with the values of the arguments, so that its
    /// replay does not depend on the name.
    async fn execute_named(
        &mut self,
        outer: &Arc<Prepared>,
        execute: &ast::Execute,
        params: Vec<Datum>,
    ) -> SqlResult<Execution> {
        let frame = self.frame(outer, params).await?;
        let inner = frame.enter_prepared(&outer.statement.text, execute).await?;
        self.tracker.executes(&inner.prepared);
        let columns = inner.prepared.columns.iter().flatten();
        check_result_type(outer, columns.map(|column| (&column.name, column.ty)))?;
        // A replay would leave `currval` without the calls in the arguments.
        let has_called_sequence = !frame.run.sequence_calls().made.is_empty();
        if has_called_sequence {
            self.forbid_replay(NoReplay::Used("a sequence in the arguments of EXECUTE"));
        }
        self.apply_requested_settings()?;
        if self.block.is_autocommit() && !has_called_sequence {
            self.arrival = Arrival::Alone;
        }
        let mut running = pin!(self.run_statement(inner.prepared, inner.env.params.to_vec(), inner.depth));
        // A statement of the protocol may be an EXECUTE itself.
        poll_fn(|task| with_stack(|| running.as_mut().poll(task))).await
    }

    /// Ends what the session has open, so that a pool can give it to another program.
    async fn discard(&mut self, what: ast::Discard) -> SqlResult<&'static str> {
        use ast::Discard::{All, Plans, Sequences, Temporary};
        if what == All {
            self.refuse_block("DISCARD ALL")?;
            self.cursors.close(None, Caller::Client)?;
            self.reset(None)?;
            self.reset(Some("session_authorization"))?;
            self.reset(Some("role"))?;
            self.context.objects.statements().clear();
            // Pools send DISCARD ALL between their clients, which still need the shared plans.
            self.plans.discard_statements();
            self.listener = None;
            self.locks.release_all(None).await?;
        }
        if what == Plans {
            self.discard_plans();
        }
        if matches!(what, All | Sequences) {
            self.sequences = Arc::default();
            if let Some(open) = &mut self.open {
                open.sequences = self.sequences.clone();
            }
            // A replay would bring the values back.
            self.forbid_replay(NoReplay::Used("DISCARD SEQUENCES"));
        }
        if matches!(what, All | Temporary)
            && let Some(schema) = self.context.temporary_schema
        {
            self.run_text(&format!("DROP SCHEMA IF EXISTS pg_temp_{schema} CASCADE"))
                .await?;
            Arc::make_mut(&mut self.context).temporary_schema = None;
        }
        Ok(match what {
            All => "DISCARD ALL",
            Plans => "DISCARD PLANS",
            Sequences => "DISCARD SEQUENCES",
            Temporary => "DISCARD TEMP",
        })
    }

    /// Changes when constraints are checked. With IMMEDIATE, pending checks run now.
    pub(super) async fn set_constraints(
        &mut self,
        names: &[ast::QualifiedName],
        is_deferred: bool,
    ) -> SqlResult<&'static str> {
        self.wants_block("SET CONSTRAINTS");
        if !is_deferred && self.may_have_deferred_duplicates() {
            // The checks must see what was committed since the last statement.
            Box::pin(self.refresh()).await?;
        }
        let catalog = match names {
            [] => self.lagging_transaction().await?.catalog.clone(),
            _ => self.transaction().await?.catalog.clone(),
        };
        set_modes(
            &mut self.block.constraints,
            &catalog,
            &self.context,
            names,
            is_deferred,
        )?;
        if let Some(open) = &mut self.open {
            open.set_constraint_modes(&self.block.constraints);
            if !is_deferred && !open.log.steps.is_empty() {
                // A replay would not run the checks at this moment.
                open.log
                    .forbid_replay(NoReplay::Used("SET CONSTRAINTS IMMEDIATE"));
            }
        }
        if !is_deferred && self.has_deferred_triggers() {
            let modes = self.block.constraints.clone();
            Box::pin(self.fire_deferred_triggers(Some(&modes))).await?;
        }
        if !is_deferred && self.may_have_deferred_duplicates() {
            let modes = self.block.constraints.clone();
            Box::pin(self.await_deferred_duplicates(Some(&modes))).await?;
            Box::pin(self.check_deferred_with_locks(&modes)).await?;
        } else if let Some(open) = self.open.as_ref().filter(|_| !is_deferred) {
            self.engine
                .check_deferred(open, Some(&self.block.constraints), &self.context)
                .await?;
        }
        Ok("SET CONSTRAINTS")
    }

    async fn call(
        &mut self,
        prepared: &Arc<Prepared>,
        call: &ast::Call,
        params: Vec<Datum>,
    ) -> SqlResult<&'static str> {
        let argument = job_argument(call)?;
        let frame = self.frame(prepared, params).await?;
        let job = frame.argument(
            &prepared.statement.text,
            argument,
            Oid::TEXT,
            Clause::Standalone("CALL arguments"),
        )?;
        let Datum::Text(job) = frame.evaluate(job).await? else {
            return Err(SqlError::null_value("the job must not be null"));
        };
        // The job may outlast a transaction, and later statements should see its index.
        if let Some(unused) = self.open.take_if(|open| open.is_unused()) {
            unused.txn.rollback().await;
        }
        self.wait_for_job(&job).await.map(|()| "CALL")
    }

    pub(super) fn warn(&mut self, code: &'static str, what: &str) {
        self.notices.push(Notice::warning(SqlError::new(code, what)));
    }
}

impl Frame {
    fn parser(&self) -> CountingParser {
        CountingParser {
            options: crate::syntax::options(&self.prepared.statement),
            budget: self.env.context.memory.clone(),
            limit: self.run.memory.limit(),
        }
    }

    /// The statement inside PREPARE, with the types that are listed for its parameters.
    fn given_statement(&self, outer: &Statement, prepare: &ast::Prepare) -> SqlResult<Prepared> {
        let resolve = |ty| Ok(self.binder(&outer.text).data_type(ty)?.oid);
        Ok(Prepared {
            parameters: prepare.types.iter().map(resolve).collect::<SqlResult<_>>()?,
            statement: self.parser().retain(outer, &prepare.statement)?,
            columns: None,
        })
    }

    /// Ends PREPARE, once the other types are inferred.
    fn name_statement(&self, name: &ast::Ident, prepared: Prepared) -> SqlResult<()> {
        if let Some(index) = prepared.parameters.iter().position(|ty| *ty == Oid::UNKNOWN) {
            let what = format!("could not determine data type of parameter ${}", index + 1);
            return Err(SqlError::new(state::INDETERMINATE_DATATYPE, what).hint("Cast it, or list its type."));
        }
        let context = &self.env.context;
        let reparse = self.parser().reparse(&prepared.statement);
        let mut named = NamedStatement::new(
            &Arc::new(prepared),
            reparse,
            &context.memory,
            context.statement_time,
        )?;
        named.is_from_sql = true;
        context.objects.add_statement(name.value.clone(), named)
    }
}

/// Applies SET CONSTRAINTS to the modes of a transaction.
pub(super) fn set_modes(
    modes: &mut ConstraintModes,
    catalog: &Catalog,
    context: &Context,
    names: &[ast::QualifiedName],
    is_deferred: bool,
) -> SqlResult<()> {
    if names.is_empty() {
        modes.set_all(is_deferred);
    }
    for name in names {
        for constraint in constraints_named(catalog, context, name, is_deferred)? {
            modes.set(constraint, is_deferred);
        }
    }
    Ok(())
}

/// The constraints of a name in the first schema that has one. `is_deferred`: they are to be
/// deferred.
fn constraints_named(
    catalog: &Catalog,
    context: &Context,
    name: &ast::QualifiedName,
    is_deferred: bool,
) -> SqlResult<Vec<Oid>> {
    if name
        .database
        .as_ref()
        .is_some_and(|database| *database != context.database)
    {
        return Err(SqlError::unsupported(format!(
            "the cross-database reference {name}"
        )));
    }
    let schemas = match &name.schema {
        Some(schema) => [catalog.schema_for(schema, context)?].into(),
        None => search_path_of(context, catalog),
    };
    let mut found = schemas.iter().map(|schema| {
        let tables = catalog.tables_with_constraint(*schema, &name.name);
        let named = tables.filter_map(|table| {
            let constraint = table.constraint_named(&name.name)?;
            Some((constraint, table.initially_deferred(constraint).is_some()))
        });
        named.collect::<Vec<_>>()
    });
    let named = found
        .find(|named| !named.is_empty())
        .ok_or_else(|| SqlError::undefined_object("constraint", &name.name))?;
    if is_deferred && named.iter().any(|(_, is_deferrable)| !is_deferrable) {
        let what = format!("constraint \"{}\" is not deferrable", name.name);
        return Err(SqlError::wrong_object(what));
    }
    Ok(named.into_iter().map(|(constraint, _)| constraint).collect())
}

/// The argument of [`WAIT_FOR_JOB`].
pub(super) fn job_argument(call: &ast::Call) -> SqlResult<&ast::Expr> {
    // `sql_syntax` matters only for printing, and only the forms of SQL/JSON have `json`.
    let ast::Call {
        name,
        arguments,
        star,
        distinct,
        variadic,
        order_by,
        within_group,
        filter,
        over,
        sql_syntax: _,
        json: _,
    } = call;
    let is_plain = !(*star || *distinct || *variadic || *within_group)
        && order_by.is_empty()
        && filter.is_none()
        && over.is_none();
    match arguments.as_slice() {
        [
            ast::Argument {
                name: parameter,
                value,
            },
        ] if is_plain
            && name.dotted() == WAIT_FOR_JOB
            && parameter
                .as_ref()
                .is_none_or(|parameter| parameter.value == "job_id") =>
        {
            Ok(value)
        }
        _ => Err(SqlError::new(
            state::UNDEFINED_FUNCTION,
            format!("procedure {} does not exist", name.dotted()),
        )
        .hint("It takes one argument, job_id text.")),
    }
}
