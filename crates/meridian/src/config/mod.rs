//! The cluster's configuration file: the settings that all nodes share, the list of nodes, and the
//! settings of each process.
//!
//! Reading a file has two steps: [`File::parse`] refuses unknown fields and wrong types, and
//! [`check`](check::check) finds names, addresses, roles and limits that contradict each other.
//!
//! `.ci/configuration.py` generates docs/configuration.md from the comments and defaults of these
//! types, and of the services' own.

mod archive;
pub mod check;
mod lines;
mod members;
mod regions;
mod security;
mod settings;
mod sql;

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use meridian_rpc::convert::range_from_bytes;
use meridian_types::{ClusterId, DiskId, Key, KeyRange, Member, MemberState, NodeName};
use serde::{Deserialize, Deserializer};

pub use archive::RestoredSection;
pub use meridian_types::Role;
pub use regions::{RangeSection, RegionKind, RegionSection};
pub(crate) use security::default_dir;
pub use security::{AuditSection, TlsMode, TlsSection};
pub use settings::{AgreedSettings, Balance, ClockSource, Lead, PlacementSettings, ServiceSettings};

use crate::error::Error;

/// The configuration file.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct File {
    /// What all nodes must agree on: `[cluster]`.
    pub cluster: ClusterSection,
    /// The nodes: `[[node]]`.
    #[serde(default, rename = "node")]
    pub nodes: Vec<NodeSection>,
}

/// `[cluster]`: the same at every node.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterSection {
    /// The cluster's id, written by `meridian init`. A node refuses calls from nodes of another
    /// cluster.
    #[serde(default, deserialize_with = "parsed")]
    pub id: Option<ClusterId>,
    /// The cluster id that the stored data carries, if it differs from `id` because this cluster is
    /// a copy. Written by `meridian init --new-identity`.
    #[serde(default, deserialize_with = "parsed")]
    pub data_id: Option<ClusterId>,
    /// The cluster version, written by `meridian init` and by nodes when it is raised. Programs
    /// that do not support it refuse the file.
    #[serde(default)]
    pub version: Option<u32>,
    /// The journal nodes that the cluster was created with, written by `meridian init`. The line
    /// stays as it is when journal nodes join and leave.
    #[serde(default)]
    pub voters: Option<Vec<String>>,
    /// The voters whose disks `meridian init` has not registered yet. Only these get an empty disk
    /// that votes.
    #[serde(default)]
    pub unregistered: Vec<String>,
    /// The regions. If none is listed, each region that a node names is active.
    #[serde(default, rename = "region")]
    pub regions: Vec<RegionSection>,
    /// The key ranges that the cluster starts with. Default: one range, which any adjudicator may
    /// own.
    #[serde(default, rename = "range")]
    pub ranges: Vec<RangeSection>,
    /// Limits of the protocol.
    #[serde(default)]
    pub settings: AgreedSettings,
    /// The settings with which SQL sessions begin, unless their database, their role or their
    /// client gives other values: names and values as for `SET`.
    #[serde(default, deserialize_with = "sql::settings")]
    pub sql: Vec<(String, String)>,
    /// The file with the key that encrypts the passwords of subscriptions. Only SQL nodes read it.
    /// Default: none, and such passwords are refused.
    #[serde(default)]
    pub subscription_key_file: Option<PathBuf>,
    /// TLS and authentication. Default: none.
    #[serde(default)]
    pub tls: Option<TlsSection>,
    /// The audit log. Default: none.
    #[serde(default)]
    pub audit: Option<AuditSection>,
    /// The continuous archive. Default: as `kv-cli archive start` says.
    #[serde(default, deserialize_with = "archive::settings")]
    pub archive: Option<meridian_archive::Settings>,
    /// The data that the cluster began with, if it was restored from an archive.
    #[serde(default)]
    pub restored: Option<RestoredSection>,
}

impl ClusterSection {
    /// The cluster id that the stored data carries.
    pub fn stored_id(&self) -> Option<ClusterId> {
        self.data_id.or(self.id)
    }

    /// The DNS name that makes a certificate that of a node, wherever it runs.
    pub fn certificate_name(&self) -> Option<String> {
        self.stored_id().map(|id| format!("{id}.meridian.internal"))
    }

    /// Whether it names this program's cluster version. Older programs refuse such a file, so none
    /// of them is meant to run any more.
    pub(crate) fn has_supported_version(&self) -> bool {
        self.version == Some(meridian_types::ClusterVersion::SUPPORTED.0)
    }
}

