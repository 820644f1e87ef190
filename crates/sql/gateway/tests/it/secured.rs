//! Two SQL nodes with users and an audit log. The test decides when they learn of changed users.

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use meridian_access::catalogue::{NewKey, RECORD_KEY};
use meridian_access::{Access, Audit, Catalogue};
use meridian_client::proto::{Grant, NewPassword, NewUser, grant};
use meridian_client::{AccessChange, password_verifier};
use meridian_clock::{SharedClock, SystemClock};
use parking_lot::Mutex;
use tokio_postgres::{Client, NoTls};

use crate::embedded::{Embedded, Layout};
use crate::server::Server;

/// The password of all users.
pub const PASSWORD: &str = "secret";
pub static VERIFIER: LazyLock<String> = LazyLock::new(|| password_verifier(PASSWORD));

/// An SQL node with its own copy of the users.
pub struct Node {
    pub address: SocketAddr,
    pub access: Access,
    _server: Server,
}

pub struct Secured {
    pub store: meridian_client::Client,
    pub nodes: Vec<Node>,
    users: Mutex<Catalogue>,
    /// Their stored form.
    record: Mutex<bytes::Bytes>,
    dir: tempfile::TempDir,
}

pub fn add_user(name: &str) -> AccessChange {
    AccessChange::AddUser(NewUser {
        name: name.to_owned(),
        verifier: VERIFIER.clone(),
    })
}

pub fn add_member(name: &str, role: &str) -> AccessChange {
    AccessChange::Grant(Grant {
        to: Some(grant::To::User(name.to_owned())),
        what: Some(grant::What::MemberOf(role.to_owned())),
    })
}

impl Secured {
    /// With `admin` and these ordinary users, who may create schemas, and tables in `public`.
    pub async fn open(users: &[&str]) -> Self {
        let embedded = Arc::new(Embedded::start(Layout::WITHOUT_SQL).await);
        let dir = tempfile::tempdir().unwrap();
        let clock: SharedClock = Arc::new(SystemClock::new(
            Duration::from_millis(1),
            Duration::from_millis(10),
        ));
        let audit = Audit::open(
            Some(&dir.path().join("audit")),
            Vec::new(),
            "sql".into(),
            clock.clone(),
        )
        .unwrap();
        let mut nodes = Vec::new();
        for name in ["sql-1", "sql-2"] {
            let access = Access::new(name.into(), true, clock.clone(), audit.clone());
            let server = Server::beside(&embedded, Default::default(), Some(access.clone()));
            nodes.push(Node {
                address: server.address,
                access,
                _server: server,
            });
        }
        let cluster = Self {
            store: embedded.store(),
            nodes,
            users: Mutex::default(),
            record: Mutex::default(),
            dir,
        };
        cluster.change(AccessChange::SetPassword(NewPassword {
            user: "admin".to_owned(),
            verifier: VERIFIER.clone(),
        }));
        let admin = cluster.connect(0, "admin").await;
        for user in users {
            cluster.change(add_user(user));
            let grants = format!(
                "GRANT CREATE ON DATABASE meridian TO {user}; GRANT CREATE ON SCHEMA public TO {user}"
            );
            admin.batch_execute(&grants).await.unwrap();
        }
        cluster
    }

    /// Changes the users on both nodes.
    pub fn change(&self, change: AccessChange) {
        let key = NewKey {
            bytes: bytes::Bytes::from_static(&[7; 32]),
            is_private: true,
        };
        let mut users = self.users.lock();
        (*users, *self.record.lock()) = users.changed(Some(change), key).unwrap();
        self.nodes
            .iter()
            .for_each(|node| node.access.learn(users.clone()));
    }

    /// Stores the users, so that statements can change them.
    pub async fn store_users(&self) {
        let record = self.record.lock().clone();
        self.store.put(RECORD_KEY, record).await.unwrap();
    }

    /// Lets both nodes know what statements have made of the users.
    pub async fn load_users(&self) {
        let users = Catalogue::decode(self.store.get(RECORD_KEY).await.unwrap()).unwrap();
        self.nodes
            .iter()
            .for_each(|node| node.access.learn(users.clone()));
        *self.users.lock() = users;
    }

    /// How a user connects to a node.
    pub fn config(&self, node: usize, user: &str) -> String {
        let port = self.nodes[node].address.port();
        format!("host=127.0.0.1 port={port} user={user} password={PASSWORD} dbname=meridian")
    }

    pub async fn connect(&self, node: usize, user: &str) -> Client {
        self.connect_with(node, user, "").await.unwrap()
    }

    /// Connects with further parameters, which replace the usual ones.
    pub async fn connect_with(
        &self,
        node: usize,
        user: &str,
        parameters: &str,
    ) -> Result<Client, tokio_postgres::Error> {
        let config = format!("{} {parameters}", self.config(node, user));
        let (client, connection) = tokio_postgres::connect(&config, NoTls).await?;
        tokio::spawn(connection);
        Ok(client)
    }

    /// The lines of the audit log since the last call, without logins: `EVENT USER: WHAT`.
    pub async fn take_audit(&self) -> Vec<String> {
        let path = self.dir.path().join("audit");
        // One thread writes the lines in their order.
        self.nodes[0].access.record("end", "", "", "");
        let text = loop {
            let text = std::fs::read_to_string(&path).unwrap();
            if text.contains("\"end\"") && text.ends_with('\n') {
                break text;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        };
        std::fs::write(&path, "").unwrap();
        let shown = |line: &str| {
            let line: serde_json::Value = serde_json::from_str(line).unwrap();
            let [event, user, what] = ["event", "user", "what"].map(|name| line[name].as_str().unwrap());
            (event != "login" && event != "end").then(|| format!("{event} {user}: {what}"))
        };
        text.lines().filter_map(shown).collect()
    }
}
