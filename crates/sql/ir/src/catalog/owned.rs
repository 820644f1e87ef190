//! What an object or a database has to do with a role: for DROP OWNED, REASSIGN OWNED, and the
//! removal of users and roles.

use std::collections::{BTreeMap, BTreeSet};

use super::terms::Term;
use super::{Catalog, Database, Extension, Object};
use crate::acl::{Acl, DefaultGrant, Protected};

/// What a removed user or role has left belongs to its name with this suffix, which the cluster
/// reserves. One owner for all would not do, because a view reads with the privileges of its owner.
pub const REMOVED_SUFFIX: &str = " (removed)";

/// Something with an owner and privileges.
pub trait Owned: Clone + PartialEq {
    /// Its owner and privileges.
    fn protected(&self) -> Protected<'_>;

    /// Its stored privileges, and the default privileges that it keeps.
    fn lists(&self) -> (&Acl, &[DefaultGrant]);

    /// As [`Self::lists`], to change them.
    fn lists_mut(&mut self) -> (&mut Acl, Option<&mut Vec<DefaultGrant>>);

    /// Gives it to another role, with the privileges that its owner held and granted.
    fn reassign(&mut self, to: String);

    /// The extensions that it holds, which have owners of their own.
    fn extensions(&self) -> &[Extension];

    /// Gives those of one role to another, and also its publications.
    fn reassign_extensions(&mut self, from: &str, to: &str);

    /// The roles that its columns, policies, publications and built-in objects name.
    fn roles_of_parts(&self) -> Vec<&str> {
        Vec::new()
    }

    /// As [`Self::revoke_all`] for those.
    fn revoke_from_parts(&mut self, _role: &str, _is_grantor: &dyn Fn(&str) -> bool) {}

    /// As [`Self::rename_role`] for those.
    fn rename_in_parts(&mut self, _old: &str, _new: &str) {}

    /// Every role that it names, some of them several times.
    fn roles(&self) -> impl Iterator<Item = &str> {
        let (acl, defaults) = self.lists();
        let defaults = defaults.iter().map(|default| &default.granted);
        let entries = acl.0.iter().chain(defaults);
        let named = entries.flat_map(|entry| [entry.to.as_str(), entry.by.as_str()]);
        let extensions = self.extensions().iter().map(|extension| extension.owner.as_str());
        let named = named.chain(self.roles_of_parts());
        named.chain(extensions).chain([self.protected().owner])
    }

    /// Whether it names this role.
    fn names(&self, role: &str) -> bool {
        self.roles().any(|named| named == role)
    }

    /// Revokes what was granted to a role by the grantors that `is_grantor` accepts, and what it
    /// has passed on. Its default privileges end, too.
    fn revoke_all(&mut self, role: &str, is_grantor: impl Fn(&str) -> bool) {
        let protected = self.protected();
        let mut listed = protected.listed();
        if protected.owner != role {
            listed
                .0
                .retain(|entry| entry.to != role || !is_grantor(&entry.by));
            listed.revoke_dependent(protected.owner);
        }
        let stored = protected.class.stored(protected.owner, listed);
        let (acl, defaults) = self.lists_mut();
        *acl = stored;
        if let Some(defaults) = defaults {
            defaults.retain(|default| default.owner != role && default.granted.to != role);
        }
        self.revoke_from_parts(role, &is_grantor);
    }

    /// Follows the new name of a role.
    fn rename_role(&mut self, old: &str, new: &str) {
        if self.protected().owner == old {
            self.reassign(new.to_owned());
        }
        self.reassign_extensions(old, new);
        self.rename_in_parts(old, new);
        let (acl, defaults) = self.lists_mut();
        let mut names = Vec::new();
        for entry in &mut acl.0 {
            names.extend([&mut entry.to, &mut entry.by]);
        }
        for DefaultGrant { owner, granted, .. } in defaults.into_iter().flatten() {
            names.extend([owner, &mut granted.to, &mut granted.by]);
        }
        for name in names.into_iter().filter(|name| *name == old) {
            new.clone_into(name);
        }
    }

    /// Takes it and all privileges away from removed roles. Returns whether it has changed.
    /// `heirs`: the new owner for each of them.
    fn forget(&mut self, heirs: &BTreeMap<&str, String>) -> bool {
        let named = self.roles().filter_map(|role| heirs.get_key_value(role));
        let named: BTreeSet<(&str, &String)> = named.map(|(role, heir)| (*role, heir)).collect();
        for (role, heir) in &named {
            if self.protected().owner == *role {
                self.reassign((*heir).clone());
            }
            self.reassign_extensions(role, heir);
            self.revoke_all(role, |_| true);
        }
        !named.is_empty()
    }
}

