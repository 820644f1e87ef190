//! The tables, privileges and archive of a released version, during and after an upgrade. It needs
//! `psql`.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;

use meridian::archive::Location;
use meridian::certificates::Certificates;
use meridian::embedded::{self, Options};
use meridian_client::Timestamp;
use meridian_e2e::{Cluster, Layout};

use super::{ELASTIC, POLL, SUPPORTED, TIMEOUT, UNGUARDED, UNVERSIONED, released};
use crate::large_transactions::{SUMMARY, TABLE, UPDATE, summary};

const SCHEMA: &str = "
    create table customers (id serial primary key, name text not null unique);
    create table orders (
        id bigint generated always as identity primary key,
        customer int not null references customers,
        amount numeric(8, 2) check (amount > 0),
        stage text);
    create index by_stage on orders (stage, amount);
    create sequence tickets start 100 increment 10;
    create view totals as
        select name, sum(amount) as total from customers c join orders o on o.customer = c.id group by name;
    insert into customers (name) values ('ada'), ('bob');
    grant select on totals to clerk;
    grant select, insert on customers to clerk;
    grant usage on sequence customers_id_seq to clerk;";

/// Where PostgreSQL clients connect.
struct Server {
    address: SocketAddr,
    certificates: PathBuf,
}

impl Server {
    /// Creates the user's certificate if it is missing, runs the statements, and returns their rows
    /// or the error.
    fn try_run(&self, user: &str, statements: &str) -> Result<String, String> {
        let certificates = Certificates {
            dir: self.certificates.clone(),
            now: std::time::SystemTime::now(),
        };
        if !self.certificates.join(format!("users/{user}.crt")).exists() {
            certificates.create_user(user, 1).unwrap();
        }
        let (port, dir) = (self.address.port(), self.certificates.display());
        let target = format!(
            "host=127.0.0.1 port={port} dbname=meridian user={user} sslmode=verify-ca sslrootcert={dir}/ca.crt \
             sslcert={dir}/users/{user}.crt sslkey={dir}/users/{user}.key"
        );
        let options = ["-XqAt", "-v", "VERBOSITY=verbose", "-c", statements, &target];
        let output = Command::new("psql").args(options).output().expect("psql runs");
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap().trim().to_owned();
        match output.status.success() {
            true => Ok(text(output.stdout)),
            false => Err(text(output.stderr)),
        }
    }

    #[track_caller]
    fn run(&self, user: &str, statements: &str) -> String {
        self.try_run(user, statements).unwrap()
    }

    #[track_caller]
    fn assert_fails(&self, user: &str, statement: &str, code: &str) {
        let said = self.try_run(user, statement).unwrap_err();
        assert!(said.contains(code), "{statement}: {said}");
    }

