//! Scans a range for a transaction, page by page.
//!
//! A scan sees the transaction's own writes as they were when it began. Later writes and snapshots
//! do not affect it.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;
use meridian_rpc::error::{KvResult, check_limit};
use meridian_rpc::v1::hop::Kind;
use meridian_rpc::v1::{Predicate, ScanPage, ScanRequest};
use meridian_rpc::{KvError, convert, predicate};
use meridian_types::{Key, KeyRange, LEASES_PREFIX, RowKeys, RowLookup, limits};
use tokio::time::Instant;

use crate::budget::Reservation;
use crate::buffer::{Buffered, ENTRY_OVERHEAD, check_bound};
use crate::cursor::{Cursor, Reading};
use crate::deleted::DeletedRanges;
use crate::leases::{all_records, around_records};
use crate::processor::Processor;
use crate::txn::{SnapshotRef, Txn};

/// Estimated bytes of a row in a message besides its key and value.
const ROW_OVERHEAD: usize = 16;
/// How many cursors prefetch for one scan besides the one whose rows come next.
const MAX_AHEAD: usize = 7;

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
    /// The ranges after `range`, in ascending order.
    pub(crate) further: Vec<KeyRange>,
    /// The program that is pushed down to storage; empty: nothing.
    pub(crate) program: Bytes,
    /// Instead of a program: storage may return the rows that the values name.
    pub(crate) row_keys: Option<RowKeys>,
    /// How many rows the first page needs; 0: as many as fit.
    pub(crate) first_page_rows: u64,
    /// It leaves out the records of leases.
    pub(crate) skips_leases: bool,
}

impl ScanSpec {
    /// Reads and checks a request.
    pub(crate) fn new(mut request: ScanRequest) -> KvResult<Self> {
        check_bound(&request.start)?;
        check_bound(&request.end)?;
        check_bound(&request.prefix)?;
        predicate::check(&request.predicates)?;
        if request.check_only && !(request.for_update && request.count_only) {
            return Err(KvError::invalid(
                "a scan with check_only needs for_update and count_only",
            ));
        }
        let lookup = RowLookup::from_program(&request.program);
        let lookup = lookup.filter(|_| !(request.keys_only || request.count_only));
        if lookup.is_some() {
            request.program.clear();
        }
        check_extras(&request)?;
        let range = requested_range(request.start, request.end, request.prefix);
        Ok(Self {
            further: convert::ascending_ranges(&range, request.further)?,
            row_keys: lookup.and_then(|lookup| lookup.row_keys(&range.start.0)),
            range,
            program: request.program,
            first_page_rows: request.first_page_rows,
            limit: (request.limit > 0).then_some(request.limit),
            reverse: request.reverse,
            keys_only: request.keys_only,
            count_only: request.count_only,
            predicates: request.predicates,
            for_update: request.for_update,
            check_only: request.check_only,
            skips_leases: false,
        })
    }

    /// All its ranges, in ascending order.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = &KeyRange> {
        [&self.range].into_iter().chain(&self.further)
    }

    /// The keys of all rows that storage may look up.
    pub(crate) fn row_range(&self) -> Option<KeyRange> {
        let keys = self.row_keys.as_ref()?;
        Some(KeyRange::prefix(Key(keys.prefix.clone())))
    }

    /// Has the commit check keys that it has read.
    pub(crate) fn note_read(&self, txn: &Txn, keys: KeyRange) -> KvResult<()> {
        match self.skips_leases {
            // Otherwise every renewal of a lease would be a conflict.
            true => around_records(keys).try_for_each(|part| txn.note_read(part)),
            false => txn.note_read(keys),
        }
    }

    /// The smallest range with all its keys.
    fn span(&self) -> KeyRange {
        KeyRange {
            start: self.range.start.clone(),
            end: self.further.last().unwrap_or(&self.range).end.clone(),
        }
    }

    /// Whether several storage nodes read in parallel, because the client wants all that they find.
    fn is_parallel(&self) -> bool {
        self.first_page_rows == 0 && !(self.program.is_empty() && self.further.is_empty())
    }
}

