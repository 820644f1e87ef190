//! Reads spans of an index, and the rows that its entries name.

use bytes::Bytes;
use futures::TryStreamExt;
use meridian_sql_ir::catalog::keys::after_index;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::plan::TableScan;
use meridian_sql_ir::pushdown::found_rows;
use meridian_sql_ir::store::{KeyValue, ProgramPages, ProgramScan, Scan};
use meridian_sql_types::SqlResult;
use meridian_sql_types::memory::{Held, size};

use super::spans::{Span, merged, spans};
use crate::batches::Fetch;
use crate::counts::Reads;
use crate::large::has_large_rows;
use crate::rows::{index_key, missing_row, row_keys_of, row_lookup};
use crate::{ExecutionContext, Output};

/// How many ranges one request reads.
const MAX_RANGES: usize = 1_024;
/// How many entries of a secondary index one request reads by their keys.
const MAX_ENTRY_KEYS: usize = 1_000;
/// If the first entries of a scan with LIMIT were not enough, it asks for at least so many more.
const SECOND_PAGE: u64 = 32;

/// How far one request has read.
#[derive(Default)]
struct Progress {
    entries: u64,
    last_key: Option<Bytes>,
}

impl Progress {
    fn note(&mut self, entries: &[KeyValue]) {
        self.entries += entries.len() as u64;
        if let Some((key, _)) = entries.last() {
            self.last_key = Some(key.clone());
        }
    }
}

