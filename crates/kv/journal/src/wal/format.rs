//! The binary format of a segment: its header and its records.
//!
//! ```text
//! segment  = header (512 bytes) record* rest
//! record   = length u32 | crc u32 | previous crc u32 | group u32 | kind u8 | [tag] | fields     (little endian)
//! ```
//! `length` counts the bytes after `crc`; 0 marks the end. `crc` (CRC-32C) covers the length and
//! everything after the crc.
//!
//! Each record repeats the crc of the previous one, across segments too. This way, stale bytes
//! behind a torn record are never read as its continuation.
//!
//! `group` is the offset of the first record that was written and synced together with this one.
//! Everything before that offset was durable when this record was written.
//!
//! In a new file the rest is zeros (format 1). Earlier releases also recycled files (format 2),
//! where it includes valid records of earlier segments. There the header and each record have a
//! [`Tag`], which the highest bit of the kind announces. Such segments are only read.

use bytes::{BufMut, Bytes, BytesMut};
use meridian_rpc::internal::Entry;
use meridian_types::{ClusterId, DiskId, Epoch, LogBase, NodeName, Position, StreamId, Timestamp};

/// The version of the segment format. docs/storage.md lists which program reads which version.
pub const SEGMENT_FORMAT: u32 = 2;
/// The version of a file without a tag.
const UNTAGGED_FORMAT: u32 = 1;
/// The length of a segment's header.
pub const HEADER_BYTES: u64 = 512;
const HEADER_LEN: usize = 512;
type Magic = [u8; 8];
const MAGIC: &Magic = b"MRDNWAL\n";
/// The base file has the layout of a segment.
const BASE_MAGIC: &Magic = b"MRDNBAS\n";
/// The length of a record's `length` and `crc`.
pub const FRAME_BYTES: usize = 8;
/// The length of the previous crc, the group and the kind.
const MIN_LENGTH: usize = 9;
const MAX_NAME_BYTES: usize = 255;

const KIND_ENTRY: u8 = 1;
const KIND_PROMISE: u8 = 2;
const KIND_REJOINED: u8 = 3;
const KIND_BASE: u8 = 4;
const KIND_END: u8 = 5;
const KIND_COMPRESSED: u8 = 6;
/// Set in the kind of a record that has a tag.
const TAGGED: u8 = 0x80;

/// Distinguishes the records of a recycled segment from all that its file held before. It is
/// random, so that no value of a client can imitate a later record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tag(pub [u8; 8]);

/// Names the disk that a file belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskLabel {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeName,
    /// The node's disk.
    pub disk: DiskId,
}

/// The header of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// The disk that the segment belongs to.
    pub label: DiskLabel,
    /// The number of the segment, starting at 1.
    pub number: u64,
    /// The end of the records in the previous segment. They were durable before this header was
    /// written.
    pub previous_end: u64,
    /// The crc of the last record in the previous segment.
    pub previous_crc: u32,
    /// The tag of its records, if the file is recycled.
    pub tag: Option<Tag>,
}

/// Why a header cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HeaderFault {
    /// It is torn, damaged, or no header at all.
    Damaged,
    /// Its format has another version.
    Version(u32),
}

impl Header {
    /// Encodes the header of a segment.
    pub fn encode(&self) -> Bytes {
        self.encode_as(MAGIC)
    }

    /// Encodes the header of a base file that replaces all segments up to `number`. `previous_end`
    /// and `previous_crc` are those that the next segment names.
    pub fn encode_base(&self) -> Bytes {
        self.encode_as(BASE_MAGIC)
    }

    fn encode_as(&self, magic: &Magic) -> Bytes {
        let mut out = BytesMut::with_capacity(HEADER_LEN);
        out.put_slice(magic);
        out.put_u32_le(self.tag.map_or(UNTAGGED_FORMAT, |_| SEGMENT_FORMAT));
        out.put_slice(self.label.cluster.0.as_bytes());
        out.put_slice(self.label.disk.0.as_bytes());
        out.put_u64_le(self.number);
        out.put_u64_le(self.previous_end);
        out.put_u32_le(self.previous_crc);
        let name = self.label.node.0.as_bytes();
        let name = name.get(..MAX_NAME_BYTES).unwrap_or(name);
        out.put_u8(u8::try_from(name.len()).unwrap_or_default());
        out.put_slice(name);
        if let Some(Tag(bytes)) = self.tag {
            out.put_slice(&bytes);
        }
        out.resize(HEADER_LEN - 4, 0);
        let crc = crc32c::crc32c(&out);
        out.put_u32_le(crc);
        out.freeze()
    }

    /// Decodes the header of a segment.
    pub fn decode(bytes: &[u8]) -> Result<Self, HeaderFault> {
        Self::decode_as(bytes, MAGIC)
    }

