//! A stable external merge sort.
//!
//! Rows are sorted in short runs as they arrive. When memory is full, these are merged and spilled
//! as one run on a tape. In a top-N sort, the runs are cut to the top rows whenever they have twice
//! as many, and the last of them is a cutoff that rejects most later rows.

use std::sync::Arc;

use meridian_sql_ir::expr::Row;
use meridian_sql_types::SqlResult;
use meridian_sql_types::memory::{Held, size};

use super::merge::{Merge, SortedRun, Top};
use super::order::{Entry, Order};
use crate::spill::{Spill, Tape, TapeWriter};
use crate::stream::Cursor;
use crate::{Rows, pace, produce};

/// So many rows with short keys are sorted without an interrupt point.
const RUN_ROWS: usize = 2_048;
/// The fan-in: so many tapes of one generation are merged into one of the next.
const MAX_FAN_IN: usize = 16;
/// Tapes with large rows are merged with a smaller fan-in, so that their readers fit into this.
const MERGE_BYTES: usize = 16 << 20;
/// Fewer rows are not cut to the top ones.
const MIN_CUT_ROWS: usize = 64;

pub(crate) struct Sorter {
    spill: Arc<Spill>,
    order: Order,
    top: Option<Top>,
    /// A row that has enough others before it.
    cutoff: Option<Row>,
    /// At so many rows in memory, they are cut to the top ones.
    cut_at: usize,
    /// In the order of arrival: the tapes with their generations, the runs, and the unsorted rows.
    tapes: Vec<(usize, Arc<Tape>)>,
    runs: Vec<Vec<Entry>>,
    unsorted: Vec<Entry>,
    unsorted_weight: usize,
    /// How many rows are in memory.
    len: usize,
    held: Held,
}

impl Sorter {
    pub(crate) fn new(spill: &Arc<Spill>, order: Order, top: Option<Top>) -> Self {
        Self {
            spill: spill.clone(),
            order,
            top,
            cutoff: None,
            cut_at: top.map_or(usize::MAX, |top| top.rows.saturating_mul(2).max(MIN_CUT_ROWS)),
            tapes: Vec::new(),
            runs: Vec::new(),
            unsorted: Vec::new(),
            unsorted_weight: 0,
            len: 0,
            held: spill.hold(),
        }
    }

    #[inline]
    pub(crate) async fn add(&mut self, row: Row) -> SqlResult<()> {
        let weight = self.order.weight(&row);
        pace(weight).await;
        if let (Some(top), Some(cutoff)) = (self.top, &self.cutoff)
            && !top.admits(self.order.compare_rows(&row, cutoff))
        {
            return Ok(());
        }
        self.held.add_row(&row, size::slot::<Entry>())?;
        self.unsorted.push(self.order.entry(row));
        self.unsorted_weight += weight;
        self.len += 1;
        if self.spill.is_sort_full(self.len, &self.held) {
            Box::pin(self.spill_runs()).await?;
        } else if self.len >= self.cut_at {
            Box::pin(self.cut()).await?;
        } else if self.unsorted_weight >= RUN_ROWS {
            self.end_run();
        }
        Ok(())
    }

    fn end_run(&mut self) {
        let mut run = std::mem::take(&mut self.unsorted);
        self.unsorted_weight = 0;
        run.sort_by(|a, b| self.order.compare(a, b));
        self.runs.push(run);
    }

    /// Takes the rows in memory.
    fn take_runs(&mut self) -> Vec<SortedRun> {
        self.end_run();
        self.len = 0;
        self.runs
            .drain(..)
            .map(|run| SortedRun::Kept(run.into_iter()))
            .collect()
    }

    /// Takes the tapes from a position on.
    fn take_tapes(&mut self, from: usize) -> Vec<SortedRun> {
        let tapes = self.tapes.drain(from..);
        tapes
            .map(|(_, tape)| SortedRun::Spilled(Cursor::new(tape.rows())))
            .collect()
    }

    /// Keeps only the top rows.
    async fn cut(&mut self) -> SqlResult<()> {
        let runs = self.take_runs();
        let mut merge = Merge::new(&self.order, runs, self.top).await?;
        let mut kept = Vec::new();
        self.held.clear();
        while let Some(entry) = merge.next().await? {
            self.held.add_row(&entry.row, size::slot::<Entry>())?;
            kept.push(entry);
        }
        self.cutoff = merge.last;
        self.len = kept.len();
        // Ties can be many.
        self.cut_at = self.cut_at.max(2 * kept.len());
        self.runs.push(kept);
        Ok(())
    }

    async fn spill_runs(&mut self) -> SqlResult<()> {
        let runs = self.take_runs();
        self.write(runs, 0).await?;
        self.held.clear();
        while let Some(from) = self.tapes.len().checked_sub(self.fan_in())
            && let Some([(first, _), .., (last, _)]) = self.tapes.get(from..)
            && first == last
        {
            let generation = first + 1;
            let runs = self.take_tapes(from);
            self.write(runs, generation).await?;
        }
        Ok(())
    }

    fn fan_in(&self) -> usize {
        let reader_bytes = self.tapes.iter().map(|(_, tape)| tape.reader_bytes()).max();
        (MERGE_BYTES / reader_bytes.unwrap_or(1)).clamp(2, MAX_FAN_IN)
    }

    /// Merges the last tapes, which are the shortest, until all can be merged in one pass.
    async fn reduce_tapes(&mut self) -> SqlResult<()> {
        let fan_in = self.fan_in();
        while self.tapes.len() > fan_in {
            let runs = self.take_tapes((self.tapes.len() - fan_in).max(fan_in - 1));
            Box::pin(self.write(runs, 0)).await?;
        }
        Ok(())
    }

    /// Merges runs into a new tape.
    async fn write(&mut self, runs: Vec<SortedRun>, generation: usize) -> SqlResult<()> {
        let mut merge = Merge::new(&self.order, runs, self.top).await?;
        let mut writer = TapeWriter::new(&self.spill);
        while let Some(entry) = merge.next().await? {
            if writer.push(entry.row.iter())? {
                self.spill.flush().await?;
            }
        }
        self.cutoff = merge.last.or(self.cutoff.take());
        self.tapes.push((generation, writer.finish().await?));
        Ok(())
    }

    /// The rows in order, with only their first `width` columns.
    pub(crate) fn finish(mut self, width: usize) -> Rows<'static> {
        produce(move |mut out| async move {
            self.reduce_tapes().await?;
            let has_tapes = !self.tapes.is_empty();
            let mut runs = self.take_tapes(0);
            runs.extend(self.take_runs());
            let mut merge = Merge::new(&self.order, runs, self.top).await?;
            let mut batch = self.spill.batch();
            while let Some(Entry { mut row, .. }) = merge.next().await? {
                row.truncate(width);
                if batch.push(row)? {
                    if !has_tapes {
                        self.held.release(batch.bytes());
                    }
                    batch.send(&mut out).await?;
                }
            }
            batch.send(&mut out).await
        })
    }
}
