//! Reads every copy of every stream, and merges the commits by timestamp up to a cut (R21).
//!
//! The first pass reads all that the journal still has, and each further one what is new. A stream
//! is fetched only when none of its commits wait, which bounds the memory.

mod conflicts;
mod copies;
mod order;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use meridian_changes::Cut;
use meridian_rpc::Env;
use meridian_rpc::internal::commit_log_client::CommitLogClient;
use meridian_rpc::internal::{FetchRequest, FetchResponse};
use meridian_rpc::journals::JournalNodes;
use meridian_rpc::owner::Owners;
use meridian_rpc::timeout::answer_within;
use meridian_types::limits::MAX_MESSAGE_BYTES;
use meridian_types::{Lsn, NodeName, StreamId, Timestamp};
use tokio::time::{sleep, timeout};

use self::conflicts::Window;
use self::copies::{reach, reconcile};
use self::order::{Order, Record};
use crate::Members;
use crate::finding::Finding;
use crate::lost_commits::Alarms;
use crate::run::{Check, Step};

const RULE: &str = "stream";
const FETCH_TIMEOUT: Duration = Duration::from_secs(4);
/// A closed timestamp can name entries that are still in flight. These are the pauses before a
/// journal node is asked for them again.
const PAUSES_MS: [u64; 5] = [5, 20, 100, 400, 1_500];
/// A step reads further streams until it has so many bytes, so that many quiet ones take few steps.
const STEP_BYTES: usize = 1 << 20;
/// What a fetch counts as, besides its entries.
const FETCH_BYTES: usize = 32 << 10;
/// The memory for the newest write of each key.
const WINDOW_BYTES: usize = 32 << 20;

pub(crate) struct JournalCheck {
    env: Env,
    owners: Owners,
    journals: JournalNodes,
    alarms: Alarms,
    /// The commits up to here were checked before this call.
    first: Timestamp,
    /// The commits up to here are checked.
    through: Timestamp,
    /// The pass begins with the oldest entries, which the journal trims all the time.
    is_first_pass: bool,
    /// That of the present pass.
    cut: Option<Cut>,
    streams: BTreeMap<StreamId, Stream>,
    window: Window,
    /// The nodes that the present pass goes without.
    absent: BTreeSet<NodeName>,
}

#[derive(Default)]
struct Stream {
    last: Lsn,
    order: Order,
    waiting: VecDeque<Record>,
}

impl JournalCheck {
    pub(crate) fn new(env: Env, owners: Owners, members: &Members, position: &[u8]) -> Self {
        let first = Timestamp(position.try_into().map_or(0, u64::from_be_bytes));
        Self {
            journals: JournalNodes::new(&env.network, members.journals.clone()),
            alarms: Alarms::new(&env.network, members.journals.clone()),
            env,
            owners,
            first,
            through: first,
            is_first_pass: first == Timestamp::ZERO,
            cut: None,
            streams: BTreeMap::new(),
            window: Window::new(first, WINDOW_BYTES),
            absent: BTreeSet::new(),
        }
    }

    async fn check_next(&mut self) -> Result<Step, Finding> {
        // After a failure the cut is dropped: it may name entries that a takeover has removed.
        let cut = match self.cut.take() {
            Some(cut) => cut,
            None => self.new_cut().await?,
        };
        let (mut step, mut bytes) = (Step::default(), 0);
        self.release(&cut, &mut step);
        while let Some((id, end)) = self.wanted(&cut).filter(|_| bytes < STEP_BYTES) {
            match self.read(id, end, &mut step.findings).await {
                Ok(read) => bytes += read + FETCH_BYTES,
                Err(failure) => {
                    step.failure = Some(failure);
                    return Ok(step);
                }
            }
            self.release(&cut, &mut step);
        }
        step.ends_pass = self.wanted(&cut).is_none();
        if !step.ends_pass {
            self.cut = Some(cut);
            return Ok(step);
        }
        self.through = self.through.max(cut.through);
        self.is_first_pass = false;
        step.findings.extend(self.window.take_note());
        step.findings.extend(self.alarms.findings().await);
        Ok(step)
    }

    async fn new_cut(&mut self) -> Result<Cut, Finding> {
        self.absent.clear();
        let cut = Cut::take(&self.env, &self.owners, self.first).await;
        cut.map_err(|why| Finding::unchecked(RULE, format!("the newest commits are not checked: {why}")))
    }

    /// A stream whose next commit may be the earliest, with its end.
    fn wanted(&self, cut: &Cut) -> Option<(StreamId, Lsn)> {
        let is_wanted = |(id, end): &(StreamId, Lsn)| match self.streams.get(id) {
            Some(stream) => stream.last < *end && stream.waiting.is_empty(),
            None => Lsn(0) < *end,
        };
        cut.ends.iter().map(|(id, end)| (*id, *end)).find(is_wanted)
    }

