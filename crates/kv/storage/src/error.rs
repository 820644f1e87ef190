//! Errors of a storage node.

use std::io;
use std::path::PathBuf;

use meridian_types::{ClusterId, Position, StreamId};

use crate::store::Engine;

/// All else must stay: `checkpoint` and `replicas` may hold the only copy of their keys.
const ENGINE_FILES: &str = "the engine's files (`fjall`, or sled's `db`, `conf`, `blobs` and `snap.*`)";

/// Why the store cannot be used. No message advises to delete anything: the journal is trimmed, so
/// a store and its checkpoint may be the only copy.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The disk fails, or the cause is unknown. The data may be intact.
    #[error(
        "the versions in {} cannot be read or written: {what}. Check that the disk is healthy and has room, \
         then start the node again: it continues with what it has",
        .dir.display()
    )]
    Unusable {
        /// The store's directory.
        dir: PathBuf,
        /// What the store reported.
        what: String,
    },
    /// The engine takes no more writes, usually because the disk was full. The data is intact.
    #[error(
        "the store in {} takes no writes until it is opened again: {what}. If that recurs, check that the \
         disk has room and is healthy",
        .dir.display()
    )]
    Interrupted {
        /// The store's directory.
        dir: PathBuf,
        /// What the store reported.
        what: String,
    },
    /// The data on disk is damaged. The next start moves it aside.
    #[error(
        "the versions in {} are damaged: {what}. Start the node again: it moves the damaged files aside and \
         restores its store from its checkpoint and the journal",
        .dir.display()
    )]
    Damaged {
        /// The store's directory.
        dir: PathBuf,
        /// What the store reported.
        what: String,
    },
    /// The format is unknown to this program.
    #[error(
        "the versions in {} have format {found}, this node understands {ours}. Nothing was changed: start \
         the version of Meridian that wrote them, or move only {ENGINE_FILES} elsewhere and start this \
         one: it restores its store from the checkpoint and the journal",
        .dir.display()
    )]
    UnknownFormat {
        /// The store's directory.
        dir: PathBuf,
        /// What was found there.
        found: String,
        /// The version that this program understands.
        ours: u32,
    },
    /// The files belong to another engine than the configured one.
    #[error(
        "the versions in {} are kept by {found}, the configuration asks for {wanted}. Nothing was changed: \
         set `engine = \"{found}\"` in [node.settings.storage] to continue with them, or move only \
         {ENGINE_FILES} elsewhere: {wanted} is then filled from the checkpoint and the journal",
        .dir.display()
    )]
    OtherEngine {
        /// The store's directory.
        dir: PathBuf,
        /// The engine whose files were found.
        found: Engine,
        /// The configured engine.
        wanted: Engine,
    },
    /// It belongs to another cluster.
    #[error(
        "the versions in {} belong to cluster {found}, not to {ours}. Nothing was changed: mount this node's \
         own directory. If it has none yet, move everything in this one elsewhere: the node is then filled \
         from the journal or by another storage node",
        .dir.display()
    )]
    OtherCluster {
        /// The store's directory.
        dir: PathBuf,
        /// What was found there.
        found: String,
        /// The cluster of this node.
        ours: ClusterId,
    },
    /// The store was filled without some of the keys that the node should hold.
    #[error(
        "{} was filled with keys {found} only, but the node must hold {wanted} now. Nothing was changed: \
         configure the previous keys, or, if another storage node holds all of the new ones, move everything \
         in the directory elsewhere: the node is then filled by that one",
        .dir.display()
    )]
    MissingKeys {
        /// The store's directory.
        dir: PathBuf,
        /// The keys that it holds.
        found: String,
        /// The keys that it should hold.
        wanted: String,
    },
    /// The store is damaged, and was not moved aside because there are too many such stores
    /// already.
    #[error(
        "the versions in {} are damaged: {why}. {count} damaged stores were already moved aside there: check \
         whether the disk is healthy, move the directories `aside-*` elsewhere, and start the node again",
        .dir.display()
    )]
    AsideAgain {
        /// The store's directory.
        dir: PathBuf,
        /// What is wrong with this one.
        why: String,
        /// The number of stores that were moved aside.
        count: usize,
    },
    /// The data that a fork began with cannot be read.
    #[error("the fork cannot read its past: {0}")]
    Base(String),
    /// Another process has the store open.
    #[error("the versions in {} are in use by another process", .dir.display())]
    Locked {
        /// The store's directory.
        dir: PathBuf,
    },
}

/// Why an event of a feed could not be applied.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FeedFault {
    /// The feed has a gap, an entry out of order, or an unreadable entry. Nothing of the event was
    /// applied; another journal node, or the same one later, may send a correct feed.
    #[error("feed broken: {0}")]
    Broken(String),
    /// I6: a committed write is at or below a timestamp through which its range was closed. Reads
    /// may have been answered without it, so this node must stop answering.
    #[error("I6 violated: {0}")]
    Violation(String),
    /// The journal no longer has the entries that this node needs next.
    #[error("stream {stream} was trimmed up to {base}")]
    Trimmed {
        /// The stream.
        stream: StreamId,
        /// The last trimmed entry.
        base: Position,
    },
}

/// Why a checkpoint cannot be used. The node ignores it and writes a new one.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckpointFault {
    /// The file is damaged.
    #[error("corrupt at byte {at}: {what}")]
    Corrupt {
        /// The position of the damage.
        at: u64,
        /// What is wrong there.
        what: &'static str,
    },
    /// The format is unknown to this program.
    #[error("its format is {found}, this node understands {}", crate::checkpoint::FORMAT)]
    UnknownFormat {
        /// What was found.
        found: u32,
    },
    /// It belongs to another cluster.
    #[error("it belongs to cluster {found}, this node to {ours}")]
    OtherCluster {
        /// What was found.
        found: ClusterId,
        /// The cluster of this node.
        ours: ClusterId,
    },
    /// Some of the keys that the node is to hold are not in it.
    #[error("it holds keys {found} only, the node must hold {wanted}")]
    MissingKeys {
        /// The keys that it holds.
        found: String,
        /// The keys that it should hold.
        wanted: String,
    },
    /// A part that the manifest lists is missing, damaged, or another one.
    #[error("incomplete: its file {name} is {what}")]
    Part {
        /// The name of the file.
        name: String,
        /// What is wrong with it.
        what: String,
    },
    /// The file cannot be read.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl CheckpointFault {
    /// Whether another cluster or another version of Meridian may still need the checkpoint.
    pub fn is_foreign(&self) -> bool {
        matches!(self, Self::OtherCluster { .. } | Self::UnknownFormat { .. })
    }
}
