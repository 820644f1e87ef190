//! Computes the statistics of a table from a sample of its rows.

use std::sync::Arc;

use meridian_sql_executor::sample::{Drawn, Limits, Sample, draw_from_all};
use meridian_sql_executor::{Acting, LargeReader, loaded_bytes};
use meridian_sql_ir::RowDecoder;
use meridian_sql_ir::catalog::{Catalog, Column, Index, Table};
use meridian_sql_ir::expr::{Env, Expr, Row};
use meridian_sql_ir::statistics::{ColumnStatistics, IndexStatistics, TableStatistics};
use meridian_sql_ir::store::{Transaction, pace, pause};
use meridian_sql_types::encoding::row::large;
use meridian_sql_types::interrupt::spend;
use meridian_sql_types::memory::{Held, Memory};
use meridian_sql_types::roles::Roles;
use meridian_sql_types::{Context, Datum, SqlResult};

use super::distribution::Values;
use super::{policy, record};
use crate::engine::locks::rows_of;

/// The rows of a sample for each bucket of a histogram, after Chaudhuri, Motwani and Narasayya.
const ROWS_PER_BUCKET: usize = 300;
const QUICK_TARGET: usize = 20;
/// The memory of a decoded value in a list that grows, without what it points to.
const VALUE_BYTES: usize = 2 * size_of::<(Datum, u32)>();
/// The large values that indexes compute on are read for rows that have less of them than this.
const MAX_LOADED_BYTES: usize = 64 << 10;

/// How thorough a sample is.
#[derive(Clone, Copy)]
pub(super) enum Effort {
    /// A statement waits for it, to be planned.
    Quick,
    /// With this `default_statistics_target`, for a table of about so many rows.
    Full(usize, f64),
}

impl Effort {
    /// For a column with this SET STATISTICS.
    fn target(self, own: Option<i32>) -> usize {
        let own = own.and_then(|own| usize::try_from(own).ok());
        match self {
            Self::Quick => own.unwrap_or(QUICK_TARGET).min(QUICK_TARGET),
            Self::Full(default, _) => own.unwrap_or(default),
        }
    }

    /// The memory is that of the process, so the sample takes a small part of a statement's.
    fn limits(self, table: &Table, memory: &Memory) -> Limits {
        let keys = table.indexes.iter().flat_map(|index| &index.columns);
        let expressions = keys.filter(|key| key.expression.is_some());
        let targets: Vec<usize> = (table.visible().map(|column| column.statistics_target))
            .chain(expressions.map(|key| key.statistics_target))
            .map(|own| self.target(own))
            .collect();
        let rows = ROWS_PER_BUCKET * targets.iter().copied().max().unwrap_or_default().max(1);
        let (bytes, scanned_rows, scanned_bytes, ranges) = match self {
            Self::Quick => (8 << 20, 100_000, 16 << 20, 32),
            Self::Full(..) => (64 << 20, rows.max(1_000_000), 128 << 20, 256),
        };
        let limits = Limits {
            rows,
            bytes: (memory.limit() / 4).min(bytes),
            row_overhead: VALUE_BYTES * (targets.len() + 1),
            scanned_rows: scanned_rows as u64,
            scanned_bytes,
            ranges,
        };
        match self {
            Self::Quick => limits,
            Self::Full(_, expected) => limits.expecting(expected),
        }
    }
}

/// The rows of a sample that an index has.
struct Indexed<'a> {
    index: &'a Index,
    predicate: Option<Expr>,
    /// Its expressions, by their positions among the keys.
    keys: Vec<(usize, Expr, Values)>,
    rows: usize,
    /// Among how many. Rows whose large values were not read do not count.
    tested: usize,
}

impl<'a> Indexed<'a> {
    fn new(table: &Table, index: &'a Index, env: &Env) -> SqlResult<Self> {
        let mut binder = meridian_sql_pg_catalog::binder(&env.catalog, &env.context, &[], "", Vec::new());
        let (keys, predicate) = binder.index_rule(table, index)?;
        let keys = keys.into_iter().zip(&index.columns).enumerate();
        let keys = keys.filter(|(_, (_, key))| key.expression.is_some());
        Ok(Self {
            index,
            predicate,
            keys: keys.map(|(at, (key, _))| (at, key, Values::default())).collect(),
            rows: 0,
            tested: 0,
        })
    }

    /// The positions of the columns that its expressions and its predicate use.
    fn columns(&self) -> Vec<usize> {
        let keys = self.keys.iter().map(|(_, key, _)| key);
        keys.chain(&self.predicate).flat_map(Expr::columns).collect()
    }

    /// An expression can fail for a row while the index is being built. That is the build's error.
    fn add(&mut self, row: &Row, block: u32, env: &Acting, held: &mut Held) -> SqlResult<()> {
        let holds = |predicate: &Expr| predicate.holds(row, env).unwrap_or(false);
        self.tested += 1;
        if self.predicate.as_ref().is_none_or(holds) {
            self.rows += 1;
            for (_, key, values) in &mut self.keys {
                held.add(values.add(key.eval(row, env).unwrap_or_default(), block))?;
                // An interrupt must not count as a NULL.
                spend(1)?;
            }
        }
        Ok(())
    }

    fn statistics(self, sample: &Sample, effort: Effort) -> IndexStatistics {
        let fraction = match self.predicate {
            Some(_) if self.tested > 0 => self.rows as f64 / self.tested as f64,
            _ => 1.0,
        };
        let expressions = self.keys.into_iter().filter_map(|(position, _, values)| {
            let target = effort.target(self.index.columns.get(position)?.statistics_target);
            Some((position, values.distribution(sample.total * fraction, target)?))
        });
        IndexStatistics {
            fraction,
            expressions: expressions.collect(),
        }
    }
}

