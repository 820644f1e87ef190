//! Schemas, and the relations in them.

use meridian_sql_ir::catalog::{
    INFORMATION_SCHEMA, Index, Object, PG_CATALOG, Sequence, Table, UserType, View,
};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::privileges::DATABASE_OWNER;
use meridian_sql_ir::privileges::inquiry::{bootstrap_user, role_oid};
use meridian_sql_ir::system::{MERIDIAN, Relation, SYS, Scope};
use meridian_sql_parser::ast::QualifiedName;
use meridian_sql_types::{Datum, Oid, SqlResult};

use crate::access_methods::{HEAP, method_oid};
use crate::arguments::{int_at, is_true_at, oid_at, text_or_null};
use crate::declare::{NO_OID, NO_XID, NULL, relation};
use crate::keys;
use crate::roles::shown_owner;
use crate::{acl, built_in_acl, builtins, names, partitions, parts, views};

pub(super) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_namespace = 2615;
        |env| for schema in env.catalog.schemas().filter_map(|schema| env.catalog.object(schema.oid));
        oid: oid = schema.oid(),
        nspname: name = schema.name(),
        nspowner: oid = role_oid(&env.context, schema_owner(env, schema)),
        nspacl: aclitem_array =
            if is_system(schema) { built_in_acl::of_schema(env, schema) } else { acl::of_object(env, schema) },
    },
    relation! {
        PG_CATALOG.pg_class = 1259,
            keys = &[keys::oid("oid"), keys::name("relname"), keys::oid_or_none("reltype")];
        |env, scope| for class in all(env, scope);
        oid: oid = class.oid,
        relname: name = class.name,
        relnamespace: oid = class.schema,
        reltype: oid = env.catalog.object(class.oid).and_then(|object| object.ty()).unwrap_or(NO_OID),
        reloftype: oid = class.table().and_then(|table| table.of_type).unwrap_or(NO_OID),
        relowner: oid = role_oid(&env.context, class.owner(env)),
        relam: oid = class.access_method(),
        relfilenode: oid = class.storage(),
        reltablespace: oid = NO_OID,
        relpages: int4 = super::distributions::pages(env, &class),
        reltuples: float4 = super::distributions::tuples(env, &class),
        relallvisible: int4 = 0,
        reltoastrelid: oid = NO_OID,
        relhasindex: bool = class.has_indexes(),
        relisshared: bool = false,
        relpersistence: char = class.persistence(env),
        relkind: char = class.kind(),
        relnatts: int2 = class.width(),
        relchecks: int2 = class.table().map_or(0, |table| table.checks.len()),
        relhasrules: bool = class.view().is_some() || class.kind() == "m",
        relhastriggers: bool = class.has_triggers(env),
        relhassubclass: bool = class.has_partitions(&env.catalog),
        relrowsecurity: bool = class.table().is_some_and(|table| table.row_security.is_enabled),
        relforcerowsecurity: bool = class.table().is_some_and(|table| table.row_security.is_forced),
        relispopulated: bool = class.table().is_none_or(Table::is_populated),
        relreplident: char =
            class.table().map_or('n', |table| table.replica_identity.unwrap_or('d')).to_string(),
        relispartition: bool = class.parent().is_some(),
        relrewrite: oid = NO_OID,
        relfrozenxid: xid = NO_XID,
        relminmxid: xid = NO_XID,
        relacl: aclitem_array = env.catalog.object(class.oid)
            .filter(|object| object.as_type().is_none())
            .map_or_else(|| built_in_acl::of_relation(env, class.oid), |object| acl::of_object(env, object)),
        reloptions: text_array = option_list(class.options()),
        relpartbound: text = class.table().and_then(partitions::node_tree),
    },
    relation! {
        PG_CATALOG.pg_tables = 12033, keys = &[keys::name("tablename")];
        |env, scope| for class in all(env, scope).filter(|class| matches!(class.kind(), "r" | "p"));
        schemaname: name = env.catalog.schema_name(class.schema),
        tablename: name = class.name,
        tableowner: name = class.owner(env),
        tablespace: name = NULL,
        hasindexes: bool = class.has_indexes(),
        hasrules: bool = false,
        hastriggers: bool = class.has_triggers(env),
        rowsecurity: bool = class.table().is_some_and(|table| table.row_security.is_enabled),
    },
    relation! {
        PG_CATALOG.pg_views = 12028, keys = &[keys::name("viewname")];
        |env, scope| for class in all(env, scope).filter(|class| class.kind() == "v");
        schemaname: name = env.catalog.schema_name(class.schema),
        viewname: name = class.name,
        viewowner: name = class.owner(env),
        definition: text = class.view().map(|view| query_text(env, view, false)),
    },
    relation! {
        PG_CATALOG.pg_matviews = 12038, keys = &[keys::name("matviewname")];
        |env, scope| for class in all(env, scope).filter(|class| class.kind() == "m");
        schemaname: name = env.catalog.schema_name(class.schema),
        matviewname: name = class.name,
        matviewowner: name = class.owner(env),
        tablespace: name = NULL,
        hasindexes: bool = class.has_indexes(),
        ispopulated: bool = class.table().is_some_and(Table::is_populated),
        definition: text =
            class.table().and_then(Table::source_view).map(|view| query_text(env, &view, false)),
    },
    relation! {
        PG_CATALOG.pg_rewrite = 2618, keys = &[keys::oid("ev_class"), keys::oid("oid")];
        |env, scope| for view in scope.objects(&env.catalog).filter_map(|object| object.any_view());
        oid: oid = view.oid,
        rulename: name = "_RETURN",
        ev_class: oid = view.oid,
        ev_type: char = "1",
        ev_enabled: char = "O",
        is_instead: bool = true,
        ev_qual: text = "<>",
        ev_action: text = views::query_tree(env, &view),
    },
];

