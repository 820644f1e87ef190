//! Pushdown: scans whose rows storage nodes filter, project and aggregate.
//!
//! A page has what they have computed, and then entries that they have not seen or have declined:
//! the transaction's own writes, rows that raise an error, all rows of an older node. For those the
//! executor does the same work.

use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use meridian_sql_ir::RowDecoder;
use meridian_sql_ir::expr::{Env, Expr, Row};
use meridian_sql_ir::plan::{PartialAggregate, Pushdown, TableScan};
use meridian_sql_ir::pushdown::{Entries, Groups, aggregate_program, decode_group, scan_program};
use meridian_sql_ir::store::{KeyValue, ProgramPage, ProgramPages, ProgramScan};
use meridian_sql_types::memory::Held;
use meridian_sql_types::{Datum, SqlResult};

use crate::batches::{BATCH_BYTES, Made};
use crate::eval::passes;
use crate::large::has_large_rows;
use crate::measure::key;
use crate::rows::add_labels;
use crate::scan::{Span, first_pushed_page, spans};
use crate::{BATCH, ExecutionContext, Output, Rows, produce};

/// The executor emits its own partial groups when their result has about this size.
const GROUP_BYTES: usize = 64 << 10;
/// They take about so many times that in memory.
const GROUP_MEMORY: usize = 6;

/// The pages of a scan with a program. Each counts as memory until the next one is read.
struct Pages<'a> {
    run: &'a ExecutionContext,
    scan: &'a TableScan,
    pages: Box<dyn ProgramPages>,
    /// The rest of a page whose rows have large values.
    unloaded: std::vec::IntoIter<KeyValue>,
    held: Held,
}

impl Pages<'_> {
    async fn next(&mut self, env: &Env) -> SqlResult<Option<ProgramPage>> {
        if self.unloaded.len() > 0 {
            let entries = Box::pin(
                self.run
                    .load_batch(self.scan, &mut self.unloaded, env, &mut self.held),
            );
            return Ok(Some(ProgramPage {
                entries: entries.await?,
                ..ProgramPage::default()
            }));
        }
        let Some(mut page) = self.pages.next().await? else {
            return Ok(None);
        };
        let read = page.entries.len() + page.evaluated as usize;
        self.run.reads(env).entries(self.scan, read, read);
        let entries = page.entries.iter().map(|(key, value)| key.len() + value.len());
        self.held
            .set(page.outputs.iter().map(Bytes::len).chain(entries).sum())?;
        if let Some((measures, pushdown)) = self.run.measures.as_ref().zip(self.scan.pushdown.as_deref()) {
            measures.add_rows(key(pushdown), page.entries.len());
        }
        if self.scan.index == 0 && has_large_rows(&page.entries) {
            self.unloaded = std::mem::take(&mut page.entries).into_iter();
        }
        Ok(Some(page))
    }
}

/// Decodes entries, and emits what an operator makes of those that fit.
struct Mapper<'a, F> {
    decoder: RowDecoder,
    row: Row,
    env: &'a Env,
    map: F,
    batch_rows: usize,
    held: Held,
}

impl<R: Made, F: FnMut(&mut Row, &Env) -> SqlResult<R>> Mapper<'_, F> {
    /// An error follows the rows before it, so a reader that is content with these never sees it.
    async fn send<B: AsRef<[u8]>>(
        &mut self,
        entries: impl Iterator<Item = SqlResult<(B, B)>>,
        filter: Option<&Expr>,
        out: &mut Output<R>,
    ) -> SqlResult<()> {
        let mut entries = entries.peekable();
        while entries.peek().is_some() {
            let mut results = Vec::with_capacity(self.batch_rows);
            let filled = self.fill(entries.by_ref().take(self.batch_rows), filter, &mut results);
            out.send(results).await;
            filled?;
        }
        Ok(())
    }

    fn fill<B: AsRef<[u8]>>(
        &mut self,
        entries: impl Iterator<Item = SqlResult<(B, B)>>,
        filter: Option<&Expr>,
        results: &mut Vec<R>,
    ) -> SqlResult<()> {
        let mut bytes = 0_usize;
        for entry in entries {
            let (key, value) = entry?;
            self.decoder.decode(key.as_ref(), value.as_ref(), &mut self.row)?;
            if !passes(filter, &self.row, self.env)? {
                continue;
            }
            let made = (self.map)(&mut self.row, self.env)?;
            bytes = bytes.saturating_add(made.retained_bytes(&mut self.row));
            results.push(made);
            if bytes >= BATCH_BYTES {
                break;
            }
        }
        self.held.set(bytes)
    }
}

