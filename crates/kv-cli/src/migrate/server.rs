//! A connection to the source or the target, and the quoting of SQL.

use std::collections::BTreeMap;
use std::str::FromStr;

use meridian_postgres::client::Connection;
use meridian_sql_publisher::Publisher;
use meridian_sql_publisher::conninfo::Conninfo;
use meridian_sql_types::{SqlError, SqlResult};

use crate::failure::{Code, Failure};
use crate::shell::remark;

/// With these, both servers print values alike.
const SETTINGS: &str = "SET search_path = ''; SET TimeZone = 'UTC'; SET DateStyle = 'ISO, MDY';
    SET IntervalStyle = postgres; SET extra_float_digits = 3; SET bytea_output = hex;
    SET lc_monetary = 'C'; SET row_security = off; SET default_transaction_read_only = off;
    SET standard_conforming_strings = on; SET quote_all_identifiers = off; SET array_nulls = on";
/// The defaults of a database or user must end no step. Not all versions have all timeouts.
const NO_TIMEOUTS: &str = "SELECT pg_catalog.set_config(name, '0', false) FROM pg_catalog.pg_settings
    WHERE name IN ('statement_timeout',
        'lock_timeout', 'transaction_timeout', 'idle_session_timeout', 'idle_in_transaction_session_timeout')";
const UNDO: &str = "ROLLBACK TO attempt; RELEASE attempt";

pub(super) struct Server {
    name: &'static str,
    connection: Connection,
}

/// A row of a result, as text.
#[derive(Default, PartialEq, Eq)]
pub(super) struct Row(Vec<Option<String>>);

impl Row {
    pub fn value(&self, column: usize) -> Option<&str> {
        self.0.get(column).and_then(Option::as_deref)
    }

    /// NULL is the empty text.
    pub fn text(&self, column: usize) -> &str {
        self.value(column).unwrap_or_default()
    }

    pub fn is_true(&self, column: usize) -> bool {
        self.text(column) == "t"
    }

    /// NULL is 0.
    pub fn number<T: FromStr + Default>(&self, column: usize) -> T {
        self.text(column).parse().unwrap_or_default()
    }
}

impl Server {
    pub async fn source(address: &Conninfo) -> Result<Self, Failure> {
        let opened = Self::open("the source", address).await;
        opened.map_err(|failure| {
            failure.advise("check its URL, the PG… variables, and the source's pg_hba.conf")
        })
    }

    pub async fn target(address: &Conninfo) -> Result<Self, Failure> {
        let opened = Self::open("Meridian", address).await;
        opened.map_err(|failure| {
            failure.advise("name a SQL node and a database with --to postgres://USER@HOST:5433/DATABASE")
        })
    }

    async fn open(name: &'static str, address: &Conninfo) -> Result<Self, Failure> {
        let connection = Connection::open(address, &[]).await;
        let connection = connection.map_err(|error| failure(&format!("cannot connect to {name}"), &error))?;
        let server = Self {
            name,
            connection: connection.keeping_codes(),
        };
        server.apply_settings().await?;
        Ok(server)
    }

    /// The major version.
    pub fn version(&self) -> u32 {
        self.connection.version()
    }

    pub async fn apply_settings(&self) -> Result<(), Failure> {
        self.run(&format!("{SETTINGS}; {NO_TIMEOUTS}")).await
    }

    /// For the user's own expressions, which expect the usual search path and time zone.
    pub async fn apply_defaults(&self) -> Result<(), Failure> {
        self.run(&format!(
            "RESET ALL; SET default_transaction_read_only = off; {NO_TIMEOUTS}"
        ))
        .await
    }

    /// Names the one of several hosts that was reached, so that further connections reach it too.
    pub fn address(&self) -> &Conninfo {
        self.connection.address()
    }

    /// Fails only for an outage, and otherwise returns what the server says to the statements.
    pub async fn judge(&self, text: &str) -> Result<SqlResult<Vec<Row>>, Failure> {
        match self.try_query(text).await {
            Err(error) if is_outage(&error) => Err(self.failure(&error)),
            answer => Ok(answer),
        }
    }

