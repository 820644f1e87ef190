//! Every kind of lock that a SQL client can ask for, against every way of losing it (R23a).
//!
//! The holders use a SQL node of their own. For each of them a rival waits on another node, and
//! rolls back as soon as it has the lock, so that no conflict gives it away.

use std::time::Duration;

use futures::future::join_all;
use meridian_e2e::{Cluster, owning_nodes};
use meridian_types::{LOCK_CERTAIN_FOR, LOCK_LEASE};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_postgres::{Client, NoTls};

/// For conditions that must become true.
const PATIENCE: Duration = Duration::from_secs(60);

/// In all statements, `#` is the number of the case.
const SCHEMA: &str = "
    CREATE TABLE t# (id int PRIMARY KEY); INSERT INTO t# VALUES (1);";
const SHARED_SCHEMA: &str = "
    CREATE TABLE work (id int); CREATE TABLE fired (id int);
    CREATE FUNCTION run(command text) RETURNS void LANGUAGE plpgsql
        AS 'BEGIN EXECUTE command; EXCEPTION WHEN division_by_zero THEN END';
    CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN PERFORM pg_advisory_xact_lock(NEW.id); RETURN NULL; END';
    CREATE TRIGGER fire BEFORE INSERT ON fired FOR EACH ROW EXECUTE FUNCTION fire();";

const ROW: &str = "SELECT FROM t# FOR UPDATE";
const TABLE: &str = "LOCK t#";
const ADVISORY: &str = "SELECT pg_advisory_xact_lock(#)";

/// What a holder and its rival run. Without BEGIN, the lock is the session's.
const KINDS: [(&str, &str); 18] = [
    ("BEGIN; SELECT FROM t# FOR UPDATE", ROW),
    ("BEGIN; SELECT FROM t# FOR NO KEY UPDATE NOWAIT", ROW),
    ("BEGIN; SELECT FROM t# FOR SHARE", ROW),
    ("BEGIN; SELECT FROM t# FOR KEY SHARE", ROW),
    ("BEGIN; SELECT FROM t# LIMIT 1 FOR UPDATE SKIP LOCKED", ROW),
    ("BEGIN; DECLARE c CURSOR FOR TABLE t# FOR UPDATE; FETCH c", ROW),
    (
        "BEGIN; SAVEPOINT s; TABLE t# FOR UPDATE; SAVEPOINT u; ROLLBACK TO u; RELEASE s",
        ROW,
    ),
    ("BEGIN; SELECT run('TABLE t# FOR UPDATE')", ROW),
    ("BEGIN; LOCK t#", TABLE),
    ("BEGIN; LOCK t# IN ACCESS SHARE MODE NOWAIT", TABLE),
    ("BEGIN; SELECT run('LOCK t# IN SHARE MODE')", TABLE),
    ("BEGIN; SELECT pg_advisory_xact_lock(#)", ADVISORY),
    ("BEGIN; SELECT pg_advisory_xact_lock_shared(#)", ADVISORY),
    ("BEGIN; SELECT pg_try_advisory_xact_lock(#)", ADVISORY),
    ("BEGIN; INSERT INTO fired VALUES (#)", ADVISORY),
    ("SELECT pg_advisory_lock(#)", ADVISORY),
    ("SELECT pg_advisory_lock_shared(#)", "SELECT pg_advisory_lock(#)"),
    (
        "SELECT run('SELECT pg_try_advisory_lock(#)')",
        "SELECT pg_advisory_lock_shared(#)",
    ),
];

/// `meridian.read_committed`, and what the holder does under its lock.
const USES: [(&str, &str); 3] = [
    ("off", ""),
    ("off", "INSERT INTO work VALUES (#)"),
    ("on", "INSERT INTO work VALUES (#)"),
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    Time,
    Join,
    Split,
    Move,
    Merge,
    Restart,
    Decommission,
    Drain,
    OwnerKilled,
    HolderPaused,
    HolderCutOff,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    /// The rival has waited, and the holder has finished.
    Kept,
    /// The holder's transaction has failed, or its session was closed.
    Lost,
    /// The rival has had the lock, and the holder has not noticed.
    Shared,
}

/// Each event, the owner of all ranges before it, and what may become of a lock.
const EVENTS: [(Event, &str, &[Fate]); 11] = [
    (Event::Time, "main", &[Fate::Kept]),
    (Event::HolderPaused, "main", &[Fate::Lost]),
    (Event::HolderCutOff, "main", &[Fate::Lost]),
    (Event::Join, "main", &[Fate::Kept]),
    (Event::Split, "main", &[Fate::Kept]),
    (Event::Move, "main", &[Fate::Kept]),
    (Event::Merge, "second", &[Fate::Kept]),
    (Event::Restart, "second", &[Fate::Kept]),
    (Event::OwnerKilled, "second", &[Fate::Kept, Fate::Lost]),
    (Event::Decommission, "second", &[Fate::Kept]),
    (Event::Drain, "far", &[Fate::Kept]),
];

