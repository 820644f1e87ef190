//! Scans a range for a transaction, page by page.
//!
//! A scan sees the transaction's own writes as they were when it began. Later writes and snapshots
//! do not affect it.

use std::sync::Arc;

use bytes::Bytes;
use meridian_rpc::error::KvResult;
use meridian_rpc::internal::{ScanKeys, ScannedPage};
use meridian_rpc::v1::hop::Kind;
use meridian_rpc::v1::{Predicate, Row, ScanPage, ScanRequest};
use meridian_rpc::{KvError, convert, predicate};
use meridian_types::{Key, KeyRange};
use tokio::time::Instant;

use crate::budget::Reservation;
use crate::buffer::{Buffered, ENTRY_OVERHEAD, check_bound};
use crate::deleted::{DeletedRanges, ScanPart};
use crate::overlay::Overlay;
use crate::processor::Processor;
use crate::txn::{SnapshotRef, Txn};

/// Estimated bytes of a row in a message besides its key and value.
const ROW_OVERHEAD: usize = 16;
/// Most rows requested from storage beyond the limit, to replace rows that own writes hide.
const MAX_EXTRA_ROWS: u64 = 1_000;

/// The parameters of a scan.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScanSpec {
    pub(crate) range: KeyRange,
    /// Most rows; `None`: no limit.
    pub(crate) limit: Option<u64>,
    pub(crate) reverse: bool,
    pub(crate) keys_only: bool,
    pub(crate) count_only: bool,
    pub(crate) predicates: Vec<Predicate>,
    pub(crate) for_update: bool,
    /// The commit checks the range, and storage is not asked.
    pub(crate) check_only: bool,
}

impl ScanSpec {
    /// Reads and checks a request.
    pub(crate) fn new(request: ScanRequest) -> KvResult<Self> {
        check_bound(&request.start)?;
        check_bound(&request.end)?;
        check_bound(&request.prefix)?;
        predicate::check(&request.predicates)?;
        if request.check_only && !(request.for_update && request.count_only) {
            return Err(KvError::invalid(
                "a scan with check_only needs for_update and count_only",
            ));
        }
        Ok(Self {
            range: requested_range(request.start, request.end, request.prefix),
            limit: (request.limit > 0).then_some(request.limit),
            reverse: request.reverse,
            keys_only: request.keys_only,
            count_only: request.count_only,
            predicates: request.predicates,
            for_update: request.for_update,
            check_only: request.check_only,
        })
    }
}

/// The keys that a request names with a start, an end and a prefix.
pub(crate) fn requested_range(start: Bytes, end: Bytes, prefix: Bytes) -> KeyRange {
    let range = convert::range_from_bytes(start, end);
    if prefix.is_empty() {
        return range;
    }
    let nothing = || KeyRange::new(Key::default(), Key::default());
    let with_prefix = KeyRange::prefix(Key(prefix));
    range.intersection(&with_prefix).unwrap_or_else(nothing)
}

/// An open scan.
pub(crate) struct Scan {
    txn: Arc<Txn>,
    snapshot: SnapshotRef,
    spec: ScanSpec,
    /// Whether its reads are checked at commit.
    checked: bool,
    overlay: Overlay,
    /// What the transaction had deleted: storage is not asked for these keys.
    deleted: DeletedRanges,
    /// The keys that have not been read yet.
    rest: KeyRange,
    /// Rows that were read but not returned yet.
    ready: Vec<Row>,
    /// The number of rows read so far.
    found: u64,
    /// The number of rows returned so far, or counted if `count_only`.
    handed_out: u64,
    /// All rows have been read.
    read_all: bool,
    _held: Reservation,
}

impl Scan {
    /// Creates a scan over the transaction's current writes. `held` must cover
    /// [`Self::held_bytes`].
    pub(crate) fn new(
        txn: Arc<Txn>,
        snapshot: SnapshotRef,
        spec: ScanSpec,
        checked: bool,
        (own, deleted): (Vec<(Key, Buffered)>, DeletedRanges),
        held: Reservation,
    ) -> Self {
        Self {
            overlay: Overlay::new(own, spec.reverse),
            deleted,
            rest: spec.range.clone(),
            read_all: spec.range.is_empty(),
            txn,
            snapshot,
            spec,
            checked,
            ready: Vec::new(),
            found: 0,
            handed_out: 0,
            _held: held,
        }
    }

    /// Estimated memory of a scan over this many own writes. It shares their payloads with the
    /// transaction.
    pub(crate) fn held_bytes(own: usize) -> usize {
        own * ENTRY_OVERHEAD
    }

    /// Returns the next page. Only the last page may be empty. A scan that only counts has one
    /// page.
    pub(crate) async fn next_page(&mut self, processor: &Processor, deadline: Instant) -> KvResult<ScanPage> {
        let _busy = self.txn.enter()?;
        // The user may have lost the permission since the scan began.
        self.txn.rights.still_reads(&self.spec.range)?;
        let span = self.txn.span(Kind::ScanPage);
        let range = &self.spec.range;
        let at = self
            .txn
            .start(&self.snapshot, processor, || range.clone(), deadline, &span)
            .await?;
        if self.spec.check_only && !self.read_all {
            self.txn.note_read(self.rest.clone())?;
            self.read_all = true;
        }
        while !self.read_all && (self.spec.count_only || self.ready.is_empty()) {
            let part = self.deleted.next_part(&self.rest, self.spec.reverse);
            let page = if part.is_deleted {
                ScannedPage::default()
            } else {
                let request = self.request(&part.keys, processor.config.page_bytes);
                let page = processor.storage.scan(at, request, deadline, &span).await;
                page.map_err(|error| self.txn.explain_staleness(error))?
            };
            let page = self.continue_after(part, page);
            self.absorb(page)?;
        }
        // If the transaction has ended meanwhile, its reads must fail.
        self.txn.check_open()?;
        Ok(ScanPage {
            snapshot: self.txn.snapshot(&self.snapshot, processor),
            ..self.hand_out(processor.config.page_bytes)
        })
    }

