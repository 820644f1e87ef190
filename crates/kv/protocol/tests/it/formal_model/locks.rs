//! R36: a model of the locks on one table. Range 0 owns its version key, and the others mirror it.
//!
//! `Reach` and a `LockTable` for each range make the decisions. The steps of a locker follow
//! `crates/kv/query/src/locks`, which is asynchronous. Locks are firm, and each is taken once.

use std::collections::BTreeSet;
use std::ops::Range;

use meridian_protocol::locks::{LockAction, LockTable, LockerRequest, Reach};
use meridian_types::LockMode::{self, AccessExclusive, RowExclusive, Share, ShareUpdateExclusive};
use meridian_types::{KeySet, Lock, LockWait, LockerId, Timestamp};
use stateright::{Model, Property};

use super::keys::Item;

pub const EXCLUSION: &str = "R36: no two sessions hold conflicting table locks";
pub const PROGRESS: &str = "R36: the lockers of one table do not wait in a cycle";

#[derive(Clone, Copy, Debug)]
pub struct Locking {
    /// By session.
    modes: &'static [LockMode],
    mirrors: usize,
    /// R23b: a strong lock may first be tried at all ranges.
    has_trials: bool,
    fault: Option<Fault>,
}

/// A rule that the lockers break.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// A strong lock asks no mirror.
    OwnerOnly,
    /// It asks all mirrors at once.
    NoFirstMirror,
    /// It keeps what a failed trial has got.
    KeptTrial,
    /// A weak lock leaves its place even if the new one is not free.
    BlindMove,
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub struct Locks {
    /// By range: the holders, marked `true`, and then the waiting sessions in their order.
    tables: Vec<Vec<(usize, bool)>>,
    lockers: Vec<Locker>,
}

#[derive(Clone, Debug, Default, PartialEq, Hash)]
struct Locker {
    phase: Phase,
    /// The range of a weak lock.
    place: usize,
    /// The requests on their way. Those to one range arrive in this order.
    sent: BTreeSet<(usize, Ask)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Hash)]
enum Phase {
    #[default]
    New,
    Trying,
    /// It waits for the ranges of this stage.
    Taking(usize),
    Holding,
    Done,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Ask {
    Try,
    Release,
    Take,
}

/// What a session does next. A number is a range.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Step {
    /// With the place of a weak lock.
    Begin(usize),
    BeginTrial,
    Deliver(usize, Ask),
    /// A renewal takes a weak lock at a new place if it is free. The old one may then lapse.
    Move(usize),
    Finish,
}

impl Locks {
    fn holds(&self, session: usize, range: usize) -> bool {
        self.tables[range].contains(&(session, true))
    }

    fn send(&mut self, session: usize, ranges: Range<usize>, ask: Ask) {
        self.lockers[session]
            .sent
            .extend(ranges.map(|range| (range, ask)));
    }

    fn waiters(&self) -> impl Iterator<Item = usize> {
        self.tables
            .iter()
            .flatten()
            .filter(|(_, is_held)| !is_held)
            .map(|(session, _)| *session)
    }
}

impl Locking {
    const fn of(modes: &'static [LockMode], mirrors: usize, has_trials: bool) -> Self {
        Self {
            modes,
            mirrors,
            has_trials,
            fault: None,
        }
    }

    const fn with(mut self, fault: Fault) -> Self {
        self.fault = Some(fault);
        self
    }

    fn is_weak(&self, session: usize) -> bool {
        Reach::of(Item::Version.key().as_ref(), self.modes[session]) == Reach::Any
    }

    /// Sends the requests of a stage. After the last one, the lock is held.
    fn enter(&self, state: &mut Locks, session: usize, stage: usize) {
        let ranges = self.stage(state, session, stage);
        state.lockers[session].phase = if ranges.is_empty() {
            Phase::Holding
        } else {
            Phase::Taking(stage)
        };
        state.send(session, ranges, Ask::Take);
    }

