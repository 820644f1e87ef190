//! The free space of a disk, and what it may be used for. Only [`Space::of`] does I/O.
//!
//! ```text
//! free:  0 ──── floor ──────────── reserve ── + what compaction needs ──────>
//!        │ upkeep │          deletions                                │ growth
//! ```
//! The margins grow with the node's own data, up to a fixed part of the disk. So a small database
//! on a large and nearly full disk is not refused.

use std::io;
use std::path::Path;
use std::sync::Once;

use rustix::io::Errno;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// One measurement of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Its size.
    pub size: u64,
    /// What this process may still use.
    pub free: u64,
}

impl Space {
    /// Measures the file system of a directory. `None` if it does not tell its size.
    pub fn of(dir: &Path) -> Option<Self> {
        let stat = rustix::fs::statvfs(dir).inspect_err(|error| warn_once(dir, *error));
        let stat = stat.ok().filter(|stat| stat.f_blocks > 0)?;
        Some(Self {
            size: stat.f_blocks.saturating_mul(stat.f_frsize),
            free: stat.f_bavail.saturating_mul(stat.f_frsize),
        })
    }

    fn floor(self) -> u64 {
        (self.size / 64).min(4 * MIB)
    }

    /// What work that can wait may take: compactions, checkpoints and temporary files.
    pub fn spare(self) -> u64 {
        self.free.saturating_sub(self.floor())
    }

    /// Fails as a full disk does, unless so many bytes are [spare](Self::spare).
    pub fn check_spare(self, bytes: u64) -> io::Result<()> {
        if self.spare() < bytes {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// What growth must leave free on a node that has `stored` bytes.
    pub fn reserve(self, stored: u64) -> u64 {
        (64 * MIB + stored / 16).min(self.size / 8).min(8 * GIB)
    }

    /// What growth may take, if checkpoints and compactions have `needed` bytes to write.
    pub fn for_growth(self, stored: u64, needed: u64) -> u64 {
        self.free
            .saturating_sub(self.reserve(stored).saturating_add(needed))
    }

    /// What deletions may take. They leave something for the compactions that free their space.
    pub fn for_deletions(self, stored: u64) -> u64 {
        self.spare().saturating_sub(self.reserve(stored) / 16)
    }

    /// What other commits may take. The rest is for the leases of owners, which reads need.
    pub fn for_upkeep(self) -> u64 {
        self.free.saturating_sub(self.floor() / 2)
    }

    /// The size that a ballast file of `present` bytes should have. It holds space for the moment
    /// at which another program fills the disk, and never takes what growth has to leave.
    pub fn ballast(self, stored: u64, needed: u64, present: u64) -> u64 {
        let is_trial = stored < 256 * MIB && self.free > 4 * GIB;
        if self.for_deletions(stored) == 0 || (is_trial && present == 0) {
            return 0;
        }
        let wanted = (16 * MIB + stored / 4).min(self.size / 16).min(GIB);
        let is_close = present.abs_diff(wanted) <= wanted / 4;
        if is_close || wanted > present + self.for_growth(stored, needed) / 2 {
            return present;
        }
        wanted
    }
}

/// Space is measured several times a second, so only the first failure is logged. A directory is
/// missing only before its service creates it, and after its removal.
fn warn_once(dir: &Path, error: Errno) {
    static WARNED: Once = Once::new();
    if error != Errno::NOENT {
        WARNED.call_once(|| {
            tracing::warn!(
                dir = %dir.display(), %error,
                "cannot measure the free space, so writes are not refused before this disk is full"
            );
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO_TB: u64 = 2_000_000;

    fn disk(size: u64, free: u64) -> Space {
        Space {
            size: size * MIB,
            free: free * MIB,
        }
    }

    #[test]
    fn growth_ends_first_then_deletions_then_upkeep() {
        // All in MiB: size, free, stored, needed; the room for growth, deletions and upkeep.
        for (size, free, stored, needed, room) in [
            (256, 240, 0, 0, [208, 234, 238]),
            (256, 72, 80, 40, [0, 66, 70]),
            (256, 5, 80, 40, [0, 0, 3]),
            (256, 1, 80, 40, [0, 0, 0]),
            (TWO_TB, 500, 0, 0, [436, 492, 498]),
            (TWO_TB, 20_000, 1_900_000, 10_000, [1_808, 19_484, 19_998]),
            (TWO_TB, 18_000, 1_900_000, 10_000, [0, 17_484, 17_998]),
        ] {
            let space = disk(size, free);
            let found = [
                space.for_growth(stored * MIB, needed * MIB),
                space.for_deletions(stored * MIB),
                space.for_upkeep(),
            ];
            assert_eq!(found, room.map(|room| room * MIB), "{free} of {size}");
        }
    }

    #[test]
    fn the_ballast_goes_when_the_disk_is_full_and_returns_when_it_costs_no_write() {
        for (size, free, stored, present, wanted) in [
            (256, 240, 0, 0, 16),
            (256, 20, 80, 16, 16),
            (256, 0, 80, 16, 0),
            (256, 40, 80, 0, 0),
            (256, 100, 80, 0, 16),
            (TWO_TB, 10_000, 64, 0, 0),
            (TWO_TB, 10_000, 1_000, 250, 250),
            (TWO_TB, 10_000, 0, 250, 16),
            (TWO_TB, 900_000, 1_000_000, 250, 1_024),
        ] {
            let found = disk(size, free).ballast(stored * MIB, 0, present * MIB);
            assert_eq!(found, wanted * MIB, "{free} of {size}");
        }
    }
}
