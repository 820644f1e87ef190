//! Nodes with one role and default settings that join, and how the data spreads over them.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use meridian_client::proto::ReplicaStatus;
use tokio::time::sleep;

use super::Cluster;
use crate::layout::{Node, section};
use crate::ports::free_address;

const TIMEOUT: Duration = Duration::from_secs(180);
const POLL: Duration = Duration::from_millis(500);
/// The exit code of `kv-cli` if the cluster cannot do something now.
const UNAVAILABLE: i32 = 4;

/// The replicas of each storage node that answers.
pub type Replicas = BTreeMap<String, Vec<ReplicaStatus>>;

impl Cluster {
    /// Starts nodes, given by name, region and role, whose files name no other node. Waits until
    /// they are active.
    pub async fn join_all(&mut self, nodes: &[(&str, &str, &'static str)]) {
        let first = fs::read_to_string(&self.config).expect("the configuration");
        let (shared, _) = first.split_once("[[node]]").expect("a node");
        for &(name, region, role) in nodes {
            let node = Node {
                name: name.to_owned(),
                region: region.to_owned(),
                role,
                address: free_address("127.0.0.1"),
                metrics: None,
            };
            let config = self.directory().join(format!("{name}.toml"));
            fs::write(&config, format!("{shared}{}", section(&node))).expect("the configuration is written");
            self.joining
                .insert(name.to_owned(), (config, self.routers[0].clone()));
            self.processes.insert(name.to_owned(), None);
            self.nodes.push(node);
            self.start_node(name);
        }
        for (name, ..) in nodes {
            self.wait_until_ready(name).await;
        }
    }

    /// Waits until no stream moves, and so many groups have about equally many. Returns their
    /// nodes.
    pub async fn wait_until_grouped(&self, count: usize) -> Vec<Vec<String>> {
        let (client, began) = (self.client().await, Instant::now());
        loop {
            let nodes = client.cluster_status().await.expect("a status").nodes.into_iter();
            let groups = nodes.flat_map(|node| node.journal_groups);
            let groups: BTreeMap<_, _> = groups.map(|group| (group.group, group)).collect();
            let sizes = || groups.values().map(|group| group.streams.len());
            // One of them has `meta` too.
            let are_even = sizes().min().map(|least| least + 2) >= sizes().max();
            let is_whole = groups
                .values()
                .all(|group| group.arriving.is_empty() && !group.streams.is_empty());
            if groups.len() == count && are_even && is_whole {
                return groups.into_values().map(|group| group.nodes).collect();
            }
            assert!(began.elapsed() < TIMEOUT, "not {count} groups: {groups:?}");
            sleep(POLL).await;
        }
    }

    /// The replicas as they are now.
    pub async fn replicas(&self) -> Replicas {
        let status = self.client().await.cluster_status().await.expect("a status");
        let storage = status.nodes.into_iter().filter_map(|node| {
            let mut services = node.services.into_iter();
            Some((
                node.node,
                services.find(|service| service.role == "storage")?.replicas,
            ))
        });
        storage.collect()
    }

    /// Waits until all replicas are ready, and as wanted.
    pub async fn wait_until_placed(&self, is_wanted: impl Fn(&Replicas) -> bool) -> Replicas {
        let began = Instant::now();
        loop {
            let replicas = self.replicas().await;
            if replicas.values().flatten().all(|replica| replica.ready) && is_wanted(&replicas) {
                return replicas;
            }
            assert!(began.elapsed() < TIMEOUT, "not placed: {replicas:?}");
            sleep(POLL).await;
        }
    }

    /// Decommissions a node through a router of the region. Waits until its process has ended,
    /// unless it was killed before.
    pub async fn decommission(&mut self, region: &str, name: &str) {
        let began = Instant::now();
        loop {
            let output = self.run_kv_cli(region, &["node", "decommission", name]);
            if output.status.success() {
                break;
            }
            assert!(
                output.status.code() == Some(UNAVAILABLE) && began.elapsed() < TIMEOUT,
                "{}",
                String::from_utf8_lossy(&output.stderr)
            );
            sleep(POLL).await;
        }
        if self.processes[name].is_some() {
            assert_eq!(self.exit_code(name).await, Some(0), "{name}");
        }
    }
}
