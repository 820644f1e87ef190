//! The statistics that the optimizer gets, and when they invalidate a cached plan.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use meridian_sql_executor::Definitions;
use meridian_sql_ir::catalog::{Index, Table};
use meridian_sql_ir::expr::{ColumnId, Expr, Kind};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::logical::{Plan, TableRules};
use meridian_sql_ir::statistics::TableStatistics;
use meridian_sql_optimizer::Metadata;
use meridian_sql_types::Oid;

use super::Statistics;
use super::policy::has_outgrown;
use crate::engine::Frame;
use crate::engine::plans::StoredDefinitions;

/// The tables that a statement reads, once each.
pub(in crate::engine) fn scanned_tables(plan: &Plan) -> Vec<Arc<Table>> {
    let mut tables = BTreeMap::new();
    plan.visit(&mut |operator| {
        // The tables of large objects have no statistics.
        if let Plan::Scan(table, _) = operator
            && meridian_sql_ir::large_objects::table_stored_at(table.storage).is_none()
        {
            let own = table.xmin_position().map(|_| Arc::new(table.without_xmin()));
            tables.insert(table.oid, own.unwrap_or_else(|| table.clone()));
        }
    });
    tables.into_values().collect()
}

/// Whether the best plan of a statement may depend on statistics. If not, it never waits for them.
pub(in crate::engine) fn has_choice(plan: &Plan) -> bool {
    let (mut scans, mut joins, mut has_options, mut is_point) = (0, 0, false, false);
    plan.visit(&mut |operator| {
        match operator {
            Plan::Scan(table, _) => {
                scans += 1;
                has_options |= table.indexes.len() > 1;
            }
            Plan::Join(_) => joins += 1,
            Plan::Aggregate(aggregate) => has_options |= !aggregate.keys.is_empty(),
            Plan::Filter(input, condition) => is_point |= finds_one_row(input, condition),
            _ => {}
        }
        operator.exprs(&mut |expr| {
            joins += usize::from(expr.any(&mut |node| matches!(node.kind, Kind::Subquery(_))));
        });
    });
    scans > 1 || scans == 1 && (joins > 0 || has_options && !is_point)
}

/// Whether a predicate gives a value for each column of a unique index.
fn finds_one_row(input: &Plan, condition: &Expr) -> bool {
    let Plan::Scan(table, ids) = input else {
        return false;
    };
    let is_fixed = |index: &Index| {
        index.columns.iter().all(|key| {
            let id = table.position(key.column).and_then(|position| ids.get(position));
            id.is_some_and(|id| fixes(condition, *id))
        })
    };
    let mut unique = table
        .indexes
        .iter()
        .filter(|index| index.is_unique && index.has_all_rows());
    unique.any(is_fixed)
}

fn fixes(condition: &Expr, column: ColumnId) -> bool {
    let equates = |a: &Expr, b: &Expr| {
        matches!(a.kind, Kind::Var(id) if id == column)
            && !b.any(&mut |node| matches!(node.kind, Kind::Var(_)))
    };
    match &condition.kind {
        Kind::And(parts) => parts.iter().any(|part| fixes(part, column)),
        Kind::Call { function, args } if function.name == "=" => {
            matches!(args.as_slice(), [a, b] if equates(a, b) || equates(b, a))
        }
        _ => false,
    }
}

/// The samples and the cardinalities of tables for which a plan was chosen.
#[derive(Default)]
pub(in crate::engine) struct Assumptions(Vec<(Arc<Table>, Option<Assumed>)>);

struct Assumed {
    sample: Weak<TableStatistics>,
    rows: f64,
}

impl Assumed {
    fn now(table: &Table, frame: &Frame) -> Option<Self> {
        frame.statistics.with_known(table, frame, |known, rows| Self {
            sample: Arc::downgrade(&known.sample),
            rows,
        })
    }
}

impl Assumptions {
    /// To be made before the plan, so that a sample that comes in between invalidates it.
    pub(in crate::engine) fn new(tables: Vec<Arc<Table>>, frame: &Frame) -> Self {
        let assume = |table: Arc<Table>| {
            let assumed = Assumed::now(&table, frame);
            (table, assumed)
        };
        Self(tables.into_iter().map(assume).collect())
    }

    /// Whether no table has a new sample, or a very different size.
    pub(in crate::engine) fn hold(&self, frame: &Frame) -> bool {
        self.agree_with(|table| Assumed::now(table, frame))
    }

    /// The same outside of a transaction.
    pub(in crate::engine) fn hold_in(&self, statistics: &Statistics) -> bool {
        self.agree_with(|table| {
            let mut cache = statistics.cache();
            let (known, added) = cache.known(table.storage)?;
            Some(Assumed {
                sample: Arc::downgrade(&known.sample),
                rows: known.rows(added),
            })
        })
    }

    fn agree_with(&self, current: impl Fn(&Table) -> Option<Assumed>) -> bool {
        self.0.iter().all(|(table, then)| match (then, current(table)) {
            (Some(then), Some(now)) => {
                then.sample.ptr_eq(&now.sample)
                    && !has_outgrown(then.rows.min(now.rows), then.rows.max(now.rows))
            }
            (then, now) => then.is_none() && now.is_none(),
        })
    }
}

/// Answers the optimizer for one statement. A table keeps its first answer.
pub(in crate::engine) struct StatementMetadata<'a> {
    frame: &'a Frame,
    statistics: RefCell<BTreeMap<Oid, Option<Arc<TableStatistics>>>>,
    rules: RefCell<BTreeMap<Oid, Option<TableRules>>>,
}

impl<'a> StatementMetadata<'a> {
    pub(in crate::engine) fn new(frame: &'a Frame) -> Self {
        Self {
            frame,
            statistics: RefCell::default(),
            rules: RefCell::default(),
        }
    }
}

impl Metadata for StatementMetadata<'_> {
    fn statistics(&self, table: &Table) -> Option<Arc<TableStatistics>> {
        let (frame, statistics) = (self.frame, &self.frame.statistics);
        let find = || statistics.with_known(table, frame, |known, rows| known.scaled(rows));
        self.statistics
            .borrow_mut()
            .entry(table.oid)
            .or_insert_with(find)
            .clone()
    }

    fn rules(&self, table: &Table) -> Option<TableRules> {
        let bind = || StoredDefinitions.rules(table, &self.frame.env).ok();
        self.rules
            .borrow_mut()
            .entry(table.oid)
            .or_insert_with(bind)
            .clone()
    }

    fn operator(&self, symbol: &str, args: &[Oid]) -> Option<&'static Descriptor> {
        crate::builtins().functions.exact(symbol, args)
    }
}
