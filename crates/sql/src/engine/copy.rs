//! COPY.

mod charset;
mod fields;
mod format;
mod input;
mod lines;
mod output;

use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use sqlparser::ast::{self, CopySource, CopyTarget};

use self::format::{Columns, Format, FormatKind, Header, SIGNATURE};
pub(super) use self::input::CopyIn;
use self::input::CopyTable;
use self::lines::Lines;
pub(super) use self::output::CopyOut;
use super::client::EngineSession;
use super::loaded::Loaded;
use meridian_sql_binder::{Binder, ident};
use meridian_sql_ir::catalog::Table;
use meridian_sql_types::error::state;
use meridian_sql_executor::produce;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::plan::Plan;
use meridian_sql_ir::privileges::Privilege;
use crate::session::{CopyFormat, Execution, Portal};
use crate::syntax::CopyClauses;
use meridian_sql_types::types::{binary, text};
use meridian_sql_types::{SqlError, SqlResult, Type};

/// Rows are written when their data has so many bytes, however few they are.
const BATCH_BYTES: usize = 2 << 20;

/// The table of a load if its transaction can run again although the data was sent once: nothing
/// else was lost before, and the rows need no other table.
fn repeatable(ahead: Option<Arc<Table>>, was_replayable: bool) -> Option<Arc<Table>> {
    ahead.filter(|table| was_replayable && table.foreign_keys.is_empty())
}

/// The places of the columns that COPY reads or writes.
fn places(binder: &Binder<'_>, table: &Table, names: &[ast::Ident]) -> SqlResult<Vec<usize>> {
    if names.is_empty() {
        let all = table.columns.iter().enumerate();
        let stored = all.filter(|(_, column)| !column.is_hidden && column.generated.is_none());
        return Ok(stored.map(|(place, _)| place).collect());
    }
    let mut places = Vec::new();
    for name in names.iter().map(ident) {
        let place = binder.place(table, &name)?;
        if table
            .columns
            .get(place)
            .is_some_and(|column| column.generated.is_some())
        {
            let what = format!("column \"{name}\" is a generated column");
            return Err(SqlError::new(state::INVALID_COLUMN_REFERENCE, what)
                .detail("Generated columns cannot be used in COPY."));
        }
        if places.contains(&place) {
            let what = format!("column \"{name}\" specified more than once");
            return Err(SqlError::new(state::DUPLICATE_COLUMN, what));
        }
        places.push(place);
    }
    Ok(places)
}

