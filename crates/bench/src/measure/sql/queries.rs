//! Times one query on all systems, which take turns run by run, and compares what they return.

use std::time::{Duration, Instant};

use tokio::time::timeout;

use super::scripts::{Answer, answers, connect, expand};
use crate::error::Result;
use crate::system::{SqlSession, System, SystemKind, message_of};
use crate::workload::sql::Block;

/// How much longer than its `statement_timeout` a server may take to give up.
const GRACE: Duration = Duration::from_secs(5);

/// The times of a query's runs on one system, or why it failed there.
pub type Timed = Result<Vec<Duration>, String>;

/// How long and how often a query runs on each system.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// A run that takes longer has failed.
    pub time: Duration,
    /// The maximum number of runs.
    pub runs: usize,
}

/// A query on one system.
struct Runner {
    kind: SystemKind,
    session: SqlSession,
    statements: Vec<String>,
    timed: Timed,
}

/// Times a query on each system. An error, a timeout and an answer other than
/// PostgreSQL's are failures. Without PostgreSQL, all answers must equal the first.
///
/// # Errors
/// A system does not accept a connection.
pub async fn time_query(
    systems: &[Box<dyn System>],
    schema: &str,
    query: &Block,
    limits: Limits,
) -> Result<Vec<(SystemKind, Timed)>> {
    let mut runners = Vec::new();
    for system in systems {
        runners.push(Runner::new(system.as_ref(), schema, query, limits.time).await?);
    }
    runners.sort_by_key(|runner| runner.kind != SystemKind::Postgres);
    let mut expected = None;
    while runners.iter().any(|runner| runner.needs_more(limits)) {
        for runner in runners.iter_mut().filter(|runner| runner.needs_more(limits)) {
            let run = timeout(limits.time + GRACE, runner.run(&mut expected)).await;
            let run = run.unwrap_or_else(|_| Err("no answer, not even after the timeout".to_owned()));
            match (run, &mut runner.timed) {
                (Ok(time), Ok(times)) => times.push(time),
                (Ok(_), Err(_)) => {}
                (Err(why), timed) => *timed = Err(why),
            }
        }
    }
    let timed = runners.into_iter().map(|runner| (runner.kind, runner.timed));
    Ok(timed.collect())
}

impl Runner {
    /// Each query gets a new session, so that a failure leaves nothing behind for the next one.
    async fn new(system: &dyn System, schema: &str, query: &Block, limit: Duration) -> Result<Self> {
        let session = connect(system, schema).await?;
        let set_limit = format!("SET statement_timeout = {}", limit.as_millis().max(1));
        session.query_first(&set_limit).await?;
        let (statements, timed) = match prepare(&session, query).await {
            Ok(statements) => (statements, Ok(Vec::new())),
            Err(why) => (Vec::new(), Err(why)),
        };
        Ok(Self {
            kind: system.kind(),
            session,
            statements,
            timed,
        })
    }

    fn needs_more(&self, limits: Limits) -> bool {
        self.timed
            .as_ref()
            .is_ok_and(|times| times.len() < limits.runs && !is_enough(times))
    }

    /// Runs the query once. The first answer of all becomes the expected one.
    async fn run(&self, expected: &mut Option<Vec<Answer>>) -> Result<Duration, String> {
        let mut messages = Vec::new();
        let begin = Instant::now();
        for statement in &self.statements {
            let answer = self.session.client.simple_query(statement).await;
            messages.extend(answer.map_err(|error| message_of(&error))?);
        }
        let time = begin.elapsed();
        let found = answers(&messages);
        let expected = expected.get_or_insert_with(|| found.clone());
        difference(expected, &found).map_or(Ok(time), Err)
    }
}

/// Runs what is not timed, `PREPARE` and the queries of `\gexec`, and returns the rest.
async fn prepare(session: &SqlSession, query: &Block) -> Result<Vec<String>, String> {
    let mut timed = Vec::new();
    for step in &query.steps {
        for statement in expand(session, step).await? {
            if statement.starts_with("prepare ") {
                let prepared = session.client.batch_execute(&statement).await;
                prepared.map_err(|error| message_of(&error))?;
            } else {
                timed.push(statement);
            }
        }
    }
    Ok(timed)
}

/// Quick queries run often, because their times vary most. A very slow one runs only once.
fn is_enough(times: &[Duration]) -> bool {
    let total: Duration = times.iter().sum();
    (times.len() >= 5 && total.as_millis() >= 200) || total.as_secs() >= 2
}

/// Describes the first line that differs.
fn difference(expected: &[Answer], found: &[Answer]) -> Option<String> {
    let line = (0..expected.len().max(found.len())).find(|line| expected.get(*line) != found.get(*line))?;
    let show = |answers: &[Answer]| match answers.get(line) {
        Some(Answer::Row(values)) => {
            let values = values.iter().map(|value| value.as_deref().unwrap_or("NULL"));
            format!("({})", values.collect::<Vec<_>>().join(", "))
        }
        Some(Answer::Count(count)) => format!("the end after {count} rows"),
        None => "nothing".to_owned(),
    };
    Some(format!(
        "wrong answer: {} instead of {}",
        show(found),
        show(expected)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_order_and_counts_are_compared() {
        let (one, null) = (Answer::Row(vec![Some("1".to_owned())]), Answer::Row(vec![None]));
        let expected = [one.clone(), null.clone(), Answer::Count(2)];
        assert_eq!(difference(&expected, &expected), None);
        assert_eq!(
            difference(&expected, &[null, one.clone(), Answer::Count(2)]).unwrap(),
            "wrong answer: (NULL) instead of (1)"
        );
        assert_eq!(
            difference(&expected, &[one, Answer::Count(1)]).unwrap(),
            "wrong answer: the end after 1 rows instead of (NULL)"
        );
        assert!(difference(&[Answer::Count(10)], &[Answer::Count(9)]).is_some());
    }
}
