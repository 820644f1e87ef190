//! Decides which lists and rows a search reads, and when it returns rows. It does no I/O.
//!
//! Rows are returned in batches. A batch is *settled* when no unread row of the lists so far has a
//! lower bound below its distances. If it then has a row from the farther half of these lists,
//! further lists are likely to have such rows too, and are read first.
//!
//! Invariant: a search that is read to its end returns each row of the index once. Only their order
//! is approximate.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::code::{Score, Scorer, is_quantized};
use super::codebook::{Codebook, subtract};
use super::features::{Point, features, product};
use super::{NULL_LIST, UNDIRECTED_LIST};
use crate::types::vector::{Metric, Vector};
use crate::{Datum, SqlResult};

/// A lower bound lies so many standard deviations below its estimate.
const DEVIATIONS: f32 = 3.0;
/// The limits on the rows of a batch, the rows of one read, and the lists that one read adds.
const MAX_BATCH: usize = 4_096;
const MAX_FETCH: usize = 512;
const MAX_FURTHER_LISTS: usize = 64;
/// With so many more rows at hand, a batch counts as settled. Equal vectors would have no end.
const MAX_SURPLUS: usize = 1_024;
/// About the memory of a candidate in a heap that grows, without its key.
const CANDIDATE_BYTES: usize = 96;

/// A distance as an integer with the order of SQL: numbers, NaN, NULL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Distance(i64);

impl Distance {
    const NAN: Self = Self(i64::MAX - 1);
    const NULL: Self = Self(i64::MAX);

    fn of(number: f64) -> Self {
        let magnitude = number.abs().to_bits().cast_signed();
        match number {
            _ if number.is_nan() => Self::NAN,
            ..0.0 => Self(-magnitude),
            _ => Self(magnitude),
        }
    }
}

/// How thorough a search is.
#[derive(Clone, Copy, Debug)]
pub struct Effort {
    /// How many lists it reads at least.
    pub lists: usize,
    /// How many rows its first batch has.
    pub rows: usize,
    /// After so many entries it reads further lists only if it lacks rows.
    pub max_entries: usize,
}

/// An entry whose row is not read yet.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Candidate {
    bound: Distance,
    /// The end of the row's key.
    pub row: Vec<u8>,
    /// How many lists are nearer than its own.
    rank: usize,
}

/// What the caller of a search does next.
#[derive(Debug)]
pub enum Step<R> {
    /// It begins to scan these ascending lists.
    Scan(Vec<u16>),
    /// It gives the next page of that scan to [`Search::add_entry`], or calls [`Search::end_scan`].
    Page,
    /// It reads these rows, and gives those that pass its filter to [`Search::add_row`].
    Fetch(Vec<Candidate>),
    /// It returns these rows.
    Return(Vec<R>),
    /// There are no more.
    End,
}

/// A list with a centroid, as the query sees it.
#[derive(Clone, Copy, Default)]
struct List {
    /// The term of the list in the estimates of its codes.
    term: f32,
    /// The length of the vector `y` in these.
    reach: f32,
    rank: usize,
}

struct Ranked<R> {
    distance: Distance,
    rank: usize,
    bytes: usize,
    row: R,
}

/// The search for the rows `R` that are nearest to a query.
pub struct Search<R> {
    metric: Metric,
    query: Option<Vector>,
    /// `None`: the query has no distances that order the rows.
    scorer: Option<Scorer>,
    effort: Effort,
    /// By their numbers.
    lists: Vec<List>,
    /// The numbers of all lists, the nearest first. Those without a centroid come last.
    order: Vec<u16>,
    /// How many of these it has asked for, and whether that scan has further pages.
    scanned: usize,
    is_scanning: bool,
    entries: usize,
    candidates: BinaryHeap<Reverse<Candidate>>,
    ranked: Vec<Ranked<R>>,
    /// How many rows the next read asks for.
    fetch: usize,
    bytes: usize,
}

/// The lists of a codebook as a query sees them, without their ranks. It subtracts the mean from
/// the query's features, unless the metric depends on the origin.
fn lists_for(metric: Metric, codebook: Option<&Codebook>, query: &mut [f32]) -> (Vec<List>, Point) {
    let is_product = metric == Metric::InnerProduct;
    if let Some(book) = codebook.filter(|_| !is_product) {
        subtract(query, book.mean());
    }
    let (point, square) = (Point::new(query), product(query, query) as f32);
    let along_mean = codebook.map_or(0.0, |book| product(query, book.mean()) as f32);
    let list = |number: usize| {
        let centroids = codebook.map(Codebook::centroids);
        let term = match is_product {
            true => -along_mean - centroids.map_or(0.0, |all| all.product(number, &point)),
            false => square + centroids.map_or(0.0, |all| all.remoteness(number, &point)),
        };
        let reach = if is_product { square } else { term.max(0.0) }.sqrt();
        List { term, reach, rank: 0 }
    };
    let lists = (0..codebook.map_or(1, Codebook::lists)).map(list).collect();
    (lists, point)
}

