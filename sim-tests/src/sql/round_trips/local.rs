//! Tables whose later rows are owned in the client's region (R36): what their transactions cost,
//! and that their weak locks still exclude strong ones.

use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, join, select};
use meridian_sql::catalog::keys;
use meridian_sql::error::state;
use meridian_sql::{Datum, encoding};
use meridian_types::Key;

use super::{Connection, Outcome, SIMPLE, connect, pause, until};
use crate::cluster::Shared;
use crate::cluster::postgres::Port;
use crate::plan::Region;
use crate::workload::Control;

/// Rows from this id on are owned in `b`.
const FIRST_LOCAL: i32 = 1_000;
/// Longer than a lock takes to yield, and than the time between two renewals.
const HELD_FOR: Duration = Duration::from_millis(2_500);

const SETUP: &str = "CREATE TABLE depot (id int PRIMARY KEY, next int, note text);
    CREATE TABLE shelf (id int PRIMARY KEY, n int, note text);
    CREATE TABLE booking (id int PRIMARY KEY, depot int NOT NULL REFERENCES depot);
    CREATE TABLE parcel (id int PRIMARY KEY, item int NOT NULL REFERENCES item);
    INSERT INTO depot VALUES (1000, 0, '');
    INSERT INTO shelf SELECT n, 0, '' FROM generate_series(990, 1010) n";

/// Creates the tables, and has them divided.
pub(super) async fn set_up(control: &Control, port: &Port) -> Outcome<()> {
    let mut session = connect(port, "off").await?;
    session.exchange(SETUP, SIMPLE).await??;
    let mut borders = Vec::new();
    for table in ["depot", "shelf", "booking", "parcel"] {
        let storage = storage_of(&mut session, table).await?;
        let first_local = match table {
            // The guards of referenced rows have to be with these.
            "depot" => Key::from([&keys::index(storage, 0)[..], b"g"].concat()),
            _ => first_local_row(storage),
        };
        let version = Key(keys::table_version(storage));
        borders.extend((table != "depot").then_some((version, Region::A)));
        borders.push((first_local, Region::B));
    }
    place(control, borders).await;
    Ok(())
}

async fn place(control: &Control, borders: Vec<(Key, Region)>) {
    control.wanted_ranges.replace(borders);
    until(|| control.wanted_ranges.borrow().is_empty()).await;
}

fn first_local_row(storage: u32) -> Key {
    let mut key = keys::index(storage, 1);
    encoding::key::append(&Datum::Int4(FIRST_LOCAL), false, &mut key);
    key.into()
}

/// That of a new table is its OID.
async fn storage_of(session: &mut Connection, table: &str) -> Outcome<u32> {
    let oid = value(session, &format!("SELECT '{table}'::regclass::oid")).await?;
    Ok(oid.parse()?)
}

async fn value(session: &mut Connection, query: &str) -> Outcome<String> {
    let rows = session.exchange(query, SIMPLE).await??;
    match rows.first().and_then(|row| row.first()) {
        Some(Datum::Text(text)) => Ok(text.to_string()),
        Some(Datum::Int8(number)) => Ok(number.to_string()),
        other => Err(format!("{query} has returned {other:?}").into()),
    }
}

