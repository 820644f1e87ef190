//! The publications of logical replication, as subscribers and dumps query them.

use std::collections::BTreeSet;

use meridian_sql_functions::Rows;
use meridian_sql_ir::catalog::{
    Catalog, Event, Object, PG_CATALOG, Publication, Selection, Table, unknown_publication,
};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::system::{Relation, Scope};
use meridian_sql_types::{Datum, Oid, SqlResult};

use super::arguments::{oid_at, rows_of, text_at, text_or_null};
use super::declare::{List, Value, relation};
use super::dependencies::{Address, Target};
use super::roles::owner_oid;
use super::views::inspector;
use super::{expressions, keys};

pub(super) const PG_PUBLICATION: Oid = Oid(6104);
pub(super) const PG_PUBLICATION_REL: Oid = Oid(6106);
const PG_PUBLICATION_NAMESPACE: Oid = Oid(6237);
const TEXTS: Oid = Oid(1009);

pub(super) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_publication = PG_PUBLICATION.0;
        |env| for publication in env.catalog.publications();
        oid: oid = publication.oid,
        pubname: name = &publication.name,
        pubowner: oid = owner_oid(env, &publication.owner),
        puballtables: bool = publication.has_all_tables,
        pubinsert: bool = publication.events.contains(&Event::Insert),
        pubupdate: bool = publication.events.contains(&Event::Update),
        pubdelete: bool = publication.events.contains(&Event::Delete),
        pubtruncate: bool = publication.events.contains(&Event::Truncate),
        pubviaroot: bool = publication.is_via_root,
    },
    relation! {
        PG_CATALOG.pg_publication_namespace = PG_PUBLICATION_NAMESPACE.0;
        |env| for member in members(&env.catalog, &Scope::ALL, PG_PUBLICATION_NAMESPACE);
        oid: oid = member.oid,
        pnpubid: oid = member.publication.oid,
        pnnspid: oid = member.object,
    },
    relation! {
        PG_CATALOG.pg_publication_rel = PG_PUBLICATION_REL.0, keys = &[keys::oid("prrelid")];
        |env, scope| for member in members(&env.catalog, scope, PG_PUBLICATION_REL);
        oid: oid = member.oid,
        prpubid: oid = member.publication.oid,
        prrelid: oid = member.object,
        prqual: text = condition(env, member.publication.selection(member.object)),
        prattrs: int2vector = column_list(member.publication.selection(member.object)),
    },
    relation! {
        PG_CATALOG.pg_publication_tables = 12068, keys = &[keys::name("tablename")];
        |env, scope| for (publication, table) in included(&env.catalog, scope);
        pubname: name = &publication.name,
        schemaname: name = env.catalog.schema_name(table.schema),
        tablename: name = &table.name,
        attnames: name_array = column_names(&env.catalog, table, publication.selection_for(table)),
        rowfilter: text = condition(env, publication.selection_for(table))
            .map(|text| expressions::shown(env, Some(table), &text, None, false)),
    },
];

pub(super) static FUNCTIONS: &[Descriptor] = &[
    Descriptor::catalog_set(
        "pg_get_publication_tables",
        &[Oid::TEXT],
        &[
            ("relid", Oid::OID),
            ("attrs", Oid::INT2VECTOR),
            ("qual", Oid::TEXT),
        ],
        tables,
    ),
    Descriptor::catalog_set(
        "pg_get_publication_tables",
        &[TEXTS],
        &[
            ("pubid", Oid::OID),
            ("relid", Oid::OID),
            ("attrs", Oid::INT2VECTOR),
            ("qual", Oid::TEXT),
        ],
        tables_of_several,
    )
    .newer(),
    Descriptor::catalog(
        "pg_get_replica_identity_index",
        &[Oid::REGCLASS],
        Oid::REGCLASS,
        identity_index,
    ),
];

/// That a table or schema is a member of a publication.
struct Member<'a> {
    oid: Oid,
    publication: &'a Publication,
    object: Oid,
}

/// The members that the system relation `class` lists, if the scope has them, their objects or
/// their publications.
fn members<'a>(catalog: &'a Catalog, scope: &Scope, class: Oid) -> Vec<Member<'a>> {
    let class_of = |object: &Object| match object {
        Object::Schema(_) => PG_PUBLICATION_NAMESPACE,
        _ => PG_PUBLICATION_REL,
    };
    let mut all = Vec::new();
    for publication in catalog.publications() {
        for (object, oid) in &publication.members {
            if [*object, *oid, publication.oid]
                .into_iter()
                .any(|oid| scope.has(oid))
                && catalog
                    .object(*object)
                    .is_some_and(|found| class_of(found) == class)
            {
                all.push(Member {
                    oid: *oid,
                    publication,
                    object: *object,
                });
            }
        }
    }
    all
}

/// Each table with each publication that includes it.
fn included<'a>(catalog: &'a Catalog, scope: &Scope) -> Vec<(&'a Publication, &'a Table)> {
    let mut all = Vec::new();
    for publication in catalog.publications() {
        let tables = match *scope == Scope::ALL {
            true => catalog.published_tables(publication),
            false => Vec::from_iter(
                scope
                    .tables(catalog)
                    .filter(|it| catalog.is_listed_by(publication, it)),
            ),
        };
        all.extend(tables.into_iter().map(|table| (publication, table)));
    }
    all
}

