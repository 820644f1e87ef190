//! Chooses the faults of a run, and how often each occurs.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use super::pick;
use crate::cluster::Role;

/// The mean time between two faults of each kind; `None` if the run has none.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Faults {
    /// A process crashes and starts again.
    pub crash: Option<Duration>,
    /// A process is asked to stop, and starts again.
    pub restart: Option<Duration>,
    /// One node or several lose power.
    pub power_loss: Option<Duration>,
    /// A partition: nodes cannot reach others, in both directions.
    pub partition: Option<Duration>,
    /// An asymmetric partition: nodes cannot reach others, in one direction.
    pub oneway: Option<Duration>,
    /// The connections that nodes open to others are dropped or refused; those to them work.
    pub firewall: Option<Duration>,
    /// A SQL node crashes, besides the crashes of any node.
    pub sql_crash: Option<Duration>,
    /// A SQL node pauses or is cut off for over ten seconds. The time between two does not vary, so
    /// that advisory locks can begin to rest.
    pub sql_silence: Option<Duration>,
    /// Messages between nodes are held back, then arrive all at once.
    pub hold: Option<Duration>,
    /// Messages take longer for a while.
    pub slow: Option<Duration>,
    /// A node is late, throttled, has a hanging disk, or its links flap.
    pub gray: Option<Duration>,
    /// A clock jumps within its bound.
    pub clock_jump: Option<Duration>,
    /// All clocks are far ahead for a while.
    pub clocks_ahead: Option<Duration>,
    /// A process pauses and continues.
    pub pause: Option<Duration>,
    /// A journal node's disk is full for a while.
    pub disk_full: Option<Duration>,
    /// A journal node's disk fails with EIO. The node stops, and starts again.
    pub disk_error: Option<Duration>,
    /// Disks of journal nodes are slow for a while.
    pub disk_slow: Option<Duration>,
    /// A journal node loses its power in the middle of a sync.
    pub power_cut: Option<Duration>,
    /// A journal node's disk is lost or damaged, and replaced. Only one at a time, because the
    /// protocol does not cover two.
    pub disk_loss: Option<Duration>,
    /// A storage node's disk is lost, with its store and checkpoint. Once per run, and only if
    /// another node holds all of its keys, because trimmed entries exist nowhere else.
    pub storage_loss: Option<Duration>,
    /// The disk of a storage node's checkpoints is full, fails with EIO, or loses its power in the
    /// middle of a sync.
    pub checkpoint_disk: Option<Duration>,
    /// A storage node loses its stores, and keeps its checkpoints.
    pub store_damage: Option<Duration>,
    /// A journal node's disk is replaced by a copy that was made while the node ran. Only while all
    /// other journal disks are complete, and the other journal nodes know that the copy is
    /// outdated.
    pub older_journal_disk: Option<Duration>,
    /// The same for a storage node's disk. Once per run, instead of [`Faults::storage_loss`].
    pub older_storage_disk: Option<Duration>,
    /// A process crashes, loses power, pauses or waits at a fault point.
    pub points: Option<Duration>,
    /// The owners on one node drop all their locks and queues.
    pub lock_loss: Option<Duration>,
    /// All nodes of a region lose power or crash together.
    pub region_loss: Option<Duration>,
    /// A region cannot reach one or both of the others, in one direction or both, once or
    /// repeatedly.
    pub region_cut: Option<Duration>,
    /// How long connections live on average before they break.
    pub cut: Option<Duration>,
    /// Single messages are lost, delayed or duplicated.
    pub messages: Option<MessageFaults>,
    /// These two nodes cannot reach each other for as long as there are faults. The first one is
    /// also cut off from the journal nodes, which would relay the calls.
    pub lasting_cut: Option<[&'static str; 2]>,
    /// How many processes may be down concurrently.
    pub max_down: usize,
    /// Only these nodes crash, pause or are cut off; all hosts if empty.
    pub victims: &'static [&'static str],
    /// Only nodes with these roles crash or stop; all nodes if empty.
    pub stopped_roles: &'static [Role],
    /// Only nodes with these roles are cut off from each other; all nodes if empty.
    pub partitioned_roles: &'static [Role],
    /// Every partition separates one node of each of those roles, the owner among them, from all
    /// others. The next owner may crash while it opens.
    pub one_of_each: bool,
    /// An older copy of a journal disk is always put back while another journal node lags, and
    /// storage nodes restart before an adjudicator can detect it.
    pub stores_start_first: bool,
    /// The probability that a block survives a power loss although it was not synced.
    pub unsynced_survives: f64,
}

/// The probability of each fault of a single message.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct MessageFaults {
    /// The call or its answer is lost.
    pub lost: f64,
    /// It arrives late, after others, when the caller may have stopped waiting.
    pub late: f64,
    /// It arrives twice.
    pub twice: f64,
}

impl MessageFaults {
    fn new(rng: &mut StdRng) -> Self {
        let mut rate = || *pick(rng, &[0.0, 0.01, 0.05, 0.2]);
        Self {
            lost: rate(),
            late: rate(),
            twice: rate(),
        }
    }
}

impl Faults {
    /// Chooses the faults of a seed.
    pub(super) fn new(rng: &mut StdRng) -> Self {
        let mut faults = Self {
            max_down: rng.random_range(1..=9),
            unsynced_survives: *pick(rng, &[0.0, 0.5, 0.9]),
            ..Self::default()
        };
        let kinds = [
            &mut faults.crash,
            &mut faults.restart,
            &mut faults.power_loss,
            &mut faults.partition,
            &mut faults.oneway,
            &mut faults.hold,
            &mut faults.slow,
            &mut faults.clock_jump,
            &mut faults.cut,
            &mut faults.pause,
            &mut faults.disk_full,
            &mut faults.disk_error,
            &mut faults.disk_slow,
            &mut faults.power_cut,
            &mut faults.disk_loss,
            &mut faults.points,
        ];
        // Some runs have hardly more than one kind, some have nearly all.
        let share = *pick(rng, &[0.15, 0.4, 0.8]);
        for kind in kinds {
            let mean = Duration::from_millis(rng.random_range(400..=6_000));
            *kind = rng.random_bool(share).then_some(mean);
        }
        faults.messages = rng.random_bool(share).then(|| MessageFaults::new(rng));
        faults
    }

    /// Adds faults of whole regions. Some runs have no others.
    pub(super) fn add_regions(&mut self, rng: &mut StdRng) {
        if rng.random_bool(0.3) {
            *self = Self {
                max_down: self.max_down,
                unsynced_survives: self.unsynced_survives,
                ..Self::default()
            };
        }
        for kind in [&mut self.region_loss, &mut self.region_cut] {
            let mean = Duration::from_millis(rng.random_range(1_500..=8_000));
            *kind = rng.random_bool(0.5).then_some(mean);
        }
    }
}
