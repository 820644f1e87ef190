//! A store that is restored from a checkpoint can answer every read within the retention: when a
//! checkpoint begins to count, its horizon + retention <= true time.
//!
//! Checked only while all clocks keep their bounds. R6 checks the versions after a restore.

use std::time::Duration;

use super::{Log, Violation};
use crate::events::{Event, Seconds};

const NAME: &str = "checkpoints cover the retention";

/// Checks every checkpoint that a storage node uses.
pub fn check(log: &Log<'_>, retention: Duration) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (index, logged) in log.all() {
        if let Event::Checkpointed { horizon, .. } = logged.event
            && horizon > logged.now.saturating_sub(retention)
        {
            let (now, horizon) = (Seconds(logged.now), Seconds(horizon));
            let what = format!("at {now} a checkpoint counts that answers no read before {horizon}");
            violations.push(Violation::shown(NAME, what, log.events, [index]));
        }
    }
    violations
}
