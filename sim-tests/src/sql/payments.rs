//! Payments into a table that migrations copy, replace and empty. Each transaction also writes a
//! receipt with a serial key into a table that no migration touches. Some name a key that another
//! one generates, and some reset the sequence.
//!
//! ```text
//! in every snapshot: the sum of all payments, also the settled ones = the sum of all receipts
//! no value of the sequence is handed out twice, even after a rollback, and none that is void
//! ```

use meridian_sql::SqlResult;
use rand::RngExt;
use rand::rngs::StdRng;

use super::notes::Notes;
use super::session::{Session, integer};

pub(super) const SETUP: &str = "
    CREATE TABLE payment (id bigint PRIMARY KEY, amount int);
    CREATE TABLE settled (id bigint PRIMARY KEY, amount int);
    CREATE TABLE receipt (id bigserial PRIMARY KEY, amount int NOT NULL);";

/// Each keeps all payments if no writer comes between its statements.
pub(super) const MIGRATIONS: &[&str] = &[
    "BEGIN; ALTER TABLE payment RENAME TO old_payment;
     CREATE TABLE payment (id bigint PRIMARY KEY, amount int);
     INSERT INTO payment SELECT id, amount FROM old_payment; DROP TABLE old_payment; COMMIT",
    "ALTER TABLE payment ADD COLUMN cents int; UPDATE payment SET cents = amount;
     ALTER TABLE payment DROP COLUMN amount; ALTER TABLE payment RENAME cents TO amount",
    "BEGIN; LOCK TABLE payment; INSERT INTO settled SELECT id, amount FROM payment;
     TRUNCATE payment; COMMIT",
    UNLOCKED_COPY,
];

/// Copies the table before it locks it, which loses rows in READ COMMITTED, as in PostgreSQL.
pub(super) const UNLOCKED_COPY: &str = "
    CREATE TABLE next_payment AS SELECT id, amount FROM payment;
    ALTER TABLE next_payment ADD PRIMARY KEY (id); DROP TABLE payment;
    ALTER TABLE next_payment RENAME TO payment";

pub(super) async fn step(session: &mut Session, rng: &mut StdRng, notes: &Notes) -> SqlResult<()> {
    let (id, amount) = (rng.random::<u64>() >> 1, rng.random_range(1..100));
    let payment = format!("INSERT INTO payment (id, amount) VALUES ({id}, {amount})");
    match rng.random_range(0..16) {
        0 => return reset(session, rng, notes).await,
        1..4 => {
            let key = notes.contested_keys.get()[rng.random_range(0..2_usize)];
            let text = format!("INSERT INTO receipt VALUES ({key}, {amount}); {payment}");
            return session.write_slowly(&text).await;
        }
        _ => {}
    }
    // An ordered call releases its node's blocks. Further calls use a block up within a few steps.
    let (setting, calls) = match rng.random_bool(0.05) {
        true => ("SET LOCAL meridian.ordered_sequences = on;", 0),
        false => ("", rng.random_range(0..16_usize)),
    };
    let further = ", nextval('receipt_id_seq')".repeat(calls);
    let text = format!(
        "BEGIN; {setting} {payment};
         INSERT INTO receipt (amount) VALUES ({amount}) RETURNING id{further}"
    );
    let void_eras = match notes.may_miss_commits.get() {
        true => 0,
        false => notes.serials.borrow().void_eras(),
    };
    let rows = session.run(&text).await?;
    for value in (0..=calls).map(|column| integer(&rows, column)) {
        if let Some(invariant) = notes.serials.borrow_mut().add(value, void_eras) {
            notes.report(invariant, format!("{} gets {value}", session.name));
        }
    }
    notes
        .contested_keys
        .set([integer(&rows, 0), integer(&rows, calls) + 1]);
    session.commit().await
}

async fn reset(session: &mut Session, rng: &mut StdRng, notes: &Notes) -> SqlResult<()> {
    let reset = notes.serials.borrow_mut().begin_reset();
    // The schema of a quiet run does not change.
    let text = match notes.is_quiet.get() || rng.random_bool(0.5) {
        true => format!("SELECT setval('receipt_id_seq', {})", reset.start),
        false => format!("ALTER SEQUENCE receipt_id_seq RESTART {}", reset.start),
    };
    session.run(&text).await?;
    notes.serials.borrow_mut().acknowledge(reset);
    Ok(())
}

pub(super) async fn check(session: &mut Session) -> SqlResult<Option<String>> {
    let sum = |table: &str| format!("(SELECT coalesce(sum(amount), 0)::bigint FROM {table})");
    let text = format!(
        "SELECT {} + {}, {}",
        sum("payment"),
        sum("settled"),
        sum("receipt")
    );
    let rows = session.run(&text).await?;
    let (paid, received) = (integer(&rows, 0), integer(&rows, 1));
    Ok((paid != received).then(|| format!("payments of {paid}, and receipts for {received}")))
}
