//! Reads the data of COPY … FROM STDIN.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Buf;
use meridian_sql_executor::{ExecutionContext, Spool};
use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::expr::Row;
use meridian_sql_ir::plan::Plan;
use meridian_sql_parser::ast::{Expr, QualifiedName};
use meridian_sql_types::error::state;
use meridian_sql_types::memory::Held;
use meridian_sql_types::progress::Shown;
use meridian_sql_types::session::Notice;
use meridian_sql_types::{Datum, SqlError, SqlResult, Type};

use super::encoding::{self, Decoder};
use super::fields::{self, Field};
use super::format::{Format, FormatKind, Header, SIGNATURE, malformed};
use super::lines::{Found, Lines};
use super::skipping::Skipping;
use crate::engine::Frame;

/// The longest row, as in PostgreSQL.
const MAX_ROW: usize = 1 << 30;
/// A larger buffer is freed once its row is read.
const KEPT_BYTES: usize = 1 << 20;
/// So much of a line or a value is shown with an error.
const SHOWN_BYTES: usize = 100;

/// A table whose bulk load has not begun yet.
pub(super) struct CopyTable {
    pub(super) name: QualifiedName,
    pub(super) table: Arc<Table>,
    /// The positions of the columns.
    pub(super) positions: Vec<usize>,
    /// WHERE
    pub(super) filter: Option<Expr>,
    /// Whether the transaction was replayable before COPY.
    pub(super) was_replayable: bool,
}

/// What a line of the data gives.
enum Read {
    Row(Row),
    /// `ON_ERROR ignore`: the field with this position is no value of its type.
    Skipped(usize),
}

/// COPY … FROM STDIN.
pub(in crate::engine) struct CopyIn {
    pub(super) format: Format,
    pub(super) types: Vec<Type>,
    pub(super) names: Vec<String>,
    pub(super) table: String,
    /// Data that is not a whole row yet.
    pub(super) buffer: Vec<u8>,
    pub(super) decoder: Decoder,
    pub(super) lines: Lines,
    /// The rows that are not written yet, and the size of their data.
    pub(super) rows: Vec<Row>,
    pub(super) bytes: usize,
    /// The unwritten batches before `rows`, if it must be able to restart.
    pub(super) spool: Option<Spool>,
    /// The memory of `buffer`, and that of `rows`.
    pub(super) held: (Held, Held),
    pub(super) line: u64,
    pub(super) count: u64,
    /// How many rows it has handed to the plan, which may have skipped some.
    pub(super) given: u64,
    /// Whether the header of the binary format was read.
    pub(super) has_begun: bool,
    pub(super) has_ended: bool,
    /// An error that waits for the data, so that psql does not take that for statements.
    pub(super) refusal: Option<SqlError>,
    /// The table until the first rows are written.
    pub(super) target: Option<CopyTable>,
    /// The table if it is bulk-loaded, and the transaction was replayable before.
    pub(super) bulk_load: Option<Arc<Table>>,
    pub(super) has_filter: bool,
    pub(super) has_triggers: bool,
    /// Whether the table or one of its partitions has a deferrable key.
    pub(super) has_deferrable_key: bool,
    pub(super) _shown: Option<Shown>,
    pub(super) frame: Frame,
    pub(super) plan: Arc<Plan>,
}

impl CopyIn {
    /// Counts the buffer, and the rows after the first `known` ones.
    pub(super) fn count_memory(&mut self, known: usize) -> SqlResult<()> {
        let (buffer, rows) = &mut self.held;
        if known == 0 {
            rows.clear();
        }
        buffer.set(self.buffer.capacity())?;
        rows.add_rows(self.rows.get(known..).unwrap_or_default())
    }

    /// Sets the rows that were read aside, until the data ends.
    pub(super) async fn spool_rows(&mut self) -> SqlResult<()> {
        let rows = std::mem::take(&mut self.rows);
        self.bytes = 0;
        self.held.1.clear();
        // This only shows progress: each attempt counts from 0.
        self.count += u64::from(!self.has_filter) * rows.len() as u64;
        let (run, env) = (&self.frame.run, &self.frame.env);
        let spool = self.spool.get_or_insert_with(|| Spool::new(run));
        spool.append(rows, run, env).await
    }

