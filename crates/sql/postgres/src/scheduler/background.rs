//! Runs work that no client can cancel, although it may call the functions of users.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt::Handler;
use meridian_sql_types::{SqlError, SqlResult};
use parking_lot::Mutex;

use super::Job;

/// How long it may compute without yielding. Meanwhile it renews no lease, and does not learn that
/// its index or subscription is gone.
const MAX_POLL: Duration = Duration::from_secs(10);

struct Causes {
    job: Arc<Job>,
    poll_began: Mutex<Instant>,
}

impl Handler for Causes {
    fn check(&self) -> SqlResult<()> {
        if self.poll_began.lock().elapsed() > MAX_POLL {
            let what = format!("a function has run for more than {MAX_POLL:?} in the background");
            return Err(SqlError::over_limit(what)
                .hint("Use a faster function in the index, generated column, constraint or trigger."));
        }
        self.job.failure()
    }
}

struct CancelOnDrop(Arc<Job>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.fail(SqlError::new(
            state::QUERY_CANCELED,
            "the background task has ended",
        ));
    }
}

pub(super) async fn run<T: Send + 'static>(
    job: Arc<Job>,
    mut work: BoxFuture<'static, SqlResult<T>>,
) -> SqlResult<T> {
    let _cancel = CancelOnDrop(job.clone());
    let causes = Arc::new(Causes {
        job: job.clone(),
        poll_began: Mutex::new(Instant::now()),
    });
    let handler = causes.clone();
    let work = poll_fn(move |task| -> Poll<SqlResult<T>> {
        causes.job.failure()?;
        *causes.poll_began.lock() = Instant::now();
        work.as_mut().poll(task)
    });
    let ended = tokio::spawn(job.run(handler, work)).await;
    ended.map_err(|error| SqlError::internal(error.to_string()))?
}
