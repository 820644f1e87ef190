//! Merges the writes of a buffer and of layers into the scans of the store.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use meridian_sql_ir::store::{
    KeyValue, Pages, ProgramPage, ProgramPages, ProgramScan, Scan, Transaction, pause,
};
use meridian_sql_types::SqlResult;
use meridian_types::limits::SCAN_PAGE_BYTES;

use crate::block::Version;
use crate::buffer::{Mark, Reading, Visibility};
use crate::merge::Merge;
use crate::{Span, successor};

const PAGE_ROWS: usize = 1_024;
/// With more writes in its ranges, a scan is not pushed down: each costs a round trip.
const MAX_PROGRAM_WRITES: usize = 32;
/// It has an interrupt point after so many keys.
const KEYS_PER_PAUSE: usize = 2_048;

/// The visible write of each key in some ranges.
pub(crate) struct Writes {
    merge: Merge,
    visibility: Visibility,
    _mark: Option<Arc<Mark>>,
    /// The ranges that remain, if there are gaps between them.
    ranges: VecDeque<Span>,
    versions: Vec<Version>,
    passed: usize,
}

/// The range from the first key of ascending ranges to their end.
pub(crate) fn hull(ranges: &[Span]) -> Span {
    let bounds = ranges.first().zip(ranges.last());
    bounds.map_or_else(Span::default, |(first, last)| (first.0.clone(), last.1.clone()))
}

impl Writes {
    /// Several ranges must ascend, and be read forward.
    pub(crate) fn new(reading: Reading, ranges: &[Span], is_reverse: bool) -> Self {
        Self {
            merge: Merge::new(reading.sources, &hull(ranges), is_reverse),
            visibility: reading.visibility,
            _mark: reading.mark,
            ranges: if ranges.len() > 1 {
                ranges.iter().cloned().collect()
            } else {
                VecDeque::new()
            },
            versions: Vec::new(),
            passed: 0,
        }
    }

    /// Skips the keys before this one. Only forward.
    pub(crate) fn seek(&mut self, start: &Bytes) {
        self.merge.seek(start);
    }

    pub(crate) async fn next(&mut self) -> SqlResult<Option<(Bytes, Version)>> {
        loop {
            self.passed += 1;
            if self.passed.is_multiple_of(KEYS_PER_PAUSE) {
                pause().await;
            }
            let Some(key) = self.merge.next(&mut self.versions).await? else {
                return Ok(None);
            };
            while self.ranges.front().is_some_and(|(_, end)| *end <= key) {
                self.ranges.pop_front();
            }
            if let Some((start, _)) = self.ranges.front().filter(|(start, _)| key < *start) {
                self.merge.seek(start);
            } else if let Some(version) = self.visibility.resolve(&self.versions) {
                return Ok(Some((key, version)));
            }
        }
    }
}

/// A scan with a limit, which goes on if tombstones have hidden some of its rows.
struct Continued {
    txn: Arc<dyn Transaction>,
    /// Begins after the rows that were read.
    scan: Scan,
    pages: Box<dyn Pages>,
    read: u64,
}

impl Pages for Continued {
    fn next(&mut self) -> BoxFuture<'_, SqlResult<Vec<KeyValue>>> {
        async move {
            if self.read >= self.scan.limit && self.scan.start < self.scan.end {
                let limit = self.scan.limit.saturating_mul(4);
                self.pages = self
                    .txn
                    .scan(Scan {
                        limit,
                        ..self.scan.clone()
                    })
                    .await?;
                (self.scan.limit, self.read) = (limit, 0);
            }
            let page = self.pages.next().await?;
            self.read += page.len() as u64;
            match page.last() {
                Some((key, _)) if self.scan.reverse => self.scan.end = key.clone(),
                Some((key, _)) => self.scan.start = successor(key),
                None => {}
            }
            Ok(page)
        }
        .boxed()
    }
}

/// The rows of a scan under writes.
pub(crate) struct Overlay {
    /// `None` after its last page.
    under: Option<Box<dyn Pages>>,
    rows: VecDeque<KeyValue>,
    /// `None` after the last one.
    writes: Option<Writes>,
    write: Option<(Bytes, Version)>,
    is_reverse: bool,
    remaining: u64,
    page: Vec<KeyValue>,
}

impl Overlay {
    pub(crate) async fn of_scan(txn: &Arc<dyn Transaction>, scan: Scan, reading: Reading) -> SqlResult<Self> {
        let (is_reverse, limit) = (scan.reverse, scan.limit);
        let writes = Writes::new(reading, &[(scan.start.clone(), scan.end.clone())], is_reverse);
        let mut pages = txn.scan(scan.clone()).await?;
        if limit > 0 {
            let (txn, read) = (txn.clone(), 0);
            pages = Box::new(Continued {
                txn,
                scan,
                pages,
                read,
            });
        }
        Ok(Self {
            is_reverse,
            remaining: if limit > 0 { limit } else { u64::MAX },
            ..Self::new(pages, writes)
        })
    }

    pub(crate) fn new(under: Box<dyn Pages>, writes: Writes) -> Self {
        Self {
            under: Some(under),
            rows: VecDeque::new(),
            writes: Some(writes),
            write: None,
            is_reverse: false,
            remaining: u64::MAX,
            page: Vec::new(),
        }
    }

