//! Finds what happened to an archive behind the archiver's back, in rounds of bounded cost.
//!
//! Each round lists the files, which shows gaps. It also continues two passes: a quick one that
//! compares the parts of each layer with its index, and a scrub that reads every file.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use meridian_types::Timestamp;

use crate::archive::Archive;
use crate::contents::Contents;
use crate::error::{Error, Result};
use crate::gaps;
use crate::layer::{Index, Part};
use crate::log::Log;
use crate::name::{DAMAGED, FileName, Kind, PARTS, Span, part_path};

/// The layers whose parts one round counts.
const LAYERS: usize = 4;
/// One round of the scrub ends after so many files, or so many bytes of data.
const SCRUB_FILES: usize = 32;
const SCRUB_BYTES: u64 = 2 << 20;
/// So many damaged files are remembered, and read again in each round.
const MAX_DAMAGED: usize = 16;

/// What is wrong with an archive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    /// Files that are damaged, missing, set aside, or unusable without missing ones.
    pub damaged: u64,
    /// Whether the last moment may need one of them.
    pub is_latest_damaged: bool,
    /// Moments that should be restorable, and are not.
    pub gaps: Vec<Span>,
    /// An archived transaction that the cluster lacks.
    pub diverged: Option<Timestamp>,
    /// Whether the listing has no checkpoint that leads to the last moment.
    pub lacks_present: bool,
    /// The number of listed files.
    pub files: usize,
}

/// A file, or one of its parts.
type Object = (FileName, Option<usize>);

#[derive(Default)]
pub(crate) struct Audit {
    /// The last listing.
    contents: Contents,
    /// What the present passes have not reached.
    layers: Vec<FileName>,
    scrub: VecDeque<Object>,
    /// One object of each file that has failed.
    damaged: BTreeMap<FileName, Option<usize>>,
    /// The gaps of the last listing. One that a single listing shows is the work of an archiver.
    gaps: Vec<Span>,
    /// The same for checkpoints and forks without their transactions.
    unusable: BTreeSet<FileName>,
    /// Whether the moments before the first checkpoint were waived. If that file disappears, so
    /// may others have.
    has_beginning: bool,
}

impl Audit {
    /// Does one round. `keep`: how far back every moment should be restorable.
    pub async fn round(&mut self, archive: &Archive, keep: Duration) -> Result<Report> {
        let mut failed = Vec::new();
        for object in self.damaged.clone() {
            if let Err(error) = found(read(archive, &object).await)? {
                failed.push((object, error));
            }
        }
        self.count_parts(archive, &mut failed).await?;
        self.scrub(archive, &mut failed).await?;
        // Listed afterwards: an archiver deletes a file before its parts.
        self.contents = archive.contents(Timestamp::ZERO).await?;
        let unusable = self.lasting_unusable();
        let known = std::mem::take(&mut self.damaged);
        failed.retain(|((file, _), _)| self.is_listed(file));
        for ((file, part), error) in failed {
            if self.damaged.insert(file.clone(), part).is_none() && !known.contains_key(&file) {
                tracing::error!(%error, "the audit has found a damaged file in the archive");
            }
        }
        while self.damaged.len() > MAX_DAMAGED {
            self.damaged.pop_first();
        }
        let newest = self.contents.of(Kind::Checkpoint).next_back();
        let is_needed = |file: &FileName| match file.kind {
            Kind::Pin => false,
            Kind::Checkpoint => Some(file) == newest,
            _ => newest.is_some_and(|newest| newest.span.from < file.span.to),
        };
        Ok(Report {
            is_latest_damaged: self.damaged.keys().any(is_needed),
            damaged: (self.damaged.len() + unusable + archive.objects.list(DAMAGED, "").await?.len()) as u64,
            diverged: archive.diverged().await?,
            lacks_present: self.contents.windows().last().map(|window| window.to) != self.contents.head(),
            files: self.contents.files().len(),
            gaps: self.lasting_gaps(archive, keep).await?,
        })
    }

    fn is_listed(&self, file: &FileName) -> bool {
        self.contents.files().binary_search(file).is_ok()
    }

