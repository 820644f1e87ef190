//! The balancer overrules no operator. A map with a new note of the balancer leaves every pinned
//! range as it was, and merges only where an earlier such map has split.

use std::collections::BTreeSet;

use super::{Log, Violation};

const NAME: &str = "the balancer overrules no operator";

/// Checks all committed maps.
pub fn check(log: &Log<'_>) -> Vec<Violation> {
    let mut own_borders = BTreeSet::new();
    let mut violations = Vec::new();
    for (before, after) in log.maps.values().zip(log.maps.values().skip(1)) {
        if before.balance.log == after.balance.log {
            continue;
        }
        for range in &before.entries {
            let reshape = after
                .pending_of(range.stream)
                .filter(|_| before.pending_of(range.stream).is_none());
            let starts: Vec<_> = reshape
                .iter()
                .flat_map(|it| &it.targets)
                .map(|target| &target.keys.start)
                .collect();
            own_borders.extend(starts.iter().skip(1).copied());
            let is_changed = reshape.is_some() || after.by_stream(range.stream) != Some(range);
            let loses_border = reshape.is_some() && !starts.contains(&&range.keys.start);
            let what = if is_changed && before.balance.pinned.contains(&range.id) {
                "changes the pinned range"
            } else if loses_border && !own_borders.remove(&range.keys.start) {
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
