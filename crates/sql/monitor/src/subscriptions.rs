//! `pg_stat_subscription`. Workers store what is shown here, so all nodes show the same. Only the
//! times of keepalives stay in the memory of their node, because an idle cluster must not write.

use std::collections::BTreeMap;

use meridian_sql_executor::ExecutionContext;
use meridian_sql_ir::catalog::PG_CATALOG;
use meridian_sql_ir::catalog::subscriptions::{Failure, Status, SubscriptionState};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::system::Relation;
use meridian_sql_pg_catalog::declare::relation;
use meridian_sql_types::context::backend_pid;
use meridian_sql_types::types::opaque::lsn::lsn;
use meridian_sql_types::{Datum, SqlResult};
use serde::{Deserialize, Serialize};

use super::{Monitor, Question, ask};

/// By the OID of a subscription: when its last keepalive was sent, and when that has arrived.
pub type Keepalives = BTreeMap<u32, (i64, i64)>;

/// Asks a node for the keepalives that its workers have received.
#[derive(Serialize, Deserialize)]
pub(super) struct Received {}

impl Question for Received {
    const TOPIC: &'static str = "keepalives";
    type Answer = Keepalives;

    fn answer(self, node: &Monitor) -> Keepalives {
        node.keepalives.lock().clone()
    }
}

pub(crate) static RELATIONS: &[Relation] = &[relation! {
    PG_CATALOG.pg_stat_subscription = 12244;
    async |run, env| let all = states(run, env).await?;
    for SubscriptionState { subscription, position, status, .. } in &all;
    subid: oid = subscription.oid,
    subname: name = &subscription.name,
    pid: int4 = running(env, status).map(|status| backend_pid(status.worker)),
    relid: oid = running(env, status).and_then(|status| status.copying).map(|(table, _)| table),
    received_lsn: pg_lsn = (status.received > 0).then(|| lsn(status.received)),
    last_msg_send_time: timestamptz = status.message_times.map(|(sent, _)| Datum::TimestampTz(sent)),
    last_msg_receipt_time: timestamptz = status.message_times.map(|(_, got)| Datum::TimestampTz(got)),
    latest_end_lsn: pg_lsn = (position.lsn > 0).then(|| lsn(position.lsn)),
    latest_end_time: timestamptz = (position.lsn > 0).then_some(Datum::TimestampTz(position.time)),
    last_error: text = status.failure.as_ref().map(|failure| message(env, failure)),
    last_error_code: text = status.failure.as_ref().map(|failure| &failure.code),
    last_error_time: timestamptz = status.failure.as_ref().map(|failure| Datum::TimestampTz(failure.time)),
}];

/// The stored states, with the latest message that any node has received.
async fn states(run: &ExecutionContext, env: &Env) -> SqlResult<Vec<SubscriptionState>> {
    let mut all = SubscriptionState::load_all(&*run.txn).await?;
    if all.is_empty() || !Feature::RestingLeases.is_enabled(&*run.txn) {
        return Ok(all);
    }
    let answers = ask(run, env, &Received {}).await?;
    for state in &mut all {
        let received = answers
            .iter()
            .filter_map(|(_, of_node)| of_node.get(&state.subscription.oid.0));
        let times = received.copied().chain(state.status.message_times);
        state.status.message_times = times.max_by_key(|(_, arrived)| *arrived);
    }
    Ok(all)
}

fn running<'a>(env: &Env, status: &'a Status) -> Option<&'a Status> {
    status.running(env.context.clock_time())
}

/// It may show rows, and the publisher's address.
fn message<'a>(env: &Env, failure: &'a Failure) -> &'a str {
    match env.context.roles.is_superuser(&env.context.user) {
        true => &failure.message,
        false => "<insufficient privilege>",
    }
}
