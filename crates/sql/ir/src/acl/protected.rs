//! Who may do what with one object, and how GRANT, REVOKE and OWNER TO change that.
//!
//! An object begins with the default privileges of its class: all for its owner, and for types and
//! databases some for everyone. Its stored list holds the difference from them. All rules work on
//! the complete list, which is the one that PostgreSQL shows.

use super::{Acl, DATABASE_OWNER, Granted, PUBLIC, Privilege, Privileges, refusal};
use meridian_sql_types::error::state;
use meridian_sql_types::roles::{MAINTAIN, READ_ALL_DATA, Roles, WRITE_ALL_DATA};
use meridian_sql_types::{Context, SqlError, SqlResult};

/// Objects for which the same privileges can be granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// Tables and views.
    Table,
    /// Sequences.
    Sequence,
    /// Types and languages.
    Type,
    /// Functions and procedures.
    Function,
    /// Large objects.
    LargeObject,
    /// Schemas.
    Schema,
    /// Databases.
    Database,
}

impl Class {
    /// Its name in errors, and in stored default privileges.
    pub fn name(self) -> &'static str {
        match self {
            Self::Table => "table",
            Self::Sequence => "sequence",
            Self::Type => "type",
            Self::Function => "function",
            Self::LargeObject => "large object",
            Self::Schema => "schema",
            Self::Database => "database",
        }
    }

    /// What can be granted.
    pub fn all(self) -> Privileges {
        use Privilege as P;
        let all: &[Privilege] = match self {
            Self::Table => &[
                P::Insert,
                P::Select,
                P::Update,
                P::Delete,
                P::Truncate,
                P::References,
                P::Trigger,
                P::Maintain,
            ],
            Self::Sequence => &[P::Select, P::Update, P::Usage],
            Self::Type => &[P::Usage],
            Self::Function => &[P::Execute],
            Self::LargeObject => &[P::Select, P::Update],
            Self::Schema => &[P::Usage, P::Create],
            Self::Database => &[P::Create, P::Temporary, P::Connect],
        };
        all.iter().copied().collect()
    }

    /// What a user may do with all objects of the class, as a member of predefined roles.
    fn of_predefined(self, roles: &Roles, user: &str) -> Privileges {
        use Privilege as P;
        let (read, written): (&[Privilege], &[Privilege]) = match self {
            Self::Table | Self::Sequence => (&[P::Select], &[P::Insert, P::Update, P::Delete]),
            Self::Schema => (&[P::Usage], &[P::Usage]),
            Self::Type | Self::Function | Self::LargeObject | Self::Database => return Privileges::default(),
        };
        let given = [
            (READ_ALL_DATA, read),
            (WRITE_ALL_DATA, written),
            (MAINTAIN, &[P::Maintain]),
        ]
        .into_iter();
        let held = given.filter(|(role, _)| roles.has(user, role));
        let held: Privileges = held.flat_map(|(_, privileges)| privileges).copied().collect();
        held.common(self.all())
    }

    /// The complete list of a new object.
    pub fn defaults(self, owner: &str) -> Acl {
        let of_everyone = match self {
            Self::Type | Self::Function => Some(self.all()),
            Self::Database => Some([Privilege::Temporary, Privilege::Connect].into_iter().collect()),
            Self::Table | Self::Sequence | Self::LargeObject | Self::Schema => None,
        };
        let of_everyone = of_everyone.map(|privileges| Granted::new(PUBLIC, owner, privileges));
        let of_owner = Granted::new(owner, owner, self.all());
        Acl(of_everyone.into_iter().chain([of_owner]).collect())
    }

    /// What is stored of a complete list.
    pub fn stored(self, owner: &str, mut listed: Acl) -> Acl {
        for default in self.defaults(owner).0 {
            let is_it = |entry: &&mut Granted| entry.to == default.to && entry.by == default.by;
            match listed.0.iter_mut().find(is_it) {
                Some(entry) => {
                    entry.revoked = default.privileges.without(entry.privileges);
                    entry.privileges = entry.privileges.without(default.privileges).with(entry.grantable);
                }
                None => listed.0.push(Granted {
                    privileges: Privileges::default(),
                    revoked: default.privileges,
                    ..default
                }),
            }
        }
        listed
            .0
            .retain(|entry| !entry.privileges.with(entry.revoked).is_empty());
        listed
    }
}

/// Something with an owner and privileges.
#[derive(Clone, Copy, Debug)]
pub struct Protected<'a> {
    /// Which privileges apply.
    pub class: Class,
    /// What errors call it.
    pub kind: &'static str,
    /// Its name.
    pub name: &'a str,
    /// Its owner.
    pub owner: &'a str,
    /// The role that [`DATABASE_OWNER`] stands for.
    pub(crate) database_owner: Option<&'a str>,
    pub(crate) acl: &'a Acl,
}

impl<'a> Protected<'a> {
    /// An object without a name, with its stored list.
    pub fn new(class: Class, owner: &'a str, acl: &'a Acl) -> Self {
        Self {
            class,
            kind: class.name(),
            name: "",
            owner,
            database_owner: None,
            acl,
        }
    }

    /// Whether its privileges are still those of a new object.
    pub fn is_default(&self) -> bool {
        self.acl.is_empty()
    }

