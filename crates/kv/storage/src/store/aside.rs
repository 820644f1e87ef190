//! Moves the files of a damaged store aside. They are never deleted.
//!
//! ```text
//! data_dir   fjall/, or conf db blobs/ snap.*    the engine's
//!            checkpoint/                         stays: the new store is restored from it
//!            damaged                             why the next start moves the engine's files aside
//!            aside-1/  aside-2/ ...              the moved files, and the reason in `why`
//! ```
//! Caveat: the files take disk space until an operator deletes them.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use meridian_files::{create_private_dir, if_present};

use super::fjall_store;
use super::tree::unusable;
use crate::error::StoreError;

/// Present if the next start must move the engine's files aside. Contains the reason.
const DAMAGED: &str = "damaged";
const ASIDE: &str = "aside-";
/// The most directories of damaged stores, so that a recurring fault does not fill the disk.
const MAX_ASIDE: usize = 4;
/// The size of a test file. If it cannot be written, the disk is at fault and not the store.
const PROBE_BYTES: usize = 1 << 20;

/// Marks the store as damaged, so that the next start moves it aside instead of reading the same
/// damaged page again.
pub(super) fn note_damage(dir: &Path, what: &str) {
    let path = dir.join(DAMAGED);
    if path.exists() {
        return;
    }
    if let Err(error) = write(&path, what.as_bytes()) {
        let path = path.display();
        tracing::warn!(%path, %error, "cannot record the damage: the next start may use the damaged store \
                                       again");
    }
}

/// The damage that an earlier process recorded, if any.
pub(crate) fn noted_damage(dir: &Path) -> Option<String> {
    let path = dir.join(DAMAGED);
    match fs::read(&path) {
        Ok(noted) => Some(String::from_utf8_lossy(&noted).into_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "cannot read whether the store was found damaged");
            None
        }
    }
}

/// The number of stores that were moved aside and still exist.
pub(crate) fn count(dir: &Path) -> u64 {
    places(dir).filter(|place| place.exists()).count() as u64
}

/// Moves the engine's files aside durably. Leaves them in place if the disk is at fault.
pub(super) fn move_aside(dir: &Path, why: &str) -> Result<(), StoreError> {
    let Some(to) = places(dir).find(|place| !place.exists()) else {
        return Err(StoreError::AsideAgain {
            dir: dir.to_owned(),
            why: why.to_owned(),
            count: MAX_ASIDE,
        });
    };
    // If this start is interrupted, the next one moves the rest.
    note_damage(dir, why);
    let moved = probe(dir).and_then(|()| move_all(dir, &to, why));
    moved.map_err(|error| unusable(dir, &format_args!("{why}, and then: {error}")))?;
    tracing::error!(
        dir = %dir.display(), to = %to.display(), why,
        "the store is damaged: its files were moved aside, and the store is restored. Delete them when the \
         node is ready"
    );
    Ok(())
}

fn places(dir: &Path) -> impl Iterator<Item = PathBuf> {
    (1..=MAX_ASIDE).map(|number| dir.join(format!("{ASIDE}{number}")))
}

fn write(path: &Path, what: &[u8]) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(what)?;
    file.sync_all()
}

fn probe(dir: &Path) -> io::Result<()> {
    let path = dir.join("probe");
    let written = write(&path, &vec![1; PROBE_BYTES]);
    let removed = fs::remove_file(&path);
    written.and(removed)
}

fn move_all(dir: &Path, to: &Path, why: &str) -> io::Result<()> {
    create_private_dir(to)?;
    write(&to.join("why"), why.as_bytes())?;
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        if is_engines(&name.to_string_lossy()) {
            fs::rename(dir.join(&name), to.join(&name))?;
        }
    }
    File::open(to)?.sync_all()?;
    File::open(dir)?.sync_all()?;
    if_present(fs::remove_file(dir.join(DAMAGED)))?;
    File::open(dir)?.sync_all()
}

/// Whether a file or directory belongs to the store itself. Those that were moved aside do not.
pub(crate) fn is_of_store(name: &str) -> bool {
    is_engines(name) || [DAMAGED, fjall_store::BEGUN].contains(&name)
}

fn is_engines(name: &str) -> bool {
    [fjall_store::DIRECTORY, "conf", "db", "blobs"].contains(&name) || name.starts_with("snap.")
}
