//! The names of the files, and the steps by which one checkpoint replaces another.
//!
//! ```text
//! checkpoint                       a whole checkpoint, or a manifest
//! part-ID                          a file that the manifest lists
//! manifest                         the next manifest
//! next, merge-N, copy, copy-ID     unfinished files
//! ```
//! Invariant: after a power loss at any step, [`recover`] finds the old checkpoint or the new one.
//! A part has its name durably before a manifest that lists it counts, and is removed only after
//! one counts that does not.

use std::io;
use std::sync::Arc;

use meridian_files::{File, Files, if_present};
use meridian_types::Timestamp;

use super::format::{self, Content};
use super::{Checkpoint, CheckpointId, Checkpoints, Header, Part, WriteError, lsn_of, read_list};
use crate::error::CheckpointFault;
use crate::shared::Figures;

/// The name of the checkpoint.
pub(super) const CHECKPOINT: &str = "checkpoint";
/// The name of the next checkpoint or increment while it is written.
pub(super) const NEXT: &str = "next";
/// The name of a peer's checkpoint while it is copied.
pub(crate) const COPY: &str = "copy";
/// The names of the files that merges write. Their number limits the concurrent merges.
pub(super) const MERGES: [&str; 3] = ["merge-1", "merge-2", "merge-3"];
/// The name of the next manifest.
pub(super) const MANIFEST: &str = "manifest";
const PART: &str = "part-";

/// The name of a part that counts.
pub(super) fn part_name(id: CheckpointId) -> String {
    format!("{PART}{:032x}", u128::from_be_bytes(id))
}

/// The name of a part while it is copied from a peer.
pub(crate) fn copy_name(id: CheckpointId) -> String {
    format!("{COPY}-{:032x}", u128::from_be_bytes(id))
}

/// Completes or undoes what the last process left. Returns whether there is a checkpoint.
pub(super) fn recover(files: &dyn Files) -> io::Result<bool> {
    let names = files.list()?;
    let has = |name: &str| names.iter().any(|found| found == name);
    let mut exists = has(CHECKPOINT);
    if has(MANIFEST) {
        // A whole checkpoint becomes a part before its first manifest takes its name.
        let takes_over = !exists
            && match read_list(files.open(MANIFEST)?.into()) {
                Ok((_, listed)) => listed.iter().all(|part| has(&part_name(part.id))),
                Err(CheckpointFault::Io(error)) => return Err(error),
                Err(error) => {
                    tracing::debug!(%error, "an unfinished manifest is discarded");
                    false
                }
            };
        match takes_over {
            true => files.rename(MANIFEST, CHECKPOINT)?,
            false => files.remove(MANIFEST)?,
        }
        exists |= takes_over;
    }
    let is_unfinished = |name: &&String| {
        [NEXT, COPY].contains(&name.as_str())
            || MERGES.contains(&name.as_str())
            || name.strip_prefix(COPY).is_some_and(|rest| rest.starts_with('-'))
    };
    for name in names.iter().filter(is_unfinished) {
        files.remove(name)?;
    }
    // A visible rename may not be durable yet.
    files.sync_dir()?;
    Ok(exists)
}

/// A change of the checkpoint's parts or positions.
pub(super) struct Revision<'a> {
    /// That of the new manifest.
    pub header: Header,
    /// [`Checkpoint::closed`].
    pub closed: Timestamp,
    /// A synced and verified file, with its present name.
    pub added: Option<(&'a str, Part)>,
    pub removed: &'a [Arc<Part>],
}

impl Checkpoints {
    /// Creates a file, replacing an existing one of this name.
    pub fn create(&self, name: &str) -> io::Result<Arc<dyn File>> {
        if_present(self.files.remove(name))?;
        Ok(self.files.create(name)?.into())
    }

    /// Fails before a further frame takes the last space of the disk, which commits need.
    pub(super) fn check_space(&self) -> io::Result<()> {
        self.files
            .space()
            .map_or(Ok(()), |space| space.check_spare(space.reserve(0) / 8))
    }

    /// The size of the files that are being written.
    pub fn unfinished_bytes(&self) -> u64 {
        let files = MERGES
            .iter()
            .chain([&NEXT])
            .filter_map(|name| self.files.open(name).ok());
        files.filter_map(|file| file.len().ok()).sum()
    }

