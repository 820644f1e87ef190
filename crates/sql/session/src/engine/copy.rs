//! COPY.

mod encoding;
mod fields;
mod format;
mod input;
mod lines;
mod output;
mod skipping;
mod whole;

use std::sync::Arc;

use meridian_sql_binder::{Binder, Found};
use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::plan::{Plan, WriteMode};
use meridian_sql_parser::ast::{self, CopyEndpoint, CopySource};
use meridian_sql_parser::parse_query;
use meridian_sql_types::error::{Refusal, state};
use meridian_sql_types::progress::{Activity, Shown};
use meridian_sql_types::session::{CopyFormat, CopyRow, Execution, Portal, Prepared};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

use self::encoding::Decoder;
use self::format::{Columns, Format, FormatKind};
pub(super) use self::input::CopyIn;
use self::input::CopyTable;
use self::lines::Lines;
pub(super) use self::output::CopyOut;
use self::skipping::Skipping;
use super::client::EngineSession;
use super::conflict_queue::has_ended_wait;
use super::frame::Frame;
use super::loaded::Loaded;
use super::plans::{Destination, Plannable};
use super::removers::MAX_REPETITIONS;
use super::replay::NoReplay;
use super::statement::Command;
use super::transaction::{Concurrency, TransactionState};
use crate::syntax::quoted;

/// Rows are written when their data has so many bytes, however few they are.
const BATCH_BYTES: usize = 2 << 20;

/// The positions of the columns that COPY reads or writes.
pub(super) fn positions(binder: &Binder<'_>, table: &Table, names: &[ast::Ident]) -> SqlResult<Vec<usize>> {
    if names.is_empty() {
        let all = table.columns.iter().enumerate();
        let stored = all.filter(|(_, column)| !column.is_hidden && column.generated.is_none());
        return Ok(stored.map(|(position, _)| position).collect());
    }
    let mut positions = Vec::new();
    for name in names.iter().map(|name| &name.value) {
        let position = binder.column_position(table, name)?;
        if table
            .columns
            .get(position)
            .is_some_and(|column| column.generated.is_some())
        {
            let what = format!("column \"{name}\" is a generated column");
            return Err(SqlError::new(state::INVALID_COLUMN_REFERENCE, what)
                .detail("Generated columns cannot be used in COPY."));
        }
        if positions.contains(&position) {
            return Err(SqlError::repeated_column(name));
        }
        positions.push(position);
    }
    Ok(positions)
}

/// The query for COPY name TO, and the names of all columns.
pub(super) fn table_query(
    binder: &mut Binder<'_>,
    name: &ast::QualifiedName,
    columns: &[ast::Ident],
) -> SqlResult<(ast::Query, Vec<String>)> {
    let (list, known): (Vec<String>, _) = match binder.existing_relation(name)? {
        Found::System(_) if columns.is_empty() => (vec!["*".to_owned()], Vec::new()),
        Found::System(_) => (columns.iter().map(ToString::to_string).collect(), Vec::new()),
        Found::Object(_) => {
            let table = binder
                .table(name)
                .map_err(|error| error.hint("Use COPY (SELECT ...) TO."))?;
            refuse_materialized(&table, "from").map_err(|error| error.hint("Use COPY (SELECT ...) TO."))?;
            if table.is_partitioned() {
                let what = format!("cannot copy from partitioned table \"{}\"", table.name);
                return Err(SqlError::wrong_object(what).hint("Use COPY (SELECT ...) TO."));
            }
            let copied = positions(binder, &table, columns)?
                .into_iter()
                .filter_map(|position| table.columns.get(position));
            (
                copied.map(|column| quoted(&column.name)).collect(),
                column_names(&table),
            )
        }
    };
    Ok((
        parse_query(&format!("SELECT {} FROM {name}", list.join(", ")))?,
        known,
    ))
}

/// Shows a COPY to other sessions.
fn show(frame: &Frame, command: &'static str, table: Oid, phase: &'static str) -> Option<Shown> {
    frame.env.context.progress.begin(Activity {
        command: command.into(),
        table,
        phase: phase.into(),
        began: frame.env.context.statement_time,
        ..Activity::default()
    })
}

