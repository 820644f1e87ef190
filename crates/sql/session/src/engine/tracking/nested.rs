//! Counts the statements of routines, if `pg_stat_statements.track` is `all`.

use std::sync::Arc;

use futures::{StreamExt, stream};
use meridian_sql_executor::Rows;
use meridian_sql_monitor::statement_table::Sample;
use meridian_sql_types::Context;
use meridian_sql_types::session::Statement;
use parking_lot::Mutex;

use super::options::Options;
use super::recorder::Recorder;
use crate::engine::frame::Frame;
use crate::engine::routines::Kept;

/// Routines have the context of their session, but not the session.
pub(super) fn enable(context: &Context, recorder: Recorder) {
    if let Ok(kept) = Kept::of(context) {
        kept.recorder.get_or_init(|| Mutex::new(recorder));
    }
}

/// A statement of a routine that has begun. It counts when it is dropped, unless it was in the
/// middle of its work then, or has failed.
pub(in crate::engine) struct NestedCall {
    context: Arc<Context>,
    statement: Arc<Statement>,
    /// Since when it is working. Between its batches, the body of the routine runs.
    since: Option<i64>,
    micros: i64,
    rows: u64,
}

impl NestedCall {
    /// Whether the statements of routines are to be counted.
    pub(in crate::engine) fn is_wanted(context: &Context) -> bool {
        context.settings.text("pg_stat_statements.track") == "all"
    }

    /// `None`: it does not count. Of all runs of the client's statement, only the first one does.
    pub(in crate::engine) fn begin(frame: &Frame, statement: &Arc<Statement>) -> Option<Box<Self>> {
        let (context, run) = (&frame.env.context, &frame.run);
        let counts = Self::is_wanted(context)
            && run.attempt == 0
            && !run.is_repeated
            && Options::read(&context.settings).tracks(statement);
        counts.then(|| {
            Box::new(Self {
                context: context.clone(),
                statement: statement.clone(),
                since: Some(context.clock_time()),
                micros: 0,
                rows: 0,
            })
        })
    }

    fn pause(&mut self) {
        if let Some(since) = self.since.take() {
            self.micros += (self.context.clock_time() - since).max(0);
        }
    }

    /// Follows the statement while its rows are read. `changed`: how many it has changed, if it is
    /// of a kind that does.
    pub(in crate::engine) fn follow(
        mut self: Box<Self>,
        mut rows: Rows<'static>,
        changed: Option<u64>,
    ) -> Rows<'static> {
        self.pause();
        self.rows = changed.unwrap_or(0);
        let followed = stream::poll_fn(move |task| {
            let call = &mut self;
            call.since = call.since.or_else(|| Some(call.context.clock_time()));
            let next = std::task::ready!(rows.poll_next_unpin(task));
            if let (Some(Ok(batch)), None) = (&next, changed) {
                call.rows += batch.len() as u64;
            }
            if !matches!(next, Some(Err(_))) {
                call.pause();
            }
            std::task::Poll::Ready(next)
        });
        followed.boxed()
    }
}

impl Drop for NestedCall {
    fn drop(&mut self) {
        if let Ok(kept) = Kept::of(&self.context)
            && let Some(recorder) = kept.recorder.get()
            && self.since.is_none()
        {
            let sample = Sample {
                micros: self.micros,
                rows: self.rows,
                at: self.context.statement_time,
                planned_for: None,
                planning_micros: None,
            };
            recorder.lock().record(&self.context, &self.statement, &sample);
        }
    }
}
