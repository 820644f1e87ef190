//! Remembers the rows on which the transactions of a node keep conflicting. Nothing here does I/O.
//!
//! Times are microseconds. A wrong answer costs only a lock or a conflict.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

/// Further rows are ignored until the next sweep, which drops those that are only warm.
const MAX_ROWS: usize = 1_024;
const MAX_KEY_BYTES: usize = 1_024;
/// A row is forgotten so long after its last conflict, or after its lock has proved futile.
const MEMORY_MICROS: u64 = 10_000_000;
const SWEEP_MICROS: u64 = 1_000_000;
/// A conflict scores this if another session lost the last one, and otherwise 1: a session that
/// always loses may belong to a program that interleaves its own transactions.
const NEW_LOSER_SCORE: u8 = 4;
const HOT_SCORE: u8 = 3 * NEW_LOSER_SCORE;
/// Locking ends after so many needless locks in succession.
const CREDIT: u8 = 16;
/// For so long after a row has become hot, open transactions may have changed it without a lock.
const SETTLING_MICROS: i64 = 1_000_000;

/// How a statement has changed a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// It commutes, unless the rest of its transaction rules that out (R26).
    Addition,
    /// Any other update, or a deletion.
    Other,
}

/// What a transaction has learned by locking a hot row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The row was written after the snapshot, so the lock has avoided a conflict.
    Contended,
    /// The row was unchanged.
    Uncontended,
    /// Its addition would have needed no lock.
    Commutes,
    /// Its addition would have conflicted like any other update.
    DoesNotCommute,
    /// The lock could not avoid a conflict.
    Futile,
}

#[derive(Clone, Copy)]
enum Heat {
    Warm { score: u8, last_loser: u64 },
    Hot { credit: u8 },
    Futile,
}

struct Row {
    heat: Heat,
    /// While this is above 0, additions lock the hot row too.
    addition_credit: u8,
    noted_at: i64,
    /// When it has last become hot.
    heated_at: i64,
}

impl Row {
    fn is_hot(&self) -> bool {
        matches!(self.heat, Heat::Hot { .. })
    }
}

#[derive(Default)]
struct State {
    rows: BTreeMap<Bytes, Row>,
    swept_at: i64,
    /// When a transaction has last polled for a lock in vain.
    stalled_at: Option<i64>,
}

/// The contended rows of one database, as one node has met them.
#[derive(Default)]
pub struct HotRows {
    state: Mutex<State>,
    may_have_hot: AtomicBool,
}

impl HotRows {
    /// Whether certainly no row is hot. It takes no mutex.
    pub fn is_empty(&self) -> bool {
        !self.may_have_hot.load(Relaxed)
    }

    /// Whether a statement that has made this change should lock the row.
    pub fn should_lock(&self, key: &Bytes, change: Change, now: i64) -> bool {
        let state = self.swept(now);
        let hot = state.rows.get(key).filter(|row| row.is_hot());
        hot.is_some_and(|row| change == Change::Other || row.addition_credit > 0)
    }

    /// A session has lost a conflict on a row, with a change that does not commute.
    pub fn note_conflict(&self, key: &Bytes, change: Change, session: u64, now: i64) {
        self.heat(key, change, Some(session), now);
    }

    /// A lock that was requested at `asked_at` came too late, because this row, which the
    /// transaction had changed before, was outdated. Makes the row hot. Returns whether that is so
    /// recent that the next transaction can do better.
    pub fn note_earlier_row(&self, key: &Bytes, change: Change, asked_at: i64, now: i64) -> bool {
        self.heat(key, change, None, now);
        let state = self.state.lock();
        state
            .rows
            .get(key)
            .is_some_and(|row| row.is_hot() && asked_at - row.heated_at < SETTLING_MICROS)
    }

    /// Whether a transaction may keep its hot rows while it polls for further ones.
    pub fn may_poll(&self, now: i64) -> bool {
        self.state
            .lock()
            .stalled_at
            .is_none_or(|at| now.abs_diff(at) >= MEMORY_MICROS)
    }

    /// Pauses polling for all rows, because transactions may be locking them in opposite orders.
    pub fn note_stall(&self, now: i64) {
        self.state.lock().stalled_at = Some(now);
    }

    /// Scores a conflict. Without a `loser`, the row is hot immediately.
    fn heat(&self, key: &Bytes, change: Change, loser: Option<u64>, now: i64) {
        let rows = &mut self.swept(now).rows;
        if key.len() > MAX_KEY_BYTES || rows.len() >= MAX_ROWS && !rows.contains_key(key) {
            return;
        }
        // A slice would keep the whole message of the store in memory.
        let row = rows.entry(Bytes::copy_from_slice(key)).or_insert(Row {
            heat: Heat::Warm {
                score: 0,
                last_loser: 0,
            },
            addition_credit: 0,
            noted_at: now,
            heated_at: now,
        });
        let score = match row.heat {
            Heat::Warm { score, last_loser } if Some(last_loser) == loser => score + 1,
            Heat::Warm { score, .. } if loser.is_some() => score + NEW_LOSER_SCORE,
            Heat::Warm { .. } | Heat::Hot { .. } => HOT_SCORE,
            Heat::Futile => return,
        };
        if !row.is_hot() {
            row.heated_at = now;
        }
        row.heat = match score < HOT_SCORE {
            true => Heat::Warm {
                score,
                last_loser: loser.unwrap_or_default(),
            },
            false => Heat::Hot { credit: CREDIT },
        };
        row.noted_at = now;
        if change == Change::Addition {
            row.addition_credit = CREDIT;
        }
        self.may_have_hot.fetch_or(row.is_hot(), Relaxed);
    }

