//! Controls how much of the servers' files the operating system caches, and measures the disk
//! beneath them.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rand::RngExt;
use rand::seq::IndexedRandom;

pub(super) const BLOCK_BYTES: usize = 4_096;
/// Smaller files hold no versions, or so few that blocks would be read twice.
const SMALLEST_FILE_BYTES: u64 = 8 << 20;

/// Opens all files below these directories. Leaves out those that a server removes meanwhile.
fn files_in(dirs: &[PathBuf]) -> impl Iterator<Item = File> {
    fn paths_in(path: &Path) -> Vec<PathBuf> {
        match fs::read_dir(path) {
            Ok(entries) => entries
                .flatten()
                .flat_map(|entry| paths_in(&entry.path()))
                .collect(),
            Err(_) => vec![path.to_owned()],
        }
    }
    dirs.iter().flat_map(|dir| paths_in(dir)).flat_map(File::open)
}

/// Reads all files below these directories into the cache.
pub(super) fn fill(dirs: &[PathBuf]) -> io::Result<()> {
    files_in(dirs).try_for_each(|mut file| io::copy(&mut file, &mut io::sink()).map(drop))
}

/// Drops the cached pages of all files below these directories, except dirty ones.
pub(super) fn evict(dirs: &[PathBuf]) -> io::Result<()> {
    files_in(dirs).try_for_each(|file| evict_file(&file))
}

#[cfg(target_os = "linux")]
fn evict_file(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?)
}

#[cfg(not(target_os = "linux"))]
fn evict_file(_: &File) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Reads random blocks of the servers' files with direct I/O, which bypasses the page cache.
pub(super) struct Disk {
    /// With their sizes in bytes.
    files: Vec<(u64, File)>,
}

/// Direct I/O needs aligned memory.
#[repr(align(4096))]
struct Block([u8; BLOCK_BYTES]);

impl Disk {
    /// Opens the large files below these directories.
    pub(super) fn open(dirs: &[PathBuf]) -> io::Result<Self> {
        let sized = files_in(dirs).filter_map(|file| Some((file.metadata().ok()?.len(), file)));
        let files: Vec<_> = sized.filter(|(bytes, _)| *bytes >= SMALLEST_FILE_BYTES).collect();
        files.iter().try_for_each(|(_, file)| bypass_cache(file))?;
        Ok(Self { files })
    }

    /// The time of reading one random block.
    pub(super) fn time_read(&self, random: &mut impl RngExt) -> io::Result<Duration> {
        let (bytes, file) = self
            .files
            .choose(random)
            .ok_or_else(|| io::Error::other("there is no large file"))?;
        let offset = random.random_range(0..bytes / BLOCK_BYTES as u64) * BLOCK_BYTES as u64;
        let mut block = Block([0; BLOCK_BYTES]);
        let began = Instant::now();
        file.read_exact_at(&mut block.0, offset)?;
        Ok(began.elapsed())
    }
}

#[cfg(target_os = "linux")]
fn bypass_cache(file: &File) -> io::Result<()> {
    rustix::fs::fcntl_setfl(file, rustix::fs::OFlags::DIRECT)
        .map_err(|error| io::Error::other(format!("O_DIRECT: {error}: put --dir on a disk")))
}

#[cfg(not(target_os = "linux"))]
fn bypass_cache(_: &File) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
