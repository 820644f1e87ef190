//! The shared state of a query processor.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::Extensions;
use meridian_access::Rights;
use meridian_rpc::activity::Activity;
use meridian_rpc::error::KvResult;
use meridian_rpc::handle::TxnHandle;
use meridian_rpc::owner::Owners;
use meridian_rpc::v1::{BeginRequest, BeginResponse};
use meridian_rpc::{CommittedWatch, Env, KvError, convert};
use meridian_types::{ClusterVersion, CommitToken, Timestamp, TxnId, millis};
use rand::Rng;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::adjudicators::Adjudicators;
use crate::begin::{self, Options};
use crate::budget::Budget;
use crate::client::Client;
use crate::config::Config;
use crate::copies::RetiredStreams;
use crate::counters::Counters;
use crate::disks::Disks;
use crate::figures::Figures;
use crate::leases::Wakers;
use crate::locks::{MapAge, RecentWaits};
use crate::mux::MuxLimits;
use crate::registry::{IdPurpose, OpenSlot, Registry};
use crate::retry::Retry;
use crate::scan::{Scan, ScanSpec};
use crate::shards::StorageNode;
use crate::storage::StorageNodes;
use crate::txn::Txn;
use crate::watch::Feed;

/// The retry delay in the error when too many operations are in progress.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// How often draining checks whether everything has ended.
const DRAIN_POLL: Duration = Duration::from_millis(20);

/// One query processor.
pub(crate) struct Processor {
    pub(crate) config: Config,
    pub(crate) env: Env,
    pub(crate) owners: Owners,
    pub(crate) storage: StorageNodes,
    pub(crate) adjudicators: Arc<Adjudicators>,
    /// Which journal entries are committed.
    pub(crate) committed: CommittedWatch,
    pub(crate) registry: Arc<Registry>,
    pub(crate) retired: RetiredStreams,
    pub(crate) counters: Counters,
    pub(crate) budget: Arc<Budget>,
    pub(crate) retry: Retry,
    pub(crate) figures: Figures,
    /// Refuses new sessions and asks the clients of open ones to open others.
    pub(crate) draining: CancellationToken,
    /// Also refuses new transactions in open sessions, after their clients have had time to open
    /// others.
    no_new_transactions: CancellationToken,
    /// Ends all sessions and calls.
    pub(crate) closed: CancellationToken,
    operations: Arc<Semaphore>,
    /// Permits for requests that wait for locks, as many again as for other operations.
    lock_waits: Arc<Semaphore>,
    /// Permits for commits that wait for locks. An `Execute` keeps its other permit meanwhile.
    pub(crate) commit_waits: Arc<Semaphore>,
    pub(crate) recent_waits: RecentWaits,
    pub(crate) map_age: MapAge,
    pub(crate) reapers: Wakers,
    /// Notes only requests. The activity of the process also notes faults, such as a late probe.
    pub(crate) requests: Activity,
    pub(crate) sessions: Arc<Semaphore>,
    pub(crate) feed: Arc<Feed>,
    pub(crate) disks: Disks,
    /// Set once cluster version 15 is seen, so that a begin need not lock the range map.
    has_wider_limits: AtomicBool,
}

impl Processor {
    pub(crate) fn new(
        config: Config,
        env: Env,
        owners: Owners,
        committed: CommittedWatch,
        storage: &[StorageNode],
        draining: CancellationToken,
    ) -> Self {
        let mut rng = env.rng();
        let spread = usize::try_from(rng.next_u32()).unwrap_or_default();
        let retry = Retry::new(&config, rng);
        let closed = CancellationToken::new();
        let limits = MuxLimits {
            queue: config.queue_requests,
            batch: config.batch_requests,
            batch_bytes: config.batch_bytes,
        };
        let outcome_attempt = Duration::from_millis(config.outcome_attempt_ms);
        let network = env.network.clone();
        let disks = Disks::new(network.clone(), owners.clone(), config.journals.clone(), storage);
        let storage = StorageNodes::new(&config, &env, storage, limits, &retry, &closed, spread);
        Self {
            feed: Arc::new(Feed::new(env.clone(), owners.clone(), config.journals.clone())),
            owners,
            storage,
            disks,
            has_wider_limits: AtomicBool::new(false),
            adjudicators: Arc::new(Adjudicators::new(
                network,
                limits,
                retry.clone(),
                closed.clone(),
                outcome_attempt,
            )),
            committed,
            registry: Registry::new(config.max_open_transactions, config.finished_transactions),
            retired: RetiredStreams::default(),
            counters: Counters::default(),
            budget: Budget::new(config.max_buffered_bytes),
            operations: Arc::new(Semaphore::new(config.max_operations)),
            lock_waits: Arc::new(Semaphore::new(config.max_operations)),
            commit_waits: Arc::new(Semaphore::new(config.max_operations.div_ceil(2))),
            recent_waits: RecentWaits::default(),
            map_age: MapAge::default(),
            reapers: Wakers::default(),
            requests: Activity::default(),
            sessions: Arc::new(Semaphore::new(config.max_sessions)),
            figures: Figures::default(),
            retry,
            draining,
            no_new_transactions: CancellationToken::new(),
            closed,
            env,
            config,
        }
    }

