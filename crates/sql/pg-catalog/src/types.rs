//! Types, and the labels of enums.

mod array_names;
mod io;

use meridian_sql_ir::catalog::operator_classes::OperatorClass;
use meridian_sql_ir::catalog::{Catalog, Domain, EnumType, FIRST_OID, Object, PG_CATALOG, UserType};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::privileges::Class;
use meridian_sql_ir::privileges::inquiry::BOOTSTRAP;
use meridian_sql_ir::system::{Relation, Scope};
use meridian_sql_types::collation::Collation;
use meridian_sql_types::interrupt::Pace;
use meridian_sql_types::types::{BUILT_IN, Category, TypeKind};
use meridian_sql_types::{Datum, Oid, SqlResult, Type};

pub(super) use self::io::{IO_FUNCTIONS, callable_functions};
use crate::arguments::{int_at, oid_at};
use crate::collations::default_collation;
use crate::declare::{NO_OID, relation};
use crate::parts::Part;
use crate::roles::owner_oid;
use crate::{acl, domains, keys, names, search_path};

pub(super) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_type = 1247,
            keys = &[
                keys::oid("oid"),
                keys::type_name("typname"),
                keys::oid_or_none("typrelid"),
                keys::oid_or_none("typelem"),
                keys::oid_or_none("typarray"),
            ];
        |env, scope| for ty in all(&env.catalog, scope);
        oid: oid = ty.oid,
        typname: name = &ty.name,
        typnamespace: oid = ty.schema,
        typowner: oid = ty.object.map_or(BOOTSTRAP, |found| owner_oid(env, found.owner())),
        typlen: int2 = ty.layout.length,
        typbyval: bool = ty.layout.is_by_value(),
        typtype: char = ty.kind,
        typcategory: char = ty.category,
        typispreferred: bool = ty.oid.built_in().is_some_and(|found| found.is_preferred),
        typisdefined: bool = true,
        typdelim: char = if ty.element.unwrap_or(ty.oid) == Oid::BOX { ";" } else { "," },
        typrelid: oid = ty.object.filter(|_| ty.oid.is_composite()).map_or(NO_OID, Object::oid),
        typsubscript: regproc = super::procedures::oid_of(ty.subscript_handler()),
        typelem: oid = match ty.oid {
            Oid::NAME => Oid::CHAR,
            oid => ty.element.or(meridian_sql_functions::geometry::element_type(oid)).unwrap_or(NO_OID),
        },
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
        typnotnull: bool = ty.domain().is_some_and(|(_, domain)| domain.not_null),
        typbasetype: oid = ty.domain().map_or(NO_OID, |(_, domain)| domain.over.oid),
        typtypmod: int4 = ty.domain().map_or(-1, |(_, domain)| domain.over.modifier),
        typndims: int4 =
            i32::from(ty.domain().is_some_and(|(_, it)| env.catalog.element_type(it.over.oid).is_some())),
        typcollation: oid = ty.collation(&env.catalog),
        typdefaultbin: text =
            ty.domain().and_then(|(found, it)| Some(domains::node_tree(found, it.default.as_ref()?))),
        typdefault: text = ty.domain().and_then(|(found, _)| domains::shown_default(env, found, false)),
        typacl: aclitem_array = ty.object
            .filter(|object| Class::of(object) == Class::Type && object.ty() == Some(ty.oid))
            .and_then(|object| acl::of_object(env, object)),
    },
    relation! {
        PG_CATALOG.pg_range = 3541, keys = &[keys::oid("rngtypid"), keys::oid("rngmultitypid")];
        |env, scope| for (range, subtype) in ranges(&env.catalog, scope);
        rngtypid: oid = range,
        rngsubtype: oid = subtype,
        rngmultitypid: oid = range.multirange(),
        rngcollation: oid = default_collation(env.catalog.base_type(subtype.into()).oid),
        rngsubopc: oid = env.catalog.subtype(range)
            .and_then(|base| OperatorClass::default_for(&env.catalog, "btree", base))
            .map(|class| class.oid),
        rngcanonical: regproc = NO_OID,
        rngsubdiff: regproc = difference(&env.catalog, range),
    },
    relation! {
        PG_CATALOG.pg_enum = 3501, keys = &[keys::oid("enumtypid"), keys::label_oid("oid")];
        |env, scope| for (ty, number, order, label) in enums(&env.catalog, scope).flat_map(labels);
        oid: oid = Part::Label.oid(&env.catalog, ty, number),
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
            Datum::Bool(names::is_visible(env, ty.schema, &ty.name, Catalog::find_type))
        }))
    }),
    Descriptor::catalog("oidvectortypes", &[Oid::OIDVECTOR], Oid::TEXT, |env, args| {
        let [Datum::Array(types)] = args else {
            return Ok(Datum::Null);
        };
        let all = (0..types.values.len())
            .paced()
            .map(|index| names::type_name(env, oid_at(&types.values, index)));
        Ok(Datum::text(all.collect::<Vec<_>>().join(", ")))
    }),
];