    /// Storage can count only if no own write changes the result.
    fn counts_at_storage(&self) -> bool {
        self.spec.count_only && self.overlay.len() == 0
    }

    /// Lets the scan continue after a part of it.
    fn continue_after(&self, part: ScanPart, page: ScannedPage) -> ScannedPage {
        if page.more || part.keys == self.rest {
            return page;
        }
        let border = match self.spec.reverse {
            true => Some(part.keys.start),
            false => part.keys.end,
        };
        ScannedPage {
            more: true,
            resume: border.unwrap_or_default().0,
            ..page
        }
    }

    fn request(&self, keys: &KeyRange, page_bytes: usize) -> ScanKeys {
        let (start, end) = convert::range_to_bytes(keys.clone());
        let own = u64::try_from(self.overlay.len()).unwrap_or(u64::MAX);
        let remaining = |limit: u64| (limit - self.found).saturating_add(own.min(MAX_EXTRA_ROWS));
        ScanKeys {
            start,
            end,
            limit: self.spec.limit.map_or(0, remaining),
            reverse: self.spec.reverse,
            keys_only: self.spec.keys_only || self.spec.count_only,
            count_only: self.counts_at_storage(),
            predicates: self.spec.predicates.clone(),
            page_bytes: page_bytes as u64,
        }
    }

    /// Adds one page from storage: merges the own writes, applies the limit, and records what was
    /// read.
    fn absorb(&mut self, page: ScannedPage) -> KvResult<()> {
        let border = page.more.then_some(Key(page.resume));
        if let Some(border) = &border {
            self.check_progress(border)?;
        }
        let left = self.spec.limit.map_or(u64::MAX, |limit| limit - self.found);
        let mut covered = self.covered(border.as_ref());
        let mut full = false;
        if self.counts_at_storage() {
            self.found += page.count.min(left);
            full = page.count >= left;
        } else {
            let spec = &self.spec;
            let mut rows = self
                .overlay
                .merge(page.rows, border.as_ref(), |key, value| own_row(spec, key, value));
            if rows.len() as u64 >= left {
                full = true;
                rows.truncate(usize::try_from(left).unwrap_or(usize::MAX));
                // Keys beyond the last returned row do not influence the result, so they need no
                // check at commit.
                if let Some(last) = rows.last() {
                    covered = up_to(covered, Key(last.key.clone()), self.spec.reverse);
                }
            }
            self.found += rows.len() as u64;
            if !self.spec.count_only {
                debug_assert!(self.ready.is_empty(), "storage is asked only for lack of rows");
                self.ready = rows;
            }
        }
        if self.checked {
            self.txn.note_read(covered)?;
        }
        self.read_all = full || border.is_none();
        if let Some(border) = border {
            if self.spec.reverse {
                self.rest.end = Some(border);
            } else {
                self.rest.start = border;
            }
            self.read_all |= self.rest.is_empty();
        }
        Ok(())
    }

    /// Fails if a page made no progress, because the scan would never end.
    fn check_progress(&self, border: &Key) -> KvResult<()> {
        let inside = *border >= self.rest.start && self.rest.end.as_ref().is_none_or(|end| border <= end);
        let stuck = if self.spec.reverse {
            self.rest.end.as_ref() == Some(border)
        } else {
            *border == self.rest.start
        };
        if inside && !stuck {
            return Ok(());
        }
        Err(KvError::internal(
            "a storage node returned a page of a scan without progress",
        ))
    }

    /// The keys that a page from storage covers.
    fn covered(&self, border: Option<&Key>) -> KeyRange {
        let mut covered = self.rest.clone();
        match border {
            Some(border) if self.spec.reverse => covered.start = border.clone(),
            Some(border) => covered.end = Some(border.clone()),
            None => {}
        }
        covered
    }

    fn hand_out(&mut self, page_bytes: usize) -> ScanPage {
        let mut bytes = 0;
        let fitting = self.ready.iter().take_while(|row| {
            let has_room = bytes < page_bytes;
            bytes += row.key.len() + row.value.len() + ROW_OVERHEAD;
            has_room
        });
        // Usually all fit, and the page from storage is handed on as it is.
        let rest = self.ready.split_off(fitting.count());
        let rows = std::mem::replace(&mut self.ready, rest);
        if self.spec.count_only {
            self.handed_out = self.found;
        } else {
            self.handed_out += rows.len() as u64;
        }
        ScanPage {
            rows,
            count: self.handed_out,
            last: self.read_all && self.ready.is_empty(),
            snapshot: None,
        }
    }
}

/// The part of a range that a scan has covered when it returns `last`.
fn up_to(range: KeyRange, last: Key, reverse: bool) -> KeyRange {
    if reverse {
        KeyRange { start: last, ..range }
    } else {
        KeyRange {
            end: Some(last.successor()),
            ..range
        }
    }
}

/// The row of an own write, if it passes the scan's predicates.
fn own_row(spec: &ScanSpec, key: &Key, value: &Bytes) -> Option<Row> {
    predicate::all_hold(&spec.predicates, value).then(|| Row {
        key: key.0.clone(),
        value: if spec.keys_only || spec.count_only {
            Bytes::new()
        } else {
            value.clone()
        },
        timestamp: 0,
    })
}
