//! Guards the checkers against missing evidence: every event must be readable, and a complete run
//! must contain the events that every such run has. A series of runs must take every optional path.

use std::collections::BTreeSet;

use super::{Evidence, Violation};
use crate::events::LoggedEvent;

const NAME: &str = "the checkers see what happens";

/// The events of every complete run: clients write and get answers, storage nodes apply everything,
/// and the auditor scans it.
const EXPECTED: [&str; 20] = [
    "booted",
    "started",
    "ended",
    "voters",
    "opening",
    "serving",
    "leased",
    "decided",
    "answered",
    "closed",
    "counted",
    "mounted",
    "promised",
    "accepted",
    "persisted",
    "restored",
    "applied",
    "complete",
    "scanned",
    "shown",
];

/// The optional paths, each with the number of seeds among which some must take it.
const PATHS: &[(&str, u64)] = &[
    ("direct-call", 24),
    ("shortcut", 24),
    ("local-closure", 24),
    ("local-grant", 200),
    ("hole-skipped", 200),
    ("row-lookup", 200),
    ("sweep", 24),
    ("purge", 24),
    ("compaction", 24),
    ("run-written", 24),
    ("run-read", 24),
    ("run-deleted", 24),
    ("thin-checkpoint", 24),
    ("increment", 24),
    ("increment-replayed", 24),
    ("partial-merge", 24),
    ("complete-merge", 24),
    ("restore-of-parts", 24),
    ("restore", 24),
    ("union", 100),
    ("union-replayed", 300),
    ("hedged-read", 24),
    ("disk-full-refusal", 100),
    ("read-rerouted", 200),
    ("filtered-feed", 200),
    ("partial-feed", 200),
    ("notification", 200),
    ("database-dropped", 200),
    ("revoke-held", 200),
    ("slot-refused", 200),
    ("slot-resumed", 200),
    ("session-lock", 200),
    ("local-session", 200),
    ("mirror-check", 24),
    ("mirror-lock", 300),
    ("addition-waits", 200),
    ("range-divided", 24),
    ("table-divided", 200),
    ("watch-live", 24),
    ("watch-catch-up", 24),
    ("watch-scanned", 24),
    ("key-expired", 24),
    ("lease-expired", 24),
    ("watch-trimmed", 200),
    ("lease-prolonged", 200),
    ("guard-conflict", 200),
    ("majority-commits", 200),
    ("majority-reads", 200),
    ("one-pause", 100),
    ("gave-way", 100),
    ("rate-kept", 200),
    ("seamless-change", 250),
    ("quiescence-ended", 250),
    ("log-cut", 200),
    ("log-restart", 200),
    ("base-recovered", 200),
    ("early-roll", 200),
    ("older-positions", 300),
    ("deadlock-across", 200),
    ("other-history", 300),
    ("table-ingested", 200),
    ("scan-streamed", 300),
    ("scan-divided", 300),
    ("frame-compressed", 300),
    ("frame-expanded", 300),
    ("entry-compressed", 300),
    ("entry-expanded", 300),
    ("value-compressed", 300),
    ("value-kept", 300),
    ("version-passed", 300),
    ("keys-compared", 300),
    ("late-grant", 300),
    ("refit", 300),
    ("direct-write", 300),
    ("unlocked-rechecked", 300),
    ("undo-layer", 200),
    ("undo-rollback", 300),
];

/// The paths that so many seeds should have taken, and have not.
pub fn missing_paths(seeds: u64, is_taken: impl Fn(&str) -> bool) -> Vec<&'static str> {
    let missing = PATHS
        .iter()
        .filter(|(path, least)| seeds >= *least && !is_taken(path));
    missing.map(|(path, _)| *path).collect()
}

/// Reports unreadable events and missing kinds.
pub fn check(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations: Vec<Violation> = missing(evidence.events)
        .into_iter()
        .filter(|_| evidence.audit.is_some())
        .map(|name| Violation::new(NAME, format!("the run has no event {name:?}"), []))
        .collect();
    if let Some(first) = evidence.unreadable.first() {
        let count = evidence.unreadable.len();
        violations.push(Violation::new(
            NAME,
            format!("{count} events cannot be read: {first}"),
            [],
        ));
    }
    violations
}

fn missing(events: &[LoggedEvent]) -> Vec<&'static str> {
    let seen: BTreeSet<&str> = events.iter().map(|logged| logged.event.name()).collect();
    EXPECTED.into_iter().filter(|name| !seen.contains(name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{counted, logged, scanned};

    #[test]
    fn a_long_series_must_take_every_path() {
        assert_eq!(missing_paths(3, |_| false), [""; 0]);
        assert_eq!(missing_paths(400, |path| path != "sweep"), ["sweep"]);
    }

    #[test]
    fn a_run_without_events_fails() {
        assert_eq!(missing(&[]).len(), EXPECTED.len());
        let some = logged([
            ("journal-1", counted(1, 1, 2)),
            ("storage-1", scanned(7, "a", "b", 3)),
        ]);
        let missing = missing(&some);
        assert_eq!(missing.len(), EXPECTED.len() - 2);
        assert!(!missing.contains(&"counted") && !missing.contains(&"scanned"));
    }
}
