//! The SQL nodes among the members of a cluster, and the calls between them.
//!
//! A member may gain or lose the role `sql` without a change of the stored members. So a node
//! greets the others when it starts, and what calls have shown counts more than any list.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use futures::stream::{self, BoxStream, StreamExt};
use meridian_rpc::internal::sql_peer_client::SqlPeerClient;
use meridian_rpc::internal::sql_peer_server::SqlPeer;
use meridian_rpc::internal::{SqlAnswer, SqlQuestion};
use meridian_rpc::v1::NodeStatusRequest;
use meridian_rpc::v1::node_client::NodeClient;
use meridian_rpc::{KvError, Network};
use meridian_sql::engine::Monitor;
use meridian_sql::peers::{Peer, Peers};
use meridian_types::limits::MAX_MESSAGE_BYTES;
use meridian_types::{Member, Members, NodeName, Role};
use parking_lot::Mutex;
use tokio::time::timeout;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::Responder;

/// How long a node may take to accept a question: in this region, and in another one, where a new
/// connection takes several long round trips.
const NEAR_TIMEOUT: Duration = Duration::from_secs(1);
const FAR_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How long a node that has accepted it may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// An urgent question waits for no turn and has a short answer, and a commit may wait for it.
const URGENT_ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The SQL nodes, as one node knows them.
pub(crate) struct MemberPeers {
    network: Network,
    /// The nodes in its configuration.
    configured: Members,
    /// Whether members have the role, as far as calls have shown.
    observed: Mutex<BTreeMap<NodeName, bool>>,
}

impl fmt::Debug for MemberPeers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MemberPeers")
    }
}

/// The members that have the role by their calls, or else by either list.
fn sql_nodes(members: &Members, configured: &Members, observed: &BTreeMap<NodeName, bool>) -> Vec<Peer> {
    let is_sql = |member: &&Member| match observed.get(&member.name) {
        Some(is_sql) => *is_sql,
        None => {
            let written = configured.nodes.get(&member.name);
            member.has(Role::Sql) || written.is_some_and(|written| written.has(Role::Sql))
        }
    };
    let peer = |member: &Member| Peer {
        name: member.name.0.clone(),
        region: member.region.clone(),
    };
    members
        .stored()
        .unwrap_or(configured)
        .present()
        .filter(is_sql)
        .map(peer)
        .collect()
}

/// The message of a status with its root cause. Alone, it may be just "transport error".
fn reason(status: &Status) -> String {
    let causes = std::iter::successors(std::error::Error::source(status), |&cause| cause.source());
    match causes.last().map(|cause| cause.to_string()) {
        Some(cause) if !status.message().contains(&cause) => format!("{}: {cause}", status.message()),
        _ => status.message().to_owned(),
    }
}

fn answer_timeout(question: &[u8]) -> Duration {
    match Monitor::is_urgent(question) {
        true => URGENT_ANSWER_TIMEOUT,
        false => ANSWER_TIMEOUT,
    }
}

fn silence(waited: Duration) -> String {
    format!("no answer within {} ms", waited.as_millis())
}

impl MemberPeers {
    pub(crate) fn new(network: Network, configured: Members) -> Arc<Self> {
        Arc::new(Self {
            network,
            configured,
            observed: Mutex::default(),
        })
    }

    /// Tells the others that this is a SQL node. One that is not running reads its lists later.
    pub(crate) async fn greet(self: Arc<Self>) {
        let (others, mut calls) = (self.others(), Vec::new());
        for peer in &others {
            calls.push(self.ask(peer, Bytes::new()));
        }
        join_all(calls).await;
    }

    fn observe(&self, node: NodeName, is_sql: bool) {
        let map = self.network.map().borrow().clone();
        if map.members.nodes.contains_key(&node) || self.configured.nodes.contains_key(&node) {
            self.observed.lock().insert(node, is_sql);
        }
    }

    async fn open(&self, node: NodeName, question: Bytes) -> Result<Streaming<SqlAnswer>, String> {
        let client = SqlPeerClient::new(self.network.transport(&node));
        let mut client = client.max_decoding_message_size(MAX_MESSAGE_BYTES);
        let request = SqlQuestion {
            node: node.0.clone(),
            caller: self.network.node().0.clone(),
            question,
        };
        let mut opened = client.ask(request.clone()).await;
        // The error may be that of a connection which an earlier call gave up on.
        if opened
            .as_ref()
            .is_err_and(|status| status.code() == Code::Unavailable)
        {
            opened = client.ask(request).await;
        }
        match opened {
            Ok(answers) => Ok(answers.into_inner()),
            Err(status) if status.code() == Code::Unimplemented => Err(self.why_unimplemented(node).await),
            Err(status) => Err(reason(&status)),
        }
    }

    /// Tells an older SQL node from a node that has lost the role, which is not asked again.
    async fn why_unimplemented(&self, node: NodeName) -> String {
        let mut client = NodeClient::new(self.network.transport(&node));
        let status = match client.status(NodeStatusRequest {}).await {
            Ok(status) => status.into_inner(),
            Err(status) => return reason(&status),
        };
        if status
            .services
            .iter()
            .any(|service| service.role == Role::Sql.name())
        {
            return format!("its release, {}, is too old to be asked", status.version);
        }
        if status.node == node.0 {
            self.observe(node, false);
        }
        "it does not run the role sql".to_owned()
    }
}

