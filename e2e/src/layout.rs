//! The processes of a test cluster, and its configuration.

use std::fmt::Write as _;
use std::path::Path;

use crate::ports::free_address;

/// The number of nodes of each role. Each node is a separate process.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    /// Journal nodes.
    pub journals: usize,
    /// Adjudicators.
    pub adjudicators: usize,
    /// Storage nodes.
    pub storages: usize,
    /// Query processors.
    pub queries: usize,
    /// Routers.
    pub routers: usize,
    /// Key ranges; see [`key_in`](crate::key_in) for their keys.
    pub ranges: usize,
    /// Whether the processes publish metrics.
    pub metrics: bool,
    /// A setting of the storage nodes, as `NAME = VALUE` in TOML.
    pub storage_setting: Option<&'static str>,
}

impl Default for Layout {
    /// The cluster of `deploy/local` with a second router.
    fn default() -> Self {
        Self {
            journals: 3,
            adjudicators: 2,
            storages: 2,
            queries: 2,
            routers: 2,
            ranges: 1,
            metrics: false,
            storage_setting: None,
        }
    }
}

impl Layout {
    /// One node of each role.
    pub fn one_of_each() -> Self {
        Self {
            journals: 1,
            adjudicators: 1,
            storages: 1,
            queries: 1,
            routers: 1,
            ..Self::default()
        }
    }

    /// Four adjudicators for this many ranges, and one node of each role that clients need. For
    /// tests in which one adjudicator hangs and the ranges of the others must keep working.
    pub fn four_adjudicators(ranges: usize) -> Self {
        Self {
            adjudicators: 4,
            storages: 1,
            queries: 1,
            routers: 1,
            ranges,
            ..Self::default()
        }
    }
}

/// The number of nodes of each role in each of the two active regions. Each node is a separate
/// process. Each region, the witness included, has one journal node.
#[derive(Clone, Copy, Debug)]
pub struct RegionLayout {
    /// Key ranges: the n-th one, counted from 0, holds the keys that start with `n/`. Even ones
    /// prefer region `a`, odd ones `b`. At most 10.
    pub ranges: usize,
    /// Adjudicators.
    pub adjudicators: usize,
    /// Storage nodes.
    pub storages: usize,
    /// Query processors.
    pub queries: usize,
    /// Routers.
    pub routers: usize,
    /// `max_connection_age_ms` of the routers. `None`: the default.
    pub connection_age_ms: Option<u64>,
}

impl Default for RegionLayout {
    fn default() -> Self {
        Self {
            ranges: 4,
            adjudicators: 1,
            storages: 1,
            queries: 1,
            routers: 1,
            connection_age_ms: None,
        }
    }
}

/// The preferred region of a range in a [`RegionLayout`].
pub fn preferred(range: usize) -> &'static str {
    if range.is_multiple_of(2) { "a" } else { "b" }
}

/// One process.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) region: String,
    pub(crate) role: &'static str,
    pub(crate) address: String,
    /// The address of its metrics.
    pub(crate) metrics: Option<String>,
}

/// A configuration and its nodes.
pub(crate) struct Configured {
    pub(crate) text: String,
    pub(crate) nodes: Vec<Node>,
}

impl Configured {
    /// Adds the node `sql-1`, which publishes metrics. Returns where PostgreSQL clients connect.
    pub(crate) fn add_sql_node(&mut self) -> String {
        let [address, metrics, postgres] = [(); 3].map(|()| free_address("127.0.0.1"));
        let node = Node {
            name: "sql-1".to_owned(),
            region: String::new(),
            role: "sql",
            address,
            metrics: Some(metrics),
        };
        self.text.push_str(&section(&node));
        writeln!(self.text, "postgres = \"{postgres}\"").expect("a string");
        self.nodes.push(node);
        postgres
    }
}

pub(crate) fn one_region(layout: Layout) -> Configured {
    let roles = [
        ("journal", layout.journals),
        ("adjudicator", layout.adjudicators),
        ("storage", layout.storages),
        ("query", layout.queries),
        ("router", layout.routers),
    ];
    let wanted = roles.into_iter().flat_map(|(role, count)| {
        (1..=count).map(move |number| (format!("{role}-{number}"), String::new(), role))
    });
    let mut text = "[cluster]\n".to_owned();
    for start in (0..layout.ranges).map(|range| {
        if range == 0 {
            String::new()
        } else {
            crate::key_in(range)
        }
    }) {
        write!(text, "[[cluster.range]]\nstart = \"{start}\"\n").expect("a string");
    }
    let settings = layout.storage_setting.map(|it| ("storage", it.to_owned()));
    configured(text, wanted, layout.metrics, settings)
}

