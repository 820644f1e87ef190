//! Gives hash tables an order, so that equal states hash alike and a model checker recognizes them.

use std::collections::{BTreeMap, HashMap};

pub(crate) fn sorted<K: Ord, V>(table: &HashMap<K, V>) -> BTreeMap<&K, &V> {
    table.iter().collect()
}