/// Whether the routines of a COPY must see its rows one by one.
fn is_row_by_row(plan: &Plan) -> bool {
    plan.main_modify()
        .is_some_and(|modify| modify.mode == WriteMode::RowByRow)
}

/// The same for the routines in the constraints of partitions, which the plan does not know.
fn have_observers(leaves: &[&Table], frame: &Frame) -> SqlResult<bool> {
    let (env, definitions) = (&frame.env, frame.run.session.definitions);
    for leaf in leaves.iter().filter(|leaf| !leaf.checks.is_empty()) {
        let rules = definitions.rules(leaf, env)?;
        if rules
            .conditions()
            .any(|condition| env.catalog.calls_observer(condition))
        {
            return Ok(true);
        }
    }
    Ok(false)
}

fn has_into(query: &ast::Query) -> bool {
    matches!(&query.body, ast::QueryBody::Select(select) if select.into.is_some())
}

fn column_names(table: &Table) -> Vec<String> {
    table.visible().map(|column| column.name.clone()).collect()
}

/// FREEZE only spares PostgreSQL later work. It is allowed where it is allowed there.
fn check_freeze(open: &TransactionState, table: &Table) -> SqlResult<()> {
    if table.is_partitioned() {
        return Err(SqlError::no_feature(
            "cannot perform COPY FREEZE on a partitioned table",
        ));
    }
    let before = open
        .savepoints
        .last()
        .map_or(&open.before, |savepoint| &savepoint.catalog);
    if before
        .table(table.oid)
        .is_none_or(|old| old.storage != table.storage)
    {
        return Ok(());
    }
    let what = "COPY FREEZE needs a table that was created or truncated in the current subtransaction";
    Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what))
}

fn refuse_materialized(table: &Table, direction: &str) -> SqlResult<()> {
    if table.materialized.is_none() {
        return Ok(());
    }
    let what = format!("cannot copy {direction} materialized view \"{}\"", table.name);
    Err(SqlError::wrong_object(what))
}

impl CopyTable {
    /// The plan that inserts each batch of rows.
    fn plan(&self, frame: &Frame) -> SqlResult<Arc<Plan>> {
        let mut binder = frame.binder(&frame.prepared.statement.text);
        let insert = binder.copy_into(&self.table, &self.positions, self.filter.as_ref())?;
        frame.check_parameters(&binder)?;
        frame.optimize(insert).map(|(plan, _)| plan)
    }
}

impl EngineSession {
    pub(super) async fn run_copy(
        &mut self,
        prepared: &Arc<Prepared>,
        copy: &ast::CopyStatement,
        params: Vec<Datum>,
    ) -> SqlResult<Execution> {
        let ast::CopyStatement {
            source,
            is_from,
            endpoint,
            options,
            filter,
        } = copy;
        if let CopyEndpoint::File(_) | CopyEndpoint::Program(_) = endpoint {
            return Err(
                SqlError::unsupported("COPY with a file or a program of the server").hint(
                    "Use COPY FROM STDIN or COPY TO STDOUT. psql's \\copy command also works for files.",
                ),
            );
        }
        let mut frame = self.frame(prepared, params.clone()).await?;
        match source {
            CopySource::Table { name, columns } if *is_from => {
                while self.locks_outdated_table(&frame, name).await? {
                    frame = self.frame(prepared, params.clone()).await?;
                }
                self.copy_from(frame, name, columns, filter.as_ref(), options)
                    .await
            }
            CopySource::Table { name, columns } => {
                let (query, known) = table_query(&mut frame.binder(""), name, columns)?;
                let table = frame.binder("").table(name).map_or(Oid(0), |table| table.oid);
                self.copy_to(frame, Plannable::Query(&query), (table, &known), options)
                    .await
            }
            CopySource::Query(ast::Dml::Query(query)) if has_into(query) => {
                Err(SqlError::unsupported("COPY (SELECT INTO)"))
            }
            CopySource::Query(ast::Dml::Merge(_)) => Err(SqlError::no_feature("MERGE not supported in COPY")),
            CopySource::Query(dml) => {
                self.copy_to(frame, Plannable::Dml(dml), (Oid(0), &[]), options)
                    .await
            }
        }
    }

