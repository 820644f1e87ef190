//! Writes to standard error without ever blocking the caller, even if it is full, closed or not
//! read.
//!
//! A thread writes the lines. Lines that it cannot write are dropped and counted, and the log
//! reports their number once it can be written again.

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};
use std::{fs, thread};

/// The limits of the queue, in lines and in bytes. Lines beyond them are dropped.
const QUEUE_LINES: usize = 4_096;
const QUEUE_BYTES: usize = 4 << 20;
/// How long an ending process waits for its last lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
const FLUSH_PAUSE: Duration = Duration::from_millis(1);

/// Dropped lines since the process started.
static LOST: AtomicU64 = AtomicU64::new(0);
/// `None` if the thread could not start; then all lines are dropped.
static STDERR: LazyLock<Option<Output>> = LazyLock::new(|| Output::stderr().ok());

/// The number of lines that this process dropped because standard error was full, closed, or not
/// read for too long.
pub fn lost_lines() -> u64 {
    LOST.load(Ordering::Relaxed)
}

/// Writes one line to standard error. Waits up to a second for room in the queue.
pub fn print(text: &str) {
    let line = format!("{text}\n").into_bytes();
    if !STDERR.as_ref().is_some_and(|output| output.push_waiting(line)) {
        LOST.fetch_add(1, Ordering::Relaxed);
    }
}

/// Waits until all earlier lines are written, for up to a second.
pub fn flush() {
    if let Some(output) = &*STDERR {
        output.flush();
    }
}

/// The writer for the process's log. Writing to it never waits and never fails.
pub(super) struct Log;

/// The subscriber writes one whole line at a time.
impl Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if !STDERR.as_ref().is_some_and(|output| output.push(line.to_vec())) {
            LOST.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The queue of lines of one writer.
#[derive(Debug)]
struct Output {
    queue: SyncSender<Entry>,
    /// The size of the lines in the queue.
    waiting_bytes: Arc<AtomicUsize>,
}

#[derive(Debug)]
enum Entry {
    Line(Vec<u8>),
    /// Answered when all earlier lines are written or dropped.
    Flush(SyncSender<()>),
}

impl Output {
    fn stderr() -> io::Result<Self> {
        // Use a separate handle: the standard one is locked during a write, which may never end if
        // nothing reads it.
        let stderr = io::stderr().as_fd().try_clone_to_owned()?;
        Self::start(fs::File::from(stderr))
    }

    fn start(target: impl Write + Send + 'static) -> io::Result<Self> {
        let (queue, lines) = sync_channel(QUEUE_LINES);
        let waiting_bytes = Arc::new(AtomicUsize::new(0));
        let writer = Writer {
            target,
            waiting_bytes: waiting_bytes.clone(),
            is_torn: false,
            reported: lost_lines(),
        };
        thread::Builder::new()
            .name("log".to_owned())
            .spawn(move || writer.run(&lines))?;
        Ok(Self { queue, waiting_bytes })
    }

    /// Returns whether there was room for the line.
    fn push(&self, line: Vec<u8>) -> bool {
        let length = line.len();
        let before = self.waiting_bytes.fetch_add(length, Ordering::Relaxed);
        let is_taken = before + length <= QUEUE_BYTES && self.queue.try_send(Entry::Line(line)).is_ok();
        if !is_taken {
            self.waiting_bytes.fetch_sub(length, Ordering::Relaxed);
        }
        is_taken
    }

    fn push_waiting(&self, line: Vec<u8>) -> bool {
        self.waiting_bytes.fetch_add(line.len(), Ordering::Relaxed);
        self.send_waiting(Entry::Line(line))
    }

    fn flush(&self) {
        let (done, is_done) = sync_channel(1);
        if self.send_waiting(Entry::Flush(done)) {
            // An error means that it took too long; the lines are lost.
            let _ = is_done.recv_timeout(FLUSH_TIMEOUT);
        }
    }