    /// Decodes the header of a base file.
    pub fn decode_base(bytes: &[u8]) -> Result<Self, HeaderFault> {
        Self::decode_as(bytes, BASE_MAGIC)
    }

    fn decode_as(bytes: &[u8], magic: &Magic) -> Result<Self, HeaderFault> {
        let mut reader = Reader(bytes);
        let damaged = HeaderFault::Damaged;
        if reader.take(magic.len()) != Some(magic) {
            return Err(damaged);
        }
        // Check the version before the crc: another format may store the crc elsewhere.
        let version = reader.u32().ok_or(HeaderFault::Damaged)?;
        if !(UNTAGGED_FORMAT..=SEGMENT_FORMAT).contains(&version) {
            return Err(match Self::has_damaged_version(bytes, magic) {
                true => damaged,
                false => HeaderFault::Version(version),
            });
        }
        let body = bytes.get(..HEADER_LEN - 4).ok_or(HeaderFault::Damaged)?;
        let crc = bytes.get(HEADER_LEN - 4..).and_then(|rest| Reader(rest).u32());
        if crc != Some(crc32c::crc32c(body)) {
            return Err(damaged);
        }
        let mut decoded = || -> Option<Self> {
            let cluster = ClusterId::from_slice(reader.take(16)?)?;
            let disk = DiskId::from_slice(reader.take(16)?)?;
            let (number, previous_end, previous_crc) = (reader.u64()?, reader.u64()?, reader.u32()?);
            let name_len = usize::from(reader.u8()?);
            let node = NodeName(String::from_utf8(reader.take(name_len)?.to_vec()).ok()?);
            Some(Self {
                label: DiskLabel { cluster, node, disk },
                number,
                previous_end,
                previous_crc,
                tag: match version {
                    UNTAGGED_FORMAT => None,
                    _ => Some(reader.tag()?),
                },
            })
        };
        decoded().ok_or(damaged)
    }

    /// Whether only the version's own bytes are damaged: with one of ours, the crc is right. Then
    /// no other program wrote the header, and the error must not suggest one.
    fn has_damaged_version(bytes: &[u8], magic: &Magic) -> bool {
        let rest = bytes.get(MAGIC.len() + 4..HEADER_LEN - 4).unwrap_or_default();
        let crc = bytes.get(HEADER_LEN - 4..).and_then(|rest| Reader(rest).u32());
        let with = |version: u32| [&magic[..], &version.to_le_bytes(), rest].concat();
        (UNTAGGED_FORMAT..=SEGMENT_FORMAT).any(|version| crc == Some(crc32c::crc32c(&with(version))))
    }
}

/// The content of a record.
#[derive(Clone, Debug, PartialEq)]
pub enum Body {
    /// An entry of a stream.
    Entry(StreamId, Entry),
    /// An entry whose payload is compressed. Written from cluster version 14 on.
    Compressed(StreamId, Entry),
    /// The node accepts no append of a lower epoch. Has no owner if an append made the promise.
    Promise(StreamId, Epoch, Option<NodeName>),
    /// The stream was rebuilt on this disk, which replaced a lost one.
    Rejoined(StreamId),
    /// The stream's log begins after this entry. Earlier entries are trimmed, and those that the
    /// disk still holds do not count.
    Base(StreamId, LogBase),
    /// The last record of a base file, with the number of records before it.
    End(u64),
}

impl Body {
    /// The stream that the record belongs to, if any.
    pub fn stream(&self) -> Option<StreamId> {
        match self {
            Self::Entry(stream, _)
            | Self::Compressed(stream, _)
            | Self::Promise(stream, ..)
            | Self::Rejoined(stream)
            | Self::Base(stream, _) => Some(*stream),
            Self::End(_) => None,
        }
    }

    /// The approximate size of the record in bytes.
    pub fn size(&self) -> usize {
        const FIXED: usize = 64;
        match self {
            Self::Entry(_, entry) | Self::Compressed(_, entry) => FIXED + entry.payload.len(),
            Self::Promise(_, _, owner) => FIXED + owner.as_ref().map_or(0, |owner| owner.0.len()),
            Self::Rejoined(_) | Self::Base(..) | Self::End(_) => FIXED,
        }
    }

