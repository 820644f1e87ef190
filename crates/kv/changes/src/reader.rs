//! Fetches what the merge needs from any journal node that has it.

use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use meridian_rpc::internal::commit_log_client::CommitLogClient;
use meridian_rpc::internal::{FetchRequest, FetchResponse};
use meridian_rpc::journals::JournalNodes;
use meridian_rpc::owner::Owners;
use meridian_rpc::{Env, Transport};
use meridian_types::limits::MAX_MESSAGE_BYTES;
use meridian_types::{Lsn, NodeName, StreamId, Timestamp};
use tokio::time::{sleep, timeout};

use crate::Batch;
use crate::cut::Cut;
use crate::merge::Merge;

const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// A closed timestamp can name entries that are still in flight. The reader waits this long for
/// them before each round over the journal nodes.
const PAUSES_MS: [u64; 5] = [0, 5, 20, 100, 300];

/// Why no batch was read. The position is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Try again.
    #[error("{0}")]
    Unavailable(String),
    /// Transactions after the position are gone. A reader can only start over, at `through` or
    /// later.
    #[error("the journal has trimmed the transactions up to {through}")]
    Trimmed {
        /// The commit timestamp of one that is gone.
        through: Timestamp,
    },
}

/// Reads all transactions that commit after a timestamp, each once.
pub struct CommitReader {
    pub(crate) env: Env,
    pub(crate) owners: Owners,
    pub(crate) journals: JournalNodes,
    /// Those that are asked last, in this order, because they did not answer.
    pub(crate) avoided: Vec<NodeName>,
    pub(crate) merge: Merge,
    /// The cut that the last batch did not reach.
    unfinished: Option<Cut>,
}

impl CommitReader {
    /// A reader of the transactions after `position`. `founders`, the nearest first, hold every
    /// stream while the map has no journal groups.
    pub fn new(env: Env, owners: Owners, founders: Vec<NodeName>, position: Timestamp) -> Self {
        Self {
            journals: JournalNodes::new(&env.network, founders),
            avoided: Vec::new(),
            env,
            owners,
            merge: Merge::after(position),
            unfinished: None,
        }
    }

    /// All transactions up to here were returned, and no later one.
    pub fn position(&self) -> Timestamp {
        self.merge.through()
    }

    /// The next transactions: about a megabyte of each stream at most, and none if there are no new
    /// ones. Dropping the future loses nothing.
    pub fn read(&mut self) -> BoxFuture<'_, Result<Batch, ReadError>> {
        Box::pin(async move {
            // After a failure the cut is dropped: it may name entries that a takeover has removed.
            let cut = match self.unfinished.take() {
                Some(cut) => cut,
                None => Cut::take(&self.env, &self.owners, self.position())
                    .await
                    .map_err(ReadError::Unavailable)?,
            };
            while self.fetch_wanted(&cut).await? {}
            let batch = self.merge.release(&cut);
            self.unfinished = batch.has_more.then_some(cut);
            Ok(batch)
        })
    }

    /// Returns whether the merge wanted anything.
    async fn fetch_wanted(&mut self, cut: &Cut) -> Result<bool, ReadError> {
        let wanted = self.merge.wanted(cut);
        let mut silent = vec![Vec::new(); wanted.len()];
        let fetches = wanted.iter().zip(&mut silent);
        let answers =
            join_all(fetches.map(|((stream, last), silent)| self.fetch(*stream, *last, silent))).await;
        for journal in silent.into_iter().flatten() {
            self.avoid(journal);
        }
        for ((stream, _), answer) in wanted.iter().zip(answers) {
            let answer = answer?;
            let added = self.merge.add(*stream, Lsn(answer.after_lsn), answer.entries);
            added.map_err(ReadError::Unavailable)?;
        }
        Ok(!wanted.is_empty())
    }

    /// Asks this journal node last from now on.
    pub(crate) fn avoid(&mut self, journal: NodeName) {
        self.avoided.retain(|avoided| *avoided != journal);
        self.avoided.push(journal);
    }

    /// An answer that leads past `last`. Adds journal nodes that do not answer to `silent`.
    async fn fetch(
        &self,
        stream: StreamId,
        last: Lsn,
        silent: &mut Vec<NodeName>,
    ) -> Result<FetchResponse, ReadError> {
        let request = FetchRequest {
            stream: stream.0,
            after_lsn: last.0,
            after_commit: self.position().0,
        };
        let mut why = "they are not known to be committed".to_owned();
        let mut trimmed = Vec::new();
        for (round, pause) in PAUSES_MS.into_iter().enumerate() {
            sleep(Duration::from_millis(pause)).await;
            trimmed.clear();
            // Waiting for the first journal node is usually faster than asking a far or dead one.
            let asked = if round + 1 < PAUSES_MS.len() {
                1
            } else {
                usize::MAX
            };
            // The stream may have moved since the last round.
            let voters = self.voters(stream);
            let answering = voters.iter().filter(|journal| !silent.contains(journal));
            for journal in answering.take(asked).collect::<Vec<_>>() {
                match ask(self.env.network.transport(journal), request).await {
                    Ok(FetchResponse {
                        trimmed: Some(base), ..
                    }) => trimmed.push(Timestamp(base.last_commit)),
                    Ok(answer) if answer.after_lsn > last.0 || !answer.entries.is_empty() => {
                        // A journal node that lacks what another one has goes to the end, too.
                        silent.extend(voters.iter().take_while(|other| *other != journal).cloned());
                        return Ok(answer);
                    }
                    Ok(_) => {}
                    Err(error) => {
                        why = format!("{journal}: {error}");
                        silent.push(journal.clone());
                    }
                }
            }
        }
        if let Some(through) = trimmed.iter().min()
            && (silent.is_empty() || trimmed.len() >= self.journals.majority(&self.owners.map(), stream))
        {
            return Err(ReadError::Trimmed { through: *through });
        }
        self.wake(stream).await;
        Err(ReadError::Unavailable(format!(
            "no journal node sends the entries of stream {stream} after {last}: {why}"
        )))
    }

    /// The journal nodes of the stream, in the order in which they are asked.
    pub(crate) fn voters(&self, stream: StreamId) -> Vec<NodeName> {
        let mut voters = self.journals.voters(&self.owners.map(), stream);
        voters.sort_by_cached_key(|voter| {
            let avoided = self.avoided.iter().position(|avoided| avoided == voter);
            (avoided, self.env.network.links().fitness(voter))
        });
        voters
    }

    /// After a restart, journal nodes learn only from an owner what is committed. An ended stream
    /// has no owner until a service asks for one.
    async fn wake(&self, stream: StreamId) {
        if let Err(error) = self.owners.find_again(stream).await {
            tracing::debug!(%stream, %error, "no owner found for a stream whose entries are missing");
        }
    }
}

/// One request to one journal node.
async fn ask(journal: Transport, request: FetchRequest) -> Result<FetchResponse, String> {
    let mut client = CommitLogClient::new(journal).max_decoding_message_size(MAX_MESSAGE_BYTES);
    match timeout(FETCH_TIMEOUT, client.fetch(request)).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) => Err(format!("{}: {}", status.code(), status.message())),
        Err(_) => Err(format!("no answer in {FETCH_TIMEOUT:?}")),
    }
}
