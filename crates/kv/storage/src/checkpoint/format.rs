//! The binary format of the files of a checkpoint.
//!
//! ```text
//! file     header frame, frames of versions, footer frame, and nothing after it
//! frame    length (4)  crc32c over the length and the body (4)  body
//! header   1  "MERIDCKP"  format (4)  id (16)  cluster (16)  begun (8)  length of the keys (4)  keys
//!          streams (4)  each: stream (8)  epoch (8)  lsn (8)  last commit (8)
//! deletions 4  each: timestamp (8)  length of the keys (4)  keys
//! versions 2  each: length of the key (4)  key  timestamp (8)  0, or 1  length of the value (4)  value
//! compressed 6  length (4) of a body of versions  that body as a block of LZ4
//! list     5  each: id (16)  size (8)
//! footer   3  frames before it (8)  versions (8)  horizon (8)  crc32c over the crcs of all frames before it (4)
//! ```
//! The format says what the file is: [`Content`]. Frames of deletions precede the versions. Numbers
//! are big-endian. Versions are ordered by key, then from the newest to the oldest. No I/O.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use meridian_protocol::deletions::RangeDeletion;
use meridian_types::limits::{MAX_KEY_BYTES, MAX_LARGE_VALUE_BYTES};
use meridian_types::mutation::PATHS;
use meridian_types::{ClusterId, ClusterVersion, Key, KeyRange, Position, StreamId, Timestamp};

use crate::error::CheckpointFault;
use crate::store::{Progress, VersionRef, VersionWrite, decode_key_range, encode_key_range};

/// The highest version of the format. docs/storage.md lists which program reads which version.
pub(crate) const FORMAT: u32 = Content::CompressedPart as u32;
/// The length of a frame's length and crc, before its body.
pub(crate) const FRAME_BYTES: usize = 8;
/// The longest body, which bounds the memory of a reader. Enough for the positions of 100,000
/// streams.
pub(crate) const MAX_BODY_BYTES: usize = 8 << 20;

/// A shorter body is not worth compressing.
const MIN_COMPRESSED_BYTES: usize = 4 << 10;

const MAGIC: &[u8; 8] = b"MERIDCKP";
const HEADER: u8 = 1;
const VERSIONS: u8 = 2;
const FOOTER: u8 = 3;
const DELETIONS: u8 = 4;
const LIST: u8 = 5;
const COMPRESSED: u8 = 6;
const TOMBSTONE: u8 = 0;
const VALUE: u8 = 1;

/// The unique id of a file. An exact copy has the id of its original.
pub(crate) type CheckpointId = [u8; 16];

/// What a file holds, by its format. Older programs refuse the formats that they would misread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// A whole checkpoint without deletions of key ranges.
    Whole = 1,
    /// A whole checkpoint with them.
    WholeWithDeletions = 2,
    /// Deletions and versions that are a checkpoint only with the other parts. It names no
    /// positions.
    Part = 3,
    /// The list of a checkpoint's parts. A whole checkpoint can be one of them.
    Manifest = 4,
    /// A whole checkpoint that may have deletions and compressed frames.
    CompressedWhole = 5,
    /// A part that may have compressed frames.
    CompressedPart = 6,
}

impl Content {
    /// The format for the same content that compresses it, if all nodes read that.
    pub fn at(self, version: ClusterVersion) -> Self {
        match self {
            _ if version < ClusterVersion::LARGE_DATA => self,
            Self::Whole | Self::WholeWithDeletions | Self::CompressedWhole => Self::CompressedWhole,
            Self::Part | Self::CompressedPart => Self::CompressedPart,
            Self::Manifest => self,
        }
    }

    /// Whether its frames may be compressed.
    pub fn is_compressed(self) -> bool {
        matches!(self, Self::CompressedWhole | Self::CompressedPart)
    }

    /// That of a whole checkpoint with these deletions.
    pub fn whole(deletions: &[RangeDeletion]) -> Self {
        match deletions.is_empty() {
            true => Self::Whole,
            false => Self::WholeWithDeletions,
        }
    }
}

/// A part, as a manifest names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Listed {
    pub id: CheckpointId,
    pub size: u64,
}

/// The header of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub id: CheckpointId,
    pub cluster: ClusterId,
    /// The checkpoint has these keys.
    pub keys: KeyRange,
    /// When the writer began, by its clock.
    pub begun: Timestamp,
    /// The checkpoint contains all entries up to these positions.
    pub progress: BTreeMap<StreamId, Progress>,
    pub content: Content,
}

impl Header {
    /// The header of a new part of this manifest.
    pub fn of_part(&self, id: CheckpointId, version: ClusterVersion) -> Self {
        Self {
            id,
            keys: self.keys.clone(),
            progress: BTreeMap::new(),
            content: Content::Part.at(version),
            ..*self
        }
    }
}

