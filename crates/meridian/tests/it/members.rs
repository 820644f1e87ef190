//! No file changes the voters of a cluster, and its version only rises.

use std::fs;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use meridian::embedded::{Cluster, Options};
use meridian_client::Client;
use meridian_client::proto::NodeStatus;
use tempfile::TempDir;

const ALL_ROLES: &str = r#"["journal", "adjudicator", "storage", "query", "router"]"#;
const REFUSED: &str = "cannot be added, removed or renamed";

/// A configuration file and the directories of its nodes.
struct Machine(TempDir);

/// A process that ends with the test.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn node(name: &str, roles: &str) -> String {
    let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    format!(
        "\n[[node]]\nname = \"{name}\"\naddress = \"{address}\"\nroles = {roles}\ndata_dir = \"{name}\"\n"
    )
}

/// The text without the lines that begin with one of these words.
fn without(text: &str, words: &[&str]) -> String {
    let kept = text
        .lines()
        .filter(|line| !words.iter().any(|word| line.starts_with(word)));
    kept.map(|line| format!("{line}\n")).collect()
}

impl Machine {
    fn created(names: &[&str]) -> Self {
        let machine = Self(tempfile::tempdir().unwrap());
        let nodes: String = names.iter().map(|name| node(name, ALL_ROLES)).collect();
        machine.write(&format!("[cluster]\n{nodes}"));
        machine.run(&["init"]).unwrap();
        machine
    }

    /// With a file that has to list the whole cluster.
    fn of_version_7(names: &[&str]) -> Self {
        let machine = Self::created(names);
        machine.write(&machine.text().replace("version = 24", "version = 7"));
        machine
    }

