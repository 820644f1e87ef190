//! Types, and the labels of enums.

mod io;

use meridian_sql_ir::catalog::{Catalog, EnumType, PG_CATALOG};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::privileges::inquiry::BOOTSTRAP;
use meridian_sql_ir::system::Relation;
use meridian_sql_types::types::{BUILT_IN, Category};
use meridian_sql_types::{Datum, Oid, SqlResult, Type};

pub(super) use self::io::IO_FUNCTIONS;
use crate::system::arguments::{int_at, oid_at};
use crate::system::declare::{NO_OID, NULL, relation};
use crate::system::roles::owner_oid;
use crate::system::{acl, dependencies, names, search_path};

pub(super) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_type = 1247;
        |env| for ty in all(&env.catalog);
        oid: oid = ty.oid,
        typname: name = &ty.name,
        typnamespace: oid = ty.schema,
        typowner: oid = ty.stored.map_or(BOOTSTRAP, |found| owner_oid(env, &found.owner)),
        typlen: int2 = ty.layout.length,
        typbyval: bool = ty.layout.is_by_value(),
        typtype: char = match ty.category { "E" => "e", "P" | "X" => "p", _ => "b" },
        typcategory: char = ty.category,
        typispreferred: bool = ty.oid.built_in().is_some_and(|found| found.is_preferred),
        typisdefined: bool = true,
        typdelim: char = ",",
        typrelid: oid = NO_OID,
        typsubscript: regproc = NO_OID,
        typelem: oid = if ty.oid == Oid::NAME { Oid::CHAR } else { ty.element.unwrap_or(NO_OID) },
        typarray: oid = ty.array,
        typinput: regproc = ty.functions[0],
        typoutput: regproc = ty.functions[1],
        typreceive: regproc = ty.functions[2],
        typsend: regproc = ty.functions[3],
        typmodin: regproc = NO_OID,
        typmodout: regproc = NO_OID,
        typanalyze: regproc = NO_OID,
        typalign: char = ty.layout.alignment,
        typstorage: char = ty.layout.storage,
        typnotnull: bool = false,
        typbasetype: oid = NO_OID,
        typtypmod: int4 = -1,
        typndims: int4 = 0,
        typcollation: oid = super::collations::default_collation(ty.oid),
        typdefaultbin: text = NULL,
        typdefault: text = NULL,
        typacl: aclitem_array = env.catalog.object(ty.oid).and_then(|object| acl::of_object(env, object)),
    },
    relation! {
        PG_CATALOG.pg_enum = 3501;
        |env| for (ty, number, order, label) in enums(&env.catalog).flat_map(labels);
        oid: oid = dependencies::part_oid(ty, number),
        enumtypid: oid = ty,
        enumsortorder: float4 = order,
        enumlabel: name = label,
    },
];

pub(super) static FUNCTIONS: &[Descriptor] = &[
    Descriptor::catalog("format_type", &[Oid::OID, Oid::INT4], Oid::TEXT, type_text).with_nulls(),
    Descriptor::catalog("pg_type_is_visible", &[Oid::OID], Oid::BOOL, |env, args| {
        let found = Entry::of(&env.catalog, oid_at(args, 0));
        Ok(found.map_or(Datum::Null, |ty| {
            Datum::Bool(names::is_visible(env, ty.schema, &ty.name, names::type_in))
        }))
    }),
    Descriptor::catalog("oidvectortypes", &[Oid::OIDVECTOR], Oid::TEXT, |env, args| {
        let [Datum::Array(types)] = args else {
            return Ok(Datum::Null);
        };
        let all = (0..types.values.len()).map(|index| names::type_name(env, oid_at(&types.values, index)));
        Ok(Datum::text(all.collect::<Vec<_>>().join(", ")))
    }),
];

/// How PostgreSQL stores the values of a type. Dumps compare the storage of a column with it.
pub(super) struct Layout {
    pub(super) length: i16,
    pub(super) alignment: &'static str,
    pub(super) storage: &'static str,
    pub(super) is_array: bool,
}

impl Layout {
    pub(super) fn of(catalog: &Catalog, ty: Oid) -> Self {
        let Some(found) = ty.built_in() else {
            if ty == NO_OID || catalog.enum_type(ty).is_some() {
                return Self {
                    length: 4,
                    alignment: "i",
                    storage: "p",
                    is_array: false,
                };
            }
            let is_wide = ty
                .element()
                .is_some_and(|element| Self::of(catalog, element).alignment == "d");
            return Self {
                length: -1,
                alignment: if is_wide { "d" } else { "i" },
                storage: "x",
                is_array: true,
            };
        };
        let alignment = match (ty, found.length) {
            (Oid::NAME | Oid::UUID, _) | (_, 1 | -2) => "c",
            (_, 2 | 6) => "s",
            (Oid::INTERVAL | Oid::TIMETZ | Oid::RECORD | Oid::ANYARRAY | Oid::ANYCOMPATIBLEARRAY, _)
            | (_, 8) => "d",
            _ => "i",
        };
        let storage = match ty {
            Oid::NUMERIC | Oid::INET | Oid::CIDR => "m",
            _ if found.length == -1 && found.category != Category::Array => "x",
            _ => "p",
        };
        Self {
            length: found.length,
            alignment,
            storage,
            is_array: false,
        }
    }

