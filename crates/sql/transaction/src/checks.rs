//! The read set of a transaction: keys and ranges that others must not have written, each since a
//! snapshot (R25). A full set takes in keys that were not read. That can cause false conflicts, but
//! hides none.

mod backdated;
mod guards;
mod references;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_types::limits::{MAX_TXN_READ_BYTES, MAX_TXN_READS};

use self::backdated::Backdated;
use self::guards::Guards;
pub(crate) use self::references::References;
use crate::{Span, successor};

/// The commit adds checks of its own.
const MAX_CHECKS: usize = MAX_TXN_READS * 3 / 4;
const MAX_BYTES: usize = MAX_TXN_READ_BYTES / 2;

/// A key, or with an end a range.
pub(crate) type Checked = (Bytes, Option<Bytes>);

#[derive(Clone, Copy)]
struct Check {
    since: u64,
    /// A rollback to a mark before this epoch ends it.
    epoch: u64,
    /// The epoch in which the first statement began that has asked for it.
    statement: u64,
}

#[derive(Default)]
pub(crate) struct Checks {
    all: BTreeMap<Checked, Check>,
    bytes: usize,
    /// Queries of the read set take each as its hull.
    references: Vec<(Arc<References>, Check)>,
    /// The size of all that were ever added.
    reference_bytes: usize,
    /// From the first time that it was full.
    guards: Option<Box<Guards>>,
    /// No check has a later epoch.
    last_epoch: u64,
    /// The epoch in which the running statement began.
    pub(crate) statement: u64,
    pub(crate) backdated: Backdated,
}

fn size((start, end): &Checked) -> usize {
    // The store makes a range of a key.
    start.len() + end.as_ref().map_or(start.len(), Bytes::len)
}

/// Whether one commit can have all these checks.
pub(crate) fn fit<'a>(checks: impl Iterator<Item = &'a Checked>) -> bool {
    let (count, bytes) = checks.fold((0, 0), |(count, bytes), checked| {
        (count + 1, bytes + size(checked))
    });
    count <= MAX_CHECKS && bytes <= MAX_BYTES
}

/// Gives the start an allocation of its own, unless it has one or lies in that of the end. A slice
/// would keep a whole page in memory.
fn detached((start, end): Checked) -> Checked {
    match end
        .as_ref()
        .is_some_and(|end| std::ptr::eq(end.as_ptr(), start.as_ptr()))
    {
        true => (start, end),
        false => (Vec::<u8>::from(start).into_boxed_slice().into(), end),
    }
}

impl Check {
    fn join(&mut self, other: Self) {
        (self.since, self.epoch) = (self.since.min(other.since), self.epoch.min(other.epoch));
        self.statement = self.statement.min(other.statement);
    }
}

