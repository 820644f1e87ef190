//! From syntax trees back to text that parses as the same tree.
//!
//! sqlparser does not escape a quote that follows a backslash or another quote, because it guesses
//! that it is escaped already. A name or an enum label could then end its own quotes, and a rename
//! would put SQL into the views of other users. So all quotes are doubled here, which it keeps.

use std::fmt::Display;
use std::ops::ControlFlow;

use sqlparser::ast::{
    Expr, GroupByExpr, Ident, NamedWindowExpr, ObjectName, Query, Select, TableFactor, UnaryOperator, Value,
    ValueWithSpan, VisitMut, VisitorMut, WindowSpec, WindowType,
};
use sqlparser::tokenizer::Token;

use super::adapt::{DISTINCT_SETS, EXCLUDE, ROWS_FROM};

/// The text that parses to this tree again.
pub(crate) fn text_of<T: Clone + Display + VisitMut>(tree: &T) -> String {
    let mut tree = tree.clone();
    let _ = tree.visit(&mut DoubleQuotes);
    tree.to_string()
}

/// Like [`text_of`], in the syntax of PostgreSQL: without what `adapt` has put in for the parser.
pub(crate) fn portable<T: Clone + Display + VisitMut>(tree: &T) -> String {
    let mut tree = tree.clone();
    let _ = tree.visit(&mut DoubleQuotes);
    let _ = tree.visit(&mut Unadapt);
    tree.to_string()
}

/// The text of a token.
pub(super) fn token_text(token: &Token) -> String {
    let quoted = |quote: char, text: &str| format!("{quote}{}{quote}", doubled(text, quote));
    match token {
        Token::SingleQuotedString(text)
        | Token::EscapedStringLiteral(text)
        | Token::UnicodeStringLiteral(text)
        | Token::NationalStringLiteral(text) => quoted('\'', text),
        Token::Word(word) if word.quote_style == Some('"') => quoted('"', &word.value),
        other => other.to_string(),
    }
}

fn doubled(text: &str, quote: char) -> String {
    text.replace(quote, &format!("{quote}{quote}"))
}

struct DoubleQuotes;

impl VisitorMut for DoubleQuotes {
    type Break = ();

    fn pre_visit_ident(&mut self, name: &mut Ident) -> ControlFlow<()> {
        if let Some(quote) = name.quote_style {
            name.value = doubled(&name.value, quote);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_value(&mut self, value: &mut ValueWithSpan) -> ControlFlow<()> {
        if let Value::SingleQuotedString(text) | Value::NationalStringLiteral(text) = &mut value.value {
            *text = doubled(text, '\'');
        }
        ControlFlow::Continue(())
    }
}

/// Puts in finished text as names without quotes, which are printed as they are.
struct Unadapt;

fn verbatim(text: String) -> Expr {
    Expr::Identifier(Ident::new(text))
}

fn is_marker(name: &Ident, marker: &str) -> bool {
    name.quote_style.is_some() && name.value == marker
}

/// A window in parentheses, if its frame has EXCLUDE.
fn window_with_exclusion(window: &WindowSpec) -> Option<Ident> {
    let name = window
        .window_name
        .as_ref()
        .filter(|name| name.quote_style.is_some())?;
    let rest = name.value.strip_prefix(EXCLUDE)?;
    let (left_out, base) = ["CURRENT ROW", "GROUP", "TIES"]
        .into_iter()
        .find_map(|left_out| Some((left_out, rest.strip_prefix(left_out)?)))?;
    let window = WindowSpec {
        window_name: base.strip_prefix(' ').map(|base| Ident::with_quote('"', base)),
        ..window.clone()
    };
    Some(Ident::new(format!("({window} {EXCLUDE}{left_out})")))
}

impl VisitorMut for Unadapt {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        match expr {
            Expr::Function(function) => {
                if let Some(WindowType::WindowSpec(window)) = &function.over
                    && let Some(text) = window_with_exclusion(window)
                {
                    function.over = Some(WindowType::NamedWindow(text));
                }
            }
            Expr::UnaryOp {
                op: UnaryOperator::PGPrefixFactorial,
                expr: bound,
            } => *expr = verbatim(format!("SYMMETRIC {bound}")),
            _ => {}
        }
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        for named in &mut select.named_window {
            if let NamedWindowExpr::WindowSpec(window) = &named.1
                && let Some(text) = window_with_exclusion(window)
            {
                named.1 = NamedWindowExpr::NamedWindow(text);
            }
        }
        if let GroupByExpr::Expressions(keys, _) = &mut select.group_by
            && let [Expr::Identifier(name), first, ..] = keys.as_mut_slice()
            && is_marker(name, DISTINCT_SETS)
        {
            *first = verbatim(format!("DISTINCT {first}"));
            keys.remove(0);
        }
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::Table {
            name, args: Some(_), ..
        }
        | TableFactor::Function { name, .. } = factor
            && let [part] = name.0.as_slice()
            && part.as_ident().is_some_and(|name| is_marker(name, ROWS_FROM))
        {
            *name = ObjectName::from(vec![Ident::new(ROWS_FROM)]);
        }
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if let Some(count) = query.fetch.as_mut().and_then(|fetch| fetch.quantity.as_mut())
            && let Expr::Value(value) = count
            && let Value::SingleQuotedString(text) = &value.value
        {
            *count = verbatim(format!("({})", text.replace("''", "'")));
        }
        ControlFlow::Continue(())
    }
}
