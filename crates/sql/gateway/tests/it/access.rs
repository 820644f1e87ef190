//! Runs the scripts in `access/` on a cluster with users. Their verdicts are those of
//! PostgreSQL 15.
//!
//! | line | meaning |
//! |---|---|
//! | `each: statement => …` | runs as each of [`EACH`], in a transaction that is rolled back |
//! | `user: statement => …` | runs in the session of this user; `user@name`: in that database |
//! | `user@name: connect => …` | ends that session, and opens a new one |
//!
//! A verdict is `ok`, the rows in brackets, or the SQLSTATE. `!` follows if the error shows one of
//! the [`SECRETS`], and `~` if there was a warning.
//!
//! To record the verdicts, name the superuser of a PostgreSQL server that trusts its clients and
//! holds nothing else. The roles and databases that the scripts use are dropped and created:
//! `RECORD_ACCESS='host=127.0.0.1 user=postgres' cargo test -p meridian-sql-gateway
//! --test sql access::`.

mod acting;
mod cluster;
mod scenarios;
mod session;
mod stored;

use std::collections::BTreeMap;
use std::path::Path;

use cluster::embedded;
use session::Session;

/// The owner of the objects, and users with all privileges on them, with SELECT, with those to
/// write, and with none.
const EACH: [&str; 5] = ["owner", "grantee", "reader", "writer", "stranger"];
/// The only role. Its members are `owner` and `reader`.
const TEAM: &str = "team";
/// Values that the scripts store in tables, and name nowhere else.
const SECRETS: [&str; 2] = ["hidden", "9000"];
const SCRIPTS: [&str; 8] = [
    "statements.txt",
    "built_in.txt",
    "newest.txt",
    "grants.txt",
    "databases.txt",
    "views.txt",
    "settings.txt",
    "partitions.txt",
];

/// The sessions of a script.
struct Sessions {
    server: String,
    open: BTreeMap<String, Session>,
}

impl Sessions {
    async fn run(&mut self, who: &str, statement: &str) -> String {
        let is_connect = statement == "connect";
        if is_connect && let Some(old) = self.open.remove(who) {
            old.close().await;
        }
        if !self.open.contains_key(who) {
            let (user, database) = who.split_once('@').unwrap_or((who, "meridian"));
            match Session::open(&self.server, user, database).await {
                Ok(session) => self.open.insert(who.to_owned(), session),
                Err(verdict) => return verdict,
            };
        }
        match is_connect {
            true => "ok".to_owned(),
            false => self.open[who].run(statement).await,
        }
    }

    async fn verdict(&mut self, who: &str, statement: &str) -> String {
        if who != "each" {
            return self.run(who, statement).await;
        }
        let mut all = Vec::new();
        for user in EACH {
            self.run(user, "begin").await;
            all.push(self.run(user, statement).await);
            self.run(user, "rollback").await;
        }
        all.join(" ")
    }
}

/// The lines of a script, with the verdicts of a server.
async fn answered(script: &str, server: String) -> Vec<String> {
    let open = BTreeMap::new();
    let mut sessions = Sessions { server, open };
    let mut lines = Vec::new();
    for line in script.lines() {
        if line.is_empty() || line.starts_with('#') {
            lines.push(line.to_owned());
            continue;
        }
        let asked = line.split_once(" => ").map_or(line, |(asked, _)| asked);
        let (who, statement) = asked.split_once(": ").unwrap();
        lines.push(format!("{asked} => {}", sessions.verdict(who, statement).await));
    }
    lines
}

/// Gives a PostgreSQL server the users and the empty database of a new cluster.
async fn reset(server: &str) {
    let (client, connection) = tokio_postgres::connect(server, tokio_postgres::NoTls)
        .await
        .unwrap();
    tokio::spawn(connection);
    let databases = ["meridian", "shop", "other"];
    let mut statements = Vec::from(databases.map(|name| format!("DROP DATABASE IF EXISTS {name} (FORCE)")));
    statements.push(format!("DROP ROLE IF EXISTS admin, {TEAM}, {}", EACH.join(", ")));
    statements.extend(EACH.map(|user| format!("CREATE USER {user}")));
    statements.push(format!("CREATE ROLE {TEAM} ROLE owner, reader"));
    statements.push("CREATE USER admin SUPERUSER".to_owned());
    statements.push("CREATE DATABASE meridian OWNER admin".to_owned());
    for statement in statements {
        client.batch_execute(&statement).await.unwrap();
    }
}

#[tokio::test]
async fn verdicts_are_those_of_postgresql() {
    let mut differences = Vec::new();
    for name in SCRIPTS {
        let path = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("tests/it/access")
            .join(name);
        let mut script = std::fs::read_to_string(&path).unwrap();
        if let Ok(server) = std::env::var("RECORD_ACCESS") {
            reset(&server).await;
            script = answered(&script, server).await.join("\n") + "\n";
            std::fs::write(&path, &script).unwrap();
        }
        let (_cluster, node) = embedded().await;
        let found = answered(&script, node).await;
        for ((expected, found), number) in script.lines().zip(found).zip(1..) {
            if let Some((_, verdict)) = found.split_once(" => ").filter(|_| expected != found) {
                differences.push(format!("{name}:{number}: {expected}\n    found: {verdict}"));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
