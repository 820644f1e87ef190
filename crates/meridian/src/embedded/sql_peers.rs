//! How the SQL servers of an embedded cluster ask each other: over the links between their regions.
//!
//! A server is no node. It goes on serving its clients when its region is killed, but then gives
//! the others no answer, as if it had died with the region.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_sql_gateway::{Peer, Peers, Responder};
use tokio::time::timeout;

use super::Inner;

/// How long a cut link is waited for, beyond its delay.
const PATIENCE: Duration = Duration::from_secs(1);

/// The SQL servers, as that of one region sees them.
#[derive(Debug)]
pub(super) struct RegionPeers {
    pub(super) region: String,
    /// By their regions.
    pub(super) servers: Arc<BTreeMap<String, Responder>>,
    pub(super) cluster: Weak<Inner>,
}

fn server_of(region: &str) -> Peer {
    Peer {
        name: format!("sql-{region}"),
        region: region.to_owned(),
    }
}

impl RegionPeers {
    /// Returns when a message has arrived.
    async fn cross(&self, from: &str, to: &str) -> Result<(), String> {
        let links = self.cluster.upgrade().map(|cluster| cluster.hub.links.clone());
        let links = links.ok_or_else(|| "the cluster has stopped".to_owned())?;
        let (mut link, limit) = (links.one_way(from, to, true), PATIENCE + links.longest());
        let due = link.due();
        let arrived = timeout(limit, link.arrival(due)).await;
        arrived.map_err(|_| format!("no answer within {} ms", limit.as_millis()))
    }

    fn is_running(&self, region: &str) -> bool {
        self.cluster.upgrade().is_some_and(|cluster| {
            let mut nodes = cluster.file.nodes.iter();
            nodes.any(|node| node.region == region && cluster.node(&node.name).is_some())
        })
    }
}

impl Peers for RegionPeers {
    fn own(&self) -> Peer {
        server_of(&self.region)
    }

    fn others(&self) -> Vec<Peer> {
        let others = self.servers.keys().filter(|region| **region != self.region);
        others.map(|region| server_of(region)).collect()
    }

    fn ask<'a>(&'a self, peer: &'a Peer, question: Bytes) -> BoxFuture<'a, Result<Bytes, String>> {
        Box::pin(async move {
            self.cross(&self.region, &peer.region).await?;
            let server = self
                .servers
                .get(&peer.region)
                .filter(|_| self.is_running(&peer.region));
            let server = server.ok_or_else(|| "its region is not running".to_owned())?;
            let answer = server.answer(question).await;
            self.cross(&peer.region, &self.region).await?;
            answer
        })
    }
}
