//! Rows that must fit a schema that changes. Each version of the table `form` accepts only rows
//! with its own number.
//!
//! ```text
//! in every snapshot: ∀ form: form.version = the present version
//! at the end, for each version: the rows that it had when it ended = those that clients inserted
//! ```

use std::collections::BTreeMap;

use meridian_sql::{Datum, SqlResult};
use rand::RngExt;
use rand::rngs::StdRng;

use super::notes::Notes;
use super::session::{Session, integer};

pub(super) const SETUP: &str = "
    CREATE TABLE form (id bigint PRIMARY KEY,
        version int NOT NULL DEFAULT 0 CONSTRAINT fits CHECK (version = 0));
    CREATE TABLE ended (version int PRIMARY KEY, forms bigint NOT NULL);";

/// Inserts rows, and remembers under which version.
pub(super) async fn step(session: &mut Session, rng: &mut StdRng, notes: &Notes) -> SqlResult<()> {
    session.run("BEGIN").await?;
    let text = format!(
        "INSERT INTO form (id) VALUES ({}) RETURNING version",
        rng.random::<u32>()
    );
    let version = integer(&session.run(&text).await?, 0);
    let result = session.commit().await;
    notes.forms.add(version, &result);
    result
}

/// Ends the present version, and begins the next one.
pub(super) async fn change(session: &mut Session, rng: &mut StdRng) -> SqlResult<()> {
    // The count is checked at the commit, so it covers all rows that were ever there.
    session.run("BEGIN ISOLATION LEVEL SERIALIZABLE").await?;
    let rows = session.run("SELECT count(*) FROM ended").await?;
    let (old, new) = (integer(&rows, 0), integer(&rows, 0) + 1);
    let text = format!("INSERT INTO ended SELECT {old}, count(*) FROM form");
    session.run(&text).await?;
    let adapt = format!(
        "ALTER TABLE form DROP CONSTRAINT fits;
         ALTER TABLE form ADD CONSTRAINT fits CHECK (version = {new}), ALTER version SET DEFAULT {new}"
    );
    let create = |name: &str| {
        format!(
            "CREATE TABLE {name} (id bigint PRIMARY KEY,
                version int NOT NULL DEFAULT {new} CONSTRAINT fits CHECK (version = {new}))"
        )
    };
    let text = match rng.random_range(0..4) {
        0 => format!("TRUNCATE form; {adapt}"),
        1 => format!("DELETE FROM form; {adapt}"),
        2 => format!("DROP TABLE form; {}", create("form")),
        _ => format!(
            "{}; DROP TABLE form; ALTER TABLE next_form RENAME TO form",
            create("next_form")
        ),
    };
    session.run(&text).await?;
    session.run("COMMIT").await.map(|_| ())
}

pub(super) async fn check(session: &mut Session) -> SqlResult<Option<String>> {
    let text = "SELECT count(*), min(version), max(version), (SELECT count(*) FROM ended) FROM form";
    let rows = session.run(text).await?;
    let [count, first, last, present] = [0, 1, 2, 3].map(|column| integer(&rows, column));
    let is_right = count == 0 || (first, last) == (present, present);
    Ok((!is_right).then(|| format!("version {present} has forms of the versions {first} to {last}")))
}

/// Compares the rows of every version with those that clients have inserted.
pub(super) async fn check_end(session: &mut Session, notes: &Notes) -> SqlResult<Option<String>> {
    let text =
        "SELECT version, forms FROM ended UNION ALL SELECT version, count(*) FROM form GROUP BY version";
    let rows = session.run(text).await?;
    let pair = |row: &Vec<Datum>| Some((row.first()?.as_int()?, row.get(1)?.as_int()?));
    let found: BTreeMap<i64, i64> = rows.iter().filter_map(pair).collect();
    Ok(notes.forms.refute(&found))
}
