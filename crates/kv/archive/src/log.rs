//! Writes and reads the files that hold transactions in commit order.

use std::collections::VecDeque;

use bytes::Bytes;
use futures::future::{BoxFuture, try_join_all};
use meridian_changes::Transaction;
use meridian_types::{Timestamp, TxnId};
use prost::Message;

use crate::archive::{Archive, LISTINGS};
use crate::error::{Error, Result};
use crate::name::{FileName, Kind, Span};

/// Small files are prefetched, up to this size and number.
const READ_AHEAD: (u64, usize) = (8 << 20, 32);

#[derive(Message)]
pub(crate) struct Log {
    #[prost(message, repeated, tag = "1")]
    records: Vec<Record>,
}

#[derive(Message)]
struct Record {
    #[prost(fixed64, tag = "1")]
    commit: u64,
    #[prost(bytes = "bytes", tag = "2")]
    id: Bytes,
    /// The write set, as in the journal.
    #[prost(bytes = "bytes", tag = "3")]
    payload: Bytes,
}

/// The approximate size of transactions in memory.
pub(crate) fn weight(transactions: &[Transaction]) -> u64 {
    transactions
        .iter()
        .map(|txn| txn.payload.len() as u64 + 128)
        .sum()
}

impl Archive {
    /// Writes a file with all transactions of the span.
    pub(crate) async fn write_log(
        &self,
        kind: Kind,
        span: Span,
        tag: &str,
        transactions: Vec<Transaction>,
    ) -> Result<()> {
        // Readers skip the transactions outside the span of a file.
        let is_within = |txn: &Transaction| span.from < txn.commit && txn.commit <= span.to;
        assert!(
            transactions.iter().all(is_within),
            "a transaction is archived where no reader finds it"
        );
        let name = FileName {
            span,
            kind,
            bytes: weight(&transactions),
            tag: tag.to_owned(),
        };
        let record = |txn: Transaction| Record {
            commit: txn.commit.0,
            id: txn.id.to_bytes(),
            payload: txn.payload,
        };
        let records = transactions.into_iter().map(record).collect();
        self.write(&name, &Log { records }).await
    }

    /// Reads the transactions that committed after `after`, up to and including `until`, or up to
    /// the present end of the archive. Fails with [`Error::Gap`] instead of leaving any out.
    pub async fn transactions(&self, after: Timestamp, until: Option<Timestamp>) -> Result<Transactions> {
        let to = match until {
            Some(until) => until,
            None => self.head().await?,
        };
        Ok(Transactions::new(self, Span { from: after, to }, Vec::new()))
    }
}

/// The transactions of a span, in commit order, each once.
#[derive(Debug)]
pub struct Transactions {
    archive: Archive,
    /// The span that is not read yet.
    rest: Span,
    /// The files that cover it. Empty: they have to be listed.
    files: VecDeque<FileName>,
    read: VecDeque<Transaction>,
}

impl Transactions {
    pub(crate) fn new(archive: &Archive, span: Span, files: Vec<FileName>) -> Self {
        Self {
            archive: archive.clone(),
            rest: span,
            files: files.into(),
            read: VecDeque::new(),
        }
    }

    /// The end of the span. A later reader continues after it.
    pub fn until(&self) -> Timestamp {
        self.rest.to
    }

    /// The next transaction. `None` after the last one.
    pub async fn next(&mut self) -> Result<Option<Transaction>> {
        while self.read.is_empty() && self.rest.from < self.rest.to {
            self.read_more().await?;
        }
        Ok(self.read.pop_front())
    }

    /// All remaining transactions.
    pub async fn collect(mut self) -> Result<Vec<Transaction>> {
        while self.rest.from < self.rest.to {
            self.read_more().await?;
        }
        Ok(self.read.into())
    }

    fn read_more(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            for _ in 1..LISTINGS {
                match self.read_files().await {
                    Err(error) if error.may_be_race() => self.files.clear(),
                    done => return done,
                }
            }
            self.read_files().await
        })
    }

    async fn read_files(&mut self) -> Result<()> {
        let archive = &self.archive;
        if self.files.is_empty() {
            let contents = archive.list(&[Kind::Recent, Kind::Log], self.rest.from).await?;
            self.files = contents.cover(self.rest, |_| true)?.into();
        }
        let (mut paths, mut bytes) = (Vec::new(), 0_u64);
        for file in self.files.iter().take(READ_AHEAD.1) {
            paths.push((file.to_string(), file.span.to.min(self.rest.to)));
            bytes = bytes.saturating_add(file.bytes);
            if bytes >= READ_AHEAD.0 {
                break;
            }
        }
        let logs = try_join_all(paths.iter().map(|(path, _)| archive.read::<Log>(path))).await?;
        for ((path, to), log) in paths.into_iter().zip(logs) {
            let damaged = || Error::Damaged {
                file: archive.objects.describe(&path),
                what: "a transaction has no id".to_owned(),
            };
            // Files may overlap.
            let is_new = |record: &Record| self.rest.from.0 < record.commit && record.commit <= to.0;
            let transactions = log.records.into_iter().filter(is_new).map(|record| {
                let id = TxnId::from_slice(&record.id).ok_or_else(damaged)?;
                Ok(Transaction {
                    id,
                    commit: Timestamp(record.commit),
                    payload: record.payload,
                })
            });
            self.read.extend(transactions.collect::<Result<Vec<_>>>()?);
            self.rest.from = to;
            self.files.pop_front();
        }
        Ok(())
    }
}
