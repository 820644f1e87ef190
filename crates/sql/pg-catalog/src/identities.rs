//! `pg_identify_object`, with which tools that compare schemas name the ends of a dependency.

use meridian_sql_ir::catalog::{Object, Routine};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::privileges::inquiry::role_name;
use meridian_sql_ir::system::{Relation, Scope};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use crate::arguments::{int_at, oid_at, text_at, text_or_null};
use crate::dependencies::{Target, constraint_name};
use crate::names::{qualified, quoted};
use crate::{
    access_methods, builtins, classes, extensions, operators, policies, procedures, triggers, types,
};

pub(super) static FUNCTIONS: &[Descriptor] = &[Descriptor::catalog(
    "pg_identify_object",
    &[Oid::OID, Oid::OID, Oid::INT4],
    Oid::RECORD,
    identify,
)
.named(&["classid", "objid", "objsubid"])
.returning(&[
    ("type", Oid::TEXT),
    ("schema", Oid::TEXT),
    ("name", Oid::TEXT),
    ("identity", Oid::TEXT),
])];

/// The catalogs whose objects can be identified, and the kind that is shown for a missing object.
const CATALOGS: &[(&str, &str)] = &[
    ("pg_attrdef", "default value"),
    ("pg_authid", "role"),
    ("pg_cast", "cast"),
    ("pg_class", "relation"),
    ("pg_collation", "collation"),
    ("pg_constraint", "constraint"),
    ("pg_extension", "extension"),
    ("pg_namespace", "schema"),
    ("pg_opclass", "operator class"),
    ("pg_operator", "operator"),
    ("pg_opfamily", "operator family"),
    ("pg_policy", "policy"),
    ("pg_proc", "routine"),
    ("pg_publication", "publication"),
    ("pg_publication_namespace", "publication namespace"),
    ("pg_publication_rel", "publication relation"),
    ("pg_rewrite", "rule"),
    ("pg_trigger", "trigger"),
    ("pg_ts_dict", "text search dictionary"),
    ("pg_ts_template", "text search template"),
    ("pg_type", "type"),
];

#[derive(Default)]
struct Identity {
    /// Its kind, if the catalog has several.
    kind: Option<String>,
    schema: Option<Oid>,
    /// Its name, if that and its schema suffice to identify it.
    name: Option<String>,
    text: Option<String>,
}

impl Identity {
    fn of(text: String) -> Self {
        Self {
            text: Some(text),
            ..Self::default()
        }
    }

    fn global(env: &Env, name: &str) -> Self {
        Self {
            name: Some(quoted(env, name)),
            ..Self::of(quoted(env, name))
        }
    }

    fn within(self, schema: Oid, kind: &str) -> Self {
        Self {
            kind: Some(kind.to_owned()),
            schema: Some(schema),
            ..self
        }
    }
}

fn identify(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let (class, oid) = (oid_at(args, 0), oid_at(args, 1));
    let relation = builtins().relation_by_oid(class);
    let relation =
        relation.ok_or_else(|| SqlError::invalid_value(format!("unrecognized object class: {class}")))?;
    let catalog = relation.name;
    let Some((_, kind)) = CATALOGS.iter().find(|(known, _)| *known == catalog) else {
        return Err(
            SqlError::unsupported(format!("identifying an object of {catalog}"))
                .hint("Leave it out by its classid, or use pg_describe_object."),
        );
    };
    let found = match catalog {
        "pg_type" => of_type(env, oid),
        "pg_opclass" | "pg_opfamily" => {
            access_methods::find(env, class, oid).map(|(schema, name, method)| Identity {
                name: Some(quoted(env, name)),
                ..Identity::of(format!("{} USING {method}", qualified(env, schema, name)))
                    .within(schema, kind)
            })
        }
        "pg_publication_namespace" | "pg_publication_rel" => of_membership(env, oid),
        "pg_collation" | "pg_publication" | "pg_ts_dict" | "pg_ts_template" => {
            of_row(env, relation, oid, kind)?
        }
        "pg_authid" => role_name(&env.context, &env.catalog, oid).map(|name| Identity::global(env, name)),
        "pg_proc" | "pg_operator" if env.catalog.routine(oid).is_none() => of_built_in(env, catalog, oid),
        _ => int_at(args, 2)
            .and_then(|id| Target::at(&env.catalog, (class, oid, id)))
            .and_then(|target| of_target(env, target)),
    };
    let found = found.unwrap_or_default();
    let schema = found
        .schema
        .map(|schema| quoted(env, env.catalog.schema_name(schema)));
    let kind = found.kind.unwrap_or_else(|| (*kind).to_owned());
    let fields = [Some(kind), schema, found.name, found.text];
    Ok(Datum::Record(fields.into_iter().map(text_or_null).collect()))
}

/// An object of a small catalog whose first columns are its OID, its name, and perhaps its schema.
fn of_row(env: &Env, catalog: &Relation, oid: Oid, kind: &str) -> SqlResult<Option<Identity>> {
    let rows = (catalog.rows)(env, &Scope::ALL)?;
    let has_schema = catalog
        .columns
        .iter()
        .any(|(name, _)| name.ends_with("namespace"));
    Ok(rows.iter().find(|row| oid_at(row, 0) == oid).map(|row| {
        let (name, schema) = (text_at(row, 1), oid_at(row, 2));
        match has_schema {
            true => Identity {
                text: Some(qualified(env, schema, name)),
                ..Identity::global(env, name).within(schema, kind)
            },
            false => Identity::global(env, name),
        }
    }))
}

