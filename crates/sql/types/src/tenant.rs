//! Divides the resources of a process among tenants: the users who have logged in, and the
//! databases.
//!
//! What a session takes counts for both of them, whatever role it assumes. Each can have a limit.
//! Apart from limits, the last part of a resource is for tenants that have little: see
//! [`Usage::ceiling`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;

use crate::memory::EvictionQueue;
use crate::settings::Settings;

/// The settings with the limits of a user and of a database.
const MEMORY_LIMITS: [&str; 2] = ["meridian.user_memory_limit", "meridian.database_memory_limit"];
const FILE_LIMITS: [&str; 2] = [
    "meridian.user_temp_file_limit",
    "meridian.database_temp_file_limit",
];
/// A tenant that takes from the reserve must leave so many times as much as it has.
const LEFT_FACTOR: usize = 2;

/// Whether a setting is the limit of a tenant. These are fixed when a session begins.
pub(crate) fn is_limit(setting: &str) -> bool {
    MEMORY_LIMITS.contains(&setting) || FILE_LIMITS.contains(&setting)
}

/// Adds to a counter unless it would exceed a limit. Returns the sum.
pub(crate) fn add_within(counter: &AtomicUsize, amount: usize, limit: usize) -> Option<usize> {
    let add = |used: usize| used.checked_add(amount).filter(|sum| *sum <= limit);
    counter
        .try_update(Relaxed, Relaxed, add)
        .ok()
        .map(|before| before + amount)
}

/// How much of a resource the user and the database of a session have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// In all databases.
    pub user: usize,
    /// For all users.
    pub database: usize,
}

impl Usage {
    /// How much of `total` all tenants together may have when this one gets to its usage. Up to
    /// `open`, it is first come, first served.
    ///
    /// The rest is a reserve with a dynamic threshold: a tenant gets more only while it has little
    /// compared with what is left, so something always remains for the next one. A user who has
    /// much can still use half of the reserve in databases that have little, because one user often
    /// serves many of them.
    pub fn ceiling(self, total: usize, open: usize) -> usize {
        let leaving = |end: usize, own: usize| end.saturating_sub(own.saturating_mul(LEFT_FACTOR));
        let middle = total - total.saturating_sub(open) / 2;
        open.max(leaving(total, self.user))
            .max(leaving(middle, self.database))
    }
}

/// What a tenant has of one resource, and which of it can be evicted.
#[derive(Debug, Default)]
struct Counter {
    used: AtomicUsize,
    surplus: AtomicUsize,
    evictable: EvictionQueue,
}