/// `[[node]]`: one process.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeSection {
    /// The node's name: letters, digits, `.`, `_` and `-`.
    pub name: String,
    /// The region it runs in.
    #[serde(default = "default_region")]
    pub region: String,
    /// Where other nodes reach it and where it listens: `host:port`.
    pub address: String,
    /// Where to publish metrics for Prometheus: `host:port` to listen on. Default: not at all.
    #[serde(default)]
    pub metrics: Option<String>,
    /// Where PostgreSQL clients connect, if the node has the role `sql`: `host:port` to listen on.
    #[serde(default)]
    pub postgres: Option<String>,
    /// Where to serve the web console, if the node has the role `sql`: `host:port` to listen on.
    /// Default: not at all.
    #[serde(default)]
    pub console: Option<String>,
    /// Further names by which browsers reach the console. IP addresses, `localhost`, and the names
    /// in the node's addresses and certificate need no entry.
    #[serde(default)]
    pub console_hosts: Vec<String>,
    /// What the node does.
    #[serde(deserialize_with = "roles")]
    pub roles: Vec<Role>,
    /// Where the node keeps its files. Relative to the configuration file.
    #[serde(default)]
    pub data_dir: Option<PathBuf>,
    /// The id of a journal node's disk, written by `meridian init`. The node refuses a directory
    /// with another id, so a lost disk cannot come back under its old id.
    #[serde(default, deserialize_with = "parsed")]
    pub disk_id: Option<DiskId>,
    /// A fixed range of keys for its storage service. Together, the storage nodes of an active
    /// region must hold all keys; they may overlap. Default: the shards that the cluster places
    /// there, or all keys below cluster version 8.
    #[serde(default)]
    pub storage_keys: KeysSection,
    /// The source of the clock's error bound.
    #[serde(default)]
    pub clock: ClockSource,
    /// Settings of the services in this process.
    #[serde(default)]
    pub settings: ServiceSettings,
}

/// `storage_keys`: a range of keys. Bytes that are not text are written as in `[[cluster.range]]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeysSection {
    /// The first key. Empty, the default: from the beginning.
    #[serde(default)]
    pub from: String,
    /// The end of the range: the first key after it. Empty, the default: no end.
    #[serde(default)]
    pub to: String,
}

impl KeysSection {
    /// The keys; `None` if an escape is malformed.
    pub fn range(&self) -> Option<KeyRange> {
        Some(range_from_bytes(
            Key::from_escaped(&self.from)?.0,
            Key::from_escaped(&self.to)?.0,
        ))
    }
}

fn default_region() -> String {
    "local".to_owned()
}

fn parsed<'de, D: Deserializer<'de>, T: FromStr<Err: fmt::Display>>(input: D) -> Result<Option<T>, D::Error> {
    let text = String::deserialize(input)?;
    text.parse()
        .map(Some)
        .map_err(|error| serde::de::Error::custom(format!("{text:?} is not an id (a UUID): {error}")))
}

fn roles<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<Role>, D::Error> {
    let names = Vec::<String>::deserialize(input)?;
    let roles: Result<_, String> = names.iter().map(|name| name.parse()).collect();
    roles.map_err(serde::de::Error::custom)
}

impl NodeSection {
    /// The node's name, as other nodes use it.
    pub fn node_name(&self) -> NodeName {
        NodeName(self.name.clone())
    }

    /// The node as an active member.
    pub fn member(&self) -> Member {
        Member {
            name: self.node_name(),
            region: self.region.clone(),
            address: self.address.clone(),
            roles: self.roles.iter().copied().collect(),
            keys: self.storage_keys.range().unwrap_or_default(),
            disk: None,
            state: MemberState::Active,
        }
    }

    /// Whether one of the node's roles keeps files.
    pub(crate) fn keeps_files(&self) -> bool {
        self.roles.iter().any(|role| role.keeps_files())
    }

    /// Whether the node has the role.
    pub fn has(&self, role: Role) -> bool {
        self.roles.contains(&role)
    }
}

/// A configuration file, parsed, with its path and its text.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// The path of the file.
    pub path: PathBuf,
    /// The file's text, for line numbers in messages.
    pub text: String,
    /// The parsed content. Each `data_dir` is resolved.
    pub file: File,
}