    /// Keeps a row hot, or cools it.
    pub fn note(&self, key: &Bytes, finding: Finding, now: i64) {
        let rows = &mut self.swept(now).rows;
        let Some(row) = rows.get_mut(key) else { return };
        let Heat::Hot { credit } = row.heat else { return };
        match finding {
            Finding::Contended => (row.heat, row.noted_at) = (Heat::Hot { credit: CREDIT }, now),
            Finding::Uncontended if credit > 1 => row.heat = Heat::Hot { credit: credit - 1 },
            Finding::Uncontended => _ = rows.remove(key),
            Finding::Commutes => row.addition_credit = row.addition_credit.saturating_sub(1),
            Finding::DoesNotCommute => row.addition_credit = CREDIT,
            Finding::Futile => (row.heat, row.noted_at) = (Heat::Futile, now),
        }
    }

    fn swept(&self, now: i64) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        if now.abs_diff(state.swept_at) >= SWEEP_MICROS {
            state.swept_at = now;
            state
                .rows
                .retain(|_, row| now.abs_diff(row.noted_at) < MEMORY_MICROS);
            if state.rows.len() >= MAX_ROWS {
                state.rows.retain(|_, row| !matches!(row.heat, Heat::Warm { .. }));
            }
            self.may_have_hot
                .store(state.rows.values().any(Row::is_hot), Relaxed);
        }
        state
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    static KEY: Bytes = Bytes::from_static(b"row");
    const SECOND: i64 = 1_000_000;

    fn lose(rows: &HotRows, change: Change, sessions: &[u64], now: i64) -> bool {
        for session in sessions {
            rows.note_conflict(&KEY, change, *session, now);
        }
        rows.should_lock(&KEY, change, now)
    }

    #[test]
    fn a_row_is_hot_after_three_losers_or_nine_conflicts_of_one() {
        for sessions in [&[1, 2][..], &[1; 8][..]] {
            let rows = HotRows::default();
            assert!(!lose(&rows, Change::Other, sessions, 0) && rows.is_empty());
            assert!(lose(&rows, Change::Other, &[1], 0) && !rows.is_empty());
            assert!(!rows.should_lock(&KEY, Change::Addition, 0));
            assert!(!lose(&rows, Change::Other, &[2], 10 * SECOND) && rows.is_empty());
        }
    }

    #[test]
    fn only_needless_locks_in_succession_cool_a_row() {
        for (change, useful, needless) in [
            (Change::Other, Finding::Contended, Finding::Uncontended),
            (Change::Addition, Finding::DoesNotCommute, Finding::Commutes),
        ] {
            let rows = HotRows::default();
            lose(&rows, change, &[1, 2, 3], 0);
            rows.note(&KEY, needless, 0);
            rows.note(&KEY, useful, 0);
            for _ in 0..CREDIT {
                assert!(rows.should_lock(&KEY, change, 0));
                rows.note(&KEY, needless, 0);
            }
            assert!(!rows.should_lock(&KEY, change, 0));
        }
    }

    #[test]
    fn conflicts_neither_end_nor_prolong_the_pause_after_a_futile_lock() {
        let rows = HotRows::default();
        lose(&rows, Change::Other, &[1, 2, 3], 0);
        rows.note(&KEY, Finding::Futile, 0);
        assert!(!lose(&rows, Change::Other, &[1, 2, 3], 9 * SECOND));
        assert!(lose(&rows, Change::Other, &[1, 2, 3], 10 * SECOND));
    }

    #[test]
    fn an_earlier_row_excuses_a_late_lock_only_while_it_is_newly_hot() {
        let rows = HotRows::default();
        assert!(rows.note_earlier_row(&KEY, Change::Addition, 0, 0));
        assert!(rows.should_lock(&KEY, Change::Addition, 0));
        assert!(rows.note_earlier_row(&KEY, Change::Other, 0, 2 * SECOND));
        assert!(!rows.note_earlier_row(&KEY, Change::Other, SECOND, 2 * SECOND));
        rows.note(&KEY, Finding::Futile, 2 * SECOND);
        assert!(!rows.note_earlier_row(&KEY, Change::Other, 0, 2 * SECOND));
    }

    #[test]
    fn a_stall_pauses_polling() {
        let rows = HotRows::default();
        assert!(rows.may_poll(0));
        rows.note_stall(0);
        assert!(!rows.may_poll(9 * SECOND) && rows.may_poll(10 * SECOND));
    }

    #[test]
    fn scattered_conflicts_are_bounded_and_evict_no_hot_row() {
        let rows = HotRows::default();
        lose(&rows, Change::Other, &[1, 2, 3], 0);
        for number in 0..2 * MAX_ROWS {
            rows.note_conflict(&number.to_string().into(), Change::Other, 1, 0);
        }
        assert_eq!(rows.swept(0).rows.len(), MAX_ROWS);
        assert_eq!(rows.swept(SECOND).rows.len(), 1);
        assert!(rows.should_lock(&KEY, Change::Other, SECOND));
    }
}
