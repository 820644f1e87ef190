//! Addresses: free ports for nodes, and the address at which each region reaches each node.

use std::collections::{BTreeMap, VecDeque};
use std::net::{SocketAddr, TcpListener};

use parking_lot::Mutex;

use super::proxy::{Proxy, fixed};
use super::region::{Region, Regions};
use crate::error::{Error, Result};
use crate::timer;

/// A port is not handed out again before so many others.
const RECENT_PORTS: usize = 1_000;

/// The address at which each region reaches each node: a proxy if there is a delay between them.
#[derive(Default)]
pub struct Routes {
    addresses: BTreeMap<(Region, Region), SocketAddr>,
    proxies: Vec<Proxy>,
}

impl Routes {
    /// Starts the proxies to these nodes.
    ///
    /// # Errors
    /// No port is free.
    pub async fn start(regions: &Regions, nodes: &BTreeMap<Region, SocketAddr>) -> Result<Self> {
        let mut routes = Self::default();
        let timer = timer::exact()?;
        for (to, node) in nodes {
            for from in Region::ALL {
                let mut address = *node;
                if regions.have_delays() && from != *to {
                    address = free_address()?;
                    let link = fixed(regions.between(from, *to));
                    let proxy = Proxy::start(address, *node, link, timer.clone()).await;
                    routes.proxies.push(proxy.map_err(no_port)?);
                }
                routes.addresses.insert((from, *to), address);
            }
        }
        Ok(routes)
    }

    /// The address at which region `from` reaches the node of region `to`.
    pub fn address(&self, from: Region, to: Region) -> Result<SocketAddr> {
        let address = self.addresses.get(&(from, to)).copied();
        address.ok_or_else(|| Error::Usage(format!("there is no route from {from} to {to}")))
    }
}

/// For `map_err` on listening.
pub fn no_port(error: std::io::Error) -> Error {
    Error::Usage(format!("no free port: {error}"))
}

/// A free port of this machine for each region.
pub fn address_per_region() -> Result<BTreeMap<Region, SocketAddr>> {
    let addresses = free_addresses(Region::ALL.len())?;
    Ok(Region::ALL.into_iter().zip(addresses).collect())
}

/// Free ports of this machine. Another program could still take one before it is used.
///
/// # Errors
/// There are not enough.
pub fn free_addresses(count: usize) -> Result<Vec<SocketAddr>> {
    (0..count).map(|_| free_address()).collect()
}

/// A free port that was not handed out recently: the server that got it may not listen yet.
pub fn free_address() -> Result<SocketAddr> {
    static RECENT: Mutex<VecDeque<SocketAddr>> = Mutex::new(VecDeque::new());
    let mut recent = RECENT.lock();
    recent.truncate(RECENT_PORTS);
    for _ in 0..RECENT_PORTS {
        let bound = TcpListener::bind("127.0.0.1:0").and_then(|socket| socket.local_addr());
        let address = bound.map_err(no_port)?;
        if !recent.contains(&address) {
            recent.push_front(address);
            return Ok(address);
        }
    }
    Err(no_port(std::io::ErrorKind::AddrInUse.into()))
}
