//! R40: finds out whether this node holds commits that the cluster has lost, and keeps them.
//!
//! ```text
//! start, an owner connects or leaves, an append is refused ── compare histories with the peers
//!     a majority follows another one ── quarantine ── alarm ── copy the commits ── tell the peers
//! an append would remove commits ── copy them ── decide on the append
//! ```
//! Nothing is sent while all nodes stay connected. The whole disk is quarantined, not one stream:
//! the lost history may have made streams whose numbers the present one gives out again.
//!
//! Caveat: a node cannot tell a commit of which it has not learnt from an entry in flight. Such
//! entries are kept, but raise no alarm by themselves.

mod alarms;
mod peers;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use meridian_protocol::divergence::{self, History, Others, Verdict};
use meridian_rpc::internal::{Comparison, LostCommitsAlarm};
use meridian_rpc::journals::JournalNodes;
use meridian_rpc::{Network, lost_commits};
use meridian_types::{Lsn, NodeName, StreamId};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{sleep, timeout};

pub use alarms::Alarms;

use crate::config::Writer;
use crate::error::StartError;
use crate::files::is_full;
use crate::journal::Journal;
use crate::journal::history::{Clearance, Histories, Removal};
use crate::kept;

/// The pause before unfinished work is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The least time between two rounds of comparisons, or two records of the committed positions.
const SHORTEST_PAUSE: Duration = Duration::from_millis(20);

/// Watches one journal node for a divergence.
pub struct Divergence {
    journal: Arc<Journal>,
    network: Network,
    journals: JournalNodes,
    /// The id of this node's disk.
    disk: String,
    state: Mutex<State>,
    /// Held while the logs are judged, so that an older verdict cannot replace a newer one.
    judging: Mutex<()>,
    /// Held while a file is written.
    writing: Arc<tokio::sync::Mutex<()>>,
}

struct State {
    peers: BTreeMap<NodeName, peers::Peer>,
    alarms: Alarms,
    /// The alarms that are durable.
    stored: Alarms,
}

impl Divergence {
    /// Reads the alarms, and quarantines the node if one names its disk.
    pub fn open(
        journal: Arc<Journal>,
        network: Network,
        founders: Vec<NodeName>,
        disk: String,
    ) -> Result<Arc<Self>, StartError> {
        let alarms = Alarms::load(journal.files())?;
        let divergence = Self {
            journals: JournalNodes::new(&network, founders),
            journal,
            network,
            disk,
            state: Mutex::new(State {
                peers: BTreeMap::new(),
                stored: alarms.clone(),
                alarms,
            }),
            judging: Mutex::default(),
            writing: Arc::default(),
        };
        divergence.obey_alarm();
        Ok(Arc::new(divergence))
    }

    /// Runs until the node shuts down or fails. Holds the lock of the directory for so long.
    pub async fn run(self: Arc<Self>, _lock: Arc<dyn Send + Sync>) {
        let work = async { tokio::join!(self.compare_when_due(), self.record_committed()) };
        self.journal.ended().run_until_cancelled(work).await;
        drop(self.writing.lock().await);
    }

    /// Answers another node's comparison.
    pub async fn answer(self: &Arc<Self>, told: Comparison) -> Comparison {
        self.receive(told);
        // After a failure, the next round tries again.
        if let Err(error) = self.store_alarms().await {
            tracing::debug!(%error, "the divergence alarms cannot be stored");
        }
        self.comparison()
    }

    /// Compares the logs with enough others to make a majority of the group.
    pub async fn compare(self: &Arc<Self>) {
        let partners = self.partners();
        self.compare_with(&partners, partners.len() / 2).await;
    }

    /// The same if the node has just started or was cut off, and so may have missed a takeover.
    pub async fn compare_if_isolated(self: &Arc<Self>) {
        let partners = self.partners();
        if self.count_reached(&partners) < partners.len() / 2 {
            self.compare().await;
        }
    }

