//! The simple query protocol: a text with any number of statements, and the results of all of them.

use std::sync::Arc;

use meridian_sql_types::session::{Statement, StatementKind};

use super::Connection;
use super::upcoming::RestOfQuery;
use crate::channel::is_commit;
use crate::stop::Stop;

/// A statement keeps its plan, so those of a long script are freed in parts of this length.
const PART_STATEMENTS: usize = 1_024;

impl Connection {
    /// Runs the statements of a text, and returns the tag of the last one. It is sent only after
    /// the commit, which may fail.
    pub(super) async fn query(&mut self, text: &str) -> Result<String, Stop> {
        self.named.remove_statement("", self.channel.session.context());
        self.named.remove_portal("", self.channel.session.as_mut());
        if self.channel.session.is_replication()
            && let Some(tag) = Box::pin(self.replicate(text)).await?
        {
            return Ok(tag);
        }
        let mut statements = self.parse_text(text)?;
        self.channel.send_notices();
        if statements.len() > 1 {
            self.channel.session.begin_implicit_block();
        }
        let mut last = None;
        statements.retain(|statement| !statement.is_empty());
        let mut later = statements
            .split_off(statements.len().min(PART_STATEMENTS))
            .into_iter();
        loop {
            let mut shared: Option<Arc<[Arc<Statement>]>> = None;
            for (position, statement) in statements.iter().enumerate() {
                if let Some(tag) = last.take() {
                    self.channel.complete(tag);
                }
                let next = statements.get(position + 1);
                if next.is_some_and(|next| next.kind == StatementKind::Other)
                    && self.channel.session.wants_upcoming(statement)
                {
                    self.channel.session.expect_upcoming(Box::new(RestOfQuery {
                        statements: shared.get_or_insert_with(|| statements.as_slice().into()).clone(),
                        position: position + 1,
                    }));
                }
                last = Some(self.run_statement(statement).await?);
            }
            if later.as_slice().is_empty() {
                break;
            }
            statements = later.by_ref().take(PART_STATEMENTS).collect();
        }
        self.end_transaction().await?;
        Ok(last.unwrap_or_default())
    }

    async fn run_statement(&mut self, statement: &Arc<Statement>) -> Result<String, Stop> {
        self.channel.check_transaction(statement)?;
        if let Some(tag) = self.close_portal(statement) {
            return Ok(tag);
        }
        if let Some(tag) = self.step_portal(statement).await? {
            return Ok(tag);
        }
        let timeout_ms = self.statement_timeout_ms();
        let running = self.channel.run(statement);
        let tag = if is_commit(statement) {
            self.interrupts.guard_commit(running).await?
        } else {
            self.interrupts.guard(timeout_ms, running).await?
        };
        self.end_portals_with(statement);
        Ok(tag)
    }

    /// Sends the tag or the error, and waits for the next command.
    pub(super) async fn end_query(&mut self, outcome: Result<String, Stop>) -> Result<(), Stop> {
        match outcome {
            Ok(tag) => self.channel.complete(tag),
            Err(stop) => {
                self.report(stop)?;
                if let Err(error) = self.channel.session.sync().await {
                    // The client has the first error already.
                    tracing::debug!(%error, "a transaction failed to roll back");
                }
            }
        }
        self.end_portals();
        self.send_notifications().await;
        self.ready();
        Ok(())
    }
}
