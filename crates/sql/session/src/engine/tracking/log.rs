//! Writes statements to the log of the process. The values of parameters are left out.

use meridian_sql_parser::ast::{Ddl, Dml, Statement as Tree};
use meridian_sql_types::Context;
use meridian_sql_types::context::backend_pid;
use meridian_sql_types::random::Random;
use meridian_sql_types::session::Statement;

use super::Call;
use super::options::{LogLevel, Options};
use crate::syntax;

/// Log filters name it.
const TARGET: &str = "meridian_sql::statements";

/// `log_statement`
pub(super) fn beginning(options: &Options, context: &Context, statement: &Statement) {
    if options.log_level != LogLevel::None
        && syntax::tree(statement).is_some_and(|tree| level(tree, Some(context)) <= options.log_level)
    {
        tracing::info!(
            target: TARGET,
            user = context.login_user(),
            database = context.database.as_str(),
            pid = backend_pid(context.session_id),
            statement = syntax::logged(statement).as_str(),
            "statement"
        );
    }
}

/// The settings about durations, for a statement that has succeeded.
pub(super) fn end(options: &Options, context: &Context, ended: &Call, at: i64) {
    let draw = |time: i64| draw(context.session_id, time);
    let is_slow = options.slow_micros.is_some_and(|least| ended.micros >= least)
        || options
            .sample
            .is_some_and(|(least, rate)| ended.micros >= least && draw(at) < rate)
        || options.transaction_sample_rate > 0.0
            && draw(context.transaction_time) < options.transaction_sample_rate;
    if !is_slow && !options.logs_duration {
        return;
    }
    let statement = &ended.prepared.statement;
    let sent = ended.sent.as_ref().map(|sent| &sent.statement);
    let text = is_slow.then(|| syntax::logged(sent.unwrap_or(statement)));
    let prepared = (is_slow && sent.is_some()).then(|| syntax::logged(statement));
    tracing::info!(
        target: TARGET,
        duration_ms = ended.micros as f64 / 1_000.0,
        user = context.login_user(),
        database = context.database.as_str(),
        pid = backend_pid(context.session_id),
        query_id = options.has_query_ids.then(|| syntax::query_id(statement)),
        statement = text.as_deref(),
        prepared = prepared.as_deref(),
        "duration"
    );
}

/// A random fraction that is the same for all statements of a transaction if they give its time.
/// The generator of the session would change what `random()` returns after `setseed()`.
pub fn draw(session: u64, time: i64) -> f64 {
    Random::new(session ^ time.cast_unsigned(), |_| {}).fraction()
}

/// The lowest value of `log_statement` at which a statement is logged. `context`: where to find
/// the statement that EXECUTE names.
pub fn level(tree: &Tree, context: Option<&Context>) -> LogLevel {
    match tree {
        Tree::Dml(Dml::Query(_)) => LogLevel::All,
        Tree::Dml(_) => LogLevel::Mod,
        Tree::Copy(copy) if copy.is_from => LogLevel::Mod,
        Tree::Ddl(ddl) => match **ddl {
            Ddl::Truncate(_) => LogLevel::Mod,
            Ddl::Reindex(_) => LogLevel::All,
            _ => LogLevel::Ddl,
        },
        Tree::CreateDatabase(_)
        | Tree::DropDatabase(_)
        | Tree::Subscription(_)
        | Tree::Cluster(_)
        | Tree::Unsupported(_) => LogLevel::Ddl,
        Tree::Prepare(prepare) => level(&prepare.statement, context),
        Tree::Explain(explain) => {
            let mut analyze = explain
                .options
                .iter()
                .filter(|option| option.name.value == "analyze");
            match analyze
                .next_back()
                .is_some_and(|option| option.boolean().unwrap_or(false))
            {
                true => level(&explain.statement, context),
                false => LogLevel::All,
            }
        }
        Tree::Execute(execute) => match context.map(|context| context.objects.statement(&execute.name.value))
        {
            Some(Ok(named)) => syntax::tree(&named.statement).map_or(LogLevel::All, |tree| level(tree, None)),
            Some(Err(_)) => LogLevel::All,
            // The protocol can prepare an EXECUTE. Such a chain must not get past the log.
            None => LogLevel::Ddl,
        },
        _ => LogLevel::All,
    }
}
