//! `pg_lsn`: a log sequence number (LSN), a position in PostgreSQL's WAL, as an unsigned number of
//! 64 bits.

use super::Codec;
use crate::SqlResult;
use crate::types::text::invalid;

pub(in crate::types) const CODEC: Codec = Codec {
    input,
    output: |bytes, out| {
        let position = u64::from_be_bytes(bytes.try_into().unwrap_or_default());
        out.push_str(&lsn_text(position));
    },
    receive: |bytes| (bytes.len() == 8).then(|| bytes.to_vec()),
    send: |bytes, out| out.extend(bytes),
};

/// The text form of an LSN.
pub fn lsn_text(lsn: u64) -> String {
    format!("{:X}/{:X}", lsn >> 32, lsn & 0xffff_ffff)
}

fn input(text: &str) -> SqlResult<Vec<u8>> {
    let half = |digits: &str| {
        let number = u32::from_str_radix(digits, 16).ok()?;
        (digits.len() <= 8 && !digits.starts_with('+')).then_some(number.to_be_bytes())
    };
    text.split_once('/')
        .and_then(|(high, low)| Some([half(high)?, half(low)?].concat()))
        .ok_or_else(|| invalid("pg_lsn", text))
}
