//! A journal node: the real `ReplicaLog`, a write-ahead log in memory, syncs and crashes.

use meridian_protocol::fencing::{AppendDecision, FenceRefusal, ReplicaLog, is_disk_older_than_stream};
use meridian_protocol::quorum::Voters;
use meridian_protocol::replication::Reply;
use meridian_types::{DiskId, Epoch, Lsn, Position};
use uuid::Uuid;

use super::{Append, Entry, Message, Oracle};

pub fn disk(number: u128) -> DiskId {
    DiskId(Uuid::from_u128(number))
}

#[derive(Clone, Debug)]
enum Record {
    Promise(Epoch),
    Entry(Entry),
    Rejoined,
}

/// Replies and changes that count with the next sync.
enum AfterSync {
    Say(Message),
    Persisted {
        epoch: Epoch,
        matched: Position,
        acked: Vec<Lsn>,
        voters: Voters,
        reply: Message,
    },
}

pub struct Node {
    index: usize,
    disk: DiskId,
    replaced: bool,
    log: ReplicaLog,
    /// Entry n is at index n - 1.
    content: Vec<Entry>,
    wal: Vec<Record>,
    synced: usize,
    waiting: Vec<AfterSync>,
    /// How often an owner rebuilt it after a lost disk.
    pub rebuilt: usize,
    /// A stream that took over the keys of this one. All of it is durable immediately.
    successor: ReplicaLog,
    /// It gave a promise in the successor on a disk that it has lost since.
    has_lost_acknowledged: bool,
    /// How often a disk that replaced a lost one voted in the successor immediately.
    pub voted_at_once: usize,
}

impl Node {
    pub fn new(index: usize, disk: DiskId) -> Self {
        let log = ReplicaLog::new();
        let (content, wal, waiting) = (Vec::new(), Vec::new(), Vec::new());
        Self {
            index,
            disk,
            replaced: false,
            log,
            content,
            wal,
            synced: 0,
            waiting,
            rebuilt: 0,
            successor: ReplicaLog::new(),
            has_lost_acknowledged: false,
            voted_at_once: 0,
        }
    }

    /// The other nodes know that it had persisted the log of the owner of `epoch` up to `lsn`. This
    /// disk is no older copy and must not be taken for one.
    pub fn remembers(&self, epoch: Epoch, lsn: Lsn) {
        assert!(
            !self.log.has_lost_acknowledged(epoch, lsn),
            "node {} is taken for an older copy",
            self.index
        );
    }

    /// A candidate for the successor, which began after the entry at `end` was committed here.
    pub fn fence_successor(&mut self, epoch: Epoch, end: Lsn) {
        let is_older = is_disk_older_than_stream([(Some(&self.log), end)]);
        if is_older && self.successor.on_disk_older_than_stream() {
            self.voted_at_once += 1;
        }
        if self.successor.on_fence(epoch).is_ok() {
            assert!(
                !self.has_lost_acknowledged,
                "node {} votes in a stream in which it has forgotten a promise",
                self.index
            );
        }
    }

    pub fn index(&self) -> usize {
        self.index
    }

    pub fn rejoining(&self) -> Option<DiskId> {
        self.log.is_rejoining()
    }

    /// Whether it is being rebuilt according to its disk: after a crash without a sync, it would
    /// have to start again.
    pub fn is_rejoining(&self) -> bool {
        let mark = |record: &Record| matches!(record, Record::Rejoined);
        self.replaced && !self.wal[..self.synced].iter().any(mark)
    }

    pub fn committed(&self) -> Lsn {
        self.log.committed()
    }

    /// The log up to `last`, if it is still there.
    pub fn read(&self, last: Position) -> Option<Vec<Entry>> {
        (self.log.epoch_at(last.lsn) == Some(last.epoch))
            .then(|| self.content[..last.lsn.0 as usize].to_vec())
    }

    pub fn on_fence(&mut self, candidate: usize, epoch: Epoch) {
        let answer = self.log.on_fence(epoch);
        if answer.is_ok() {
            self.wal.push(Record::Promise(epoch));
        }
        let (node, disk) = (self.index, self.disk);
        self.waiting.push(AfterSync::Say(Message::Fenced {
            candidate,
            node,
            epoch,
            disk,
            answer,
            voters: self.content.iter().rev().find_map(|entry| entry.2.clone()),
        }));
    }

    pub fn on_confirm(&self, candidate: usize, epoch: Epoch) -> Message {
        let disk = self.log.is_rejoining().is_none().then_some(self.disk);
        Message::Confirmed {
            candidate,
            node: self.index,
            epoch,
            promised: self.log.promised(),
            disk,
        }
    }