/// The counters of the tenants that have sessions in a process, by setting and name.
#[derive(Debug, Default)]
pub(crate) struct Tenants(Mutex<BTreeMap<(&'static str, String), Arc<Counter>>>);

impl Tenants {
    /// The tenant of a session that begins with these settings.
    pub(crate) fn enter(&self, user: &str, database: &str, settings: &Settings) -> Tenant {
        let mut all = self.0.lock();
        all.retain(|_, counter| Arc::strong_count(counter) > 1);
        let mut share = |kind, name: &str, setting| Share {
            kind,
            name: name.to_owned(),
            setting,
            limit: usize::try_from(settings.integer(setting))
                .map_or(usize::MAX, |kib| kib.saturating_mul(1 << 10)),
            counter: all.entry((setting, name.to_owned())).or_default().clone(),
        };
        let [memory, temp_files] = [MEMORY_LIMITS, FILE_LIMITS].map(|[of_user, of_database]| Shares {
            user: share("role", user, of_user),
            database: share("database", database, of_database),
        });
        Tenant {
            memory,
            session_memory: AtomicUsize::new(0),
            session_surplus: AtomicUsize::new(0),
            temp_files,
        }
    }
}

/// The user and the database of a session, with the limits that hold for it.
#[derive(Debug)]
pub struct Tenant {
    pub(crate) memory: Shares,
    /// The bytes of `memory` that this session has.
    pub(crate) session_memory: AtomicUsize,
    /// The [`Surplus`](crate::memory::Surplus) of this session alone.
    pub(crate) session_surplus: AtomicUsize,
    /// The bytes of temporary files.
    pub temp_files: Shares,
}

/// What a user and a database have of one resource.
#[derive(Debug)]
pub struct Shares {
    user: Share,
    database: Share,
}

/// What one of them has. It is displayed as its limit, for errors.
#[derive(Debug)]
pub struct Share {
    kind: &'static str,
    name: String,
    /// The setting with its limit.
    pub setting: &'static str,
    /// In bytes. `usize::MAX`: there is none.
    pub limit: usize,
    /// Shared by all of its sessions, which may have begun with other limits.
    counter: Arc<Counter>,
}

impl std::fmt::Display for Share {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (amount, unit) = match self.limit % (1 << 20) {
            0 => (self.limit >> 20, "MiB"),
            _ => (self.limit >> 10, "KiB"),
        };
        write!(f, "the {amount} {unit} that {} \"{}\" has", self.kind, self.name)
    }
}

impl Shares {
    /// The limits of both, each with its usage and its evictable values.
    pub(crate) fn limits(&self) -> [(usize, &AtomicUsize, &EvictionQueue); 2] {
        [&self.user, &self.database].map(|share| (share.limit, &share.counter.used, &share.counter.evictable))
    }

    /// The limits of both, each with its [`Surplus`](crate::memory::Surplus).
    pub(crate) fn surpluses(&self) -> [(usize, &AtomicUsize); 2] {
        [&self.user, &self.database].map(|share| (share.limit, &share.counter.surplus))
    }

    /// Counts bytes for both, or returns the one that is exhausted. `usable`: how much of a limit
    /// may be in use afterwards.
    pub fn take(&self, bytes: usize, usable: impl Fn(usize) -> usize) -> Result<Usage, &Share> {
        let add = |share: &Share| add_within(&share.counter.used, bytes, usable(share.limit));
        let user = add(&self.user).ok_or(&self.user)?;
        let Some(database) = add(&self.database) else {
            self.user.counter.used.fetch_sub(bytes, Relaxed);
            return Err(&self.database);
        };
        Ok(Usage { user, database })
    }

    /// Counts less.
    pub fn give_back(&self, bytes: usize) {
        self.user.counter.used.fetch_sub(bytes, Relaxed);
        self.database.counter.used.fetch_sub(bytes, Relaxed);
    }

    /// The one with the lower limit.
    pub(crate) fn tightest(&self) -> &Share {
        std::cmp::min_by_key(&self.user, &self.database, |share| share.limit)
    }

    /// Whether one of them has more than this part of its limit.
    pub(crate) fn exceeds(&self, part: impl Fn(usize) -> usize) -> bool {
        let is_over =
            |share: &Share| share.limit != usize::MAX && share.counter.used.load(Relaxed) > part(share.limit);
        is_over(&self.user) || is_over(&self.database)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How much a tenant gets, one by one, if `used` of 1,000 is in use and 100 are the reserve.
    fn fill(used: &mut usize, mut usage: Usage) -> usize {
        let before = *used;
        loop {
            (usage.user, usage.database) = (usage.user + 1, usage.database + 1);
            if *used >= usage.ceiling(1_000, 900) {
                return *used - before;
            }
            *used += 1;
        }
    }

    #[test]
    fn each_tenant_leaves_something_for_the_next() {
        let (mut used, new) = (0, Usage { user: 0, database: 0 });
        let taken = [(); 5].map(|()| fill(&mut used, new));
        assert_eq!(taken, [900, 33, 22, 15, 10]);
    }

    #[test]
    fn many_databases_get_a_user_only_half_of_the_reserve() {
        let mut used = 900;
        for _ in 0..100 {
            let user = used;
            fill(&mut used, Usage { user, database: 0 });
        }
        assert_eq!(used, 948);
    }

    #[test]
    fn tenants_without_sessions_are_forgotten() {
        let (tenants, settings) = (Tenants::default(), Settings::default());
        drop(tenants.enter("ann", "shop", &settings));
        let _bob = tenants.enter("bob", "blog", &settings);
        assert_eq!(tenants.0.lock().len(), 4);
    }
}
