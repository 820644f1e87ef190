//! The extended query protocol: Parse, Bind, Describe, Execute and Close, with which clients
//! prepare statements and read results in parts.

use std::sync::Arc;

use bytes::BytesMut;
use meridian_sql_types::error::state;
use meridian_sql_types::session::{Execution, Portal, Prepared, Statement, is_misdescribed};
use meridian_sql_types::{Oid, interrupt};

use super::Connection;
use super::upcoming::RestOfPipeline;
use crate::channel::{PRESUMPTIONS, Sent, is_commit};
use crate::statements::{Bound, Progress, check_name};
use crate::stop::Stop;
use crate::values::{Format, parameters, result_formats};
use crate::wire::request::{self, Bind, Request, Target};

/// What has come of executing a statement by a presumed description.
enum Presumption {
    Executed,
    /// The session has presumed nothing.
    Missing,
    TakenBack,
}

impl Connection {
    /// Handles a message of the extended protocol, except Flush and Sync.
    pub(super) async fn extended(&mut self, request: Request) -> Result<(), Stop> {
        match request {
            Request::Parse { name, text, types } => self.parse(name, &text, types).await,
            Request::Bind(bind) => self.bind(bind),
            Request::Describe(Target::Portal(name)) if self.is_cursor(&name) => self.describe_cursor(&name),
            Request::Describe(target) => self.describe(target),
            Request::Execute { portal, limit } if self.is_cursor(&portal) => {
                Box::pin(self.execute_cursor(&portal, limit)).await
            }
            Request::Execute { portal, limit } => self.execute(&portal, limit).await,
            Request::Close(target) => {
                match target {
                    Target::Statement(name) => {
                        self.named.remove_statement(&name, self.channel.session.context());
                    }
                    Target::Portal(name) if self.is_cursor(&name) => {
                        self.channel.session.discard_cursor(&name)
                    }
                    Target::Portal(name) => {
                        self.named.remove_portal(&name, self.channel.session.as_mut());
                    }
                }
                self.channel.io.responses.closed();
                Ok(())
            }
            Request::Malformed { error, .. } => Err(Stop::Refused(error)),
            _ => Err(Stop::violation("unexpected message")),
        }
    }

    async fn parse(&mut self, name: String, text: &str, types: Vec<Oid>) -> Result<(), Stop> {
        if name.is_empty() {
            self.named.remove_statement("", self.channel.session.context());
        }
        check_name(&name)?;
        let mut statements = self.parse_text(text)?;
        statements.retain(|statement| !statement.is_empty());
        let statement = match statements.as_slice() {
            [] => None,
            [statement] => Some(statement),
            _ => {
                return Err(Stop::refused(
                    state::SYNTAX_ERROR,
                    "cannot insert multiple commands into a prepared statement",
                ));
            }
        };
        let Some(statement) = statement else {
            let empty = Prepared {
                statement: Arc::new(Statement::empty(text)),
                parameters: types,
                columns: None,
            };
            return self.add_statement(name, Arc::new(empty));
        };
        let mut described = None;
        loop {
            let presumption = match name.is_empty() {
                true => self.execute_presumed(statement, &types).await?,
                false => Presumption::Missing,
            };
            let is_first = described.is_none();
            let prepared = match (presumption, described.take()) {
                (Presumption::Executed, _) => return Ok(()),
                (Presumption::Missing, Some(prepared)) => prepared,
                _ => {
                    let timeout_ms = self.statement_timeout_ms();
                    let preparing = self.channel.prepare(statement, &types);
                    self.interrupts.guard(timeout_ms, preparing).await?
                }
            };
            if !is_first || !self.channel.prefers_presumption(&prepared) {
                return self.add_statement(name, prepared);
            }
            described = Some(prepared);
        }
    }

