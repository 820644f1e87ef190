//! `pg_cancel_backend` and `pg_terminate_backend`, for a session of any SQL node.
//!
//! The asking node finds the session by its pid, checks the privileges, and sends the signal with
//! the session's whole id. So it never hits a session other than the one that was checked.

use futures::future::BoxFuture;
use meridian_sql_executor::{ExecutionContext, WaitingFunction, declare};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::privileges::refusal;
use meridian_sql_ir::store::yield_now;
use meridian_sql_types::backends::Backend;
use meridian_sql_types::error::state;
use meridian_sql_types::roles::{Roles, SIGNAL_BACKEND};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};
use serde::{Deserialize, Serialize};

use super::gather::Asker;
use super::nodes::Status;
use super::{Answers, Monitor, Question, ask};
use crate::peers::Peer;

/// How often `pg_terminate_backend` polls whether the session has ended.
const POLL_MS: i64 = 50;

pub(super) static FUNCTIONS: &[WaitingFunction] = &[
    WaitingFunction {
        descriptor: declare("pg_cancel_backend", &[Oid::INT4], Oid::BOOL),
        call: |run, env, args| Box::pin(call(run, env, Kind::Cancel, args)),
    },
    WaitingFunction {
        descriptor: declare("pg_terminate_backend", &[Oid::INT4], Oid::BOOL).named(&["pid"]),
        call: |run, env, args| Box::pin(call(run, env, Kind::Terminate, args)),
    },
    WaitingFunction {
        descriptor: declare("pg_terminate_backend", &[Oid::INT4, Oid::INT8], Oid::BOOL)
            .named(&["pid", "timeout"]),
        call: |run, env, args| Box::pin(call(run, env, Kind::Terminate, args)),
    },
];

/// Asks a node which of its sessions have a pid, or use a database.
#[derive(Serialize, Deserialize)]
pub(super) enum Find {
    Pid(i32),
    Database(String),
}

/// A session that can be signalled.
#[derive(Serialize, Deserialize)]
pub(super) struct Target {
    session: u64,
    user: String,
}

impl Question for Find {
    const TOPIC: &'static str = "find sessions";
    type Answer = Vec<Target>;

    fn answer(self, node: &Monitor) -> Vec<Target> {
        let (backends, database) = match self {
            Self::Pid(pid) => (node.backends.with_pid(pid), None),
            Self::Database(name) => (node.backends.all(), Some(name)),
        };
        let states = backends.iter().map(|backend| backend.state());
        let found = states.filter(|state| database.as_ref().is_none_or(|name| *name == state.database));
        Vec::from_iter(found.map(|state| Target {
            session: state.session,
            user: state.user,
        }))
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Kind {
    Cancel,
    Terminate,
}

impl Kind {
    fn function(self) -> &'static str {
        match self {
            Self::Cancel => "pg_cancel_backend",
            Self::Terminate => "pg_terminate_backend",
        }
    }
}

/// Tells a node to signal sessions. It answers how many of them it has.
#[derive(Serialize, Deserialize)]
pub(super) struct Signal {
    kind: Kind,
    sessions: Vec<u64>,
}

impl Question for Signal {
    const TOPIC: &'static str = "signal";
    type Answer = usize;

