//! Access paths through vector indexes, which provide the order of a distance approximately.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::plan::{Estimate, ItemSearch, TableScan};

use super::{Path, Planner};
use crate::cost;
use crate::estimate::IndexInfo;
use crate::ordering::is_distance;
use crate::restriction::uses;

/// About how many entries a search reads at least, and for each row that it reads.
const MIN_ENTRIES: f64 = 1_500.0;
const ENTRIES_PER_ROW: f64 = 8.0;
/// It reads about so many rows for each one that it returns, before the filter.
const SURPLUS: f64 = 2.0;
/// Reading a vector from its row and computing its distance, for each dimension.
const DIMENSION: f64 = 0.004;

impl Planner<'_> {
    /// The path through a vector index, if that is cheaper than sorting the rows of `best`. So many
    /// `rows` pass all conditions.
    pub(super) fn or_nearest(&self, best: Path, rows: f64) -> Path {
        let wanted = self.request.wanted;
        let Some(wanted_rows) = wanted
            .rows
            .filter(|_| wanted.accepts_nearest && best.ordered == 0)
        else {
            return best;
        };
        let indexes = self.estimator.inverted_indexes(self.request.scan).iter();
        let paths = indexes.filter_map(|index| self.nearest_path(index, wanted_rows, rows));
        match paths.min_by(|(a, _), (b, _)| a.rank.total_cmp(&b.rank)) {
            Some((path, distance)) if path.rank < best.rank + rows * distance => path,
            _ => best,
        }
    }

    /// With the cost of one exact distance.
    fn nearest_path(&self, index: &IndexInfo, wanted_rows: f64, rows: f64) -> Option<(Path, f64)> {
        let (scan, first) = (self.request.scan, self.request.wanted.order.first()?);
        let operator = scan.table.indexes.get(index.position)?.metric()?.operator();
        let Kind::Call { function, args } = &first.expr.kind else {
            return None;
        };
        let key = index.keys.first()?;
        let value: &Expr = match args.as_slice() {
            [own, value] if key.is(own) => value,
            [value, own] if key.is(own) => value,
            _ => return None,
        };
        let indexed = key.expr.as_ref().filter(|indexed| !indexed.can_wait())?;
        let is_served = function.name == operator
            && is_distance(&first.expr)
            && !(first.is_descending || first.nulls_first)
            && !uses(value, &|id| scan.columns.contains(&id))
            // The merge of partitions computes the distance, and cannot wait.
            && !(scan.table.is_partitioned() && value.can_wait())
            && self.has_wanted_rows(index);
        if !is_served {
            return None;
        }
        let all = self.estimator.table_rows(scan) * self.fraction(index, &[]);
        let fetched = (SURPLUS * wanted_rows * all / rows.max(1.0)).min(all);
        let entries = (MIN_ENTRIES + ENTRIES_PER_ROW * fetched).min(all);
        let distance = f64::from(indexed.ty.modifier.clamp(1, 4_000)) * DIMENSION;
        let mut path = Path::whole(scan);
        (path.ordered, path.round_trips, path.scan.entries) = (1, 3.0, fetched);
        path.work = entries * cost::ENTRY + fetched * (cost::GET + distance);
        path = self.with_calls(path);
        path.rank = path.round_trips * cost::ROUND_TRIP + path.work;
        path.estimate = Estimate {
            rows: rows.max(1.0),
            cost: path.rank,
        };
        path.scan.nearest = Some(Box::new(indexed.clone()));
        path.scan.union.push(TableScan {
            index: index.position,
            searches: vec![ItemSearch {
                column: 0,
                operator,
                value: value.clone(),
                is_any: false,
            }],
            ..TableScan::all(scan.table.clone())
        });
        Some((path, distance))
    }
}