pub(super) static FUNCTIONS: &[Descriptor] = &[
    Descriptor::catalog("pg_get_viewdef", &[Oid::OID], Oid::TEXT, view_definition),
    Descriptor::catalog(
        "pg_get_viewdef",
        &[Oid::OID, Oid::BOOL],
        Oid::TEXT,
        view_definition,
    ),
    Descriptor::catalog(
        "pg_get_viewdef",
        &[Oid::OID, Oid::INT4],
        Oid::TEXT,
        view_definition,
    ),
    Descriptor::catalog("pg_get_viewdef", &[Oid::TEXT], Oid::TEXT, view_definition),
    Descriptor::catalog(
        "pg_get_viewdef",
        &[Oid::TEXT, Oid::BOOL],
        Oid::TEXT,
        view_definition,
    ),
    Descriptor::catalog("pg_get_ruledef", &[Oid::OID], Oid::TEXT, rule_definition),
    Descriptor::catalog(
        "pg_get_ruledef",
        &[Oid::OID, Oid::BOOL],
        Oid::TEXT,
        rule_definition,
    ),
    Descriptor::catalog("pg_table_is_visible", &[Oid::OID], Oid::BOOL, |env, args| {
        let found = names::locate(&env.catalog, oid_at(args, 0));
        Ok(found.map_or(Datum::Null, |(schema, name)| {
            Datum::Bool(names::is_visible(env, schema, name, names::relation_in))
        }))
    }),
    Descriptor::catalog("pg_relation_filenode", &[Oid::REGCLASS], Oid::OID, |env, args| {
        let storage = find(env, oid_at(args, 0)).map(|class| class.storage());
        Ok(storage
            .filter(|oid| *oid != NO_OID)
            .map_or(Datum::Null, Datum::Oid))
    }),
    Descriptor::catalog(
        "pg_relation_is_publishable",
        &[Oid::REGCLASS],
        Oid::BOOL,
        |env, args| {
            let found = find(env, oid_at(args, 0));
            Ok(found.map_or(Datum::Null, |class| {
                Datum::Bool(
                    class
                        .table()
                        .is_some_and(|table| env.catalog.is_publishable(table)),
                )
            }))
        },
    ),
    Descriptor::catalog(
        "pg_relation_is_updatable",
        &[Oid::REGCLASS, Oid::BOOL],
        Oid::INT4,
        |env, args| {
            let columns = find(env, oid_at(args, 0)).and_then(|class| class.updatable_columns(env));
            // The bits are 4 for UPDATE, 8 for INSERT and 16 for DELETE.
            let automatic = columns.map_or(0, |all| if all.contains(&true) { 28 } else { 16 });
            let possible = possible_commands(env, args, 1).into_iter().zip([8, 4, 16]);
            Ok(Datum::Int4(
                possible.fold(automatic, |bits, (is_possible, bit)| {
                    bits | (i32::from(is_possible) * bit)
                }),
            ))
        },
    ),
    Descriptor::catalog(
        "pg_column_is_updatable",
        &[Oid::REGCLASS, Oid::INT2, Oid::BOOL],
        Oid::BOOL,
        |env, args| {
            let columns = find(env, oid_at(args, 0)).and_then(|class| class.updatable_columns(env));
            let found = columns.and_then(|all| all.get(int_at::<usize>(args, 1)?.checked_sub(1)?).copied());
            let [_, updates, deletes] = possible_commands(env, args, 2);
            Ok(Datum::Bool(found.unwrap_or(updates && deletes)))
        },
    ),
];