impl Peers for MemberPeers {
    fn own(&self) -> Peer {
        Peer {
            name: self.network.node().0.clone(),
            region: self.network.region().to_owned(),
        }
    }

    fn others(&self) -> Vec<Peer> {
        let map = self.network.map().borrow().clone();
        let mut all = sql_nodes(&map.members, &self.configured, &self.observed.lock());
        all.retain(|peer| peer.name != self.network.node().0);
        all
    }

    fn ask<'a>(&'a self, peer: &'a Peer, question: Bytes) -> BoxFuture<'a, Result<Bytes, String>> {
        let asked = async move {
            let is_near = peer.region == self.network.region();
            let patience = if is_near { NEAR_TIMEOUT } else { FAR_TIMEOUT };
            let answer_within = answer_timeout(&question);
            let opened = timeout(patience, self.open(NodeName(peer.name.clone()), question)).await;
            let mut answers = opened.map_err(|_| silence(patience))??;
            match timeout(answer_within, answers.message()).await {
                Ok(Ok(Some(SqlAnswer { answer }))) => Ok(answer),
                Ok(Ok(None)) => Err("it has ended the call".to_owned()),
                Ok(Err(status)) => Err(reason(&status)),
                Err(_) => Err(silence(answer_within)),
            }
        };
        Box::pin(async move {
            let log = |why: &String| tracing::debug!(node = %peer.name, %why, "a SQL node gave no answer");
            asked.await.inspect_err(log)
        })
    }
}

/// What the other SQL nodes call.
#[derive(Clone)]
pub(crate) struct PeerService {
    pub(crate) peers: Arc<MemberPeers>,
    pub(crate) responder: Responder,
}

#[tonic::async_trait]
impl SqlPeer for PeerService {
    type AskStream = BoxStream<'static, Result<SqlAnswer, Status>>;

    async fn ask(&self, request: Request<SqlQuestion>) -> Result<Response<Self::AskStream>, Status> {
        let SqlQuestion {
            node,
            caller,
            question,
        } = request.into_inner();
        let own = self.peers.network.node();
        if node != own.0 {
            let what = format!("{own} runs at the address of {node:?}: correct the configuration");
            return Err(KvError::invalid(what).into());
        }
        self.peers.observe(NodeName(caller), true);
        if question.is_empty() {
            return Ok(Response::new(stream::empty().boxed()));
        }
        let answer = self.responder.answer(question);
        let answer = async move {
            match answer.await {
                Ok(answer) => Ok(SqlAnswer { answer }),
                Err(why) => Err(Status::from(KvError::unavailable(why))),
            }
        };
        Ok(Response::new(stream::once(answer).boxed()))
    }
}

#[cfg(test)]
mod tests {
    use meridian_types::{KeyRange, MemberState};

    use super::*;

    fn members(version: u64, nodes: &[(&str, Role, MemberState)]) -> Members {
        let member = |(name, role, state): &(&str, Role, MemberState)| Member {
            name: (*name).into(),
            region: "north".to_owned(),
            address: String::new(),
            roles: [*role].into(),
            keys: KeyRange::new("a".into(), "m".into()),
            disk: None,
            state: *state,
        };
        Members {
            version,
            ..Members::configured(nodes.iter().map(member))
        }
    }

    #[test]
    fn a_commit_waits_less_for_a_silent_node_than_a_view_does() {
        let announcement = br#"{"topic": "privileges changed", "question": {}}"#;
        assert_eq!(
            FAR_TIMEOUT + answer_timeout(announcement),
            Duration::from_millis(2_500)
        );
        let view = br#"{"topic": "sessions", "question": {}}"#;
        assert_eq!(answer_timeout(view), ANSWER_TIMEOUT);
    }

    #[test]
    fn sql_nodes_follow_the_members_the_configuration_and_calls() {
        use MemberState::{Active, Joining, Leaving, Removed};
        use Role::{Query, Sql};
        let configured = members(
            0,
            &[
                ("gained", Sql, Active),
                ("gone", Sql, Active),
                ("query", Query, Active),
            ],
        );
        let names = |stored: &Members, observed: &[(&str, bool)]| {
            let observed = observed
                .iter()
                .map(|(name, is_sql)| (NodeName::from(*name), *is_sql));
            let found = sql_nodes(stored, &configured, &observed.collect());
            Vec::from_iter(found.into_iter().map(|peer| peer.name))
        };
        assert_eq!(names(&Members::default(), &[]), ["gained", "gone"]);
        let stored = members(
            3,
            &[
                ("gained", Query, Active),
                ("gone", Sql, Removed),
                ("leaving", Sql, Leaving),
                ("new", Sql, Joining),
                ("query", Query, Active),
            ],
        );
        assert_eq!(names(&stored, &[]), ["gained", "leaving", "new"]);
        let observed = [("gone", true), ("new", false), ("query", true)];
        assert_eq!(names(&stored, &observed), ["gained", "leaving", "query"]);
    }
}
