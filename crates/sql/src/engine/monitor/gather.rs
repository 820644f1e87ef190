//! Asks all SQL nodes at once. A node that does not answer gives a warning, never an error.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all, ready};
use meridian_sql_executor::{Run, StatisticsSnapshot, WaitingFunction, declare, void};
use meridian_sql_ir::expr::Env;
use meridian_sql_types::error::state;
use meridian_sql_types::peers::Peer;
use meridian_sql_types::session::Notice;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::{Envelope, Monitor, Question};

pub(super) static FUNCTIONS: &[WaitingFunction] = &[WaitingFunction {
    descriptor: declare("pg_stat_clear_snapshot", &[], Oid::VOID),
    call: |run, _, _| {
        *run.statistics_snapshot() = StatisticsSnapshot::default();
        Box::pin(ready(Ok(void())))
    },
}];

/// The answer of each SQL node, or why there is none, in the order of their names.
pub(crate) struct Answers<A>(pub(crate) Vec<(Peer, Result<A, String>)>);

impl<A> Answers<A> {
    /// Those of the nodes that have answered.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Peer, &A)> {
        let all = self.0.iter();
        all.filter_map(|(peer, answer)| Some((peer, answer.as_ref().ok()?)))
    }
}

/// What all nodes answer. A client's statement asks each question once, until it calls [`tell`] or
/// `pg_stat_clear_snapshot`.
pub(crate) async fn ask<Q: Question>(
    run: &Run,
    env: &Env,
    question: &Q,
) -> SqlResult<Arc<Answers<Q::Answer>>> {
    let question = encode(question)?;
    let known = run
        .statistics_snapshot()
        .answers
        .get(&question)
        .map(|known| known.0.clone());
    let answers = match known {
        Some(answers) => answers,
        None => {
            let replies = exchange(run, env, question.clone(), None).await?;
            let mut held = run.memory.hold();
            held.add(replies.iter().map(|(_, reply)| reply.len()).sum())?;
            let answers: Arc<dyn Any + Send + Sync> = Arc::new(decode::<Q>(run, env, replies));
            // Another scan of the statement may have asked meanwhile.
            let mut snapshot = run.statistics_snapshot();
            snapshot
                .answers
                .entry(question)
                .or_insert((answers, held))
                .0
                .clone()
        }
    };
    answers
        .downcast()
        .map_err(|_| SqlError::internal("two questions have the same topic"))
}

/// Tells all nodes to change their statistics. Call it within [`Run::once`].
pub(crate) async fn tell<Q: Question>(run: &Run, env: &Env, command: &Q) -> SqlResult<Answers<Q::Answer>> {
    let answers = send(run, env, command, None).await;
    run.statistics_snapshot().answers.clear();
    answers
}

/// Sends a question now, to one node or to all.
pub(super) async fn send<Q: Question>(
    run: &Run,
    env: &Env,
    question: &Q,
    only: Option<&Peer>,
) -> SqlResult<Answers<Q::Answer>> {
    let replies = exchange(run, env, encode(question)?, only).await?;
    Ok(decode::<Q>(run, env, replies))
}

fn encode<Q: Question>(question: &Q) -> SqlResult<Bytes> {
    let topic = Q::TOPIC.to_owned();
    let text =
        serde_json::to_value(question).and_then(|question| serde_json::to_vec(&Envelope { topic, question }));
    text.map(Bytes::from)
        .map_err(|error| SqlError::internal(format!("a question cannot be written: {error}")))
}

fn decode<Q: Question>(run: &Run, env: &Env, replies: Answers<Bytes>) -> Answers<Q::Answer> {
    let mut all = Vec::new();
    for (peer, reply) in replies.0 {
        let answer = reply.and_then(|reply| {
            let read = serde_json::from_slice::<Result<Q::Answer, String>>(&reply);
            let answer = read.unwrap_or_else(|error| Err(format!("its answer cannot be read: {error}")));
            answer.inspect_err(|why| warn(run, env, &peer, why))
        });
        all.push((peer, answer));
    }
    Answers(all)
}

fn exchange<'a>(
    run: &'a Run,
    env: &'a Env,
    question: Bytes,
    only: Option<&'a Peer>,
) -> BoxFuture<'a, SqlResult<Answers<Bytes>>> {
    Box::pin(async move {
        let monitor = Monitor::of(run)?;
        let mut nodes = monitor
            .peers
            .as_ref()
            .map(|peers| peers.others())
            .unwrap_or_default();
        nodes.push(monitor.own());
        nodes.retain(|peer| only.is_none_or(|only| only == peer));
        nodes.sort();
        let mut calls = Vec::new();
        for peer in &nodes {
            calls.push(call(run, env, monitor, peer, question.clone()));
        }
        let replies = join_all(calls).await;
        Ok(Answers(nodes.into_iter().zip(replies).collect()))
    })
}

async fn call(
    run: &Run,
    env: &Env,
    monitor: &Monitor,
    peer: &Peer,
    question: Bytes,
) -> Result<Bytes, String> {
    let Some(peers) = monitor.peers.as_deref().filter(|_| *peer != monitor.own()) else {
        return Ok(monitor.answer(&question));
    };
    let silence = run.statistics_snapshot().silent.get(&peer.name).cloned();
    if let Some(why) = silence {
        return Err(why);
    }
    let reply = peers.ask(peer, question).await;
    if let Err(why) = &reply {
        let known = run
            .statistics_snapshot()
            .silent
            .insert(peer.name.clone(), why.clone());
        if known.is_none() {
            warn(run, env, peer, why);
        }
    }
    reply
}

fn warn(run: &Run, env: &Env, Peer { name, region }: &Peer, why: &str) {
    if run.is_repeated {
        return;
    }
    let what = format!("SQL node \"{name}\" in region \"{region}\" did not answer: {why}");
    env.context.objects.notify(Notice {
        severity: "WARNING",
        error: SqlError::new(state::WARNING, what)
            .detail("This statement leaves out the sessions and the statistics of that node.")
            .hint("See meridian.sql_nodes. If the node is gone for good, decommission it."),
    });
}
