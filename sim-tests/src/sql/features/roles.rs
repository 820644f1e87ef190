//! Each round lets a new role read a table, by a privilege or by a membership, and revokes that
//! through another node.
//!
//! ```text
//! after GRANT: the role reads
//! after REVOKE of the privilege: no new transaction of the role reads
//! after REVOKE of the membership: no new session of the role reads
//! without faults, after either: no statement of the role reads, even in an open transaction
//! ```
//! With faults, a node may miss the announcement of a revoke until its next poll succeeds.

use futures::future::join;
use meridian_sql::error::state;
use meridian_types::mutation::PATHS;
use rand::Rng;
use tokio::time::sleep;

use super::{PAUSE, Verdict, ensure, expect_refusal, session};
use crate::sql::Process;
use crate::sql::session::{Level, NO_REPLAY};

pub(super) const SETUP: &str = "
    CREATE TABLE secret (id int PRIMARY KEY); INSERT INTO secret VALUES (1);
    CREATE ROLE insiders; GRANT SELECT ON secret TO insiders;";
const READ: &str = "SELECT id FROM secret WHERE id = 1";

pub(super) async fn run(process: &Process) -> Verdict {
    let mut rng = process.rng("sql roles");
    let is_quiet = process.notes.is_quiet.get();
    for round in 0.. {
        let role = format!("reader_{round}");
        let mut owner = session(process, "roles", round);
        let mut reader = session(process, "reader", round + 1);
        reader.user.clone_from(&role);
        let is_member = rng.random();
        let right = if is_member { "insiders" } else { "SELECT ON secret" };
        let grant = format!("CREATE ROLE {role} LOGIN; GRANT {right} TO {role}");
        ensure(process, &mut owner, &grant, &[state::DUPLICATE_OBJECT]).await;
        let begin = if is_quiet && rng.random() { "BEGIN; " } else { "" };
        ensure(process, &mut reader, &format!("{begin}{READ}"), &[]).await;
        let text = format!("REVOKE {right} FROM {role}");
        let revoke = ensure(process, &mut owner, &text, &[]);
        if is_quiet && !is_member {
            during_comment(process, round, revoke).await;
        } else {
            revoke.await;
        }
        if is_member && !is_quiet {
            reader.hang_up();
        }
        expect_refusal(process, &mut reader, READ, &[state::INSUFFICIENT_PRIVILEGE]).await?;
        tracing::trace!(target: PATHS, path = "revoke-held");
        sleep(2 * PAUSE).await;
    }
    Ok(())
}

/// Runs `work` during another change of the table, whose commit must merge the two descriptors.
async fn during_comment(process: &Process, round: usize, work: impl Future<Output = ()>) {
    let mut author = session(process, "author", round);
    author.level = Level::ReadCommitted;
    let begin = format!("BEGIN; {NO_REPLAY}; COMMENT ON TABLE secret IS 'round {round}'");
    ensure(process, &mut author, &begin, &[]).await;
    let commit = async {
        sleep(PAUSE).await;
        ensure(process, &mut author, "COMMIT", &[]).await;
    };
    join(work, commit).await;
}
