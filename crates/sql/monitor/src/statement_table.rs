//! The entries of `pg_stat_statements` on one node, for all databases.
//!
//! As in PostgreSQL, a full table evicts the 5 % of its entries that were used least, and earlier
//! uses weigh less with each eviction. But it takes them from the user who has made the most, so
//! that a flood of new statements displaces only the entries of its sender.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_sql_types::Context;
use meridian_sql_types::roles::Roles;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::call_counters::CallCounters;

/// The limit of `pg_stat_statements.max`, so that all entries fit into an answer to another node.
const MAX_ENTRIES: usize = 20_000;
/// For all texts and plans as JSON, in which other nodes get them.
const MAX_BYTES: usize = 8 << 20;
/// What the usage of an entry is multiplied with when others of its creator are evicted.
const DECAY: f64 = 0.99;
/// The plan of an entry is taken again after this time, or when the catalog has changed.
const PLAN_AGE_MICROS: i64 = 60_000_000;

/// What an entry counts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StatementKey {
    /// What statements have in common that differ only in their constants.
    pub query_id: i64,
    /// The OID of the database.
    pub database: u32,
    /// Whether a client has sent the statement, rather than a routine.
    pub is_top_level: bool,
    /// The user who has run the statement.
    pub user: String,
}

impl StatementKey {
    /// Whether its user was dropped after this time. Another one may have that name by now.
    pub(crate) fn is_orphan(&self, last_removal: u64, roles: &Roles) -> bool {
        roles.was_removed(&self.user, last_removal)
    }
}

/// The part of an entry that each call changes. Sessions keep handles to it.
#[derive(Debug, Default)]
pub struct Live {
    pub(super) counters: CallCounters,
    pub(super) planning: CallCounters,
    pub(super) usage: f64,
    /// When its plan was last asked for, and the version of the catalog then.
    pub(super) explained: Option<(i64, u64)>,
    /// The table no longer has it.
    pub(super) is_removed: bool,
}

/// Lets a session count calls without the lock of the table.
pub type Handle = Arc<Mutex<Live>>;

/// A call that has succeeded.
pub struct Sample {
    /// The duration of the call.
    pub micros: i64,
    /// How many rows the call has returned or changed.
    pub rows: u64,
    /// When it ended.
    pub at: i64,
    /// The version of the catalog, if it has made a new plan.
    pub planned_for: Option<u64>,
    /// The part of its time that the plan took, if that is tracked.
    pub planning_micros: Option<u64>,
}

/// Counts a call, and returns whether the plan is due. `None`: the entry was removed.
pub fn count(handle: &Handle, sample: &Sample) -> Option<bool> {
    let mut live = handle.lock();
    if live.is_removed {
        return None;
    }
    let mut micros = sample.micros.unsigned_abs();
    if let Some(planning) = sample.planning_micros {
        live.planning.add(&CallCounters::of_call(planning, 0));
        micros = micros.saturating_sub(planning);
    }
    live.counters.add(&CallCounters::of_call(micros, sample.rows));
    live.usage += 1.0;
    let (at, known) = live.explained.unwrap_or_default();
    let version = sample.planned_for.unwrap_or(known);
    let is_due = live.explained.is_none() || version != known || sample.at - at >= PLAN_AGE_MICROS;
    if is_due {
        live.explained = Some((sample.at, version));
    }
    Some(is_due)
}

struct Entry {
    live: Handle,
    text: Text,
    plan: Option<Text>,
    /// The login user who made it. One can become many roles.
    creator: Arc<str>,
    /// The time of the last removal of a role before that.
    last_removal: u64,
}

impl Entry {
    fn bytes(&self) -> usize {
        self.text.bytes + self.plan.as_ref().map_or(0, |plan| plan.bytes)
    }
}

struct Text {
    value: Arc<str>,
    /// With the escapes of JSON.
    bytes: usize,
}

impl Text {
    fn new(value: String) -> Self {
        let sizes = value.bytes().map(|byte| match byte {
            b'"' | b'\\' | b'\n' | b'\r' | b'\t' => 2,
            _ if byte < 0x20 => 6,
            _ => 1_usize,
        });
        Self {
            bytes: sizes.sum(),
            value: value.into(),
        }
    }
}

/// An entry at one moment.
#[derive(Clone, Debug)]
pub struct Copied {
    pub(crate) key: StatementKey,
    /// The calls, rows and times of execution.
    pub counters: CallCounters,
    pub(crate) planning: CallCounters,
    pub(crate) last_removal: u64,
    /// The statement, with parameters for its constants.
    pub text: Arc<str>,
    /// With the time at which it was taken.
    pub(crate) plan: Option<(i64, Arc<str>)>,
}

/// The entries of one node. Its lock comes before that of an entry.
pub struct StatementTable(Mutex<Entries>);

