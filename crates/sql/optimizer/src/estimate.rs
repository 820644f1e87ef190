//! Cardinality estimation: how many rows a plan has.
//!
//! Predicates are assumed to be independent, except for the two bounds of a range and the
//! equalities between two tables. Statistics are fetched only when an estimate needs them.

mod assumptions;
mod cardinality;
mod distribution;
mod facts;
mod selectivity;
mod tables;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_sql_ir::expr::{Env, Expr, Kind};
use meridian_sql_ir::function::{Implementation, Volatility};
use meridian_sql_ir::logical::{CteId, Plan};
use meridian_sql_types::Datum;

pub use self::assumptions::Assumptions;
pub use self::distribution::Distribution;
pub(crate) use self::facts::{Facts, MIN_HASHED_LIST, Question};
use self::tables::Tables;
pub(crate) use self::tables::{IndexInfo, IndexKey, ScanInfo};
use crate::Metadata;

/// The cardinality of a table without statistics, or of a function.
pub(crate) const DEFAULT_ROWS: f64 = 1_000.0;
/// The selectivity of a predicate about which nothing is known.
pub(crate) const DEFAULT_SELECTIVITY: f64 = 1.0 / 3.0;
/// The distinct values of an expression about which nothing is known.
pub(crate) const DEFAULT_DISTINCT: f64 = 200.0;

/// The cost of a method that a setting has switched off. It is still used if there is no other.
const DISCOURAGED: f64 = 1e10;

/// Estimates for the plans of one statement.
pub(crate) struct Estimator<'a> {
    tables: Arc<Tables>,
    metadata: &'a dyn Metadata,
    pub(crate) env: &'a Env,
    /// `meridian.optimizer`. Without it, joins run as written and only primary keys are looked up.
    pub(crate) is_optimizing: bool,
    /// The cardinalities of the CTEs.
    ctes: RefCell<BTreeMap<CteId, f64>>,
    assumptions: RefCell<Assumptions>,
}

impl<'a> Estimator<'a> {
    pub(crate) fn new(
        plans: &[&Plan],
        env: &'a Env,
        metadata: &'a dyn Metadata,
        is_optimizing: bool,
    ) -> Self {
        Self::over(Arc::new(Tables::new(plans)), env, metadata, is_optimizing)
    }

    fn over(tables: Arc<Tables>, env: &'a Env, metadata: &'a dyn Metadata, is_optimizing: bool) -> Self {
        Self {
            tables,
            metadata,
            env,
            is_optimizing,
            ctes: RefCell::default(),
            assumptions: RefCell::default(),
        }
    }

    /// What a method costs on top, because a setting like `enable_seqscan` discourages it.
    pub(crate) fn penalty(&self, setting: &str) -> f64 {
        if self.env.context.settings.is_on(setting) {
            0.0
        } else {
            DISCOURAGED
        }
    }

    /// The value that an expression has in this execution, if that is known already.
    pub(crate) fn value(&self, expr: &Expr) -> Option<Datum> {
        let is_unknown = expr.any(&mut |node| match &node.kind {
            Kind::Var(_) | Kind::Column(_) | Kind::Outer(..) | Kind::Subquery(_) | Kind::SubPlan(_) => true,
            Kind::Routine { .. } => true,
            Kind::Param(number) => *number >= self.env.params.len(),
            Kind::Call { function, .. } if !matches!(function.implementation, Implementation::Pure(_)) => {
                true
            }
            _ => node.own_volatility() == Volatility::Volatile,
        });
        // An error is for the executor to raise, if it gets there.
        (!is_unknown).then(|| expr.eval(&[], self.env).ok())?
    }
}
