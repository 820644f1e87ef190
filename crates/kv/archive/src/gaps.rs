//! Tells moments that were lost from those that nobody expects in the archive.
//!
//! A file `waived/TO-FROM` says that the moments of its span need not be restorable: they precede
//! the first checkpoint, retention has removed them, or an operator has accepted their loss.

use std::time::Duration;

use bytes::Bytes;
use meridian_types::Timestamp;

use crate::archive::Archive;
use crate::contents::{Contents, join};
use crate::error::Result;
use crate::name::Span;

const WAIVED: &str = "waived";

fn path(span: Span) -> String {
    format!("{WAIVED}/{:020}-{:020}", span.to.0, span.from.0)
}

/// All moments up to this one.
pub(crate) fn until(to: Timestamp) -> Span {
    Span {
        from: Timestamp::ZERO,
        to,
    }
}

/// The spans before the last window that cannot be restored, and are neither waived nor older than
/// `keep`.
pub(crate) fn lost(contents: &Contents, waived: &[Span], keep: Duration) -> Vec<Span> {
    let windows = contents.windows();
    let (Some(last), Some(head)) = (windows.last().copied(), contents.head()) else {
        return Vec::new();
    };
    let expired = until(head.saturating_sub(keep));
    let covered = join(windows.into_iter().chain(waived.iter().copied()).chain([expired]));
    let between = covered.iter().zip(covered.iter().skip(1));
    let gaps = between.map(|(before, after)| Span {
        from: before.to,
        to: after.from,
    });
    gaps.filter(|gap| gap.to <= last.from).collect()
}

impl Archive {
    pub(crate) async fn waived(&self) -> Result<Vec<Span>> {
        let span = |path: &str| {
            let (to, from) = path.split_once('/')?.1.split_once('-')?;
            Some(Span {
                from: Timestamp(from.parse().ok()?),
                to: Timestamp(to.parse().ok()?),
            })
        };
        let files = self.objects.list(WAIVED, "").await?;
        Ok(files.iter().filter_map(|file| span(&file.path)).collect())
    }

    /// Waives a span, and removes the files of the spans within it.
    pub(crate) async fn waive(&self, span: Span) -> Result<()> {
        let mut within = self.waived().await?;
        within.retain(|old| *old != span && span.from <= old.from && old.to <= span.to);
        self.objects.put(&path(span), Bytes::new()).await?;
        self.delete(within.into_iter().map(path).collect()).await
    }

    /// Accepts that the moments before and between the restorable ones are lost, so that they are
    /// no alarm any more. Returns their spans.
    pub async fn accept_gaps(&self) -> Result<Vec<Span>> {
        let contents = self.contents(Timestamp::ZERO).await?;
        let mut gaps = lost(&contents, &self.waived().await?, Duration::MAX);
        for gap in &mut gaps {
            self.waive(*gap).await?;
            gap.from = gap.from.max(self.began());
        }
        Ok(gaps)
    }
}
