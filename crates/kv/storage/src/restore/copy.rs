//! Copies the checkpoint of another storage node in parts. An interrupted copy resumes, unless
//! this node has restarted or its disk was full. After a merge of shards, it copies several.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{fmt, io};

use meridian_files::{File, is_full};
use meridian_rpc::internal::CheckpointRequest;
use meridian_rpc::internal::storage_client::StorageClient;
use meridian_rpc::{Env, KvError};
use meridian_types::KeyRange;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::received::Received;
use super::{PAUSE, RestoreError, StoreRestorer, TrimmedStream, throttle};
use crate::checkpoint::{
    COPY, Checkpoint, Header, Piece, Reader, WriteError, check_header, copy_name, lsn_of, unite,
};
use crate::error::CheckpointFault;
use crate::history::HistoryMatch;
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

impl From<WriteError> for Stopped {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Full(error) | WriteError::Failed(error) => Self::Io(error),
            other => Self::Io(io::Error::other(other.to_string())),
        }
    }
}

/// Where one attempt copies from.
enum Origin {
    Peer(Source),
    /// A peer for each of these parts of the keys.
    Pieces(Vec<KeyRange>),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Peer(peer) => peer.fmt(f),
            Self::Pieces(_) => f.write_str("a replica with a part of the keys"),
        }
    }
}

/// In the order of preference. Pieces come before the peers that may be waiting for them too.
fn origins(shared: &Shared, env: &Env) -> Vec<Origin> {
    let peers = sources::of(&shared.config.keys, shared, env);
    let active = peers.iter().filter(|peer| peer.is_active).count();
    let mut origins = Vec::from_iter(peers.into_iter().map(Origin::Peer));
    let pieces = sources::pieces(shared);
    if !pieces.is_empty()
        && pieces
            .iter()
            .all(|keys| !sources::of(keys, shared, env).is_empty())
    {
        origins.insert(active, Origin::Pieces(pieces));
    }
    origins
}

