//! The shared state of the fakes: a decision core that uses the real protocol, the stored versions,
//! and scripts for faults.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use meridian_clock::SharedClock;
use meridian_protocol::adjudication::{
    Adjudication, AdjudicationLimits, CommitRequest, Decision, Opening, Refusal,
};
use meridian_rpc::KvError;
use meridian_rpc::convert::range_from_bytes;
use meridian_rpc::direct::Shortcut;
use meridian_rpc::internal::storage_server::Storage;
use meridian_rpc::internal::{
    CheckpointPart, CheckpointRequest, ClosedAnswer, Committed, DecideRequest, GetKeys, GotKeys,
    PrepareRequest, Refused, ScanKeys, ScannedPage, StorageRead, StorageReadBatch, StorageReadReply,
    StorageReadReplyBatch, WriteSet, decision, refused::Reason, storage_read, storage_read_reply,
};
use meridian_rpc::v1::predicate::Op;
use meridian_rpc::v1::{self, GetResponse, Row};
use meridian_rpc::write_set;
use meridian_types::{Attempt, Epoch, Key, KeyRange, Lsn, RangeId, StreamId, Timestamp};
use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use uuid::Uuid;

/// What the adjudicator does with the next commit attempt.
#[derive(Clone, Debug)]
pub enum Script {
    /// Decides it, sends the decision, and then does this.
    Decided(Then),
    /// Decides it, and breaks the stream instead of answering.
    LoseReply,
    /// Breaks the stream without processing it.
    LoseRequest,
    /// Refuses it.
    Refuse(Reason),
    /// Refuses it because another session has locked this key.
    Locked(Key),
    /// Refuses it as a conflict, with a turn if it waits for one.
    Turn,
    /// Refuses it, and then decides another copy of it.
    RefuseAndDecide(Reason),
    /// Refuses it because a new owner has opened.
    NewEpoch,
    /// Decides it, and answers that it was deposed meanwhile.
    Unknown,
    /// Neither decides nor answers.
    Silent,
    /// Decides it after a delay.
    Slow(Duration),
}

/// What happens after a decision.
#[derive(Clone, Copy, Debug)]
pub enum Then {
    /// The owner never reports the record as committed.
    Silent,
    /// The stream breaks.
    Break,
}