impl Checks {
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty() && self.references.is_empty()
    }

    pub(crate) fn add(&mut self, checked: Checked, since: u64, epoch: u64) {
        let check = Check {
            since,
            epoch,
            statement: self.statement,
        };
        self.insert(checked, check);
    }

    fn insert(&mut self, checked: Checked, check: Check) {
        if let Some(guards) = &mut self.guards {
            guards.note(&checked);
        }
        if let Some(known) = self.all.get_mut(&checked) {
            self.backdated.note(&checked, known.since, check.since);
            return known.join(check);
        }
        if checked.1.as_ref().is_some_and(|end| *end <= checked.0) {
            return;
        }
        self.bytes += size(&checked);
        self.last_epoch = self.last_epoch.max(check.epoch);
        self.all.insert(detached(checked), check);
        if self.all.len() > MAX_CHECKS || self.bytes > MAX_BYTES {
            self.widen();
        }
    }

    /// Closes half of the gaps: first those that are none, then those whose bounds have the longest
    /// common prefixes, so that a range leaves its index last.
    fn widen(&mut self) {
        self.guards
            .get_or_insert_with(|| Box::new(Guards::of(self.all.keys())));
        let all: Vec<_> = std::mem::take(&mut self.all).into_iter().collect();
        let mut reached = Bytes::new();
        let mut gaps = Vec::with_capacity(all.len());
        for (position, ((start, end), _)) in all.iter().enumerate() {
            let common = match *start < reached {
                true => usize::MAX,
                false => start.iter().zip(&reached).take_while(|(a, b)| a == b).count(),
            };
            gaps.push((Reverse(common), position));
            reached = reached.max(end.as_ref().unwrap_or(start).clone());
        }
        gaps.sort_unstable();
        let mut is_closed = vec![false; all.len()];
        gaps.iter()
            .take(all.len() / 2)
            .for_each(|(_, position)| is_closed[*position] = true);
        let mut merged: Vec<(Checked, Check)> = Vec::new();
        for (((start, end), check), is_closed) in all.into_iter().zip(is_closed) {
            match merged.last_mut().filter(|_| is_closed) {
                Some((wider, joined)) => {
                    let before = wider.1.take().unwrap_or_else(|| successor(&wider.0));
                    wider.1 = Some(before.max(end.unwrap_or_else(|| successor(&start))));
                    self.backdated.note(wider, joined.since, check.since);
                    joined.join(check);
                }
                None => merged.push(((start, end), check)),
            }
        }
        for (checked, check) in merged {
            let known = self.all.entry(checked.clone()).or_insert(check);
            self.backdated.note(&checked, known.since, check.since);
            known.join(check);
        }
        self.bytes = self.all.keys().map(size).sum();
    }

    /// Ends the checks after the mark with this epoch.
    pub(crate) fn roll_back(&mut self, epoch: u64) {
        if self.last_epoch > epoch {
            self.all.retain(|_, check| check.epoch <= epoch);
            self.references.retain(|(_, check)| check.epoch <= epoch);
            (self.bytes, self.last_epoch) = (self.all.keys().map(size).sum(), epoch);
        }
    }

    /// Ends the checks that lie wholly within a range.
    pub(crate) fn remove_within(&mut self, (from, to): &Span) {
        self.all
            .retain(|(start, end), _| start < from || end.as_ref().map_or(start >= to, |end| end > to));
        self.bytes = self.all.keys().map(size).sum();
    }

    /// Whether this is a guard key that a full set may have taken in, but that nobody has added.
    pub(crate) fn is_unneeded_guard(&self, key: &Bytes) -> bool {
        self.guards.as_ref().is_some_and(|guards| guards.lacks(key))
    }

    /// Whether there is a check of just this key.
    pub(crate) fn has_key(&self, key: &Bytes) -> bool {
        self.all.contains_key(&(key.clone(), None))
    }

    /// Whether a key of this range is checked.
    pub(crate) fn overlaps(&self, (from, to): &Span) -> bool {
        let mut before = self.all.keys().take_while(|(start, _)| start < to);
        before.any(|(start, end)| end.as_ref().map_or(start >= from, |end| end > from))
            || self
                .references
                .iter()
                .any(|(packed, _)| packed.hull.0 < *to && packed.hull.1 > *from)
    }

    /// The parts of all checks that lie in a range, with their snapshots.
    pub(crate) fn within(&self, (from, to): &Span) -> Vec<(Checked, u64)> {
        let plain = self
            .iter()
            .map(|((start, end), since)| (start, end.as_ref(), since));
        let hulls = self
            .references
            .iter()
            .map(|(packed, check)| (&packed.hull.0, Some(&packed.hull.1), check.since));
        let mut found = Vec::new();
        for (start, end, since) in plain.chain(hulls) {
            if start < to && end.map_or(start >= from, |end| end > from) {
                found.push((
                    (start.max(from).clone(), end.map(|end| end.min(to).clone())),
                    since,
                ));
            }
        }
        found
    }

    /// The earliest snapshot from which a key is checked.
    pub(crate) fn since(&self, key: &Bytes) -> Option<u64> {
        self.joined(key).map(|check| check.since)
    }

    /// The epoch in which the first statement began that has had a key checked.
    pub(crate) fn statement_of(&self, key: &Bytes) -> Option<u64> {
        self.joined(key).map(|check| check.statement)
    }

    /// All checks of a key as one.
    fn joined(&self, key: &Bytes) -> Option<Check> {
        let before = self.all.iter().take_while(|((start, _), _)| start <= key);
        let covering = before.filter(|((start, end), _)| end.as_ref().map_or(start == key, |end| key < end));
        let packed = self
            .references
            .iter()
            .filter(|(packed, _)| packed.may_contain(key));
        covering
            .map(|(_, check)| *check)
            .chain(packed.map(|(_, check)| *check))
            .reduce(|mut joined, check| {
                joined.join(check);
                joined
            })
    }

    /// In the order of their first keys, and without the references.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Checked, u64)> {
        self.all.iter().map(|(checked, check)| (checked, check.since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(table: u8, number: usize) -> Bytes {
        [&[table, 1][..], &(number * 7_919 % 100_003).to_be_bytes()]
            .concat()
            .into()
    }

    #[test]
    fn a_full_set_widens_within_its_tables_and_loses_no_key() {
        let mut checks = Checks::default();
        checks.add((vec![2].into(), None), 5, 1);
        for number in 0..20_000 {
            checks.add(
                (key(1 + 2 * (number % 2) as u8, number), None),
                10 + number as u64,
                1,
            );
        }
        assert!(checks.all.len() <= MAX_CHECKS);
        for number in (0..20_000).step_by(97) {
            let since = checks.since(&key(1 + 2 * (number % 2) as u8, number));
            assert!(since.is_some_and(|since| since <= 10 + number as u64), "{number}");
        }
        assert!(checks.has_key(&vec![2].into()));
        assert_eq!(checks.since(&key(2, 0)), None);
    }

    #[test]
    fn a_key_belongs_to_the_first_statement_that_has_it_checked() {
        let mut checks = Checks::default();
        for (statement, start, end) in [(3, "b", "d"), (5, "a", "c"), (7, "b", "d")] {
            checks.statement = statement;
            checks.add((start.into(), Some(end.into())), 1, 0);
        }
        let statements = ["a", "b", "c", "d"].map(|key| checks.statement_of(&key.into()));
        assert_eq!(statements, [Some(5), Some(3), Some(3), None]);
    }

    #[test]
    fn a_rollback_keeps_what_was_checked_before_its_mark() {
        let mut checks = Checks::default();
        checks.add(("a".into(), Some("c".into())), 5, 1);
        checks.add(("a".into(), Some("c".into())), 6, 2);
        checks.add(("x".into(), None), 6, 2);
        checks.roll_back(1);
        let since = ["b", "c", "x"].map(|key| checks.since(&key.into()));
        assert_eq!(since, [Some(5), None, None]);
    }
}
