//! What the names of the files say: which moments can be restored, and from which files. No I/O.

use meridian_types::Timestamp;

use crate::error::{Error, Result};
use crate::name::{FileName, Kind, Span};

/// A listing of an archive.
#[derive(Clone, Debug, Default)]
pub struct Contents {
    /// Ordered by the beginning of their spans.
    files: Vec<FileName>,
}

impl Contents {
    pub(crate) fn new(mut files: Vec<FileName>) -> Self {
        files.sort();
        Self { files }
    }

    /// All files, the oldest first.
    pub fn files(&self) -> &[FileName] {
        &self.files
    }

    /// The files of one kind, the oldest first.
    pub fn of(&self, kind: Kind) -> impl DoubleEndedIterator<Item = &FileName> {
        self.files.iter().filter(move |file| file.kind == kind)
    }

    /// The end of the newest transactions.
    pub fn head(&self) -> Option<Timestamp> {
        self.logged().last().map(|span| span.to)
    }

    /// The spans of which all transactions are there, the oldest first.
    pub fn logged(&self) -> Vec<Span> {
        let logs = self.files.iter().filter(|file| file.kind.has_transactions());
        join(logs.map(|file| file.span))
    }

    /// The checkpoints that can be restored, each with the last moment that it leads to.
    pub(crate) fn usable_checkpoints(&self) -> Vec<(&FileName, Timestamp)> {
        let logged = self.logged();
        let reach = |span: Span| {
            logged
                .iter()
                .find(|log| log.from <= span.from && span.to <= log.to)
        };
        let checkpoints = self.of(Kind::Checkpoint);
        checkpoints
            .filter_map(|file| Some((file, reach(file.span)?.to)))
            .collect()
    }

    /// The moments that can be restored, both ends included, the oldest first.
    pub fn windows(&self) -> Vec<Span> {
        let usable = self.usable_checkpoints().into_iter();
        join(usable.map(|(file, to)| Span {
            from: file.span.to,
            to,
        }))
    }

    /// The checkpoint from which this moment is restored.
    pub(crate) fn checkpoint_for(&self, at: Timestamp) -> Option<&FileName> {
        self.of(Kind::Checkpoint).rfind(|file| file.span.to <= at)
    }

    /// The fewest of the wanted files that cover the span from its beginning, as far as they do.
    pub(crate) fn chain(&self, span: Span, is_wanted: impl Fn(&FileName) -> bool) -> Vec<FileName> {
        let mut files = self.files.iter().filter(|file| is_wanted(file)).peekable();
        let (mut chain, mut covered) = (Vec::new(), span.from);
        while covered < span.to {
            let begun = std::iter::from_fn(|| files.next_if(|file| file.span.from <= covered));
            // Of equally long ones a delta is best, because it is sorted.
            match begun.max_by_key(|file| (file.span.to.min(span.to), file.kind)) {
                Some(file) if file.span.to > covered => {
                    covered = file.span.to;
                    chain.push(file.clone());
                }
                _ => break,
            }
        }
        chain
    }

    /// Like [`Self::chain`], but fails unless the whole span is covered.
    pub(crate) fn cover(&self, span: Span, is_wanted: impl Fn(&FileName) -> bool) -> Result<Vec<FileName>> {
        let chain = self.chain(span, is_wanted);
        let from = chain.last().map_or(span.from, |file| file.span.to);
        if from >= span.to {
            return Ok(chain);
        }
        let resumes = self.logged().into_iter().find(|log| log.from > from);
        Err(Error::Gap(Span {
            from,
            to: resumes.map_or(span.to, |log| log.from),
        }))
    }
}

/// Joins spans that overlap or touch.
pub(crate) fn join(spans: impl Iterator<Item = Span>) -> Vec<Span> {
    let mut spans: Vec<Span> = spans.collect();
    spans.sort();
    spans.dedup_by(|next, joined| {
        let touches = next.from <= joined.to;
        if touches {
            joined.to = joined.to.max(next.to);
        }
        touches
    });
    spans
}
