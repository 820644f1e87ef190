//! Checks the limits in the settings against each other.

use std::time::Duration;

use meridian_types::limits;

use super::Checker;
use crate::config::Role;
use crate::config::settings::AGREED;

/// Below this, a busy disk cannot sync renewals fast enough.
const SHORTEST_LEASE: Duration = Duration::from_millis(100);

pub(super) fn check(checker: &mut Checker<'_>) {
    let file = checker.file;
    let settings = &file.cluster.settings;
    let (lease, ceiling) = (settings.lease(), settings.lead_ceiling());
    if lease < SHORTEST_LEASE {
        let what = format!("is shorter than {SHORTEST_LEASE:?}: renewals cannot keep up");
        checker.cluster_problem(true, &["settings", "lease_ms"], what);
    }
    if settings.lead_floor() > ceiling {
        let what = "the floor is above the ceiling: swap them";
        checker.cluster_problem(true, &["settings", "lead"], what);
    }
    // A commit is placed `lead` ahead and must lie within the lease, which is renewed after a third
    // of its length.
    if ceiling > lease / 2 {
        let what = format!(
            "may reach {ceiling:?}, more than half of the lease ({lease:?}): commits could lie beyond the lease; lower it or raise lease_ms"
        );
        checker.cluster_problem(true, &["settings", "lead"], what);
    }
    if let Err(what) = settings.placement.check() {
        checker.cluster_problem(true, &["settings", "placement"], what);
    }
    if settings.max_clock_error_ms == 0 {
        let what = "is 0, which no clock can meet: use 250";
        checker.cluster_problem(true, &["settings", "max_clock_error_ms"], what);
    }
    let ages = checker
        .nodes()
        .filter(|(_, node)| node.roles.contains(&Role::Query));
    let age = ages.map(|(_, node)| node.settings.query.max_age_ms).max();
    let age = age
        .map_or(limits::MAX_TXN_AGE, Duration::from_millis)
        .min(limits::MAX_TXN_AGE);
    // The request of a transaction that has ended fails anyway.
    let request = limits::MAX_DEADLINE.min(age);
    let needed = age + request + settings.max_clock_error() * 2;
    if settings.retention() < needed {
        let what = format!(
            "is shorter than a transaction ({} s), its last request ({} s) and the difference of clocks ({:?}) together, so its snapshot could be dropped: use at least {}",
            age.as_secs(),
            request.as_secs(),
            settings.max_clock_error() * 2,
            needed.as_secs() + 1,
        );
        checker.cluster_problem(true, &["settings", "retention_s"], what);
    }
    checker.each_node(&["clock", "bound_us"], |node| {
        let limit = settings.max_clock_error();
        let bound = node.clock.stated_bound().filter(|bound| *bound > limit)?;
        Some(format!(
            "{bound:?} is wider than cluster.settings.max_clock_error_ms ({limit:?}): the node would take \
             no transactions"
        ))
    });
    for (index, _) in checker.nodes() {
        for (service, field, where_to) in AGREED {
            let path = ["settings", service, field];
            if checker.lines.node_has(index, &path) {
                checker.node_problem(true, index, &path, format!("{where_to}: remove it here"));
            }
        }
    }
    for (index, node) in checker.nodes() {
        if let Err(what) = node.settings.storage.check() {
            checker.node_problem(true, index, &["settings", "storage"], what);
        }
        if let Err(error) = node.settings.adjudicator.check() {
            checker.node_problem(true, index, &["settings", "adjudicator"], error.to_string());
        }
    }
}
