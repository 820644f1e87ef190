//! Errors of a journal node.

use std::io;

use meridian_rpc::ServiceFailure;
use meridian_types::DiskId;

use crate::wal::format::DiskLabel;

/// Why a journal node does not start. Each message names the file and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The directory was never registered.
    #[error(
        "{dir} holds no disk identity: run `meridian init` for a new cluster, or, if this directory \
         replaces a lost disk, `meridian init --replace-lost-disk` with the node's name"
    )]
    NotRegistered {
        /// The directory.
        dir: String,
    },
    /// The directory is already registered.
    #[error("{file} exists: this directory is already registered, and its content would be lost")]
    AlreadyRegistered {
        /// The identity file.
        file: String,
    },
    /// The directory belongs to another node, cluster or disk.
    #[error("{file} belongs to {found}, but this is {expected}: is the right directory mounted?")]
    WrongDisk {
        /// The file with the wrong identity.
        file: String,
        /// The disk that it belongs to.
        found: String,
        /// The disk that the node expects.
        expected: String,
    },
    /// The format of a file is unknown to this program.
    #[error(
        "{file} has format version {found}, this program understands {understood}: run the program that wrote it"
    )]
    UnsupportedFormat {
        /// The file.
        file: String,
        /// The version found.
        found: u32,
        /// The version understood.
        understood: u32,
    },
    /// The kind of a record is unknown to this program.
    #[error("{file} holds a record of unknown kind {kind} at offset {offset}: run the program that wrote it")]
    UnknownRecord {
        /// The file.
        file: String,
        /// The offset in bytes.
        offset: u64,
        /// The kind found.
        kind: u8,
    },
    /// Durable data is missing or damaged.
    #[error(
        "{file} is damaged at offset {offset}: {what}. Durable records are lost on disk {disk:?}. To rebuild this node \
         from the other replicas, stop it and run `meridian init --replace-lost-disk` with its name"
    )]
    Lost {
        /// The file.
        file: String,
        /// The offset in bytes.
        offset: u64,
        /// What is wrong there.
        what: String,
        /// The disk, if known.
        disk: Option<DiskId>,
    },
    /// The disk lacks entries that it has acknowledged.
    #[error(
        "{dir} is an older copy of this node's disk: {what}. It has forgotten its later promises, so it must \
         not vote. If the newer disk still exists, put it back; otherwise replace this one like a lost disk \
         (`meridian init --replace-lost-disk`): it gets a new disk id and is rebuilt from the other replicas"
    )]
    Outdated {
        /// The directory.
        dir: String,
        /// What is missing.
        what: String,
    },
    /// Another process is using the directory.
    #[error("{dir} is in use by another process")]
    Locked {
        /// The directory.
        dir: String,
    },
    /// The operating system returned an error.
    #[error("cannot {action} {file}: {error}")]
    Io {
        /// The attempted operation.
        action: &'static str,
        /// The file.
        file: String,
        /// The error.
        error: io::Error,
    },
    /// The configuration is invalid.
    #[error("configuration: {what}")]
    Config {
        /// What is wrong.
        what: String,
    },
}

impl StartError {
    pub(crate) fn io(action: &'static str, file: &str, error: io::Error) -> Self {
        Self::Io {
            action,
            file: file.to_owned(),
            error,
        }
    }

    pub(crate) fn lost(file: &str, offset: u64, what: impl Into<String>) -> Self {
        Self::Lost {
            file: file.to_owned(),
            offset,
            what: what.into(),
            disk: None,
        }
    }

    /// Names the disk in an error about a loss.
    pub(crate) fn on_disk(mut self, id: DiskId) -> Self {
        if let Self::Lost { disk, .. } = &mut self {
            *disk = Some(id);
        }
        self
    }

    pub(crate) fn wrong_disk(file: String, found: &DiskLabel, expected: &DiskLabel) -> Self {
        let describe = |label: &DiskLabel| {
            format!(
                "disk {} of node {} in cluster {}",
                label.disk, label.node, label.cluster
            )
        };
        Self::WrongDisk {
            file,
            found: describe(found),
            expected: describe(expected),
        }
    }

    pub(crate) fn version(file: &str, found: u32, understood: u32) -> Self {
        Self::UnsupportedFormat {
            file: file.to_owned(),
            found,
            understood,
        }
    }

    /// Whether the disk lost durable data. False if it belongs to another node or cannot be read at
    /// all.
    pub fn is_loss(&self) -> bool {
        matches!(self, Self::Lost { .. } | Self::Outdated { .. })
    }
}

impl From<StartError> for ServiceFailure {
    fn from(error: StartError) -> Self {
        Self {
            role: crate::ROLE,
            what: error.to_string(),
        }
    }
}

/// Why a group of records was not made durable.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The disk is full. Nothing was written; it may succeed later.
    #[error("disk full: {0}")]
    Full(String),
    /// The disk failed. Its content is unknown, so the node must stop.
    #[error("{0}")]
    Failed(String),
}
