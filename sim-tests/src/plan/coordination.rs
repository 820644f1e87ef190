//! Chooses the clients that use watches and leases.

use std::time::Duration;

use meridian_types::limits::MIN_LEASE_TTL;
use rand::RngExt;
use rand::rngs::StdRng;

use super::{ClientHost, LEAST_RECENT_BYTES_FAR, Plan};

/// With longer leases a run would see hardly any end.
const MAX_TTL: Duration = Duration::from_secs(4);

/// The clients of [`crate::coordination`]. By default there are none.
#[derive(Clone, Debug, Default)]
pub struct Coordination {
    /// Whether clients watch the keys of the others.
    pub has_watches: bool,
    /// Whether candidates compete for one lock.
    pub has_election: bool,
    /// Whether clients write keys that expire.
    pub has_expiries: bool,
    /// The time to live of leases.
    pub ttl: Duration,
    /// Each has one client of each kind.
    pub hosts: Vec<ClientHost>,
}

impl Coordination {
    /// Leases are drawn more often, because not every plan can have them.
    pub(super) fn new(rng: &mut StdRng) -> Self {
        Self {
            has_watches: rng.random_bool(0.33),
            has_election: rng.random_bool(0.42),
            has_expiries: rng.random_bool(0.42),
            ..Self::default()
        }
    }

    /// Whether there is any client.
    pub fn is_used(&self) -> bool {
        self.has_watches || self.has_election || self.has_expiries
    }

    /// The hosts with their names.
    pub fn named_hosts(&self) -> impl Iterator<Item = (String, &ClientHost)> {
        let hosts = self.hosts.iter().enumerate();
        hosts.map(|(index, host)| (format!("coordination-{}", index + 1), host))
    }
}

impl Plan {
    /// Adapts these clients to the finished plan, and changes nothing else of it.
    pub(super) fn fit_coordination(&mut self) {
        let coordination = &mut self.coordination;
        // A reaper needs several round trips. With little memory it would always be too late.
        let may_lease = self.has_locks && self.recent_bytes >= LEAST_RECENT_BYTES_FAR;
        coordination.has_election &= may_lease;
        coordination.has_expiries &= may_lease;
        if !coordination.is_used() {
            return;
        }
        // A lease must outlast its grant, the commit that takes a lock, and a renewal.
        let round_trip = self
            .regions
            .distances
            .map_or(Duration::ZERO, |far| far.round_trip());
        let ttl = MIN_LEASE_TTL + self.latency.1 * 30 + (self.clock_bound + round_trip) * 10;
        coordination.ttl = ttl.min(MAX_TTL);
        // The endpoints of other clients are known to work. Two regions, if these have them.
        if let Some((first, others)) = self.clients.hosts.split_first() {
            let far = others.iter().find(|host| host.region != first.region);
            let second = far.or(others.first()).unwrap_or(first);
            let without_workers = |host: &ClientHost| ClientHost {
                workers: Vec::new(),
                ..host.clone()
            };
            coordination.hosts = vec![without_workers(first), without_workers(second)];
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn about_a_third_of_the_seeds_has_each_kind_and_none_has_leases_too_early() {
        let mut counts = [0; 3];
        for seed in 0..300 {
            let plan = Plan::new(seed, None);
            let chosen = &plan.coordination;
            assert_eq!(chosen.hosts.len(), if chosen.is_used() { 2 } else { 0 });
            assert!(plan.has_locks || !(chosen.has_election || chosen.has_expiries));
            counts[0] += usize::from(chosen.has_watches);
            counts[1] += usize::from(chosen.has_election);
            counts[2] += usize::from(chosen.has_expiries);
        }
        assert!(counts.iter().all(|count| (60..140).contains(count)), "{counts:?}");
    }
}
