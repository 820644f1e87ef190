//! The balancer overrules no operator. A map with a new note of the balancer leaves every pinned
//! range as it was, and merges only where an earlier such map has split.

use std::collections::BTreeSet;

use meridian_types::Key;

use super::{Log, Violation};
use crate::workload::DIVIDED;

const NAME: &str = "the balancer overrules no operator";

/// Checks all committed maps.
pub fn check(log: &Log<'_>) -> Vec<Violation> {
    let mut own_borders = BTreeSet::new();
    let mut violations = Vec::new();
    for (before, after) in log.maps.values().zip(log.maps.values().skip(1)) {
        if before.balance.log == after.balance.log {
            continue;
        }
        let is_operators = after
            .balance
            .log
            .last()
            .is_some_and(|(_, reason)| reason == DIVIDED);
        for range in &before.entries {
            let reshape = after
                .pending_of(range.stream)
                .filter(|_| before.pending_of(range.stream).is_none());
            let targets = reshape.iter().flat_map(|reshape| &reshape.targets);
            let starts: Vec<_> = targets.map(|target| &target.keys.start).collect();
            let is_new = |start: &&&Key| before.entries.iter().all(|old| old.keys.start != ***start);
            own_borders.extend(starts.iter().filter(is_new).copied());
            if is_operators {
                continue;
            }
            let is_changed = reshape.is_some() || after.by_stream(range.stream) != Some(range);
            let is_merged = starts.len() == 1 && reshape.is_some_and(|reshape| reshape.sources.len() > 1);
            let loses_border = is_merged && !starts.contains(&&range.keys.start);
            let what = if is_changed && before.balance.pinned.contains(&range.id) {
                "changes the pinned range"
            } else if loses_border && !own_borders.contains(&range.keys.start) {
                "removes an operator's border before"
            } else {
                continue;
            };
            violations.push(Violation::new(
                NAME,
                format!("map {} {what} {}", after.version, range.id),
                [],
            ));
        }
    }
    violations
}
