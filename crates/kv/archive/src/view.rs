//! The keys of a cluster as of one moment, read from the archive on demand.
//!
//! A view merges a checkpoint with all changes from the beginning of that checkpoint up to the
//! moment: the newest row of each key counts. So it does not matter that the keys of a checkpoint
//! were read at different times, or that deltas overlap.

use std::fmt;

use futures::future::{BoxFuture, try_join_all};
use meridian_protocol::deletions::{Deleted, newest_of};
use meridian_types::{Key, KeyRange, Timestamp};

use crate::archive::{Archive, LISTINGS};
use crate::error::{Error, Result};
use crate::layer::{Layer, Reading, Row, keep_newest};
use crate::log::Transactions;
use crate::name::{FileName, Kind, Span};
use crate::time::show;

/// How many parts all layers of a view keep in memory, but each at least one.
const CACHED_PARTS: usize = 48;
/// How many rows of each layer a scan takes at a time.
pub(crate) const SCAN_ROWS: usize = 4_096;

/// The order of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// From the start of a range.
    Ascending,
    /// From its end.
    Descending,
}

/// The first rows of a range. There may be none although more follow.
#[derive(Clone, Debug)]
pub struct Page {
    /// In the requested order.
    pub rows: Vec<Row>,
    /// The keys that remain to be read.
    pub rest: Option<KeyRange>,
}

/// The keys as of one moment.
pub struct View {
    archive: Archive,
    span: Span,
    layers: Vec<Layer>,
    pub(crate) deleted: Deleted,
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} at {}", self.archive, self.span.to)
    }
}

impl Archive {
    /// The keys after exactly the transactions that committed up to and including `at`. `None`: the
    /// end of the archive. Reads a few indexes and about one file of transactions.
    pub fn view(&self, at: Option<Timestamp>) -> BoxFuture<'_, Result<View>> {
        Box::pin(async move {
            for _ in 1..LISTINGS {
                match self.open_view(at).await {
                    Err(error) if error.may_be_race() => {}
                    opened => return opened,
                }
            }
            self.open_view(at).await
        })
    }

    async fn open_view(&self, at: Option<Timestamp>) -> Result<View> {
        let checkpoints = self.list(&[Kind::Checkpoint], Timestamp::ZERO).await?;
        let head = self.head().await?;
        let at = at.unwrap_or(head);
        let Some(checkpoint) = checkpoints.checkpoint_for(at).filter(|_| at <= head) else {
            let ends = checkpoints.files().iter().map(|file| file.span.to);
            return Err(outside(at, ends.min(), head));
        };
        let span = Span {
            from: checkpoint.span.from,
            to: at,
        };
        let is_wanted = |file: &FileName| match file.kind {
            Kind::Delta(_) => file.span.to <= at,
            kind => kind.has_transactions(),
        };
        let mut sorted = self.contents(span.from).await?.cover(span, is_wanted)?;
        let (mut transactions, mut from) = (Vec::new(), span.from);
        for files in sorted.chunk_by(|one, next| one.kind.has_parts() == next.kind.has_parts()) {
            let to = files.last().map_or(from, |file| file.span.to.min(at));
            if files.iter().all(|file| file.kind.has_transactions()) {
                transactions.extend(
                    Transactions::new(self, Span { from, to }, files.to_vec())
                        .collect()
                        .await?,
                );
            }
            from = to;
        }
        sorted.retain(|file| file.kind.has_parts());
        sorted.push(checkpoint.clone());
        let mut layers = try_join_all(sorted.iter().map(|file| Layer::open(self, file))).await?;
        layers.push(Layer::of(&transactions)?);
        Ok(View::new(self, span, layers))
    }
}

fn outside(at: Timestamp, first: Option<Timestamp>, head: Timestamp) -> Error {
    Error::Invalid(match first {
        None => {
            "nothing can be restored yet, because the archive has no complete checkpoint: `kv-cli status` \
                 shows what the archivers do"
                .to_owned()
        }
        Some(from) => format!(
            "{} is not in the archive: choose a moment {}",
            show(at),
            Span { from, to: head }
        ),
    })
}

impl View {
    pub(crate) fn new(archive: &Archive, span: Span, layers: Vec<Layer>) -> Self {
        let deletions: Vec<_> = layers.iter().flat_map(Layer::deletions).collect();
        Self {
            archive: archive.clone(),
            span,
            layers,
            deleted: newest_of(&deletions),
        }
    }

