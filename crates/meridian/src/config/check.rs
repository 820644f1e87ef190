//! Checks a configuration as a whole: finds each problem, its line, and what to do about it.

mod bounds;
mod console;
mod members;
mod regions;
mod storage;

use std::collections::BTreeMap;
use std::fmt;

use super::lines::Lines;
use super::{File, NodeSection, Role};
use crate::security::host;

/// The longest name of a node, in bytes. The name is sent in a header of every call.
const MAX_NAME_BYTES: usize = 64;

/// One problem.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Whether it prevents a node from starting. Otherwise it is a warning.
    pub is_error: bool,
    /// The line in the file, counted from 1, if known.
    pub line: Option<usize>,
    /// The path of the field.
    pub field: String,
    /// What is wrong, and what to do.
    pub what: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(line) = self.line {
            write!(f, "line {line}: ")?;
        }
        let kind = if self.is_error { "error" } else { "warning" };
        write!(f, "{kind}: {}: {}", self.field, self.what)
    }
}

/// All problems, in the order of the checks. Empty if the configuration is valid.
pub fn check(file: &File, text: &str) -> Vec<Problem> {
    check_as(file, text, !file.is_partial())
}

/// [`check`]. `is_whole`: the file has to list a complete cluster.
pub(crate) fn check_as(file: &File, text: &str, is_whole: bool) -> Vec<Problem> {
    let mut checker = Checker {
        file,
        is_whole,
        lines: Lines::new(text),
        problems: Vec::new(),
    };
    checker.names();
    checker.addresses();
    checker.metrics();
    checker.postgres();
    console::check(&mut checker);
    checker.roles();
    checker.directories();
    checker.disk_ids();
    if is_whole {
        checker.enough_of_each();
    }
    members::check(&mut checker);
    storage::check(&mut checker);
    regions::check(&mut checker);
    bounds::check(&mut checker);
    checker.problems
}

/// Checks only regions and ranges, for a configuration that does not come from a file.
pub(crate) fn check_regions(file: &File) -> Vec<Problem> {
    let mut checker = Checker {
        file,
        is_whole: true,
        lines: Lines::new(""),
        problems: Vec::new(),
    };
    regions::check(&mut checker);
    checker.problems
}

struct Checker<'a> {
    file: &'a File,
    is_whole: bool,
    lines: Lines<'a>,
    problems: Vec<Problem>,
}

impl<'a> Checker<'a> {
    fn cluster_problem(&mut self, is_error: bool, path: &[&str], what: impl Into<String>) {
        let line = self.lines.cluster(path);
        let field = ["cluster"]
            .iter()
            .chain(path)
            .copied()
            .collect::<Vec<_>>()
            .join(".");
        self.problems.push(Problem {
            is_error,
            line,
            field,
            what: what.into(),
        });
    }

    /// Adds an error about the n-th region or range.
    fn listed_problem(&mut self, list: &str, index: usize, field: &str, what: impl Into<String>) {
        self.problems.push(Problem {
            is_error: true,
            line: self.lines.listed(list, index, field),
            field: format!("cluster.{list} {}, {field}", index + 1),
            what: what.into(),
        });
    }

    fn node_problem(&mut self, is_error: bool, index: usize, path: &[&str], what: impl Into<String>) {
        let line = self
            .lines
            .node(index, path)
            .or_else(|| self.lines.node(index, &["name"]));
        let name = self.file.nodes.get(index).map_or("", |node| node.name.as_str());
        self.problems.push(Problem {
            is_error,
            line,
            field: format!("node {name:?}, {}", path.join(".")),
            what: what.into(),
        });
    }

