//! Reads a file of a checkpoint and checks everything that it reads.

use std::cmp::Reverse;
use std::sync::Arc;

use bytes::Bytes;
use meridian_files::{File, read_exact_at};
use meridian_protocol::deletions::RangeDeletion;
use meridian_types::{Key, Timestamp};

use super::format::{self, Body, Checksums, Content, EncodedVersions, FRAME_BYTES, Footer, Header, Listed};
use crate::error::CheckpointFault;

/// Reads a file frame by frame.
pub(crate) struct Reader {
    file: Arc<dyn File>,
    /// The size of the file.
    pub size: u64,
    /// The number of bytes read so far.
    pub at: u64,
    /// The checksums of the frames read so far.
    pub sums: Checksums,
    /// The crc of the last frame.
    pub crc: u32,
    /// The versions read so far.
    pub counts: Counts,
    content: Content,
    /// The last version read.
    last: Option<(Key, Timestamp)>,
}

/// What the versions of a file consist of.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub versions: u64,
    /// The number of different keys.
    pub keys: u64,
    /// The bytes of the newest version of each key.
    pub newest_bytes: u64,
    /// The bytes of the other versions.
    pub superseded_bytes: u64,
    /// The number of keys whose newest version is a tombstone.
    pub tombstones: u64,
    /// The highest timestamp.
    pub latest: Timestamp,
}

/// The next frame of a file.
pub(crate) enum Next {
    /// They come before the versions.
    Deletions(Vec<RangeDeletion>),
    Versions(EncodedVersions),
    /// Only in a manifest.
    List(Vec<Listed>),
    /// The end. The whole file is intact.
    End(Footer),
}

impl Reader {
    /// Reads the header.
    pub fn open(file: Arc<dyn File>) -> Result<(Header, Self), CheckpointFault> {
        let size = file.len()?;
        let mut reader = Self {
            file,
            size,
            at: 0,
            sums: Checksums::default(),
            crc: 0,
            counts: Counts::default(),
            content: Content::Whole,
            last: None,
        };
        let (body, crc) = reader.frame()?;
        reader.sums.add(crc);
        match body {
            Body::Header(header) => {
                reader.content = header.content;
                Ok((header, reader))
            }
            _ => Err(reader.corrupt("it does not begin with a header")),
        }
    }

    /// Reads the next frame. Do not call it again after the end.
    pub fn next(&mut self) -> Result<Next, CheckpointFault> {
        let (body, crc) = self.frame()?;
        self.crc = crc;
        let may_delete = !matches!(self.content, Content::Whole | Content::Manifest);
        let is_manifest = self.content == Content::Manifest;
        let next = match body {
            Body::Header(_) => return Err(self.corrupt("a second header")),
            Body::Deletions(deletions) if may_delete && self.counts.versions == 0 => {
                Next::Deletions(deletions)
            }
            Body::Deletions(_) => return Err(self.corrupt("deletions that do not follow the header")),
            Body::Versions(versions) if !is_manifest => {
                self.take(&versions)?;
                Next::Versions(versions)
            }
            Body::List(parts) if is_manifest => Next::List(parts),
            Body::Versions(_) | Body::List(_) => return Err(self.corrupt("a frame of another format")),
            Body::Footer(footer) => return self.end(footer).map(Next::End),
        };
        self.sums.add(crc);
        Ok(next)
    }

    fn take(&mut self, versions: &EncodedVersions) -> Result<(), CheckpointFault> {
        let mut last = self
            .last
            .as_ref()
            .map(|(key, timestamp)| (key.as_ref(), Reverse(*timestamp)));
        for version in versions.iter() {
            let next = Some((version.key, Reverse(version.timestamp)));
            if next <= last {
                return Err(self.corrupt("its versions are out of order"));
            }
            let counts = &mut self.counts;
            if last.is_none_or(|(key, _)| key != version.key) {
                counts.keys += 1;
                counts.newest_bytes += format::version_bytes(version);
                counts.tombstones += u64::from(version.value.is_none());
                counts.latest = counts.latest.max(version.timestamp);
            } else {
                counts.superseded_bytes += format::version_bytes(version);
            }
            counts.versions += 1;
            last = next;
        }
        self.last = last.map(|(key, Reverse(timestamp))| (key.into(), timestamp));
        Ok(())
    }

    fn end(&self, footer: Footer) -> Result<Footer, CheckpointFault> {
        let found = (self.sums.frames, self.sums.sums, self.counts.versions);
        if found != (footer.frames, footer.sums, footer.versions) {
            return Err(self.corrupt("its footer does not match its content"));
        }
        if self.at != self.size {
            return Err(self.corrupt("data follows its footer"));
        }
        Ok(footer)
    }

    fn frame(&mut self) -> Result<(Body, u32), CheckpointFault> {
        let start = self.exactly(FRAME_BYTES)?;
        let start = start.as_ref().try_into().ok().and_then(format::frame_start);
        let (length, crc) = start.ok_or_else(|| self.corrupt("a frame of an impossible length"))?;
        let body = self.exactly(length)?;
        if format::body_crc(&body) != crc {
            return Err(self.corrupt("a frame's crc is wrong"));
        }
        Ok((format::decode(&body, self.at)?, crc))
    }

    fn exactly(&mut self, length: usize) -> Result<Bytes, CheckpointFault> {
        let end = self.at + length as u64;
        if end > self.size {
            return Err(self.corrupt("it ends in the middle"));
        }
        let bytes = read_exact_at(&*self.file, self.at, length)?;
        self.at = end;
        Ok(bytes)
    }

    fn corrupt(&self, what: &'static str) -> CheckpointFault {
        CheckpointFault::Corrupt { at: self.at, what }
    }
}
