//! Copies the checkpoint of another storage node in parts. An interrupted copy resumes, unless
//! this node has restarted or its disk was full.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_files::{File, is_full};
use meridian_rpc::internal::CheckpointRequest;
use meridian_rpc::internal::storage_client::StorageClient;
use meridian_rpc::{Env, KvError};
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::received::Received;
use super::{PAUSE, RestoreError, StoreRestorer, TrimmedStream, throttle};
use crate::checkpoint::{COPY, Checkpoint, Header, Reader, check_header, copy_name, lsn_of};
use crate::error::CheckpointFault;
use crate::history::{HistoryMatch, JournalHistory};
use crate::shared::Shared;
use crate::sources::{self, Source};
use crate::store::describe_keys;

/// The timeout for one part.
const PART_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit of the exponential backoff after a copy has filled the disk.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// Why an attempt failed.
pub(super) enum Stopped {
    /// The peer has no usable checkpoint, or the connection broke.
    Peer(String),
    /// This node's disk failed.
    Io(io::Error),
}

impl From<io::Error> for Stopped {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl From<Status> for Stopped {
    fn from(status: Status) -> Self {
        let why = KvError::from_status(&status).map_or_else(|| status.to_string(), |error| error.to_string());
        Self::Peer(why)
    }
}

impl From<CheckpointFault> for Stopped {
    fn from(fault: CheckpointFault) -> Self {
        match fault {
            CheckpointFault::Io(error) => Self::Io(error),
            other => Self::Peer(format!("its checkpoint is {other}")),
        }
    }
}

/// Asks one peer after another, until one has a checkpoint that reaches far enough. The copy
/// becomes this node's own checkpoint. A kept checkpoint comes first in every round, because the
/// journal may regain its entries from a node that was down.
pub(super) async fn kept_or_from_peers(
    restorer: &StoreRestorer,
    trimmed: TrimmedStream,
) -> Result<Arc<Checkpoint>, RestoreError> {
    let StoreRestorer { shared, env, history } = restorer;
    let mut damaged = BTreeSet::new();
    let (mut copy, mut turn) = (Received::new(&shared.checkpoints), 0_usize);
    let mut pause_if_full = PAUSE;
    loop {
        if trimmed != TrimmedStream::NOTHING
            && let Some(kept) = restorer.find_kept(Some(trimmed), &mut damaged).await?
        {
            copy.drop_all();
            show_progress(shared, (0, 0));
            shared.figures.copy_lacks_room.store(false, Ordering::Relaxed);
            return Ok(kept);
        }
        let peers = sources::of(shared, env);
        if peers.is_empty() && shared.is_node_placed() {
            shared.set_restore_status(Some(
                "waiting for another replica that holds all of its keys. If no node has some of them any more, put \
                 back its directory, or restore the archive into a new cluster"
                    .to_owned(),
            ));
            sleep(PAUSE).await;
            continue;
        }
        let peer = turn.checked_rem(peers.len()).and_then(|index| peers.get(index));
        let peer = peer.ok_or_else(|| RestoreError::NoPeer(no_peer(shared, trimmed)))?;
        let before = copy.bytes().0;
        let copied = match fetch(shared, env, history, peer, trimmed, &mut copy).await {
            Ok(()) => finish(shared, history, trimmed, &mut copy).await,
            Err(stopped) => Err(stopped),
        };
        let why = match copied {
            Ok(checkpoint) => {
                show_progress(shared, (0, 0));
                shared.figures.copy_lacks_room.store(false, Ordering::Relaxed);
                return Ok(checkpoint);
            }
            Err(Stopped::Peer(why)) => why,
            Err(Stopped::Io(error)) if is_full(&error) => {
                tracing::warn!(node = %shared.node, %peer, %error, "the disk has no room for a peer's checkpoint");
                // The other replicas of the node need the space.
                copy.drop_all();
                show_progress(shared, (0, 0));
                shared.set_restore_status(Some("waiting to copy a checkpoint again".to_owned()));
                shared.figures.copy_lacks_room.store(true, Ordering::Relaxed);
                sleep(pause_if_full).await;
                pause_if_full = LONGEST_PAUSE.min(pause_if_full * 2);
                continue;
            }
            Err(Stopped::Io(error)) => {
                let dir = shared.checkpoints.files.describe(".");
                return Err(RestoreError::Io { dir, error });
            }
        };
        tracing::warn!(node = %shared.node, %peer, why, "copying a peer's checkpoint failed");
        let after = copy.bytes().0;
        if after == 0 || after == before {
            let advice = match trimmed {
                TrimmedStream::NOTHING => ". If no node has one, run the same `kv-cli archive restore` again",
                _ => "",
            };
            shared.set_restore_status(Some(format!(
                "asking for a checkpoint; {peer} answers: {why}{advice}"
            )));
            turn += 1;
            sleep(PAUSE).await;
        }
    }
}

fn no_peer(shared: &Shared, trimmed: TrimmedStream) -> String {
    if trimmed == TrimmedStream::NOTHING {
        return format!(
            "storage node {} lacks the data that the cluster was restored with, and no other storage node holds \
             all of its keys: run the same `kv-cli archive restore` again, then start the node",
            shared.node
        );
    }
    format!(
        "storage node {}: the journal was trimmed up to {} in stream {}, the node has no checkpoint in {} \
         that reaches that far and fits the journal, and no other storage node is configured that holds all \
         of its keys ({}). If the directories of the journal nodes are older copies, put the newest ones \
         back. If there is a copy of the node's directory `checkpoint`, put it back. Then start the node \
         again",
        shared.node,
        trimmed.base,
        trimmed.stream,
        shared.checkpoints.files.describe("."),
        describe_keys(&shared.config.keys)
    )
}

/// Copies the missing parts from one peer.
async fn fetch(
    shared: &Shared,
    env: &Env,
    history: &JournalHistory,
    peer: &Source,
    trimmed: TrimmedStream,
    copy: &mut Received<'_>,
) -> Result<(), Stopped> {
    let keys = &shared.config.keys;
    let mut request = CheckpointRequest {
        start: keys.start.0.clone(),
        end: keys.end.as_ref().map(|end| end.0.clone()).unwrap_or_default(),
        replica: peer.replica.0,
        ..CheckpointRequest::default()
    };
    copy.resume(&mut request);
    let late = |_| Stopped::Peer(format!("no answer in {PART_TIMEOUT:?}"));
    let mut client = StorageClient::new(env.network.transport(&peer.node));
    let mut parts = timeout(PART_TIMEOUT, client.checkpoint(request))
        .await
        .map_err(late)??
        .into_inner();
    copy.read_list()?;
    while !copy.is_complete() {
        let part = timeout(PART_TIMEOUT, parts.message()).await.map_err(late)??;
        let part = part.ok_or_else(|| Stopped::Peer("it ended the copy early".to_owned()))?;
        if let Some(first) = copy.take(part)? {
            let checked = check_beginning(shared, history, trimmed, first).await;
            checked.inspect_err(|_| copy.drop_first())?;
        }
        copy.read_list()?;
        let (at, size) = copy.bytes();
        show_progress(shared, (at, size));
        shared.set_restore_status(Some(format!(
            "copied {at} of {size} bytes of {peer}'s checkpoint"
        )));
        env.reached("storage: partly copied").await;
    }
    Ok(())
}

fn show_progress(shared: &Shared, (at, size): (u64, u64)) {
    shared.figures.copied_bytes.store(at, Ordering::Relaxed);
    shared.figures.copy_bytes.store(size, Ordering::Relaxed);
}

/// Checks the header as soon as it has arrived, so that a useless checkpoint is not copied
/// completely.
async fn check_beginning(
    shared: &Shared,
    history: &JournalHistory,
    trimmed: TrimmedStream,
    first: Arc<dyn File>,
) -> Result<(), Stopped> {
    match Reader::open(first) {
        // The header may still be incomplete. It is checked again at the end.
        Err(CheckpointFault::Corrupt { .. }) => Ok(()),
        Err(other) => Err(other.into()),
        Ok((header, _)) => check_use(shared, history, trimmed, &header).await,
    }
}

/// Checks that the checkpoint is for this node and that the journal continues from it.
async fn check_use(
    shared: &Shared,
    history: &JournalHistory,
    trimmed: TrimmedStream,
    header: &Header,
) -> Result<(), Stopped> {
    check_header(header, shared.checkpoints.cluster, &shared.checkpoints.keys)?;
    check_reach(lsn_of(header, trimmed.stream), trimmed)?;
    match history.check(&header.progress, &shared.owners.map()).await {
        HistoryMatch::Matches => Ok(()),
        HistoryMatch::Differs(stream) => Err(Stopped::Peer(format!(
            "its checkpoint holds entries of stream {stream} that the journal does not have: it followed another one"
        ))),
        HistoryMatch::Unknown(stream) => Err(Stopped::Peer(format!(
            "too few journal nodes answer whether they have what its checkpoint holds of stream {stream}"
        ))),
    }
}

fn check_reach(lsn: meridian_types::Lsn, trimmed: TrimmedStream) -> Result<(), Stopped> {
    if lsn >= trimmed.base.lsn {
        return Ok(());
    }
    Err(Stopped::Peer(format!(
        "its checkpoint holds stream {} up to {lsn} only, the journal was trimmed up to {}",
        trimmed.stream, trimmed.base
    )))
}

/// Verifies a complete copy and makes it the node's own checkpoint.
async fn finish(
    shared: &Shared,
    history: &JournalHistory,
    trimmed: TrimmedStream,
    copy: &mut Received<'_>,
) -> Result<Arc<Checkpoint>, Stopped> {
    let checkpoints = &shared.checkpoints;
    copy.sync().inspect_err(|_| copy.drop_all())?;
    sleep(checkpoints.files.delay()).await;
    let file: Arc<dyn File> = checkpoints.files.open(COPY)?.into();
    let told =
        |at, size| shared.set_restore_status(Some(format!("checked {at} of {size} bytes of the copy")));
    let verified = checkpoints.verify(file, copy_name, throttle(shared), told).await;
    let checkpoint = verified.inspect_err(|_| copy.drop_all())?;
    let checked = check_use(shared, history, trimmed, &checkpoint.header).await;
    checked.inspect_err(|_| copy.drop_first())?;
    let installed = checkpoints.install_copy(checkpoint, &shared.figures);
    installed.inspect_err(|_| copy.drop_all())?;
    let own = checkpoints.verified();
    own.ok_or_else(|| Stopped::Peer("its checkpoint cannot be used".to_owned()))
}