    /// Appends the fields between the kind and the payload.
    fn put_fields(&self, out: &mut BytesMut) {
        match self {
            Self::Entry(stream, entry) | Self::Compressed(stream, entry) => {
                out.extend_from_slice(&stream.0.to_le_bytes());
                out.extend_from_slice(&entry.epoch.to_le_bytes());
                out.extend_from_slice(&entry.lsn.to_le_bytes());
                out.extend_from_slice(&entry.kind.to_le_bytes());
                out.extend_from_slice(&entry.timestamp.to_le_bytes());
                // The journal checked the length when it accepted the entry: 0 or 16.
                out.extend_from_slice(&[u8::try_from(entry.txn.len()).unwrap_or_default()]);
                out.extend_from_slice(&entry.txn);
            }
            Self::Promise(stream, epoch, owner) => {
                out.put_u64_le(stream.0);
                out.put_u64_le(epoch.0);
                out.put_slice(owner.as_ref().map_or("", |owner| &owner.0).as_bytes());
            }
            Self::Rejoined(stream) => out.put_u64_le(stream.0),
            Self::Base(stream, base) => {
                out.put_u64_le(stream.0);
                out.put_u64_le(base.position.epoch.0);
                out.put_u64_le(base.position.lsn.0);
                out.put_u64_le(base.last_commit.0);
                out.put_u64_le(base.lease_end.0);
            }
            Self::End(records) => out.put_u64_le(*records),
        }
    }

    fn kind(&self) -> u8 {
        match self {
            Self::Entry(..) => KIND_ENTRY,
            Self::Compressed(..) => KIND_COMPRESSED,
            Self::Promise(..) => KIND_PROMISE,
            Self::Rejoined(_) => KIND_REJOINED,
            Self::Base(..) => KIND_BASE,
            Self::End(_) => KIND_END,
        }
    }

    fn payload(&self) -> &Bytes {
        static NONE: Bytes = Bytes::new();
        match self {
            Self::Entry(_, entry) | Self::Compressed(_, entry) => &entry.payload,
            Self::Promise(..) | Self::Rejoined(_) | Self::Base(..) | Self::End(_) => &NONE,
        }
    }
}

/// An encoded record. Its frame and fields are in `out`; the payload follows them in the file.
pub struct Encoded<'a> {
    /// The bytes to write directly after `out`.
    pub payload: &'a Bytes,
    /// The record's crc, which the next record repeats.
    pub crc: u32,
    /// The length of the whole record.
    pub len: u32,
}

/// Appends a record's frame and fields to `out`. Returns `None` if the record is too large for its
/// length field.
pub fn encode<'a>(body: &'a Body, previous_crc: u32, group: u32, out: &mut BytesMut) -> Option<Encoded<'a>> {
    let start = out.len();
    // Unlike the methods of `BufMut`, `extend_from_slice` is inlined.
    out.extend_from_slice(&[0; FRAME_BYTES]);
    out.extend_from_slice(&previous_crc.to_le_bytes());
    out.extend_from_slice(&group.to_le_bytes());
    out.extend_from_slice(&[body.kind()]);
    body.put_fields(out);
    let payload = body.payload();
    let length = out.len() - start - FRAME_BYTES + payload.len();
    let len = u32::try_from(length + FRAME_BYTES).ok()?;
    let length = u32::try_from(length).ok()?.to_le_bytes();
    // With the length in the place of the crc, one pass covers it and the fields.
    out.get_mut(start + 4..start + FRAME_BYTES)?
        .copy_from_slice(&length);
    let crc = crc32c::crc32c_append(crc32c::crc32c(out.get(start + 4..)?), payload);
    out.get_mut(start..start + 4)?.copy_from_slice(&length);
    out.get_mut(start + 4..start + FRAME_BYTES)?
        .copy_from_slice(&crc.to_le_bytes());
    Some(Encoded { payload, crc, len })
}

/// A decoded record.
#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    /// The content. The payload is a slice of the bytes read.
    pub body: Body,
    /// The crc of the record.
    pub crc: u32,
    /// The crc of the previous record.
    pub previous_crc: u32,
    /// The offset of its group in the segment.
    pub group: u32,
    /// The length of the whole record.
    pub len: u32,
}

/// What [`decode`] finds at a position of a segment.
#[derive(Clone, Debug, PartialEq)]
pub enum Decoded {
    /// A record with a correct crc.
    Record(Record),
    /// Nothing is written here.
    End,
    /// The bytes are not a valid record.
    Damaged,
    /// A record with a correct crc, but of a kind that this program does not know.
    UnknownKind(u8),
}

/// Decodes the record at the start of `bytes`.
pub fn decode(bytes: &Bytes) -> Decoded {
    let Some(length) = Reader(bytes).u32() else {
        return Decoded::End;
    };
    if length == 0 {
        return Decoded::End;
    }
    decode_record(bytes, length as usize).unwrap_or(Decoded::Damaged)
}

/// Like [`decode`], in a segment with this tag. What lacks the tag is no record of that segment.
pub(super) fn decode_in(tag: Option<Tag>, bytes: &Bytes) -> Decoded {
    let found = || Reader(bytes.get(FRAME_BYTES + MIN_LENGTH..)?).tag();
    match tag.is_none() || tag == found() {
        true => decode(bytes),
        false => Decoded::End,
    }
}

