//! Scans that continue in another transaction, after the last key that they have returned.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use meridian_rpc::convert::range_to_bytes;
use meridian_rpc::v1;
use meridian_types::{Key, KeyRange};

use super::Resumable;
use super::state::{Shared, Source, View, suspended};
use crate::error::Result;
use crate::options::ScanOptions;
use crate::ranges::{RangesPage, RangesRequest, RangesScan};
use crate::scan::Scan;
use crate::txn::Txn;

/// The pages of a scan of a [`Resumable`] transaction. It keeps its snapshot after a refresh, and
/// may be read on after an error.
pub struct ResumableScan {
    shared: Arc<Shared>,
    view: Arc<View>,
    /// Its number among the scans of a source.
    id: u64,
    source: Weak<Source>,
    request: Request,
    position: Position,
    /// How many rows it has returned.
    rows: u64,
    /// A page that was read without a transaction. `position` and `rows` include it.
    first_page: Option<RangesPage>,
}

enum Request {
    One(KeyRange, ScanOptions),
    Many(RangesRequest),
}

impl Request {
    /// `None` unless it has exactly one range.
    fn to_single(&self) -> Option<v1::ScanRequest> {
        match self {
            Self::One(range, _) if range.is_empty() => None,
            Self::One(range, options) => {
                let (start, end) = range_to_bytes(range.clone());
                Some(options.to_request(start, end))
            }
            Self::Many(request) => match &request.ranges[..] {
                [(start, end)] => Some(v1::ScanRequest {
                    start: start.clone(),
                    end: end.clone(),
                    for_update: request.for_update,
                    limit: request.limit,
                    reverse: request.reverse,
                    program: request.program.clone(),
                    first_page_rows: request.first_page_rows,
                    ..v1::ScanRequest::default()
                }),
                _ => None,
            },
        }
    }
}

/// Where a scan continues.
enum Position {
    Start,
    /// The first key of the rest, or in reverse the end of the rest.
    Border(Bytes),
    /// Only its open scan knows: it sees own writes, or the server is too old to tell.
    Unknown,
    End,
}

/// A scan in a query processor.
pub(super) enum OpenScan {
    One(Scan),
    Many(RangesScan),
}

impl Resumable {
    /// As [`Txn::scan`].
    pub async fn scan(&self, range: KeyRange, options: ScanOptions) -> Result<ResumableScan> {
        self.shared.note_readable(|| range.clone());
        self.start(options.for_update, Request::One(range, options)).await
    }

    /// As [`Txn::scan_ranges`].
    pub async fn scan_ranges(&self, request: RangesRequest) -> Result<ResumableScan> {
        self.start(request.for_update, Request::Many(request)).await
    }

    async fn start(&self, for_update: bool, request: Request) -> Result<ResumableScan> {
        if for_update {
            self.attach().await?;
        }
        let (id, view, deferred) = {
            let mut state = self.shared.lock();
            state.next_scan += 1;
            (state.next_scan, state.view.clone(), state.deferred_snapshot())
        };
        let mut scan = ResumableScan {
            shared: self.shared.clone(),
            view,
            id,
            source: Weak::new(),
            request,
            position: Position::Start,
            rows: 0,
            first_page: None,
        };
        let first = deferred.and_then(|(reads, at)| reads.scan(scan.request.to_single()?, at));
        if let Some(page) = first {
            scan.rows = page.rows.len() as u64 + page.evaluated;
            scan.position = match page.last {
                true => Position::End,
                false => Position::Border(page.resume.clone()),
            };
            scan.first_page = Some(RangesPage::of(page));
            // A loop of such scans would never yield otherwise.
            tokio::task::coop::consume_budget().await;
            return Ok(scan);
        }
        let mut retries = None;
        loop {
            let source = self.shared.source(&scan.view, true).await?;
            match scan.open(&source.txn).await {
                Ok(open) => {
                    if self.shared.lock().is_attached {
                        scan.position = Position::Unknown;
                    }
                    scan.park(&source, open);
                    return Ok(scan);
                }
                Err(error) => Box::pin(self.shared.recover(&source, error, &mut retries)).await?,
            }
        }
    }
}

