//! The OIDs of new large objects. They come from a sequence that each database has without a
//! descriptor.

use meridian_sql_ir::catalog::Sequence;
use meridian_sql_ir::large_objects::PG_LARGEOBJECT;
use meridian_sql_types::{Oid, SqlResult};

use super::block::Version;
use super::blocks::{Next, Request};
use super::gate::Gate;
use super::{CallKind, Callee, transaction_ids};
use crate::ExecutionContext;

/// The number under which the position of that sequence is stored. No object has it.
pub(super) const COUNTER: Oid = PG_LARGEOBJECT;
/// The first OID, and how many there are. Tools join `pg_description` by OIDs alone, so they lie
/// between those of the catalog's objects and those of row types.
pub(crate) const FIRST: u32 = 1 << 29;

pub(super) fn counter() -> Sequence {
    Sequence {
        oid: COUNTER,
        name: "large objects".to_owned(),
        start: 0,
        min: 0,
        ..transaction_ids::counter()
    }
}

impl ExecutionContext {
    /// The next OID, which an object may have already. A replay gets those of the first run.
    pub(crate) async fn next_large_object(&self) -> SqlResult<Oid> {
        let counter = counter();
        let (earlier, rows) = {
            let mut calls = self.sequence_calls();
            (calls.repeat_next(&counter), calls.rows)
        };
        let request = Request {
            seen: Version {
                generation: 0,
                epoch: 0,
            },
            pending: None,
            is_ordered: false,
            gate: Gate::Open,
            rows,
            now: self.now(),
        };
        let (Next::Shared(number, _) | Next::Private(number)) = match earlier {
            Some(next) => next,
            None => {
                self.session
                    .sequences
                    .next(&self.session.store, &counter, request)
                    .await?
            }
        };
        let callee = Callee::new(&counter, CallKind::Next(0));
        self.sequence_calls().record(callee, number, 1);
        Ok(Oid(FIRST + number as u32 % FIRST))
    }
}
