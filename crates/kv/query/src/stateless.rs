//! Reads keys without a transaction: the snapshot is only a timestamp. Storage keeps R4 and R5, as
//! for any read. A client's single reads come here, and the small reads of a local SQL engine.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use meridian_access::Rights;
use meridian_protocol::events;
use meridian_rpc::convert::range_to_bytes;
use meridian_rpc::direct::ValuesAt;
use meridian_rpc::error::KvResult;
use meridian_rpc::internal::ScanKeys;
use meridian_rpc::v1::{BeginRequest, GetResponse, ScanPage, ScanRequest};
use meridian_types::{CommitToken, Timestamp, TxnId};
use tokio::time::Instant;

use crate::client::Client;
use crate::processor::Processor;
use crate::scan::ScanSpec;
use crate::trace::Span;
use crate::txn::{Committed, check_keys, check_values, log_ended, log_first_start, present};

/// How long a read waits outside its session, whose end it would not notice. Its client must not
/// take the transaction for idle meanwhile.
const BRIEF_WAIT: Duration = Duration::from_secs(1);

impl Processor {
    /// Reads the present. The result is that of a transaction without writes.
    pub(crate) async fn read(
        &self,
        begin: &BeginRequest,
        keys: Vec<Bytes>,
        client: &Client,
        deadline: Instant,
    ) -> KvResult<(Vec<GetResponse>, Committed)> {
        let (txn, _slot) = self.admit_read(begin, client)?;
        check_keys(&keys, &client.rights)?;
        let start = present(self);
        let committed = settle(txn, start);
        let values = self.storage.get(start, keys, deadline, &Span::default()).await?;
        check_values(&values)?;
        Ok((values, committed))
    }

    /// Reads in the caller's task: the present, or the snapshot of an earlier answer. It never
    /// waits, so it takes no place among the open transactions and operations. `None`: it needs
    /// [`Self::read`], which also reports any error.
    pub(crate) fn read_now(
        &self,
        keys: &[Bytes],
        at: Option<Timestamp>,
        rights: &Rights,
    ) -> Option<ValuesAt> {
        check_keys(keys, rights).ok()?;
        let start = match at {
            Some(at) => at,
            None => self.start_now()?,
        };
        let values = self.storage.get_now(start, keys)?;
        check_values(&values).ok()?;
        if at.is_none() {
            self.figures.begun.fetch_add(1, Ordering::Relaxed);
        }
        let mut found = Vec::with_capacity(values.len());
        found.extend(values.into_iter().map(|got| got.value));
        Some((found, start))
    }

    /// Waits briefly where [`Self::read_now`] failed. A SQL session has one such read at a time,
    /// and the streams to storage limit their number.
    pub(crate) async fn read_soon(
        &self,
        keys: &[Bytes],
        at: Timestamp,
        rights: &Rights,
    ) -> Option<Vec<Option<Bytes>>> {
        check_keys(keys, rights).ok()?;
        let (deadline, span) = (Instant::now() + BRIEF_WAIT, Span::default());
        let values = self
            .storage
            .get_as(at, keys.to_vec(), deadline, &span, true)
            .await
            .inspect_err(|error| tracing::debug!(%error, "a read without a transaction failed"))
            .ok()?;
        check_values(&values).ok()?;
        let mut found = Vec::with_capacity(values.len());
        found.extend(values.into_iter().map(|got| got.value));
        Some(found)
    }

    /// Like [`Self::read_now`], for the first page of one range whose rows need no check or filter.
    pub(crate) fn scan_now(&self, request: ScanRequest, at: Timestamp, rights: &Rights) -> Option<ScanPage> {
        let spec = self.without_leases(ScanSpec::new(request).ok()?);
        let range = rights.scan(spec.range.clone()).ok()?;
        let is_plain = spec.further.is_empty() && spec.program.is_empty() && !spec.count_only;
        if !is_plain || spec.for_update || spec.skips_leases || range.is_empty() {
            return None;
        }
        if let Some(rows) = spec.row_range() {
            rights.change_tables().ok()?;
            rights.scan(rows).ok()?;
        }
        let (start, end) = range_to_bytes(range.clone());
        let row_keys = spec.row_keys.unwrap_or_default();
        let scan = ScanKeys {
            start,
            end,
            row_prefix: row_keys.prefix,
            has_included: row_keys.has_included,
            limit: spec.limit.unwrap_or(spec.first_page_rows),
            reverse: spec.reverse,
            keys_only: spec.keys_only,
            predicates: spec.predicates,
            page_bytes: self.config.page_bytes as u64,
            ..ScanKeys::default()
        };
        let page = self.storage.scan_now(at, &range, scan)?;
        let found = page.evaluated + page.rows.len() as u64;
        Some(ScanPage {
            last: !page.more || spec.limit.is_some_and(|limit| found >= limit),
            resume: page.resume,
            rows: page.rows,
            outputs: Vec::from_iter(Some(page.output).filter(|output| !output.is_empty())),
            evaluated: page.evaluated,
            ..ScanPage::default()
        })
    }

    /// A snapshot for a transaction that has no entry here yet.
    pub(crate) fn snapshot_now(&self, is_first: bool) -> Option<Timestamp> {
        let start = self.start_now()?;
        self.figures
            .begun
            .fetch_add(u64::from(is_first), Ordering::Relaxed);
        Some(start)
    }

    /// The present (R1), unless the node drains or distrusts its clock.
    fn start_now(&self) -> Option<Timestamp> {
        self.check_ready().ok()?;
        self.note_request();
        let start = present(self);
        // Only the trace checker needs an id.
        if tracing::event_enabled!(target: events::TARGET, tracing::Level::TRACE) {
            settle(self.retry.with_rng(|rng| self.env.new_txn_id(rng)), start);
        }
        Some(start)
    }
}

/// Logs a read as a whole transaction: nothing is left to decide once its snapshot is fixed (R7).
fn settle(txn: TxnId, start: Timestamp) -> Committed {
    let committed = Committed {
        commit: Timestamp::ZERO,
        token: CommitToken {
            txn,
            start,
            home: None,
        },
    };
    log_first_start(txn, start, true);
    log_ended(txn, start, &Ok(committed));
    committed
}
