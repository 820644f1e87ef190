//! Partitioned tables and indexes, and the trees of their partitions.

mod bounds;

use meridian_sql_functions::Rows;
use meridian_sql_ir::catalog::partition::{PartitionKey, Strategy};
use meridian_sql_ir::catalog::{Catalog, Index, PG_CATALOG, Table};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::system::{Relation, Scope};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

pub use self::bounds::lasting_partition_condition;
pub(super) use self::bounds::{node_tree, shown_tree};
use crate::arguments::{int_at, oid_at, rows_of, text_or_null};
use crate::classes::{self, Entry, Source};
use crate::collations::collation_of;
use crate::declare::{NO_OID, relation};
use crate::{indexes, keys, names};

pub(super) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_inherits = 2611, keys = &[keys::oid("inhrelid"), keys::parent_oid("inhparent")];
        |env, scope| for (class, parent) in
            classes::all(env, scope).filter_map(|class| Some((class, class.parent()?)));
        inhrelid: oid = class.oid,
        inhparent: oid = parent,
        inhseqno: int4 = 1,
        inhdetachpending: bool = class.is_detach_pending(),
    },
    relation! {
        PG_CATALOG.pg_partitioned_table = 3350, keys = &[keys::oid("partrelid")];
        |env, scope| for (table, key, index) in partitioned(env, scope);
        partrelid: oid = table.oid,
        partstrat: char = String::from_iter(key.strategy.name().chars().next()),
        partnatts: int2 = key.parts.len(),
        partdefid: oid = env.catalog.default_partition(table.oid).map_or(NO_OID, |found| found.oid),
        partattrs: int2vector = index.column_ids(),
        partclass: oidvector = indexes::class_oids(env, table, &index),
        partcollation: oidvector =
            Vec::from_iter(indexes::columns_of(env, table, &index).iter().map(collation_of)),
        partexprs: text = indexes::key_expressions(&index, str::to_owned),
    },
];

pub(super) static FUNCTIONS: &[Descriptor] = &[
    Descriptor::catalog("pg_get_partkeydef", &[Oid::OID], Oid::TEXT, |env, args| {
        let table = env.catalog.table(oid_at(args, 0));
        Ok(text_or_null(table.and_then(|table| key_definition(env, table))))
    }),
    Descriptor::catalog(
        "pg_get_partition_constraintdef",
        &[Oid::OID],
        Oid::TEXT,
        |env, args| match env.catalog.table(oid_at(args, 0)) {
            Some(table) => bounds::constraint(env, table).map(text_or_null),
            None => Ok(Datum::Null),
        },
    ),
    Descriptor::catalog(
        "pg_partition_root",
        &[Oid::REGCLASS],
        Oid::REGCLASS,
        |env, args| Ok(lineage(env, args).last().map_or(Datum::Null, Datum::Oid)),
    ),
    Descriptor::catalog_set(
        "pg_partition_ancestors",
        &[Oid::REGCLASS],
        &[("relid", Oid::REGCLASS)],
        |env, args| {
            Ok(rows_of(
                lineage(env, args).map(|oid| vec![Datum::Oid(oid)]).collect(),
            ))
        },
    ),
    Descriptor::catalog_set(
        "pg_partition_tree",
        &[Oid::REGCLASS],
        &[
            ("relid", Oid::REGCLASS),
            ("parentrelid", Oid::REGCLASS),
            ("isleaf", Oid::BOOL),
            ("level", Oid::INT4),
        ],
        tree,
    ),
    Descriptor::catalog(
        "satisfies_hash_partition",
        &[Oid::OID, Oid::INT4, Oid::INT4, Oid::ANY],
        Oid::BOOL,
        satisfies_hash,
    )
    .variadic()
    .with_nulls(),
];

impl<'a> Entry<'a> {
    /// Whether it is a partitioned table, or an index of one.
    pub(super) fn is_partitioned(&self) -> bool {
        matches!(self.source, Source::Table(table) | Source::Index(table, _) if table.is_partitioned())
    }

    /// The table or index of which it is a partition.
    pub(super) fn parent(&self) -> Option<Oid> {
        match self.source {
            Source::Table(table) => table.listed_parent(),
            Source::Index(table, index) if index.replaces.is_none() => {
                (index.inherited_from).or_else(|| table.formerly_inherited_from(index.oid))
            }
            _ => None,
        }
    }

    fn is_detach_pending(&self) -> bool {
        matches!(self.source, Source::Table(table) if table.pending_detach.is_some())
    }

    /// Its parent in the partition tree, which a table leaves when its detach becomes pending.
    fn parent_in_tree(&self) -> Option<Oid> {
        self.parent().filter(|_| !self.is_detach_pending())
    }

    /// `relhassubclass`
    pub(super) fn has_partitions(&self, catalog: &'a Catalog) -> bool {
        match self.source {
            _ if !self.is_partitioned() => false,
            Source::Index(table, index) if !index.is_building && catalog.has_partitions(table.oid) => true,
            Source::Table(table) => {
                catalog.has_partitions(table.oid) || catalog.pending_partition(table.oid).is_some()
            }
            _ => !self.partitions(catalog).is_empty(),
        }
    }

