//! The memory of a process, and the part of it that the tenant of a session may have.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::{Evictable, EvictionQueue, Held, Memory, SMALL, Scratch};
use crate::error::state;
use crate::settings::Settings;
use crate::tenant::{Share, Shares, Tenant, Tenants, add_within};
use crate::{SqlError, SqlResult};

/// One in so many bytes of a limit is reserved for small statements.
const RESERVED_PART: usize = 8;
/// One in so many bytes of the process is reserved for tenants that have little.
const FAIR_PART: usize = 16;

/// The memory that all sessions of a process may use together, or one session's view of that.
#[derive(Debug)]
pub struct Budget(Scope);

#[derive(Debug)]
enum Scope {
    Process(Pool),
    Session(Arc<Budget>, Box<Tenant>),
}

#[derive(Debug)]
struct Pool {
    limit: usize,
    used: AtomicUsize,
    surplus: AtomicUsize,
    evictable: EvictionQueue,
    tenants: Tenants,
}

impl Default for Budget {
    /// No limit.
    fn default() -> Self {
        Self::new(usize::MAX / 2)
    }
}

/// The part of a limit that one statement gets, and from which on all statements spill.
fn spill_threshold(limit: usize) -> usize {
    limit / 4 * 3
}

impl Budget {
    /// With a limit of this many bytes.
    pub fn new(limit: usize) -> Self {
        Self(Scope::Process(Pool {
            limit,
            used: AtomicUsize::new(0),
            surplus: AtomicUsize::new(0),
            evictable: EvictionQueue::default(),
            tenants: Tenants::default(),
        }))
    }

    /// The same for a session that begins with these settings. What it takes also counts for its
    /// user and its database.
    pub fn of_session(self: &Arc<Self>, user: &str, database: &str, settings: &Settings) -> Arc<Self> {
        let tenant = self.pool().tenants.enter(user, database, settings);
        Arc::new(Self(Scope::Session(self.clone(), Box::new(tenant))))
    }

    fn pool(&self) -> &Pool {
        match &self.0 {
            Scope::Process(pool) => pool,
            Scope::Session(process, _) => process.pool(),
        }
    }

    /// The tenant, if this is the budget of a session.
    pub fn tenant(&self) -> Option<&Tenant> {
        match &self.0 {
            Scope::Process(_) => None,
            Scope::Session(_, tenant) => Some(tenant),
        }
    }

    fn shares(&self) -> Option<&Shares> {
        self.tenant().map(|tenant| &tenant.memory)
    }

    /// How many bytes the process has.
    pub fn limit(&self) -> usize {
        self.pool().limit
    }

    /// How many bytes are in use in the process.
    pub fn used(&self) -> usize {
        self.pool().used.load(Relaxed)
    }

    /// How many of them are [`Surplus`](super::Surplus).
    pub(super) fn surplus(&self) -> &AtomicUsize {
        &self.pool().surplus
    }

    /// The limit that one statement should get of it.
    pub fn statement_limit(&self) -> usize {
        self.within_shares(spill_threshold(self.limit()))
    }

    /// Lowers the limit of a statement to what its tenant allows.
    pub fn within_shares(&self, limit: usize) -> usize {
        self.shares().map_or(limit, |shares| {
            limit.min(spill_threshold(shares.tightest().limit))
        })
    }

    /// Whether so much is in use, in the process or by the tenant, that operators should spill.
    pub(super) fn is_scarce(&self) -> bool {
        self.used() > spill_threshold(self.limit())
            || self
                .shares()
                .is_some_and(|shares| shares.exceeds(spill_threshold))
    }

    /// The limits of the tenant and of the process, each with its usage and its evictable values.
    fn limits(&self) -> impl Iterator<Item = (usize, &AtomicUsize, &EvictionQueue)> {
        let pool = self.pool();
        let of_tenant = self.shares().into_iter().flat_map(Shares::limits);
        of_tenant.chain([(pool.limit, &pool.used, &pool.evictable)])
    }

    /// Keeps a value, which holds memory of this budget, as long as no one needs that.
    pub fn cache(&self, value: Box<dyn Any + Send>) -> Arc<Evictable> {
        let cached = Evictable::new(value);
        self.limits().for_each(|(_, _, queue)| queue.push(&cached));
        cached
    }

    /// Evicts cached values before a statement would have to spill or fail because of them.
    fn make_room(&self, bytes: usize) {
        for (limit, used, queue) in self.limits() {
            let is_scarce = || used.load(Relaxed).saturating_add(bytes) > spill_threshold(limit);
            if is_scarce() {
                queue.evict_while(is_scarce);
            }
        }
    }