    async fn next_page(&mut self) -> SqlResult<Vec<KeyValue>> {
        let mut bytes = 0;
        while self.remaining > 0 && self.page.len() < PAGE_ROWS && bytes < SCAN_PAGE_BYTES {
            if let Some(under) = self.under.as_mut().filter(|_| self.rows.is_empty()) {
                if !self.page.is_empty() {
                    // The reader may need no more.
                    break;
                }
                self.rows = under.next().await?.into();
                self.under.take_if(|_| self.rows.is_empty());
            }
            if let Some(writes) = self.writes.as_mut().filter(|_| self.write.is_none()) {
                self.write = writes.next().await?;
                self.writes.take_if(|_| self.write.is_none());
            }
            let stored = self.rows.front().map(|(key, _)| key);
            let is_next = |(key, _): &mut (Bytes, Version)| {
                stored.is_none_or(|stored| {
                    if self.is_reverse {
                        *key >= *stored
                    } else {
                        *key <= *stored
                    }
                })
            };
            let row = match self.write.take_if(is_next) {
                Some((key, version)) => {
                    if stored == Some(&key) {
                        self.rows.pop_front();
                    }
                    version.value.map(|value| (key, value))
                }
                None if stored.is_none() => break,
                None => self.rows.pop_front(),
            };
            if let Some(row) = row {
                bytes += row.0.len() + row.1.len();
                self.remaining -= 1;
                self.page.push(row);
            }
        }
        Ok(std::mem::take(&mut self.page))
    }
}

impl Pages for Overlay {
    fn next(&mut self) -> BoxFuture<'_, SqlResult<Vec<KeyValue>>> {
        self.next_page().boxed()
    }
}

/// A scan with a program that goes around a few writes, which storage does not know.
pub(crate) struct Interleaved {
    txn: Arc<dyn Transaction>,
    /// Has the ranges that are not begun.
    scan: ProgramScan,
    pages: Option<Box<dyn ProgramPages>>,
    writes: VecDeque<(Bytes, Version)>,
}

/// Removes the ranges before a key and returns them. The key itself is in neither part.
fn split_ranges(ranges: &mut Vec<Span>, key: &Bytes) -> Vec<Span> {
    let mut before: Vec<Span> = ranges
        .drain(..ranges.partition_point(|(_, end)| end <= key))
        .collect();
    if let Some((start, _)) = ranges.first_mut().filter(|(start, _)| start <= key) {
        before.push((std::mem::replace(start, successor(key)), key.clone()));
    }
    before
}

impl Interleaved {
    /// `None`: there are too many writes.
    pub(crate) async fn begin(
        txn: &Arc<dyn Transaction>,
        scan: ProgramScan,
        reading: Reading,
    ) -> SqlResult<Option<Self>> {
        let (mut all, mut writes) = (Writes::new(reading, &scan.ranges, false), VecDeque::new());
        while let Some(write) = all.next().await? {
            if writes.len() == MAX_PROGRAM_WRITES {
                return Ok(None);
            }
            writes.push_back(write);
        }
        Ok(Some(Self {
            txn: txn.clone(),
            scan,
            pages: None,
            writes,
        }))
    }

    /// Begins to scan the keys before the next write.
    async fn begin_part(&mut self) -> SqlResult<()> {
        let mut later = self.scan.ranges.clone();
        let mut ranges = match self.writes.front() {
            Some((key, _)) => split_ranges(&mut later, key),
            None => std::mem::take(&mut later),
        };
        ranges.retain(|(start, end)| start < end);
        if !ranges.is_empty() {
            let part = ProgramScan {
                ranges: ranges.clone(),
                program: self.scan.program.clone(),
                ..self.scan
            };
            self.pages = Some(match self.txn.scan_with_program(part).await? {
                Some(pages) => pages,
                None => Box::new(Plain(self.txn.scan_ranges(ranges).await?)),
            });
        }
        self.scan.ranges = later;
        Ok(())
    }

    async fn next_page(&mut self) -> SqlResult<Option<ProgramPage>> {
        loop {
            if let Some(pages) = &mut self.pages {
                match pages.next().await? {
                    Some(page) => return Ok(Some(page)),
                    None => self.pages = None,
                }
            }
            let first = self.scan.ranges.first().map(|(start, _)| start);
            let is_next = |(key, _): &(Bytes, Version)| first.is_none_or(|start| key < start);
            if self.writes.front().is_some_and(is_next)
                && let Some((key, version)) = self.writes.pop_front()
            {
                return Ok(Some(ProgramPage {
                    entries: version.value.map(|value| (key, value)).into_iter().collect(),
                    ..ProgramPage::default()
                }));
            }
            if first.is_none() {
                return Ok(None);
            }
            self.begin_part().await?;
        }
    }
}

/// The pages of a store that runs no programs.
struct Plain(Box<dyn Pages>);

impl ProgramPages for Plain {
    fn next(&mut self) -> BoxFuture<'_, SqlResult<Option<ProgramPage>>> {
        async move {
            let page = ProgramPage {
                entries: self.0.next().await?,
                ..ProgramPage::default()
            };
            Ok((!page.entries.is_empty()).then_some(page))
        }
        .boxed()
    }
}

impl ProgramPages for Interleaved {
    fn next(&mut self) -> BoxFuture<'_, SqlResult<Option<ProgramPage>>> {
        self.next_page().boxed()
    }
}
