//! Nodes that join a running cluster. No other node's configuration names them.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use super::{Cluster, START_TIMEOUT};
use crate::layout::{Layout, Node, one_region, section};
use crate::ports::free_address;

/// The host of the first nodes. Every certificate is valid for 127.0.0.1, so with that address a
/// node that joins would count as one of them.
const FIRST_HOST: &str = "127.0.0.2";
/// Makes the journal trim within seconds.
const TRIMMING: &str = "settings = { journal = { segment_bytes = 16384, trim_min_age_ms = 2000 }, \
    storage = { checkpoint_interval_ms = 1000 } }";

fn with_lines(text: &str, lines: &str) -> String {
    text.replace("\nclock = ", &format!("\n{TRIMMING}\n{lines}\nclock = "))
}

impl Cluster {
    /// [`Self::start`] for a cluster that nodes will join from another host, and that trims soon.
    pub async fn start_growing(layout: Layout, is_secure: bool) -> Self {
        let mut configured = one_region(layout);
        configured.text = with_lines(&configured.text, "").replace("127.0.0.1", FIRST_HOST);
        for node in &mut configured.nodes {
            node.address = node.address.replace("127.0.0.1", FIRST_HOST);
        }
        Self::start_configured(configured, None, if is_secure { &["--secure"] } else { &[] }).await
    }

    /// [`Self::start_growing`] for a cluster that spreads a small database, and repairs it, in
    /// seconds.
    pub async fn start_placing(layout: Layout) -> Self {
        let mut configured = one_region(layout);
        let impatient = "settings = { router = { replace_after_ms = 2000 },";
        configured.text = with_lines(&configured.text, "").replace("settings = {", impatient);
        configured.text += "\n[cluster.settings.placement]\ninterval_ms = 500\nmin_shard_bytes = 40000\ncopies_per_node = 4\n";
        Self::start_configured(configured, None, &[]).await
    }

    /// Writes the configuration of a node that joins through `router` when it is started. `lines`
    /// are added to its section.
    pub fn prepare_to_join(&mut self, name: &str, role: &'static str, router: &str, lines: &str) {
        let through = self
            .nodes
            .iter()
            .find(|node| node.name == router)
            .expect("a router");
        let node = Node {
            name: name.to_owned(),
            region: through.region.clone(),
            role,
            address: free_address("127.0.0.1"),
            metrics: None,
        };
        let config = self.directory().join(format!("{name}.toml"));
        let text = fs::read_to_string(&self.config).expect("the configuration");
        fs::write(&config, text + &with_lines(&section(&node), lines)).expect("the configuration is written");
        self.joining
            .insert(name.to_owned(), (config, through.address.clone()));
        self.routers
            .extend((role == "router").then(|| node.address.clone()));
        self.processes.insert(name.to_owned(), None);
        self.nodes.push(node);
    }

    /// Creates a node's certificate with these further arguments.
    pub fn certify(&self, name: &str, args: &[&str]) {
        let mut command = Command::new(crate::meridian());
        command.args(["cert", "node", name]).args(args);
        let output = command.arg("--config").arg(self.config_of(name)).output();
        assert!(output.expect("meridian runs").status.success());
    }

    /// Waits until the node has this state among the members; `None`: until it is no member.
    pub async fn wait_until_member(&self, name: &str, state: Option<&str>) {
        let deadline = Instant::now() + START_TIMEOUT;
        let builder = self
            .routers
            .iter()
            .fold(self.builder(), meridian_client::Builder::endpoint);
        let client = builder.connect_lazy().expect("there is a router");
        loop {
            // A router that has just started may still list the nodes of its file.
            if let Ok(status) = client.cluster_status().await
                && status.nodes.iter().any(|node| node.members_version > 0)
                && status
                    .nodes
                    .iter()
                    .find(|node| node.node == name)
                    .map(|node| node.member_state.as_str())
                    == state
            {
                return;
            }
            assert!(Instant::now() < deadline, "{name} does not become {state:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub(super) fn config_of(&self, name: &str) -> &Path {
        self.joining.get(name).map_or(&self.config, |(config, _)| config)
    }
}
