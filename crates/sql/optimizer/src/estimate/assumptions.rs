//! Whether a cached plan can be reused with other parameter values.

use std::sync::Arc;

use meridian_sql_ir::expr::{Env, Expr, Kind};
use meridian_sql_ir::function::Volatility;
use meridian_sql_ir::logical::ColumnId;

use super::tables::Tables;
use super::{Estimator, Facts, ScanInfo};
use crate::restriction::{self, Restriction};

/// A plan suits estimates that differ by less than this factor.
const TOLERANCE: f64 = 8.0;
/// Differences among smaller numbers of rows change no plan.
const MIN_ROWS: f64 = 25.0;

/// What a plan assumes about the values of its parameters, and of stable functions like `now()`.
#[derive(Default)]
pub struct Assumptions {
    /// Whether the plan is a custom one: correct only for the current values.
    pub(crate) is_custom: bool,
    pub(super) facts: Facts,
    tables: Option<Arc<Tables>>,
    filters: Vec<Filter>,
}

/// The conditions of a scan, and how many rows were expected to pass.
struct Filter {
    columns: Vec<ColumnId>,
    restrictions: Vec<Restriction>,
    /// The conditions that restrict no single key.
    others: Vec<Expr>,
    rows: f64,
}

impl Assumptions {
    /// The assumptions of a plan that serves one execution.
    pub fn custom() -> Self {
        Self {
            is_custom: true,
            ..Self::default()
        }
    }

    /// Whether the plan serves only the execution for which it was made.
    pub fn is_custom(&self) -> bool {
        self.is_custom
    }

    /// Whether the plan is correct for all values, even if it is slow for some.
    pub fn is_generic(&self) -> bool {
        !self.is_custom && self.facts.is_empty()
    }

    /// Whether the plan can serve another execution. If not, the statement must be replanned.
    pub fn hold(&self, env: &Env) -> bool {
        if self.is_custom || !self.facts.hold(env) {
            return false;
        }
        let Some(tables) = &self.tables else { return true };
        let estimator = Estimator::over(tables.clone(), env, &(), true);
        self.filters.iter().all(|filter| {
            let others: Vec<&Expr> = filter.others.iter().collect();
            let restrictions: Vec<&Restriction> = filter.restrictions.iter().collect();
            estimator.scan(&filter.columns).is_some_and(|scan| {
                let rows = (estimator.filtered_rows(scan, &others) * estimator.restricted(&restrictions))
                    .max(MIN_ROWS);
                (1.0 / TOLERANCE..TOLERANCE).contains(&(rows / filter.rows.max(MIN_ROWS)))
            })
        })
    }
}

impl Estimator<'_> {
    /// How many rows of a table pass these conditions.
    pub(crate) fn filtered_rows(&self, scan: &ScanInfo, conditions: &[&Expr]) -> f64 {
        let selectivity = self.selectivity(conditions, &|id| scan.columns.contains(&id));
        (self.table_rows(scan) * selectivity).max(1.0)
    }

    /// Notes that the plan depends on how many rows pass these conditions.
    pub(crate) fn assume_rows(&self, scan: &ScanInfo, conditions: &[&Expr]) {
        let varies = |condition: &&Expr| {
            condition.any(&mut |node| match node.kind {
                Kind::Subquery(_) => false,
                _ => matches!(node.kind, Kind::Param(_)) || node.own_volatility() == Volatility::Stable,
            })
        };
        if conditions.iter().any(varies) && self.table_rows(scan) >= MIN_ROWS * TOLERANCE {
            let restrictions = restriction::all(conditions, &|id| scan.columns.contains(&id));
            let others = conditions
                .iter()
                .copied()
                .enumerate()
                .filter(|(position, _)| restrictions.iter().all(|found| found.condition != *position))
                .map(|(_, condition)| condition.clone())
                .collect();
            let filter = Filter {
                columns: scan.columns.clone(),
                restrictions,
                others,
                rows: self.filtered_rows(scan, conditions),
            };
            let mut assumptions = self.assumptions.borrow_mut();
            assumptions.tables = Some(self.tables.clone());
            assumptions.filters.push(filter);
        }
    }

    /// Takes over the facts on which the logical plan relies, before any estimate.
    pub(crate) fn start_from(&self, facts: Facts) {
        self.assumptions.borrow_mut().facts = facts;
    }

    pub(crate) fn into_assumptions(self) -> Assumptions {
        self.assumptions.into_inner()
    }
}