impl ExecutionContext {
    /// [`Self::map_scan`] with the help of storage nodes.
    pub(crate) fn pushed_scan<'a, R: Made + Send + 'a>(
        &'a self,
        (scan, pushdown): (&'a TableScan, &'a Pushdown),
        env: Arc<Env>,
        for_update: bool,
        map: impl FnMut(&mut Row, &Env) -> SqlResult<R> + Send + 'a,
    ) -> Rows<'a, R> {
        produce(move |mut out| async move {
            let program = scan_program(scan, pushdown, &env);
            let Some(mut pages) = self.send_program(scan, program, &env, for_update).await? else {
                let mut batches = self.decoded(scan, env, for_update, map);
                while let Some(batch) = batches.try_next().await? {
                    out.send(batch).await;
                }
                return Ok(());
            };
            let mut mapper = Mapper {
                decoder: RowDecoder::new(scan, &env.catalog),
                row: Row::new(),
                env: &env,
                map,
                batch_rows: self.batch_rows(),
                held: self.memory.hold(),
            };
            while let Some(page) = pages.next(&env).await? {
                for output in &page.outputs {
                    mapper
                        .send(Entries(output), pushdown.residual.as_ref(), &mut out)
                        .await?;
                }
                // A row with large values is freed before its decoded copy is sent.
                let declined = page.entries.into_iter().map(Ok);
                mapper.send(declined, scan.filter.as_ref(), &mut out).await?;
            }
            Ok(())
        })
    }

    pub(crate) fn partial_aggregate<'a>(&'a self, partial: &'a PartialAggregate, env: Arc<Env>) -> Rows<'a> {
        let scan = &partial.scan;
        if scan.table.is_partitioned() {
            return self.aggregate_partitions(partial, env);
        }
        self.transaction.locks.note_read(scan.table.storage);
        produce(move |mut out| async move {
            let program = aggregate_program(partial, &env);
            let Some(mut pages) = self.send_program(scan, program, &env, false).await? else {
                return self
                    .aggregate_here(partial, self.scan(scan, env.clone(), false), &env, &mut out)
                    .await;
            };
            let mut own = OwnGroups::new(partial, &env, self.memory.hold());
            let (decoder, mut row) = (RowDecoder::new(scan, &env.catalog), Row::new());
            while let Some(page) = pages.next(&env).await? {
                for output in &page.outputs {
                    // Groups stay in the order of their first rows.
                    own.send_above(0, &mut out).await?;
                    self.send_groups(output, partial, &env, &mut out).await?;
                }
                for entries in page.entries.chunks(BATCH) {
                    for (key, value) in entries {
                        decoder.decode(key, value, &mut row)?;
                        if passes(scan.filter.as_ref(), &row, &env)? {
                            own.add(&row)?;
                        }
                    }
                    own.send_above(GROUP_BYTES, &mut out).await?;
                }
            }
            own.send_above(0, &mut out).await
        })
    }

    /// Groups the rows of its scan without the help of storage nodes.
    pub(crate) async fn aggregate_here(
        &self,
        partial: &PartialAggregate,
        mut rows: Rows<'_>,
        env: &Env,
        out: &mut Output,
    ) -> SqlResult<()> {
        let mut own = OwnGroups::new(partial, env, self.memory.hold());
        while let Some(batch) = rows.try_next().await? {
            batch.iter().try_for_each(|row| own.add(row))?;
            own.send_above(GROUP_BYTES, out).await?;
        }
        own.send_above(0, out).await
    }

    async fn send_groups(
        &self,
        output: &[u8],
        partial: &PartialAggregate,
        env: &Env,
        out: &mut Output,
    ) -> SqlResult<()> {
        let mut batch = self.batch();
        for entry in Entries(output) {
            let mut group = decode_group(entry?.1, partial.keys.len() + partial.aggregates.len())?;
            group.iter_mut().for_each(|value| add_labels(value, &env.catalog));
            batch.add(group, out).await?;
        }
        batch.send(out).await
    }

    /// Begins the scan. `None`: it must run without a program.
    async fn send_program<'a>(
        &'a self,
        scan: &'a TableScan,
        program: Option<Bytes>,
        env: &Env,
        for_update: bool,
    ) -> SqlResult<Option<Pages<'a>>> {
        let Some(program) = program else {
            return Ok(None);
        };
        let Some(ranges) = ascending_ranges(spans(scan, env)?) else {
            return Ok(None);
        };
        let searches = ranges.len();
        let request = ProgramScan {
            ranges,
            program,
            first_page_rows: first_pushed_page(scan, env)?,
            for_update,
            ..ProgramScan::default()
        };
        let Some(pages) = self.reader().scan_with_program(request).await? else {
            return Ok(None);
        };
        self.reads(env).begin(scan, searches);
        Ok(Some(Pages {
            run: self,
            scan,
            pages,
            unloaded: Vec::new().into_iter(),
            held: self.memory.hold(),
        }))
    }
}

/// `None`: there are single keys, or the scan has another order.
fn ascending_ranges(spans: Vec<Span>) -> Option<Vec<(Bytes, Bytes)>> {
    let range = |span| match span {
        Span::Range(start, end) => Some((start, end)),
        Span::Key(_) => None,
    };
    let ranges: Vec<_> = spans.into_iter().map(range).collect::<Option<_>>()?;
    ranges
        .is_sorted_by(|(_, end), (start, _)| end <= start)
        .then_some(ranges)
}

/// The groups of the rows that storage nodes have not aggregated.
struct OwnGroups<'a> {
    partial: &'a PartialAggregate,
    env: &'a Env,
    groups: Groups,
    held: Held,
}

impl<'a> OwnGroups<'a> {
    fn new(partial: &'a PartialAggregate, env: &'a Env, held: Held) -> Self {
        Self {
            partial,
            env,
            groups: Groups::default(),
            held,
        }
    }

    fn add(&mut self, row: &[Datum]) -> SqlResult<()> {
        self.groups
            .add(&self.partial.keys, &self.partial.aggregates, row, self.env)
    }

    /// Emits them if they have more than so many bytes. It is an interrupt point in any case.
    async fn send_above(&mut self, bytes: usize, out: &mut Output) -> SqlResult<()> {
        self.held.set(self.groups.bytes().saturating_mul(GROUP_MEMORY))?;
        if self.groups.bytes() <= bytes {
            out.send(Vec::new()).await;
            return Ok(());
        }
        let groups: SqlResult<Vec<Row>> = std::mem::take(&mut self.groups).finish(self.env).collect();
        out.send_all(groups?).await;
        Ok(())
    }
}
