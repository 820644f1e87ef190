//! From trees to text that parses to the same trees. Every operand that is itself an operation
//! gets parentheses, so the text shows how the parser has grouped it.

use std::fmt::{Display, Formatter, Result};

use meridian_sql_types::keywords::quote_identifier;

use crate::ast::*;

/// Writes its arguments one after the other.
macro_rules! put {
    ($f:expr, $($part:expr),+ $(,)?) => {
        $crate::tests::print::write_all($f, &[$(&$part),+])
    };
}

/// Implements `Display` by an expression of the node and the formatter.
macro_rules! display {
    ($node:ty, |$this:pat_param, $f:ident| $body:expr) => {
        impl std::fmt::Display for $node {
            fn fmt(&self, $f: &mut Formatter<'_>) -> Result {
                let $this = self;
                $body
            }
        }
    };
}

mod dml;
mod expr;
mod query;

fn write_all(f: &mut Formatter<'_>, parts: &[&dyn Display]) -> Result {
    parts.iter().try_for_each(|part| part.fmt(f))
}

/// Items with text around and between them, or nothing if there are none.
struct List<'a, T> {
    before: &'a str,
    items: &'a [T],
    separator: &'a str,
    after: &'a str,
}

impl<T: Display> Display for List<'_, T> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        for (index, item) in self.items.iter().enumerate() {
            put!(f, if index == 0 { self.before } else { self.separator }, item)?;
        }
        f.write_str(flag(!self.items.is_empty(), self.after))
    }
}

fn list<'a, T>(before: &'a str, items: &'a [T], after: &'a str) -> List<'a, T> {
    List {
        before,
        items,
        separator: ", ",
        after,
    }
}

/// Items without anything between them.
fn run<T>(items: &[T]) -> List<'_, T> {
    List {
        separator: "",
        ..list("", items, "")
    }
}

fn clause<'a, T>(before: &'a str, item: &'a Option<T>) -> List<'a, T> {
    list(before, item.as_slice(), "")
}

fn flag(is_set: bool, text: &str) -> &str {
    if is_set { text } else { "" }
}

fn either<'a>(value: Option<bool>, if_true: &'a str, if_false: &'a str) -> &'a str {
    value.map_or("", |value| if value { if_true } else { if_false })
}

fn string(value: &str) -> String {
    format!("'{}'", value.replace('\'', "''"))
}

/// Each name with a dot after it.
fn qualifiers(names: &[String]) -> String {
    names.iter().map(|name| quote_identifier(name) + ".").collect()
}

display!(Relation, |Relation { name, only }, f| put!(
    f,
    flag(*only, "ONLY "),
    name
));

display!(Alias, |Alias { name, columns }, f| put!(
    f,
    name,
    list(" (", columns, ")")
));

display!(TypeName, |type_name, f| {
    f.write_str(flag(type_name.setof, "SETOF "))?;
    match type_name.interval_fields {
        Some((first, last)) if first == last => put!(f, "INTERVAL ", first)?,
        Some((first, last)) => put!(f, "INTERVAL ", first, " TO ", last)?,
        None => put!(f, type_name.name)?,
    }
    put!(f, list("(", &type_name.modifiers, ")"))?;
    type_name
        .array_bounds
        .iter()
        .try_for_each(|bound| put!(f, "[", clause("", bound), "]"))
});
