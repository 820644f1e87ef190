//! Statements that `b` sends together, and whose locks it asks a far owner for at once.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Mutex, Once};

use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use super::script::Sessions;
use crate::nodes::answer;

/// The fields of the event that each group has logged. No answer shows whether there was a group.
static GROUPS: Mutex<Vec<BTreeMap<&str, String>>> = Mutex::new(Vec::new());

/// Fills [`GROUPS`]. It is global, because the servers have their own threads.
struct GroupLog;

impl Subscriber for GroupLog {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "meridian_sql::engine::group"
    }
    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::DEBUG)
    }
    fn event(&self, event: &Event<'_>) {
        let mut fields = BTreeMap::new();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            fields.insert(field.name(), format!("{value:?}"));
        });
        GROUPS.lock().unwrap().push(fields);
    }
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

/// Runs a script in which the first group of `b` must get the locks of so many later statements.
async fn run(script: &str, later: usize) {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        tracing::subscriber::set_global_default(GroupLog).unwrap();
        // Another test may have reached the event during that call, and cached it as disabled.
        tracing::callsite::rebuild_interest_cache();
    });
    let mut sessions = Sessions::with_far_owner().await;
    let pid = answer(sessions.client("b"), "SELECT pg_backend_pid()").await;
    sessions.run(script).await;
    let groups = GROUPS.lock().unwrap().clone();
    let first = groups.iter().find(|group| group["pid"] == pid);
    assert_eq!(first.map(|group| &group["granted"]), Some(&later.to_string()));
}

/// One update for each of these rows.
fn updates(ids: &[u8]) -> String {
    let update = |id: &u8| format!("UPDATE t SET n = n + 1 WHERE id = {id} RETURNING n");
    Vec::from_iter(ids.iter().map(update)).join("; ")
}

#[tokio::test]
async fn a_group_waits_with_its_earlier_locks_and_without_the_later_ones() {
    let (middle, first) = (updates(&[1, 2, 3, 4, 1]), updates(&[3, 4]));
    let script = format!(
        "
        a: BEGIN; UPDATE t SET n = 300 WHERE id = 3
        b: BEGIN; {middle} => waits
        c: SELECT FROM t WHERE id = 2 FOR UPDATE NOWAIT => error 55P03
        a: UPDATE t SET n = 400 WHERE id = 4; COMMIT
        b resumes => 11 21 301 401 12
        c: SELECT FROM t WHERE id = 4 FOR UPDATE NOWAIT => error 55P03
        b: COMMIT
        a: BEGIN; UPDATE t SET n = 0 WHERE id = 3
        b: {first} => waits
        a: UPDATE t SET n = 1 WHERE id = 4; COMMIT
        b resumes => 1 2"
    );
    run(&script, 1).await;
}

#[tokio::test]
async fn nothing_is_locked_beyond_a_statement_that_may_wait() {
    let (before, after) = (updates(&[1, 2]), updates(&[3]));
    let script = format!(
        "
        a: BEGIN; SELECT pg_advisory_xact_lock(1)
        b: {before}; SELECT pg_advisory_lock(1); {after} => waits
        a: UPDATE t SET n = 0 WHERE id = 3; COMMIT
        b resumes => 11 21  1"
    );
    run(&script, 1).await;
}

#[tokio::test]
async fn a_savepoint_releases_the_locks_of_a_group() {
    let all = updates(&[1, 2, 3]);
    let script = format!(
        "
        b: BEGIN; SAVEPOINT s; {all} => 11 21 31
        a: BEGIN; UPDATE t SET n = 0 WHERE id = 3; COMMIT => waits
        b: ROLLBACK TO s
        a resumes
        b: {all}; SAVEPOINT later; ROLLBACK TO later; SELECT n FROM t WHERE id = 4 FOR UPDATE => 11 21 1 40
        a: SELECT FROM t WHERE id = 3 FOR UPDATE NOWAIT => error 55P03"
    );
    run(&script, 2).await;
}

#[tokio::test]
async fn a_rehearsal_skips_no_sequence_value_and_fires_no_trigger() {
    let inserts = |codes: [u8; 3]| {
        let insert = |code: u8| format!("INSERT INTO item (code) VALUES ({code}) RETURNING id");
        codes.map(insert).join("; ")
    };
    let (distinct, duplicate, update) = (inserts([1, 2, 3]), inserts([4, 4, 5]), updates(&[1]));
    let script = format!(
        "
        b: CREATE TABLE item (id serial PRIMARY KEY, code int UNIQUE, parent int DEFAULT 2 REFERENCES t ON DELETE CASCADE)
        b: {distinct}; SELECT lastval() => 1 2 3 3
        b: {duplicate} => error 23505
        b: SELECT lastval(), nextval('item_id_seq') => 5|6
        b: CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM nextval('item_id_seq'); RETURN OLD; END $$
        b: CREATE TRIGGER f BEFORE DELETE ON item FOR EACH ROW EXECUTE FUNCTION f()
        b: {update}; DELETE FROM item WHERE id = 1; SELECT lastval() => 11 7
        b: {update}; DELETE FROM t WHERE id = 2; SELECT lastval() => 12 9"
    );
    run(&script, 2).await;
}

/// ROLLBACK TO rules out a replay, which would hide an outdated statement.
#[tokio::test]
async fn a_group_sees_the_commits_before_its_grant() {
    let sessions = &Sessions::with_far_owner().await;
    let repeat = |name: &'static str, statements: String| async move {
        let text = format!("BEGIN; SAVEPOINT s; ROLLBACK TO s; {statements}; COMMIT");
        for _ in 0..10 {
            sessions.client(name).batch_execute(&text).await.unwrap();
        }
    };
    tokio::join!(repeat("a", updates(&[3, 4])), repeat("b", updates(&[1, 2, 3])));
    let found = answer(sessions.client("c"), "SELECT n FROM t ORDER BY id").await;
    assert_eq!(found, "20 30 50 50");
}

/// The second cascade waits after its rehearsal, and holds the first of its parts meanwhile.
#[tokio::test]
async fn a_cascade_begins_a_group_and_still_gives_up_its_locks() {
    let later = updates(&[1, 2]);
    let script = format!(
        "
        a: CREATE TABLE item (id int PRIMARY KEY); INSERT INTO item VALUES (1), (2), (3)
        a: CREATE TABLE part (id int PRIMARY KEY, item int REFERENCES item ON DELETE CASCADE)
        a: INSERT INTO part VALUES (1, 1), (2, 2), (3, 2)
        b: BEGIN; DELETE FROM item WHERE id = 1; {later}; COMMIT => 11 21
        a: BEGIN; SELECT FROM part WHERE id = 3 FOR UPDATE
        b: BEGIN; DELETE FROM item WHERE id = 2; {later}; COMMIT => waits
        a: SELECT FROM part WHERE id = 2 FOR UPDATE; COMMIT
        b resumes => 12 22"
    );
    run(&script, 2).await;
}
