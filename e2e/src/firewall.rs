//! Proxies in front of nodes that block connections by the node that has opened them. They find
//! that node in `/proc`, so they need Linux. Clients are never blocked.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::{fs, io};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// What happens to blocked connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Block {
    /// They carry nothing until the block ends.
    Dropped,
    /// They are closed at once.
    Refused,
}

/// The node that connects, and the one that accepts.
type Link = (String, String);
type Rules = BTreeMap<Link, Block>;
/// The process id of each node.
type Processes = BTreeMap<String, u32>;

/// The proxies of a cluster. They accept connections until it is dropped.
pub struct Firewall {
    rules: watch::Sender<Rules>,
    processes: Arc<Processes>,
    proxies: JoinSet<()>,
}

impl Firewall {
    pub(crate) fn new(processes: Processes) -> Self {
        Self {
            rules: watch::Sender::default(),
            processes: Arc::new(processes),
            proxies: JoinSet::new(),
        }
    }

    /// Blocks the connections that the first node of each pair opens to the second, and no others.
    pub fn block(&self, links: &[(&str, &str)], block: Block) {
        let rules = links
            .iter()
            .map(|(from, to)| (((*from).to_owned(), (*to).to_owned()), block));
        self.rules.send_replace(rules.collect());
    }

    /// Ends all blocks.
    pub fn open(&self) {
        self.rules.send_replace(Rules::new());
    }

    /// Passes the connections for `node` on to the address `behind`.
    pub(crate) fn listen(&mut self, socket: TcpListener, node: String, behind: String) {
        let rules = self.rules.subscribe();
        let processes = self.processes.clone();
        self.proxies.spawn(async move {
            while let Ok((near, _)) = socket.accept().await {
                let link = (opener(&near, &processes).unwrap_or_default(), node.clone());
                tokio::spawn(proxy(near, behind.clone(), link, rules.clone()));
            }
        });
    }
}

/// The node that has the other end of the connection.
fn opener(accepted: &TcpStream, processes: &Processes) -> Option<String> {
    let from = format!(":{:04X}", accepted.peer_addr().ok()?.port());
    let to = format!(":{:04X}", accepted.local_addr().ok()?.port());
    let sockets = fs::read_to_string("/proc/net/tcp").ok()?;
    let socket = sockets
        .lines()
        .filter(|line| line.contains(&from))
        .find_map(|line| {
            let fields = Vec::from_iter(line.split_whitespace());
            let inode = fields.get(9)?;
            (fields[1].ends_with(&from) && fields[2].ends_with(&to))
                .then(|| PathBuf::from(format!("socket:[{inode}]")))
        })?;
    let (node, _) = processes.iter().find(|(_, process)| {
        let mut open = fs::read_dir(format!("/proc/{process}/fd"))
            .into_iter()
            .flatten()
            .flatten();
        open.any(|file| fs::read_link(file.path()).is_ok_and(|target| target == socket))
    })?;
    Some(node.clone())
}

async fn proxy(
    mut near: TcpStream,
    behind: String,
    link: Link,
    rules: watch::Receiver<Rules>,
) -> io::Result<()> {
    let passing = async {
        until(&rules, &link, None).await;
        let mut far = TcpStream::connect(behind).await?;
        near.set_nodelay(true)?;
        far.set_nodelay(true)?;
        let (near_in, near_out) = near.split();
        let (far_in, far_out) = far.split();
        tokio::try_join!(
            pass(near_in, far_out, &link, &rules),
            pass(far_in, near_out, &link, &rules)
        )
        .map(drop)
    };
    tokio::select! {
        () = until(&rules, &link, Some(Block::Refused)) => Ok(()),
        ended = passing => ended,
    }
}

async fn pass(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    link: &Link,
    rules: &watch::Receiver<Rules>,
) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    loop {
        let read = from.read(&mut buffer).await;
        until(rules, link, None).await;
        match read? {
            0 => return to.shutdown().await,
            length => to.write_all(&buffer[..length]).await?,
        }
    }
}

/// Waits until the link has this block, or the firewall is gone.
async fn until(rules: &watch::Receiver<Rules>, link: &Link, block: Option<Block>) {
    let _ = rules
        .clone()
        .wait_for(|rules| rules.get(link).copied() == block)
        .await;
}
