//! Bounds connections and requests, so that one client does not keep others out.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use meridian_tls::peer::source;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::failure::{Failure, Kind};

/// The connection limit. It is above [`REQUESTS`], so there is always one that may be evicted.
pub(crate) const CONNECTIONS: usize = 256;
/// The limits of concurrent requests: of all users, and of one.
const REQUESTS: usize = 128;
const REQUESTS_OF_A_USER: usize = 24;

/// The open connections, the oldest first.
///
/// Anyone can open one. So beyond the limit, the oldest one of the source with the most connections
/// is evicted, unless it serves a user's request.
pub(crate) struct Connections {
    limit: usize,
    open: Vec<Weak<Place>>,
}

/// A connection's place among the [`Connections`]. The connection holds one reference, and a
/// [`Slot`] another one.
pub(crate) struct Place {
    source: IpAddr,
    /// The connection is evicted, to make room for another one.
    pub(crate) lost: CancellationToken,
}

impl Connections {
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            limit,
            open: Vec::new(),
        }
    }

    pub(crate) fn add(&mut self, address: IpAddr) -> Arc<Place> {
        self.open.retain(|place| place.strong_count() > 0);
        if self.open.len() >= self.limit
            && let Some(place) = self.victim().and_then(|index| self.open.remove(index).upgrade())
        {
            place.lost.cancel();
        }
        let place = Arc::new(Place {
            source: source(address),
            lost: CancellationToken::new(),
        });
        self.open.push(Arc::downgrade(&place));
        place
    }

    fn victim(&self) -> Option<usize> {
        // For each source: how many connections may be evicted, and the oldest of them.
        let mut sources: BTreeMap<IpAddr, (usize, Reverse<usize>)> = BTreeMap::new();
        for (index, place) in self.open.iter().enumerate() {
            if place.strong_count() == 1
                && let Some(place) = place.upgrade()
            {
                sources.entry(place.source).or_insert((0, Reverse(index))).0 += 1;
            }
        }
        sources.into_values().max().map(|(_, Reverse(oldest))| oldest)
    }
}

/// How many requests of each user are being served.
#[derive(Clone, Default)]
pub(crate) struct Requests(Arc<Mutex<BTreeMap<String, usize>>>);

/// Counts a request until its answer is written, and keeps its connection open.
pub(crate) struct Slot {
    requests: Requests,
    user: String,
    _place: Arc<Place>,
}

impl Requests {
    pub(crate) fn begin(&self, user: &str, place: &Arc<Place>) -> Result<Slot, Failure> {
        let mut counts = self.0.lock();
        let busy = |what: String| Failure::new(Kind::Busy, what).hint("Try again when some have ended.");
        if counts.get(user).is_some_and(|count| *count >= REQUESTS_OF_A_USER) {
            return Err(busy(format!(
                "{user} has {REQUESTS_OF_A_USER} requests in progress, the limit"
            )));
        }
        if counts.values().sum::<usize>() >= REQUESTS {
            return Err(busy(format!(
                "the console has {REQUESTS} requests in progress, the limit"
            )));
        }
        *counts.entry(user.to_owned()).or_default() += 1;
        Ok(Slot {
            requests: self.clone(),
            user: user.to_owned(),
            _place: place.clone(),
        })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut counts = self.requests.0.lock();
        match counts.get_mut(&self.user) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                counts.remove(&self.user);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, last])
    }

    #[test]
    fn the_oldest_idle_connection_of_the_most_active_source_ends() {
        let mut connections = Connections::new(4);
        let places = [1, 2, 2, 2].map(|last| connections.add(address(last)));
        let _slot = Requests::default().begin("alice", &places[1]).unwrap();
        let newest = connections.add(address(3));
        let lost = || places.each_ref().map(|place| place.lost.is_cancelled());
        assert_eq!(lost(), [false, false, true, false]);
        drop(newest);
        connections.add(address(2));
        assert_eq!(lost(), [false, false, true, false], "a place was free");
    }

    #[test]
    fn the_requests_of_a_user_leave_room_for_others() {
        let (requests, place) = (Requests::default(), Connections::new(1).add(address(1)));
        let fill =
            |user: &str| -> Vec<Slot> { std::iter::from_fn(|| requests.begin(user, &place).ok()).collect() };
        let slots = ["a", "b", "c", "d", "e", "f", "g"].map(fill);
        assert_eq!(slots.each_ref().map(Vec::len), [24, 24, 24, 24, 24, 8, 0]);
        drop(slots);
        assert!(requests.0.lock().is_empty());
    }
}
