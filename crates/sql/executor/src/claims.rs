//! Changes of a unique index during its backfill.
//!
//! In a complete index, each row holds the entry of its values. Here, older rows may have none yet,
//! so two rows can have the same values, and only one of them holds the entry. A writer must not
//! take it from the other one: then the builder would not notice that the values are not unique.
//!
//! Invariant: once a row holds its entry, it keeps it until its values change.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;

use super::rows::Entry;

/// What a statement does to the entries of such indexes.
#[derive(Default)]
pub(super) struct Claims(BTreeMap<Bytes, Claim>);

/// A key, and the row that holds it from now on.
pub(super) type Write = (Bytes, Option<Bytes>);

/// What happens to one key. Rows are named by what their entries hold.
#[derive(Default)]
struct Claim {
    /// The rows that give it up.
    leaving: Vec<Bytes>,
    /// The rows that want it, with their positions among the changes.
    coming: Vec<(Entry, usize)>,
}

impl Claims {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A row had this entry, if it was there already.
    pub(super) fn leave(&mut self, entry: Entry) {
        self.0.entry(entry.key).or_default().leaving.push(entry.value);
    }

    /// A row gets this entry. `change`: the position of the row among the changes.
    pub(super) fn come(&mut self, entry: Entry, change: usize) {
        let claim = self.0.entry(entry.key.clone()).or_default();
        // Nothing changes for a row that keeps its values.
        match claim.leaving.iter().position(|row| *row == entry.value) {
            Some(position) => {
                claim.leaving.swap_remove(position);
            }
            None => claim.coming.push((entry, change)),
        }
    }

    /// The keys whose holders decide.
    pub(super) fn keys(&self) -> Vec<Bytes> {
        let changes = |claim: &Claim| !claim.leaving.is_empty() || !claim.coming.is_empty();
        let changed = self.0.iter().filter(|(_, claim)| changes(claim));
        changed.map(|(key, _)| key.clone()).collect()
    }

    /// What to write. `holders`: the rows that hold the keys now. Fails with the first entry that
    /// another row has, and the position of its change.
    ///
    /// Each key is written, even if nothing changes: the builder may be adding an entry for a row
    /// that leaves, and then one of both must fail.
    pub(super) fn decide(self, holders: &HashMap<Bytes, Bytes>) -> Result<Vec<Write>, (Entry, usize)> {
        let mut writes = Vec::new();
        for (key, claim) in self.0 {
            let staying = holders.get(&key).filter(|row| !claim.leaving.contains(row));
            let mut coming = claim.coming.into_iter();
            match (coming.next(), staying) {
                (None, _) if claim.leaving.is_empty() => {}
                (None, staying) => writes.push((key, staying.cloned())),
                (Some((entry, _)), None) => writes.push((key, Some(entry.value))),
                (Some(refused), Some(_)) => return Err(refused),
            }
            if let Some(refused) = coming.next() {
                return Err(refused);
            }
        }
        Ok(writes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(key: &'static str, row: &'static str) -> Entry {
        Entry {
            index: 1,
            key: key.into(),
            value: row.into(),
            is_unique: true,
        }
    }

    /// Decides for rows that leave and rows that come, each as (key, row).
    fn decide(
        leaving: &[(&'static str, &'static str)],
        coming: &[(&'static str, &'static str)],
        holders: &[(&'static str, &'static str)],
    ) -> Result<Vec<Write>, usize> {
        let mut claims = Claims::default();
        leaving
            .iter()
            .for_each(|(key, row)| claims.leave(entry(key, row)));
        for (position, (key, row)) in coming.iter().enumerate() {
            claims.come(entry(key, row), position);
        }
        let holders = holders
            .iter()
            .map(|(key, row)| (Bytes::from(*key), Bytes::from(*row)));
        claims
            .decide(&holders.collect())
            .map_err(|(_, position)| position)
    }

    #[test]
    fn a_row_gives_up_only_its_own_entry() {
        let written = |row: Option<&'static str>| Ok(vec![(Bytes::from("v"), row.map(Bytes::from))]);
        assert_eq!(decide(&[("v", "old")], &[], &[]), written(None));
        assert_eq!(decide(&[("v", "old")], &[], &[("v", "old")]), written(None));
        assert_eq!(
            decide(&[("v", "old")], &[], &[("v", "new")]),
            written(Some("new"))
        );
    }

    #[test]
    fn a_row_that_keeps_its_values_changes_nothing() {
        assert_eq!(decide(&[("v", "a")], &[("v", "a")], &[("v", "b")]), Ok(vec![]));
    }

    #[test]
    fn an_entry_is_taken_only_from_a_row_that_leaves() {
        let both = Ok(vec![
            (Bytes::from("v"), Some(Bytes::from("b"))),
            (Bytes::from("w"), Some(Bytes::from("a"))),
        ]);
        let (leaving, coming) = ([("v", "a"), ("w", "b")], [("w", "a"), ("v", "b")]);
        assert_eq!(decide(&leaving, &coming, &[("v", "a"), ("w", "b")]), both);
        assert_eq!(decide(&leaving, &coming, &[("v", "c")]), Err(1));
        assert_eq!(decide(&[], &[("v", "a"), ("v", "b")], &[]), Err(1));
    }
}
