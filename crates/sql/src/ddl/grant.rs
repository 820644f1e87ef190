//! GRANT and REVOKE.

use sqlparser::ast::{
    self, Action, CascadeOption, GrantObjects, Grantee, GranteeName, GranteesType, ObjectName, Statement,
};

use super::Ddl;
use meridian_sql_binder::{Found, ident, object_name};
use meridian_sql_ir::catalog::Object;
use meridian_sql_ir::catalog::owned::REMOVED_SUFFIX;
use meridian_sql_types::error::state;
use meridian_sql_ir::privileges::{Acl, Class, DATABASE_OWNER, Granted, PUBLIC, Privilege, Privileges, Protected};
use crate::session::Notice;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};

/// What a statement gives or takes.
pub(super) struct Change {
    /// `None`: all that the object has.
    pub(super) privileges: Option<Privileges>,
    pub(super) grantees: Vec<String>,
    pub(super) is_grant: bool,
    /// GRANT: with the right to grant them. REVOKE: only that right.
    pub(super) is_option: bool,
    /// Whether REVOKE also takes what the grantees have given to others.
    pub(super) is_cascade: bool,
}

impl Change {
    /// The privileges that it means for objects of a class.
    pub(super) fn asked(&self, class: Class) -> SqlResult<Privileges> {
        let asked = self.privileges.unwrap_or_else(|| class.all());
        match asked.without(class.all()).iter().next() {
            Some(wrong) => Err(invalid(format!(
                "invalid privilege type {} for {}",
                wrong.name(),
                class.name()
            ))),
            None => Ok(asked),
        }
    }

    /// Grants or revokes these privileges in a complete list, in the name of `by`.
    pub(super) fn apply(
        &self,
        listed: &mut Acl,
        owner: &str,
        by: &str,
        privileges: Privileges,
    ) -> SqlResult<()> {
        for to in &self.grantees {
            if !self.is_grant {
                listed.revoke(to, Some(by), privileges, self.is_option);
                if listed.revoke_dependent(owner) && !self.is_cascade {
                    let error =
                        SqlError::new(state::DEPENDENT_OBJECTS_STILL_EXIST, "dependent privileges exist");
                    return Err(error.hint("Use CASCADE to revoke them too."));
                }
                continue;
            }
            let mut new = Granted::new(to, by, privileges);
            if self.is_option {
                if to == PUBLIC {
                    return Err(invalid("grant options can only be granted to roles"));
                }
                new.grantable = privileges;
            }
            if listed.is_circular(owner, &new) {
                return Err(invalid(
                    "grant options cannot be granted back to your own grantor",
                ));
            }
            if !privileges.is_empty() {
                listed.grant(new);
            }
        }
        Ok(())
    }
}

pub(super) fn invalid(what: impl Into<String>) -> SqlError {
    SqlError::new(state::INVALID_GRANT_OPERATION, what)
}