    /// The released program learns of a new user in the background, and refuses grants until then.
    async fn wait_for_user(&self, user: &str) {
        let query = format!("select count(*) from pg_roles where rolname = '{user}'");
        let known = async {
            while self.run("admin", &query) != "1" {
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::time::timeout(TIMEOUT, known)
            .await
            .expect("the SQL node learns of the user");
    }

    /// Adds three orders of 1, 2 and 3, and returns a value of the sequence.
    fn order(&self, stage: &str) -> u64 {
        let values = format!("select 1 + n / 3, n, '{stage}' from generate_series(1, 3) n");
        self.run(
            "admin",
            &format!("insert into orders (customer, amount, stage) {values}"),
        );
        self.run("admin", "select nextval('tickets')").parse().unwrap()
    }

    /// Asserts that every object works, and that these stages have ordered.
    fn assert_holds(&self, stages: &[&str]) {
        let total = 3 * stages.len();
        let totals = self.run("clerk", "select * from totals order by name");
        assert_eq!(totals, format!("ada|{total}.00\nbob|{total}.00"));
        for stage in stages {
            let by_index =
                format!("select count(distinct id) from orders where stage = '{stage}' and amount > 1");
            assert_eq!(self.run("admin", &by_index), "2", "{stage}");
        }
        self.assert_fails("clerk", "select * from orders", "42501");
        self.assert_fails("clerk", "delete from customers", "42501");
        self.assert_fails("clerk", "insert into customers (name) values ('ada')", "23505");
        self.assert_fails(
            "admin",
            "insert into orders (customer, amount) values (99, 1)",
            "23503",
        );
        self.assert_fails(
            "admin",
            "insert into orders (customer, amount) values (1, 0)",
            "23514",
        );
    }
}

/// Adds a node with the role `sql`, and starts it with this program.
async fn add_sql_node(cluster: &mut Cluster, name: &str, program: &Path) -> Server {
    let socket = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap();
    cluster.add_node(name, "", "sql");
    drop(socket);
    let text = fs::read_to_string(cluster.config()).unwrap();
    fs::write(cluster.config(), format!("{text}postgres = \"{address}\"\n")).unwrap();
    // Creates its certificate.
    let mut init = Command::new(program);
    init.args(["init", "--if-needed", "--config"])
        .arg(cluster.config());
    assert!(init.output().unwrap().status.success());
    cluster.set_program(name, Some(program.to_owned()));
    // The others accept only the certificates of nodes that they know.
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_until_writable().await;
    cluster.wait_until_ready(name).await;
    let certificates = cluster.certificates();
    Server {
        address,
        certificates,
    }
}

/// A moment after everything that was committed so far, once it is in the archive.
async fn archived_moment(cluster: &Cluster, archive: &str) -> Timestamp {
    let at = cluster.client().await.put("moment", "").await.unwrap().timestamp;
    let is_restorable = async || match Location::new(archive).open().await {
        Ok(archive) => archive.view(Some(at)).await.is_ok(),
        Err(_) => false,
    };
    let archived = async {
        while !is_restorable().await {
            tokio::time::sleep(POLL).await;
        }
    };
    tokio::time::timeout(4 * TIMEOUT, archived)
        .await
        .expect("the archive goes on");
    at
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
#[ignore = "builds the released versions first, and needs git and psql: .ci/run upgrade"]
async fn tables_privileges_and_the_archive_of_the_first_sql_release_survive_an_upgrade() {
    upgrade_with_data(UNVERSIONED).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
#[ignore = "builds the released versions first, and needs git and psql: .ci/run upgrade"]
async fn tables_privileges_and_the_archive_of_cluster_version_8_survive_an_upgrade() {
    upgrade_with_data(ELASTIC).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
#[ignore = "builds the released versions first, and needs git and psql: .ci/run upgrade"]
async fn tables_privileges_and_the_archive_of_cluster_version_10_survive_an_upgrade() {
    upgrade_with_data(UNGUARDED).await;
}

async fn upgrade_with_data(commit: &str) {
    let program = released(commit);
    let mut cluster = Cluster::start_secure_with(Layout::one_of_each(), program.clone()).await;
    let server = add_sql_node(&mut cluster, "sql-1", &program).await;
    let archive = cluster.directory().join("archive").display().to_string();
    cluster.kv_cli("", &["user", "add", "clerk", "--no-password"]);
    server.wait_for_user("clerk").await;
    server.run("admin", SCHEMA);
    // The first checkpoint holds the definitions, and the log holds the orders.
    cluster.kv_cli("", &["--timeout", "60", "archive", "start", &archive]);
    let mut tickets = vec![server.order("old")];
    let before = archived_moment(&cluster, &archive).await;

    let upgrade = async |cluster: &mut Cluster, nodes: &[&str]| {
        for node in nodes {
            cluster.set_program(node, None);
            cluster.restart(node).await;
        }
        cluster.wait_until_writable().await;
    };
    upgrade(
        &mut cluster,
        &["journal-1", "storage-1", "adjudicator-1", "query-1", "router-1"],
    )
    .await;
    tickets.push(server.order("mixed"));
    server.assert_holds(&["old", "mixed"]);
    let refused = cluster.client().await.raise_cluster_version().await.unwrap_err();
    assert!(
        refused.to_string().contains("an older program runs on sql-1"),
        "{refused}"
    );

    upgrade(&mut cluster, &["sql-1"]).await;
    assert_eq!(
        cluster.kv_cli("", &["raise-version"]).trim(),
        SUPPORTED.to_string()
    );
    server.run("admin", TABLE);
    server.run("admin", UPDATE);
    assert_eq!(server.run("admin", SUMMARY), summary(1));
    tickets.push(server.order("new"));
    server.assert_holds(&["old", "mixed", "new"]);
    assert!(tickets.is_sorted_by(|a, b| a < b), "{tickets:?}");
    let after = archived_moment(&cluster, &archive).await;
    cluster.kv_cli("", &["archive", "verify"]);
    cluster.kill_all();

    for (at, stages) in [(before, &["old"][..]), (after, &["old", "mixed", "new"])] {
        let dir = cluster.directory().join(format!("restored-{}", stages.len()));
        let (at, data) = (at.0.to_string(), dir.display().to_string());
        cluster.kv_cli(
            "",
            &[
                "archive",
                "restore",
                "--archive",
                &archive,
                "--at",
                &at,
                "--data",
                &data,
            ],
        );
        let mut options = Options::new(dir);
        options.secure = true;
        options.postgres = Some("127.0.0.1:0".parse().unwrap());
        let restored = embedded::Cluster::start(options).await.unwrap();
        let server = Server {
            address: restored.postgres_addresses()[0].1,
            certificates: restored.certificates().unwrap(),
        };
        server.assert_holds(stages);
        assert!(server.order("restored") > tickets[stages.len() - 1]);
        restored.shutdown().await;
    }
}
