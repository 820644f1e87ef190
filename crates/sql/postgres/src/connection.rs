//! A client with a session: takes its messages one after another.

mod cursors;
mod extended;
mod function_call;
mod notifications;
mod replication;
mod simple;
mod upcoming;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use meridian_sql_types::SqlError;
use meridian_sql_types::error::state;
use meridian_sql_types::session::{Statement, StatementKind};
use tokio::time::{Instant, timeout_at};

use crate::channel::Channel;
use crate::interrupts::Interrupts;
use crate::statements::Named;
use crate::stop::{Stop, transaction_timeout};
use crate::wire::request::Request;

/// A client with a session.
pub(crate) struct Connection {
    channel: Channel,
    interrupts: Interrupts,
    named: Named,
    calls: function_call::Calls,
    /// The tag of the last Execute. It is sent when the next message has come: if that is Sync, the
    /// commit may still fail, and then the client gets the error in place of the tag.
    completed: Option<String>,
    /// After an error in the extended protocol: all messages up to Sync are skipped.
    is_skipping: bool,
    /// Whether the client has got ReadyForQuery.
    is_ready: bool,
    /// Whether the client waits for the responses.
    is_due: bool,
    /// Whether the session listened on a channel after its last command.
    is_listening: bool,
    /// Whether the client has sent Terminate.
    has_terminated: bool,
}

impl Connection {
    pub(crate) fn new(channel: Channel, interrupts: Interrupts) -> Self {
        let (backend, (port, ssl)) = (&channel.session.context().backend, channel.io.client());
        backend.on_cancel(interrupts.canceller());
        backend.connected(port, ssl);
        Self {
            channel,
            interrupts,
            named: Named::default(),
            calls: function_call::Calls::new(),
            completed: None,
            is_skipping: false,
            is_ready: false,
            is_due: false,
            is_listening: false,
            has_terminated: false,
        }
    }

    /// Serves the client until one of both ends the connection. Its transaction ends then, too.
    pub(crate) async fn run(self) {
        let (job, causes) = self.interrupts.job();
        job.run(causes, pin!(self.serve())).await;
    }

    async fn serve(mut self) {
        self.ready();
        let revoked = self.interrupts.revoked();
        let steps = async {
            loop {
                if let Err(end) = self.step().await {
                    break end;
                }
            }
        };
        let end = tokio::select! {
            biased;
            end = steps => end,
            error = revoked => Stop::Fatal(error),
        };
        let end = if self.interrupts.is_gone() {
            Stop::Gone
        } else {
            end
        };
        let Channel {
            mut io, mut session, ..
        } = self.channel;
        if let Stop::Fatal(error) = &end {
            session.count_error(error.code);
        }
        let has_terminated = self.has_terminated;
        session.context().tally.count(|counts| match &end {
            Stop::Fatal(error) if error.code == state::ADMIN_SHUTDOWN => counts.killed += 1,
            Stop::Fatal(_) => counts.fatal += 1,
            _ => counts.abandoned += u64::from(!has_terminated),
        });
        session.abort();
        drop(session);
        drop(self.interrupts);
        if let Stop::Fatal(error) = end {
            tracing::debug!(%error, "a connection ends");
            io.responses.error("FATAL", &error);
            io.close().await;
        }
    }

    fn ready(&mut self) {
        if self.channel.is_idle() {
            self.interrupts.transaction_deadline = None;
        }
        self.channel.ready();
        self.interrupts.answered();
        self.is_ready = true;
        self.is_due = true;
    }

    /// Sends the responses that are due, and waits for the next message.
    async fn next(&mut self) -> Result<Request, Stop> {
        let Channel { io, session, .. } = &mut self.channel;
        let is_in_transaction = session.status() != meridian_sql_types::session::TransactionStatus::Idle;
        let timeout_ms = match (self.is_ready, is_in_transaction) {
            (true, true) => session.timeout_ms("idle_in_transaction_session_timeout"),
            (true, false) => session.timeout_ms("idle_session_timeout"),
            (false, _) => 0,
        };
        let is_due = std::mem::take(&mut self.is_due);
        let is_notified = self.is_listening && self.is_ready && !is_in_transaction;
        let inbox = &session.context().objects.inbox;
        let next = pin!(async {
            if is_due {
                io.flush().await?;
            } else {
                io.flush_if_full().await?;
            }
            match is_notified {
                true => Box::pin(notifications::request(io, inbox)).await,
                false => io.request().await,
            }
        });
        match self.is_ready && !is_in_transaction {
            true => self.interrupts.between_transactions(timeout_ms, next).await,
            false => self.interrupts.idle(timeout_ms, next).await,
        }
    }

