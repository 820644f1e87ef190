//! The access control lists of the catalog's objects.

use super::{Database, Object, PG_CATALOG, Schema};
use crate::acl::{Acl, Class, Protected};

impl Class {
    /// The class of an object.
    pub fn of(object: &Object) -> Self {
        match object {
            Object::Table(_) | Object::View(_) => Self::Table,
            Object::Sequence(_) => Self::Sequence,
            Object::Enum(_) | Object::Type(_) | Object::Collation(_) => Self::Type,
            Object::Schema(_) => Self::Schema,
            Object::Routine(_) => Self::Function,
        }
    }
}

impl<'a> Protected<'a> {
    /// An object of the catalog.
    pub fn object(object: &'a Object) -> Self {
        Self {
            kind: object.kind(),
            name: object.name(),
            database_owner: match object {
                Object::Schema(schema) => schema.database_owner.as_deref(),
                _ => None,
            },
            ..Self::new(Class::of(object), object.owner(), object.acl())
        }
    }

    /// A database.
    pub fn database(database: &'a Database) -> Self {
        Self {
            name: &database.name,
            ..Self::new(Class::Database, &database.owner, &database.acl)
        }
    }
}

impl Schema {
    /// The default privileges that it keeps for the new objects of an owner: for `pg_catalog` the
    /// complete list, and for other schemas what is added to that.
    pub fn default_acl(&self, class: Class, owner: &str) -> Acl {
        let all = self.default_grants.iter();
        let own = all.filter(|known| known.owner == owner && known.kind == class.name());
        let acl = Acl(own.map(|known| known.granted.clone()).collect());
        match self.oid {
            PG_CATALOG => Protected::new(class, owner, &acl).listed(),
            _ => acl,
        }
    }
}
