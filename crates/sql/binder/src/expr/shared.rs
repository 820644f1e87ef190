//! Operands that are written once and used several times.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Volatility;
use meridian_sql_types::{Oid, SqlResult};

use super::{Properties, let_in, row};
use crate::Binder;
use crate::records::field;

/// Operands up to this size are copied, so that the optimizer sees plain comparisons. Copies of
/// larger ones would grow exponentially with their nesting.
const MAX_COPIED_NODES: usize = 12;

impl Binder<'_> {
    /// Builds an expression that evaluates each of `values` once. `body` gets placeholders for
    /// them, which it may copy freely.
    pub(crate) fn sharing(
        &mut self,
        mut values: Vec<Expr>,
        body: &mut dyn FnMut(&mut Self, &[Expr]) -> SqlResult<Expr>,
    ) -> SqlResult<Expr> {
        if values.iter().all(is_copyable) {
            return body(self, &values);
        }
        let mut shared = Vec::new();
        for value in &mut values {
            // The operand of an enclosing Let is out of reach within the new one.
            if !is_copyable(value) || value.any(&mut |node| matches!(node.kind, Kind::Operand)) {
                let operand = Expr::new(Kind::Operand, Oid::RECORD);
                let stand_in = field(operand, shared.len(), value.ty);
                shared.push(std::mem::replace(value, stand_in));
            }
        }
        let shared = row(shared);
        let properties = self.properties(&shared);
        let body = self.with_operand(properties, |binder| body(binder, &values))?;
        Ok(let_in(shared, body))
    }

    /// Runs `work`, which binds a body whose [`Kind::Operand`] has these properties.
    pub(crate) fn with_operand<T>(&mut self, properties: Properties, work: impl FnOnce(&mut Self) -> T) -> T {
        let enclosing = std::mem::replace(&mut self.exprs.operand, properties);
        let result = work(self);
        self.exprs.operand = enclosing;
        result
    }

    /// Another use of an operand. An earlier one may have decided the type of a parameter.
    pub(crate) fn reuse(&self, operand: &Expr) -> Expr {
        match operand.kind {
            Kind::Param(index) if self.used_variables.is_empty() => {
                Expr::new(Kind::Param(index), self.parameter_type(index))
            }
            _ => operand.clone(),
        }
    }
}

fn is_copyable(value: &Expr) -> bool {
    let mut nodes = 0;
    !value.any(&mut |node| {
        nodes += 1;
        nodes > MAX_COPIED_NODES
            || node.own_volatility() == Volatility::Volatile
            || matches!(node.kind, Kind::Subquery(_))
    })
}
