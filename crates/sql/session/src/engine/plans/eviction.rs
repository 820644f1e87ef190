//! Bounds the number of shared templates, so that no session or user displaces all others'.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

/// Beyond so many users, those without a session lose their templates.
const MAX_USERS: usize = 256;
const MAX_TEMPLATES: usize = 1_024;
/// A session that has added so many of its user's templates evicts only those.
const SESSION_SHARE: usize = MAX_TEMPLATES / 4;

/// The templates of a database by login user, in the order of their last connections.
#[derive(Default)]
pub(super) struct ByUser<T>(Mutex<Vec<(String, Arc<T>)>>);

impl<T: Default> ByUser<T> {
    pub(super) fn of_user(&self, user: &str) -> Arc<T> {
        let mut users = self.0.lock();
        let templates = match users.iter().rposition(|(name, _)| name == user) {
            Some(position) => users.remove(position).1,
            None => Arc::default(),
        };
        users.push((user.to_owned(), templates.clone()));
        if users.len() > MAX_USERS
            && let Some(idle) = users.iter().position(|(_, other)| Arc::strong_count(other) == 1)
        {
            let _freed_after_unlocking = users.remove(idle);
            drop(users);
        }
        templates
    }
}

/// The templates of one user.
pub(super) struct Entries<T> {
    by_key: BTreeMap<u64, Entry<T>>,
    /// Counts additions, not lookups, so that a hit need not advance it.
    time: u64,
}

pub(super) struct Entry<T> {
    content: T,
    /// The session that has added it.
    session_id: u64,
    added: u64,
    last_used: AtomicU64,
}

impl<T> Default for Entries<T> {
    fn default() -> Self {
        Self {
            by_key: BTreeMap::new(),
            time: 0,
        }
    }
}

impl<T> Entries<T> {
    pub(super) fn time(&self) -> u64 {
        self.time
    }

    /// Uses an entry, unless it was added before the time `since`.
    pub(super) fn get(&self, key: u64, since: u64) -> Option<&T> {
        let entry = self.by_key.get(&key).filter(|entry| entry.added >= since)?;
        entry.last_used.store(self.time, Relaxed);
        Some(&entry.content)
    }

    /// Returns the entry that has made room.
    pub(super) fn add(&mut self, key: u64, content: T, session_id: u64) -> Option<Entry<T>> {
        let removed = self.by_key.remove(&key).or_else(|| self.evict_for(session_id));
        let entry = Entry {
            content,
            session_id,
            added: self.time,
            last_used: AtomicU64::new(self.time),
        };
        self.by_key.insert(key, entry);
        self.time += 1;
        removed
    }

    fn evict_for(&mut self, session_id: u64) -> Option<Entry<T>> {
        if self.by_key.len() < MAX_TEMPLATES {
            return None;
        }
        let own = self
            .by_key
            .values()
            .filter(|entry| entry.session_id == session_id);
        let may_evict_others = own.count() < SESSION_SHARE;
        let (&oldest, _) = self
            .by_key
            .iter()
            .filter(|(_, entry)| may_evict_others || entry.session_id == session_id)
            .min_by_key(|(_, entry)| entry.last_used.load(Relaxed))?;
        self.by_key.remove(&oldest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_evicts_only_its_share_and_the_idle_entries_first() {
        let (mut entries, full) = (Entries::<()>::default(), MAX_TEMPLATES as u64);
        for key in 0..2 * full {
            if key == full {
                assert!(entries.get(0, 0).is_some());
            }
            entries.add(key, (), key / full);
        }
        assert_eq!(entries.by_key.len(), MAX_TEMPLATES);
        assert_eq!(entries.by_key.range(full..).count(), SESSION_SHARE);
        assert!(entries.by_key.contains_key(&0) && !entries.by_key.contains_key(&1));
    }

    #[test]
    fn only_users_without_sessions_are_forgotten() {
        let all = ByUser::<()>::default();
        let (connected, idle) = (all.of_user("ann"), Arc::downgrade(&all.of_user("bob")));
        assert_eq!(idle.strong_count(), 1);
        for number in 0..MAX_USERS {
            all.of_user(&number.to_string());
        }
        assert_eq!((all.0.lock().len(), idle.strong_count()), (MAX_USERS, 0));
        assert!(Arc::ptr_eq(&connected, &all.of_user("ann")));
    }
}