/// The footer of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Footer {
    /// The number of frames before the footer.
    pub frames: u64,
    pub versions: u64,
    /// Reads below this timestamp cannot be answered from the checkpoint.
    pub horizon: Timestamp,
    /// A crc over the crcs of all earlier frames.
    pub sums: u32,
}

/// The content of one frame.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Body {
    Header(Header),
    Deletions(Vec<RangeDeletion>),
    Versions(EncodedVersions),
    List(Vec<Listed>),
    Footer(Footer),
}

/// The running checksum of a file. Writer and reader compute it in the same way.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Checksums {
    pub frames: u64,
    pub sums: u32,
}

impl Checksums {
    /// Adds a frame with this crc.
    pub fn add(&mut self, crc: u32) {
        self.frames += 1;
        self.sums = crc32c::crc32c_append(self.sums, &crc.to_be_bytes());
    }

    /// The footer after these frames.
    pub fn footer(&self, versions: u64, horizon: Timestamp) -> Footer {
        Footer {
            frames: self.frames,
            versions,
            horizon,
            sums: self.sums,
        }
    }
}

/// Encodes a frame, in two parts so that the body is not copied. Returns them with its crc.
pub(crate) fn frame(body: Vec<u8>) -> ([Bytes; 2], u32) {
    let length = u32::try_from(body.len()).unwrap_or(u32::MAX);
    let crc = frame_crc(length, &body);
    let mut start = BytesMut::with_capacity(FRAME_BYTES);
    start.put_u32(length);
    start.put_u32(crc);
    ([start.freeze(), body.into()], crc)
}

/// Decodes the length and the crc before a body. `None` if no body can have this length.
pub(crate) fn frame_start(start: [u8; FRAME_BYTES]) -> Option<(usize, u32)> {
    let [a, b, c, d, e, f, g, h] = start;
    let length = usize::try_from(u32::from_be_bytes([a, b, c, d])).ok()?;
    (1..=MAX_BODY_BYTES)
        .contains(&length)
        .then_some((length, u32::from_be_bytes([e, f, g, h])))
}

/// The crc of a frame with this body.
pub(crate) fn body_crc(body: &[u8]) -> u32 {
    frame_crc(u32::try_from(body.len()).unwrap_or(u32::MAX), body)
}

fn frame_crc(length: u32, body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&length.to_be_bytes()), body)
}

pub(crate) fn header(header: &Header) -> Vec<u8> {
    let keys = encode_key_range(&header.keys);
    let mut body = vec![HEADER];
    body.put_slice(MAGIC);
    body.put_u32(header.content as u32);
    body.put_slice(&header.id);
    body.put_slice(header.cluster.0.as_bytes());
    body.put_u64(header.begun.0);
    put_bytes(&mut body, &keys);
    body.put_u32(u32::try_from(header.progress.len()).unwrap_or(u32::MAX));
    for (stream, progress) in &header.progress {
        let Position { epoch, lsn } = progress.position;
        for number in [stream.0, epoch.0, lsn.0, progress.last_commit.0] {
            body.put_u64(number);
        }
    }
    body
}

/// Encodes the first of these deletions that fit into a frame. Returns their number too.
pub(crate) fn deletions(deletions: &[RangeDeletion], max_bytes: usize) -> (Vec<u8>, usize) {
    let mut body = vec![DELETIONS];
    let mut count = 0;
    for deletion in deletions {
        if count > 0 && body.len() >= max_bytes {
            break;
        }
        body.put_u64(deletion.timestamp.0);
        put_bytes(&mut body, &encode_key_range(&deletion.keys));
        count += 1;
    }
    (body, count)
}

/// The header and the deletions: the bodies with which a file of versions begins.
pub(crate) fn beginning(first: &Header, mut rest: &[RangeDeletion], max_bytes: usize) -> Vec<Vec<u8>> {
    let mut bodies = vec![header(first)];
    while !rest.is_empty() {
        let (body, count) = deletions(rest, max_bytes);
        bodies.push(body);
        rest = rest.get(count..).unwrap_or_default();
    }
    bodies
}

/// A complete manifest.
pub(crate) fn manifest(first: &Header, parts: &[Listed], horizon: Timestamp) -> Bytes {
    let mut list = vec![LIST];
    for part in parts {
        list.put_slice(&part.id);
        list.put_u64(part.size);
    }
    let (mut file, mut sums) = (Vec::new(), Checksums::default());
    for body in [header(first), list] {
        let (bytes, crc) = frame(body);
        sums.add(crc);
        file.extend(bytes);
    }
    file.extend(frame(footer(&sums.footer(0, horizon))).0);
    file.concat().into()
}

