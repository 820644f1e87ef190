//! R24. For every commit or vote that an owner accepts, and every lock of another session that is
//! held there and has not yielded:
//!
//! - If its mode excludes writes, the transaction does not write its key. Exempt are a session that
//!   holds the key in a mode that permits writes, and additions concurrent with locks for
//!   additions or with ROW SHARE, which FOR KEY SHARE takes: an addition changes no key. The copy
//!   of a lock (R36) holds up no write. On a key of SQL, SHARE UPDATE EXCLUSIVE permits writes too.
//! - If its mode excludes checks, the transaction does not check exactly its key. Exempt is a
//!   session that holds the key in a mode that excludes writes.

use meridian_types::{KeyRange, Lock, LockMode, is_table_key};

use super::lock_tables::{Entry, Table, replay};
use super::{Log, Violation};
use crate::events::{LockEvent, Passed, Short};

const NAME: &str = "R24 commits respect locks";

/// Compares every accepted commit with the locks of its owner.
pub fn check(log: &Log<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    replay(log, |index, event, table, _| {
        let LockEvent::Passed(passed) = event else {
            return;
        };
        let mut others = (table.unyielded()).filter(|held| held.claim.locker.session != passed.session);
        if let Some(held) = others.find(|held| forbids(held, passed, table)) {
            let what = format!("{} passes the lock {}", Short(passed.txn), held.claim);
            violations.push(Violation::shown(NAME, what, log.events, [held.index, index]));
        }
    });
    violations
}

fn forbids(held: &Entry<'_>, passed: &Passed, table: &Table<'_>) -> bool {
    let Lock { key, mode } = &held.claim.lock;
    let holds = |is_enough: fn(LockMode) -> bool| {
        let mut own = table.held.iter().map(|held| held.claim);
        own.any(|own| {
            own.locker.session == passed.session && own.lock.key == *key && is_enough(own.lock.mode)
        })
    };
    let writes = passed.written.contains(key) || passed.deleted.iter().any(|keys| keys.contains(&key.0));
    let adds = passed.added.contains(key) || holds(|own| own == LockMode::ForAddition);
    let admits_additions = matches!(mode, LockMode::ForAddition | LockMode::RowShare);
    let is_online = is_table_key(&key.0) && holds(|own| own == LockMode::ShareUpdateExclusive);
    let may_write = holds(LockMode::permits_writes) || is_online || (admits_additions && adds);
    let checks = passed.checked.contains(&KeyRange::point(key.clone()));
    (mode.excludes_writes() && writes && !may_write && !held.is_copy)
        || (mode.excludes_checks() && checks && !holds(LockMode::excludes_writes))
}

#[cfg(test)]
mod tests {
    use meridian_types::Key;
    use meridian_types::LockMode::{
        Exclusive, ForAddition, ForKeyShare, ForShare, ForUpdate, RowExclusive, RowShare,
    };

    use super::*;
    use crate::events::Event;
    use crate::invariants::testing::{claim, granted, judge, lock, txn};

    /// Whether session 2 may commit after session 1 has locked `k`, and after these events.
    fn may_commit(mode: LockMode, then: &[Event], change: fn(&mut Passed, Key)) -> bool {
        let mut passed = Passed {
            txn: txn(1),
            session: 2,
            written: vec!["other".into()],
            deleted: Vec::new(),
            checked: Vec::new(),
            added: Vec::new(),
        };
        change(&mut passed, "k".into());
        let events = [&[granted(1, "k", mode)], then, &[lock(LockEvent::Passed(passed))]].concat();
        judge(check, events.into_iter().map(|event| ("a-1", event))).is_empty()
    }

    #[test]
    fn a_locked_key_is_not_written() {
        let write = |passed: &mut Passed, key| passed.written.push(key);
        assert!(!may_commit(ForShare, &[], write));
        assert!(!may_commit(ForShare, &[], |passed, _| passed
            .deleted
            .push(KeyRange::all())));
        assert!(may_commit(ForKeyShare, &[], write));
        assert!(may_commit(ForShare, &[granted(2, "k", ForUpdate)], write));
        let yielded = lock(LockEvent::Yielded(claim(1, "k", ForShare)));
        assert!(may_commit(ForShare, &[yielded], write));
    }

    #[test]
    fn additions_pass_only_locks_for_additions_and_for_keys() {
        let add = |passed: &mut Passed, key: Key| {
            passed.written.push(key.clone());
            passed.added.push(key);
        };
        assert!(may_commit(ForAddition, &[], add));
        assert!(may_commit(RowShare, &[], add));
        assert!(!may_commit(RowShare, &[], |passed, key| passed.written.push(key)));
        assert!(!may_commit(ForShare, &[], add));
        assert!(!may_commit(ForUpdate, &[], add));
        assert!(!may_commit(ForAddition, &[], |passed, key| passed
            .written
            .push(key)));
    }

    #[test]
    fn the_key_of_a_locked_table_is_not_checked() {
        let check = |passed: &mut Passed, key| passed.checked.push(KeyRange::point(key));
        assert!(!may_commit(Exclusive, &[], check));
        assert!(may_commit(RowExclusive, &[], check));
        assert!(may_commit(Exclusive, &[granted(2, "k", RowExclusive)], check));
    }
}