struct Entries {
    by_key: BTreeMap<StatementKey, Entry>,
    bytes: usize,
    max_entries: usize,
    max_bytes: usize,
    evictions: u64,
    reset_at: i64,
}

impl StatementTable {
    /// `configured`: the settings in the configuration of the node.
    pub fn new(configured: &[(String, String)], now: i64) -> Self {
        let name = "pg_stat_statements.max";
        let given = configured
            .iter()
            .rfind(|(known, _)| known.eq_ignore_ascii_case(name));
        let value = Context::default().check_setting(name, given.map(|(_, value)| value.as_str()));
        let entries = value.ok().and_then(|value| value.parse().ok());
        Self::within(entries.unwrap_or(MAX_ENTRIES).min(MAX_ENTRIES), MAX_BYTES, now)
    }

    fn within(max_entries: usize, max_bytes: usize, now: i64) -> Self {
        Self(Mutex::new(Entries {
            by_key: BTreeMap::new(),
            bytes: 0,
            max_entries,
            max_bytes,
            evictions: 0,
            reset_at: now,
        }))
    }

    /// An entry, which is made if there is none. `text` is called without the lock.
    pub fn entry(
        &self,
        key: StatementKey,
        creator: &str,
        roles: &Roles,
        text: impl FnOnce() -> String,
    ) -> Handle {
        let found = self.0.lock().find(&key, roles);
        if let Some(live) = found {
            return live;
        }
        let entry = Entry {
            live: Handle::default(),
            text: Text::new(text()),
            plan: None,
            creator: creator.into(),
            last_removal: roles.last_removal(),
        };
        let mut entries = self.0.lock();
        if let Some(live) = entries.find(&key, roles) {
            return live;
        }
        entries.remove(&key);
        entries.make_room(1, entry.bytes());
        entries.bytes += entry.bytes();
        let live = entry.live.clone();
        entries.by_key.insert(key, entry);
        live
    }

    /// Replaces the plan of an entry, if there still is one.
    pub fn keep_plan(&self, key: &StatementKey, plan: Option<String>) {
        let plan = plan.map(Text::new);
        let entries = &mut *self.0.lock();
        if let Some(entry) = entries.by_key.get_mut(key) {
            entries.bytes -= entry.bytes();
            entry.plan = plan;
            entries.bytes += entry.bytes();
            entries.make_room(0, 0);
        }
    }

    /// Copies all entries.
    pub fn entries(&self) -> Vec<Copied> {
        let entries = self.0.lock();
        let copies = entries.by_key.iter().filter_map(|(key, entry)| {
            let live = entry.live.lock();
            let plan = live.explained.zip(entry.plan.as_ref());
            (live.counters.calls > 0).then(|| Copied {
                key: key.clone(),
                counters: live.counters,
                planning: live.planning,
                last_removal: entry.last_removal,
                text: entry.text.value.clone(),
                plan: plan.map(|((at, _), plan)| (at, plan.value.clone())),
            })
        });
        copies.collect()
    }

    /// How often entries were evicted, and since when.
    pub(crate) fn evictions(&self) -> (u64, i64) {
        let entries = self.0.lock();
        (entries.evictions, entries.reset_at)
    }

    /// Removes some entries. As in PostgreSQL, the count of evictions is reset if none is left.
    pub fn reset(&self, now: i64, is_removed: impl Fn(&StatementKey) -> bool) {
        let mut entries = self.0.lock();
        let removed: Vec<StatementKey> = entries
            .by_key
            .keys()
            .filter(|key| is_removed(key))
            .cloned()
            .collect();
        removed.iter().for_each(|key| entries.remove(key));
        if entries.by_key.is_empty() {
            (entries.evictions, entries.reset_at) = (0, now);
        }
    }
}

impl Entries {
    fn find(&self, key: &StatementKey, roles: &Roles) -> Option<Handle> {
        let found = self
            .by_key
            .get(key)
            .filter(|entry| !key.is_orphan(entry.last_removal, roles));
        found.map(|entry| entry.live.clone())
    }

    fn remove(&mut self, key: &StatementKey) {
        if let Some(entry) = self.by_key.remove(key) {
            self.bytes -= entry.bytes();
            entry.live.lock().is_removed = true;
        }
    }

    /// Evicts until so many more entries and bytes fit.
    fn make_room(&mut self, entries: usize, bytes: usize) {
        while !self.by_key.is_empty() {
            if self.by_key.len() + entries > self.max_entries {
                self.evict(|_| 1);
            } else if self.bytes + bytes > self.max_bytes {
                self.evict(Entry::bytes);
            } else {
                break;
            }
        }
    }