impl ResumableScan {
    /// The next page, which may be empty; `None` after the last.
    pub async fn next_page(&mut self) -> Result<Option<RangesPage>> {
        if let Some(page) = self.first_page.take() {
            return Ok(Some(page));
        }
        let (shared, mut retries) = (self.shared.clone(), None);
        while !matches!(self.position, Position::End) {
            let (source, open) = match (self.unpark(), &self.position) {
                (Some((source, open)), _) => (source, Some(open)),
                (None, Position::Unknown) => return Err(suspended()),
                (None, _) => (shared.source(&self.view, false).await?, None),
            };
            match self.receive(&source, open).await {
                Ok(None) => self.position = Position::End,
                Ok(Some((open, page))) if shared.accepts(&self.view, &source, page.snapshot) => {
                    self.advance(&open, &page);
                    if !matches!(self.position, Position::End) {
                        self.park(&source, open);
                    }
                    return Ok(Some(RangesPage::of(page)));
                }
                Ok(_) => {}
                Err(error) => Box::pin(shared.recover(&source, error, &mut retries)).await?,
            }
        }
        Ok(None)
    }

    /// `None`: no range has keys.
    async fn receive(
        &self,
        source: &Source,
        open: Option<OpenScan>,
    ) -> Result<Option<(OpenScan, v1::ScanPage)>> {
        let mut open = match open {
            Some(open) => open,
            None => Box::pin(self.open(&source.txn)).await?,
        };
        let page = match &mut open {
            OpenScan::One(scan) => scan.receive().await?,
            OpenScan::Many(scan) => match scan.receive().await? {
                Some(page) => page,
                None => return Ok(None),
            },
        };
        Ok(Some((open, page)))
    }

    /// Begins to scan the rest.
    async fn open(&self, txn: &Txn) -> Result<OpenScan> {
        let border = match &self.position {
            Position::Border(border) => Some(border),
            _ => None,
        };
        match &self.request {
            Request::One(range, options) => {
                let (mut range, mut options) = (range.clone(), options.clone());
                match border.cloned().map(Key) {
                    Some(border) if options.reverse => range.end = Some(border),
                    Some(border) => range.start = border,
                    None => {}
                }
                options.limit = options.limit.map(|limit| limit.saturating_sub(self.rows));
                txn.scan(range, options).await.map(OpenScan::One)
            }
            Request::Many(request) => {
                let mut request = request.clone();
                request.limit = request.limit.saturating_sub(self.rows);
                if let Some(border) = border.filter(|_| request.reverse) {
                    request
                        .ranges
                        .iter_mut()
                        .for_each(|(_, end)| *end = border.clone());
                } else if let Some(border) = border {
                    // Ranges before the resume key become empty, and are left out.
                    let passed = request.ranges.iter_mut().filter(|(start, _)| start < border);
                    passed.for_each(|(start, _)| *start = border.clone());
                }
                txn.scan_ranges(request).await.map(OpenScan::Many)
            }
        }
    }

    fn advance(&mut self, open: &OpenScan, page: &v1::ScanPage) {
        self.rows += page.rows.len() as u64 + page.evaluated;
        let (is_reverse, limit) = match &self.request {
            Request::One(_, options) => (options.reverse, options.limit),
            Request::Many(request) => (request.reverse, Some(request.limit)),
        };
        let (is_finished, next_range) = match open {
            OpenScan::One(scan) => (scan.is_finished(), None),
            OpenScan::Many(scan) => scan.progress(),
        };
        let is_full = limit.is_some_and(|limit| (1..=self.rows).contains(&limit));
        self.position = match (next_range.filter(|_| is_finished), page.rows.last()) {
            (None, _) if is_finished || is_full => Position::End,
            _ if matches!(self.position, Position::Unknown) => return,
            (Some(start), _) => Position::Border(start.clone()),
            _ if !page.resume.is_empty() => Position::Border(page.resume.clone()),
            (_, Some(last)) if is_reverse => Position::Border(last.key.clone()),
            (_, Some(last)) => Position::Border(Key(last.key.clone()).successor().0),
            _ if page.outputs.is_empty() => return,
            _ => Position::Unknown,
        };
    }

    fn park(&mut self, source: &Arc<Source>, open: OpenScan) {
        source.scans.lock().insert(self.id, open);
        self.source = Arc::downgrade(source);
    }

    fn unpark(&mut self) -> Option<(Arc<Source>, OpenScan)> {
        let source = std::mem::take(&mut self.source).upgrade()?;
        let open = source.scans.lock().remove(&self.id)?;
        Some((source, open))
    }
}

impl Drop for ResumableScan {
    fn drop(&mut self) {
        // The scan ends before its transaction.
        if let Some((_source, open)) = self.unpark() {
            drop(open);
        }
    }
}

impl std::fmt::Debug for ResumableScan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ResumableScan")
            .field("rows", &self.rows)
            .finish_non_exhaustive()
    }
}
