//! The collations of CREATE COLLATION, and the names of all collations.

use meridian_sql_types::collation::Collation;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError};
use serde::{Deserialize, Serialize};

use super::terms::{Group, Term};
use super::{Catalog, Object, PG_CATALOG};
use crate::acl::Acl;

/// A collation that a user has created.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UserCollation {
    /// Its OID.
    pub oid: Oid,
    /// Its schema.
    pub schema: Oid,
    /// Its name.
    pub name: String,
    /// The user who owns it.
    pub owner: String,
    /// What it does. Columns and indexes store a copy.
    pub rules: Collation,
    /// ICU's locale or libc's LC_COLLATE, as it was written.
    pub locale: String,
    /// LC_CTYPE, if its provider is libc.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ctype: Option<String>,
    /// Always empty: everyone may use a collation.
    #[serde(skip)]
    pub acl: Acl,
    /// The text of COMMENT ON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
}

impl Object {
    /// The collation, if it is one.
    pub fn as_collation(&self) -> Option<&UserCollation> {
        match self {
            Self::Collation(found) => Some(found),
            _ => None,
        }
    }

    /// The users' collations of its columns, of its keys, or of the domain that it is.
    pub(super) fn used_collations(&self) -> impl Iterator<Item = Oid> {
        let domain = self.as_type().and_then(|found| found.as_domain());
        let keys = self.as_table().into_iter().flat_map(|table| {
            let parts = table.partition_key.iter().flat_map(|key| &key.parts);
            let of_indexes = table.indexes.iter().flat_map(|index| &index.columns);
            of_indexes.chain(parts.map(|part| &part.key))
        });
        let names = (self.columns().map(|column| &column.collation))
            .chain(keys.map(|key| &key.collation))
            .chain(domain.map(|domain| &domain.collation));
        let collations = names.filter_map(|name| Collation::named(name.as_ref()?));
        collations
            .filter(|found| !found.is_built_in())
            .map(Collation::oid)
    }
}

impl Catalog {
    /// All collations that users have created.
    pub fn user_collations(&self) -> impl Iterator<Item = &UserCollation> {
        self.find(Term::Group(Group::Collations))
            .filter_map(|object| object.as_collation())
    }

    /// The user's collation with this OID.
    pub fn user_collation(&self, oid: Oid) -> Option<&UserCollation> {
        self.object(oid)?.as_collation()
    }

    /// The collation with this OID.
    pub fn collation(&self, oid: Oid) -> Option<Collation> {
        Collation::from_oid(oid).or_else(|| Some(self.user_collation(oid)?.rules))
    }

    /// The collation with this name in the schema. Locales need a database in UTF-8.
    pub fn collation_in(&self, schema: Oid, name: &str) -> Option<Collation> {
        if schema == PG_CATALOG {
            let is_usable = |found: &Collation| found.is_bytewise() || !self.database.properties.is_sql_ascii;
            return Collation::built_in(name).filter(is_usable);
        }
        self.collation(self.contents.last(Term::Collation(name.to_owned(), schema))?)
    }

    /// The collation that a name without a schema means.
    pub fn find_collation(&self, search_path: &[Oid], name: &str) -> Option<Collation> {
        let implicit = Some(&PG_CATALOG).filter(|schema| !search_path.contains(schema));
        let mut schemas = implicit.into_iter().chain(search_path);
        schemas.find_map(|schema| {
            self.collation_in(*schema, name)
                .filter(|_| !self.is_temporary_schema(*schema))
        })
    }

    /// The schema and the name of a collation.
    pub fn collation_name(&self, collation: Collation) -> (Oid, &str) {
        let created = (!collation.is_built_in()).then(|| self.user_collation(collation.oid()));
        match created.flatten() {
            Some(found) => (found.schema, &found.name),
            None => (PG_CATALOG, collation.base_name()),
        }
    }

    /// The error for a name that no collation has.
    pub fn unknown_collation(&self, name: &str) -> SqlError {
        let encoding = self.database.encoding().name();
        let what = format!("collation \"{name}\" for encoding \"{encoding}\" does not exist");
        SqlError::new(state::UNDEFINED_OBJECT, what)
    }
}