fn column_list(selection: Option<&Selection>) -> Option<Vec<u32>> {
    Some(selection?.columns.clone()).filter(|ids| !ids.is_empty())
}

/// The ids of the columns that are sent. Version 18 lists them even if the publication does not,
/// because its subscribers would otherwise copy the generated ones too.
fn sent_columns(catalog: &Catalog, table: &Table, selection: Option<&Selection>) -> Option<Vec<u32>> {
    let list = column_list(selection);
    if list.is_some() || !catalog.postgres_version().is_18() {
        return list;
    }
    let sent = table.visible().filter(|column| column.generated.is_none());
    Some(sent.map(|column| column.id).collect())
}

fn column_names(catalog: &Catalog, table: &Table, selection: Option<&Selection>) -> Vec<String> {
    let list = sent_columns(catalog, table, selection);
    let sent = table
        .visible()
        .filter(|column| list.as_ref().is_none_or(|ids| ids.contains(&column.id)));
    sent.map(|column| column.name.clone()).collect()
}

/// A row filter as a stored expression of its table, with the present names of the columns.
fn condition(env: &Env, selection: Option<&Selection>) -> Option<String> {
    let Selection { table, filter, .. } = selection?;
    let filter = filter.as_ref()?;
    let inputs = filter.input_table(*table);
    let bound = inspector(&env.catalog, &env.context, &[]).expression_definition(
        &filter.condition,
        Some(&inputs),
        None,
    );
    Some(bound.map_or_else(
        |_| filter.condition.clone(),
        |(definition, _)| definition.renamed(&env.catalog, &[]),
    ))
}

/// The rows of `pg_depend`, from which a parallel restore learns what must exist before a member.
pub(super) fn dependencies(catalog: &Catalog, scope: &Scope) -> Vec<(Address, Address, &'static str)> {
    let mut all = Vec::new();
    for class in [PG_PUBLICATION_REL, PG_PUBLICATION_NAMESPACE] {
        for member in members(catalog, scope, class) {
            let own = (class, member.oid, 0);
            all.push((own, (PG_PUBLICATION, member.publication.oid, 0), "a"));
            all.push((own, Target::Object(member.object).address(catalog), "a"));
            let selection = member.publication.selection(member.object);
            for id in BTreeSet::from_iter(selection.into_iter().flat_map(Selection::used_columns)) {
                all.push((own, Target::Column(member.object, id).address(catalog), "n"));
            }
        }
    }
    all
}

/// What messages call the publication or the membership with this OID.
pub(super) fn describe(env: &Env, oid: Oid) -> Option<String> {
    env.catalog.publications().iter().find_map(|publication| {
        let name = &publication.name;
        if publication.oid == oid {
            return Some(format!("publication {name}"));
        }
        let (object, _) = publication.members.iter().find(|(_, own)| *own == oid)?;
        env.catalog.object(*object)?;
        let object = Target::Object(*object).describe(env);
        Some(format!("publication of {object} in publication {name}"))
    })
}

fn tables(env: &Env, args: &[Datum]) -> SqlResult<Rows> {
    let name = text_at(args, 0);
    let publication = env
        .catalog
        .publication(name)
        .ok_or_else(|| unknown_publication(name))?;
    let tables = env.catalog.published_tables(publication).into_iter();
    let rows = tables.map(|table| table_row(env, publication, table));
    Ok(rows_of(rows.collect()))
}

/// The form that subscribers call from PostgreSQL 16 on. It leaves out the partitions whose changes
/// one of the publications sends as those of an ancestor.
fn tables_of_several(env: &Env, args: &[Datum]) -> SqlResult<Rows> {
    let names = match args {
        [Datum::Array(array)] => &array.values[..],
        _ => args,
    };
    let mut all = Vec::new();
    for name in names.iter().filter_map(Datum::as_text) {
        let publication = env
            .catalog
            .publication(name)
            .ok_or_else(|| unknown_publication(name))?;
        let tables = env.catalog.published_tables(publication).into_iter();
        all.extend(tables.map(|table| (publication, table)));
    }
    let listed = BTreeSet::from_iter(all.iter().map(|(_, table)| table.oid));
    let mut rows = Vec::new();
    for (publication, table) in all {
        if !env
            .catalog
            .ancestors(table)
            .any(|above| listed.contains(&above.oid))
        {
            let mut row = table_row(env, publication, table);
            row.insert(0, Datum::Oid(publication.oid));
            rows.push(row);
        }
    }
    Ok(rows_of(rows))
}

/// A published table with its columns and its row filter.
fn table_row(env: &Env, publication: &Publication, table: &Table) -> Row {
    let selection = publication.selection_for(table);
    vec![
        Datum::Oid(table.oid),
        Value::<List<i16, 21, 0>>::datum(sent_columns(&env.catalog, table, selection)),
        text_or_null(condition(env, selection)),
    ]
}

fn identity_index(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let index = env.catalog.table(oid_at(args, 0)).and_then(Table::identity_index);
    Ok(index.map_or(Datum::Null, |index| Datum::Oid(index.oid)))
}