    fn answer(self, node: &Monitor) -> usize {
        let send: fn(&Backend) = match self.kind {
            Kind::Cancel => Backend::cancel,
            Kind::Terminate => Backend::terminate,
        };
        let found = Vec::from_iter(self.sessions.iter().filter_map(|id| node.backends.get(*id)));
        for backend in &found {
            send(backend);
        }
        found.len()
    }
}

/// The node of a session may know its user better than the statement does: an open transaction can
/// keep its roles, and a node learns of new ones a moment later.
fn may_be_superuser(owner: &str, of_statement: &Roles, of_node: &Roles) -> bool {
    !of_statement.exists(owner) || of_statement.is_superuser(owner) || of_node.is_superuser(owner)
}

/// What a user lacks to signal the sessions of `owner`, in the words of PostgreSQL.
fn obstacle(context: &Context, kind: Kind, owner: &str) -> Option<String> {
    let (roles, user) = (&context.roles, &context.user);
    let (verb, object, done) = match kind {
        Kind::Cancel => ("cancel", "query", "canceled"),
        Kind::Terminate => ("terminate", "process", "terminated"),
    };
    match () {
        () if roles.is_superuser(user) => None,
        () if may_be_superuser(owner, roles, &context.directory.0.roles()) => {
            Some(format!("must be a superuser to {verb} superuser {object}"))
        }
        () if roles.has(user, owner) || roles.has(user, SIGNAL_BACKEND) => None,
        () => Some(format!(
            "must be a member of the role whose {object} is being {done} or member of {SIGNAL_BACKEND}"
        )),
    }
}

/// The one session with a pid. `None`: there is none. Fails with a warning if it cannot be told.
fn only_target(found: &Answers<Vec<Target>>, pid: i32) -> Result<Option<(&Peer, &Target)>, SqlError> {
    if let Some((silent, _)) = found.0.iter().find(|(_, answer)| answer.is_err()) {
        let what = format!(
            "PID {pid} was not signaled, because it may be on SQL node \"{}\"",
            silent.name
        );
        return Err(SqlError::new(state::WARNING, what).hint("Try again, or connect to that node."));
    }
    let mut all = found
        .iter()
        .flat_map(|(peer, targets)| targets.iter().map(move |target| (peer, target)));
    match (all.next(), all.next()) {
        (only, None) => Ok(only),
        (_, Some(_)) => {
            let what = format!("PID {pid} was not signaled, because several sessions have it");
            Err(SqlError::new(state::WARNING, what).hint("Try again when one of them has ended."))
        }
    }
}

async fn call(run: &ExecutionContext, env: &Env, kind: Kind, args: &[Datum]) -> SqlResult<Datum> {
    let pid = args
        .first()
        .and_then(Datum::as_int)
        .and_then(|pid| i32::try_from(pid).ok())
        .unwrap_or(0);
    let timeout_ms = args.get(1).and_then(Datum::as_int).unwrap_or(0);
    if timeout_ms < 0 {
        let what = "\"timeout\" must not be negative";
        return Err(SqlError::new(state::NUMERIC_VALUE_OUT_OF_RANGE, what));
    }
    let name = kind.function();
    let work = Box::pin(async move { signal(run, env, kind, pid, timeout_ms).await.map(Datum::Bool) });
    run.once(format!("{name}({pid})"), work).await
}

async fn signal(run: &ExecutionContext, env: &Env, kind: Kind, pid: i32, timeout_ms: i64) -> SqlResult<bool> {
    let asker = Asker::of(run, env)?;
    let found = asker.send(&Find::Pid(pid), asker.monitor.nodes_for(pid)).await?;
    let missing = || {
        SqlError::new(
            state::WARNING,
            format!("PID {pid} is not a PostgreSQL backend process"),
        )
    };
    let (peer, target) = match only_target(&found, pid) {
        Ok(Some(only)) => only,
        Ok(None) => {
            // The pids of an older release do not tell their node, which cannot be asked either.
            let nodes = ask(run, env, &Status {}).await?;
            asker.warn(match nodes.iter().count() == nodes.0.len() {
                true => missing(),
                false => missing().detail("Not all SQL nodes have answered."),
            });
            return Ok(false);
        }
        Err(warning) => {
            asker.warn(warning);
            return Ok(false);
        }
    };
    if let Some(what) = obstacle(&env.context, kind, &target.user) {
        return Err(refusal(&env.context, what));
    }
    // The audit log comes first, because the signal may end this very statement.
    let line = format!("{}({pid}) -- a session of {}", kind.function(), target.user);
    env.context.changed(&line);
    let sessions = vec![target.session];
    let sent = asker.send(&Signal { kind, sessions }, vec![peer.clone()]).await?;
    // A session that has signalled itself notices that here.
    yield_now().await;
    let count = sent.iter().next().map(|(_, count)| *count);
    match count {
        None => Ok(false),
        Some(0) => {
            asker.warn(missing());
            Ok(false)
        }
        Some(_) if timeout_ms == 0 => Ok(true),
        Some(_) => wait_for_end(run, &asker, (peer, pid, target.session), timeout_ms).await,
    }
}

async fn wait_for_end(
    run: &ExecutionContext,
    asker: &Asker<'_>,
    (peer, pid, session): (&Peer, i32, u64),
    timeout_ms: i64,
) -> SqlResult<bool> {
    let began = (asker.monitor.clock)();
    loop {
        let found = asker.send(&Find::Pid(pid), vec![peer.clone()]).await?;
        let has_it = |targets: &[Target]| targets.iter().any(|target| target.session == session);
        let is_there = found.iter().next().map(|(_, targets)| has_it(targets));
        let left_ms = timeout_ms.saturating_sub(((asker.monitor.clock)() - began) / 1_000);
        match is_there {
            None => return Ok(false),
            Some(false) => return Ok(true),
            Some(true) if left_ms > 0 => run.session.store.sleep(left_ms.min(POLL_MS).unsigned_abs()).await,
            Some(true) => {
                let unit = if timeout_ms == 1 {
                    "millisecond"
                } else {
                    "milliseconds"
                };
                let what = format!("backend with PID {pid} did not terminate within {timeout_ms} {unit}");
                asker.warn(SqlError::new(state::WARNING, what));
                return Ok(false);
            }
        }
    }
}

impl Monitor {
    /// DROP DATABASE … FORCE. If `drop` has dropped it, terminates those of its sessions that the
    /// user may signal.
    pub fn drop_by_force<'a>(
        &'a self,
        context: &'a Context,
        database: &'a str,
        drop: BoxFuture<'a, SqlResult<bool>>,
    ) -> BoxFuture<'a, SqlResult<bool>> {
        Box::pin(async move {
            let asker = Asker::without_run(self, context);
            // Afterwards, the name may be that of a new database.
            let found = asker
                .send(&Find::Database(database.to_owned()), self.nodes())
                .await?;
            if !drop.await? {
                return Ok(false);
            }
            let (kind, mut nodes, mut sessions) = (Kind::Terminate, Vec::new(), Vec::new());
            for (peer, targets) in found.iter().filter(|(_, targets)| !targets.is_empty()) {
                let allowed = targets
                    .iter()
                    .filter(|target| obstacle(context, kind, &target.user).is_none());
                sessions.extend(allowed.map(|target| target.session));
                nodes.push(peer.clone());
            }
            asker.send(&Signal { kind, sessions }, nodes).await?;
            Ok(true)
        })
    }
}

