//! The stored record of a replication slot.
//!
//! It has the format (1), the database (4 bytes), the confirmed position, the generation and the
//! owner (8 each), and whether the slot is lost (1). Numbers are big-endian.

use bytes::{Buf, BufMut, Bytes};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

const FORMAT: u8 = 1;

/// A replication slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slot {
    /// Its name, which is unique in the cluster.
    pub name: String,
    /// The number of its database.
    pub database: u32,
    /// The transactions from this commit timestamp on are still needed. Never decreases.
    pub confirmed: u64,
    /// A random number, which each consumer replaces. It fences the earlier ones.
    pub generation: u64,
    /// The session with which a temporary slot ends.
    pub owner: Option<u64>,
    /// Whether transactions that it needs are gone.
    pub is_lost: bool,
}

impl Slot {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = vec![FORMAT];
        out.put_u32(self.database);
        for number in [self.confirmed, self.generation, self.owner.unwrap_or(0)] {
            out.put_u64(number);
        }
        out.put_u8(self.is_lost.into());
        out.into()
    }

    pub(super) fn decode(name: &str, value: &[u8]) -> SqlResult<Self> {
        let read = |mut value: &[u8]| {
            value.try_get_u8().ok().filter(|format| *format == FORMAT)?;
            Some(Self {
                name: name.to_owned(),
                database: value.try_get_u32().ok()?,
                confirmed: value.try_get_u64().ok()?,
                generation: value.try_get_u64().ok()?,
                owner: Some(value.try_get_u64().ok()?).filter(|session| *session != 0),
                is_lost: value.try_get_u8().ok()? != 0,
            })
        };
        read(value).ok_or_else(|| {
            let what = format!("the record of replication slot \"{name}\" cannot be read");
            SqlError::new(state::DATA_CORRUPTED, what)
                .hint("Use the version of Meridian that has written it, or a later one.")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Cluster version 8 writes this.
    #[test]
    fn stored_records_stay_readable() {
        let stored = b"\x01\0\0\0\x02\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x05\x01";
        let slot = Slot {
            name: "s".to_owned(),
            database: 2,
            confirmed: 256,
            generation: 4,
            owner: Some(5),
            is_lost: true,
        };
        assert_eq!(slot.encode(), &stored[..]);
        assert_eq!(Slot::decode("s", stored), Ok(slot));
        assert!(Slot::decode("s", &stored[..stored.len() - 1]).is_err());
    }
}