/// The `subtype_diff` of a range type. A node of an earlier version may have dropped the function.
fn difference(catalog: &Catalog, range: Oid) -> Oid {
    let defined = catalog
        .type_object(range)
        .and_then(|object| object.as_type()?.as_range());
    let function = super::procedures::support(defined.and_then(|found| found.difference.as_ref()));
    if function.0 < FIRST_OID || catalog.routine(function).is_some() {
        function
    } else {
        NO_OID
    }
}

/// How PostgreSQL stores the values of a type. Dumps compare the storage of a column with it.
pub(super) struct Layout {
    pub(super) length: i16,
    pub(super) alignment: &'static str,
    pub(super) storage: &'static str,
    pub(super) is_array: bool,
}

impl Layout {
    pub(super) fn of(catalog: &Catalog, ty: Oid) -> Self {
        let ty = catalog.base_type(ty.into()).oid;
        let Some(found) = ty.built_in().filter(|_| ty.subtype().is_none()) else {
            if ty == NO_OID || catalog.enum_type(ty).is_some() {
                return Self {
                    length: 4,
                    alignment: "i",
                    storage: "p",
                    is_array: false,
                };
            }
            let element = catalog.element_type(ty);
            let part = element.or_else(|| catalog.subtype(ty));
            let is_wide = part.is_none_or(|part| Self::of(catalog, part).alignment == "d");
            return Self {
                length: -1,
                alignment: if is_wide { "d" } else { "i" },
                storage: "x",
                is_array: element.is_some(),
            };
        };
        let alignment = match (ty, found.length) {
            (Oid::NAME | Oid::UUID, _) | (_, 1 | -2) => "c",
            _ if ty.is_geometric() => "d",
            (Oid::MACADDR8, _) => "i",
            (_, 2 | 6) => "s",
            (Oid::INTERVAL | Oid::TIMETZ | Oid::RECORD | Oid::ANYARRAY | Oid::ANYCOMPATIBLEARRAY, _)
            | (_, 8) => "d",
            _ => "i",
        };
        let storage = match ty {
            Oid::NUMERIC | Oid::INET | Oid::CIDR => "m",
            Oid::TSQUERY => "p",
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
        matches!((self.length, self.alignment), (1 | 2 | 4, _) | (8, "d"))
    }
}

/// A row of `pg_type`.
pub(super) struct Entry<'a> {
    oid: Oid,
    pub(super) name: String,
    pub(super) schema: Oid,
    pub(super) element: Option<Oid>,
    array: Oid,
    kind: &'static str,
    category: &'static str,
    layout: Layout,
    functions: [Oid; 4],
    /// What defines it, or its elements.
    object: Option<&'a Object>,
}

