//! Subqueries in expressions.

use std::collections::BTreeMap;

use super::{ColumnId, CteId, Plan, Relation, visit_deep_mut};
use crate::expr::{Expr, Kind};

/// A subquery in an expression. Two are equal if they differ only in the ids that they define.
#[derive(Clone, Debug)]
pub struct Subquery {
    /// Its rows.
    pub query: Relation,
    /// What its value is.
    pub kind: SubqueryKind,
}

/// The value of a subquery.
#[derive(Clone, Debug, PartialEq)]
pub enum SubqueryKind {
    /// The value in its only row; NULL without a row.
    Scalar,
    /// Its only row as a record; NULL without a row.
    Row,
    /// Whether it has rows.
    Exists,
    /// An array, of the expression's type, with the values of its column.
    Array,
    /// ANY and IN: the OR of a test over all rows. The test uses the subquery's columns and those
    /// of the enclosing query.
    Any(Expr),
    /// ALL: the AND of such a test.
    All(Expr),
    /// `(a, b) < (SELECT …)`: such a test for its only row; NULL without a row.
    Compare(Expr),
}

impl SubqueryKind {
    /// The test, if it has one.
    pub fn test(&self) -> Option<&Expr> {
        match self {
            Self::Any(test) | Self::All(test) | Self::Compare(test) => Some(test),
            Self::Scalar | Self::Row | Self::Exists | Self::Array => None,
        }
    }

    /// The test, if it has one.
    pub fn test_mut(&mut self) -> Option<&mut Expr> {
        match self {
            Self::Any(test) | Self::All(test) | Self::Compare(test) => Some(test),
            Self::Scalar | Self::Row | Self::Exists | Self::Array => None,
        }
    }
}

impl Subquery {
    /// Its children as a node of an expression: the test, if it has one.
    pub fn operands(&self) -> &[Expr] {
        self.kind.test().map(std::slice::from_ref).unwrap_or_default()
    }

    /// Its children as a node of an expression.
    pub fn operands_mut(&mut self) -> &mut [Expr] {
        self.kind.test_mut().map(std::slice::from_mut).unwrap_or_default()
    }

    /// The columns and WITH queries that it defines, in the order of its operators.
    fn definitions(&self) -> (Vec<ColumnId>, Vec<CteId>) {
        let (mut columns, mut ctes) = (Vec::new(), Vec::new());
        self.query.plan.visit(&mut |plan| {
            plan.defined(&mut |id| columns.push(*id));
            match plan {
                Plan::With(cte, _) => ctes.push(cte.id),
                Plan::Recursive(recursive) => ctes.push(recursive.working_table),
                _ => {}
            }
        });
        (columns, ctes)
    }

    fn rename(&mut self, columns: &BTreeMap<ColumnId, ColumnId>, ctes: &BTreeMap<CteId, CteId>) {
        let mut rename = |id: &mut ColumnId| *id = *columns.get(id).unwrap_or(id);
        self.query.plan.rename_columns(&mut rename);
        self.query.columns.iter_mut().for_each(rename);
        if let Some(test) = self.kind.test_mut() {
            visit_deep_mut(test, &mut |node| {
                if let Kind::Var(id) = &mut node.kind {
                    rename(id);
                }
            });
        }
        self.query.plan.transform(&mut |plan| {
            let id = match plan {
                Plan::With(cte, _) => &mut cte.id,
                Plan::Recursive(recursive) => &mut recursive.working_table,
                Plan::Cte(id, _) => id,
                _ => return,
            };
            *id = *ctes.get(id).unwrap_or(id);
        });
    }
}

impl PartialEq for Subquery {
    fn eq(&self, other: &Self) -> bool {
        let ((columns, ctes), (other_columns, other_ctes)) = (self.definitions(), other.definitions());
        if columns.len() != other_columns.len() || ctes.len() != other_ctes.len() {
            return false;
        }
        let mut other = other.clone();
        other.rename(
            &other_columns.into_iter().zip(columns).collect(),
            &other_ctes.into_iter().zip(ctes).collect(),
        );
        self.query == other.query && self.kind == other.kind
    }
}