    /// As a program from before the records of voters leaves it.
    fn of_version_1(names: &[&str]) -> Self {
        let machine = Self::created(names);
        machine.write(&without(&machine.text(), &["version", "voters"]));
        for name in names {
            fs::remove_file(machine.path(name).join("journal/VOTERS")).unwrap();
        }
        machine
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn text(&self) -> String {
        fs::read_to_string(self.path("cluster.toml")).unwrap()
    }

    fn write(&self, text: &str) {
        fs::write(self.path("cluster.toml"), text).unwrap();
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_meridian"));
        command.args(args).current_dir(self.0.path());
        command
    }

    /// Runs a command that ends by itself. The error is what it printed.
    fn run(&self, args: &[&str]) -> Result<(), String> {
        let output = self.command(args).output().unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        output.status.success().then_some(()).ok_or(said)
    }

    fn serve(&self, config: &str, name: &str) -> Running {
        let mut command = self.command(&["serve", "--config", config, "--node", name]);
        Running(command.stderr(Stdio::null()).spawn().unwrap())
    }

    fn client(&self, name: &str) -> Client {
        let file = meridian::config::File::parse(&self.text()).unwrap();
        let builder = Client::builder().endpoint(&file.node(name).unwrap().address);
        builder.connect_lazy().unwrap()
    }

    /// Asserts that no command accepts this file, and that none changes it.
    fn assert_refused(&self, text: &str, served: &str) {
        self.write(text);
        let commands: [&[&str]; 5] = [
            &["config", "check"],
            &["init"],
            &["init", "--node", served],
            &["init", "--replace-lost-disk", "new"],
            &["serve", "--node", served],
        ];
        for args in commands {
            let said = self.run(args).expect_err(text);
            assert!(said.contains(REFUSED), "{args:?}: {said}");
        }
        assert_eq!(self.text(), text);
        assert!(!self.path("new").exists());
    }
}

/// The status of all nodes, once it fulfils the condition.
async fn status_when(client: &Client, holds: impl Fn(&[NodeStatus]) -> bool) -> Vec<NodeStatus> {
    let reached = async {
        loop {
            match client.cluster_status().await {
                Ok(status) if holds(&status.nodes) => return status.nodes,
                _ => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(120), reached)
        .await
        .unwrap()
}

async fn first_write(client: &Client) {
    let written = async {
        while client.put("key", "value").await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), written)
        .await
        .unwrap();
}

fn all_have(version: u32) -> impl Fn(&[NodeStatus]) -> bool {
    move |nodes| nodes.iter().all(|node| node.cluster_version == version)
}

#[test]
fn a_cluster_of_one_journal_node_cannot_grow_by_its_file() {
    for machine in [Machine::of_version_7(&["a"]), Machine::of_version_1(&["a"])] {
        let created = machine.text();
        let grown = created.clone() + &node("new", ALL_ROLES) + &node("other", ALL_ROLES);
        if created.contains("voters") {
            machine.assert_refused(&grown, "a");
        }
        machine.assert_refused(&grown, "new");
        // Nothing but the id is left of the records in the file.
        machine.write(&without(&grown, &["version", "voters", "disk_id"]));
        assert!(
            machine
                .run(&["init", "--node", "new"])
                .unwrap_err()
                .contains(REFUSED)
        );

        machine.write(&created);
        let said = machine.run(&["init", "--replace-lost-disk", "a"]).unwrap_err();
        assert!(said.contains("the only journal node"), "{said}");
        machine.write(&(created + &node("more", r#"["storage", "query", "adjudicator"]"#)));
        machine.run(&["config", "check"]).unwrap();
        machine.run(&["init", "--node", "more"]).unwrap();
    }
}

#[test]
fn a_journal_node_that_is_added_to_the_file_gets_no_disk_and_has_to_join() {
    let machine = Machine::created(&["a"]);
    let grown = machine.text() + &node("new", ALL_ROLES);
    machine.write(&grown);
    machine.run(&["config", "check"]).unwrap();
    assert!(
        machine
            .run(&["init", "--node", "new"])
            .unwrap_err()
            .contains("--join")
    );
    machine.run(&["init", "--if-needed"]).unwrap();
    assert!(!machine.path("new/journal").exists());
    let said = machine.run(&["serve", "--node", "new"]).unwrap_err();
    assert!(said.contains("Start it with --join"), "{said}");

    machine.write(&grown.replace(r#"["a"]"#, r#"["a", "new"]"#));
    for args in [&["config", "check"][..], &["init"], &["serve", "--node", "a"]] {
        assert!(machine.run(args).unwrap_err().contains(REFUSED), "{args:?}");
    }
}

#[test]
fn journal_nodes_cannot_be_removed_renamed_or_exchanged() {
    let machine = Machine::of_version_7(&["a", "b", "c"]);
    let recorded = fs::read_to_string(machine.path("a/journal/VOTERS")).unwrap();
    assert_eq!(recorded, include_str!("../../fixtures/1.VOTERS"));
    let created = machine.text();
    let before =
        |name: &str| created[..created.find(&format!("[[node]]\nname = \"{name}\"")).unwrap()].to_owned();
    let changes = [
        (before("b"), r#"["a"]"#),
        (
            created.replace("name = \"c\"", "name = \"new\""),
            r#"["a", "b", "new"]"#,
        ),
        (before("c") + &node("new", ALL_ROLES), r#"["a", "b", "new"]"#),
    ];
    for (changed, voters) in changes {
        machine.assert_refused(&changed, "a");
        machine.assert_refused(&changed.replace(r#"["a", "b", "c"]"#, voters), "a");
    }
}

#[test]
fn an_empty_disk_gets_no_vote_when_its_id_is_removed_from_the_file() {
    let machine = Machine::created(&["a", "b", "c"]);
    let created = machine.text();
    machine.write(&created[..created.rfind("disk_id").unwrap()]);
    fs::remove_dir_all(machine.path("c")).unwrap();
    let said = machine.run(&["init"]).unwrap_err();
    assert!(said.contains("--replace-lost-disk c"), "{said}");
    machine.run(&["init", "--replace-lost-disk", "c"]).unwrap();
    assert!(
        meridian_journal::disk::load(&machine.path("c/journal"))
            .unwrap()
            .rejoining
    );
    machine.run(&["config", "check"]).unwrap();
}

/// Older programs needed only a node's own disk id in its copy of the file.
#[tokio::test]
async fn an_older_file_without_the_disk_ids_of_others_still_serves() {
    let machine = Machine::of_version_1(&["a", "b", "c"]);
    let whole = machine.text();
    let end = whole.rfind("disk_id").unwrap();
    fs::write(machine.path("early.toml"), &whole[..end]).unwrap();
    let _running = [
        machine.serve("early.toml", "a"),
        machine.serve("cluster.toml", "b"),
    ];
    first_write(&machine.client("a")).await;
}

#[tokio::test]
async fn the_operator_raises_the_version_of_an_older_cluster() {
    let machine = Machine::of_version_1(&["a"]);
    machine.write(&(machine.text() + &node("b", r#"["query", "router"]"#)));
    let older = machine.text();
    let a = machine.serve("cluster.toml", "a");
    let client = machine.client("a");
    status_when(&client, |nodes| nodes[0].cluster_version == 1).await;
    let refused = client.raise_cluster_version().await.unwrap_err().to_string();
    assert!(refused.contains("no answer from b"), "{refused}");

    // A node that counts other voters is refused by the others. It knows only its own query
    // processor and router: those of `a` would serve it like any client, in the one history.
    let other = older
        .replace(r#""storage", "query", "router""#, r#""storage""#)
        .replace("\"journal\", ", "")
        .replace("[\"query\"", "[\"journal\", \"query\"");
    let other = without(&other, &["disk_id"]).replace("data_dir = \"", "data_dir = \"other-");
    fs::write(machine.path("other.toml"), other).unwrap();
    machine
        .run(&["init", "--config", "other.toml", "--node", "b"])
        .unwrap();
    let b = machine.serve("other.toml", "b");
    let nodes = status_when(&client, all_have(1)).await;
    assert_eq!([&nodes[0].voters[..], &nodes[1].voters[..]], [["a"], ["b"]]);
    let write = machine.client("b").put("key", "split").await;
    assert!(write.is_err(), "{write:?}");
    let refused = client.raise_cluster_version().await.unwrap_err().to_string();
    assert!(refused.contains("other journal nodes"), "{refused}");
    drop(b);

    let b = machine.serve("cluster.toml", "b");
    status_when(&client, |nodes| nodes[1].voters == ["a"]).await;
    assert_eq!(machine.text(), older, "older programs can still read the file");
    for _ in 0..2 {
        assert_eq!(client.raise_cluster_version().await.unwrap(), 24);
    }
    status_when(&client, all_have(24)).await;
    assert_eq!(client.get("key").await.unwrap(), None);
    drop((a, b));
    let raised = machine.text();
    assert!(
        raised.contains("version = 24") && raised.contains(r#"voters = ["a"]"#),
        "{raised}"
    );

    // The meta stream keeps it, whatever the files say.
    let mark = fs::read_to_string(machine.path("a/CLUSTER_ID")).unwrap();
    fs::remove_file(machine.path("a/CLUSTER_ID")).unwrap();
    machine.write(&older);
    let a = machine.serve("cluster.toml", "a");
    status_when(&client, |nodes| nodes[0].cluster_version == 24).await;
    drop(a);

    // This program is the older one for the next version.
    machine.write(&raised.replace("version = 24", "version = 999"));
    let said = machine.run(&["serve", "--node", "b"]).unwrap_err();
    assert!(said.contains("use a newer program"), "{said}");
    machine.write(&raised);
    fs::write(
        machine.path("a/CLUSTER_ID"),
        mark.replace("version 24", "version 999"),
    )
    .unwrap();
    let said = machine.run(&["serve", "--node", "a"]).unwrap_err();
    assert!(said.contains("use a newer program"), "{said}");
}

#[tokio::test]
async fn a_cluster_of_version_2_keeps_it_until_the_operator_raises_it() {
    let machine = Machine::created(&["a"]);
    let older = machine.text().replace("version = 24", "version = 2");
    machine.write(&older);
    let id = meridian::config::File::parse(&older).unwrap().cluster.id.unwrap();
    let (_, version) = include_str!("../../fixtures/2.CLUSTER_ID")
        .split_once('\n')
        .unwrap();
    let mark = format!("{id}\n{version}");
    fs::write(machine.path("a/CLUSTER_ID"), mark).unwrap();
    let _a = machine.serve("cluster.toml", "a");
    let client = machine.client("a");
    first_write(&client).await;
    assert_eq!(client.cluster_status().await.unwrap().nodes[0].cluster_version, 2);
    assert_eq!(machine.text(), older);
    assert_eq!(client.raise_cluster_version().await.unwrap(), 24);
    assert!(machine.text().contains("version = 24"));
}

#[tokio::test]
async fn a_new_cluster_raises_its_version_without_the_nodes_that_have_not_started() {
    let machine = Machine::created(&["a", "b", "c"]);
    let _running = ["a", "b"].map(|name| machine.serve("cluster.toml", name));
    let client = machine.client("a");
    first_write(&client).await;
    status_when(&client, |nodes| all_have(24)(&nodes[..2])).await;
}

#[tokio::test]
async fn new_and_embedded_clusters_raise_their_version_by_themselves() {
    let machine = Machine::created(&["a"]);
    let _a = machine.serve("cluster.toml", "a");
    status_when(&machine.client("a"), all_have(24)).await;

    let stored = include_str!("../../fixtures/2.CLUSTER");
    for text in [stored.to_owned(), stored.replace("format = 2", "format = 1")] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("CLUSTER");
        fs::write(&path, text).unwrap();
        let cluster = Cluster::start(Options::new(dir.path())).await.unwrap();
        status_when(&cluster.client().unwrap(), all_have(24)).await;
        cluster.shutdown().await;
        let raised = fs::read_to_string(&path).unwrap();
        assert!(raised.contains("format = 24"), "{raised}");

        fs::write(&path, raised + "\n[[regions]]\nname = \"a\"\n").unwrap();
        let refused = Cluster::start(Options::new(dir.path())).await.err().unwrap();
        assert!(refused.to_string().contains(REFUSED), "{refused}");
    }
}
