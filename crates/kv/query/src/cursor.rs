//! Reads some ranges of a scan from storage, page by page, and overlays the transaction's own
//! writes.
//!
//! Storage does not know the own writes, so it gets a program only for the keys up to the next one:
//!
//! ```text
//! keys      ─────────────w──w────w──────────────────────w───
//! requests  ├─ program ─┤├─ a page of rows ─┤├ program ┤├ …
//! ```

use std::collections::VecDeque;

use bytes::Bytes;
use meridian_rpc::error::KvResult;
use meridian_rpc::internal::{ScanKeys, ScannedPage};
use meridian_rpc::v1::{KeySpan, Row};
use meridian_rpc::{KvError, convert, predicate};
use meridian_types::mutation::PATHS;
use meridian_types::{Key, KeyRange, Timestamp};
use tokio::time::Instant;

use crate::buffer::Buffered;
use crate::deleted::{DeletedRanges, ScanPart};
use crate::leases::skip_records;
use crate::overlay::Overlay;
use crate::processor::Processor;
use crate::scan::ScanSpec;
use crate::shards::Shards;
use crate::trace::Span;
use crate::txn::Txn;

/// Most rows requested from storage beyond the limit, to replace rows that own writes hide.
const MAX_EXTRA_ROWS: u64 = 1_000;
/// Most further ranges in one request to storage. Those that a page does not reach are sent again.
const MAX_FURTHER: usize = 4_096;
/// After the first page of a program, each one may have so many times the rows of the last.
const PAGE_GROWTH: u64 = 4;

/// What the cursors of a scan share while they read a page.
pub(crate) struct Reading<'a> {
    pub(crate) txn: &'a Txn,
    pub(crate) spec: &'a ScanSpec,
    /// Whether the reads are checked at commit.
    pub(crate) checked: bool,
    /// What the transaction had deleted: storage is not asked for these keys.
    pub(crate) deleted: &'a DeletedRanges,
    pub(crate) processor: &'a Processor,
    pub(crate) at: Timestamp,
    pub(crate) deadline: Instant,
    pub(crate) span: &'a Span,
}

/// A position in ranges of keys, with what was read before it and not returned yet.
pub(crate) struct Cursor {
    overlay: Overlay,
    /// Where it began.
    pub(crate) first: Key,
    /// The keys of the current range that have not been read yet.
    rest: KeyRange,
    /// The ranges after it. Only forward scans without a limit have any.
    later: VecDeque<KeyRange>,
    /// The most rows of the next page; 0: as many as fit.
    page_rows: u64,
    /// Where storage has offered to divide `rest`, in ascending order.
    borders: VecDeque<Bytes>,
    /// It was divided at such a border.
    is_part: bool,
    /// Outputs of the program. They precede `rows`.
    pub(crate) outputs: Vec<Bytes>,
    /// How many rows the program has read since the last page was returned.
    pub(crate) evaluated: u64,
    pub(crate) rows: Vec<Row>,
    /// The number of rows read so far.
    pub(crate) found: u64,
    /// All rows have been read.
    pub(crate) read_all: bool,
}

impl Cursor {
    /// At the start of a scan. `own`: the writes in its ranges, in ascending order.
    pub(crate) fn new(spec: &ScanSpec, own: Vec<(Key, Buffered)>) -> Self {
        let mut ranges = spec.ranges().filter(|range| !range.is_empty()).cloned();
        let first = ranges.next();
        Self {
            page_rows: spec.first_page_rows,
            read_all: first.is_none(),
            ..Self::over(
                first.unwrap_or_default(),
                ranges.collect(),
                Overlay::new(own, spec.reverse),
            )
        }
    }

    fn over(rest: KeyRange, later: VecDeque<KeyRange>, overlay: Overlay) -> Self {
        Self {
            overlay,
            first: rest.start.clone(),
            rest,
            later,
            page_rows: 0,
            borders: VecDeque::new(),
            is_part: false,
            outputs: Vec::new(),
            evaluated: 0,
            rows: Vec::new(),
            found: 0,
            read_all: false,
        }
    }

    /// Gives the keys that other storage nodes hold to a new cursor, if there are any. Forwards.
    pub(crate) fn split_off(&mut self, shards: &Shards) -> Option<Self> {
        let border = shards.end_of_part(&self.rest.start).filter(|_| !self.read_all)?;
        self.split_at(border)
    }

    /// Whether storage has offered to read parts of it in parallel.
    pub(crate) fn has_parts(&self) -> bool {
        !self.read_all && !self.borders.is_empty()
    }

