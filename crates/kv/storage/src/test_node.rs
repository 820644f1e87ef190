//! The state of a node without its tasks, for unit tests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_clock::ManualClock;
use meridian_files::MemoryFiles;
use meridian_rpc::network::LocalNodes;
use meridian_rpc::owner::Owners;
use meridian_rpc::{Env, Identity, Network, TcpDialer};
use meridian_types::{ClusterId, RangeMap, Timestamp};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::checkpoint::Checkpoints;
use crate::config::Config;
use crate::node::Common;
use crate::shared::Shared;
use crate::store::VersionStore;

pub(crate) struct TestNode {
    pub shared: Arc<Shared>,
    pub env: Env,
    pub clock: Arc<ManualClock>,
    _map: watch::Sender<Arc<RangeMap>>,
}

impl TestNode {
    /// A node with one range, whose clock stands at `now`.
    pub fn at(now: Timestamp, config: Config, store: Arc<dyn VersionStore>, files: &MemoryFiles) -> Self {
        let identity = Identity {
            cluster: ClusterId::default(),
            node: "st1".into(),
            region: String::new(),
        };
        let dialer = Arc::new(TcpDialer::new(BTreeMap::new()));
        let network = Network::new(&identity, LocalNodes::default(), dialer);
        let clock = Arc::new(ManualClock::new(now, Duration::ZERO));
        let env = Env::new("st1".into(), "home".into(), clock.clone(), network.clone(), 7);
        let map = watch::Sender::new(Arc::new(RangeMap::single(vec![])));
        let keys = config.keys.clone();
        let checkpoints = Checkpoints::open(Arc::new(files.clone()), "st1".into(), None, keys).unwrap();
        let owners = Owners::new(network, map.subscribe());
        let common = Arc::new(Common::new(&config));
        let shared = Shared::new(
            config,
            &env,
            owners,
            store,
            checkpoints,
            common,
            CancellationToken::new(),
        );
        let shared = Arc::new(shared.unwrap());
        // The tests stand in for the applier.
        shared.figures.feed_connected.store(true, Ordering::Relaxed);
        Self {
            shared,
            env,
            clock,
            _map: map,
        }
    }
}
