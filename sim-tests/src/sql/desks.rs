//! Desks that are reserved under locks which exclude each other at every isolation level, and
//! visited under shared locks while they are open. Permits copy the code of a badge under FOR KEY
//! SHARE, without a foreign key. They lock all badges, so tiny thresholds make them commit
//! as layers.
//!
//! ```text
//! in every snapshot: ∀ desk: |reservations of the desk| ≤ 1, and a closed desk has no visit
//! in every snapshot: ∀ permit: permit.code = badge.code
//! ```

use meridian_sql::SqlResult;
use rand::RngExt;
use rand::rngs::StdRng;

use super::session::{NO_REPLAY, Session, integer};

/// The desk that is reserved under a lock on its row, or on its table.
const BY_ROW: u32 = 0;
/// The desk that is reserved under an advisory lock.
const BY_ADVICE: u32 = 1;
/// The desk that is reserved under a lock on all reservations.
const BY_TABLE: u32 = 2;
/// The desk that is visited.
const VISITED: u32 = 3;

pub(super) const SETUP: &str = "
    CREATE TABLE desk (id int PRIMARY KEY, is_open boolean NOT NULL);
    INSERT INTO desk SELECT id, true FROM generate_series(0, 3) AS id;
    CREATE TABLE reservation (id bigint PRIMARY KEY, desk int NOT NULL);
    CREATE TABLE visit (id bigint PRIMARY KEY);
    CREATE TABLE badge (id int PRIMARY KEY, code int NOT NULL UNIQUE, uses int NOT NULL);
    INSERT INTO badge SELECT id, -id, 0 FROM generate_series(0, 8) AS id;
    CREATE TABLE permit (id bigint PRIMARY KEY, code int NOT NULL);";

pub(super) async fn step(session: &mut Session, rng: &mut StdRng) -> SqlResult<()> {
    let row = |mode: &str| format!("SELECT id FROM desk WHERE id = {BY_ROW} FOR {mode}");
    let (desk, lock) = match rng.random_range(0..23) {
        0..4 => return visit(session, rng).await,
        4..7 => return open_or_close(session).await,
        7 | 8 => (BY_ROW, row("UPDATE")),
        9 => (BY_ROW, row("NO KEY UPDATE")),
        10 => {
            session.may_give_up = true;
            (BY_ROW, row("UPDATE NOWAIT"))
        }
        11 => (BY_ROW, "LOCK TABLE desk IN EXCLUSIVE MODE".to_owned()),
        12 | 13 => (BY_ADVICE, format!("SELECT pg_advisory_xact_lock({BY_ADVICE})")),
        14 => {
            session.may_give_up = true;
            let lock = format!("SET LOCAL lock_timeout = 40; SELECT pg_advisory_xact_lock({BY_ADVICE})");
            (BY_ADVICE, lock)
        }
        15..18 => return issue_permit(session, rng).await,
        18 | 19 => {
            return session
                .write("UPDATE badge SET uses = uses + 1 WHERE id = 0")
                .await;
        }
        20 | 21 => return change_code(session).await,
        _ => (
            BY_TABLE,
            "LOCK TABLE reservation IN SHARE ROW EXCLUSIVE MODE".to_owned(),
        ),
    };
    session.run(&format!("BEGIN; {lock}")).await?;
    let count = format!("SELECT count(*) FROM reservation WHERE desk = {desk}");
    let count = integer(&session.run(&count).await?, 0);
    session.think().await;
    let text = match count {
        0 => format!("INSERT INTO reservation VALUES ({}, {desk})", rng.random::<u32>()),
        // Only a reservation that is alone, so that the auditor finds the others.
        _ => format!(
            "DELETE FROM reservation WHERE desk = {desk}
             AND (SELECT count(*) FROM reservation WHERE desk = {desk}) = 1"
        ),
    };
    session.run(&format!("{text}; COMMIT")).await.map(|_| ())
}

/// Codes change often enough to fall between the validation of a permit and its publication.
pub(super) async fn permit_step(session: &mut Session, rng: &mut StdRng) -> SqlResult<()> {
    match rng.random_bool(0.6) {
        true => issue_permit(session, rng).await,
        false => change_code(session).await,
    }
}

async fn issue_permit(session: &mut Session, rng: &mut StdRng) -> SqlResult<()> {
    session.run("BEGIN").await?;
    if rng.random_bool(0.7) {
        // Its snapshot cannot advance to the grant, so only the commit finds a change of the code.
        session.run(&format!("{NO_REPLAY}; SELECT id FROM badge")).await?;
        session.think().await;
    }
    let code = integer(
        &session
            .run("SELECT code FROM badge ORDER BY id FOR KEY SHARE")
            .await?,
        0,
    );
    session.think().await;
    let id = rng.random::<u64>() >> 1;
    let text = format!("INSERT INTO permit VALUES ({id}, {code}); COMMIT");
    session.run(&text).await.map(drop)
}

/// Deletes only the permits with the present code, so that the auditor finds the others.
async fn change_code(session: &mut Session) -> SqlResult<()> {
    let text = "BEGIN; UPDATE badge SET code = code + 1 WHERE id = 0 RETURNING code - 1";
    let old = integer(&session.run(text).await?, 0);
    session
        .run(&format!("DELETE FROM permit WHERE code = {old}"))
        .await?;
    session.commit().await
}

async fn visit(session: &mut Session, rng: &mut StdRng) -> SqlResult<()> {
    if is_open(session, "SHARE").await? {
        let text = format!("INSERT INTO visit VALUES ({})", rng.random::<u32>());
        session.run(&text).await?;
    }
    session.run("COMMIT").await.map(|_| ())
}

async fn open_or_close(session: &mut Session) -> SqlResult<()> {
    let text = match is_open(session, "UPDATE").await? {
        true => format!("DELETE FROM visit; UPDATE desk SET is_open = false WHERE id = {VISITED}"),
        // A desk that has a visit stays closed, so that the auditor finds it.
        false => format!("UPDATE desk SET is_open = NOT EXISTS (SELECT FROM visit) WHERE id = {VISITED}"),
    };
    session.run(&text).await?;
    session.think().await;
    session.run("COMMIT").await.map(|_| ())
}

/// Begins a transaction, and locks the desk that is visited.
async fn is_open(session: &mut Session, mode: &str) -> SqlResult<bool> {
    let text = format!("BEGIN; SELECT is_open::int FROM desk WHERE id = {VISITED} FOR {mode}");
    Ok(integer(&session.run(&text).await?, 0) == 1)
}

pub(super) async fn check(session: &mut Session) -> SqlResult<Option<String>> {
    let text = "SELECT desk, count(*) FROM reservation GROUP BY desk HAVING count(*) > 1";
    let rows = session.run(text).await?;
    let (desk, reservations) = (integer(&rows, 0), integer(&rows, 1));
    if reservations > 1 {
        return Ok(Some(format!("desk {desk} has {reservations} reservations")));
    }
    let text = "SELECT count(*) FROM permit, badge WHERE badge.id = 0 AND permit.code <> badge.code";
    let permits = integer(&session.run(text).await?, 0);
    if permits > 0 {
        return Ok(Some(format!("{permits} permits have an old code")));
    }
    let text = "SELECT count(*) FROM visit, desk WHERE NOT is_open";
    let visits = integer(&session.run(text).await?, 0);
    Ok((visits > 0).then(|| format!("a closed desk has {visits} visits")))
}
