//! A client's connection and its session: runs statements and carries their results.

use std::sync::Arc;

use meridian_sql_types::error::state;
use meridian_sql_types::session::{
    CopyFormat, Execution, Portal, Prepared, ResultColumn, Session, Statement, StatementKind,
    TransactionStatus, is_misdescribed,
};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, interrupt};

use crate::io::Io;
use crate::stop::Stop;
use crate::values::{Format, RowWriter};
use crate::wire::request::Request;
use crate::wire::violation;

/// The least work of a statement, so that a long series of short ones counts as long.
const STATEMENT_STEPS: usize = 512;
/// The least work of sending a value.
const VALUE_STEPS: usize = 8;
/// How often a statement is presumed before it is prepared. The first attempt may only bring the
/// present schema, and the second can still be taken back after it has waited for a change.
pub(crate) const PRESUMPTIONS: usize = 2;

/// A client's connection and its session.
pub(crate) struct Channel {
    pub(crate) io: Io,
    pub(crate) session: Box<dyn Session>,
    rows: RowWriter,
}

/// What has been sent of a portal's rows.
pub(crate) struct Sent {
    pub(crate) rows: usize,
    /// The tag, if these were the last ones.
    pub(crate) done: Option<String>,
}

impl Channel {
    pub(crate) fn new(mut io: Io, session: Box<dyn Session>) -> Self {
        io.count_in(session.context().memory.clone());
        Self {
            io,
            session,
            rows: RowWriter::default(),
        }
    }

    pub(crate) async fn prepare(
        &mut self,
        statement: &Arc<Statement>,
        types: &[Oid],
    ) -> Result<Arc<Prepared>, Stop> {
        self.check_transaction(statement)?;
        let prepared = self.io.attend(self.session.prepare(statement, types)).await??;
        Ok(prepared)
    }

    /// Whether to presume a statement after all, now that preparing it has brought its names. Its
    /// columns may change while it waits for a lock, and only a presumption can be taken back.
    pub(crate) fn prefers_presumption(&self, prepared: &Prepared) -> bool {
        prepared.columns.is_some() && self.session.context().settings.is_on("meridian.read_committed")
    }

    /// Executes a statement. A commit goes on when the client has gone, so that its outcome is
    /// known.
    pub(crate) async fn execute(
        &mut self,
        prepared: Arc<Prepared>,
        parameters: Vec<Datum>,
    ) -> Result<Execution, Stop> {
        self.check_transaction(&prepared.statement)?;
        interrupt::spend(STATEMENT_STEPS).map_err(Stop::Refused)?;
        let is_commit = is_commit(&prepared.statement);
        let execution = self.session.execute(prepared, parameters);
        let execution = if is_commit {
            execution.await
        } else {
            self.io.attend(execution).await?
        };
        Ok(execution?)
    }

    /// After an error in a transaction block, only its end is possible.
    pub(crate) fn check_transaction(&self, statement: &Statement) -> Result<(), Stop> {
        if self.session.status() != TransactionStatus::Failed || statement.runs_after_failure() {
            return Ok(());
        }
        Err(Stop::Failed(SqlError::failed_transaction()))
    }

    /// Runs a statement of the simple protocol, and returns its tag.
    pub(crate) async fn run(&mut self, statement: &Arc<Statement>) -> Result<String, Stop> {
        self.check_transaction(statement)?;
        let mut presumptions = 0..PRESUMPTIONS;
        let (prepared, execution) = loop {
            let presumed = presumptions
                .next()
                .and_then(|_| self.session.presume(statement, &[]));
            let prepared = match presumed {
                Some(prepared) => prepared,
                None => {
                    let prepared = self.prepare(statement, &[]).await?;
                    let again = presumptions
                        .next()
                        .filter(|_| self.prefers_presumption(&prepared));
                    again
                        .and_then(|_| self.session.presume(statement, &[]))
                        .unwrap_or(prepared)
                }
            };
            if !prepared.parameters.is_empty() {
                return Err(Stop::refused(
                    state::UNDEFINED_PARAMETER,
                    "there is no parameter $1",
                ));
            }
            // The session knows whether the query has further statements.
            self.session.expect_sync();
            match self.execute(prepared.clone(), Vec::new()).await {
                Err(Stop::Failed(error)) if is_misdescribed(&error) => {}
                execution => break (prepared, execution?),
            }
        };
        match execution {
            Execution::Done(tag) => Ok(tag),
            Execution::Rows(portal) => {
                let columns = prepared.columns.as_deref().unwrap_or_default();
                let formats = match &statement.kind {
                    StatementKind::Fetch { cursor, .. } => self.cursor_formats(cursor, columns.len()),
                    _ => Vec::new(),
                };
                self.io
                    .responses
                    .columns(columns, &formats)
                    .map_err(Stop::Refused)?;
                let sent = self.send_rows(portal, columns, &formats, 0).await?;
                Ok(sent.done.unwrap_or_default())
            }
            Execution::CopyIn(format) => self.copy_in(format).await,
            Execution::CopyOut(format, portal) => self.copy_out(format, portal).await,
        }
    }

