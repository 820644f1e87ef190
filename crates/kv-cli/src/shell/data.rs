//! The commands that read and write keys, in the open transaction or in one of their own.

use meridian_client::{
    AtomicOperation, Execute, Expiry, Key, KvError, ScanOptions, Trace, Transaction, Txn, TxnOptions,
};

use super::{Shell, remark};
use crate::command::Scan;
use crate::failure::Failure;
use crate::output::Format;
use crate::text::escape;

impl Shell {
    pub(super) async fn get(&mut self, key: Key, for_update: bool) -> Result<(), Failure> {
        let mut trace = None;
        let value = match &self.open {
            Some(open) if for_update => open.txn.get_for_update(key.clone()).await?,
            Some(open) => open.txn.get(key.clone()).await?,
            None if for_update => {
                return Err(
                    Failure::failed("for update works only in a transaction").advise("open one with begin")
                );
            }
            None => {
                let executed = self.client.execute(&self.execute().get(key.clone())).await?;
                trace = executed.trace;
                let found = executed.values.into_iter().next().flatten();
                found.map(|found| found.value)
            }
        };
        self.print_snapshot_age();
        match value {
            Some(value) if self.printer.format() == Format::Raw => self.printer.raw(&value)?,
            Some(value) => {
                let mut rows = self.printer.rows(false);
                rows.row(key.as_ref(), &value)?;
                rows.finish()?;
            }
            None if self.printer.format() == Format::Raw => {
                return Err(Failure::failed(format!("{} has no value", escape(key.as_ref()))));
            }
            None => {
                remark(&format!("{} has no value", escape(key.as_ref())));
                self.printer.no_value(key.as_ref())?;
            }
        }
        self.print_trace(trace.as_ref())
    }

    pub(super) async fn put(
        &mut self,
        key: Key,
        value: Vec<u8>,
        expiry: Option<Expiry>,
    ) -> Result<(), Failure> {
        let Some(open) = &mut self.open else {
            let mut put = self.execute().put(key.clone(), value);
            if let Some(expiry) = expiry {
                put = put.expire(key, expiry);
            }
            return self.autocommit(&put).await;
        };
        open.txn.put(key.clone(), value).await?;
        open.writes += 1;
        if let Some(expiry) = expiry {
            // Set first, because ^C may end this command.
            let before = open.refusal.replace("a value has not got its expiry");
            open.txn.expire(key, expiry).await?;
            open.refusal = before;
        }
        Ok(())
    }

    pub(super) async fn atomic(
        &mut self,
        key: Key,
        operation: AtomicOperation,
        operand: i64,
    ) -> Result<(), Failure> {
        match &mut self.open {
            Some(open) => {
                match operation {
                    AtomicOperation::Add => open.txn.add(key, operand).await?,
                    AtomicOperation::Min => open.txn.min(key, operand).await?,
                    AtomicOperation::Max => open.txn.max(key, operand).await?,
                }
                open.writes += 1;
                Ok(())
            }
            None => {
                let execute = match operation {
                    AtomicOperation::Add => self.execute().add(key, operand),
                    AtomicOperation::Min => self.execute().min(key, operand),
                    AtomicOperation::Max => self.execute().max(key, operand),
                };
                self.autocommit(&execute).await
            }
        }
    }

    pub(super) async fn delete(&mut self, keys: Vec<Key>) -> Result<(), Failure> {
        match &mut self.open {
            Some(open) => {
                for key in keys {
                    open.txn.delete(key).await?;
                    open.writes += 1;
                }
                Ok(())
            }
            None => {
                let deletes = keys
                    .into_iter()
                    .fold(self.execute(), |execute, key| execute.delete(key));
                self.autocommit(&deletes).await
            }
        }
    }

