//! The end of a stream's log, as far as this process has read it for a takeover.

use meridian_protocol::outcomes::Commits;
use meridian_protocol::{EpochRuns, LogGap};
use meridian_rpc::internal::Entry;
use meridian_rpc::internal::entry::Kind;
use meridian_types::{LogBase, Lsn, Position, StreamId, Timestamp, TxnId, limits};
use tonic::Status;

use crate::context::Context;
use crate::journals::{LogReader, ReadFrom};
use crate::records::position;

/// Outcomes of transactions that committed before this need not be known.
pub(super) fn horizon(ctx: &Context) -> Timestamp {
    ctx.now().earliest.saturating_sub(limits::OUTCOME_RETENTION)
}

/// The epochs and the recent outcomes of the entries that were read.
///
/// Invariant: `log` holds every entry from `first` to its last, and `commits` and `barred` hold all
/// recent outcomes among them.
#[derive(Default)]
pub(crate) struct LogEnd {
    pub(super) log: EpochRuns,
    /// Where the log begins, if it was trimmed and everything after that was read.
    pub(super) base: Option<LogBase>,
    first: Lsn,
    /// Outcomes from before this need not be known. It is the latest horizon that was used to read
    /// or to forget; it never falls, though clocks may.
    horizon: Timestamp,
    first_commit: Option<Timestamp>,
    /// The end of the first `Lease`.
    pub(super) first_lease: Option<Timestamp>,
    /// The last `Opened` record, with the end of its lease.
    pub(super) last_opened: Option<(Timestamp, Lsn)>,
    pub(super) commits: Commits,
    pub(super) barred: Vec<(TxnId, Lsn)>,
    pub(super) last_commit: Timestamp,
    pub(super) last_map: Option<Lsn>,
    /// The last `Lease` or `Opened` record: it names a version of the range map.
    pub(super) last_lease: Option<Lsn>,
    /// The `Sealed` record. It follows every transaction, so it is at the end of the log if there
    /// is one.
    pub(super) sealed: Option<(Timestamp, Lsn)>,
}

impl LogEnd {
    /// Nothing was read yet. Outcomes from before `horizon` need not be known.
    pub(super) fn new(ctx: &Context, horizon: Timestamp) -> Self {
        Self {
            first: Lsn(1),
            horizon,
            commits: Commits::new(ctx.config.outcomes()),
            ..Self::default()
        }
    }

    /// Reads the headers of a log up to exactly `to`.
    pub(super) async fn read(
        &mut self,
        ctx: &Context,
        stream: StreamId,
        replica: usize,
        from: ReadFrom,
        to: Position,
    ) -> Result<(), Status> {
        let mut reader = LogReader::open(ctx, replica, stream, from, to, true).await?;
        let mut is_first = true;
        while let Some(entries) = reader.next().await? {
            if std::mem::take(&mut is_first) {
                self.begin(entries.first().map(position), reader.base());
            }
            self.add(&entries)?;
        }
        Ok(())
    }

    /// Reads the entries after those that were read before. The log must hold the last known entry:
    /// then it is the same log up to there.
    pub(super) async fn read_on(
        &mut self,
        ctx: &Context,
        stream: StreamId,
        replica: usize,
        to: Position,
        horizon: Timestamp,
    ) -> Result<(), Status> {
        self.horizon = self.horizon.max(horizon);
        let last = self.log.last();
        if last == to {
            return Ok(());
        }
        let mut reader = LogReader::open(ctx, replica, stream, ReadFrom::Entry(last.lsn), to, true).await?;
        let mut is_first = true;
        while let Some(mut entries) = reader.next().await? {
            if std::mem::take(&mut is_first) {
                if entries.first().map(position) != Some(last) {
                    return Err(Status::data_loss(format!("the log does not hold {last}")));
                }
                entries.remove(0);
            }
            self.add(&entries)?;
        }
        Ok(())
    }

    pub(super) fn check_ends_at(&self, last: Position) -> Result<(), Status> {
        let got = self.log.last();
        if got == last {
            return Ok(());
        }
        let what = format!("the log ended at {got}, it should end at {last}");
        Err(Status::data_loss(what))
    }

    /// Whether the log holds nothing before the first entry that was read.
    pub(super) fn is_whole(&self) -> bool {
        self.first.0 <= 1 || self.base.is_some()
    }

    pub(super) fn begins_before_horizon(&self) -> bool {
        self.first_commit.is_some_and(|commit| commit < self.horizon)
    }