impl Ddl<'_> {
    /// `on_types`: the names that the statement has as tables are those of types.
    pub(super) async fn grant_or_revoke(
        &mut self,
        statement: &Statement,
        on_types: bool,
    ) -> SqlResult<&'static str> {
        let (objects, grantor, change) = match statement {
            Statement::Grant(grant) => {
                let change = Change {
                    privileges: privileges(&grant.privileges)?,
                    grantees: self.grantees(&grant.grantees)?,
                    is_grant: true,
                    is_option: grant.with_grant_option,
                    is_cascade: false,
                };
                (&grant.objects, &grant.granted_by, change)
            }
            Statement::Revoke(revoke) => {
                let change = Change {
                    privileges: privileges(&revoke.privileges)?,
                    grantees: self.grantees(&revoke.grantees)?,
                    is_grant: false,
                    is_option: revoke.grant_option_for,
                    is_cascade: matches!(revoke.cascade, Some(CascadeOption::Cascade)),
                };
                (&revoke.objects, &revoke.granted_by, change)
            }
            _ => return Err(SqlError::internal("neither GRANT nor REVOKE")),
        };
        if let Some(name) = grantor
            && self.role_named(&ident(name), name.quote_style.is_some())? != self.context.user
        {
            return Err(SqlError::new(
                state::FEATURE_NOT_SUPPORTED,
                "grantor must be current user",
            ));
        }
        match objects {
            None => {
                return Err(SqlError::unsupported("membership in roles")
                    .hint("Roles are managed with kv-cli user grant."));
            }
            Some(GrantObjects::Databases(names)) => {
                for name in names {
                    let mut database = self.database(&object_name(name).1).await?;
                    let asked = change.asked(Class::Database)?;
                    database.acl = self.changed_acl(Protected::database(&database), &change, asked)?;
                    self.put_database(database).await?;
                }
            }
            Some(objects) => {
                let as_tables = matches!(objects, GrantObjects::Tables(_));
                for oid in self.objects(objects, on_types)? {
                    self.change_object(oid, &change, as_tables)?;
                }
            }
        }
        Ok(if change.is_grant { "GRANT" } else { "REVOKE" })
    }

    /// The objects that a statement names.
    fn objects(&self, objects: &GrantObjects, on_types: bool) -> SqlResult<Vec<Oid>> {
        let relation = |name: &ObjectName| {
            let (schema, bare) = object_name(name);
            match self.binder().find_relation(schema.as_deref(), &bare)? {
                Some(Found::Object(object)) => Ok(object),
                Some(Found::System(_)) => Err(SqlError::unsupported("privileges for system relations")),
                None => Err(SqlError::new(
                    state::UNDEFINED_TABLE,
                    format!("relation \"{bare}\" does not exist"),
                )),
            }
        };
        let sequence = |name: &ObjectName| match &*relation(name)? {
            Object::Sequence(found) => Ok(found.oid),
            other => {
                let what = format!("\"{}\" is not a sequence", other.name());
                Err(SqlError::new(state::WRONG_OBJECT_TYPE, what))
            }
        };
        let schema = |name: &ObjectName| self.catalog.schema(&object_name(name).1);
        let within = |schemas: &[ObjectName], class: Option<Class>| {
            let schemas: Vec<Oid> = schemas.iter().map(schema).collect::<SqlResult<_>>()?;
            for schema in &schemas {
                self.binder().require_schema(*schema)?;
            }
            let all = self.catalog.objects();
            let found =
                all.filter(|object| Some(Class::of(object)) == class && schemas.contains(&object.schema()));
            Ok(found.map(|object| object.oid()).collect())
        };
        match objects {
            GrantObjects::Tables(names) if on_types => {
                names.iter().map(|name| Ok(self.enum_named(name)?.oid)).collect()
            }
            GrantObjects::Tables(names) | GrantObjects::Views(names) => {
                names.iter().map(|name| Ok(relation(name)?.oid())).collect()
            }
            GrantObjects::Sequences(names) => names.iter().map(sequence).collect(),
            GrantObjects::Schemas(names) => names.iter().map(schema).collect(),
            GrantObjects::AllTablesInSchema { schemas } | GrantObjects::AllViewsInSchema { schemas } => {
                within(schemas, Some(Class::Table))
            }
            GrantObjects::AllSequencesInSchema { schemas } => within(schemas, Some(Class::Sequence)),
            // There are only built-in ones, which everyone may call.
            GrantObjects::AllFunctionsInSchema { schemas }
            | GrantObjects::AllProceduresInSchema { schemas }
            | GrantObjects::AllRoutinesInSchema { schemas } => within(schemas, None),
            other => Err(SqlError::unsupported(format!("privileges on {other}"))),
        }
    }

    /// `as_table`: the statement calls it a table, which it may do with a sequence.
    fn change_object(&mut self, oid: Oid, change: &Change, as_table: bool) -> SqlResult<()> {
        let Some(object) = self.catalog.object(oid).cloned() else {
            return Ok(());
        };
        let protected = Protected::object(&object);
        let asked = match change.asked(protected.class) {
            Err(_) if as_table && protected.class == Class::Sequence => {
                let name = protected.name;
                let what = format!("sequence \"{name}\" only supports USAGE, SELECT, and UPDATE privileges");
                self.warn(invalid(what));
                change
                    .privileges
                    .unwrap_or_default()
                    .common(Class::Sequence.all())
            }
            asked => asked?,
        };
        let new = self.changed_acl(protected, change, asked)?;
        self.change(oid, |object| {
            if let Some(acl) = object.acl_mut() {
                *acl = new;
            }
        });
        Ok(())
    }

    /// The stored list of an object after as much of a change as the user may make.
    fn changed_acl(&mut self, object: Protected<'_>, change: &Change, asked: Privileges) -> SqlResult<Acl> {
        let (roles, user) = (&self.context.roles, &self.context.user);
        let (by, allowed) = object.grantor(roles, user, asked);
        let (held, grantable) = object.held(roles, user);
        if held.with(grantable).is_empty() {
            let first = asked.iter().next().unwrap_or(Privilege::Select);
            return Err(object.denied(self.context, first));
        }
        if allowed.is_empty() || (allowed != asked && change.privileges.is_some()) {
            let which = if allowed.is_empty() { "no" } else { "not all" };
            let (code, verb) = match change.is_grant {
                true => ("01007", "were granted"),
                false => ("01006", "could be revoked"),
            };
            self.warn(SqlError::new(
                code,
                format!("{which} privileges {verb} for \"{}\"", object.name),
            ));
        }
        let mut listed = object.listed();
        change.apply(&mut listed, object.owner, &by, allowed)?;
        Ok(object.class.stored(object.owner, listed))
    }

    fn warn(&mut self, error: SqlError) {
        self.notices.push(Notice {
            severity: "WARNING",
            error,
        });
    }

    /// The users and roles that a statement names.
    pub(super) fn grantees(&self, grantees: &[Grantee]) -> SqlResult<Vec<String>> {
        let name = |grantee: &Grantee| match (&grantee.grantee_type, &grantee.name) {
            (GranteesType::Public, _) => Ok(PUBLIC.to_owned()),
            (_, Some(GranteeName::ObjectName(name))) => {
                let quoted = name.to_string().starts_with('"');
                match object_name(name).1 {
                    name if name == "public" && !quoted => Ok(PUBLIC.to_owned()),
                    name => self.role_named(&name, quoted),
                }
            }
            _ => Err(SqlError::new(state::SYNTAX_ERROR, "a role name is expected")),
        };
        grantees.iter().map(name).collect()
    }

    /// The name of an existing user or role. `is_quoted`: CURRENT_USER is a name like others.
    pub(super) fn role_named(&self, name: &str, is_quoted: bool) -> SqlResult<String> {
        role_named(self.context, name, is_quoted)
    }
}

