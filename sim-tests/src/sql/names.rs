//! Names that only one person can have. Inserts, deletions and renames race for them.
//!
//! ```text
//! in every snapshot: p ≠ q ⇒ p.name ≠ q.name, by the table and by its index
//! in every snapshot: no person violates a validated check
//! ```

use meridian_sql::SqlResult;
use rand::RngExt;
use rand::rngs::StdRng;

use super::session::{Level, Session, integer};

/// How many names there are.
const NAMES: u32 = 8;

pub(super) const SETUP: &str = "
    CREATE TABLE person (id bigint PRIMARY KEY, name text NOT NULL);
    CREATE UNIQUE INDEX person_name ON person (name);";

/// Forbids a name, unless someone has it.
pub(super) const FORBID: &str = "
    ALTER TABLE person DROP CONSTRAINT IF EXISTS allowed;
    ALTER TABLE person ADD CONSTRAINT allowed CHECK (name <> 'name-0')";
/// Forbids it for new rows.
pub(super) const FORBID_NEW: &str = "
    ALTER TABLE person DROP CONSTRAINT IF EXISTS allowed;
    ALTER TABLE person ADD CONSTRAINT allowed CHECK (name <> 'name-0') NOT VALID";
pub(super) const VALIDATE: &str = "ALTER TABLE person VALIDATE CONSTRAINT allowed";
/// Another session may drop this index during its build.
pub(super) const ADD_PAIRS: &str =
    "CREATE UNIQUE INDEX CONCURRENTLY IF NOT EXISTS person_pair ON person (name, id)";

pub(super) async fn step(session: &mut Session, rng: &mut StdRng) -> SqlResult<()> {
    let name = format!("name-{}", rng.random_range(0..NAMES));
    let other = format!("name-{}", rng.random_range(0..NAMES));
    let id = rng.random::<u32>();
    let text = match rng.random_range(0..6) {
        // COPY outside a block locks no row and has no replay, so its commit must check again.
        1 if session.level == Level::ReadCommitted => {
            let data = format!("{id}\t{name}\n");
            return session
                .load("COPY person (id, name) FROM STDIN", &data)
                .await
                .map(drop);
        }
        0 | 1 => format!("INSERT INTO person VALUES ({id}, '{name}')"),
        2 => format!("INSERT INTO person VALUES ({id}, '{name}') ON CONFLICT (name) DO NOTHING"),
        3 => format!("UPDATE person SET name = '{other}' WHERE name = '{name}'"),
        4 => format!("DELETE FROM person WHERE name = '{name}'"),
        _ => {
            let text = format!(
                "DELETE FROM person WHERE name = '{name}'; INSERT INTO person VALUES ({id}, '{name}')"
            );
            return session.write_slowly(&text).await;
        }
    };
    session.write(&text).await
}

pub(super) async fn check(session: &mut Session) -> SqlResult<Option<String>> {
    let rows = session
        .run("SELECT count(*), count(DISTINCT name) FROM person")
        .await?;
    let (people, names) = (integer(&rows, 0), integer(&rows, 1));
    if people != names {
        return Ok(Some(format!("{people} people share {names} names")));
    }
    let forbidden = "SELECT count(*) FROM person WHERE name = 'name-0'
        AND EXISTS (SELECT FROM pg_constraint WHERE conname = 'allowed' AND convalidated)";
    if integer(&session.run(forbidden).await?, 0) > 0 {
        return Ok(Some(
            "a person has a name that a validated check forbids".to_owned(),
        ));
    }
    let mut found = 0;
    for name in 0..NAMES {
        let text = format!("SELECT count(*) FROM person WHERE name = 'name-{name}'");
        found += integer(&session.run(&text).await?, 0);
    }
    Ok((found != people).then(|| format!("{people} people, of whom {found} are found by their names")))
}