    /// Handles Parse along with the messages up to Execute, if these have arrived.
    async fn execute_presumed(
        &mut self,
        statement: &Arc<Statement>,
        types: &[Oid],
    ) -> Result<Presumption, Stop> {
        let (mut presumptions, mut presumption) = (PRESUMPTIONS, Presumption::Missing);
        while presumptions > 0
            && let Some(messages) = self.channel.io.take_execution()
        {
            let answered = self.channel.io.responses.bytes.len();
            let presumed = self.presume(statement, types)?;
            if presumed.is_some() {
                presumption = Presumption::TakenBack;
            }
            if let Some(prepared) = presumed
                && let Some(limit) = self.bind_presumed(prepared, &messages)?
            {
                match self.execute("", limit).await {
                    Err(Stop::Failed(error)) if is_misdescribed(&error) => presumptions -= 1,
                    outcome => return outcome.map(|()| Presumption::Executed),
                }
            } else {
                presumptions = 0;
            }
            // The client has seen none of these answers, so its messages can be handled again.
            self.channel.io.responses.bytes.truncate(answered);
            self.channel.io.put_back(messages);
            self.named.remove_statement("", self.channel.session.context());
        }
        Ok(presumption)
    }

    fn add_statement(&mut self, name: String, prepared: Arc<Prepared>) -> Result<(), Stop> {
        let session = &self.channel.session;
        self.named.add_statement(
            name,
            prepared,
            |statement| session.reparse(statement),
            session.context(),
        )?;
        self.channel.io.responses.parsed();
        Ok(())
    }

    fn presume(&mut self, statement: &Arc<Statement>, types: &[Oid]) -> Result<Option<Arc<Prepared>>, Stop> {
        self.channel.check_transaction(statement)?;
        let _armed = self.interrupts.arm(self.statement_timeout_ms());
        let prepared = self.channel.session.presume(statement, types);
        // Unlike the other errors, an interruption would not occur again.
        interrupt::repeat_failure().map_err(Stop::Refused)?;
        Ok(prepared)
    }

    /// Answers Parse and the messages before Execute by a presumed description, and returns the
    /// row limit of Execute. `None`: they have an error, which may be due to that description.
    fn bind_presumed(&mut self, prepared: Arc<Prepared>, messages: &BytesMut) -> Result<Option<usize>, Stop> {
        self.add_statement(String::new(), prepared)?;
        let (mut messages, charset) = (messages.clone(), self.channel.io.responses.charset);
        while !self.channel.io.is_full() {
            let answered = match request::next(&mut messages, charset).map_err(Stop::Fatal)? {
                Some(Request::Bind(bind)) => self.bind(bind),
                Some(Request::Describe(target)) => self.describe(target),
                Some(Request::Execute { portal: _, limit }) => return Ok(Some(limit)),
                _ => break,
            };
            match answered {
                Err(Stop::Refused(error)) if error.code != state::QUERY_CANCELED => break,
                answered => answered?,
            }
        }
        Ok(None)
    }

    fn bind(&mut self, bind: Bind) -> Result<(), Stop> {
        let _armed = self.interrupts.arm(self.statement_timeout_ms());
        let prepared = self
            .named
            .statement_to_execute(&bind.statement, self.channel.session.context())?;
        self.channel.check_transaction(&prepared.statement)?;
        let session = self.channel.session.as_mut();
        let parameters = parameters(&bind, &prepared, session.context()).map_err(Stop::Refused)?;
        let formats = result_formats(&bind.result_formats, &prepared).map_err(Stop::Refused)?;
        let bound = Bound {
            _held: Bound::hold(&bind.portal, &parameters, session.context())?,
            prepared,
            formats,
            progress: Progress::New(parameters),
        };
        self.named.add_portal(bind.portal, bound, session)?;
        self.channel.io.responses.bound();
        Ok(())
    }

    fn describe(&mut self, target: Target) -> Result<(), Stop> {
        let responses = &mut self.channel.io.responses;
        let (prepared, formats) = match target {
            Target::Statement(name) => {
                let prepared = self.named.statement(&name, self.channel.session.context())?;
                responses
                    .parameters(&prepared.parameters)
                    .map_err(Stop::Refused)?;
                // The formats are not known yet.
                (prepared, [].as_slice())
            }
            Target::Portal(name) => {
                let bound = self.named.portal(&name)?;
                (bound.prepared.clone(), bound.formats.as_slice())
            }
        };
        match &prepared.columns {
            Some(columns) => responses.columns(columns, formats).map_err(Stop::Refused),
            None => {
                responses.no_columns();
                Ok(())
            }
        }
    }

