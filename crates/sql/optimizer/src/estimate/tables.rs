//! The tables that a statement scans, and from which of their columns its columns come.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use meridian_sql_ir::catalog::{Column, Index, IndexColumn, Table};
use meridian_sql_ir::collated::{keyed_text, sort_key};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Volatility;
use meridian_sql_ir::logical::{ColumnId, Plan};
use meridian_sql_ir::plan::has_uneven_padding;
use meridian_sql_ir::statistics::TableStatistics;
use meridian_sql_types::Oid;
use meridian_sql_types::collation::Collation;
use meridian_sql_types::interrupt;

use super::distribution::Distribution;
use super::{DEFAULT_DISTINCT, DEFAULT_ROWS, Estimator};
use crate::properties::hash_key;
use crate::restriction::{is_same_key, unwidened};
use crate::{fold, rewrite};

pub(super) struct Tables {
    scans: Vec<ScanInfo>,
    /// The scan that defines a column, and the column's position.
    columns: BTreeMap<ColumnId, (usize, usize)>,
    /// Columns that repeat the values of another: keys of GROUP BY, results of UNION and the like.
    sources: BTreeMap<ColumnId, ColumnId>,
}

/// A table in FROM.
pub(crate) struct ScanInfo {
    pub(crate) table: Arc<Table>,
    pub(crate) columns: Vec<ColumnId>,
    statistics: OnceLock<Option<Arc<TableStatistics>>>,
    indexes: OnceLock<Vec<IndexInfo>>,
}

/// An index that can be read, with its expressions over the columns of a scan.
pub(crate) struct IndexInfo {
    /// Its position in the table's list.
    pub(crate) position: usize,
    pub(crate) id: u32,
    /// Its own keys, and then those of the primary key.
    pub(crate) keys: Vec<IndexKey>,
    /// How many of the keys are its own.
    pub(crate) width: usize,
    pub(crate) is_unique: bool,
    is_inverted: bool,
    pub(crate) predicate: Option<Expr>,
}

impl IndexInfo {
    /// The keys that all entries have. Those of a unique index end with the primary key only if a
    /// value is NULL.
    pub(crate) fn searchable(&self) -> &[IndexKey] {
        let own = self.keys.get(..self.width).filter(|_| self.is_unique);
        own.unwrap_or(&self.keys)
    }
}

pub(crate) struct IndexKey {
    /// `None`: the order of its entries is not that of its type's comparisons.
    pub(crate) expr: Option<Expr>,
    pub(crate) is_descending: bool,
    pub(crate) is_nullable: bool,
    /// Whether it serves only equality, and neither ranges nor an order.
    pub(crate) is_hashed: bool,
    /// The collation whose sort key of `expr` it has.
    pub(crate) collation: Option<Collation>,
}

impl IndexKey {
    pub(crate) fn of_column(id: ColumnId, column: &Column, part: &IndexColumn) -> Self {
        let expr = (!has_uneven_padding(column.ty)).then(|| Expr::var(id, column.ty));
        Self::new(expr, part, !column.not_null)
    }

    fn new(expr: Option<Expr>, part: &IndexColumn, is_nullable: bool) -> Self {
        let collation = part.form.collated.first().map(|(_, collation)| *collation);
        // No expression computes the keys of collated arrays and records.
        Self {
            expr: expr.filter(|expr| collation.is_none() || is_string(expr)),
            is_descending: part.is_descending,
            is_nullable,
            is_hashed: part.form.is_hashed,
            collation,
        }
    }

    /// Whether its entries are in the order of this expression.
    pub(crate) fn is(&self, expr: &Expr) -> bool {
        match self.collation {
            Some(collation) => {
                keyed_text(expr).is_some_and(|(text, own)| own == collation && self.is_value(text))
            }
            None => self.is_value(expr),
        }
    }

    /// Whether two of its entries are equal just if this expression is.
    pub(crate) fn finds(&self, expr: &Expr) -> bool {
        self.is(expr) || self.collation.is_some_and(Collation::is_deterministic) && self.is_value(expr)
    }

    /// Whether it is made of this expression.
    pub(crate) fn is_value(&self, expr: &Expr) -> bool {
        self.expr.as_ref().is_some_and(|key| is_same_key(key, expr))
    }

    /// The expression in whose order its entries are.
    pub(crate) fn ordered(&self) -> Option<Expr> {
        let expr = self.expr.clone()?;
        Some(match self.collation {
            Some(collation) => sort_key(hash_key(expr), collation),
            None => expr,
        })
    }
}

fn is_string(expr: &Expr) -> bool {
    expr.ty.oid.is_collatable() && expr.ty.oid.element().is_none()
}

