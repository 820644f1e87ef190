//! The names of the functions that read and write the values of a type.
//!
//! Drivers choose their codecs by them. They are listed in `pg_proc`, but of them the registry has
//! only the send functions.

use std::sync::LazyLock;

use meridian_sql_ir::catalog::Catalog;
use meridian_sql_ir::function::{Descriptor, FunctionId};
use meridian_sql_types::types::{BUILT_IN, Category, TypeKind, binary};
use meridian_sql_types::{Datum, Oid, SqlError};

use super::has_modifier;

/// PostgreSQL's OID of `array_in`, which comes first.
const FIRST_ID: u32 = 750;
/// So many sets of functions serve a kind of types, and come before those of the built-in ones.
const GENERIC: usize = 5;

/// For each type: its input, output, receive and send functions, with their arguments and results.
type Signatures = Vec<(Oid, [(String, Vec<Oid>, Oid); 4])>;

static BY_TYPE: LazyLock<Signatures> = LazyLock::new(|| {
    let built_in = BUILT_IN
        .iter()
        .filter(|found| found.oid.subtype().is_none())
        .map(|found| (found.oid, prefix(found.oid, found.name)));
    let generic: [_; GENERIC] = [
        (Oid::ANYARRAY, "array_".to_owned()),
        (Oid::ANYENUM, "enum_".to_owned()),
        (Oid::ANYRANGE, "range_".to_owned()),
        (Oid::ANYMULTIRANGE, "multirange_".to_owned()),
        (Oid::ANY, "domain_".to_owned()),
    ];
    let functions = |(ty, prefix): (Oid, String)| {
        let more: &[Oid] = match prefix.as_str() {
            "enum_" => &[Oid::OID],
            name if has_modifier(ty)
                || ["array_", "record_", "range_", "multirange_", "domain_"].contains(&name) =>
            {
                &[Oid::OID, Oid::INT4]
            }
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

pub(crate) static IO_FUNCTIONS: LazyLock<Vec<Descriptor>> = LazyLock::new(|| {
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

/// The send functions of the types that their values tell.
pub(crate) fn send_functions() -> impl Iterator<Item = Descriptor> {
    let is_told = |ty: Oid| {
        let shares_values = ty.is_text() || ty.is_oid() || ty == Oid::CIDR || ty.extension().is_some();
        let is_generic = matches!(ty.category(), Category::Pseudo | Category::Array);
        matches!(ty, Oid::TEXT | Oid::OID) || ty.is_vector() || !(shares_values || is_generic)
    };
    let all = BY_TYPE.iter().filter(move |(ty, _)| is_told(*ty));
    all.map(|(_, [.., (name, args, result)])| {
        Descriptor::pure(name, args, *result, |_, args| {
            let mut bytes = Vec::new();
            for value in args {
                binary::write(value, value.type_of().into(), &mut bytes)?;
            }
            Ok(Datum::Bytea(bytes.into()))
        })
    })
}

/// The oldest types have no underscore in these names.
fn prefix(ty: Oid, name: &str) -> String {
    let name = match ty {
        Oid::MONEY => "cash",
        Oid::POLYGON => "poly",
        Oid::LTXTQUERY => "ltxtq",
        _ => name,
    };
    let is_old = ty.0 < 100
        || ty.is_oid()
        || ty.is_text()
        || matches!(ty, Oid::CITEXT | Oid::XID8 | Oid::TSVECTOR | Oid::TSQUERY)
        || matches!(ty, Oid::FLOAT4 | Oid::FLOAT8 | Oid::ACLITEM);
    format!("{name}{}", if is_old { "" } else { "_" })
}

/// The input, output, receive and send functions of a type.
pub(super) fn functions_of(catalog: &Catalog, ty: Oid) -> [Oid; 4] {
    let at = |index: u32| [0, 1, 2, 3].map(|offset| Oid(FIRST_ID + 4 * index + offset));
    let own = |ty: Oid| {
        let mut built_in = BY_TYPE.iter().zip(0..).skip(GENERIC);
        at(built_in
            .find(|((known, _), _)| *known == ty)
            .map_or(0, |(_, index)| index))
    };
    match catalog.type_descriptor(ty).map(|found| found.kind) {
        Some(TypeKind::Enum) => at(1),
        Some(TypeKind::Range { .. }) => at(2),
        Some(TypeKind::Multirange { .. }) => at(3),
        Some(TypeKind::Domain) => {
            let ([input, _, receive, _], base) = (at(4), catalog.base_type(ty.into()).oid);
            let [_, output, _, send] = functions_of(catalog, base);
            [input, output, receive, send]
        }
        Some(TypeKind::Composite) => own(Oid::RECORD),
        _ if ty == Oid::REFCURSOR => own(Oid::TEXT),
        _ => own(ty),
    }
}
