//! Locks, slots, the sizes of values, and the counts of blocks, which are NULL: there are none.

use meridian_sql_ir::catalog::PG_CATALOG;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::system::{Needs, Relation};
use meridian_sql_types::encoding::row;
use meridian_sql_types::types::cast::cast;
use meridian_sql_types::types::numeric;
use meridian_sql_types::value::Numeric;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use crate::declare::{NULL, relation};
use crate::keys;
use crate::{classes, indexes, sequences};

pub(super) static RELATIONS: &[Relation] = &[
    statio_tables::<true, true>(),
    Relation {
        keys: &[],
        ..statio_tables::<true, false>().renamed("pg_statio_sys_tables", 12175)
    },
    statio_tables::<false, true>().renamed("pg_statio_user_tables", 12179),
    STATIO_ALL_INDEXES,
    STATIO_ALL_INDEXES.renamed("pg_statio_user_indexes", 12205),
    STATIO_ALL_SEQUENCES,
    STATIO_ALL_SEQUENCES.renamed("pg_statio_user_sequences", 12218),
    relation! {
        PG_CATALOG.pg_replication_slots = 12257, needs = Needs::Slots;
        empty;
        slot_name: name, plugin: name, slot_type: text, datoid: oid, database: name,
        temporary: bool, active: bool, active_pid: int4, xmin: xid, catalog_xmin: xid,
        restart_lsn: pg_lsn, confirmed_flush_lsn: pg_lsn, wal_status: text, safe_wal_size: int8,
        two_phase: bool,
    },
    relation! {
        PG_CATALOG.pg_locks = 12073, needs = Needs::Locks;
        empty;
        locktype: text, database: oid, relation: oid, page: int4, tuple: int2, virtualxid: text,
        transactionid: text, classid: oid, objid: oid, objsubid: int2, virtualtransaction: text,
        pid: int4, mode: text, granted: bool, fastpath: bool, waitstart: timestamptz,
    },
];

const fn statio_tables<const SYSTEM: bool, const USER: bool>() -> Relation {
    relation! {
        PG_CATALOG.pg_statio_all_tables = 12170,
            keys = const { &[keys::oid("relid"), keys::name("relname")] };
        |env, scope| for table in classes::all(env, scope)
            .filter(|class| class.is_stored() && !class.is_partitioned())
            .filter(|class| if class.table().is_some() { USER } else { SYSTEM });
        relid: oid = table.oid,
        schemaname: name = env.catalog.schema_name(table.schema),
        relname: name = table.name,
        heap_blks_read: int8 = NULL,
        heap_blks_hit: int8 = NULL,
        idx_blks_read: int8 = NULL,
        idx_blks_hit: int8 = NULL,
        toast_blks_read: int8 = NULL,
        toast_blks_hit: int8 = NULL,
        tidx_blks_read: int8 = NULL,
        tidx_blks_hit: int8 = NULL,
    }
}

const STATIO_ALL_INDEXES: Relation = relation! {
    PG_CATALOG.pg_statio_all_indexes = 12196,
        keys = &[
            keys::oid("indexrelid"),
            keys::oid("relid"),
            keys::name("indexrelname"),
            keys::name("relname"),
        ];
    |env, scope| for (table, index) in indexes::stored(env, scope);
    relid: oid = table.oid,
    indexrelid: oid = index.oid,
    schemaname: name = env.catalog.schema_name(table.schema),
    relname: name = &table.name,
    indexrelname: name = &index.name,
    idx_blks_read: int8 = NULL,
    idx_blks_hit: int8 = NULL,
};

const STATIO_ALL_SEQUENCES: Relation = relation! {
    PG_CATALOG.pg_statio_all_sequences = 12209, keys = &[keys::oid("relid"), keys::name("relname")];
    |env, scope| for sequence in sequences::all(env, scope);
    relid: oid = sequence.oid,
    schemaname: name = env.catalog.schema_name(sequence.schema),
    relname: name = &sequence.name,
    blks_read: int8 = NULL,
    blks_hit: int8 = NULL,
};

