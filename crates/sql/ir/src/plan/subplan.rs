//! Plans that run for the rows of an enclosing query, and what they cache between runs.

use std::sync::Arc;

use super::Plan;
use crate::expr::Expr;
use crate::logical::SubqueryKind;

/// A lowered subquery.
#[derive(Clone, Debug)]
pub struct SubPlan {
    /// Its rows. The row of the expression is its nearest enclosing one.
    pub plan: Arc<Plan>,
    /// What its value is.
    pub kind: SubPlanKind,
    /// Where its result is cached. `None`: it is correlated, and runs for each row.
    pub cache: Option<CacheKey>,
    /// Whether it calls a volatile function.
    pub is_volatile: bool,
}

/// The value of a subquery. A test is evaluated for the subquery's rows, as a part of its plan.
#[derive(Clone, Debug, PartialEq)]
pub enum SubPlanKind {
    /// Computed from the rows, as before lowering.
    Plain(SubqueryKind),
    /// IN through a hash table: whether one of its rows has these values.
    Hashed(Vec<Expr>),
}

/// Names a result that is computed once and then cached.
#[derive(Clone, Debug)]
pub struct CacheKey {
    /// Its address is the name, so that plans that were optimized apart can share an execution.
    pub identity: Arc<()>,
    /// The innermost enclosing row that the result depends on, counted from the outermost. It is
    /// computed again when that row changes.
    pub depends_on: Option<usize>,
}

/// A filter that equates an uncorrelated input with enclosing rows. If it runs often enough, it
/// keeps the input in a hash table.
#[derive(Clone, Debug)]
pub struct HashLookup {
    /// The input.
    pub input: Plan,
    /// Expressions over the input.
    pub keys: Vec<Expr>,
    /// What they must equal: expressions over enclosing rows.
    pub values: Vec<Expr>,
    /// Finds the same rows through an index, as long as there is no hash table.
    pub indexed: Option<Plan>,
    /// Where the hash table is cached.
    pub cache: CacheKey,
}

impl SubPlan {
    /// The test of its rows, if it has one.
    pub fn test(&self) -> Option<&Expr> {
        match &self.kind {
            SubPlanKind::Plain(kind) => kind.test(),
            SubPlanKind::Hashed(_) => None,
        }
    }

    /// Its children as a node of an expression.
    pub fn operands(&self) -> &[Expr] {
        match &self.kind {
            SubPlanKind::Hashed(values) => values,
            _ => &[],
        }
    }

    /// Its children as a node of an expression.
    pub fn operands_mut(&mut self) -> &mut [Expr] {
        match &mut self.kind {
            SubPlanKind::Hashed(values) => values,
            _ => &mut [],
        }
    }
}

impl PartialEq for SubPlan {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.plan, &other.plan) && self.kind == other.kind
    }
}
