//! The sessions of all SQL nodes: `pg_stat_activity`, `meridian.sessions` and `pg_stat_ssl`.

use meridian_sql_ir::catalog::PG_CATALOG;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::privileges::inquiry::role_oid;
use meridian_sql_ir::system::{MERIDIAN, Relation};
use meridian_sql_parser::{Options, without_passwords};
use meridian_sql_pg_catalog::declare::{NULL, relation};
use meridian_sql_types::backends::{Backend, QUERY_BYTES, Ssl, WaitEvent};
use meridian_sql_types::context::backend_pid;
use meridian_sql_types::roles::READ_ALL_STATS;
use meridian_sql_types::session::TransactionStatus;
use meridian_sql_types::types::text;
use meridian_sql_types::{Datum, Oid};
use serde::{Deserialize, Serialize};

use super::{Answers, Monitor, Question, ask};
use crate::peers::Peer;

/// Asks a node for its sessions.
#[derive(Serialize, Deserialize)]
pub(super) struct Sessions {}

/// What everyone may know about a session.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Session {
    pid: i32,
    database_oid: Oid,
    database: String,
    user: String,
    application: String,
    activity: Activity,
}

/// What takes the privileges of its user, or of `pg_read_all_stats`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Activity {
    kind: String,
    address: String,
    port: Option<u16>,
    ssl: Option<Ssl>,
    began: i64,
    transaction_began: Option<i64>,
    query_began: Option<i64>,
    changed: i64,
    /// With its type before it.
    wait_event: Option<(String, String)>,
    state: String,
    query_id: Option<i64>,
    query: String,
}

impl Question for Sessions {
    const TOPIC: &'static str = "sessions";
    type Answer = Vec<Session>;

    fn answer(self, node: &Monitor) -> Vec<Session> {
        node.backends
            .all()
            .iter()
            .map(|backend| describe(backend))
            .collect()
    }
}

fn describe(backend: &Backend) -> Session {
    let found = backend.state();
    let is_tracked = found.is_tracked;
    let wait_event = match found.waits {
        Some(_) => Some(("Client", "ClientRead")),
        None => backend.wait_event().map(WaitEvent::names),
    };
    let state = match found.waits {
        _ if !is_tracked => "disabled",
        None => "active",
        Some(TransactionStatus::Idle) => "idle",
        Some(TransactionStatus::Open) => "idle in transaction",
        Some(TransactionStatus::Failed) => "idle in transaction (aborted)",
    };
    let is_walsender = backend.wal_sender().is_some();
    let kind = if is_walsender {
        "walsender"
    } else {
        "client backend"
    };
    let query = if is_tracked { found.query.as_str() } else { "" };
    Session {
        pid: backend_pid(found.session),
        activity: Activity {
            kind: kind.to_owned(),
            query: shown_query(query, found.query_has_escapes),
            address: found.address,
            port: found.port,
            ssl: found.ssl.as_deref().cloned(),
            began: found.began,
            transaction_began: found.transaction_began.filter(|_| is_tracked),
            query_began: found.query_began.filter(|_| is_tracked),
            changed: found.changed,
            wait_event: wait_event.map(|(kind, event)| (kind.to_owned(), event.to_owned())),
            state: state.to_owned(),
            query_id: found.query_id.filter(|_| is_tracked),
        },
        database_oid: found.database_oid,
        database: found.database,
        user: found.user,
        application: found.application,
    }
}

/// The text without passwords. Control characters go too: JSON has six bytes for each, with which
/// one user could make the answer too long.
fn shown_query(text: &str, has_escapes: bool) -> String {
    let options = Options {
        standard_conforming_strings: !has_escapes,
        ..Options::default()
    };
    let is_unprintable = |c: char| c.is_ascii_control() && !c.is_ascii_whitespace();
    without_passwords(text, options, QUERY_BYTES).replace(is_unprintable, "?")
}

