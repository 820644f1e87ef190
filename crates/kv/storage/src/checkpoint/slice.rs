//! The bytes of a file as it would be with only some of its keys. Nothing is written for that.
//!
//! ```text
//! part     header  deletions  [a b c] [d e f] [g h i] [j k l] [m n]  footer
//! e..k     header' deletions'           [e f] [g h i] [j]            footer'
//! ```
//! Only the frames at both ends are decoded. The result depends on nothing but the part and the
//! keys, so an interrupted copy continues at a byte.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use meridian_types::KeyRange;

use super::format::{self, Body, Checksums, Content, FRAME_BYTES, Versions};
use super::merged::{Damage, Merged};
use super::{Checkpoint, Header, Listed, PART_BYTES, Part};
use crate::error::CheckpointFault;
use crate::store::encode_key_range;

/// A file on its way to a peer.
pub(super) struct Slice {
    pub file: Listed,
    /// The offset of the next bytes.
    pub at: u64,
    pieces: VecDeque<Piece>,
    /// So many bytes of the first pieces are not wanted.
    skipped: u64,
    /// Taken from the pieces, and not returned yet.
    pending: BytesMut,
}

enum Piece {
    Memory(Bytes),
    /// The frame of a part with this index, as it is on the disk.
    Stored(Arc<Part>, usize),
}

impl Piece {
    fn len(&self) -> u64 {
        match self {
            Self::Memory(bytes) => bytes.len() as u64,
            Self::Stored(part, index) => part.frames[*index].bytes as u64,
        }
    }

    fn read(self) -> Result<Bytes, Damage> {
        match self {
            Self::Memory(bytes) => Ok(bytes),
            Self::Stored(part, index) => {
                let read = part.read(&part.frames[index]);
                read.map_err(|fault| Damage { part, fault })
            }
        }
    }
}

/// The files of a checkpoint with only these keys, beginning with the one named `checkpoint`.
pub(super) fn slices(checkpoint: &Checkpoint, keys: &KeyRange) -> Result<VecDeque<Slice>, Damage> {
    let parts = checkpoint.parts.iter().map(|part| Slice::of(part, keys));
    let mut slices = parts.collect::<Result<VecDeque<_>, _>>()?;
    if checkpoint.header.content == Content::Manifest {
        let header = narrowed(&checkpoint.header, keys);
        let listed: Vec<_> = slices.iter().map(|slice| slice.file).collect();
        let manifest = format::manifest(&header, &listed, checkpoint.horizon());
        slices.push_front(Slice::new(&header, [Piece::Memory(manifest)].into()));
    }
    Ok(slices)
}

/// A file with fewer keys is another file, and has another id.
fn narrowed(header: &Header, keys: &KeyRange) -> Header {
    if keys.includes(&header.keys) {
        return header.clone();
    }
    let sum = crc32c::crc32c_append(crc32c::crc32c(&header.id), &encode_key_range(keys));
    Header {
        id: (u128::from_be_bytes(header.id) ^ u128::from(sum | 1)).to_be_bytes(),
        keys: keys.clone(),
        ..header.clone()
    }
}

fn push_frame(pieces: &mut VecDeque<Piece>, sums: &mut Checksums, body: Vec<u8>) {
    let (frame, crc) = format::frame(body);
    sums.add(crc);
    pieces.extend(frame.map(Piece::Memory));
}

/// The versions of these keys in one frame.
fn versions_within(part: &Arc<Part>, index: usize, keys: &KeyRange) -> Result<Versions, Damage> {
    let body = Piece::Stored(part.clone(), index).read()?.slice(FRAME_BYTES..);
    let (at, what) = (part.frames[index].at, "a frame cannot be read");
    let Ok(Body::Versions(all)) = format::decode(&body, at) else {
        let (part, fault) = (part.clone(), CheckpointFault::Corrupt { at, what });
        return Err(Damage { part, fault });
    };
    let mut wanted = Versions::with_capacity(0);
    for version in all.iter().filter(|version| keys.contains(version.key)) {
        wanted.push(version);
    }
    Ok(wanted)
}

impl Slice {
    fn new(header: &Header, pieces: VecDeque<Piece>) -> Self {
        let (id, size) = (header.id, pieces.iter().map(Piece::len).sum());
        Self {
            file: Listed { id, size },
            at: 0,
            pieces,
            skipped: 0,
            pending: BytesMut::new(),
        }
    }

    fn of(part: &Arc<Part>, keys: &KeyRange) -> Result<Self, Damage> {
        let header = narrowed(&part.header, keys);
        let is_narrowed = header.id != part.header.id;
        let deletions = match is_narrowed {
            true => Merged::deletions(std::slice::from_ref(part), keys),
            false => part.deletions.clone(),
        };
        let (mut pieces, mut sums, mut versions) = (VecDeque::new(), Checksums::default(), 0);
        for body in format::beginning(&header, &deletions, PART_BYTES) {
            push_frame(&mut pieces, &mut sums, body);
        }
        let frames = &part.frames;
        // The frame before the first one that begins with a wanted key may end with some.
        let first = frames
            .partition_point(|frame| frame.first < keys.start)
            .saturating_sub(1);
        let end = frames.partition_point(|frame| keys.end.as_ref().is_none_or(|end| frame.first < *end));
        for (index, frame) in frames.iter().enumerate().take(end).skip(first) {
            if is_narrowed && (index == first || index + 1 == end) {
                let wanted = versions_within(part, index, keys)?;
                versions += wanted.count;
                if wanted.count > 0 {
                    push_frame(&mut pieces, &mut sums, wanted.into_body());
                }
            } else {
                versions += frame.versions;
                sums.add(frame.crc);
                pieces.push_back(Piece::Stored(part.clone(), index));
            }
        }
        let footer = format::footer(&sums.footer(versions, part.horizon));
        push_frame(&mut pieces, &mut sums, footer);
        Ok(Self::new(&header, pieces))
    }

    /// Leaves out the first bytes. Call it before [`Self::read`], with at most the size.
    pub fn begin_at(&mut self, offset: u64) {
        (self.at, self.skipped) = (offset, offset);
    }

    /// The next bytes, at most [`PART_BYTES`]. Empty at the end.
    pub fn read(&mut self) -> Result<Bytes, Damage> {
        while self.pending.len() < PART_BYTES
            && let Some(piece) = self.pieces.pop_front()
        {
            let skipped = self.skipped.min(piece.len());
            self.skipped -= skipped;
            if skipped < piece.len() {
                let from = usize::try_from(skipped).unwrap_or(usize::MAX);
                self.pending
                    .extend_from_slice(piece.read()?.get(from..).unwrap_or_default());
            }
        }
        let bytes = self.pending.split_to(self.pending.len().min(PART_BYTES));
        self.at += bytes.len() as u64;
        Ok(bytes.freeze())
    }
}
