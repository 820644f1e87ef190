//! A cluster that begins as the one node of the Debian package, and grows by nodes whose files name
//! no other node.

use std::fs;

use super::Cluster;
use crate::layout::{Configured, Node};
use crate::ports::free_address;

const TEMPLATE: &str = include_str!("../../../deploy/debian/cluster.toml");
/// Every certificate is valid for 127.0.0.1. With this host, the nodes that join have to learn the
/// first one's from the cluster.
const FIRST_HOST: &str = "127.0.0.2";

/// A section like the template's, and its node. A witness has only the role journal.
pub(super) fn section(name: &str, region: &str, host: &str, is_witness: bool) -> (String, Node) {
    let [address, postgres] = [host, "127.0.0.1"].map(free_address);
    let (_, template) = TEMPLATE.split_once("[[node]]").expect("a node");
    let lines = template.lines().filter_map(|line| match line.split(' ').next() {
        Some("name") => Some(format!("name = \"{name}\"\nregion = \"{region}\"")),
        Some("address") => Some(format!("address = \"{address}\"")),
        Some("postgres") => (!is_witness).then(|| format!("postgres = \"{postgres}\"")),
        Some("roles") if is_witness => Some("roles = [\"journal\"]".to_owned()),
        Some("data_dir") => Some(format!("data_dir = \"{name}\"")),
        _ => Some(line.to_owned()),
    });
    let text = format!("[[node]]{}\n", lines.collect::<Vec<_>>().join("\n"));
    let node = Node {
        name: name.to_owned(),
        region: region.to_owned(),
        role: if is_witness { "journal" } else { "router" },
        address,
        metrics: None,
    };
    (text, node)
}

impl Cluster {
    /// Starts the node `main` in the region `local`, with all roles.
    pub async fn start_alone(is_secure: bool) -> Self {
        let (section, node) = section("main", "local", FIRST_HOST, false);
        let configured = Configured {
            text: format!("[cluster]\n[cluster.settings.placement]\ninterval_ms = 500\n{section}"),
            nodes: vec![node],
        };
        Self::start_configured(configured, None, if is_secure { &["--secure"] } else { &[] }).await
    }

    /// Starts a node that joins through `main`: with all roles, or in the region `witness` with a
    /// journal.
    pub fn join(&mut self, name: &str, region: &str) {
        let (section, node) = section(name, region, "127.0.0.1", region == "witness");
        let first = fs::read_to_string(&self.config).expect("the configuration");
        let (shared, _) = first.split_once("[[node]]").expect("a node");
        let config = self.directory().join(format!("{name}.toml"));
        fs::write(&config, format!("{shared}{section}")).expect("the configuration is written");
        let router = self.address("main").to_owned();
        self.joining.insert(name.to_owned(), (config, router));
        self.routers
            .extend((node.role == "router").then(|| node.address.clone()));
        self.processes.insert(name.to_owned(), None);
        self.nodes.push(node);
        if self.is_secure {
            self.certify(name, &["--join"]);
            // A renewal must leave the node a node.
            self.certify(name, &["--forget-hosts"]);
        }
        self.start_node(name);
    }

    /// Starts a node that joins through `main`, and has only the role sql.
    pub fn join_for_sql(&mut self, name: &str) {
        let postgres = format!("postgres = \"{}\"", free_address("127.0.0.1"));
        self.prepare_to_join(name, "sql", "main", &postgres);
        if self.is_secure {
            self.certify(name, &["--join"]);
        }
        self.start_node(name);
    }

    /// The connection string with which an administrator reaches the node's SQL.
    pub fn postgres(&self, name: &str) -> String {
        let text = fs::read_to_string(self.config_of(name)).expect("the configuration");
        let file = meridian::config::File::parse(&text).expect("it is valid");
        let address = file.node(name).ok().and_then(|node| node.postgres.as_ref());
        let url = format!("postgres://admin@{}/meridian", address.expect("a SQL node"));
        let admin = self.certificates().join("users/admin");
        match self.is_secure {
            true => format!(
                "{url}?sslmode=require&sslcert={0}.crt&sslkey={0}.key",
                admin.display()
            ),
            false => url,
        }
    }
}