/// What a range other than the home does with the next prepare.
#[derive(Clone, Copy, Debug)]
pub enum VoteScript {
    /// Votes no and informs the home.
    No(Reason),
    /// Refuses it without informing the home.
    Refuse(Reason),
    /// Votes, and breaks the stream instead of answering.
    LoseReply,
    /// Breaks the stream without processing it.
    LoseRequest,
    /// Refuses it because this node is the owner now.
    Moved(&'static str),
    /// Answers, but the vote does not reach the home.
    LoseVote,
    /// Does not answer.
    Silent,
}

/// The part of a transaction that a range has prepared.
#[derive(Clone, Debug, PartialEq)]
pub struct Prepared {
    pub keys: Vec<Key>,
    pub reads: Vec<KeyRange>,
}

/// What a storage node does with the next read.
#[derive(Clone, Copy, Debug)]
pub enum ReadScript {
    Break,
    Unavailable,
    Slow(Duration),
    TooOld,
}

pub struct Core {
    pub adjudication: Adjudication,
    pub versions: BTreeMap<Key, Vec<(Timestamp, Option<Bytes>)>>,
    pub epoch: Epoch,
    pub lead: Duration,
    pub scripts: VecDeque<Script>,
    pub reads: BTreeMap<&'static str, VecDeque<ReadScript>>,
    /// How many questions about outcomes are first answered with "pending".
    pub pending: usize,
    pub barred_attempts: BTreeSet<Attempt>,
    /// The owner of each stream.
    pub owners: BTreeMap<StreamId, &'static str>,
    pub vote_scripts: BTreeMap<StreamId, VecDeque<VoteScript>>,
    /// The result of each processed prepare: the prepared part, or the refusal.
    pub votes: BTreeMap<(Attempt, StreamId), Result<Prepared, Refused>>,
    /// Every prepare received: the attempt, the range, and the node.
    pub prepares: Vec<(Attempt, StreamId, &'static str)>,
    /// How long a home waits for votes.
    pub vote_timeout: Duration,
    /// The delay of each node's answers to questions about owners.
    pub delays: BTreeMap<&'static str, Duration>,
    /// Attempts whose outcome was requested, each with the number of attempts received by then.
    pub asked: Vec<(Attempt, usize)>,
    /// Every attempt received, with its start.
    pub attempts: Vec<(Attempt, Timestamp)>,
    /// The requests of those attempts, and of all prepares.
    pub requests: (Vec<DecideRequest>, Vec<PrepareRequest>),
    /// Every request for locks that an owner has received.
    pub locks: Vec<(StreamId, v1::LockRequest)>,
    /// Keys for which requests wait. All others are granted.
    pub locked: BTreeSet<Bytes>,
    /// Owners name no write in the answer to a renewal, like those of earlier releases.
    pub renews_without_watching: bool,
    /// Ranges that hold no lock of a try, renewal or confirmation.
    pub denying: BTreeSet<StreamId>,
    /// What each range lists.
    pub listed: BTreeMap<StreamId, Vec<v1::LockEntry>>,
    /// The number of applied records.
    pub records: usize,
    /// If set, the region is cut off, and nothing beyond this timestamp is closed.
    pub cut_at: Option<Timestamp>,
    /// Most rows in one page of a scan.
    pub page_rows: usize,
    /// Whether new streams of reads offer a shortcut for single keys.
    pub has_shortcut: bool,
    /// The number of answered reads by node.
    pub answered: BTreeMap<&'static str, usize>,
    /// The number of answered scans.
    pub scans: usize,
    /// Scans of older snapshots are refused.
    pub horizon: Timestamp,
}

#[derive(Clone)]
pub struct World {
    pub core: Arc<Mutex<Core>>,
    pub clock: SharedClock,
}

pub const HOME: StreamId = StreamId(1);

impl World {
    pub fn core(&self) -> MutexGuard<'_, Core> {
        self.core.lock()
    }

    pub fn script(&self, scripts: impl IntoIterator<Item = Script>) {
        self.core().scripts.extend(scripts);
    }

    pub async fn until(&self, condition: impl Fn(&Core) -> bool) {
        let wait = async {
            while !condition(&self.core()) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), wait).await.unwrap();
    }

    /// Commits a write without the query processor.
    pub fn put(&self, key: &str, value: &str) -> Timestamp {
        let mut core = self.core();
        let attempt = Attempt {
            txn: meridian_types::TxnId(Uuid::from_u128(core.records as u128 + 1)),
            number: 1,
            home: HOME,
            home_epoch: core.epoch,
        };
        let request = request(attempt, self.clock.now().latest, &[key], value);
        match core.decide(&request, &self.clock) {
            decision::Result::Committed(committed) => Timestamp(committed.commit),
            other => panic!("{other:?}"),
        }
    }
}

/// A commit of these keys in one range.
pub fn request(attempt: Attempt, start: Timestamp, keys: &[&str], value: &str) -> DecideRequest {
    let writes = keys.iter().map(|key| meridian_rpc::internal::WriteRecord {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Some(Bytes::copy_from_slice(value.as_bytes())),
    });
    let write_set = WriteSet {
        writes: writes.collect(),
        deleted: Vec::new(),
    };
    DecideRequest {
        id: 0,
        attempt: Some(attempt.into()),
        start: start.0,
        write_set: write_set.encode_to_vec().into(),
        ..DecideRequest::default()
    }
}

