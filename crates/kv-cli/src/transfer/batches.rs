//! Reads a file in batches on a separate thread, because reading blocks. The queue is bounded, so a
//! file of any size fits.

use std::fs::File;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::mpsc;

use super::args::Import;
use super::tables::is_written_last;
use super::{Layout, Problem, Reader, Record, file_failure, is_standard};
use crate::failure::Failure;

/// A batch ends at this many bytes, whatever the number of its records.
const BATCH_BYTES: usize = 1 << 20;

/// Consecutive records of the file.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) records: Vec<Record>,
    /// The bad ones, for `--skip-errors`.
    pub(super) rejected: Vec<Problem>,
    bytes: usize,
}

/// What the thread finds, in the order of the file. The last is always `End`.
pub(super) enum Found {
    Header(Vec<u8>),
    Note(String),
    Batch(Batch),
    /// A skipped record that the earlier run has kept for its end.
    Unwritten(Record),
    End(Option<Problem>),
}

/// The file, which counts the bytes that are read from it.
pub(super) struct Input {
    bytes: Box<dyn Read + Send>,
    pub(super) size: Option<u64>,
    pub(super) position: Arc<AtomicU64>,
}

impl Input {
    pub(super) async fn open(args: &Import) -> Result<Self, Failure> {
        let (path, position) = (&args.file, Arc::default());
        if is_standard(path) {
            return Ok(Self {
                bytes: Box::new(io::stdin()),
                size: None,
                position,
            });
        }
        let failed = |error| file_failure(path, &error);
        // Opening a named pipe waits for its other end.
        let file: File = tokio::fs::File::open(path)
            .await
            .map_err(failed)?
            .into_std()
            .await;
        let metadata = file.metadata().map_err(failed)?;
        if metadata.is_dir() {
            return Err(Failure::failed(format!("{} is a directory", path.display()))
                .advise("import its files one by one"));
        }
        Ok(Self {
            bytes: Box::new(file),
            size: metadata.is_file().then_some(metadata.len()),
            position,
        })
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.bytes.read(buffer)?;
        self.position.fetch_add(read as u64, Ordering::Relaxed);
        Ok(read)
    }
}

pub(super) fn spawn(input: Input, layout: Option<Layout>, args: Import) -> mpsc::Receiver<Found> {
    let (sender, receiver) = mpsc::channel(4);
    std::thread::spawn(move || read(input, layout, &args, |found| sender.blocking_send(found).ok()));
    receiver
}

/// Returns `None` as soon as `send` does: the import has failed or was interrupted.
fn read(
    input: Input,
    layout: Option<Layout>,
    args: &Import,
    send: impl Fn(Found) -> Option<()>,
) -> Option<()> {
    let mut options = args.reading.clone();
    let name = args.file.to_string_lossy().to_lowercase();
    options.is_tsv = name.trim_end_matches(".gz").ends_with(".tsv");
    let mut reader = match Reader::open(input, layout, options) {
        Ok(reader) => reader,
        Err(problem) => return send(Found::End(Some(problem))),
    };
    send(Found::Header(reader.header().to_vec()))?;
    let (mut batch, mut to_skip) = (Batch::default(), args.skip);
    let problem = loop {
        let next = reader.read();
        for note in reader.take_notes() {
            send(Found::Note(note))?;
        }
        match next {
            Ok(None) => break None,
            Err(problem) if problem.record.is_none() => break Some(problem),
            Ok(Some(record)) if to_skip > 0 && is_written_last(record.key.as_ref()) => {
                to_skip -= 1;
                send(Found::Unwritten(record))?;
            }
            _ if to_skip > 0 => to_skip -= 1,
            Err(problem) if args.skip_errors.is_none() => break Some(problem),
            Err(problem) => {
                batch.bytes += problem.record.as_ref().map_or(0, Vec::len);
                batch.rejected.push(problem);
            }
            Ok(Some(record)) => {
                batch.bytes += record.key.0.len() + record.value.len();
                batch.records.push(record);
            }
        }
        if (batch.records.len() + batch.rejected.len()) as u64 >= args.batch || batch.bytes >= BATCH_BYTES {
            send(Found::Batch(std::mem::take(&mut batch)))?;
        }
    };
    send(Found::Batch(batch))?;
    send(Found::End(problem))
}