    /// The formats of the columns of a cursor, unless a Bind message chooses others.
    pub(crate) fn cursor_formats(&self, name: &str, columns: usize) -> Vec<Format> {
        match self.session.context().objects.cursors().get(name) {
            Some(cursor) if cursor.is_binary => vec![Format::Binary; columns],
            _ => Vec::new(),
        }
    }

    /// Sends up to `limit` rows of a portal; 0: all. Backpressure: reads more only when the socket
    /// has taken the last ones.
    pub(crate) async fn send_rows(
        &mut self,
        portal: Portal,
        columns: &[ResultColumn],
        formats: &[Format],
        limit: usize,
    ) -> Result<Sent, Stop> {
        let mut rows = 0;
        loop {
            let rest = limit.saturating_sub(rows);
            let batch = self.io.attend(self.session.fetch(portal, rest)).await??;
            for row in &batch.rows {
                interrupt::spend(row.len() * VALUE_STEPS).map_err(Stop::Refused)?;
                let responses = &mut self.io.responses;
                self.rows
                    .write(row, columns, formats, self.session.context(), responses)
                    .map_err(Stop::Refused)?;
                if self.io.is_full() {
                    self.io.flush().await?;
                }
            }
            rows += batch.rows.len();
            let done = batch.done;
            if done.is_some() {
                self.session.close(portal);
            }
            if done.is_some() || (limit > 0 && rows >= limit) {
                return Ok(Sent { rows, done });
            }
        }
    }

    /// Sends a result that consists of one row.
    pub(crate) fn send_row(&mut self, columns: &[ResultColumn], row: &[Datum]) -> SqlResult<()> {
        let responses = &mut self.io.responses;
        responses.columns(columns, &[])?;
        self.rows
            .write(row, columns, &[], self.session.context(), responses)
    }

    /// Sends the result of a FunctionCall.
    pub(crate) fn send_result(
        &mut self,
        value: &Datum,
        ty: meridian_sql_types::Type,
        format: Format,
    ) -> SqlResult<()> {
        self.rows
            .write_result(value, ty, format, self.session.context(), &mut self.io.responses)
    }

    /// COPY … FROM STDIN. The client's next data is read when the session has taken the last.
    pub(crate) async fn copy_in(&mut self, format: CopyFormat) -> Result<String, Stop> {
        self.io.responses.copy_in(format).map_err(Stop::Refused)?;
        self.io.flush().await?;
        loop {
            let reason = match self.io.request().await? {
                Request::CopyData(data) => {
                    let data = self.io.join_copy_data(data);
                    interrupt::spend(data.len()).map_err(Stop::Refused)?;
                    self.io.attend(self.session.copy_in(data)).await??;
                    continue;
                }
                Request::CopyDone => None,
                Request::CopyFail(reason) => Some(reason),
                // Clients send them before they know that the statement is a COPY.
                Request::Flush | Request::Sync => continue,
                Request::Terminate => return Err(Stop::Gone),
                Request::Malformed { error, .. } => return Err(Stop::Refused(error)),
                // The client does not know that the statement is a COPY, and waits for something
                // else.
                _ => {
                    let error = violation("unexpected message type during COPY from stdin");
                    return Err(Stop::Fatal(error));
                }
            };
            let failure = reason
                .as_ref()
                .map(|reason| format!("COPY from stdin failed: {reason}"));
            let tag = self.io.attend(self.session.copy_end(reason)).await??;
            return match failure {
                Some(failure) => Err(Stop::refused(state::QUERY_CANCELED, failure)),
                None => Ok(tag),
            };
        }
    }

    /// COPY … TO STDOUT.
    pub(crate) async fn copy_out(&mut self, format: CopyFormat, portal: Portal) -> Result<String, Stop> {
        self.io.responses.copy_out(format).map_err(Stop::Refused)?;
        loop {
            let (rows, done) = self.io.attend(self.session.copy_out(portal)).await??;
            for row in rows {
                self.io.responses.copy_row(row).map_err(Stop::Refused)?;
                self.io.flush_if_full().await?;
            }
            if let Some(tag) = done {
                self.session.close(portal);
                self.io.responses.copy_done();
                return Ok(tag);
            }
        }
    }

    /// Sends the notices of the session.
    pub(crate) fn send_notices(&mut self) {
        self.follow_encoding();
        for notice in self.session.take_notices() {
            self.io.responses.notice(&notice);
        }
    }

    /// Takes the client's encoding from the session, where a statement may have changed it.
    pub(crate) fn follow_encoding(&mut self) {
        self.io.responses.charset = self.session.context().client_encoding;
    }

    /// Ends a statement with its command tag.
    pub(crate) fn complete(&mut self, tag: String) {
        self.send_notices();
        self.io.responses.complete(tag);
    }

    /// Sends ReadyForQuery.
    pub(crate) fn ready(&mut self) {
        self.send_notices();
        for (name, value) in self.session.take_settings() {
            self.io.responses.setting(name, value);
        }
        self.io.responses.ready(self.session.status());
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.session.status() == TransactionStatus::Idle
    }
}

/// Whether the statement ends a transaction block. Only a request to cancel may interrupt it, and
/// only before its outcome could be unknown.
pub(crate) fn is_commit(statement: &Statement) -> bool {
    statement.kind == StatementKind::Commit
}