impl Core {
    /// Decides attempts of all ranges in one place: checks and writes the combined parts of a
    /// transaction.
    pub fn decide(&mut self, request: &DecideRequest, clock: &SharedClock) -> decision::Result {
        let mut attempt = Attempt::try_from(request.attempt.as_ref().unwrap()).unwrap();
        if attempt.home_epoch != self.epoch {
            return self.refuse(Reason::WrongEpoch);
        }
        if self.barred_attempts.contains(&attempt) {
            return self.refuse(Reason::WrongEpoch);
        }
        let parts = self.parts(attempt, request);
        // The fake changes epochs without a takeover, and the core is the home of every
        // transaction.
        attempt.home_epoch = self.adjudication.epoch();
        attempt.home = HOME;
        let WriteSet { writes, deleted } = write_set::decode(request.write_set.clone()).unwrap();
        let deleted: Vec<KeyRange> = deleted.into_iter().map(KeyRange::from).collect();
        let written: Vec<Key> = writes.iter().map(|write| Key(write.key.clone())).collect();
        let mut reads: Vec<KeyRange> = request.reads.iter().cloned().map(KeyRange::from).collect();
        for part in parts {
            assert!(part.keys.iter().all(|key| written.contains(key)), "{part:?}");
            reads.extend(part.reads);
        }
        let commit_request = CommitRequest {
            attempt,
            start: Timestamp(request.start),
            is_blind: request.blind,
            written: &written,
            reads: &reads,
            deleted: &deleted,
            extras: Default::default(),
        };
        match self.adjudication.decide(&commit_request, clock.now(), self.lead) {
            Decision::Commit { commit, lsn } => {
                self.records += 1;
                for range in &deleted {
                    for (_, versions) in self.versions.range_mut::<[u8], _>(range.bounds()) {
                        versions.insert(0, (commit, None));
                    }
                }
                for write in writes {
                    self.versions
                        .entry(Key(write.key))
                        .or_default()
                        .insert(0, (commit, write.value));
                }
                self.committed(commit, lsn)
            }
            Decision::Known { commit, lsn } => self.committed(commit, lsn),
            Decision::Refused(Refusal::Conflict { key, with, .. }) => decision::Result::Refused(Refused {
                reason: Reason::Conflict.into(),
                key: key.0,
                with: with.0,
                ..Refused::default()
            }),
            Decision::Refused(Refusal::Barred { .. }) => self.refuse(Reason::Barred),
            Decision::Refused(Refusal::SnapshotTooOld { window_low }) => decision::Result::Refused(Refused {
                reason: Reason::SnapshotTooOld.into(),
                with: window_low.0,
                ..Refused::default()
            }),
            Decision::Refused(other) => panic!("{other:?}"),
        }
    }

    /// What the other ranges have prepared.
    fn parts(&self, attempt: Attempt, request: &DecideRequest) -> Vec<Prepared> {
        let streams = request
            .participants
            .iter()
            .map(|participant| StreamId(participant.stream));
        let vote = |stream| self.votes.get(&(attempt, stream))?.clone().ok();
        streams.filter_map(vote).collect()
    }

    fn committed(&self, commit: Timestamp, lsn: Lsn) -> decision::Result {
        decision::Result::Committed(Committed {
            commit: commit.0,
            lsn: lsn.0,
            epoch: self.epoch.0,
            ..Committed::default()
        })
    }

    pub fn refuse(&self, reason: Reason) -> decision::Result {
        decision::Result::Refused(self.refused(reason))
    }

    pub fn refused(&self, reason: Reason) -> Refused {
        Refused {
            reason: reason.into(),
            key: Bytes::from_static(b"held"),
            with: 7,
            owner: "adj".to_owned(),
            epoch: self.epoch.0,
            message: "as the script says".to_owned(),
            retry_delay_ms: 1,
            has_turn: false,
            is_repeated: false,
        }
    }

    pub fn read(&self, key: &[u8], at: Timestamp) -> GetResponse {
        let versions = self.versions.get(key).map(Vec::as_slice).unwrap_or_default();
        match versions.iter().find(|(commit, _)| *commit <= at) {
            Some((commit, Some(value))) => GetResponse {
                value: Some(value.clone()),
                timestamp: commit.0,
                snapshot: None,
            },
            _ => GetResponse::default(),
        }
    }