    /// Keeps the first of these parts, and gives all further keys to a new cursor.
    pub(crate) fn split_off_parts(&mut self) -> Option<Self> {
        let mut borders = std::mem::take(&mut self.borders);
        let border = Key(borders.pop_front()?);
        if border <= self.rest.start || !self.rest.contains(&border.0) {
            return None;
        }
        let mut next = self.split_at(&border)?;
        (self.is_part, next.is_part, next.borders) = (true, true, borders);
        tracing::trace!(target: PATHS, path = "scan-divided");
        Some(next)
    }

    fn split_at(&mut self, border: &Key) -> Option<Self> {
        let is_before = |range: &KeyRange| range.end.as_ref().is_some_and(|end| end <= border);
        let kept = match is_before(&self.rest) {
            true => self.later.partition_point(is_before),
            false => 0,
        };
        let mut later = self.later.split_off(kept);
        let mut next = match is_before(&self.rest) {
            true => later.pop_front()?,
            false => self.rest.clone(),
        };
        if next.start < *border {
            let before = KeyRange::new(std::mem::replace(&mut next.start, border.clone()), border.clone());
            match is_before(&self.rest) {
                true => self.later.push_back(before),
                false => self.rest = before,
            }
        }
        Some(Self::over(next, later, self.overlay.split_off(border)))
    }

    /// Forwards, once its outputs are returned: the first key that is not. `None`: it has ended.
    pub(crate) fn next_key(&self) -> Option<&Bytes> {
        let unread = (!self.read_all).then_some(&self.rest.start.0);
        self.rows.first().map(|row| &row.key).or(unread)
    }

    /// The same in reverse: the end of the keys that are not returned.
    pub(crate) fn end_of_rest(&self) -> Option<Bytes> {
        let unread = self.rest.end.clone().filter(|_| !self.read_all);
        let next = self.rows.first().map(|row| Key(row.key.clone()).successor());
        next.or(unread).map(|end| end.0)
    }

    /// Whether it has something to return.
    pub(crate) fn has_ready(&self) -> bool {
        !self.outputs.is_empty() || !self.rows.is_empty()
    }

    /// Whether it may prefetch more before what it has is returned.
    pub(crate) fn has_room(&self, page_bytes: usize) -> bool {
        !self.read_all
            && self.rows.is_empty()
            && self.outputs.iter().map(Bytes::len).sum::<usize>() < page_bytes
    }

    /// Reads one page from storage.
    pub(crate) async fn read(&mut self, reading: &Reading<'_>) -> KvResult<()> {
        let Reading { spec, processor, .. } = reading;
        let mut part = reading.deleted.next_part(&self.rest, spec.reverse);
        let mut page = if part.is_deleted {
            ScannedPage::default()
        } else {
            let request = self.request(&mut part.keys, reading);
            let storage = &processor.storage;
            let page = storage.scan(reading.at, request, reading.deadline, reading.span);
            page.await.map_err(|error| reading.txn.explain_staleness(error))?
        };
        if spec.skips_leases {
            skip_records(&mut page, spec.reverse);
        }
        self.borders = std::mem::take(&mut page.borders).into();
        self.page_rows = self.page_rows.saturating_mul(PAGE_GROWTH);
        let page = self.continue_after(part, page, spec.reverse);
        self.absorb(page, reading)
    }

    /// Storage can count only if no own write changes the result.
    fn counts_at_storage(&self, spec: &ScanSpec) -> bool {
        spec.count_only && self.overlay.len() == 0
    }

    /// Lets the scan continue after a part of it.
    fn continue_after(&self, part: ScanPart, page: ScannedPage, reverse: bool) -> ScannedPage {
        if page.more || part.keys == self.rest {
            return page;
        }
        let border = match reverse {
            true => Some(part.keys.start),
            false => part.keys.end,
        };
        ScannedPage {
            more: true,
            resume: border.unwrap_or_default().0,
            ..page
        }
    }

