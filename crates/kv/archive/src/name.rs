//! The names of files. A listing alone tells what an archive can restore.
//!
//! ```text
//! KIND/TO-FROM-BYTES-TAG      TO comes first, so a listing can begin at any moment
//! parts/TAG/NUMBER            the keys of a checkpoint or delta
//! ```

use std::fmt;

use meridian_types::Timestamp;

use crate::time::show;

/// The number of levels of deltas.
pub(crate) const LEVELS: u8 = 4;
/// The directory of the files that an archiver has found damaged.
pub(crate) const DAMAGED: &str = "damaged";
/// Has a file for each archived transaction that the cluster was found to lack, named by its commit
/// timestamp.
pub(crate) const DIVERGED: &str = "diverged";
/// The directory of the parts.
pub(crate) const PARTS: &str = "parts";

/// What a file holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The transactions of about a second.
    Recent,
    /// The transactions of many recent files, which it replaces.
    Log,
    /// The last change of each key within the span. Higher levels have longer spans.
    Delta(u8),
    /// All keys, each as of some moment within the span.
    Checkpoint,
    /// Nothing. A fork needs the files of this span.
    Pin,
}

impl Kind {
    pub(crate) fn has_transactions(self) -> bool {
        matches!(self, Self::Recent | Self::Log)
    }

    pub(crate) fn has_parts(self) -> bool {
        matches!(self, Self::Delta(_) | Self::Checkpoint)
    }
}

/// The name of its directory.
impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Recent => f.write_str("recent"),
            Self::Log => f.write_str("log"),
            Self::Delta(level) => write!(f, "delta-{level}"),
            Self::Checkpoint => f.write_str("checkpoint"),
            Self::Pin => f.write_str("pin"),
        }
    }
}

/// The time between two moments. Its transactions are those with `from < commit <= to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span {
    /// The earlier moment.
    pub from: Timestamp,
    /// The later moment.
    pub to: Timestamp,
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "from {} to {}", show(self.from), show(self.to))
    }
}

/// The name of a file. Ordered by the beginning of the span.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileName {
    /// The time that it covers.
    pub span: Span,
    /// What it holds.
    pub kind: Kind,
    /// The approximate size of its data in memory.
    pub bytes: u64,
    /// The archiver that wrote a recent file, the directory of a file's parts, or the id of a fork.
    pub tag: String,
}

impl FileName {
    /// `None` for the files of other programs, such as an editor's copies.
    pub(crate) fn parse(kind: Kind, path: &str) -> Option<Self> {
        let mut fields = path.split_once('/')?.1.splitn(4, '-');
        let mut number = || fields.next()?.parse().ok();
        let (to, from, bytes) = (Timestamp(number()?), Timestamp(number()?), number()?);
        let name = Self {
            span: Span { from, to },
            kind,
            bytes,
            tag: fields.next()?.to_owned(),
        };
        let is_plain = name
            .tag
            .chars()
            .all(|char| char.is_ascii_alphanumeric() || "-._".contains(char));
        (from <= to && is_plain && name.to_string() == path).then_some(name)
    }
}

/// The path within the archive.
impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            span,
            kind,
            bytes,
            tag,
        } = self;
        write!(f, "{kind}/{:020}-{:020}-{bytes}-{tag}", span.to.0, span.from.0)
    }
}

/// A new name for a directory of parts.
pub(crate) fn new_tag(now: Timestamp, random: u64) -> String {
    format!("{now}.{random:016x}")
}

/// When the directory of parts was begun.
pub(crate) fn tag_time(tag: &str) -> Option<Timestamp> {
    tag.split_once('.')?.0.parse().ok().map(Timestamp)
}

pub(crate) fn part_path(tag: &str, number: usize) -> String {
    format!("{PARTS}/{tag}/{number:08}")
}
