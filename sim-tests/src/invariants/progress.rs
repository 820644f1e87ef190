//! Progress: while one node or link fails, each client of another node pauses for at most 5 s, and
//! only when the fault begins.

use std::ops::Range;
use std::time::Duration;

use super::Violation;

const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// Shorter times without a commit come from think times and conflicts.
const SHORTEST_PAUSE: Duration = Duration::from_millis(1_500);

/// The times without a commit, counted from the start of the fault. `commits` ascend.
pub fn pauses(commits: &[Duration], fault: &Range<Duration>) -> Vec<Range<Duration>> {
    let during = commits
        .iter()
        .filter(|at| fault.contains(*at))
        .chain([&fault.end]);
    let ends = during.map(|at| at.saturating_sub(fault.start));
    let gaps = ends.scan(Duration::ZERO, |last, end| {
        Some(std::mem::replace(last, end)..end)
    });
    gaps.filter(|gap| gap.end >= gap.start + SHORTEST_PAUSE).collect()
}

/// Judges the pauses of one client.
pub fn check(client: &str, pauses: &[Range<Duration>]) -> Option<Violation> {
    let is_allowed = match pauses {
        [] => true,
        [only] => only.start < LONGEST_PAUSE && only.end <= only.start + LONGEST_PAUSE,
        _ => false,
    };
    let what = format!("{client} committed nothing during {pauses:?} of the fault");
    (!is_allowed).then(|| Violation::new("progress during a fault", what, []))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(commits_s: &[u64]) -> bool {
        let commits = Vec::from_iter(commits_s.iter().copied().map(Duration::from_secs));
        let fault = Duration::from_secs(10)..Duration::from_secs(18);
        check("a", &pauses(&commits, &fault)).is_none()
    }

    #[test]
    fn only_one_short_pause_at_the_start_is_allowed() {
        assert!(passes(&[1, 15, 16, 17]));
        assert!(!passes(&[9, 19]), "progress only after the fault");
        assert!(!passes(&[16, 17]), "too long");
        assert!(!passes(&[13, 14, 17]), "twice");
        assert!(!passes(&[11, 12, 13, 14, 15]), "until the end");
    }
}