    /// Its partitions, in the order of their OIDs.
    fn partitions(&self, catalog: &'a Catalog) -> Vec<Self> {
        let tables = match self.source {
            Source::Table(table) | Source::Index(table, _) if table.is_partitioned() => {
                let pending = catalog.pending_partition(table.oid);
                catalog.partitions(table.oid).into_iter().chain(pending).collect()
            }
            _ => Vec::new(),
        };
        let objects = tables.into_iter().filter_map(|table| catalog.object(table.oid));
        let classes = objects.flat_map(|object| classes::of_object(object));
        let mut all = Vec::from_iter(classes.filter(|class| class.parent_in_tree() == Some(self.oid)));
        all.sort_by_key(|class| class.oid);
        all
    }
}

/// A partition key as an index, which the catalogs describe in the same way.
pub(super) fn as_index(key: &PartitionKey) -> Index {
    Index {
        columns: key.parts.iter().map(|part| part.key.clone()).collect(),
        is_hash: key.strategy == Strategy::Hash,
        ..Index::default()
    }
}

fn partitioned<'a>(
    env: &'a Env,
    scope: &Scope,
) -> impl Iterator<Item = (&'a Table, &'a PartitionKey, Index)> {
    scope.tables(&env.catalog).filter_map(|table| {
        let key = table.partition_key.as_deref()?;
        Some((table, key, as_index(key)))
    })
}

fn key_definition(env: &Env, table: &Table) -> Option<String> {
    let key = table.partition_key.as_ref()?;
    let index = as_index(key);
    let parts = index.columns.iter();
    let parts = Vec::from_iter(parts.map(|part| indexes::key_clause(env, table, &index, part, false)));
    Some(format!(
        "{} ({})",
        key.strategy.name().to_uppercase(),
        parts.join(", ")
    ))
}

/// The relation of the first argument, if it belongs to a partition tree.
fn member<'a>(env: &'a Env, args: &[Datum]) -> Option<Entry<'a>> {
    classes::find(env, oid_at(args, 0)).filter(|class| class.is_partitioned() || class.parent().is_some())
}

/// That relation, its parent, and so on.
fn lineage(env: &Env, args: &[Datum]) -> impl Iterator<Item = Oid> {
    let all = std::iter::successors(member(env, args), |class| {
        classes::find(env, class.parent_in_tree()?)
    });
    all.map(|class| class.oid)
}

fn tree(env: &Env, args: &[Datum]) -> SqlResult<Rows> {
    let (mut rows, mut classes, mut level) = (Vec::new(), Vec::from_iter(member(env, args)), 0);
    while !classes.is_empty() {
        rows.extend(classes.iter().map(|class| {
            vec![
                Datum::Oid(class.oid),
                class.parent_in_tree().map_or(Datum::Null, Datum::Oid),
                Datum::Bool(!class.is_partitioned()),
                Datum::Int4(level),
            ]
        }));
        classes = Vec::from_iter(classes.iter().flat_map(|class| class.partitions(&env.catalog)));
        level += 1;
    }
    Ok(rows_of(rows))
}

/// The arguments are a table, a modulus, a remainder, and a value for each part of the key.
fn satisfies_hash(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let ([Datum::Oid(oid), _, _, values @ ..], Some(modulus), Some(remainder)) =
        (args, int_at::<i32>(args, 1), int_at::<i32>(args, 2))
    else {
        return Ok(Datum::Bool(false));
    };
    let fault = match (modulus, remainder) {
        (..=0, _) => Some("modulus for hash partition must be an integer value greater than zero"),
        (_, ..0) => {
            Some("remainder for hash partition must be an integer value greater than or equal to zero")
        }
        _ => (remainder >= modulus).then_some("remainder for hash partition must be less than modulus"),
    };
    if let Some(what) = fault {
        return Err(SqlError::invalid_value(what));
    }
    let table = env.catalog.table(*oid);
    let key = table.and_then(|table| table.partition_key.as_ref());
    let Some((table, key)) = table.zip(key.filter(|key| key.strategy == Strategy::Hash)) else {
        let name =
            names::locate(&env.catalog, *oid).map_or_else(|| oid.to_string(), |(_, name)| name.to_owned());
        return Err(SqlError::invalid_value(format!(
            "\"{name}\" is not a hash partitioned table"
        )));
    };
    check_values(env, table, key, values)?;
    let found = key.hash(values) % u64::from(modulus.unsigned_abs());
    Ok(Datum::Bool(found == u64::from(remainder.unsigned_abs())))
}

/// Refuses values that are not those of a key, since their hash would mean nothing.
fn check_values(env: &Env, table: &Table, key: &PartitionKey, values: &[Datum]) -> SqlResult<()> {
    if values.len() != key.parts.len() {
        return Err(SqlError::invalid_value(format!(
            "number of partitioning columns ({}) does not match number of partition keys provided ({})",
            key.parts.len(),
            values.len()
        )));
    }
    let index = as_index(key);
    let classes = indexes::operator_classes(env, table, &index);
    for ((value, class), number) in values.iter().zip(classes).zip(1..) {
        let Some(class) = class.filter(|_| !value.is_null()) else {
            continue;
        };
        // A value does not tell which of the types of texts it has.
        let is_text = value.as_text().is_some() && matches!(class.input, Oid::NAME | Oid::CHAR);
        if !is_text && !class.accepts(&env.catalog, value.type_of()) {
            return Err(SqlError::invalid_value(format!(
                "column {number} of the partition key has type {}, but supplied value is of type {}",
                names::type_name(env, class.input),
                names::type_name(env, value.type_of())
            )));
        }
    }
    Ok(())
}
