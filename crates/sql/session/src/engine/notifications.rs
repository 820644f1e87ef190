//! LISTEN, UNLISTEN and NOTIFY.
//!
//! ```text
//! NOTIFY ─> signals of the transaction ─commit─> queue ─> hub of each process ─> inbox ─> client
//! ```
//!
//! Only `queue` and `staged` know how notifications get from a commit to other processes.

mod hub;
mod queue;
mod staged;

use std::sync::Arc;

use futures::future::BoxFuture;
use meridian_sql_executor::Signal;
use meridian_sql_parser::ast::Statement;
use meridian_sql_types::session::Prepared;
use meridian_sql_types::{SqlError, SqlResult};

pub(super) use self::hub::{Hub, Listener};
pub(super) use self::queue::{Lane, Queue};
use super::Engine;
use super::client::EngineSession;
use super::frame::Frame;
use super::replay::Step;
use super::transaction::TransactionState;
use crate::syntax;

/// Whether a step is LISTEN, UNLISTEN or NOTIFY. It reads nothing.
pub(super) fn is_signal(step: &Step) -> bool {
    matches!(
        syntax::tree(&step.prepared.statement),
        Some(Statement::Listen(_) | Statement::Unlisten(_) | Statement::Notify { .. })
    )
}

impl Frame {
    /// Runs its statement, which is LISTEN, UNLISTEN or NOTIFY, and returns the tag.
    pub(super) fn signal(&self) -> SqlResult<&'static str> {
        let run = &self.run;
        match syntax::tree(&self.prepared.statement) {
            Some(Statement::Listen(channel)) => run.listen(&channel.value).map(|()| "LISTEN"),
            Some(Statement::Unlisten(channel)) => {
                let channel = channel.as_ref().map(|channel| channel.value.as_str());
                run.unlisten(channel).map(|()| "UNLISTEN")
            }
            Some(Statement::Notify { channel, payload }) => {
                let payload = payload.as_deref().unwrap_or_default();
                let sent = run.notify(&channel.value, payload, &self.env.context);
                sent.map(|()| "NOTIFY")
            }
            _ => Err(SqlError::internal("the statement is not about a channel")),
        }
    }
}

impl EngineSession {
    /// Runs LISTEN, UNLISTEN or NOTIFY, and logs it for a replay.
    pub(super) async fn signal(&mut self, prepared: &Arc<Prepared>) -> SqlResult<&'static str> {
        // Pools send it whenever they take a connection back.
        let is_unlisten = matches!(syntax::tree(&prepared.statement), Some(Statement::Unlisten(_)));
        if is_unlisten
            && self.listener.is_none()
            && self.open.is_none()
            && self.block.pending_locks.is_empty()
        {
            return Ok("UNLISTEN");
        }
        let frame = self.frame(prepared, Vec::new()).await?;
        let tag = frame.signal()?;
        self.record(Step::of(&frame), 0, &frame.run);
        Ok(tag)
    }

    /// Applies LISTEN and UNLISTEN of a transaction that is committed.
    pub(super) fn commit_listening(&mut self, open: &TransactionState) {
        if let Some(listener) = &mut self.listener {
            listener.apply(open.scope.signals.lock().all());
        }
    }

    /// After a transaction: ends the subscriptions that it has given up, or has not committed.
    pub(super) fn settle_listening(&mut self) {
        self.listener.take_if(|listener| !listener.settle());
    }
}

impl TransactionState {
    /// Subscribes to the channels of LISTEN before the commit, so that the session misses nothing
    /// that commits after it.
    pub(super) async fn prepare_listening(
        &self,
        listener: &mut Option<Listener>,
        new: impl FnOnce() -> Listener,
    ) -> SqlResult<()> {
        let channel = |signal: &Signal| match signal {
            Signal::Listen(channel) => Some(channel.clone()),
            Signal::Unlisten(_) | Signal::Notify(_) => None,
        };
        let channels = self
            .scope
            .signals
            .read(|signals| Vec::from_iter(signals.all().iter().filter_map(channel)))
            .unwrap_or_default();
        if channels.is_empty() {
            return Ok(());
        }
        Box::pin(listener.get_or_insert_with(new).subscribe(channels)).await
    }
}

impl Engine {
    /// Delivers new notifications to the listeners. A task of its own does so, because a delivery
    /// to many of them must not hold up the other jobs.
    pub fn follow_notifications(&self) -> BoxFuture<'static, SqlResult<()>> {
        self.store.spawn(Box::pin(self.hub.clone().follow()))
    }

    /// Writes the notifications of a transaction that is about to commit, and returns their lane.
    pub(super) async fn write_notifications(&self, open: &TransactionState) -> SqlResult<Option<Lane>> {
        let sent = |signal: &Signal| match signal {
            Signal::Notify(notification) => Some(notification.clone()),
            Signal::Listen(_) | Signal::Unlisten(_) => None,
        };
        let notifications = open
            .scope
            .signals
            .read(|signals| Vec::from_iter(signals.all().iter().filter_map(sent)))
            .unwrap_or_default();
        if notifications.is_empty() {
            return Ok(None);
        }
        // As in PostgreSQL, a read-only transaction can notify.
        open.workspace.allow_last_writes();
        let inline_bytes = self.options.transactions.buffer_bytes;
        let written = Box::pin(self.queue.append(&open.workspace, &notifications, inline_bytes));
        written.await.map(Some)
    }
}
