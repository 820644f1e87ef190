//! Scatter-gather: asks all SQL nodes in parallel. A node that does not answer gives a warning,
//! never an error.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, ready, try_join_all};
use meridian_sql_executor::{ExecutionContext, StatisticsSnapshot, WaitingFunction, declare, void};
use meridian_sql_ir::expr::Env;
use meridian_sql_types::error::state;
use meridian_sql_types::memory::Held;
use meridian_sql_types::session::Notice;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};
use parking_lot::Mutex;

use super::{Envelope, Monitor, Question};
use crate::peers::Peer;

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
    run: &ExecutionContext,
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
            let asker = Asker::of(run, env)?;
            let (nodes, held) = (asker.monitor.nodes(), Mutex::new(run.memory.hold()));
            let replies = asker.exchange(question.clone(), nodes, Some(&held)).await?;
            let held = held.into_inner();
            let answers: Arc<dyn Any + Send + Sync> = Arc::new(asker.decode::<Q>(replies));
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

/// Tells all nodes to change their statistics. Call it within [`ExecutionContext::once`].
pub(crate) async fn tell<Q: Question>(
    run: &ExecutionContext,
    env: &Env,
    command: &Q,
) -> SqlResult<Answers<Q::Answer>> {
    let asker = Asker::of(run, env)?;
    let answers = asker.send(command, asker.monitor.nodes()).await;
    run.statistics_snapshot().answers.clear();
    answers
}

pub(super) fn encode<Q: Question>(question: &Q) -> SqlResult<Bytes> {
    let topic = Q::TOPIC.to_owned();
    let text =
        serde_json::to_value(question).and_then(|question| serde_json::to_vec(&Envelope { topic, question }));
    text.map(Bytes::from)
        .map_err(|error| SqlError::internal(format!("a question cannot be written: {error}")))
}

/// A statement that asks.
pub(super) struct Asker<'a> {
    pub(super) monitor: &'a Monitor,
    context: &'a Context,
    /// Remembers the nodes that are silent.
    run: Option<&'a ExecutionContext>,
}

impl<'a> Asker<'a> {
    pub(super) fn of(run: &'a ExecutionContext, env: &'a Env) -> SqlResult<Self> {
        Ok(Self {
            run: Some(run),
            ..Self::without_run(Monitor::of(run)?, &env.context)
        })
    }

    pub(super) fn without_run(monitor: &'a Monitor, context: &'a Context) -> Self {
        Self {
            monitor,
            context,
            run: None,
        }
    }
}

impl Asker<'_> {
    /// Sends a question to these nodes now.
    pub(super) async fn send<Q: Question>(
        &self,
        question: &Q,
        nodes: Vec<Peer>,
    ) -> SqlResult<Answers<Q::Answer>> {
        let question = encode(question)?;
        let replies = self.exchange(question, nodes, None).await?;
        Ok(self.decode::<Q>(replies))
    }

    fn decode<Q: Question>(&self, replies: Answers<Bytes>) -> Answers<Q::Answer> {
        let mut all = Vec::new();
        for (peer, reply) in replies.0 {
            let answer = reply.and_then(|reply| {
                let read = serde_json::from_slice::<Result<Q::Answer, String>>(&reply);
                let answer = read.unwrap_or_else(|error| Err(format!("its answer cannot be read: {error}")));
                answer.inspect_err(|why| self.warn(no_answer(&peer, why)))
            });
            all.push((peer, answer));
        }
        Answers(all)
    }

    /// `held` counts each reply when it arrives, because the others may take seconds.
    fn exchange<'b>(
        &'b self,
        question: Bytes,
        nodes: Vec<Peer>,
        held: Option<&'b Mutex<Held>>,
    ) -> BoxFuture<'b, SqlResult<Answers<Bytes>>> {
        Box::pin(async move {
            let mut calls = Vec::new();
            for peer in &nodes {
                calls.push(self.counted_call(peer, question.clone(), held));
            }
            let replies = try_join_all(calls).await?;
            Ok(Answers(nodes.into_iter().zip(replies).collect()))
        })
    }

    async fn counted_call(
        &self,
        peer: &Peer,
        question: Bytes,
        held: Option<&Mutex<Held>>,
    ) -> SqlResult<Result<Bytes, String>> {
        let reply = self.call(peer, question).await;
        if let (Some(held), Ok(reply)) = (held, &reply) {
            held.lock().add(reply.len())?;
        }
        Ok(reply)
    }

    async fn call(&self, peer: &Peer, question: Bytes) -> Result<Bytes, String> {
        let peers = match &self.monitor.peers {
            Some(peers) if *peer != peers.own() => peers,
            _ => return Ok(self.monitor.answer(&question)),
        };
        if let Some(why) = self.silence_of(peer) {
            return Err(why);
        }
        let reply = peers.ask(peer, question).await;
        reply.inspect_err(|why| self.note_silence(peer, why))
    }

    fn silence_of(&self, peer: &Peer) -> Option<String> {
        self.run?.statistics_snapshot().silent.get(&peer.name).cloned()
    }

    fn note_silence(&self, peer: &Peer, why: &str) {
        let note = |run: &ExecutionContext| {
            run.statistics_snapshot()
                .silent
                .insert(peer.name.clone(), why.to_owned())
        };
        if self.run.and_then(note).is_none() {
            self.warn(no_answer(peer, why));
        }
    }

    /// Warns the client, unless it has been warned in the first run of its transaction.
    pub(super) fn warn(&self, error: SqlError) {
        if !self.run.is_some_and(|run| run.is_repeated) {
            self.context.objects.notify(Notice::warning(error));
        }
    }
}

fn no_answer(Peer { name, region }: &Peer, why: &str) -> SqlError {
    let what = format!("SQL node \"{name}\" in region \"{region}\" did not answer: {why}");
    SqlError::new(state::WARNING, what)
        .detail("This statement leaves out the sessions and the statistics of that node.")
        .hint("See meridian.sql_nodes. If the node is gone for good, decommission it.")
}
