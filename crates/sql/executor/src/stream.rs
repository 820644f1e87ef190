//! Streams of rows, and a way to write one as an asynchronous function.

use std::sync::Arc;
use std::task::Poll;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};
use meridian_sql_ir::expr::Row;
use meridian_sql_ir::store::pace;
use meridian_sql_types::SqlResult;
use parking_lot::Mutex;

/// The batch size of operators, in rows.
pub const BATCH: usize = 256;
/// A smaller batch is as much work as so many rows.
const MIN_WEIGHT: usize = 8;

/// Rows, batch by batch. It must not be read after an error.
pub type Rows<'a, R = Row> = BoxStream<'a, SqlResult<Vec<R>>>;

/// Reads a stream row by row.
pub(crate) struct Cursor<'a> {
    batch: std::vec::IntoIter<Row>,
    /// `None` after its end.
    rest: Option<Rows<'a>>,
}

impl<'a> Cursor<'a> {
    pub(crate) fn new(rows: Rows<'a>) -> Self {
        Self {
            batch: Vec::new().into_iter(),
            rest: Some(rows),
        }
    }

    pub(crate) async fn is_at_end(&mut self) -> SqlResult<bool> {
        while self.is_between_batches()
            && let Some(rest) = &mut self.rest
        {
            match rest.try_next().await? {
                Some(batch) => self.batch = batch.into_iter(),
                None => self.rest = None,
            }
        }
        Ok(self.is_between_batches())
    }

    /// Whether the next row takes a call of the stream.
    #[inline]
    pub(crate) fn is_between_batches(&self) -> bool {
        self.batch.as_slice().is_empty()
    }

    #[inline]
    pub(crate) async fn next(&mut self) -> SqlResult<Option<Row>> {
        if self.is_between_batches() {
            self.is_at_end().await?;
        }
        Ok(self.batch.next())
    }
}

/// Where an operator writes its rows.
pub struct Output<R = Row> {
    slot: Arc<Mutex<Vec<R>>>,
}

impl<R> Output<R> {
    /// Emits rows, and waits until the reader pulls more.
    pub async fn send(&mut self, rows: Vec<R>) {
        let weight = rows.len().max(MIN_WEIGHT);
        let mut is_taken = rows.is_empty();
        *self.slot.lock() = rows;
        // This needs no waker: the stream finds the rows in the slot, and is ready.
        std::future::poll_fn(|_| match std::mem::replace(&mut is_taken, true) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        })
        .await;
        pace(weight).await;
    }

    /// Emits many rows in batches.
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
    let output = Output { slot: slot.clone() };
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
                Some(Poll::Pending) => match std::mem::take(&mut *slot.lock()) {
                    rows if rows.is_empty() => Poll::Pending,
                    rows => Poll::Ready(Some(Ok(rows))),
                },
            },
        );
    batches.boxed()
}
