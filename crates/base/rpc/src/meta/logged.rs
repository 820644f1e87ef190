//! How far a node has read the meta stream itself.
//!
//! A node may have its map from its own record, or from a router. That map was committed once, but
//! the journal no longer has it after older directories of all its nodes were put back.

use meridian_types::{Lsn, RangeMap};

/// What a node has read of the committed log of the meta stream, which it reads without gaps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Logged {
    /// The last entry.
    pub lsn: Lsn,
    /// The newest version of the map up to there.
    pub version: u64,
}

impl Logged {
    /// For a caller that vouches for its maps.
    pub const ALL: Self = Self {
        lsn: Lsn(u64::MAX),
        version: u64::MAX,
    };

    /// Whether the log is known to reach this version of the map.
    pub fn reaches(&self, version: u64) -> bool {
        version <= self.version.max(RangeMap::CONFIGURED)
    }

    /// Whether a log that ends at `end` is known to lack this version.
    pub fn lacks(&self, version: u64, end: Lsn) -> bool {
        self.lsn >= end && !self.reaches(version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_map_is_missing_only_when_the_whole_log_was_read() {
        let (lsn, version) = (Lsn(9), 4);
        let logged = Logged { lsn, version };
        assert!(logged.reaches(4) && !logged.reaches(5));
        assert!(logged.lacks(5, Lsn(9)));
        assert!(!logged.lacks(5, Lsn(10)) && !logged.lacks(4, Lsn(9)));
        let unused = Logged::default();
        assert!(unused.reaches(RangeMap::CONFIGURED) && unused.lacks(2, Lsn(0)));
    }
}
