//! A client with a session: takes its messages one after another.

mod cursors;
mod extended;
mod simple;

use meridian_sql::SqlError;
use meridian_sql::session::Statement;
use sqlparser::ast::Statement as Tree;

use crate::channel::Channel;
use crate::interrupts::Interrupts;
use crate::statements::{Named, executed};
use crate::stop::Stop;
use crate::wire::request::Request;

/// A client with a session.
pub(crate) struct Connection {
    channel: Channel,
    interrupts: Interrupts,
    named: Named,
    /// The tag of the last Execute. It is sent when the next message has come: if that is Sync, the
    /// commit may still fail, and then the client gets the error in place of the tag.
    completed: Option<String>,
    /// After an error in the extended protocol: all messages up to Sync are skipped.
    is_skipping: bool,
    /// Whether the client was told that the next command can come.
    is_ready: bool,
    /// Whether the client waits for the responses.
    is_due: bool,
}

impl Connection {
    pub(crate) fn new(channel: Channel, interrupts: Interrupts) -> Self {
        Self {
            channel,
            interrupts,
            named: Named::default(),
            completed: None,
            is_skipping: false,
            is_ready: false,
            is_due: false,
        }
    }

    /// Serves the client until one of both ends the connection. Its transaction ends then, too.
    pub(crate) async fn run(mut self) {
        self.ready();
        let revoked = self.channel.session.revoked();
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
        let Channel {
            mut io, mut session, ..
        } = self.channel;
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
        self.channel.ready();
        self.is_ready = true;
        self.is_due = true;
    }

    async fn next(&mut self) -> Result<Request, Stop> {
        let Channel { io, session, .. } = &mut self.channel;
        // Most messages arrive together with the one before them.
        if !self.is_due
            && let Some(request) = io.arrived()?
        {
            return Ok(request);
        }
        let is_in_transaction = session.status() != meridian_sql::session::TransactionStatus::Idle;
        let timeout_ms = if self.is_ready && is_in_transaction {
            session.timeout_ms("idle_in_transaction_session_timeout")
        } else {
            0
        };
        let is_due = std::mem::take(&mut self.is_due);
        let next = async {
            if is_due {
                io.flush().await?;
            } else {
                io.flush_if_full().await?;
            }
            io.request().await
        };
        match self.is_ready && !is_in_transaction {
            true => self.interrupts.between_transactions(next).await,
            false => self.interrupts.idle(timeout_ms, next).await,
        }
    }

    /// Handles one message. Fails when the connection ends.
    async fn step(&mut self) -> Result<(), Stop> {
        let request = self.next().await?;
        if std::mem::take(&mut self.is_ready) {
            self.interrupts.forget();
        }
        match request {
            Request::Terminate => return Err(Stop::Gone),
            Request::Sync => self.sync().await,
            _ if self.is_skipping => {}
            Request::Query(text) => {
                self.release();
                let outcome = self.query(&text).await;
                self.end_query(outcome).await?;
            }
            Request::FunctionCall => {
                self.release();
                let error = SqlError::unsupported("the function call protocol");
                self.end_query(Err(Stop::Refused(error))).await?;
            }
            Request::Malformed {
                error,
                is_extended: false,
            } => self.end_query(Err(Stop::Refused(error))).await?,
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
        let error = match stop {
            Stop::Failed(error) => error,
            Stop::Refused(error) => {
                self.channel.session.abort();
                error
            }
            Stop::Fatal(_) | Stop::Gone => return Err(stop),
        };
        self.channel.send_notices();
        self.channel.io.responses.error("ERROR", &error);
        Ok(())
    }

    /// The end of a pipeline: commits, unless there was an error or a transaction block is open.
    async fn sync(&mut self) {
        self.is_skipping = false;
        match self.channel.session.sync().await {
            Ok(()) => self.release(),
            Err(error) => {
                self.completed = None;
                self.channel.send_notices();
                self.channel.io.responses.error("ERROR", &error);
            }
        }
        self.end_portals();
        self.ready();
    }

    /// Portals live no longer than their transaction.
    fn end_portals(&mut self) {
        if self.channel.is_idle() {
            self.named.remove_portals(self.channel.session.as_mut());
        }
    }

    /// Forgets the portals if this statement has ended their transaction, even if another began.
    fn end_portals_with(&mut self, statement: &Statement) {
        if matches!(
            statement.tree,
            Some(Tree::Commit { .. } | Tree::Rollback { savepoint: None, .. })
        ) {
            self.named.remove_portals(self.channel.session.as_mut());
        }
    }

    /// Forgets the prepared statements if the statement with this tag removes them all.
    fn end_statements(&mut self, tag: &str) {
        if matches!(tag, "DEALLOCATE ALL" | "DISCARD ALL") {
            self.named.remove_statements();
        }
    }

    /// EXECUTE may mean a statement that the client has prepared by the protocol.
    fn lend_statement(&mut self, statement: &Statement) {
        if let Some(name) = executed(statement.tree.as_ref()) {
            let prepared = self.named.statement(&name).ok().cloned();
            self.channel
                .session
                .lend(prepared.map(|prepared| (name, prepared)));
        }
    }

    fn statement_timeout_ms(&self) -> u64 {
        self.channel.session.timeout_ms("statement_timeout")
    }
}
