//! Privileges for built-in functions, languages and system relations.
//!
//! These objects have no descriptors. The lists that GRANT and REVOKE have changed are stored with
//! the schema `pg_catalog`, under names, because the OIDs of functions differ between releases.

use std::borrow::Cow;
use std::collections::BTreeMap;

use meridian_sql_types::roles::Roles;
use meridian_sql_types::{Context, Oid, SqlResult};
use serde::{Deserialize, Serialize};

use super::{Acl, Class, Granted, PUBLIC, Privilege, Privileges, Protected};
use crate::catalog::{Catalog, PG_CATALOG};
use crate::function::{Descriptor, Registry};
use crate::system::Relation;

/// The owner of built-in objects in their stored lists. No role can have this name.
pub const OWNER: &str = " bootstrap";

/// The functions that only superusers may call until they are granted.
const RESTRICTED_FUNCTIONS: [&str; 4] = [
    "pg_stat_reset",
    "pg_stat_reset_single_table_counters",
    "pg_stat_statements_reset",
    "reset_contention",
];

/// A built-in object that has privileges.
#[derive(Clone, Copy)]
pub enum BuiltIn<'a> {
    /// A function or an aggregate, from [`Self::function`].
    Function(&'a Descriptor),
    /// The language with this name.
    Language(&'a str),
    /// A system relation.
    Relation(&'a Relation),
}

impl<'a> BuiltIn<'a> {
    /// The function whose privileges count for a call. An overload that only leaves out named
    /// arguments stands for their defaults, and an operator for its function.
    pub fn function(registry: &'a Registry, called: &'a Descriptor) -> Self {
        let completes = |other: &&Descriptor| {
            !called.arg_names.is_empty()
                && other.arg_names.starts_with(called.arg_names)
                && other.args.starts_with(called.args)
        };
        let complete = registry.named(called.name).iter().filter(completes);
        let longest = complete.max_by_key(|other| other.args.len());
        Self::Function(longest.or_else(|| registry.function_of(called)).unwrap_or(called))
    }

    /// The name under which its list is stored.
    pub fn key(self) -> String {
        match self {
            Self::Function(function) => {
                let types: Vec<String> = declared_types(function).iter().map(ToString::to_string).collect();
                format!("function {}({})", function.name, types.join(","))
            }
            Self::Language(name) => format!("language {name}"),
            Self::Relation(relation) => format!("relation {} in schema {}", relation.name, relation.schema),
        }
    }

    /// The privilege that its use takes.
    pub fn privilege(self) -> Privilege {
        match self {
            Self::Function(_) => Privilege::Execute,
            Self::Language(_) => Privilege::Usage,
            Self::Relation(_) => Privilege::Select,
        }
    }

    /// Whether everyone may use it in a new database.
    pub fn is_initially_public(self) -> bool {
        match self {
            Self::Function(function) => !RESTRICTED_FUNCTIONS.contains(&function.name),
            Self::Language(_) => true,
            Self::Relation(relation) => !relation.is_restricted,
        }
    }

    /// Its stored list in a new database.
    pub fn initial_acl(self) -> Acl {
        let usage = Privileges::from_iter([self.privilege()]);
        match (self, self.is_initially_public()) {
            (Self::Relation(_), true) => Acl(vec![Granted::new(PUBLIC, OWNER, usage)]),
            (Self::Function(_), false) => Acl(vec![Granted {
                revoked: usage,
                ..Granted::new(PUBLIC, OWNER, Privileges::default())
            }]),
            _ => Acl::default(),
        }
    }

    /// Its stored list, if GRANT or REVOKE has changed that.
    pub fn changed_acl(self, catalog: &Catalog) -> Option<&Acl> {
        catalog.built_in_grants()?.0.get(&self.key())
    }

    /// Its stored list.
    pub fn acl(self, catalog: &Catalog) -> Cow<'_, Acl> {
        self.changed_acl(catalog)
            .map_or_else(|| Cow::Owned(self.initial_acl()), Cow::Borrowed)
    }

    /// The object with a stored list.
    pub fn protected(self, acl: &'a Acl) -> Protected<'a> {
        let (class, kind, name) = match self {
            Self::Function(function) => (Class::Function, "function", function.name),
            Self::Language(name) => (Class::Type, "language", name),
            Self::Relation(relation) if relation.is_view() => (Class::Table, "view", relation.name),
            Self::Relation(relation) => (Class::Table, "table", relation.name),
        };
        Protected {
            kind,
            name,
            ..Protected::new(class, OWNER, acl)
        }
    }

    /// Whether a user may use it.
    pub fn permits(self, catalog: &Catalog, roles: &Roles, user: &str) -> bool {
        self.is_initially_public() && self.changed_acl(catalog).is_none()
            || self
                .protected(&self.acl(catalog))
                .held(roles, user)
                .0
                .has(self.privilege())
    }

    /// Refuses a user who may not use it.
    pub fn require(self, catalog: &Catalog, context: &Context, user: &str) -> SqlResult<()> {
        if self.permits(catalog, &context.roles, user) {
            return Ok(());
        }
        Err(self.protected(&Acl::default()).denied(context, self.privilege()))
    }
}

/// The types in the signature of a function, where a variadic argument is an array.
pub fn declared_types(function: &Descriptor) -> Vec<Oid> {
    let mut types = function.args.to_vec();
    if let Some(last) = types.last_mut().filter(|_| function.is_variadic) {
        *last = last.array().unwrap_or(*last);
    }
    types
}

/// The lists of built-in objects that GRANT or REVOKE has changed in a database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuiltInGrants(BTreeMap<String, Acl>);

impl BuiltInGrants {
    /// Whether all objects have their initial privileges.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Replaces the stored list of an object.
    pub fn set(&mut self, object: BuiltIn<'_>, acl: Acl) {
        if acl == object.initial_acl() {
            self.0.remove(&object.key());
        } else {
            self.0.insert(object.key(), acl);
        }
    }

    /// Each role that a list names, with the kind and the name of the object.
    pub fn roles(&self) -> impl Iterator<Item = (&String, &str)> {
        self.0.iter().flat_map(|(key, acl)| {
            let object = key.split_once('(').or_else(|| key.split_once(" in "));
            let object = object.map_or(key.as_str(), |(name, _)| name);
            let named = acl.0.iter().flat_map(|entry| [&entry.to, &entry.by]);
            named
                .filter(|role| *role != OWNER)
                .map(move |role| (role, object))
        })
    }

    /// Revokes what the grantors that `is_grantor` accepts have granted to a role, and what it has
    /// passed on.
    pub(crate) fn revoke_all(&mut self, role: &str, is_grantor: &dyn Fn(&str) -> bool) {
        for acl in self.0.values_mut() {
            acl.0.retain(|entry| entry.to != role || !is_grantor(&entry.by));
            acl.revoke_dependent(OWNER);
        }
    }

    pub(crate) fn rename_role(&mut self, old: &str, new: &str) {
        let entries = self.0.values_mut().flat_map(|acl| &mut acl.0);
        let names = entries.flat_map(|entry| [&mut entry.to, &mut entry.by]);
        names
            .filter(|name| *name == old)
            .for_each(|name| new.clone_into(name));
    }
}

impl Catalog {
    /// The changed lists of built-in objects, if there are any.
    pub fn built_in_grants(&self) -> Option<&BuiltInGrants> {
        Some(&self.object(PG_CATALOG)?.as_schema()?.built_in_grants).filter(|grants| !grants.is_empty())
    }
}
