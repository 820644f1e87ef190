//! The notifications of a database, as keys that their transactions write.
//!
//! A key has a *lane* and a number. One commit at a time uses a lane, so senders never conflict,
//! and the keys of a lane appear in the order of their numbers. A reader remembers its position in
//! each lane, and scans only what lies between these positions and the next lanes. Storage tells it
//! when each key was committed, which orders those of different lanes (R28), and shows none before
//! its timestamp has passed (R4).
//!
//! Keys are deleted after some minutes. The queue then records the snapshot in which they all
//! existed, and a reader that has not got that far knows that it may have missed some.
//!
//! A value has the byte 1, the sender's number in four bytes, and then channels and payloads in
//! turn, each followed by the byte 0. Or it refers to [staged](super::staged) values.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use futures::future::try_join_all;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::records::try_commit;
use meridian_sql_ir::store::{Begin, Store, Transaction, Validation, last_key};
use meridian_sql_transaction::Workspace;
use meridian_sql_types::error::state;
use meridian_sql_types::session::{INBOX_BYTES, Notification};
use meridian_sql_types::{SqlError, SqlResult, random};
use meridian_types::mutation::{Rule, is_broken};
use parking_lot::Mutex;

use super::staged::Staged;

const FORMAT: u8 = 1;
/// A value is full at this size.
const VALUE_BYTES: usize = 64 << 10;
/// The minimum retention of a notification.
const KEPT_MICROS: i64 = 100_000_000;
/// The size limit of one read.
const READ_BYTES: usize = 4 * INBOX_BYTES;
/// How many commit timestamps a reader looks up concurrently.
const CONCURRENT_LOOKUPS: usize = 64;
/// A reader with more lanes forgets those that are deleted.
const REMEMBERED_LANES: usize = 100;

/// The last number of each lane.
type Ends = BTreeMap<u64, u64>;

/// The right to append to a lane.
pub(in crate::engine) struct Lane {
    id: u64,
    last: u64,
}

/// What a process needs to write and to trim the queue.
#[derive(Default)]
pub(in crate::engine) struct Queue {
    free: Mutex<Vec<Lane>>,
    look: Mutex<Option<Look>>,
}

/// What the queue had when the process last looked.
#[derive(Clone)]
struct Look {
    micros: i64,
    snapshot: u64,
    ends: Ends,
}

impl Queue {
    /// Writes notifications, of which there must be some. Beyond `inline_bytes`, they are staged.
    pub(super) async fn append(
        &self,
        workspace: &Workspace,
        notifications: &[Arc<Notification>],
        inline_bytes: usize,
    ) -> SqlResult<Lane> {
        let txn: &dyn Transaction = workspace;
        let bytes: usize = notifications
            .iter()
            .map(|notification| notification.bytes())
            .sum();
        let values = if bytes > inline_bytes && Feature::LargeData.is_enabled(txn) {
            vec![Box::pin(Staged::write(workspace, notifications)).await?.encode()]
        } else {
            Vec::from_iter(encode(notifications))
        };
        let free = self.free.lock().pop();
        let mut lane = free.unwrap_or_else(|| Lane {
            id: random::identifier(),
            last: 0,
        });
        for value in values {
            lane.last += 1;
            txn.put(key(lane.id, lane.last), value).await?;
        }
        Ok(lane)
    }

    /// Frees a lane. The outcome of its commit must be known: otherwise its keys could appear
    /// behind a reader.
    pub(in crate::engine) fn release(&self, lane: Option<Lane>) {
        if let Some(lane) = lane {
            self.free.lock().push(lane);
        }
    }

    /// From when [`Self::trim`] has something to delete.
    pub(in crate::engine) fn trim_time(&self) -> Option<i64> {
        self.look.lock().as_ref().map(|look| look.micros + KEPT_MICROS)
    }

    /// Deletes what an earlier call has found, if that is long enough ago.
    pub(in crate::engine) async fn trim(&self, store: &dyn Store, now: i64) -> SqlResult<()> {
        let earlier = self.look.lock().clone();
        match earlier {
            Some(look) if now - look.micros < KEPT_MICROS => return Ok(()),
            Some(look) => delete(store, &look).await?,
            None => {}
        }
        let txn = begin_reading(store, None).await?;
        let ends = ends(&*txn).await?;
        let look = match ends.is_empty() {
            true => None,
            false => Some(Look {
                micros: now,
                snapshot: snapshot(&*txn)?,
                ends,
            }),
        };
        *self.look.lock() = look;
        txn.rollback().await;
        Ok(())
    }
}

async fn delete(store: &dyn Store, look: &Look) -> SqlResult<()> {
    let txn = store.begin(Begin::default()).await?;
    let trimmed = txn.get(vec![keys::notifications()], true).await?.pop().flatten();
    if trimmed.is_some_and(|value| trimmed_through(&value) >= look.snapshot) {
        txn.rollback().await;
        return Ok(());
    }
    for (lane, last) in &look.ends {
        if !txn
            .clear(key(*lane, 0), key(*lane, last.saturating_add(1)))
            .await?
        {
            return Err(SqlError::internal("this store cannot delete ranges of keys"));
        }
    }
    let through = Bytes::copy_from_slice(&look.snapshot.to_be_bytes());
    txn.put(keys::notifications(), through).await?;
    // After a conflict, another process is at it.
    try_commit(&*txn).await.map(drop)
}

