//! The pid of a session tells on which nodes it can be.
//!
//! ```text
//! session id:  33 random bits | 10 bits from the name of the node | 21 bits from its counter
//!                             └──────────────────── pid ────────────────────────────────────┘
//! ```
//!
//! No two sessions of a node have the same pid. Two names may give the same bits, so only the whole
//! id is sure to mean one session of the cluster. Nodes of all releases must agree on these bits.

use std::sync::atomic::Ordering;

use meridian_sql_types::context::backend_pid;
use meridian_sql_types::random;

use super::Monitor;
use crate::peers::Peer;

const COUNTER_BITS: u32 = 21;
const PID_BITS: u32 = 31;

/// From 1 to 1,023, by FNV-1a.
fn prefix(node: &str) -> u32 {
    let step = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    1 + node.bytes().fold(0x811c_9dc5, step) % ((1 << (PID_BITS - COUNTER_BITS)) - 1)
}

fn session_id(random: u64, node: &str, count: u32) -> u64 {
    let pid = (prefix(node) << COUNTER_BITS) | (count % (1 << COUNTER_BITS));
    (random << PID_BITS) | u64::from(pid)
}

fn can_have(node: &str, pid: i32) -> bool {
    pid.cast_unsigned() >> COUNTER_BITS == prefix(node)
}

impl Monitor {
    /// The id of a new session.
    pub fn new_session_id(&self) -> u64 {
        loop {
            let random = random::identifier();
            let id = match &self.peers {
                Some(peers) => session_id(
                    random,
                    &peers.own().name,
                    self.next_pid.fetch_add(1, Ordering::Relaxed),
                ),
                None => random.max(1),
            };
            if self.backends.with_pid(backend_pid(id)).is_empty() {
                return id;
            }
        }
    }

    /// The nodes on which a session can have this pid.
    pub(super) fn nodes_for(&self, pid: i32) -> Vec<Peer> {
        let mut nodes = self.nodes();
        nodes.retain(|node| self.peers.is_none() || can_have(&node.name, pid));
        nodes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pids_are_positive_and_name_their_node() {
        assert_eq!([prefix("sql-a"), prefix("sql-b")], [138, 927]);
        for (random, count) in [(0, 0), (u64::MAX, u32::MAX), (5, 1 << COUNTER_BITS)] {
            let id = session_id(random, "sql-a", count);
            let pid = backend_pid(id);
            assert!(pid > 0 && id % (1 << PID_BITS) == u64::from(pid.cast_unsigned()));
            assert!(can_have("sql-a", pid) && !can_have("sql-b", pid));
        }
        assert!(!can_have("sql-a", 0) && !can_have("sql-a", -1));
    }
}