    /// The complete list.
    pub fn listed(&self) -> Acl {
        let mut listed = self.class.defaults(self.owner);
        for entry in &self.acl.0 {
            // Stored lists may name a former owner as the grantor.
            let by = match grant_options(self.acl, &entry.by).is_empty() {
                true => self.owner,
                false => &entry.by,
            };
            listed.revoke(&entry.to, Some(by), entry.revoked, false);
            if !entry.privileges.is_empty() {
                listed.grant(Granted {
                    grantable: entry.grantable,
                    ..Granted::new(&entry.to, by, entry.privileges)
                });
            }
        }
        listed
    }

    /// The stored list after OWNER TO: the new owner takes the place of the old one everywhere.
    pub fn given_to(&self, owner: &str) -> Acl {
        self.class.stored(owner, self.listed().renamed(self.owner, owner))
    }

    fn is_member(&self, roles: &Roles, user: &str, role: &str) -> bool {
        match role {
            PUBLIC => true,
            DATABASE_OWNER => self.database_owner.is_some_and(|owner| roles.has(user, owner)),
            role => roles.has(user, role),
        }
    }

    /// Whether a user owns it, itself or as a member of a role.
    pub fn is_owned_by(&self, roles: &Roles, user: &str) -> bool {
        roles.is_superuser(user) || (self.owner != PUBLIC && self.is_member(roles, user, self.owner))
    }

    /// What a user may do, and what it may grant. An owner may always grant everything.
    pub fn held(&self, roles: &Roles, user: &str) -> (Privileges, Privileges) {
        let all = self.class.all();
        if user != PUBLIC && roles.is_superuser(user) {
            return (all, all);
        }
        let (mut held, mut grantable) = (self.class.of_predefined(roles, user), Privileges::default());
        for entry in self.listed().0 {
            if self.is_member(roles, user, &entry.to) {
                held = held.with(entry.privileges);
                grantable = grantable.with(entry.grantable);
            }
        }
        (
            held,
            if user != PUBLIC && self.is_owned_by(roles, user) {
                all
            } else {
                grantable
            },
        )
    }

    /// The role in whose name a user grants or revokes, and which of these privileges it may.
    pub fn grantor(&self, roles: &Roles, user: &str, asked: Privileges) -> (String, Privileges) {
        if self.is_owned_by(roles, user) {
            return (self.owner.to_owned(), asked);
        }
        let mut best = (user, grant_options(self.acl, user).common(asked));
        for role in roles.inherited(user) {
            let allowed = grant_options(self.acl, role).common(asked);
            if allowed.iter().count() > best.1.iter().count() {
                best = (role, allowed);
            }
        }
        (best.0.to_owned(), best.1)
    }

    /// Refuses a user of a session who lacks a privilege.
    pub fn require(&self, context: &Context, privilege: Privilege) -> SqlResult<()> {
        self.held(&context.roles, &context.user)
            .0
            .has(privilege)
            .ok_or_else(|| self.denied(context, privilege))
    }

    /// Refuses a user of a session who does not own it.
    pub fn require_owner(&self, context: &Context) -> SqlResult<()> {
        self.is_owned_by(&context.roles, &context.user)
            .ok_or_else(|| refusal(context, format!("must be owner of {} {}", self.kind, self.name)))
    }

    /// The error for a missing privilege.
    pub fn denied(&self, context: &Context, privilege: Privilege) -> SqlError {
        let Self { kind, name, .. } = self;
        context.refused(&format!("{} on {kind} {name}", privilege.name()));
        let what = format!("permission denied for {kind} {name}");
        SqlError::new(state::INSUFFICIENT_PRIVILEGE, what)
    }
}

/// The grant options that a list gives to this very role.
fn grant_options(acl: &Acl, role: &str) -> Privileges {
    let own = acl.0.iter().filter(|entry| entry.to == role);
    own.fold(Privileges::default(), |all, entry| all.with(entry.grantable))
}

impl Acl {
    /// Removes from a complete list what was granted with a grant option that is gone. Returns
    /// whether there was any.
    pub fn revoke_dependent(&mut self, owner: &str) -> bool {
        let mut has_changed = false;
        loop {
            let mut others = self.0.iter().filter(|entry| entry.by != owner);
            let orphan = others.find_map(|entry| {
                let lost = entry.privileges.without(grant_options(self, &entry.by));
                (!lost.is_empty()).then(|| (entry.clone(), lost))
            });
            let Some((entry, lost)) = orphan else {
                return has_changed;
            };
            self.revoke(&entry.to, Some(&entry.by), lost, false);
            has_changed = true;
        }
    }

    /// Whether the grantor of a new entry has its grant options only through the grantee. No REVOKE
    /// of the owner could reach such a cycle.
    pub fn is_circular(&self, owner: &str, new: &Granted) -> bool {
        if new.by == owner || new.grantable.is_empty() {
            return false;
        }
        let mut without = self.clone();
        without.revoke(&new.to, None, new.grantable, true);
        without.revoke_dependent(owner);
        !new.grantable.without(grant_options(&without, &new.by)).is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(owner: &str, stored: &str) -> Vec<String> {
        let acl = serde_json::from_str(stored).unwrap();
        let listed = Protected::new(Class::Table, owner, &acl).listed();
        listed.0.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_stored_grant_to_the_owner_takes_nothing_away() {
        let stored = r#"[{"to":"ann","by":"ann","privileges":"r"}]"#;
        assert_eq!(shown("ann", stored), ["ann=arwdDxtm/ann"]);
    }

    #[test]
    fn stored_grants_of_a_former_owner_are_those_of_the_owner() {
        let stored = r#"[{"to":"bob","by":"former","privileges":"r"}]"#;
        assert_eq!(shown("ann", stored), ["ann=arwdDxtm/ann", "bob=r/ann"]);
    }
}