/// Reads each notification once, in commit order.
pub(super) struct Reader {
    /// It has read all that was committed up to this snapshot.
    through: u64,
    positions: BTreeMap<u64, Position>,
}

/// The last number that was read in a lane, and in which snapshot.
struct Position {
    last: u64,
    snapshot: u64,
}

/// The notifications of one key.
pub(super) enum Sent {
    Inline(Vec<Notification>),
    Staged(Staged),
}

struct Entry {
    lane: u64,
    key: Bytes,
    sent: Sent,
}

impl Reader {
    /// A reader of what is committed from now on.
    pub(super) async fn at_end(store: &dyn Store) -> SqlResult<Self> {
        let txn = begin_reading(store, None).await?;
        let ends = ends(&*txn).await?;
        let mut reader = Self {
            through: 0,
            positions: BTreeMap::new(),
        };
        reader.advance(snapshot(&*txn)?, ends, 0);
        txn.rollback().await;
        Ok(reader)
    }

    /// What was committed on the wanted channels since the last call. `None`: some of it is lost.
    /// After an error, and if the future is dropped, the reader is as it was.
    pub(super) async fn next(
        &mut self,
        store: &dyn Store,
        is_wanted: &(dyn Fn(&str) -> bool + Sync),
    ) -> SqlResult<Option<Vec<Sent>>> {
        let txn = begin_reading(store, Some(self.through)).await?;
        let mut pages = txn.scan_ranges(self.unread()).await?;
        let (mut entries, mut ends, mut trimmed, mut bytes) = (Vec::new(), Ends::new(), 0, 0);
        while let Some(page) = pages.try_next().await? {
            for (key, value) in page {
                let Some((lane, number)) = split(&key) else {
                    trimmed = trimmed_through(&value);
                    continue;
                };
                ends.insert(lane, number);
                let sent = if let Some(mut notifications) = decode(&value) {
                    notifications.retain(|notification| is_wanted(&notification.channel));
                    if notifications.is_empty() {
                        continue;
                    }
                    bytes += notifications.iter().map(Notification::bytes).sum::<usize>();
                    Sent::Inline(notifications)
                } else if let Some(staged) = Staged::decode(&value) {
                    bytes += value.len();
                    Sent::Staged(staged)
                } else {
                    return Ok(None);
                };
                // The key may share its memory with a whole page.
                let key = Bytes::copy_from_slice(&key);
                entries.push(Entry { lane, key, sent });
            }
            if trimmed > self.through || bytes > READ_BYTES {
                return Ok(None);
            }
        }
        drop(pages);
        let Some(entries) = self.in_commit_order(&*txn, entries).await? else {
            return Ok(None);
        };
        let snapshot = snapshot(&*txn)?;
        txn.rollback().await;
        self.advance(snapshot, ends, trimmed);
        Ok(Some(entries.into_iter().map(|entry| entry.sent).collect()))
    }

    /// The whole queue without the keys that it has read.
    fn unread(&self) -> Vec<(Bytes, Bytes)> {
        let (mut ranges, mut start) = (Vec::new(), keys::notifications());
        for (lane, position) in &self.positions {
            ranges.push((start, key(*lane, 0)));
            start = key(*lane, position.last.saturating_add(1));
        }
        ranges.push((start, keys::prefix_end(&keys::notifications())));
        ranges
    }

    fn advance(&mut self, snapshot: u64, ends: Ends, trimmed: u64) {
        if self.positions.len() > REMEMBERED_LANES {
            self.positions.retain(|_, position| position.snapshot > trimmed);
        }
        let positions = ends
            .into_iter()
            .map(|(lane, last)| (lane, Position { last, snapshot }));
        self.positions.extend(positions);
        self.through = snapshot;
    }

    /// `entries`: in the order of their keys, which also decides between equal timestamps.
    /// `None`: storage no longer knows when they were committed.
    async fn in_commit_order(
        &self,
        txn: &dyn Transaction,
        entries: Vec<Entry>,
    ) -> SqlResult<Option<Vec<Entry>>> {
        let is_one_lane = entries.first().map(|first| first.lane) == entries.last().map(|last| last.lane);
        if is_one_lane || is_broken(Rule::NotifyOrder) {
            return Ok(Some(entries));
        }
        let now = snapshot(txn)?;
        let mut age = now.saturating_sub(self.through);
        let commits = loop {
            match commit_timestamps(txn, now - age, &entries).await {
                // In an idle cluster, the last read may be older than all that storage keeps.
                Err(error) if error.code == state::SNAPSHOT_TOO_OLD && age > 0 => age /= 2,
                commits => break commits?,
            }
        };
        if commits.contains(&None) {
            return Ok(None);
        }
        let mut timed = Vec::from_iter(commits.into_iter().zip(entries));
        timed.sort_by_key(|(commit, _)| *commit);
        Ok(Some(timed.into_iter().map(|(_, entry)| entry).collect()))
    }
}