    /// READ COMMITTED: locks the tables first, because the data is sent only once. Returns whether
    /// the frame is outdated.
    async fn locks_outdated_table(&mut self, frame: &Frame, name: &ast::QualifiedName) -> SqlResult<bool> {
        if !self.open.as_ref().is_some_and(|open| open.is_read_committed()) {
            return Ok(false);
        }
        let table = frame.binder("").copied_table(name)?;
        frame.binder("").require_copy_into(&table, &[])?;
        let start = self.statement_start().await?;
        frame.run.lock_with_parents(&table, &frame.env).await?;
        self.restarts(start).await
    }

    /// READ COMMITTED: lets an autocommit COPY lock like a statement of a block, because it cannot
    /// restart at its commit. Returns whether it needs a new frame for that.
    fn begins_to_lock_writes(&mut self) -> bool {
        match &mut self.open {
            Some(open) if open.is_read_committed() && !open.locks_writes() => {
                open.concurrency = Concurrency::ReadCommitted { locks_writes: true };
                true
            }
            _ => false,
        }
    }

    /// `known`: all columns of the table, which is 0 for a query.
    async fn copy_to(
        &mut self,
        mut frame: Frame,
        body: Plannable<'_>,
        source: (Oid, &[String]),
        options: &[ast::Parameter],
    ) -> SqlResult<Execution> {
        let held = frame.run.transaction.held.clone();
        let mark = held.mark();
        let copy = loop {
            if let Some(copy) = self.start_copy_to(&frame, body, source, options).await? {
                break copy;
            }
            held.restart_statement(mark);
            self.context.take_requests();
            self.context.objects.take_notices();
            let (params, earlier) = (frame.env.params.to_vec(), frame.run.take_effects());
            frame = self.frame_after(&frame.prepared, params, earlier, frame.run.attempt + 1)?;
        };
        if frame.run.attempt > 0 {
            held.release_spare().await;
        }
        self.forbid_replay(NoReplay::Used("COPY TO"));
        let described = CopyFormat {
            is_binary: copy.format.kind == FormatKind::Binary,
            columns: copy.types.len(),
        };
        let portal = self.next_portal;
        self.next_portal += 1;
        self.copies.insert(portal, copy);
        Ok(Execution::CopyOut(described, Portal(portal)))
    }

    /// Under READ COMMITTED, a query that writes or locks computes all its rows before one is sent.
    /// `None`: it must run again in a new frame.
    async fn start_copy_to(
        &mut self,
        frame: &Frame,
        body: Plannable<'_>,
        (table, known): (Oid, &[String]),
        options: &[ast::Parameter],
    ) -> SqlResult<Option<CopyOut>> {
        let is_binary = options
            .iter()
            .any(|option| option.name.value == "format" && option.text().as_deref() == Ok("binary"));
        let destination = Destination::Copy { is_binary };
        let nested = match frame
            .nest_for(&frame.prepared.statement.text, body, destination)
            .await
        {
            Err(error) if Box::pin(self.finds_new_definitions(&frame.run, &frame.env, &error)).await? => {
                return Ok(None);
            }
            nested => nested?,
        };
        if nested.planned.columns.is_empty() && body.command() != Command::Select {
            return Err(SqlError::unsupported("COPY of a statement without RETURNING"));
        }
        if nested.planned.properties.writes && self.begins_to_lock_writes() {
            return Ok(None);
        }
        let (names, types): (Vec<String>, Vec<Type>) = nested
            .planned
            .columns
            .iter()
            .map(|column| (column.name.clone(), column.ty))
            .unzip();
        let format = Format::new(
            options,
            true,
            self.context.client_encoding,
            &Columns {
                copied: &names,
                known,
            },
        )?;
        let (mut rows, properties) = (nested.rows_for(destination)?, &nested.planned.properties);
        if properties.writes {
            self.read_ahead_of_write().await;
        }
        let shown = show(frame, "COPY TO", table, "sending");
        if frame.run.locking.is_read_committed && (properties.writes || self.cursors.may_lock(properties)) {
            let start = self.statement_start().await?;
            let all = frame.run.buffered(rows, &frame.env).await;
            let ended = all.as_ref().map(drop).map_err(SqlError::clone);
            let locked = self.lock_after(&nested.frame, ended).await;
            let restarts = !locked.as_ref().is_err_and(has_ended_wait) && self.restarts(start).await?;
            frame.run.release_unreported().await?;
            if restarts {
                return Ok(None);
            }
            rows = locked.and(all)?;
        }
        Ok(Some(CopyOut {
            format,
            types,
            names,
            rows,
            count: 0,
            has_begun: false,
            memory: frame.run.memory.clone(),
            _shown: shown,
        }))
    }