impl Tables {
    pub(super) fn new(plans: &[&Plan]) -> Self {
        let (mut scans, mut columns, mut sources) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
        let mut ctes = BTreeMap::new();
        let copied = |(id, expr): &(ColumnId, Expr)| Some((*id, unwidened(expr).as_var()?));
        for plan in plans {
            plan.visit(&mut |plan| match plan {
                Plan::Scan(table, ids) => {
                    columns.extend(ids.iter().zip(0..).map(|(id, at)| (*id, (scans.len(), at))));
                    scans.push(ScanInfo {
                        table: table.clone(),
                        columns: ids.clone(),
                        statistics: OnceLock::new(),
                        indexes: OnceLock::new(),
                    });
                }
                Plan::Project(_, defined) => sources.extend(defined.iter().filter_map(copied)),
                Plan::Aggregate(aggregate) => sources.extend(aggregate.keys.iter().filter_map(copied)),
                Plan::Set(set) => {
                    let first = set.inputs.iter().take(1).flat_map(|input| &input.columns);
                    sources.extend(set.columns.iter().copied().zip(first.copied()));
                }
                Plan::With(cte, _) => drop(ctes.insert(cte.id, &cte.query.columns)),
                Plan::Cte(id, ids) => {
                    let defined = ctes.get(id).copied().into_iter().flatten();
                    sources.extend(ids.iter().copied().zip(defined.copied()));
                }
                _ => {}
            });
        }
        Self {
            scans,
            columns,
            sources,
        }
    }

    /// The table's column from which a column has its values.
    fn origin(&self, id: ColumnId) -> Option<(&ScanInfo, usize)> {
        let chain = std::iter::successors(Some(&id), |id| self.sources.get(id));
        let (scan, position) = chain
            .take(self.sources.len() + 1)
            .find_map(|id| self.columns.get(id))?;
        Some((self.scans.get(*scan)?, *position))
    }
}

