//! The publications of logical replication, as subscribers and dumps query them.

use meridian_sql_functions::Rows;
use meridian_sql_ir::catalog::{Catalog, Event, Object, PG_CATALOG, Publication, Table, unknown_publication};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::system::Relation;
use meridian_sql_types::{Datum, Oid, SqlResult};

use super::arguments::{oid_at, rows_of, text_at};
use super::declare::{NULL, relation};
use super::dependencies::{Address, Target};
use super::roles::owner_oid;

pub(super) const PG_PUBLICATION: Oid = Oid(6104);
const PG_PUBLICATION_REL: Oid = Oid(6106);
const PG_PUBLICATION_NAMESPACE: Oid = Oid(6237);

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
        |env| for member in members(&env.catalog, PG_PUBLICATION_NAMESPACE);
        oid: oid = member.oid,
        pnpubid: oid = member.publication,
        pnnspid: oid = member.object,
    },
    relation! {
        PG_CATALOG.pg_publication_rel = PG_PUBLICATION_REL.0;
        |env| for member in members(&env.catalog, PG_PUBLICATION_REL);
        oid: oid = member.oid,
        prpubid: oid = member.publication,
        prrelid: oid = member.object,
        prqual: text = NULL,
        prattrs: int2vector = NULL,
    },
    relation! {
        PG_CATALOG.pg_publication_tables = 12068;
        |env| for (publication, table) in included(&env.catalog);
        pubname: name = &publication.name,
        schemaname: name = env.catalog.schema_name(table.schema),
        tablename: name = &table.name,
        attnames: name_array = column_names(table),
        rowfilter: text = NULL,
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
    Descriptor::catalog(
        "pg_get_replica_identity_index",
        &[Oid::REGCLASS],
        Oid::REGCLASS,
        identity_index,
    ),
];

/// That a table or schema is a member of a publication.
struct Member {
    oid: Oid,
    publication: Oid,
    object: Oid,
}

/// The members that the system relation `class` lists.
fn members(catalog: &Catalog, class: Oid) -> Vec<Member> {
    let class_of = |object: &Object| match object {
        Object::Schema(_) => PG_PUBLICATION_NAMESPACE,
        _ => PG_PUBLICATION_REL,
    };
    let mut all = Vec::new();
    for publication in catalog.publications() {
        for (object, oid) in &publication.members {
            if catalog
                .object(*object)
                .is_some_and(|found| class_of(found) == class)
            {
                all.push(Member {
                    oid: *oid,
                    publication: publication.oid,
                    object: *object,
                });
            }
        }
    }
    all
}

/// Each table with each publication that includes it.
fn included(catalog: &Catalog) -> Vec<(&Publication, &Table)> {
    let mut all = Vec::new();
    for publication in catalog.publications() {
        let tables = catalog.published_tables(publication).into_iter();
        all.extend(tables.map(|table| (publication, table)));
    }
    all
}

fn column_names(table: &Table) -> Vec<String> {
    table.visible().map(|column| column.name.clone()).collect()
}

/// The rows of `pg_depend`, from which a parallel restore learns what must exist before a member.
pub(super) fn dependencies(catalog: &Catalog) -> Vec<(Address, Address, &'static str)> {
    let mut all = Vec::new();
    for class in [PG_PUBLICATION_REL, PG_PUBLICATION_NAMESPACE] {
        for member in members(catalog, class) {
            let own = (class, member.oid, 0);
            all.push((own, (PG_PUBLICATION, member.publication, 0), "a"));
            all.push((own, Target::Object(member.object).address(catalog), "a"));
        }
    }
    all
}

fn tables(env: &Env, args: &[Datum]) -> SqlResult<Rows> {
    let name = text_at(args, 0);
    let publication = env
        .catalog
        .publication(name)
        .ok_or_else(|| unknown_publication(name))?;
    let tables = env.catalog.published_tables(publication).into_iter();
    let rows = tables.map(|table| vec![Datum::Oid(table.oid), Datum::Null, Datum::Null]);
    Ok(rows_of(rows.collect()))
}

fn identity_index(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let index = env.catalog.table(oid_at(args, 0)).and_then(Table::identity_index);
    Ok(index.map_or(Datum::Null, |index| Datum::Oid(index.oid)))
}
