//! Reads a checkpoint and checks everything that it reads.

use std::cmp::Reverse;
use std::sync::Arc;

use bytes::Bytes;
use meridian_files::{File, read_exact_at};
use meridian_protocol::deletions::RangeDeletion;
use meridian_types::{Key, Timestamp};

use super::format::{self, Body, Checksums, EncodedVersions, FRAME_BYTES, Footer, Header, Unreadable};
use crate::error::CheckpointFault;

/// Reads a file frame by frame.
pub(crate) struct Reader {
    file: Arc<dyn File>,
    /// The size of the file.
    size: u64,
    at: u64,
    sums: Checksums,
    versions: u64,
    keys: u64,
    has_deletions: bool,
    /// The last version read.
    last: Option<(Key, Timestamp)>,
}

/// The next part of a file.
pub(crate) enum Next {
    /// They come before the versions.
    Deletions(Vec<RangeDeletion>),
    Versions(EncodedVersions),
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
            versions: 0,
            keys: 0,
            has_deletions: false,
            last: None,
        };
        let (body, crc) = reader.frame()?;
        reader.sums.add(crc);
        match body {
            Body::Header(header) => {
                reader.has_deletions = header.has_deletions;
                Ok((header, reader))
            }
            _ => Err(reader.corrupt("it does not begin with a header")),
        }
    }

    /// The number of bytes read so far.
    pub fn at(&self) -> u64 {
        self.at
    }

    /// The size of the file.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The number of different keys read so far.
    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// The checksums of the frames read so far.
    pub fn sums(&self) -> Checksums {
        self.sums
    }

    /// Reads the next frame. Do not call it again after the end.
    pub fn next(&mut self) -> Result<Next, CheckpointFault> {
        let (body, crc) = self.frame()?;
        match body {
            Body::Header(_) => Err(self.corrupt("a second header")),
            Body::Deletions(deletions) if self.has_deletions && self.versions == 0 => {
                self.sums.add(crc);
                Ok(Next::Deletions(deletions))
            }
            Body::Deletions(_) => Err(self.corrupt("deletions that do not follow the header")),
            Body::Versions(versions) => {
                self.sums.add(crc);
                self.take(&versions)?;
                Ok(Next::Versions(versions))
            }
            Body::Footer(footer) => self.end(footer).map(Next::End),
        }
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
            self.keys += u64::from(last.is_none_or(|(key, _)| key != version.key));
            last = next;
            self.versions += 1;
        }
        self.last = last.map(|(key, Reverse(timestamp))| (key.into(), timestamp));
        Ok(())
    }

    fn end(&self, footer: Footer) -> Result<Footer, CheckpointFault> {
        let found = (self.sums.frames, self.sums.sums, self.versions);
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
        match format::decode(&body) {
            Ok(body) => Ok((body, crc)),
            Err(Unreadable::Format(found)) => Err(CheckpointFault::UnknownFormat { found }),
            Err(Unreadable::Corrupt(what)) => Err(self.corrupt(what)),
        }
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
