//! Three-way merges of the records that all databases share, along the rows of PostgreSQL's
//! catalogs.

use std::collections::BTreeSet;

use meridian_sql_types::roles::{MembershipOptions, Role, Roles, is_predefined};
use meridian_types::mutation::{Rule, is_broken};

use super::fields::{self, changed};
use crate::catalog::Database;
use crate::catalog::role_settings::RoleSettings;

impl Database {
    /// This database with two changes of it, if they commute. Of two comments, ours is the later.
    pub fn merged(&self, ours: &Self, theirs: &Self) -> Option<Self> {
        let versions = [self, ours, theirs];
        let mut merged = changed(versions.map(|version| {
            let mut row = version.clone();
            row.properties.settings.clear();
            row.properties.comment = None;
            row
        }))?;
        let settings = changed(versions.map(|version| &version.properties.settings))?;
        merged.properties.settings.clone_from(settings);
        let comment = changed(versions.map(|version| &version.properties.comment));
        merged
            .properties
            .comment
            .clone_from(comment.unwrap_or(&ours.properties.comment));
        // Our statements have checked their rights against this owner.
        ((self.number, &self.owner) == (theirs.number, &theirs.owner)).then_some(merged)
    }
}

impl RoleSettings {
    /// The record with both changes of `base`, if they are for different databases.
    pub fn merged(base: Option<Self>, ours: &Self, theirs: &Self) -> Option<Self> {
        let base = base.unwrap_or_default();
        let [base, theirs] = [&base, theirs].map(|version| {
            let mut stamped = ours.clone();
            stamped.everywhere.clone_from(&version.everywhere);
            stamped.in_database.clone_from(&version.in_database);
            stamped
        });
        fields::merge(&base, ours, &theirs)
    }
}

/// `theirs` with the changes that `authors` have made from `base` to `ours`, if they commute.
///
/// Invariant: a membership that either side has ended is not in the result, and nothing of one side
/// applies to a later role of the same name.
pub fn merge_roles(base: &Roles, ours: &Roles, theirs: &Roles, authors: &[&str]) -> Option<Roles> {
    if !spares_removed(base, ours, theirs) || !spares_removed(base, theirs, ours) {
        return None;
    }
    let names = base.all().chain(ours.all()).map(|role| role.name.as_str());
    let own: BTreeSet<&str> = names.filter(|name| base.get(name) != ours.get(name)).collect();
    let mut merged = theirs.clone();
    for name in &own {
        match [base, ours, theirs].map(|roles| roles.get(name)) {
            [Some(base), Some(ours), Some(theirs)] => merged.insert(merge_role([base, ours, theirs])?),
            [None, Some(new), None] => merged.insert(new.clone()),
            [Some(_), None, Some(_)] => merged.remove(name),
            _ => return None,
        }
    }
    let is_by_superusers = authors
        .iter()
        .all(|author| ours.is_superuser(author) && theirs.is_superuser(author));
    let is_valid = own.iter().all(|name| {
        let mut groups = merged.direct(name);
        groups.all(|group| merged.exists(group) && !merged.is_member(group, name))
            && (is_by_superusers || privileged(&merged, name).is_subset(&privileged(ours, name)))
    });
    is_valid.then_some(merged)
}

/// Whether `side` has left alone the names that `remover` has removed.
fn spares_removed(base: &Roles, side: &Roles, remover: &Roles) -> bool {
    let removed = remover.removed_after(base.last_removal());
    removed.into_iter().all(|name| {
        let is_granted = |role: &Role| role.grantors.values().any(|grantor| grantor == name);
        let is_alike = |new: &Role| {
            let old = base.get(&new.name);
            membership(new, name) == old.and_then(|old| membership(old, name))
                && (old == Some(new) || !is_granted(new))
        };
        side.get(name) == base.get(name)
            && !side.was_removed(name, base.last_removal())
            && side.all().all(is_alike)
    })
}

/// The roles within reach of one that are not for CREATEROLE to hand on.
fn privileged<'a>(roles: &'a Roles, name: &'a str) -> BTreeSet<&'a str> {
    let reached = roles.reachable(name).into_iter();
    reached
        .filter(|name| is_predefined(name) || roles.get(name).is_some_and(|role| role.has_permissions))
        .collect()
}

/// The admin option, the grantor and the other options of a direct membership.
fn membership<'a>(member: &'a Role, group: &str) -> Option<(bool, Option<&'a String>, MembershipOptions)> {
    let is_member = member.member_of.iter().any(|known| known == group);
    is_member.then(|| {
        (
            member.administers.contains(group),
            member.grantors.get(group),
            member.options_in(group),
        )
    })
}

fn merge_role(versions: [&Role; 3]) -> Option<Role> {
    let [_, ours, theirs] = versions;
    if is_broken(Rule::MergedRoles) {
        return Some(ours.clone());
    }
    let mut merged = changed(versions.map(|version| {
        let mut row = version.clone();
        version.member_of.iter().for_each(|group| row.leave(group));
        row.comment = None;
        row
    }))?;
    let comment = changed(versions.map(|version| &version.comment));
    merged.comment.clone_from(comment.unwrap_or(&ours.comment));
    let only_ours = ours
        .member_of
        .iter()
        .filter(|group| !theirs.member_of.contains(group));
    for group in theirs.member_of.iter().chain(only_ours) {
        let Some((is_admin, grantor, options)) = changed(versions.map(|version| membership(version, group)))?
        else {
            continue;
        };
        merged.member_of.push(group.clone());
        merged.set_options_in(group, options);
        merged.administers.extend(is_admin.then(|| group.clone()));
        merged
            .grantors
            .extend(grantor.map(|grantor| (group.clone(), grantor.clone())));
    }
    Some(merged)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The roles `a`, `b` and `root`, with these pairs of member and group.
    fn roles(memberships: &[(&str, &str)]) -> Roles {
        Roles::new(["a", "b", "root"].map(|name| {
            let own = memberships.iter().filter(|(member, _)| *member == name);
            Role {
                name: name.to_owned(),
                is_superuser: name == "root",
                has_permissions: name == "root",
                member_of: own.map(|(_, group)| (*group).to_owned()).collect(),
                ..Role::default()
            }
        }))
    }

    #[test]
    fn a_new_membership_makes_no_cycle_and_reaches_no_unforeseen_role() {
        let (base, ours) = (roles(&[]), roles(&[("a", "b")]));
        let promoted = roles(&[("b", "root")]);
        assert!(merge_roles(&base, &ours, &promoted, &["root"]).is_some());
        assert!(merge_roles(&base, &ours, &promoted, &["root", "a"]).is_none());
        assert!(merge_roles(&base, &ours, &roles(&[("b", "a")]), &["root"]).is_none());
        let replaced = roles(&[]).with_removals([("b".to_owned(), 1)]);
        assert!(merge_roles(&base, &ours, &replaced, &["root"]).is_none());
        assert!(merge_roles(&base, &replaced, &ours, &["root"]).is_none());
    }
}
