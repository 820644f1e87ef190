//! Cumulative statistics of a database, its tables and its indexes.
//!
//! Each session counts on its own, so statements share no lock. Whoever reads the totals of the
//! database first flushes the pending counts of all sessions there.
//!
//! Lock order: the lock of the database is taken before that of a session.

mod counts;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

pub use self::counts::{DatabaseCounts, RelationCounts, RelationTotals, Runs};
use crate::session::TransactionStatus;
use crate::{Context, Oid};

/// A session that has counted for more relations flushes them to the totals.
const MAX_PENDING: usize = 128;

/// Chooses among the [`Runs`] of a table.
pub type RunKind = fn(&mut RelationTotals) -> &mut Runs;

/// The totals of one database on this node.
#[derive(Debug, Default)]
pub struct DatabaseTally(Mutex<Totals>);

#[derive(Debug, Default)]
struct Totals {
    sessions: BTreeMap<u64, Arc<Mutex<Pending>>>,
    database: DatabaseCounts,
    relations: BTreeMap<Oid, Entry>,
    /// When all counts were last reset.
    reset: Option<i64>,
}

#[derive(Debug, Default)]
struct Entry {
    totals: RelationTotals,
    /// Nothing was added since [`DatabaseTally::retain`] last ran.
    is_idle: bool,
}

/// What a session has counted and the totals lack.
#[derive(Debug, Default)]
struct Pending {
    database: DatabaseCounts,
    relations: BTreeMap<Oid, RelationCounts>,
    /// While a client is connected.
    client: Option<Client>,
}

#[derive(Debug)]
struct Client {
    /// The status in which the session waits for it. `None`: a statement runs.
    waits: Option<TransactionStatus>,
    /// The time up to which it is counted.
    counted_until: i64,
}

/// The counts of one session. The default one discards them.
#[derive(Clone, Debug, Default)]
pub struct Tally(Option<Arc<Session>>);

#[derive(Debug)]
struct Session {
    id: u64,
    database: Arc<DatabaseTally>,
    pending: Arc<Mutex<Pending>>,
}

impl Pending {
    fn count_time(&mut self, now: i64) {
        let Some(client) = &mut self.client else { return };
        let micros = u64::try_from(now.saturating_sub(client.counted_until)).unwrap_or(0);
        client.counted_until = client.counted_until.max(now);
        self.database.session_micros += micros;
        match client.waits {
            None => self.database.active_micros += micros,
            Some(TransactionStatus::Idle) => {}
            Some(_) => self.database.idle_in_transaction_micros += micros,
        }
    }
}

impl Totals {
    fn relation(&mut self, oid: Oid) -> &mut RelationTotals {
        let entry = self.relations.entry(oid).or_default();
        entry.is_idle = false;
        &mut entry.totals
    }

    fn take_from(&mut self, pending: &mut Pending) {
        self.database += std::mem::take(&mut pending.database);
        for (oid, counts) in std::mem::take(&mut pending.relations) {
            self.database.relations += counts;
            self.relation(oid).counts += counts;
        }
    }
}

impl DatabaseTally {
    /// The counts of a new session with this id.
    pub fn session(self: &Arc<Self>, id: u64) -> Tally {
        let pending = Arc::<Mutex<Pending>>::default();
        self.0.lock().sessions.insert(id, pending.clone());
        Tally(Some(Arc::new(Session {
            id,
            database: self.clone(),
            pending,
        })))
    }

    /// The totals with all that sessions have counted until now.
    fn flushed(&self, now: i64) -> MutexGuard<'_, Totals> {
        let (mut totals, mut backends) = (self.0.lock(), 0);
        let sessions = std::mem::take(&mut totals.sessions);
        for pending in sessions.values() {
            let mut pending = pending.lock();
            pending.count_time(now);
            backends += u64::from(pending.client.is_some());
            totals.take_from(&mut pending);
        }
        totals.sessions = sessions;
        totals.database.backends = backends;
        totals
    }

    /// The counts of the database.
    pub fn database(&self, now: i64) -> DatabaseCounts {
        self.flushed(now).database
    }

    /// Those of its relations, and when all of them were last reset.
    pub fn relations(&self, now: i64) -> (Vec<(Oid, RelationTotals)>, Option<i64>) {
        let totals = self.flushed(now);
        let all = totals.relations.iter().map(|(oid, entry)| (*oid, entry.totals));
        (all.collect(), totals.reset)
    }

    /// Counts a run of VACUUM or ANALYZE that ends now.
    pub fn count_run(&self, table: Oid, kind: RunKind, now: i64) {
        *kind(self.0.lock().relation(table)) += Runs {
            count: 1,
            last: Some(now),
        };
    }

    /// Resets the counts of one relation, or all counts.
    pub fn reset(&self, relation: Option<Oid>, now: i64) {
        let mut totals = self.flushed(now);
        match relation {
            Some(oid) => {
                *totals.relation(oid) = RelationTotals {
                    reset: Some(now),
                    ..RelationTotals::default()
                };
            }
            None => {
                totals.relations.clear();
                totals.database = DatabaseCounts::default();
                totals.reset = Some(now);
            }
        }
        totals.database.reset = Some(now);
    }

    /// Forgets the relations that do not exist. One that was used since the last call stays,
    /// because an open transaction may have created it.
    pub fn retain(&self, exists: impl Fn(Oid) -> bool) {
        let relations = &mut self.0.lock().relations;
        relations.retain(|oid, entry| !std::mem::replace(&mut entry.is_idle, true) || exists(*oid));
    }
}

