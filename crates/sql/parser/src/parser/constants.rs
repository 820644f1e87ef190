//! Marks the tokens that statistics replace with parameters. See [`Fingerprint`].

use meridian_sql_types::SqlResult;

use super::Parser;
use crate::Fingerprint;
use crate::ast::*;

impl Parser<'_> {
    /// Marks the token with this index.
    pub(super) fn mark_constant(&mut self, index: usize) {
        if let Some(token) = self.tokens.list.get_mut(index) {
            token.is_constant = true;
        }
    }

    /// Takes the mark from a number that is a position or a modifier, and so no value.
    pub(super) fn keep_number(&mut self, expr: &Expr) {
        if !matches!(expr.kind, ExprKind::Literal(Literal::Integer(_))) {
            return;
        }
        let list = &mut self.tokens.list;
        let first = list.partition_point(|token| token.start < expr.location.0);
        for token in list.iter_mut().skip(first) {
            token.is_constant = false;
            if token.symbol != "-" {
                break;
            }
        }
    }

    /// An expression in which a number alone is no value.
    pub(super) fn number_or_expr(&mut self) -> SqlResult<Expr> {
        let expr = self.expr()?;
        match &expr.kind {
            ExprKind::Row {
                fields,
                explicit: false,
            } => fields.iter().for_each(|field| self.keep_number(field)),
            _ => self.keep_number(&expr),
        }
        Ok(expr)
    }

    /// That of the statement which began at the token with this index, and has just ended.
    pub(super) fn fingerprint(&self, statement: &Statement, first: usize) -> Fingerprint {
        let (list, text) = (&self.tokens.list, self.tokens.text);
        let start = list.get(first.wrapping_sub(1)).map_or(0, |token| token.end);
        let extent = start as usize..self.token(0).start as usize;
        let tokens = list.get(first..self.index).unwrap_or_default();
        Fingerprint::of(statement, tokens, text, extent)
    }

    /// That of an expression of PL/pgSQL, which is the whole text.
    pub(crate) fn expression_fingerprint(mut self) -> Option<Fingerprint> {
        self.expression_query().ok()?;
        let (list, text) = (&self.tokens.list, self.tokens.text);
        (self.index == list.len()).then(|| Fingerprint::of_query(list, text, 0..text.len()))
    }
}
