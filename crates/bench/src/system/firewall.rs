//! A proxy in front of each node, which delays or blocks a connection by the node that has opened
//! it. Clients are neither delayed nor blocked.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use meridian::embedded::Timer;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::proxy::{Link, Proxy};
use super::region::{Region, Regions};
use super::routes::no_port;
use super::sockets;
use crate::error::Result;
use crate::output::note;
use crate::timer;

/// A fault from one node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Block {
    /// The connections that the first opens carry nothing until the block ends.
    Dropped,
    /// The connections that the first opens are closed at once.
    Refused,
    /// Nothing that the first sends arrives until the block ends, whoever has connected.
    Muted,
    /// All that the first sends is so late, whoever has connected.
    Late(Duration),
}

type Pair = (String, String);

#[derive(Default)]
struct Rules {
    distances: Regions,
    regions: BTreeMap<String, Region>,
    blocks: BTreeMap<Pair, Block>,
}

impl Rules {
    fn block(&self, from: &str, to: &str) -> Option<Block> {
        self.blocks.get(&(from.to_owned(), to.to_owned())).copied()
    }

    fn delay(&self, sender: &str, receiver: &str) -> Option<Duration> {
        let regions = self.regions.get(sender).zip(self.regions.get(receiver));
        let distance = regions.map_or(Duration::ZERO, |(from, to)| {
            self.distances.between(*from, *to).request
        });
        match self.block(sender, receiver) {
            Some(Block::Muted) => None,
            Some(Block::Late(by)) => Some(distance + by),
            Some(Block::Dropped | Block::Refused) | None => Some(distance),
        }
    }

    fn link(&self, opener: &str, acceptor: &str) -> Link {
        match self.block(opener, acceptor) {
            Some(Block::Refused) => Link::Refused,
            Some(Block::Dropped) => Link::Open {
                request: None,
                response: None,
            },
            Some(Block::Muted | Block::Late(_)) | None => Link::Open {
                request: self.delay(opener, acceptor),
                response: self.delay(acceptor, opener),
            },
        }
    }
}

#[derive(Default)]
struct State {
    rules: Rules,
    processes: BTreeMap<String, u32>,
    /// By the node that connects and the one that accepts. A client has the empty name.
    links: BTreeMap<Pair, watch::Sender<Link>>,
}

/// The proxies of a cluster. Dropping it closes all connections.
pub struct Firewall {
    state: Arc<Mutex<State>>,
    proxies: Vec<Proxy>,
    timer: Timer,
}

impl Firewall {
    /// A firewall without nodes, with these delays between regions.
    ///
    /// # Errors
    /// Its timer does not start.
    pub fn new(distances: Regions) -> Result<Self> {
        let mut state = State::default();
        state.rules.distances = distances;
        Ok(Self {
            state: Arc::new(Mutex::new(state)),
            proxies: Vec::new(),
            timer: timer::exact()?,
        })
    }

    /// Passes the connections to a node's `address` on to `behind`.
    ///
    /// # Errors
    /// The address is not free.
    pub async fn listen(
        &mut self,
        node: &str,
        region: Region,
        address: SocketAddr,
        behind: SocketAddr,
    ) -> Result<()> {
        let node = node.to_owned();
        let state = self.state.clone();
        state.lock().rules.regions.insert(node.clone(), region);
        let find = move |client| {
            let socket = sockets::inode(client, address).unwrap_or_else(|error| {
                note(&format!(
                    "cannot find who connects, which needs sock_diag: {error}"
                ));
                None
            })?;
            let mut state = state.lock();
            let opener = state
                .processes
                .iter()
                .find(|(_, pid)| sockets::is_open_in(**pid, socket));
            let opener = opener.map(|(name, _)| name.clone()).unwrap_or_default();
            let link = state.rules.link(&opener, &node);
            let known = state.links.entry((opener, node.clone()));
            Some(known.or_insert_with(|| watch::Sender::new(link)).subscribe())
        };
        let proxy = Proxy::start(address, behind, Arc::new(find), self.timer.clone()).await;
        self.proxies.push(proxy.map_err(no_port)?);
        Ok(())
    }

    /// Counts the connections of this process as those of the node.
    pub fn set_process(&self, node: &str, pid: u32) {
        self.state.lock().processes.insert(node.to_owned(), pid);
    }

    /// Blocks the way from the first node of each pair to the second, and no others.
    pub fn block(&self, pairs: &[(&str, &str)], block: Block) {
        let blocks = pairs
            .iter()
            .map(|(from, to)| (((*from).to_owned(), (*to).to_owned()), block));
        let mut state = self.state.lock();
        state.rules.blocks = blocks.collect();
        for ((opener, acceptor), link) in &state.links {
            link.send_replace(state.rules.link(opener, acceptor));
        }
    }

    /// Ends all blocks.
    pub fn open(&self) {
        self.block(&[], Block::Dropped);
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::time::timeout;

    use super::*;
    use crate::system::routes::free_address;

    #[test]
    fn a_block_applies_by_who_connects_or_by_who_sends() {
        let open = |request: Option<u64>, response: Option<u64>| Link::Open {
            request: request.map(Duration::from_millis),
            response: response.map(Duration::from_millis),
        };
        let late = Block::Late(Duration::from_millis(300));
        for (block, forth, back) in [
            (Block::Dropped, open(None, None), open(Some(30), Some(30))),
            (Block::Refused, Link::Refused, open(Some(30), Some(30))),
            (Block::Muted, open(None, Some(30)), open(Some(30), None)),
            (late, open(Some(330), Some(30)), open(Some(30), Some(330))),
        ] {
            let rules = Rules {
                distances: Regions::new(true, vec!["a-b=30ms".parse().unwrap()]).unwrap(),
                regions: Region::ALL
                    .map(|region| (region.node().to_owned(), region))
                    .into(),
                blocks: [(("n1".to_owned(), "n2".to_owned()), block)].into(),
            };
            assert_eq!([rules.link("n1", "n2"), rules.link("n2", "n1")], [forth, back]);
            assert_eq!(rules.link("", "n2"), open(Some(0), Some(0)));
        }
    }

    #[tokio::test]
    async fn an_open_connection_of_a_node_follows_the_blocks() {
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let behind = node.local_addr().unwrap();
        let address = free_address().unwrap();
        let mut firewall = Firewall::new(Regions::default()).unwrap();
        firewall.listen("n2", Region::B, address, behind).await.unwrap();
        firewall.set_process("n1", std::process::id());
        let mut near = TcpStream::connect(address).await.unwrap();
        let (mut far, _) = node.accept().await.unwrap();

        firewall.block(&[("n1", "n2")], Block::Muted);
        near.write_u8(1).await.unwrap();
        far.write_u8(2).await.unwrap();
        assert_eq!(near.read_u8().await.unwrap(), 2);
        assert!(timeout(Duration::from_millis(20), far.read_u8()).await.is_err());
        firewall.open();
        assert_eq!(far.read_u8().await.unwrap(), 1);
        firewall.block(&[("n1", "n2")], Block::Refused);
        assert!(near.read_u8().await.is_err());
    }
}
