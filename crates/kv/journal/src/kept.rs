//! The files `….commits`, in which a node keeps commits that may exist nowhere else (R40). Neither
//! trimming nor the replacement of the disk deletes them.

use std::io;
use std::sync::Arc;

use meridian_rpc::internal::entry::Kind;
use meridian_rpc::internal::{KeptCommit, KeptSpan};
use meridian_types::{Lsn, Position, StreamId};

use crate::config::Config;
use crate::error::StartError;
use crate::files::{File, Files};
use crate::journal::Journal;
use crate::wal::compression::expand;
use crate::wal::format::Body;
use crate::wal::{Scan, Wal};
use crate::{disk, side_file, start};

/// Ends the names of the files.
pub const SUFFIX: &str = ".commits";
const REPLACED_PREFIX: &str = "replaced-";

/// The file for the commits of a disk that has diverged.
pub(crate) fn lost_name(disk: &str) -> String {
    format!("lost-{disk}{SUFFIX}")
}

/// The file for the end of a log that an owner replaces.
pub(crate) fn replaced_name(span: &KeptSpan) -> String {
    let last = span.last.unwrap_or_default();
    format!(
        "{REPLACED_PREFIX}{}-{}-{}-{}{SUFFIX}",
        span.stream,
        last.epoch,
        span.after_lsn + 1,
        last.lsn
    )
}

/// The size of the files with replaced entries among `names`. An operator may delete one meanwhile.
pub(crate) fn replaced_bytes(files: &dyn Files, names: &[String]) -> u64 {
    let replaced = names.iter().filter(|name| name.starts_with(REPLACED_PREFIX));
    replaced
        .filter_map(|name| files.open(name).ok()?.len().ok())
        .sum()
}

/// Copies the commits of the spans to a file. Fails with `Interrupted` if the log has changed.
pub(crate) fn write(journal: &Journal, name: &str, spans: &[KeptSpan]) -> io::Result<()> {
    let batches = spans.iter().flat_map(|span| {
        let last = span.last.map(Position::from).unwrap_or_default();
        let mut after = Lsn(span.after_lsn);
        std::iter::from_fn(move || {
            let entries = match journal.read_to_keep(StreamId(span.stream), after, last) {
                Ok(entries) => entries,
                Err(error) => return Some(Err(io::Error::new(io::ErrorKind::Interrupted, error))),
            };
            after = Lsn(entries.last()?.lsn);
            let commits = entries.into_iter().filter(|entry| entry.kind() == Kind::Commit);
            let kept = commits.map(|entry| KeptCommit {
                stream: span.stream,
                is_lost: (span.lost_from_lsn..=span.lost_through_lsn).contains(&entry.lsn),
                entry: Some(entry),
            });
            Some(Ok(kept.collect()))
        })
    });
    side_file::write(journal.files(), name, batches)
}

/// Calls `each` with every commit of such a file.
pub fn read(file: &dyn File, each: impl FnMut(KeptCommit)) -> io::Result<()> {
    side_file::read(file, each)
}

/// Calls `each` with every commit in the write-ahead log of a stopped node, replaced or not. It
/// recovers the log as a start does.
pub fn read_log(files: Arc<dyn Files>, mut each: impl FnMut(KeptCommit)) -> Result<(), StartError> {
    let label = start::label_of(&disk::load_from(&*files)?);
    let _lock = start::lock(&*files)?;
    let mut on_record = |record, _| -> Result<(), String> {
        let (stream, entry) = match record {
            Body::Entry(stream, entry) => (stream, entry),
            Body::Compressed(stream, mut entry) => {
                entry.payload = expand(&entry.payload)?;
                (stream, entry)
            }
            _ => return Ok(()),
        };
        if entry.kind() == Kind::Commit {
            each(KeptCommit {
                stream: stream.0,
                entry: Some(entry),
                is_lost: false,
            });
        }
        Ok(())
    };
    Wal::open(
        files,
        label,
        Config::default().segment_bytes,
        Scan::All,
        &mut on_record,
    )
    .map(drop)
}
