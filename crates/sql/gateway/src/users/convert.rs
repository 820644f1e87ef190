//! Translates between the users of the cluster and the roles of SQL.

use std::collections::{BTreeMap, BTreeSet};

use meridian_access::catalogue::{Attributes, Definition, Membership};
use meridian_access::{ADMINISTRATOR, Catalogue};
use meridian_sql::roles::{MembershipOptions, Role, Roles, Verifier};

/// Where nobody logs in, scripts may create a role `admin`. It is stored under this name, so that
/// its password and its members are not those of the administrator when the cluster gets TLS.
const NAMESAKE: &str = "admin (SQL)";

fn shown_name(stored: &str, is_open: bool) -> &str {
    if is_open && stored == NAMESAKE {
        ADMINISTRATOR
    } else {
        stored
    }
}

fn stored_name(shown: &str, is_open: bool) -> &str {
    if is_open && shown == ADMINISTRATOR {
        NAMESAKE
    } else {
        shown
    }
}

/// The roles of a catalogue. `is_open`: nobody logs in.
pub(super) fn roles(catalogue: &Catalogue, is_open: bool) -> Roles {
    let mut all = catalogue.definitions();
    if is_open {
        all.remove(ADMINISTRATOR);
    } else if catalogue.account(ADMINISTRATOR).is_some() {
        // It returns whenever there is no other administrator.
        all.entry(ADMINISTRATOR.to_owned()).or_default().can_login = true;
    }
    // Members do not inherit SUPERUSER, but a role of kv-cli exists to give them its permissions.
    let groups = all
        .iter()
        .filter(|(_, role)| passes_admin(role) && !role.attributes.is_from_sql);
    let groups: BTreeSet<String> = groups.map(|(name, _)| name.clone()).collect();
    let roles = all.into_iter().map(|(name, definition)| {
        let is_admin = catalogue.account(&name).is_some_and(|account| account.is_admin());
        let mut memberships = definition.attributes.memberships.iter();
        // The users of kv-cli may do everything as long as they need not log in.
        let is_superuser = definition.is_admin()
            || is_admin && (name == ADMINISTRATOR || memberships.any(|of| groups.contains(&of.role)))
            || is_open && definition.can_login && !definition.attributes.is_from_sql;
        role(&name, definition, is_superuser, is_open)
    });
    let removals = catalogue.removals();
    let removals = removals.map(|(name, time)| (shown_name(name, is_open).to_owned(), time.0));
    Roles::stored(roles, is_open, catalogue.version()).with_removals(removals)
}

/// Whether the members of a role are administrators of the cluster.
fn passes_admin(role: &Definition) -> bool {
    !role.can_login && role.is_admin() && !role.attributes.keeps_admin
}

fn role(name: &str, definition: Definition, is_superuser: bool, is_open: bool) -> Role {
    let shown = |name: &str| shown_name(name, is_open).to_owned();
    let Attributes {
        is_from_sql,
        is_noinherit,
        can_create_databases,
        can_create_roles,
        bypasses_row_security,
        can_replicate,
        connection_limit,
        valid_until,
        comment,
        memberships,
        verifier,
        keeps_admin: _,
    } = definition.attributes;
    let administered = memberships.iter().filter(|of| of.has_admin_option);
    let granted = memberships.iter().filter(|of| !of.grantor.is_empty());
    let options = memberships.iter().map(|of| {
        let (inherit, refuses_set) = (of.inherit, of.refuses_set);
        (shown(&of.role), MembershipOptions { inherit, refuses_set })
    });
    Role {
        name: shown(name),
        is_superuser,
        can_login: definition.can_login,
        member_of: memberships.iter().map(|of| shown(&of.role)).collect(),
        administers: administered.map(|of| shown(&of.role)).collect(),
        grantors: granted.map(|of| (shown(&of.role), shown(&of.grantor))).collect(),
        options: options
            .filter(|(_, options)| *options != MembershipOptions::default())
            .collect(),
        is_noinherit,
        can_create_databases,
        can_create_roles,
        bypasses_row_security,
        can_replicate,
        connection_limit,
        verifier: (!verifier.is_empty()).then_some(Verifier(verifier)),
        valid_until,
        comment,
        has_permissions: is_superuser || !definition.permissions.is_empty(),
        is_from_sql,
    }
}

/// The definitions of a catalogue after its `old` roles have become `new`. `renamed`: the old and
/// the new name of one, which takes its permissions along.
pub(super) fn definitions(
    catalogue: &Catalogue,
    old: &Roles,
    new: &Roles,
    renamed: Option<(&str, &str)>,
) -> BTreeMap<String, Definition> {
    let is_open = new.is_open();
    let mut stored = catalogue.definitions();
    let mut all = BTreeMap::from_iter(is_open.then(|| stored.remove_entry(ADMINISTRATOR)).flatten());
    for role in new.all() {
        let former = renamed.filter(|(_, to)| *to == role.name);
        let former = former.map_or(role.name.as_str(), |(from, _)| from);
        let known = stored.remove(stored_name(former, is_open));
        // The built-in administrator, who stands in for others, is stored only to be changed.
        if known.is_none() && old.get(former) == Some(role) {
            continue;
        }
        let has_passed_admin = known.as_ref().is_some_and(passes_admin);
        let mut definition = Definition {
            can_login: role.can_login,
            permissions: known.map(|known| known.permissions).unwrap_or_default(),
            attributes: attributes(role, is_open),
        };
        if old.get(former).is_some_and(|old| old.is_superuser) != role.is_superuser {
            definition.set_admin(role.is_superuser);
            definition.attributes.is_from_sql |= is_open;
        }
        definition.attributes.keeps_admin = passes_admin(&definition) && !has_passed_admin;
        all.insert(stored_name(&role.name, is_open).to_owned(), definition);
    }
    all
}

fn attributes(role: &Role, is_open: bool) -> Attributes {
    let stored = |name: &String| stored_name(name, is_open).to_owned();
    let membership = |of: &String| Membership {
        role: stored(of),
        grantor: role.grantors.get(of).map(stored).unwrap_or_default(),
        has_admin_option: role.administers.contains(of),
        inherit: role.options_in(of).inherit,
        refuses_set: role.options_in(of).refuses_set,
    };
    Attributes {
        is_from_sql: role.is_from_sql,
        is_noinherit: role.is_noinherit,
        can_create_databases: role.can_create_databases,
        can_create_roles: role.can_create_roles,
        bypasses_row_security: role.bypasses_row_security,
        can_replicate: role.can_replicate,
        connection_limit: role.connection_limit,
        valid_until: role.valid_until,
        comment: role.comment.clone(),
        memberships: role.member_of.iter().map(membership).collect(),
        verifier: role.verifier.clone().map(|found| found.0).unwrap_or_default(),
        keeps_admin: false,
    }
}