/// Fails unless the locks of `shelf` behave as those of a table in one range. `far` is in `a`.
pub(super) async fn check_locks(shared: &Shared, control: &Control, near: &Port, far: &Port) -> Outcome<()> {
    let (mut weak, mut strong) = (connect(near, "on").await?, connect(far, "on").await?);
    let update = "UPDATE shelf SET n = n + 1, note = 'x' WHERE id = 1001";

    // The owner checks the commit, because it has a row too.
    let both = format!("BEGIN; {update}; UPDATE shelf SET note = 'x' WHERE id = 991");
    weak.exchange(&both, SIMPLE).await??;
    is_locked(shared, &mut strong).await?;
    waits(shared, (&mut weak, "COMMIT"), (&mut strong, "BEGIN; LOCK shelf")).await?;
    is_listed_once(&mut weak, "AccessExclusiveLock").await?;
    let blocked = format!("BEGIN; {update}");
    waits(shared, (&mut strong, "COMMIT"), (&mut weak, &blocked)).await?;
    is_listed_once(&mut strong, "RowExclusiveLock").await?;

    // An online change waits as a bystander (R23c).
    let online = "CREATE INDEX CONCURRENTLY ON shelf (note)";
    waits(shared, (&mut weak, "COMMIT"), (&mut strong, online)).await?;
    weak.exchange(&blocked, SIMPLE).await??;

    // In the default mode, a schema change tries a cautious commit.
    let (mut cautious, alter) = (connect(far, "off").await?, "ALTER TABLE shelf DROP n");
    let upgrade = "LOCK shelf; COMMIT";
    waits(shared, (&mut weak, upgrade), (&mut cautious, alter)).await?;

    // A holder at the owner gets ahead of a request that the mirror has granted.
    strong
        .exchange("BEGIN; UPDATE shelf SET note = 'y' WHERE id = 991", SIMPLE)
        .await??;
    waits(
        shared,
        (&mut strong, upgrade),
        (&mut weak, "BEGIN; LOCK shelf; COMMIT"),
    )
    .await?;

    // Only the mirror knows the ROW SHARE with which a commit passes SHARE.
    strong
        .exchange("BEGIN; LOCK shelf IN SHARE MODE", SIMPLE)
        .await??;
    let sharing = "BEGIN; SELECT FROM shelf WHERE id = 991 FOR SHARE; COMMIT";
    weak.exchange(sharing, SIMPLE).await??;
    strong.exchange("ROLLBACK", SIMPLE).await??;

    // A promised lock outlasts a move that changes its place.
    let border = first_local_row(storage_of(&mut weak, "shelf").await?);
    weak.exchange("BEGIN; SELECT FROM shelf WHERE id = 1001 FOR UPDATE", SIMPLE)
        .await??;
    place(control, vec![(border, Region::A)]).await;
    pause(shared, HELD_FOR).await;
    is_locked(shared, &mut strong).await?;
    is_listed_once(&mut strong, "RowShareLock").await?;
    weak.exchange("COMMIT", SIMPLE).await??;
    Ok(())
}

/// Fails unless the waiter's statements end only after those of the holder have begun.
async fn waits(
    shared: &Shared,
    (holder, ending): (&mut Connection, &str),
    (waiter, text): (&mut Connection, &str),
) -> Outcome<()> {
    let until = shared.time.elapsed() + HELD_FOR;
    let holding = async {
        pause(shared, HELD_FOR).await;
        holder.exchange(ending, SIMPLE).await
    };
    let waiting = async { (waiter.exchange(text, SIMPLE).await, shared.time.elapsed()) };
    let (ended, (answer, at)) = join(holding, waiting).await;
    if at < until {
        return Err(format!("{text} has not waited for the holder of a table lock: {answer:?}").into());
    }
    ended??;
    answer??;
    Ok(())
}

async fn is_locked(shared: &Shared, session: &mut Connection) -> Outcome<()> {
    // If it gets the lock, its commit shows that to the checker of events, and may retry for long.
    let text = "BEGIN; LOCK shelf NOWAIT; UPDATE shelf SET note = 'z' WHERE id = 990; COMMIT";
    let answer = match select(
        pin!(session.exchange(text, SIMPLE)),
        pin!(pause(shared, HELD_FOR)),
    )
    .await
    {
        Either::Left((answer, _)) => answer?,
        Either::Right(_) => return Err("LOCK NOWAIT has not failed beside a weak lock at a mirror".into()),
    };
    session.exchange("ROLLBACK", SIMPLE).await??;
    match answer {
        Err(error) if error.code == state::LOCK_NOT_AVAILABLE => Ok(()),
        other => Err(format!("LOCK NOWAIT has got {other:?} beside a weak lock at a mirror").into()),
    }
}

/// Fails unless the table has exactly one lock, in this mode.
async fn is_listed_once(session: &mut Connection, mode: &str) -> Outcome<()> {
    let query = "SELECT coalesce(string_agg(mode, ' '), '') FROM pg_locks
        WHERE relation = 'shelf'::regclass AND locktype = 'relation'";
    match value(session, query).await? {
        listed if listed == mode => Ok(()),
        listed => Err(format!("pg_locks shows \"{listed}\" instead of {mode}").into()),
    }
}