pub(crate) fn regions(layout: RegionLayout) -> Configured {
    let mut text = "[cluster]\n".to_owned();
    for (region, kind) in [("a", "active"), ("b", "active"), ("w", "witness")] {
        write!(
            text,
            "[[cluster.region]]\nname = \"{region}\"\nkind = \"{kind}\"\n"
        )
        .expect("a string");
    }
    for range in 0..layout.ranges {
        let start = if range == 0 {
            String::new()
        } else {
            format!("{range}/")
        };
        let region = preferred(range);
        write!(
            text,
            "[[cluster.range]]\nstart = \"{start}\"\nregion = \"{region}\"\n"
        )
        .expect("a string");
    }
    let roles = [
        ("journal", 1),
        ("adjudicator", layout.adjudicators),
        ("storage", layout.storages),
        ("query", layout.queries),
        ("router", layout.routers),
    ];
    let active = ["a", "b"].into_iter().flat_map(|region| {
        let nodes = roles
            .into_iter()
            .flat_map(|(role, count)| (1..=count).map(move |number| (role, number)));
        nodes.map(move |(role, number)| (format!("{role}-{region}{number}"), region.to_owned(), role))
    });
    let witness = ("journal-w1".to_owned(), "w".to_owned(), "journal");
    let nodes = active.chain([witness]);
    let age = layout.connection_age_ms;
    let settings = age.map(|age| ("router", format!("max_connection_age_ms = {age}")));
    configured(text, nodes, false, settings)
}

/// Writes the nodes into the configuration, each with its own loopback address. An empty region is
/// omitted. `settings` apply to the nodes of one role.
fn configured(
    mut text: String,
    wanted: impl Iterator<Item = (String, String, &'static str)>,
    has_metrics: bool,
    settings: Option<(&'static str, String)>,
) -> Configured {
    let mut nodes = Vec::new();
    for (name, region, role) in wanted {
        let node = Node {
            name,
            region,
            role,
            address: free_address("127.0.0.1"),
            metrics: has_metrics.then(|| free_address("127.0.0.1")),
        };
        text.push_str(&section(&node));
        if let Some((for_role, setting)) = &settings
            && *for_role == role
        {
            writeln!(text, "settings = {{ {role} = {{ {setting} }} }}").expect("a string");
        }
        nodes.push(node);
    }
    Configured { text, nodes }
}

/// The configuration in the directory, with free addresses. Nodes named in `keep` keep theirs.
pub(crate) fn readdressed(directory: &Path, keep: &[&str]) -> Configured {
    let found = std::fs::read_to_string(directory.join("cluster.toml")).expect("a configuration");
    let value = |line: &str, field: &str| -> Option<String> {
        let value = line.strip_prefix(field)?.trim_start().strip_prefix('=')?;
        Some(value.trim().trim_matches('"').to_owned())
    };
    let (mut text, mut nodes) = (String::new(), Vec::<Node>::new());
    for line in found.lines() {
        if let Some(name) = value(line, "name") {
            let role = ["journal", "adjudicator", "storage", "query", "router", "archive"];
            let role = role.into_iter().find(|role| name.starts_with(role));
            nodes.push(Node {
                name,
                region: String::new(),
                role: role.expect("a node that is called by its role"),
                address: String::new(),
                metrics: None,
            });
        }
        match (value(line, "address"), nodes.last_mut()) {
            (Some(address), Some(node)) => {
                node.address = address;
                if !keep.contains(&node.name.as_str()) {
                    node.address = free_address("127.0.0.1");
                }
                writeln!(text, "address = \"{}\"", node.address).expect("a string");
            }
            _ => writeln!(text, "{line}").expect("a string"),
        }
    }
    Configured { text, nodes }
}

/// The configuration of one node. Its files are beside the configuration.
pub(crate) fn section(node: &Node) -> String {
    let Node {
        name,
        region,
        role,
        address,
        metrics,
    } = node;
    let mut text = format!(
        "\n[[node]]\nname = \"{name}\"\naddress = \"{address}\"\nroles = [\"{role}\"]\ndata_dir = \"{name}\"\nclock = {{ source = \"fixed\", bound_us = 50 }}\n",
    );
    if !region.is_empty() {
        writeln!(text, "region = \"{region}\"").expect("a string");
    }
    if let Some(metrics) = metrics {
        writeln!(text, "metrics = \"{metrics}\"").expect("a string");
    }
    text
}
