//! Reads the row events of committed transactions for a slot. It holds one part of a transaction at
//! a time, however large that is.

use std::sync::Arc;

use futures::StreamExt;
use futures::stream::{BoxStream, try_unfold};
use meridian_sql_executor::slots::{Slot, lost, may_replicate, present};
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::events::{Decoder, Step};
use meridian_sql_ir::store::{Committed, Store};
use meridian_sql_types::error::state;
use meridian_sql_types::session::Wal;
use meridian_sql_types::{Context, SqlError, SqlResult};

use super::pgoutput::Encoder;

/// The events that a slot has not confirmed.
pub(super) fn unconfirmed(store: &dyn Store, slot: &Slot) -> BoxStream<'static, SqlResult<Committed>> {
    let prefix = keys::outbox();
    let end = keys::prefix_end(&prefix);
    store.changes((prefix, end), slot.confirmed.saturating_sub(1))
}

pub(super) struct Sender {
    store: Arc<dyn Store>,
    context: Arc<Context>,
    slot: Slot,
    /// The consumer has the transactions before this position.
    from: u64,
    publications: Vec<String>,
    feed: BoxStream<'static, SqlResult<Committed>>,
    /// The transaction that is being read, with its commit timestamp.
    decoding: Option<(u64, Decoder)>,
    encoder: Encoder,
}

impl Sender {
    pub(super) fn new(
        store: Arc<dyn Store>,
        context: Arc<Context>,
        slot: Slot,
        from: u64,
        publications: Vec<String>,
    ) -> Self {
        Self {
            // Not from `from`: after a restore, that would hide that the slot is lost.
            feed: unconfirmed(&*store, &slot),
            encoder: Encoder::new(context.client_encoding),
            decoding: None,
            store,
            context,
            slot,
            from,
            publications,
        }
    }

    pub(super) fn into_stream(self) -> BoxStream<'static, SqlResult<Wal>> {
        try_unfold(self, Self::step).boxed()
    }

    async fn step(mut self) -> SqlResult<Option<(Wal, Self)>> {
        loop {
            if let Some(step) = self.encoder.pop() {
                return Ok(Some((step, self)));
            }
            let Some((commit, decoder)) = &mut self.decoding else {
                self.read_feed().await?;
                continue;
            };
            let step = decoder.step()?;
            match step {
                Step::Change(change) => self.encoder.change(*commit, &change)?,
                Step::Read(key) => {
                    let (txn, _) = present(&*self.store).await?;
                    let part = txn.get(vec![key], false).await?.pop().flatten();
                    txn.rollback().await;
                    decoder.feed(part)?;
                }
                Step::End => self.decoding = None,
            }
        }
    }

    async fn read_feed(&mut self) -> SqlResult<()> {
        let next = self.feed.next().await;
        let user = self.context.login_user();
        if !may_replicate(&self.context.directory.0.roles(), user) {
            let what = format!("role \"{user}\" has lost the right REPLICATION");
            return Err(SqlError::new(state::INSUFFICIENT_PRIVILEGE, what));
        }
        match next.ok_or_else(|| SqlError::internal("the change feed has ended"))? {
            Ok(Committed::Value(commit, _)) if commit < self.from => {}
            Ok(Committed::Value(commit, events)) => {
                self.decoding = Some((commit, Decoder::new(events, &self.publications)?));
            }
            Ok(Committed::Through(through)) => self.encoder.progress(through),
            Err(error) if error.code == state::SNAPSHOT_TOO_OLD => {
                self.slot.mark_lost(&*self.store, u64::MAX).await?;
                return Err(lost(&self.slot.name));
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
