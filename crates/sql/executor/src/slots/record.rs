//! The stored record of a replication slot.
//!
//! It has the format (1), the database (4 bytes), the confirmed position, the generation and the
//! owner (8 each), and whether the slot is lost (1). Format 2 adds the anchor at which it
//! restarts; in format 1, that is the confirmed position as a timestamp. Format 3 further adds a
//! claim: its session (8), and its stamp. Numbers are big-endian.

use bytes::{Buf, BufMut, Bytes};
use meridian_sql_ir::liveness::Stamp;
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::{Anchor, SlotClaim};

const TIMED_FORMAT: u8 = 1;
/// Needed only when positions are counted, so from cluster version 9 on.
const FORMAT: u8 = 2;
/// From cluster version 23 on.
const CLAIMED_FORMAT: u8 = 3;

/// A replication slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slot {
    /// Its name, which is unique in the cluster.
    pub name: String,
    /// The number of its database.
    pub database: u32,
    /// The transactions that end after this position are still needed. Never decreases.
    pub confirmed: u64,
    /// Where reading begins. Its position is at most `confirmed`.
    pub restart: Anchor,
    /// A random number, which each consumer replaces. It fences the earlier ones.
    pub generation: u64,
    /// The session with which a temporary slot ends.
    pub owner: Option<u64>,
    /// The claim of its user, unless that has the lock. It may have expired.
    pub claim: Option<SlotClaim>,
    /// Whether transactions that it needs are gone.
    pub is_lost: bool,
}

impl Slot {
    /// Its stored form, without the name.
    pub fn encode(&self) -> Bytes {
        let format = match self.claim {
            Some(_) => CLAIMED_FORMAT,
            None if self.restart == Anchor::timed(self.confirmed) => TIMED_FORMAT,
            None => FORMAT,
        };
        let mut out = vec![format];
        out.put_u32(self.database);
        for number in [self.confirmed, self.generation, self.owner.unwrap_or(0)] {
            out.put_u64(number);
        }
        out.put_u8(self.is_lost.into());
        if format != TIMED_FORMAT {
            self.restart.encode(&mut out);
        }
        if let Some(claim) = self.claim {
            out.put_u64(claim.session);
            out.put(claim.stamp.encode());
        }
        out.into()
    }

    /// Reads the stored form of the slot with this name.
    pub fn decode(name: &str, value: &[u8]) -> SqlResult<Self> {
        let read = |mut value: &[u8]| {
            let format = value.try_get_u8().ok()?;
            let database = value.try_get_u32().ok()?;
            let confirmed = value.try_get_u64().ok()?;
            Some(Self {
                name: name.to_owned(),
                database,
                confirmed,
                generation: value.try_get_u64().ok()?,
                owner: Some(value.try_get_u64().ok()?).filter(|session| *session != 0),
                is_lost: value.try_get_u8().ok()? != 0,
                restart: match format {
                    TIMED_FORMAT => Anchor::timed(confirmed),
                    FORMAT | CLAIMED_FORMAT => Anchor::decode(&mut value)?,
                    _ => return None,
                },
                claim: match format {
                    CLAIMED_FORMAT => Some(SlotClaim {
                        session: value.try_get_u64().ok()?,
                        stamp: Some(Stamp::decode(value)).filter(|stamp| stamp.id.is_some())?,
                    }),
                    _ => None,
                },
            })
        };
        read(value).ok_or_else(|| {
            let what = format!("the record of replication slot \"{name}\" cannot be read");
            SqlError::new(state::DATA_CORRUPTED, what)
                .hint("Use the version of Meridian that has written it, or a later one.")
        })
    }
}
