//! `pg_lsn`: a log sequence number (LSN), a position in PostgreSQL's WAL, as an unsigned number of
//! 64 bits.

use super::Codec;
use crate::types::text::invalid;
use crate::{Datum, Oid, SqlResult};

pub(in crate::types) const CODEC: Codec = Codec {
    input: |text| Ok(parse_lsn(text)?.to_be_bytes().to_vec()),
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

/// Reads the text form of an LSN.
pub fn parse_lsn(text: &str) -> SqlResult<u64> {
    let half = |digits: &str| {
        let number = u32::from_str_radix(digits, 16).ok()?;
        (digits.len() <= 8 && !digits.starts_with('+')).then_some(u64::from(number))
    };
    text.split_once('/')
        .and_then(|(high, low)| Some((half(high)? << 32) | half(low)?))
        .ok_or_else(|| invalid("pg_lsn", text))
}

/// An LSN as a value of `pg_lsn`.
pub fn lsn(position: u64) -> Datum {
    Datum::Opaque(Oid::PG_LSN, position.to_be_bytes().into())
}
