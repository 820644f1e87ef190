//! `import` and `export`.

pub(crate) mod args;
mod batches;
mod export;
mod import;
mod progress;
mod read;
mod rejects;
mod rerun;
mod tables;
mod target;

use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

pub use export::export;
pub use import::import;
pub(crate) use progress::Progress;
pub use read::{Options, Place, Problem, Reader, Record, Remedy};
pub use rerun::Origin;

use crate::failure::Failure;
use crate::output::Format;

/// The format of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// One JSON object per line. Other arrangements of JSON are read as well.
    JsonLines,
    /// CSV with a header.
    Csv,
}

impl Layout {
    /// The layout from `--format`, or from the extension of the file.
    pub fn named(file: &Path, format: Option<Format>) -> Result<Option<Self>, Failure> {
        let extension = file.extension().map(|extension| extension.to_ascii_lowercase());
        match format {
            Some(Format::Json) => Ok(Some(Self::JsonLines)),
            Some(Format::Csv) => Ok(Some(Self::Csv)),
            Some(Format::Table | Format::Raw) => Err(Failure::usage("the format of a file is json or csv")),
            None => Ok(extension
                .filter(|extension| extension == "csv")
                .map(|_| Self::Csv)),
        }
    }
}

/// `-` stands for standard input or output.
pub(crate) fn is_standard(file: &Path) -> bool {
    file.as_os_str() == "-"
}

fn file_failure(path: &Path, error: &io::Error) -> Failure {
    Failure::failed(format!("{}: {error}", path.display()))
}

fn metadata_of(stream: impl AsFd) -> io::Result<Metadata> {
    File::from(stream.as_fd().try_clone_to_owned()?).metadata()
}

fn is_same_file(one: io::Result<Metadata>, other: &Path) -> bool {
    let both = one.ok().zip(other.metadata().ok());
    both.is_some_and(|(one, other)| (one.dev(), one.ino()) == (other.dev(), other.ino()))
}
