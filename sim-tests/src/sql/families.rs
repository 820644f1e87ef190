//! Children who need a parent. Parents are deleted, get other keys and other names, while children
//! are inserted. Pets have generated keys, so their locks in other regions are not awaited (R23b).
//!
//! ```text
//! in every snapshot: ∀ child: ∃ parent with child.parent = parent.id
//! ```

use meridian_sql::SqlResult;
use rand::RngExt;
use rand::rngs::StdRng;

use super::notes::Notes;
use super::session::{Level, Session, integer};

pub(super) const RULE: &str = "SQL: every child has its parent";

/// How many parents there can be.
const PARENTS: u32 = 5;

pub(super) const SETUP: &str = "
    CREATE TABLE parent (id int PRIMARY KEY, name text);
    CREATE TABLE child (id bigint PRIMARY KEY, parent int NOT NULL,
        CONSTRAINT family FOREIGN KEY (parent) REFERENCES parent);
    CREATE TABLE pet (id bigserial PRIMARY KEY, parent int NOT NULL REFERENCES parent ON DELETE CASCADE);";

/// A foreign key that the open transactions of others do not know.
pub(super) const NEW_TABLE: &str = "
    CREATE TABLE IF NOT EXISTS toy (parent int PRIMARY KEY REFERENCES parent ON DELETE CASCADE);
    INSERT INTO toy (SELECT id FROM parent) ON CONFLICT DO NOTHING";

pub(super) async fn step(session: &mut Session, rng: &mut StdRng, notes: &Notes) -> SqlResult<()> {
    let parent = rng.random_range(0..PARENTS);
    let id = rng.random::<u32>();
    let new_pet = format!("INSERT INTO pet (parent) VALUES ({parent})");
    let text = match rng.random_range(0..13) {
        0 | 1 => format!("INSERT INTO parent VALUES ({parent}) ON CONFLICT DO NOTHING"),
        2 => format!("DELETE FROM parent WHERE id = {parent}"),
        // COPY outside a block locks no row and has no replay, so its commit must check again.
        4 if session.level == Level::ReadCommitted => {
            let data = format!("{id}\t{parent}\n");
            session.load("COPY child (id, parent) FROM STDIN", &data).await?;
            // A deleted parent is usually back before the auditor looks.
            if let Some(what) = check_table(session, "child").await? {
                notes.report(RULE, what);
            }
            return Ok(());
        }
        3 | 4 => format!("INSERT INTO child VALUES ({id}, {parent})"),
        5 => new_pet,
        6 => format!("DELETE FROM child WHERE parent = {parent}"),
        7 => format!("UPDATE parent SET name = 'name {id}' WHERE id = {parent}"),
        8 => format!("UPDATE parent SET id = {} WHERE id = {parent}", id % PARENTS),
        9 => {
            session.run(&format!("BEGIN; {new_pet}")).await?;
            session.think().await;
            let text = format!("UPDATE parent SET name = 'owner of {id}' WHERE id = {parent}");
            session.run(&text).await?;
            return session.commit().await;
        }
        10 | 11 => return session.write_slowly(&new_pet).await,
        // Both in one transaction, so that the parent can go.
        _ => {
            let text =
                format!("DELETE FROM child WHERE parent = {parent}; DELETE FROM parent WHERE id = {parent}");
            return session.write_slowly(&text).await;
        }
    };
    session.write(&text).await
}

pub(super) async fn check(session: &mut Session) -> SqlResult<Option<String>> {
    let toys = "SELECT count(*) FROM pg_class WHERE relname = 'toy'";
    let has_toys = integer(&session.run(toys).await?, 0) > 0;
    for table in ["child", "pet"].into_iter().chain(has_toys.then_some("toy")) {
        if let Some(what) = check_table(session, table).await? {
            return Ok(Some(what));
        }
    }
    Ok(None)
}

async fn check_table(session: &mut Session, table: &str) -> SqlResult<Option<String>> {
    let text = format!("SELECT count(*) FROM {table} WHERE parent NOT IN (SELECT id FROM parent)");
    let orphans = integer(&session.run(&text).await?, 0);
    Ok((orphans > 0).then(|| format!("{orphans} rows of {table} have no parent")))
}
