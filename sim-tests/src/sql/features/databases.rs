//! Each round creates a database, writes its number there, and drops the database of the round
//! before. Two names take turns, and all databases have a table of the same name.
//!
//! ```text
//! on every node: a database has exactly the row of its round, and the first one the row 0
//! after DROP DATABASE: its sessions find no table, and nobody can connect
//! ```

use meridian_sql::error::state;
use meridian_types::mutation::PATHS;
use tokio::time::sleep;

use super::{PAUSE, Verdict, ensure, expect_refusal, insist, session};
use crate::sql::Process;
use crate::sql::session::{Session, integer};

pub(super) const SETUP: &str = "CREATE TABLE parcel (round int); INSERT INTO parcel VALUES (0);";
const READ: &str = "SELECT round FROM parcel";

pub(super) async fn run(process: &Process) -> Verdict {
    let mut owner = session(process, "databases", 0);
    let mut previous = None;
    for round in 1.. {
        let name = format!("depot_{}", round % 2);
        let [mut writer, mut reader] = [0, 1].map(|node| session(process, &name, round + node));
        writer.database.clone_from(&name);
        reader.database.clone_from(&name);
        let create = format!("CREATE DATABASE {name}");
        ensure(process, &mut owner, &create, &[state::DUPLICATE_DATABASE]).await;
        let fill = format!("CREATE TABLE parcel (round int); INSERT INTO parcel VALUES ({round})");
        ensure(process, &mut writer, &fill, &[state::DUPLICATE_TABLE]).await;
        expect_row(process, &mut reader, round).await?;
        expect_row(process, &mut owner, 0).await?;
        if let Some(mut old) = previous.replace(reader) {
            expect_row(process, &mut old, round - 1).await?;
            let gone = [state::INVALID_CATALOG_NAME, state::UNDEFINED_TABLE];
            ensure(
                process,
                &mut owner,
                &format!("DROP DATABASE IF EXISTS {}", old.database),
                &[],
            )
            .await;
            expect_refusal(process, &mut old, READ, &gone).await?;
            old.hang_up();
            expect_refusal(process, &mut old, "SELECT 1", &[state::INVALID_CATALOG_NAME]).await?;
            tracing::trace!(target: PATHS, path = "database-dropped");
        }
        sleep(PAUSE).await;
    }
    Ok(())
}

async fn expect_row(process: &Process, session: &mut Session, round: usize) -> Verdict {
    match insist(process, session, READ, &[]).await {
        Ok(rows) if rows.len() == 1 && integer(&rows, 0).try_into() == Ok(round) => Ok(()),
        found => Err(format!(
            "{} has {found:?} instead of the row {round}",
            session.database
        )),
    }
}
