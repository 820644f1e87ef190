//! The settings that say which statements are counted and logged.

use meridian_sql_parser::ast::Statement as Tree;
use meridian_sql_types::session::Statement;
use meridian_sql_types::settings::Settings;

use crate::syntax;

/// The `application_name` of the sessions with which the web console polls.
const CONSOLE: &str = "meridian console";
/// What it puts before its own statements in the session of a user.
pub(super) const CONSOLE_MARK: &str = "/* meridian console */";

/// The values of `log_statement`. Each includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    None,
    Ddl,
    Mod,
    All,
}

/// Reading them all by their names would cost more than counting a statement.
#[derive(Clone, Copy, Debug)]
pub(super) struct Options {
    pub(super) has_query_ids: bool,
    is_tracking: bool,
    tracks_utility: bool,
    pub(super) tracks_planning: bool,
    pub(super) is_console: bool,
    pub(super) log_level: LogLevel,
    pub(super) logs_duration: bool,
    /// `log_min_duration_statement`, unless it is off.
    pub(super) slow_micros: Option<i64>,
    /// `log_min_duration_sample`, unless it is off, with `log_statement_sample_rate`.
    pub(super) sample: Option<(i64, f64)>,
    pub(super) transaction_sample_rate: f64,
}

impl Options {
    pub(super) fn read(settings: &Settings) -> Self {
        let micros = |name: &str| Some(settings.integer(name) * 1_000).filter(|micros| *micros >= 0);
        let rate = |name: &str| settings.text(name).parse::<f64>().unwrap_or(0.0);
        let has_query_ids = settings.text("compute_query_id") != "off";
        Self {
            has_query_ids,
            is_tracking: has_query_ids && settings.text("pg_stat_statements.track") != "none",
            tracks_utility: settings.is_on("pg_stat_statements.track_utility"),
            tracks_planning: settings.is_on("pg_stat_statements.track_planning"),
            is_console: settings.text("application_name") == CONSOLE,
            log_level: match settings.text("log_statement") {
                "ddl" => LogLevel::Ddl,
                "mod" => LogLevel::Mod,
                "all" => LogLevel::All,
                _ => LogLevel::None,
            },
            logs_duration: settings.is_on("log_duration"),
            slow_micros: micros("log_min_duration_statement"),
            sample: micros("log_min_duration_sample")
                .map(|micros| (micros, rate("log_statement_sample_rate"))),
            transaction_sample_rate: rate("log_transaction_sample_rate"),
        }
    }

    /// Whether a statement counts in `pg_stat_statements`.
    pub(super) fn tracks(&self, statement: &Statement) -> bool {
        self.is_tracking
            && match syntax::tree(statement) {
                Some(Tree::Dml(_)) => true,
                // Executions count for the prepared statement. Drivers give each another name.
                Some(Tree::Prepare(_) | Tree::Execute(_) | Tree::Deallocate(_)) | None => false,
                Some(_) => self.tracks_utility,
            }
    }
}