    /// Handles one message. Fails when the connection ends.
    async fn step(&mut self) -> Result<(), Stop> {
        let is_answered = self.is_ready || self.is_due;
        self.channel.follow_encoding();
        // Most messages arrive together with the one before them, and need no future that waits.
        let arrived = match self.is_due {
            true => None,
            false => self.channel.io.arrived()?,
        };
        let request = match (arrived, self.interrupts.transaction_deadline) {
            (Some(request), _) => request,
            (None, None) => self.next().await?,
            (None, Some(deadline)) => until(deadline, Box::pin(self.next())).await?,
        };
        self.check_not_terminated()?;
        if is_answered {
            self.interrupts.forget();
        }
        // Flush and the rest of a failed COPY can follow ReadyForQuery, and leave the session idle.
        let begins_work = !matches!(
            request,
            Request::Flush | Request::CopyData(_) | Request::CopyDone | Request::CopyFail(_)
        );
        if begins_work && std::mem::take(&mut self.is_ready) {
            self.interrupts.transaction_deadline =
                match self.channel.session.timeout_ms("transaction_timeout") {
                    0 => None,
                    // START_REPLICATION is no transaction, and does not end by itself.
                    _ if self.channel.session.is_replication() && self.channel.is_idle() => None,
                    ms => self
                        .interrupts
                        .transaction_deadline
                        .or_else(|| Some(Instant::now() + Duration::from_millis(ms))),
                };
        }
        match self.interrupts.transaction_deadline {
            None => self.handle(request).await,
            Some(deadline) => until(deadline, Box::pin(self.handle(request))).await,
        }
    }

    /// A session that was terminated takes no further message, and reports no other error.
    fn check_not_terminated(&self) -> Result<(), Stop> {
        let termination = self.channel.session.context().backend.termination();
        termination.map_or(Ok(()), |error| Err(Stop::Fatal(error)))
    }

    async fn handle(&mut self, request: Request) -> Result<(), Stop> {
        match request {
            Request::Terminate => {
                self.has_terminated = true;
                return Err(Stop::Gone);
            }
            Request::Sync => self.sync().await,
            _ if self.is_skipping => {}
            Request::Query(text) => {
                self.release();
                let outcome = self.query(&text).await;
                self.end_query(outcome).await?;
            }
            Request::FunctionCall(function, arguments) => {
                self.release();
                Box::pin(self.call_function(function, &arguments)).await?;
            }
            Request::Malformed {
                error,
                is_extended: false,
            } => {
                self.release();
                self.end_query(Err(Stop::Refused(error))).await?;
            }
            // The rest of a COPY that has failed.
            Request::CopyData(_) | Request::CopyDone | Request::CopyFail(_) => {}
            Request::Flush => {
                self.release();
                self.is_due = true;
            }
            request => {
                self.release();
                if let Err(stop) = self.extended(request).await {
                    self.report(stop)?;
                    self.is_skipping = true;
                    // A client may wait for it before it sends Sync.
                    self.is_due = true;
                }
            }
        }
        Ok(())
    }

    /// Sends the tag of the last Execute.
    fn release(&mut self) {
        if let Some(tag) = self.completed.take() {
            self.channel.complete(tag);
        }
    }

    /// Sends an error. Fails if the connection ends with it.
    fn report(&mut self, stop: Stop) -> Result<(), Stop> {
        self.check_not_terminated()?;
        let error = match stop {
            Stop::Failed(error) => error,
            Stop::Refused(error) => {
                self.channel.session.abort();
                error
            }
            Stop::Fatal(_) | Stop::Gone => return Err(stop),
        };
        self.channel.send_notices();
        if self.channel.session.context().settings.is_on("exit_on_error") {
            return Err(Stop::Fatal(error));
        }
        self.send_error(&error);
        Ok(())
    }

    fn send_error(&mut self, error: &SqlError) {
        self.channel.session.count_error(error.code);
        self.channel.io.responses.error("ERROR", error);
    }

    /// The end of a pipeline: commits, unless there was an error or a transaction block is open.
    async fn sync(&mut self) {
        self.is_skipping = false;
        match self.end_transaction().await {
            Ok(()) => self.release(),
            Err(Stop::Gone) => {}
            Err(Stop::Failed(error) | Stop::Refused(error) | Stop::Fatal(error)) => {
                self.completed = None;
                self.channel.send_notices();
                self.send_error(&error);
            }
        }
        self.end_portals();
        self.send_notifications().await;
        self.ready();
    }

    /// Commits a transaction that is not in a block.
    async fn end_transaction(&mut self) -> Result<(), Stop> {
        let session = &mut self.channel.session;
        match self
            .interrupts
            .guard_commit(async { Ok(session.sync().await?) })
            .await
        {
            Err(Stop::Refused(cancelled)) => {
                session.abort();
                Err(Stop::Failed(cancelled))
            }
            result => result,
        }
    }

    /// Portals live no longer than their transaction.
    fn end_portals(&mut self) {
        if self.channel.is_idle() {
            self.named.remove_portals(self.channel.session.as_mut());
        }
    }

    /// Forgets the portals if this statement has closed them or ended their transaction, even if
    /// another began.
    fn end_portals_with(&mut self, statement: &Statement) {
        match statement.kind {
            StatementKind::Commit | StatementKind::Rollback => self.interrupts.transaction_deadline = None,
            StatementKind::Close(None) => {}
            _ => return,
        }
        self.named.remove_portals(self.channel.session.as_mut());
    }

    fn parse_text(&mut self, text: &str) -> Result<Vec<Arc<Statement>>, Stop> {
        let _armed = self.interrupts.arm(self.statement_timeout_ms());
        Ok(self.channel.session.parse(text)?)
    }

    fn statement_timeout_ms(&self) -> u64 {
        self.channel.session.timeout_ms("statement_timeout")
    }
}

/// Does a part of a transaction that must end at this time.
async fn until<T>(deadline: Instant, work: impl Future<Output = Result<T, Stop>>) -> Result<T, Stop> {
    timeout_at(deadline, work)
        .await
        .unwrap_or_else(|_| Err(Stop::Fatal(transaction_timeout())))
}
