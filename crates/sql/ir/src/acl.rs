//! Access control lists: what GRANT has given for relations, types, schemas and databases.
//!
//! Superusers need none. Each object keeps its own list ([`Acl`]), which `Protected` interprets.

mod protected;

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use meridian_sql_types::error::state;
use meridian_sql_types::{Context, SqlError, SqlResult};

pub use protected::{Class, Protected};

/// The role whose only member is the owner of the current database. It owns the built-in schemas.
pub const DATABASE_OWNER: &str = "pg_database_owner";
/// The grantee that stands for everyone.
pub const PUBLIC: &str = "";

/// What a user may do with an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Privilege {
    /// Add rows.
    Insert,
    /// Read.
    Select,
    /// Change rows, or set a sequence.
    Update,
    /// Delete rows.
    Delete,
    /// Delete all rows at once.
    Truncate,
    /// Refer to the table with a foreign key.
    References,
    /// Create triggers.
    Trigger,
    /// Find the objects of a schema, or take values of a sequence.
    Usage,
    /// Create objects in a schema, or schemas in a database.
    Create,
    /// Create temporary relations in a database.
    Temporary,
    /// Connect to a database.
    Connect,
    /// Call a function or procedure.
    Execute,
    /// VACUUM, ANALYZE, CLUSTER, REINDEX, REFRESH and LOCK.
    Maintain,
}

impl Privilege {
    /// All privileges, with the letters that PostgreSQL uses for them, in its order.
    const ALL: [(Self, char, &'static str); 13] = [
        (Self::Insert, 'a', "INSERT"),
        (Self::Select, 'r', "SELECT"),
        (Self::Update, 'w', "UPDATE"),
        (Self::Delete, 'd', "DELETE"),
        (Self::Truncate, 'D', "TRUNCATE"),
        (Self::References, 'x', "REFERENCES"),
        (Self::Trigger, 't', "TRIGGER"),
        (Self::Execute, 'X', "EXECUTE"),
        (Self::Usage, 'U', "USAGE"),
        (Self::Create, 'C', "CREATE"),
        (Self::Temporary, 'T', "TEMPORARY"),
        (Self::Connect, 'c', "CONNECT"),
        (Self::Maintain, 'm', "MAINTAIN"),
    ];

    /// The privilege with this name.
    pub fn named(name: &str) -> Option<Self> {
        if name.eq_ignore_ascii_case("TEMP") {
            return Some(Self::Temporary);
        }
        let mut all = Self::ALL.iter();
        let found = all.find(|(_, _, known)| known.eq_ignore_ascii_case(name));
        found.map(|(privilege, ..)| *privilege)
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        let mut all = Self::ALL.iter();
        all.find(|(privilege, ..)| *privilege == self)
            .map_or("", |(.., name)| name)
    }
}

/// A set of privileges. Stored as their letters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Privileges(u16);

impl Privileges {
    /// Whether the set has this privilege.
    pub fn has(self, privilege: Privilege) -> bool {
        self.0 & (1 << privilege as u16) != 0
    }

    /// Whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.0 == 0
    }

    /// Both sets together.
    #[must_use]
    pub fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// This set without those of the other one.
    #[must_use]
    pub fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// What both sets have.
    #[must_use]
    pub fn common(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// The privileges, in PostgreSQL's order.
    pub fn iter(self) -> impl Iterator<Item = Privilege> {
        let all = Privilege::ALL.iter().map(|(privilege, ..)| *privilege);
        all.filter(move |privilege| self.has(*privilege))
    }

    /// The letters of the privileges. Those that the user may grant have an asterisk.
    fn letters(self, grantable: Self) -> String {
        let mut text = String::new();
        for (privilege, letter, _) in Privilege::ALL {
            if self.has(privilege) {
                text.push(letter);
                text.extend(grantable.has(privilege).then_some('*'));
            }
        }
        text
    }
}

impl FromIterator<Privilege> for Privileges {
    fn from_iter<T: IntoIterator<Item = Privilege>>(all: T) -> Self {
        Self(all.into_iter().fold(0, |bits, next| bits | 1 << next as u16))
    }
}

impl Serialize for Privileges {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.letters(Self::default()))
    }
}

