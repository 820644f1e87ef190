//! Decides which statement fails when the process is about to run out of memory, whether or not
//! that memory is accounted for.
//!
//! The allocator keeps freed pages for a while. So a large process is no reason to fail anyone, but
//! one that still grows is.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// No statement fails that has taken less. One huge page has half of it.
const MIN_BYTES: u64 = 4 << 20;
/// How long a victim and the allocator, which waits for 4 s, may take to return its memory.
const RELEASE_TIME: Duration = Duration::from_secs(6);

struct Statement<V> {
    victim: V,
    bytes: u64,
    /// The smallest size of the process since it has first grown.
    lowest: u64,
}

/// The statements that have made the process grow. `V` fails one of them.
pub(super) struct Backstop<V> {
    limit: u64,
    statements: BTreeMap<u64, Statement<V>>,
    /// Up to which size, and until when, the last victim is enough.
    respite: Option<(u64, Instant)>,
}

impl<V> Backstop<V> {
    pub(super) fn new(limit: u64) -> Self {
        Self {
            limit,
            statements: BTreeMap::new(),
            respite: None,
        }
    }

    /// Notes that a statement has added `bytes` to a process that has `resident` with them.
    pub(super) fn grow(&mut self, id: u64, victim: V, bytes: u64, resident: u64) {
        let lowest = resident.saturating_sub(bytes);
        self.statements
            .entry(id)
            .or_insert(Statement {
                victim,
                bytes: 0,
                lowest,
            })
            .bytes += bytes;
        // What the process has returned meanwhile, no statement has any more.
        for statement in self.statements.values_mut() {
            statement.lowest = statement.lowest.min(lowest);
            statement.bytes = statement.bytes.min(resident - statement.lowest);
        }
    }

    /// The size by which to judge a process that may map only `unmapped` more bytes. Pages that it
    /// has never touched use those up too.
    pub(super) fn pressure(&self, resident: u64, unmapped: u64) -> u64 {
        resident.max(self.limit.saturating_sub(unmapped.saturating_mul(2)))
    }

    /// After growth, the statement that must fail, and its size.
    pub(super) fn victim(&mut self, resident: u64, now: Instant) -> Option<(V, u64)> {
        let respite = self.respite.filter(|(_, until)| now < *until);
        if resident <= respite.map_or(self.limit / 5 * 4, |(size, _)| size) {
            return None;
        }
        // A statement that reuses freed pages seems small at first, so wait while there is room.
        let has_room = resident <= self.limit / 8 * 7;
        let least = MIN_BYTES.max(if has_room { self.limit / 32 } else { 0 });
        let large = self
            .statements
            .iter()
            .filter(|(_, statement)| statement.bytes > least);
        let (&id, _) = large.max_by_key(|(_, statement)| statement.bytes)?;
        let Statement { victim, bytes, .. } = self.statements.remove(&id)?;
        // Much smaller ones have probably been charged for the growth of the victim.
        self.statements
            .retain(|_, statement| statement.bytes > bytes / 16);
        let margin = bytes.min(self.limit.saturating_sub(resident)) / 8;
        self.respite = Some((resident + margin, now + RELEASE_TIME));
        Some((victim, bytes))
    }

    pub(super) fn end(&mut self, id: u64) {
        self.statements.remove(&id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The victims in a process of 1,000 MiB. A step is a statement, its growth, and the new size.
    fn victims(steps: &[(u64, u64, u64)]) -> Vec<u64> {
        let mut backstop = Backstop::new(1_000 << 20);
        let now = Instant::now();
        let step = |&(id, mib, resident): &(u64, u64, u64)| {
            backstop.grow(id, id, mib << 20, resident << 20);
            Some(backstop.victim(resident << 20, now)?.0)
        };
        steps.iter().filter_map(step).collect()
    }

    #[test]
    fn a_small_process_is_full_if_it_can_map_little_more() {
        let (mut backstop, resident) = (Backstop::new(1_000 << 20), 300 << 20);
        backstop.grow(1, (), 200 << 20, resident);
        for (unmapped, fails) in [(u64::MAX, false), (110 << 20, false), (90 << 20, true)] {
            let size = backstop.pressure(resident, unmapped);
            assert_eq!(backstop.victim(size, Instant::now()).is_some(), fails);
        }
    }

    #[test]
    fn the_largest_fails_and_the_next_only_if_growth_goes_on() {
        let steps = [(1, 600, 700), (2, 110, 810), (2, 10, 820), (2, 30, 850)];
        assert!(victims(&steps[..1]).is_empty());
        assert_eq!(victims(&steps[..3]), [1]);
        assert_eq!(victims(&steps), [1, 2]);
    }

    #[test]
    fn small_statements_go_on_in_a_full_process() {
        assert!(victims(&[(1, 2, 990), (2, 2, 992)]).is_empty());
    }

    #[test]
    fn a_bystander_outlasts_a_statement_that_reuses_freed_pages() {
        let steps = [
            (1, 30, 100),
            (2, 710, 810),
            (1, 20, 830),
            (3, 10, 840),
            (3, 30, 870),
        ];
        assert_eq!(victims(&steps), [2, 3]);
    }

    #[test]
    fn returned_memory_does_not_count() {
        let steps = [(1, 400, 500), (1, 400, 500), (1, 10, 110), (2, 700, 810)];
        assert_eq!(victims(&steps), [2]);
    }
}