impl Estimator<'_> {
    /// The scan that defines these columns.
    pub(crate) fn scan(&self, columns: &[ColumnId]) -> Option<&ScanInfo> {
        let (scan, _) = self.tables.columns.get(columns.first()?)?;
        self.tables.scans.get(*scan)
    }

    pub(crate) fn statistics<'s>(&self, scan: &'s ScanInfo) -> Option<&'s TableStatistics> {
        let known = scan
            .statistics
            .get_or_init(|| interrupt::hold(|| self.metadata.statistics(&scan.table)));
        known.as_deref()
    }

    pub(crate) fn table_rows(&self, scan: &ScanInfo) -> f64 {
        self.statistics(scan)
            .map_or(DEFAULT_ROWS, |statistics| statistics.rows.max(1.0))
    }

    /// The ordered indexes that can be read, the primary one first.
    pub(crate) fn indexes<'s>(&self, scan: &'s ScanInfo) -> &'s [IndexInfo] {
        let all = self.all_indexes(scan);
        all.split_at(all.partition_point(|index| !index.is_inverted)).0
    }

    /// The inverted ones.
    pub(crate) fn inverted_indexes<'s>(&self, scan: &'s ScanInfo) -> &'s [IndexInfo] {
        let all = self.all_indexes(scan);
        all.split_at(all.partition_point(|index| !index.is_inverted)).1
    }

    /// Both kinds, in this order.
    pub(crate) fn all_indexes<'s>(&self, scan: &'s ScanInfo) -> &'s [IndexInfo] {
        scan.indexes.get_or_init(|| {
            let table = &scan.table;
            let has_expressions = |index: &Index| index.expressions().next().is_some();
            let rules = (table.indexes.iter().any(has_expressions))
                .then(|| self.metadata.rules(table))
                .flatten()
                .unwrap_or_default();
            let of_kind = |is_inverted: bool| {
                let all = table.indexes.iter().enumerate();
                all.filter(move |(_, index)| index.is_inverted() == is_inverted)
            };
            of_kind(false)
                .chain(of_kind(true))
                .filter(|(position, index)| index.is_readable() && !rules.outdated_indexes.contains(position))
                .filter_map(|(position, index)| {
                    self.index(scan, position, index, rules.indexes.get(position))
                })
                .collect()
        })
    }

    /// Gives keys the order that they have in the partitions. Under a locale, an index from before
    /// cluster version 21 is in byte order. If only some are, the key serves only equality.
    fn follow_partitions(&self, table: &Table, index: &Index, keys: &mut [IndexKey]) {
        let catalog = &self.env.catalog;
        let may_have_locale = |part: &IndexColumn| {
            let of_column = table
                .column(part.column)
                .is_some_and(|column| column.collation.is_some());
            of_column
                || part.collation.is_some()
                || part.expression.is_some()
                || !catalog.database.collation().is_bytewise()
        };
        for (at, (key, part)) in keys.iter_mut().zip(&index.columns).enumerate() {
            if !key.expr.as_ref().is_some_and(is_string) || !may_have_locale(part) {
                continue;
            }
            let mut collations = catalog.leaves(table).into_iter().filter_map(|leaf| {
                let own = leaf
                    .indexes
                    .get(catalog.inherited_index(leaf, table.oid, index.oid)?)?;
                Some(
                    own.columns
                        .get(at)?
                        .form
                        .collated
                        .first()
                        .map(|(_, collation)| *collation),
                )
            });
            key.collation = collations.next().unwrap_or(key.collation);
            if collations.any(|other| other != key.collation) {
                (key.is_hashed, key.collation) = (true, None);
            }
        }
    }

    fn index(
        &self,
        scan: &ScanInfo,
        position: usize,
        index: &Index,
        rule: Option<&(Vec<Expr>, Option<Expr>)>,
    ) -> Option<IndexInfo> {
        let key = |(at, part): (usize, &IndexColumn)| {
            let column = scan
                .table
                .position(part.column)
                .and_then(|position| Some((scan.columns.get(position)?, scan.table.columns.get(position)?)));
            if let Some((id, column)) = column {
                return IndexKey::of_column(*id, column, part);
            }
            let expr = rule.and_then(|(keys, _)| self.over_scan(scan, keys.get(at)?));
            IndexKey::new(expr.filter(|key| key.ty.oid != Oid::BPCHAR), part, true)
        };
        let primary = scan.table.primary().filter(|_| position > 0);
        let rest = primary.into_iter().flat_map(|primary| &primary.columns);
        let mut keys: Vec<IndexKey> = index.columns.iter().chain(rest).enumerate().map(key).collect();
        if scan.table.is_partitioned() && position > 0 {
            self.follow_partitions(&scan.table, index, &mut keys);
        }
        Some(IndexInfo {
            position,
            id: index.id,
            keys,
            width: index.columns.len(),
            is_unique: index.is_unique,
            is_inverted: index.is_inverted(),
            predicate: match index.predicate {
                Some(_) => {
                    let mut predicate = self.over_scan(scan, rule?.1.as_ref()?)?;
                    if self.is_optimizing {
                        rewrite::normalize(&mut predicate, self.env, self.metadata);
                    }
                    Some(predicate)
                }
                None => None,
            },
        })
    }

    /// An expression of an index in the form that it would have in the statement.
    fn over_scan(&self, scan: &ScanInfo, stored: &Expr) -> Option<Expr> {
        let mut expr = stored.clone();
        expr.replace(&mut |node| match node.kind {
            Kind::Column(position) => Some(Expr::var(*scan.columns.get(position)?, node.ty)),
            _ => None,
        });
        fold::expression(&mut expr, self.env).ok()?;
        (expr.volatility() == Volatility::Immutable).then_some(expr)
    }

    /// Whether an expression is a table's column that is the first key of an index.
    pub(crate) fn is_indexed(&self, expr: &Expr) -> bool {
        let origin = unwidened(expr).as_var().and_then(|id| self.tables.origin(id));
        origin.is_some_and(|(scan, position)| {
            let column = scan.table.columns.get(position).map(|column| column.id);
            let leads = |index: &Index| index.columns.first().map(|key| key.column) == column;
            scan.table
                .indexes
                .iter()
                .any(|index| index.is_readable() && !index.is_inverted() && leads(index))
        })
    }

    /// The values of a table's column, or of an indexed expression.
    pub(super) fn distribution(&self, expr: &Expr) -> Option<Distribution<'_>> {
        if let Some((text, collation)) = keyed_text(expr) {
            return Some(self.distribution(text)?.of_sort_keys(collation));
        }
        let Kind::Var(id) = unwidened(expr).kind else {
            return self.expression_distribution(expr);
        };
        let (scan, position) = self.tables.origin(id)?;
        let (column, rows) = (scan.table.columns.get(position)?, self.table_rows(scan));
        let statistics = self
            .statistics(scan)
            .and_then(|known| known.columns.get(&column.id));
        let distinct = match statistics {
            _ if scan.table.unique_over(&[column.id]).is_some() => {
                rows * (1.0 - statistics.map_or(0.0, |known| known.null_fraction))
            }
            Some(known) => known.distinct,
            None if column.ty.oid == Oid::BOOL => 2.0,
            None => DEFAULT_DISTINCT,
        };
        Some(Distribution::new(statistics, rows, distinct, !column.not_null))
    }

    fn expression_distribution(&self, expr: &Expr) -> Option<Distribution<'_>> {
        let mut used = None;
        expr.walk(&mut |node| used = node.as_var().or(used));
        let scan = self.scan(&[used?])?;
        let mut whole = self
            .all_indexes(scan)
            .iter()
            .filter(|index| index.predicate.is_none());
        let statistics = whole.find_map(|index| {
            let position = index.keys.iter().position(|key| key.is_value(expr))?;
            self.statistics(scan)?
                .indexes
                .get(&index.id)?
                .expressions
                .get(&position)
        })?;
        let rows = self.table_rows(scan);
        Some(Distribution::new(
            Some(statistics),
            rows,
            statistics.distinct,
            true,
        ))
    }

    /// How many distinct values an expression has in its table. `None`: nothing is known.
    pub(crate) fn distinct(&self, expr: &Expr) -> Option<f64> {
        self.distribution(expr).map(|known| known.distinct)
    }
}
