//! The sequences that an open transaction has created, restarted or altered.
//!
//! Each such statement gives the descriptor a new generation, as PostgreSQL gives the sequence a
//! new file. The catalog says which generation counts, so a rollback, also to a savepoint, brings
//! back the earlier one. Within a generation, `nextval` and `setval` are not undone.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::position::Position;
use super::{Sequences, record};
use meridian_sql_ir::catalog::{Catalog, Object, Sequence};
use meridian_sql_ir::store::{Store, Transaction};
use meridian_sql_types::{Oid, SqlResult};

/// The uncommitted generations of sequences.
#[derive(Debug, Default)]
pub struct PendingSequences(Mutex<BTreeMap<(Oid, u32), Pending>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pending {
    /// Only this transaction sees the position, which its commit stores.
    Private(Position),
    /// The options are new, and the position is still the one that others use. `may_go_back`: with
    /// these options `nextval` can return to values that were handed out, and such a step must not
    /// move that position before the commit.
    Altered { may_go_back: bool },
}

impl PendingSequences {
    pub(super) fn get(&self, sequence: &Sequence) -> Option<Pending> {
        self.0.lock().get(&(sequence.oid, sequence.generation)).copied()
    }

    pub(super) fn insert(&self, sequence: &Sequence, pending: Pending) {
        self.0.lock().insert((sequence.oid, sequence.generation), pending);
    }

    /// Gives a new generation its first value.
    pub fn restart(&self, sequence: &Sequence, value: i64) {
        self.insert(sequence, Pending::Private(Position::before(value)));
    }

    /// The private positions that count in this catalog.
    fn private<'a>(&self, catalog: &'a Catalog) -> Vec<(&'a Sequence, Position)> {
        let current =
            |(&(oid, generation), pending): (&(Oid, u32), &Pending)| match (&**catalog.object(oid)?, pending)
            {
                (Object::Sequence(sequence), Pending::Private(position))
                    if sequence.generation == generation =>
                {
                    Some((sequence, *position))
                }
                _ => None,
            };
        self.0.lock().iter().filter_map(current).collect()
    }

    /// Adds the private positions to the writes of the transaction, just before its commit.
    pub async fn publish(&self, txn: &dyn Transaction, before: &Catalog, now: &Catalog) -> SqlResult<()> {
        for (sequence, position) in self.private(now) {
            let is_new = before.object(sequence.oid).is_none();
            Box::pin(record::publish(txn, sequence, position, is_new)).await?;
        }
        Ok(())
    }

    /// Tidies up after the commit. No result depends on it, so its errors are only logged.
    pub async fn settle(&self, blocks: &Sequences, store: &dyn Store, before: &Catalog, now: &Catalog) {
        for (sequence, _) in self.private(now) {
            if before.object(sequence.oid).is_some() {
                // Nodes of an older version read only the position, not the restart.
                if let Err(error) = blocks.flush(store, sequence).await {
                    tracing::warn!(%error, "could not store the position of a restarted sequence");
                }
            }
        }
        let dropped: Vec<Oid> = before
            .differing(now)
            .filter(|object| matches!(***object, Object::Sequence(_)) && now.object(object.oid()).is_none())
            .map(|object| object.oid())
            .collect();
        dropped.iter().for_each(|oid| blocks.forget(*oid));
        for some in dropped.chunks(1_000) {
            if let Err(error) = record::delete(store, some).await {
                tracing::warn!(%error, "could not delete the positions of dropped sequences");
            }
        }
    }
}