    /// The request for the next page. It may shorten `keys`.
    fn request(&self, keys: &mut KeyRange, reading: &Reading<'_>) -> ScanKeys {
        let spec = reading.spec;
        let has_program = !spec.program.is_empty() && self.overlay.next_key() != Some(&keys.start);
        let own_key = self.overlay.next_key().filter(|_| has_program);
        if let Some(key) = own_key.filter(|key| keys.contains(key.as_ref())) {
            keys.end = Some(key.clone());
        }
        let goes_on = *keys == self.rest && reading.deleted.is_empty();
        let further = self.later.iter().take(MAX_FURTHER).take_while(|range| {
            goes_on && own_key.is_none_or(|key| range.end.as_ref().is_some_and(|end| end <= key))
        });
        let further = further.cloned().map(convert::range_to_bytes);
        let (start, end) = convert::range_to_bytes(keys.clone());
        let own = u64::try_from(self.overlay.len()).unwrap_or(u64::MAX);
        let remaining = |limit: u64| (limit - self.found).saturating_add(own.min(MAX_EXTRA_ROWS));
        let row_keys = spec.row_keys.clone().unwrap_or_default();
        ScanKeys {
            start,
            end,
            row_prefix: row_keys.prefix,
            has_included: row_keys.has_included,
            is_part: self.is_part,
            limit: spec.limit.map_or(self.page_rows, remaining),
            reverse: spec.reverse,
            keys_only: spec.keys_only || spec.count_only,
            count_only: self.counts_at_storage(spec),
            predicates: spec.predicates.clone(),
            page_bytes: reading.processor.config.page_bytes as u64,
            further: further.map(|(start, end)| KeySpan { start, end }).collect(),
            program: if has_program {
                spec.program.clone()
            } else {
                Bytes::new()
            },
        }
    }

    /// Adds one page from storage: merges the own writes, applies the limit, and records what was
    /// read.
    fn absorb(&mut self, page: ScannedPage, reading: &Reading<'_>) -> KvResult<()> {
        let spec = reading.spec;
        for _ in 0..page.further_begun {
            let next = self.later.pop_front().ok_or_else(no_progress)?;
            reading.note_read(std::mem::replace(&mut self.rest, next))?;
        }
        let border = page.more.then_some(Key(page.resume));
        if let Some(border) = &border {
            self.check_progress(border, spec.reverse)?;
        }
        self.found += page.evaluated;
        let left = spec
            .limit
            .map_or(u64::MAX, |limit| limit.saturating_sub(self.found));
        let mut covered = self.covered(border.as_ref(), spec.reverse);
        let mut full = false;
        if self.counts_at_storage(spec) {
            self.found += page.count.min(left);
            full = page.count >= left;
        } else {
            let reached = border.as_ref().or(self.later.front().map(|next| &next.start));
            let mut rows = self
                .overlay
                .merge(page.rows, reached, |key, value| own_row(spec, key, value));
            if rows.len() as u64 >= left {
                full = true;
                rows.truncate(usize::try_from(left).unwrap_or(usize::MAX));
                // Keys beyond the last returned row do not influence the result, so they need no
                // check at commit.
                if let Some(last) = rows.last() {
                    covered = up_to(covered, Key(last.key.clone()), spec.reverse);
                }
            }
            self.found += rows.len() as u64;
            if !spec.count_only {
                debug_assert!(self.rows.is_empty(), "storage is asked only for lack of rows");
                self.outputs
                    .extend(Some(page.output).filter(|output| !output.is_empty()));
                self.evaluated += page.evaluated;
                self.rows = rows;
            }
        }
        reading.note_read(covered)?;
        self.read_all = full || !self.advance(border, spec.reverse);
        Ok(())
    }

    /// Moves to where a page has ended. Returns whether keys are left.
    fn advance(&mut self, border: Option<Key>, reverse: bool) -> bool {
        let has_border = border.is_some();
        match border {
            Some(border) if reverse => self.rest.end = Some(border),
            Some(border) => self.rest.start = border,
            None => {}
        }
        if has_border && !self.rest.is_empty() {
            return true;
        }
        self.later.pop_front().map(|next| self.rest = next).is_some()
    }

    /// Fails if a page made no progress, because the scan would never end.
    fn check_progress(&self, border: &Key, reverse: bool) -> KvResult<()> {
        let inside = *border >= self.rest.start && self.rest.end.as_ref().is_none_or(|end| border <= end);
        let stuck = if reverse {
            self.rest.end.as_ref() == Some(border)
        } else {
            *border == self.rest.start
        };
        if inside && !stuck {
            Ok(())
        } else {
            Err(no_progress())
        }
    }

    /// The keys of the current range that a page from storage covers.
    fn covered(&self, border: Option<&Key>, reverse: bool) -> KeyRange {
        let mut covered = self.rest.clone();
        match border {
            Some(border) if reverse => covered.start = border.clone(),
            Some(border) => covered.end = Some(border.clone()),
            None => {}
        }
        covered
    }
}

impl Reading<'_> {
    fn note_read(&self, keys: KeyRange) -> KvResult<()> {
        match self.checked {
            true => self.spec.note_read(self.txn, keys),
            false => Ok(()),
        }
    }
}

fn no_progress() -> KvError {
    KvError::internal("a storage node returned a page of a scan without progress")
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
