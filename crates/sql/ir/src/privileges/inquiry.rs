//! The OIDs of roles, and the arguments of functions like `has_table_privilege`.

use meridian_sql_types::roles::PREDEFINED;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use crate::acl::{DATABASE_OWNER, PUBLIC, Privilege, Privileges, Protected};
use crate::catalog::Catalog;

/// The bootstrap superuser, who owns what is built in.
pub const BOOTSTRAP: Oid = Oid(10);
/// Its name in a cluster with users.
pub const ADMINISTRATOR: &str = "admin";
const DATABASE_OWNER_OID: Oid = Oid(6171);

/// The forms of `([user,] object, privileges)`.
pub const SIGNATURES: [&[Oid]; 6] = [
    &[Oid::TEXT, Oid::TEXT],
    &[Oid::OID, Oid::TEXT],
    &[Oid::NAME, Oid::TEXT, Oid::TEXT],
    &[Oid::NAME, Oid::OID, Oid::TEXT],
    &[Oid::OID, Oid::TEXT, Oid::TEXT],
    &[Oid::OID, Oid::OID, Oid::TEXT],
];

/// The name of the bootstrap superuser. Where nobody logs in, the login user if that is one.
pub fn bootstrap_user(context: &Context) -> &str {
    if !context.roles.is_open() {
        return ADMINISTRATOR;
    }
    let mut names = [context.login_user(), "postgres", ADMINISTRATOR].into_iter();
    names
        .find(|name| context.roles.is_superuser(name))
        .unwrap_or("pg_bootstrap")
}

/// The role that is shown as an owner. Where nobody logs in, an owner need not be a role.
pub fn shown_owner<'a>(context: &'a Context, owner: &'a str) -> &'a str {
    let roles = &context.roles;
    match roles.is_open() && owner != DATABASE_OWNER && !roles.exists(owner) {
        true => bootstrap_user(context),
        false => owner,
    }
}

/// The OID of a role that is not built in. The cluster knows roles by their names, so it is a hash.
pub fn hashed_role_oid(name: &str) -> Oid {
    let mix = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    Oid(name.bytes().fold(0x811c_9dc5, mix) | 1 << 31)
}

/// The OID of a role.
pub fn role_oid(context: &Context, name: &str) -> Oid {
    if let Some((_, oid)) = PREDEFINED.iter().find(|(known, _)| *known == name) {
        return Oid(*oid);
    }
    match name {
        PUBLIC => Oid(0),
        DATABASE_OWNER => DATABASE_OWNER_OID,
        _ if name == bootstrap_user(context) => BOOTSTRAP,
        _ => hashed_role_oid(name),
    }
}

/// The name of the role with this OID.
pub fn role_name<'a>(context: &'a Context, catalog: &'a Catalog, oid: Oid) -> Option<&'a str> {
    let roles = context.roles.all().map(|role| role.name.as_str());
    let mut all = [bootstrap_user(context), DATABASE_OWNER]
        .into_iter()
        .chain(roles)
        .chain(PREDEFINED.map(|(name, _)| name))
        .chain(catalog.owners())
        .chain(catalog.grantees());
    all.find(|name| *name != PUBLIC && role_oid(context, name) == oid)
}

/// The role that an argument names. An unknown OID has the privileges of PUBLIC.
pub fn role<'a>(context: &'a Context, catalog: &'a Catalog, named: &'a Datum) -> SqlResult<&'a str> {
    if let Datum::Oid(oid) = named {
        return Ok(role_name(context, catalog, *oid).unwrap_or(PUBLIC));
    }
    match named.as_text().unwrap_or_default() {
        "public" => Ok(PUBLIC),
        name if context.roles.is_open() || name == DATABASE_OWNER || context.roles.exists(name) => Ok(name),
        name => Err(SqlError::undefined_object("role", name)),
    }
}

/// The question whether a user has any of some privileges for an object.
pub struct Inquiry<'a> {
    /// The user.
    pub user: &'a str,
    /// The name or the OID of the object.
    pub object: &'a Datum,
    plain: Privileges,
    with_grant_option: Privileges,
}

impl<'a> Inquiry<'a> {
    /// Reads arguments with one of [`SIGNATURES`]. `valid`: the privileges that may be asked for.
    pub fn new(
        context: &'a Context,
        catalog: &'a Catalog,
        args: &'a [Datum],
        valid: Privileges,
    ) -> SqlResult<Self> {
        let (user, object, list) = match args {
            [object, Datum::Text(list)] => (context.user.as_str(), object, list),
            [user, object, Datum::Text(list)] => (role(context, catalog, user)?, object, list),
            _ => return Err(SqlError::internal("a privilege inquiry has the wrong arguments")),
        };
        let (mut plain, mut with_grant_option) = (Vec::new(), Vec::new());
        for text in list.split(',').map(str::trim) {
            let upper = text.to_ascii_uppercase();
            let (name, asked) = match upper.strip_suffix(" WITH GRANT OPTION") {
                Some(name) => (name, &mut with_grant_option),
                None => (upper.as_str(), &mut plain),
            };
            // An obsolete privilege for tables, which nobody has.
            if name != "RULE" || !valid.has(Privilege::Trigger) {
                asked.push(
                    Privilege::named(name)
                        .filter(|found| valid.has(*found))
                        .ok_or_else(|| unrecognized(text))?,
                );
            }
        }
        Ok(Self {
            user,
            object,
            plain: plain.into_iter().collect(),
            with_grant_option: with_grant_option.into_iter().collect(),
        })
    }

    /// The answer; NULL if there is no such object.
    pub fn answer(&self, context: &Context, object: Option<Protected<'_>>) -> Datum {
        object.map_or(Datum::Null, |object| {
            Datum::Bool(self.is_met(object.held(&context.roles, self.user)))
        })
    }

    /// The answer for a user who holds these privileges, and may grant those.
    pub fn is_met(&self, (held, grantable): (Privileges, Privileges)) -> bool {
        !held
            .common(self.plain)
            .with(grantable.common(self.with_grant_option))
            .is_empty()
    }
}

/// The error for a privilege that an object cannot have.
pub fn unrecognized(privilege: &str) -> SqlError {
    SqlError::invalid_value(format!("unrecognized privilege type: \"{privilege}\""))
}
