//! A connection to the source or the target, and the quoting of SQL.

use std::str::FromStr;

use meridian_postgres::client::Connection;
use meridian_sql_types::conninfo::Conninfo;
use meridian_sql_types::publisher::Publisher;
use meridian_sql_types::{SqlError, SqlResult};

use crate::failure::{Code, Failure};
use crate::shell::remark;

/// With these, both servers print values alike, and the defaults of a user end no step. Not all
/// versions have all timeouts.
const SETTINGS: &str = "SET search_path = ''; SET TimeZone = 'UTC'; SET DateStyle = 'ISO, MDY';
    SET IntervalStyle = postgres; SET extra_float_digits = 3; SET bytea_output = hex;
    SET lc_monetary = 'C'; SET row_security = off; SET default_transaction_read_only = off;
    SELECT set_config(name, '0', false) FROM pg_settings WHERE name IN ('statement_timeout',
        'lock_timeout', 'transaction_timeout', 'idle_session_timeout', 'idle_in_transaction_session_timeout')";

pub(super) struct Server {
    name: &'static str,
    connection: Connection,
}

/// A row of a result, as text.
pub(super) struct Row(Vec<Option<String>>);

impl Row {
    /// NULL is the empty text.
    pub fn text(&self, column: usize) -> &str {
        self.0.get(column).and_then(Option::as_deref).unwrap_or_default()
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
        opened.map_err(|failure| failure.advise("check its URL, PGPASSWORD, and the source's pg_hba.conf"))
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
        self.run(SETTINGS).await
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
        row.ok_or_else(|| Failure::new(Code::Failed, format!("{} returns no row for: {text}", self.name)))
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

pub(super) fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Means the same whatever `standard_conforming_strings` is.
pub(super) fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}