/// Gathers versions for one frame. They must be added in order.
#[derive(Debug)]
pub(crate) struct Versions {
    body: Vec<u8>,
    pub count: u64,
}

impl Versions {
    pub fn with_capacity(bytes: usize) -> Self {
        let mut body = Vec::with_capacity(bytes);
        body.push(VERSIONS);
        Self { body, count: 0 }
    }

    pub fn push(&mut self, version: VersionRef<'_>) {
        put_bytes(&mut self.body, version.key);
        self.body.put_u64(version.timestamp.0);
        match version.value {
            None => self.body.put_u8(TOMBSTONE),
            Some(value) => {
                self.body.put_u8(VALUE);
                put_bytes(&mut self.body, value);
            }
        }
        self.count += 1;
    }

    pub fn bytes(&self) -> usize {
        self.body.len()
    }

    /// The bytes that can be added without an allocation.
    pub fn room(&self) -> usize {
        self.body.capacity() - self.body.len()
    }

    /// Frees the room.
    pub fn shrink(&mut self) {
        self.body.shrink_to_fit();
    }

    /// The versions, in the order in which they were added.
    pub fn iter(&self) -> impl Iterator<Item = VersionRef<'_>> {
        let mut rest = Rest(self.body.get(1..).unwrap_or_default());
        std::iter::from_fn(move || rest.version())
    }

    pub fn into_body(self) -> Vec<u8> {
        self.body
    }

    /// The body for a file of this format: compressed, if it may be and that saves an eighth.
    pub fn into_body_for(self, content: Content) -> Vec<u8> {
        let length = self.body.len();
        if !content.is_compressed() || length < MIN_COMPRESSED_BYTES {
            return self.body;
        }
        let block = lz4_flex::block::compress(&self.body);
        if block.len() > length - length / 8 {
            return self.body;
        }
        tracing::trace!(target: PATHS, path = "frame-compressed");
        let mut body = vec![COMPRESSED];
        body.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
        body.put_slice(&block);
        body
    }
}

/// The versions of a frame. They stay encoded, because verifying a file keeps none of them.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct EncodedVersions(Bytes);

impl EncodedVersions {
    /// All versions, in order.
    pub fn iter(&self) -> impl Iterator<Item = VersionRef<'_>> {
        let mut rest = Rest(&self.0);
        // `decode` has seen that each can be read.
        std::iter::from_fn(move || rest.version())
    }

    /// The same as writes, which share the frame's memory.
    pub fn writes(&self) -> impl Iterator<Item = VersionWrite> {
        self.iter().map(|version| VersionWrite {
            key: Key(self.0.slice_ref(version.key)),
            timestamp: version.timestamp,
            value: version.value.map(|value| self.0.slice_ref(value)),
        })
    }
}

pub(crate) fn footer(footer: &Footer) -> Vec<u8> {
    let mut body = vec![FOOTER];
    body.put_u64(footer.frames);
    body.put_u64(footer.versions);
    body.put_u64(footer.horizon.0);
    body.put_u32(footer.sums);
    body
}

/// Decodes a body whose crc is correct. It can still have another format. Faults name byte `at`.
pub(crate) fn decode(body: &Bytes, at: u64) -> Result<Body, CheckpointFault> {
    let corrupt = |what| CheckpointFault::Corrupt { at, what };
    let mut rest = Rest(body);
    let decoded = match rest.u8() {
        Some(HEADER) => return decode_header(rest, at),
        Some(DELETIONS) => decode_deletions(&mut rest).map(Body::Deletions),
        Some(VERSIONS) => skip_versions(&mut rest).map(|()| Body::Versions(EncodedVersions(body.slice(1..)))),
        Some(COMPRESSED) => decompress(&mut rest).map(Body::Versions),
        Some(LIST) => decode_list(&mut rest).map(Body::List),
        Some(FOOTER) => decode_footer(&mut rest).map(Body::Footer),
        _ => None,
    };
    decoded
        .filter(|_| rest.0.is_empty())
        .ok_or_else(|| corrupt("a frame cannot be read"))
}

fn decode_header(mut rest: Rest<'_>, at: u64) -> Result<Body, CheckpointFault> {
    let corrupt = |what| CheckpointFault::Corrupt { at, what };
    if rest.array::<8>().as_ref() != Some(MAGIC) {
        return Err(corrupt("it is not a checkpoint"));
    }
    let content = match rest.u32() {
        Some(1) => Content::Whole,
        Some(2) => Content::WholeWithDeletions,
        Some(3) => Content::Part,
        Some(4) => Content::Manifest,
        Some(5) => Content::CompressedWhole,
        Some(6) => Content::CompressedPart,
        Some(found) => return Err(CheckpointFault::UnknownFormat { found }),
        None => return Err(corrupt("its header is cut")),
    };
    decode_fields(&mut rest, content)
        .filter(|_| rest.0.is_empty())
        .map(Body::Header)
        .ok_or_else(|| corrupt("its header cannot be read"))
}

