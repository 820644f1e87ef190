//! A run: one sorted file of records, written once.
//!
//! ```text
//! run      block ...  index
//! block    pair(key, value) ...  crc
//! index    for each block: its length (4 bytes), newest timestamp (8), pair(first key, last key);  crc
//! pair     two lengths (4 bytes each), then both parts                  numbers are big-endian
//! ```
//! A run holds no open file, because there can be hundreds.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use meridian_files::{FILE_MODE, if_present};
use meridian_types::Timestamp;
use parking_lot::Mutex;

use crate::store::encoding;

/// A block with several records has at most this size, or that of so many of its first key. So the
/// index stays small even if keys are long.
const BLOCK_BYTES: usize = 16 << 10;
const KEYS_IN_A_BLOCK: usize = 64;
const WRITE_BYTES: usize = 256 << 10;
/// The file is synced after this many bytes, so that no sync holds up the disk for long.
const SYNC_BYTES: u64 = 8 << 20;

/// What the list says about a run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Summary {
    pub number: u64,
    /// The timestamp of its oldest version.
    pub oldest: Timestamp,
    /// From this timestamp on, all of its versions are hidden.
    pub until: Timestamp,
    pub index_at: u64,
    pub bytes: u64,
}

pub(super) struct Block {
    bytes: Range<u64>,
    pub newest: Timestamp,
    pub first: Bytes,
    pub last: Bytes,
}

pub(super) struct Run {
    pub summary: Summary,
    pub blocks: Vec<Block>,
    path: PathBuf,
    /// The small block that was read last. A walk seeks in it again and again.
    recent: Mutex<Option<(u64, Bytes)>>,
    is_deleted: AtomicBool,
}

impl Run {
    /// Reads the index.
    pub fn open(dir: &Path, summary: Summary) -> io::Result<Self> {
        let path = path_of(dir, summary.number);
        let index = read_sealed(&path, &(summary.index_at..summary.bytes))?;
        Ok(Self {
            summary,
            blocks: blocks(&index).ok_or_else(|| damaged(&path))?,
            path,
            recent: Mutex::default(),
            is_deleted: AtomicBool::new(false),
        })
    }

    /// The pairs of a block.
    pub fn read(&self, block: &Block) -> io::Result<Bytes> {
        let recent = || self.recent.lock();
        if let Some((_, pairs)) = recent().as_ref().filter(|(at, _)| *at == block.bytes.start) {
            return Ok(pairs.clone());
        }
        let pairs = read_sealed(&self.path, &block.bytes)?;
        if pairs.len() <= block_limit(&block.first) {
            *recent() = Some((block.bytes.start, pairs.clone()));
        }
        Ok(pairs)
    }

    pub fn damaged(&self) -> io::Error {
        damaged(&self.path)
    }

    /// The memory of the index.
    pub fn index_bytes(&self) -> usize {
        let keys = usize::try_from(self.summary.bytes - self.summary.index_at).unwrap_or_default();
        keys + self.blocks.len() * size_of::<Block>()
    }

    /// Deletes the file when its last reader has ended.
    pub fn delete_when_unused(&self) {
        self.is_deleted.store(true, Ordering::Relaxed);
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if *self.is_deleted.get_mut() {
            // If this fails, the next start removes the file.
            delete_file(&self.path);
        }
    }
}

fn block_limit(first_key: &[u8]) -> usize {
    BLOCK_BYTES.max(KEYS_IN_A_BLOCK * first_key.len())
}

fn blocks(index: &Bytes) -> Option<Vec<Block>> {
    let (mut blocks, mut at, mut rest) = (Vec::new(), 0, &index[..]);
    while !rest.is_empty() {
        let end = at + take_length(&mut rest)? as u64;
        let newest = Timestamp(encoding::number(rest.split_off(..size_of::<u64>())?)?);
        let (first, last) = take_pair(&mut rest)?;
        blocks.push(Block {
            bytes: at..end,
            newest,
            first: index.slice_ref(first),
            last: index.slice_ref(last),
        });
        at = end;
    }
    blocks.shrink_to_fit();
    Some(blocks)
}

/// Writes a run from records with ascending keys.
pub(super) struct RunWriter {
    file: BufWriter<File>,
    summary: Summary,
    synced: u64,
    block: Vec<u8>,
    newest: Timestamp,
    first: Vec<u8>,
    last: Vec<u8>,
    index: Vec<u8>,
}

impl RunWriter {
    pub fn create(dir: &Path, number: u64) -> io::Result<Self> {
        Ok(Self {
            file: BufWriter::with_capacity(WRITE_BYTES, create_file(&path_of(dir, number))?),
            summary: Summary {
                number,
                oldest: Timestamp::MAX,
                until: Timestamp::ZERO,
                index_at: 0,
                bytes: 0,
            },
            synced: 0,
            block: Vec::new(),
            newest: Timestamp::ZERO,
            first: Vec::new(),
            last: Vec::new(),
            index: Vec::new(),
        })
    }

