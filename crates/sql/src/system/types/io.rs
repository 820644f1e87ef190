//! The names of the functions that read and write the values of a type.
//!
//! Drivers choose their codecs by them. They are listed in `pg_proc`, but the registry lacks them.

use std::sync::LazyLock;

use meridian_sql_ir::function::{Descriptor, FunctionId};
use meridian_sql_types::types::BUILT_IN;
use meridian_sql_types::{Oid, SqlError};

use super::has_modifier;

/// PostgreSQL's identifier of `array_in`, which comes first.
const FIRST_ID: u32 = 750;

/// For each type: its input, output, receive and send functions, with their arguments and results.
type Signatures = Vec<(Oid, [(String, Vec<Oid>, Oid); 4])>;

static BY_TYPE: LazyLock<Signatures> = LazyLock::new(|| {
    let built_in = BUILT_IN
        .iter()
        .map(|found| (found.oid, prefix(found.oid, found.name)));
    let generic = [
        (Oid::ANYARRAY, "array_".to_owned()),
        (Oid::ANYENUM, "enum_".to_owned()),
    ];
    let functions = |(ty, prefix): (Oid, String)| {
        let more: &[Oid] = match prefix.as_str() {
            "enum_" => &[Oid::OID],
            name if has_modifier(ty) || ["array_", "record_"].contains(&name) => &[Oid::OID, Oid::INT4],
            _ => &[],
        };
        let reads = |suffix, from| (format!("{prefix}{suffix}"), [&[from], more].concat(), ty);
        let writes = |suffix, to| (format!("{prefix}{suffix}"), vec![ty], to);
        (
            ty,
            [
                reads("in", Oid::CSTRING),
                writes("out", Oid::CSTRING),
                reads("recv", Oid::INTERNAL),
                writes("send", Oid::BYTEA),
            ],
        )
    };
    generic.into_iter().chain(built_in).map(functions).collect()
});

pub(in crate::system) static IO_FUNCTIONS: LazyLock<Vec<Descriptor>> = LazyLock::new(|| {
    let all = BY_TYPE
        .iter()
        .flat_map(|(_, functions)| functions)
        .zip(FIRST_ID..);
    all.map(|((name, args, result), id)| Descriptor {
        id: FunctionId(id),
        ..Descriptor::catalog(name, args, *result, |_, _| {
            Err(SqlError::unsupported("calling the I/O function of a type"))
        })
    })
    .collect()
});

/// The oldest types have no underscore in these names.
fn prefix(ty: Oid, name: &str) -> String {
    let is_old =
        ty.0 < 100 || ty.is_oid() || ty.is_text() || matches!(ty, Oid::FLOAT4 | Oid::FLOAT8 | Oid::ACLITEM);
    format!("{name}{}", if is_old { "" } else { "_" })
}

/// The input, output, receive and send functions of a type.
pub(super) fn functions_of(ty: Oid, is_array: bool) -> [Oid; 4] {
    let ty = if ty == Oid::REFCURSOR { Oid::TEXT } else { ty };
    let own = BY_TYPE
        .iter()
        .zip(0..)
        .skip(2)
        .find(|((known, _), _)| *known == ty);
    let index = own.map_or(u32::from(!is_array), |(_, index)| index);
    [0, 1, 2, 3].map(|offset| Oid(FIRST_ID + 4 * index + offset))
}