    pub(super) fn is_by_value(&self) -> bool {
        matches!(self.length, 1 | 2 | 4 | 8)
    }
}

/// A row of `pg_type`.
pub(super) struct Entry<'a> {
    oid: Oid,
    pub(super) name: String,
    pub(super) schema: Oid,
    pub(super) element: Option<Oid>,
    array: Oid,
    category: &'static str,
    layout: Layout,
    functions: [Oid; 4],
    /// The enum that it is, or that its elements are.
    stored: Option<&'a EnumType>,
}

impl<'a> Entry<'a> {
    pub(super) fn of(catalog: &'a Catalog, oid: Oid) -> Option<Self> {
        let (layout, element) = (
            Layout::of(catalog, oid),
            oid.element().or_else(|| catalog.enum_array(oid)),
        );
        let base = element.filter(|_| layout.is_array).unwrap_or(oid);
        let stored = catalog.enum_type(base);
        let (name, schema, array, category) = match stored {
            Some(found) => (found.name.as_str(), found.schema, found.array, Category::Enum),
            None => base
                .built_in()
                .map(|found| (found.name, PG_CATALOG, found.array, found.category))?,
        };
        let mut name = name.to_owned();
        if layout.is_array {
            name.insert(0, '_');
            while catalog.type_in(schema, &name).is_some() {
                name.insert(0, '_');
            }
        }
        let category = match category {
            Category::Pseudo if !layout.is_array || base == Oid::RECORD => "P",
            _ if layout.is_array => "A",
            _ if matches!(oid, Oid::CHAR | Oid::PG_NODE_TREE) => "Z",
            Category::Array | Category::Pseudo => "A",
            Category::Boolean => "B",
            Category::Composite => "C",
            Category::DateTime => "D",
            Category::Enum => "E",
            Category::Network => "I",
            Category::Numeric => "N",
            Category::String => "S",
            Category::Timespan => "T",
            Category::User => "U",
            Category::Unknown => "X",
        };
        Some(Self {
            oid,
            name,
            schema,
            element,
            array: if layout.is_array { NO_OID } else { array },
            category,
            functions: io::functions_of(oid, layout.is_array),
            layout,
            stored,
        })
    }
}

pub(super) fn has_modifier(ty: Oid) -> bool {
    matches!(
        ty,
        Oid::BPCHAR
            | Oid::VARCHAR
            | Oid::NUMERIC
            | Oid::TIME
            | Oid::TIMETZ
            | Oid::TIMESTAMP
            | Oid::TIMESTAMPTZ
            | Oid::INTERVAL
    )
}

fn enums(catalog: &Catalog) -> impl Iterator<Item = &EnumType> {
    catalog.objects().filter_map(|object| object.as_enum())
}

fn all(catalog: &Catalog) -> impl Iterator<Item = Entry<'_>> {
    let built_in = BUILT_IN.iter().flat_map(|found| [found.oid, found.array]);
    built_in
        .chain(enums(catalog).flat_map(|found| [found.oid, found.array]))
        .filter_map(|oid| Entry::of(catalog, oid))
}

/// The labels with their positions and sort orders. Those are fractions for inserted labels, unless
/// two would be equal as `real`.
#[allow(clippy::cast_precision_loss)]
fn labels(ty: &EnumType) -> impl Iterator<Item = (Oid, u32, f32, &String)> {
    let order = |ordinal: i64| ordinal as f32 / EnumType::GAP as f32 + 1.0;
    let are_distinct = ty
        .labels
        .is_sorted_by(|left, right| order(left.0) < order(right.0));
    ty.labels
        .iter()
        .zip(1_u32..)
        .map(move |((ordinal, label), number)| {
            (
                ty.oid,
                number,
                if are_distinct {
                    order(*ordinal)
                } else {
                    number as f32
                },
                label,
            )
        })
}

fn type_text(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let Some(&Datum::Oid(oid)) = args.first() else {
        return Ok(Datum::Null);
    };
    Ok(Datum::text(match int_at(args, 1) {
        _ if oid == NO_OID => "-".to_owned(),
        None => names::type_name(env, oid),
        Some(modifier) => {
            meridian_sql_binder::deparse::format_type(&env.catalog, &search_path(env), Type { oid, modifier })
        }
    }))
}
