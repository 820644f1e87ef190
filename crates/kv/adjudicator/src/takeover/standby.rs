//! A standby tails the log of a busy stream, so that a takeover has little left to read, however
//! many commits are recent.
//!
//! ```text
//! committed ──every `read_along_entries`──> headers ──> StandbyLog ──takeover──> recover::read reads the rest
//! ```
//! It reads only committed entries, in the background, and nothing of a stream that is retired or
//! has few entries.

use std::sync::Arc;

use meridian_types::{Lsn, Position, StreamId, Timestamp, limits};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::log_end::{LogEnd, horizon};
use crate::context::Context;
use crate::journals::ReadFrom;

/// What this process has read of a stream that it does not own. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct StandbyLog(Arc<Mutex<ReadSoFar>>);

#[derive(Default)]
struct ReadSoFar {
    /// The entries before this one count as read: they were committed when this standby began, were
    /// read, or are too old.
    began_at: Option<Lsn>,
    end: Option<LogEnd>,
}

impl StandbyLog {
    /// Takes everything out, for a takeover.
    pub(super) fn take(&self) -> Reading<'_> {
        let end = std::mem::take(&mut *self.0.lock()).end.unwrap_or_default();
        Reading { log: self, end }
    }

    /// The last entry that was read. Before the first read: the entry that was the last committed
    /// one at the first call.
    fn read_up_to(&self, committed: Position) -> Lsn {
        let mut known = self.0.lock();
        let began_at = *known.began_at.get_or_insert(committed.lsn);
        known.end.as_ref().map_or(began_at, |end| end.log.last().lsn)
    }

    /// Reads what is committed, until the future is dropped. A later call continues from there.
    pub(crate) async fn follow(self, ctx: Arc<Context>, stream: StreamId) {
        loop {
            if ctx.map.borrow().is_retired(stream) {
                // A retired stream gets no more commits, and its entries may be trimmed.
                sleep(limits::OUTCOME_RETENTION).await;
                self.forget_before(horizon(&ctx));
                continue;
            }
            let committed = ctx.committed.last(stream).unwrap_or_default();
            let due = Lsn(self
                .read_up_to(committed)
                .0
                .saturating_add(ctx.config.read_along_entries));
            if committed.lsn < due {
                let more = ctx
                    .committed
                    .wait_without_escalation(stream, committed.epoch, due);
                if timeout(limits::OUTCOME_RETENTION, more).await.is_err() {
                    self.forget_before(horizon(&ctx));
                }
                continue;
            }
            if let Err(status) = self.read(&ctx, stream, committed).await {
                tracing::debug!(%stream, %status, "the standby cannot read the log");
                sleep(ctx.config.call_timeout()).await;
            }
        }
    }

    /// Frees the memory of outcomes that are too old, also if the stream has no new entries.
    fn forget_before(&self, horizon: Timestamp) {
        if let Some(end) = &mut self.0.lock().end {
            end.forget_before(horizon);
        }
    }

    async fn read(&self, ctx: &Context, stream: StreamId, to: Position) -> Result<(), Status> {
        let horizon = horizon(ctx);
        let replica = ctx.nearest_voter(stream);
        let known = self.0.lock().end.take();
        let is_new = known.is_none();
        let mut reading = Reading {
            log: self,
            end: known.unwrap_or_else(|| LogEnd::new(ctx, horizon)),
        };
        let read = if is_new {
            let from = ReadFrom::Time(horizon);
            reading.end.read(ctx, stream, replica, from, to).await
        } else {
            reading.end.forget_before(horizon);
            reading.end.read_on(ctx, stream, replica, to, horizon).await
        };
        match &read {
            // Also if no entry was recent enough to be read.
            Ok(()) => self.0.lock().began_at = Some(to.lsn),
            // This replica's log differs from what was read before.
            Err(status) if status.code() == Code::DataLoss => reading.end = LogEnd::default(),
            Err(_) => {}
        }
        read
    }
}

/// A read under way. When it ends, for whatever reason, what was read goes back to the
/// [`StandbyLog`], unless it was taken out.
pub(super) struct Reading<'a> {
    log: &'a StandbyLog,
    pub(super) end: LogEnd,
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        if self.end.log.last() != Position::START {
            self.log.0.lock().end = Some(std::mem::take(&mut self.end));
        }
    }
}
