//! Keeps the commits that the replication slots of SQL have not confirmed yet, and measures how
//! much of the log each slot holds.
//!
//! SQL nodes report the slots. An old report stays safe: slots only advance, and one that it lacks
//! begins after its snapshot. So journal nodes store the latest one, and tell each other. A node
//! trims past that snapshot only if no member serves SQL, and it cannot have missed a report.

use std::collections::BTreeMap;
use std::io;

use meridian_rpc::figure;
use meridian_rpc::internal::entry::Kind;
use meridian_rpc::internal::{MeasureHoldsResponse, SlotHoldRequest, SlotHorizon};
use meridian_types::{ClusterVersion, Member, NodeName, Role, Timestamp};
use tokio::time::Instant;

use super::{Journal, JournalState};
use crate::error::StartError;
use crate::side_file;

/// Has the [`SlotHorizon`]. It is overwritten in place, which a full disk allows too.
const HOLDS_FILE: &str = "HOLDS";
/// An empty file that exists while the cluster has slots. Programs before 0.1.17 have only this.
const SLOTS_FILE: &str = "SLOTS";

/// What the configuration says about the nodes that report on replication slots.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct SqlNodes {
    /// The nodes with the role `sql`.
    pub names: Vec<NodeName>,
    /// The cluster version at the start.
    pub version: Option<ClusterVersion>,
}

/// What the node knows of the slots.
#[derive(Default)]
pub(super) struct SlotHolds {
    configured: SqlNodes,
    /// The cluster version in the meta stream.
    pub(super) version: Option<ClusterVersion>,
    /// The latest report since the node started.
    report: Option<SlotHoldRequest>,
    reported_at: Option<Instant>,
    /// The latest report by any source.
    horizon: SlotHorizon,
    /// What the files say.
    stored: SlotHorizon,
    /// Whether the node has learnt what was reported before it started.
    is_informed: bool,
    /// Whether the disk has been full since the last report.
    pub(super) was_disk_full: bool,
    /// For each segment, the size of the log from there on, as of the trimmer's last pass.
    bytes_from: BTreeMap<u32, u64>,
    /// What each valid slot held then.
    held_bytes: BTreeMap<String, u64>,
}

impl SlotHolds {
    fn learn(&mut self, snapshot: u64, confirmed: Option<u64>) {
        let known = &mut self.horizon;
        if (snapshot, confirmed) > (known.snapshot, known.confirmed) {
            known.snapshot = snapshot;
            known.confirmed = confirmed;
        }
    }

    fn note_informed(&mut self) {
        self.is_informed = true;
        self.horizon.is_established = true;
    }

    /// Whether the cluster is known to have reached this version.
    pub(super) fn has_version(&self, version: ClusterVersion) -> bool {
        self.version.max(self.configured.version) >= Some(version)
    }

    /// Whether the cluster version has slots.
    fn are_possible(&self) -> bool {
        self.has_version(ClusterVersion::ELASTIC)
    }

    fn awaits_peers(&self) -> bool {
        self.are_possible() && !self.is_informed
    }

    /// The figures for the node's status. A name follows a dot.
    pub(super) fn figures(&self, limit_bytes: u64) -> Vec<(String, u64)> {
        let report = self.report.iter();
        let lost = report.clone().flat_map(|report| &report.lost_slots);
        let failing = report.flat_map(|report| &report.failing_subscriptions);
        let most = self.held_bytes.values().copied().max().unwrap_or(0);
        let mut figures = vec![
            (figure::SLOT_HOLD_BYTES.to_owned(), limit_bytes),
            (figure::SLOT_HELD_BYTES.to_owned(), most),
            (figure::LOST_SLOTS.to_owned(), lost.clone().count() as u64),
        ];
        let held = self.held_bytes.iter();
        figures.extend(held.map(|(name, bytes)| (format!("{}{name}", figure::SLOT_HELD_BYTES_OF), *bytes)));
        figures.extend(lost.map(|name| (format!("{}{name}", figure::SLOT_LOST), 1)));
        figures.extend(failing.map(|name| (format!("{}{name}", figure::SUBSCRIPTION_FAILS), 1)));
        figures
    }
}

impl JournalState {
    /// Whether the cluster has a node that can create slots, and so reports on them.
    fn expects_slot_reports(&self) -> bool {
        let names = &self.slots.configured.names;
        let is_sql = |member: &Member| member.has(Role::Sql) || names.contains(&member.name);
        let has_sql = match self.members.members.stored() {
            Some(stored) => stored.present().any(is_sql),
            None => !names.is_empty(),
        };
        has_sql && self.slots.are_possible()
    }
}

impl Journal {
    /// Reads what the disk says of the slots. Must precede the start of all tasks.
    pub fn recover_slots(&self, configured: SqlNodes) -> Result<(), StartError> {
        let mut horizon: SlotHorizon = side_file::load(self.files(), HOLDS_FILE)?
            .pop()
            .unwrap_or_default();
        if self.files().open(SLOTS_FILE).is_ok() {
            horizon.confirmed.get_or_insert(horizon.snapshot);
        }
        // Nothing was reported before the first disks of the founders.
        horizon.is_established |=
            !self.identity.rejoining && self.founders.voter_names().contains(&self.identity.node);
        let slots = &mut self.lock().slots;
        slots.configured = configured;
        slots.horizon = horizon;
        slots.stored = horizon;
        Ok(())
    }