/// Whether INSERT, UPDATE and DELETE work on a view, if the argument at `flag` lets triggers count.
fn possible_commands(env: &Env, args: &[Datum], flag: usize) -> [bool; 3] {
    let view = env
        .catalog
        .object(oid_at(args, 0))
        .and_then(|found| found.as_view());
    view.filter(|_| is_true_at(args, flag))
        .map_or([false; 3], |view| {
            let name = QualifiedName::new(Some(env.catalog.schema_name(view.schema)), &view.name);
            names::inspector(env).possible_commands(&name)
        })
}

/// A row of `pg_class`.
#[derive(Clone, Copy)]
pub struct Entry<'a> {
    /// The OID of the relation.
    pub oid: Oid,
    /// The OID of its schema.
    pub schema: Oid,
    /// The name of the relation.
    pub name: &'a str,
    pub(super) source: Source<'a>,
}

#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    Table(&'a Table),
    Index(&'a Table, &'a Index),
    View(&'a View),
    Sequence(&'a Sequence),
    Composite(&'a UserType),
    System(&'static Relation),
}

/// The relations in a scope, including indexes and system relations.
pub fn all<'a>(env: &'a Env, scope: &Scope) -> impl Iterator<Item = Entry<'a>> {
    let stored = scope.objects(&env.catalog).flat_map(|object| of_object(object));
    let system = builtins()
        .relations_in(&env.catalog)
        .filter(|relation| ![SYS, MERIDIAN].contains(&relation.schema) && scope.has(Oid(relation.oid)));
    stored.chain(system.map(|found| Entry {
        oid: Oid(found.oid),
        schema: found.schema,
        name: found.name,
        source: Source::System(found),
    }))
}

/// An object, if it is a relation, and its indexes.
pub(super) fn of_object(object: &Object) -> impl Iterator<Item = Entry<'_>> {
    let indexes = object.as_table().into_iter().flat_map(|table| {
        table.shown_indexes().map(move |index| Entry {
            oid: index.oid,
            schema: table.schema,
            name: &index.name,
            source: Source::Index(table, index),
        })
    });
    Entry::of(object).into_iter().chain(indexes)
}

pub(super) fn find(env: &Env, oid: Oid) -> Option<Entry<'_>> {
    match env.catalog.object(oid) {
        Some(object) => Entry::of(object),
        None => {
            let scope = env.catalog.holders(oid).map(Object::oid).chain([oid]).collect();
            all(env, &scope).find(|class| class.oid == oid)
        }
    }
}

impl<'a> Entry<'a> {
    fn of(object: &'a Object) -> Option<Self> {
        let source = match object {
            Object::Table(table) => Source::Table(table),
            Object::View(view) => Source::View(view),
            Object::Sequence(sequence) => Source::Sequence(sequence),
            Object::Type(found) if found.as_composite().is_some() => Source::Composite(found),
            Object::Schema(_)
            | Object::Routine(_)
            | Object::Enum(_)
            | Object::Type(_)
            | Object::Collation(_) => return None,
        };
        Some(Self {
            oid: object.oid(),
            schema: object.schema(),
            name: object.name(),
            source,
        })
    }