    /// The archive.
    pub fn archive(&self) -> &Archive {
        &self.archive
    }

    /// The moment.
    pub fn at(&self) -> Timestamp {
        self.span.to
    }

    /// Keeps the files of this view from being removed, until [`Archive::unpin`] with this id.
    pub async fn pin(&self, id: &str) -> Result<()> {
        let name = FileName {
            span: self.span,
            kind: Kind::Pin,
            bytes: 0,
            tag: id.to_owned(),
        };
        if FileName::parse(Kind::Pin, &name.to_string()).is_none() {
            return Err(Error::Invalid(format!(
                "the id {id:?} may contain only letters, digits, '-', '.' and '_'"
            )));
        }
        self.archive.write(&name, &()).await
    }

    /// Divides all keys into ranges of about a megabyte of the archive each, in order.
    pub fn slices(&self) -> Vec<KeyRange> {
        let parts = self.layers.iter().flat_map(|layer| &layer.index.parts);
        let mut starts: Vec<Key> = parts.map(|part| Key(part.first.clone())).collect();
        starts.sort();
        starts.dedup();
        starts.splice(..starts.len().min(1), [Key::default()]);
        let ends = starts.iter().skip(1).cloned().map(Some).chain([None]);
        starts
            .iter()
            .cloned()
            .zip(ends)
            .map(|(start, end)| KeyRange { start, end })
            .collect()
    }

    /// Reads the keys of a range in order.
    pub fn scan(&self, range: KeyRange) -> Scan<'_> {
        Scan {
            view: self,
            rest: Some(range),
        }
    }

    /// The first keys of a range. `limit` bounds the rows that are taken from each file.
    pub async fn page(&self, range: &KeyRange, order: Order, limit: usize) -> Result<Page> {
        let mut page = self.page_with_tombstones(range, order, limit).await?;
        page.rows.retain(|row| row.value.is_some());
        Ok(page)
    }

    pub(crate) fn page_with_tombstones<'a>(
        &'a self,
        range: &'a KeyRange,
        order: Order,
        limit: usize,
    ) -> BoxFuture<'a, Result<Page>> {
        let reading = Reading {
            archive: &self.archive,
            order,
            limit: limit.max(1),
            cached_parts: CACHED_PARTS.div_ceil(self.layers.len().max(1)),
        };
        Box::pin(async move {
            let firsts = try_join_all(self.layers.iter().map(|layer| layer.first(range, reading))).await?;
            let firsts = firsts.iter().flatten();
            let narrow = |all: KeyRange, (_, one): &(_, KeyRange)| all.intersection(one).unwrap_or(all);
            let complete = firsts.clone().fold(range.clone(), narrow);
            let mut rows = firsts
                .flat_map(|(part, _)| part.within(&complete))
                .cloned()
                .collect();
            keep_newest(&mut rows);
            // The single writes of a transaction follow its deletions of ranges.
            rows.retain(|row| {
                self.deleted
                    .get(&row.key)
                    .is_none_or(|cleared| cleared.0 <= row.commit)
            });
            let rest = match order {
                Order::Ascending => complete.end.map(|start| KeyRange {
                    start,
                    end: range.end.clone(),
                }),
                Order::Descending => {
                    rows.reverse();
                    Some(KeyRange::new(range.start.clone(), complete.start))
                }
            };
            Ok(Page {
                rows,
                rest: rest.filter(|rest| !rest.is_empty()),
            })
        })
    }
}

/// The keys of a range, in order.
#[derive(Debug)]
pub struct Scan<'a> {
    view: &'a View,
    rest: Option<KeyRange>,
}

impl Scan<'_> {
    /// The next rows, at least one. `None` after the last.
    pub async fn next(&mut self) -> Result<Option<Vec<Row>>> {
        while let Some(range) = &self.rest {
            let Page { rows, rest } = self.view.page(range, Order::Ascending, SCAN_ROWS).await?;
            self.rest = rest;
            if !rows.is_empty() {
                return Ok(Some(rows));
            }
        }
        Ok(None)
    }

    /// All remaining rows.
    pub async fn collect(mut self) -> Result<Vec<Row>> {
        let mut all = Vec::new();
        while let Some(rows) = self.next().await? {
            all.extend(rows);
        }
        Ok(all)
    }
}
