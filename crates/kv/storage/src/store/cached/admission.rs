//! Decides which scans pass the cache by. Callers hold its lock.
//!
//! A scan arrives as chunks, in many requests. A chunk that begins where another one has ended
//! continues that one's *trail*. A scan is *long* once its trail would fill a quarter of the cache.
//! Its rest is streamed, unless an earlier scan has shown that all of it fits.
//!
//! No answer depends on this module.

use std::collections::VecDeque;

use meridian_types::{Key, KeyRange};

use super::spans::{Row, SPAN_BYTES};

/// The most trails, and the most ranges that are known to fit.
const REMEMBERED: usize = 32;

/// What one walk has visited.
#[derive(Default)]
pub(super) struct Chunk {
    values: usize,
    tombstones: usize,
    /// Of the keys with values.
    bytes: usize,
}

impl Chunk {
    #[inline]
    pub fn note(&mut self, key: &[u8], value: Option<&[u8]>) {
        match value {
            Some(value) => {
                self.values += 1;
                self.bytes += key.len() + value.len();
            }
            None => self.tombstones += 1,
        }
    }
}

/// How far a scan has come before a chunk.
#[derive(Clone, Copy)]
struct Mark {
    /// The hash of the chunk's start.
    start: u32,
    /// The memory that the earlier rows would take in the cache.
    bytes: usize,
    /// Whether the previous chunk had mostly tombstones, which only cached walks learn to skip.
    is_sparse: bool,
}

struct Trail {
    next: Mark,
    /// A chunk that was prefetched comes a second time.
    last: Mark,
    /// Where it became long.
    long_from: Option<Key>,
}

/// The recent forward scans of a store.
pub(super) struct Admission {
    /// Of the cache for scans, in bytes.
    capacity: usize,
    /// The one that has moved last comes last.
    trails: Vec<Trail>,
    /// The rests of long scans that have ended within the capacity.
    fitting: VecDeque<KeyRange>,
}

impl Admission {
    pub fn new(capacity: u64) -> Self {
        Self {
            capacity: usize::try_from(capacity).unwrap_or(usize::MAX),
            trails: Vec::with_capacity(REMEMBERED),
            fitting: VecDeque::new(),
        }
    }

    pub fn resize(&mut self, capacity: u64) {
        self.capacity = usize::try_from(capacity).unwrap_or(usize::MAX);
    }

    /// Whether the chunk that begins here should pass the cache by.
    pub fn is_streamed(&self, start: &Key) -> bool {
        self.find(start).is_some_and(|(_, mark)| {
            let fits =
                || mark.bytes <= self.capacity && self.fitting.iter().any(|keys| keys.contains(&start.0));
            mark.bytes > self.long_bytes() && !mark.is_sparse && !fits()
        })
    }

    /// Whether the scan that continues here has read more than the cache holds.
    pub fn exceeds_cache(&self, start: &Key) -> bool {
        self.find(start)
            .is_some_and(|(_, mark)| mark.bytes > self.capacity)
    }

    /// Begins a trail for a part of such a scan, unless it has one.
    pub fn expect_part(&mut self, start: &Key) {
        if !self.exceeds_cache(start) {
            let mark = Mark {
                start: hash(start),
                bytes: usize::MAX,
                is_sparse: false,
            };
            self.remember(Trail {
                next: mark,
                last: mark,
                long_from: None,
            });
        }
    }

    /// Notes a chunk from the start of `range` up to `resume`, or to its end.
    pub fn passed(&mut self, range: &KeyRange, resume: Option<&Key>, chunk: &Chunk) {
        let added = chunk.bytes + chunk.values * size_of::<Row>();
        let (last, mut long_from) = match self.find(&range.start) {
            Some((index, mark)) => (mark, self.trails.remove(index).long_from),
            None if resume.is_none() || added < SPAN_BYTES.min(self.long_bytes()) => return,
            None => {
                let first = Mark {
                    start: hash(&range.start),
                    bytes: 0,
                    is_sparse: false,
                };
                (first, None)
            }
        };
        let bytes = last.bytes.saturating_add(added);
        if bytes > self.long_bytes() && long_from.is_none() {
            long_from = Some(Key::from(&range.start.0[..]));
        }
        if let Some(resume) = resume {
            let next = Mark {
                start: hash(resume),
                bytes,
                is_sparse: chunk.tombstones > chunk.values,
            };
            self.remember(Trail {
                next,
                last,
                long_from,
            });
        } else if let Some(start) = long_from {
            let end = range.end.as_ref().map(|end| Key::from(&end.0[..]));
            self.ended(KeyRange { start, end }, bytes);
        }
    }

    fn long_bytes(&self) -> usize {
        self.capacity / 4
    }

    fn find(&self, start: &Key) -> Option<(usize, Mark)> {
        if self.trails.is_empty() {
            return None;
        }
        let start = hash(start);
        let next = self.trails.iter().map(|trail| trail.next).enumerate().rev();
        let last = self.trails.iter().map(|trail| trail.last).enumerate().rev();
        next.chain(last).find(|(_, mark)| mark.start == start)
    }

    /// Scans with a limit leave their trails behind. Short ones displace each other first.
    fn remember(&mut self, trail: Trail) {
        if self.trails.len() == REMEMBERED {
            let mut older = self.trails.iter().take(REMEMBERED / 2);
            let index = older.position(|trail| trail.long_from.is_none());
            self.trails.remove(index.unwrap_or(0));
        }
        self.trails.push(trail);
    }

    fn ended(&mut self, rest: KeyRange, bytes: usize) {
        self.fitting.retain(|keys| !rest.includes(keys));
        if bytes <= self.capacity {
            self.fitting.push_front(rest);
            self.fitting.truncate(REMEMBERED);
        }
    }
}

fn hash(key: &Key) -> u32 {
    crc32c::crc32c(&key.0)
}
