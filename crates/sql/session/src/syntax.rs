//! Statements with their syntax trees, which the protocol server cannot see.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};

use meridian_sql_binder::definitions::body_options;
pub use meridian_sql_parser::ast::{self, Direction};
use meridian_sql_parser::{Fingerprint, Options, Parsed, Reservation, parse_reserved, without_passwords};
pub(crate) use meridian_sql_types::keywords::quote_identifier as quoted;
use meridian_sql_types::session::{Prepared, Statement, StatementKind};
use meridian_sql_types::{Context, SqlResult};

use crate::engine::CachedPlans;

/// The limit of what statistics and the log show of a statement.
const SHOWN_BYTES: usize = 8 << 10;

/// What a statement hides.
struct Syntax {
    tree: ast::Statement,
    /// How its strings were read.
    options: Options,
    /// The statements of PL/pgSQL get theirs when it is first needed.
    fingerprint: OnceLock<Fingerprint>,
    /// The plans lie here, so that they are freed with the tree, also by an eviction.
    plans: Mutex<CachedPlans>,
}

/// Splits a text into its statements, as with the default settings.
pub fn parse(text: &str) -> SqlResult<Vec<Arc<Statement>>> {
    parse_with(text, Options::default())
}

/// The same with these options.
pub(crate) fn parse_with(text: &str, options: Options) -> SqlResult<Vec<Arc<Statement>>> {
    let shared: Arc<str> = text.into();
    let parsed = meridian_sql_parser::parse_with(text, options)?.into_iter();
    Ok(parsed
        .map(|parsed| Arc::new(of_parsed(shared.clone(), parsed, options)))
        .collect())
}

/// The same for a routine's text of any length for which the session's budget has room.
pub(crate) fn parse_within(text: &str, context: &Context) -> SqlResult<Vec<Arc<Statement>>> {
    let options = body_options(context);
    let Some(reserved) = Reservation::if_needed(text, options, &context.memory)? else {
        return parse_with(text, options);
    };
    let (parsed, held) = parse_reserved(text, options, reserved)?;
    let (shared, held) = (Arc::<str>::from(text), Arc::new(held));
    let statements = parsed.into_iter().map(|parsed| {
        let mut statement = of_parsed(shared.clone(), parsed, options);
        statement.memory = Some(held.clone());
        Arc::new(statement)
    });
    Ok(statements.collect())
}

/// Prepares a statement that has no parameters, and whose columns no client is told.
pub(crate) fn undescribed(statement: Arc<Statement>) -> Arc<Prepared> {
    Arc::new(Prepared {
        statement,
        parameters: Vec::new(),
        columns: None,
    })
}

/// The syntax tree of a statement, unless it is empty.
pub fn tree(statement: &Statement) -> Option<&ast::Statement> {
    statement.tree::<Syntax>().map(|syntax| &syntax.tree)
}

/// The place for the plans of a statement, unless it is empty.
pub(crate) fn plans(statement: &Statement) -> Option<MutexGuard<'_, CachedPlans>> {
    Some(statement.tree::<Syntax>()?.plans.lock())
}

/// Whether it is a `DELETE`.
pub(crate) fn is_delete(statement: &Statement) -> bool {
    matches!(tree(statement), Some(ast::Statement::Dml(ast::Dml::Delete(_))))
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
    fingerprint: Option<Fingerprint>,
) -> Statement {
    let syntax = Syntax {
        plans: Mutex::default(),
        tree,
        options,
        fingerprint: fingerprint.map(OnceLock::from).unwrap_or_default(),
    };
    Statement::new(text, source, kind(&syntax.tree), Box::new(syntax))
}

pub(crate) fn of_parsed(text: Arc<str>, parsed: Parsed, options: Options) -> Statement {
    let fingerprint = Some(parsed.fingerprint);
    statement(text, parsed.source, parsed.statement, options, fingerprint)
}

/// The statement inside PREPARE, with the text of that.
pub(crate) fn prepared_by(prepare: &Statement, tree: &ast::Statement) -> Statement {
    let text = prepare.text.clone();
    let known = Some(fingerprint(prepare).cloned().unwrap_or_default());
    statement(
        text,
        prepare.source.clone(),
        tree.clone(),
        options(prepare),
        known,
    )
}

fn fingerprint(statement: &Statement) -> Option<&Fingerprint> {
    let compute = || {
        let is_whole = statement.source == (0..statement.text.len());
        let found = is_whole.then(|| meridian_sql_parser::fingerprint(&statement.text));
        found.flatten().unwrap_or_default()
    };
    Some(statement.tree::<Syntax>()?.fingerprint.get_or_init(compute))
}

/// The query id: what statements have in common that differ only in their constants. 0: the engine
/// has made it.
pub fn query_id(statement: &Statement) -> i64 {
    fingerprint(statement).map_or(0, Fingerprint::id)
}

/// Its text for statistics, with parameters for its constants.
pub fn normalized(statement: &Statement) -> String {
    fingerprint(statement)
        .map(|found| found.normalized(&statement.text, options(statement), SHOWN_BYTES))
        .unwrap_or_default()
}

/// Its text for the log of statements.
pub(crate) fn logged(statement: &Statement) -> String {
    let written = fingerprint(statement).map_or("", |found| found.written(&statement.text));
    without_passwords(written, options(statement), SHOWN_BYTES)
}

/// The text of this statement alone.
pub(crate) fn source(statement: &Statement) -> &str {
    statement.text.get(statement.source.clone()).unwrap_or_default()
}

/// That text for the audit log: without comments, and without values.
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
