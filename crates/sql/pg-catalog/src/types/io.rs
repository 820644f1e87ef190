//! The names of the functions that read and write the values of a type.
//!
//! Drivers choose their codecs by them. All are listed in `pg_proc`, and the registry has those
//! that need no modifier, no catalog and no message.

use std::sync::LazyLock;

use meridian_sql_binder::names_objects;
use meridian_sql_functions::Call;
use meridian_sql_ir::catalog::Catalog;
use meridian_sql_ir::function::{Descriptor, FunctionId};
use meridian_sql_types::types::{BUILT_IN, Category, TypeKind, binary, cast, text};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult, Type};

use super::has_modifier;

/// PostgreSQL's OID of `array_in`, which comes first.
const FIRST_ID: u32 = 750;
/// So many sets of functions serve a kind of types, and come before those of the built-in ones.
const GENERIC: usize = 5;

/// For each type: its input, output, receive and send functions, with their arguments and results.
type Signatures = Vec<(Oid, [Signature; 4])>;
type Signature = (String, Vec<Oid>, Oid);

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
    let all = BY_TYPE.iter().flat_map(|(ty, functions)| {
        let described = |function| describe(*ty, function, uncallable);
        functions.iter().map(described)
    });
    all.zip(FIRST_ID..)
        .map(|(function, id)| Descriptor {
            id: FunctionId(id),
            ..function
        })
        .collect()
});

fn describe(ty: Oid, (name, args, result): &'static Signature, call: Call) -> Descriptor {
    let is_generic = matches!(ty.category(), Category::Pseudo) && !matches!(ty, Oid::CSTRING | Oid::VOID);
    let is_immutable = match *result {
        _ if is_generic => false,
        Oid::CSTRING if *args != [Oid::CSTRING] => cast::is_immutable(ty, Oid::TEXT),
        Oid::BYTEA if *args == [ty] => true,
        _ => cast::is_immutable(Oid::TEXT, ty),
    };
    let function = Descriptor::pure(name, args, *result, call);
    if is_immutable { function } else { function.stable() }
}

fn uncallable(_: &Context, _: &[Datum]) -> SqlResult<Datum> {
    Err(SqlError::unsupported("calling the I/O function of a type"))
}

/// The type of a value, which is `TYPE` unless that is 0.
fn type_of<const TYPE: u32>(value: &Datum) -> Type {
    Type::from(if TYPE == 0 { value.type_of() } else { Oid(TYPE) })
}

/// The output and send functions of a type.
fn writers<const TYPE: u32>() -> [Call; 2] {
    [
        |context, args| {
            let value = args.first().unwrap_or(&Datum::Null);
            Ok(Datum::text(text::to_string(
                value,
                type_of::<TYPE>(value),
                context,
            )))
        },
        |context, args| {
            let (value, mut bytes) = (args.first().unwrap_or(&Datum::Null), Vec::new());
            let (ty, charset) = (type_of::<TYPE>(value), context.client_encoding);
            match charset.is_unconverted() {
                true => charset.write_binary(value, ty, context, &mut bytes)?,
                false => binary::write(value, ty, &mut bytes)?,
            }
            Ok(Datum::Bytea(bytes.into()))
        },
    ]
}

/// Those for the registry. The binder turns the call of an input function into a cast.
pub(crate) fn callable_functions() -> Vec<Descriptor> {
    let mut all = Vec::new();
    for (position, (ty, [input, output, _, send])) in BY_TYPE.iter().enumerate() {
        let is_pseudo = ty.category() == Category::Pseudo;
        let [write_text, write_binary] = match *ty {
            Oid::CHAR => writers::<{ Oid::CHAR.0 }>(),
            Oid::CIDR => writers::<{ Oid::CIDR.0 }>(),
            Oid::INT2VECTOR | Oid::OIDVECTOR => writers::<{ Oid::OIDVECTOR.0 }>(),
            Oid::RECORD => writers::<0>(),
            Oid::ANY | Oid::UNKNOWN => continue,
            _ if ty.is_vector() => {
                all.push(describe(*ty, send, writers::<0>()[1]));
                continue;
            }
            // These would exist without their extension.
            _ if ty.extension().is_some() => continue,
            _ if is_pseudo && position >= GENERIC => continue,
            _ => writers::<0>(),
        };
        if !is_pseudo && input.1 == [Oid::CSTRING] && !matches!(*ty, Oid::PG_NODE_TREE | Oid::ACLITEM) {
            all.push(describe(*ty, input, uncallable));
        }
        // The text of a `regclass` needs the catalog.
        if !names_objects(*ty) {
            all.push(describe(*ty, output, write_text));
        }
        all.push(describe(*ty, send, write_binary));
    }
    all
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
