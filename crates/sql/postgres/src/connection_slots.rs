//! Connection slots: bounds the connections that have a session, so that no user or database can
//! take all of them.

use std::collections::BTreeMap;

use meridian_sql_types::error::state;
use meridian_sql_types::tenant::Usage;
use meridian_sql_types::{SqlError, SqlResult};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The setting `superuser_reserved_connections`.
const FOR_SUPERUSERS: usize = 3;
/// One in so many slots is kept for tenants that have few.
const FAIR_PART: usize = 6;

/// The connection slots.
pub(crate) struct Slots {
    limit: usize,
    free: Semaphore,
    taken: Mutex<Taken>,
}

#[derive(Default)]
struct Taken {
    all: usize,
    users: BTreeMap<String, usize>,
    databases: BTreeMap<String, usize>,
}

/// The slot of one session.
pub(crate) struct Slot<'a> {
    slots: &'a Slots,
    user: String,
    database: String,
    _permit: SemaphorePermit<'a>,
}

impl Slots {
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            limit,
            free: Semaphore::new(limit),
            taken: Mutex::default(),
        }
    }

    /// A slot for a user who has logged in; 53300 if there is none for this one.
    pub(crate) fn take(&self, user: &str, database: &str, is_superuser: bool) -> SqlResult<Slot<'_>> {
        let refusal = |what: &str| SqlError::new(state::TOO_MANY_CONNECTIONS, what);
        let taken = &mut *self.taken.lock();
        let Ok(permit) = self.free.try_acquire() else {
            return Err(refusal("sorry, too many clients already"));
        };
        if !is_superuser {
            let reserve = self.limit / FAIR_PART;
            let ordinary = self.limit - reserve.min(FOR_SUPERUSERS);
            let usage = Usage {
                user: taken.users.get(user).map_or(1, |count| count + 1),
                database: taken.databases.get(database).map_or(1, |count| count + 1),
            };
            if taken.all >= usage.ceiling(ordinary, self.limit - reserve) {
                let what =
                    "remaining connection slots are reserved for superusers and for roles that have few";
                return Err(refusal(what).hint("Close some, use a pool, or connect to another node."));
            }
        }
        taken.all += 1;
        *taken.users.entry(user.to_owned()).or_default() += 1;
        *taken.databases.entry(database.to_owned()).or_default() += 1;
        Ok(Slot {
            slots: self,
            user: user.to_owned(),
            database: database.to_owned(),
            _permit: permit,
        })
    }

    /// Resolves when all sessions have ended. Meanwhile, there is no slot for new ones.
    pub(crate) async fn vacated(&self) {
        let all = u32::try_from(self.limit).unwrap_or(u32::MAX);
        // The semaphore is never closed.
        let _ = self.free.acquire_many(all).await;
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let taken = &mut *self.slots.taken.lock();
        taken.all -= 1;
        for (counts, name) in [
            (&mut taken.users, &self.user),
            (&mut taken.databases, &self.database),
        ] {
            match counts.get_mut(name) {
                Some(count) if *count > 1 => *count -= 1,
                _ => _ = counts.remove(name),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_sql_types::settings::Settings;

    use super::*;
    use crate::Limits;

    fn fill<'a>(slots: &'a Slots, user: &str, database: &str, is_superuser: bool) -> Vec<Slot<'a>> {
        std::iter::from_fn(|| slots.take(user, database, is_superuser).ok()).collect()
    }

    #[test]
    fn one_user_leaves_slots_for_others() {
        let slots = Slots::new(Limits::default().connections);
        let ann = fill(&slots, "ann", "shop", false);
        let bob = fill(&slots, "bob", "shop", false);
        assert_eq!((ann.len(), bob.len()), (5_000, 332));
        assert!(slots.take("ann", "blog", false).is_ok());
        drop((ann, bob));
        let taken = slots.taken.lock();
        assert!(taken.all == 0 && taken.users.is_empty() && taken.databases.is_empty());
    }

    #[test]
    fn the_last_slots_are_for_superusers() {
        let slots = Slots::new(60);
        let users = (0..60).flat_map(|number| fill(&slots, &number.to_string(), "shop", false));
        let users: Vec<_> = users.collect();
        let superusers = fill(&slots, "admin", "shop", true);
        assert!(superusers.len() >= FOR_SUPERUSERS);
        assert_eq!(users.len() + superusers.len(), 60);
    }

    #[test]
    fn the_settings_show_the_limits() {
        let shown = |name| usize::try_from(Settings::default().integer(name)).unwrap();
        assert_eq!(shown("max_connections"), Limits::default().connections);
        assert_eq!(shown("superuser_reserved_connections"), FOR_SUPERUSERS);
    }
}
