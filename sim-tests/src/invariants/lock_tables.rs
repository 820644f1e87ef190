//! Reconstructs the lock table of each owner from its events.

use std::collections::BTreeMap;

use meridian_types::{LockMode, StreamId, TableKey};

use super::Log;
use crate::events::{Claim, Event, LockEvent};

/// A lock that is held or waited for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry<'a> {
    pub(super) claim: &'a Claim,
    /// The event that made it.
    pub(super) index: usize,
    pub(super) is_firm: bool,
    /// The key's owner decides about it (R36).
    pub(super) is_copy: bool,
}

/// The locks of one owner.
#[derive(Debug, Default)]
pub(super) struct Table<'a> {
    pub(super) held: Vec<Entry<'a>>,
    /// In the order of their arrival.
    pub(super) queued: Vec<Entry<'a>>,
    yielded: Vec<&'a Claim>,
}

impl<'a> Table<'a> {
    /// The locks that are held and have not yielded.
    pub(super) fn unyielded(&self) -> impl Iterator<Item = &Entry<'a>> {
        let held = self.held.iter();
        held.filter(|entry| !self.yielded.contains(&entry.claim))
    }

    /// Whether one session waits for a lock that conflicts with one of the other's, held or not.
    pub(super) fn waits_for(&self, waiter: u64, other: u64) -> bool {
        let is_of = |entry: &Entry<'_>, session| entry.claim.locker.session == session;
        self.queued.iter().filter(|wait| is_of(wait, waiter)).any(|wait| {
            let mut all = self.held.iter().chain(&self.queued);
            all.any(|entry| is_of(entry, other) && conflict(entry.claim, wait.claim))
        })
    }

    fn apply(&mut self, index: usize, event: &'a LockEvent) {
        let entry = |claim, is_firm| Entry {
            claim,
            index,
            is_firm,
            is_copy: matches!(event, LockEvent::Granted { is_mirror: true, .. }) && !is_weak(claim),
        };
        match event {
            LockEvent::Queued(claim) => self.queued.push(entry(claim, false)),
            LockEvent::Left(claim) => self.queued.retain(|other| other.claim != claim),
            LockEvent::Granted { claim, is_firm, .. } => {
                self.queued.retain(|other| other.claim != claim);
                self.held.retain(|other| other.claim != claim);
                self.held.push(entry(claim, *is_firm));
            }
            LockEvent::Yielded(claim) => self.yielded.push(claim),
            LockEvent::Released(claim) => {
                self.held.retain(|other| other.claim != claim);
                self.yielded.retain(|other| *other != claim);
            }
            LockEvent::Dropped => *self = Self::default(),
            LockEvent::Deadlock { .. }
            | LockEvent::AwaitsVotes { .. }
            | LockEvent::Answered { .. }
            | LockEvent::Passed(_) => {}
        }
    }
}

/// Whether it is a weak table lock, which a mirror grants by itself (R36).
pub(super) fn is_weak(claim: &Claim) -> bool {
    let is_on_table = TableKey::parse(claim.lock.key.as_ref()).is_some_and(|key| key.rest.is_empty());
    is_on_table && claim.lock.mode <= LockMode::RowExclusive
}

/// Whether the first lock holds up the other.
pub(super) fn conflict(one: &Claim, other: &Claim) -> bool {
    one.locker.session != other.locker.session
        && !one.locker.is_bystander()
        && one.lock.key == other.lock.key
        && one.lock.mode.conflicts_with(other.lock.mode)
}

/// The tables by node and stream.
pub(super) type Tables<'a> = BTreeMap<(&'a str, StreamId), Table<'a>>;

/// Visits each event of a lock table with its index, its table, and all tables, as they are just
/// before it.
pub(super) fn replay<'a>(
    log: &Log<'a>,
    mut visit: impl FnMut(usize, &'a LockEvent, &Table<'a>, &Tables<'a>),
) {
    let (mut tables, empty) = (Tables::new(), Table::default());
    for (index, logged) in log.all() {
        match &logged.event {
            // A process that crashes logs no end of its table.
            Event::Opening {
                stream,
                resumed: false,
                ..
            } => drop(tables.remove(&(&*logged.node, *stream))),
            Event::Lock { stream, event, .. } => {
                let owner = (&*logged.node, *stream);
                visit(index, event, tables.get(&owner).unwrap_or(&empty), &tables);
                tables.entry(owner).or_default().apply(index, event);
            }
            _ => {}
        }
    }
}
