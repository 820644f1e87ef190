//! `macaddr`: a MAC address of six bytes.

use super::Codec;
use crate::SqlResult;
use crate::types::text::invalid;

pub(in crate::types) const CODEC: Codec = Codec {
    input,
    output,
    receive: |bytes| (bytes.len() == 6).then(|| bytes.to_vec()),
    send: |bytes, out| out.extend(bytes),
};

fn input(text: &str) -> SqlResult<Vec<u8>> {
    let separator = text.chars().find(|c| ":-.".contains(*c)).unwrap_or(':');
    let groups: Vec<&str> = text.trim_ascii().splitn(7, separator).collect();
    let digits = match (groups.len(), separator) {
        (6, ':' | '-') => 1..=2,
        (3, '.' | '-') => 4..=4,
        (2, ':' | '-') => 6..=6,
        (1, _) => 12..=12,
        _ => return Err(invalid("macaddr", text)),
    };
    let mut bytes = Vec::new();
    for group in groups {
        let is_valid = digits.contains(&group.len()) && !group.starts_with('+');
        let number = u64::from_str_radix(group, 16)
            .ok()
            .filter(|_| is_valid)
            .ok_or_else(|| invalid("macaddr", text))?;
        bytes.extend(&number.to_be_bytes()[8 - digits.end() / 2..]);
    }
    Ok(bytes)
}

fn output(bytes: &[u8], out: &mut String) {
    let octets: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    *out += &octets.join(":");
}
