//! Reads one page of a scan in chunks.

use std::ops::ControlFlow;

use bytes::{Bytes, BytesMut};
use meridian_protocol::events;
use meridian_protocol::visibility::Consulted;
use meridian_rpc::convert::{ascending_ranges, range_from_bytes};
use meridian_rpc::error::KvResult;
use meridian_rpc::internal::storage_read_reply::Result as Answer;
use meridian_rpc::internal::{ScanKeys, ScannedPage};
use meridian_rpc::v1::{Predicate, Row};
use meridian_rpc::{KvError, predicate};
use meridian_types::{Key, KeyRange, RowKeys, Timestamp};

use super::evaluation::Evaluation;
use super::job::{ROW_OVERHEAD_BYTES, Step};
use super::offload::Offload;
use super::prefetch::Lookup;
use super::row_lookup::{MAX_ENTRIES, Rows};
use crate::config::Config;
use crate::error::StoreError;
use crate::shared::Shared;
use crate::store::{Direction, VersionRef, VersionStore, stop_if};

/// To find the start of a further range counts as so many versions.
const RANGE_STEPS: usize = 8;
/// A chunk ends when its program has done so much work for each version that it may look at.
const WORK_PER_STEP: usize = 16;
/// A streamed chunk is so many times as long: its start costs more, and its rows cost less.
pub(super) const STREAM_FACTOR: usize = 4;
/// A streamed chunk also ends after so many bytes. Otherwise each page of long values would
/// prefetch those of many pages again.
const STREAM_BYTES: usize = 256 << 10;
/// Streamed rows are copied to buffers of this size.
const BUFFER_BYTES: usize = 32 << 10;
/// The most borders that a page offers.
const MAX_BORDERS: usize = 7;
/// A page of a program with a limit looks at so many times the keys that have given it its rows.
const SEARCH_FACTOR: usize = 4;
/// It looks at this many in any case, because another request costs as much.
const MIN_SEARCHED_KEYS: usize = 1_024;

