//! What one replica reports, and whether the journal continues from its checkpoint (R35). No I/O.

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::{Lsn, NodeName, Position, StreamId};

/// A lagging feed has so many rounds to catch up before the replica tries another checkpoint.
const LAGGING_ROUNDS: usize = 8;
/// The pause between such checkpoints doubles up to so many rounds.
const MAX_LAGGING_ROUNDS: usize = 64;

/// The last entry of each stream in a checkpoint. Empty without one.
pub(super) type Positions = BTreeMap<StreamId, Position>;

/// What a journal node has answered about a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It counts the replica, and keeps all entries after the checkpoint.
    Continued,
    /// It has trimmed later entries, or may do so.
    Overtaken,
    /// It has these entries, but promises nothing.
    Open,
}

/// The standing of one replica with the journal nodes.
#[derive(Debug, Default)]
pub(super) struct Standing {
    /// The present checkpoint.
    written: Positions,
    /// A checkpoint after whose writing the range map was found current.
    reported: Positions,
    continued_by: BTreeSet<NodeName>,
    overtaken_by: BTreeSet<NodeName>,
    /// What the store had applied when it had caught up. That is more than any journal node can
    /// trim without counting this replica.
    caught_up_at: Option<BTreeMap<StreamId, Lsn>>,
    is_recoverable: bool,
    /// The rounds with a lagging feed since the replica was last recoverable.
    lagging_rounds: usize,
}

fn reaches(checkpoint: &Positions, mut wanted: impl Iterator<Item = (StreamId, Lsn)>) -> bool {
    wanted.all(|(stream, lsn)| checkpoint.get(&stream).copied().unwrap_or_default().lsn >= lsn)
}

impl Standing {
    /// Notes the checkpoint before a round of reports.
    pub fn note_checkpoint(&mut self, written: Positions) {
        if !reaches(
            &written,
            self.reported.iter().map(|(stream, at)| (*stream, at.lsn)),
        ) {
            self.report(Positions::new());
            self.is_recoverable = false;
        }
        self.written = written;
    }

    /// Only the first call counts.
    pub fn note_caught_up(&mut self, applied: impl FnOnce() -> BTreeMap<StreamId, Lsn>) {
        self.caught_up_at.get_or_insert_with(applied);
    }

    pub fn reported(&self) -> &Positions {
        &self.reported
    }

    /// Whether the journal node has to answer about the reported checkpoint yet.
    pub fn awaits(&self, journal: &NodeName) -> bool {
        !self.continued_by.contains(journal)
    }

    pub fn note_verdict(&mut self, journal: &NodeName, verdict: Verdict) {
        self.overtaken_by.remove(journal);
        match verdict {
            Verdict::Continued => drop(self.continued_by.insert(journal.clone())),
            Verdict::Overtaken => {
                self.continued_by.remove(journal);
                self.overtaken_by.insert(journal.clone());
            }
            Verdict::Open => {}
        }
    }

    /// Whether no journal node trims entries after the checkpoint, now or later. Either all of them
    /// have said so, or the checkpoint is too new for one that does not count this replica. The
    /// latter holds only if all of them keep R35.
    pub fn judge(&mut self, journals: &[NodeName], is_elastic: bool) -> bool {
        self.overtaken_by.retain(|journal| journals.contains(journal));
        let is_confirmed = journals.iter().all(|journal| !self.awaits(journal));
        let is_recent = is_elastic && self.holds_start(&self.reported) == Some(true);
        self.is_recoverable =
            self.overtaken_by.is_empty() && (self.is_recoverable || is_confirmed || is_recent);
        if self.is_recoverable {
            self.lagging_rounds = 0;
        }
        self.is_recoverable
    }

    fn holds_start(&self, checkpoint: &Positions) -> Option<bool> {
        let applied = self.caught_up_at.as_ref()?.iter();
        Some(reaches(checkpoint, applied.map(|(stream, lsn)| (*stream, *lsn))))
    }

    /// Whether only a newer checkpoint can make the replica recoverable.
    pub fn needs_checkpoint(&self) -> bool {
        !self.is_recoverable
            && self.reported == self.written
            && self.holds_start(&self.written) == Some(false)
    }

    /// Whether a journal node is ahead of the feed with which the replica has caught up.
    pub fn has_lagging_feed(&self) -> bool {
        !self.overtaken_by.is_empty() && self.holds_start(&self.reported) == Some(true)
    }