    async fn execute(&mut self, name: &str, limit: usize) -> Result<(), Stop> {
        let bound = self.named.portal(name)?;
        let prepared = bound.prepared.clone();
        let progress = std::mem::replace(&mut bound.progress, Progress::Used);
        let (progress, tag) = match progress {
            Progress::New(_) if prepared.statement.is_empty() => {
                (Progress::Ended(String::new()), Some(String::new()))
            }
            Progress::New(parameters) => {
                let formats = bound.formats.clone();
                if self.channel.io.is_sync_next() {
                    self.channel.session.expect_sync();
                } else if self.channel.session.wants_upcoming(&prepared.statement)
                    && let Some(rest) = RestOfPipeline::new(self.channel.io.unread(), self.named.unnamed())
                {
                    self.channel.session.expect_upcoming(Box::new(rest));
                }
                self.start(&prepared, parameters, &formats, limit).await?
            }
            Progress::Open(portal) => {
                self.channel.check_transaction(&prepared.statement)?;
                let formats = bound.formats.clone();
                let timeout_ms = self.statement_timeout_ms();
                let columns = prepared.columns.as_deref().unwrap_or_default();
                let sending = self.channel.send_rows(portal, columns, &formats, limit);
                let sent = self.interrupts.guard(timeout_ms, sending).await?;
                let rows = sent.rows;
                let (progress, tag) = pause(portal, sent, limit);
                (progress, tag.map(|tag| with_count(&tag, rows)))
            }
            Progress::Ended(tag) => {
                let empty = with_count(&tag, 0);
                (Progress::Ended(tag), Some(empty))
            }
            Progress::Used => {
                return Err(Stop::refused(
                    state::OBJECT_NOT_IN_PREREQUISITE_STATE,
                    format!("portal \"{name}\" cannot be run"),
                ));
            }
        };
        if let Ok(bound) = self.named.portal(name) {
            bound.progress = progress;
        }
        self.end_portals_with(&prepared.statement);
        match tag {
            Some(tag) => self.completed = Some(tag),
            None => self.channel.io.responses.suspended(),
        }
        Ok(())
    }

    /// Runs a portal for the first time. Returns its progress, and its tag if it has ended.
    pub(super) async fn start(
        &mut self,
        prepared: &Arc<Prepared>,
        parameters: Vec<meridian_sql_types::Datum>,
        formats: &[Format],
        limit: usize,
    ) -> Result<(Progress, Option<String>), Stop> {
        if let Some(tag) = self.close_portal(&prepared.statement) {
            return Ok((Progress::Used, Some(tag)));
        }
        let timeout_ms = self.statement_timeout_ms();
        let channel = &mut self.channel;
        channel.session.expect_row_limit(limit);
        let running = async {
            Ok(match channel.execute(prepared.clone(), parameters).await? {
                Execution::Done(tag) => (Progress::Used, Some(tag)),
                Execution::Rows(portal) => {
                    let columns = prepared.columns.as_deref().unwrap_or_default();
                    let sent = channel.send_rows(portal, columns, formats, limit).await?;
                    pause(portal, sent, limit)
                }
                Execution::CopyIn(format) => (Progress::Used, Some(Box::pin(channel.copy_in(format)).await?)),
                Execution::CopyOut(format, portal) => (
                    Progress::Used,
                    Some(Box::pin(channel.copy_out(format, portal)).await?),
                ),
            })
        };
        if is_commit(&prepared.statement) {
            self.interrupts.guard_commit(running).await
        } else {
            self.interrupts.guard(timeout_ms, running).await
        }
    }
}

/// What follows after some rows. As in PostgreSQL, a portal that has sent as many rows as it may is
/// suspended even if there are no more.
fn pause(portal: Portal, sent: Sent, limit: usize) -> (Progress, Option<String>) {
    let is_full = limit > 0 && sent.rows >= limit;
    match sent.done {
        Some(tag) if is_full => (Progress::Ended(tag), None),
        Some(tag) => (Progress::Ended(tag.clone()), Some(tag)),
        None => (Progress::Open(portal), None),
    }
}

/// The tag of a portal that is read in parts: its number is that of the last part.
fn with_count(tag: &str, rows: usize) -> String {
    match tag.rsplit_once(' ') {
        Some((command, count)) if count.parse::<u64>().is_ok() => format!("{command} {rows}"),
        _ => tag.to_owned(),
    }
}
