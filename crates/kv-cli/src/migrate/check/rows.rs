//! Finds rows beyond Meridian's limits. The source measures all rows in one scan of each table.
//! All that may exceed a limit are inserted on trial, so nothing here knows how keys are encoded.

use meridian_sql_types::SqlResult;

use super::Finding;
use crate::failure::Failure;
use crate::migrate::follow::Meter;
use crate::migrate::relations::Relation;
use crate::migrate::server::{Row, Server, literal};

/// No key with a shorter text reaches the limit. An array of floats can take five times its text.
const SAFE_KEY_BYTES: u64 = 400;
/// A row for a trial must fit into a statement, also with escapes.
const TRIAL_BYTES: u64 = 7 << 20;
const ROWS_PER_TRIAL: usize = 32;
/// A query has at most 1,664 columns.
const MEASURES_PER_SCAN: usize = 1_000;

pub(super) async fn check(
    source: &Server,
    target: &Server,
    tables: &[&Relation],
) -> Result<Vec<Finding>, Failure> {
    let measures = source.query(include_str!("measures.sql")).await?;
    // A subscription ignores the defaults of databases and roles.
    let limit = "SELECT boot_val::bigint * 1024 FROM pg_settings WHERE name = 'meridian.max_value_size'";
    let value_bytes: u64 = target.row(limit).await?.number(0);
    let mut findings = Vec::new();
    let mut meter = Meter::new("checking rows");
    for (done, table) in tables.iter().enumerate() {
        meter.show(done as u64, tables.len() as u64, table.shown.clone());
        let rows = Rows {
            source,
            target,
            table,
            value_bytes,
        };
        let own: Vec<&Row> = measures
            .iter()
            .filter(|measure| measure.text(0) == table.shown)
            .collect();
        let before = findings.len();
        for measures in own.chunks(MEASURES_PER_SCAN) {
            findings.extend(rows.measure(measures).await?);
        }
        // Any row shows what would refuse all of them, such as a missing column.
        if findings.len() == before {
            findings.extend(rows.try_out("LIMIT 1", None).await?);
        }
    }
    Ok(findings)
}

struct Rows<'a> {
    source: &'a Server,
    target: &'a Server,
    table: &'a Relation,
    value_bytes: u64,
}

impl Rows<'_> {
    async fn measure(&self, measures: &[&Row]) -> Result<Vec<Finding>, Failure> {
        let Relation { name, shown, .. } = self.table;
        let list: Vec<_> = measures
            .iter()
            .map(|measure| format!("max({})", measure.text(3)))
            .collect();
        let maxima = match self
            .source
            .judge(&format!("SELECT {} FROM ONLY {name}", list.join(", ")))
            .await?
        {
            Ok(mut rows) => rows.pop().unwrap_or_default(),
            Err(error) => {
                let what = format!("the source cannot check the rows of {shown}: {}", error.message);
                return Ok(vec![Finding::unsupported(what, "correct that in the source")]);
            }
        };
        let mut findings = Vec::new();
        for (at, measure) in measures.iter().enumerate() {
            let [kind, what, size] = [1, 2, 3].map(|column| measure.text(column));
            let most: u64 = maxima.number(at);
            let safe = match kind {
                "value" => self.value_bytes,
                "key" | "hash" => SAFE_KEY_BYTES,
                _ => 0,
            };
            if most > safe && kind == "value" {
                findings.push(Finding::problem(
                    format!("in {shown}, a {what} has {most} bytes, but Meridian takes only {safe}"),
                    format!("shorten or delete the rows WHERE {size} > {safe}"),
                ));
            } else if most > safe {
                let clauses = format!("WHERE {size} > {safe} ORDER BY {size} DESC");
                // The length of a hashed value matters only in a cluster that has an older version.
                let suspect = (kind != "hash").then_some(what);
                findings.extend(self.try_out(&clauses, suspect).await?);
            }
        }
        Ok(findings)
    }

    /// Inserts the rows that these clauses select, as the subscription would, and undoes that.
    /// `suspect`: what may exceed a limit.
    async fn try_out(&self, clauses: &str, suspect: Option<&str>) -> Result<Option<Finding>, Failure> {
        let Relation {
            name, columns, key, ..
        } = self.table;
        if columns.is_empty() {
            return Ok(None);
        }
        let key = key.as_ref().unwrap_or(columns);
        let query = format!(
            "SELECT left(ROW({key})::text, 200), fitting.*
            FROM (SELECT * FROM ONLY {name} {clauses}) chosen LEFT JOIN LATERAL (
                SELECT true, {columns} WHERE octet_length(ROW({columns})::text) < {TRIAL_BYTES}
            ) fitting ({}) ON true",
            // Other names keep those of the table unambiguous.
            (0..=self.table.column_count)
                .map(|at| format!("\"value {at}\""))
                .collect::<Vec<_>>()
                .join(", ")
        );
        let declare = format!("BEGIN; DECLARE trial NO SCROLL CURSOR FOR {query}");
        self.source.run(&declare).await?;
        let finding = self.try_cursor(key, suspect).await;
        let ended = self.source.run("ROLLBACK").await;
        finding.and_then(|finding| ended.map(|()| finding))
    }

    /// Tries the rows of the cursor until one is refused. `key`: the columns that name it.
    async fn try_cursor(&self, key: &str, suspect: Option<&str>) -> Result<Option<Finding>, Failure> {
        let shown = &self.table.shown;
        let which = |row: &Row| format!("the row ({})={} of {shown}", key.replace('"', ""), row.text(0));
        let fetch = format!("FETCH {ROWS_PER_TRIAL} FROM trial");
        let mut untried = None;
        loop {
            let mut rows = self.source.query(&fetch).await?;
            if rows.is_empty() {
                return Ok(untried);
            }
            if let Some((row, suspect)) = rows.iter().find(|row| !row.is_true(1)).zip(suspect) {
                let what = format!(
                    "{} is too large for a trial, and its {suspect} may exceed a limit",
                    which(row)
                );
                untried = Some(Finding::unsupported(
                    what,
                    "if it does, the copy stops with that error",
                ));
            }
            rows.retain(|row| row.is_true(1));
            let tuples: Vec<String> = rows.iter().map(|row| self.tuple(row)).collect();
            let bytes: u64 = tuples.iter().map(|tuple| tuple.len() as u64).sum();
            if tuples.len() > 1 && bytes < TRIAL_BYTES && self.insert(&tuples.join(", ")).await?.is_ok() {
                continue;
            }
            for (row, tuple) in rows.iter().zip(&tuples) {
                if let Err(error) = self.insert(tuple).await? {
                    let what = format!("Meridian refuses {}: {}", which(row), error.message);
                    let advice = format!(
                        "change such rows, or the definition that refuses them. {}",
                        error.hint.as_deref().unwrap_or_default()
                    );
                    return Ok(Some(Finding::problem(what, advice.trim_end())));
                }
            }
        }
    }

    /// A row of the cursor as an item of VALUES.
    fn tuple(&self, row: &Row) -> String {
        let values =
            (0..self.table.column_count).map(|at| row.value(2 + at).map_or("NULL".to_owned(), literal));
        format!("({})", values.collect::<Vec<_>>().join(", "))
    }

    async fn insert(&self, tuples: &str) -> Result<SqlResult<Vec<Row>>, Failure> {
        let Relation { name, columns, .. } = self.table;
        let insert = format!(
            "SET LOCAL session_replication_role = replica;
            INSERT INTO {name} ({columns}) OVERRIDING SYSTEM VALUE VALUES {tuples}"
        );
        self.target.rehearse(&insert).await
    }
}
