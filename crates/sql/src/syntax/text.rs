//! From syntax trees back to text that parses as the same tree.
//!
//! sqlparser does not escape a quote that follows a backslash or another quote, because it guesses
//! that it is escaped already. A name or an enum label could then end its own quotes, and a rename
//! would put SQL into the views of other users. So all quotes are doubled here, which it keeps.

use std::fmt::Display;
use std::ops::ControlFlow;

use sqlparser::ast::{Ident, Value, ValueWithSpan, VisitMut, VisitorMut};

/// The text of a query, an expression or a name.
pub(crate) fn text_of<T: Clone + Display + VisitMut>(tree: &T) -> String {
    let mut tree = tree.clone();
    let _ = tree.visit(&mut DoubleQuotes);
    tree.to_string()
}

struct DoubleQuotes;

impl VisitorMut for DoubleQuotes {
    type Break = ();

    fn pre_visit_ident(&mut self, name: &mut Ident) -> ControlFlow<()> {
        if let Some(quote @ ('"' | '\'')) = name.quote_style {
            name.value = name.value.replace(quote, &format!("{quote}{quote}"));
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_value(&mut self, value: &mut ValueWithSpan) -> ControlFlow<()> {
        if let Value::SingleQuotedString(text) = &mut value.value {
            *text = text.replace('\'', "''");
        }
        ControlFlow::Continue(())
    }
}
