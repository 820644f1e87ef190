//! `--skip-errors`: the file for bad records. It gets the header too, so it can be corrected and
//! imported.
//!
//! It is in UTF-8 if the input was UTF-16 or had an `--encoding`. The first 100 reasons are
//! printed. The import still stops where the next record cannot be found, as in a malformed JSON
//! list.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use super::args::Import;
use super::{file_failure, is_same_file, is_standard, metadata_of};
use crate::failure::Failure;

pub(super) struct Rejects {
    pub(super) path: PathBuf,
    pub(super) count: u64,
    /// Written before the first record of an empty file.
    pub(super) header: Vec<u8>,
    file: File,
    is_empty: bool,
}

impl Rejects {
    /// An import that continues with `--skip` adds to the file. Any other replaces it.
    pub(super) fn open(path: &Path, args: &Import) -> Result<Self, Failure> {
        let input = match is_standard(&args.file) {
            true => metadata_of(io::stdin()),
            false => args.file.metadata(),
        };
        if is_standard(path) || is_same_file(input, path) {
            return Err(
                Failure::usage(format!("--skip-errors cannot write to {}", path.display()))
                    .advise("name a file other than the input"),
            );
        }
        let failed = |error| file_failure(path, &error);
        let continues = args.skip > 0;
        let file = File::options()
            .create(true)
            .write(true)
            .append(continues)
            .truncate(!continues)
            .open(path);
        let file = file.map_err(failed)?;
        let is_empty = file.metadata().map_err(failed)?.len() == 0;
        Ok(Self {
            path: path.to_owned(),
            count: 0,
            header: Vec::new(),
            file,
            is_empty,
        })
    }

    pub(super) fn add(&mut self, record: &[u8]) -> Result<(), Failure> {
        let lines = match std::mem::take(&mut self.is_empty) && !self.header.is_empty() {
            true => [&self.header[..], b"\n", record, b"\n"].concat(),
            false => [record, b"\n"].concat(),
        };
        self.file
            .write_all(&lines)
            .map_err(|error| file_failure(&self.path, &error))?;
        self.count += 1;
        Ok(())
    }
}

/// A name to suggest, which no file has yet.
pub(super) fn unused_name() -> String {
    let names = (1..).map(|number| format!("rejected-{number}.txt"));
    { names }
        .find(|name| !Path::new(name).exists())
        .unwrap_or_default()
}
