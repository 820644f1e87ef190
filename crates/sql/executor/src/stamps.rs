//! The stamps with which a transaction marks the rows that it writes: see [`xmin`].
//!
//! Taking one must cost no request. So each node counts its writing transactions, from a random
//! number on, and two nodes give the same stamp to two given transactions once in 2^31 times.

use std::future::ready;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use meridian_sql_ir::features::Feature;
use meridian_sql_ir::xmin;
use meridian_sql_types::random::identifier;
use meridian_sql_types::{Datum, Oid, SqlResult};

use crate::ExecutionContext;
use crate::waiting::{WaitingFunction, declare};

pub(crate) static FUNCTIONS: &[WaitingFunction] = &[
    WaitingFunction {
        descriptor: declare("own stamp", &[], Oid::XID).stable().internal(),
        call: |run, _, _| Box::pin(ready(run.shown_stamp())),
    },
    WaitingFunction {
        descriptor: declare("age", &[Oid::XID], Oid::INT4).stable(),
        call: |run, _, args| Box::pin(ready(Ok(Datum::Int4(run.age(args))))),
    },
];

/// The counter of a node, for one database.
pub struct Stamps(AtomicU64);

impl Default for Stamps {
    fn default() -> Self {
        Self(AtomicU64::new(identifier() >> 1))
    }
}

/// The stamp of a transaction. All its runs share it, so a replay returns the same `xmin`.
#[derive(Default)]
pub(crate) struct OwnStamp {
    /// Set by the first write. `None`: the cluster version was too low then.
    value: OnceLock<Option<u32>>,
    /// Whether a client may know it as the `xmin` of a row, which then must keep it.
    is_shown: AtomicBool,
}

impl OwnStamp {
    pub(crate) fn show(&self) {
        self.is_shown.store(true, Relaxed);
    }

    pub(crate) fn is_shown(&self) -> bool {
        self.is_shown.load(Relaxed)
    }

    /// The stamp, if the transaction has written with one.
    pub(crate) fn get(&self) -> Option<u32> {
        self.value.get().copied().flatten()
    }
}

impl ExecutionContext {
    /// The stamp for a row that the transaction writes. It is its id, if it has one already.
    pub(crate) fn stamp(&self) -> Option<u32> {
        let held = &self.transaction.held;
        *held.stamp.value.get_or_init(|| {
            let is_enabled = Feature::RowStamps.is_enabled(&*self.txn);
            is_enabled.then(|| match held.transaction_id.get() {
                Some(id) => *id as u32,
                None => xmin::of_number(self.session.stamps.0.fetch_add(1, Relaxed)),
            })
        })
    }

    fn shown_stamp(&self) -> SqlResult<Datum> {
        let stamp = self.stamp().map(|stamp| Datum::Oid(Oid(stamp)));
        stamp.ok_or_else(|| Feature::RowStamps.refusal("xmin and xmax in RETURNING"))
    }

    /// How many stamps this node would have given since the argument.
    fn age(&self, args: &[Datum]) -> i32 {
        let own = self.transaction.held.stamp.get();
        match args {
            // Monitors ask for the age of `datfrozenxid`, and nothing ever has to be frozen.
            [Datum::Oid(Oid(0))] => 0,
            [Datum::Oid(Oid(stamp))] if own == Some(*stamp) => 0,
            [Datum::Oid(Oid(stamp @ xmin::FIRST..))] => {
                let now = own.unwrap_or_else(|| xmin::of_number(self.session.stamps.0.load(Relaxed)));
                let age = (i64::from(now) - i64::from(*stamp)).rem_euclid(xmin::VALUES.into());
                age.max(1) as i32
            }
            _ => i32::MAX,
        }
    }
}
