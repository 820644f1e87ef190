//! Chooses the ports of nodes.

use std::net::TcpListener;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

/// Below the ephemeral ports, which any connection may take before a node starts or while it is
/// down.
const PORTS: Range<u32> = 20_000..32_000;
/// Test programs that run at the same time begin this far apart.
const SPREAD: u32 = 997;

/// An address with a free port that this process has not handed out recently.
pub(crate) fn free_address(host: &str) -> String {
    static TAKEN: AtomicU32 = AtomicU32::new(0);
    let count = PORTS.end - PORTS.start;
    let first = std::process::id() % count * SPREAD;
    let bound = PORTS.into_iter().find_map(|_| {
        let port = PORTS.start + (first + TAKEN.fetch_add(1, Ordering::Relaxed)) % count;
        TcpListener::bind((host, u16::try_from(port).ok()?)).ok()
    });
    let address = bound.expect("a free port").local_addr();
    address.expect("its address").to_string()
}