    /// The number of checkpoints and forks that lack the transactions of their span.
    fn lasting_unusable(&mut self) -> usize {
        let logged = self.contents.logged();
        let is_logged = |span: Span| {
            logged
                .iter()
                .any(|log| log.from <= span.from && span.to <= log.to)
        };
        let copies = self
            .contents
            .of(Kind::Checkpoint)
            .chain(self.contents.of(Kind::Pin));
        let unusable = copies.filter(|file| !is_logged(file.span)).cloned().collect();
        let before = std::mem::replace(&mut self.unusable, unusable);
        self.unusable.intersection(&before).count()
    }

    async fn count_parts(&mut self, archive: &Archive, failed: &mut Vec<(Object, Error)>) -> Result<()> {
        if self.layers.is_empty() {
            let layers = self.contents.files().iter().filter(|file| file.kind.has_parts());
            self.layers = layers.cloned().collect();
            // The newest checkpoint is taken first.
            self.layers
                .sort_by_key(|file| (file.kind == Kind::Checkpoint, file.span));
        }
        for file in self.layers.split_off(self.layers.len().saturating_sub(LAYERS)) {
            let parts = match found(read(archive, &(file.clone(), None)).await)? {
                Ok(parts) => parts,
                Err(error) => {
                    failed.push(((file, None), error));
                    continue;
                }
            };
            let listed = archive.objects.list(&format!("{PARTS}/{}", file.tag), "").await?;
            let listed: BTreeSet<String> = listed.into_iter().map(|part| part.path).collect();
            if let Some(part) = (0..parts).find(|part| !listed.contains(&part_path(&file.tag, *part))) {
                let missing = archive.objects.describe(&part_path(&file.tag, part));
                failed.push(((file, Some(part)), Error::Missing { file: missing }));
            }
        }
        Ok(())
    }

    async fn scrub(&mut self, archive: &Archive, failed: &mut Vec<(Object, Error)>) -> Result<()> {
        if self.scrub.is_empty() {
            let mut files = self.contents.files().to_vec();
            files.sort_by_key(|file| std::cmp::Reverse((file.kind == Kind::Checkpoint, file.span)));
            self.scrub = files.into_iter().map(|file| (file, None)).collect();
        }
        let (mut files, mut bytes) = (0, 0);
        while files < SCRUB_FILES
            && bytes < SCRUB_BYTES
            && let Some(object) = self.scrub.pop_front()
        {
            let (file, part) = &object;
            if !self.is_listed(file) {
                continue;
            }
            files += 1;
            bytes += match part {
                Some(_) => file.bytes.min(SCRUB_BYTES / 2),
                None if file.kind.has_parts() => 0,
                None => file.bytes,
            };
            match found(read(archive, &object).await)? {
                Ok(parts) => (0..parts)
                    .rev()
                    .for_each(|part| self.scrub.push_front((file.clone(), Some(part)))),
                Err(error) => failed.push((object, error)),
            }
        }
        Ok(())
    }

    async fn lasting_gaps(&mut self, archive: &Archive, keep: Duration) -> Result<Vec<Span>> {
        let mut waived = archive.waived().await?;
        self.has_beginning |= !waived.is_empty();
        let (windows, logged) = (self.contents.windows(), self.contents.logged());
        if !self.has_beginning
            && let Some((window, log)) = windows.first().zip(logged.first())
            && log.from <= archive.began()
        {
            let beginning = gaps::until(window.from);
            archive.waive(beginning).await?;
            waived.push(beginning);
            self.has_beginning = true;
        }
        let mut gaps = gaps::lost(&self.contents, &waived, keep);
        let before = std::mem::replace(&mut self.gaps, gaps.clone());
        gaps.retain(|gap| before.iter().any(|old| old.to == gap.to));
        gaps.iter_mut()
            .for_each(|gap| gap.from = gap.from.max(archive.began()));
        Ok(gaps)
    }
}

/// Reads an object. Returns the number of parts, if it is an index.
async fn read(archive: &Archive, (file, part): &Object) -> Result<usize> {
    match part {
        Some(part) => archive
            .read::<Part>(&part_path(&file.tag, *part))
            .await
            .map(|_| 0),
        None if file.kind.has_parts() => Ok(archive.read::<Index>(&file.to_string()).await?.parts.len()),
        None => archive.read::<Log>(&file.to_string()).await.map(|_| 0),
    }
}

/// Separates a store that fails from what was found out about a file.
fn found<T>(read: Result<T>) -> Result<Result<T>> {
    match read {
        Err(error @ Error::Unavailable(_)) => Err(error),
        other => Ok(other),
    }
}
