//! Lets the SQL engine check indexes and constraints, and finds the nodes that hold what is wrong.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use meridian_rpc::Env;
use meridian_rpc::internal::GetKeys;
use meridian_rpc::internal::storage_read::Read;
use meridian_rpc::internal::storage_read_reply::Result as Answer;
use meridian_rpc::v1::verify_finding::Kind;
use meridian_sql::engine::Engines;
use meridian_sql::engine::verify::{self, Position, Verdict};
use meridian_sql_gateway::Scheduler;
use meridian_types::{KeyRange, NodeName, Timestamp};

use crate::Members;
use crate::finding::Finding;
use crate::run::{Check, MAX_VIOLATIONS, Step};
use crate::storage;

pub(crate) struct TablesCheck {
    env: Env,
    storage: Vec<(NodeName, KeyRange)>,
    engines: Arc<Engines>,
    scheduler: Option<Arc<Scheduler>>,
    position: Position,
}

impl TablesCheck {
    pub(crate) fn new(
        env: Env,
        members: &Members,
        engines: Arc<Engines>,
        scheduler: Option<Arc<Scheduler>>,
        position: Bytes,
    ) -> Self {
        Self {
            env,
            storage: members.storage.clone(),
            engines,
            scheduler,
            position: Position::from_bytes(position),
        }
    }

    /// The engine does not know which storage node has answered. A violation names those that hold
    /// the same under its key. If none does, as for a layer, it names all that have such keys.
    async fn name_nodes(&self, findings: &mut [Finding], at: Timestamp) {
        let violations = findings
            .iter_mut()
            .filter(|finding| finding.kind == Kind::Violation);
        let violations: Vec<&mut Finding> = violations.take(MAX_VIOLATIONS).collect();
        let seen: Vec<_> = violations
            .iter()
            .map(|it| (it.key.clone(), it.value.clone()))
            .collect();
        let mut asked = Vec::new();
        for (node, keys) in &self.storage {
            asked.push(self.same_keys(node, keys, &seen, at));
        }
        let same = join_all(asked).await;
        for finding in violations {
            let key = &finding.key;
            let agreeing = self
                .storage
                .iter()
                .zip(&same)
                .filter(|(_, same)| same.contains(key));
            finding.nodes = agreeing.map(|((node, _), _)| node.clone()).collect();
            if finding.nodes.is_empty() {
                let holders = self.storage.iter().filter(|(_, keys)| keys.contains(key));
                finding.nodes = holders.map(|(node, _)| node.clone()).collect();
            }
        }
    }

    /// Those of the keys under which the node has what was seen.
    async fn same_keys(
        &self,
        node: &NodeName,
        held: &KeyRange,
        seen: &[(Bytes, Option<Bytes>)],
        at: Timestamp,
    ) -> Vec<Bytes> {
        let seen: Vec<_> = seen.iter().filter(|(key, _)| held.contains(key)).collect();
        if seen.is_empty() {
            return Vec::new();
        }
        let keys: Vec<Bytes> = seen.iter().map(|(key, _)| key.clone()).collect();
        let answer = storage::read(&self.env, node, at, Read::Get(GetKeys { keys })).await;
        let answer = answer.inspect_err(|error| {
            tracing::warn!(%node, %error, "cannot tell whether a node has the keys of a violation");
        });
        let Ok(Answer::Got(got)) = answer else {
            return Vec::new();
        };
        let same = seen
            .into_iter()
            .zip(got.values)
            .filter(|((_, value), got)| *value == got.value);
        same.map(|((key, _), _)| key.clone()).collect()
    }
}

impl Check for TablesCheck {
    fn step(&mut self) -> BoxFuture<'_, Result<Step, Finding>> {
        Box::pin(async move {
            let engines = self.engines.clone();
            let position = self.position.clone();
            let step: BoxFuture<'static, _> = Box::pin(async move { engines.verify_step(&position).await });
            let step = match &self.scheduler {
                Some(scheduler) => scheduler.spawn(step),
                None => step,
            };
            let step = step.await.map_err(|error| {
                Finding::unchecked("tables", format!("the tables cannot be read: {}", error.message))
            })?;
            let mut findings: Vec<Finding> = step.findings.into_iter().map(convert).collect();
            let at = step
                .snapshot
                .map_or_else(|| self.env.clock.now().latest, Timestamp);
            self.name_nodes(&mut findings, at).await;
            let ends_pass = step.next.is_none();
            self.position = step.next.unwrap_or_default();
            Ok(Step {
                findings,
                checked: step.checked,
                ends_pass,
                failure: None,
            })
        })
    }

    fn skip(&mut self) -> bool {
        self.position = Position::default();
        true
    }

    fn position(&self) -> Bytes {
        self.position.to_bytes()
    }
}

fn convert(finding: verify::Finding) -> Finding {
    let kind = match finding.verdict {
        Verdict::Violation => Kind::Violation,
        Verdict::Unchecked => Kind::Unchecked,
        Verdict::Skipped => Kind::Note,
    };
    Finding {
        place: finding.place,
        ..Finding::new(kind, finding.rule, finding.what).of_key(finding.key, finding.value)
    }
}