fn decode_fields(rest: &mut Rest<'_>, content: Content) -> Option<Header> {
    let id = rest.array()?;
    let cluster = ClusterId::from_slice(&rest.array::<16>()?)?;
    let begun = Timestamp(rest.u64()?);
    let keys = decode_key_range(rest.bytes(4 * MAX_KEY_BYTES)?)?;
    let mut progress = BTreeMap::new();
    for _ in 0..rest.u32()? {
        let stream = StreamId(rest.u64()?);
        let position = Position::new(rest.u64()?, rest.u64()?);
        let last_commit = Timestamp(rest.u64()?);
        let before = progress.insert(
            stream,
            Progress {
                position,
                last_commit,
            },
        );
        if before.is_some() {
            return None;
        }
    }
    Some(Header {
        id,
        cluster,
        keys,
        begun,
        progress,
        content,
    })
}

fn decode_deletions(rest: &mut Rest<'_>) -> Option<Vec<RangeDeletion>> {
    let mut deletions = Vec::new();
    while !rest.0.is_empty() {
        deletions.push(RangeDeletion {
            timestamp: Timestamp(rest.u64()?),
            keys: decode_key_range(rest.bytes(4 * MAX_KEY_BYTES)?)?,
        });
    }
    Some(deletions)
}

fn decode_list(rest: &mut Rest<'_>) -> Option<Vec<Listed>> {
    let mut parts = Vec::new();
    while !rest.0.is_empty() {
        parts.push(Listed {
            id: rest.array()?,
            size: rest.u64()?,
        });
    }
    Some(parts)
}

fn decompress(rest: &mut Rest<'_>) -> Option<EncodedVersions> {
    let length = usize::try_from(rest.u32()?).ok()?;
    let block = std::mem::take(&mut rest.0);
    let body = lz4_flex::block::decompress(block, length.min(MAX_BODY_BYTES)).ok()?;
    tracing::trace!(target: PATHS, path = "frame-expanded");
    skip_versions(&mut Rest(body.strip_prefix(&[VERSIONS])?))?;
    (body.len() == length).then(|| EncodedVersions(Bytes::from(body).slice(1..)))
}

fn skip_versions(rest: &mut Rest<'_>) -> Option<()> {
    while !rest.0.is_empty() {
        rest.version()?;
    }
    Some(())
}

fn decode_footer(rest: &mut Rest<'_>) -> Option<Footer> {
    Some(Footer {
        frames: rest.u64()?,
        versions: rest.u64()?,
        horizon: Timestamp(rest.u64()?),
        sums: rest.u32()?,
    })
}

/// The bytes that a version takes in a frame.
pub(crate) fn version_bytes(version: VersionRef<'_>) -> u64 {
    (4 + version.key.len() + 8 + 1 + version.value.map_or(0, |value| 4 + value.len())) as u64
}

fn put_bytes(body: &mut Vec<u8>, bytes: &[u8]) {
    body.put_u32(u32::try_from(bytes.len()).unwrap_or(u32::MAX));
    body.put_slice(bytes);
}

/// The bytes that are not decoded yet.
struct Rest<'a>(&'a [u8]);

impl<'a> Rest<'a> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }

    fn u8(&mut self) -> Option<u8> {
        self.array().map(|[byte]| byte)
    }

    fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_be_bytes)
    }

    fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_be_bytes)
    }

    fn bytes(&mut self, limit: usize) -> Option<&'a [u8]> {
        let length = usize::try_from(self.u32()?).ok()?;
        (length <= limit).then(|| self.0.split_off(..length))?
    }

    fn version(&mut self) -> Option<VersionRef<'a>> {
        Some(VersionRef {
            key: self.bytes(MAX_KEY_BYTES)?,
            timestamp: Timestamp(self.u64()?),
            value: match self.u8()? {
                TOMBSTONE => None,
                VALUE => Some(self.bytes(MAX_LARGE_VALUE_BYTES)?),
                _ => return None,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Rest;

    #[test]
    fn values_of_cluster_version_15_are_read() {
        let mut body = b"\0\0\0\x01k\0\0\0\0\0\0\0\x07\x01\0\x20\0\0".to_vec();
        body.extend_from_slice(&vec![9; 2 << 20]);
        let version = Rest(&body).version().unwrap();
        assert_eq!(version.value.map(<[u8]>::len), Some(2 << 20));
    }
}
