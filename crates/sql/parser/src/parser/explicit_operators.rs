//! Rewrites operators as `OPERATOR(…)`, where a schema can be added. That form has a precedence of
//! its own, so the operation and its operands get parentheses.

use std::collections::BTreeSet;

use meridian_sql_types::{SqlError, SqlResult, interrupt};

use super::Parser;
use crate::ast::{Expr, ExprKind};
use crate::lexer::{Lexer, Token};
use crate::{Options, limits};

/// The start and the end of a part of the text, and what replaces it.
type Edit = (u32, u32, String);

/// The state of a parser that rewrites operators.
pub(super) struct Rewriting {
    /// The locations of the operators that are yet to come.
    wanted: BTreeSet<u32>,
    edits: Vec<Edit>,
}

/// A statement of the same meaning, with `OPERATOR(…)` for the symbols or keywords at `locations`.
pub fn with_explicit_operators(text: &str, locations: BTreeSet<u32>) -> SqlResult<String> {
    let rewriting = interrupt::catch(|| {
        let mut parser = Parser::new(
            Lexer::new(text, Options::default()).tokenize()?,
            limits::MAX_DEPTH,
        );
        parser.rewriting = Some(Box::new(Rewriting {
            wanted: locations,
            edits: Vec::new(),
        }));
        parser.statement()?;
        Ok(parser.rewriting)
    })?;
    let Some(mut rewriting) = rewriting.filter(|found| found.wanted.is_empty()) else {
        return Err(SqlError::internal("an operator is not at its location"));
    };
    rewriting.edits.sort();
    let (mut rewritten, mut copied) = (String::new(), 0);
    for (start, end, replacement) in &rewriting.edits {
        rewritten.push_str(text.get(copied..*start as usize).unwrap_or_default());
        rewritten.push_str(replacement);
        copied = *end as usize;
    }
    Ok(rewritten + text.get(copied..).unwrap_or_default())
}

impl Parser<'_> {
    /// Notes the edits for an expression that has just been parsed, if it is wanted. `first` and
    /// `operator` are indexes of its tokens.
    #[inline]
    pub(super) fn note_operation(&mut self, expr: &Expr, first: usize, operator: usize) {
        if let Some(rewriting) = &mut self.rewriting
            && rewriting.wanted.contains(&expr.location.0)
            && let Some(tokens) = self.tokens.list.get(first..self.index)
            && let Some(edits) = edits_for(expr, tokens, operator - first)
        {
            rewriting.wanted.remove(&expr.location.0);
            rewriting.edits.extend(edits);
        }
    }
}

/// `at`: the index of the operator among the tokens of the expression.
fn edits_for(expr: &Expr, tokens: &[Token<'_>], at: usize) -> Option<Vec<Edit>> {
    let (start, end) = (tokens.first()?.start, tokens.last()?.end);
    let keyword = at + usize::from(tokens.get(at)?.symbol == "not");
    let is_similar = tokens.get(keyword)?.symbol == "similar";
    let written_end = tokens.get(keyword + usize::from(is_similar))?.end;
    let mut edits = Vec::new();
    let (before, explicit, after) = match &expr.kind {
        ExprKind::Unary { operator, .. } => ("(", format!("OPERATOR({}) (", operator.name), "))"),
        ExprKind::QuantifiedArray { operator, .. } => ("((", format!(") OPERATOR({})", operator.name), ")"),
        ExprKind::Binary { operator, right, .. } => {
            let is_escape = |token: &&Token<'_>| token.symbol == "escape";
            let mut conversion = String::new();
            // SIMILAR TO and ESCAPE stand for a call that converts the pattern.
            if let ExprKind::Call(call) = &right.kind
                && (is_similar
                    || call.name.name == "like_escape"
                        && tokens
                            .iter()
                            .filter(is_escape)
                            .any(|token| token.start == right.location.0))
            {
                conversion = format!("pg_catalog.{}", call.name.name);
                if let Some(second) = call.arguments.get(1) {
                    let limit = second.value.start().0;
                    let escape = tokens
                        .iter()
                        .rfind(|token| is_escape(token) && token.start < limit)?;
                    edits.push((escape.start, escape.end, ",".to_owned()));
                }
            }
            ("((", format!(") OPERATOR({}) {conversion}(", operator.name), "))")
        }
        _ => return None,
    };
    edits.extend([
        (start, start, before.to_owned()),
        (expr.location.0, written_end, explicit),
        (end, end, after.to_owned()),
    ]);
    Some(edits)
}
