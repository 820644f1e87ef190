//! Derives the scan of one partition from that of its partitioned table.
//!
//! Rows are stored by the ids of their columns. So a descriptor with the partition's columns in the
//! order of the partitioned table's decodes them as rows of that table, and no expression changes.

use std::sync::{Arc, OnceLock};

use meridian_sql_ir::RowDecoder;
use meridian_sql_ir::catalog::{Catalog, Column, Index, Table};
use meridian_sql_ir::expr::Row;
use meridian_sql_ir::expr::{Env, Expr, Kind};
use meridian_sql_ir::plan::{
    Conditions, KeyBound, KeyMatch, KeyRange, PartitionTest, TableScan, has_uneven_padding,
};
use meridian_sql_types::{Datum, SqlError, SqlResult};

use crate::rows::row_key;

/// The scan of a partition, whose rows are those of the partitioned table once they are finished.
pub(crate) struct LeafScan {
    pub(crate) scan: TableScan,
    /// If the locator is needed: its position, and those of the values that it is made of.
    locator: Option<(usize, Vec<usize>)>,
    /// The filter, if it needs the locator.
    late_filter: Option<Expr>,
}

impl LeafScan {
    pub(crate) fn new(planned: &TableScan, leaf: &Table, catalog: &Catalog) -> SqlResult<Self> {
        let root = &planned.table;
        let hidden = root
            .locator()
            .ok_or_else(|| SqlError::internal("a partitioned table has no locator"))?;
        let table = Arc::new(in_order_of(root, leaf)?);
        let mut scan = retargeted(planned, (leaf, &table), catalog)?;
        let mut read = match &planned.projection {
            Some(read) => read.to_vec(),
            None => vec![true; table.columns.len()],
        };
        let order = planned.partitions.iter().flat_map(|planned| &planned.order);
        let mut needed = Vec::from_iter(order.flat_map(|key| key.expr.columns()));
        let locator = std::mem::take(&mut read[hidden]).then(|| {
            let key = table.primary().into_iter().flat_map(|index| &index.columns);
            (
                hidden,
                Vec::from_iter(key.filter_map(|part| table.position(part.column))),
            )
        });
        needed.extend(locator.iter().flat_map(|(_, key)| key));
        needed.iter().for_each(|at| read[*at] = true);
        scan.unread.retain(|at| !needed.contains(at));
        scan.undecoded.retain(|at| !needed.contains(at));
        if let Some(planned) = planned
            .partitions
            .as_ref()
            .filter(|it| it.order.is_empty() && !scan.is_bounded())
            && scan.index == 0
        {
            use_own_index(&mut scan, &planned.conditions);
        }
        // A row that is changed needs its large values, which an entry does not show.
        scan.is_index_only =
            scan.index > 0 && locator.is_none() && RowDecoder::covers(&table, scan.index, Some(&read));
        scan.projection = Some(read.into());
        let late_filter = scan.filter.take_if(|filter| filter.columns().contains(&hidden));
        if late_filter.is_some() || scan.fetches_rows() || scan.reads_single_keys() {
            scan.pushdown = None;
        } else if let Some(pushdown) = scan.pushdown.as_mut().filter(|_| locator.is_some()) {
            pushdown.top = None;
        }
        Ok(Self {
            scan,
            locator,
            late_filter,
        })
    }

    /// Whether its rows need [`Self::finish`].
    pub(crate) fn has_locator(&self) -> bool {
        self.locator.is_some()
    }

    /// Gives a row its locator, and returns whether it is kept.
    pub(crate) fn finish(&self, row: &mut Row, env: &Env) -> SqlResult<bool> {
        if let Some((position, key)) = &self.locator {
            let values: Row = key.iter().map(|at| row[*at].clone()).collect();
            row[*position] = Datum::Bytea(row_key(&self.scan.table, &values));
        }
        self.late_filter
            .as_ref()
            .map_or(Ok(true), |filter| filter.holds(row, env))
    }
}