    /// Writes what has changed to the files.
    pub fn store_slots(&self) -> io::Result<()> {
        let horizon = self.slot_horizon();
        if self.lock().slots.stored == horizon {
            return Ok(());
        }
        let files = self.files();
        side_file::overwrite(files, HOLDS_FILE, &[horizon])?;
        match (horizon.confirmed, files.open(SLOTS_FILE)) {
            (Some(_), Err(_)) => files.create(SLOTS_FILE).and_then(|_| files.sync_dir())?,
            (None, Ok(_)) => files.remove(SLOTS_FILE).and_then(|()| files.sync_dir())?,
            (Some(_), Ok(_)) | (None, Err(_)) => {}
        }
        self.lock().slots.stored = horizon;
        Ok(())
    }

    /// Handles the report of an SQL node.
    pub fn hold_for_slots(&self, report: SlotHoldRequest) {
        let slots = &mut self.lock().slots;
        slots.learn(report.snapshot, report.confirmed);
        slots.note_informed();
        slots.reported_at = Some(Instant::now());
        slots.was_disk_full = false;
        if slots
            .report
            .as_ref()
            .is_none_or(|known| known.snapshot <= report.snapshot)
        {
            slots.report = Some(report);
        }
    }

    /// What this node tells the other journal nodes.
    pub fn slot_horizon(&self) -> SlotHorizon {
        self.lock().slots.horizon
    }

    /// Takes what each of the other journal nodes has told since this one started, if anything. New
    /// disks do not count for a majority, or they could assure each other that there is no slot.
    pub fn learn_slots(&self, peers: &[Option<SlotHorizon>]) {
        let slots = &mut self.lock().slots;
        for told in peers.iter().flatten() {
            slots.learn(told.snapshot, told.confirmed);
        }
        let all = peers.iter().flatten().chain([&slots.horizon]);
        let established = all.filter(|horizon| horizon.is_established).count();
        if peers.iter().all(Option::is_some) || 2 * established > peers.len() + 1 {
            slots.note_informed();
        }
    }

    /// Whether the other journal nodes must still be asked about the slots.
    pub fn awaits_slots_of_peers(&self) -> bool {
        self.lock().slots.awaits_peers()
    }

    /// Commits from this timestamp on may be needed by slots.
    pub fn held_for_slots(&self) -> Timestamp {
        let state = self.lock();
        let slots = &state.slots;
        // A report needs a read, and so a lease, which full journals cannot commit.
        let awaits_report = state.expects_slot_reports() && !slots.was_disk_full;
        let may_miss_one = awaits_report || slots.awaits_peers() || !self.knows_members(&state);
        let unseen = may_miss_one.then_some(slots.horizon.snapshot);
        slots
            .horizon
            .confirmed
            .or(unseen)
            .map_or(Timestamp::MAX, Timestamp)
    }

    /// For how many seconds the node has kept its log for want of a report.
    pub(super) fn slots_unreported_s(&self, state: &JournalState) -> u64 {
        let slots = &state.slots;
        if slots.horizon.confirmed.is_none() && !slots.awaits_peers() && !state.expects_slot_reports() {
            return 0;
        }
        slots.reported_at.unwrap_or(self.started_at).elapsed().as_secs()
    }

    /// By how many bytes the log exceeds what is kept for slots.
    pub fn excess_for_slots(&self) -> u64 {
        let log_bytes = self.lock().figures.log_bytes;
        log_bytes.saturating_sub(self.config.slot_hold_bytes)
    }

    /// Measures the holds for the status. `sizes`: those of the segments before the active one.
    pub fn measure_slots(&self, base_bytes: u64, sizes: &BTreeMap<u32, u64>) {
        let mut state = self.lock();
        let mut rest = state.figures.log_bytes.saturating_sub(base_bytes);
        state.slots.bytes_from = BTreeMap::from([(0, rest)]);
        for (segment, size) in sizes {
            rest = rest.saturating_sub(*size);
            state.slots.bytes_from.insert(segment + 1, rest);
        }
        let slots = state
            .slots
            .report
            .as_ref()
            .map(|report| report.valid_slots.clone());
        drop(state);
        let slots = slots.into_iter().flatten();
        let held = slots.map(|(name, from)| (name, self.held_bytes(from))).collect();
        self.lock().slots.held_bytes = held;
    }

    /// The holds of slots that need the commits from these timestamps on.
    pub fn measure_holds(&self, needed_from: &[u64]) -> MeasureHoldsResponse {
        MeasureHoldsResponse {
            held_bytes: needed_from.iter().map(|from| self.held_bytes(*from)).collect(),
            limit_bytes: self.config.slot_hold_bytes,
        }
    }

    /// The size of the log from the first file with such a commit on. At least the limit if one is
    /// gone. The lock is held for one stream at a time.
    fn held_bytes(&self, from: u64) -> u64 {
        let of_stream = |id| {
            let state = self.lock();
            let index = &state.streams.get(&id)?.index;
            if index.base().last_commit.0 >= from {
                return Some(state.figures.log_bytes.max(self.config.slot_hold_bytes));
            }
            let mut entries = index.from(index.first_from(Timestamp(from)));
            let (_, first) = entries.find(|(_, entry)| entry.kind == Kind::Commit)?;
            if first.location.is_in_base() {
                return Some(state.figures.log_bytes);
            }
            let (_, bytes) = state
                .slots
                .bytes_from
                .range(..=first.location.segment)
                .next_back()?;
            first.location.is_placed().then_some(*bytes)
        };
        self.stream_ids()
            .into_iter()
            .filter_map(of_stream)
            .max()
            .unwrap_or(0)
    }
}
