//! The locks of large statements, in a few bytes each (R23d).

mod list;
mod page;

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

pub use list::LockList;
pub use page::KeyPage;

use crate::{Key, KeyRange, Lock, LockMode, TableKey};

/// With so many bytes of packed locks, a transaction locks tables instead of further rows.
pub const MAX_PACKED_BYTES: usize = 128 << 20;

/// No page is empty. Its keys are at or after its bound, and before the next one.
type Pages = BTreeMap<Vec<u8>, KeyPage>;

/// A set of locks.
#[derive(Clone, Debug, Default)]
pub struct PackedLocks {
    modes: BTreeMap<LockMode, Pages>,
    totals: Totals,
}

#[derive(Clone, Debug, Default)]
struct Totals {
    size_bytes: usize,
    digest: u64,
}

impl Totals {
    fn add(&mut self, mode: LockMode, page: &KeyPage) {
        self.size_bytes += page.size_bytes();
        self.digest = self.digest.wrapping_add(page.digest(mode));
    }

    fn subtract(&mut self, mode: LockMode, page: &KeyPage) {
        self.size_bytes -= page.size_bytes();
        self.digest = self.digest.wrapping_sub(page.digest(mode));
    }
}

fn page_of<'a>(pages: &'a Pages, key: &[u8]) -> Option<&'a KeyPage> {
    let mut earlier = pages.range::<[u8], _>((Unbounded, Included(key)));
    earlier.next_back().map(|(_, page)| page)
}

impl PackedLocks {
    /// Whether it has no lock.
    pub fn is_empty(&self) -> bool {
        self.totals.size_bytes == 0
    }

    /// About how much memory it takes.
    pub fn size_bytes(&self) -> usize {
        self.totals.size_bytes
    }

    /// The wrapping sum of a hash of each lock, so the digests of the parts of a set add up to it.
    pub fn digest(&self) -> u64 {
        self.totals.digest
    }

    /// The modes in which it has a key.
    pub fn modes_of(&self, key: &Key) -> impl Iterator<Item = LockMode> {
        self.modes
            .iter()
            .filter_map(move |(mode, pages)| page_of(pages, &key.0)?.search(&key.0).is_ok().then_some(*mode))
    }

    /// Whether it has this lock.
    pub fn contains(&self, lock: &Lock) -> bool {
        let pages = self.modes.get(&lock.mode);
        let page = pages.and_then(|pages| page_of(pages, &lock.key.0));
        page.is_some_and(|page| page.search(&lock.key.0).is_ok())
    }

    /// Adds a lock. Returns whether it is new.
    pub fn insert(&mut self, lock: &Lock) -> bool {
        let (key, pages) = (&lock.key.0[..], self.modes.entry(lock.mode).or_default());
        if pages.keys().next().is_some_and(|bound| key < bound.as_slice())
            && let Some((_, first)) = pages.pop_first()
        {
            pages.insert(Vec::new(), first);
        }
        let Some((_, page)) = pages.range_mut::<[u8], _>((Unbounded, Included(key))).next_back() else {
            self.adopt(lock.mode, KeyPage::of(&[key.to_vec()]));
            return true;
        };
        let Err(position) = page.search(key) else {
            return false;
        };
        self.totals.subtract(lock.mode, page);
        let upper = page.insert(position, key);
        self.totals.add(lock.mode, page);
        if let Some(upper) = upper {
            self.adopt(lock.mode, upper);
        }
        true
    }

    /// Removes a lock. Returns whether it was there.
    pub fn remove(&mut self, lock: &Lock) -> bool {
        let key = &lock.key.0[..];
        let Some(pages) = self.modes.get_mut(&lock.mode) else {
            return false;
        };
        let Some((bound, page)) = pages.range_mut::<[u8], _>((Unbounded, Included(key))).next_back() else {
            return false;
        };
        let Ok(position) = page.search(key) else {
            return false;
        };
        self.totals.subtract(lock.mode, page);
        page.remove(position, key);
        if page.count() == 0 {
            let bound = bound.clone();
            pages.remove(&bound);
        } else {
            self.totals.add(lock.mode, page);
        }
        true
    }