/// Collects the values of a table's columns and indexes from the rows of a sample.
struct Collector<'a> {
    table: &'a Table,
    env: &'a Acting,
    memory: &'a Memory,
    held: Held,
    columns: Vec<Values>,
    indexes: Vec<Indexed<'a>>,
    /// How many bytes of large values it may still read.
    room: usize,
}

impl Collector<'_> {
    /// Adds rows that are stored in `leaf`: the table itself, or one of its partitions.
    async fn add(&mut self, txn: &dyn Transaction, leaf: &Table, rows: &[Drawn]) -> SqlResult<()> {
        let place = |column: &Column| leaf.position_like(self.table, column.id);
        let places: Vec<Option<usize>> = self.table.columns.iter().map(place).collect();
        let used = self.indexes.iter().flat_map(Indexed::columns);
        let used: Vec<usize> = used.filter_map(|at| *places.get(at)?).collect();
        let is_used = |position: usize| used.contains(&position);
        let decoder = RowDecoder::of_index(leaf, 0, None, &self.env.catalog);
        let (mut reader, mut loads) = (LargeReader::new(txn, leaf), Vec::with_capacity(rows.len()));
        for drawn in rows {
            let bytes = loaded_bytes(leaf, &drawn.stored, &is_used) - drawn.stored.len();
            let is_loaded = bytes > 0 && bytes < self.room.min(MAX_LOADED_BYTES);
            if is_loaded {
                self.room -= bytes;
                reader.announce_row(&drawn.stored, &is_used);
            }
            loads.push((is_loaded, bytes == 0 || is_loaded));
        }
        let (mut own, mut row) = (Row::new(), Row::new());
        for (drawn, (is_loaded, is_known)) in rows.iter().zip(loads) {
            pace(1).await;
            let (large, small) = large::split(&drawn.stored)?;
            if is_loaded {
                let plain = reader
                    .load(drawn.stored.clone(), &is_used, &mut self.memory.hold())
                    .await?;
                decoder.decode(&[], &plain, &mut own)?;
            } else {
                decoder.decode(&[], small, &mut own)?;
            }
            let value = |place: &Option<usize>| place.map(|at| std::mem::take(&mut own[at]));
            row.extend(places.iter().map(value).map(Option::unwrap_or_default));
            if is_known {
                for index in &mut self.indexes {
                    index.add(&row, drawn.block, self.env, &mut self.held)?;
                }
            }
            for ((values, value), place) in self.columns.iter_mut().zip(row.drain(..)).zip(&places) {
                let id = place.map(|at| leaf.columns[at].id);
                match large.iter().find(|large| Some(large.column) == id) {
                    Some(large) => values.add_large(large.length),
                    None => self.held.add(values.add(value, drawn.block))?,
                }
            }
        }
        Ok(())
    }
}

/// The statistics of the rows that a transaction sees, in all partitions together.
pub(super) async fn analyze(
    txn: &dyn Transaction,
    table: &Table,
    catalog: &Arc<Catalog>,
    roles: Arc<Roles>,
    effort: Effort,
    memory: &Memory,
) -> SqlResult<TableStatistics> {
    let (mut held, limits) = (memory.hold(), effort.limits(table, memory));
    let mut leaves = catalog.leaves(table);
    leaves.sort_by_key(|leaf| leaf.storage);
    let ranges = leaves.iter().copied().map(rows_of).collect();
    let mut sample = draw_from_all(txn, ranges, limits, &mut held).await?;
    sample.rows.sort_by_key(|row| row.storage);
    // The expressions of indexes depend on no setting.
    let env = Env::new(
        Arc::new(Context {
            roles,
            ..catalog.database.context()
        }),
        catalog.clone(),
    );
    let env = Acting::restricted_owner(table, &env);
    let indexes = table.indexes.iter().map(|index| Indexed::new(table, index, &env));
    let mut collector = Collector {
        table,
        env: &env,
        memory,
        held,
        columns: table.columns.iter().map(|_| Values::default()).collect(),
        indexes: indexes.collect::<SqlResult<_>>()?,
        room: limits.bytes,
    };
    let mut rest = sample.rows.as_slice();
    for leaf in leaves {
        let (own, later) = rest.split_at(rest.partition_point(|row| row.storage <= leaf.storage));
        if !own.is_empty() {
            collector.add(txn, leaf, own).await?;
        }
        rest = later;
    }
    let bytes: usize = sample.rows.iter().map(|row| row.stored.len()).sum();
    let mut statistics = TableStatistics {
        rows: sample.total,
        row_bytes: bytes as f64 / sample.rows.len().max(1) as f64,
        ..TableStatistics::default()
    };
    for (column, values) in table.columns.iter().zip(collector.columns) {
        let found = of_column(column, values, sample.total, effort);
        statistics.columns.extend(found.map(|found| (column.id, found)));
        pause().await;
    }
    for index in collector.indexes {
        statistics
            .indexes
            .insert(index.index.id, index.statistics(&sample, effort));
        pause().await;
    }
    record::make_fit(&mut statistics);
    Ok(statistics)
}

fn of_column(column: &Column, values: Values, rows: f64, effort: Effort) -> Option<ColumnStatistics> {
    if column.is_hidden {
        return None;
    }
    let mut statistics = values.distribution(rows, effort.target(column.statistics_target))?;
    match policy::number(&column.options, "n_distinct") {
        Some(count) if count > 0.0 => statistics.distinct = count,
        Some(fraction) if fraction < 0.0 => statistics.distinct = -fraction * rows,
        _ => {}
    }
    Some(statistics)
}
