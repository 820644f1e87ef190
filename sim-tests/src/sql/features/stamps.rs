//! In each round, a writer gives a value to a column, which another node drops before its commit.
//!
//! ```text
//! no such row is ever committed
//! ```

use meridian_sql::error::state;
use tokio::time::sleep;

use super::{PAUSE, ensure, insist, session};
use crate::sql::Process;
use crate::sql::session::NO_REPLAY;

const RULE: &str = "SQL: no value commits into a dropped column";
const SETUP: &str = "CREATE TABLE IF NOT EXISTS stamp (id int PRIMARY KEY)";

pub(super) async fn run(process: &Process) {
    ensure(process, &mut session(process, "engraver", 0), SETUP, &[]).await;
    for round in 0.. {
        let mut writer = session(process, "stamper", round);
        let mut changer = session(process, "eraser", round + 1);
        let add = format!("ALTER TABLE stamp ADD IF NOT EXISTS mark_{round} int");
        ensure(process, &mut changer, &add, &[]).await;
        let write = format!("BEGIN; {NO_REPLAY}; INSERT INTO stamp (id, mark_{round}) VALUES ({round}, 1)");
        ensure(process, &mut writer, &write, &[]).await;
        let remove = format!("ALTER TABLE stamp DROP IF EXISTS mark_{round}");
        ensure(process, &mut changer, &remove, &[]).await;
        ensure(process, &mut writer, "COMMIT", &[state::SERIALIZATION_FAILURE]).await;
        match insist(process, &mut changer, "SELECT id FROM stamp", &[]).await {
            Ok(rows) if rows.is_empty() => sleep(10 * PAUSE).await,
            found => {
                process
                    .notes
                    .report(RULE, format!("round {round}: the table has {found:?}"));
                return;
            }
        }
    }
}