impl<'de> Deserialize<'de> for Privileges {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let known = |letter| {
            let mut all = Privilege::ALL.iter();
            let found = all.find(|(_, known, _)| *known == letter);
            found.map(|(privilege, ..)| *privilege).ok_or_else(|| {
                serde::de::Error::custom(format!("{letter:?} is no privilege known to this version"))
            })
        };
        text.chars().map(known).collect()
    }
}

/// What one user or role was given by another one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Granted {
    /// The user or role; [`PUBLIC`]: everyone.
    pub to: String,
    /// The user who granted it.
    pub by: String,
    /// What it may do.
    pub privileges: Privileges,
    /// What it may grant to others.
    #[serde(default, skip_serializing_if = "Privileges::is_empty")]
    pub grantable: Privileges,
    /// What it has by default, as the owner or as everyone, and has lost by REVOKE.
    #[serde(default, skip_serializing_if = "Privileges::is_empty")]
    pub revoked: Privileges,
}

impl Granted {
    /// Privileges without the grant option.
    pub fn new(to: &str, by: &str, privileges: Privileges) -> Self {
        Self {
            to: to.to_owned(),
            by: by.to_owned(),
            privileges,
            grantable: Privileges::default(),
            revoked: Privileges::default(),
        }
    }
}

impl Granted {
    /// Reads the text form of an `aclitem`.
    pub fn parse(text: &str) -> Option<Self> {
        let (to, rest) = role_prefix(text)?;
        let (letters, rest) = rest.strip_prefix('=')?.split_once('/')?;
        let (by, rest) = role_prefix(rest)?;
        let mut entry = Self::new(&to, &by, Privileges::default());
        let mut last = Privileges::default();
        for letter in letters.chars() {
            if letter == '*' {
                entry.grantable = entry.grantable.with(last);
                continue;
            }
            let (privilege, ..) = Privilege::ALL.iter().find(|(_, known, _)| *known == letter)?;
            last = [*privilege].into_iter().collect();
            entry.privileges = entry.privileges.with(last);
        }
        (rest.is_empty() && !by.is_empty()).then_some(entry)
    }
}

/// The possibly quoted name with which a part of an `aclitem` begins, and the rest.
fn role_prefix(text: &str) -> Option<(String, &str)> {
    let mut is_quoted = false;
    let end = text.find(|character| {
        is_quoted ^= character == '"';
        character == '=' && !is_quoted
    });
    let (name, rest) = text.split_at(end.unwrap_or(text.len()));
    let bare = name.strip_prefix('"').and_then(|name| name.strip_suffix('"'));
    let is_valid = bare.is_some() || !name.contains(['"', '/']);
    is_valid.then(|| (bare.unwrap_or(name).replace("\"\"", "\""), rest))
}

impl fmt::Display for Granted {
    /// As PostgreSQL shows it: `alice=ar*/bob`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let letters = self.privileges.letters(self.grantable);
        let quoted = |name: &str| match name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        {
            true => name.to_owned(),
            false => format!("\"{}\"", name.replace('"', "\"\"")),
        };
        write!(f, "{}={letters}/{}", quoted(&self.to), quoted(&self.by))
    }
}

/// The privileges for an object. Stored lists hold only what differs from the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acl(pub Vec<Granted>);

impl Acl {
    /// The list in which one role has taken the place of another, as grantee and as grantor.
    #[must_use]
    pub fn renamed(self, old: &str, new: &str) -> Self {
        let mut all = Self::default();
        for mut entry in self.0 {
            for name in [&mut entry.to, &mut entry.by] {
                if name == old {
                    new.clone_into(name);
                }
            }
            all.grant(entry);
        }
        all
    }

    /// Whether nothing was granted.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds privileges.
    pub fn grant(&mut self, new: Granted) {
        let known = self
            .0
            .iter_mut()
            .find(|known| known.to == new.to && known.by == new.by);
        match known {
            Some(known) => {
                known.privileges = known.privileges.with(new.privileges);
                known.grantable = known.grantable.with(new.grantable);
            }
            None => self.0.push(new),
        }
    }

