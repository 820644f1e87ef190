//! Kept checkpoints: their store followed another journal than the present one. They may be the
//! only copy of its data, so the node never overwrites or deletes them. Each is a single file.

use std::io;
use std::sync::Arc;

use meridian_files::File;
use tokio::task::yield_now;

use super::directory::{CHECKPOINT, NEXT, part_name};
use super::format::Content;
use super::merged::Merged;
use super::output::Output;
use super::{
    Checkpoint, CheckpointState, Checkpoints, Header, Next, Reader, Throttle, WriteError, check_header,
};
use crate::error::CheckpointFault;
use crate::shared::Figures;
use crate::store::AppliedBatch;

/// The prefix of their names. The id follows.
pub(crate) const KEPT: &str = "kept-";

/// Calls `each` with the deletions and versions of a kept checkpoint, a frame at a time.
pub fn read_kept(file: Arc<dyn File>, mut each: impl FnMut(AppliedBatch)) -> io::Result<()> {
    let (_, mut reader) = Reader::open(file).map_err(io::Error::other)?;
    loop {
        let mut batch = AppliedBatch::default();
        match reader.next().map_err(io::Error::other)? {
            Next::Deletions(deletions) => batch.deletions = deletions,
            Next::Versions(frame) => batch.versions = frame.writes().collect(),
            Next::List(_) => return Err(io::Error::other("it only lists the parts of a checkpoint")),
            Next::End(_) => return Ok(()),
        }
        each(batch);
    }
}

impl Checkpoints {
    /// Turns the checkpoint into a kept one, so that it no longer counts.
    pub async fn keep(&self, checkpoint: &Checkpoint) -> Result<(), WriteError> {
        let name = format!("{KEPT}{:032x}", u128::from_be_bytes(checkpoint.header.id));
        if checkpoint.header.content == Content::Manifest {
            self.join(checkpoint).await.inspect_err(|_| self.discard(NEXT))?;
            self.files.rename(NEXT, &name)?;
            self.files.sync_dir()?;
            self.files.remove(CHECKPOINT)?;
        } else {
            self.files.rename(CHECKPOINT, &name)?;
        }
        self.files.sync_dir()?;
        self.known.send_replace(CheckpointState::None);
        self.remove_parts_except(&[]);
        tracing::warn!(
            node = %self.node, file = self.files.describe(&name),
            "the checkpoint of a store that followed another journal is kept. It may have the only copy of \
             some commits: `kv-cli lost-commits export FILE` reads it"
        );
        Ok(())
    }

    /// Writes all parts into the file `next`.
    async fn join(&self, checkpoint: &Checkpoint) -> Result<(), WriteError> {
        let mut merged = Merged::open(&checkpoint.parts)?;
        let deletions = Merged::deletions(&checkpoint.parts, &checkpoint.header.keys);
        // The disk's reserve has room for the parts only as they are stored.
        let mut formats = checkpoint.parts.iter().map(|part| part.header.content);
        let content = match formats.any(Content::is_compressed) {
            true => Content::CompressedWhole,
            false => Content::whole(&deletions),
        };
        let header = Header {
            content,
            ..checkpoint.header.clone()
        };
        let mut out = Output::create(self, NEXT, &header, &deletions, usize::MAX)?;
        let mut throttle = Throttle::urgent();
        while let Some(version) = merged.next()? {
            if header.keys.contains(version.key.as_ref()) && out.push(version.borrowed())? {
                yield_now().await;
            }
        }
        out.finish(checkpoint.horizon(), &mut throttle).await?;
        Ok(())
    }

    /// The kept checkpoints that this node can use, the newest first.
    pub fn kept(&self) -> io::Result<Vec<(String, Header)>> {
        let mut kept = Vec::new();
        for name in self
            .files
            .list()?
            .into_iter()
            .filter(|name| name.starts_with(KEPT))
        {
            let file: Arc<dyn File> = self.files.open(&name)?.into();
            let header = Reader::open(file).and_then(|(header, _)| {
                check_header(&header, self.cluster, &self.keys)?;
                Ok(header)
            });
            match header {
                Ok(header) => kept.push((name, header)),
                Err(CheckpointFault::Io(error)) => return Err(error),
                Err(error) => self.log_unusable_kept(&name, &error),
            }
        }
        kept.sort_by_key(|(_, header)| std::cmp::Reverse(header.begun));
        Ok(kept)
    }

    /// Makes a kept checkpoint the node's checkpoint again, if it is intact.
    pub async fn take_back(&self, name: &str, figures: &Figures) -> io::Result<Option<Arc<Checkpoint>>> {
        let file: Arc<dyn File> = self.files.open(name)?.into();
        match self
            .verify(&self.keys, file, part_name, Throttle::urgent(), |_, _| {})
            .await
        {
            Ok(checkpoint) => {
                self.install(name, checkpoint, figures)?;
                Ok(self.verified())
            }
            Err(CheckpointFault::Io(error)) => Err(error),
            Err(error) => {
                self.log_unusable_kept(name, &error);
                Ok(None)
            }
        }
    }

    fn log_unusable_kept(&self, name: &str, error: &CheckpointFault) {
        let file = self.files.describe(name);
        tracing::warn!(node = %self.node, file, %error, "a kept checkpoint cannot be used");
    }
}
