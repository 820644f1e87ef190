//! The course of [`crate::plan::Scenario::RoundTrips`].

use std::time::Duration;

use futures::FutureExt;

use super::Simulation;
use crate::invariants::Violation;
use crate::sql::round_trips;
use crate::workload::Pace;

const NAME: &str = "SQL: few round trips between regions";
/// Long enough to print the whole table even if most goals are missed.
const LIMIT: Duration = Duration::from_secs(900);

impl Simulation {
    /// Polls the SQL client between the steps, while all other clients are idle.
    pub(super) fn count_round_trips(&mut self) -> Result<(), Violation> {
        let (shared, control) = (self.shared.clone(), self.workload.control.clone());
        let mut client = Box::pin(round_trips::run(&shared, &control));
        while shared.time.elapsed() < LIMIT {
            if let Some(result) = client.as_mut().now_or_never() {
                let missed = result.map_err(|error| Violation::new(NAME, error.to_string(), []))?;
                if !missed.is_empty() {
                    self.violations
                        .push(Violation::new(NAME, missed.join("\n  "), []));
                }
                self.workload.control.pace.set(Pace::Usual);
                return Ok(());
            }
            self.step()?;
        }
        let what = format!("the transactions have not ended within {LIMIT:?}");
        Err(Violation::new(NAME, what, []))
    }
}
