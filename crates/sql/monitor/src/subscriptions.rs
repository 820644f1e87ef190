//! `pg_stat_subscription`. Workers store what is shown here, so all nodes show the same.

use meridian_sql_ir::catalog::PG_CATALOG;
use meridian_sql_ir::catalog::subscriptions::{Failure, SubscriptionState};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::system::Relation;
use meridian_sql_pg_catalog::declare::relation;
use meridian_sql_types::Datum;
use meridian_sql_types::context::backend_pid;
use meridian_sql_types::types::opaque::lsn::lsn;

pub(crate) static RELATIONS: &[Relation] = &[relation! {
    PG_CATALOG.pg_stat_subscription = 12244;
    async |run, env| let all = SubscriptionState::load_all(&*run.txn).await?;
    for SubscriptionState { subscription, position, status, .. } in &all;
    subid: oid = subscription.oid,
    subname: name = &subscription.name,
    pid: int4 = status.running(env.context.clock_time()).map(|status| backend_pid(status.worker)),
    relid: oid = status.running(env.context.clock_time()).and_then(|status| status.copying).map(|(table, _)| table),
    received_lsn: pg_lsn = (status.received > 0).then(|| lsn(status.received)),
    last_msg_send_time: timestamptz = status.message_times.map(|(sent, _)| Datum::TimestampTz(sent)),
    last_msg_receipt_time: timestamptz = status.message_times.map(|(_, got)| Datum::TimestampTz(got)),
    latest_end_lsn: pg_lsn = (position.lsn > 0).then(|| lsn(position.lsn)),
    latest_end_time: timestamptz = (position.lsn > 0).then_some(Datum::TimestampTz(position.time)),
    last_error: text = status.failure.as_ref().map(|failure| message(env, failure)),
    last_error_code: text = status.failure.as_ref().map(|failure| &failure.code),
    last_error_time: timestamptz = status.failure.as_ref().map(|failure| Datum::TimestampTz(failure.time)),
}];

/// It may show rows, and the publisher's address.
fn message<'a>(env: &Env, failure: &'a Failure) -> &'a str {
    match env.context.roles.is_superuser(&env.context.user) {
        true => &failure.message,
        false => "<insufficient privilege>",
    }
}