impl EngineSession {
    pub(super) async fn copy_statement(
        &mut self,
        source: &CopySource,
        to: bool,
        target: &CopyTarget,
        clauses: &CopyClauses,
        statement: &str,
    ) -> SqlResult<Execution> {
        if !matches!(target, CopyTarget::Stdin | CopyTarget::Stdout) {
            return Err(SqlError::unsupported("COPY with a file of the server")
                .hint("Use COPY FROM STDIN or COPY TO STDOUT. psql's \\copy command also works for files."));
        }
        if !to {
            self.read_ahead().await;
        }
        let ahead = match (source, to) {
            (CopySource::Table { table_name, .. }, false) => self.load_ahead(table_name, false).await?,
            _ => None,
        };
        let catalog = self.transaction().await?.catalog.clone();
        let path = self.search_path(&catalog);
        let context = self.context.clone();
        let mut binder = Binder::new(&catalog, &context, &path, statement, Vec::new());
        let env = Arc::new(Env {
            context: context.clone(),
            catalog: catalog.clone(),
            params: Arc::new([]),
            outer: Vec::new(),
        });
        let (mut target, mut known) = (None, Vec::new());
        let (plan, columns, name) = match source {
            CopySource::Query(query) => {
                let bound = binder.query(query)?;
                let columns: Vec<_> = bound
                    .columns
                    .iter()
                    .map(|column| (column.name.clone(), column.ty))
                    .collect();
                (meridian_sql_optimizer::optimize(bound.plan), columns, String::new())
            }
            CopySource::Table { table_name, columns } => {
                let table = binder.table(table_name)?;
                let privilege = if to { Privilege::Select } else { Privilege::Insert };
                binder.require(table.oid, privilege)?;
                let places = places(&binder, &table, columns)?;
                known.extend(table.visible().map(|column| column.name.clone()));
                let described = places.iter().filter_map(|place| table.columns.get(*place));
                let described: Vec<_> = described.map(|column| (column.name.clone(), column.ty)).collect();
                let plan = match to {
                    true => {
                        let exprs = places.iter().zip(&described);
                        let exprs = exprs
                            .map(|(place, (_, ty))| meridian_sql_ir::expr::Expr::column(*place, *ty))
                            .collect();
                        let scan = Plan::Scan(meridian_sql_ir::plan::TableScan::all(table.clone()));
                        Plan::Project(Box::new(scan), exprs)
                    }
                    false => binder.copy_into(&table, &places, clauses.filter.as_deref())?,
                };
                target = (!to && ahead.is_none()).then(|| (table_name.clone(), places, table.indexes.len()));
                (plan, described, table.name.clone())
            }
        };
        let (names, types): (Vec<String>, Vec<Type>) = columns.into_iter().unzip();
        let columns = Columns {
            copied: &names,
            known: &known,
        };
        let format = Format::new(&clauses.options, to, &columns)?;
        let described = CopyFormat {
            is_binary: format.kind == FormatKind::Binary,
            columns: types.len(),
        };
        let engine = self.engine.clone();
        let sequences = self.sequences.clone();
        if !to && self.begin.read_only {
            let what = "cannot execute COPY FROM in a read-only transaction";
            return Err(SqlError::new(state::READ_ONLY_SQL_TRANSACTION, what));
        }
        let open = self.transaction().await?;
        let was_replayable = std::mem::replace(&mut open.is_replayable, false);
        let run = engine.run(open, &sequences, Vec::new());
        if to {
            let rows = produce(move |mut out| async move {
                let mut rows = run.rows_to_write(&plan, env);
                while let Some(batch) = rows.try_next().await? {
                    out.send(batch).await;
                }
                Ok(())
            });
            let portal = self.next_portal;
            self.next_portal += 1;
            self.copies.insert(
                portal,
                CopyOut {
                    format,
                    types,
                    names,
                    rows,
                    count: 0,
                    has_begun: false,
                },
            );
            return Ok(Execution::CopyOut(described, Portal(portal)));
        }
        run.begin_postponing();
        self.copy = Some(CopyIn {
            format,
            types,
            names,
            table: name,
            buffer: Vec::new(),
            lines: Lines::default(),
            rows: Vec::new(),
            bytes: 0,
            held: (run.memory.hold(), run.memory.hold()),
            line: 0,
            count: 0,
            has_begun: false,
            has_ended: false,
            target: target.map(|(name, places, indexes)| CopyTable {
                name,
                places,
                filter: clauses.filter.clone(),
                indexes,
                was_replayable,
            }),
            ahead: repeatable(ahead, was_replayable),
            run,
            plan: Arc::new(plan),
            env,
        });
        Ok(Execution::CopyIn(described))
    }

    /// The table of COPY, and whether its rows are committed ahead, so that their number is not
    /// limited.
    async fn load_ahead(&mut self, name: &ast::ObjectName, is_large: bool) -> SqlResult<Option<Arc<Table>>> {
        let context = self.context.clone();
        let catalog = self.transaction().await?.catalog.clone();
        let path = self.search_path(&catalog);
        let mut binder = Binder::new(&catalog, &context, &path, "", Vec::new());
        let table = binder.table(name)?;
        binder.require(table.oid, Privilege::Insert)?;
        let open = self.transaction().await?;
        open.load_ahead(&table, is_large).await
    }

    /// Lets the rows of a COPY be committed ahead that turns out to be large, if its table is
    /// empty.
    async fn enlarge_copy(&mut self) -> SqlResult<()> {
        let target = self.copy.as_mut().and_then(|copy| copy.target.take());
        let Some(target) = target else { return Ok(()) };
        let Some(table) = self.load_ahead(&target.name, true).await? else {
            return Ok(());
        };
        let context = self.context.clone();
        let catalog = self.transaction().await?.catalog.clone();
        let path = self.search_path(&catalog);
        let plan = Binder::new(&catalog, &context, &path, "", Vec::new()).copy_into(
            &table,
            &target.places,
            target.filter.as_deref(),
        )?;
        if let Some(copy) = &mut self.copy {
            copy.plan = Arc::new(plan);
            copy.env = Arc::new(Env {
                catalog,
                ..(*copy.env).clone()
            });
            copy.ahead = repeatable(Some(table), target.was_replayable);
        }
        Ok(())
    }

