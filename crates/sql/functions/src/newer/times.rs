//! UUIDs that tell the time, and arithmetic in a named time zone.

use std::borrow::Cow;
use std::sync::atomic::Ordering::Relaxed;

use jiff::tz::{Offset, TimeZone};
use meridian_sql_types::types::cast::cast;
use meridian_sql_types::types::datetime::calendar::UNIX_EPOCH_MICROS;
use meridian_sql_types::types::datetime::zone;
use meridian_sql_types::value::Interval;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};
use uuid::{Builder, Uuid, Variant};

use crate::Volatility::{Stable, Volatile};
use crate::args::{any, text};
use crate::datetime::{arithmetic, clock};
use crate::{Function, SetFunction};

const INSTANT: Oid = Oid::TIMESTAMPTZ;
const INTERVAL: Oid = Oid::INTERVAL;
/// The 12 bits after the milliseconds of a UUID hold their fraction.
const TICKS_PER_MS: i64 = 1 << 12;

#[rustfmt::skip]
pub(super) const FUNCTIONS: &[Function] = &[
    Function::new("uuidv4", &[], Oid::UUID, |context, _| {
        Ok(Datum::Uuid(Builder::from_random_bytes(context.random.bytes()).into_uuid().into_bytes()))
    })
    .volatility(Volatile),
    Function::new("uuidv7", &[], Oid::UUID, ordered_uuid).volatility(Volatile),
    Function::new("uuidv7", &[INTERVAL], Oid::UUID, ordered_uuid).named(&["shift"], &[]).volatility(Volatile),
    Function::new("uuid_extract_version", &[Oid::UUID], Oid::INT2, |_, args| {
        Ok(standard_uuid(args).map_or(Datum::Null, |uuid| Datum::Int2(uuid.get_version_num() as i16)))
    }),
    Function::new("uuid_extract_timestamp", &[Oid::UUID], INSTANT, |_, args| {
        Ok(standard_uuid(args).and_then(time_of).map_or(Datum::Null, Datum::TimestampTz))
    }),
    Function::new("date_add", &[INSTANT, INTERVAL], INSTANT, arithmetic::add).volatility(Stable),
    Function::new("date_add", &[INSTANT, INTERVAL, Oid::TEXT], INSTANT, |context, args| {
        let (context, args) = in_zone(context, args)?;
        arithmetic::add(&context, args)
    }),
    Function::new("date_subtract", &[INSTANT, INTERVAL], INSTANT, arithmetic::subtract).volatility(Stable),
    Function::new("date_subtract", &[INSTANT, INTERVAL, Oid::TEXT], INSTANT, |context, args| {
        let (context, args) = in_zone(context, args)?;
        arithmetic::subtract(&context, args)
    }),
    Function::new("timezone", &[INSTANT], Oid::TIMESTAMP, at_local).volatility(Stable),
    Function::new("timezone", &[Oid::TIMESTAMP], INSTANT, at_local).volatility(Stable),
    Function::new("timezone", &[Oid::TIMETZ], Oid::TIMETZ, at_local).volatility(Stable),
];

/// The set-returning functions.
pub static SETS: &[SetFunction] = &[SetFunction::new(
    "generate_series",
    &[INSTANT, INSTANT, INTERVAL, Oid::TEXT],
    &[("", INSTANT)],
    |context, args| {
        let (context, args) = in_zone(context, args)?;
        crate::sets::timestamps(&context, args)
    },
)];

/// The context in the time zone that the last argument names, and the other arguments.
fn in_zone<'a>(context: &'a Context, args: &'a [Datum]) -> SqlResult<(Cow<'a, Context>, &'a [Datum])> {
    let last = args.len().saturating_sub(1);
    let name = text(args, last)?;
    let mut context = Cow::Borrowed(context);
    if name != context.time_zone_name {
        let rules = match zone::Zone::find(name)? {
            zone::Zone::Rules(rules) => rules,
            // An abbreviation stands for one offset.
            other => {
                let offset = Offset::from_seconds(other.offset_at(context.transaction_time));
                TimeZone::fixed(offset.map_err(|_| zone::unknown(name))?)
            }
        };
        context.to_mut().time_zone = rules;
    }
    Ok((context, &args[..last]))
}

/// AT LOCAL
fn at_local(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let value = any(args, 0)?;
    let to = match value {
        Datum::Timestamp(_) => INSTANT,
        Datum::TimestampTz(_) => Oid::TIMESTAMP,
        _ => {
            let seconds = zone::offset_at(&context.time_zone, context.transaction_time);
            let offset = Interval {
                micros: i64::from(seconds) * 1_000_000,
                ..Default::default()
            };
            return clock::timezone(context, &[Datum::Interval(offset), value.clone()]);
        }
    };
    cast(value.clone(), value.type_of().into(), to.into(), true, context)
}

/// A UUID of version 7. Those of a session ascend, even within one tick of the clock.
fn ordered_uuid(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let ticks_of =
        |micros: i64| (i128::from(micros) + i128::from(UNIX_EPOCH_MICROS)) * i128::from(TICKS_PER_MS) / 1_000;
    let (now, next) = (context.clock_time(), &context.objects.next_uuid_v7_ticks);
    next.fetch_max(i64::try_from(ticks_of(now)).unwrap_or_default(), Relaxed);
    let mut ticks = i128::from(context.random.uuid_reading(next.fetch_add(1, Relaxed)));
    if let Some(Datum::Interval(shift)) = args.first() {
        ticks += ticks_of(arithmetic::add_interval_in_zone(now, *shift, context)?) - ticks_of(now);
    }
    let ticks = u64::try_from(ticks).ok().filter(|ticks| *ticks < 1 << 60);
    let ticks =
        ticks.ok_or_else(|| SqlError::datetime_overflow("timestamp out of range for UUID version 7"))?;
    let mut rest: [u8; 10] = context.random.bytes();
    rest[..2].copy_from_slice(&((ticks % TICKS_PER_MS as u64) as u16).to_be_bytes());
    let uuid = Builder::from_unix_timestamp_millis(ticks / TICKS_PER_MS as u64, &rest).into_uuid();
    Ok(Datum::Uuid(uuid.into_bytes()))
}

/// The argument, if it has the variant of RFC 9562.
fn standard_uuid(args: &[Datum]) -> Option<Uuid> {
    let Datum::Uuid(bytes) = args.first()? else {
        return None;
    };
    Some(Uuid::from_bytes(*bytes)).filter(|uuid| uuid.get_variant() == Variant::RFC4122)
}

fn time_of(uuid: Uuid) -> Option<i64> {
    /// From 1582, where version 1 begins, to 2000.
    const GREGORIAN_MICROS: i64 = 12_219_292_800_000_000 + UNIX_EPOCH_MICROS;
    let (low, middle, high, _) = uuid.as_fields();
    let [low, middle, high] = [i64::from(low), middle.into(), (high & 0xfff).into()];
    match uuid.get_version_num() {
        1 => Some((high << 48 | middle << 32 | low) / 10 - GREGORIAN_MICROS),
        7 => Some((low << 16 | middle) * 1_000 - UNIX_EPOCH_MICROS),
        _ => None,
    }
}