/// Checks the fields that only forward scans of all values may have.
fn check_extras(request: &ScanRequest) -> KvResult<()> {
    if request.further.is_empty() && request.program.is_empty() && request.first_page_rows == 0 {
        return Ok(());
    }
    check_limit(
        "bytes of a program",
        request.program.len(),
        limits::MAX_PROGRAM_BYTES,
    )?;
    let mut bounds = request.further.iter().flat_map(|span| [&span.start, &span.end]);
    bounds.try_for_each(|bound| check_bound(bound))?;
    let selects = request.limit > 0 || !request.predicates.is_empty() || !request.prefix.is_empty();
    if selects || request.reverse || request.keys_only || request.count_only {
        return Err(KvError::invalid(
            "a scan with further, program or first_page_rows can have only start, end and for_update",
        ));
    }
    Ok(())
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
    /// What the transaction had deleted.
    deleted: DeletedRanges,
    /// Reads the keys that are returned next.
    cursor: Cursor,
    /// Prefetch the keys of the following storage nodes, and the following parts of a long scan.
    ahead: VecDeque<Cursor>,
    /// The number of rows returned so far, or counted if `count_only`.
    handed_out: u64,
    held: Reservation,
    own_bytes: usize,
}

impl Scan {
    /// Creates a scan over the transaction's current writes.
    pub(crate) fn new(
        txn: Arc<Txn>,
        snapshot: SnapshotRef,
        spec: ScanSpec,
        checked: bool,
        (mut own, mut deleted): (Vec<(Key, Buffered)>, DeletedRanges),
    ) -> KvResult<Self> {
        if spec.skips_leases {
            own.retain(|(key, _)| !key.0.starts_with(LEASES_PREFIX));
            // A count does not show whether it has met records, so storage is not asked for them.
            if spec.count_only {
                deleted = deleted.with(all_records());
            }
        }
        // It shares the payloads of the own writes with the transaction.
        let bounds = spec
            .further
            .iter()
            .map(|range| 2 * (ENTRY_OVERHEAD + range.start.0.len()));
        let own_bytes = own.len() * ENTRY_OVERHEAD + bounds.sum::<usize>() + spec.program.len();
        let mut held = txn.reserve();
        held.resize(own_bytes)?;
        Ok(Self {
            cursor: Cursor::new(&spec, own),
            ahead: VecDeque::new(),
            deleted,
            txn,
            snapshot,
            spec,
            checked,
            handed_out: 0,
            held,
            own_bytes,
        })
    }

    /// Returns the next page. Without a program, only the last page may be empty. A scan that only
    /// counts has one page.
    pub(crate) async fn next_page(&mut self, processor: &Processor, deadline: Instant) -> KvResult<ScanPage> {
        let _busy = self.txn.enter()?;
        // The user may have lost the permission since the scan began.
        (self.spec.ranges()).try_for_each(|range| self.txn.rights.still_reads(range))?;
        if let Some(rows) = self.spec.row_range() {
            self.txn.rights.still_reads(&rows)?;
        }
        let span = self.txn.span(Kind::ScanPage);
        let keys = || self.spec.span();
        let at = self
            .txn
            .start(&self.snapshot, processor, keys, deadline, &span)
            .await?;
        if self.spec.check_only && !self.cursor.read_all {
            self.spec.note_read(&self.txn, self.spec.range.clone())?;
            self.cursor.read_all = true;
        }
        loop {
            self.divide(processor)?;
            let reading = Reading {
                txn: &self.txn,
                spec: &self.spec,
                checked: self.checked,
                deleted: &self.deleted,
                processor,
                at,
                deadline,
                span: &span,
            };
            match self.cursor.read_all || self.cursor.has_ready() {
                true => break,
                false if self.ahead.is_empty() => self.cursor.read(&reading).await?,
                false => {
                    let all = [&mut self.cursor].into_iter().chain(&mut self.ahead);
                    let all = all.filter(|cursor| cursor.has_room(processor.config.page_bytes));
                    let reads: Vec<_> = all.map(|cursor| cursor.read(&reading)).collect();
                    try_join_all(reads).await?;
                }
            }
            // A program may reject all rows for longer than one deadline.
            if !self.spec.program.is_empty() {
                break;
            }
        }
        // If the transaction has ended meanwhile, its reads must fail.
        self.txn.check_open()?;
        Ok(ScanPage {
            snapshot: self.txn.snapshot(&self.snapshot, processor),
            ..self.hand_out(processor.config.page_bytes)
        })
    }

