//! `has_table_privilege` and its relatives.

use meridian_sql_ir::catalog::Column;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::CatalogCall;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::privileges::built_in::BuiltIn;
use meridian_sql_ir::privileges::columns::{for_columns, granted_on};
use meridian_sql_ir::privileges::inquiry;
use meridian_sql_ir::privileges::inquiry::{ADMINISTRATOR, Inquiry, SIGNATURES};
use meridian_sql_ir::privileges::{Acl, Class, DATABASE_OWNER, Privilege, Privileges, Protected};
use meridian_sql_types::interrupt::Pace;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use crate::arguments::oid_at;
use crate::attributes::{SYSTEM_COLUMNS, columns_of};
use crate::classes::{self, Source};
use crate::declare::NO_OID;
use crate::identifiers;
use crate::names;

/// The forms of `([user,] table, column, privileges)`.
const COLUMN_SIGNATURES: &[&[Oid]] = &[
    &[Oid::TEXT, Oid::TEXT, Oid::TEXT],
    &[Oid::TEXT, Oid::INT2, Oid::TEXT],
    &[Oid::OID, Oid::TEXT, Oid::TEXT],
    &[Oid::OID, Oid::INT2, Oid::TEXT],
    &[Oid::NAME, Oid::TEXT, Oid::TEXT, Oid::TEXT],
    &[Oid::NAME, Oid::TEXT, Oid::INT2, Oid::TEXT],
    &[Oid::NAME, Oid::OID, Oid::TEXT, Oid::TEXT],
    &[Oid::NAME, Oid::OID, Oid::INT2, Oid::TEXT],
    &[Oid::OID, Oid::TEXT, Oid::TEXT, Oid::TEXT],
    &[Oid::OID, Oid::TEXT, Oid::INT2, Oid::TEXT],
    &[Oid::OID, Oid::OID, Oid::TEXT, Oid::TEXT],
    &[Oid::OID, Oid::OID, Oid::INT2, Oid::TEXT],
];
/// The forms of `([user,] role, privileges)`.
const ROLE_SIGNATURES: &[&[Oid]] = &[
    &[Oid::NAME, Oid::TEXT],
    &[Oid::OID, Oid::TEXT],
    &[Oid::NAME, Oid::NAME, Oid::TEXT],
    &[Oid::NAME, Oid::OID, Oid::TEXT],
    &[Oid::OID, Oid::NAME, Oid::TEXT],
    &[Oid::OID, Oid::OID, Oid::TEXT],
];
/// The forms of `([user,] setting, privileges)`.
const PARAMETER_SIGNATURES: &[&[Oid]] = &[
    &[Oid::TEXT, Oid::TEXT],
    &[Oid::NAME, Oid::TEXT, Oid::TEXT],
    &[Oid::OID, Oid::TEXT, Oid::TEXT],
];

pub(super) fn functions() -> Vec<Descriptor> {
    let mut all = Vec::new();
    let mut add = |name, signatures: &[&'static [Oid]], call: CatalogCall| {
        all.extend(
            signatures
                .iter()
                .map(|args| Descriptor::catalog(name, args, Oid::BOOL, call)),
        );
    };
    add("has_table_privilege", &SIGNATURES, |env, args| {
        of_relation(env, args, Class::Table.all())
    });
    add("has_any_column_privilege", &SIGNATURES, |env, args| {
        of_columns(env, args, |_| true)
    });
    add("has_sequence_privilege", &SIGNATURES, |env, args| {
        of_relation(env, args, Class::Sequence.all())
    });
    add("has_column_privilege", COLUMN_SIGNATURES, of_column);
    add("has_schema_privilege", &SIGNATURES, of_schema);
    add("has_function_privilege", &SIGNATURES, |env, args| {
        of_identified(env, args, Class::Function, Oid::REGPROCEDURE)
    });
    add("has_type_privilege", &SIGNATURES, |env, args| {
        of_identified(env, args, Class::Type, Oid::REGTYPE)
    });
    add("has_language_privilege", &SIGNATURES, |env, args| {
        of_listed(
            env,
            args,
            "language",
            super::procedures::LANGUAGES,
            Privilege::Usage,
        )
    });
    add("has_tablespace_privilege", &SIGNATURES, |env, args| {
        of_listed(
            env,
            args,
            "tablespace",
            super::databases::TABLESPACES,
            Privilege::Create,
        )
    });
    add("has_server_privilege", &SIGNATURES, |env, args| {
        of_listed(env, args, "server", &[], Privilege::Usage)
    });
    add("has_foreign_data_wrapper_privilege", &SIGNATURES, |env, args| {
        of_listed(env, args, "foreign-data wrapper", &[], Privilege::Usage)
    });
    add("has_parameter_privilege", PARAMETER_SIGNATURES, of_parameter);
    add("pg_has_role", ROLE_SIGNATURES, has_role);
    all
}