/// When each entry was committed, if that was after `since`.
async fn commit_timestamps(
    txn: &dyn Transaction,
    since: u64,
    entries: &[Entry],
) -> SqlResult<Vec<Option<u64>>> {
    let validation = validation(txn)?;
    let mut commits = Vec::new();
    for some in entries.chunks(CONCURRENT_LOOKUPS) {
        let mut lookups = Vec::new();
        for entry in some {
            lookups.push(validation.first_change(since, vec![entry.key.clone()], Vec::new()));
        }
        let changes = try_join_all(lookups).await?;
        commits.extend(changes.into_iter().map(|change| Some(change?.1)));
    }
    Ok(commits)
}

/// Whether the queue has no notifications.
pub(super) async fn is_empty(store: &dyn Store) -> SqlResult<bool> {
    Ok(ends(&*begin_reading(store, None).await?).await?.is_empty())
}

async fn begin_reading(store: &dyn Store, min_start: Option<u64>) -> SqlResult<Box<dyn Transaction>> {
    let begin = Begin {
        read_only: true,
        min_start,
        ..Begin::default()
    };
    store.begin(begin).await
}

fn validation(txn: &dyn Transaction) -> SqlResult<&dyn Validation> {
    txn.validation()
        .ok_or_else(|| SqlError::unsupported("LISTEN with this store"))
}

/// That of a transaction that has read.
fn snapshot(txn: &dyn Transaction) -> SqlResult<u64> {
    validation(txn)?.snapshot().ok_or_else(|| {
        SqlError::new(state::CANNOT_CONNECT_NOW, "the cluster version is not known yet").hint("Try again.")
    })
}

/// Reads one key of each lane.
async fn ends(txn: &dyn Transaction) -> SqlResult<Ends> {
    let (mut ends, mut end) = (Ends::new(), keys::prefix_end(&keys::notifications()));
    loop {
        let found = last_key(txn, keys::notifications(), end).await?;
        let Some((lane, last)) = found.and_then(|key| split(&key)) else {
            return Ok(ends);
        };
        ends.insert(lane, last);
        end = key(lane, 0);
    }
}

/// Numbers begin at 1.
fn key(lane: u64, number: u64) -> Bytes {
    let parts = [
        &keys::notifications()[..],
        &lane.to_be_bytes(),
        &number.to_be_bytes(),
    ];
    parts.concat().into()
}

fn split(key: &[u8]) -> Option<(u64, u64)> {
    let (lane, number) = key
        .strip_prefix(&keys::notifications()[..])?
        .split_first_chunk()?;
    Some((
        u64::from_be_bytes(*lane),
        u64::from_be_bytes(*number.first_chunk()?),
    ))
}

fn trimmed_through(value: &[u8]) -> u64 {
    value.first_chunk().copied().map_or(0, u64::from_be_bytes)
}

/// The notifications have one sender.
pub(super) fn encode(notifications: &[Arc<Notification>]) -> impl Iterator<Item = Bytes> + Send {
    let mut rest = notifications.iter();
    std::iter::from_fn(move || {
        let pid = rest.as_slice().first()?.pid;
        let mut value = Vec::new();
        value.put_u8(FORMAT);
        value.put_i32(pid);
        while value.len() < VALUE_BYTES
            && let Some(notification) = rest.next()
        {
            for text in [&notification.channel, &notification.payload] {
                value.put_slice(text.as_bytes());
                value.put_u8(0);
            }
        }
        Some(Bytes::from(value))
    })
}

pub(super) fn decode(value: &[u8]) -> Option<Vec<Notification>> {
    let (pid, texts) = value.strip_prefix(&[FORMAT])?.split_first_chunk()?;
    let mut texts = std::str::from_utf8(texts).ok()?.split_terminator('\0');
    let mut notifications = Vec::new();
    while let Some(channel) = texts.next() {
        notifications.push(Notification {
            pid: i32::from_be_bytes(*pid),
            channel: channel.to_owned(),
            payload: texts.next()?.to_owned(),
        });
    }
    Some(notifications)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_stays() {
        let notifications = [("jobs", "7"), ("é", "")].map(|(channel, payload)| Notification {
            pid: 258,
            channel: channel.to_owned(),
            payload: payload.to_owned(),
        });
        let stored = b"\x01\0\0\x01\x02jobs\x007\0\xc3\xa9\0\0";
        let values = Vec::from_iter(encode(&notifications.clone().map(Arc::new)));
        assert_eq!(values, [Bytes::from_static(stored)]);
        assert_eq!(decode(stored), Some(notifications.to_vec()));
        assert_eq!(key(1, 2), &b"\xffSl\x06\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02"[..]);
        assert_eq!(split(&key(1, 2)), Some((1, 2)));
    }
}
