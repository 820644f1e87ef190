//! Fault points: named places in the code of services where a fault can be injected.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use meridian_rpc::FaultPoints;
use parking_lot::{Mutex, MutexGuard};
use tokio_util::sync::CancellationToken;

/// All fault points, by the names that services give them.
pub const PLACES: [&str; 20] = [
    "adjudicator: decided",
    "adjudicator: lease renewed",
    "adjudicator: voted",
    "adjudicator: home decided",
    "adjudicator: outcome known",
    "adjudicator: sealed",
    MOVING[0],
    MOVING[1],
    FENCED,
    OPENED,
    "journal: persisted",
    "query: commit to be sent",
    "query: commit answered",
    APPLIED,
    "storage: checkpoint synced",
    "storage: checkpoint merged",
    "storage: partly copied",
    "storage: partly loaded",
    "archive: transactions read",
    "archive: partly copied",
];

/// An owner moves its stream to another journal group.
pub const MOVING: [&str; 2] = ["adjudicator: voters named", "adjudicator: arrived"];

/// A storage node has written to its store.
pub const APPLIED: &str = "storage: applied";

/// A new owner has fenced its predecessor.
pub const FENCED: &str = "adjudicator: fenced";

/// A new owner has sent its `Opened` record, which is not committed yet.
pub const OPENED: &str = "adjudicator: opened";

/// The fault for which an owner asks while it has locks.
const LOCKS_LOST: &str = "adjudicator: locks lost";

const MAX_ARMED: usize = 4;

/// The fault at a fault point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The process crashes.
    Crash,
    /// The machine loses power.
    PowerLoss,
    /// The process pauses for this time.
    Pause(Duration),
    /// Only the task at this point waits.
    Delay(Duration),
}

impl Action {
    /// The name in the counts of faults.
    pub fn name(self) -> &'static str {
        match self {
            Self::Crash => "Crash",
            Self::PowerLoss => "PowerLoss",
            Self::Pause(_) => "Pause",
            Self::Delay(_) => "Delay",
        }
    }
}

/// A process that reached an armed point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hit {
    /// The node.
    pub node: String,
    /// The fault point.
    pub place: &'static str,
    /// The fault to apply.
    pub action: Action,
}

#[derive(Clone, Copy)]
struct Armed {
    place: &'static str,
    /// How many more processes pass unharmed.
    skip: u32,
    action: Action,
}

/// All fault points of a run. Clones share them.
#[derive(Clone, Default)]
pub struct Points {
    state: Arc<Mutex<PointsState>>,
}

#[derive(Default)]
struct PointsState {
    /// The oldest first.
    armed: VecDeque<Armed>,
    hits: Vec<Hit>,
    /// The points at which all tasks of a node wait, and what lets them go on.
    held: BTreeMap<&'static str, BTreeMap<String, CancellationToken>>,
    /// How often each point was reached.
    reached: BTreeMap<&'static str, u64>,
    /// The node that reached [`OPENED`] last.
    opened: Option<String>,
    /// The nodes on which the next owner with locks drops them.
    losing_locks: BTreeSet<String>,
    lock_losses: u64,
}

impl Points {
    /// Arms a point: after `spared` others, the next process to reach it gets the fault. Only a few
    /// points stay armed; a new one replaces the oldest.
    pub fn arm(&self, place: &'static str, skip: u32, action: Action) {
        let mut state = self.lock();
        state.armed.retain(|armed| armed.place != place);
        state.armed.push_back(Armed { place, skip, action });
        if state.armed.len() > MAX_ARMED {
            state.armed.pop_front();
        }
    }

    /// Makes all tasks of a node wait at a point, or lets them go on.
    pub fn hold(&self, node: &str, place: &'static str, is_held: bool) {
        let mut state = self.lock();
        let nodes = state.held.entry(place).or_default();
        if is_held {
            nodes.entry(node.to_owned()).or_default();
        } else if let Some(released) = nodes.remove(node) {
            released.cancel();
        }
    }

    /// Makes the next owner on this node that has locks drop them.
    pub fn arm_lock_loss(&self, node: &str) {
        self.lock().losing_locks.insert(node.to_owned());
    }

    /// How often an owner has dropped its locks.
    pub fn lock_losses(&self) -> u64 {
        self.lock().lock_losses
    }

    /// Disarms all points.
    pub fn disarm(&self) {
        let mut state = self.lock();
        state.armed.clear();
        state.losing_locks.clear();
    }

    /// Takes the processes that reached an armed point since the last call.
    pub fn take_hits(&self) -> Vec<Hit> {
        std::mem::take(&mut self.lock().hits)
    }

    /// How often each point was reached.
    pub fn reached(&self) -> BTreeMap<&'static str, u64> {
        self.lock().reached.clone()
    }

    /// The node that opened a stream last.
    pub fn last_owner(&self) -> Option<String> {
        self.lock().opened.clone()
    }

    /// The fault points of one node.
    pub fn of(&self, node: &str) -> Arc<dyn FaultPoints> {
        Arc::new(NodePoints {
            node: node.to_owned(),
            points: self.clone(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, PointsState> {
        self.state.lock()
    }
}

struct NodePoints {
    node: String,
    points: Points,
}

impl FaultPoints for NodePoints {
    fn happens(&self, fault: &'static str) -> bool {
        let mut state = self.points.lock();
        let is_armed = fault == LOCKS_LOST && state.losing_locks.remove(&self.node);
        state.lock_losses += u64::from(is_armed);
        is_armed
    }

    fn reached(&self, place: &'static str) -> Option<BoxFuture<'static, ()>> {
        let mut state = self.points.lock();
        *state.reached.entry(place).or_default() += 1;
        if place == OPENED {
            state.opened = Some(self.node.clone());
        }
        if let Some(released) = state.held.get(place).and_then(|nodes| nodes.get(&self.node)) {
            return Some(released.clone().cancelled_owned().boxed());
        }
        let index = state.armed.iter().position(|armed| armed.place == place)?;
        let armed = state.armed.get_mut(index)?;
        if armed.skip > 0 {
            armed.skip -= 1;
            return None;
        }
        let action = armed.action;
        state.armed.remove(index);
        state.hits.push(Hit {
            node: self.node.clone(),
            place,
            action,
        });
        tracing::info!(place, ?action, "fault point");
        Some(match action {
            // The process is gone before the task continues.
            Action::Crash | Action::PowerLoss => futures::future::pending().boxed(),
            // The pause begins within this time, and time has passed when the process continues.
            Action::Pause(_) => tokio::time::sleep(super::time::TICK * 2).boxed(),
            Action::Delay(delay) => tokio::time::sleep(delay).boxed(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_armed_place_affects_one_process_after_the_skipped_ones() {
        let points = Points::default();
        let (one, other) = (points.of("one"), points.of("other"));
        let place = "journal: persisted";
        points.arm(place, 1, Action::Crash);
        assert!(one.reached("query: commit answered").is_none());
        assert!(one.reached(place).is_none());
        assert!(other.reached(place).is_some());
        assert!(other.reached(place).is_none());
        let hits = points.take_hits();
        assert_eq!(hits.len(), 1);
        assert!(hits.iter().all(|hit| hit.node == "other" && hit.place == place));
        assert_eq!(points.reached().get(place), Some(&3));
    }
}