async fn connect(url: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

async fn until(is_true: impl Fn() -> bool) {
    let polled = async {
        while !is_true() {
            sleep(Duration::from_millis(50)).await;
        }
    };
    // The fates of the cases tell what is missing.
    timeout(PATIENCE, polled).await.ok();
}

struct Case {
    name: String,
    is_of_session: bool,
    holder: Client,
    rival: JoinHandle<()>,
}

impl Case {
    async fn begin(cluster: &Cluster, number: usize) -> Self {
        let (held, wanted) = KINDS[number % KINDS.len()];
        let (mode, work) = USES[number / KINDS.len()];
        let numbered = |text: String| text.replace('#', &number.to_string());
        let holder = connect(&cluster.postgres("holders")).await;
        let rival = connect(&cluster.postgres("main")).await;
        for client in [&holder, &rival] {
            client
                .batch_execute(&format!("SET meridian.read_committed = {mode}"))
                .await
                .unwrap();
        }
        let held = numbered(format!("{held}; {work}"));
        holder.batch_execute(&held).await.expect(&held);
        let wanted = numbered(format!(
            "ROLLBACK; BEGIN; {wanted}; ROLLBACK; SELECT pg_advisory_unlock_all()"
        ));
        Self {
            name: format!("{held} (read_committed {mode})"),
            is_of_session: !held.starts_with("BEGIN"),
            holder,
            rival: tokio::spawn(async move {
                while rival.batch_execute(&wanted).await.is_err() && !rival.is_closed() {}
            }),
        }
    }

    async fn end(self) -> (String, Fate) {
        let was_passed = self.rival.is_finished();
        // An idle session must be closed before it sends anything.
        let was_closed = self.holder.is_closed();
        let ending = if self.is_of_session {
            "SELECT pg_advisory_unlock_all()"
        } else {
            "COMMIT"
        };
        let fate = match self.holder.batch_execute(ending).await {
            Ok(()) if was_passed => Fate::Shared,
            Ok(()) => Fate::Kept,
            Err(_) if self.is_of_session && was_closed => Fate::Lost,
            Err(error) => {
                assert_eq!(
                    error.code().map(|code| code.code()),
                    Some("40001"),
                    "{}: {error:?}",
                    self.name
                );
                Fate::Lost
            }
        };
        timeout(PATIENCE, self.rival).await.expect(&self.name).unwrap();
        (self.name, fate)
    }
}

/// Moves so many of the ranges.
async fn move_ranges(cluster: &Cluster, count: usize, to: &str) {
    let client = cluster.client_in("local");
    let owners = owning_nodes(&client).await;
    let begins_move = |range: &&u64| match cluster.try_kv_cli("local", &["move", &range.to_string(), to]) {
        // Retired ranges and the range map have owners too.
        Err(why) if **range == 0 || why.contains("there is no range") => false,
        moved => moved.map(|_| true).unwrap(),
    };
    for range in owners.keys().filter(begins_move).take(count) {
        let arrives = async {
            while owning_nodes(&client)
                .await
                .get(range)
                .is_none_or(|node| node != to)
            {
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(PATIENCE, arrives).await.unwrap();
    }
}

async fn cause(event: Event, cluster: &mut Cluster, cases: &[Case]) {
    let are_sessions_closed = || {
        cases
            .iter()
            .all(|case| !case.is_of_session || case.holder.is_closed())
    };
    match event {
        Event::Time => {}
        Event::Join => {
            cluster.prepare_to_join("second", "adjudicator", "main", "");
            cluster.start_node("second");
            cluster.wait_until_member("second", Some("active")).await;
        }
        // Between a locked table and its row, so that the lock needs a mirror (R36).
        Event::Split => _ = cluster.kv_cli("local", &["split", "--table", "t8", "1"]),
        Event::Move => move_ranges(cluster, usize::MAX, "second").await,
        Event::Merge => {
            move_ranges(cluster, 1, "main").await;
            cluster.kv_cli("local", &["merge", "--table", "t8", "1"]);
        }
        Event::Restart => cluster.restart("second").await,
        Event::Decommission => cluster.decommission("local", "second").await,
        Event::Drain => _ = cluster.kv_cli("local", &["region", "drain", "far"]),
        Event::OwnerKilled => {
            // The successor of a younger owner lets no holder reclaim its locks.
            sleep(LOCK_LEASE).await;
            cluster.kill("second");
            sleep(LOCK_LEASE).await;
            cluster.start_node("second");
            cluster.wait_until_ready("second").await;
        }
        Event::HolderPaused => {
            cluster.pause("holders");
            until(|| cases.iter().all(|case| case.rival.is_finished())).await;
            cluster.resume("holders");
            until(are_sessions_closed).await;
        }
        Event::HolderCutOff => {
            cluster.pause("main");
            sleep(LOCK_LEASE).await;
            until(are_sessions_closed).await;
            cluster.resume("main");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn a_requested_lock_is_kept_or_its_holder_is_told() {
    let mut cluster = Cluster::start_alone(false).await;
    cluster.wait_until_ready("main").await;
    cluster.join_for_sql("holders");
    cluster.wait_until_ready("holders").await;
    let numbers = 0..KINDS.len() * USES.len();
    let tables: String = numbers
        .clone()
        .map(|number| SCHEMA.replace('#', &number.to_string()))
        .collect();
    let admin = connect(&cluster.postgres("main")).await;
    admin.batch_execute(&(tables + SHARED_SCHEMA)).await.unwrap();
    for (event, owner, allowed) in EVENTS {
        if event == Event::Drain {
            cluster.join("far", "far");
            cluster.wait_until_member("far", Some("active")).await;
        }
        move_ranges(&cluster, usize::MAX, owner).await;
        let cases = join_all(numbers.clone().map(|number| Case::begin(&cluster, number))).await;
        cause(event, &mut cluster, &cases).await;
        // Longer than any timer that could let a rival in, or that hides a loss.
        sleep(LOCK_CERTAIN_FOR * 3 / 2).await;
        let mut fates = join_all(cases.into_iter().map(Case::end)).await;
        let kept = fates.iter().filter(|(_, fate)| *fate == Fate::Kept).count();
        println!("{event:?}: {kept} of {} locks were kept", fates.len());
        fates.retain(|(_, fate)| !allowed.contains(fate));
        assert!(fates.is_empty(), "{event:?}: {fates:?}");
    }
}