    /// Checks the commits before which no other one can appear any more.
    fn release(&mut self, cut: &Cut, step: &mut Step) {
        let mut is_open = self.wanted(cut).is_none();
        while is_open {
            let streams = self.streams.iter_mut();
            let heads =
                streams.filter_map(|(id, stream)| Some((stream.waiting.front()?.commit(), *id, stream)));
            let earliest = heads.min_by_key(|(commit, ..)| *commit);
            let Some((commit, id, stream)) = earliest.filter(|(commit, ..)| *commit <= cut.through) else {
                return;
            };
            if let Some(record) = stream.waiting.pop_front() {
                self.window.check(&record, &mut step.findings);
            }
            step.checked += 1;
            // Another stream may have a commit with the same timestamp.
            self.through = self.through.max(Timestamp(commit.0.saturating_sub(1)));
            is_open = !stream.waiting.is_empty() || cut.ends.get(&id).is_none_or(|end| stream.last >= *end);
        }
    }

    /// Reads the next entries of a stream, and checks what they tell by themselves. Returns the
    /// size of their payloads.
    async fn read(&mut self, id: StreamId, end: Lsn, findings: &mut Vec<Finding>) -> Result<usize, Finding> {
        let last = self.streams.get(&id).map_or(Lsn(0), |stream| stream.last);
        let copies = self.copies(id, last, findings).await;
        if copies.is_empty() {
            let what = format!("the newest commits are not checked: no journal node sends stream {id}");
            return Err(Finding::unchecked(RULE, what).on(&self.voters(id)));
        }
        let agreed = reconcile(id, end, &copies, findings);
        if let Some(trimmed) = agreed.trimmed {
            self.window.forget_through(trimmed);
            findings.push(match self.is_first_pass {
                true => Finding::note(RULE, "commits that the journal has trimmed are not checked"),
                false => Finding::unchecked(
                    RULE,
                    format!("stream {id} was trimmed through {trimmed} before it was checked"),
                ),
            });
        }
        let holders: Vec<NodeName> = copies.iter().map(|(node, _)| node.clone()).collect();
        let map = self.owners.map();
        let floor = map
            .reshaping
            .origins
            .get(&id)
            .map_or(Timestamp::ZERO, |origin| origin.floor);
        let bytes = agreed.entries.iter().map(|entry| entry.payload.len()).sum();
        let stream = self.streams.entry(id).or_default();
        stream
            .waiting
            .extend(stream.order.check(id, floor, agreed.entries, &holders, findings));
        stream.last = agreed.through;
        Ok(bytes)
    }

    fn voters(&self, id: StreamId) -> Vec<NodeName> {
        self.journals.voters(&self.owners.map(), id)
    }

    /// The answers of the stream's journal nodes that lead past `last`. Reports the other nodes.
    async fn copies(
        &mut self,
        id: StreamId,
        last: Lsn,
        findings: &mut Vec<Finding>,
    ) -> Vec<(NodeName, FetchResponse)> {
        let request = FetchRequest {
            stream: id.0,
            after_lsn: last.0,
            after_commit: self.first.0,
        };
        let mut asked = self.voters(id);
        asked.retain(|node| !self.absent.contains(node));
        let (mut copies, mut silent) = (Vec::new(), Vec::new());
        for round in 0..=PAUSES_MS.len() {
            let mut fetches = Vec::new();
            for node in &asked {
                fetches.push(fetch(&self.env, node, request));
            }
            let answers = join_all(fetches).await;
            for (node, answer) in std::mem::take(&mut asked).into_iter().zip(answers) {
                match answer {
                    Some(answer) if reach(&answer) > last => copies.push((node, answer)),
                    Some(_) => asked.push(node),
                    None => silent.push(node),
                }
            }
            let Some(pause) = PAUSES_MS.get(round).filter(|_| !asked.is_empty()) else {
                break;
            };
            if round == PAUSES_MS.len() / 2 {
                // After a restart, a journal node learns only from an owner what is committed, and
                // an ended stream has none until a service asks for one.
                let _ = timeout(FETCH_TIMEOUT, self.owners.find_again(id)).await;
            }
            sleep(Duration::from_millis(*pause)).await;
        }
        if copies.is_empty() {
            // Nothing is left out: the stream is not read at all.
            return copies;
        }
        // The stream may have left some of them meanwhile.
        let voters = self.voters(id);
        for (nodes, why) in [(silent, "it does not answer"), (asked, "it is behind")] {
            for node in nodes.into_iter().filter(|node| voters.contains(node)) {
                findings.push(
                    Finding::unchecked(RULE, format!("some of its entries are not compared: {why}"))
                        .on([&node]),
                );
                self.absent.insert(node);
            }
        }
        copies
    }
}

impl Check for JournalCheck {
    fn step(&mut self) -> BoxFuture<'_, Result<Step, Finding>> {
        Box::pin(self.check_next())
    }

    /// The next pass tries the same entries again.
    fn skip(&mut self) -> bool {
        true
    }

    fn position(&self) -> Bytes {
        Bytes::copy_from_slice(&self.through.0.to_be_bytes())
    }
}

async fn fetch(env: &Env, node: &NodeName, request: FetchRequest) -> Option<FetchResponse> {
    let mut client =
        CommitLogClient::new(env.network.transport(node)).max_decoding_message_size(MAX_MESSAGE_BYTES);
    answer_within(FETCH_TIMEOUT, node, client.fetch(request)).await
}