    /// The ranges that a locker asks at once, when those of the earlier stages have granted.
    fn stage(&self, state: &Locks, session: usize, stage: usize) -> Range<usize> {
        let (place, end) = (state.lockers[session].place, state.tables.len());
        let stages = match self.fault {
            _ if self.is_weak(session) => [place..place + 1, 0..0, 0..0],
            Some(Fault::OwnerOnly) => [0..1, 0..0, 0..0],
            Some(Fault::NoFirstMirror) => [1..end, 0..1, 0..0],
            _ => [1..2, 2..end, 0..1],
        };
        stages.get(stage).cloned().unwrap_or_default()
    }

    /// Lets a locker go on if it has its answers.
    fn advance(&self, state: &mut Locks, session: usize) {
        let (locker, all) = (&state.lockers[session], 0..state.tables.len());
        let holds = |mut ranges: Range<usize>| ranges.all(|range| state.holds(session, range));
        match locker.phase {
            _ if locker.sent.iter().any(|(_, ask)| *ask != Ask::Release) => {}
            Phase::Trying if holds(all.clone()) => state.lockers[session].phase = Phase::Holding,
            Phase::Trying => {
                if self.fault != Some(Fault::KeptTrial) {
                    state.send(session, all, Ask::Release);
                }
                self.enter(state, session, 0);
            }
            Phase::Taking(stage) if holds(self.stage(state, session, stage)) => {
                self.enter(state, session, stage + 1);
            }
            _ => {}
        }
    }

    /// A `LockTable` can be neither cloned nor hashed, so each step builds it again.
    fn apply(&self, state: &mut Locks, session: usize, range: usize, action: LockAction) {
        let own = if range == 0 {
            KeySet::all()
        } else {
            KeySet::default()
        };
        let mut table = LockTable::new(usize::MAX, false).of_range(own);
        let earlier = state.tables[range].iter();
        let earlier = earlier.map(|(other, _)| (*other, LockAction::Take(LockWait::Patiently)));
        for (session, action) in earlier.chain([(session, action)]) {
            let (key, mode, session) = (Item::Version.key(), self.modes[session], session as u64 + 1);
            let request = LockerRequest {
                locker: LockerId { session, scope: 0 },
                action,
                locks: vec![Lock { key, mode }],
                is_firm: true,
            };
            table.apply(&request, |_| Timestamp::ZERO);
        }
        let index = |locker: LockerId| usize::try_from(locker.session - 1).expect("few sessions");
        let entry = |it: &LockerRequest| (index(it.locker), it.action == LockAction::Renew);
        state.tables[range] = table.hand_over().iter().map(entry).collect();
        state.tables[range].sort_by_key(|(session, is_held)| (!is_held, is_held.then_some(*session)));
    }
}

impl Model for Locking {
    type State = Locks;
    type Action = (usize, Step);

    fn init_states(&self) -> Vec<Locks> {
        vec![Locks {
            tables: vec![Vec::new(); self.mirrors + 1],
            lockers: vec![Locker::default(); self.modes.len()],
        }]
    }

    fn actions(&self, state: &Locks, actions: &mut Vec<(usize, Step)>) {
        for (session, locker) in state.lockers.iter().enumerate() {
            let mut steps = Vec::from_iter(locker.sent.iter().copied());
            steps.dedup_by_key(|(range, _)| *range);
            let mut steps = Vec::from_iter(steps.into_iter().map(|(range, ask)| Step::Deliver(range, ask)));
            match (locker.phase, self.is_weak(session)) {
                (Phase::New, true) => steps.extend((0..=self.mirrors).map(Step::Begin)),
                (Phase::New, false) if self.has_trials => steps.extend([Step::Begin(0), Step::BeginTrial]),
                (Phase::New, false) => steps.push(Step::Begin(0)),
                (Phase::Holding, true) if locker.sent.is_empty() => {
                    let others = (0..=self.mirrors).filter(|range| *range != locker.place);
                    steps.extend(others.map(Step::Move).chain([Step::Finish]));
                }
                (Phase::Holding, _) => steps.push(Step::Finish),
                _ => {}
            }
            actions.extend(steps.into_iter().map(|step| (session, step)));
        }
    }