/// Reads the group field of a possible record at the start of `bytes`, without checking its crc.
pub(super) fn peek_group(bytes: &[u8]) -> Option<usize> {
    let mut reader = Reader(bytes.get(FRAME_BYTES + 4..)?);
    let group = reader.u32()?;
    matches!(
        reader.u8()? & !TAGGED,
        KIND_ENTRY | KIND_COMPRESSED | KIND_PROMISE | KIND_REJOINED | KIND_BASE
    )
    .then_some(group as usize)
}

fn decode_record(bytes: &Bytes, length: usize) -> Option<Decoded> {
    let mut frame = Reader(bytes);
    let length_bytes = frame.take(4)?;
    let crc = frame.u32()?;
    let end = FRAME_BYTES.checked_add(length)?;
    let content = bytes.get(FRAME_BYTES..end)?;
    if length < MIN_LENGTH || crc32c::crc32c_append(crc32c::crc32c(length_bytes), content) != crc {
        return None;
    }
    let mut reader = Reader(content);
    let (previous_crc, group) = (reader.u32()?, reader.u32()?);
    let kind = reader.u8()?;
    if kind & TAGGED != 0 {
        reader.tag()?;
    }
    let body = match kind & !TAGGED {
        form @ (KIND_ENTRY | KIND_COMPRESSED) => {
            let stream = StreamId(reader.u64()?);
            let (epoch, lsn, kind) = (reader.u64()?, reader.u64()?, reader.u32()?.cast_signed());
            let timestamp = reader.u64()?;
            let txn_len = usize::from(reader.u8()?);
            let txn = bytes.slice_ref(reader.take(txn_len)?);
            let payload = bytes.slice_ref(reader.0);
            let entry = Entry {
                epoch,
                lsn,
                kind,
                timestamp,
                txn,
                payload,
            };
            match form {
                KIND_ENTRY => Body::Entry(stream, entry),
                _ => Body::Compressed(stream, entry),
            }
        }
        KIND_PROMISE => {
            let (stream, epoch) = (StreamId(reader.u64()?), Epoch(reader.u64()?));
            let owner = String::from_utf8(reader.0.to_vec()).ok()?;
            Body::Promise(stream, epoch, (!owner.is_empty()).then_some(NodeName(owner)))
        }
        KIND_REJOINED => Body::Rejoined(StreamId(reader.u64()?)),
        KIND_BASE => {
            let stream = StreamId(reader.u64()?);
            let base = LogBase {
                position: Position::new(reader.u64()?, reader.u64()?),
                last_commit: Timestamp(reader.u64()?),
                lease_end: Timestamp(reader.u64()?),
            };
            Body::Base(stream, base)
        }
        KIND_END => Body::End(reader.u64()?),
        _ => return Some(Decoded::UnknownKind(kind)),
    };
    let len = u32::try_from(end).ok()?;
    Some(Decoded::Record(Record {
        body,
        crc,
        previous_crc,
        group,
        len,
    }))
}

/// Reads little-endian numbers from a slice.
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    pub(super) fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (front, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(front)
    }

    fn tag(&mut self) -> Option<Tag> {
        Some(Tag(self.take(size_of::<Tag>())?.try_into().ok()?))
    }

    pub(super) fn u8(&mut self) -> Option<u8> {
        self.take(1)?.first().copied()
    }

    pub(super) fn u32(&mut self) -> Option<u32> {
        Some(u32::from_le_bytes(self.take(4)?.try_into().ok()?))
    }

    pub(super) fn u64(&mut self) -> Option<u64> {
        Some(u64::from_le_bytes(self.take(8)?.try_into().ok()?))
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_flipped_bit_in_the_version_counts_as_damage_not_as_another_format() {
        [None, Some(Tag([6; 8]))].into_iter().for_each(check_versions);
    }

    fn check_versions(tag: Option<Tag>) {
        let header = Header {
            label: DiskLabel {
                cluster: ClusterId(Uuid::from_u128(1)),
                node: NodeName("journal-1".to_owned()),
                disk: DiskId(Uuid::from_u128(2)),
            },
            number: 3,
            previous_end: 4,
            previous_crc: 5,
            tag,
        };
        let good = header.encode();
        assert_eq!(Header::decode(&good), Ok(header));
        for bit in 0..32 {
            let mut hit = good.to_vec();
            hit[MAGIC.len() + bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Header::decode(&hit), Err(HeaderFault::Damaged), "bit {bit}");
        }
        let mut later = good.to_vec();
        later[MAGIC.len()] = 3;
        let crc = crc32c::crc32c(&later[..HEADER_LEN - 4]).to_le_bytes();
        later[HEADER_LEN - 4..].copy_from_slice(&crc);
        assert_eq!(Header::decode(&later), Err(HeaderFault::Version(3)));
    }
}
