//! Reads commits from the files of a journal node or a storage node.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use bytes::Bytes;
use meridian_journal::files::{RealFiles, open_read_only};
use meridian_journal::kept;
use meridian_rpc::internal::{KeptCommit, WriteRecord, WriteSet};
use meridian_rpc::write_set;

use super::Export;
use crate::failure::Failure;

/// One transaction.
pub(super) struct Commit {
    pub(super) timestamp: u64,
    /// False: it may never have been committed, or the cluster may have it.
    pub(super) is_lost: bool,
    pub(super) writes: WriteSet,
}

impl Export {
    fn wants(&self, timestamp: u64) -> bool {
        self.after < Some(timestamp) && self.until.is_none_or(|until| timestamp <= until)
    }
}

/// The chosen commits in the order of their timestamps, each once.
pub(super) fn commits(args: &Export) -> Result<Vec<Commit>, Failure> {
    let path = &args.path;
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    if path.is_file() && name.contains("kept-") {
        return of_checkpoint(args).map_err(unreadable(path));
    }
    let mut found: BTreeMap<(u64, Bytes), (Bytes, bool)> = BTreeMap::new();
    of_journal(args, |commit| {
        if let Some(entry) = commit.entry.filter(|entry| args.wants(entry.timestamp)) {
            let (_, is_lost) = found
                .entry((entry.timestamp, entry.txn))
                .or_insert((entry.payload, false));
            *is_lost |= commit.is_lost;
        }
    })?;
    let commits = found.into_iter().map(|((timestamp, _), (payload, is_lost))| {
        let writes = write_set::decode(payload).map_err(unreadable(path))?;
        Ok(Commit {
            timestamp,
            is_lost,
            writes,
        })
    });
    commits.collect()
}

fn of_journal(args: &Export, mut each: impl FnMut(KeptCommit)) -> Result<(), Failure> {
    let mut read_file = |path: &Path| {
        let read = open_read_only(path).and_then(|file| kept::read(&*file, &mut each));
        read.map_err(unreadable(path))
    };
    if args.path.is_file() && !args.whole_log {
        return read_file(&args.path);
    }
    let inner = args.path.join(meridian_journal::ROLE);
    let dir = if inner.is_dir() { &inner } else { &args.path };
    let listed = fs::read_dir(dir).and_then(|entries| {
        entries
            .map(|entry| Ok(entry?.path()))
            .collect::<io::Result<Vec<_>>>()
    });
    let mut paths = listed.map_err(unreadable(dir))?;
    let suffix = if args.whole_log { "/IDENTITY" } else { kept::SUFFIX };
    paths.retain(|path| path.to_string_lossy().ends_with(suffix));
    if paths.is_empty() {
        return Err(Failure::failed(format!("{} holds no commits to export", dir.display()))
            .advise("name the data directory of the node that `kv-cli doctor` reports, and read its log if the disk is full"));
    }
    if args.whole_log {
        let files = RealFiles::new(dir).map_err(unreadable(dir))?;
        return kept::read_log(Arc::new(files), each).map_err(unreadable(dir));
    }
    paths.iter().try_for_each(|path| read_file(path))
}

/// A checkpoint knows no transactions, but the versions of one have the same timestamp.
fn of_checkpoint(args: &Export) -> io::Result<Vec<Commit>> {
    let mut found: BTreeMap<u64, WriteSet> = BTreeMap::new();
    meridian_storage::read_kept(open_read_only(&args.path)?.into(), |batch| {
        for deletion in batch
            .deletions
            .into_iter()
            .filter(|of| args.wants(of.timestamp.0))
        {
            found
                .entry(deletion.timestamp.0)
                .or_default()
                .deleted
                .push(deletion.keys.into());
        }
        for version in batch.versions.into_iter().filter(|of| args.wants(of.timestamp.0)) {
            // A slice would keep its whole frame in memory.
            found
                .entry(version.timestamp.0)
                .or_default()
                .writes
                .push(WriteRecord {
                    key: Bytes::copy_from_slice(&version.key.0),
                    value: version.value.as_deref().map(Bytes::copy_from_slice),
                });
        }
    })?;
    let commits = found.into_iter().map(|(timestamp, writes)| Commit {
        timestamp,
        is_lost: false,
        writes,
    });
    Ok(commits.collect())
}

fn unreadable<E: std::fmt::Display>(path: &Path) -> impl Fn(E) -> Failure {
    move |error| Failure::failed(format!("cannot read {}: {error}", path.display()))
}
