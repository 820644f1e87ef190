//! Streams of rows, and a way to write one as an asynchronous function.

use std::sync::{Arc, Mutex};
use std::task::Poll;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use meridian_sql_ir::expr::Row;
use meridian_sql_ir::store::pause;
use meridian_sql_types::SqlResult;

use crate::run::lock;

/// How many rows operators hand on at once.
pub const BATCH: usize = 256;
/// A smaller batch counts as so many rows towards the next pause.
const MIN_WEIGHT: usize = BATCH / 8;

/// Rows, batch by batch. It must not be read after an error.
pub type Rows<'a, R = Row> = BoxStream<'a, SqlResult<Vec<R>>>;

/// Where an operator writes its rows.
pub struct Output<R = Row> {
    slot: Arc<Mutex<Vec<R>>>,
    since_pause: usize,
}

impl<R> Output<R> {
    /// Hands on rows, and waits until the reader wants more.
    pub async fn send(&mut self, rows: Vec<R>) {
        self.since_pause += rows.len().max(MIN_WEIGHT);
        let mut is_taken = rows.is_empty();
        *lock(&self.slot) = rows;
        // This needs no waker: the stream finds the rows in the slot, and is ready.
        std::future::poll_fn(|_| match std::mem::replace(&mut is_taken, true) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        })
        .await;
        if self.since_pause >= BATCH {
            self.since_pause = 0;
            pause().await;
        }
    }

    /// Hands on many rows in batches.
    pub async fn send_all(&mut self, rows: impl IntoIterator<Item = R>) {
        let mut rows = rows.into_iter();
        loop {
            let batch: Vec<R> = rows.by_ref().take(BATCH).collect();
            if batch.is_empty() {
                return;
            }
            self.send(batch).await;
        }
    }
}

/// The rows that `work` sends. It runs only while the stream is read, and never ahead.
pub fn produce<'a, R: Send + 'a, F>(work: impl FnOnce(Output<R>) -> F) -> Rows<'a, R>
where
    F: Future<Output = SqlResult<()>> + Send + 'a,
{
    let slot = Arc::<Mutex<Vec<R>>>::default();
    let output = Output {
        slot: slot.clone(),
        since_pause: 0,
    };
    generator(Box::pin(work(output)), slot)
}

fn generator<'a, R: Send + 'a>(work: BoxFuture<'a, SqlResult<()>>, slot: Arc<Mutex<Vec<R>>>) -> Rows<'a, R> {
    let mut work = Some(work);
    let batches =
        stream::poll_fn(
            move |context| match work.as_mut().map(|work| work.as_mut().poll(context)) {
                None => Poll::Ready(None),
                Some(Poll::Ready(result)) => {
                    work = None;
                    Poll::Ready(result.err().map(Err))
                }
                Some(Poll::Pending) => match std::mem::take(&mut *lock(&slot)) {
                    rows if rows.is_empty() => Poll::Pending,
                    rows => Poll::Ready(Some(Ok(rows))),
                },
            },
        );
    batches.boxed()
}