impl<'a> Entry<'a> {
    pub(super) fn of(catalog: &'a Catalog, oid: Oid) -> Option<Self> {
        let (found, element) = (catalog.type_descriptor(oid)?, catalog.element_type(oid));
        // The vectors of the catalog have elements, and names of their own.
        let is_array = element.is_some() && oid.built_in().is_none();
        let base = element.filter(|_| is_array).unwrap_or(oid);
        let (schema, name) = catalog.type_name(base)?;
        let name = if is_array {
            array_names::of(catalog, schema, name)
        } else {
            name.to_owned()
        };
        let category = match found.category {
            _ if base == Oid::RECORD => "P",
            _ if matches!(oid, Oid::CHAR | Oid::PG_NODE_TREE) => "Z",
            Category::Array => "A",
            Category::Boolean => "B",
            Category::Composite => "C",
            Category::DateTime => "D",
            Category::Enum => "E",
            Category::Geometric => "G",
            Category::Network => "I",
            Category::Numeric => "N",
            Category::Pseudo => "P",
            Category::Range => "R",
            Category::String => "S",
            Category::Timespan => "T",
            Category::User => "U",
            Category::BitString => "V",
            Category::Unknown => "X",
        };
        Some(Self {
            oid,
            name,
            schema,
            element,
            array: found.array.unwrap_or(NO_OID),
            kind: match found.kind {
                _ if base == Oid::RECORD => "p",
                TypeKind::Base | TypeKind::Array { .. } => "b",
                TypeKind::Composite => "c",
                TypeKind::Domain => "d",
                TypeKind::Enum => "e",
                TypeKind::Multirange { .. } => "m",
                TypeKind::Pseudo => "p",
                TypeKind::Range { .. } => "r",
            },
            category,
            functions: io::functions_of(catalog, oid),
            layout: Layout::of(catalog, oid),
            object: catalog.type_object(oid),
        })
    }

    fn domain(&self) -> Option<(&'a UserType, &'a Domain)> {
        let found = self.object?.as_type().filter(|found| found.oid == self.oid)?;
        Some((found, found.as_domain()?))
    }

    /// The name of the function by which tools tell arrays from other types that have elements.
    fn subscript_handler(&self) -> Option<&'static str> {
        match self.oid {
            _ if self.kind == "d" => None,
            Oid::JSONB => Some("jsonb_subscript_handler"),
            Oid::NAME | Oid::POINT | Oid::LSEG | Oid::BOX | Oid::LINE => Some("raw_array_subscript_handler"),
            _ => self.element.map(|_| "array_subscript_handler"),
        }
    }

    fn collation(&self, catalog: &Catalog) -> Oid {
        let domain = self.object.and_then(|object| object.as_type()?.as_domain());
        let named = domain.and_then(|domain| Collation::named(domain.collation.as_ref()?));
        named.map_or_else(
            || default_collation(catalog.base_type(self.oid.into()).oid),
            Collation::oid,
        )
    }
}

pub(super) fn has_modifier(ty: Oid) -> bool {
    matches!(
        ty,
        Oid::BPCHAR
            | Oid::VARCHAR
            | Oid::BIT
            | Oid::VARBIT
            | Oid::VECTOR
            | Oid::HALFVEC
            | Oid::SPARSEVEC
            | Oid::NUMERIC
            | Oid::TIME
            | Oid::TIMETZ
            | Oid::TIMESTAMP
            | Oid::TIMESTAMPTZ
            | Oid::INTERVAL
    )
}

fn enums<'a>(catalog: &'a Catalog, scope: &Scope) -> impl Iterator<Item = &'a EnumType> + use<'a> {
    scope.objects(catalog).filter_map(|object| object.as_enum())
}

fn all<'a>(catalog: &'a Catalog, scope: &Scope) -> impl Iterator<Item = Entry<'a>> {
    let built_in = BUILT_IN
        .iter()
        .filter(|_| scope.has(PG_CATALOG))
        .map(|found| found.oid);
    let defined = scope.objects(catalog).filter_map(|object| object.ty());
    let types = built_in.chain(defined.flat_map(|ty| [Some(ty), ty.multirange()]).flatten());
    let with_arrays = types.flat_map(|ty| {
        [
            Some(ty),
            catalog.type_descriptor(ty).and_then(|found| found.array),
        ]
    });
    with_arrays.flatten().filter_map(|oid| Entry::of(catalog, oid))
}

/// The range types with their subtypes.
fn ranges(catalog: &Catalog, scope: &Scope) -> impl Iterator<Item = (Oid, Oid)> {
    let defined = scope.user_types(catalog).map(UserType::ty);
    let types = BUILT_IN.iter().map(|found| found.oid).chain(defined);
    types
        .filter(|ty| ty.is_range())
        .filter_map(|ty| Some((ty, catalog.declared_subtype(ty)?)))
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