    pub(super) async fn delete_range(&mut self, range: meridian_client::KeyRange) -> Result<(), Failure> {
        let mut trace = None;
        let deleted = match &mut self.open {
            Some(open) => {
                let deleted = delete_all(&open.txn, &range).await?;
                open.writes += deleted.unwrap_or(1);
                deleted
            }
            None => {
                let range = &range;
                let options = TxnOptions {
                    trace: self.traces,
                    ..TxnOptions::default()
                };
                let work = |txn: Txn| async move { Ok((delete_all(&txn, range).await?, txn)) };
                let (deleted, txn) = self.client.transact_with(options, work).await?;
                trace = txn.trace();
                deleted
            }
        };
        match deleted {
            Some(deleted) => self.printer.number("deleted", deleted)?,
            None => self.printer.word("deleted", "all")?,
        }
        self.print_trace(trace.as_ref())
    }

    pub(super) async fn scan(&mut self, scan: Scan) -> Result<(), Failure> {
        let options = ScanOptions {
            limit: scan.limit,
            reverse: scan.reverse,
            keys_only: scan.keys_only,
            ..ScanOptions::default()
        };
        // Dropping the transaction rolls it back, so keep it until all pages are read.
        let (txn, own) = self.reader().await?;
        let mut found = txn.scan(scan.range, options).await?;
        let mut rows = self.printer.rows(scan.keys_only);
        loop {
            let page = match found.next_page().await {
                Ok(page) => page,
                Err(error) => {
                    rows.finish()?;
                    return Err(Failure::from(error).advise("the rows above are incomplete"));
                }
            };
            if page.is_empty() {
                break;
            }
            page.iter()
                .try_for_each(|row| rows.row(row.key.as_ref(), &row.value))?;
        }
        rows.finish()?;
        self.print_snapshot_age();
        let trace = finish_reading(own).await?;
        self.print_trace(trace.as_ref())
    }

    pub(super) async fn count(&mut self, range: meridian_client::KeyRange) -> Result<(), Failure> {
        let (txn, own) = self.reader().await?;
        let count = txn.count(range).await?;
        let trace = finish_reading(own).await?;
        self.print_snapshot_age();
        self.printer.number("count", count)?;
        self.print_trace(trace.as_ref())
    }

    /// Prints the age of the snapshot, if the open transaction reads the past.
    fn print_snapshot_age(&self) {
        if let Some(snapshot) = self.open.as_ref().and_then(|open| open.txn.snapshot()) {
            remark(&format!("as of {}, {:?} ago", snapshot.timestamp, snapshot.age));
        }
    }

    /// A transaction in one call, traced if tracing is on.
    pub(super) fn execute(&self) -> Execute {
        if self.traces {
            Execute::new().traced()
        } else {
            Execute::new()
        }
    }

    /// Commits writes as a transaction of their own, and prints the result.
    pub(super) async fn autocommit(&mut self, writes: &Execute) -> Result<(), Failure> {
        let executed = self.client.execute(writes).await?;
        self.acknowledge(&executed.committed)?;
        self.print_trace(executed.trace.as_ref())
    }

    /// The transaction to read in: the open one, or a new one, which this command then owns.
    async fn reader(&self) -> Result<(Txn, Option<Transaction>), Failure> {
        if let Some(open) = &self.open {
            return Ok((Txn::clone(&open.txn), None));
        }
        let options = TxnOptions {
            trace: self.traces,
            ..TxnOptions::read_only()
        };
        let own = self.client.begin(options).await?;
        Ok((Txn::clone(&own), Some(own)))
    }
}

/// Ends a transaction that has only read. A traced one is committed, because the answer contains
/// the measurements.
async fn finish_reading(own: Option<Transaction>) -> Result<Option<Trace>, Failure> {
    let Some(txn) = own.filter(|txn| txn.trace().is_some()) else {
        return Ok(None);
    };
    let traced = Txn::clone(&txn);
    txn.commit().await?;
    Ok(traced.trace())
}

/// Deletes all keys of a range. Returns how many there were; `None` if there were too many to
/// count.
async fn delete_all(txn: &Txn, range: &meridian_client::KeyRange) -> meridian_client::Result<Option<u64>> {
    match txn.delete_range(range.clone()).await {
        Err(error) if matches!(error.kv(), Some(KvError::LimitExceeded { .. })) => {
            txn.clear_range(range.clone()).await?;
            Ok(None)
        }
        deleted => deleted.map(Some),
    }
}