    /// Reads from the storage nodes among the members, whenever they change.
    pub(crate) async fn follow_members(&self) -> ! {
        let replace = |members: &meridian_types::Members| self.storage.follow(members, &self.env.region);
        meridian_rpc::members::follow(self.owners.map_changes(), replace).await
    }

    /// Keeps the process active, and lets the reapers review their queues.
    pub(crate) fn note_request(&self) {
        self.requests.note();
        self.env.network.activity().note();
    }

    /// Admission control: refuses an operation if too many are in progress, before any work is done
    /// for it.
    pub(crate) fn admit(&self) -> KvResult<OwnedSemaphorePermit> {
        self.note_request();
        self.operations.clone().try_acquire_owned().map_err(|_| {
            self.figures.refused.fetch_add(1, Ordering::Relaxed);
            let what = format!(
                "{} operations are in progress, the limit of this node",
                self.config.max_operations
            );
            KvError::overloaded(what, self.retry.jitter(RETRY_AFTER * 2))
        })
    }

    /// A permit to wait for a lock at its owner, unless too many requests do.
    pub(crate) fn admit_wait(&self) -> Option<OwnedSemaphorePermit> {
        self.lock_waits.clone().try_acquire_owned().ok()
    }

    /// The number of open sessions.
    pub(crate) fn open_sessions(&self) -> usize {
        self.config
            .max_sessions
            .saturating_sub(self.sessions.available_permits())
    }

    /// Whether it accepts new sessions and transactions.
    pub(crate) fn check_ready(&self) -> KvResult<()> {
        if self.draining.is_cancelled() {
            return Err(self.shutting_down());
        }
        self.check_accepts_transactions()
    }

    fn shutting_down(&self) -> KvError {
        KvError::unavailable(format!("node {} is shutting down", self.env.node))
    }

    /// Whether transactions may begin in open sessions. Refused if the node's clock cannot be
    /// trusted.
    fn check_accepts_transactions(&self) -> KvResult<()> {
        if self.no_new_transactions.is_cancelled() {
            return Err(self.shutting_down());
        }
        if !self.env.clock.is_healthy() {
            return Err(KvError::unavailable(format!(
                "the clock of node {} may be wrong by {:?}, more than max_clock_error {:?}",
                self.env.node,
                self.env.clock.bound(),
                self.env.clock.max_error(),
            )));
        }
        Ok(())
    }

    /// Begins a transaction. Its snapshot is chosen later (R1).
    pub(crate) fn begin(&self, request: &BeginRequest, client: &Client) -> KvResult<Arc<Txn>> {
        self.begin_as(request, IdPurpose::Begin, client)
    }

    /// Begins a transaction for a `Begin` or an `Execute`.
    pub(crate) fn begin_as(
        &self,
        request: &BeginRequest,
        purpose: IdPurpose,
        client: &Client,
    ) -> KvResult<Arc<Txn>> {
        self.check_accepts_transactions()?;
        let (id, mut options, now) = self.check_begin(request, purpose, client)?;
        if begin::is_further_run(request) {
            options.first_run = Some(begin::first_start(id, now));
        }
        let held = self.budget.reserve(client.usage.clone());
        self.count_begin(self.registry.begin(id, purpose, client.usage.clone(), |slot| {
            Txn::new(id, options, client.rights.clone(), now, held, slot)
        }))
    }