    async fn copy_from(
        &mut self,
        mut frame: Frame,
        name: &ast::QualifiedName,
        columns: &[ast::Ident],
        filter: Option<&ast::Expr>,
        options: &[ast::Parameter],
    ) -> SqlResult<Execution> {
        let table = frame.binder("").copied_table(name)?;
        frame.binder("").require_copy_into(&table, &[])?;
        refuse_materialized(&table, "to")?;
        let positions = positions(&frame.binder(""), &table, columns)?;
        frame.binder("").require_copy_into(&table, &positions)?;
        if self.modes.begin.read_only && Some(table.schema) != self.context.temporary_schema {
            return Err(SqlError::read_only("COPY FROM"));
        }
        let copied = positions
            .iter()
            .filter_map(|position| table.columns.get(*position));
        let (names, types): (Vec<String>, Vec<Type>) =
            copied.map(|column| (column.name.clone(), column.ty)).unzip();
        let format = Format::new(
            options,
            false,
            self.context.client_encoding,
            &Columns {
                copied: &names,
                known: &column_names(&table),
            },
        )?;
        // The plan checks the constraints of domains, for whole batches.
        let is_domain = |ty: &Type| frame.env.catalog.base_type(*ty).oid != ty.oid;
        if format.skipping.is_some() && types.iter().any(is_domain) {
            return Err(SqlError::unsupported("ON_ERROR ignore with a column of a domain"));
        }
        let described = CopyFormat {
            is_binary: format.kind == FormatKind::Binary,
            columns: types.len(),
        };
        self.read_ahead_of_write().await;
        self.block.has_copied = true;
        let open = self.lagging_transaction().await?;
        let refusal = check_freeze(open, &table).err().filter(|_| format.freeze);
        let was_replayable = open.log.is_complete();
        open.log.forbid_replay(NoReplay::Used("COPY FROM"));
        let shown = show(&frame, "COPY FROM", table.oid, "writing");
        let below = frame.env.catalog.descendants(&table);
        let tree = || below.iter().copied().chain([&*table]);
        let has_triggers = tree().any(|table| !table.triggers.is_empty());
        let has_deferrable_key = tree()
            .flat_map(|table| &table.indexes)
            .any(|index| index.is_deferrable);
        let target = CopyTable {
            name: name.clone(),
            table,
            positions,
            filter: filter.cloned(),
            was_replayable,
        };
        let plan = target.plan(&frame)?;
        // Routines may change any row, and unlike an INSERT it cannot restart at its commit.
        if (has_triggers || is_row_by_row(&plan)) && self.begins_to_lock_writes() {
            let (prepared, params) = (frame.prepared.clone(), frame.env.params.to_vec());
            frame = self.frame(&prepared, params).await?;
        }
        frame.run.begin_postponing();
        self.copy = Some(CopyIn {
            format,
            types,
            names,
            table: name.name.clone(),
            buffer: Vec::new(),
            decoder: Decoder::default(),
            lines: Lines::default(),
            rows: Vec::new(),
            bytes: 0,
            spool: None,
            held: (frame.run.memory.hold(), frame.run.memory.hold()),
            line: 0,
            count: 0,
            given: 0,
            has_begun: false,
            has_ended: false,
            refusal,
            has_filter: filter.is_some(),
            has_triggers,
            has_deferrable_key,
            _shown: shown,
            plan,
            target: Some(target),
            bulk_load: None,
            frame,
        });
        self.try_bulk_load(false).await?;
        Ok(Execution::CopyIn(described))
    }