pub(super) fn role_named(context: &Context, name: &str, is_quoted: bool) -> SqlResult<String> {
    let is_own = ["current_user", "session_user", "current_role"].contains(&name);
    if is_own && !is_quoted {
        return Ok(context.user.clone());
    }
    // Dumps name the owners that removals have left.
    if context.roles.is_open() || context.roles.get(name).is_some() || name.ends_with(REMOVED_SUFFIX) {
        return Ok(name.to_owned());
    }
    if name == DATABASE_OWNER {
        return Err(
            SqlError::unsupported("pg_database_owner other than as the owner of a schema")
                .hint("Name the owner of the database."),
        );
    }
    let what = format!("role \"{name}\" does not exist");
    Err(SqlError::new(state::UNDEFINED_OBJECT, what)
        .hint("Users are created with kv-cli user add, and roles with kv-cli role add."))
}

/// The named privileges; `None`: all.
pub(super) fn privileges(named: &ast::Privileges) -> SqlResult<Option<Privileges>> {
    let actions = match named {
        ast::Privileges::All { .. } => return Ok(None),
        ast::Privileges::Actions(actions) => actions,
    };
    let one = |action: &Action| match action {
        Action::Select { columns: Some(_) }
        | Action::Insert { columns: Some(_) }
        | Action::Update { columns: Some(_) }
        | Action::References { columns: Some(_) } => Err(SqlError::unsupported("privileges for columns")
            .hint("Grant the privilege on a view that has these columns.")),
        Action::Select { .. } => Ok(Privilege::Select),
        Action::Insert { .. } => Ok(Privilege::Insert),
        Action::Update { .. } => Ok(Privilege::Update),
        Action::References { .. } => Ok(Privilege::References),
        Action::Delete => Ok(Privilege::Delete),
        Action::Truncate => Ok(Privilege::Truncate),
        Action::Trigger => Ok(Privilege::Trigger),
        Action::Usage => Ok(Privilege::Usage),
        Action::Create { .. } => Ok(Privilege::Create),
        Action::Connect => Ok(Privilege::Connect),
        Action::Temporary => Ok(Privilege::Temporary),
        Action::Execute { .. } => Ok(Privilege::Execute),
        other => Err(SqlError::new(
            state::SYNTAX_ERROR,
            format!("unrecognized privilege type \"{other}\""),
        )),
    };
    actions.iter().map(one).collect::<SqlResult<_>>().map(Some)
}
