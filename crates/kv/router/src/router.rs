//! The shared state of a router.

use std::sync::Arc;
use std::time::Duration;

use meridian_rpc::Env;
use meridian_types::{Member, Members, NodeName, RangeMap};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::backends::Backends;
use crate::config::Config;
use crate::figures::Figures;

/// How often draining checks whether everything has ended.
const DRAIN_POLL: Duration = Duration::from_millis(20);
/// How long clients' connections may take to send the last status of calls that were cut.
const CUT_GRACE: Duration = Duration::from_millis(200);

/// One router.
pub(crate) struct Router {
    pub(crate) config: Config,
    pub(crate) env: Env,
    pub(crate) backends: Backends,
    /// The nodes of the configuration, in its order.
    pub(crate) configured: Vec<Member>,
    pub(crate) map: watch::Receiver<Arc<RangeMap>>,
    pub(crate) sessions: Arc<Semaphore>,
    pub(crate) requests: Arc<Semaphore>,
    pub(crate) figures: Figures,
    /// Refuses new work.
    pub(crate) shutdown: CancellationToken,
    /// Ends everything that is still open.
    pub(crate) cut: CancellationToken,
}

impl Router {
    pub(crate) fn new(
        mut config: Config,
        env: Env,
        queries: &[NodeName],
        configured: Vec<Member>,
        map: watch::Receiver<Arc<RangeMap>>,
        shutdown: CancellationToken,
    ) -> Self {
        // A semaphore has a maximum, which is as good as no limit.
        config.max_sessions = config.max_sessions.min(Semaphore::MAX_PERMITS);
        config.max_requests = config.max_requests.min(Semaphore::MAX_PERMITS);
        Self {
            backends: Backends::new(&env.network, queries, env.rng()),
            sessions: Arc::new(Semaphore::new(config.max_sessions)),
            requests: Arc::new(Semaphore::new(config.max_requests)),
            figures: Figures::default(),
            cut: CancellationToken::new(),
            shutdown,
            configured,
            map,
            env,
            config,
        }
    }

    /// The stored members; without those, the configured ones.
    pub(crate) fn members(&self) -> Members {
        let stored = self.map.borrow().members.stored().cloned();
        stored.unwrap_or_else(|| Members::configured(self.configured.iter().cloned()))
    }

    /// The range map with [`Self::members`].
    pub(crate) fn map_with_members(&self) -> RangeMap {
        let mut map = RangeMap::clone(&self.map.borrow());
        if map.members.stored().is_none() {
            map.members = Members::configured(self.configured.iter().cloned());
        }
        map
    }

    /// The members that are not removed, each with the address at which this router calls it. Those
    /// of the configuration come first, in its order.
    pub(crate) fn nodes(&self) -> Vec<Member> {
        let mut nodes: Vec<Member> = self.members().present().cloned().collect();
        let place = |node: &Member| self.configured.iter().position(|other| other.name == node.name);
        nodes.sort_by_cached_key(|node| place(node).unwrap_or(usize::MAX));
        for node in &mut nodes {
            if let Some(configured) = place(node).and_then(|place| self.configured.get(place)) {
                node.address.clone_from(&configured.address);
            }
        }
        nodes
    }

    /// Whether this router's region is drained.
    pub(crate) fn is_drained(&self) -> bool {
        self.map.borrow().drained.contains_key(&self.env.region)
    }

    /// Returns when the client of a session that begins now should be asked to open another one.
    /// `query` serves the session.
    pub(crate) fn session_renewal_due(&self, query: &NodeName) -> impl Future<Output = ()> + Send + use<> {
        let age = Duration::from_millis(self.config.max_connection_age_ms);
        // A random age between three quarters and the whole, so that sessions that began together
        // do not end together.
        let age = (!age.is_zero()).then(|| age / 2 + self.backends.jitter(age / 4));
        let (mut map, region, shutdown) = (self.map.clone(), self.env.region.clone(), self.shutdown.clone());
        let network = &self.env.network;
        let slowness_changed = network
            .links()
            .slowness_changed(&[self.env.node.clone(), query.clone()]);
        let route_changed = network.transport(query).route_changed();
        async move {
            let drained = async {
                let is_drained = |map: &Arc<RangeMap>| map.drained.contains_key(&region);
                if map.wait_for(is_drained).await.is_err() {
                    std::future::pending().await
                }
            };
            tokio::select! {
                biased;
                () = shutdown.cancelled() => {}
                () = drained => {}
                () = slowness_changed => {}
                () = route_changed => {}
                () = async { tokio::time::sleep(age.unwrap_or_default()).await }, if age.is_some() => {}
            }
        }
    }

    /// The number of open sessions.
    pub(crate) fn open_sessions(&self) -> usize {
        self.config
            .max_sessions
            .saturating_sub(self.sessions.available_permits())
    }

    /// The number of other open calls.
    pub(crate) fn open_requests(&self) -> usize {
        self.config
            .max_requests
            .saturating_sub(self.requests.available_permits())
    }

    /// Probes the query processors until shutdown. Then lets open calls end for up to `drain_ms`,
    /// and cuts the rest.
    pub(crate) async fn run(&self) {
        let interval = Duration::from_millis(self.config.probe_interval_ms);
        let probe_timeout = Duration::from_millis(self.config.probe_timeout_ms);
        tokio::select! {
            biased;
            () = self.shutdown.cancelled() => {}
            () = self.backends.probe(interval, probe_timeout, self.env.network.activity()) => {}
        }
        // The log line below reports what is left in either case.
        let _ = timeout(Duration::from_millis(self.config.drain_ms), self.idle()).await;
        let (sessions, requests) = (self.open_sessions(), self.open_requests());
        tracing::info!(sessions, requests, "router drained; cutting what is still open");
        self.cut.cancel();
        // A client that does not read delays the end of its answer, but must not delay the router.
        let _ = timeout(CUT_GRACE, self.idle()).await;
    }

    /// Returns when no call is open.
    async fn idle(&self) {
        while self.open_sessions() + self.open_requests() > 0 {
            tokio::time::sleep(DRAIN_POLL).await;
        }
    }
}
