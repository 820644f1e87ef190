//! Reads the rows of a range page by page. While the caller reads one page, the next is prefetched.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures::Stream;
use meridian_rpc::KvError;
use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::session_reply::Reply;
use meridian_rpc::v1::{self, ScanNext, ScanPage};
use meridian_types::{Key, Timestamp};
use tokio::sync::mpsc;
use tokio::time::timeout_at;

use crate::error::{Error, Result};
use crate::session::{Answers, Failure};
use crate::txn::OpenTxn;

/// One key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The key.
    pub key: Key,
    /// The value; empty in a scan of keys only.
    pub value: Bytes,
    /// When the value was committed; [`Timestamp::ZERO`] for the transaction's own write.
    pub timestamp: Timestamp,
}

impl From<v1::Row> for Row {
    fn from(row: v1::Row) -> Self {
        Self {
            key: Key(row.key),
            value: row.value,
            timestamp: Timestamp(row.timestamp),
        }
    }
}

/// The rows of a range, in order. Made by [`Txn::scan`](crate::Txn::scan).
///
/// It holds a few pages in memory, however many rows there are. Dropping it ends the scan.
///
/// ```
/// # use meridian_client::{fake::FakeCluster, Error, KeyRange, ScanOptions, TxnOptions};
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Error> {
/// # let client = FakeCluster::new().client();
/// # client.put("user/1", "Ann").await?;
/// let txn = client.begin(TxnOptions::read_only()).await?;
/// let users = KeyRange::prefix("user/".into());
/// let mut scan = txn.scan(users, ScanOptions::default()).await?;
/// while let Some(row) = scan.next().await? {
///     println!("{}: {} bytes", row.key, row.value.len());
/// }
/// # Ok(()) }
/// ```
pub struct Scan {
    open: Arc<OpenTxn>,
    id: u64,
    /// The request for the page in flight; `None` for the first page.
    asked: Option<u64>,
    answers: Answers,
    pages: mpsc::Receiver<Result<Reply, Failure>>,
    rows: VecDeque<Row>,
    count: u64,
    finished: bool,
}

impl Scan {
    pub(crate) async fn start(open: Arc<OpenTxn>, request: v1::ScanRequest) -> Result<Self> {
        // Room for the one page in flight and for an error after it.
        let (answers, pages) = mpsc::channel(4);
        open.check()?;
        let id = open
            .session
            .stream(open.number, open.deadline(), Op::Scan(request), answers.clone())
            .await
            .map_err(|failure| open.failed(failure, "starting a scan"))?;
        Ok(Self {
            open,
            id,
            asked: None,
            answers,
            pages,
            rows: VecDeque::new(),
            count: 0,
            finished: false,
        })
    }

    /// The next row; `None` after the last.
    pub async fn next(&mut self) -> Result<Option<Row>> {
        while self.rows.is_empty() && !self.finished {
            self.fetch().await?;
        }
        Ok(self.rows.pop_front())
    }

    /// The rows of the next page; empty after the last page.
    pub async fn next_page(&mut self) -> Result<Vec<Row>> {
        while self.rows.is_empty() && !self.finished {
            self.fetch().await?;
        }
        Ok(std::mem::take(&mut self.rows).into())
    }

    /// All remaining rows. Use it only if they fit into memory.
    pub async fn collect(mut self) -> Result<Vec<Row>> {
        let mut all = Vec::new();
        loop {
            let page = self.next_page().await?;
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
    }

    /// The remaining rows as a `Stream`.
    pub fn into_stream(self) -> impl Stream<Item = Result<Row>> + Send {
        futures::stream::try_unfold(self, |mut scan| async move {
            Ok(scan.next().await?.map(|row| (row, scan)))
        })
    }

    /// Reads to the end and returns how many rows the server counted, and in which snapshot.
    pub(crate) async fn into_count(mut self) -> Result<(u64, Option<v1::Snapshot>)> {
        let mut snapshot = None;
        while !self.finished {
            snapshot = self.receive().await?.snapshot;
        }
        Ok((self.count, snapshot))
    }

    /// Whether the last page was received.
    pub(crate) fn is_finished(&self) -> bool {
        self.finished
    }

    async fn fetch(&mut self) -> Result<()> {
        let page = self.receive().await?;
        let rows: Vec<Row> = page.rows.into_iter().map(Row::from).collect();
        self.rows = rows.into();
        Ok(())
    }

    /// Waits for the page in flight, and prefetches the next one.
    pub(crate) async fn receive(&mut self) -> Result<ScanPage> {
        let answer = timeout_at(self.open.deadline(), self.pages.recv()).await;
        let page = match answer {
            Ok(Some(Ok(Reply::Page(page)))) => page,
            Ok(Some(Err(failure))) => return self.end(failure),
            Ok(Some(Ok(_)) | None) => return self.end(Failure::Kv(unexpected("a scan"))),
            Err(_) => return self.end(Failure::Timeout),
        };
        self.take(&page).await.map(|()| page)
    }

    async fn take(&mut self, page: &ScanPage) -> Result<()> {
        self.forget_request();
        self.open.note_snapshot(page.snapshot.as_ref());
        self.count = page.count;
        self.finished = page.last;
        if self.finished {
            self.open.session.forget(self.id);
            return Ok(());
        }
        let more = Op::ScanNext(ScanNext {
            scan: self.id,
            cancel: false,
        });
        let deadline = self.open.deadline();
        // An error may carry the number of the scan or that of this request.
        let answers = self.answers.clone();
        match self
            .open
            .session
            .stream(self.open.number, deadline, more, answers)
            .await
        {
            Ok(asked) => {
                self.asked = Some(asked);
                Ok(())
            }
            Err(failure) => self.end(failure),
        }
    }

    fn forget_request(&mut self) {
        if let Some(asked) = self.asked.take() {
            self.open.session.forget(asked);
        }
    }

    fn end<T>(&mut self, failure: Failure) -> Result<T> {
        self.finished = true;
        self.rows.clear();
        self.forget_request();
        self.open.session.forget(self.id);
        Err(self.open.failed(failure, "reading a page of a scan"))
    }
}

impl Drop for Scan {
    fn drop(&mut self) {
        if !self.finished {
            self.forget_request();
            self.open.session.forget(self.id);
            let cancel = Op::ScanNext(ScanNext {
                scan: self.id,
                cancel: true,
            });
            // If the queue is full, the server ends the scan together with its transaction.
            self.open.session.try_post(self.open.number, cancel);
        }
    }
}

impl std::fmt::Debug for Scan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scan")
            .field("id", &self.id)
            .field("count", &self.count)
            .field("finished", &self.finished)
            .finish_non_exhaustive()
    }
}

/// The server sent a reply of the wrong kind, which breaks the protocol.
pub(crate) fn unexpected(to: &str) -> KvError {
    KvError::internal(format!("the server answered {to} with a message of another kind"))
}

/// [`unexpected`] as an error of this library.
pub(crate) fn wrong_answer(to: &str) -> Error {
    unexpected(to).into()
}