    /// Makes the running COPY a bulk load if its table allows that. `is_large`: the first rows are
    /// about to be written, so this is the last chance.
    async fn try_bulk_load(&mut self, is_large: bool) -> SqlResult<()> {
        let (Some(copy), Some(open)) = (&mut self.copy, &mut self.open) else {
            return Ok(());
        };
        let Some(mut target) = copy.target.take() else {
            return Ok(());
        };
        // Its routines would use the former storage, and a replay would not repeat their writes.
        if is_row_by_row(&copy.plan) {
            copy.target = (!is_large).then_some(target);
            return Ok(());
        }
        if target.table.is_partitioned() && is_large {
            let (catalog, frame) = (open.catalog.clone(), &mut copy.frame);
            let leaves = catalog.leaves(&target.table);
            if !copy.has_triggers && !have_observers(&leaves, frame)? {
                open.begin_bulk_loads(&leaves).await?;
                Arc::make_mut(&mut frame.env).catalog = open.catalog.clone();
            }
            return Ok(());
        }
        let Some(table) = open.begin_bulk_load(&target.table, is_large).await? else {
            copy.target = (!is_large).then_some(target);
            return Ok(());
        };
        Arc::make_mut(&mut copy.frame.env).catalog = open.catalog.clone();
        target.table = table;
        copy.plan = target.plan(&copy.frame)?;
        // The data is sent only once, so a replay could not check the rows again.
        let table = &target.table;
        // A new partition has no revision yet that would show a change of its rows' bounds.
        let needs_checks = table.partition_of.is_some() && open.before.table(table.oid).is_none()
            || !table.foreign_keys.is_empty()
            || table
                .indexes
                .iter()
                .any(|index| index.is_deferrable || index.is_exclusion());
        copy.bulk_load = (target.was_replayable && !needs_checks).then_some(target.table);
        Ok(())
    }

    /// Reads data, and writes the rows if there are enough.
    pub(super) async fn copy_read(&mut self, data: &[u8], is_last: bool) -> SqlResult<()> {
        let copy = self.copy.as_mut().ok_or_else(no_copy)?;
        copy.refusal.take().map_or(Ok(()), Err)?;
        let known = copy.rows.len();
        if let Err(error) = copy.read(data, is_last) {
            return Err(Box::pin(copy.earlier_fault()).await.unwrap_or(error));
        }
        copy.count_memory(known)?;
        let indexes = copy
            .target
            .as_ref()
            .map_or(0, |target| target.table.indexes.len());
        let is_large = copy.rows.len() >= self.engine.options.load_rows
            || copy.bytes >= BATCH_BYTES
            || indexes > 0
                && copy
                    .frame
                    .run
                    .txn
                    .may_overflow(copy.rows.len() * indexes, copy.bytes * indexes);
        if is_large {
            if copy.needs_all_rows() && self.can_restart_copy() {
                return Box::pin(self.copy.as_mut().ok_or_else(no_copy)?.spool_rows()).await;
            }
            self.try_bulk_load(true).await?;
        }
        if !is_large && (!is_last || self.can_restart_copy()) {
            return Ok(());
        }
        for _ in 0..MAX_REPETITIONS {
            if !self.may_repeat_batch() {
                break;
            }
            if Box::pin(self.try_batch()).await? {
                return Ok(());
            }
        }
        self.copy.as_mut().ok_or_else(no_copy)?.write().await
    }

    /// Whether the next rows of COPY wait for the remover of a duplicate.
    fn may_repeat_batch(&self) -> bool {
        let (Some(copy), Some(open)) = (&self.copy, &self.open) else {
            return false;
        };
        let is_shared = |table: &Table| {
            let leaves = open.catalog.leaves(table);
            leaves.iter().any(|leaf| open.is_open_to_others(leaf.storage))
        };
        open.is_read_committed()
            && copy
                .plan
                .main_modify()
                .is_some_and(|modify| is_shared(&modify.table))
    }

