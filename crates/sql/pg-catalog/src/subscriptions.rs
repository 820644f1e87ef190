//! Subscriptions. Their workers store what is shown here, so all nodes show the same.

use meridian_sql_ir::catalog::subscriptions::SubscriptionState;
use meridian_sql_ir::catalog::{Database, PG_CATALOG};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::privileges::inquiry::{bootstrap_user, role_oid};
use meridian_sql_ir::system::{Needs, Relation};
use meridian_sql_types::Oid;
use meridian_sql_types::types::opaque::lsn::lsn;

use crate::declare::{NULL, relation};

pub(super) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_subscription = 6100, needs = Needs::Subscriptions;
        |env| for SubscriptionState { subscription, position, .. } in &env.catalog.subscriptions;
        oid: oid = subscription.oid,
        subdbid: oid = Database::oid_of(subscription.database),
        subskiplsn: pg_lsn = lsn(if subscription.skip < position.lsn { 0 } else { subscription.skip }),
        subname: name = &subscription.name,
        subowner: oid = owner(env, &subscription.owner),
        subenabled: bool = subscription.is_enabled,
        subbinary: bool = false,
        substream: bool = false,
        subtwophasestate: char = "d",
        subdisableonerr: bool = subscription.disables_on_error,
        subconninfo: text = is_superuser(env).then_some(&subscription.connection),
        subslotname: name = subscription.slot.as_ref(),
        subsynccommit: text = &subscription.synchronous_commit,
        subpublications: text_array = subscription.publications.clone(),
    },
    relation! {
        PG_CATALOG.pg_subscription_rel = 6102, needs = Needs::Subscriptions;
        |env| for table in tables(env);
        srsubid: oid = table.subscription,
        srrelid: oid = table.oid,
        srsubstate: char = table.state,
        srsublsn: pg_lsn = table.lsn.map(lsn),
        srrows: int8 = is_superuser(env).then_some(table.rows),
    },
    relation! {
        PG_CATALOG.pg_stat_subscription_stats = 12336, needs = Needs::Subscriptions;
        |env| for SubscriptionState { subscription, status, .. } in &env.catalog.subscriptions;
        subid: oid = subscription.oid,
        subname: name = &subscription.name,
        apply_error_count: int8 = status.apply_errors,
        sync_error_count: int8 = status.sync_errors,
        stats_reset: timestamptz = NULL,
    },
];

struct SubscribedTable {
    subscription: Oid,
    oid: Oid,
    state: &'static str,
    lsn: Option<u64>,
    rows: u64,
}

/// Those of this database that still exist.
fn tables(env: &Env) -> Vec<SubscribedTable> {
    let mut all = Vec::new();
    for listed in &env.catalog.subscriptions {
        let subscription = &listed.subscription;
        let copying = listed
            .status
            .running(env.context.clock_time())
            .and_then(|status| status.copying);
        for (oid, copy) in subscription.tables.iter().copied() {
            if subscription.database != env.catalog.database.number || env.catalog.table(oid).is_none() {
                continue;
            }
            let (state, lsn, rows) = match (listed.copies.get(&oid), copying) {
                (Some(copied), _) => ("r", Some(copied.lsn), copied.rows),
                _ if copy == 0 => ("r", None, 0),
                (None, Some((table, rows))) if table == oid => ("d", None, rows),
                (None, _) => ("i", None, 0),
            };
            all.push(SubscribedTable {
                subscription: subscription.oid,
                oid,
                state,
                lsn,
                rows,
            });
        }
    }
    all
}

/// `pg_dump` refuses an owner that `pg_roles` lacks: a removed user, or without TLS most names.
fn owner(env: &Env, name: &str) -> Oid {
    let context = &env.context;
    match context.roles.exists(name) {
        true => role_oid(context, name),
        false => role_oid(context, bootstrap_user(context)),
    }
}

fn is_superuser(env: &Env) -> bool {
    env.context.roles.is_superuser(&env.context.user)
}