    pub fn on_append(&mut self, candidate: usize, append: Append) -> Option<Message> {
        let Append {
            epoch,
            prev,
            entries,
            acked,
            voters,
            rejoin,
        } = append;
        let positions: Vec<Position> = entries.iter().map(|entry| entry.0).collect();
        let reply = |reply| Message::Replied {
            candidate,
            node: self.index,
            epoch,
            reply,
        };
        match self.log.on_append(epoch, prev, &positions, rejoin) {
            AppendDecision::Refused { promised } => Some(reply(Reply::Refused { promised })),
            AppendDecision::Mismatch { last } => Some(reply(Reply::Mismatch { prev, last })),
            AppendDecision::Rejoining { disk } => Some(reply(Reply::Rejoining { disk })),
            AppendDecision::Malformed => panic!("no owner sends a malformed append"),
            AppendDecision::CutsCommitted { committed, at } => {
                panic!(
                    "I7: node {} has committed {committed}, {epoch} sends {at}",
                    self.index
                )
            }
            AppendDecision::Accepted {
                persist_promise,
                skip,
                cut_to,
                matched,
                rejoined,
            } => {
                let reply = reply(Reply::Matched(matched));
                if persist_promise {
                    self.wal.push(Record::Promise(epoch));
                }
                if let Some(lsn) = cut_to {
                    self.content.truncate(lsn.0 as usize);
                }
                for entry in &entries[skip..] {
                    assert_eq!(entry.0.lsn.0 as usize, self.content.len() + 1);
                    self.content.push(entry.clone());
                    self.wal.push(Record::Entry(entry.clone()));
                }
                if rejoined {
                    self.rebuilt += 1;
                    self.wal.push(Record::Rejoined);
                }
                assert_eq!(self.log.last().lsn.0 as usize, self.content.len());
                self.waiting.push(AfterSync::Persisted {
                    epoch,
                    matched,
                    acked,
                    voters,
                    reply,
                });
                None
            }
        }
    }

    pub fn sync(&mut self, oracle: &mut Oracle) -> Vec<Message> {
        self.synced = self.wal.len();
        let mut out = Vec::new();
        for waiting in std::mem::take(&mut self.waiting) {
            match waiting {
                AfterSync::Say(message) => out.push(message),
                AfterSync::Persisted {
                    epoch,
                    matched,
                    acked,
                    voters,
                    reply,
                } => {
                    self.log.on_persisted(epoch, matched);
                    if let Some(committed) =
                        self.log
                            .on_acked(epoch, &acked, (self.index, matched.lsn), &voters)
                    {
                        for entry in &self.content[..committed.0 as usize] {
                            oracle.note(&format!("node {}", self.index), entry);
                        }
                    }
                    out.push(reply);
                }
            }
        }
        out
    }

    /// The process dies: a prefix of the unsynced records survives.
    pub fn crash(&mut self, random: u64) {
        let unsynced = self.wal.len() - self.synced;
        self.wal
            .truncate(self.synced + (random % (unsynced as u64 + 1)) as usize);
        self.recover();
    }

    /// The disk is lost.
    pub fn wipe(&mut self, disk: DiskId) {
        self.disk = disk;
        self.replaced = true;
        self.has_lost_acknowledged |= self.successor.promised() > Epoch(0);
        self.successor = ReplicaLog::rejoining(disk);
        self.wal.clear();
        self.recover();
    }

    fn recover(&mut self) {
        self.waiting.clear();
        self.content.clear();
        self.synced = self.wal.len();
        self.log = if self.replaced {
            ReplicaLog::rejoining(self.disk)
        } else {
            ReplicaLog::new()
        };
        // Sometimes the log was trimmed, and only says that it was rebuilt.
        let is_copied = self.wal.len().is_multiple_of(3);
        for record in &self.wal {
            match record {
                Record::Promise(epoch) => self.log.on_recovered_promise(*epoch),
                Record::Rejoined if is_copied => self.log.on_recovered_rejoined_before(),
                Record::Rejoined => self.log.on_recovered_rejoined(),
                Record::Entry(entry) => {
                    self.log
                        .on_recovered_entry(entry.0)
                        .expect("the log is as it was written");
                    self.content.truncate(entry.0.lsn.0 as usize - 1);
                    self.content.push(entry.clone());
                }
            }
        }
        self.log.on_recovered_all();
        assert_eq!(self.log.last().lsn.0 as usize, self.content.len());
    }
}

/// A refusal, in the form that the candidate's round takes.
pub fn refused_epoch(refusal: FenceRefusal) -> Epoch {
    match refusal {
        FenceRefusal::Promised { promised } => promised,
        FenceRefusal::Rejoining { .. } => Epoch(0),
    }
}