    /// Begins a transaction that has already read at `request.at`, which [`Self::snapshot_now`] has
    /// chosen and counted.
    pub(crate) fn begin_deferred(&self, request: &mut BeginRequest, client: &Client) -> KvResult<Arc<Txn>> {
        // Its work is done, and the SQL engine submits that again only after an abort.
        self.check_accepts_transactions()
            .map_err(|refusal| KvError::Aborted {
                why: refusal.to_string(),
            })?;
        request.min_start = std::mem::take(&mut request.at);
        let start = Timestamp(request.min_start);
        let (id, options, now) = self.check_begin(request, IdPurpose::Deferred, client)?;
        let held = self.budget.reserve(client.usage.clone());
        let begun = self
            .registry
            .begin(id, IdPurpose::Deferred, client.usage.clone(), |slot| {
                Txn::new(id, options, client.rights.clone(), now, held, slot)
            });
        let txn = begun.or_else(|refusal| self.count_begin(Err(refusal)))?;
        txn.adopt_start(start);
        Ok(txn)
    }

    /// Admits a stateless read if a transaction could begin.
    pub(crate) fn admit_read(&self, request: &BeginRequest, client: &Client) -> KvResult<(TxnId, OpenSlot)> {
        self.check_accepts_transactions()?;
        let (id, ..) = self.check_begin(request, IdPurpose::Read, client)?;
        let slot = self.count_begin(self.registry.admit_read(id, client.usage.clone()))?;
        Ok((id, slot))
    }

    /// The id and the options of a transaction that may begin, and the time.
    fn check_begin(
        &self,
        request: &BeginRequest,
        purpose: IdPurpose,
        client: &Client,
    ) -> KvResult<(TxnId, Options, Timestamp)> {
        self.note_request();
        let now = self.env.clock.now().latest;
        let mut options = Options::new(request, &self.config, now)?;
        options.has_wider_limits = self.has_wider_limits();
        if options.changes_tables {
            client.rights.change_tables()?;
        }
        let id = if request.txn_id.is_empty() {
            self.retry.with_rng(|rng| self.env.new_txn_id(rng))
        } else {
            let id = convert::txn_id(&request.txn_id)?;
            if !(begin::is_further_run(request) && begin::may_run_again(id, now)) {
                check_id(id, purpose, now)?;
            }
            id
        };
        Ok((id, options, now))
    }

    fn has_wider_limits(&self) -> bool {
        if self.has_wider_limits.load(Ordering::Relaxed) {
            return true;
        }
        let is_raised = self.owners.map().cluster_version >= ClusterVersion::WIDER_LIMITS;
        if is_raised {
            self.has_wider_limits.store(true, Ordering::Relaxed);
        }
        is_raised
    }

    fn count_begin<T>(&self, begun: KvResult<T>) -> KvResult<T> {
        match &begun {
            Ok(_) => self.figures.begun.fetch_add(1, Ordering::Relaxed),
            Err(_) => self.figures.refused.fetch_add(1, Ordering::Relaxed),
        };
        begun
    }

    /// Refuses an operation that needs a higher cluster version.
    pub(crate) fn check_version(&self, operation: &str, version: ClusterVersion) -> KvResult<()> {
        if self.owners.map().cluster_version < version {
            return Err(KvError::invalid(format!(
                "{operation} needs cluster version {version}: upgrade all nodes, then raise the version"
            )));
        }
        Ok(())
    }

    /// Whether a transaction with this id is refused because the id is too old.
    pub(crate) fn is_stale_id(&self, id: &[u8], is_further_run: bool) -> bool {
        let now = self.env.clock.now().latest;
        convert::txn_id(id).is_ok_and(|id| {
            begin::stale_since(id, now).is_some() && !(is_further_run && begin::may_run_again(id, now))
        })
    }

    /// The answer to `Begin`.
    pub(crate) fn begin_response(&self, txn: &Txn) -> BeginResponse {
        let handle = TxnHandle {
            node: self.env.node.clone(),
            txn: txn.id,
        };
        BeginResponse {
            transaction: handle.encode(),
            token: Some(txn.token().into()),
            ..self.terms()
        }
    }