    /// Replaces a cursor that has ended, and gives the next storage nodes cursors of their own.
    fn divide(&mut self, processor: &Processor) -> KvResult<()> {
        if !self.spec.is_parallel() {
            return Ok(());
        }
        loop {
            while self.ahead.len() < MAX_AHEAD
                && let Some(next) = (self.ahead.back_mut().unwrap_or(&mut self.cursor))
                    .split_off(&processor.storage.routes().shards)
            {
                self.ahead.push_back(next);
            }
            let has_ended = self.cursor.read_all && !self.cursor.has_ready();
            match has_ended.then(|| self.ahead.pop_front()).flatten() {
                Some(mut next) => {
                    next.evaluated += self.cursor.evaluated;
                    self.cursor = next;
                }
                None => break,
            }
        }
        let cursor_bytes = 2 * processor.config.page_bytes;
        self.take_parts(cursor_bytes);
        self.held.resize(self.own_bytes + self.ahead.len() * cursor_bytes)
    }

    /// Gives cursors to the parts that storage has offered, the nearest first, while memory lasts.
    fn take_parts(&mut self, cursor_bytes: usize) {
        let mut position = 0_usize;
        while position <= self.ahead.len() && self.ahead.len() < MAX_AHEAD {
            let bytes = self.own_bytes + (self.ahead.len() + 1) * cursor_bytes;
            let cursor = match position {
                0 => &mut self.cursor,
                _ => &mut self.ahead[position - 1],
            };
            if cursor.has_parts()
                && self.held.resize(bytes).is_ok()
                && let Some(next) = cursor.split_off_parts()
            {
                self.ahead.insert(position, next);
            }
            position += 1;
        }
    }

    fn hand_out(&mut self, page_bytes: usize) -> ScanPage {
        let cursor = &mut self.cursor;
        let mut bytes = 0;
        let fitting = cursor.rows.iter().take_while(|row| {
            let has_room = bytes < page_bytes;
            bytes += row.key.len() + row.value.len() + ROW_OVERHEAD;
            has_room
        });
        // Usually all fit, and the page from storage is handed on as it is.
        let rest = cursor.rows.split_off(fitting.count());
        let rows = std::mem::replace(&mut cursor.rows, rest);
        if self.spec.count_only {
            self.handed_out = cursor.found;
        } else {
            self.handed_out += rows.len() as u64;
        }
        let resume = match self.spec.reverse {
            _ if self.spec.program.is_empty() && self.spec.row_keys.is_none() => None,
            true => cursor.end_of_rest(),
            false => cursor
                .next_key()
                .or(self.ahead.front().map(|next| &next.first.0))
                .cloned(),
        };
        ScanPage {
            resume: resume.unwrap_or_default(),
            rows,
            count: self.handed_out,
            last: cursor.read_all && cursor.rows.is_empty() && self.ahead.is_empty(),
            snapshot: None,
            outputs: std::mem::take(&mut cursor.outputs),
            evaluated: std::mem::take(&mut cursor.evaluated),
            reads_further: !self.spec.further.is_empty(),
        }
    }
}
