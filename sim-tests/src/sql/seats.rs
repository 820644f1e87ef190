//! Constraints that concurrent writers of different rows can break: a deferred unique constraint
//! and an exclusion constraint. Rows that break one are never changed, so the auditor finds them.
//!
//! ```text
//! in every snapshot: no two guests have the same seat, and no two stays overlap
//! ```

use meridian_sql::SqlResult;
use rand::RngExt;
use rand::rngs::StdRng;

use super::session::Session;

pub(super) const RULE: &str = "SQL: deferred and exclusion constraints hold";
const GUESTS: u32 = 3;
const SEATS: u32 = 5;
const NIGHTS: u32 = 5;

pub(super) const SETUP: &str = "
    CREATE TABLE guest (id int PRIMARY KEY, seat int NOT NULL,
        CONSTRAINT one_seat UNIQUE (seat) DEFERRABLE INITIALLY DEFERRED);
    INSERT INTO guest VALUES (0, 0), (1, 1), (2, 2);
    CREATE TABLE stay (id bigint PRIMARY KEY, nights int4range NOT NULL,
        CONSTRAINT one_stay EXCLUDE USING gist (nights WITH &&));";

pub(super) async fn step(session: &mut Session, rng: &mut StdRng) -> SqlResult<()> {
    let change = match rng.random_range(0..8) {
        // The seats are not unique in the middle of it.
        0 => format!("UPDATE guest SET seat = (seat + 1) % {SEATS}"),
        1..=3 => format!(
            "UPDATE guest SET seat = {} WHERE id = {}
             AND (SELECT count(*) FROM guest other WHERE other.seat = guest.seat) = 1",
            rng.random_range(0..SEATS),
            rng.random_range(0..GUESTS)
        ),
        4 | 5 => {
            let (id, first) = (rng.random::<u32>(), rng.random_range(0..NIGHTS));
            format!(
                "INSERT INTO stay VALUES ({id}, int4range({first}, {}))",
                first + 2
            )
        }
        _ => "DELETE FROM stay WHERE (SELECT count(*) FROM stay other WHERE other.nights && stay.nights) = 1"
            .to_owned(),
    };
    if rng.random_bool(0.3) {
        return session.run(&change).await.map(|_| ());
    }
    session.run(&format!("BEGIN; {change}")).await?;
    session.think().await;
    session.run("COMMIT").await.map(|_| ())
}

pub(super) async fn check(session: &mut Session) -> SqlResult<Option<String>> {
    let broken = [
        "SELECT a.id, b.id FROM guest a, guest b WHERE a.id < b.id AND a.seat - b.seat = 0",
        "SELECT a.id, b.id FROM stay a, stay b WHERE a.id < b.id AND NOT isempty(a.nights * b.nights)",
    ];
    for text in broken {
        if let Some(row) = session.run(text).await?.first() {
            return Ok(Some(format!("`{text}` finds {row:?}")));
        }
    }
    Ok(None)
}
