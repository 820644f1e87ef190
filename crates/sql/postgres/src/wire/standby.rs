//! The messages within the COPY of START_REPLICATION. Times are microseconds since 2000.

use bytes::{Buf, BufMut, Bytes};
use meridian_sql_types::SqlResult;
use meridian_sql_types::session::StandbyStatus;

use super::violation;

/// What a consumer reports.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Feedback {
    pub(crate) status: Option<StandbyStatus>,
    /// It wants a keepalive immediately.
    pub(crate) wants_reply: bool,
}

/// Reads a status update, or the feedback of a hot standby, which only shows that it is alive.
pub(crate) fn feedback(data: &[u8]) -> SqlResult<Feedback> {
    match data {
        [b'r', numbers @ .., wants_reply] if numbers.len() == 32 => Ok(Feedback {
            status: Some(StandbyStatus {
                written: (&numbers[..8]).get_u64(),
                flushed: (&numbers[8..]).get_u64(),
                applied: (&numbers[16..]).get_u64(),
                sent_at: (&numbers[24..]).get_i64(),
            }),
            wants_reply: *wants_reply != 0,
        }),
        [b'h', ..] => Ok(Feedback::default()),
        _ => Err(violation("invalid standby message")),
    }
}

/// XLogData.
pub(crate) fn data(position: u64, now: i64, message: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(25 + message.len());
    out.put_u8(b'w');
    // Consumers take both the start of the data and the end of the log for what they have received.
    out.put_u64(position);
    out.put_u64(position);
    out.put_i64(now);
    out.put_slice(message);
    out.into()
}

/// A keepalive.
pub(crate) fn keepalive(position: u64, now: i64, wants_reply: bool) -> Bytes {
    let mut out = vec![b'k'];
    out.put_u64(position);
    out.put_i64(now);
    out.put_u8(wants_reply.into());
    out.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_update_has_three_positions_and_a_time() {
        let numbers = [9_u64, 8, 7, 6].map(u64::to_be_bytes).concat();
        let update = [&b"r"[..], &numbers[..], &b"\x01"[..]].concat();
        let expected = Feedback {
            status: Some(StandbyStatus {
                written: 9,
                flushed: 8,
                applied: 7,
                sent_at: 6,
            }),
            wants_reply: true,
        };
        assert_eq!(feedback(&update), Ok(expected));
        for wrong in [&update[..33], &update[1..], &update[..0]] {
            assert_eq!(feedback(wrong).unwrap_err().code, "08P01");
        }
    }
}