impl<R> Search<R> {
    /// A search of the index with this metric and codebook.
    pub fn new(metric: Metric, codebook: Option<&Codebook>, value: &Datum, mut effort: Effort) -> Self {
        let query = Vector::of(value);
        let point = query.as_ref().and_then(|query| features(metric, query));
        let fits = |point: &Vec<f32>| codebook.is_none_or(|book| book.dimensions() == point.len());
        let (mut lists, scorer) = match point.filter(fits).zip(query.as_ref()) {
            Some((mut point, query)) => match lists_for(metric, codebook, &mut point) {
                (lists, point) if is_quantized(metric, query) => (lists, Some(Scorer::quantized(point))),
                (lists, _) => (lists, Scorer::whole(metric, value)),
            },
            None => (vec![List::default(); codebook.map_or(1, Codebook::lists)], None),
        };
        let mut order = Vec::from_iter(0..lists.len() as u16);
        order.sort_by(|a, b| (lists[usize::from(*a)].term).total_cmp(&lists[usize::from(*b)].term));
        for (rank, number) in order.iter().enumerate() {
            lists[usize::from(*number)].rank = rank;
        }
        order.extend([UNDIRECTED_LIST, NULL_LIST]);
        effort.rows = effort.rows.clamp(1, MAX_BATCH);
        Self {
            metric,
            query,
            scorer,
            effort,
            lists,
            order,
            scanned: 0,
            is_scanning: false,
            entries: 0,
            candidates: BinaryHeap::new(),
            ranked: Vec::new(),
            fetch: (effort.rows + effort.rows / 2).min(MAX_FETCH),
            bytes: 0,
        }
    }

    /// What scores the codes. `None`: they do not matter.
    pub fn scorer(&self) -> Option<&Scorer> {
        self.scorer.as_ref()
    }

    /// The memory of its candidates and rows.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Takes an entry of the scan with its code. `row`: the end of its row's key.
    pub fn add_entry(&mut self, list: u16, row: &[u8], code: &[u8]) {
        let score = self.scorer.as_ref().map(|scorer| scorer.score(code));
        self.add_scored(list, row, score);
    }

    /// The same for one that storage has scored.
    pub fn add_scored(&mut self, number: u16, row: &[u8], score: Option<Score>) {
        let list = self.lists.get(usize::from(number));
        let bound = match list.zip(score) {
            Some((list, score)) => Distance::of(self.lower_bound(list, score).into()),
            None if number == NULL_LIST || self.query.is_none() => Distance::NULL,
            None => Distance::NAN,
        };
        (self.entries, self.bytes) = (self.entries + 1, self.bytes + CANDIDATE_BYTES + row.len());
        self.candidates.push(Reverse(Candidate {
            bound,
            row: row.to_vec(),
            rank: list.map_or(0, |list| list.rank),
        }));
    }

    fn lower_bound(&self, list: &List, score: Score) -> f32 {
        let least = list.term + score.value - DEVIATIONS * score.spread * list.reach;
        match self.metric {
            _ if !self.scorer.as_ref().is_some_and(Scorer::is_quantized) => score.value,
            Metric::InnerProduct => least,
            // The features have the length 1.
            Metric::Cosine => least / 2.0,
            _ => least.max(0.0).sqrt(),
        }
    }

    /// The scan has no further page.
    pub fn end_scan(&mut self) {
        self.is_scanning = false;
    }

    /// Takes the row of a candidate, with its indexed value and its memory.
    pub fn add_row(&mut self, candidate: &Candidate, value: &Datum, row: R, bytes: usize) -> SqlResult<()> {
        let distance = match Vector::of(value).zip(self.query.as_ref()) {
            Some((vector, query)) => Distance::of(self.metric.between(&vector, query)?),
            None => Distance::NULL,
        };
        self.bytes += bytes;
        self.ranked.push(Ranked {
            distance,
            rank: candidate.rank,
            bytes,
            row,
        });
        Ok(())
    }

    /// What to do next.
    pub fn step(&mut self) -> Step<R> {
        if self.scanned == 0 {
            return self.scan_through(self.effort.lists.clamp(1, self.lists.len()));
        }
        // Where all bounds are equal, a further page has nothing better.
        let has_bounds = self.scorer.is_some() && self.scanned <= self.lists.len();
        if self.is_scanning && (has_bounds || self.candidates.is_empty()) {
            return Step::Page;
        }
        self.ranked.sort_by_key(|ranked| ranked.distance);
        let rows = self.effort.rows;
        let last = self.ranked.get(rows - 1).map(|ranked| ranked.distance);
        let may_precede = |next: &Reverse<Candidate>| last.is_none_or(|last| next.0.bound < last);
        if self.candidates.peek().is_some_and(may_precede) && self.ranked.len() < rows + MAX_SURPLUS {
            let mut next = Vec::new();
            while next.len() < self.fetch && self.candidates.peek().is_some_and(may_precede) {
                next.extend(self.candidates.pop().map(|it| it.0));
            }
            self.bytes -= next
                .iter()
                .map(|it| CANDIDATE_BYTES + it.row.len())
                .sum::<usize>();
            self.fetch = (2 * self.fetch).min(MAX_FETCH);
            return Step::Fetch(next);
        }
        if last.is_none() && self.scanned < self.order.len() {
            let further = self.scanned + self.scanned.min(MAX_FURTHER_LISTS);
            return self.scan_through(further.min(self.lists.len()).max(self.scanned + 1));
        }
        let batch = rows.min(self.ranked.len());
        let Some(farthest) = self.ranked[..batch].iter().map(|ranked| ranked.rank).max() else {
            return Step::End;
        };
        let promising = (2 * farthest + 2).min(self.lists.len());
        if has_bounds && promising > self.scanned && self.entries < self.effort.max_entries {
            return self.scan_through(promising);
        }
        self.effort.rows = (2 * rows).min(MAX_BATCH);
        self.bytes -= self.ranked[..batch].iter().map(|it| it.bytes).sum::<usize>();
        Step::Return(self.ranked.drain(..batch).map(|ranked| ranked.row).collect())
    }

    fn scan_through(&mut self, end: usize) -> Step<R> {
        let mut lists = self.order[self.scanned..end].to_vec();
        lists.sort_unstable();
        (self.scanned, self.is_scanning) = (end, true);
        Step::Scan(lists)
    }
}
