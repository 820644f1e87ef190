//! Rooms that are booked if they have space. Bookings are different rows, so only a lock or
//! SERIALIZABLE keeps two transactions from taking the last place.
//!
//! ```text
//! in every snapshot: ∀ room: |bookings of the room| ≤ CAPACITY
//! ```

use meridian_sql::SqlResult;
use rand::RngExt;
use rand::rngs::StdRng;

use super::session::{Session, integer};

/// The room that is booked under SERIALIZABLE, without a lock. Those before it have a row to lock.
const UNLOCKED: u32 = 2;
const CAPACITY: i64 = 1;

pub(super) const SETUP: &str = "
    CREATE TABLE room (id int PRIMARY KEY, name text NOT NULL);
    INSERT INTO room VALUES (0, 'room 0'), (1, 'room 1');
    CREATE VIEW room_name AS SELECT name FROM room;
    CREATE TABLE booking (id bigint PRIMARY KEY, room int NOT NULL);";

pub(super) async fn step(session: &mut Session, rng: &mut StdRng) -> SqlResult<()> {
    let room = rng.random_range(0..=UNLOCKED);
    let guard = match rng.random_range(0..8) {
        0..5 if room == UNLOCKED => "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE".to_owned(),
        // Each of these excludes all the others.
        0 | 1 => format!("SELECT id FROM room WHERE id = {room} FOR UPDATE"),
        2 => format!("SELECT * FROM room_name WHERE name = 'room {room}' FOR NO KEY UPDATE"),
        3 => format!("UPDATE room SET name = name WHERE id = {room}"),
        4 => "LOCK TABLE booking IN SHARE ROW EXCLUSIVE MODE".to_owned(),
        _ => {
            // Only a booking that is alone, so that the auditor finds the others.
            let count = format!("SELECT count(*) FROM booking WHERE room = {room}");
            let text = format!("DELETE FROM booking WHERE room = {room} AND ({count}) <= {CAPACITY}");
            return session.run(&text).await.map(|_| ());
        }
    };
    session.run(&format!("BEGIN; {guard}")).await?;
    let count = format!("SELECT count(*) FROM booking WHERE room = {room}");
    if integer(&session.run(&count).await?, 0) < CAPACITY {
        if room == UNLOCKED {
            session.think().await;
        }
        let id = rng.random::<u32>();
        session
            .run(&format!("INSERT INTO booking VALUES ({id}, {room})"))
            .await?;
    }
    session.run("COMMIT").await.map(|_| ())
}

pub(super) async fn check(session: &mut Session) -> SqlResult<Option<String>> {
    let rows = session
        .run("SELECT room, count(*) FROM booking GROUP BY room ORDER BY 2 DESC")
        .await?;
    let (room, bookings) = (integer(&rows, 0), integer(&rows, 1));
    Ok((bookings > CAPACITY).then(|| format!("room {room} has {bookings} bookings")))
}
