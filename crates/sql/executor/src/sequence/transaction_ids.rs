//! `txid_current` and related functions. A transaction has no id until one of them asks for it.
//!
//! The ids come from a sequence that each database has without a descriptor.

use meridian_sql_ir::catalog::{PG_CATALOG, Sequence};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::privileges::Acl;
use meridian_sql_types::{Datum, Oid, SqlResult};

use super::block::Version;
use super::blocks::{Next, Request};
use super::gate::Gate;
use crate::ExecutionContext;
use crate::waiting::{WaitingFunction, declare};

/// The number under which the position of that sequence is stored. No object has it.
pub(super) const COUNTER: Oid = Oid::XID;

pub(crate) static FUNCTIONS: &[WaitingFunction] = &[
    WaitingFunction {
        descriptor: declare("txid_current", &[], Oid::INT8).stable(),
        call: |run, env, _| Box::pin(run.transaction_id(env, true, Datum::Int8)),
    },
    WaitingFunction {
        descriptor: declare("txid_current_if_assigned", &[], Oid::INT8).stable(),
        call: |run, env, _| Box::pin(run.transaction_id(env, false, Datum::Int8)),
    },
    WaitingFunction {
        descriptor: declare("pg_current_xact_id", &[], Oid::XID8).stable(),
        call: |run, env, _| Box::pin(run.transaction_id(env, true, xid8)),
    },
    WaitingFunction {
        descriptor: declare("pg_current_xact_id_if_assigned", &[], Oid::XID8).stable(),
        call: |run, env, _| Box::pin(run.transaction_id(env, false, xid8)),
    },
];

fn xid8(number: i64) -> Datum {
    Datum::Opaque(Oid::XID8, number.to_be_bytes().into())
}

pub(super) fn counter() -> Sequence {
    Sequence {
        oid: COUNTER,
        schema: PG_CATALOG,
        name: "transaction identifiers".to_owned(),
        owner: String::new(),
        ty: Oid::INT8.into(),
        // PostgreSQL reserves the lower ones.
        start: 3,
        increment: 1,
        min: 1,
        max: i64::MAX,
        cycles: false,
        cache: 1,
        generation: 0,
        owned_by: None,
        needs_usage: false,
        is_unlogged: false,
        acl: Acl::default(),
        comment: None,
    }
}

impl ExecutionContext {
    /// `assigns`: a transaction that has written nothing gets an id too.
    async fn transaction_id(&self, env: &Env, assigns: bool, value: fn(i64) -> Datum) -> SqlResult<Datum> {
        let known = &self.transaction.held.transaction_id;
        if let Some(number) = known.get() {
            return Ok(value(*number));
        }
        if !assigns && self.committed.is_none() && self.transaction.written_tables.lock().is_empty() {
            return Ok(Datum::Null);
        }
        let (counter, store) = (counter(), &self.session.store);
        let request = Request {
            seen: Version {
                generation: 0,
                epoch: 0,
            },
            pending: None,
            is_ordered: env.context.settings.is_on("meridian.ordered_sequences"),
            gate: Gate::Open,
            rows: 0,
            now: self.now(),
        };
        let next = self.session.sequences.next(store, &counter, request);
        let (Next::Shared(number, _) | Next::Private(number)) = next.await?;
        Ok(value(*known.get_or_init(|| number)))
    }
}
