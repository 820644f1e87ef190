//! Writes the first checkpoint of a node whose cluster begins with restored data. The checkpoint
//! holds no journal entry, so the node continues with the first one.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use meridian_files::{File, Files, RealFiles};
use meridian_types::{ClusterId, Key, KeyRange, Timestamp};

use super::directory::{CHECKPOINT, MANIFEST};
use super::format::{self, Checksums, Content, Versions};
use super::output::FrameWriter;
use super::{DIRECTORY, Header, Next, PART_BYTES, Reader};
use crate::error::CheckpointFault;
use crate::store::VersionWrite;

/// The name of the file until it is complete. A node that starts leaves it alone.
const UNFINISHED: &str = "restore";

/// The first checkpoint of a storage node, while it is written.
pub struct InitialCheckpoint {
    files: RealFiles,
    out: FrameWriter,
    at: Timestamp,
    versions: u64,
    last: Option<Key>,
}

impl InitialCheckpoint {
    /// Begins the checkpoint of `keys` as of `at` in a storage directory, or continues an
    /// interrupted one. `None` if the node has a checkpoint already. `id` must be unique.
    pub fn open(
        data_dir: &Path,
        cluster: ClusterId,
        keys: KeyRange,
        at: Timestamp,
        id: [u8; 16],
    ) -> io::Result<Option<Self>> {
        let files = RealFiles::new(data_dir.join(DIRECTORY))?;
        let names = files.list()?;
        let exists = |name| names.iter().any(|found| found == name);
        // The node may have stopped while its first manifest replaced its checkpoint.
        if let Some(name) = [CHECKPOINT, MANIFEST].into_iter().find(|name| exists(*name)) {
            let (found, _) = Reader::open(files.open(name)?.into()).map_err(io::Error::other)?;
            super::check_header(&found, cluster, &keys).map_err(io::Error::other)?;
            return Ok(None);
        }
        let file: Arc<dyn File> = match exists(UNFINISHED) {
            true => files.open(UNFINISHED)?.into(),
            false => files.create(UNFINISHED)?.into(),
        };
        let header = Header {
            id,
            cluster,
            keys,
            begun: at,
            progress: BTreeMap::new(),
            content: Content::Whole,
        };
        let (mut end, mut sums, mut versions, mut last) = (0, Checksums::default(), 0, None);
        let note_end =
            |error: &CheckpointFault| tracing::debug!(%error, "an unfinished checkpoint ends here");
        if let Ok((found, mut reader)) = Reader::open(file.clone()).inspect_err(note_end)
            && (Header { id, ..found }) == header
        {
            // The first frame that is torn or missing marks where to continue.
            while let Ok(Next::Versions(frame)) = reader.next().inspect_err(note_end) {
                (end, sums) = (reader.at, reader.sums);
                versions += frame.iter().count() as u64;
                last = frame.iter().last().map(|version| version.key.into());
            }
        }
        file.set_len(end)?;
        let mut out = FrameWriter {
            file,
            at: end,
            synced: 0,
            sums,
        };
        if end == 0 {
            out.frame(format::header(&header))?;
        }
        Ok(Some(Self {
            files,
            out,
            at,
            versions,
            last,
        }))
    }

    /// The last key that an interrupted run has written. Only greater ones may follow.
    pub fn resumes_after(&self) -> Option<&Key> {
        self.last.as_ref()
    }

    /// Adds one version each of further keys, in order.
    pub fn append(&mut self, versions: impl IntoIterator<Item = VersionWrite>) -> io::Result<()> {
        let mut versions = versions.into_iter().peekable();
        while versions.peek().is_some() {
            let mut frame = Versions::with_capacity(PART_BYTES);
            while let Some(write) = versions.next_if(|_| frame.bytes() < PART_BYTES) {
                frame.push(write.borrowed());
            }
            self.versions += frame.count;
            self.out.frame(frame.into_body())?;
        }
        self.out.sync_if_due()
    }

    /// Makes it the node's checkpoint, durably. Returns the number of its keys.
    pub fn finish(mut self) -> io::Result<u64> {
        self.out.finish(self.versions, self.at)?;
        self.files.rename(UNFINISHED, CHECKPOINT)?;
        self.files.sync_dir()?;
        Ok(self.versions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_was_cut_at_any_byte_is_continued_to_the_same_result() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name| dir.path().join(DIRECTORY).join(name);
        let open = || {
            InitialCheckpoint::open(
                dir.path(),
                ClusterId::default(),
                KeyRange::all(),
                Timestamp(9),
                [1; 16],
            )
            .unwrap()
        };
        let write = || {
            let mut checkpoint = open().unwrap();
            let last = checkpoint.resumes_after().cloned().unwrap_or_default();
            for key in ["a", "b", "c"]
                .map(Key::from)
                .into_iter()
                .filter(|key| *key > last)
            {
                let (timestamp, value) = (Timestamp(5), Some("v".into()));
                checkpoint
                    .append([VersionWrite {
                        key,
                        timestamp,
                        value,
                    }])
                    .unwrap();
            }
            assert_eq!(checkpoint.finish().unwrap(), 3);
            std::fs::read(path(CHECKPOINT)).unwrap()
        };
        let whole = write();
        assert!(open().is_none());
        for cut in 0..=whole.len() {
            std::fs::remove_file(path(CHECKPOINT)).unwrap();
            std::fs::write(path(UNFINISHED), &whole[..cut]).unwrap();
            assert_eq!(write(), whole, "cut at {cut}");
        }
    }
}
