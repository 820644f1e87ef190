//! A formal model of commits across ranges, closed timestamps, takeovers, refreshed snapshots,
//! additions, mirrors, divisions and partitions, and another of table locks. stateright visits
//! every state that they can reach, for small sizes. docs/model.md says how to read them.

mod invariants;
mod keys;
mod locks;
mod scenarios;
mod state;
mod steps;

use std::fmt::Debug;
use std::hash::Hash;
use std::panic::{AssertUnwindSafe, catch_unwind};

use stateright::{Checker, Expectation, HasDiscoveries, Model, Property};

use scenarios::{ADDING_COPIES, LARGE, PLAIN, SMALL, Scenario};
use state::State;
use steps::Step;

impl Model for Scenario {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![self.first_state()]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if !state.has_panicked {
            self.enabled(state, steps);
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = state.clone();
        // A failed assertion gets a counterexample too.
        match catch_unwind(AssertUnwindSafe(|| self.take(&mut next, step))) {
            Ok(taken) => taken?,
            Err(_) => next.has_panicked = true,
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let witnesses = self.witnesses.iter();
        let sometimes = witnesses.map(|(name, shows)| Property::sometimes(name, *shows));
        invariants::always(self).into_iter().chain(sometimes).collect()
    }
}

/// Searches breadth first. Returns the steps that lead to a violation, or else what is unreachable.
fn search<M>(name: &str, model: M) -> String
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + Debug + Hash + PartialEq + Send + Sync,
    M::Action: Clone + Debug + PartialEq,
{
    let (began, properties) = (std::time::Instant::now(), model.properties());
    let checker = model.checker().finish_when(HasDiscoveries::AnyFailures);
    let checker = checker.spawn_bfs().join();
    let (states, found) = (checker.unique_state_count(), checker.discoveries());
    eprintln!("{name}: {states} states, {:.1?}", began.elapsed());
    let (mut violations, mut missing) = (String::new(), String::new());
    for Property {
        name, expectation, ..
    } in properties
    {
        match (expectation, found.get(name)) {
            (Expectation::Always, Some(path)) => violations += &format!("violated: {name}\n{path}"),
            (Expectation::Sometimes, None) => missing += &format!("in no state {name}\n"),
            _ => {}
        }
    }
    if violations.is_empty() {
        missing
    } else {
        violations
    }
}

fn check(scenario: Scenario) {
    let found = search(scenario.name, scenario);
    assert!(found.is_empty(), "{}:\n{found}", scenario.name);
}

fn check_locks(scenario: locks::Locking) {
    let found = search(&format!("{scenario:?}"), scenario);
    assert!(found.is_empty(), "{scenario:?}:\n{found}");
}

fn expect_violation(found: &str, invariant: &str) {
    assert!(
        found.contains(&format!("violated: {invariant}")),
        "holds: {invariant}\n{found}"
    );
    eprintln!("{found}");
}

/// `MERIDIAN_MODEL` selects one scenario, and may change its bounds: `closing until=5 lead=1`.
fn check_all(scenarios: &[Scenario]) {
    let Ok(wanted) = std::env::var("MERIDIAN_MODEL") else {
        return scenarios.iter().copied().for_each(check);
    };
    let mut words = wanted.split_whitespace();
    let name = words.next();
    let named = scenarios.iter().find(|scenario| Some(scenario.name) == name);
    let mut scenario = *named.expect("the name of a scenario");
    let ranges = |letters: &str| -> &'static [state::Range] {
        let range = |letter: u8| state::Range::ALL[usize::from(letter - b'A')];
        Vec::from_iter(letters.bytes().map(range)).leak()
    };
    for word in words {
        match word.split_once('=') {
            Some(("until", ticks)) => scenario.until = ticks.parse().expect("a number"),
            Some(("lead", ticks)) => scenario.lead = ticks.parse().expect("a number"),
            Some(("renewals", count)) => scenario.renewals = count.parse().expect("a number"),
            Some(("closes", letters)) => scenario.closes = ranges(letters),
            Some(("takeovers", letters)) => scenario.takeovers = ranges(letters),
            _ => panic!("{word} is no bound"),
        }
    }
    check(scenario);
}

#[test]
fn small_scenarios_keep_all_invariants() {
    #[cfg(feature = "mutation")]
    crate::broken_rules::arm();
    check_all(&SMALL);
}

#[test]
#[ignore = "takes a minute: `.ci/run model` runs it"]
fn large_scenarios_keep_all_invariants() {
    check_all(&LARGE);
}

#[test]
fn small_lock_scenarios_keep_all_invariants() {
    locks::SMALL.into_iter().for_each(check_locks);
}

#[test]
#[ignore = "slow: `.ci/run model` runs it"]
fn large_lock_scenarios_keep_all_invariants_except_in_the_known_cycle() {
    locks::LARGE.into_iter().for_each(check_locks);
    expect_violation(&search("queue-cycle", locks::QUEUE_CYCLE), locks::PROGRESS);
}

