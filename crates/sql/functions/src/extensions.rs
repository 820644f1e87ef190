//! Functions of PostgreSQL's extensions `uuid-ossp` and `pgcrypto`, which schemas use for defaults.

use std::sync::atomic::Ordering::Relaxed;

use md5::Md5;
use sha1::Sha1;
use sha2::{Digest, Sha224, Sha256, Sha384, Sha512};
use uuid::{Builder, Uuid};

use super::args::text;
use super::{
    Function, Volatility, citext, distances, fuzzystrmatch, hstore, ltree, passwords, trigrams, unaccent,
};
use crate::bytes::fed;
use meridian_sql_types::types::datetime::calendar::UNIX_EPOCH_MICROS;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

/// Units of 100 ns between the beginning of the Gregorian calendar and 2000-01-01.
const TICKS_UNTIL_2000: i64 = 0x01b2_1dd2_1381_4000 + UNIX_EPOCH_MICROS * 10;
const MAX_RANDOM_BYTES: i64 = 1_024;
const UUID: Oid = Oid::UUID;

fn uuid(value: Uuid) -> SqlResult<Datum> {
    Ok(Datum::Uuid(value.into_bytes()))
}

/// A time-based UUID. The rest is random, in place of a MAC address.
fn timed(context: &Context, _: &[Datum]) -> SqlResult<Datum> {
    let now = context
        .clock_time()
        .saturating_mul(10)
        .saturating_add(TICKS_UNTIL_2000);
    // The timestamps of a session ascend, even within one tick of the clock.
    let next = &context.objects.next_uuid_ticks;
    next.fetch_max(now, Relaxed);
    let ticks = context.random.uuid_reading(next.fetch_add(1, Relaxed));
    let mut node: [u8; 6] = context.random.bytes();
    // The bits for multicast and for local administration mark it as no real MAC address.
    node[0] |= 0b11;
    let ticks = u64::try_from(ticks).unwrap_or_default();
    uuid(
        Builder::from_gregorian_timestamp(ticks, u16::from_be_bytes(context.random.bytes()), &node)
            .into_uuid(),
    )
}

/// The first 16 bytes of the digest of a namespace and a name.
fn named<D: Digest>(args: &[Datum]) -> SqlResult<[u8; 16]> {
    let Some(Datum::Uuid(namespace)) = args.first() else {
        return Err(SqlError::internal("the namespace is no uuid"));
    };
    let digest = fed(D::new().chain_update(namespace), text(args, 1)?.as_bytes()).finalize();
    let first = digest.first_chunk::<16>().copied();
    first.ok_or_else(|| SqlError::internal("the digest is too short"))
}

/// The bytes of a text or a bytea.
fn bytes(value: Option<&Datum>) -> &[u8] {
    match value {
        Some(Datum::Text(text)) => text.as_bytes(),
        Some(Datum::Bytea(bytes)) => bytes,
        _ => &[],
    }
}

/// Calls a function for the digest with this name.
macro_rules! with_digest {
    ($name:expr, $function:ident($($arg:expr),*)) => {
        match $name.to_ascii_lowercase().as_str() {
            "md5" => Ok($function::<Md5>($($arg),*)),
            "sha1" => Ok($function::<Sha1>($($arg),*)),
            "sha224" => Ok($function::<Sha224>($($arg),*)),
            "sha256" => Ok($function::<Sha256>($($arg),*)),
            "sha384" => Ok($function::<Sha384>($($arg),*)),
            "sha512" => Ok($function::<Sha512>($($arg),*)),
            other => {
                let what = format!("Cannot use \"{other}\": No such hash algorithm");
                Err(SqlError::invalid_value(what))
            }
        }
    };
}

fn hash<D: Digest>(data: &[u8]) -> Vec<u8> {
    fed(D::new(), data).finalize().to_vec()
}

/// HMAC: RFC 2104.
fn keyed<D: Digest>(data: &[u8], key: &[u8], block: usize) -> Vec<u8> {
    let mut key = match key.len() > block {
        true => hash::<D>(key),
        false => key.to_vec(),
    };
    key.resize(block, 0);
    let with = |pad: u8| key.iter().map(|byte| byte ^ pad).collect::<Vec<_>>();
    let inner = fed(D::new().chain_update(with(0x36)), data).finalize();
    D::new()
        .chain_update(with(0x5c))
        .chain_update(inner)
        .finalize()
        .to_vec()
}

pub(super) fn digest(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let digest = with_digest!(text(args, 1)?, hash(bytes(args.first())))?;
    Ok(Datum::Bytea(digest.into()))
}

pub(super) fn hmac(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let name = text(args, 2)?;
    let block = match name.to_ascii_lowercase().as_str() {
        "sha384" | "sha512" => 128,
        _ => 64,
    };
    let digest = with_digest!(name, keyed(bytes(args.first()), bytes(args.get(1)), block))?;
    Ok(Datum::Bytea(digest.into()))
}

fn random_bytes(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let count = args.first().and_then(Datum::as_int).unwrap_or_default();
    if !(1..=MAX_RANDOM_BYTES).contains(&count) {
        let what = "Length not in range";
        return Err(SqlError::invalid_value(what));
    }
    let bytes: Vec<u8> = (0..count).flat_map(|_| context.random.bytes::<1>()).collect();
    Ok(Datum::Bytea(bytes.into()))
}