#[cfg(test)]
mod tests {
    use meridian_sql_types::roles::Role;

    use super::*;

    #[test]
    fn new_and_newly_promoted_users_count_as_superusers() {
        let role = |name: &str, is_superuser| Role {
            name: name.to_owned(),
            is_superuser,
            ..Role::default()
        };
        let of_statement = Roles::new([role("ann", false), role("promoted", false), role("boss", true)]);
        let of_node = Roles::new([role("ann", false), role("promoted", true), role("boss", true)]);
        let owners = ["ann", "promoted", "boss", "new"];
        let found = owners.map(|owner| may_be_superuser(owner, &of_statement, &of_node));
        assert_eq!(found, [false, true, true, true]);
    }

    #[test]
    fn a_pid_is_signalled_only_if_it_surely_means_one_session() {
        // For each node that can have the pid: the ids of its sessions, unless it is silent.
        let chosen = |nodes: &[Option<Vec<u64>>]| {
            let target = |session| Target {
                session,
                user: String::new(),
            };
            let answers = nodes.iter().enumerate().map(|(index, sessions)| {
                let peer = Peer {
                    name: index.to_string(),
                    region: String::new(),
                };
                let targets = sessions
                    .clone()
                    .map(|ids| Vec::from_iter(ids.into_iter().map(target)));
                (peer, targets.ok_or_else(String::new))
            });
            match only_target(&Answers(answers.collect()), 7) {
                Ok(Some((peer, target))) => format!("{} on {}", target.session, peer.name),
                Ok(None) => "none".to_owned(),
                Err(warning) => warning.message.clone(),
            }
        };
        assert_eq!(chosen(&[Some(vec![]), Some(vec![9])]), "9 on 1");
        assert_eq!(chosen(&[Some(vec![]), Some(vec![])]), "none");
        assert!(chosen(&[Some(vec![8]), Some(vec![9])]).contains("several sessions"));
        assert!(chosen(&[Some(vec![8]), None]).contains("may be on SQL node \"1\""));
    }
}