impl Tally {
    /// Adds to the counts of a table or an index.
    pub fn add(&self, relation: Oid, counts: RelationCounts) {
        let Some(session) = &self.0 else { return };
        let mut pending = session.pending.lock();
        *pending.relations.entry(relation).or_default() += counts;
        if pending.relations.len() > MAX_PENDING {
            drop(pending);
            let mut totals = session.database.0.lock();
            totals.take_from(&mut session.pending.lock());
        }
    }

    /// Adds to those of the database.
    pub fn count(&self, add: impl FnOnce(&mut DatabaseCounts)) {
        if let Some(session) = &self.0 {
            add(&mut session.pending.lock().database);
        }
    }

    /// The session now has a client.
    pub fn connect(&self, now: i64) {
        let Some(session) = &self.0 else { return };
        let mut pending = session.pending.lock();
        pending.database.sessions += 1;
        pending.client = Some(Client {
            waits: Some(TransactionStatus::Idle),
            counted_until: now,
        });
    }

    /// The session now waits for its client in this status, or with `None` runs a statement.
    pub fn enter(&self, waits: Option<TransactionStatus>, now: i64) {
        let Some(session) = &self.0 else { return };
        let mut pending = session.pending.lock();
        pending.count_time(now);
        if let Some(client) = &mut pending.client {
            client.waits = waits;
        }
    }

    /// The session has had no client since it last [entered](Self::enter) a state.
    pub fn disconnect(&self) {
        if let Some(session) = &self.0 {
            session.pending.lock().client = None;
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let mut totals = self.database.0.lock();
        totals.sessions.remove(&self.id);
        totals.take_from(&mut self.pending.lock());
    }
}

impl Context {
    /// Where to count what the setting `track_counts` covers: all but transactions and sessions.
    pub fn tracked(&self) -> &Tally {
        static DISCARDED: Tally = Tally(None);
        if self.track_counts {
            &self.tally
        } else {
            &DISCARDED
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scan(returned: u64) -> RelationCounts {
        RelationCounts {
            scans: 1,
            returned,
            ..RelationCounts::default()
        }
    }

    fn known(database: &DatabaseTally) -> Vec<(u32, u64)> {
        let all = database.relations(0).0.into_iter();
        all.map(|(oid, totals)| (oid.0, totals.counts.returned)).collect()
    }

    #[test]
    fn open_and_ended_sessions_are_counted_once() {
        let database = Arc::<DatabaseTally>::default();
        let (open, ended) = (database.session(1), database.session(2));
        open.add(Oid(7), scan(10));
        ended.add(Oid(7), scan(5));
        assert_eq!(known(&database), [(7, 15)]);
        ended.add(Oid(8), scan(1));
        drop(ended);
        assert_eq!(known(&database), [(7, 15), (8, 1)]);
        assert_eq!(database.database(0).relations.scans, 3);
        assert_eq!(database.0.lock().sessions.len(), 1);
    }

    #[test]
    fn a_session_keeps_few_counts() {
        let database = Arc::<DatabaseTally>::default();
        let session = database.session(1);
        (0..1_000).for_each(|oid| session.add(Oid(oid), scan(1)));
        assert!(database.0.lock().relations.len() >= 1_000 - MAX_PENDING);
        assert_eq!(database.database(0).relations.returned, 1_000);
    }

    #[test]
    fn time_is_counted_by_state_also_while_it_lasts() {
        let database = Arc::<DatabaseTally>::default();
        let times = |now| {
            let counts = database.database(now);
            let (active, idle) = (counts.active_micros, counts.idle_in_transaction_micros);
            (counts.backends, counts.session_micros, active, idle)
        };
        let session = database.session(1);
        session.connect(100);
        session.enter(None, 110);
        assert_eq!(times(130), (1, 30, 20, 0));
        // The session has read the clock before the reader did.
        session.enter(Some(TransactionStatus::Open), 125);
        session.enter(Some(TransactionStatus::Idle), 150);
        session.enter(Some(TransactionStatus::Idle), 200);
        session.disconnect();
        assert_eq!(times(900), (0, 100, 20, 20));
    }

    #[test]
    fn a_reset_covers_pending_counts_and_keeps_the_clients() {
        let database = Arc::<DatabaseTally>::default();
        let session = database.session(1);
        session.connect(0);
        session.add(Oid(7), scan(10));
        session.add(Oid(8), scan(5));
        database.reset(Some(Oid(7)), 1);
        assert_eq!(known(&database), [(7, 0), (8, 5)]);
        session.add(Oid(8), scan(5));
        database.reset(None, 2);
        let expected = DatabaseCounts {
            backends: 1,
            reset: Some(2),
            ..DatabaseCounts::default()
        };
        assert_eq!(database.database(2), expected);
        assert!(known(&database).is_empty());
    }

    #[test]
    fn a_missing_relation_is_forgotten_once_it_is_not_used() {
        let database = Arc::<DatabaseTally>::default();
        let session = database.session(1);
        [7, 8].into_iter().for_each(|oid| session.add(Oid(oid), scan(1)));
        assert_eq!(known(&database).len(), 2);
        database.retain(|oid| oid == Oid(7));
        assert_eq!(known(&database).len(), 2);
        database.retain(|oid| oid == Oid(7));
        assert_eq!(known(&database), [(7, 1)]);
        assert_eq!(database.database(0).relations.returned, 2);
    }
}
