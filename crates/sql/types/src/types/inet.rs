//! inet and cidr: addresses of hosts and networks.

use std::cmp::Ordering;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::error::state;
use crate::value::Inet;
use crate::{Oid, SqlError, SqlResult};

impl Inet {
    /// How many bits an address of this family has.
    pub fn length(self) -> u8 {
        match self.address {
            IpAddr::V4(_) => 32,
            IpAddr::V6(_) => 128,
        }
    }

    /// The address as a number whose highest bit is the first one.
    pub fn number(self) -> u128 {
        match self.address {
            IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
            IpAddr::V6(address) => address.to_bits(),
        }
    }

    /// The same with another address, given as such a number.
    #[must_use]
    pub fn with_number(self, number: u128) -> Self {
        let address = match self.address {
            IpAddr::V4(_) => Ipv4Addr::from_bits(u32::try_from(number >> 96).unwrap_or_default()).into(),
            IpAddr::V6(_) => Ipv6Addr::from_bits(number).into(),
        };
        Self { address, ..self }
    }

    /// The network: the address without the bits right of the mask.
    #[must_use]
    pub fn network(self) -> Self {
        self.with_number(self.number() & mask(self.bits))
    }

    /// The family comes first, then the network, the length of the mask and the address.
    pub fn compare(self, other: Self) -> Ordering {
        let common = mask(self.bits.min(other.bits));
        (self.length().cmp(&other.length()))
            .then((self.number() & common).cmp(&(other.number() & common)))
            .then(self.bits.cmp(&other.bits))
            .then(self.number().cmp(&other.number()))
    }

    /// Whether the other network is within this one, or is the same.
    pub fn contains(self, other: Self) -> bool {
        let mask = mask(self.bits);
        self.length() == other.length()
            && self.bits <= other.bits
            && self.number() & mask == other.number() & mask
    }
}

/// The first bits.
pub fn mask(bits: u8) -> u128 {
    u128::MAX.checked_shl(128 - u32::from(bits.min(128))).unwrap_or(0)
}

/// Reads an address, for example `10.0.0.1/8`.
pub fn parse(text: &str, ty: Oid) -> SqlResult<Inet> {
    let is_cidr = ty == Oid::CIDR;
    let name = if is_cidr { "cidr" } else { "inet" };
    let invalid = || super::text::invalid(name, text);
    let (address, bits) = match text.trim().split_once('/') {
        Some((address, bits)) => (address, Some(bits)),
        None => (text.trim(), None),
    };
    let (address, default) = match address.parse() {
        Ok(address @ IpAddr::V4(_)) => (address, 32),
        Ok(address @ IpAddr::V6(_)) => (address, 128),
        Err(_) if is_cidr => short(address).ok_or_else(invalid)?,
        // The octets that are given must cover the mask.
        Err(_) => {
            let covered = bits
                .map_or(Ok(32), str::parse::<usize>)
                .is_ok_and(|bits| bits / 8 <= address.split('.').count());
            short(address).filter(|_| covered).ok_or_else(invalid)?
        }
    };
    let bits = match bits {
        None => default,
        Some(bits) if bits.bytes().all(|byte| byte.is_ascii_digit()) => {
            bits.parse().map_err(|_| invalid())?
        }
        Some(_) => return Err(invalid()),
    };
    let found = Inet { address, bits };
    if bits > found.length() {
        return Err(invalid());
    }
    if is_cidr && found.network() != found {
        let what = format!("invalid cidr value: \"{text}\"");
        return Err(SqlError::invalid_text(what).detail("Value has bits set to right of mask."));
    }
    Ok(found)
}

/// A network whose last numbers are left out. Its mask follows from its class, as before CIDR.
fn short(text: &str) -> Option<(IpAddr, u8)> {
    let parts: Vec<u8> = text
        .split('.')
        .map(|part| part.parse().ok())
        .collect::<Option<_>>()?;
    let mut octets = [0; 4];
    octets.get_mut(..parts.len())?.copy_from_slice(&parts);
    let by_class = match octets[0] {
        240.. => 32,
        224.. => 8,
        192.. => 24,
        128.. => 16,
        _ => 8,
    };
    let given = u8::try_from(parts.len() * 8).ok()?;
    Some((Ipv4Addr::from(octets).into(), by_class.max(given)))
}

/// The text form. The mask is left out of an address of one host, unless it is always wanted.
pub fn write(value: Inet, has_mask: bool, out: &mut String) {
    *out += &match value.address {
        // PostgreSQL also writes IPv4-compatible addresses with dots.
        IpAddr::V6(address) if matches!(address.segments(), [0, 0, 0, 0, 0, 0, (1..), _]) => {
            format!("::{}", Ipv4Addr::from_bits(address.to_bits() as u32))
        }
        address => address.to_string(),
    };
    if has_mask || value.bits != value.length() {
        *out += &format!("/{}", value.bits);
    }
}

/// The bytes of an address.
pub fn octets(value: Inet) -> Vec<u8> {
    match value.address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// An address from its bytes. `None`: there are too many or too few.
pub fn from_octets(bytes: &[u8], bits: u8) -> Option<Inet> {
    let address = match bytes.len() {
        4 => IpAddr::from(<[u8; 4]>::try_from(bytes).ok()?),
        _ => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    let found = Inet { address, bits };
    (bits <= found.length()).then_some(found)
}

/// Reads the binary form: the family, the length of the mask, whether it is a cidr, and the bytes.
pub fn read(bytes: &[u8]) -> SqlResult<Inet> {
    let found = match bytes {
        [2 | 3, bits, _, length, octets @ ..] if usize::from(*length) == octets.len() => {
            from_octets(octets, *bits)
        }
        _ => None,
    };
    found.ok_or_else(|| {
        let what = "invalid external \"inet\" value";
        SqlError::new(state::INVALID_BINARY_REPRESENTATION, what)
    })
}

/// Appends the binary form.
pub fn send(value: Inet, ty: Oid, out: &mut Vec<u8>) {
    let family = if value.address.is_ipv4() { 2 } else { 3 };
    out.extend([family, value.bits, u8::from(ty == Oid::CIDR), value.length() / 8]);
    out.extend(octets(value));
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn inet(text: &str) -> Inet {
        parse(text, Oid::INET).unwrap()
    }

    #[test]
    fn the_order_is_that_of_postgresql() {
        let sorted = [
            "0.0.0.0/0",
            "10.0.0.0/8",
            "10.0.0.5/8",
            "10.0.0.0/16",
            "10.1.0.0/16",
            "10.1.0.0",
            "::/0",
            "::1",
            "2001:db8::/32",
        ];
        for pair in sorted.windows(2) {
            let [a, b] = pair else { continue };
            assert_eq!(inet(a).compare(inet(b)), Ordering::Less, "{a} {b}");
            assert_eq!(inet(b).compare(inet(a)), Ordering::Greater, "{a} {b}");
        }
    }

    #[test]
    fn binary() {
        for text in ["10.0.0.5/8", "::1"] {
            let mut bytes = Vec::new();
            send(inet(text), Oid::INET, &mut bytes);
            assert_eq!(read(&bytes).unwrap(), inet(text));
            assert!(read(&bytes[..bytes.len() - 1]).is_err());
        }
    }
}
