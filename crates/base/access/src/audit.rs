//! The audit log: one JSON object per line.
//!
//! A thread writes the lines, so that a slow disk delays nobody. Lines that it cannot write are
//! counted, and their number is logged once it can write again. If the file is renamed or removed,
//! for example by logrotate, a new one is opened.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use meridian_clock::SharedClock;
use meridian_types::{Key, KeyRange, NodeName};
use serde_json::json;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const QUEUE_LINES: usize = 16_384;
/// How often the thread looks whether the file is still the one that it writes. A removed file
/// keeps its disk space until it is closed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const FILE_MODE: u32 = 0o600;

/// The audit log of a node. The default writes nothing.
#[derive(Clone, Default)]
pub struct Audit(Option<Arc<Inner>>);

struct Inner {
    node: NodeName,
    clock: SharedClock,
    watched: Vec<KeyRange>,
    lines: SyncSender<String>,
    lost: Arc<AtomicU64>,
}

impl Audit {
    /// Opens the file, or without a path standard output, and starts the thread that writes it. All
    /// reads and writes of keys with these prefixes are logged, too.
    pub fn open(
        path: Option<&Path>,
        prefixes: Vec<Key>,
        node: NodeName,
        clock: SharedClock,
    ) -> std::io::Result<Self> {
        let file = path.map(open).transpose()?;
        let (lines, queue) = sync_channel(QUEUE_LINES);
        let lost = Arc::new(AtomicU64::new(0));
        let writer = Writer {
            path: path.map(Path::to_owned),
            file,
            lost: lost.clone(),
        };
        std::thread::Builder::new()
            .name("audit".to_owned())
            .spawn(move || writer.run(&queue))?;
        Ok(Self(Some(Arc::new(Inner {
            node,
            clock,
            watched: prefixes.into_iter().map(KeyRange::prefix).collect(),
            lines,
            lost,
        }))))
    }

    /// Whether accesses to this key are logged.
    pub(crate) fn watches(&self, key: &[u8]) -> bool {
        self.0
            .as_ref()
            .is_some_and(|inner| inner.watched.iter().any(|range| range.contains(key)))
    }

    /// Whether accesses to a part of this range are logged.
    pub(crate) fn watches_range(&self, range: &KeyRange) -> bool {
        self.0
            .as_ref()
            .is_some_and(|inner| inner.watched.iter().any(|watched| watched.overlaps(range)))
    }

    /// Writes a line, without waiting for it.
    ///
    /// `database`: that of an SQL session. `what`: names, keys or permissions, never a password or
    /// a value.
    pub(crate) fn record(&self, database: Option<&str>, event: &str, user: &str, address: &str, what: &str) {
        let Some(inner) = &self.0 else { return };
        let nanos = i128::from(inner.clock.now().latest.0);
        let time = OffsetDateTime::from_unix_timestamp_nanos(nanos).ok();
        let mut line = json!({
            "time": time.and_then(|time| time.format(&Rfc3339).ok()),
            "node": inner.node.0,
            "event": event,
            "user": user,
            "address": address,
            "what": what,
        });
        if let (Some(fields), Some(database)) = (line.as_object_mut(), database) {
            fields.insert("database".to_owned(), database.into());
        }
        if inner.lines.try_send(format!("{line}\n")).is_err() {
            inner.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn open(path: &Path) -> std::io::Result<File> {
    OpenOptions::new()
        .create(true)
        .append(true)
        .mode(FILE_MODE)
        .open(path)
}

struct Writer {
    /// `None`: standard output.
    path: Option<PathBuf>,
    file: Option<File>,
    lost: Arc<AtomicU64>,
}

impl Writer {
    fn run(mut self, queue: &Receiver<String>) {
        if self.path.is_none() {
            queue.iter().for_each(|line| self.write(&line));
            return;
        }
        loop {
            let line = match queue.recv_timeout(CHECK_INTERVAL) {
                Ok(line) => Some(line),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            if let Some(path) = self.path.as_deref().filter(|path| !self.is_at(path)) {
                self.file = open(path)
                    .inspect_err(|error| tracing::debug!(?path, %error, "the audit log cannot be reopened"))
                    .ok();
            }
            if let Some(line) = line {
                self.write(&line);
            }
        }
    }

    fn write(&mut self, line: &str) {
        let written = match (&mut self.file, &self.path) {
            (Some(file), _) => file.write_all(line.as_bytes()),
            (None, Some(_)) => Err(std::io::ErrorKind::NotFound.into()),
            (None, None) => std::io::stdout().lock().write_all(line.as_bytes()),
        };
        if let Err(error) = written {
            if self.lost.fetch_add(1, Ordering::Relaxed) == 0 {
                tracing::warn!(path = ?self.path, %error, "the audit log cannot be written");
            }
            return;
        }
        match self.lost.swap(0, Ordering::Relaxed) {
            0 => {}
            lines => tracing::warn!(path = ?self.path, lines, "lines of the audit log were lost"),
        }
    }

    /// Whether the open file is still the one at the path.
    fn is_at(&self, path: &Path) -> bool {
        let found = std::fs::metadata(path)
            .ok()
            .map(|found| (found.dev(), found.ino()));
        let opened = self.file.as_ref().and_then(|file| file.metadata().ok());
        found.is_some() && found == opened.map(|opened| (opened.dev(), opened.ino()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_after_a_rotation_is_in_the_new_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let writer = Writer {
            path: Some(path.clone()),
            file: Some(open(&path).unwrap()),
            lost: Arc::default(),
        };
        std::fs::remove_file(&path).unwrap();
        let (lines, queue) = sync_channel(1);
        lines.send("first\n".to_owned()).unwrap();
        drop(lines);
        writer.run(&queue);
        assert_eq!(std::fs::read_to_string(path).unwrap(), "first\n");
    }
}