impl Owned for Object {
    fn roles_of_parts(&self) -> Vec<&str> {
        let entries = self.columns().flat_map(|column| &column.acl.0);
        let policies = self.policies().iter();
        let publications = self.publications().iter();
        let named = entries.flat_map(|entry| [&entry.to, &entry.by]);
        let built_in = self
            .as_schema()
            .into_iter()
            .flat_map(|schema| schema.built_in_grants.roles());
        named
            .chain(built_in.map(|(role, _)| role))
            .chain(policies.flat_map(|policy| &policy.roles))
            .chain(publications.map(|publication| &publication.owner))
            .map(String::as_str)
            .collect()
    }

    fn revoke_from_parts(&mut self, role: &str, is_grantor: &dyn Fn(&str) -> bool) {
        self.revoke_from_columns(role, is_grantor);
        if let Self::Schema(schema) = self {
            schema.built_in_grants.revoke_all(role, is_grantor);
        }
        // A role must not free itself from a restrictive policy.
        if let Self::Table(table) = self
            && is_grantor(&table.owner)
        {
            table.row_security.forget(role);
        }
    }

    fn rename_in_parts(&mut self, old: &str, new: &str) {
        self.replace_in_columns(old, new);
        if let Self::Schema(schema) = self {
            schema.built_in_grants.rename_role(old, new);
        }
        if let Self::Table(table) = self {
            let roles = table
                .row_security
                .policies
                .iter_mut()
                .flat_map(|policy| &mut policy.roles);
            roles
                .filter(|role| *role == old)
                .for_each(|role| new.clone_into(role));
        }
    }

    fn extensions(&self) -> &[Extension] {
        self.as_schema().map_or(&[], |schema| &schema.extensions)
    }

    fn reassign_extensions(&mut self, from: &str, to: &str) {
        if let Self::Schema(schema) = self {
            for extension in schema.extensions.iter_mut().filter(|found| found.owner == from) {
                to.clone_into(&mut extension.owner);
            }
            for publication in schema.publications.iter_mut().filter(|found| found.owner == from) {
                to.clone_into(&mut publication.owner);
            }
        }
    }

    fn protected(&self) -> Protected<'_> {
        Protected::object(self)
    }

    fn lists(&self) -> (&Acl, &[DefaultGrant]) {
        match self {
            Self::Schema(schema) => (&schema.acl, &schema.default_grants),
            other => (other.acl(), &[]),
        }
    }

    fn lists_mut(&mut self) -> (&mut Acl, Option<&mut Vec<DefaultGrant>>) {
        match self {
            Self::Schema(schema) => (&mut schema.acl, Some(&mut schema.default_grants)),
            other => (other.acl_mut(), None),
        }
    }

    fn reassign(&mut self, to: String) {
        self.set_owner(to);
    }
}

impl Owned for Database {
    fn extensions(&self) -> &[Extension] {
        &[]
    }

    fn reassign_extensions(&mut self, _: &str, _: &str) {}

    fn protected(&self) -> Protected<'_> {
        Protected::database(self)
    }

    fn lists(&self) -> (&Acl, &[DefaultGrant]) {
        (&self.acl, &[])
    }

    fn lists_mut(&mut self) -> (&mut Acl, Option<&mut Vec<DefaultGrant>>) {
        (&mut self.acl, None)
    }

    fn reassign(&mut self, to: String) {
        self.set_owner(to);
    }
}

impl Catalog {
    /// The objects that name a role, in the order of their OIDs.
    pub fn objects_naming(&self, role: &str) -> impl Iterator<Item = &Object> + use<'_> {
        let terms = [Term::Owner(role.to_owned()), Term::Role(role.to_owned())];
        let listed = terms.into_iter().flat_map(|term| self.find(term));
        let mut found = Vec::from_iter(listed.filter(|object| object.names(role)));
        found.sort_by_key(|object| object.oid());
        found.into_iter().map(AsRef::as_ref)
    }

    /// The objects that name one of these roles, in the order of their OIDs.
    pub fn objects_naming_any(&self, roles: &BTreeSet<String>) -> impl Iterator<Item = &Object> + use<'_> {
        let found = roles.iter().flat_map(|role| self.objects_naming(role));
        BTreeMap::from_iter(found.map(|object| (object.oid(), object))).into_values()
    }

    /// The roles that its objects name beside their owners.
    pub fn grantees(&self) -> impl Iterator<Item = &str> {
        self.names_under(Term::Role)
    }

    /// The owners of its objects and databases. Not all are users or roles: an owner may have been
    /// removed, or have connected before the cluster had users.
    pub fn owners(&self) -> impl Iterator<Item = &str> {
        let databases = self.databases.iter().map(|database| database.owner.as_str());
        self.names_under(Term::Owner).chain(databases)
    }

    /// The roles that the index has under one kind of term.
    fn names_under(&self, term: fn(String) -> Term) -> impl Iterator<Item = &str> {
        let after = move |name: &str| match self.contents.term_after(term(name.to_owned()))? {
            found @ (Term::Owner(next) | Term::Role(next)) if *found == term(next.clone()) => {
                Some(next.as_str())
            }
            _ => None,
        };
        std::iter::successors(after(""), move |name| after(name))
    }
}
