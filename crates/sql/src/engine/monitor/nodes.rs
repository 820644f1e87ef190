//! `meridian.sql_nodes`: a row for each SQL node, whether it answers or not. Everyone may read it.

use meridian_sql_ir::system::{MERIDIAN, Relation};
use meridian_sql_types::Datum;
use meridian_sql_types::peers::Peer;
use serde::{Deserialize, Serialize};

use super::{Answers, Monitor, Question, ask};
use crate::system::declare::relation;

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
}];

/// Each node with its status, or why it has given none.
fn each(
    answers: &Answers<NodeStatus>,
) -> impl Iterator<Item = (&Peer, Option<&NodeStatus>, Option<&String>)> {
    let all = answers.0.iter();
    all.map(|(peer, answer)| (peer, answer.as_ref().ok(), answer.as_ref().err()))
}
