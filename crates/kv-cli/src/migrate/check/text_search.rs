//! Finds stored lexemes that Meridian's searches may miss, because its stemmers give other ones.
//!
//! A `tsvector` tells neither its words nor their language. So the stemmers are compared on common
//! words whose stems have changed between the releases of Snowball.

use super::Finding;
use crate::failure::Failure;
use crate::migrate::relations::Relation;
use crate::migrate::server::Server;

const STEMS: &str = "SELECT word, strip(to_tsvector(language::regconfig, word)) FROM (VALUES
    ('english', 'added'), ('english', 'university'), ('german', 'System'), ('german', 'Regeln'),
    ('german', 'aktuell'), ('dutch', 'lopen')) words (language, word)";
/// The columns that hold lexemes, also within arrays, domains and composite types.
const COLUMNS: &str = "WITH RECURSIVE types (oid) AS (
        VALUES ('tsvector'::regtype::oid), ('tsquery'::regtype::oid)
        UNION SELECT whole FROM types JOIN (
            SELECT oid, greatest(typelem, typbasetype) FROM pg_type
            UNION ALL SELECT reltype, atttypid FROM pg_class c JOIN pg_attribute ON attrelid = c.oid
        ) parts (whole, part) ON part = oid AND whole <> 0)
    SELECT attrelid::regclass, quote_ident(attname), attgenerated = ''
    FROM pg_attribute JOIN types t ON t.oid = atttypid WHERE NOT attisdropped";

pub(super) async fn check(
    source: &Server,
    target: &Server,
    tables: &[&Relation],
) -> Result<Vec<Finding>, Failure> {
    let columns = source.query(COLUMNS).await?;
    let ours = target.pairs(STEMS).await?;
    let example = source.pairs(STEMS).await?.into_iter().find_map(|(word, theirs)| {
        let ours = ours.get(&word).filter(|ours| **ours != theirs)?;
        Some(format!("\"{word}\" is {theirs} there and {ours} in Meridian"))
    });
    let mut findings = Vec::new();
    if let Some(example) = &example {
        findings.push(Finding::note(
            format!("text search stems some words otherwise than the source: {example}"),
            "generated columns and indexes are computed anew, so they match Meridian's searches",
        ));
    }
    for column in columns.iter().filter(|column| column.is_true(2)) {
        let [table, column] = [0, 1].map(|at| column.text(at));
        if !tables.iter().any(|moved| moved.shown == table) {
            continue;
        }
        let what = format!("the column {column} of {table} keeps the stems of the source");
        let advice = "unless its configuration is simple, compute it again with UPDATE after the cutover";
        // Such a database has the stemmers of that release.
        if example.is_none() && [source.version(), target.version()] == [18, 18] {
            continue;
        }
        findings.push(match &example {
            Some(example) => {
                Finding::unsupported(format!("{what}, so searches can miss rows: {example}"), advice)
            }
            None => Finding::note(format!("{what}, which differ for rare words"), advice),
        });
    }
    Ok(findings)
}
