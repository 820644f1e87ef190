//! `pg_stat_replication`: the replication connections of all nodes. As in PostgreSQL, everyone sees
//! that they exist, and only `pg_read_all_stats` how far they have come.

use meridian_sql_ir::catalog::PG_CATALOG;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::privileges::inquiry::role_oid;
use meridian_sql_ir::system::Relation;
use meridian_sql_pg_catalog::declare::{NULL, relation};
use meridian_sql_types::context::backend_pid;
use meridian_sql_types::roles::READ_ALL_STATS;
use meridian_sql_types::session::{StandbyStatus, WalSender};
use meridian_sql_types::types::datetime::calendar::UNIX_EPOCH_MICROS;
use meridian_sql_types::types::text;
use meridian_sql_types::value::Interval;
use meridian_sql_types::{Datum, Oid};
use serde::{Deserialize, Serialize};

use super::{Answers, Monitor, Question, ask};

/// Asks a node for its replication connections.
#[derive(Serialize, Deserialize)]
pub(super) struct Senders {}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Connection {
    pid: i32,
    user: String,
    application: String,
    address: String,
    port: Option<u16>,
    began: i64,
    sender: WalSender,
}

impl Question for Senders {
    const TOPIC: &'static str = "replication";
    type Answer = Vec<Connection>;

    fn answer(self, node: &Monitor) -> Vec<Connection> {
        let all = node.backends.all().into_iter().filter_map(|backend| {
            let sender = (*backend.wal_sender())?;
            let state = backend.state();
            Some(Connection {
                pid: backend_pid(state.session),
                user: state.user,
                application: state.application,
                address: state.address,
                port: state.port,
                began: state.began,
                sender,
            })
        });
        all.collect()
    }
}

pub(crate) static RELATIONS: &[Relation] = &[relation! {
    PG_CATALOG.pg_stat_replication = 12227;
    async |run, env| let answers = ask(run, env, &Senders {}).await?;
    for (connection, own, sender) in each(&answers, env);
    pid: int4 = connection.pid,
    usesysid: oid = role_oid(&env.context, &connection.user),
    usename: name = &connection.user,
    application_name: text = &connection.application,
    client_addr: inet = own.and_then(|it| text::parse(&it.address, Oid::INET.into(), &env.context).ok()),
    client_hostname: text = NULL,
    client_port: int4 = own.and_then(|it| it.port).map(i32::from),
    backend_start: timestamptz = own.map(|it| Datum::TimestampTz(it.began)),
    backend_xmin: xid = NULL,
    state: text = sender.map(|it| if it.is_streaming { "streaming" } else { "startup" }),
    sent_lsn: pg_lsn = sender.and_then(|it| lsn(it.sent)),
    write_lsn: pg_lsn = lsn(status(sender).written),
    flush_lsn: pg_lsn = lsn(status(sender).flushed),
    replay_lsn: pg_lsn = lsn(status(sender).applied),
    write_lag: interval = lags(sender)[0],
    flush_lag: interval = lags(sender)[1],
    replay_lag: interval = lags(sender)[2],
    sync_priority: int4 = sender.map(|_| 0_i32),
    sync_state: text = sender.map(|_| "async"),
    reply_time: timestamptz = sender.and_then(|it| it.status).map(|it| Datum::TimestampTz(it.sent_at)),
}];

/// Each connection; the same if the user may see its client; and its progress, if that may be seen.
fn each<'a>(
    answers: &'a Answers<Vec<Connection>>,
    env: &'a Env,
) -> impl Iterator<Item = (&'a Connection, Option<&'a Connection>, Option<&'a WalSender>)> {
    let (roles, user) = (&env.context.roles, &env.context.user);
    let sees_all = roles.is_superuser(user) || roles.has(user, READ_ALL_STATS);
    answers.iter().flat_map(|(_, all)| all).map(move |connection| {
        let is_own = sees_all || roles.has(user, &connection.user);
        (
            connection,
            is_own.then_some(connection),
            sees_all.then_some(&connection.sender),
        )
    })
}

fn status(sender: Option<&WalSender>) -> StandbyStatus {
    sender.and_then(|sender| sender.status).unwrap_or_default()
}

fn lsn(position: u64) -> Option<Datum> {
    (position > 0).then(|| Datum::Opaque(Oid::PG_LSN, position.to_be_bytes().into()))
}

/// For how long each position had been outdated when the consumer reported it.
fn lags(sender: Option<&WalSender>) -> [Option<Interval>; 3] {
    let positions = status(sender).positions();
    std::array::from_fn(|index| {
        let sender = sender.filter(|_| positions[index] > 0)?;
        let nanos = sender.times.unwrap_or(positions)[index];
        let at = (nanos / 1_000).cast_signed() - UNIX_EPOCH_MICROS;
        Some(Interval {
            months: 0,
            days: 0,
            micros: sender.heard_at.saturating_sub(at).max(0),
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_is_the_age_of_the_reported_position() {
        let mut sender = WalSender {
            heard_at: 5_000_000,
            status: Some(StandbyStatus {
                written: u64::MAX,
                flushed: 946_684_803_000_000_000,
                ..StandbyStatus::default()
            }),
            ..WalSender::default()
        };
        let micros = |sender: WalSender| lags(Some(&sender)).map(|lag| lag.map(|lag| lag.micros));
        assert_eq!(micros(sender), [Some(0), Some(2_000_000), None]);
        sender.times = Some([946_684_804_000_000_000; 3]);
        assert_eq!(micros(sender), [Some(1_000_000), Some(1_000_000), None]);
    }
}