fn of_built_in(env: &Env, inquiry: &Inquiry<'_>, object: BuiltIn<'_>) -> Datum {
    inquiry.answer(&env.context, Some(object.protected(&object.acl(&env.catalog))))
}

fn of_relation(env: &Env, args: &[Datum], valid: Privileges) -> SqlResult<Datum> {
    let inquiry = Inquiry::new(&env.context, &env.catalog, args, valid)?;
    let Some(class) = classes::find(env, names::relation_of(env, Some(inquiry.object))?) else {
        return Ok(Datum::Null);
    };
    if valid == Class::Sequence.all() && class.kind() != "S" {
        return Err(SqlError::wrong_kind(class.name, "a sequence"));
    }
    if let Source::System(relation) = class.source {
        return Ok(of_built_in(env, &inquiry, BuiltIn::Relation(relation)));
    }
    let (owner, list) = (class.owner(env), Acl::default());
    let stored = env
        .catalog
        .object(class.oid)
        .map(|object| Protected::object(object));
    Ok(inquiry.answer(
        &env.context,
        stored.or(Some(Protected::new(Class::Table, owner, &list))),
    ))
}

/// For a whole relation, or for one of those of its columns that pass a test.
fn of_columns(env: &Env, args: &[Datum], is_meant: impl Fn(&Column) -> bool) -> SqlResult<Datum> {
    let whole = of_relation(env, args, for_columns())?;
    let inquiry = Inquiry::new(&env.context, &env.catalog, args, for_columns())?;
    let relation = env.catalog.object(names::relation_of(env, Some(inquiry.object))?);
    let mut meant = relation
        .into_iter()
        .flat_map(|found| found.columns())
        .filter(|column| is_meant(column));
    match meant.any(|column| inquiry.is_met(granted_on(&env.context.roles, inquiry.user, column))) {
        true => Ok(Datum::Bool(true)),
        false => Ok(whole),
    }
}

fn of_column(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let [others @ .., column, privileges] = args else {
        return Ok(Datum::Null);
    };
    let is_named = |own: &Column| match column.as_text() {
        Some(name) => own.name == name,
        None => column.as_int() == Some(own.id.into()),
    };
    let answer = of_columns(
        env,
        &[others, std::slice::from_ref(privileges)].concat(),
        is_named,
    )?;
    let Some(class) = classes::find(env, names::relation_of(env, others.last())?) else {
        return Ok(Datum::Null);
    };
    let columns = columns_of(env, &class);
    let own = (1..)
        .zip(&columns)
        .map(|(number, found)| (number, found.name.as_str(), found.ty.oid));
    let mut all = own.chain(SYSTEM_COLUMNS.into_iter().filter(|_| class.is_stored()));
    let found = match column.as_text() {
        Some(name) => Some(
            all.find(|(_, known, _)| *known == name)
                .ok_or_else(|| SqlError::undefined_column(name, class.name))?,
        ),
        None => all.find(|(number, ..)| column.as_int() == Some(i64::from(*number))),
    };
    Ok(if found.is_some_and(|(.., ty)| ty != NO_OID) {
        answer
    } else {
        Datum::Null
    })
}

fn of_schema(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let inquiry = Inquiry::new(&env.context, &env.catalog, args, Class::Schema.all())?;
    let oid = match inquiry.object {
        Datum::Oid(oid) => *oid,
        other => env.catalog.schema(other.as_text().unwrap_or_default())?,
    };
    let schema = env
        .catalog
        .object(oid)
        .filter(|found| found.as_schema().is_some());
    Ok(inquiry.answer(&env.context, schema.map(|found| Protected::object(found))))
}

