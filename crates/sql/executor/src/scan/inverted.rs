//! Finds rows through inverted indexes, in rounds, so that memory is bounded.
//!
//! The entries of one item are in the order of their rows. Each round reads the next ones of all
//! items concurrently, and `merge` tells how far they decide which rows can match. The next round
//! seeks past that, so a rare item spares most entries of a common one.
//!
//! The entries of a range of items have no such order, and are gathered first. Beyond `work_mem`
//! they count as all rows. If the search then needs them, it reads the table instead.

mod merge;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::try_join_all;
use meridian_sql_ir::catalog::{Table, keys};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::inverted::{ItemQuery, entry_prefix};
use meridian_sql_ir::plan::{ItemSearch, TableScan};
use meridian_sql_ir::store::{Pages, Scan, Transaction, read_all};
use meridian_sql_types::{SqlError, SqlResult};

use self::merge::{Node, Reach, Window};
use super::entries::Reader;
use super::spans::{Span, merged, spans};
use crate::items::column_prefix;
use crate::rows::{row_key, row_key_of};
use crate::{ExecutionContext, pause};

/// How many entries of each item the first round reads, and later ones at most.
const FIRST_PAGE: usize = 128;
const MAX_PAGE: usize = 4_096;
/// A round reads at most about so many entries.
const ROUND_ENTRIES: usize = 16_384;
/// So many items of one condition are read concurrently. Further ones are left to the filter, or
/// gathered.
const MAX_WIDTH: usize = 64;
/// What is beyond so many lists, or nested deeper, is left to the filter.
const MAX_LISTS: usize = 1_024;
const MAX_DEPTH: usize = 32;
/// How many ranges one request reads.
const MAX_RANGES: usize = 1_024;
/// About the memory of a row in a list, without the bytes of its key.
const ROW_BYTES: usize = 64;

/// Where the rows of a list come from.
enum Source {
    /// The entries with this prefix, which end with the keys of their rows.
    Item(Vec<u8>),
    /// Ranges that are yet to be read, the next one last, and the request for some before them.
    Gathered(Vec<(Bytes, Bytes)>, Option<Box<dyn Pages>>),
    /// They were too many.
    Abandoned,
}

/// The rows that have some entries.
struct List {
    /// The position of its index.
    index: usize,
    source: Source,
    /// The keys of those that were read and are not done.
    rows: BTreeSet<Bytes>,
    reach: Reach,
    /// The memory of `rows`.
    bytes: usize,
}

impl List {
    fn is_gathering(&self) -> bool {
        matches!(self.source, Source::Gathered(..)) && self.reach == Reach::Nothing
    }

    /// Reads further entries if it has few. `done`: the rows up to this one are not needed. Returns
    /// how many it has read.
    async fn refill(
        &mut self,
        txn: &dyn Transaction,
        table: &Table,
        done: &Bytes,
        page: usize,
    ) -> SqlResult<usize> {
        if self.reach == Reach::All {
            return Ok(0);
        }
        let mut entries = Vec::new();
        match &mut self.source {
            Source::Item(prefix) if self.rows.len() <= page / 2 => {
                let after = self.rows.last().unwrap_or(done);
                let scan = Scan {
                    start: [prefix.as_slice(), keys::after_index(after), &[0]]
                        .concat()
                        .into(),
                    end: keys::prefix_end(prefix),
                    limit: page as u64,
                    ..Scan::default()
                };
                entries = read_all(txn, scan).await?;
                self.reach = match entries.last().filter(|_| entries.len() >= page) {
                    Some((_, value)) => Reach::Through(row_key_of(table, self.index, value)),
                    None => Reach::All,
                };
            }
            Source::Gathered(ranges, open) => {
                while entries.len() < page && self.reach != Reach::All {
                    match open {
                        Some(pages) => match pages.next().await? {
                            last if last.is_empty() => *open = None,
                            more => entries.extend(more),
                        },
                        None if ranges.is_empty() => self.reach = Reach::All,
                        None => {
                            let next = ranges.drain(ranges.len().saturating_sub(MAX_RANGES)..);
                            let next = next.rev().collect();
                            *open = Some(txn.scan_ranges(next).await?);
                        }
                    }
                }
            }
            Source::Item(_) | Source::Abandoned => {}
        }
        for (key, value) in &entries {
            let row = match self.index {
                // A key shares the memory of its page.
                0 => Bytes::copy_from_slice(key),
                index => row_key_of(table, index, value),
            };
            let bytes = ROW_BYTES + row.len();
            if row > *done && self.rows.insert(row) {
                self.bytes += bytes;
            }
        }
        Ok(entries.len())
    }

    fn abandon(&mut self) {
        (self.source, self.rows, self.bytes) = (Source::Abandoned, BTreeSet::new(), 0);
    }

    /// Its first rows.
    fn window(&self, limit: usize) -> Window<'_> {
        let limit = if self.reach == Reach::Nothing { 0 } else { limit };
        let rows: Vec<&Bytes> = self.rows.iter().take(limit).collect();
        Window {
            reach: match rows.last().filter(|_| rows.len() < self.rows.len()) {
                Some(last) => Reach::Through((*last).clone()),
                None => self.reach.clone(),
            },
            is_final: matches!(self.source, Source::Abandoned),
            rows,
        }
    }

    fn discard_through(&mut self, done: &Bytes) {
        while self.rows.first().is_some_and(|first| first <= done) {
            self.bytes -= self.rows.pop_first().map_or(0, |row| ROW_BYTES + row.len());
        }
    }
}

/// Makes the lists of a search.
#[derive(Default)]
struct Lists(Vec<List>);

