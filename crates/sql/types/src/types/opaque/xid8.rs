//! `xid8`: a transaction ID, an unsigned number of 64 bits.

use super::Codec;
use crate::SqlResult;
use crate::types::text::invalid;

pub(in crate::types) const CODEC: Codec = Codec {
    input,
    output: |bytes, out| *out += &bytes.try_into().map_or(0, u64::from_be_bytes).to_string(),
    receive: |bytes| (bytes.len() == 8).then(|| bytes.to_vec()),
    send: |bytes, out| out.extend(bytes),
};

fn input(text: &str) -> SqlResult<Vec<u8>> {
    let number: u64 = text.trim_ascii().parse().map_err(|_| invalid("xid8", text))?;
    Ok(number.to_be_bytes().to_vec())
}