/// For what a value of an object identifier type names. Built-in types are open to everyone.
fn of_identified(env: &Env, args: &[Datum], class: Class, ty: Oid) -> SqlResult<Datum> {
    let inquiry = Inquiry::new(&env.context, &env.catalog, args, class.all())?;
    let oid = match inquiry.object {
        Datum::Oid(oid) => *oid,
        other => oid_at(
            &[identifiers::read_in(
                env,
                other.as_text().unwrap_or_default(),
                ty,
            )?],
            0,
        ),
    };
    if class == Class::Function
        && env.catalog.object(oid).is_none()
        && let Some(function) = super::built_in_acl::function(oid)
    {
        return Ok(of_built_in(env, &inquiry, function));
    }
    let list = Acl::default();
    let found = identifiers::name_of(env, oid, ty).map(|_| {
        let object = match ty {
            Oid::REGTYPE => env
                .catalog
                .type_object(oid)
                .filter(|object| Class::of(object) == class),
            _ => env.catalog.object(oid).map(|object| &**object),
        };
        match object {
            Some(object) => Protected::object(object),
            None => Protected::new(class, ADMINISTRATOR, &list),
        }
    });
    Ok(inquiry.answer(&env.context, found))
}

/// For languages, which have USAGE, and tablespaces, in which nobody has CREATE.
fn of_listed(
    env: &Env,
    args: &[Datum],
    kind: &str,
    all: &[(Oid, &str)],
    privilege: Privilege,
) -> SqlResult<Datum> {
    let inquiry = Inquiry::new(
        &env.context,
        &env.catalog,
        args,
        [privilege].into_iter().collect(),
    )?;
    let found = all.iter().find(|(oid, name)| match inquiry.object {
        Datum::Oid(given) => given == oid,
        other => other.as_text() == Some(*name),
    });
    match (found, inquiry.object.as_text()) {
        (Some((_, name)), _) if privilege == Privilege::Usage => {
            Ok(of_built_in(env, &inquiry, BuiltIn::Language(name)))
        }
        (Some(_), _) => Ok(inquiry.answer(
            &env.context,
            Some(Protected::new(Class::Schema, ADMINISTRATOR, &Acl::default())),
        )),
        (None, Some(name)) => Err(SqlError::undefined_object(kind, name)),
        (None, None) => Ok(Datum::Null),
    }
}

/// The privileges for a setting cannot be granted, so only superusers have them.
fn of_parameter(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let [user @ .., _, Datum::Text(list)] = args else {
        return Ok(Datum::Null);
    };
    let named = |argument| inquiry::role(&env.context, &env.catalog, argument);
    let user = user.first().map_or(Ok(env.context.user.as_str()), named)?;
    for text in list.split(',').paced().map(str::trim) {
        let upper = text.to_ascii_uppercase();
        if !["SET", "ALTER SYSTEM"].contains(&upper.strip_suffix(" WITH GRANT OPTION").unwrap_or(&upper)) {
            return Err(inquiry::unrecognized(text));
        }
    }
    Ok(Datum::Bool(env.context.roles.is_superuser(user)))
}

fn has_role(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let [user @ .., of, Datum::Text(list)] = args else {
        return Ok(Datum::Null);
    };
    let named = |argument| inquiry::role(&env.context, &env.catalog, argument);
    let user = user.first().map_or(Ok(env.context.user.as_str()), named)?;
    let of = match named(of)? {
        DATABASE_OWNER => &env.catalog.database.owner,
        of => of,
    };
    let mut has = env.context.roles.is_superuser(user);
    for text in list.split(',').map(str::trim) {
        let upper = text.to_uppercase();
        match upper.split_once(" WITH ").unwrap_or((&upper, "")) {
            ("USAGE", "") => has |= env.context.roles.has(user, of),
            ("MEMBER", "") => has |= env.context.roles.is_member(user, of),
            ("SET", "") => has |= env.context.roles.may_become(user, of),
            ("MEMBER" | "USAGE" | "SET", "ADMIN OPTION" | "GRANT OPTION") => {
                has |= env.context.roles.is_admin(user, of)
            }
            _ => return Err(inquiry::unrecognized(text)),
        }
    }
    Ok(Datum::Bool(has))
}