    fn first_change(&self, request: &v1::FirstChangeRequest, at: Timestamp) -> v1::FirstChangeResponse {
        let keys = changed_keys(request).flat_map(|range| self.versions.range::<[u8], _>(range.bounds()));
        let mut versions =
            keys.flat_map(|(key, versions)| versions.iter().map(|(commit, _)| (key.0.clone(), commit.0)));
        let changed = versions.find(|(_, commit)| (request.since + 1..=at.0).contains(commit));
        let (key, timestamp) = changed.unwrap_or_default();
        v1::FirstChangeResponse {
            key,
            timestamp,
            ..v1::FirstChangeResponse::default()
        }
    }

    /// Goes on with the further ranges, and lists the rows if there is any program. For a lookup,
    /// it lists the values of the first two.
    fn scan_further(&self, scan: &ScanKeys, at: Timestamp) -> ScannedPage {
        let mut page = self.scan(scan.clone(), at);
        for v1::KeySpan { start, end } in scan.further.iter().cloned() {
            if page.more || page.rows.len() >= self.page_rows {
                break;
            }
            let next = self.scan(
                ScanKeys {
                    start,
                    end,
                    ..scan.clone()
                },
                at,
            );
            page.rows.extend(next.rows);
            (page.more, page.resume) = (next.more, next.resume);
            page.further_begun += 1;
        }
        if !scan.row_prefix.is_empty() {
            let resolved = page.rows.len().min(2);
            page.output = page.rows.drain(..resolved).flat_map(|row| row.value).collect();
            page.evaluated = resolved as u64;
        }
        if !scan.program.is_empty() {
            // Some lie beyond the range or the shard.
            let later = self
                .versions
                .keys()
                .filter(|key| page.more && key.0 > page.resume);
            page.borders = later.step_by(3).take(4).map(|key| key.0.clone()).collect();
            if scan.is_part && scan.program == "mark parts" {
                page.rows.iter_mut().for_each(|row| row.value = "part".into());
            }
            let rows = page.rows.drain(..);
            page.output = rows
                .flat_map(|row| [&row.key[..], b"=", &row.value, b";"].concat())
                .collect();
        }
        page
    }

    fn scan(&self, scan: ScanKeys, at: Timestamp) -> ScannedPage {
        let range = range_from_bytes(scan.start, scan.end);
        let keys = self.versions.range::<[u8], _>(range.bounds()).map(|(key, _)| key);
        let keys: Vec<&Key> = if scan.reverse {
            keys.rev().collect()
        } else {
            keys.collect()
        };
        let mut page = ScannedPage::default();
        let most = match scan.limit {
            0 => self.page_rows,
            limit => self.page_rows.min(usize::try_from(limit).unwrap()),
        };
        for (looked_at, key) in keys.iter().enumerate() {
            // A page also limits how many keys it looks at, so that empty pages occur.
            if page.count as usize >= most || looked_at >= 2 * self.page_rows {
                page.more = true;
                page.resume = if scan.reverse {
                    keys[looked_at - 1].0.clone()
                } else {
                    key.0.clone()
                };
                break;
            }
            let got = self.read(&key.0, at);
            let Some(value) = got.value else { continue };
            if !scan.predicates.iter().all(|predicate| holds(predicate, &value)) {
                continue;
            }
            page.count += 1;
            if !scan.count_only {
                page.rows.push(Row {
                    key: key.0.clone(),
                    value: if scan.keys_only { Bytes::new() } else { value },
                    timestamp: got.timestamp,
                });
            }
        }
        page
    }
}

fn changed_keys(request: &v1::FirstChangeRequest) -> impl Iterator<Item = KeyRange> {
    let points = request.keys.iter().map(|key| KeyRange::point(Key(key.clone())));
    points.chain(request.spans.iter().cloned().map(KeyRange::from))
}