#[test]
fn faulty_lockers_and_statements_give_counterexamples() {
    for (scenario, invariant) in locks::FAULTY {
        expect_violation(&search(&format!("{scenario:?}"), scenario), invariant);
    }
    for (programs, invariant) in scenarios::FAULTY {
        expect_violation(&search("faulty", Scenario { programs, ..PLAIN }), invariant);
    }
}

#[test]
fn faulty_voters_add_to_a_value_that_never_committed() {
    let scenario = Scenario {
        mistakes_answers: true,
        ..ADDING_COPIES
    };
    expect_violation(&search("faulty", scenario), invariants::ADDITIONS);
}

#[cfg(feature = "mutation")]
mod broken_rules {
    use meridian_types::mutation::Rule;

    use super::invariants::{
        ADDITIONS, ASSERTIONS, CLOSURES, CONFLICTS, LATE_WRITES, ORPHANS, OUTCOMES, PARTITIONS, PROMISES,
    };
    use crate::broken_rules::seen;

    /// A rule, the scenario that needs it, and what is violated without it. The rules that belong
    /// to services, such as `ClosureWait` and `OriginFloor`, are broken in the model's own steps.
    const NEEDED: [(Rule, &str, &str); 41] = [
        (Rule::CommitAfterStart, "writer", ASSERTIONS),
        (Rule::CommitOrder, "old-owner", ASSERTIONS),
        (Rule::ConflictCheck, "writer", CONFLICTS),
        (Rule::ReadCheck, "reader", CONFLICTS),
        (Rule::PromisedWrites, "writer", CONFLICTS),
        (Rule::HeldReads, "reader", CONFLICTS),
        (Rule::OutcomeFloor, "reader", CONFLICTS),
        (Rule::AttemptBar, "writer", OUTCOMES),
        (Rule::HomeFloor, "closing", ASSERTIONS),
        (Rule::HomePromise, "closing", PROMISES),
        (Rule::PrepareClosure, "closing", CLOSURES),
        (Rule::PrepareOutcome, "closing", CLOSURES),
        (Rule::OutcomeDependency, "closing", CLOSURES),
        (Rule::ClosureFloor, "closing", CLOSURES),
        (Rule::ClosureLease, "old-owner", CLOSURES),
        (Rule::TakeoverFloor, "old-owner", CLOSURES),
        (Rule::TakeoverWindow, "takeover", CONFLICTS),
        (Rule::RaiseFloor, "lost-voter", CLOSURES),
        (Rule::OutcomesRecovered, "lost-home", OUTCOMES),
        (Rule::EarlierChecks, "refresh", CONFLICTS),
        (Rule::ClosureWait, "validation", CONFLICTS),
        (Rule::ClosureOrder, "validation", CONFLICTS),
        (Rule::PromisedWrites, "crossing", CONFLICTS),
        (Rule::VotedValues, "counters", CONFLICTS),
        (Rule::VotedBasis, "lost-counter", ADDITIONS),
        (Rule::VotedReads, "mutex", ADDITIONS),
        (Rule::GuardedReads, "mutex", ADDITIONS),
        (Rule::AdditionReads, "far-mutex", ADDITIONS),
        (Rule::RepeatedVote, "copies", OUTCOMES),
        (Rule::CheckedHome, "unequal-copies", OUTCOMES),
        (Rule::MirroredWrites, "mirror", CONFLICTS),
        (Rule::MirroredWrites, "partition", PARTITIONS),
        (Rule::PendingDetach, "pending-detach", ORPHANS),
        (Rule::ClosureWait, "pending-detach", ORPHANS),
        // A retry after FINALIZE needs another tick, and a lease for it.
        (
            Rule::CompleteDetach,
            "complete-detach until=3 renewals=1",
            LATE_WRITES,
        ),
        (Rule::OriginFloor, "division", CLOSURES),
        (Rule::ReleaseFloor, "division", CLOSURES),
        (Rule::SourceDependency, "division", CLOSURES),
        (Rule::SealedStream, "stale-map", OUTCOMES),
        (Rule::StripedSpans, "stripes", CONFLICTS),
        (Rule::HandOverWindow, "stripes", CONFLICTS),
    ];

    #[test]
    fn every_broken_rule_gives_a_counterexample() {
        let mut missed = Vec::new();
        for (rule, scenario, invariant) in NEEDED {
            let test = "formal_model::small_scenarios_keep_all_invariants";
            let said = seen(test, rule, ("MERIDIAN_MODEL", scenario)).unwrap_or_default();
            match said.find(&format!("violated: {invariant}")) {
                Some(at) => println!("{} in {scenario}: {}", rule.name(), &said[at..]),
                None => missed.push((rule, scenario)),
            }
        }
        assert!(missed.is_empty(), "no counterexample: {missed:?}");
    }
}
