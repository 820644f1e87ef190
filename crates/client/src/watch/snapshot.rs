//! Reads the rows with which a watch begins.

use meridian_rpc::KvError;
use meridian_types::{KeyRange, Timestamp};
use tokio::time::sleep;

use super::RETRY_PAUSE;
use crate::client::Client;
use crate::error::Result;
use crate::options::{ScanOptions, TxnOptions};
use crate::resumable::{Resumable, ResumableScan};
use crate::scan::Row;

/// A scan of several ranges at one timestamp, which may take hours.
pub(super) struct SnapshotScan {
    /// Of the last range in `left`. It ends before its transaction.
    scan: Option<ResumableScan>,
    txn: Resumable,
    /// Descending.
    left: Vec<KeyRange>,
}

impl SnapshotScan {
    pub async fn begin(client: &Client, mut spans: Vec<KeyRange>, at: Timestamp) -> Result<Self> {
        spans.reverse();
        let txn = client.begin_resumable(TxnOptions::at(at)).await?;
        Ok(Self {
            scan: None,
            txn,
            left: spans,
        })
    }

    /// `None` after the last rows. Waits while the cluster is unavailable. Cancel safe.
    pub async fn next_rows(&mut self) -> Result<Option<Vec<Row>>> {
        while let Some(keys) = self.left.last().cloned() {
            match self.next_page(keys).await {
                Ok(rows) if rows.is_empty() => {}
                Ok(rows) => return Ok(Some(rows)),
                Err(error) if error.kv().is_some_and(is_temporary) => sleep(RETRY_PAUSE).await,
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    async fn next_page(&mut self, keys: KeyRange) -> Result<Vec<Row>> {
        let scan = match &mut self.scan {
            Some(scan) => scan,
            none => none.insert(self.txn.scan(keys, ScanOptions::default()).await?),
        };
        if let Some(page) = scan.next_page().await? {
            return Ok(page.rows);
        }
        self.scan = None;
        self.left.pop();
        Ok(Vec::new())
    }
}

fn is_temporary(error: &KvError) -> bool {
    matches!(
        error,
        KvError::Unavailable { .. }
            | KvError::Overloaded { .. }
            | KvError::DeadlineExceeded { .. }
            | KvError::Aborted { .. }
            | KvError::TransactionNotFound { .. }
    )
}