    /// Counts bytes for an owner that has `total` with them.
    pub(super) fn take(&self, bytes: usize, total: usize) -> SqlResult<()> {
        self.make_room(bytes);
        let usable = |limit: usize| match total <= SMALL {
            true => limit,
            false => limit - limit / RESERVED_PART,
        };
        let Pool { limit, used, .. } = self.pool();
        let mut ceiling = usable(*limit);
        if let Some(shares) = self.shares() {
            let usage = shares
                .take(bytes, usable)
                .map_err(|share| self.exhausted(Some(share), bytes))?;
            ceiling = usage.ceiling(*limit, ceiling.min(limit - limit / FAIR_PART));
        }
        if add_within(used, bytes, ceiling).is_some() {
            if let Some(tenant) = self.tenant() {
                tenant.session_memory.fetch_add(bytes, Relaxed);
            }
            return Ok(());
        }
        if let Some(shares) = self.shares() {
            shares.give_back(bytes);
        }
        Err(self.exhausted(None, bytes))
    }

    pub(super) fn give_back(&self, bytes: usize) {
        self.pool().used.fetch_sub(bytes, Relaxed);
        if let Some(tenant) = self.tenant() {
            tenant.memory.give_back(bytes);
            tenant.session_memory.fetch_sub(bytes, Relaxed);
        }
    }

    /// The error if a share, or else the process, lacks these bytes. A statement has several
    /// accounts, so it can get here alone, and waiting for others would then not help.
    #[cold]
    fn exhausted(&self, share: Option<&Share>, bytes: usize) -> SqlError {
        let (limit, whole, place, remedy) = match share {
            Some(share) => (
                share.limit,
                share.to_string(),
                "on this server",
                format!("let a superuser raise {}", share.setting),
            ),
            None => (
                self.limit(),
                format!("the {} MiB that this server has", self.limit() >> 20),
                "for SQL",
                "give the server more memory".to_owned(),
            ),
        };
        let own = self.tenant().map(|tenant| tenant.session_memory.load(Relaxed));
        let Some(own) = own.filter(|own| own.saturating_add(bytes) > spill_threshold(limit)) else {
            let what = format!("out of memory: {whole} {place} are in use");
            return SqlError::new(state::OUT_OF_MEMORY, what).hint(format!(
                "Run the statement again when others have ended, close cursors and prepared \
                 statements, or {remedy}."
            ));
        };
        let what = format!("out of memory: this session alone needs more than 3/4 of {whole} {place}");
        SqlError::new(state::OUT_OF_MEMORY, what)
            .detail(format!(
                "Its statement, transaction, cursors and prepared statements had {} KiB, and the \
                 statement needed {} KiB more.",
                own >> 10,
                bytes.div_ceil(1 << 10)
            ))
            .hint(format!(
                "Use fewer rows or smaller values in one statement, close cursors and prepared \
                 statements, or {remedy}."
            ))
    }

    /// The error for a statement that exceeds its own limit.
    pub(super) fn too_large(&self, limit: usize) -> SqlError {
        let tightest = self.shares().map(Shares::tightest);
        let (what, remedy) = match tightest.filter(|share| spill_threshold(share.limit) == limit) {
            Some(share) => (
                format!("the statement needs more than 3/4 of {share} for memory"),
                format!("let a superuser raise {}", share.setting),
            ),
            None => (
                format!("the statement needs more than {} MiB of memory", limit >> 20),
                "give the server more memory".to_owned(),
            ),
        };
        SqlError::new(state::OUT_OF_MEMORY, what).hint(format!(
            "Select fewer rows or smaller values, add an index for the order or the join, or {remedy}."
        ))
    }

    /// Counts memory that a session uses outside of the engine, such as that of a long message.
    pub fn reserve(self: &Arc<Self>, bytes: usize) -> SqlResult<Held> {
        let mut held = Memory::within(self.clone(), self.statement_limit()).hold();
        held.set(bytes).map(|()| held)
    }

    /// Counts one of many things that a session keeps between its statements. They leave the part
    /// for small statements alone, however small each is.
    pub fn retain(self: &Arc<Self>, bytes: usize) -> SqlResult<Held> {
        let held = self.reserve(bytes)?;
        self.check_room().map(|()| held)
    }

    /// Fails if only the part for small statements is left.
    pub fn check_room(&self) -> SqlResult<()> {
        self.take(0, usize::MAX)
    }

