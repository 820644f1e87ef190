//! Bounds the connections that have not logged in yet, because they need no password.
//!
//! Beyond the limit, the oldest one of the source with the most of them is evicted. Clients
//! elsewhere do not notice.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use meridian_tls::peer::source;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// The connections that have not logged in yet, by their source, the oldest first.
pub(crate) struct Logins {
    limit: usize,
    open: Mutex<BTreeMap<IpAddr, VecDeque<CancellationToken>>>,
}

/// A connection that has not logged in yet.
pub(crate) struct Login {
    logins: Arc<Logins>,
    source: IpAddr,
    /// It is evicted, to make room for another one.
    pub(crate) ended: CancellationToken,
}

impl Logins {
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            limit,
            open: Mutex::default(),
        }
    }

    /// Adds a connection.
    pub(crate) fn begin(self: &Arc<Self>, address: IpAddr) -> Login {
        let source = source(address);
        let ended = CancellationToken::new();
        let mut open = self.open.lock();
        if open.values().map(VecDeque::len).sum::<usize>() >= self.limit {
            let fullest = open.values_mut().max_by_key(|open| open.len());
            if let Some(oldest) = fullest.and_then(VecDeque::pop_front) {
                oldest.cancel();
            }
        }
        open.entry(source).or_default().push_back(ended.clone());
        drop(open);
        Login {
            logins: self.clone(),
            source,
            ended,
        }
    }
}

impl Drop for Login {
    fn drop(&mut self) {
        // Only this one may match.
        self.ended.cancel();
        let mut open = self.logins.open.lock();
        if let Some(of_source) = open.get_mut(&self.source) {
            of_source.retain(|login| !login.is_cancelled());
            if of_source.is_empty() {
                open.remove(&self.source);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv4_clients_of_an_ipv6_socket_are_separate_sources() {
        let of = |text: &str| source(text.parse().unwrap());
        assert_ne!(of("::ffff:10.0.0.1"), of("::ffff:10.0.0.2"));
        assert_eq!(of("2001:db8::1"), of("2001:db8::2"));
    }

    #[test]
    fn the_oldest_of_the_most_active_source_ends() {
        let logins = Arc::new(Logins::new(3));
        let busy = IpAddr::from([10, 0, 0, 1]);
        let other = logins.begin(IpAddr::from([10, 0, 0, 2]));
        let first = logins.begin(busy);
        let second = logins.begin(busy);
        let third = logins.begin(busy);
        assert!(first.ended.is_cancelled());
        assert!(!other.ended.is_cancelled() && !second.ended.is_cancelled());
        drop((first, second, third, other));
        assert!(logins.open.lock().is_empty());
    }
}
