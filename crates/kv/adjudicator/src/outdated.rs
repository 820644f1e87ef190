//! Which nodes do not understand deletions of key ranges yet, because they are not upgraded.
//!
//! Such a storage node never misses a deletion: it cannot read the entry, and stops there until it
//! is upgraded. Refusing deletions until then keeps it useful.

use std::collections::BTreeMap;

use meridian_rpc::internal::StateResponse;
use meridian_types::NodeName;
use parking_lot::Mutex;

/// The outdated nodes that each journal node has last reported.
#[derive(Default)]
pub(crate) struct Outdated(Mutex<BTreeMap<NodeName, Vec<String>>>);

impl Outdated {
    /// Notes the answer of a journal node. An older one does not know which storage nodes are
    /// outdated, and counts itself.
    pub(crate) fn note(&self, journal: &NodeName, answer: &StateResponse) {
        let outdated = match answer.deletes_ranges {
            true => answer.outdated.clone(),
            false => vec![journal.0.clone()],
        };
        let mut reported = self.0.lock();
        reported.insert(journal.clone(), outdated);
    }

    /// The name of a node that has to be upgraded first.
    pub(crate) fn any(&self) -> Option<String> {
        let reported = self.0.lock();
        reported.values().flatten().next().cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_journal_node_must_report_that_all_are_upgraded() {
        let outdated = Outdated::default();
        let answer = |deletes_ranges, outdated: &[&str]| StateResponse {
            deletes_ranges,
            outdated: outdated.iter().map(|name| (*name).to_owned()).collect(),
            ..StateResponse::default()
        };
        let (one, two) = (NodeName::from("j1"), NodeName::from("j2"));
        outdated.note(&one, &answer(true, &["s1"]));
        assert_eq!(outdated.any().as_deref(), Some("s1"));
        outdated.note(&two, &answer(false, &[]));
        outdated.note(&one, &answer(true, &[]));
        assert_eq!(outdated.any().as_deref(), Some("j2"));
        outdated.note(&two, &answer(true, &[]));
        assert_eq!(outdated.any(), None);
    }
}