/// A simple evaluation for the fakes and the model of the tests.
pub fn holds(predicate: &v1::Predicate, value: &[u8]) -> bool {
    match predicate.op() {
        Op::Prefix => value.starts_with(&predicate.operand),
        Op::Less => value < &predicate.operand[..],
        Op::NotEqual => value != &predicate.operand[..],
        other => panic!("{other:?} is not used here"),
    }
}

type Stream<T> = BoxStream<'static, Result<T, Status>>;

#[derive(Clone)]
pub struct FakeStorage {
    pub world: World,
    pub name: &'static str,
    /// The keys that it holds.
    pub keys: KeyRange,
}

impl FakeStorage {
    fn check_held(&self, read: &StorageRead) {
        let asked = match read.read.as_ref().unwrap() {
            storage_read::Read::Get(get) => {
                assert!(
                    get.keys.iter().all(|key| self.keys.contains(key)),
                    "{}: {get:?}",
                    self.name
                );
                return;
            }
            storage_read::Read::Scan(scan) => (
                scan.start.clone(),
                scan.further.last().map_or(&scan.end, |last| &last.end).clone(),
            ),
            storage_read::Read::Closed(query) => (query.start.clone(), query.end.clone()),
            storage_read::Read::FirstChange(request) => {
                let mut asked = changed_keys(request);
                return assert!(asked.all(|range| self.keys.includes(&range)), "{}", self.name);
            }
            storage_read::Read::Pin(_) => return,
        };
        let asked = range_from_bytes(asked.0, asked.1);
        assert_eq!(
            self.keys.intersection(&asked).as_ref(),
            Some(&asked),
            "{}",
            self.name
        );
    }

    async fn answer(
        world: &World,
        name: &'static str,
        read: StorageRead,
    ) -> Result<storage_read_reply::Result, Status> {
        let script = world.core().reads.get_mut(name).and_then(VecDeque::pop_front);
        let refuse = |error: KvError| Ok(storage_read_reply::Result::Error(error.to_proto()));
        match script {
            Some(ReadScript::Break) => return Err(Status::internal("broken by the script")),
            Some(ReadScript::Unavailable) => return refuse(KvError::unavailable("by the script")),
            Some(ReadScript::TooOld) => {
                return refuse(KvError::SnapshotTooOld {
                    min_start: Timestamp(9),
                });
            }
            Some(ReadScript::Slow(pause)) => tokio::time::sleep(pause).await,
            None => {}
        }
        let cut_at = world.core().cut_at;
        if let Some(closed) = cut_at {
            if let Some(storage_read::Read::Closed(_)) = read.read {
                return Ok(storage_read_reply::Result::Closed(ClosedAnswer {
                    closed: closed.0,
                }));
            }
            if read.at > closed.0 {
                tokio::time::sleep(Duration::from_millis(read.timeout_ms)).await;
                return refuse(KvError::DeadlineExceeded {
                    waiting_for: "the range to be closed".to_owned(),
                });
            }
        }
        let mut core = world.core();
        if let Some(storage_read::Read::Scan(_)) = read.read {
            let min_start = core.horizon;
            if read.at < min_start.0 {
                return refuse(KvError::SnapshotTooOld { min_start });
            }
            core.scans += 1;
        }
        *core.answered.entry(name).or_default() += 1;
        // Nothing commits at or below the snapshot any more (R5).
        let closed = core
            .adjudication
            .close(world.clock.now(), Duration::ZERO)
            .unwrap()
            .x;
        assert!(read.at <= closed.0, "a snapshot from the future");
        let at = Timestamp(read.at);
        Ok(match read.read.unwrap() {
            storage_read::Read::Get(GetKeys { keys }) => storage_read_reply::Result::Got(GotKeys {
                values: keys.iter().map(|key| core.read(key, at)).collect(),
            }),
            // It stands for an older node.
            storage_read::Read::Scan(scan) if name == "st-2" => {
                storage_read_reply::Result::Page(core.scan(scan, at))
            }
            storage_read::Read::Scan(scan) => storage_read_reply::Result::Page(core.scan_further(&scan, at)),
            storage_read::Read::Closed(_) => {
                storage_read_reply::Result::Closed(ClosedAnswer { closed: closed.0 })
            }
            storage_read::Read::FirstChange(request) => {
                storage_read_reply::Result::Changed(core.first_change(&request, at))
            }
            storage_read::Read::Pin(_) => storage_read_reply::Result::Pinned(v1::PinResponse::default()),
        })
    }
}