    /// Frees the space of a file that is not needed. If this fails, the next start deletes it.
    pub fn discard(&self, name: &str) {
        assert_ne!(name, CHECKPOINT, "the published checkpoint is discarded");
        if let Err(error) = if_present(self.files.remove(name)) {
            tracing::warn!(node = %self.node, file = name, %error, "an unused checkpoint file stays until the next start");
        }
    }

    /// Replaces the checkpoint with a synced and verified one.
    pub fn install(&self, name: &str, checkpoint: Checkpoint, figures: &Figures) -> io::Result<()> {
        self.rename_durably(name, CHECKPOINT)?;
        let ids: Vec<_> = checkpoint.parts.iter().map(|part| part.header.id).collect();
        self.activate(checkpoint, figures);
        self.remove_parts_except(&ids);
        Ok(())
    }

    /// The same with the files of a copy.
    pub fn install_copy(&self, checkpoint: Checkpoint, figures: &Figures) -> io::Result<()> {
        if checkpoint.header.content == Content::Manifest {
            for id in checkpoint.parts.iter().map(|part| part.header.id) {
                self.files.rename(&copy_name(id), &part_name(id))?;
            }
            self.files.sync_dir()?;
        }
        self.install(COPY, checkpoint, figures)
    }

    /// Publishes a manifest. The caller has held `write_lock` since it got `current`.
    pub(super) fn revise(
        &self,
        current: &Checkpoint,
        revision: Revision<'_>,
        figures: &Figures,
    ) -> Result<(), WriteError> {
        assert!(
            self.write_lock.try_lock().is_err(),
            "a manifest may replace a newer one, and delete its parts"
        );
        // The journal may already be trimmed up to the present positions.
        let keeps_position = |stream| lsn_of(&revision.header, stream) >= lsn_of(&current.header, stream);
        assert!(
            current.header.progress.keys().copied().all(keeps_position),
            "a manifest sets the checkpoint back"
        );
        let mut parts = current.parts.clone();
        parts.retain(|part| !revision.removed.iter().any(|removed| Arc::ptr_eq(part, removed)));
        let becomes_part = current.header.content != Content::Manifest && !parts.is_empty();
        let added = revision.added.map(|(name, part)| {
            let listed = part.listed();
            parts.push(Arc::new(part));
            (name, listed)
        });
        let next = Checkpoint {
            header: revision.header,
            parts,
            closed: revision.closed.max(current.closed),
        };
        let written = self.write_manifest(&next);
        let bytes = written.inspect_err(|_| self.discard(MANIFEST))?;
        if let Some((name, part)) = added {
            self.files.rename(name, &part_name(part.id))?;
        }
        self.files.sync_dir()?;
        if becomes_part {
            self.rename_durably(CHECKPOINT, &part_name(current.header.id))?;
        }
        self.install(MANIFEST, next, figures)?;
        let bytes = bytes + added.map_or(0, |(_, part)| part.size);
        Figures::add(&figures.checkpoint_written_bytes, bytes);
        Ok(())
    }

    /// Writes, syncs and verifies the next manifest. Returns its size.
    fn write_manifest(&self, checkpoint: &Checkpoint) -> Result<u64, WriteError> {
        let listed: Vec<_> = checkpoint.parts.iter().map(|part| part.listed()).collect();
        let bytes = format::manifest(&checkpoint.header, &listed, checkpoint.horizon());
        let file = self.create(MANIFEST)?;
        file.write_all_at(0, std::slice::from_ref(&bytes))?;
        file.sync_data()?;
        read_list(self.files.open(MANIFEST)?.into())?;
        Ok(bytes.len() as u64)
    }

    /// After a failure it is unknown which file has which name. So no error counts as a full disk,
    /// after which the process would try again.
    fn rename_durably(&self, from: &str, to: &str) -> io::Result<()> {
        let renamed = self.files.rename(from, to).and_then(|()| self.files.sync_dir());
        renamed.map_err(io::Error::other)
    }

    /// Frees the space of the parts that no longer count.
    pub(super) fn remove_parts_except(&self, ids: &[CheckpointId]) {
        let needed: Vec<_> = ids.iter().map(|id| part_name(*id)).collect();
        let names = self.files.list().inspect_err(|error| {
            tracing::warn!(node = %self.node, %error, "unused checkpoint files cannot be listed");
        });
        for name in names.unwrap_or_default() {
            if name.starts_with(PART) && !needed.contains(&name) {
                self.discard(&name);
            }
        }
    }
}