pub(super) static FUNCTIONS: &[Descriptor] = &[
    Descriptor::pure("pg_size_pretty", &[Oid::INT8], Oid::TEXT, size_text),
    Descriptor::pure("pg_size_pretty", &[Oid::NUMERIC], Oid::TEXT, size_text),
    Descriptor::pure("pg_size_bytes", &[Oid::TEXT], Oid::INT8, size_bytes),
    Descriptor::pure("pg_column_size", &[Oid::ANY], Oid::INT4, column_size).stable(),
];

/// A size with the unit in which it has up to five digits, rounded half away from zero.
fn size_text(context: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let value = args.first().cloned().unwrap_or_default();
    let ty = if matches!(value, Datum::Int8(_)) {
        Oid::INT8
    } else {
        Oid::NUMERIC
    };
    let text = cast(value, ty.into(), Oid::TEXT.into(), true, context)?;
    let text = text.as_text().unwrap_or_default();
    let bytes = text
        .split('.')
        .next()
        .and_then(|whole| whole.parse::<i128>().ok());
    let Some(bytes) = bytes.filter(|bytes| bytes.unsigned_abs() >= 10 * 1_024) else {
        return Ok(Datum::text(format!("{text} bytes")));
    };
    // Half units, so that the last step can round.
    let (mut halves, mut unit) = (bytes / 512, "kB");
    for larger in ["MB", "GB", "TB", "PB"] {
        if halves.unsigned_abs() >= 20 * 1_024 - 1 {
            (halves, unit) = (halves / 1_024, larger);
        }
    }
    Ok(Datum::text(format!("{} {unit}", (halves + halves.signum()) / 2)))
}

/// The bytes that a value takes in a stored row.
fn column_size(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let mut stored = Vec::new();
    if let Some(value) = args.first() {
        row::encode(&[(0, value)], &mut stored);
    }
    let size = i32::try_from(stored.len()).map_err(|_| numeric::out_of_range("integer"))?;
    Ok(Datum::Int4(size))
}

/// Reads a size such as `1.5 GB`.
fn size_bytes(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    /// Each is 1,024 of the one before it.
    const UNITS: [&str; 6] = ["bytes", "kB", "MB", "GB", "TB", "PB"];

    let text = args.first().and_then(Datum::as_text).unwrap_or_default();
    let invalid = || SqlError::invalid_value(format!("invalid size: \"{text}\""));
    let (number, unit) = split_size(text.trim_ascii()).ok_or_else(invalid)?;
    let is_meant = |known: &&str| unit.is_empty() || known.eq_ignore_ascii_case(unit);
    let power = UNITS.iter().position(is_meant).ok_or_else(|| {
        invalid()
            .detail(format!("\"{unit}\" is no unit."))
            .hint("Use bytes, kB, MB, GB, TB or PB.")
    })?;
    let Numeric::Finite(number) = numeric::parse(number, -1)? else {
        return Err(invalid());
    };
    let factor: u64 = 1 << (10 * power);
    numeric::to_integer(&Numeric::Finite(number * factor), "bigint").map(Datum::Int8)
}

/// The number at the beginning of a size, and the unit. `None`: there is no number.
fn split_size(text: &str) -> Option<(&str, &str)> {
    fn after_sign(text: &str) -> &str {
        text.strip_prefix(['+', '-']).unwrap_or(text)
    }
    fn after_digits(text: &str) -> &str {
        text.trim_start_matches(|c: char| c.is_ascii_digit())
    }
    let has_digit_first = |text: &str| text.starts_with(|c: char| c.is_ascii_digit());
    let digits = after_sign(text);
    if !has_digit_first(digits.strip_prefix('.').unwrap_or(digits)) {
        return None;
    }
    let rest = after_digits(digits);
    let rest = rest.strip_prefix('.').map_or(rest, after_digits);
    let exponent = rest.strip_prefix(['e', 'E']).map(after_sign);
    let rest = exponent
        .filter(|it| has_digit_first(it))
        .map_or(rest, after_digits);
    Some((text.strip_suffix(rest)?, rest.trim_ascii_start()))
}