#[tonic::async_trait]
impl Storage for FakeStorage {
    type CheckpointStream = Stream<CheckpointPart>;

    async fn checkpoint(
        &self,
        _: Request<CheckpointRequest>,
    ) -> Result<Response<Self::CheckpointStream>, Status> {
        Err(Status::unimplemented("this node writes no checkpoints"))
    }

    type ReadStream = Stream<StorageReadReplyBatch>;

    async fn read(
        &self,
        request: Request<Streaming<StorageReadBatch>>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        let mut input = request.into_inner();
        let (sender, replies) = mpsc::channel(64);
        let (world, name) = (self.world.clone(), self.name);
        let this = self.clone();
        tokio::spawn(async move {
            while let Ok(Some(batch)) = input.message().await {
                for read in batch.reads {
                    this.check_held(&read);
                    let (world, sender) = (world.clone(), sender.clone());
                    tokio::spawn(async move {
                        let id = read.id;
                        let reply =
                            Self::answer(&world, name, read)
                                .await
                                .map(|result| StorageReadReplyBatch {
                                    replies: vec![StorageReadReply {
                                        id,
                                        result: Some(result),
                                        trace: None,
                                    }],
                                });
                        let _ = sender.send(reply).await;
                    });
                }
            }
        });
        let mut response = Response::new(ReceiverStream::new(replies).boxed());
        if self.world.core().has_shortcut {
            response.extensions_mut().insert(shortcut(self.world.clone()));
        }
        Ok(response)
    }
}

fn shortcut(world: World) -> Shortcut<StorageRead, StorageReadReply> {
    Arc::new(move |read: &StorageRead| {
        let (core, at) = (world.core(), Timestamp(read.at));
        let result = match read.read.as_ref()? {
            storage_read::Read::Get(get) => storage_read_reply::Result::Got(GotKeys {
                values: get.keys.iter().map(|key| core.read(key, at)).collect(),
            }),
            storage_read::Read::Scan(scan) => storage_read_reply::Result::Page(core.scan_further(scan, at)),
            _ => return None,
        };
        Some(StorageReadReply {
            result: Some(result),
            ..StorageReadReply::default()
        })
    })
}

pub fn new_core() -> Core {
    let opening = Opening {
        range: RangeId(1),
        stream: HOME,
        epoch: Epoch(1),
        floor: Timestamp::ZERO,
        lease_end: Timestamp::MAX,
        opened: Lsn(1),
        outcome_low: Timestamp::ZERO,
    };
    Core {
        adjudication: Adjudication::open(opening, AdjudicationLimits::default()),
        versions: BTreeMap::new(),
        epoch: Epoch(1),
        lead: Duration::ZERO,
        scripts: VecDeque::new(),
        reads: BTreeMap::new(),
        pending: 0,
        barred_attempts: BTreeSet::new(),
        owners: [(HOME, "adj")].into(),
        vote_scripts: BTreeMap::new(),
        votes: BTreeMap::new(),
        prepares: Vec::new(),
        vote_timeout: Duration::from_millis(300),
        delays: BTreeMap::new(),
        asked: Vec::new(),
        attempts: Vec::new(),
        requests: Default::default(),
        locks: Vec::new(),
        locked: BTreeSet::new(),
        renews_without_watching: false,
        denying: BTreeSet::new(),
        listed: BTreeMap::new(),
        records: 0,
        cut_at: None,
        page_rows: 3,
        has_shortcut: false,
        answered: BTreeMap::new(),
        scans: 0,
        horizon: Timestamp::ZERO,
    }
}