    /// Copies the commits that appends would remove, unless another node has them as committed.
    pub async fn keep(self: &Arc<Self>, mut removals: Vec<Removal>) -> Vec<Clearance> {
        let wanted = Vec::from_iter(removals.iter().map(|removal| removal.span));
        if removals.iter().any(|removal| removal.is_restart) {
            self.compare_with(&self.peers(), usize::MAX).await;
        }
        // Before the first copy, during which the answers grow old.
        for Removal { span, .. } in removals.iter_mut().filter(|removal| removal.is_restart) {
            let shared = self.committed_elsewhere(StreamId(span.stream));
            span.after_lsn = span.after_lsn.max(shared.0);
        }
        let mut clearances = Vec::new();
        for (span, unshared) in wanted.into_iter().zip(removals) {
            let copied = self
                .copy_end(StreamId(span.stream), Lsn(unshared.span.after_lsn))
                .await;
            clearances.push(Clearance { span, copied });
        }
        clearances
    }

    async fn copy_end(self: &Arc<Self>, id: StreamId, after: Lsn) -> io::Result<()> {
        self.journal.check_serving().map_err(io::Error::other)?;
        self.journal.check_undisputed(&[id.0]).map_err(io::Error::other)?;
        let Some((span, commits)) = self.journal.commits_after(id, after) else {
            return Ok(());
        };
        let name = kept::replaced_name(&span);
        let file = self.journal.files().describe(&name);
        self.write(move |this| kept::write(&this.journal, &name, &[span]))
            .await?;
        tracing::warn!(
            stream = %id, commits, file,
            "an owner replaces the end of the log, which is kept. That is normal after a takeover; if a journal \
             node has run on an older copy of its disk, review it with `kv-cli lost-commits export`"
        );
        Ok(())
    }

    /// The figures of the alarms, for the node's status.
    pub fn figures(&self) -> BTreeMap<String, u64> {
        self.state.lock().alarms.figures()
    }

    fn committed_elsewhere(&self, id: StreamId) -> Lsn {
        let own = self.journal.histories().remove(&id).unwrap_or_default();
        let fresh = self.fresh_histories();
        let others = others(&fresh, id).into_values();
        let ends = others.filter_map(|other| Some(own.shared_with(other)?.min(other.committed)));
        ends.max().unwrap_or_default()
    }

    async fn compare_when_due(self: &Arc<Self>) {
        let mut nodes = self.peers();
        loop {
            self.compare_with(&nodes, usize::MAX).await;
            self.pass_on_slots();
            self.judge();
            if self.journal.verdict() == Verdict::Diverged {
                self.raise_alarm();
            }
            self.obey_alarm();
            let stored = self.store_alarms().await.and(self.copy_lost_commits().await);
            if let Err(error) = &stored {
                tracing::error!(%error, "cannot record lost commits: free some space, but keep the log's files");
            }
            sleep(SHORTEST_PAUSE).await;
            let is_contested = self.journal.verdict() != Verdict::Agreed;
            let due = self.journal.comparison_due.notified();
            let asks_all = if is_contested || stored.is_err() || !self.uninformed().is_empty() {
                timeout(RETRY_PAUSE, due).await.is_ok() || is_contested
            } else {
                due.await;
                true
            };
            nodes = if asks_all { self.peers() } else { self.uninformed() };
        }
    }

    /// Judges all logs by the fresh answers. Returns whether a verdict has changed.
    fn judge(&self) -> bool {
        let _judging = self.judging.lock();
        let fresh = self.fresh_histories();
        let verdicts = self.journal.histories().into_iter().filter_map(|(id, own)| {
            let verdict = divergence::judge(self.network.node(), &own, &others(&fresh, id));
            (verdict != Verdict::Agreed).then_some((id, verdict))
        });
        self.journal.set_verdicts(verdicts.collect())
    }