    /// Forgets the outcomes from before `horizon`.
    pub(super) fn forget_before(&mut self, horizon: Timestamp) {
        self.horizon = self.horizon.max(horizon);
        let forgotten = self.commits.forget_before(horizon);
        if forgotten.count > 0 {
            self.barred.retain(|(_, lsn)| *lsn > forgotten.last_lsn);
            self.first = self.first.max(forgotten.last_lsn.next());
        }
    }

    /// Notes where reading began. Entries before the first one are unknown, unless the log begins
    /// there: a trimmed log begins after its base, and without any entry it ends there too.
    fn begin(&mut self, first: Option<Position>, base: Option<LogBase>) {
        self.base = base.filter(|base| first.is_none_or(|first| first.lsn == base.position.lsn.next()));
        match (self.base, first) {
            (Some(base), _) => {
                self.first = base.position.lsn.next();
                self.last_commit = base.last_commit;
                self.log = EpochRuns::after(base.position);
            }
            (None, Some(first)) if first.lsn > Lsn(1) => {
                self.first = first.lsn;
                self.log = EpochRuns::after(first);
            }
            (None, _) => {}
        }
    }

    /// Transactions that began before this may have an outcome that was not read. A journal node
    /// keeps everything younger than the retention, but one whose clock runs ahead has trimmed
    /// more. Then the limit is the first commit or lease that is left: everything that was trimmed,
    /// `Barred` records too, was appended before it.
    pub(super) fn outcome_low(&self) -> Timestamp {
        match self.base {
            Some(base) => self.horizon.max(base.last_commit).max(
                self.first_commit
                    .into_iter()
                    .chain(self.first_lease)
                    .min()
                    .unwrap_or_default(),
            ),
            None if self.first.0 <= 1 => Timestamp::ZERO,
            None => self.horizon,
        }
    }

    fn add(&mut self, entries: &[Entry]) -> Result<(), Status> {
        let added = entries.iter().try_for_each(|entry| self.add_one(entry));
        added.map_err(|gap| Status::data_loss(gap.to_string()))
    }

    fn add_one(&mut self, entry: &Entry) -> Result<(), LogGap> {
        let at = position(entry);
        if at != self.log.base() {
            self.log.push(at)?;
        }
        let timestamp = Timestamp(entry.timestamp);
        let txn = TxnId::from_slice(&entry.txn);
        match (entry.kind(), txn) {
            (Kind::Commit, Some(txn)) => {
                self.first_commit.get_or_insert(timestamp);
                self.last_commit = self.last_commit.max(timestamp);
                if timestamp >= self.horizon || self.first.0 <= 1 {
                    self.commits.push(txn, timestamp, at.lsn);
                }
            }
            (Kind::Barred, Some(txn)) => self.barred.push((txn, at.lsn)),
            (Kind::Lease, None) => {
                self.first_lease.get_or_insert(timestamp);
                self.last_lease = Some(at.lsn);
            }
            (Kind::Opened, None) => {
                self.last_opened = Some((timestamp, at.lsn));
                self.last_lease = Some(at.lsn);
            }
            (Kind::Sealed, None) => self.sealed = Some((timestamp, at.lsn)),
            (Kind::Map, None) => self.last_map = Some(at.lsn),
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::records;

    #[test]
    fn a_log_that_was_trimmed_up_to_an_old_lease_forgets_nothing_recent() {
        let mut end = LogEnd {
            commits: Commits::new(1_000),
            ..LogEnd::default()
        };
        end.begin(
            None,
            Some(LogBase {
                position: Position::new(1, 7),
                ..LogBase::default()
            }),
        );
        let lease = Entry {
            epoch: 1,
            lsn: 8,
            kind: Kind::Lease.into(),
            timestamp: 40,
            ..Entry::default()
        };
        let commit = records::commit(
            Position::new(1, 9),
            TxnId::default(),
            Timestamp(900),
            Bytes::new(),
        );
        end.add(&[lease, commit]).unwrap();
        assert_eq!(end.outcome_low(), Timestamp(40));
    }

    #[test]
    fn forgotten_outcomes_stay_forgotten_when_the_clock_steps_back() {
        let mut end = LogEnd {
            first: Lsn(7),
            commits: Commits::new(1_000),
            ..LogEnd::default()
        };
        end.log = EpochRuns::after(Position::new(1, 7));
        end.forget_before(Timestamp(100));
        let commit = |lsn, timestamp| {
            let txn = TxnId(uuid::Uuid::from_u128(u128::from(lsn)));
            records::commit(Position::new(1, lsn), txn, Timestamp(timestamp), Bytes::new())
        };
        end.add(&[commit(8, 99), commit(9, 101)]).unwrap();
        assert_eq!(end.commits.len(), 1);
        end.forget_before(Timestamp(50));
        assert_eq!(end.outcome_low(), Timestamp(100));
    }
}
