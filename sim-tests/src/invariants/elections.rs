//! The lock of an election is taken only while it is free. For every write that commits at c under
//! the guard of token t: the lock was taken at t, and not given up before c.
//!
//! So two candidates never both commit as leader, and the fencing tokens of guarded commits never
//! decrease. This holds whatever the clocks do.

use meridian_types::{Key, Timestamp};

use super::Violation;
use super::commits::Commit;
use crate::coordination::{is_named, low};

const NAME: &str = "one leader at a time";
/// Begins the names of the keys that leaders write. The value is the token.
pub const GUARDED: &str = "guarded/";

/// The key of the election.
pub fn lock_key() -> Key {
    low("leader")
}

/// Checks all commits, which are in commit order.
pub fn check(commits: &[Commit]) -> Option<Violation> {
    let lock = lock_key();
    // The token of the last leader, and when its term ended.
    let (mut token, mut ended) = (Timestamp::ZERO, Timestamp::ZERO);
    for Commit { at, writes, .. } in commits {
        for write in writes {
            let what = match &write.value {
                Some(_) if write.key == lock && ended > *at => {
                    format!("the lock of {token} is taken again at {at}")
                }
                Some(_) if write.key == lock => {
                    (token, ended) = (*at, Timestamp::MAX);
                    continue;
                }
                None if write.key == lock => {
                    ended = ended.min(*at);
                    continue;
                }
                // Another range may commit the write with the timestamp at which the term ends.
                Some(value)
                    if is_named(&write.key, GUARDED) && (*value != token.0.to_string() || ended < *at) =>
                {
                    format!("token {value:?} commits at {at}, but the last term is from {token} to {ended}")
                }
                _ => continue,
            };
            return Some(Violation::new(NAME, what, []));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordination::high;
    use crate::invariants::commits::commit;

    /// Terms from 10 to 20, and from 30 on.
    fn passes(further: Commit) -> bool {
        let mut commits = vec![
            commit(10, lock_key(), Some("a")),
            commit(20, lock_key(), None),
            commit(30, lock_key(), Some("b")),
            further,
        ];
        commits.sort_by_key(|commit| commit.at);
        check(&commits).is_none()
    }

    #[test]
    fn a_token_commits_only_within_its_term() {
        let writes = [(15, "10"), (20, "10"), (35, "30"), (25, "10"), (35, "10")];
        let passed = writes.map(|(at, token)| passes(commit(at, high(GUARDED), Some(token))));
        assert_eq!(passed, [true, true, true, false, false]);
    }

    #[test]
    fn a_lock_that_is_held_cannot_be_taken() {
        assert!(!passes(commit(15, lock_key(), Some("c"))));
    }
}
