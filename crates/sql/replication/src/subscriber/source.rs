//! The commands that a subscription sends to its publisher.

use std::collections::BTreeSet;

use meridian_sql_functions::quote::literal;
use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::catalog::subscriptions::Subscription;
use meridian_sql_publisher::conninfo::Conninfo;
use meridian_sql_publisher::{Publisher, Subscriber, TextRows};
use meridian_sql_types::error::state;
use meridian_sql_types::random::identifier;
use meridian_sql_types::types::opaque::lsn::{lsn_text, parse_lsn};
use meridian_sql_types::{SqlError, SqlResult};

use super::pgoutput::violation;

/// Values arrive in forms that lose nothing, whatever the publisher's defaults are.
const PARAMETERS: [(&str, &str); 10] = [
    ("replication", "database"),
    ("DateStyle", "ISO"),
    ("IntervalStyle", "postgres"),
    ("extra_float_digits", "3"),
    ("lc_monetary", "C"),
    ("search_path", ""),
    // A policy must fail a copy, not leave rows out of it.
    ("row_security", "off"),
    ("statement_timeout", "0"),
    ("lock_timeout", "0"),
    ("idle_in_transaction_session_timeout", "0"),
];

/// The first version of PostgreSQL that can publish generated columns.
const SENDS_GENERATED: u32 = 18;

/// A replication connection for one subscription.
pub struct Source {
    /// The connection.
    pub publisher: Box<dyn Publisher>,
    slot: String,
    publications: Vec<String>,
}

/// A name in quotes: the publisher may reserve other words, and its replication commands do.
pub fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn field(row: &[Option<String>], column: usize) -> SqlResult<&str> {
    let value = row.get(column).and_then(Option::as_deref);
    value.ok_or_else(|| violation("a result lacks a value"))
}

/// Says that an error comes from the publisher.
pub fn failed(doing: &str, mut error: SqlError) -> SqlError {
    error.message = format!("could not {doing} the publisher: {}", error.message);
    error
}

impl Source {
    /// Connects to the publisher of a subscription.
    pub async fn connect(subscriber: &dyn Subscriber, subscription: &Subscription) -> SqlResult<Self> {
        let mut to = Conninfo::parse(&subscription.connection)?;
        if let Some(stored) = &subscription.password {
            to.set("password", &subscriber.decrypt(stored)?)?;
        }
        to.set("fallback_application_name", &subscription.name)?;
        let publisher = subscriber.connect(&to, &PARAMETERS).await;
        Ok(Self {
            publisher: publisher.map_err(|mut error| {
                error.code = state::CONNECTION_FAILURE;
                failed("connect to", error)
            })?,
            slot: subscription.slot.clone().unwrap_or_default(),
            publications: subscription.publications.clone(),
        })
    }

    async fn query(&self, doing: &str, text: String) -> SqlResult<TextRows> {
        let rows = self.publisher.query(&text).await;
        rows.map_err(|error| failed(doing, error))
    }

    fn is_subscribed(&self) -> String {
        let names: Vec<String> = self.publications.iter().map(|name| literal(name)).collect();
        format!("t.pubname IN ({})", names.join(", "))
    }

    /// Those of its publications that do not exist.
    pub async fn missing_publications(&self) -> SqlResult<Vec<String>> {
        let text = format!(
            "SELECT t.pubname FROM pg_catalog.pg_publication t WHERE {}",
            self.is_subscribed()
        );
        let rows = self.query("list the publications of", text).await?;
        let mut missing = self.publications.clone();
        missing.retain(|name| !rows.iter().flatten().flatten().any(|found| found == name));
        Ok(missing)
    }