/// Walks a streamed chunk, for a read or its prefetch. Returns where the range continues.
pub(super) fn stream_chunk(
    store: &dyn VersionStore,
    range: &KeyRange,
    at: Timestamp,
    steps: usize,
    mut visit: impl FnMut(VersionRef<'_>) -> ControlFlow<()>,
) -> Result<Option<Key>, StoreError> {
    let mut bytes = 0_usize;
    store.walk_borrowed(range, at, steps, &mut |version| {
        bytes += version.key.len() + version.value.map_or(0, <[u8]>::len);
        stop_if(visit(version).is_break() || bytes >= STREAM_BYTES)
    })
}

/// One page of a scan.
pub(super) struct Scan {
    first: KeyRange,
    /// Ascending, and after `first`.
    further: Vec<KeyRange>,
    direction: Direction,
    keys_only: bool,
    count_only: bool,
    /// It belongs to a long scan that was divided, or to one that reads its rows once.
    pub is_part: bool,
    predicates: Vec<Predicate>,
    rows_wanted: u64,
    bytes_wanted: usize,
    page_keys: usize,
    evaluation: Option<Evaluation>,
    /// The rows that its entries name, if it is to look them up.
    rows: Option<Rows>,
    progress: Progress,
    /// The room for further streamed rows.
    buffer: BytesMut,
    /// How many times the usual work the program could do in the last step.
    pub work_factor: u32,
    consulted: Consulted,
}

/// How far a page has come.
struct Progress {
    /// What is left of the range that was begun last. `None`: nothing.
    remaining: Option<KeyRange>,
    /// How many of the further ranges were begun.
    begun: usize,
    /// How many more keys the page may look at.
    keys_left: usize,
    /// How many it has looked at.
    looked_at: usize,
    /// How many rows it had after the last chunk that added one, and `looked_at` then.
    last_find: (u64, usize),
    page: ScannedPage,
    bytes: usize,
}

impl Progress {
    fn new(first: &KeyRange, keys_left: usize) -> Self {
        Self {
            remaining: Some(first.clone()),
            begun: 0,
            keys_left,
            looked_at: 0,
            last_find: (0, 0),
            page: ScannedPage::default(),
            bytes: 0,
        }
    }
}

impl Scan {
    pub fn new(scan: ScanKeys, config: &Config) -> KvResult<Self> {
        predicate::check(&scan.predicates)?;
        let is_plain = !(scan.reverse || scan.keys_only || scan.count_only) && scan.predicates.is_empty();
        if !(is_plain || scan.further.is_empty() && scan.program.is_empty()) {
            return Err(KvError::invalid(
                "further ranges and programs are for forward scans of all values",
            ));
        }
        if !scan.row_prefix.is_empty() && (scan.keys_only || scan.count_only || !scan.program.is_empty()) {
            return Err(KvError::invalid(
                "rows are looked up only in scans of values without a program",
            ));
        }
        let row_keys = RowKeys {
            prefix: scan.row_prefix,
            has_included: scan.has_included,
        };
        let rows = Rows::new(row_keys, &config.keys);
        let max_rows = if rows.is_some() { MAX_ENTRIES } else { u64::MAX };
        let first = range_from_bytes(scan.start, scan.end);
        let asked = usize::try_from(scan.page_bytes).unwrap_or(usize::MAX);
        let evaluation = Evaluation::start(config.programs, &scan.program);
        Ok(Self {
            further: ascending_ranges(&first, scan.further)?,
            direction: if scan.reverse {
                Direction::Reverse
            } else {
                Direction::Forward
            },
            keys_only: scan.keys_only,
            count_only: scan.count_only,
            is_part: scan.is_part || evaluation.as_ref().is_some_and(Evaluation::reads_once),
            predicates: scan.predicates,
            rows_wanted: if scan.limit == 0 {
                max_rows
            } else {
                scan.limit.min(max_rows)
            },
            rows,
            bytes_wanted: if asked == 0 {
                config.page_bytes
            } else {
                asked.min(config.max_page_bytes)
            },
            page_keys: config.page_keys,
            evaluation,
            progress: Progress::new(&first, config.page_keys),
            first,
            buffer: BytesMut::new(),
            work_factor: 1,
            consulted: Consulted::new(),
        })
    }

    /// The smallest range with all keys that the page may read.
    pub fn span(&self) -> KeyRange {
        KeyRange {
            start: self.first.start.clone(),
            end: self.further.last().unwrap_or(&self.first).end.clone(),
        }
    }

    /// Whether a program takes its next entries.
    pub fn is_evaluating(&self) -> bool {
        self.evaluation.as_ref().is_some_and(Evaluation::is_open)
    }

    /// What the next [`Self::step`] may have to read from the disk.
    pub fn lookups(&self, steps: usize) -> Vec<Lookup> {
        let further = self.further.iter().skip(self.progress.begun);
        let ranges: Vec<_> = (self.progress.remaining.iter().chain(further))
            .take(steps.div_ceil(RANGE_STEPS))
            .collect();
        let steps = steps.min(usize::try_from(self.rows_wanted).unwrap_or(usize::MAX));
        let chunk = |(position, keys): (usize, &KeyRange)| Lookup::Chunk {
            keys: keys.clone(),
            direction: self.direction,
            steps: if position == 0 { steps } else { RANGE_STEPS },
        };
        ranges.into_iter().enumerate().map(chunk).collect()
    }

    /// Reads about `steps` versions at the timestamp.
    pub fn step(
        &mut self,
        store: &dyn VersionStore,
        at: Timestamp,
        steps: usize,
    ) -> Result<Step, StoreError> {
        let mut steps = steps.clamp(1, self.progress.keys_left.max(1));
        self.work_factor = 1;
        while let Some(range) = self.next_range() {
            if self.is_part && self.progress.begun == 0 {
                store.expect_part(&range.start);
            }
            let is_streamed = self.direction == Direction::Forward && store.is_streamed(&range.start);
            if is_streamed && self.is_evaluating() {
                self.work_factor = STREAM_FACTOR as u32;
            }
            let chunk = match is_streamed {
                true => steps
                    .saturating_mul(STREAM_FACTOR)
                    .min(self.progress.keys_left.max(1)),
                false => steps,
            };
            let (worked, resume) = self.walk(store, &range, at, chunk, is_streamed)?;
            self.log_read(&range, resume.as_ref(), at);
            // A chunk that found only newer versions counts as work too.
            let worked = if resume.is_some() {
                chunk
            } else {
                worked + RANGE_STEPS
            };
            self.progress.keys_left = self.progress.keys_left.saturating_sub(worked);
            self.progress.remaining = resume.map(|resume| match self.direction {
                Direction::Forward => KeyRange {
                    start: resume,
                    ..range
                },
                Direction::Reverse => KeyRange::new(range.start, resume),
            });
            let is_last = self.progress.remaining.is_none() && self.progress.begun == self.further.len();
            if is_last || self.is_full() || self.progress.keys_left == 0 || self.has_searched_enough() {
                break;
            }
            steps = steps.saturating_sub(worked);
            if steps == 0 {
                return Ok(Step::More);
            }
        }
        Ok(self.finish())
    }

    /// Divides what follows a finished page into parts that other processors can read.
    pub fn offer_parts(&self, page: &mut ScannedPage, shared: &Shared) {
        let is_long = page.more && page.evaluated > 0 && self.rows_wanted == u64::MAX;
        if !(is_long && shared.common.offload.as_ref().is_none_or(Offload::has_room)) {
            return;
        }
        let current = self.further[..self.progress.begun].last().unwrap_or(&self.first);
        let rest = KeyRange {
            start: Key(page.resume.clone()),
            end: current.end.clone(),
        };
        // Less than this page, so that few parts need a second one.
        let versions = self.progress.looked_at as u64 * 7 / 8;
        let borders = shared.store.borders(&rest, versions, MAX_BORDERS);
        page.borders = borders.into_iter().map(|key| key.0).collect();
    }

    /// Looks up the rows of a finished page, if the scan asks for them. Returns their number.
    pub fn look_up_rows(
        &mut self,
        step: &mut Step,
        shared: &Shared,
        at: Timestamp,
    ) -> Result<u32, StoreError> {
        let (Some(rows), Step::Done(Answer::Page(page), consulted)) = (&mut self.rows, step) else {
            return Ok(0);
        };
        rows.resolve(page, self.bytes_wanted, shared, at, consulted)?;
        Ok(u32::try_from(page.evaluated).unwrap_or(u32::MAX))
    }

    fn next_range(&mut self) -> Option<KeyRange> {
        self.progress.remaining.take().or_else(|| {
            let next = self.further.get(self.progress.begun)?;
            self.progress.begun += 1;
            Some(next.clone())
        })
    }

    /// Returns how many steps it has used, and where the range continues.
    fn walk(
        &mut self,
        store: &dyn VersionStore,
        range: &KeyRange,
        at: Timestamp,
        steps: usize,
        is_streamed: bool,
    ) -> Result<(usize, Option<Key>), StoreError> {
        let (mut looked_at, mut work) = (0, 0);
        let direction = self.direction;
        let mut visit = |version: VersionRef<'_>, shared: Option<(&Key, &Bytes)>| {
            looked_at += 1;
            work += self.visit(version, shared);
            stop_if(self.is_full() || work >= steps * WORK_PER_STEP)
        };
        let resume = if is_streamed {
            stream_chunk(store, range, at, steps, |version| visit(version, None))
        } else {
            store.walk_values(range, at, direction, steps, &mut |key, version| {
                let lent = VersionRef {
                    key: &key.0,
                    timestamp: version.timestamp,
                    value: version.value.as_deref(),
                };
                visit(lent, version.value.as_ref().map(|value| (key, value)))
            })
        };
        self.progress.looked_at += looked_at;
        Ok((usize::max(looked_at, work / WORK_PER_STEP), resume?))
    }

    #[inline]
    fn is_full(&self) -> bool {
        let (rows, bytes) = self.evaluation.as_ref().map_or((0, 0), Evaluation::size);
        self.progress.page.count + rows >= self.rows_wanted
            || self.progress.bytes + bytes >= self.bytes_wanted
    }

    /// Whether a page of a program with a limit has rows, and has long found no further one. Its
    /// reader may stop early, and be content with these. Called after each chunk.
    fn has_searched_enough(&mut self) -> bool {
        let Some(evaluation) = self.evaluation.as_ref().filter(|_| self.rows_wanted < u64::MAX) else {
            return false;
        };
        let progress = &mut self.progress;
        let rows = progress.page.count + evaluation.size().0;
        if rows > progress.last_find.0 {
            progress.last_find = (rows, progress.looked_at);
        }
        rows > 0 && progress.looked_at >= MIN_SEARCHED_KEYS.max(progress.last_find.1 * SEARCH_FACTOR)
    }

    fn finish(&mut self) -> Step {
        let mut page = std::mem::take(&mut self.progress.page);
        if let Some(evaluation) = self.evaluation.take() {
            page.evaluated = evaluation.taken;
            let Some(output) = evaluation.finish() else {
                self.progress = Progress::new(&self.first, self.page_keys);
                return Step::More;
            };
            page.output = output.into();
        }
        page.further_begun = self.progress.begun as u64;
        if let Some(remaining) = self.progress.remaining.take() {
            page.more = true;
            page.resume = match self.direction {
                Direction::Forward => remaining.start.0,
                Direction::Reverse => remaining.end.unwrap_or_default().0,
            };
        }
        Step::Done(Answer::Page(page), self.consulted)
    }

    /// Reports the scanned part of the range, up to `resume` in the direction of the scan, to the
    /// trace checker.
    fn log_read(&self, range: &KeyRange, resume: Option<&Key>, at: Timestamp) {
        let (start, end) = match (self.direction, resume) {
            (Direction::Forward, Some(resume)) => (&range.start, Some(resume)),
            (Direction::Reverse, Some(resume)) => (resume, range.end.as_ref()),
            (_, None) => (&range.start, range.end.as_ref()),
        };
        tracing::trace!(
            target: events::TARGET, event = "scanned", at = at.0, start = start.as_ref(), end = end.map(Key::as_ref),
            newest = self.consulted.answer_not_before().0
        );
    }

    /// Handles the visible version of a key. Returns the work that the program has done. `shared`
    /// is the same row, if the page can keep it without a copy.
    #[inline]
    fn visit(&mut self, version: VersionRef<'_>, shared: Option<(&Key, &Bytes)>) -> usize {
        // R4 covers rejected and deleted versions too, because their absence is information.
        self.consulted.note(version.timestamp);
        let Some(value) = version.value else { return 0 };
        let (is_taken, work) = match &mut self.evaluation {
            Some(evaluation) => match evaluation.add(version.key, value) {
                Some(work) => (true, work),
                None => evaluation.rejects(version.key, value),
            },
            None => (false, 0),
        };
        if !is_taken && predicate::all_hold(&self.predicates, value) {
            self.add_row(version, shared);
        }
        work
    }

    fn add_row(&mut self, version: VersionRef<'_>, shared: Option<(&Key, &Bytes)>) {
        self.progress.page.count += 1;
        if self.count_only {
            return;
        }
        let key = match shared {
            Some((key, _)) => key.0.clone(),
            None => self.copy(version.key),
        };
        let value = match shared {
            _ if self.keys_only => Bytes::new(),
            Some((_, value)) => value.clone(),
            None => self.copy(version.value.unwrap_or_default()),
        };
        self.progress.bytes += ROW_OVERHEAD_BYTES + key.len() + value.len();
        self.progress.page.rows.push(Row {
            key,
            value,
            timestamp: version.timestamp.0,
        });
    }

    fn copy(&mut self, bytes: &[u8]) -> Bytes {
        // Long values would leave much of a buffer unused.
        if bytes.len() > BUFFER_BYTES / 8 {
            return Bytes::copy_from_slice(bytes);
        }
        if self.buffer.capacity() < bytes.len() {
            self.buffer = BytesMut::with_capacity(BUFFER_BYTES);
        }
        self.buffer.extend_from_slice(bytes);
        self.buffer.split().freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{MemoryStore, VersionWrite};

    #[test]
    fn a_streamed_chunk_of_long_values_ends_early() {
        let key = |number: u8| Key::from(vec![number]);
        let versions = [0, 1, 2, 3].map(|number| VersionWrite {
            key: key(number),
            timestamp: Timestamp(1),
            value: Some(vec![number; STREAM_BYTES / 2].into()),
        });
        let store = MemoryStore::new();
        store.load(&versions).unwrap();
        let resume = stream_chunk(&store, &KeyRange::all(), Timestamp(1), 2_048, |_| stop_if(false));
        assert_eq!(resume.unwrap(), Some(key(1).successor()));
    }
}