    /// `size`: how much an entry takes of what is lacking.
    fn evict(&mut self, size: fn(&Entry) -> usize) {
        let mut shares = BTreeMap::<&str, usize>::new();
        for entry in self.by_key.values() {
            *shares.entry(&*entry.creator).or_default() += size(entry);
        }
        let total: usize = shares.values().sum();
        let largest = shares.into_iter().max_by_key(|(_, share)| *share);
        let (creator, share) = largest.unwrap_or_default();
        let mut candidates = Vec::new();
        for (key, entry) in self.by_key.iter().filter(|(_, entry)| &*entry.creator == creator) {
            let mut live = entry.live.lock();
            live.usage *= DECAY;
            candidates.push((live.usage, key, size(entry)));
        }
        candidates.sort_by(|a, b| a.0.total_cmp(&b.0));
        // Among many small users, one must not lose everything.
        let (mut wanted, mut victims) = ((total / 20).min(share / 2), Vec::new());
        for (_, key, size) in candidates {
            victims.push(key.clone());
            wanted = wanted.saturating_sub(size);
            if wanted == 0 {
                break;
            }
        }
        victims.iter().for_each(|key| self.remove(key));
        self.evictions += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(user: &str, query_id: i64) -> StatementKey {
        StatementKey {
            query_id,
            database: 5,
            is_top_level: true,
            user: user.to_owned(),
        }
    }

    fn call(table: &StatementTable, creator: &str, key: StatementKey, roles: &Roles) -> Handle {
        let handle = table.entry(key, creator, roles, || "0123456789".to_owned());
        let mut live = handle.lock();
        live.counters.add(&CallCounters::of_call(1, 1));
        live.usage += 1.0;
        drop(live);
        handle
    }

    fn keys(table: &StatementTable) -> Vec<StatementKey> {
        table.entries().into_iter().map(|entry| entry.key).collect()
    }

    #[test]
    fn a_full_table_evicts_what_is_used_least() {
        let (table, roles) = (StatementTable::within(100, usize::MAX, 0), Roles::default());
        let handles: Vec<_> = (0..100)
            .map(|id| call(&table, "a", key("a", id), &roles))
            .collect();
        for id in (0..100).filter(|id| id % 20 != 7) {
            call(&table, "a", key("a", id), &roles);
        }
        assert_eq!(table.evictions(), (0, 0));
        call(&table, "a", key("a", 100), &roles);
        let removed: Vec<_> = (0..100).filter(|id| handles[*id].lock().is_removed).collect();
        assert_eq!(removed, [7, 27, 47, 67, 87]);
        assert_eq!((keys(&table).len(), table.evictions().0), (96, 1));

        table.reset(8, |key| key.query_id != 100);
        assert_eq!((keys(&table), table.evictions()), (vec![key("a", 100)], (1, 0)));
        table.reset(9, |_| true);
        assert_eq!(table.0.lock().bytes, 0);
        assert_eq!(table.evictions(), (0, 9));
    }

    #[test]
    fn a_flood_displaces_only_the_entries_of_its_user() {
        let roles = Roles::default();
        for table in [
            StatementTable::within(100, usize::MAX, 0),
            StatementTable::within(usize::MAX, 1_000, 0),
        ] {
            let quiet: Vec<_> = (0..30)
                .map(|id| call(&table, "a", key("a", id), &roles))
                .collect();
            for id in 0..1_000 {
                // It helps neither to repeat them, nor to change the role.
                let key = key(&format!("role{id}"), id);
                call(&table, "b", key.clone(), &roles);
                call(&table, "b", key.clone(), &roles);
                table.keep_plan(&key, Some("plan".to_owned()));
                let entries = table.0.lock();
                assert_eq!(
                    entries.bytes,
                    entries.by_key.values().map(Entry::bytes).sum::<usize>()
                );
                assert!(entries.by_key.len() <= entries.max_entries && entries.bytes <= entries.max_bytes);
            }
            assert!(table.evictions().0 > 100);
            assert!(quiet.iter().all(|live| !live.lock().is_removed));
        }
    }

    #[test]
    fn a_new_user_inherits_nothing_from_a_dropped_one_of_that_name() {
        let (table, before) = (StatementTable::new(&[], 0), Roles::default());
        let old = call(&table, "a", key("a", 1), &before);
        call(&table, "b", key("b", 1), &before);
        let after = Roles::default().with_removals([("a".to_owned(), 7)]);
        let orphans = || {
            let entries = table.entries().into_iter();
            let orphans = entries.map(|entry| entry.key.is_orphan(entry.last_removal, &after));
            orphans.collect::<Vec<_>>()
        };
        assert_eq!(orphans(), [true, false]);
        let new = call(&table, "a", key("a", 1), &after);
        assert!(old.lock().is_removed);
        assert_eq!(new.lock().counters.calls, 1);
        assert_eq!(orphans(), [false, false]);
    }
}