    /// Writes the rows that were read.
    pub(super) async fn write(&mut self) -> SqlResult<()> {
        let rows = std::mem::take(&mut self.rows);
        // Statement triggers fire without rows, too.
        if rows.is_empty() && !self.has_triggers {
            return Ok(());
        }
        self.bytes = 0;
        let given = rows.len() as u64;
        self.frame.run.set_input(rows);
        let drained = ExecutionContext::drain(self.frame.run.rows(&self.plan, self.frame.env.clone())).await;
        drained.map_err(|error| self.at_refused_row(error))?;
        self.given += given;
        let written = self.frame.run.affected.load(Ordering::Relaxed);
        self.count += written;
        self.frame.env.context.progress.update(|shown| {
            shown.copied = self.count;
            shown.excluded += given.saturating_sub(written);
        });
        Ok(())
    }

    /// The error of an unwritten row before one that cannot be read. The statement must then fail.
    pub(super) async fn earlier_fault(&mut self) -> Option<SqlError> {
        // Triggers must not see these rows without the spooled ones.
        if self.rows.is_empty() || self.spool.is_some() {
            return None;
        }
        self.count_memory(0).ok()?;
        let error = self.write().await.err()?;
        // PostgreSQL, too, finds these only after it has read a whole batch.
        let late = [
            state::UNIQUE_VIOLATION,
            state::EXCLUSION_VIOLATION,
            state::FOREIGN_KEY_VIOLATION,
        ];
        (!error.is_refusal() && !late.contains(&error.code)).then_some(error)
    }

    /// Takes the next data, and reads the rows that are whole with it.
    pub(super) fn read(&mut self, data: &[u8], is_last: bool) -> SqlResult<()> {
        let mut buffer = std::mem::take(&mut self.buffer);
        let charset = self.format.charset;
        let used = match self.format.kind {
            FormatKind::Binary => {
                buffer.extend_from_slice(data);
                self.read_binary(&buffer, is_last)?
            }
            _ if self.has_ended => return Ok(()),
            _ => {
                // First, because the second byte of a character may look like a backslash.
                let decoded = self.decoder.decode(charset, data, is_last, &mut buffer);
                // The errors of earlier lines come first, however the data was divided.
                let read = self.read_lines(&buffer, is_last && decoded.is_ok());
                let used = read.map_err(|error| self.at(error))?;
                if !self.has_ended {
                    decoded?;
                }
                used
            }
        };
        self.bytes += used;
        self.frame.env.context.progress.update(|shown| {
            shown.bytes += data.len() as u64;
            // WHERE has not seen the last rows yet.
            shown.copied = self.count + u64::from(!self.has_filter) * self.rows.len() as u64;
        });
        buffer.drain(..used.min(buffer.len()));
        if used > 0 && buffer.capacity() > KEPT_BYTES {
            buffer.shrink_to(KEPT_BYTES);
        }
        if buffer.len() > MAX_ROW {
            return Err(
                SqlError::over_limit(format!("a row is longer than {} MiB", MAX_ROW >> 20))
                    .hint("Look for an unclosed quote, or divide its values among several rows."),
            );
        }
        self.buffer = buffer;
        Ok(())
    }

    /// Returns how many bytes it has used.
    fn read_lines(&mut self, data: &[u8], is_last: bool) -> SqlResult<usize> {
        let (mut start, mut fields) = (0, Vec::new());
        while !self.has_ended {
            let rest = data.get(start..).unwrap_or_default();
            let (length, next) = match self.lines.next(rest, &self.format, is_last)? {
                Found::Incomplete => break,
                Found::Line(length, next) => (length, next),
                Found::End(length) => {
                    self.has_ended = true;
                    (length, rest.len())
                }
            };
            start += next;
            let line = rest.get(..length).unwrap_or_default();
            let text = encoding::validate(line)?;
            if self.line == 0 && self.format.header != Header::Absent {
                self.warn(self.decoder.truncation_warning());
                self.check_header(text.strip_prefix('\u{feff}').unwrap_or(text))?;
            } else if length > 0 || !self.has_ended {
                if self.line == 0 {
                    self.warn(encoding::mark_warning(line));
                }
                match self.row(text, &mut fields)? {
                    Read::Row(row) => self.rows.push(row),
                    Read::Skipped(column) => self.skip(column)?,
                }
            }
            self.line += 1;
        }
        Ok(start)
    }

    fn skip(&mut self, column: usize) -> SqlResult<()> {
        if let (Some(skipping), Some(name)) = (&mut self.format.skipping, self.names.get(column)) {
            let notice = skipping.skip(self.line + 1, name)?;
            self.inform(notice);
        }
        Ok(())
    }