    /// The descriptor, if the relation is a table.
    pub fn table(&self) -> Option<&'a Table> {
        match self.source {
            Source::Table(table) => Some(table),
            _ => None,
        }
    }

    pub(super) fn view(&self) -> Option<&'a View> {
        match self.source {
            Source::View(view) => Some(view),
            _ => None,
        }
    }

    pub(super) fn kind(&self) -> &'static str {
        match self.source {
            Source::View(_) => "v",
            Source::System(relation) if relation.is_view() => "v",
            Source::Table(table) if table.materialized.is_some() => "m",
            Source::Table(table) if table.is_partitioned() => "p",
            Source::Table(_) | Source::System(_) => "r",
            Source::Index(table, _) if table.is_partitioned() => "I",
            Source::Index(..) => "i",
            Source::Sequence(_) => "S",
            Source::Composite(_) => "c",
        }
    }

    /// Whether it is a table, which may be partitioned, or a materialized view.
    pub fn is_stored(&self) -> bool {
        matches!(self.kind(), "r" | "p" | "m")
    }

    pub(super) fn owner(&self, env: &'a Env) -> &'a str {
        match self.source {
            Source::Table(table) | Source::Index(table, _) => shown_owner(env, &table.owner),
            Source::View(view) => shown_owner(env, &view.owner),
            Source::Sequence(sequence) => shown_owner(env, &sequence.owner),
            Source::Composite(found) => shown_owner(env, &found.owner),
            Source::System(_) => bootstrap_user(&env.context),
        }
    }

    fn access_method(&self) -> Oid {
        match self.source {
            Source::Index(_, index) => method_oid(index.method()),
            _ if self.is_stored() && !self.is_partitioned() => HEAP,
            _ => NO_OID,
        }
    }

    /// A number that changes when the relation is rewritten.
    fn storage(&self) -> Oid {
        match self.source {
            _ if self.is_partitioned() => NO_OID,
            Source::Table(table) => Oid(table.storage),
            Source::Index(table, index) => parts::home(Oid(table.storage), index.id),
            Source::Sequence(sequence) => Oid(sequence.generation).max(self.oid),
            Source::View(_) | Source::Composite(_) | Source::System(_) => NO_OID,
        }
    }

    fn persistence(&self, env: &Env) -> &'static str {
        match self.source {
            _ if env.catalog.is_temporary_schema(self.schema) => "t",
            Source::Table(table) | Source::Index(table, _) if table.is_unlogged => "u",
            Source::Sequence(sequence) if sequence.is_unlogged => "u",
            _ => "p",
        }
    }

    fn width(&self) -> usize {
        match self.source {
            Source::Table(table) => super::attributes::last_number(table) as usize,
            Source::Index(_, index) => index.columns.len() + index.included.len(),
            Source::View(view) => view.columns.len(),
            Source::Sequence(_) => 3,
            Source::Composite(found) => found
                .as_composite()
                .map_or(0, |it| it.next_attribute as usize - 1),
            Source::System(relation) => relation.columns.len(),
        }
    }

    fn options(&self) -> &'a [(String, String)] {
        match self.source {
            Source::Table(table) => &table.options,
            Source::Index(_, index) => &index.options,
            Source::View(view) => &view.options,
            Source::Sequence(_) | Source::Composite(_) | Source::System(_) => &[],
        }
    }

    fn has_indexes(&self) -> bool {
        self.table()
            .is_some_and(|table| table.shown_indexes().next().is_some())
    }

    /// Tools look for foreign keys only on tables with triggers, which enforce them in PostgreSQL.
    fn has_triggers(&self, env: &Env) -> bool {
        self.view().is_some_and(|view| !view.triggers.is_empty())
            || self.table().is_some_and(|table| {
                !table.triggers.is_empty()
                    || !table.foreign_keys.is_empty()
                    || table.indexes.iter().any(|index| index.is_deferrable)
                    || env.catalog.references_to(table.oid).next().is_some()
            })
    }

    /// Whether each column can be assigned. `None`: not even DELETE is possible.
    pub(super) fn updatable_columns(&self, env: &Env) -> Option<Vec<bool>> {
        match self.source {
            Source::Table(table) if table.materialized.is_some() => None,
            Source::Table(_) => Some(vec![true; self.width().max(1)]),
            Source::View(view) => names::inspector(env).view_updatability(view).ok()?.ok(),
            Source::Index(..) | Source::Sequence(_) | Source::Composite(_) | Source::System(_) => None,
        }
    }
}

/// Options as `name=value`. Those of TOAST tables are left out, since there are none.
pub(super) fn option_list(options: &[(String, String)]) -> Option<Vec<String>> {
    let own = options.iter().filter(|(name, _)| !name.starts_with("toast."));
    Some(
        own.map(|(name, value)| format!("{name}={value}"))
            .collect::<Vec<_>>(),
    )
    .filter(|all| !all.is_empty())
}

/// Such a schema shows no privileges, or dumps would grant what every server has.
fn is_system(schema: &Object) -> bool {
    [PG_CATALOG, INFORMATION_SCHEMA].contains(&schema.oid())
}

pub(super) fn schema_owner<'a>(env: &'a Env, schema: &'a Object) -> &'a str {
    if is_system(schema) && schema.owner() == DATABASE_OWNER {
        bootstrap_user(&env.context)
    } else {
        shown_owner(env, schema.owner())
    }
}

pub(super) fn query_text(env: &Env, view: &View, is_pretty: bool) -> String {
    views::definition(env, view, is_pretty) + ";"
}

fn view_definition(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let view = env
        .catalog
        .object(names::relation_of(env, args.first())?)
        .and_then(|found| found.any_view());
    // Instead of true, there may be the width of a line.
    let is_pretty = matches!(args.get(1), Some(Datum::Bool(true) | Datum::Int4(_)));
    Ok(text_or_null(view.map(|view| query_text(env, &view, is_pretty))))
}

fn rule_definition(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let view = env
        .catalog
        .object(oid_at(args, 0))
        .and_then(|found| found.any_view());
    let is_pretty = is_true_at(args, 1);
    Ok(text_or_null(view.map(|view| {
        let name = names::relation_name(env, view.oid)
            .filter(|_| is_pretty)
            .unwrap_or_else(|| names::qualified(env, view.schema, &view.name));
        format!(
            "CREATE RULE \"_RETURN\" AS\n    ON SELECT TO {name} DO INSTEAD {}",
            query_text(env, &view, is_pretty)
        )
    })))
}
