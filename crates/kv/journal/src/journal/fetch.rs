//! Reads entries: new ones from memory, others from the files.

use meridian_rpc::KvError;
use meridian_rpc::internal::Entry;
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{LogBase, Lsn, Position, StreamId, Timestamp};

use super::{Journal, JournalState};
use crate::stream::Stream;
use crate::wal::Location;
use crate::wal::compression::expand;
use crate::wal::format::Body;

/// The approximate size of an entry in a message without its payload, in bytes.
const OVERHEAD_BYTES: usize = 64;
/// The limit on entries in one batch.
const MAX_ENTRIES: usize = 4_096;

/// The result of reading a stream.
#[derive(Debug)]
pub enum Fetched {
    /// The entries; there may be none.
    Entries(Vec<Entry>),
    /// The first requested entry is trimmed: the log begins after this base.
    Trimmed(LogBase),
}

/// The range of a read.
pub struct ReadSpan {
    /// The first entry.
    pub first: Lsn,
    /// The last entry.
    pub to: Position,
    /// The base after which the log begins, if it was trimmed.
    pub base: Option<LogBase>,
}

/// How much of each entry a reader wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// All of it.
    Whole,
    /// Everything except the payload.
    Header,
}

/// Where to get an entry from.
enum Wanted {
    Held(Entry),
    Written(Position, Location),
}

impl Journal {
    /// Reads about `budget` bytes of committed entries after `after`, at least one if there is any.
    /// Of the meta stream, begins with the newest range map: each map is whole, and a cluster may
    /// have had thousands.
    pub fn read_committed(&self, stream: StreamId, after: Lsn, budget: usize) -> Result<Fetched, KvError> {
        let mut trimmed = None;
        let entries = self.fetch(stream, Detail::Whole, budget, |state| {
            state.check_serving()?;
            let Some(found) = state.streams.get(&stream) else {
                return Ok(Vec::new());
            };
            let mut after = after;
            if stream == StreamId::META {
                let committed = found.log.committed();
                let before_map = found.index.newest_map(committed).map(|map| Lsn(map.0 - 1));
                after = after.max(before_map.unwrap_or(found.index.base().position.lsn));
            }
            trimmed = found.base().filter(|base| after < base.position.lsn);
            if trimmed.is_some() {
                return Ok(Vec::new());
            }
            let end = match is_broken(Rule::FeedCommitted) {
                true => found.log.last().lsn,
                false => found.log.committed(),
            };
            Ok(plan(found, after.next(), end, Detail::Whole, budget))
        })?;
        Ok(trimmed.map_or(Fetched::Entries(entries), Fetched::Trimmed))
    }

    /// Finds the range of a read that ends at `to`, or at the end of the log. Fails if the log does
    /// not hold exactly that entry.
    pub fn locate(
        &self,
        stream: StreamId,
        from_lsn: Lsn,
        from_timestamp: Timestamp,
        to: Option<Position>,
    ) -> Result<ReadSpan, KvError> {
        let state = self.lock();
        state.check_serving()?;
        let Some(found) = state.streams.get(&stream) else {
            return match to.filter(|to| *to != Position::START) {
                Some(to) => Err(not_held(stream, to)),
                None => Ok(ReadSpan {
                    first: Lsn(1),
                    to: Position::START,
                    base: None,
                }),
            };
        };
        let to = to.unwrap_or_else(|| found.log.last());
        check_held(stream, found, to)?;
        let first = match (from_lsn, from_timestamp) {
            (Lsn(0), Timestamp::ZERO) => Lsn(1),
            (Lsn(0), from) => found.index.first_from(from),
            (from, _) => from,
        };
        Ok(ReadSpan {
            first: first.max(found.index.base().position.lsn.next()),
            to,
            base: found.base(),
        })
    }

    /// Reads about `budget` bytes of entries from `from` up to `to`, committed or not. Fails if the
    /// log no longer holds `to`, because then the entries that were read before do not belong to a
    /// log that ends there.
    pub fn read_log(
        &self,
        stream: StreamId,
        from: Lsn,
        to: Position,
        detail: Detail,
        budget: usize,
    ) -> Result<Vec<Entry>, KvError> {
        self.fetch(stream, detail, budget, |state| {
            state.check_serving()?;
            let found = found(state, stream, to)?;
            Ok(plan(found, from, to.lsn, detail, budget))
        })
    }

    /// Reads the next entries after `after` and up to `to`, also in quarantine.
    pub fn read_to_keep(&self, stream: StreamId, after: Lsn, to: Position) -> Result<Vec<Entry>, KvError> {
        let budget = self.config.batch_bytes;
        self.fetch(stream, Detail::Whole, budget, |state| {
            let found = found(state, stream, to)?;
            let from = after.max(found.log.base().lsn).next();
            Ok(plan(found, from, to.lsn, Detail::Whole, budget))
        })
    }

    /// Reads entries as they are stored, to be copied. An error says what is wrong with the disk.
    pub fn read_back(&self, stream: StreamId, entries: &[(Position, Location)]) -> Result<Vec<Body>, String> {
        self.read_stored(stream, entries)
            .map_err(|what| lost(stream, &what))
    }

    /// Fails if a durable record is missing or replaced.
    fn read_stored(&self, stream: StreamId, entries: &[(Position, Location)]) -> Result<Vec<Body>, String> {
        let locations: Vec<Location> = entries.iter().map(|(_, location)| *location).collect();
        let records = self
            .segments
            .read(&locations)
            .map_err(|error| error.to_string())?;
        let checked = records
            .into_iter()
            .zip(entries)
            .map(|(record, (position, _))| match &record.body {
                Body::Entry(of, entry) | Body::Compressed(of, entry)
                    if *of == stream && Position::new(entry.epoch, entry.lsn) == *position =>
                {
                    Ok(record.body)
                }
                _ => Err(format!("the location of {position} holds another record")),
            });
        checked.collect()
    }

