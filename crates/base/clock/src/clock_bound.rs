//! AWS ClockBound, whose daemon writes the clock error to a file in memory.

use std::fs::File;
use std::io::Read;
use std::path::PathBuf;
use std::time::Duration;

use clock_bound_client::{ClockBoundClient, ClockStatus};

use crate::source::{BoundSource, ErrorSource};

/// The layout that the client reads. Daemons from 2.0 on write it, 3.0 in addition to its own.
const LAYOUT: u16 = 2;
/// The offset of the layout number in the file, after a magic number of eight bytes and the size.
const LAYOUT_AT: usize = 12;
/// How often to read: the daemon may be writing.
const ATTEMPTS: usize = 3;

/// Reads the daemon's file.
#[derive(Debug)]
pub(crate) struct ClockBound {
    pub(crate) path: PathBuf,
}

impl ErrorSource for ClockBound {
    fn source(&self) -> BoundSource {
        BoundSource::ClockBound
    }

    fn error(&mut self) -> Option<Duration> {
        // The client prints to standard error when it finds another layout, and this thread ends if
        // that fails.
        if self.layout()? != LAYOUT {
            return None;
        }
        (0..ATTEMPTS).find_map(|_| self.read())
    }
}

impl ClockBound {
    fn layout(&self) -> Option<u16> {
        let mut header = [0; LAYOUT_AT + 2];
        File::open(&self.path).ok()?.read_exact(&mut header).ok()?;
        Some(u16::from_ne_bytes([header[LAYOUT_AT], header[LAYOUT_AT + 1]]))
    }

    /// Opens the file each time, because a restarted daemon may have replaced it.
    fn read(&self) -> Option<Duration> {
        let now = ClockBoundClient::new_with_path(self.path.to_str()?)
            .ok()?
            .now()
            .ok()?;
        if !matches!(
            now.clock_status,
            ClockStatus::Synchronized | ClockStatus::FreeRunning
        ) {
            return None;
        }
        let nanos = |seconds: i64, nanos: i64| i128::from(seconds) * 1_000_000_000 + i128::from(nanos);
        let latest = nanos(now.latest.tv_sec(), now.latest.tv_nsec());
        let earliest = nanos(now.earliest.tv_sec(), now.earliest.tv_nsec());
        u64::try_from((latest - earliest) / 2)
            .ok()
            .map(Duration::from_nanos)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const SYNCHRONISED: i32 = 1;
    const DISRUPTED: i32 = 3;

    /// The file as the daemon writes it, `age_s` seconds old and valid for ten seconds more than
    /// that.
    fn written(layout: u16, status: i32, bound_ns: i64, age_s: i64) -> Vec<u8> {
        let uptime = fs::read_to_string("/proc/uptime").unwrap();
        let uptime: f64 = uptime.split(' ').next().unwrap().parse().unwrap();
        let as_of = uptime as i64 - age_s;
        let mut bytes = Vec::new();
        bytes.extend(0x414D_5A4E_u32.to_ne_bytes());
        bytes.extend(0x4342_0200_u32.to_ne_bytes());
        bytes.extend(80_u32.to_ne_bytes());
        bytes.extend(layout.to_ne_bytes());
        bytes.extend(2_u16.to_ne_bytes());
        for number in [as_of, 0, as_of + 10, 0, bound_ns, 0] {
            bytes.extend(number.to_ne_bytes());
        }
        bytes.extend(0_u32.to_ne_bytes());
        bytes.extend(status.to_ne_bytes());
        bytes.extend([0; 8]);
        bytes
    }

    #[test]
    fn the_file_counts_while_it_is_valid() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("shm0");
        let mut source = ClockBound { path: path.clone() };
        assert_eq!(source.error(), None, "no daemon");
        for (written, expected) in [
            (
                written(LAYOUT, SYNCHRONISED, 250_000, 1),
                Some(Duration::from_micros(250)),
            ),
            (
                written(LAYOUT, SYNCHRONISED, 250_000, 8),
                Some(Duration::from_micros(250)),
            ),
            (written(LAYOUT, SYNCHRONISED, 250_000, 15), None),
            (written(LAYOUT, DISRUPTED, 250_000, 1), None),
            (written(LAYOUT + 1, SYNCHRONISED, 250_000, 1), None),
            (vec![0; 80], None),
            (vec![7], None),
        ] {
            fs::write(&path, &written).unwrap();
            assert_eq!(source.error(), expected, "{written:?}");
        }
    }
}
