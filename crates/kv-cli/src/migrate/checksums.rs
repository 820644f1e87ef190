//! Compares the rows of both databases by checksums, and finds some that differ.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::try_join;

use super::follow::Meter;
use super::relations::{self, Kind, Relation};
use super::server::{Server, identifier};
use crate::failure::Failure;
use crate::shell::remark;
use crate::text::grouped;

const SHOWN_KEYS: usize = 5;
/// About so many keys of a bucket are fetched. A larger one is divided first.
const BUCKET_ROWS: u64 = 1_000;
/// Each division takes so many further hexadecimal digits of the keys' hashes.
const BUCKET_DIGITS: usize = 3;
/// A `tsvector` is meant to differ, since it must have the stems of its own server.
const GENERATED: &str = "SELECT nspname, relname, attname
    FROM pg_attribute JOIN pg_class c ON c.oid = attrelid JOIN pg_namespace n ON n.oid = relnamespace
    WHERE attgenerated = 's' AND NOT attisdropped AND atttypid <> 'tsvector'::regtype";

/// Counts the rows, and adds their hashes: a sum is commutative, and unlike XOR it notices pairs of
/// equal rows.
fn sums(table: &Relation) -> String {
    format!("count(*), {}", sum(&table.columns))
}

fn sum(columns: &str) -> String {
    format!("sum(('x' || left({}, 15))::bit(60)::bigint)", hash(columns))
}

fn hash(columns: &str) -> String {
    format!("md5(convert_to(ROW({columns})::text, 'UTF8'))")
}

/// A query of a table, for the source and for the target. ONLY leaves out the source's child
/// tables. The target has none, but the user may have partitioned the table there.
fn for_both(list: &str, table: &Relation, clauses: &str) -> [String; 2] {
    ["ONLY ", ""].map(|only| format!("SELECT {list} FROM {only}{} {clauses}", table.name))
}

pub(super) async fn compare(source: &Server, target: &Server, relations: &[Relation]) -> Result<(), Failure> {
    let tables: Vec<_> = relations
        .iter()
        .filter(|relation| !matches!(relation.kind, Kind::Sequence | Kind::Partitioned))
        .collect();
    let mut differences = Vec::new();
    let mut rows = 0;
    let mut meter = Meter::new("comparing checksums");
    for (done, table) in tables.iter().enumerate() {
        meter.show(done as u64, tables.len() as u64, table.shown.clone());
        let [theirs, ours] = for_both(&sums(table), table, "");
        let sums = try_join(source.row(&theirs), target.row(&ours)).await;
        let (theirs, ours) =
            sums.map_err(|failure| failure.advise(format!("this was in {}", table.shown)))?;
        rows += theirs.number::<u64>(0);
        if theirs != ours {
            differences.push(format!(
                "the rows of {} differ, of which the source has {} and Meridian {}, for example:",
                table.shown,
                theirs.text(0),
                ours.text(0)
            ));
            let most = theirs.number::<u64>(0).max(ours.number(0));
            differences.extend(examples(source, target, table, most).await?);
        }
    }
    drop(meter);
    if differences.is_empty() {
        remark(&format!(
            "the checksums of {} tables with {} rows are equal",
            tables.len(),
            grouped(rows)
        ));
        return Ok(());
    }
    let failure = Failure::failed("the checksums differ");
    Err(differences
        .into_iter()
        .fold(failure, Failure::advise)
        .advise("writes in Meridian and schema changes can cause that; correct these rows, or use --abandon"))
}

/// Names the generated columns for which Meridian has computed other values than the source stores.
pub(super) async fn unequal_generated(
    source: &Server,
    target: &Server,
    tables: &[Relation],
) -> Result<Vec<String>, Failure> {
    let (theirs, ours) = try_join(source.query(GENERATED), target.query(GENERATED)).await?;
    let mut by_table: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for row in theirs.iter().filter(|row| ours.contains(row)) {
        by_table
            .entry(relations::name(row))
            .or_default()
            .push(identifier(row.text(2)));
    }
    let mut differences = Vec::new();
    for table in tables.iter().filter(|table| table.kind != Kind::Partitioned) {
        let Some(columns) = by_table.get(&table.name) else {
            continue;
        };
        let key = table.key.as_deref().unwrap_or("0");
        let list: Vec<String> = columns
            .iter()
            .map(|column| sum(&format!("{key}, {column}")))
            .collect();
        let [theirs, ours] = for_both(&list.join(", "), table, "");
        let (theirs, ours) = try_join(source.row(&theirs), target.row(&ours)).await?;
        for (at, column) in columns.iter().enumerate() {
            if theirs.value(at) != ours.value(at) {
                differences.push(format!(
                    "the generated column {column} of {} has other values",
                    table.shown
                ));
            }
        }
    }
    Ok(differences)
}

/// Narrows a table with so many rows down to some buckets that differ, and then to their keys.
async fn examples(
    source: &Server,
    target: &Server,
    table: &Relation,
    mut rows: u64,
) -> Result<Vec<String>, Failure> {
    let key = table.key.as_ref().unwrap_or(&table.columns);
    let query = |group: &str, filter: &str| {
        let list = format!("{group}, {}", sums(table));
        for_both(&list, table, &format!("WHERE {filter} GROUP BY 1"))
    };
    let mut filter = "true".to_owned();
    let mut digits = 0;
    while rows > BUCKET_ROWS {
        digits += BUCKET_DIGITS;
        rows >>= 4 * BUCKET_DIGITS;
        let bucket = format!("left({}, {digits})", hash(key));
        let buckets = unequal(source, target, &query(&bucket, &filter)).await?;
        filter = format!(
            "{bucket} IN ('{}')",
            Vec::from_iter(buckets.into_keys()).join("', '")
        );
    }
    let keys = unequal(
        source,
        target,
        &query(&format!("left(ROW({key})::text, 200)"), &filter),
    )
    .await?;
    let columns = key.replace('"', "");
    Ok(keys
        .iter()
        .map(|(values, how)| format!("  ({columns})={values} {how}"))
        .collect())
}

/// Some of the groups for which a query gives other sums, each with how they differ.
async fn unequal(
    source: &Server,
    target: &Server,
    [theirs, ours]: &[String; 2],
) -> Result<BTreeMap<String, &'static str>, Failure> {
    let (theirs, ours) = try_join(source.query(theirs), target.query(ours)).await?;
    let [theirs, ours] =
        [&theirs, &ours].map(|rows| BTreeMap::from_iter(rows.iter().map(|row| (row.text(0), row))));
    let groups: BTreeSet<&str> = theirs.keys().chain(ours.keys()).copied().collect();
    let all = groups.into_iter().filter_map(|group| {
        let how = match (theirs.get(group), ours.get(group)) {
            (None, _) => "is only in Meridian",
            (_, None) => "is only in the source",
            (theirs, ours) if theirs == ours => return None,
            (Some(theirs), Some(ours)) if theirs.text(1) != ours.text(1) => "does not occur equally often",
            _ => "has other values",
        };
        Some((group.to_owned(), how))
    });
    Ok(all.take(SHOWN_KEYS).collect())
}