impl Loaded {
    /// Reads and parses a file. Refuses unknown fields and wrong types, but does not check the
    /// content.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let text = std::fs::read_to_string(path).map_err(Error::io("read the configuration", path))?;
        let mut file = File::parse(&text).map_err(|error| Error::Config {
            path: path.to_owned(),
            what: error,
        })?;
        let base = path.parent().unwrap_or(Path::new("."));
        for node in &mut file.nodes {
            node.data_dir = node.data_dir.take().map(|dir| base.join(dir));
        }
        if let Some(tls) = &mut file.cluster.tls {
            tls.dir = base.join(&tls.dir);
            tls.user_ca = tls.user_ca.take().map(|path| base.join(path));
        }
        if let Some(archive) = &mut file.cluster.archive {
            archive.url = meridian_archive::objects::resolve(&archive.url, base);
            archive.key_file = archive.key_file.take().map(|path| base.join(path));
        }
        let key_file = &mut file.cluster.subscription_key_file;
        *key_file = key_file.take().map(|path| base.join(path));
        if let Some(audit) = &mut file.cluster.audit {
            audit.dir = audit.dir.take().map(|dir| base.join(dir));
        }
        Ok(Self {
            path: path.to_owned(),
            text,
            file,
        })
    }

    /// Reads a file, checks it, and returns all errors if there are any.
    pub fn read_checked(path: &Path) -> Result<Self, Error> {
        Self::read(path)?.checked()
    }

    /// Returns all errors of the file, if there are any.
    pub(crate) fn checked(self) -> Result<Self, Error> {
        self.refuse(check::check(&self.file, &self.text))?;
        Ok(self)
    }

    /// Fails if one of these problems is an error.
    pub(crate) fn refuse(&self, problems: Vec<check::Problem>) -> Result<(), Error> {
        let errors: Vec<String> = problems
            .into_iter()
            .filter(|problem| problem.is_error)
            .map(|problem| problem.to_string())
            .collect();
        if errors.is_empty() {
            return Ok(());
        }
        Err(Error::Config {
            path: self.path.clone(),
            what: errors.join("\n"),
        })
    }

    /// Whether the file contains this setting of a node's service.
    pub(crate) fn names_setting(&self, node: &str, role: Role, setting: &str) -> bool {
        let index = self.file.nodes.iter().position(|section| section.name == node);
        let lines = lines::Lines::new(&self.text);
        index.is_some_and(|index| lines.node_has(index, &["settings", role.name(), setting]))
    }
}

impl File {
    /// Parses a configuration. The error names line, column and what is allowed there.
    pub fn parse(text: &str) -> Result<Self, String> {
        toml::from_str(text).map_err(|error| error.to_string().trim_end().to_owned())
    }

    /// The node with this name.
    pub fn node(&self, name: &str) -> Result<&NodeSection, Error> {
        self.nodes.iter().find(|node| node.name == name).ok_or_else(|| {
            let known: Vec<_> = self.nodes.iter().map(|node| node.name.as_str()).collect();
            Error::Usage(format!(
                "the configuration has no node {name:?}; it has {}",
                known.join(", ")
            ))
        })
    }

    /// The node of a file that has only one.
    pub fn only_node(&self) -> Result<&NodeSection, Error> {
        match self.nodes.as_slice() {
            [node] => Ok(node),
            nodes => Err(Error::Usage(format!(
                "the configuration has {} nodes: name one with --node",
                nodes.len()
            ))),
        }
    }

    /// The names of all nodes with the role, in the order in which `node` should try them: itself,
    /// its region, the others. Where the order is free, each node starts with a different one, to
    /// spread the load.
    pub fn nearest(&self, role: Role, node: &NodeSection) -> Vec<NodeName> {
        let is_near = |other: &NodeName| {
            self.nodes
                .iter()
                .any(|section| section.name == other.0 && section.region == node.region)
        };
        let (mut near, far): (Vec<_>, Vec<_>) = self.with_role(role).into_iter().partition(is_near);
        if !near.is_empty() {
            let own = near.iter().position(|name| name.0 == node.name);
            let index = self.nodes.iter().position(|section| section.name == node.name);
            let count = near.len();
            near.rotate_left(own.or(index).unwrap_or_default() % count);
        }
        near.extend(far);
        near
    }

    /// The names of all nodes with the role, sorted: the same list at every node.
    pub fn with_role(&self, role: Role) -> Vec<NodeName> {
        let mut names: Vec<NodeName> = self
            .nodes
            .iter()
            .filter(|node| node.has(role))
            .map(NodeSection::node_name)
            .collect();
        names.sort();
        names
    }
}
