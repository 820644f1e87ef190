//! Finds the nearest rows through a vector index. A [`Search`] decides, and this module reads.

use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use meridian_sql_ir::RowDecoder;
use meridian_sql_ir::catalog::{Index, keys};
use meridian_sql_ir::expr::{Env, Expr, Row};
use meridian_sql_ir::plan::TableScan;
use meridian_sql_ir::pushdown::{Entries, scores_program};
use meridian_sql_ir::store::{Pages, ProgramPage, ProgramPages, ProgramScan};
use meridian_sql_types::memory::size;
use meridian_sql_types::nearest::{Candidate, Codebook, Effort, Score, Search, Step};
use meridian_sql_types::{SqlError, SqlResult};

use super::entries::Reader;
use super::limited_rows;
use super::spans::{Span, merged, under};
use crate::eval::passes;
use crate::rows::row_key;
use crate::vectors::list_prefix;
use crate::{ExecutionContext, Rows, pace, produce};

/// A search of `hnsw` reads a list, and settles a row, for each so many of `hnsw.ef_search`.
const EF_PER_LIST: usize = 5;
const EF_PER_ROW: usize = 4;
/// With its default settings, `ivfflat` is as thorough as `hnsw` with its own.
const IVFFLAT_EF: usize = 40;
const IVFFLAT_ENTRIES: usize = 20_000;
/// The default of the parameter `lists`.
const IVFFLAT_LISTS: f64 = 100.0;

/// The entries of some lists.
enum Source {
    Scored(Box<dyn ProgramPages>),
    Plain(Box<dyn Pages>),
}

impl Source {
    async fn next(&mut self) -> SqlResult<Option<ProgramPage>> {
        match self {
            Self::Scored(pages) => pages.next().await,
            Self::Plain(pages) => {
                let entries = pages.next().await?;
                Ok((!entries.is_empty()).then(|| ProgramPage {
                    entries,
                    ..ProgramPage::default()
                }))
            }
        }
    }
}

fn effort(scan: &TableScan, index: &Index, env: &Env) -> SqlResult<Effort> {
    let setting = |name| usize::try_from(env.context.settings.integer(name)).unwrap_or(1);
    let (ef, max_entries, share) = if index.method() == "hnsw" {
        (setting("hnsw.ef_search"), setting("hnsw.max_scan_tuples"), 0.0)
    } else {
        let declared = index.option("lists").unwrap_or(IVFFLAT_LISTS);
        let share = setting("ivfflat.probes") as f64 / declared;
        (IVFFLAT_EF, IVFFLAT_ENTRIES, share)
    };
    let lists = index.codebook.as_ref().map_or(1, Codebook::lists);
    // One more shows the reader where the ties of its last row end.
    let rows = usize::try_from(limited_rows(scan, env)?.saturating_add(1)).unwrap_or(usize::MAX);
    Ok(Effort {
        lists: (ef / EF_PER_LIST).max((share * lists as f64).ceil() as usize),
        // Rows that pass a filter may be very rare.
        rows: rows.max(if scan.filter.is_some() { 0 } else { ef / EF_PER_ROW }),
        max_entries,
    })
}

fn malformed() -> SqlError {
    SqlError::internal("an entry of a vector index is malformed")
}

/// Gives a page to the search. Returns the number of its entries.
fn add_page(search: &mut Search<Row>, index: &Index, page: &ProgramPage) -> SqlResult<usize> {
    let mut count = page.entries.len();
    for entry in page.outputs.iter().flat_map(|output| Entries(output)) {
        let (key, score) = entry?;
        let ((list, row), score) =
            (key.split_first_chunk().zip(score.first_chunk())).ok_or_else(malformed)?;
        search.add_scored(u16::from_be_bytes(*list), row, Some(Score::from_bytes(*score)));
        count += 1;
    }
    for (key, value) in &page.entries {
        let (list, row) = keys::after_index(key).split_first_chunk().ok_or_else(malformed)?;
        search.add_entry(u16::from_be_bytes(*list), row, index.split_entry(value).1);
    }
    Ok(count)
}

/// A running scan of a vector index.
struct Nearest<'a> {
    run: &'a ExecutionContext,
    scan: &'a TableScan,
    index: &'a Index,
    /// The indexed value, over the table's row.
    key: &'a Expr,
    env: &'a Env,
    for_update: bool,
}