    /// The part of that answer which is the same for all transactions.
    pub(crate) fn terms(&self) -> BeginResponse {
        let version = self.owners.map().cluster_version;
        let has_pins = version >= ClusterVersion::LARGE_TRANSACTIONS;
        BeginResponse {
            cluster_version: version.0,
            max_age_ms: millis(self.config.max_age()),
            pin_after_ms: if has_pins { self.config.pin_after_ms() } else { 0 },
            ..BeginResponse::default()
        }
    }

    /// Finds the transaction that a handle names. Only transactions of this node are known, and
    /// only to the user who began them.
    pub(crate) fn find(&self, handle: &[u8], request: &Extensions) -> KvResult<Arc<Txn>> {
        let handle = TxnHandle::decode(handle)?;
        if handle.node != self.env.node {
            let txn = handle.txn.to_string();
            return Err(KvError::TransactionNotFound { txn });
        }
        let txn = self.registry.get(handle.txn)?;
        if !txn.rights.is_same_caller(&Rights::of(request)) {
            return Err(txn.not_found());
        }
        Ok(txn)
    }

    /// Deletes all keys that the transaction sees in a range, or none of them. Returns how many.
    pub(crate) async fn delete_range(
        &self,
        txn: &Arc<Txn>,
        spec: ScanSpec,
        deadline: Instant,
    ) -> KvResult<u64> {
        if txn.options.read_only {
            return Err(KvError::ReadOnly);
        }
        // One more than the limit is enough to report the limit.
        let limit = meridian_types::limits::MAX_TXN_KEYS + 1;
        let spec = ScanSpec {
            limit: Some(limit as u64),
            keys_only: true,
            ..spec
        };
        let mut held = txn.reserve();
        let mut scan: Scan = txn.issue_scan(self.without_leases(spec))?;
        let mut keys = Vec::new();
        let mut bytes = 0;
        loop {
            let page = scan.next_page(self, deadline).await?;
            for row in page.rows {
                bytes += row.key.len() + crate::buffer::ENTRY_OVERHEAD;
                keys.push(row.key);
            }
            held.resize(bytes)?;
            if page.last {
                break;
            }
        }
        let deleted = keys.len() as u64;
        txn.delete_all(keys)?;
        Ok(deleted)
    }

    /// Periodically rolls back transactions that are idle or too old.
    pub(crate) async fn reap(&self) {
        let interval = Duration::from_millis(self.config.reap_interval_ms.max(1));
        let activity = self.env.network.activity();
        loop {
            activity.sleep(interval).await;
            if self.registry.open() > 0 {
                activity.note();
            }
            for txn in self.registry.unfinished() {
                txn.reap(self.config.max_age());
            }
        }
    }

    /// Drains after shutdown was requested: lets clients open sessions elsewhere and open
    /// transactions end, for up to `drain_ms`. Transactions may still begin in open sessions for
    /// half of that time, because a client needs a moment to open another session.
    pub(crate) async fn drain(&self) {
        let began = Instant::now();
        let drain_timeout = Duration::from_millis(self.config.drain_ms);
        loop {
            let passed = began.elapsed();
            let all_left = self.sessions.available_permits() >= self.config.max_sessions;
            if all_left || passed >= drain_timeout / 2 {
                self.no_new_transactions.cancel();
            }
            let is_idle = self.no_new_transactions.is_cancelled() && self.registry.open() == 0;
            if is_idle || passed >= drain_timeout {
                break;
            }
            tokio::time::sleep(DRAIN_POLL).await;
        }
        for txn in self.registry.unfinished() {
            txn.abort("its query processor is shutting down");
        }
    }
}

/// Refuses a request that was delayed for minutes, for example by a stopped machine. Says nothing
/// about the outcome of the transaction, because another request may have run it.
fn check_id(id: TxnId, purpose: IdPurpose, now: Timestamp) -> KvResult<()> {
    match begin::stale_since(id, now) {
        None => Ok(()),
        Some(made_at) => Err(match purpose {
            IdPurpose::Execute | IdPurpose::Read => KvError::OutcomeUnknown {
                token: CommitToken {
                    txn: id,
                    start: made_at,
                    home: None,
                },
            },
            IdPurpose::Begin | IdPurpose::Deferred => KvError::Aborted {
                why: format!(
                    "its id says that it was created {:?} ago; begin again with a new id",
                    now.since(made_at)
                ),
            },
        }),
    }
}