    /// Writes the rows that were read. `false`: a duplicate has changed, so they are unwritten
    /// again, and the transaction has a newer snapshot.
    async fn try_batch(&mut self) -> SqlResult<bool> {
        let start = self.statement_start().await?;
        let (copy, open) = self.copy.as_mut().zip(self.open.as_ref()).ok_or_else(no_copy)?;
        // A flat copy spares a large load one allocation for each row.
        let values: Vec<Datum> = copy.rows.concat();
        let widths: Vec<usize> = copy.rows.iter().map(Vec::len).collect();
        let (counts, before) = ((copy.count, copy.given), open.before.clone());
        let written = match copy.write().await {
            Err(error) if error.code == state::UNIQUE_VIOLATION => {
                let is_shared = |storage| open.is_open_to_others(storage);
                copy.frame.run.await_obstacles(&copy.frame.env, is_shared).await?;
                Err(error)
            }
            Err(error) => return Err(error),
            Ok(()) => Ok(()),
        };
        if !self.restarts(start).await? {
            return written.map(|()| true);
        }
        let (copy, open) = self.copy.as_mut().zip(self.open.as_ref()).ok_or_else(no_copy)?;
        // The plan is still that of the former snapshot.
        if !open.before.has_permanent_objects_of(&before) {
            return Err(Refusal::Outdated.error());
        }
        let mut values = values.into_iter();
        copy.rows = widths
            .into_iter()
            .map(|width| values.by_ref().take(width).collect())
            .collect();
        (copy.count, copy.given) = counts;
        Ok(false)
    }

    pub(super) async fn copy_finish(&mut self, failure: Option<String>) -> SqlResult<String> {
        let read = match failure {
            Some(why) => Err(SqlError::new(
                state::QUERY_CANCELED,
                format!("COPY from stdin failed: {why}"),
            )),
            None => self.copy_read(&[], true).await,
        };
        let can_restart = self.can_restart_copy();
        let mut copy = self.copy.take().ok_or_else(no_copy)?;
        read?;
        if can_restart {
            Box::pin(self.copy_whole(&mut copy)).await?;
        } else {
            copy.frame.run.end_postponing(&copy.frame.env).await?;
            self.lock_writes(&copy.frame).await?;
        }
        self.keep_loaded(&copy).await?;
        copy.inform(copy.format.skipping.as_ref().and_then(Skipping::summary));
        self.apply_requested_settings()?;
        Ok(format!("COPY {}", copy.count))
    }

    /// Keeps the transaction replayable although the data was sent once, if it has no other effect
    /// than a bulk load.
    async fn keep_loaded(&mut self, copy: &CopyIn) -> SqlResult<()> {
        let (Some(table), Some(open)) = (&copy.bulk_load, &mut self.open) else {
            return Ok(());
        };
        // The next run gets only what is committed.
        open.workspace.flush_loads().await?;
        let takes_numbers = !copy.frame.run.sequence_calls().made.is_empty();
        if let Some(writes) = open.workspace.load_writes(table.storage).await?
            && !takes_numbers
        {
            open.log.add_load(Loaded {
                position: open.log.steps.len(),
                table: table.clone(),
                writes,
            });
        }
        Ok(())
    }

    pub(super) async fn copy_rows(&mut self, portal: Portal) -> SqlResult<(Vec<CopyRow>, Option<String>)> {
        let copy = self
            .copies
            .get_mut(&portal.0)
            .ok_or_else(|| SqlError::new(state::INVALID_CURSOR_NAME, "the portal does not exist"))?;
        let (data, tag) = copy.next(&self.context).await?;
        if tag.is_some() {
            self.copies.remove(&portal.0);
            self.apply_requested_settings()?;
        }
        Ok((data, tag))
    }
}

fn no_copy() -> SqlError {
    SqlError::new(state::PROTOCOL_VIOLATION, "no COPY is running")
}
