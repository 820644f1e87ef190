//! A formal model of commits across ranges, closed timestamps, takeovers, refreshed snapshots and
//! additions. stateright visits every state that it can reach, for small sizes. docs/model.md says
//! how to read it.

mod invariants;
mod scenarios;
mod state;
mod steps;

use std::panic::{AssertUnwindSafe, catch_unwind};

use stateright::{Checker, Expectation, HasDiscoveries, Model, Property};

use scenarios::{LARGE, SMALL, Scenario};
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
        invariants::always().into_iter().chain(sometimes).collect()
    }
}

/// Searches breadth first, and panics with the steps that lead to a violation.
fn check(scenario: Scenario) {
    let began = std::time::Instant::now();
    let checker = scenario.checker().finish_when(HasDiscoveries::AnyFailures);
    let checker = checker.spawn_bfs().join();
    let (name, mut found) = (scenario.name, checker.discoveries());
    let mut violations = String::new();
    for property in scenario.properties() {
        if property.expectation == Expectation::Always
            && let Some(path) = found.remove(property.name)
        {
            violations += &format!("violated: {}\n{path}", property.name);
        }
    }
    assert!(violations.is_empty(), "{name}:\n{violations}");
    eprintln!(
        "{name}: {} states, {:.1?}",
        checker.unique_state_count(),
        began.elapsed()
    );
    for (witness, _) in scenario.witnesses {
        assert!(found.contains_key(witness), "{name}: in no state {witness}");
    }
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
        let range = |letter: u8| state::Range::BOTH[usize::from(letter - b'A')];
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

#[cfg(feature = "mutation")]
mod broken_rules {
    use meridian_types::mutation::Rule;

    use super::invariants::{ADDITIONS, ASSERTIONS, CLOSURES, CONFLICTS, OUTCOMES, PROMISES};
    use crate::broken_rules::seen;

    /// A rule, the scenario that needs it, and what is violated without it. `OutcomesRecovered`,
    /// `ClosureWait` and `CheckedHome` belong to services, and are broken in the model's own steps.
    const NEEDED: [(Rule, &str, &str); 30] = [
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