    fn send_waiting(&self, mut entry: Entry) -> bool {
        let began = Instant::now();
        while let Err(error) = self.queue.try_send(entry) {
            match error {
                TrySendError::Full(back) if began.elapsed() < FLUSH_TIMEOUT => entry = back,
                _ => return false,
            }
            thread::sleep(FLUSH_PAUSE);
        }
        true
    }
}

struct Writer<W> {
    target: W,
    waiting_bytes: Arc<AtomicUsize>,
    /// Whether the last line was cut off in the middle.
    is_torn: bool,
    /// The number of dropped lines that the log has already reported.
    reported: u64,
}

impl<W: Write> Writer<W> {
    fn run(mut self, entries: &Receiver<Entry>) {
        for entry in entries {
            match entry {
                Entry::Line(line) => {
                    self.waiting_bytes.fetch_sub(line.len(), Ordering::Relaxed);
                    if self.write(&line) {
                        self.report();
                    } else {
                        LOST.fetch_add(1, Ordering::Relaxed);
                    }
                }
                // The caller may have given up waiting.
                Entry::Flush(done) => drop(done.send(())),
            }
        }
    }

    /// Returns whether the whole line was written.
    fn write(&mut self, line: &[u8]) -> bool {
        if self.is_torn && self.target.write_all(b"\n").is_err() {
            return false;
        }
        self.is_torn = false;
        let mut rest = line;
        while !rest.is_empty() {
            match self.target.write(rest) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(0) | Err(_) => {
                    self.is_torn = rest.len() < line.len();
                    return false;
                }
                Ok(count) => rest = rest.get(count..).unwrap_or_default(),
            }
        }
        true
    }

    /// Logs how many lines were dropped since the last report.
    fn report(&mut self) {
        let lost = lost_lines();
        let missing = lost.saturating_sub(self.reported);
        self.reported = lost;
        if missing > 0 {
            tracing::warn!(
                lines = missing,
                "log lines were dropped here because they could not be written"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Condvar, Mutex};

    use super::*;

    /// A file system that may be full and writes four bytes at a time.
    #[derive(Clone, Default)]
    struct Disk(Arc<Mutex<(Vec<u8>, usize)>>);

    impl Write for Disk {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let mut disk = self.0.lock().unwrap();
            let count = bytes.len().min(4).min(disk.1);
            if count == 0 {
                return Err(io::ErrorKind::StorageFull.into());
            }
            disk.1 -= count;
            disk.0.extend_from_slice(&bytes[..count]);
            Ok(count)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_full_disk_drops_lines_only_until_it_has_room_again() {
        let disk = Disk::default();
        disk.0.lock().unwrap().1 = 10;
        let output = Output::start(disk.clone()).unwrap();
        let before = lost_lines();
        for line in ["first\n", "second\n", "third\n"] {
            assert!(output.push(line.into()));
        }
        output.flush();
        assert!(lost_lines() >= before + 2);
        disk.0.lock().unwrap().1 = 1_000;
        assert!(output.push("fourth\n".into()));
        output.flush();
        let written = disk.0.lock().unwrap().0.clone();
        assert_eq!(String::from_utf8(written).unwrap(), "first\nseco\nfourth\n");
        assert_eq!(output.waiting_bytes.load(Ordering::Relaxed), 0);
    }

    /// A pipe that nothing reads.
    struct Stuck(Arc<(Mutex<bool>, Condvar)>);

    impl Write for Stuck {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let (is_read, changed) = &*self.0;
            let held = changed.wait_while(is_read.lock().unwrap(), |is_read| !*is_read);
            drop(held);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn an_unread_pipe_blocks_no_caller_and_its_queue_is_bounded() {
        for (length, limit) in [(5, QUEUE_LINES), (1 << 20, QUEUE_BYTES >> 20)] {
            let reader = Arc::new((Mutex::new(false), Condvar::new()));
            let output = Output::start(Stuck(reader.clone())).unwrap();
            // One more than the queue holds: the line that is being written.
            let taken = (0..QUEUE_LINES + 10).filter(|_| output.push(vec![b'.'; length]));
            let taken = taken.count();
            assert!(
                (limit..=limit + 1).contains(&taken),
                "{taken} lines of {length} bytes"
            );
            output.flush();
            *reader.0.lock().unwrap() = true;
            reader.1.notify_all();
        }
    }
}