    /// Takes privileges away, or only the right to grant them. `by`: those that this user has
    /// granted; `None`: all.
    pub fn revoke(&mut self, from: &str, by: Option<&str>, what: Privileges, only_grantable: bool) {
        for known in &mut self.0 {
            if known.to == from && by.is_none_or(|by| known.by == by) {
                known.grantable = known.grantable.without(what);
                if !only_grantable {
                    known.privileges = known.privileges.without(what);
                }
            }
        }
        self.0
            .retain(|known| !known.privileges.with(known.revoked).is_empty());
    }
}

/// Privileges for objects that will be created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefaultGrant {
    /// The user whose new objects get them.
    pub owner: String,
    /// The kind of the objects: `table`, `sequence`, `type`, `function` or `schema`.
    pub kind: String,
    /// What is granted.
    pub granted: Granted,
}

/// The error for a refusal with this message, which the audit log records.
pub fn refusal(context: &Context, what: String) -> SqlError {
    context.refused(&what);
    SqlError::new(state::INSUFFICIENT_PRIVILEGE, what)
}

/// Refuses to give something to a role that the user may not become.
pub fn require_member(context: &Context, role: &str) -> SqlResult<()> {
    let (roles, user) = (&context.roles, &context.user);
    (roles.is_superuser(user) || roles.may_become(user, role))
        .ok_or_else(|| refusal(context, format!("must be member of role \"{role}\"")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_sql_types::roles::{Role, Roles};

    fn granted(to: &str, by: &str, privileges: &[Privilege], grantable: &[Privilege]) -> Granted {
        Granted {
            grantable: grantable.iter().copied().collect(),
            ..Granted::new(to, by, privileges.iter().copied().collect())
        }
    }

    #[test]
    fn privileges_are_shown_and_stored_as_postgresql_writes_them() {
        use Privilege::{Insert, Select, Update};
        let entry = granted("alice", "bob", &[Select, Insert, Update], &[Insert]);
        assert_eq!(entry.to_string(), "alice=a*rw/bob");
        let stored = serde_json::to_string(&entry).unwrap();
        assert_eq!(
            stored,
            r#"{"to":"alice","by":"bob","privileges":"arw","grantable":"a"}"#
        );
        assert_eq!(serde_json::from_str::<Granted>(&stored).unwrap(), entry);
        let unknown = stored.replace("arw", "arwq");
        assert!(serde_json::from_str::<Granted>(&unknown).is_err());
    }

    #[test]
    fn names_with_separators_survive_the_text_form() {
        let entry = granted("a=\"b", "c/d", &[Privilege::Select], &[Privilege::Select]);
        assert_eq!(entry.to_string(), r#""a=""b"=r*/"c/d""#);
        assert_eq!(Granted::parse(&entry.to_string()), Some(entry));
        assert_eq!(Granted::parse("a=q/b"), None);
        assert_eq!(Granted::parse("=r/\"\"/b"), None);
    }

    #[test]
    fn members_and_everyone_have_what_was_granted_until_it_is_revoked() {
        use Privilege::{Delete, Insert, Select};
        let roles = Roles::new(["alice", "bob"].map(|name| Role {
            name: name.to_owned(),
            member_of: Vec::from_iter((name == "alice").then(|| "writers".to_owned())),
            ..Role::default()
        }));
        let mut acl = Acl::default();
        acl.grant(granted("writers", "o", &[Insert, Select], &[Insert]));
        acl.grant(granted(PUBLIC, "o", &[Select], &[]));
        let held = |acl: &Acl, user: &str| Protected::new(Class::Table, "o", acl).held(&roles, user);
        let of = |acl: &Acl, user: &str| held(acl, user).0.iter().collect::<Vec<_>>();
        assert_eq!(of(&acl, "alice"), [Insert, Select]);
        assert_eq!(of(&acl, "bob"), [Select]);
        acl.revoke("writers", Some("x"), [Insert].into_iter().collect(), false);
        assert_eq!(of(&acl, "alice"), [Insert, Select], "granted by another user");
        acl.revoke("writers", None, [Insert].into_iter().collect(), true);
        assert_eq!(of(&acl, "alice"), [Insert, Select]);
        assert!(held(&acl, "alice").1.is_empty());
        acl.revoke("writers", None, [Insert, Delete].into_iter().collect(), false);
        acl.revoke(PUBLIC, None, [Select].into_iter().collect(), false);
        assert_eq!(of(&acl, "alice"), [Select]);
        assert_eq!(of(&acl, "bob"), []);
    }
}
