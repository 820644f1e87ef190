//! Writes the frames of a file.

use std::io;
use std::sync::Arc;

use meridian_files::File;
use meridian_protocol::deletions::RangeDeletion;
use meridian_types::Timestamp;

use super::format::{self, Checksums, Content, Versions};
use super::{Checkpoints, Header, PART_BYTES, Part, Throttle, WriteError};
use crate::store::VersionRef;

/// The file is synced after this many bytes, so that the last sync is short.
const SYNC_BYTES: u64 = 8 << 20;

/// Appends frames to a file.
pub(super) struct FrameWriter {
    pub file: Arc<dyn File>,
    pub at: u64,
    pub synced: u64,
    pub sums: Checksums,
}

impl FrameWriter {
    /// Writes what precedes the versions.
    pub fn begin(file: Arc<dyn File>, header: &Header, deletions: &[RangeDeletion]) -> io::Result<Self> {
        let mut out = Self {
            file,
            at: 0,
            synced: 0,
            sums: Checksums::default(),
        };
        for body in format::beginning(header, deletions, PART_BYTES) {
            if body.len() > format::MAX_BODY_BYTES {
                return Err(io::Error::other("too many streams"));
            }
            out.frame(body)?;
        }
        Ok(out)
    }

    pub fn frame(&mut self, body: Vec<u8>) -> io::Result<()> {
        let bytes = (format::FRAME_BYTES + body.len()) as u64;
        let (frame, crc) = format::frame(body);
        self.sums.add(crc);
        self.file.write_all_at(self.at, &frame)?;
        self.at += bytes;
        Ok(())
    }

    pub fn sync_if_due(&mut self) -> io::Result<()> {
        if self.at - self.synced >= SYNC_BYTES {
            self.file.sync_data()?;
            self.synced = self.at;
        }
        Ok(())
    }

    /// Writes the footer, and syncs the file.
    pub fn finish(&mut self, versions: u64, horizon: Timestamp) -> io::Result<()> {
        self.frame(format::footer(&self.sums.footer(versions, horizon)))?;
        self.file.sync_data()
    }
}

/// A new file that takes one version at a time, in order.
pub(super) struct Output<'a> {
    checkpoints: &'a Checkpoints,
    name: &'a str,
    out: FrameWriter,
    content: Content,
    frame: Versions,
    /// The most versions in a frame.
    max_versions: u64,
    versions: u64,
}

impl<'a> Output<'a> {
    pub fn create(
        checkpoints: &'a Checkpoints,
        name: &'a str,
        header: &Header,
        deletions: &[RangeDeletion],
        max_versions: usize,
    ) -> io::Result<Self> {
        Ok(Self {
            checkpoints,
            name,
            out: FrameWriter::begin(checkpoints.create(name)?, header, deletions)?,
            content: header.content,
            frame: Versions::with_capacity(0),
            max_versions: max_versions as u64,
            versions: 0,
        })
    }

    /// Returns whether the version has completed a frame.
    pub fn push(&mut self, version: VersionRef<'_>) -> io::Result<bool> {
        self.frame.push(version);
        self.versions += 1;
        if self.frame.count < self.max_versions && self.frame.bytes() < PART_BYTES {
            return Ok(false);
        }
        self.checkpoints.check_space()?;
        let next = Versions::with_capacity(self.frame.bytes() + self.frame.bytes() / 8);
        self.out
            .frame(std::mem::replace(&mut self.frame, next).into_body_for(self.content))?;
        self.out.sync_if_due()?;
        Ok(true)
    }

    /// Completes the file, syncs it and reads it back.
    pub async fn finish(mut self, horizon: Timestamp, throttle: &mut Throttle) -> Result<Part, WriteError> {
        if self.frame.count > 0 {
            self.out.frame(self.frame.into_body_for(self.content))?;
        }
        self.out.finish(self.versions, horizon)?;
        Ok(self.checkpoints.read_back(self.name, throttle).await?)
    }
}