    fn nodes(&self) -> impl Iterator<Item = (usize, &'a NodeSection)> + use<'a> {
        self.file.nodes.iter().enumerate()
    }

    /// Reports an error at `path` for each node in which `problem` finds one.
    fn each_node<W: Into<String>>(&mut self, path: &[&str], problem: impl Fn(&NodeSection) -> Option<W>) {
        for (index, node) in self.nodes() {
            if let Some(what) = problem(node) {
                self.node_problem(true, index, path, what);
            }
        }
    }

    /// Reports the nodes of one machine that have the same address in `field`.
    fn shared_ports(&mut self, field: &str, address: impl Fn(&NodeSection) -> Option<String>) {
        self.duplicates(
            &[field],
            |node| Some((host(&node.address).to_owned(), address(node)?)),
            |other| {
                format!("node {other:?} on the same machine already has this address: choose another port")
            },
        );
    }

    /// Reports each node whose key equals that of an earlier node.
    fn duplicates<K: Ord>(
        &mut self,
        path: &[&str],
        key: impl Fn(&NodeSection) -> Option<K>,
        what: impl Fn(&str) -> String,
    ) {
        let mut first: BTreeMap<K, &str> = BTreeMap::new();
        for (index, node) in self.nodes() {
            let Some(key) = key(node) else { continue };
            match first.get(&key) {
                Some(other) => self.node_problem(true, index, path, what(other)),
                None => {
                    first.insert(key, &node.name);
                }
            }
        }
    }

    fn names(&mut self) {
        self.each_node(&["name"], |node| {
            (!is_valid_name(&node.name)).then(|| {
                format!("is not a valid name: use 1 to {MAX_NAME_BYTES} letters, digits, '.', '_' or '-'")
            })
        });
        self.duplicates(
            &["name"],
            |node| Some(node.name.clone()),
            |_| "another node already has this name: names must differ".to_owned(),
        );
        self.each_node(&["region"], |node| {
            node.region
                .is_empty()
                .then_some("is empty: name the region, or leave the field out")
        });
    }

    fn addresses(&mut self) {
        self.each_node(&["address"], |node| address_problem(&node.address));
        self.duplicates(
            &["address"],
            |node| Some(node.address.clone()),
            |other| format!("node {other:?} already has this address: each node needs its own"),
        );
    }

    fn metrics(&mut self) {
        self.each_node(&["metrics"], |node| {
            own_address_problem(node, node.metrics.as_deref()?)
        });
        self.shared_ports("metrics", |node| node.metrics.clone());
    }

    /// Where PostgreSQL clients connect. Needed by the role `sql`, and useless without it.
    fn postgres(&mut self) {
        self.each_node(&["postgres"], |node| {
            match (&node.postgres, node.has(Role::Sql)) {
                (None, false) => None,
                (None, true) => Some(
                    "is missing: the role sql needs an address for PostgreSQL clients, for example \
                 postgres = \"0.0.0.0:5433\""
                        .to_owned(),
                ),
                (Some(_), false) => Some("has no effect without the role sql: add it to roles".to_owned()),
                (Some(postgres), true) => own_address_problem(node, postgres),
            }
        });
        self.shared_ports("postgres", |node| node.postgres.clone());
    }

    fn roles(&mut self) {
        for (index, node) in self.nodes() {
            if node.roles.is_empty() {
                self.node_problem(true, index, &["roles"], "is empty: name at least one role");
            }
            let mut roles = node.roles.clone();
            roles.sort();
            let before = roles.len();
            roles.dedup();
            if roles.len() != before {
                self.node_problem(true, index, &["roles"], "names a role twice");
            }
        }
    }

    fn directories(&mut self) {
        self.each_node(&["data_dir"], |node| {
            let role = node.roles.iter().find(|role| role.keeps_files())?;
            node.data_dir
                .is_none()
                .then(|| format!("is missing: a {role} node keeps files and needs a directory"))
        });
        // The same path is fine on two machines, but not on one.
        self.duplicates(
            &["data_dir"],
            |node| Some((node.data_dir.clone()?, host(&node.address).to_owned())),
            |other| {
                format!("node {other:?} on the same machine already has this directory: each needs its own")
            },
        );
    }

    fn disk_ids(&mut self) {
        self.each_node(&["disk_id"], |node| {
            (node.disk_id.is_some() && !node.has(Role::Journal))
                .then_some("only journal nodes have a disk id: remove it")
        });
        self.duplicates(
            &["disk_id"],
            |node| node.disk_id,
            |other| format!("node {other:?} already has this disk id: each disk needs its own, written by `meridian init`"),
        );
    }

    fn enough_of_each(&mut self) {
        for role in Role::NEEDED {
            let count = self.nodes().filter(|(_, node)| node.has(role)).count();
            if count == 0 {
                let missing = match role {
                    Role::Journal => "no node has the role journal: use three journal nodes".to_owned(),
                    other => format!("no node has the role {other}: give it to at least one"),
                };
                self.cluster_problem(true, &[], missing);
            } else if role == Role::Journal && count.is_multiple_of(2) {
                let what = format!(
                    "{count} journal nodes tolerate no more failures than {}: use an odd number",
                    count - 1
                );
                self.cluster_problem(false, &[], what);
            }
        }
        let nodes = &self.file.nodes;
        self.each_node(&["region"], |node| {
            let region = &node.region;
            let is_near_storage = |other: &NodeSection| other.has(Role::Storage) && other.region == *region;
            (node.has(Role::Query) && !nodes.iter().any(is_near_storage)).then(|| {
                format!("region {region:?} has a query processor but no storage node to read from: add one")
            })
        });
    }
}

/// Names are used in headers, file names and command lines.
fn is_valid_name(name: &str) -> bool {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(fits)
}

fn address_problem(address: &str) -> Option<String> {
    let Some((host, port)) = address.rsplit_once(':') else {
        return Some(format!("{address:?} has no port: write host:port"));
    };
    if host.is_empty() {
        return Some(format!(
            "{address:?} has no host: the other nodes must be able to reach it"
        ));
    }
    match port.parse::<u16>() {
        Ok(0) => Some("port 0 cannot be reached by the others: choose a port".to_owned()),
        Ok(_) => None,
        Err(_) => Some(format!("{port:?} is not a port (1 to 65535)")),
    }
}

/// A further address of a node must differ from its first one: another port, or another interface.
fn own_address_problem(node: &NodeSection, other: &str) -> Option<String> {
    if let Some(problem) = address_problem(other) {
        return Some(problem);
    }
    let port = |address: &str| address.rsplit_once(':').map(|(_, port)| port.to_owned());
    let is_everywhere = matches!(host(other), "0.0.0.0" | "[::]");
    let is_same = port(other) == port(&node.address) && (is_everywhere || host(other) == host(&node.address));
    is_same.then(|| "is the node's own address: choose another port".to_owned())
}

#[cfg(test)]
mod tests;
