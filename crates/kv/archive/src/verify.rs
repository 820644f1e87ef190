//! Reads every file of an archive.

use futures::future::{BoxFuture, join_all};
use meridian_types::Timestamp;

use crate::archive::{Archive, CONCURRENCY};
use crate::contents::Contents;
use crate::error::{Error, Result};
use crate::layer::{Index, Part};
use crate::log::Log;
use crate::name::{DAMAGED, DIVERGED, FileName, Kind, Span, part_path};
use crate::time::show;

impl Archive {
    /// Returns an error for each damaged or missing file, and for each gap after which transactions
    /// cannot be restored. Calls `progress` for each file.
    pub fn verify<'a>(
        &'a self,
        progress: &'a mut (dyn FnMut(&FileName) + Send),
    ) -> BoxFuture<'a, Result<Vec<Error>>> {
        Box::pin(async move {
            let mut found = Vec::new();
            let before = self.contents(Timestamp::ZERO).await?;
            for file in before.files() {
                for error in self.verify_file(file).await {
                    match error {
                        Error::Unavailable(_) => return Err(error),
                        _ => found.push((file, error)),
                    }
                }
                progress(file);
            }
            // An archiver may have packed or removed files meanwhile.
            let after = self.contents(Timestamp::ZERO).await?;
            found.retain(|(file, _)| after.files().binary_search(file).is_ok());
            let mut errors: Vec<Error> = found.into_iter().map(|(_, error)| error).collect();
            for file in self.objects.list(DAMAGED, "").await? {
                errors.push(Error::Invalid(format!(
                    "{} was found damaged and set aside: delete it when you have noted it",
                    self.objects.describe(&file.path)
                )));
            }
            if let Some(at) = self.diverged().await? {
                errors.push(Error::Invalid(format!(
                    "{self:?} has a transaction of {} that the cluster lacks, as after its disks were put back to \
                     older copies: keep this archive, and begin another",
                    show(at)
                )));
            }
            // A gap that only one listing shows is the work of an archiver.
            let later = gaps(&after);
            errors.extend(gaps(&before).into_iter().filter(|gap| later.contains(gap)));
            Ok(errors)
        })
    }

    /// The first archived transaction that the cluster was found to lack.
    pub(crate) async fn diverged(&self) -> Result<Option<Timestamp>> {
        let files = self.objects.list(DIVERGED, "").await?;
        let commits = files
            .iter()
            .filter_map(|file| file.path.split_once('/')?.1.parse().ok());
        Ok(commits.min().map(Timestamp))
    }

    async fn verify_file(&self, file: &FileName) -> Vec<Error> {
        let path = file.to_string();
        if !file.kind.has_parts() {
            return self.read::<Log>(&path).await.err().into_iter().collect();
        }
        let parts: Vec<String> = match self.read::<Index>(&path).await {
            Ok(index) => (0..index.parts.len())
                .map(|number| part_path(&file.tag, number))
                .collect(),
            Err(error) => return vec![error],
        };
        let mut errors = Vec::new();
        for paths in parts.chunks(CONCURRENCY) {
            let read = join_all(paths.iter().map(|path| self.read::<Part>(path))).await;
            errors.extend(read.into_iter().filter_map(Result::err));
        }
        errors
    }
}

/// The missing files that the names of the others betray.
fn gaps(contents: &Contents) -> Vec<Error> {
    let Some(first) = contents.of(Kind::Checkpoint).next() else {
        return vec![Error::Invalid(
            "nothing can be restored, because the directory checkpoint has no file".to_owned(),
        )];
    };
    let is_log = |file: &FileName| file.kind.has_transactions();
    let promised = contents.of(Kind::Checkpoint).chain(contents.of(Kind::Pin));
    let mut gaps: Vec<Error> = promised
        .filter_map(|file| contents.cover(file.span, is_log).err())
        .collect();
    let mut reached = first.span.from;
    for logged in contents.logged() {
        // Retention leaves gaps too, but a checkpoint begins in the first log after each.
        let early = logged.from
            ..=contents
                .chain(logged, is_log)
                .first()
                .map_or(logged.to, |file| file.span.to);
        let is_expired = contents
            .of(Kind::Checkpoint)
            .any(|file| early.contains(&file.span.from));
        let gap = Error::Gap(Span {
            from: reached,
            to: logged.from,
        });
        if reached < logged.from && !is_expired && !gaps.contains(&gap) {
            gaps.push(gap);
        }
        reached = reached.max(logged.to);
    }
    gaps
}
