//! What services, nodes and SQL engines tell each other about disk space.

use std::time::Duration;

use bytes::Bytes;

use crate::internal::DiskRoom;

/// The longest time between two reports of a node's room.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// Commits cannot take this much between two measurements.
const AMPLE_BYTES: u64 = 1 << 30;
/// No key of SQL begins like this.
const HINT_PREFIX: &[u8] = b"\xffS\0space";

/// What a service has on its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUse {
    /// The size of its files.
    pub stored_bytes: u64,
    /// The free space that its checkpoints and compactions need, even without further commits.
    pub needed_bytes: u64,
}

impl DiskRoom {
    /// That of a disk whose size is not known.
    pub const UNLIMITED: Self = Self {
        growth_bytes: u64::MAX,
        deletion_bytes: u64::MAX,
        upkeep_bytes: u64::MAX,
        reserve_bytes: 0,
    };

    /// Whether commits need not be counted against it.
    pub fn is_ample(&self) -> bool {
        self.growth_bytes >= AMPLE_BYTES
    }
}

/// What only an SQL engine knows about the space that its commit takes. It travels as the last key
/// of `addition_reads`, which older query processors take for a key that is never written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceHint {
    /// The values that the commit writes belong to a deletion.
    pub is_deletion: bool,
    /// The commit publishes a layer, whose fold writes so many bytes.
    pub deferred_bytes: u64,
}

impl SpaceHint {
    /// The hint as a key, unless it says nothing.
    pub fn to_key(self) -> Option<Bytes> {
        let kind = [u8::from(self.is_deletion)];
        let bytes = self.deferred_bytes.to_be_bytes();
        (self != Self::default()).then(|| [HINT_PREFIX, &kind, &bytes].concat().into())
    }

    /// `None` for any other key.
    pub fn from_key(key: &[u8]) -> Option<Self> {
        let (kind, bytes) = key.strip_prefix(HINT_PREFIX)?.split_first()?;
        Some(Self {
            is_deletion: *kind == 1,
            deferred_bytes: u64::from_be_bytes(bytes.try_into().ok()?),
        })
    }
}