impl Nearest<'_> {
    async fn open(&self, lists: Vec<u16>, program: Option<Bytes>) -> SqlResult<Source> {
        let spans = lists.into_iter().map(|list| {
            let (start, end) = under(list_prefix(&self.scan.table, self.index, list));
            Span::Range(start, end)
        });
        let ranges: Vec<_> = merged(spans.collect())
            .into_iter()
            .map(Span::into_range)
            .collect();
        let txn = self.run.reader();
        if self.for_update {
            txn.check_ranges(ranges.clone()).await?;
        }
        if let Some(program) = program {
            let request = ProgramScan {
                ranges: ranges.clone(),
                program,
                ..ProgramScan::default()
            };
            if let Some(pages) = txn.scan_with_program(request).await? {
                return Ok(Source::Scored(pages));
            }
        }
        txn.scan_ranges(ranges).await.map(Source::Plain)
    }

    /// Reads the rows of candidates, and gives those that pass the filter to the search.
    async fn fetch(&self, mut candidates: Vec<Candidate>, search: &mut Search<Row>) -> SqlResult<()> {
        let Self { run, scan, env, .. } = *self;
        candidates.sort_unstable_by(|a, b| a.row.cmp(&b.row));
        let prefix = row_key(&scan.table, &[]);
        let key = |candidate: &Candidate| Span::Key([&prefix[..], &candidate.row].concat().into());
        let spans: Vec<Span> = candidates.iter().map(key).collect();
        let mut batches = produce(move |out| async move {
            let mut reader = Reader::new(run, scan, self.for_update, 0, out);
            (reader.env, reader.reads) = (Some(env), run.reads(env));
            reader.read(spans).await
        });
        let (decoder, mut held) = (RowDecoder::cached(scan, &env.catalog), run.memory.hold());
        let (mut candidates, before) = (candidates.iter(), search.bytes());
        while let Some(batch) = batches.try_next().await? {
            for (key, stored) in batch {
                let candidate = candidates.find(|candidate| candidate.row == keys::after_index(&key));
                let mut row = Row::new();
                decoder.decode(&key, &stored, &mut row)?;
                if passes(scan.filter.as_ref(), &row, env)? {
                    let bytes = size::owned_row(&row);
                    let value = self.key.eval(&row, env)?;
                    search.add_row(candidate.ok_or_else(malformed)?, &value, row, bytes)?;
                }
            }
            held.set(search.bytes() - before)?;
        }
        Ok(())
    }
}

impl ExecutionContext {
    /// All rows that pass the filter, about in the order of their distances.
    pub(super) fn nearest_rows<'a>(
        &'a self,
        scan: &'a TableScan,
        env: Arc<Env>,
        for_update: bool,
    ) -> Rows<'a> {
        produce(move |mut out| async move {
            let parts = scan.union.first().and_then(|arm| {
                let index = scan.table.indexes.get(arm.index)?;
                let query = &arm.searches.first()?.value;
                Some((arm.index, index, index.metric()?, query, scan.nearest.as_deref()?))
            });
            let (position, index, metric, query, key) =
                parts.ok_or_else(|| SqlError::internal("a search for near rows has no vector index"))?;
            let query = self.eval(query, &[], &env).await?;
            let mut search = Search::new(
                metric,
                index.codebook.as_ref(),
                &query,
                effort(scan, index, &env)?,
            );
            let is_pushed = env.context.settings.text("meridian.pushdown") != "off";
            let program = search.scorer().filter(|_| is_pushed).and_then(scores_program);
            let reading = Nearest {
                run: self,
                scan,
                index,
                key,
                env: &env,
                for_update,
            };
            let (mut source, mut held, reads) = (None, self.memory.hold(), self.reads(&env));
            reads.index(&scan.table, position, 1, 0, 0);
            loop {
                match search.step() {
                    Step::Scan(lists) => source = Some(reading.open(lists, program.clone()).await?),
                    Step::Page => match source.as_mut().ok_or_else(malformed)?.next().await? {
                        Some(page) => {
                            let entries = add_page(&mut search, index, &page)?;
                            reads.index(&scan.table, position, 0, entries, 0);
                            pace(entries).await;
                        }
                        None => search.end_scan(),
                    },
                    Step::Fetch(candidates) => reading.fetch(candidates, &mut search).await?,
                    Step::Return(rows) => out.send_all(rows).await,
                    Step::End => return Ok(()),
                }
                held.set(search.bytes())?;
            }
        })
    }
}
