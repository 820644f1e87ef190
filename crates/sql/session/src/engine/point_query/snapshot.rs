//! Keeps the reads of a point query in one snapshot.

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::Store;
use meridian_sql_transaction::covers_any;
use meridian_sql_types::SqlResult;

/// What a point query has read. Invariant: all of it is from one snapshot.
#[derive(Default)]
pub(super) struct Snapshot {
    at: Option<u64>,
    layers: Option<Bytes>,
    pub(super) values: Vec<Option<Bytes>>,
}

impl Snapshot {
    /// Gets the values of `needed`, which begins with the keys of the last call. If the store
    /// cannot add the others, it reads all in a new snapshot. `false`: they need a transaction.
    /// `is_valid` tells from the record of the catalog's version whether the plan serves.
    pub(super) async fn extend(
        &mut self,
        needed: &[Bytes],
        store: &dyn Store,
        is_valid: &(dyn Fn(Option<&Bytes>) -> bool + Sync),
    ) -> SqlResult<bool> {
        if self.at.is_some()
            && let Some(further) = needed.get(self.values.len()..)
            && let Some(found) = store.read(further.to_vec(), self.at).await?
        {
            self.values.extend(found.values);
        } else {
            let mut wanted: Vec<Bytes> = Vec::with_capacity(needed.len() + 2);
            wanted.extend_from_slice(needed);
            wanted.extend([keys::layers(), keys::catalog_version()]);
            let Some(mut found) = store.read(wanted, None).await? else {
                return Ok(false);
            };
            if !is_valid(found.values.pop().flatten().as_ref()) {
                return Ok(false);
            }
            self.layers = found.values.pop().flatten();
            (self.at, self.values) = (found.at, found.values);
        }
        Ok(!covers_any(self.layers.as_ref(), || needed.to_vec()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use futures::FutureExt;
    use futures::future::{BoxFuture, pending, ready};
    use meridian_sql_ir::store::{Begin, Found, Transaction};

    use super::*;

    /// Each row has the number of its snapshot as its value. Row `far` needs a new snapshot.
    struct Numbering(AtomicU64);

    impl Store for Numbering {
        fn begin(&self, _: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
            pending().boxed()
        }

        fn read(&self, wanted: Vec<Bytes>, at: Option<u64>) -> BoxFuture<'_, SqlResult<Option<Found>>> {
            let is_possible = at.is_none() || !wanted.contains(&Bytes::from("far"));
            let number = at.unwrap_or_else(|| self.0.fetch_add(1, Relaxed));
            let value = |key: Bytes| (key != keys::layers()).then(|| Bytes::from(number.to_string()));
            let (values, at) = (wanted.into_iter().map(value).collect(), Some(number));
            ready(Ok(is_possible.then_some(Found { values, at }))).boxed()
        }
    }

    #[test]
    fn further_keys_come_from_the_same_snapshot_or_all_from_a_new_one() {
        let store = Numbering(AtomicU64::new(1));
        let (mut snapshot, mut needed) = (Snapshot::default(), Vec::new());
        for (key, number) in [("a", "1"), ("b", "1"), ("far", "2"), ("c", "2")] {
            needed.push(Bytes::from(key));
            let extended = snapshot.extend(&needed, &store, &|_| true).now_or_never();
            assert_eq!(extended, Some(Ok(true)));
            assert_eq!(snapshot.values, vec![Some(Bytes::from(number)); needed.len()]);
        }
    }
}