    /// Counts a round if the feed lags. Returns whether another checkpoint is due, because only a
    /// newer one shows that the feed has caught up.
    pub fn count_lagging_round(&mut self) -> bool {
        if !self.has_lagging_feed() {
            return false;
        }
        self.lagging_rounds += 1;
        let period = self
            .lagging_rounds
            .next_power_of_two()
            .clamp(LAGGING_ROUNDS, MAX_LAGGING_ROUNDS);
        self.lagging_rounds.is_multiple_of(period)
    }

    /// The round has found the range map current. Returns whether there is news to report.
    pub fn confirm(&mut self) -> bool {
        let is_new = self.written != self.reported;
        if is_new {
            self.report(self.written.clone());
        }
        is_new
    }

    fn report(&mut self, positions: Positions) {
        self.reported = positions;
        self.continued_by.clear();
        self.overtaken_by.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(lsn: u64) -> Positions {
        [(StreamId(1), Position::new(1, lsn))].into()
    }

    fn journals() -> [NodeName; 3] {
        ["a", "b", "c"].map(NodeName::from)
    }

    /// It has reported this checkpoint, and one journal node is silent.
    fn report(standing: &mut Standing, lsn: u64) {
        standing.note_checkpoint(at(lsn));
        assert_ne!(*standing.reported(), at(lsn), "the map may be old");
        assert!(standing.confirm() && !standing.confirm());
        for journal in &journals()[..2] {
            standing.note_verdict(journal, Verdict::Continued);
        }
    }

    #[test]
    fn a_copied_checkpoint_needs_every_journal_node_and_a_recent_one_does_not() {
        let mut standing = Standing::default();
        report(&mut standing, 500);
        assert!(!standing.judge(&journals(), true) && !standing.needs_checkpoint());
        standing.note_caught_up(|| [(StreamId(1), Lsn(900))].into());
        assert!(!standing.judge(&journals(), true) && standing.needs_checkpoint());
        report(&mut standing, 900);
        assert!(!standing.judge(&journals(), false));
        assert!(standing.judge(&journals(), true));

        let mut standing = Standing::default();
        report(&mut standing, 500);
        standing.note_verdict(&"c".into(), Verdict::Continued);
        assert!(standing.judge(&journals(), false));
    }

    #[test]
    fn a_feed_lags_if_a_checkpoint_after_catching_up_is_overtaken() {
        let mut standing = Standing::default();
        standing.note_caught_up(|| [(StreamId(1), Lsn(900))].into());
        for (lsn, lags) in [(500, false), (900, true)] {
            report(&mut standing, lsn);
            assert!(!standing.has_lagging_feed());
            standing.note_verdict(&"c".into(), Verdict::Overtaken);
            assert_eq!(standing.has_lagging_feed(), lags);
        }
    }

    #[test]
    fn a_lagging_feed_asks_for_ever_fewer_checkpoints_until_one_is_continued() {
        let requests = |standing: &mut Standing| {
            (1..200)
                .filter(|_| standing.count_lagging_round())
                .collect::<Vec<_>>()
        };
        let mut standing = Standing::default();
        standing.note_caught_up(|| [(StreamId(1), Lsn(900))].into());
        for lsn in [900, 910] {
            report(&mut standing, lsn);
            standing.note_verdict(&"c".into(), Verdict::Overtaken);
            assert_eq!(requests(&mut standing), [8, 16, 32, 64, 128, 192]);
            report(&mut standing, lsn + 1);
            assert!(standing.judge(&journals(), true));
            assert!(requests(&mut standing).is_empty());
        }
    }

    #[test]
    fn a_replica_stays_recoverable_until_its_checkpoint_is_overtaken_or_lost() {
        let recoverable = || {
            let mut standing = Standing::default();
            report(&mut standing, 500);
            assert!(standing.judge(&journals()[..2], true));
            report(&mut standing, 600);
            assert!(standing.judge(&journals(), true));
            standing
        };
        let mut overtaken = recoverable();
        overtaken.note_verdict(&"c".into(), Verdict::Overtaken);
        assert!(!overtaken.judge(&journals(), true));
        let mut lost = recoverable();
        lost.note_checkpoint(Positions::new());
        assert!(!lost.judge(&journals(), true) && lost.reported().is_empty());
    }
}
