//! Statistics in a cluster with two SQL nodes, whose background tasks and time the tests drive.

mod analyze;
mod partitions;
mod refresh;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use meridian_client::{Key, KeyRange, ScanOptions};
use meridian_sql::catalog::keys;
use meridian_sql::engine::{Engine, EngineSession, Options};
use meridian_sql::roles::{Directory, Role, Roles, SharedDirectory};
use meridian_sql::session::{Execution, Prepared, Session};
use meridian_sql::{Context, Datum, SqlResult};
use meridian_sql_gateway::ClientStore;

use crate::embedded::{Embedded, Layout};

struct Users(Arc<Roles>);

impl Directory for Users {
    fn roles(&self) -> Arc<Roles> {
        self.0.clone()
    }

    fn refused(&self, _: &str, _: &str, _: &str) {}

    fn changed(&self, _: &str, _: &str, _: &str) {}
}

struct Cluster {
    micros: Arc<AtomicI64>,
    nodes: Vec<Arc<Engine>>,
    /// `a` and `c` on the first node and `b` on the second are administrators. `guest` is none.
    sessions: BTreeMap<&'static str, EngineSession>,
    embedded: Embedded,
}

impl Cluster {
    async fn start() -> Self {
        let mut cluster = Self {
            embedded: Embedded::start(Layout::WITHOUT_SQL).await,
            micros: Arc::default(),
            nodes: Vec::new(),
            sessions: BTreeMap::new(),
        };
        cluster.restart();
        cluster
    }

    fn restart(&mut self) {
        self.nodes = vec![self.node(), self.node()];
        for (name, node, user) in [
            ("a", 0, "admin"),
            ("b", 1, "admin"),
            ("c", 0, "admin"),
            ("guest", 1, "guest"),
        ] {
            self.sessions
                .insert(name, self.nodes[node].session(user, &[]).unwrap());
        }
    }

    fn node(&self) -> Arc<Engine> {
        let roles = ["admin", "guest"].map(|name| Role {
            name: name.to_owned(),
            is_superuser: name == "admin",
            can_login: true,
            ..Role::default()
        });
        let users = SharedDirectory(Arc::new(Users(Arc::new(Roles::new(roles)))));
        let store = ClientStore::new(self.embedded.store());
        let micros = self.micros.clone();
        let clock = Arc::new(move || micros.fetch_add(1, Relaxed));
        Engine::with_budget(Arc::new(store), clock, Options::default(), users, Arc::default())
    }

    fn session(&mut self, name: &str) -> &mut EngineSession {
        self.sessions.get_mut(name).unwrap()
    }

    /// Runs lines of the form `session: statements`, perhaps with ` => rows`. `refresh` is a round
    /// of the background task on each node, and `wait` lets a minute pass.
    async fn run(&mut self, script: &str) {
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            match line {
                "wait" => drop(self.micros.fetch_add(60_000_000, Relaxed)),
                "refresh" => {
                    for node in &self.nodes {
                        node.refresh_statistics().await.unwrap();
                    }
                }
                _ => {
                    let (name, rest) = line.split_once(": ").unwrap();
                    let (text, expected) = rest.split_once(" => ").unwrap_or((rest, ""));
                    let found = rows(self.session(name), text).await;
                    let found = found.unwrap_or_else(|error| panic!("{line}: {error}"));
                    assert_eq!(found, expected, "{line}");
                }
            }
        }
    }

    /// The keys of all stored statistics.
    async fn records(&self) -> Vec<Key> {
        let tables = KeyRange::prefix([keys::PREFIX, b"t"].concat().into());
        let found = self.embedded.store().scan(tables, ScanOptions::default()).await;
        let found = found.unwrap().into_iter().map(|row| row.key);
        found
            .filter(|key| keys::index_of(&key.0) == Some(u32::MAX))
            .collect()
    }
}

/// The rows of all statements, with spaces between them.
async fn rows(session: &mut EngineSession, text: &str) -> SqlResult<String> {
    let mut rows = Vec::new();
    for statement in session.parse(text)? {
        let prepared = session.prepare(&statement, &[]).await?;
        rows.extend(execute(session, &prepared).await?);
    }
    Ok(rows.join(" "))
}

async fn execute(session: &mut EngineSession, prepared: &Arc<Prepared>) -> SqlResult<Vec<String>> {
    let shown = |value: &Datum| {
        let mut out = String::new();
        meridian_sql::types::text::write(value, value.type_of().into(), &Context::default(), &mut out);
        out
    };
    let mut rows = Vec::new();
    if let Execution::Rows(portal) = session.execute(prepared.clone(), Vec::new()).await? {
        loop {
            let batch = session.fetch(portal, 0).await?;
            rows.extend(
                batch
                    .rows
                    .iter()
                    .map(|row| row.iter().map(shown).collect::<Vec<_>>().join("|")),
            );
            if batch.done.is_some() {
                break;
            }
        }
    }
    session.sync().await.map(|()| rows)
}