    /// The schemas and names of the published tables.
    pub async fn tables(&self) -> SqlResult<Vec<(String, String)>> {
        let mut text = format!(
            "SELECT DISTINCT t.schemaname, t.tablename FROM pg_catalog.pg_publication_tables t WHERE {}",
            self.is_subscribed()
        );
        // The changes of a partition arrive as those of its highest published ancestor, so only
        // that is copied. Since version 16, the publisher can tell which tables remain.
        if self.publisher.version() >= 16 {
            text += &format!(
                " AND (t.schemaname, t.tablename) IN (SELECT n.nspname, c.relname \
                 FROM pg_catalog.pg_get_publication_tables(VARIADIC ARRAY(\
                 SELECT t.pubname::text FROM pg_catalog.pg_publication t WHERE {})) p \
                 JOIN pg_catalog.pg_class c ON c.oid = p.relid \
                 JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace)",
                self.is_subscribed()
            );
        } else if self.publisher.version() >= 13 && self.publications.len() > 1 {
            let joined = "pg_catalog.pg_publication_tables t \
                 JOIN pg_catalog.pg_namespace n ON n.nspname = t.schemaname \
                 JOIN pg_catalog.pg_class c ON c.relnamespace = n.oid AND c.relname = t.tablename";
            text = format!(
                "WITH listed AS (SELECT DISTINCT c.oid, t.schemaname, t.tablename FROM {joined} WHERE {}) \
                 SELECT schemaname, tablename FROM listed WHERE oid NOT IN (\
                 SELECT own.oid FROM listed own, pg_catalog.pg_partition_ancestors(own.oid) a (relid) \
                 WHERE a.relid::oid <> own.oid AND a.relid::oid IN (SELECT oid FROM listed))",
                self.is_subscribed()
            );
        }
        let mut tables = Vec::new();
        for row in self.query("list the tables of", text).await? {
            tables.push((field(&row, 0)?.to_owned(), field(&row, 1)?.to_owned()));
        }
        Ok(tables)
    }

    /// The generated columns whose values the publisher may send, with the OIDs of their tables.
    pub async fn generated_columns(&self) -> SqlResult<BTreeSet<(u32, String)>> {
        let mut columns = BTreeSet::new();
        if self.publisher.version() >= SENDS_GENERATED {
            let text = "SELECT attrelid, attname FROM pg_catalog.pg_attribute WHERE attgenerated = 's'";
            for row in self
                .query("list the generated columns of", text.to_owned())
                .await?
            {
                let table = field(&row, 0)?
                    .parse()
                    .map_err(|_| violation("an OID is no number"))?;
                columns.insert((table, field(&row, 1)?.to_owned()));
            }
        }
        Ok(columns)
    }

    /// Creates a slot, and returns the LSN from which it sends commits.
    async fn create(&self, name: &str, how: &str) -> SqlResult<u64> {
        let text = format!("CREATE_REPLICATION_SLOT {} {how}", quoted(name));
        let rows = self.query("create a replication slot on", text).await?;
        parse_lsn(field(rows.first().map(Vec::as_slice).unwrap_or_default(), 1)?)
    }

    /// Creates the subscription's slot, and returns the LSN at which it begins.
    pub async fn create_slot(&self) -> SqlResult<u64> {
        self.create(&self.slot, "LOGICAL pgoutput NOEXPORT_SNAPSHOT")
            .await
    }

    /// Waits until no worker uses the slot. Returns whether there was one to drop.
    pub async fn drop_slot(&self) -> SqlResult<bool> {
        let text = format!("DROP_REPLICATION_SLOT {} WAIT", quoted(&self.slot));
        match self.query("drop the replication slot on", text).await {
            Err(error) if error.code == state::UNDEFINED_OBJECT => Ok(false),
            dropped => dropped.map(|_| true),
        }
    }

    /// The LSN below which the slot sends no commit any more.
    pub async fn confirmed(&self) -> SqlResult<u64> {
        let text = format!(
            "SELECT confirmed_flush_lsn FROM pg_catalog.pg_replication_slots WHERE slot_name = {}",
            literal(&self.slot)
        );
        let rows = self.query("read the replication slots of", text).await?;
        let Some(lsn) = rows.iter().flatten().flatten().next() else {
            let what = format!(
                "replication slot \"{}\" does not exist on the publisher",
                self.slot
            );
            return Err(SqlError::new(state::UNDEFINED_OBJECT, what)
                .hint("Create it there, or drop the subscription and create it again."));
        };
        parse_lsn(lsn)
    }