    /// Reads the entries that `find` selects, without holding the lock. If a trimming moved them
    /// meanwhile, selects them again.
    fn fetch(
        &self,
        stream: StreamId,
        detail: Detail,
        budget: usize,
        mut find: impl FnMut(&JournalState) -> Result<Vec<Wanted>, KvError>,
    ) -> Result<Vec<Entry>, KvError> {
        loop {
            let mut wanted = find(&self.lock())?;
            match self.get(stream, &mut wanted, detail, budget) {
                Ok(entries) => return Ok(entries),
                Err(_) if self.has_moved(stream, &wanted) => {}
                Err(what) => {
                    self.fail(&lost(stream, &what));
                    let what = "the journal node stopped: its disk is damaged";
                    return Err(KvError::unavailable(what));
                }
            }
        }
    }

    /// Whether an entry is no longer at its location.
    fn has_moved(&self, stream: StreamId, wanted: &[Wanted]) -> bool {
        let state = self.lock();
        let Some(found) = state.streams.get(&stream) else {
            return true;
        };
        wanted.iter().any(|wanted| match wanted {
            Wanted::Held(_) => false,
            Wanted::Written(position, location) => {
                let slot = found.index.get(position.lsn);
                slot.is_none_or(|slot| slot.location != *location)
            }
        })
    }

    /// Takes held entries and reads the others. The plan knew only their stored sizes, so this ends
    /// early if expanded ones use up the budget.
    fn get(
        &self,
        stream: StreamId,
        wanted: &mut [Wanted],
        detail: Detail,
        budget: usize,
    ) -> Result<Vec<Entry>, String> {
        let written: Vec<(Position, Location)> = wanted
            .iter()
            .filter_map(|wanted| match wanted {
                Wanted::Written(position, location) => Some((*position, *location)),
                Wanted::Held(_) => None,
            })
            .collect();
        let mut read = self.read_stored(stream, &written)?.into_iter();
        let (mut entries, mut bytes) = (Vec::with_capacity(wanted.len()), 0);
        for wanted in wanted {
            let (mut entry, is_compressed) = match wanted {
                Wanted::Held(entry) => (std::mem::take(entry), false),
                Wanted::Written(position, _) => match read.next() {
                    Some(Body::Entry(_, entry)) => (entry, false),
                    Some(Body::Compressed(_, entry)) => (entry, true),
                    _ => return Err(format!("{position} was not read")),
                },
            };
            if detail == Detail::Header {
                entry.payload.clear();
            } else if is_compressed {
                entry.payload = expand(&entry.payload)?;
            }
            bytes += entry.payload.len() + OVERHEAD_BYTES;
            entries.push(entry);
            if bytes >= budget {
                break;
            }
        }
        Ok(entries)
    }
}

/// The error for a durable record that cannot be read. The node must stop, or it would serve a log
/// with a hole.
fn lost(stream: StreamId, what: &str) -> String {
    format!(
        "stream {stream}: a durable record cannot be read back: {what}. If the disk is damaged, run \
         `meridian init --replace-lost-disk` with the node's name: it is then rebuilt from the other replicas"
    )
}

fn found(state: &JournalState, stream: StreamId, to: Position) -> Result<&Stream, KvError> {
    let found = state.streams.get(&stream).ok_or_else(|| not_held(stream, to))?;
    check_held(stream, found, to)?;
    Ok(found)
}

fn check_held(stream: StreamId, found: &Stream, to: Position) -> Result<(), KvError> {
    if found.log.epoch_at(to.lsn) == Some(to.epoch) {
        Ok(())
    } else {
        Err(not_held(stream, to))
    }
}

fn not_held(stream: StreamId, to: Position) -> KvError {
    KvError::PreconditionFailed {
        key: meridian_types::Key::from(
            format!("stream {stream}, entry {to}: this log does not hold it").as_str(),
        ),
        index: 0,
    }
}

fn plan(stream: &Stream, from: Lsn, to: Lsn, detail: Detail, budget: usize) -> Vec<Wanted> {
    let lsns = (from.0.max(1)..=to.0).take(MAX_ENTRIES);
    let mut wanted = Vec::with_capacity(lsns.size_hint().0.min(budget / OVERHEAD_BYTES));
    let mut bytes = 0;
    for lsn in lsns {
        let lsn = Lsn(lsn);
        if bytes >= budget {
            break;
        }
        if let Some(entry) = stream.tail.get(lsn) {
            bytes += entry.payload.len() + OVERHEAD_BYTES;
            wanted.push(Wanted::Held(entry.clone()));
            continue;
        }
        let (Some(slot), Some(position)) = (
            stream.index.get(lsn),
            stream.log.epoch_at(lsn).map(|epoch| Position { epoch, lsn }),
        ) else {
            break;
        };
        if detail == Detail::Header
            && let Some(txn) = stream.large.txn(position)
        {
            bytes += OVERHEAD_BYTES;
            wanted.push(Wanted::Held(Entry {
                epoch: position.epoch.0,
                lsn: lsn.0,
                kind: slot.kind.into(),
                timestamp: slot.timestamp.0,
                txn: txn.to_bytes(),
                ..Entry::default()
            }));
            continue;
        }
        bytes += slot.location.len as usize + OVERHEAD_BYTES;
        wanted.push(Wanted::Written(position, slot.location));
    }
    wanted
}
