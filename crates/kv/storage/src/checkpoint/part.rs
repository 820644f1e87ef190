//! Verifies the files of a checkpoint, and remembers what merges and copies need to know of them.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use meridian_files::{File, read_exact_at};
use meridian_protocol::deletions::RangeDeletion;
use meridian_types::{Key, KeyRange, Timestamp};
use tokio::time::{Instant, sleep};

use super::format::{self, Content, FRAME_BYTES};
use super::key_sample::KeySample;
use super::reader::Counts;
use super::{Checkpoint, CheckpointId, Checkpoints, Header, Listed, Next, Reader, Throttle, check_header};
use crate::error::CheckpointFault;

/// A verified file with versions. It never changes.
pub(crate) struct Part {
    pub header: Header,
    /// Versions that newer ones hide at this timestamp may be missing.
    pub horizon: Timestamp,
    /// Stays readable when the file is removed.
    pub file: Arc<dyn File>,
    pub size: u64,
    pub counts: Counts,
    /// The lowest timestamp of its versions, if it has any.
    pub earliest: Option<Timestamp>,
    pub sample: KeySample,
    pub deletions: Vec<RangeDeletion>,
    /// Its frames of versions, in order.
    pub frames: Vec<Frame>,
}

/// Where a frame of versions is.
pub(crate) struct Frame {
    /// The key of its first version.
    pub first: Key,
    pub at: u64,
    /// With its length and crc.
    pub bytes: usize,
    pub crc: u32,
    pub versions: u64,
}

impl Part {
    pub fn listed(&self) -> Listed {
        Listed {
            id: self.header.id,
            size: self.size,
        }
    }

    /// About its size without compression.
    pub fn plain_size(&self) -> u64 {
        self.size
            .max(self.counts.newest_bytes + self.counts.superseded_bytes)
    }

    /// About what so many bytes of its versions take in the file, which may be compressed.
    pub fn stored(&self, bytes: u64) -> u64 {
        let plain = self.plain_size();
        (u128::from(bytes) * u128::from(self.size) / u128::from(plain.max(1))) as u64
    }

    /// The bytes of a frame, if they are still those that were verified.
    pub fn read(&self, frame: &Frame) -> Result<Bytes, CheckpointFault> {
        let bytes = read_exact_at(&*self.file, frame.at, frame.bytes)?;
        let is_intact = bytes
            .split_first_chunk::<FRAME_BYTES>()
            .is_some_and(|(start, body)| {
                format::frame_start(*start) == Some((body.len(), frame.crc))
                    && format::body_crc(body) == frame.crc
            });
        is_intact.then_some(bytes).ok_or(CheckpointFault::Corrupt {
            at: frame.at,
            what: "a frame's crc is wrong",
        })
    }
}

/// The header of a checkpoint, and its other files: none, unless it is a manifest.
pub(crate) fn read_list(file: Arc<dyn File>) -> Result<(Header, Vec<Listed>), CheckpointFault> {
    let corrupt = |what| CheckpointFault::Corrupt { at: 0, what };
    let (header, mut reader) = Reader::open(file)?;
    match header.content {
        Content::Whole | Content::WholeWithDeletions | Content::CompressedWhole => Ok((header, Vec::new())),
        Content::Part | Content::CompressedPart => Err(corrupt("it is only a part of a checkpoint")),
        Content::Manifest => match reader.next()? {
            Next::List(listed) if !listed.is_empty() => match reader.next()? {
                Next::End(_) => Ok((header, listed)),
                _ => Err(corrupt("it has several lists")),
            },
            _ => Err(corrupt("it lists no parts")),
        },
    }
}

impl Checkpoints {
    /// Verifies a checkpoint, which must hold `keys`, by reading it completely. `name_of` names its
    /// parts, and `told` learns how many of how many bytes are done.
    pub async fn verify(
        &self,
        keys: &KeyRange,
        file: Arc<dyn File>,
        name_of: fn(CheckpointId) -> String,
        mut throttle: Throttle,
        mut told: impl FnMut(u64, u64) + Send,
    ) -> Result<Checkpoint, CheckpointFault> {
        let (header, listed) = read_list(file.clone())?;
        check_header(&header, self.cluster, keys)?;
        if listed.is_empty() {
            return Ok(Checkpoint::whole(
                self.verify_part(keys, file, &mut throttle, told).await?,
            ));
        }
        let size: u64 = listed.iter().map(|part| part.size).sum();
        let (mut parts, mut done) = (Vec::new(), 0);
        for wanted in listed {
            let name = name_of(wanted.id);
            let wrong = |what: &str| CheckpointFault::Part {
                name: name.clone(),
                what: what.to_owned(),
            };
            let file: Arc<dyn File> = match self.files.open(&name) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(wrong("missing")),
                opened => opened?.into(),
            };
            let verified = self.verify_part(keys, file, &mut throttle, |at, _| told(done + at, size));
            match verified.await {
                Ok(part) if part.listed() == wanted => parts.push(Arc::new(part)),
                Err(CheckpointFault::Io(error)) => return Err(error.into()),
                Err(fault @ CheckpointFault::Corrupt { .. }) => return Err(wrong(&fault.to_string())),
                Ok(_) | Err(_) => return Err(wrong("another one")),
            }
            done += wanted.size;
        }
        let closed = Timestamp::ZERO;
        Ok(Checkpoint {
            header,
            parts,
            closed,
        })
    }

    /// Verifies a file that this process has just written and synced.
    pub(super) async fn read_back(
        &self,
        name: &str,
        throttle: &mut Throttle,
    ) -> Result<Part, CheckpointFault> {
        sleep(self.files.delay()).await;
        let file: Arc<dyn File> = self.files.open(name)?.into();
        self.verify_part(&self.keys, file, throttle, |_, _| {}).await
    }

    pub(super) async fn verify_part(
        &self,
        keys: &KeyRange,
        file: Arc<dyn File>,
        throttle: &mut Throttle,
        mut told: impl FnMut(u64, u64) + Send,
    ) -> Result<Part, CheckpointFault> {
        let (header, mut reader) = Reader::open(file.clone())?;
        check_header(&header, self.cluster, keys)?;
        let (mut deletions, mut frames) = (Vec::new(), Vec::new());
        let mut earliest: Option<Timestamp> = None;
        let mut sample = KeySample::default();
        let footer = loop {
            let began = Instant::now();
            let (at, before) = (reader.at, reader.counts.versions);
            match reader.next()? {
                Next::Deletions(more) => deletions.extend(more),
                Next::Versions(versions) => {
                    for version in versions.iter() {
                        sample.note(version);
                        earliest = Some(earliest.unwrap_or(Timestamp::MAX).min(version.timestamp));
                    }
                    frames.extend(versions.iter().next().map(|first| Frame {
                        first: first.key.into(),
                        at,
                        bytes: usize::try_from(reader.at - at).unwrap_or(usize::MAX),
                        crc: reader.crc,
                        versions: reader.counts.versions - before,
                    }));
                }
                Next::List(_) => {
                    let what = "it is a manifest";
                    return Err(CheckpointFault::Corrupt { at, what });
                }
                Next::End(footer) => break footer,
            }
            told(reader.at, reader.size);
            throttle.pause_after(began.elapsed(), self).await;
        };
        Ok(Part {
            header,
            horizon: footer.horizon,
            file,
            size: reader.size,
            counts: reader.counts,
            earliest,
            sample,
            deletions,
            frames,
        })
    }
}
