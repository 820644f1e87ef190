//! `meridian.sql_nodes`: a row for each SQL node, whether it answers or not. Everyone may read it.

use meridian_sql_ir::system::{MERIDIAN, Relation};
use meridian_sql_pg_catalog::declare::relation;
use meridian_sql_types::Datum;
use serde::{Deserialize, Serialize};

use super::metrics::Totals;
use super::{Answers, Monitor, Question, ask};
use crate::peers::Peer;

/// Asks a node about itself.
#[derive(Serialize, Deserialize)]
pub(super) struct Status {}

/// What a node says about itself.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NodeStatus {
    version: String,
    started_at: i64,
    /// When it answered, by its own clock.
    answered_at: i64,
    sessions: u64,
    totals: Totals,
    memory_bytes: u64,
    memory_limit_bytes: u64,
}

impl Question for Status {
    const TOPIC: &'static str = "status";
    type Answer = NodeStatus;

    fn answer(self, node: &Monitor) -> NodeStatus {
        NodeStatus {
            version: node.version.clone(),
            started_at: node.started_at,
            answered_at: (node.clock)(),
            sessions: node.backends.all().len() as u64,
            totals: node.metrics.totals(),
            memory_bytes: node.budget.used() as u64,
            memory_limit_bytes: node.budget.limit() as u64,
        }
    }
}

pub(crate) static RELATIONS: &[Relation] = &[relation! {
    MERIDIAN.sql_nodes = 13_910;
    async |run, env| let (own, answers) = (Monitor::of(run)?.own(), ask(run, env, &Status {}).await?);
    for (peer, status, error) in each(&answers);
    node: text = &peer.name,
    region: text = &peer.region,
    is_local: bool = *peer == own,
    answered: bool = status.is_some(),
    error: text = error,
    version: text = status.map(|it| &it.version),
    started_at: timestamptz = status.map(|it| Datum::TimestampTz(it.started_at)),
    answered_at: timestamptz = status.map(|it| Datum::TimestampTz(it.answered_at)),
    sessions: int8 = status.map(|it| it.sessions),
    statements: int8 = status.map(|it| it.totals.statements),
    errors: int8 = status.map(|it| it.totals.errors),
    commits: int8 = status.map(|it| it.totals.commits),
    rollbacks: int8 = status.map(|it| it.totals.rollbacks),
    conflicts: int8 = status.map(|it| it.totals.conflicts),
    replays: int8 = status.map(|it| it.totals.replays),
    memory_bytes: int8 = status.map(|it| it.memory_bytes),
    memory_limit_bytes: int8 = status.map(|it| it.memory_limit_bytes),
    latency_bounds_ms: float8_array = status.map(|it| it.totals.latency_bounds_ms.clone()),
    latency_counts: int8_array = status.map(|it| it.totals.latency_counts.clone()),
}];

/// Each node with its status, or why it has given none.
fn each(
    answers: &Answers<NodeStatus>,
) -> impl Iterator<Item = (&Peer, Option<&NodeStatus>, Option<&String>)> {
    let all = answers.0.iter();
    all.map(|(peer, answer)| (peer, answer.as_ref().ok(), answer.as_ref().err()))
}
