//! Statements with their syntax trees, which the protocol server cannot see.

use std::ops::Range;
use std::sync::Arc;

use meridian_sql_parser::Options;
pub use meridian_sql_parser::ast::{self, Direction};
use meridian_sql_types::SqlResult;
pub(crate) use meridian_sql_types::keywords::quote_identifier as quoted;
use meridian_sql_types::session::{Statement, StatementKind};

/// What a statement hides.
struct Syntax {
    tree: ast::Statement,
    /// How its strings were read.
    options: Options,
}

/// Splits a text into its statements, as with the default settings.
pub fn parse(text: &str) -> SqlResult<Vec<Arc<Statement>>> {
    let shared: Arc<str> = text.into();
    let parsed = meridian_sql_parser::parse(text)?.into_iter();
    Ok(parsed
        .map(|parsed| {
            Arc::new(statement(
                shared.clone(),
                parsed.source,
                parsed.statement,
                Options::default(),
            ))
        })
        .collect())
}

/// The syntax tree of a statement, unless it is empty.
pub fn tree(statement: &Statement) -> Option<&ast::Statement> {
    statement.tree::<Syntax>().map(|syntax| &syntax.tree)
}

pub(crate) fn options(statement: &Statement) -> Options {
    statement
        .tree::<Syntax>()
        .map(|syntax| syntax.options)
        .unwrap_or_default()
}

pub(crate) fn statement(
    text: Arc<str>,
    source: Range<usize>,
    tree: ast::Statement,
    options: Options,
) -> Statement {
    Statement::new(text, source, kind(&tree), Box::new(Syntax { tree, options }))
}

/// The text of this statement alone.
pub(crate) fn source(statement: &Statement) -> &str {
    statement.text.get(statement.source.clone()).unwrap_or_default()
}

/// That text for the audit log: without comments, and without constants that become values of rows.
pub(crate) fn redacted(statement: &Statement) -> String {
    meridian_sql_parser::redact_with(source(statement), options(statement))
}

fn kind(tree: &ast::Statement) -> StatementKind {
    use ast::Statement::{Close, Fetch, Transaction};
    match tree {
        Transaction(ast::Transaction::Commit { .. }) => StatementKind::Commit,
        Transaction(ast::Transaction::Rollback { .. }) => StatementKind::Rollback,
        Transaction(ast::Transaction::RollbackTo(_)) => StatementKind::RollbackToSavepoint,
        Fetch {
            cursor,
            direction,
            is_move,
        } => StatementKind::Fetch {
            cursor: cursor.value.clone(),
            forward: match *direction {
                Direction::AllForward => Some(usize::MAX),
                Direction::By(count @ 1..) => usize::try_from(count).ok(),
                _ => None,
            },
            is_move: *is_move,
        },
        Close(name) => StatementKind::Close(name.as_ref().map(|name| name.value.clone())),
        _ => StatementKind::Other,
    }
}