/// The name of a type that no search path changes.
fn type_text(env: &Env, ty: Oid) -> Option<String> {
    let entry = types::Entry::of(&env.catalog, ty)?;
    match (ty.built_in(), entry.element) {
        (None, Some(element)) => Some(type_text(env, element)? + "[]"),
        (Some(found), _)
            if found.sql_name.trim_matches('"') != found.name
                || matches!(ty, Oid::NUMERIC | Oid::BIT | Oid::INTERVAL) =>
        {
            Some(found.sql_name.to_owned())
        }
        _ => Some(qualified(env, entry.schema, &entry.name)),
    }
}

fn of_type(env: &Env, ty: Oid) -> Option<Identity> {
    let entry = types::Entry::of(&env.catalog, ty)?;
    Some(Identity {
        name: Some(quoted(env, &entry.name)),
        ..Identity::of(type_text(env, ty)?).within(entry.schema, "type")
    })
}

fn of_callable(env: &Env, kind: &str, schema: Oid, name: &str, args: &[Oid]) -> Option<Identity> {
    let types: Vec<String> = args.iter().map(|ty| type_text(env, *ty)).collect::<Option<_>>()?;
    let (types, prefix) = (types.join(","), quoted(env, env.catalog.schema_name(schema)));
    let text = match (kind, args.len()) {
        ("operator", 1) => format!("{prefix}.{name}(NONE,{types})"),
        ("operator", _) => format!("{prefix}.{name}({types})"),
        _ => format!("{}({types})", qualified(env, schema, name)),
    };
    Some(Identity::of(text).within(schema, kind))
}

fn function_kind(function: &procedures::Listed<'_>) -> &'static str {
    match function.kind {
        "a" => "aggregate",
        "p" => "procedure",
        _ => "function",
    }
}

fn of_built_in(env: &Env, catalog: &str, oid: Oid) -> Option<Identity> {
    let all = if catalog == "pg_proc" {
        procedures::members()
    } else {
        operators::members()
    };
    let member = all.iter().find(|member| member.function.id.0 == oid.0)?;
    let (function, schema) = (member.function, member.schema(&env.catalog)?);
    let kind = match function.is_operator {
        true => "operator",
        false => function_kind(&procedures::Listed::of_built_in(function, schema)),
    };
    of_callable(env, kind, schema, function.name, function.args)
}

fn of_routine(env: &Env, routine: &Routine) -> Option<Identity> {
    if routine.as_cast().is_some() {
        let types: Vec<String> = routine
            .types()
            .map(|ty| type_text(env, ty))
            .collect::<Option<_>>()?;
        return Some(Identity::of(format!("({})", types.join(" AS "))));
    }
    let kind = match routine.as_operator() {
        Some(_) => "operator",
        None => function_kind(&procedures::Listed::of_routine(routine)),
    };
    of_callable(env, kind, routine.schema, &routine.name, &routine.input_types())
}

fn of_relation(env: &Env, oid: Oid) -> Option<Identity> {
    let class = classes::find(env, oid)?;
    let kind = match class.kind() {
        "v" => "view",
        "m" => "materialized view",
        "i" | "I" => "index",
        "S" => "sequence",
        "c" => "composite type",
        _ => "table",
    };
    Some(Identity {
        name: Some(quoted(env, class.name)),
        ..Identity::of(qualified(env, class.schema, class.name)).within(class.schema, kind)
    })
}

/// That a table or a schema is in a publication.
fn of_membership(env: &Env, oid: Oid) -> Option<Identity> {
    env.catalog.publications().iter().find_map(|publication| {
        let (object, _) = publication.members.iter().find(|(_, own)| *own == oid)?;
        let object = of_target(env, Target::Object(*object))?.text?;
        let name = &publication.name;
        Some(Identity::of(format!("{object} in publication {name}")))
    })
}

fn of_target(env: &Env, target: Target) -> Option<Identity> {
    let part = |name: &str, holder: Oid| {
        let holder = env.catalog.object(holder)?;
        let holder = qualified(env, holder.schema(), holder.name());
        Some(Identity::of(format!("{} on {holder}", quoted(env, name))))
    };
    match target {
        Target::Object(oid) | Target::Index(oid) => match env.catalog.object(oid).map(|object| &**object) {
            Some(Object::Schema(schema)) => Some(Identity::global(env, &schema.name)),
            Some(Object::Routine(routine)) => of_routine(env, routine),
            _ => of_relation(env, oid),
        },
        Target::Column(oid, id) => {
            let column = env
                .catalog
                .object(oid)?
                .columns()
                .find(|column| column.id == id)?;
            let mut found = of_relation(env, oid)?;
            found.kind = found.kind.map(|kind| kind + " column");
            found.text = found
                .text
                .map(|text| format!("{text}.{}", quoted(env, &column.name)));
            Some(found)
        }
        Target::Default(oid, id) => {
            let column = of_target(env, Target::Column(oid, id))?.text?;
            Some(Identity::of(format!("for {column}")))
        }
        Target::Constraint(holder, oid) => {
            let object = env.catalog.object(holder)?;
            let kind = object
                .as_type()
                .map_or("table constraint", |_| "domain constraint");
            Some(part(constraint_name(object, oid)?, holder)?.within(object.schema(), kind))
        }
        Target::Trigger(holder, oid) => part(&triggers::find(&env.catalog, oid)?.1.name, holder),
        Target::Policy(holder, oid) => part(&policies::find(&env.catalog, oid)?.1.name, holder),
        Target::Published(_, member) => of_membership(env, member),
        Target::Query(view) => part("_RETURN", view),
        Target::Extension(oid) => Some(Identity::global(
            env,
            &extensions::find(&env.catalog, oid)?.1.name,
        )),
    }
}