/// The columns of `pg_stat_activity`, after further ones about the node.
macro_rules! activity {
    ($schema:ident . $name:ident = $oid:expr; |$node:ident| $($column:ident = $value:expr),*) => {
        relation! {
            $schema.$name = $oid;
            async |run, env| let answers = ask(run, env, &Sessions {}).await?;
            for ($node, session, shown) in each(&answers, env);
            $($column: text = $value,)*
            datid: oid = session.database_oid,
            datname: name = &session.database,
            pid: int4 = session.pid,
            leader_pid: int4 = NULL,
            usesysid: oid = role_oid(&env.context, &session.user),
            usename: name = &session.user,
            application_name: text = &session.application,
            client_addr: inet = shown.and_then(|it| parsed(&it.address, Oid::INET, env)),
            client_hostname: text = NULL,
            client_port: int4 = shown.and_then(|it| it.port).map(i32::from),
            backend_start: timestamptz = shown.map(|it| Datum::TimestampTz(it.began)),
            xact_start: timestamptz = shown.and_then(|it| it.transaction_began).map(Datum::TimestampTz),
            query_start: timestamptz = shown.and_then(|it| it.query_began).map(Datum::TimestampTz),
            state_change: timestamptz = shown.map(|it| Datum::TimestampTz(it.changed)),
            wait_event_type: text = shown.and_then(|it| it.wait_event.as_ref()).map(|names| &names.0),
            wait_event: text = shown.and_then(|it| it.wait_event.as_ref()).map(|names| &names.1),
            state: text = shown.map(|it| &it.state),
            backend_xid: xid = NULL,
            backend_xmin: xid = NULL,
            query_id: int8 = shown.and_then(|it| it.query_id),
            query: text = shown.map_or("<insufficient privilege>", |it| it.query.as_str()),
            backend_type: text = shown.map(|it| &it.kind),
        }
    };
}

pub(crate) static RELATIONS: &[Relation] = &[
    activity!(PG_CATALOG.pg_stat_activity = 12222; |_peer|),
    activity!(MERIDIAN.sessions = 13_911; |peer| node = &peer.name, region = &peer.region),
    relation! {
        PG_CATALOG.pg_stat_ssl = 12249;
        async |run, env| let answers = ask(run, env, &Sessions {}).await?;
        for (pid, ssl) in connections(&answers, env);
        pid: int4 = pid,
        ssl: bool = ssl.is_some(),
        version: text = ssl.map(|it| &it.version),
        cipher: text = ssl.map(|it| &it.cipher),
        bits: int4 = ssl.map(|it| it.bits),
        client_dn: text = ssl.and_then(|it| it.client_dn.as_ref()),
        client_serial: numeric = ssl.and_then(|it| parsed(it.client_serial.as_ref()?, Oid::NUMERIC, env)),
        issuer_dn: text = ssl.and_then(|it| it.issuer_dn.as_ref()),
    },
];

/// Each session with its node, and with its activity if the user may see that.
fn each<'a>(
    answers: &'a Answers<Vec<Session>>,
    env: &Env,
) -> Vec<(&'a Peer, &'a Session, Option<&'a Activity>)> {
    let (roles, user) = (&env.context.roles, &env.context.user);
    let sees_all = roles.is_superuser(user) || roles.has(user, READ_ALL_STATS);
    let mut all = Vec::new();
    for (peer, sessions) in answers.iter() {
        for session in sessions {
            let is_shown = sees_all || roles.has(user, &session.user);
            all.push((peer, session, is_shown.then_some(&session.activity)));
        }
    }
    all
}

/// The pid and the encryption of each connection over the network that the user may see.
fn connections<'a>(answers: &'a Answers<Vec<Session>>, env: &Env) -> Vec<(i32, Option<&'a Ssl>)> {
    let all = each(answers, env).into_iter().filter_map(|(_, session, shown)| {
        let activity = shown.filter(|activity| activity.port.is_some())?;
        Some((session.pid, activity.ssl.as_ref()))
    });
    all.collect()
}

fn parsed(value: &str, ty: Oid, env: &Env) -> Option<Datum> {
    text::parse(value, ty.into(), &env.context).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_hidden_in_cut_texts_and_with_either_kind_of_strings() {
        assert_eq!(
            shown_query("ALTER ROLE a PASSWORD 'secret'", false),
            "ALTER ROLE a PASSWORD ?"
        );
        let cut = shown_query("ALTER ROLE a PASSWORD 'sec", false);
        assert!(!cut.contains("sec"), "{cut}");
        assert_eq!(
            shown_query(r"ALTER ROLE a PASSWORD 'it\'s secret'", true),
            "ALTER ROLE a PASSWORD ?"
        );
        assert_eq!(shown_query("SELECT\n'a\u{1}'", false), "SELECT\n'a?'");
    }
}