/// What a scan needs of a partition's descriptor. Its hidden key takes the place of the locator.
fn in_order_of(root: &Table, leaf: &Table) -> SqlResult<Table> {
    let own = |column: &Column| match column.is_hidden {
        true => Some(match leaf.columns.iter().find(|own| own.is_hidden) {
            Some(hidden) => hidden.clone(),
            None => Column::new(u32::MAX, String::new(), column.ty),
        }),
        false if column.id == meridian_sql_ir::xmin::COLUMN => Some(column.clone()),
        false => leaf.columns.get(leaf.position_like(root, column.id)?).cloned(),
    };
    let columns = root.columns.iter().map(own).collect::<Option<_>>();
    Ok(Table {
        storage: leaf.storage,
        columns: columns.ok_or_else(|| SqlError::internal("a partition lacks a column of its parent"))?,
        indexes: leaf.indexes.clone(),
        ..Table::new(leaf.oid, leaf.schema, leaf.name.clone(), String::new())
    })
}

/// The same scan of the partition's indexes.
fn retargeted(
    planned: &TableScan,
    (leaf, table): (&Table, &Arc<Table>),
    catalog: &Catalog,
) -> SqlResult<TableScan> {
    let root = &planned.table;
    let index = match root.indexes.get(planned.index).filter(|_| planned.index > 0) {
        Some(index) => catalog.inherited_index(leaf, root.oid, index.oid),
        None => Some(0),
    };
    let parts = planned
        .union
        .iter()
        .map(|part| retargeted(part, (leaf, table), catalog));
    Ok(TableScan {
        table: table.clone(),
        index: index.ok_or_else(|| SqlError::internal("a partition lacks an index of its parent"))?,
        prefix: planned.prefix.clone(),
        range: planned.range.clone(),
        union: parts.collect::<SqlResult<_>>()?,
        searches: planned.searches.clone(),
        nearest: planned.nearest.clone(),
        filter: planned.filter.clone(),
        limit: planned.limit.clone(),
        offset: None,
        projection: None,
        unread: planned.unread.clone(),
        undecoded: planned.undecoded.clone(),
        pushdown: planned.pushdown.clone(),
        partitions: None,
        decoder: OnceLock::new(),
        ..*planned
    })
}

/// Narrows a scan of all rows to the index of the partition that serves the most conditions.
/// Partitions may have indexes that their parent lacks, such as a primary key.
fn use_own_index(scan: &mut TableScan, conditions: &Conditions) {
    let indexes = scan.table.indexes.iter().enumerate();
    let usable =
        indexes.filter(|(_, index)| index.has_all_rows() && index.is_readable() && !index.is_inverted());
    let bounded = usable.map(|(position, index)| (position, bounds(&scan.table, index, conditions)));
    let best = bounded.min_by_key(|(_, (prefix, range))| std::cmp::Reverse((prefix.len(), range.is_some())));
    if let Some((position, (prefix, range))) =
        best.filter(|(_, (prefix, range))| !prefix.is_empty() || range.is_some())
    {
        (scan.index, scan.prefix, scan.range) = (position, prefix, range);
    }
}

/// A range alone needs both ends, because nothing tells how much of the table it has.
fn bounds(table: &Table, index: &Index, conditions: &Conditions) -> (Vec<KeyMatch>, Option<KeyRange>) {
    let mut prefix = Vec::new();
    for part in &index.columns {
        let position = table
            .position(part.column)
            .filter(|at| !has_uneven_padding(table.columns[*at].ty) && part.form.is_deterministic());
        let tests = || {
            let own = conditions
                .tests
                .iter()
                .filter(|(key, _)| matches!(key.kind, Kind::Column(at) if Some(at) == position));
            own.map(|(_, test)| test)
        };
        // Several lists would multiply.
        let has_list = prefix.iter().any(|key| matches!(key, KeyMatch::Any(_)));
        let matching = tests().find_map(|test| match test {
            PartitionTest::Match(KeyMatch::Any(_)) if has_list => None,
            PartitionTest::Match(key) => Some(key.clone()),
            _ => None,
        });
        if let Some(key) = matching {
            prefix.push(key);
            continue;
        }
        let mut range = KeyRange::default();
        for test in tests().filter(|_| !part.form.is_hashed && part.form.collated.is_empty()) {
            let (end, value, is_included) = match test {
                PartitionTest::From(value, is_included) => (&mut range.from, value, *is_included),
                PartitionTest::To(value, is_included) => (&mut range.to, value, *is_included),
                PartitionTest::Match(_) | PartitionTest::NotNull => continue,
            };
            *end = Some(KeyBound {
                values: vec![value.clone()],
                is_included,
            });
        }
        let ends = range.from.iter().chain(&range.to).count();
        let is_useful = ends == 2 || ends == 1 && !prefix.is_empty();
        return (prefix, is_useful.then_some(range));
    }
    (prefix, None)
}
