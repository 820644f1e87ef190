//! The volatile functions that the query of a client's cursor calls under READ COMMITTED.
//!
//! The query keeps the snapshot of its DECLARE, and cannot restart. So it reads that snapshot in a
//! transaction of its own, and the session's is free to move on. During a FETCH, each statement of
//! such a function then takes a snapshot, locks what it writes, and restarts alone, like one of a
//! [procedure that has committed](super::transactions).

use std::pin::pin;
use std::sync::Arc;

use futures::StreamExt;
use futures::future::{Either, select};
use meridian_sql_executor::{Effects, ExecutionContext};
use meridian_sql_types::session::Prepared;
use meridian_sql_types::{SqlError, SqlResult};
use parking_lot::Mutex;

use super::transactions::{Control, Request};
use crate::engine::client::EngineSession;
use crate::engine::frame::Frame;
use crate::engine::replay::NoReplay;
use crate::engine::transaction::no_transaction;

/// Belongs to the run of such a query. It has a control while the session serves a FETCH.
#[derive(Default)]
pub(in crate::engine) struct Fetches(Mutex<Option<Arc<Control>>>);

impl Fetches {
    pub(in crate::engine) fn of(run: &ExecutionContext) -> Option<&Self> {
        run.control.get()?.downcast_ref()
    }

    pub(super) fn control(&self) -> Option<Arc<Control>> {
        self.0.lock().clone()
    }
}

/// Takes the control away again, also if the FETCH is cancelled.
struct Served<'a>(&'a Fetches);

impl Drop for Served<'_> {
    fn drop(&mut self) {
        *self.0.0.lock() = None;
    }
}

impl EngineSession {
    /// The frame in which such a query starts.
    pub(in crate::engine) async fn frame_apart(&mut self, frame: Frame) -> SqlResult<Frame> {
        let workspace = &self.open.as_ref().ok_or_else(no_transaction)?.workspace;
        // The rows of a bulk load are in no snapshot.
        if !frame.run.locking.locks_writes || workspace.has_loads() {
            return Ok(frame);
        }
        let reader = workspace.begin_reader(frame.run.locking.since).await?;
        let run = frame.run.reading(reader.view_at(&workspace.moment()));
        run.control.get_or_init(|| Arc::new(Fetches::default()));
        self.forbid_replay(NoReplay::Used("a cursor that calls a volatile routine"));
        Ok(Frame {
            run: Arc::new(run),
            ..frame
        })
    }

    /// Runs a FETCH from the query with this run, and serves its functions meanwhile.
    pub(in crate::engine) async fn serve_fetch<T>(
        &mut self,
        run: &ExecutionContext,
        prepared: &Arc<Prepared>,
        fetch: impl Future<Output = SqlResult<T>>,
    ) -> SqlResult<T> {
        let locks_writes = self.open.as_ref().is_some_and(|open| open.locks_writes());
        let Some(fetches) = Fetches::of(run).filter(|_| locks_writes) else {
            return fetch.await;
        };
        self.read_ahead().await;
        self.spool_portals().await;
        let open = self.open.as_ref().ok_or_else(no_transaction)?;
        open.show_catalogs();
        if open.changes_schema() {
            // A body's snapshots keep only the changes of the schema that are pending.
            let has_new_parents = open.host.has_new_parents(&open.before, &open.catalog);
            let pending = &mut *open.host.pending.lock();
            pending.has_changed = true;
            pending.has_new_parents |= has_new_parents;
        }
        let (control, mut wanted) = Control::new(false);
        *fetches.0.lock() = Some(control.clone());
        let _served = Served(fetches);
        let serving = async {
            let (earlier, attempt) = (Effects::default(), 0);
            self.serve(&control, prepared, Request::Start { earlier, attempt })
                .await??;
            let mut running = pin!(fetch);
            loop {
                let (request, done) = match select(running.as_mut(), wanted.next()).await {
                    Either::Left((result, _)) => return result,
                    Either::Right((asked, _)) => {
                        asked.ok_or_else(|| SqlError::internal("a fetch is gone"))?
                    }
                };
                // The body is waiting for it.
                _ = done.send(self.serve(&control, prepared, request).await?);
            }
        };
        let result = serving.await;
        if let Some(open) = &mut self.open {
            open.take_nested_changes();
        }
        result
    }
}