    /// Lets the connection read one snapshot, which has the commits below the returned LSN.
    /// `tables`: the quoted names of those that it will read.
    pub async fn begin_snapshot(&self, tables: &[String]) -> SqlResult<u64> {
        if self.publisher.version() >= 17 {
            self.query("configure", "SET transaction_timeout = 0".to_owned())
                .await?;
        }
        let begin = "BEGIN READ ONLY ISOLATION LEVEL REPEATABLE READ";
        self.query("begin a transaction on", begin.to_owned()).await?;
        let name = format!("meridian_copy_{:x}", identifier());
        let lsn = self
            .create(&name, "TEMPORARY LOGICAL pgoutput USE_SNAPSHOT")
            .await?;
        // A table that is rewritten before its turn would look empty in the snapshot.
        let text = format!("LOCK TABLE {} IN ACCESS SHARE MODE", tables.join(", "));
        self.query("lock the tables of", text).await.map(|_| lsn)
    }

    /// Begins to receive the published rows of a table. Returns the list of its columns.
    pub async fn begin_copy(&self, schema: &str, target: &Table) -> SqlResult<String> {
        let table = &target.name;
        let version = self.publisher.version();
        let published = format!(
            "{} AND t.schemaname = {} AND t.tablename = {}",
            self.is_subscribed(),
            literal(schema),
            literal(table)
        );
        let text = format!(
            "SELECT c.oid, c.relkind, {} FROM pg_catalog.pg_publication_tables t \
             JOIN pg_catalog.pg_namespace n ON n.nspname = t.schemaname \
             JOIN pg_catalog.pg_class c ON c.relnamespace = n.oid AND c.relname = t.tablename \
             WHERE {published}",
            if version >= 15 { "t.rowfilter" } else { "NULL" }
        );
        let rows = self.query("describe a table of", text).await?;
        let Some(first) = rows.first() else {
            let what = format!("table \"{schema}.{table}\" is not published");
            return Err(SqlError::new(state::UNDEFINED_TABLE, what)
                .hint("Use ALTER SUBSCRIPTION … REFRESH PUBLICATION."));
        };
        let mut text = format!(
            "SELECT a.attname FROM pg_catalog.pg_attribute a \
             WHERE a.attrelid = {} AND a.attnum > 0 AND NOT a.attisdropped",
            literal(field(first, 0)?)
        );
        if version >= SENDS_GENERATED {
            // A column that is generated on both sides is computed here.
            for column in target.columns.iter().filter(|column| column.generated.is_some()) {
                text += &format!(
                    " AND (a.attgenerated = '' OR a.attname <> {})",
                    literal(&column.name)
                );
            }
        } else if version >= 12 {
            text += " AND a.attgenerated = ''";
        }
        if version >= 15 {
            text += " AND a.attname IN (SELECT pg_catalog.unnest(t.attnames) ";
            text += &format!("FROM pg_catalog.pg_publication_tables t WHERE {published})");
        }
        text += " ORDER BY a.attnum";
        let columns = self.query("describe a table of", text).await?;
        let columns: Vec<String> = columns
            .iter()
            .flatten()
            .flatten()
            .map(|name| quoted(name))
            .collect();
        let columns = columns.join(", ");
        // Child tables are published by themselves, but a partitioned table stands for its
        // partitions.
        let only = if field(first, 1)? == "p" { "" } else { "ONLY " };
        let text = format!(
            "COPY (SELECT {columns} FROM {only}{}.{}{}) TO STDOUT",
            quoted(schema),
            quoted(table),
            row_filter(&rows)
        );
        let begun = self.publisher.begin_copy(&text).await;
        begun
            .map(|()| columns)
            .map_err(|error| failed("copy a table from", error))
    }

    /// Begins to receive the commits from this LSN on.
    pub async fn start(&self, position: u64) -> SqlResult<()> {
        let names: Vec<String> = self.publications.iter().map(|name| quoted(name)).collect();
        let text = format!(
            "START_REPLICATION SLOT {} LOGICAL {} (proto_version '1', publication_names '{}')",
            quoted(&self.slot),
            lsn_text(position),
            names.join(",").replace('\'', "''")
        );
        let started = self.publisher.begin_copy(&text).await;
        started.map_err(|error| failed("start replication from", error))
    }
}

/// WHERE for the rows that any of these publications sends. Their filters are in the last column.
fn row_filter(publications: &TextRows) -> String {
    let filters = publications.iter().map(|row| row.last()?.as_deref());
    match filters.collect::<Option<Vec<&str>>>() {
        Some(filters) => format!(" WHERE ({})", filters.join(") OR (")),
        None => String::new(),
    }
}
