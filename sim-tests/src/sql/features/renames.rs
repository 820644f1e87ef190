//! In each round, two functions swap their names while another node defines a view that calls one
//! of them, and records its result. The two transactions take turns to commit first.
//!
//! ```text
//! the view gives the result that its author has recorded
//! ```

use meridian_sql::error::state;
use tokio::time::sleep;

use super::{PAUSE, ensure, insist, session};
use crate::sql::Process;
use crate::sql::session::{Level, NO_REPLAY};

const RULE: &str = "SQL: a rename changes the meaning of no definition";
const SETUP: &str = "
    CREATE FUNCTION heads() RETURNS int RETURN 1; CREATE FUNCTION tails() RETURNS int RETURN 2;
    CREATE VIEW coin AS SELECT heads() AS n;
    CREATE TABLE toss (id int PRIMARY KEY, n int); INSERT INTO toss VALUES (1, 1);";
const SWAP: &str = "ALTER FUNCTION heads RENAME TO edge; ALTER FUNCTION tails RENAME TO heads;
    ALTER FUNCTION edge RENAME TO tails";
const MISMATCH: &str = "SELECT coin.n, toss.n FROM coin, toss WHERE coin.n <> toss.n";

pub(super) async fn run(process: &Process) {
    ensure(
        process,
        &mut session(process, "minter", 0),
        SETUP,
        &[state::DUPLICATE_FUNCTION],
    )
    .await;
    for round in 0.. {
        let define = format!(
            "CREATE OR REPLACE VIEW coin AS SELECT heads() + {round} AS n;
            UPDATE toss SET n = (TABLE coin) WHERE id = 1"
        );
        let mut sessions = [
            session(process, "definer", round),
            session(process, "renamer", round + 1),
        ];
        for (session, change) in sessions.iter_mut().zip([define.as_str(), SWAP]) {
            session.level = Level::ReadCommitted;
            ensure(process, session, &format!("BEGIN; {NO_REPLAY}; {change}"), &[]).await;
        }
        sessions.rotate_left(round % 2);
        for session in &mut sessions {
            ensure(process, session, "COMMIT", &[]).await;
        }
        let [reader, _] = &mut sessions;
        match insist(process, reader, MISMATCH, &[]).await {
            Ok(rows) if rows.is_empty() => sleep(2 * PAUSE).await,
            found => {
                let what = format!("round {round}: `{MISMATCH}` gives {found:?}");
                process.notes.report(RULE, what);
                return;
            }
        }
    }
}
