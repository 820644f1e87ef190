//! `meridian.jobs`: the background jobs of all SQL nodes. It has rows only for `pg_read_all_stats`.
//! An error may quote the rows of any table, so only superusers see its text.

use meridian_sql_ir::expr::Env;
use meridian_sql_ir::system::{MERIDIAN, Relation};
use meridian_sql_jobs::Status;
use meridian_sql_pg_catalog::declare::relation;
use meridian_sql_types::Datum;
use meridian_sql_types::roles::READ_ALL_STATS;
use serde::{Deserialize, Serialize};

use super::{Answers, Monitor, Question, ask};
use crate::peers::Peer;

/// Asks a node for its jobs.
#[derive(Serialize, Deserialize)]
pub(super) struct List {}

impl Question for List {
    const TOPIC: &'static str = "jobs";
    type Answer = Vec<Status>;

    fn answer(self, node: &Monitor) -> Vec<Status> {
        let now = (node.clock)();
        node.jobs.all().iter().map(|job| job.status(now)).collect()
    }
}

pub(crate) static RELATIONS: &[Relation] = &[relation! {
    MERIDIAN.jobs = 13_912;
    async |run, env| let answers = ask(run, env, &List {}).await?;
    for (peer, status, error) in each(&answers, env);
    node: text = &peer.name,
    job: text = &status.job,
    object: text = status.object.as_ref(),
    state: text = &status.state,
    started_at: timestamptz = status.started_at.map(Datum::TimestampTz),
    done: int8 = status.progress.map(|(done, _)| done),
    total: int8 = status.progress.and_then(|(_, total)| total),
    runs: int8 = status.runs,
    failures: int8 = status.failures,
    failing_since: timestamptz = status.failing_since.map(Datum::TimestampTz),
    last_error_at: timestamptz = status.last_error.as_ref().map(|(at, _)| Datum::TimestampTz(*at)),
    last_error: text = error,
}];

/// The jobs that the user may see, each with its last error if the user may see that too.
fn each<'a>(
    answers: &'a Answers<Vec<Status>>,
    env: &Env,
) -> impl Iterator<Item = (&'a Peer, &'a Status, Option<&'a String>)> {
    let context = &env.context;
    let is_superuser = context.roles.is_superuser(&context.user);
    let sees_jobs = is_superuser || context.roles.has(&context.user, READ_ALL_STATS);
    let visible = answers.iter().filter(move |_| sees_jobs);
    visible.flat_map(move |(peer, jobs)| {
        jobs.iter().map(move |status| {
            let error = status.last_error.as_ref().filter(|_| is_superuser);
            (peer, status, error.map(|(_, text)| text))
        })
    })
}