    pub(super) fn inform(&self, notice: Option<SqlError>) {
        if let Some(notice) = notice {
            self.frame.env.context.objects.notify(Notice::new(notice));
        }
    }

    fn warn(&self, warning: Option<SqlError>) {
        if let Some(error) = warning {
            self.frame.env.context.objects.notify(Notice::warning(error));
        }
    }

    /// Says in the context of an error at which line it was found, unless that says so already.
    /// Loaders read the number there, and send the other lines again.
    fn at(&self, error: SqlError) -> SqlError {
        let context = error.names.as_ref().and_then(|names| names.context.as_deref());
        match context.is_some_and(|context| context.contains(&self.position())) {
            true => error,
            false => error.within(&self.position()),
        }
    }

    /// Names the line of the row that the plan has refused. WHERE hides which one that is.
    fn at_refused_row(&self, error: SqlError) -> SqlError {
        let header = u64::from(self.format.header != Header::Absent);
        match self.frame.run.refused_row.lock().take() {
            Some(at) if !self.has_filter => {
                let kept = header + self.given + at as u64 + 1;
                let line = match &self.format.skipping {
                    Some(skipping) => skipping.line_of(kept),
                    None => Some(kept),
                };
                match line {
                    Some(line) => error.within(&self.position_of(line)),
                    None => error,
                }
            }
            _ => error,
        }
    }

    fn position(&self) -> String {
        self.position_of(self.line + 1)
    }

    fn position_of(&self, line: u64) -> String {
        format!("COPY {}, line {line}", self.table)
    }

    /// Adds the line, perhaps a column, and the beginning of their text to the context of an error.
    #[cold]
    fn in_data(&self, error: SqlError, column: Option<usize>, text: Option<&str>) -> SqlError {
        let mut place = self.position();
        place.extend(
            column
                .and_then(|at| self.names.get(at))
                .map(|name| format!(", column {name}")),
        );
        if let Some(text) = text {
            let (shown, rest) = text.split_at(text.floor_char_boundary(SHOWN_BYTES));
            place += &format!(": \"{shown}{}\"", if rest.is_empty() { "" } else { "..." });
        }
        error.within(&place)
    }

    fn check_header(&self, line: &str) -> SqlResult<()> {
        let mut fields = Vec::new();
        if self.format.header != Header::Match {
            // An unclosed quote would make all rows a part of the header.
            if self.format.kind == FormatKind::Csv {
                fields::split(line, &self.format, &mut fields)?;
            }
            return Ok(());
        }
        fields::split(line, &self.format, &mut fields)?;
        if fields.len() != self.names.len() {
            let (found, expected) = (fields.len(), self.names.len());
            let what = format!("wrong number of fields in header line: got {found}, expected {expected}");
            return Err(malformed(what));
        }
        for (number, (field, name)) in (1..).zip(fields.iter().zip(&self.names)) {
            let found = match field {
                Some(field) if field == name => continue,
                Some(field) => format!("\"{field}\""),
                None => format!("null value (\"{}\")", self.format.null),
            };
            return Err(malformed(format!(
                "column name mismatch in header line field {number}: got {found}, expected \"{name}\""
            )));
        }
        Ok(())
    }

    /// With room for one column that the data lacks, such as a hidden key.
    fn empty_row(&self) -> Row {
        let given = self.types.len();
        let width = self.plan.main_modify().map(|modify| modify.table.columns.len());
        Row::with_capacity(given + usize::from(width == Some(given + 1)))
    }

