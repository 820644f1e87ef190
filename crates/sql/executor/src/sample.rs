//! Draws a uniform sample of the rows of a table, and counts them, at a bounded cost.
//!
//! The first rows are all read. For most tables that is everything. The rest of a larger one is
//! estimated like the size of a search tree, by Knuth's method with several paths in parallel:
//!
//! 1. Halve each range of keys that is left, and read a block of rows from the start of each half.
//! 2. If too many halves have further rows, keep some at random. Their rows then stand for those of
//!    the others too, which is their weight.
//!
//! That is unbiased however the keys are distributed, and reads a number of blocks that grows with
//! the logarithm of the table's size. Rows stay as they are stored.
//!
//! The partitions of a table are ranges with which this begins.
//!
//! Caveat: the error is large if one of very many prefixes of keys holds most rows.

use std::collections::BinaryHeap;

use bytes::Bytes;
use futures::future::try_join_all;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::{KeyValue, Scan, Transaction, last_key, pause};
use meridian_sql_types::SqlResult;
use meridian_sql_types::memory::Held;
use meridian_sql_types::random::Random;

/// The limits on the rows and, roughly, the bytes of a block.
const BLOCK_ROWS: u64 = 64;
const BLOCK_BYTES: usize = 64 << 10;
/// How many ranges are read concurrently.
const CONCURRENCY: usize = 8;
/// How often ranges are halved at most. What is left then is not counted.
const MAX_DEPTH: usize = 96;
/// The first step keeps so many times more ranges, because partitions differ much in size.
const FIRST_STEP_FACTOR: usize = 8;

/// A request to the store costs about as much as so many short rows.
pub const REQUEST_COST: u64 = 50;
/// So do so many bytes of a row as one.
const BYTES_PER_COST: u64 = 128;

/// What a sample may cost.
#[derive(Clone, Copy)]
pub struct Limits {
    /// How many rows it has at most.
    pub rows: usize,
    /// The memory for them.
    pub bytes: usize,
    /// What each takes beside its stored form.
    pub row_overhead: usize,
    /// How many rows are read one after the other.
    pub scanned_rows: u64,
    /// The same for their bytes.
    pub scanned_bytes: usize,
    /// How many ranges are kept after that.
    pub ranges: usize,
}

impl Limits {
    /// For a table of about so many rows. The first ones are all read in the hope of an exact
    /// count, so far fewer do if there is no such hope.
    #[must_use]
    pub fn expecting(mut self, rows: f64) -> Self {
        if rows > 2.0 * self.scanned_rows as f64 {
            self.scanned_rows = self.scanned_rows.div_ceil(10).max(self.rows as u64);
        }
        self
    }
}

/// A uniform sample of the rows of a table.
pub struct Sample {
    /// In no order.
    pub rows: Vec<Drawn>,
    /// How many rows the table has.
    pub total: f64,
    /// How many bytes the keys and values of these have.
    pub total_bytes: f64,
    /// What drawing it has cost. A short row that was read counts 1.
    pub cost: u64,
}

/// A row of a sample.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Drawn {
    /// The bits of a positive random number, which sort as it does. The rows with the least stay.
    priority: u64,
    /// Rows with the same number were drawn together, because they are neighbours.
    pub block: u32,
    /// Its value in the store.
    pub stored: Bytes,
    /// The storage id of its table.
    pub storage: u32,
}

/// Reservoir sampling: the rows with the lowest priorities so far.
struct Reservoir<'a> {
    limits: Limits,
    random: Random,
    rows: BinaryHeap<Drawn>,
    /// Invariant: `rows` has all rows whose priority is below this, and no others.
    threshold: f64,
    total: f64,
    total_bytes: f64,
    blocks: u32,
    cost: u64,
    held: &'a mut Held,
}

type Range = (Bytes, Bytes);

impl Reservoir<'_> {
    /// Offers a row that stands for `weight` rows of the table.
    fn offer(&mut self, (key, stored): &KeyValue, weight: f64) -> SqlResult<()> {
        self.cost += 1 + stored.len() as u64 / BYTES_PER_COST;
        self.total += weight;
        self.total_bytes += weight * (key.len() + stored.len()) as f64;
        let priority = self.random.fraction() / weight;
        if priority >= self.threshold {
            return Ok(());
        }
        self.held.add(stored.len() + self.limits.row_overhead)?;
        self.rows.push(Drawn {
            priority: priority.to_bits(),
            block: self.blocks,
            // A slice would keep the whole message of the store in memory.
            stored: Bytes::copy_from_slice(stored),
            storage: keys::storage(key).unwrap_or_default(),
        });
        while self.rows.len() > self.limits.rows || self.held.bytes() > self.limits.bytes {
            let Some(last) = self.rows.pop() else { break };
            self.held.release(last.stored.len() + self.limits.row_overhead);
            self.threshold = f64::from_bits(last.priority);
        }
        Ok(())
    }

    /// Offers the first rows of ascending ranges, and returns the rest of them.
    async fn scan(&mut self, txn: &dyn Transaction, mut ranges: Vec<Range>) -> SqlResult<Vec<Range>> {
        let opening = match ranges.as_slice() {
            [] => return Ok(ranges),
            [(start, end)] => txn.scan(Scan {
                start: start.clone(),
                end: end.clone(),
                limit: self.limits.scanned_rows,
                ..Scan::default()
            }),
            _ => txn.scan_ranges(ranges.clone()),
        };
        let (mut pages, mut rows, mut bytes) = (opening.await?, 0, 0);
        loop {
            let page = pages.next().await?;
            let Some((last, _)) = page.last() else {
                return Ok(Vec::new());
            };
            for row in &page {
                self.blocks += 1;
                self.offer(row, 1.0)?;
                (rows, bytes) = (rows + 1, bytes + row.1.len());
            }
            if rows >= self.limits.scanned_rows || bytes >= self.limits.scanned_bytes {
                ranges.retain(|(_, end)| end > last);
                if let Some((start, _)) = ranges.first_mut() {
                    *start = after(last);
                }
                return Ok(ranges);
            }
            pause().await;
        }
    }

    /// Offers a block of each half of these ranges, and returns what is left of the halves.
    async fn descend(
        &mut self,
        txn: &dyn Transaction,
        ranges: &[Range],
        weight: f64,
    ) -> SqlResult<Vec<Range>> {
        let mut left = Vec::new();
        for ranges in ranges.chunks(CONCURRENCY) {
            let halves = try_join_all(ranges.iter().map(|range| halves(txn, range))).await?;
            let blocks = halves.into_iter().flatten().map(|half| block(txn, half));
            for (rows, rest) in try_join_all(blocks).await? {
                self.blocks += 1;
                self.cost += REQUEST_COST;
                for row in &rows {
                    self.offer(row, weight)?;
                }
                left.extend(rest);
            }
            pause().await;
        }
        Ok(left)
    }
}

