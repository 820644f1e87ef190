//! Breaks rules on purpose and checks that a random model notices (`--features mutation`).
#![cfg(feature = "mutation")]

use std::process::Command;

use meridian_types::mutation::{Rule, break_rule};

const MODEL: &str = "ranges_model::transactions_across_ranges_keep_all_invariants";

/// The rules that matter for what the models do.
const RULES: [Rule; 19] = [
    Rule::CommitAfterStart,
    Rule::CommitOrder,
    Rule::ConflictCheck,
    Rule::ReadCheck,
    Rule::AttemptBar,
    Rule::PromisedWrites,
    Rule::BlindPromise,
    Rule::HeldReads,
    Rule::PrepareClosure,
    Rule::PrepareOutcome,
    Rule::HomeFloor,
    Rule::HomePromise,
    Rule::OutcomeFloor,
    Rule::OutcomeDependency,
    Rule::AttemptName,
    Rule::RaiseFloor,
    Rule::HandOverWindow,
    Rule::HandOverPosition,
    Rule::DeletedRange,
];

/// Breaks the rule named in the environment, in a process that the test below has started.
pub fn arm() {
    let Ok(name) = std::env::var("MERIDIAN_BREAK") else {
        return;
    };
    let mut all = Rule::ALL.into_iter();
    break_rule(all.find(|rule| rule.name() == name).expect("a rule's name"));
}

const PACKED: &str = "locks::model::bulk_lockers_wait_and_exclude_like_others";
const DISKS: &str = "journal::a_replaced_disk_votes_only_in_younger_streams";

/// The model's error about the broken rule, found in another process; `None` if it finds nothing.
pub fn seen(model: &str, rule: Rule, (variable, value): (&str, &str)) -> Option<String> {
    let this = std::env::current_exe().expect("the test's own file");
    let output = Command::new(this)
        .args([model, "--exact", "--nocapture"])
        .env("MERIDIAN_BREAK", rule.name())
        .env(variable, value)
        .env("RUST_BACKTRACE", "0")
        .output()
        .expect("a process");
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    (!output.status.success()).then_some(said)
}

#[test]
fn every_broken_rule_is_noticed() {
    let mut missed = Vec::new();
    let rules = RULES.map(|rule| (MODEL, rule));
    for (model, rule) in rules
        .into_iter()
        .chain([(DISKS, Rule::YoungerStream), (PACKED, Rule::PackedLock)])
    {
        match seen(model, rule, ("MERIDIAN_SEEDS", "5000")) {
            Some(said) => println!("{}: {said}", rule.name()),
            None => missed.push(rule),
        }
    }
    assert!(missed.is_empty(), "not noticed: {missed:?}");
}