const fn random(name: &'static str, call: super::Call) -> Function {
    Function::new(name, &[], UUID, call).volatility(Volatility::Volatile)
}

const fn constant(name: &'static str, call: super::Call) -> Function {
    Function::new(name, &[], UUID, call)
}

/// The extension that has the functions with this name, and whether they exist without it.
pub fn of_function(name: &str) -> Option<(&'static str, bool)> {
    let has = |functions: &[Function]| functions.iter().any(|function| function.name == name);
    if has(FUNCTIONS) || name == "crypt" {
        Some((
            if name.starts_with("uuid_") {
                "uuid-ossp"
            } else {
                "pgcrypto"
            },
            true,
        ))
    } else if has(crate::encryption::FUNCTIONS) {
        Some(("pgcrypto", false))
    } else if matches!(
        name.strip_prefix("pg_stat_statements"),
        Some("" | "_info" | "_reset")
    ) {
        Some(("pg_stat_statements", true))
    } else if has(hstore::FUNCTIONS) || hstore::SETS.iter().any(|function| function.name == name) {
        Some(("hstore", false))
    } else if has(citext::SUPPORT) {
        Some(("citext", false))
    } else if has(ltree::FUNCTIONS) || has(ltree::TEST_FUNCTIONS) {
        Some(("ltree", false))
    } else if has(fuzzystrmatch::FUNCTIONS) {
        Some(("fuzzystrmatch", false))
    } else if has(distances::FUNCTIONS) {
        Some(("btree_gist", false))
    } else if has(super::vectors::FUNCTIONS) {
        Some(("vector", false))
    } else if has(trigrams::FUNCTIONS) {
        Some(("pg_trgm", false))
    } else {
        has(unaccent::FUNCTIONS).then_some(("unaccent", false))
    }
}

/// The extension that has an operator or a function with these arguments, if one of its types is
/// among them or it is an operator of `pg_trgm` or `btree_gist`.
pub fn of_signature(name: &str, args: &[Oid]) -> Option<&'static str> {
    let compares_texts =
        || args == [Oid::TEXT; 2] && trigrams::OPERATORS.iter().any(|found| found.symbol == name);
    args.iter()
        .find_map(|ty| ty.extension())
        .or_else(|| compares_texts().then_some("pg_trgm"))
        .or_else(|| required_for(name, args))
}

/// The extension without which an operator for built-in types does not exist, so that users can
/// define their own.
pub fn required_for(symbol: &str, operands: &[Oid]) -> Option<&'static str> {
    // Those of `ltree` share their symbols with many others, and must not make them ambiguous.
    if operands.iter().copied().any(ltree::is_own_type) {
        return Some("ltree");
    }
    if operands.iter().any(|ty| ty.is_vector())
        || operands == [Oid::BIT; 2] && matches!(symbol, "<~>" | "<%>")
    {
        return Some("vector");
    }
    let is_distance =
        symbol == distances::SYMBOL && distances::FUNCTIONS.iter().any(|found| found.args == operands);
    is_distance.then_some("btree_gist")
}

/// The functions of both extensions, as far as they are not built in.
pub const FUNCTIONS: &[Function] = &[
    random("uuid_generate_v1", timed),
    random("uuid_generate_v1mc", timed),
    random("uuid_generate_v4", |context, _| {
        uuid(Builder::from_random_bytes(context.random.bytes()).into_uuid())
    }),
    Function::new("uuid_generate_v3", &[UUID, Oid::TEXT], UUID, |_, args| {
        uuid(Builder::from_md5_bytes(named::<Md5>(args)?).into_uuid())
    }),
    Function::new("uuid_generate_v5", &[UUID, Oid::TEXT], UUID, |_, args| {
        uuid(Builder::from_sha1_bytes(named::<Sha1>(args)?).into_uuid())
    }),
    constant("uuid_nil", |_, _| uuid(Uuid::nil())),
    constant("uuid_ns_dns", |_, _| uuid(Uuid::NAMESPACE_DNS)),
    constant("uuid_ns_url", |_, _| uuid(Uuid::NAMESPACE_URL)),
    constant("uuid_ns_oid", |_, _| uuid(Uuid::NAMESPACE_OID)),
    constant("uuid_ns_x500", |_, _| uuid(Uuid::NAMESPACE_X500)),
    Function::new("digest", &[Oid::TEXT, Oid::TEXT], Oid::BYTEA, digest),
    Function::new("digest", &[Oid::BYTEA, Oid::TEXT], Oid::BYTEA, digest),
    Function::new("hmac", &[Oid::TEXT, Oid::TEXT, Oid::TEXT], Oid::BYTEA, hmac),
    Function::new("hmac", &[Oid::BYTEA, Oid::BYTEA, Oid::TEXT], Oid::BYTEA, hmac),
    Function::new("gen_salt", &[Oid::TEXT], Oid::TEXT, passwords::salt).volatility(Volatility::Volatile),
    Function::new("gen_salt", &[Oid::TEXT, Oid::INT4], Oid::TEXT, passwords::salt)
        .volatility(Volatility::Volatile),
    Function::new("gen_random_bytes", &[Oid::INT4], Oid::BYTEA, random_bytes)
        .volatility(Volatility::Volatile),
];