    /// Adds a page of another set. No other page of that mode may overlap it.
    pub fn adopt(&mut self, mode: LockMode, page: KeyPage) {
        self.totals.add(mode, &page);
        if let Some(repeated) = self.modes.entry(mode).or_default().insert(page.key(0), page) {
            self.totals.subtract(mode, &repeated);
        }
    }

    /// Its pages, by mode and key.
    pub fn pages(&self) -> impl Iterator<Item = (LockMode, &KeyPage)> {
        let modes = self.modes.iter();
        modes.flat_map(|(mode, pages)| pages.values().map(move |page| (*mode, page)))
    }

    /// Its locks, by mode and key.
    pub fn locks(&self) -> impl Iterator<Item = Lock> {
        self.pages().flat_map(|(mode, page)| page.locks(mode))
    }

    /// For each mode, its first lock at or after a key.
    pub fn first_locks_from(&self, start: &Key) -> impl Iterator<Item = Lock> {
        self.modes.iter().filter_map(move |(&mode, pages)| {
            let start = &start.0[..];
            let next = pages.range::<[u8], _>((Excluded(start), Unbounded)).next();
            let mut near = page_of(pages, start)
                .into_iter()
                .chain(next.map(|(_, page)| page));
            let key = near.find_map(|page| {
                let position = page.search(start).unwrap_or_else(|position| position);
                (position < page.count()).then(|| Key::from(page.key(position)))
            })?;
            Some(Lock { key, mode })
        })
    }

    /// Its first lock in each table, with the keys from there to the table's end. These ranges
    /// contain all its locks.
    pub fn tables(&self) -> Vec<(Lock, KeyRange)> {
        let (mut tables, mut next) = (Vec::new(), Some(Key::default()));
        while let Some(first) = next.as_ref().and_then(|start| self.first_locks_from(start).min()) {
            next = TableKey::parse(&first.key.0).and_then(|parsed| Key::from(parsed.table).prefix_end());
            let (start, end) = (first.key.clone(), next.clone());
            tables.push((first, KeyRange { start, end }));
        }
        tables
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn lock(key: String) -> Lock {
        let (key, mode) = (Key(key.into()), LockMode::ForUpdate);
        Lock { key, mode }
    }

    #[test]
    fn a_packed_set_behaves_like_a_plain_one_and_survives_a_split() {
        let (mut packed, mut plain) = (PackedLocks::default(), BTreeSet::new());
        for step in 0..9_000_usize {
            let number = (step + 5) * 7_919 % 2_003;
            let padding = "x".repeat(if number < 9 { 4_000 } else { 0 });
            let lock = lock(format!("{number}{padding}"));
            assert_eq!(packed.contains(&lock), plain.contains(&lock));
            match step % 3 {
                0 => assert_eq!(packed.remove(&lock), plain.remove(&lock)),
                _ => assert_eq!(packed.insert(&lock), plain.insert(lock)),
            }
        }
        let mut joined = PackedLocks::default();
        for (start, end) in [("15", "a"), ("0", "15")] {
            let range = KeyRange::new(Key::from(start), Key::from(end));
            for (mode, page) in packed.pages() {
                if let Some(part) = KeyPage::decode(&page.encode())
                    .unwrap()
                    .within(&range.clone().into())
                {
                    joined.adopt(mode, part);
                }
            }
        }
        assert!(joined.locks().eq(plain.iter().cloned()));
        assert_eq!(joined.digest(), packed.digest());
        assert!(plain.iter().all(|lock| joined.remove(lock)));
        assert!(joined.is_empty() && joined.digest() == 0);
    }

    #[test]
    fn neighbouring_keys_take_a_few_bytes_each() {
        let locks = (0..5_000).map(|row| lock(format!("the prefix of a table {row:08}")));
        let (mut packed, mut list) = (PackedLocks::default(), LockList::default());
        for lock in locks.clone() {
            packed.insert(&lock);
            list.push(&lock);
        }
        assert!(list.locks().eq(locks));
        assert!(packed.size_bytes().max(list.size_bytes()) < 10 * 5_000);
    }
}