impl Lists {
    fn push(&mut self, index: usize, source: Source) -> Node {
        if self.0.len() >= MAX_LISTS {
            return Node::Anything;
        }
        self.0.push(List {
            index,
            source,
            rows: BTreeSet::new(),
            reach: Reach::Nothing,
            bytes: 0,
        });
        Node::List(self.0.len() - 1)
    }

    fn gather(&mut self, index: usize, ranges: impl IntoIterator<Item = (Bytes, Bytes)>) -> Node {
        let spans = ranges.into_iter().map(|(start, end)| Span::Range(start, end));
        let ranges = merged(spans.collect()).into_iter().rev().map(Span::into_range);
        self.push(index, Source::Gathered(ranges.collect(), None))
    }

    /// `prefix`: that of the searched column.
    fn of_query(&mut self, mut query: ItemQuery, index: usize, prefix: &[u8], depth: usize) -> Node {
        if let ItemQuery::AtLeast(needed, parts) = &mut query {
            // A row may have those that are left out.
            let left_out = parts
                .len()
                .saturating_sub(MAX_WIDTH)
                .min(needed.saturating_sub(1));
            parts.truncate(parts.len() - left_out);
            *needed -= left_out;
        }
        let is_gathered = match &query {
            ItemQuery::AtLeast(_, parts) => {
                parts.len() > MAX_WIDTH || parts.iter().any(|part| matches!(part, ItemQuery::Between(..)))
            }
            query => matches!(query, ItemQuery::Between(..)),
        };
        if is_gathered && let Some(ranges) = query.ranges(prefix) {
            return self.gather(index, ranges);
        }
        match query {
            ItemQuery::Item(item) => self.push(index, Source::Item(entry_prefix(prefix, &item))),
            ItemQuery::AtLeast(needed, parts) if depth < MAX_DEPTH => {
                let parts = parts
                    .into_iter()
                    .map(|part| self.of_query(part, index, prefix, depth + 1));
                Node::AtLeast(needed, parts.collect())
            }
            _ => Node::Anything,
        }
    }

    fn of_search(&mut self, scan: &TableScan, search: &ItemSearch, env: &Env) -> SqlResult<Node> {
        let index = scan.table.indexes.get(scan.index);
        let Some((index, kind)) =
            index.and_then(|index| Some((index, index.columns.get(search.column)?.items?)))
        else {
            return Err(SqlError::internal("a search of an index that is not inverted"));
        };
        let query = search.query(kind, &search.value.eval(&[], env)?, &env.context)?;
        Ok(self.of_query(
            query,
            scan.index,
            &column_prefix(&scan.table, index, search.column),
            0,
        ))
    }

    /// The arms of an OR. Those with an ordered index share a list.
    fn of_union(&mut self, parts: &[TableScan], env: &Env) -> SqlResult<Node> {
        let (mut arms, mut ordered) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for part in parts {
            if part.searches.is_empty() {
                let ranges = spans(part, env)?.into_iter().map(Span::into_range);
                ordered.entry(part.index).or_default().extend(ranges);
            } else {
                let all = part
                    .searches
                    .iter()
                    .map(|search| self.of_search(part, search, env));
                arms.push(Node::AtLeast(part.searches.len(), all.collect::<SqlResult<_>>()?));
            }
        }
        arms.extend(
            ordered
                .into_iter()
                .map(|(index, ranges)| self.gather(index, ranges)),
        );
        Ok(Node::AtLeast(1, arms))
    }
}

impl ExecutionContext {
    /// Sends at least the rows that a union with an inverted index finds, in the order of their
    /// keys.
    pub(super) async fn search_items(
        &self,
        scan: &TableScan,
        reader: &mut Reader<'_>,
        env: &Env,
    ) -> SqlResult<()> {
        let (table, mut lists, mut held) = (&*scan.table, Lists::default(), self.memory.hold());
        let root = lists.of_union(&scan.union, env)?;
        let (Lists(mut lists), reads) = (lists, self.reads(env));
        for part in &scan.union {
            reads.index(table, part.index, 1, 0, 0);
        }
        let max_page = self
            .chunk_rows((ROUND_ENTRIES / lists.len().max(1)).min(MAX_PAGE), env)
            .max(1);
        let (mut page, mut done) = (FIRST_PAGE.min(max_page), Bytes::new());
        loop {
            let mut read = 0;
            for lists in lists.chunks_mut(MAX_WIDTH) {
                let mut refills = Vec::with_capacity(lists.len());
                for list in lists.iter_mut() {
                    refills.push(list.refill(self.reader(), table, &done, page));
                }
                let counts = try_join_all(refills).await?;
                for (list, entries) in lists.iter().zip(counts) {
                    reads.index(table, list.index, 0, entries, 0);
                    read += entries;
                }
            }
            held.set(lists.iter().map(|list| list.bytes).sum())?;
            if let Some(largest) = lists
                .iter_mut()
                .filter(|list| list.is_gathering())
                .max_by_key(|list| list.bytes)
                && self.spill(env).is_sort_full(largest.rows.len(), &held)
            {
                largest.abandon();
            }
            let windows: Vec<_> = lists.iter().map(|list| list.window(2 * page)).collect();
            // A row costs about as much as ten entries, and a round as much as some dozen rows.
            let (rows, reach) = merge::candidates(&root, &windows, page.min(64) + read / 10);
            reader.read(rows.into_iter().map(Span::Key).collect()).await?;
            match reach {
                Reach::All => return Ok(()),
                Reach::Through(last) => done = last,
                Reach::Nothing if lists.iter().any(List::is_gathering) => {}
                Reach::Nothing => {
                    let start = row_key(table, &[]);
                    let end = keys::prefix_end(&start);
                    return reader.read(vec![Span::Range(start, end)]).await;
                }
            }
            lists.iter_mut().for_each(|list| list.discard_through(&done));
            page = (4 * page).min(max_page);
            pause().await;
        }
    }
}
