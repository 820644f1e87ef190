//! The options of EXPLAIN.

use meridian_sql_parser::ast::Parameter;
use meridian_sql_types::{SqlError, SqlResult};

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Options {
    pub(super) is_analyzed: bool,
    pub(super) has_costs: bool,
    pub(super) has_timing: bool,
    /// Whether the times of planning and execution follow the plan.
    pub(super) has_summary: bool,
    pub(super) has_settings: bool,
    pub(super) is_json: bool,
    /// Whether operators show their columns, predicates and keys.
    pub(super) is_verbose: bool,
}

impl Options {
    pub(super) fn new(given: &[Parameter]) -> SqlResult<Self> {
        let (mut options, mut timing, mut summary, mut wal) = (Self::default(), None, None, false);
        options.has_costs = true;
        for option in given {
            match option.name.value.as_str() {
                "analyze" => options.is_analyzed = option.boolean()?,
                "verbose" => options.is_verbose = option.boolean()?,
                "settings" => options.has_settings = option.boolean()?,
                "timing" => timing = Some(option.boolean()?),
                "summary" => summary = Some(option.boolean()?),
                "format" => options.is_json = is_json(&option.text()?)?,
                "costs" => options.has_costs = option.boolean()?,
                // There are no shared buffers or WAL records to show.
                "buffers" => _ = option.boolean()?,
                "wal" => wal = option.boolean()?,
                other => {
                    let message = format!("unrecognized EXPLAIN option \"{other}\"");
                    return Err(SqlError::syntax(message));
                }
            }
        }
        for (name, is_on) in [("WAL", wal), ("TIMING", timing == Some(true))] {
            if is_on && !options.is_analyzed {
                let message = format!("EXPLAIN option {name} requires ANALYZE");
                return Err(SqlError::invalid_value(message));
            }
        }
        options.has_timing = timing.unwrap_or(options.is_analyzed);
        options.has_summary = summary.unwrap_or(options.is_analyzed);
        Ok(options)
    }
}

fn is_json(format: &str) -> SqlResult<bool> {
    match format {
        "text" => Ok(false),
        "json" => Ok(true),
        "xml" | "yaml" => {
            Err(SqlError::unsupported(format!("the format {format} of EXPLAIN")).hint("Use FORMAT JSON."))
        }
        _ => {
            let message = format!("unrecognized value for EXPLAIN option \"format\": \"{format}\"");
            Err(SqlError::invalid_value(message))
        }
    }
}
