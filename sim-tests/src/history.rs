//! Records what clients did and saw, in order.

mod buffer;
mod op;
mod show;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use meridian_client::{CommitToken, Timestamp};

pub use buffer::Buffer;
pub use op::{Found, Mode, Op, Part, Past};
pub(crate) use show::tail;

/// A point in a run. The order is total, also among points of the same time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment {
    /// Higher for every later point.
    pub order: u64,
    /// Time since the run began.
    pub at: Duration,
}

/// What the client knows of a transaction's outcome.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Outcome {
    /// The transaction is open, or its commit was sent and the outcome is not known.
    #[default]
    Unknown,
    /// Acknowledged at this timestamp. Zero if it wrote nothing or the client does not know the
    /// timestamp.
    Committed(Timestamp),
    /// It certainly did not commit.
    Aborted(String),
}

/// One transaction. Each attempt of a client is a transaction of its own.
#[derive(Clone, Debug, Default)]
pub struct Txn {
    /// Its index in the history.
    pub id: usize,
    /// The client that ran it.
    pub client: String,
    /// Just before its first message.
    pub began: Moment,
    /// Just after the answer that settled the outcome.
    pub ended: Option<Moment>,
    /// The options it ran with.
    pub mode: Mode,
    /// Its operations, in order.
    pub ops: Vec<Op>,
    /// What became of it.
    pub outcome: Outcome,
    /// Answers to further questions about the outcome.
    pub asked: Vec<Outcome>,
    /// Its commit token, as far as the client knows it.
    pub token: Option<CommitToken>,
}

impl Txn {
    /// Whether it was acknowledged.
    pub fn is_committed(&self) -> bool {
        matches!(self.outcome, Outcome::Committed(_))
    }

    /// Whether it certainly did not commit.
    pub fn is_aborted(&self) -> bool {
        matches!(self.outcome, Outcome::Aborted(_))
    }

    /// Its write set, if it commits: key and value, `None` for a deletion.
    pub fn effects(&self) -> BTreeMap<&str, Option<&str>> {
        let mut buffer = Buffer::default();
        self.ops.iter().for_each(|op| buffer.apply(op));
        buffer.into_writes()
    }

    /// Whether its writes are blind: it read nothing at all, not even its own writes. Then no
    /// earlier commit conflicts with it.
    pub fn is_blind(&self) -> bool {
        let reads = |op: &Op| matches!(op, Op::Read { .. } | Op::Scan { .. } | Op::Part { .. });
        !self.ops.iter().any(reads)
    }

    /// Whether a read showed that its snapshot lacks the key. Reads under an own write or deletion
    /// of the key show nothing of the snapshot.
    pub fn misses(&self, key: &str) -> bool {
        let mut own = Buffer::default();
        self.ops.iter().any(|op| {
            own.apply(op);
            own.get(key).is_none() && op.misses(key)
        })
    }

    /// The last value that it wrote to each key, without writes that were rolled back or deleted.
    pub fn writes(&self) -> impl Iterator<Item = (&str, &str)> {
        let effects = self.effects().into_iter();
        effects.filter_map(|(key, value)| Some((key, value?)))
    }

    /// What it read of other transactions' writes: key and value, also of the rows of scans.
    pub fn reads(&self) -> impl Iterator<Item = (&str, Option<&Found>)> {
        self.checked_reads().map(|(key, found, _)| (key, found))
    }

    /// Reads that are checked at commit, with the key and value found.
    pub fn checked_reads(&self) -> impl Iterator<Item = (&str, Option<&Found>, bool)> {
        let mut own = Buffer::default();
        let mut reads = Vec::new();
        for op in &self.ops {
            match op {
                Op::Read {
                    key,
                    found,
                    for_update,
                } if own.get(key).is_none() => reads.push((key.as_str(), found.as_ref(), *for_update)),
                Op::Scan { rows, for_update, .. } => {
                    let others = rows.iter().filter(|(_, found)| !found.is_own());
                    reads.extend(others.map(|(key, found)| (key.as_str(), Some(found), *for_update)));
                }
                _ => own.apply(op),
            }
        }
        let all = self.mode.serializable;
        reads
            .into_iter()
            .filter(|(_, found, _)| !found.is_some_and(Found::is_own))
            .map(move |(key, found, for_update)| (key, found, for_update || all))
    }

    /// The commit timestamp, if it wrote something and the timestamp is known.
    pub fn commit(&self) -> Option<Timestamp> {
        match self.outcome {
            Outcome::Committed(timestamp) if timestamp > Timestamp::ZERO => Some(timestamp),
            _ => None,
        }
    }

    /// The workload that it belongs to: the client's name without the number.
    pub fn workload(&self) -> &str {
        self.client.split('-').next().unwrap_or_default()
    }

