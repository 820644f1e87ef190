//! `ON_ERROR ignore`: skips the rows with a value that is no input for its column's type.

use meridian_sql_types::{SqlError, SqlResult};

/// So many skipped lines are remembered, which bounds the memory.
const MAX_LINES: usize = 65_536;

/// The options, and what they have caused so far.
#[derive(Clone, Debug)]
pub(super) struct Skipping {
    limit: Option<u64>,
    verbosity: Verbosity,
    skipped: u64,
    /// The numbers of the first skipped lines, in ascending order.
    lines: Vec<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verbosity {
    Silent,
    Default,
    Verbose,
}

impl Skipping {
    /// From the values of ON_ERROR, REJECT_LIMIT and LOG_VERBOSITY. `None`: errors end the COPY.
    pub(super) fn new([on_error, limit, verbosity]: [Option<String>; 3]) -> SqlResult<Option<Self>> {
        let unknown = |option: &str, value: &str| {
            SqlError::invalid_value(format!("COPY {option} \"{value}\" not recognized"))
        };
        let verbosity = match verbosity.map(|value| value.to_lowercase()).as_deref() {
            None | Some("default") => Verbosity::Default,
            Some("silent") => Verbosity::Silent,
            Some("verbose") => Verbosity::Verbose,
            Some(other) => return Err(unknown("LOG_VERBOSITY", other)),
        };
        let positive = |text: String| {
            let number = text.parse::<u64>().ok().filter(|number| *number > 0);
            number.ok_or_else(|| {
                SqlError::invalid_value(format!("REJECT_LIMIT ({text}) must be greater than zero"))
            })
        };
        let limit = limit.map(positive).transpose()?;
        match on_error.map(|value| value.to_lowercase()).as_deref() {
            Some("ignore") => Ok(Some(Self {
                limit,
                verbosity,
                skipped: 0,
                lines: Vec::new(),
            })),
            None | Some("stop") if limit.is_none() => Ok(None),
            None | Some("stop") => Err(SqlError::invalid_value(
                "COPY REJECT_LIMIT requires ON_ERROR to be set to IGNORE",
            )),
            Some(other) => Err(unknown("ON_ERROR", other)),
        }
    }

    /// Whether the error of reading a value is the fault of that value.
    pub(super) fn covers(error: &SqlError) -> bool {
        ["22", "42"].iter().any(|class| error.code.starts_with(class))
    }

    /// Counts a row, and returns the notice that it gets.
    pub(super) fn skip(&mut self, line: u64, column: &str) -> SqlResult<Option<SqlError>> {
        self.skipped += 1;
        if self.lines.len() < MAX_LINES {
            self.lines.push(line);
        }
        if let Some(limit) = self.limit.filter(|limit| self.skipped > *limit) {
            return Err(SqlError::invalid_text(format!(
                "skipped more than REJECT_LIMIT ({limit}) rows due to data type incompatibility"
            )));
        }
        Ok((self.verbosity == Verbosity::Verbose).then(|| {
            notice(format!(
                "skipping row due to data type incompatibility at line {line} for column \"{column}\""
            ))
        }))
    }

    /// The number of the line that is number `kept` among those that were not skipped. `None`: too
    /// many were skipped before it.
    pub(super) fn line_of(&self, kept: u64) -> Option<u64> {
        let mut line = kept;
        for skipped in &self.lines {
            if *skipped > line {
                return Some(line);
            }
            line += 1;
        }
        (self.lines.len() < MAX_LINES).then_some(line)
    }

    /// The notice at the end of the data.
    pub(super) fn summary(&self) -> Option<SqlError> {
        let rows = match self.skipped {
            0 => return None,
            1 => "1 row was".to_owned(),
            count => format!("{count} rows were"),
        };
        (self.verbosity != Verbosity::Silent)
            .then(|| notice(format!("{rows} skipped due to data type incompatibility")))
    }
}

fn notice(what: String) -> SqlError {
    SqlError::new("00000", what)
}