/// A running scan. What it sends has the key of the index entry, and as its value the row, or that
/// of the entry if the scan needs no rows.
pub(super) struct Reader<'a> {
    run: &'a ExecutionContext,
    scan: &'a TableScan,
    /// For the large values of rows. `None`: rows are sent as they are stored.
    pub(super) env: Option<&'a Env>,
    /// Prefetched entries are counted by the scan that uses them.
    pub(super) reads: Reads<'a>,
    for_update: bool,
    /// `false`: entries are sent as the index has them.
    pub(super) fetches_rows: bool,
    /// `false`: rows may be sent with empty keys, which their decoder does not read.
    pub(super) needs_keys: bool,
    pub(super) is_reverse: bool,
    /// How many entries the next request asks for; 0: all.
    limit: u64,
    /// How many of the next entries are left out, without their rows being read.
    pub(super) skipped: u64,
    fetch: Fetch,
    held: Held,
    out: Output<KeyValue>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(
        run: &'a ExecutionContext,
        scan: &'a TableScan,
        for_update: bool,
        limit: u64,
        out: Output<KeyValue>,
    ) -> Self {
        Self {
            run,
            scan,
            env: None,
            reads: Reads::default(),
            for_update,
            fetches_rows: scan.fetches_rows(),
            needs_keys: false,
            is_reverse: scan.is_reverse,
            limit,
            skipped: 0,
            fetch: Fetch::new(),
            held: run.memory.hold(),
            out,
        }
    }

    pub(super) async fn read(&mut self, spans: Vec<Span>) -> SqlResult<()> {
        let (mut keys, mut ranges) = (Vec::new(), Vec::new());
        for span in spans {
            match span {
                Span::Key(key) => keys.push(key),
                Span::Range(start, end) => ranges.push((start, end)),
            }
        }
        self.keys(&keys).await?;
        let is_plain = self.limit == 0 && !self.for_update;
        if ranges.len() > 1 && is_plain && !self.is_reverse && ranges.is_sorted() {
            return self.ranges(&ranges).await;
        }
        for (start, end) in ranges {
            self.range(start, end).await?;
        }
        Ok(())
    }

    /// The keys of the rows that the scans of a union find, in the order of the scan.
    pub(super) async fn united(&mut self, parts: &[TableScan], env: &Env) -> SqlResult<Vec<Span>> {
        let (mut found, mut held) = (Vec::new(), self.run.memory.hold());
        for (position, first) in parts.iter().enumerate() {
            // All scans of one index share their requests.
            if parts
                .iter()
                .take(position)
                .any(|earlier| earlier.index == first.index)
            {
                continue;
            }
            let mut all = Vec::new();
            for part in parts.iter().filter(|part| part.index == first.index) {
                all.extend(spans(part, env)?);
            }
            let searches = all.len();
            let (keys, ranges): (Vec<_>, Vec<_>) = merged(all)
                .into_iter()
                .partition(|span| first.index == 0 && matches!(span, Span::Key(_)));
            self.reads
                .index(&first.table, first.index, searches, keys.len(), 0);
            found.extend(keys);
            let mut pages = self.run.read_entries(first, ranges, self.for_update);
            while let Some(page) = pages.try_next().await? {
                self.reads.index(&first.table, first.index, 0, page.len(), 0);
                let (keys, values): (Vec<_>, Vec<_>) = page.into_iter().unzip();
                let keys = match first.index {
                    // A key shares the memory of its page.
                    0 => keys.iter().map(|key| Bytes::copy_from_slice(key)).collect(),
                    _ => row_keys_of(&first.table, first.index, &values),
                };
                held.add(keys.iter().map(|key| size::slot::<Span>() + key.len()).sum())?;
                found.extend(keys.into_iter().map(Span::Key));
            }
        }
        let mut found = merged(found);
        if self.scan.is_reverse {
            found.reverse();
        }
        Ok(found)
    }

    async fn get(&mut self, keys: &[Bytes]) -> SqlResult<Vec<Option<Bytes>>> {
        self.run.reader().get(keys.to_vec(), self.for_update).await
    }

    async fn keys(&mut self, mut rest: &[Bytes]) -> SqlResult<()> {
        while let Some(keys) = match self.scan.index {
            0 => self.fetch.next(&mut rest),
            _ => rest
                .split_off(..rest.len().min(MAX_ENTRY_KEYS))
                .filter(|keys| !keys.is_empty()),
        } {
            let found = keys.iter().zip(self.get(keys).await?);
            let found: Vec<KeyValue> = found
                .filter_map(|(key, value)| Some((key.clone(), value?)))
                .collect();
            if self.scan.index == 0 {
                self.fetch.learn(found.iter().map(|(_, row)| row));
            }
            self.emit(found).await?;
        }
        Ok(())
    }

    async fn ranges(&mut self, ranges: &[(Bytes, Bytes)]) -> SqlResult<()> {
        for ranges in ranges.chunks(MAX_RANGES) {
            self.request(ranges).await?;
        }
        Ok(())
    }

    /// Reads a range of an index. With LIMIT the first pages are short.
    async fn range(&mut self, mut start: Bytes, mut end: Bytes) -> SqlResult<()> {
        loop {
            let read = self.request(&[(start.clone(), end.clone())]).await?;
            // Only a request that has reached its limit is followed by another.
            let is_full = (1..=read.entries).contains(&self.limit);
            match read.last_key.filter(|_| is_full) {
                None => return Ok(()),
                Some(last) if self.is_reverse => end = last,
                Some(last) => start = [&last[..], &[0]].concat().into(),
            }
            self.limit = self.limit.saturating_mul(4).max(SECOND_PAGE);
        }
    }

    /// Emits all pages of one request. Several ranges are read forwards, and without a limit.
    async fn request(&mut self, ranges: &[(Bytes, Bytes)]) -> SqlResult<Progress> {
        let txn = self.run.reader();
        if let Some(request) = self.row_lookup(ranges)
            && let Some(pages) = txn.scan_with_program(request).await?
        {
            return self.emit_with_rows(pages).await;
        }
        let pages = match ranges {
            [(start, end)] => txn.scan(Scan {
                start: start.clone(),
                end: end.clone(),
                limit: self.limit,
                reverse: self.is_reverse,
                for_update: self.for_update,
            }),
            _ => txn.scan_ranges(ranges.to_vec()),
        };
        let mut pages = pages.await?;
        let mut progress = Progress::default();
        while let Some(page) = pages.try_next().await? {
            progress.note(&page);
            self.emit(page).await?;
        }
        Ok(progress)
    }

    /// The request for entries together with their rows, if the scan needs all these rows.
    fn row_lookup(&self, ranges: &[(Bytes, Bytes)]) -> Option<ProgramScan> {
        if !self.fetches_rows || self.skipped > 0 {
            return None;
        }
        Some(ProgramScan {
            ranges: ranges.to_vec(),
            program: row_lookup(&self.scan.table, self.scan.index)?,
            limit: self.limit,
            reverse: self.is_reverse,
            first_page_rows: 0,
            for_update: self.for_update,
        })
    }

    /// Emits the rows that storage has looked up, and fetches those of the other entries.
    async fn emit_with_rows(&mut self, mut pages: Box<dyn ProgramPages>) -> SqlResult<Progress> {
        let mut progress = Progress::default();
        while let Some(page) = pages.next().await? {
            for output in page.outputs {
                let rows = self.unpack(&output, page.evaluated)?;
                progress.note(&rows);
                self.reads.entries(self.scan, rows.len(), rows.len());
                self.send(rows).await?;
            }
            if !page.entries.is_empty() {
                progress.note(&page.entries);
                self.emit(page.entries).await?;
            }
        }
        Ok(progress)
    }

    /// The rows of an output, which share its memory. At least the last one has its entry's key.
    fn unpack(&self, output: &Bytes, expected: u64) -> SqlResult<Vec<KeyValue>> {
        let prefix = index_key(&self.scan.table, self.scan.index, &[]);
        // The keys in an output have the prefix of their database, unless that is the first one.
        let own_key = |key: &[u8]| match key.starts_with(&prefix) {
            true => output.slice_ref(key),
            false => Bytes::from([&prefix[..], after_index(key)].concat()),
        };
        let mut rows: Vec<KeyValue> = Vec::with_capacity(output.len().min(expected as usize));
        let mut last_key: &[u8] = &[];
        for found in found_rows(output) {
            let found = found?;
            last_key = found.entry_key;
            let key = if self.needs_keys {
                own_key(last_key)
            } else {
                Bytes::new()
            };
            rows.push((key, output.slice_ref(found.row)));
        }
        if let Some((key, _)) = rows.last_mut() {
            *key = own_key(last_key);
        }
        Ok(rows)
    }

    /// Emits these entries, with their rows if the scan needs them.
    pub(super) async fn emit(&mut self, mut entries: Vec<KeyValue>) -> SqlResult<()> {
        let skipped = entries
            .len()
            .min(usize::try_from(self.skipped).unwrap_or(usize::MAX));
        self.reads
            .entries(self.scan, entries.len(), entries.len() - skipped);
        self.skipped -= u64::try_from(entries.drain(..skipped).len()).unwrap_or_default();
        if !self.fetches_rows || entries.is_empty() {
            return self.send(entries).await;
        }
        let (entry_keys, values): (Vec<_>, Vec<_>) = entries.into_iter().unzip();
        let row_keys = row_keys_of(&self.scan.table, self.scan.index, &values);
        let (mut entry_keys, mut rest) = (entry_keys.into_iter(), row_keys.as_slice());
        while let Some(keys) = self.fetch.next(&mut rest) {
            let rows = self.get(keys).await?.into_iter().zip(&mut entry_keys);
            let rows = rows.map(|(row, key)| Ok((key, row.ok_or_else(|| missing_row(&self.scan.table))?)));
            let rows: Vec<KeyValue> = rows.collect::<SqlResult<_>>()?;
            self.fetch.learn(rows.iter().map(|(_, row)| row));
            self.send(rows).await?;
        }
        Ok(())
    }

    pub(super) async fn send(&mut self, entries: Vec<KeyValue>) -> SqlResult<()> {
        let are_rows = self.scan.index == 0 || self.fetches_rows;
        if let Some(env) = self.env.filter(|_| are_rows && has_large_rows(&entries)) {
            let mut stored = entries.into_iter();
            while stored.len() > 0 {
                let batch =
                    Box::pin(self.run.load_batch(self.scan, &mut stored, env, &mut self.held)).await?;
                self.out.send(batch).await;
            }
        } else if !entries.is_empty() {
            self.held
                .set(entries.iter().map(|(_, value)| value.len()).sum())?;
            self.out.send(entries).await;
        }
        Ok(())
    }
}
