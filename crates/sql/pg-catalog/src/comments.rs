//! The texts of COMMENT ON.

use meridian_sql_ir::catalog::{Object, PG_CATALOG};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::system::{Needs, Relation};
use meridian_sql_types::{Datum, Oid};

use crate::arguments::{int_at, oid_at, text_at, text_or_null};
use crate::builtins;
use crate::declare::relation;
use crate::dependencies::{PG_CLASS, Target};
use crate::keys;
use crate::publications::PG_PUBLICATION;

pub(super) static RELATIONS: &[Relation] = &[relation! {
    PG_CATALOG.pg_description = 2609, keys = &[keys::oid("objoid")], needs = Needs::LargeObjectComments;
    |env, scope| for ((class, oid, column), text) in
        scope.objects(&env.catalog).flat_map(|object| within(env, object));
    objoid: oid = oid,
    classoid: oid = class,
    objsubid: int4 = column,
    description: text = text,
}];

pub(super) static FUNCTIONS: &[Descriptor] = &[
    Descriptor::catalog("obj_description", &[Oid::OID], Oid::TEXT, |env, args| {
        Ok(find(env, None, oid_at(args, 0), 0))
    }),
    Descriptor::catalog(
        "obj_description",
        &[Oid::OID, Oid::NAME],
        Oid::TEXT,
        |env, args| {
            let class = builtins().relation(PG_CATALOG, text_at(args, 1));
            Ok(class.map_or(Datum::Null, |class| {
                find(env, Some(Oid(class.oid)), oid_at(args, 0), 0)
            }))
        },
    ),
    Descriptor::catalog(
        "col_description",
        &[Oid::OID, Oid::INT4],
        Oid::TEXT,
        |env, args| {
            Ok(int_at(args, 1).map_or(Datum::Null, |id| find(env, Some(PG_CLASS), oid_at(args, 0), id)))
        },
    ),
];

/// The comments on an object and its parts, with their addresses.
fn within(env: &Env, object: &Object) -> Vec<((Oid, Oid, u32), String)> {
    let (oid, mut all) = (object.oid(), Vec::new());
    let mut add = |target: Target, text: Option<&str>| {
        all.extend(text.map(|text| (target.address(&env.catalog), text.to_owned())))
    };
    add(Target::Object(oid), object.comment());
    for column in object.columns() {
        add(Target::Column(oid, column.id), column.comment.as_deref());
    }
    for trigger in object.triggers() {
        add(Target::Trigger(oid, trigger.oid), trigger.comment.as_deref());
    }
    for part in object
        .as_table()
        .into_iter()
        .flat_map(|table| &table.part_comments)
    {
        add(
            if part.is_constraint {
                Target::Constraint(oid, part.oid)
            } else {
                Target::Index(part.oid)
            },
            Some(&part.text),
        );
    }
    for check in object.as_type().into_iter().flat_map(|found| found.checks()) {
        add(Target::Constraint(oid, check.oid), check.comment.as_deref());
    }
    for policy in object.policies() {
        add(Target::Policy(oid, policy.oid), policy.comment.as_deref());
    }
    let extensions = object
        .as_schema()
        .map(|_| super::extensions::installed(&env.catalog));
    for (_, extension) in extensions.iter().flatten().filter(|(schema, _)| *schema == oid) {
        add(Target::Extension(extension.oid), extension.comment.as_deref());
    }
    for publication in object.publications() {
        let address = (PG_PUBLICATION, publication.oid, 0);
        all.extend(publication.comment.clone().map(|text| (address, text)));
    }
    all
}

fn find(env: &Env, class: Option<Oid>, oid: Oid, column: u32) -> Datum {
    let search = |object| {
        within(env, object)
            .into_iter()
            .find(|(at, _)| *at == (class.unwrap_or(at.0), oid, column))
    };
    let found = match env.catalog.object(oid) {
        Some(object) => search(object),
        None => keys::owners(&env.catalog, oid).find_map(|owner| search(env.catalog.object(owner)?)),
    };
    text_or_null(
        found
            .map(|(_, text)| text)
            .or_else(|| super::text_search::description(class, oid)),
    )
}