    /// Adds a version that is visible at most during `visible`.
    pub fn add(&mut self, key: &[u8], value: &[u8], visible: Range<Timestamp>) -> io::Result<()> {
        if self.block.len() + 2 * size_of::<u32>() + key.len() + value.len() > block_limit(&self.first) {
            self.end_block()?;
        }
        if self.block.is_empty() {
            key.clone_into(&mut self.first);
        }
        key.clone_into(&mut self.last);
        self.newest = self.newest.max(visible.start);
        self.summary.oldest = self.summary.oldest.min(visible.start);
        self.summary.until = self.summary.until.max(visible.end);
        put_pair(&mut self.block, key, value)
    }

    /// Completes the file and syncs it.
    pub fn finish(mut self) -> io::Result<Summary> {
        self.end_block()?;
        seal(&mut self.index);
        self.file.write_all(&self.index)?;
        self.sync()?;
        self.summary.bytes = self.summary.index_at + self.index.len() as u64;
        Ok(self.summary)
    }

    fn end_block(&mut self) -> io::Result<()> {
        if self.block.is_empty() {
            return Ok(());
        }
        seal(&mut self.block);
        self.file.write_all(&self.block)?;
        put_length(&mut self.index, &self.block)?;
        let newest = std::mem::take(&mut self.newest);
        self.index.extend_from_slice(&newest.0.to_be_bytes());
        put_pair(&mut self.index, &self.first, &self.last)?;
        self.summary.index_at += self.block.len() as u64;
        self.block.clear();
        if self.summary.index_at - self.synced >= SYNC_BYTES {
            self.sync()?;
        }
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.synced = self.summary.index_at;
        self.file.flush()?;
        self.file.get_ref().sync_data()
    }
}

fn put_length(out: &mut Vec<u8>, of: &[u8]) -> io::Result<()> {
    let length = u32::try_from(of.len()).map_err(io::Error::other)?;
    out.extend_from_slice(&length.to_be_bytes());
    Ok(())
}

fn put_pair(out: &mut Vec<u8>, first: &[u8], second: &[u8]) -> io::Result<()> {
    put_length(out, first)?;
    put_length(out, second)?;
    out.extend_from_slice(first);
    out.extend_from_slice(second);
    Ok(())
}

fn take_length(rest: &mut &[u8]) -> Option<usize> {
    let length = rest.split_off(..size_of::<u32>())?;
    usize::try_from(u32::from_be_bytes(length.try_into().ok()?)).ok()
}

pub(super) fn take_pair<'a>(rest: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let (first, second) = (take_length(rest)?, take_length(rest)?);
    Some((rest.split_off(..first)?, rest.split_off(..second)?))
}

/// Appends the checksum.
pub(super) fn seal(bytes: &mut Vec<u8>) {
    let crc = crc32c::crc32c(bytes);
    bytes.extend_from_slice(&crc.to_be_bytes());
}

/// Removes the checksum. `None` if it is wrong.
pub(super) fn unseal(mut sealed: Bytes) -> Option<Bytes> {
    let crc = sealed.split_off(sealed.len().checked_sub(size_of::<u32>())?);
    (crc[..] == crc32c::crc32c(&sealed).to_be_bytes()).then_some(sealed)
}

fn read_sealed(path: &Path, bytes: &Range<u64>) -> io::Result<Bytes> {
    let length = bytes.end.checked_sub(bytes.start);
    let length = length.and_then(|length| usize::try_from(length).ok());
    let mut sealed = vec![0; length.ok_or_else(|| damaged(path))?];
    let read = File::open(path).and_then(|file| file.read_exact_at(&mut sealed, bytes.start));
    read.map_err(|error| about(path, &error))?;
    unseal(sealed.into()).ok_or_else(|| damaged(path))
}

pub(super) fn path_of(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number}.run"))
}

/// Deletes a file that the list does not name.
pub(super) fn delete_file(path: &Path) {
    if let Err(error) = if_present(fs::remove_file(path)) {
        tracing::warn!(?path, %error, "a file of old versions stays until the next start");
    }
}

pub(super) fn create_file(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    let options = options.write(true).create(true).truncate(true).mode(FILE_MODE);
    options.open(path).map_err(|error| about(path, &error))
}

/// The error with the name of its file.
pub(super) fn about(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

pub(super) fn damaged(path: &Path) -> io::Error {
    let what = format!("{} does not contain what was written", path.display());
    io::Error::new(io::ErrorKind::InvalidData, what)
}
