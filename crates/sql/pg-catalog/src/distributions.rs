//! What ANALYZE has found: `pg_stats`, and the sizes in `pg_class`.

use meridian_sql_executor::{add_labels, may_read, may_read_columns};
use meridian_sql_ir::catalog::{PG_CATALOG, Table};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::statistics::{ColumnStatistics, TableStatistics};
use meridian_sql_ir::system::{Relation, Scope};
use meridian_sql_types::types::text;
use meridian_sql_types::value::Array;
use meridian_sql_types::{Datum, Oid, Type};

use crate::classes::{Entry, Source};
use crate::declare::column::text_array::TYPE as TEXT_ARRAY;
use crate::declare::{NULL, relation};
use crate::{indexes, keys};

/// `relpages` counts in these, although the store has no pages.
const PAGE_BYTES: f64 = 8_192.0;

pub(super) static RELATIONS: &[Relation] = &[relation! {
    PG_CATALOG.pg_stats = 12053, keys = &[keys::name("tablename")];
    |env, scope| for found in all(env, scope);
    schemaname: name = env.catalog.schema_name(found.table.schema),
    tablename: name = found.relation,
    attname: name = &found.name,
    inherited: bool = found.table.is_partitioned(),
    null_frac: float4 = found.statistics.null_fraction as f32,
    avg_width: int4 = found.statistics.width as i32,
    n_distinct: float4 = found.distinct() as f32,
    most_common_vals: text = found.array(found.statistics.common.iter().map(|(value, _)| value), env),
    most_common_freqs: float4_array = found.frequencies(),
    histogram_bounds: text = found.array(found.statistics.histogram.iter(), env),
    correlation: float4 = NULL,
    most_common_elems: text = NULL,
    most_common_elem_freqs: float4_array = NULL,
    elem_count_histogram: float4_array = NULL,
}];

/// The distribution of a column of a table, or of an expression of an index.
struct Distribution<'a> {
    table: &'a Table,
    relation: &'a str,
    name: String,
    ty: Type,
    rows: f64,
    statistics: &'a ColumnStatistics,
}

/// Samples hold values of rows, so only those who may read all of a column see them.
fn all<'a>(env: &'a Env, scope: &Scope) -> Vec<Distribution<'a>> {
    let mut all = Vec::new();
    for table in scope.tables(&env.catalog) {
        let Some(sample) = env.catalog.statistics.get(&table.oid) else {
            continue;
        };
        let readable = table
            .visible()
            .filter(|column| may_read_columns(table, &[column.id], env));
        all.extend(readable.filter_map(|column| {
            Some(Distribution {
                table,
                relation: &table.name,
                name: column.name.clone(),
                ty: column.ty,
                rows: sample.rows,
                statistics: sample.columns.get(&column.id)?,
            })
        }));
        for index in table.indexes.iter().filter(|_| may_read(table, env)) {
            let found = sample.indexes.get(&index.id);
            let Some(found) = found.filter(|found| !found.expressions.is_empty()) else {
                continue;
            };
            let keys = indexes::columns_of(env, table, index).into_iter().enumerate();
            all.extend(keys.filter_map(|(position, key)| {
                Some(Distribution {
                    table,
                    relation: &index.name,
                    name: key.name,
                    ty: key.ty,
                    rows: sample.rows * found.fraction,
                    statistics: found.expressions.get(&position)?,
                })
            }));
        }
    }
    all
}

impl Distribution<'_> {
    /// Negative: as a fraction of the rows.
    fn distinct(&self) -> f64 {
        match self.statistics.grows_with(self.rows) {
            true => -(self.statistics.distinct / self.rows).min(1.0),
            false => self.statistics.distinct,
        }
    }

    fn frequencies(&self) -> Option<Vec<f32>> {
        let common = &self.statistics.common;
        (!common.is_empty()).then(|| common.iter().map(|(_, fraction)| *fraction as f32).collect())
    }

    /// The text of an array of these values, which may be arrays themselves.
    fn array<'a>(&self, values: impl Iterator<Item = &'a Datum>, env: &Env) -> Option<String> {
        let written = |value: &Datum, ty: Type| {
            let mut out = String::new();
            text::write(value, ty, &env.context, &mut out);
            out
        };
        let texts = values.cloned().map(|mut value| {
            add_labels(&mut value, &env.catalog);
            Datum::text(written(&value, self.ty))
        });
        let array = Array::new(Oid::TEXT, texts.collect());
        (!array.values.is_empty()).then(|| written(&Datum::Array(array.into()), TEXT_ARRAY.into()))
    }
}

/// The sample of a table or of an index's table, and how many rows the relation had.
fn sampled<'a>(env: &'a Env, class: &Entry<'_>) -> Option<(&'a TableStatistics, f64)> {
    let (table, index) = match class.source {
        Source::Table(table) => (table, None),
        Source::Index(table, index) => (table, Some(index).filter(|index| index.predicate.is_some())),
        _ => return None,
    };
    let sample = env.catalog.statistics.get(&table.oid)?;
    let fraction = index.map_or(Some(1.0), |index| Some(sample.indexes.get(&index.id)?.fraction))?;
    Some((sample, (sample.rows * fraction).ceil()))
}

/// `reltuples`
pub(super) fn tuples(env: &Env, class: &Entry<'_>) -> f32 {
    sampled(env, class).map_or(-1.0, |(_, rows)| rows as f32)
}

/// `relpages`. The entries of indexes are not measured.
pub(super) fn pages(env: &Env, class: &Entry<'_>) -> i32 {
    let sampled = sampled(env, class).filter(|_| class.table().is_some());
    sampled.map_or(0, |(sample, rows)| match class.is_partitioned() {
        true => -1,
        false => (rows * sample.row_bytes / PAGE_BYTES).ceil() as i32,
    })
}