    fn raise_alarm(&self) {
        let fresh = self.fresh_histories();
        let histories = self.journal.histories();
        if histories.is_empty() {
            // The node is stopping. Its next start finds the divergence again.
            return;
        }
        self.quarantine();
        let mut alarm = LostCommitsAlarm {
            node: self.network.node().0.clone(),
            disk: self.disk.clone(),
            ..LostCommitsAlarm::default()
        };
        for (id, own) in histories {
            let unshared =
                divergence::unshared(&own, &others(&fresh, id), self.journal.has_been_appended(id));
            let Some((mut span, commits)) = self.journal.commits_after(id, unshared.after) else {
                continue;
            };
            if let Some(from) = unshared.lacking_from {
                span.lost_from_lsn = from.0;
                span.lost_through_lsn = own.committed.0;
            }
            alarm.commits += commits;
            alarm.spans.push(span);
        }
        self.state.lock().alarms.merge(&[alarm]);
        self.journal.comparison_due.notify_one();
    }

    fn obey_alarm(&self) {
        let is_named = self.state.lock().alarms.names(&self.disk);
        if is_named && !self.journal.has_diverged() {
            self.quarantine();
        }
    }

    fn quarantine(&self) {
        self.journal.quarantine();
        tracing::error!(
            dir = self.journal.files().describe("."),
            "this journal node holds commits that the cluster has lost, because an older copy of another node's \
             disk has voted. It no longer votes: {}",
            lost_commits::advice(&self.network.node().0)
        );
    }

    async fn store_alarms(self: &Arc<Self>) -> io::Result<()> {
        let is_stored = |state: MutexGuard<'_, State>| state.alarms == state.stored;
        if is_stored(self.state.lock()) {
            return Ok(());
        }
        let stored = self.write(|this| {
            let alarms = this.state.lock().alarms.clone();
            alarms.store(this.journal.files())?;
            this.state.lock().stored = alarms;
            Ok(())
        });
        stored.await
    }

    async fn copy_lost_commits(self: &Arc<Self>) -> io::Result<()> {
        let alarms = self.state.lock().alarms.clone();
        let Some(alarm) = alarms.uncopied(&self.disk, self.journal.files()).cloned() else {
            return Ok(());
        };
        let name = kept::lost_name(&self.disk);
        self.write(move |this| kept::write(&this.journal, &name, &alarm.spans))
            .await
    }

    async fn record_committed(self: &Arc<Self>) {
        loop {
            self.journal.record_due.notified().await;
            // On a full disk, the leases in the log still tell most of it.
            if let Err(error) = self.write(|this| this.journal.record_committed()).await {
                tracing::debug!(%error, "the committed positions cannot be recorded");
            }
            sleep(SHORTEST_PAUSE).await;
        }
    }

    /// Runs a step that writes files. Like the log's writer, it stops the node if the disk fails.
    async fn write(
        self: &Arc<Self>,
        step: impl FnOnce(&Self) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let turn = self.writing.clone().lock_owned().await;
        let this = self.clone();
        let checked = move || {
            let _turn = turn;
            if this.journal.ended().is_cancelled() {
                return Err(io::Error::other("the journal node has stopped"));
            }
            step(&this).inspect_err(|error| {
                if !is_full(error) && error.kind() != io::ErrorKind::Interrupted {
                    let dir = this.journal.files().describe(".");
                    this.journal.fail(&format!("cannot write to {dir}: {error}"));
                }
            })
        };
        match self.journal.config().writer {
            Writer::Task => checked(),
            Writer::Thread => tokio::task::spawn_blocking(checked).await?,
        }
    }
}

/// The histories of one stream. A node that has not seen it has an empty one.
fn others(fresh: &BTreeMap<NodeName, Arc<Histories>>, id: StreamId) -> Others<'_> {
    static UNSEEN: LazyLock<History> = LazyLock::new(History::default);
    let histories = fresh
        .iter()
        .map(|(node, all)| (node, all.get(&id).unwrap_or(&UNSEEN)));
    histories.collect()
}
