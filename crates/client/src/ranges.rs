//! Scans of many ranges, with a program that is pushed down to the storage nodes. SQL engines use
//! them.

use std::collections::VecDeque;

use bytes::Bytes;
use meridian_rpc::v1::{KeySpan, ScanPage};
use meridian_types::limits::{MAX_BATCH_KEYS, MAX_SCAN_RANGE_BYTES};

use crate::error::Result;
use crate::options::ScanOptions;
use crate::scan::{Row, Scan};
use crate::txn::Txn;

/// What [`Txn::scan_ranges`] reads.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RangesRequest {
    /// The first key and the end of each range. They are ascending and disjoint.
    pub ranges: Vec<(Bytes, Bytes)>,
    /// Check at commit that no other transaction has written in the ranges since the snapshot.
    pub for_update: bool,
    /// What storage nodes may compute from the rows, in the format of the SQL engine. Empty:
    /// nothing. Needs [`Builder::changes_tables`](crate::Builder::changes_tables).
    pub program: Bytes,
    /// The first page needs only so many rows, and the next ones grow. 0: pages are full.
    pub first_page_rows: u64,
    /// The most rows, including those that the program reads; 0: all. Only for a single range, and
    /// with no program but one that looks up the rows of index entries.
    pub limit: u64,
    /// Begin at the end. With the same restrictions.
    pub reverse: bool,
}

/// A page of [`RangesScan`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RangesPage {
    /// What the program has computed from some rows.
    pub outputs: Vec<Bytes>,
    /// The rows that follow after those, and that the program has not seen.
    pub rows: Vec<Row>,
    /// How many rows the program has read for this page. 0 from older servers.
    pub evaluated: u64,
}

impl RangesPage {
    pub(crate) fn of(page: ScanPage) -> Self {
        Self {
            outputs: page.outputs,
            rows: page.rows.into_iter().map(Row::from).collect(),
            evaluated: page.evaluated,
        }
    }
}

/// The pages of many ranges, in the order of their keys. Made by [`Txn::scan_ranges`].
pub struct RangesScan {
    txn: Txn,
    /// Without its ranges.
    request: RangesRequest,
    /// The ranges that `scan` is not known to read.
    left: VecDeque<(Bytes, Bytes)>,
    scan: Option<Scan>,
    /// How many of `left` were sent as further ranges. An older server ignores them.
    unconfirmed: usize,
    max_further: usize,
}

impl Txn {
    /// The rows of many ranges, with few requests. It reads what a [`Self::scan`] of each would.
    pub async fn scan_ranges(&self, mut request: RangesRequest) -> Result<RangesScan> {
        let ranges = std::mem::take(&mut request.ranges).into_iter();
        let mut scan = RangesScan {
            txn: self.clone(),
            request,
            left: ranges
                .filter(|(start, end)| end.is_empty() || start < end)
                .collect(),
            scan: None,
            unconfirmed: 0,
            max_further: MAX_BATCH_KEYS,
        };
        scan.start_next().await?;
        Ok(scan)
    }
}

impl RangesScan {
    /// The next page, which may be empty; `None` after the last.
    pub async fn next_page(&mut self) -> Result<Option<RangesPage>> {
        Ok(self.receive().await?.map(RangesPage::of))
    }

    /// Whether the ranges that were requested are read, and the first key of the others.
    pub(crate) fn progress(&self) -> (bool, Option<&Bytes>) {
        let is_finished = self.scan.as_ref().is_none_or(Scan::is_finished);
        (is_finished, self.left.front().map(|(start, _)| start))
    }

    pub(crate) async fn receive(&mut self) -> Result<Option<ScanPage>> {
        if self.scan.as_ref().is_some_and(Scan::is_finished) {
            self.start_next().await?;
        }
        let Some(scan) = &mut self.scan else {
            return Ok(None);
        };
        let page = scan.receive().await?;
        match std::mem::take(&mut self.unconfirmed) {
            0 => {}
            sent if page.reads_further => drop(self.left.drain(..sent)),
            _ => self.max_further = 0,
        }
        Ok(Some(page))
    }

    async fn start_next(&mut self) -> Result<()> {
        self.scan = None;
        let Some((start, end)) = self.left.pop_front() else {
            return Ok(());
        };
        let mut request = ScanOptions::default().to_request(start, end);
        let mut bytes = 0;
        let further = self
            .left
            .iter()
            .take(self.max_further)
            .take_while(|(start, end)| {
                bytes += start.len() + end.len();
                bytes <= MAX_SCAN_RANGE_BYTES
            });
        request.further = further
            .cloned()
            .map(|(start, end)| KeySpan { start, end })
            .collect();
        request.for_update = self.request.for_update;
        (request.limit, request.reverse) = (self.request.limit, self.request.reverse);
        // A server of another process may be older, and refuse a program in such a scan.
        if (request.limit == 0 && !request.reverse) || self.txn.open.session.is_local() {
            request.program = self.request.program.clone();
        }
        request.first_page_rows = self.request.first_page_rows;
        self.unconfirmed = request.further.len();
        self.scan = Some(self.txn.start_scan(request).await?);
        Ok(())
    }
}

impl std::fmt::Debug for RangesScan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RangesScan")
            .field("scan", &self.scan)
            .finish_non_exhaustive()
    }
}