    /// `fields` is only memory to work in.
    fn row<'l>(&self, line: &'l str, fields: &mut Vec<Field<'l>>) -> SqlResult<Read> {
        if self.types.is_empty() && line.is_empty() {
            return Ok(Read::Row(Row::new()));
        }
        // Its fields, and the values that are made of them.
        let mut scratch = self.frame.env.context.memory.scratch();
        scratch.add(2 * line.len())?;
        fields::split(line, &self.format, fields)?;
        if fields.len() > self.types.len() {
            return Err(self.in_data(
                malformed("extra data after last expected column"),
                None,
                Some(line),
            ));
        }
        let cause = (fields.len() == 1 && self.types.len() > 1).then(|| fields::why_single(line.as_bytes()));
        fields::force(fields, &self.format);
        let explain = |error: SqlError| match cause.flatten() {
            Some(cause) => error.hint(cause),
            None => error,
        };
        let mut row = self.empty_row();
        for (field, ty) in fields.drain(..).zip(&self.types) {
            let value = match field {
                None => Datum::Null,
                Some(field) => match self.frame.read_text(&field, *ty) {
                    Ok(value) => value,
                    Err(error) if self.format.skipping.is_some() && Skipping::covers(&error) => {
                        return Ok(Read::Skipped(row.len()));
                    }
                    Err(error) => return Err(self.in_data(explain(error), Some(row.len()), Some(&*field))),
                },
            };
            row.push(value);
        }
        match self.names.get(row.len()) {
            Some(name) => {
                let error = explain(malformed(format!("missing data for column \"{name}\"")));
                Err(self.in_data(error, None, Some(line)))
            }
            None => Ok(Read::Row(row)),
        }
    }

    /// Returns how many bytes it has used.
    fn read_binary(&mut self, data: &[u8], is_last: bool) -> SqlResult<usize> {
        let mut start = 0;
        if !self.has_begun {
            let incomplete = |what: &str| if is_last { Err(malformed(what)) } else { Ok(0) };
            let Ok(length) = data.get(15..).unwrap_or_default().try_get_i32() else {
                return incomplete("COPY file signature not recognized");
            };
            if !data.starts_with(SIGNATURE) {
                return Err(malformed("COPY file signature not recognized"));
            }
            // The high half of the flags marks changes of the format that a reader must know.
            if data.get(11..13) != Some(&[0, 0]) {
                return Err(malformed("unrecognized critical flags in COPY file header"));
            }
            start = 19 + usize::try_from(length).map_err(|_| malformed("invalid COPY file header"))?;
            if data.len() < start {
                return incomplete("invalid COPY file header");
            }
            self.has_begun = true;
        }
        let mut fields = Vec::new();
        while !self.has_ended {
            match self
                .binary_row(data, start, &mut fields)
                .map_err(|error| self.at(error))?
            {
                Some((Some(row), next)) => {
                    self.line += 1;
                    self.rows.push(row);
                    start = next;
                }
                Some((None, next)) => {
                    self.has_ended = true;
                    start = next;
                }
                None if is_last && start < data.len() => {
                    return Err(self.at(malformed("unexpected EOF in COPY data")));
                }
                None => break,
            }
        }
        if self.has_ended && start < data.len() {
            return Err(malformed("received copy data after EOF marker"));
        }
        Ok(start)
    }

    /// The row at this position, and where the next one begins. `None`: it is not complete. No row:
    /// the end. `fields` is only memory to work in.
    fn binary_row<'d>(
        &self,
        data: &'d [u8],
        start: usize,
        fields: &mut Vec<Option<&'d [u8]>>,
    ) -> SqlResult<Option<(Option<Row>, usize)>> {
        let mut rest = data.get(start..).unwrap_or_default();
        let Ok(count) = rest.try_get_i16() else {
            return Ok(None);
        };
        if count == -1 {
            return Ok(Some((None, start + 2)));
        }
        if usize::try_from(count).ok() != Some(self.types.len()) {
            return Err(malformed(format!(
                "row field count is {count}, expected {}",
                self.types.len()
            )));
        }
        // A long row arrives in many parts, so nothing is decoded before the last one.
        fields.clear();
        for _ in &self.types {
            let Ok(length) = rest.try_get_i32() else {
                return Ok(None);
            };
            if length == -1 {
                fields.push(None);
                continue;
            }
            let length = usize::try_from(length).ok().filter(|length| *length <= MAX_ROW);
            let length = length.ok_or_else(|| malformed("invalid field size"))?;
            let Some(bytes) = rest.split_off(..length) else {
                return Ok(None);
            };
            fields.push(Some(bytes));
        }
        let value = |(field, ty): (Option<&[u8]>, &Type)| match field {
            Some(bytes) => {
                let (env, charset) = (&self.frame.env, self.format.charset);
                charset.read_binary(bytes, *ty, &env.context, |bytes| {
                    env.catalog.read_binary(bytes, *ty)
                })
            }
            None => Ok(Datum::Null),
        };
        let mut row = self.empty_row();
        for field in fields.drain(..).zip(&self.types) {
            let column = row.len();
            row.push(value(field).map_err(|error| self.in_data(error, Some(column), None))?);
        }
        Ok(Some((Some(row), data.len() - rest.len())))
    }
}