/// Samples a range of rows. The same rows always give the same sample. It is charged to `held`.
pub async fn draw(
    txn: &dyn Transaction,
    range: (Bytes, Bytes),
    limits: Limits,
    held: &mut Held,
) -> SqlResult<Sample> {
    draw_from_all(txn, vec![range], limits, held).await
}

/// The same for the rows of several ascending ranges together.
pub async fn draw_from_all(
    txn: &dyn Transaction,
    ranges: Vec<(Bytes, Bytes)>,
    limits: Limits,
    held: &mut Held,
) -> SqlResult<Sample> {
    let mut reservoir = Reservoir {
        limits,
        random: Random::new(0, |_| {}),
        rows: BinaryHeap::new(),
        threshold: 1.0,
        total: 0.0,
        total_bytes: 0.0,
        blocks: 0,
        cost: REQUEST_COST,
        held,
    };
    let mut ranges = reservoir.scan(txn, ranges).await?;
    let (mut weight, mut kept) = (1.0, FIRST_STEP_FACTOR * limits.ranges);
    for _ in 0..MAX_DEPTH {
        if ranges.len() > kept {
            weight *= ranges.len() as f64 / kept as f64;
            thin(&mut ranges, kept, &reservoir.random);
        }
        kept = limits.ranges;
        ranges = reservoir.descend(txn, &ranges, weight).await?;
    }
    // No row may be more likely to be in the sample than those that were least likely to be read.
    let mut rows = reservoir.rows.into_vec();
    rows.retain(|row| f64::from_bits(row.priority) < 1.0 / weight);
    Ok(Sample {
        rows,
        total: reservoir.total.round(),
        total_bytes: reservoir.total_bytes,
        cost: reservoir.cost,
    })
}

/// Keeps so many of the ranges, at random. Equal distances would pick only left or right halves.
fn thin(ranges: &mut Vec<Range>, mut wanted: usize, random: &Random) {
    let mut left = ranges.len();
    ranges.retain(|_| {
        let is_kept = random.fraction() * (left as f64) < wanted as f64;
        (left, wanted) = (left - 1, wanted - usize::from(is_kept));
        is_kept
    });
}

/// Divides a range between its start and its last key.
async fn halves(txn: &dyn Transaction, (start, end): &Range) -> SqlResult<Vec<Range>> {
    let Some(last) = last_key(txn, start.clone(), end.clone()).await? else {
        return Ok(Vec::new());
    };
    let middle = middle(start, &last);
    let mut halves = vec![(start.clone(), middle.clone()), (middle, after(&last))];
    halves.retain(|(start, end)| start < end);
    Ok(halves)
}

/// The least key that begins like `high`, up to the first bit in which `low` differs. Their mean
/// would take many steps to cross the gap between integers of different lengths.
fn middle(low: &Bytes, high: &Bytes) -> Bytes {
    let Some((at, (a, b))) = low.iter().zip(high).enumerate().find(|(_, (a, b))| a != b) else {
        return high.clone();
    };
    let bit = (a ^ b).ilog2();
    high.iter().take(at).copied().chain([b >> bit << bit]).collect()
}

/// The first rows of a range, and the rest of it.
async fn block(txn: &dyn Transaction, (start, end): Range) -> SqlResult<(Vec<KeyValue>, Option<Range>)> {
    let scan = Scan {
        start,
        end: end.clone(),
        limit: BLOCK_ROWS + 1,
        ..Scan::default()
    };
    let (mut pages, mut rows, mut bytes) = (txn.scan(scan).await?, Vec::new(), 0);
    while let Some(page) = pages.try_next().await? {
        for (key, stored) in page {
            if rows.len() as u64 >= BLOCK_ROWS || bytes >= BLOCK_BYTES {
                return Ok((rows, Some((Bytes::copy_from_slice(&key), end))));
            }
            bytes += stored.len();
            rows.push((key, stored));
        }
    }
    Ok((rows, None))
}

/// The next possible key.
fn after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}
