//! Row constructor comparison, which applies an operator to each pair of fields.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Comparison;
use meridian_sql_parser::ast::{self, ExprKind};
use meridian_sql_types::{Oid, SqlError, SqlResult};

use crate::expr::{not, row};
use crate::{BOOL, Binder};

/// An operand of a comparison.
pub(crate) enum Operand {
    /// Also a record that is not written as a constructor. Its NULL fields are equal.
    Value(Expr),
    /// A row constructor. Its fields get their types from what they are compared with.
    Row(Vec<Expr>),
}

impl Operand {
    pub(crate) fn into_fields(self) -> Vec<Expr> {
        match self {
            Self::Value(value) => vec![value],
            Self::Row(fields) => fields,
        }
    }
}

impl Binder<'_> {
    pub(crate) fn operand(&mut self, expr: &ast::Expr) -> SqlResult<Operand> {
        // The word ROW matters only to the grammar.
        let ExprKind::Row { fields, explicit: _ } = &expr.kind else {
            return self.expr(expr).map(Operand::Value);
        };
        let mut row = self.node(expr, &mut |binder| binder.row_constructor(fields))?;
        Ok(Operand::Row(
            row.children_mut().into_iter().map(Expr::take).collect(),
        ))
    }

    /// An operand as one value.
    pub(super) fn single(&mut self, operand: Operand) -> SqlResult<Expr> {
        match operand {
            Operand::Value(value) => Ok(value),
            Operand::Row(fields) => self.settled(row(fields)),
        }
    }

    /// Applies a binary operator.
    pub(crate) fn compare(&mut self, symbol: &str, left: Operand, right: Operand) -> SqlResult<Expr> {
        match (left, right) {
            (Operand::Row(left), Operand::Row(right)) => self.compare_rows(symbol, pairs(left, right)?),
            (left, right) => {
                let (left, right) = (self.single(left)?, self.single(right)?);
                self.implied(symbol, left, right)
            }
        }
    }

    fn compare_rows(&mut self, symbol: &str, pairs: Vec<(Expr, Expr)>) -> SqlResult<Expr> {
        let mut tests = Vec::new();
        for (left, right) in pairs {
            let test = self.implied(symbol, left, right)?;
            if test.ty.oid != Oid::BOOL {
                let message = format!(
                    "row comparison operator must yield type boolean, not type {}",
                    self.type_name(test.ty.oid)
                );
                return Err(SqlError::type_mismatch(message));
            }
            tests.push(test);
        }
        // `~<~` and the other pattern operators order strings by their bytes.
        let comparison = Comparison::of_symbol(symbol.trim_matches('~'));
        match (tests.len(), comparison) {
            (0, _) if !self.is_lenient() => Err(SqlError::no_feature("cannot compare rows of zero length")),
            (1, _) | (_, Some(Comparison::Equal)) => Ok(Expr::and(tests)),
            (_, Some(Comparison::NotEqual)) => Ok(Expr::or(tests)),
            (_, Some(_)) => {
                let operands = tests.into_iter().flat_map(operands).collect();
                self.sharing(operands, &mut |binder, operands| {
                    binder.lexicographic(symbol, operands)
                })
            }
            (_, None) => {
                let message =
                    format!("could not determine interpretation of row comparison operator {symbol}");
                Err(SqlError::no_feature(message).hint("Compare rows with =, <>, <, <=, > or >=."))
            }
        }
    }

    /// The first pair that is not equal decides. `operands` has the left and the right of each.
    fn lexicographic(&mut self, symbol: &str, operands: &[Expr]) -> SqlResult<Expr> {
        let (pairs, _) = operands.as_chunks::<2>();
        let (Some(first), Some((last, leading))) = (pairs.first(), pairs.split_last()) else {
            return Err(SqlError::internal("a row without fields"));
        };
        let mut apply =
            |symbol: &str, [left, right]: &[Expr; 2]| self.implied(symbol, left.clone(), right.clone());
        let mut branches = Vec::new();
        for pair in leading {
            let is_equal = Expr::new(Kind::Is(Box::new(apply("=", pair)?), true), BOOL);
            branches.push((not(is_equal), apply(symbol, pair)?));
        }
        let decision = Expr::new(Kind::Case(branches, Box::new(apply(symbol, last)?)), BOOL);
        // The decision implies this bound, with which an index can serve keyset pagination.
        let inclusive = symbol.replace('=', "").replace('<', "<=").replace('>', ">=");
        Ok(Expr::and(vec![apply(&inclusive, first)?, decision]))
    }
}

/// The operands of a comparison, also within the CASE in which `permitted` checks its privilege.
fn operands(mut test: Expr) -> Vec<Expr> {
    if let Kind::Case(branches, _) = &mut test.kind
        && let [(_, call)] = branches.as_mut_slice()
    {
        return operands(call.take());
    }
    test.children_mut().into_iter().map(Expr::take).collect()
}

pub(super) fn pairs(left: Vec<Expr>, right: Vec<Expr>) -> SqlResult<Vec<(Expr, Expr)>> {
    if left.len() != right.len() {
        return Err(SqlError::syntax("unequal number of entries in row expressions"));
    }
    Ok(left.into_iter().zip(right).collect())
}
