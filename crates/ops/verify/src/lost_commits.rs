//! Reports and dismisses the journal nodes' alarms about lost commits (R40).

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use meridian_rpc::internal::{Comparison, LostCommitsAlarm};
use meridian_rpc::journals::JournalNodes;
use meridian_rpc::lost_commits::{advice, compare};
use meridian_rpc::v1::lost_commits_server::LostCommits;
use meridian_rpc::v1::{DismissRequest, DismissResponse};
use meridian_rpc::{KvError, Network};
use meridian_types::NodeName;
use tonic::{Request, Response, Status};

use crate::finding::Finding;

pub(crate) const RULE: &str = "lost-commits";
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The alarms that the journal nodes store.
pub(crate) struct Alarms {
    network: Network,
    journals: JournalNodes,
}

impl Alarms {
    pub(crate) fn new(network: &Network, founders: Vec<NodeName>) -> Self {
        Self {
            journals: JournalNodes::new(network, founders),
            network: network.clone(),
        }
    }

    /// A violation for each alarm. The check of the streams reports nodes that do not answer.
    pub(crate) async fn findings(&self) -> Vec<Finding> {
        let alarms = self.exchange(Vec::new()).await.unwrap_or_default();
        let findings = alarms
            .into_iter()
            .filter(|alarm| !alarm.is_dismissed)
            .map(|alarm| {
                let what = format!(
                    "the cluster has lost up to {} commits: {}",
                    alarm.commits,
                    advice(&alarm.node)
                );
                Finding::violation(RULE, what).on([&NodeName(alarm.node)])
            });
        findings.collect()
    }

    /// Tells all journal nodes of these alarms, and returns theirs. One answer suffices, because
    /// they pass alarms on.
    async fn exchange(&self, alarms: Vec<LostCommitsAlarm>) -> Result<Vec<LostCommitsAlarm>, KvError> {
        let map = self.network.map().borrow().clone();
        let nodes = self.journals.all(&map);
        let sent = Comparison {
            alarms,
            ..Comparison::default()
        };
        let mut calls = Vec::new();
        for node in &nodes {
            calls.push(compare(&self.network, node, sent.clone(), ANSWER_TIMEOUT));
        }
        let answers = join_all(calls).await;
        for (node, answer) in nodes.iter().zip(&answers) {
            if let Err(error) = answer {
                tracing::debug!(%node, %error, "a journal node has not told its alarms");
            }
        }
        if answers.iter().all(Result::is_err) {
            return Err(KvError::unavailable(
                "no journal node answers: start them, and try again",
            ));
        }
        let mut by_disk = BTreeMap::new();
        for alarm in answers.into_iter().flatten().flat_map(|answer| answer.alarms) {
            let is_dismissed = alarm.is_dismissed;
            by_disk.entry(alarm.disk.clone()).or_insert(alarm).is_dismissed |= is_dismissed;
        }
        Ok(by_disk.into_values().collect())
    }
}

#[tonic::async_trait]
impl LostCommits for Alarms {
    async fn dismiss(&self, request: Request<DismissRequest>) -> Result<Response<DismissResponse>, Status> {
        let node = request.into_inner().node;
        let mut alarms = self.exchange(Vec::new()).await?;
        alarms.retain(|alarm| alarm.node == node);
        if alarms.is_empty() {
            let what =
                format!("there is no alarm about lost commits on {node}: `kv-cli doctor` names the node");
            return Err(KvError::invalid(what).into());
        }
        for alarm in &mut alarms {
            alarm.is_dismissed = true;
        }
        self.exchange(alarms).await?;
        tracing::warn!(node, "the alarm about lost commits is dismissed");
        Ok(Response::new(DismissResponse {}))
    }
}