    /// Like [`Self::judge`], within a transaction that goes on after an error.
    pub async fn attempt(&self, text: &str) -> Result<SqlResult<Vec<Row>>, Failure> {
        self.within_savepoint(text, "RELEASE attempt").await
    }

    /// Like [`Self::attempt`], but undoes the statements in any case.
    pub async fn rehearse(&self, text: &str) -> Result<SqlResult<Vec<Row>>, Failure> {
        self.within_savepoint(text, UNDO).await
    }

    async fn within_savepoint(&self, text: &str, end: &str) -> Result<SqlResult<Vec<Row>>, Failure> {
        // A syntax error would keep the whole text from running, with its SAVEPOINT.
        self.run("SAVEPOINT attempt").await?;
        let answer = self.judge(&format!("{text}; {end}")).await?;
        if answer.is_err() {
            self.run(UNDO).await?;
        }
        Ok(answer)
    }

    /// The second column of each row, by the first.
    pub async fn pairs(&self, text: &str) -> Result<BTreeMap<String, String>, Failure> {
        let rows = self.query(text).await?;
        Ok(rows
            .iter()
            .map(|row| (row.text(0).to_owned(), row.text(1).to_owned()))
            .collect())
    }

    pub async fn try_query(&self, text: &str) -> SqlResult<Vec<Row>> {
        Ok(self.connection.query(text).await?.into_iter().map(Row).collect())
    }

    pub async fn query(&self, text: &str) -> Result<Vec<Row>, Failure> {
        self.try_query(text).await.map_err(|error| self.failure(&error))
    }

    pub async fn run(&self, text: &str) -> Result<(), Failure> {
        self.query(text).await.map(drop)
    }

    /// The row of a query that always has one.
    pub async fn row(&self, text: &str) -> Result<Row, Failure> {
        let row = self.query(text).await?.pop();
        row.ok_or_else(|| Failure::failed(format!("{} returns no row for: {text}", self.name)))
    }

    pub fn failure(&self, error: &SqlError) -> Failure {
        failure(self.name, error)
    }

    /// Waits until other runs have ended, including the last statement of one that was killed.
    pub async fn exclude_other_runs(&self) -> Result<(), Failure> {
        // One key for each side, so that a run never waits for itself.
        let key = format!("hashtextextended('kv-cli migrate: {}', 0)", self.name);
        if self
            .row(&format!("SELECT pg_try_advisory_lock({key})"))
            .await?
            .is_true(0)
        {
            return Ok(());
        }
        remark(&format!(
            "waiting for another kv-cli migrate, which holds an advisory lock in {} (see pg_locks)",
            self.name
        ));
        self.run(&format!("SELECT pg_advisory_lock({key})")).await
    }

    pub async fn has_subscription(&self, name: &str) -> Result<bool, Failure> {
        let found = self
            .query(&format!("SELECT 1 FROM pg_subscription WHERE subname = '{name}'"))
            .await?;
        Ok(!found.is_empty())
    }
}

fn failure(context: &str, error: &SqlError) -> Failure {
    let code = match is_outage(error) {
        true => Code::Unavailable,
        false => Code::Failed,
    };
    let failure = Failure::new(code, format!("{context}: {error}"));
    error
        .detail
        .iter()
        .chain(&error.hint)
        .fold(failure, Failure::advise)
}

/// Whether a new connection may succeed.
fn is_outage(error: &SqlError) -> bool {
    match error.code {
        // A session of Meridian loses its advisory locks while its node is cut off.
        "55000" => error.message.contains("advisory lock"),
        "53000" | "53300" | "57P01" | "57P02" | "57P03" | "72000" => true,
        code => code.starts_with("08") || code.starts_with("40"),
    }
}

/// Whether an error is about its statement, and not about an outage or a limit.
pub(super) fn is_refusal(error: &SqlError) -> bool {
    ["0A", "22", "3F", "42", "58P01"]
        .iter()
        .any(|class| error.code.starts_with(class))
}

pub(super) fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Means the same whatever `standard_conforming_strings` is.
pub(super) fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}