    /// Reads data, and writes the rows if there are enough.
    async fn copy_read(&mut self, data: &[u8], is_last: bool) -> SqlResult<()> {
        let copy = self.copy.as_mut().ok_or_else(no_copy)?;
        let known = copy.rows.len();
        copy.read(data, is_last)?;
        copy.count_memory(known)?;
        let indexes = copy.target.as_ref().map_or(0, |target| target.indexes);
        let is_large = copy.rows.len() >= self.engine.options.load_rows
            || copy.bytes >= BATCH_BYTES
            || indexes > 0
                && copy
                    .run
                    .txn
                    .may_overflow(copy.rows.len() * indexes, copy.bytes * indexes);
        if is_large {
            self.enlarge_copy().await?;
        }
        match &mut self.copy {
            Some(copy) if is_large || is_last => copy.write().await,
            _ => Ok(()),
        }
    }

    pub(super) async fn copy_data(&mut self, data: Bytes) -> SqlResult<()> {
        self.copy_read(&data, false).await
    }

    pub(super) async fn copy_finish(&mut self, failure: Option<String>) -> SqlResult<String> {
        let read = match failure {
            Some(why) => Err(SqlError::new(
                state::QUERY_CANCELED,
                format!("COPY from stdin failed: {why}"),
            )),
            None => self.copy_read(&[], true).await,
        };
        let copy = self.copy.take().ok_or_else(no_copy)?;
        read?;
        copy.run.check(copy.run.end_postponing(), &copy.env).await?;
        self.keep_loaded(&copy).await;
        Ok(format!("COPY {}", copy.count))
    }

    /// Lets the transaction run again although the data was sent once, if it has no other effect
    /// than rows that were committed ahead.
    async fn keep_loaded(&mut self, copy: &CopyIn) {
        let (Some(table), Some(open)) = (&copy.ahead, &mut self.open) else {
            return;
        };
        let takes_numbers = !copy.run.sequence_calls().made.is_empty();
        if let Some(writes) = open.ahead.writes(table.storage).await
            && !takes_numbers
        {
            open.loaded.push(Loaded {
                place: open.steps.len(),
                table: table.clone(),
                writes,
            });
            open.is_replayable = true;
        }
    }

    pub(super) async fn copy_rows(&mut self, portal: Portal) -> SqlResult<(Vec<Bytes>, Option<String>)> {
        let context = self.context.clone();
        let copy = self
            .copies
            .get_mut(&portal.0)
            .ok_or_else(|| SqlError::new(state::INVALID_CURSOR_NAME, "the portal does not exist"))?;
        let mut out = Vec::new();
        if !copy.has_begun {
            copy.has_begun = true;
            match copy.format.kind {
                FormatKind::Binary => out.push(Bytes::from([SIGNATURE, &[0; 8]].concat())),
                _ if copy.format.header != Header::Absent => {
                    let names: Vec<Option<String>> = copy.names.iter().cloned().map(Some).collect();
                    out.push(copy.line(&names, true)?);
                }
                _ => {}
            }
        }
        let Some(batch) = copy.rows.try_next().await? else {
            if copy.format.kind == FormatKind::Binary {
                out.push(Bytes::from_static(&[0xff, 0xff]));
            }
            let tag = format!("COPY {}", copy.count);
            self.copies.remove(&portal.0);
            return Ok((out, Some(tag)));
        };
        for row in batch {
            copy.count += 1;
            if copy.format.kind == FormatKind::Binary {
                let mut bytes = i16::try_from(row.len())
                    .unwrap_or(i16::MAX)
                    .to_be_bytes()
                    .to_vec();
                for (value, ty) in row.iter().zip(&copy.types) {
                    if value.is_null() {
                        bytes.extend((-1_i32).to_be_bytes());
                        continue;
                    }
                    let mut field = Vec::new();
                    binary::write(value, *ty, &mut field)?;
                    bytes.extend(i32::try_from(field.len()).unwrap_or(i32::MAX).to_be_bytes());
                    bytes.extend(field);
                }
                out.push(bytes.into());
                continue;
            }
            let shown = row.iter().zip(&copy.types).map(|(value, ty)| {
                (!value.is_null()).then(|| {
                    let mut shown = String::new();
                    text::write(value, *ty, &context, &mut shown);
                    shown
                })
            });
            let fields: Vec<Option<String>> = shown.collect();
            out.push(copy.line(&fields, false)?);
        }
        Ok((out, None))
    }
}

fn no_copy() -> SqlError {
    SqlError::new(state::PROTOCOL_VIOLATION, "no COPY is running")
}