/// Asks one peer after another, until one has a checkpoint that reaches far enough. The copy
/// becomes this node's own checkpoint. A kept checkpoint comes first in every round, because the
/// journal may regain its entries from a node that was down.
pub(super) async fn kept_or_from_peers(
    restorer: &StoreRestorer,
    trimmed: TrimmedStream,
) -> Result<Arc<Checkpoint>, RestoreError> {
    let StoreRestorer { shared, env, .. } = restorer;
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
        let peers = origins(shared, env);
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
        let copied = match peer {
            Origin::Peer(peer) => from_peer(restorer, peer, trimmed, &mut copy).await,
            Origin::Pieces(pieces) => from_pieces(restorer, pieces, trimmed, &mut copy).await,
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

/// What a copy must be good for.
#[derive(Clone, Copy)]
struct Wanted<'a> {
    keys: &'a KeyRange,
    trimmed: TrimmedStream,
}

/// Completes the copy, and makes it the node's own checkpoint.
async fn from_peer(
    restorer: &StoreRestorer,
    peer: &Source,
    trimmed: TrimmedStream,
    copy: &mut Received<'_>,
) -> Result<Arc<Checkpoint>, Stopped> {
    let (shared, keys) = (&restorer.shared, &restorer.shared.config.keys);
    let checkpoint = fetch(restorer, peer, Wanted { keys, trimmed }, copy).await?;
    let installed = shared.checkpoints.install_copy(checkpoint, &shared.figures);
    installed.inspect_err(|_| copy.drop_all())?;
    own(shared)
}

/// Copies each piece from the first peer that sends it, and makes their union the node's own
/// checkpoint. Merged shards are small, so an interrupted attempt starts over.
async fn from_pieces(
    restorer: &StoreRestorer,
    pieces: &[KeyRange],
    trimmed: TrimmedStream,
    copy: &mut Received<'_>,
) -> Result<Arc<Checkpoint>, Stopped> {
    let StoreRestorer { shared, env, history } = restorer;
    let mut copied: Vec<Piece> = Vec::new();
    copy.drop_all();
    for keys in pieces {
        let mut fetched = Err(Stopped::Peer("none is left".to_owned()));
        for peer in sources::of(keys, shared, env) {
            fetched = fetch(restorer, &peer, Wanted { keys, trimmed }, copy).await;
            // The files stay readable.
            copy.drop_all();
            if !matches!(fetched, Err(Stopped::Peer(_))) {
                break;
            }
        }
        let checkpoint = fetched?;
        if checkpoint.parts.iter().any(|part| part.header.keys != *keys) {
            return Err(Stopped::Peer("it sent further keys".to_owned()));
        }
        copied.push((keys.clone(), checkpoint));
    }
    shared.set_restore_status(Some(format!("uniting {} checkpoints", copied.len())));
    match unite(shared, env, history, &copied, throttle(shared)).await? {
        true => own(shared),
        false => Err(Stopped::Peer(
            "the journal does not deliver the entries after its checkpoint".to_owned(),
        )),
    }
}

fn own(shared: &Shared) -> Result<Arc<Checkpoint>, Stopped> {
    let own = shared.checkpoints.verified();
    own.ok_or_else(|| Stopped::Peer("its checkpoint cannot be used".to_owned()))
}

/// Copies the missing parts from one peer, and verifies the copy.
async fn fetch(
    restorer: &StoreRestorer,
    peer: &Source,
    wanted: Wanted<'_>,
    copy: &mut Received<'_>,
) -> Result<Checkpoint, Stopped> {
    let (StoreRestorer { shared, env, .. }, keys) = (restorer, wanted.keys);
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
            let checked = check_beginning(restorer, wanted, first).await;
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
    verify(restorer, wanted, copy).await
}

fn show_progress(shared: &Shared, (at, size): (u64, u64)) {
    shared.figures.copied_bytes.store(at, Ordering::Relaxed);
    shared.figures.copy_bytes.store(size, Ordering::Relaxed);
}

/// Checks the header as soon as it has arrived, so that a useless checkpoint is not copied
/// completely.
async fn check_beginning(
    restorer: &StoreRestorer,
    wanted: Wanted<'_>,
    first: Arc<dyn File>,
) -> Result<(), Stopped> {
    match Reader::open(first) {
        // The header may still be incomplete. It is checked again at the end.
        Err(CheckpointFault::Corrupt { .. }) => Ok(()),
        Err(other) => Err(other.into()),
        Ok((header, _)) => check_use(restorer, wanted, &header).await,
    }
}

/// Checks that the checkpoint is for this node and that the journal continues from it.
async fn check_use(restorer: &StoreRestorer, wanted: Wanted<'_>, header: &Header) -> Result<(), Stopped> {
    let (StoreRestorer { shared, history, .. }, Wanted { keys, trimmed }) = (restorer, wanted);
    check_header(header, shared.checkpoints.cluster, keys)?;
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

/// Verifies a complete copy.
async fn verify(
    restorer: &StoreRestorer,
    wanted: Wanted<'_>,
    copy: &mut Received<'_>,
) -> Result<Checkpoint, Stopped> {
    let (shared, checkpoints) = (&*restorer.shared, &restorer.shared.checkpoints);
    copy.sync().inspect_err(|_| copy.drop_all())?;
    sleep(checkpoints.files.delay()).await;
    let file: Arc<dyn File> = checkpoints.files.open(COPY)?.into();
    let told =
        |at, size| shared.set_restore_status(Some(format!("checked {at} of {size} bytes of the copy")));
    let verified = checkpoints
        .verify(wanted.keys, file, copy_name, throttle(shared), told)
        .await;
    let checkpoint = verified.inspect_err(|_| copy.drop_all())?;
    let checked = check_use(restorer, wanted, &checkpoint.header).await;
    checked.inspect_err(|_| copy.drop_first())?;
    Ok(checkpoint)
}
