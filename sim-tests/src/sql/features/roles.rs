//! Each round lets a new role read a table by a membership, or objects of each kind by privileges,
//! and revokes that through another node.
//!
//! ```text
//! after GRANT: the role reads
//! after REVOKE of the privilege: no new transaction of the role reads
//! after REVOKE of the membership: no new session of the role reads
//! without faults, after either: no statement of the role reads, even in an open transaction
//! without faults: comments that commit after the revoke hold too, and do not undo it
//! ```
//! With faults, a node may miss the announcement of a revoke until its next poll succeeds.

use futures::future::join;
use meridian_sql::error::state;
use meridian_types::mutation::PATHS;
use rand::RngExt;
use tokio::time::sleep;

use super::{PAUSE, Verdict, ensure, expect_refusal, insist, session};
use crate::sql::Process;
use crate::sql::session::{Level, NO_REPLAY, integer};

pub(super) const SETUP: &str = "
    CREATE TABLE secret (id int PRIMARY KEY); INSERT INTO secret VALUES (1);
    CREATE TABLE diary (id int); CREATE VIEW rumour AS SELECT 1 AS id; CREATE SEQUENCE pin;
    CREATE TABLE letter (id int); CREATE ROLE friends; GRANT SELECT ON letter TO friends;
    CREATE ROLE insiders; GRANT SELECT ON secret TO insiders;";
const READ: &str = "SELECT id FROM secret WHERE id = 1";

/// What a round grants, each with a query that needs it.
type Rights = &'static [(&'static str, &'static str)];
const MEMBERSHIP: Rights = &[("insiders", READ)];
const PRIVILEGES: Rights = &[
    ("SELECT ON secret", READ),
    ("SELECT (id) ON diary", "SELECT id FROM diary"),
    ("SELECT ON rumour", "SELECT id FROM rumour"),
    ("SELECT ON SEQUENCE pin", "SELECT last_value FROM pin"),
];
/// Without faults, the privileges come with this membership, so that the roles are merged too.
const FRIENDSHIP: (&str, &str) = ("friends", "SELECT id FROM letter");
const OBJECTS: [&str; 4] = ["TABLE secret", "TABLE diary", "VIEW rumour", "SEQUENCE pin"];

pub(super) async fn run(process: &Process) -> Verdict {
    let mut rng = process.rng("sql roles");
    let is_quiet = process.notes.is_quiet.get();
    for round in 0.. {
        let role = format!("reader_{round}");
        let mut owner = session(process, "roles", round);
        let mut reader = session(process, "reader", round + 1);
        reader.user.clone_from(&role);
        // A quiet run has few rounds, and one of them must merge.
        let is_member = rng.random::<bool>() && (!is_quiet || round > 0);
        let mut rights = Vec::from(if is_member { MEMBERSHIP } else { PRIVILEGES });
        rights.extend((is_quiet && !is_member).then_some(FRIENDSHIP));
        let for_all = |verb: &str, preposition: &str| {
            let statements = rights
                .iter()
                .map(|(right, _)| format!("{verb} {right} {preposition} {role}"));
            Vec::from_iter(statements).join("; ")
        };
        let grant = format!("CREATE ROLE {role} LOGIN; {}", for_all("GRANT", "TO"));
        ensure(process, &mut owner, &grant, &[state::DUPLICATE_OBJECT]).await;
        for (_, query) in &rights[1..] {
            ensure(process, &mut reader, query, &[]).await;
        }
        let begin = if is_quiet && rng.random() { "BEGIN; " } else { "" };
        ensure(process, &mut reader, &format!("{begin}{READ}"), &[]).await;
        let text = for_all("REVOKE", "FROM");
        let revoke = ensure(process, &mut owner, &text, &[]);
        if is_quiet && !is_member {
            during_comment(process, round, revoke).await?;
        } else {
            revoke.await;
        }
        if is_member && !is_quiet {
            reader.hang_up();
        }
        for (_, query) in rights {
            expect_refusal(process, &mut reader, query, &[state::INSUFFICIENT_PRIVILEGE]).await?;
            reader.leave().await;
        }
        tracing::trace!(target: PATHS, path = "revoke-held");
        sleep(2 * PAUSE).await;
    }
    Ok(())
}

/// Runs `work` during another change of the objects, whose commit must merge their descriptors.
async fn during_comment(process: &Process, round: usize, work: impl Future<Output = ()>) -> Verdict {
    let mut author = session(process, "author", round);
    author.level = Level::ReadCommitted;
    let comments = OBJECTS.map(|object| format!("COMMENT ON {object} IS 'round {round}'"));
    let on_role = format!("COMMENT ON ROLE reader_{round} IS 'reads'");
    let begin = format!("BEGIN; {NO_REPLAY}; {on_role}; {}", comments.join("; "));
    ensure(process, &mut author, &begin, &[]).await;
    let commit = async {
        sleep(PAUSE).await;
        ensure(process, &mut author, "COMMIT", &[]).await;
    };
    join(work, commit).await;
    let count = format!("SELECT count(*) FROM pg_description WHERE description = 'round {round}'");
    match insist(process, &mut author, &count, &[]).await {
        Ok(rows) if integer(&rows, 0) == OBJECTS.len() as i64 => Ok(()),
        found => Err(format!(
            "the revoke has undone comments: `{count}` gives {found:?}"
        )),
    }
}