    /// Its snapshot, if known exactly, whatever the outcome.
    pub fn snapshot(&self) -> Option<Timestamp> {
        match self.mode.past {
            Some(Past::At(at)) => Some(at),
            Some(Past::NotOlderThan(_)) => None,
            None => Some(self.token.filter(|token| token.home.is_some())?.start),
        }
    }

    /// A lower bound of its snapshot, from what the cluster reported.
    pub fn snapshot_not_before(&self) -> Timestamp {
        match self.mode.past {
            Some(Past::At(at)) => at,
            Some(Past::NotOlderThan(_)) => Timestamp::ZERO,
            None => self.token.map_or(Timestamp::ZERO, |token| token.start),
        }
    }

    /// Its snapshot, if it committed a write and the snapshot is known exactly. A token that names
    /// the home stream is exact; an earlier one is only a lower bound.
    pub fn start(&self) -> Option<Timestamp> {
        let token = self.token.filter(|token| token.home.is_some())?;
        self.commit().and(Some(token.start))
    }
}

/// All transactions of a run. Clones share them.
#[derive(Clone)]
pub struct History {
    inner: Rc<RefCell<Inner>>,
    elapsed: Rc<dyn Fn() -> Duration>,
}

#[derive(Default)]
struct Inner {
    order: u64,
    txns: Vec<Txn>,
}

impl History {
    /// An empty history. `elapsed` returns the time since the run began.
    pub fn new(elapsed: impl Fn() -> Duration + 'static) -> Self {
        Self {
            inner: Rc::default(),
            elapsed: Rc::new(elapsed),
        }
    }

    /// Records the start of a transaction.
    pub fn begin(&self, client: &str, mode: Mode) -> usize {
        let began = self.moment();
        let mut inner = self.inner.borrow_mut();
        let id = inner.txns.len();
        inner.txns.push(Txn {
            id,
            client: client.to_owned(),
            began,
            mode,
            ..Txn::default()
        });
        id
    }

    /// Records an operation.
    pub fn op(&self, id: usize, op: Op) {
        self.change(id, |txn| txn.ops.push(op));
    }

    /// Inserts operations before all others.
    pub fn first_ops(&self, id: usize, ops: Vec<Op>) {
        self.change(id, |txn| {
            txn.ops.splice(0..0, ops);
        });
    }

    /// Records a token, or a more exact one.
    pub fn token(&self, id: usize, token: CommitToken) {
        self.change(id, |txn| txn.token = Some(token));
    }

    /// Records the outcome.
    pub fn end(&self, id: usize, outcome: Outcome) {
        let now = self.moment();
        tracing::debug!(txn = id, ?outcome, "ends");
        self.change(id, |txn| {
            txn.outcome = outcome;
            txn.ended = Some(now);
        });
    }

    /// Records the answer to a question about the outcome.
    pub fn asked(&self, id: usize, said: Outcome) {
        self.change(id, |txn| {
            // The answer may hold the commit timestamp that the client did not know.
            if let (Outcome::Committed(known), Outcome::Committed(timestamp)) = (&mut txn.outcome, &said)
                && *known == Timestamp::ZERO
            {
                *known = *timestamp;
            }
            txn.asked.push(said);
        });
    }

    /// Whether its write set is not empty.
    pub fn has_effects(&self, id: usize) -> bool {
        let inner = self.inner.borrow();
        inner.txns.get(id).is_some_and(|txn| !txn.effects().is_empty())
    }

    /// Time since the run began.
    pub fn now(&self) -> Duration {
        (self.elapsed)()
    }

    /// All transactions. One that cleared a prefix has deleted every key with that prefix that any
    /// transaction wrote.
    pub fn take(&self) -> Vec<Txn> {
        let mut txns = std::mem::take(&mut self.inner.borrow_mut().txns);
        let ops = txns.iter().flat_map(|txn| &txn.ops);
        let written: BTreeSet<String> = ops
            .filter_map(|op| match op {
                Op::Write { key, .. } => Some(key.clone()),
                _ => None,
            })
            .collect();
        for txn in &mut txns {
            let ops = std::mem::take(&mut txn.ops).into_iter();
            txn.ops = ops.flat_map(|op| deletions(op, &written)).collect();
        }
        txns
    }

    fn change(&self, id: usize, change: impl FnOnce(&mut Txn)) {
        if let Some(txn) = self.inner.borrow_mut().txns.get_mut(id) {
            change(txn);
        }
    }

    fn moment(&self) -> Moment {
        let mut inner = self.inner.borrow_mut();
        inner.order += 1;
        Moment {
            order: inner.order,
            at: (self.elapsed)(),
        }
    }
}

/// The deletions of single keys that a cleared prefix stands for; any other operation as it is.
fn deletions(op: Op, written: &BTreeSet<String>) -> Vec<Op> {
    let Op::Clear { prefix } = op else {
        return vec![op];
    };
    let keys = written.iter().filter(|key| key.starts_with(&prefix));
    keys.map(|key| Op::Delete { key: key.clone() }).collect()
}