    fn next_state(&self, last: &Locks, (session, step): (usize, Step)) -> Option<Locks> {
        let (mut state, all, place) = (last.clone(), 0..self.mirrors + 1, last.lockers[session].place);
        match step {
            Step::Begin(place) => {
                state.lockers[session].place = place;
                self.enter(&mut state, session, 0);
            }
            Step::BeginTrial => {
                state.lockers[session].phase = Phase::Trying;
                state.send(session, all, Ask::Try);
            }
            Step::Deliver(range, ask) => {
                state.lockers[session].sent.remove(&(range, ask));
                let (wanted, unchanged_since) = (1, None);
                let action = match ask {
                    Ask::Try => LockAction::Take(LockWait::Never {
                        wanted,
                        unchanged_since,
                    }),
                    Ask::Release => LockAction::Release,
                    Ask::Take => LockAction::Take(LockWait::Patiently),
                };
                self.apply(&mut state, session, range, action);
            }
            Step::Move(to) => {
                self.apply(&mut state, session, to, LockAction::Renew);
                if state.holds(session, to) || self.fault == Some(Fault::BlindMove) {
                    state.lockers[session].place = to;
                    state.send(session, place..place + 1, Ask::Release);
                }
            }
            Step::Finish => {
                (state.lockers[session].phase, state.lockers[session].place) = (Phase::Done, 0);
                let ranges = if self.is_weak(session) {
                    place..place + 1
                } else {
                    all
                };
                state.send(session, ranges, Ask::Release);
            }
        }
        (0..self.modes.len()).for_each(|session| self.advance(&mut state, session));
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always(EXCLUSION, |model: &Self, state: &Locks| {
                let lockers = model.modes.iter().zip(&state.lockers);
                let held = Vec::from_iter(lockers.filter(|(_, locker)| locker.phase == Phase::Holding));
                (0..held.len()).all(|a| (0..a).all(|b| !held[a].0.conflicts_with(*held[b].0)))
            }),
            Property::always(PROGRESS, |_, state: &Locks| {
                let can_go_on = |locker: &Locker| !locker.sent.is_empty() || locker.phase == Phase::Holding;
                let is_waiting = |locker: &Locker| matches!(locker.phase, Phase::Taking(_));
                state.lockers.iter().any(can_go_on) || !state.lockers.iter().any(is_waiting)
            }),
            Property::sometimes("every lock was granted", |_, state: &Locks| {
                state.lockers.iter().all(|locker| locker.phase == Phase::Done)
            }),
            Property::sometimes(
                "a lock waits after the first mirror has granted it",
                |_, state: &Locks| state.waiters().any(|session| state.holds(session, 1)),
            ),
        ];
        if self.is_weak(0) {
            properties.push(Property::sometimes(
                "a weak lock moves while another lock waits",
                |_, state: &Locks| {
                    let places = (0..state.tables.len()).filter(|range| state.holds(0, *range));
                    places.count() == 2 && state.waiters().next().is_some()
                },
            ));
        }
        properties
    }
}

const WEAK_AND_STRONG: Locking = Locking::of(&[RowExclusive, Share], 2, true);
const TWO_STRONG: Locking = Locking::of(&[ShareUpdateExclusive, AccessExclusive], 2, true);

pub const SMALL: [Locking; 2] = [WEAK_AND_STRONG, TWO_STRONG];

pub const LARGE: [Locking; 2] = [
    Locking::of(&[RowExclusive, Share, AccessExclusive], 2, true),
    Locking::of(&[RowExclusive, Share, Share], 3, false),
];

/// Each with the invariant that fails.
pub const FAULTY: [(Locking, &str); 4] = [
    (WEAK_AND_STRONG.with(Fault::OwnerOnly), EXCLUSION),
    (WEAK_AND_STRONG.with(Fault::BlindMove), EXCLUSION),
    (TWO_STRONG.with(Fault::NoFirstMirror), PROGRESS),
    (TWO_STRONG.with(Fault::KeptTrial), PROGRESS),
];

/// Compatible strong locks pass the first mirror together. Each can then get one of the other
/// mirrors, and queue behind a weak lock at the second. Only a search for deadlocks ends that.
pub const QUEUE_CYCLE: Locking = Locking::of(&[RowExclusive, RowExclusive, Share, Share], 3, false);
