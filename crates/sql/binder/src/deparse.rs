//! The deparser: from a resolved definition back to SQL.
//!
//! It walks the syntax tree, so that whatever was accepted can be printed, and takes the meaning of
//! names, the values of literals and the implicit casts from what the binder has recorded. One walk
//! gives both the stored form and the forms of `pg_get_viewdef` and `pg_get_expr`. These follow
//! PostgreSQL's layout, because ORMs and schema tools parse them.

mod aliases;
mod bound;
mod calls;
mod columns;
mod expr;
mod from;
mod json;
mod literals;
mod names;
mod operators;
mod precedence;
mod predicates;
mod query;
mod reshaped;
mod routines;
mod select;
mod user_types;
mod xml;

use std::collections::{BTreeSet, HashMap};

use meridian_sql_parser::ast;
use meridian_sql_types::Oid;

pub use bound::bound_text;
pub(crate) use literals::have_common_operators;
pub(crate) use names::Names;
pub use names::{format_collation, format_type};

use crate::mentions::{Mentions, RangeColumn};

/// How far the lines of a subquery are indented.
const QUERY_INDENT: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Style {
    /// For the catalog: one line that binds as the original did. It relies on no precedence but
    /// that of arithmetic, because nodes of earlier releases have another.
    Stored,
    /// For dumps: with implicit casts, and parentheses around every operator.
    Parenthesized,
    /// For people: with fewer parentheses.
    Pretty,
}

/// Prints one definition.
pub(crate) struct Deparser<'a> {
    mentions: &'a Mentions,
    names: Names<'a>,
    is_legacy: bool,
    /// The text of the definition. Changes in WITH are copied from it.
    pub(crate) original: &'a str,
    /// The routine whose body is printed.
    pub(crate) routine: Option<&'a meridian_sql_ir::catalog::Routine>,
    /// Whether the columns of relations get the names that they have in the catalog.
    pub(crate) renames_columns: bool,
    /// The old and new names of fields of rows.
    pub(crate) renamed_fields: &'a [(&'a str, &'a str)],
    /// The catalog of the binding, if composite values get the attributes of a later one.
    pub(crate) reshapes_from: Option<&'a meridian_sql_ir::catalog::Catalog>,
    /// The objects and columns that were printed.
    pub(crate) dependencies: BTreeSet<(Oid, u32)>,
    pub(crate) system_columns: Vec<String>,
    range_names: HashMap<usize, String>,
    column_names: HashMap<RangeColumn, String>,
    /// The ranges of this query and the enclosing ones.
    ranges_in_scope: Vec<usize>,
    /// Where those of this query begin.
    level_start: usize,
    /// The table whose policy is printed.
    policy_range: Option<usize>,
    /// The only range of the outermost query, while its columns need no qualifier.
    bare_range: Option<usize>,
    /// Whether the whole definition is a query, and no set operation.
    is_view: bool,
    ctes_in_scope: Vec<String>,
    /// The range of each column that was printed, in order.
    referenced: Vec<usize>,
    /// The indentation of a CASE or subquery that begins here.
    indent: usize,
}

impl<'a> Deparser<'a> {
    pub(crate) fn new(mentions: &'a Mentions, names: Names<'a>, is_legacy: bool) -> Self {
        Self {
            mentions,
            names,
            is_legacy,
            original: "",
            routine: None,
            renames_columns: false,
            renamed_fields: &[],
            reshapes_from: None,
            dependencies: BTreeSet::new(),
            system_columns: Vec::new(),
            range_names: HashMap::new(),
            column_names: HashMap::new(),
            ranges_in_scope: Vec::new(),
            level_start: 0,
            policy_range: None,
            bare_range: None,
            is_view: false,
            ctes_in_scope: Vec::new(),
            referenced: Vec::new(),
            indent: 0,
        }
    }

    fn is_stored(&self) -> bool {
        self.names.style == Style::Stored
    }

    /// A line break with this indentation.
    fn line(&self, indent: usize) -> String {
        match self.is_stored() {
            true => " ".to_owned(),
            false => format!("\n{:indent$}", ""),
        }
    }

    /// The line break before a clause of the current query.
    fn clause_line(&self, indent: usize) -> String {
        self.line(self.indent.saturating_sub(QUERY_INDENT) + indent)
    }

    fn quoted(&self, name: &str) -> String {
        self.names.quoted(name)
    }

    fn name_list(&self, names: &[String]) -> String {
        list(names.iter().map(|name| self.quoted(name)))
    }

    fn ident_list(&self, names: &[ast::Ident]) -> String {
        list(names.iter().map(|name| self.quoted(&name.value)))
    }
}

/// The text, if the condition holds.
fn when(condition: bool, text: &str) -> &str {
    if condition { text } else { "" }
}

/// Appends more text. No line ends in spaces, although CASE begins a new one.
fn append(text: &mut String, more: &str) {
    if more.starts_with('\n') {
        text.truncate(text.trim_end_matches(' ').len());
    }
    text.push_str(more);
}

fn concat(parts: &[&str]) -> String {
    let mut text = String::new();
    parts.iter().for_each(|part| append(&mut text, part));
    text
}

fn separated(items: Vec<String>, separator: &str) -> String {
    let mut text = String::new();
    for (index, item) in items.iter().enumerate() {
        text.push_str(when(index > 0, separator));
        append(&mut text, item);
    }
    text
}

fn list(items: impl IntoIterator<Item = String>) -> String {
    separated(items.into_iter().collect(), ", ")
}