    /// Counts the memory of one computation, until it is dropped.
    pub fn scratch(&self) -> Scratch<'_> {
        Scratch {
            budget: self,
            bytes: 0,
            taken: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::Surplus;

    const MIB: usize = 1 << 20;

    /// A session whose user and database have these limits in MiB.
    fn session(process: &Arc<Budget>, user: (&str, Option<usize>), of: (&str, Option<usize>)) -> Arc<Budget> {
        let mut settings = Settings::default();
        for (kind, limit) in [("user", user.1), ("database", of.1)] {
            if let Some(mib) = limit {
                let name = format!("meridian.{kind}_memory_limit");
                settings.publish(&name, &(mib << 10).to_string());
            }
        }
        process.of_session(user.0, of.0, &settings)
    }

    /// As many small statements as there is memory for.
    fn fill(budget: &Arc<Budget>) -> Vec<Held> {
        std::iter::from_fn(|| budget.reserve(1_000).ok()).collect()
    }

    #[test]
    fn a_limit_is_for_all_sessions_of_a_user() {
        let process = Arc::new(Budget::new(1_000 * MIB));
        let first = session(&process, ("ann", Some(40)), ("shop", None));
        let second = session(&process, ("ann", Some(40)), ("blog", None));
        let error = first.reserve(31 * MIB).unwrap_err();
        assert_eq!(
            error.message,
            "the statement needs more than 3/4 of the 40 MiB that role \"ann\" has for memory"
        );
        let held = first.reserve(20 * MIB).unwrap();
        assert!(!second.is_scarce());
        assert_eq!(
            second.reserve(20 * MIB).unwrap_err().message,
            "out of memory: the 40 MiB that role \"ann\" has on this server are in use"
        );
        assert!(second.scratch().add(20 * MIB).is_err());
        let more = second.reserve(12 * MIB).unwrap();
        assert!(first.is_scarce());

        let other = session(&process, ("bob", Some(40)), ("shop", None));
        assert!(!other.is_scarce());
        other.reserve(25 * MIB).unwrap();
        drop((held, more));
        second.scratch().add(25 * MIB).unwrap();
        first.reserve(25 * MIB).unwrap();
        assert_eq!(process.used(), 0);
    }

    #[test]
    fn a_session_that_exhausts_a_limit_alone_does_not_blame_others() {
        for (total, of_user, whole) in [
            (40, None, "the 40 MiB that this server has for SQL"),
            (1_000, Some(40), "the 40 MiB that role \"ann\" has on this server"),
        ] {
            let process = Arc::new(Budget::new(total * MIB));
            let [one, other] = [(); 2].map(|()| session(&process, ("ann", of_user), ("shop", None)));
            let refusal = || one.scratch().add(20 * MIB).unwrap_err();
            let rows = one.reserve(20 * MIB).unwrap();
            assert_eq!(
                refusal().message,
                format!("out of memory: this session alone needs more than 3/4 of {whole}")
            );
            drop(rows);
            let _rows = other.reserve(20 * MIB).unwrap();
            assert_eq!(refusal().message, format!("out of memory: {whole} are in use"));
        }
    }

    #[test]
    fn what_a_database_or_the_process_refuses_does_not_count() {
        let process = Arc::new(Budget::new(100 * MIB));
        let ann = session(&process, ("ann", Some(40)), ("shop", Some(40)));
        let of_database = session(&process, ("bob", None), ("shop", Some(40))).reserve(20 * MIB);
        assert!(
            ann.reserve(20 * MIB)
                .unwrap_err()
                .message
                .contains("database \"shop\"")
        );
        drop(of_database);
        let of_process = process.reserve(70 * MIB).unwrap();
        assert!(ann.reserve(20 * MIB).unwrap_err().message.contains("for SQL"));
        drop(of_process);
        ann.reserve(25 * MIB).unwrap();
    }

    #[test]
    fn idle_values_are_evicted_first_and_only_for_a_limit_that_they_count_against() {
        let process = Arc::new(Budget::new(100 * MIB));
        let ann = session(&process, ("ann", Some(40)), ("shop", None));
        let bob = session(&process, ("bob", None), ("shop", None));
        let cached = [&bob, &ann, &ann].map(|budget| {
            let value = Arc::new(budget.reserve(10 * MIB).unwrap());
            (Arc::downgrade(&value), budget.cache(Box::new(value)))
        });
        let alive = || cached.each_ref().map(|(value, _)| value.strong_count() > 0);
        cached[1].1.touch();
        ann.reserve(15 * MIB).unwrap();
        assert_eq!(alive(), [true, true, false]);
        let _large = bob.reserve(70 * MIB).unwrap();
        assert_eq!(alive(), [false; 3]);
        assert!(!bob.is_scarce());
    }

    #[test]
    fn a_pool_of_sessions_that_leak_leaves_most_of_each_limit() {
        for (total, of_database) in [(64, None), (1_000, Some(64))] {
            let process = Arc::new(Budget::new(total * MIB));
            let open = |user| session(&process, (user, None), ("shop", of_database));
            let pool = ["ann"; 6].map(open);
            // The second round shows that everything was given back.
            for _ in 0..2 {
                let leaked = pool.each_ref().map(|budget| {
                    Vec::from_iter(std::iter::from_fn(|| Surplus::take(budget, MIB, "portals").ok()))
                });
                assert_eq!(leaked.each_ref().map(Vec::len), [4, 4, 4, 4, 0, 0]);
                open("bob").reserve(36 * MIB).unwrap();
            }
            assert_eq!(process.used(), 0);
        }
    }

    #[test]
    fn without_limits_a_tenant_leaves_room_for_others() {
        let process = Arc::new(Budget::new(16 * MIB));
        let greedy = session(&process, ("ann", None), ("shop", None));
        let _all = fill(&greedy);
        assert!(process.used() > 14 * MIB && greedy.check_room().is_err());
        for (user, database) in [("bob", "shop"), ("ann", "blog")] {
            let other = session(&process, (user, None), (database, None));
            other.reserve(100_000).unwrap();
            other.check_room().unwrap();
        }
    }
}
