//! `citext`: a text that keeps its case, and is compared without it.
//!
//! Unlike those of other opaque types, its bytes do not sort as its values do. [`sort_key`] does.

use std::borrow::Cow;

use super::Codec;
use crate::types::text;
use crate::{Datum, Oid, unicode};

pub(in crate::types) const CODEC: Codec = Codec {
    input: |written| text::parse_string(written, Oid::TEXT.into()).map(|_| written.into()),
    output: |bytes, out| out.push_str(&String::from_utf8_lossy(bytes)),
    receive: |bytes| (!bytes.contains(&0) && str::from_utf8(bytes).is_ok()).then(|| bytes.to_vec()),
    send: |bytes, out| out.extend(bytes),
};

/// The value as a `text`, if it is a `citext`.
pub fn as_text(value: &Datum) -> Option<Datum> {
    match value {
        Datum::Opaque(Oid::CITEXT, bytes) => Some(Datum::text(String::from_utf8_lossy(bytes))),
        _ => None,
    }
}

/// The bytes by which a value of an opaque type is compared, hashed and indexed.
pub fn sort_key(ty: Oid, bytes: &[u8]) -> Cow<'_, [u8]> {
    if matches!(ty, Oid::VECTOR | Oid::HALFVEC) {
        return crate::types::vector::sort_key(ty, bytes);
    }
    if ty != Oid::CITEXT
        || bytes
            .iter()
            .all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase())
    {
        return Cow::Borrowed(bytes);
    }
    Cow::Owned(unicode::fold_case(&String::from_utf8_lossy(bytes)).into_bytes())
}
