//! Compaction: keeps the number of files small that any moment needs. It packs recent files into a
//! log and a delta, and merges deltas.
//!
//! Invariant: a recent file is deleted only after a listing has shown logs that cover it, or
//! after it was copied to `damaged/`.

use futures::future::try_join_all;
use meridian_types::{KeyRange, Timestamp};

use crate::archive::Archive;
use crate::error::{Error, Result};
use crate::layer::{Layer, LayerWriter};
use crate::log::Transactions;
use crate::name::{DAMAGED, FileName, Kind, LEVELS, Span};
use crate::view::{Order, SCAN_ROWS, View};

/// How large files become. Readers work with any sizes; tests use small ones.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// Recent files are packed when they have this many bytes, which a view sorts in memory.
    pub log_bytes: u64,
    /// Or when there are this many.
    pub log_files: usize,
    /// The size of a part in bytes: the least that is read to find one key.
    pub part_bytes: usize,
    /// This many deltas are merged into one of the next level. At least 2.
    pub fan_in: usize,
}

impl Default for Sizes {
    fn default() -> Self {
        Self {
            log_bytes: 24 << 20,
            log_files: 256,
            part_bytes: 1 << 20,
            fan_in: 16,
        }
    }
}

impl Sizes {
    /// How many of the first files fill a log. `None` if all of them do not.
    fn full_log(&self, files: &[FileName]) -> Option<usize> {
        let mut bytes = 0_u64;
        (1..).zip(files).find_map(|(count, file)| {
            bytes = bytes.saturating_add(file.bytes);
            (count >= self.log_files || bytes >= self.log_bytes).then_some(count)
        })
    }
}

fn span_of(chain: &[FileName]) -> Option<Span> {
    Some(Span {
        from: chain.first()?.span.from,
        to: chain.last()?.span.to,
    })
}

fn since(from: Timestamp) -> Span {
    Span {
        from,
        to: Timestamp::MAX,
    }
}

impl Archive {
    /// Does one step of packing. Returns whether there was anything to do. `tag` must be new.
    pub(crate) async fn pack(&self, sizes: Sizes, tag: String) -> Result<bool> {
        let recent = self.list(&[Kind::Recent], Timestamp::ZERO).await?;
        // The newest file stays, so that a short listing shows the end of the archive.
        let head = recent.head();
        let is_older = |file: &FileName| Some(file.span.to) < head;
        let older: Vec<FileName> = recent
            .files()
            .iter()
            .filter(|file| is_older(file))
            .cloned()
            .collect();
        let Some(all) = sizes.full_log(&older).and(span_of(&older)) else {
            return Ok(false);
        };
        let packed = self.list(&[Kind::Log], all.from).await?.logged();
        let is_packed = |file: &&FileName| {
            packed
                .iter()
                .any(|log| log.from <= file.span.from && file.span.to <= log.to)
        };
        let obsolete: Vec<String> = older.iter().filter(is_packed).map(FileName::to_string).collect();
        if !obsolete.is_empty() {
            return self.delete(obsolete).await.map(|()| true);
        }
        let mut files = recent.chain(since(all.from), is_older);
        files.truncate(sizes.full_log(&files).unwrap_or(usize::MAX));
        let Some(span) = span_of(&files) else {
            return Ok(false);
        };
        let transactions = match Transactions::new(self, span, files).collect().await {
            Err(Error::Damaged { file, .. }) => return self.set_aside(&older, &file).await,
            read => read?,
        };
        // The delta comes first: once the log exists, these files are not packed again.
        let deltas = self.list(&[Kind::Delta(0)], span.to).await?;
        if !deltas.files().iter().any(|delta| delta.span == span) {
            self.write_delta(0, span, vec![Layer::of(&transactions)?], sizes, tag)
                .await?;
        }
        self.write_log(Kind::Log, span, "packed", transactions).await?;
        Ok(true)
    }

    /// Moves a damaged recent file away, which would stop packing for good. The gap that it leaves
    /// shows in the status, and causes a new checkpoint. Returns whether it is one of `recent`.
    async fn set_aside(&self, recent: &[FileName], file: &str) -> Result<bool> {
        let Some(path) = recent
            .iter()
            .map(FileName::to_string)
            .find(|path| self.objects.describe(path) == file)
        else {
            return Ok(false);
        };
        tracing::error!(file, "a file of the archive is damaged: moving it to damaged/");
        if let Some(content) = self.objects.get(&path).await? {
            self.objects.put(&format!("{DAMAGED}/{path}"), content).await?;
        }
        self.objects.delete(&path).await.map(|()| true)
    }

    /// Merges one group of the deltas that follow `from`. Returns whether there was one.
    pub(crate) async fn merge_deltas(&self, from: Timestamp, sizes: Sizes, tag: String) -> Result<bool> {
        let kinds: Vec<Kind> = (0..LEVELS).map(Kind::Delta).collect();
        let chain = self.list(&kinds, from).await?.chain(since(from), |_| true);
        for level in 1..LEVELS {
            let is_group = |files: &&[FileName]| files.iter().all(|file| file.kind == Kind::Delta(level - 1));
            let group = chain.windows(sizes.fan_in).find(is_group).unwrap_or_default();
            if let Some(span) = span_of(group) {
                let layers = try_join_all(group.iter().map(|file| Layer::open(self, file))).await?;
                return self
                    .write_delta(level, span, layers, sizes, tag)
                    .await
                    .map(|()| true);
            }
        }
        Ok(false)
    }

    async fn write_delta(
        &self,
        level: u8,
        span: Span,
        layers: Vec<Layer>,
        sizes: Sizes,
        tag: String,
    ) -> Result<()> {
        let merged = View::new(self, span, layers);
        let mut writer = LayerWriter::new(self, tag.clone(), sizes.part_bytes, &merged.deleted);
        let parts = async {
            let mut rest = Some(KeyRange::all());
            while let Some(range) = rest {
                let page = merged
                    .page_with_tombstones(&range, Order::Ascending, SCAN_ROWS)
                    .await?;
                writer.extend(page.rows)?;
                writer.write_if_due().await?;
                rest = page.rest;
            }
            writer.write_rest().await
        };
        if let Err(error) = parts.await {
            // Repeated failures must not fill the store. What stays, retention removes later.
            if let Err(error) = self.delete_parts(&tag).await {
                tracing::debug!(%tag, %error, "the parts of an unfinished layer cannot be removed");
            }
            return Err(error);
        }
        writer.finish(Kind::Delta(level), span).await
    }
}
