//! The file that names the runs. A run counts once it is listed, so a missing one is damage.
//!
//! ```text
//! list      summary ...  crc
//! summary   number  oldest  until  offset of the index  bytes       8 bytes each, big-endian
//! ```

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use meridian_files::create_private_dir;
use meridian_types::Timestamp;

use super::run::{Summary, about, create_file, damaged, path_of, seal, unseal};

const LIST: &str = "list";
const NEW_LIST: &str = "list.new";
const SUMMARY_WORDS: usize = 5;

/// Creates the directory with an empty list.
pub(super) fn create(dir: &Path) -> io::Result<()> {
    create_private_dir(dir)?;
    write(dir, [].iter())?;
    dir.parent().map_or(Ok(()), sync_dir)
}

/// Replaces the list durably.
pub(super) fn write<'a>(dir: &Path, runs: impl Iterator<Item = &'a Summary>) -> io::Result<()> {
    let words = runs.flat_map(|run| [run.number, run.oldest.0, run.until.0, run.index_at, run.bytes]);
    let mut encoded: Vec<u8> = words.flat_map(u64::to_be_bytes).collect();
    seal(&mut encoded);
    let mut file = create_file(&dir.join(NEW_LIST))?;
    file.write_all(&encoded)?;
    file.sync_all()?;
    // The names of the runs must be durable before the list is.
    sync_dir(dir)?;
    fs::rename(dir.join(NEW_LIST), dir.join(LIST))?;
    sync_dir(dir)
}

pub(super) fn read(dir: &Path) -> io::Result<Vec<Summary>> {
    let path = dir.join(LIST);
    let sealed = fs::read(&path).map_err(|error| about(&path, &error))?;
    let encoded = unseal(sealed.into()).ok_or_else(|| damaged(&path))?;
    let (words, []) = encoded.as_chunks() else {
        return Err(damaged(&path));
    };
    let (summaries, []) = words.as_chunks::<SUMMARY_WORDS>() else {
        return Err(damaged(&path));
    };
    let summary = |words: &[[u8; 8]; SUMMARY_WORDS]| {
        let [number, oldest, until, index_at, bytes] = words.map(u64::from_be_bytes);
        Summary {
            number,
            oldest: Timestamp(oldest),
            until: Timestamp(until),
            index_at,
            bytes,
        }
    };
    Ok(summaries.iter().map(summary).collect())
}

/// Removes the runs that a crash left unfinished, or not yet deleted.
pub(super) fn remove_others(dir: &Path, listed: &[Summary]) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let is_run = path.extension().is_some_and(|extension| extension == "run");
        if is_run && !listed.iter().any(|run| path_of(dir, run.number) == path) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}
