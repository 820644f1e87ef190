//! User-defined operators.

use meridian_sql_ir::catalog::Routine;
use meridian_sql_parser::ast::{self, ExprKind, Literal, Quantifier};
use meridian_sql_types::Oid;

use super::precedence::Fragment;
use super::{Deparser, Names};
use crate::is_polymorphic;

impl Names<'_> {
    /// The symbol of an operator, with its schema unless the search path finds it.
    pub(super) fn operator(&self, operator: &Routine) -> String {
        // It may have moved since the definition was bound.
        let schema = self
            .catalog
            .routine(operator.oid)
            .map_or(operator.schema, |found| found.schema);
        let (symbol, types) = (&operator.name, operator.input_types());
        let has_it = |schema: &&Oid| self.catalog.operator_in(**schema, symbol, &types).is_some();
        let is_hidden = self.builtins.functions.exact(symbol, &types).is_some();
        match !is_hidden && self.search_path.iter().find(has_it) == Some(&schema) {
            true => symbol.clone(),
            false => format!(
                "OPERATOR({}.{symbol})",
                self.quoted(self.catalog.schema_name(schema))
            ),
        }
    }
}

impl Deparser<'_> {
    /// The expression, if it applies a user-defined operator.
    pub(super) fn user_operation(&mut self, expr: &ast::Expr) -> Option<Fragment> {
        let (left, last, quantifier): (Option<&ast::Expr>, &ast::Expr, _) = match &expr.kind {
            ExprKind::Unary { operator: _, operand } => (None, &**operand, None),
            ExprKind::Binary {
                left,
                operator: _,
                right,
            } => (Some(&**left), &**right, None),
            ExprKind::QuantifiedArray {
                left,
                operator: _,
                quantifier,
                array,
            } => (Some(&**left), &**array, Some(*quantifier)),
            _ => return None,
        };
        let (mentions, style) = (self.mentions, self.names.style);
        let operator = mentions.operators.get(&expr.location.0)?;
        self.depend_on(operator.oid, 0);
        let (symbol, types) = (self.names.operator(operator), operator.input_types());
        let left = left.map(|left| self.typed_operand(left, types.first().copied()));
        let element = types.last().copied();
        let ty = element.and_then(|ty| {
            if quantifier.is_some() {
                ty.array()
            } else {
                Some(ty)
            }
        });
        let last = self.typed_operand(last, ty);
        Some(match (left, quantifier) {
            (None, _) => style.prefix(&symbol, last),
            (Some(left), None) => style.infix(left, &symbol, last),
            (Some(left), Some(quantifier)) => {
                style.quantified(left, &symbol, quantifier == Quantifier::All, last)
            }
        })
    }

    /// An operand of a user's operator or routine. It is cast even in the stored form, so that no
    /// later overload fits it better.
    pub(super) fn typed_operand(&mut self, operand: &ast::Expr, ty: Option<Oid>) -> Fragment {
        // Literals are stored without their types.
        let is_untyped = self.is_stored()
            && matches!(
                operand.kind,
                ExprKind::Literal(Literal::String(_) | Literal::Null)
            );
        let differs = |ty: &Oid| is_untyped || self.type_of(operand).is_some_and(|from| from.oid != *ty);
        match ty
            .filter(|ty| !is_polymorphic(*ty) && *ty != Oid::RECORD)
            .filter(differs)
        {
            Some(ty) => self.cast(operand, ty.into()),
            None => self.expr(operand),
        }
    }
}
