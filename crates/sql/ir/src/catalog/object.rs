//! What the descriptors of all kinds of objects have in common, and those of schemas and enums.

use std::sync::Arc;

use meridian_sql_types::Oid;
use serde::{Deserialize, Serialize};

use super::stored::is_false;
use super::{
    Column, FIRST_AHEAD, Policy, Publication, Routine, Sequence, Table, TypeDefinition, UserCollation,
    UserType, View,
};
use crate::acl::{Acl, DefaultGrant, Protected};
use crate::privileges::built_in::BuiltInGrants;

/// An object of the catalog.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Object {
    /// A schema.
    Schema(Schema),
    /// A function or a procedure.
    Routine(#[serde(with = "super::routine::shared")] Arc<Routine>),
    /// A table with its indexes and constraints.
    Table(Table),
    /// A view.
    View(View),
    /// A sequence.
    Sequence(Sequence),
    /// An enum type.
    Enum(EnumType),
    /// A composite type, a domain or a range type.
    Type(UserType),
    /// A collation.
    Collation(UserCollation),
}

/// A schema.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Schema {
    /// Its OID.
    pub oid: Oid,
    /// Its name.
    pub name: String,
    /// The user who owns it.
    pub owner: String,
    /// What was granted to others.
    #[serde(default, skip_serializing_if = "Acl::is_empty")]
    pub acl: Acl,
    /// What is granted for objects that are created in it. Those of `pg_catalog` count for all
    /// schemas.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub default_grants: Vec<DefaultGrant>,
    /// The owner of the database, who has the rights of `pg_database_owner`. The catalog sets it.
    #[serde(skip)]
    pub database_owner: Option<String>,
    /// The text of COMMENT ON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
    /// The extensions that were created in it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub extensions: Vec<Extension>,
    /// Those of the database, if it is `pg_catalog`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub publications: Vec<Publication>,
    /// The privileges for built-in objects, if it is `pg_catalog`.
    #[serde(default, skip_serializing_if = "BuiltInGrants::is_empty")]
    pub built_in_grants: BuiltInGrants,
    /// The old and new names of the roles that were last renamed here, if it is `pg_catalog`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub renamed_roles: Vec<(String, String)>,
    /// Whether a large object of the database has ever had a comment, if it is `pg_catalog`.
    #[serde(default, skip_serializing_if = "is_false")]
    pub has_large_object_comments: bool,
    /// Whether this is the tombstone of a built-in schema, which exists unless it has one.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_dropped: bool,
}

impl Schema {
    /// An empty schema with the default privileges.
    pub fn new(oid: Oid, name: String, owner: String) -> Self {
        Self {
            oid,
            name,
            owner,
            ..Self::default()
        }
    }
}

/// An extension.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Extension {
    /// Its OID.
    pub oid: Oid,
    /// Its name.
    pub name: String,
    /// Its version. Empty in the tombstone of an extension that new databases have.
    pub version: String,
    /// The user who owns it.
    pub owner: String,
    /// The text of COMMENT ON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
}

/// An enum type.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EnumType {
    /// Its OID.
    pub oid: Oid,
    /// The OID of its array type.
    pub array: Oid,
    /// Its schema.
    pub schema: Oid,
    /// Its name.
    pub name: String,
    /// The user who owns it.
    pub owner: String,
    /// Its labels with their ordinals, in order.
    pub labels: Vec<(i64, String)>,
    /// What was granted to others, or revoked from everyone.
    #[serde(default, skip_serializing_if = "Acl::is_empty")]
    pub acl: Acl,
    /// The text of COMMENT ON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
    /// The ordinals of the labels that the open transaction has added.
    #[serde(skip)]
    pub uncommitted: Vec<i64>,
}

impl EnumType {
    /// The distance between the ordinals of a new type's labels, so that others fit between them.
    pub const GAP: i64 = 1 << 32;
}

/// Borrows a field that all descriptors have. With `mut`, a shared routine is copied first.
macro_rules! field {
    (mut $object:ident.$field:ident) => {
        field!($object, $field, Arc::make_mut, &mut)
    };
    ($object:ident.$field:ident) => {
        field!($object, $field, Arc::as_ref, &)
    };
    ($object:ident, $field:ident, $routine:expr, $($borrow:tt)+) => {
        match $object {
            Object::Schema(found) => $($borrow)+ found.$field,
            Object::Routine(found) => $($borrow)+ $routine(found).$field,
            Object::Table(found) => $($borrow)+ found.$field,
            Object::View(found) => $($borrow)+ found.$field,
            Object::Sequence(found) => $($borrow)+ found.$field,
            Object::Enum(found) => $($borrow)+ found.$field,
            Object::Type(found) => $($borrow)+ found.$field,
            Object::Collation(found) => $($borrow)+ found.$field,
        }
    };
}

impl Object {
    /// The storage id under which a table is locked. A view has its OID, which no table gets.
    pub fn lock_id(&self) -> Option<u32> {
        match self {
            Self::Table(table) => Some(table.storage),
            Self::View(view) => Some(view.oid.0),
            _ => None,
        }
    }

    /// What it is.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Schema(_) => "schema",
            Self::Routine(found) => found.kind(),
            Self::Table(_) if self.is_materialized() => "materialized view",
            Self::Table(_) => "table",
            Self::View(_) => "view",
            Self::Sequence(_) => "sequence",
            Self::Enum(_) | Self::Type(_) => "type",
            Self::Collation(_) => "collation",
        }
    }

    /// Gives it another name.
    pub fn set_name(&mut self, name: String) {
        *field!(mut self.name) = name;
    }

    /// Moves it, unless it is a schema.
    pub fn set_schema(&mut self, schema: Oid) {
        match self {
            Self::Routine(found) => Arc::make_mut(found).schema = schema,
            Self::Table(found) => found.schema = schema,
            Self::View(found) => found.schema = schema,
            Self::Sequence(found) => found.schema = schema,
            Self::Enum(found) => found.schema = schema,
            Self::Type(found) => found.schema = schema,
            Self::Collation(found) => found.schema = schema,
            Self::Schema(_) => {}
        }
    }

    /// The user who owns it.
    pub fn owner(&self) -> &str {
        field!(self.owner)
    }

    /// Gives it to another user, together with what the old owner has and has granted.
    pub fn set_owner(&mut self, owner: String) {
        let old = self.owner().to_owned();
        self.replace_in_columns(&old, &owner);
        *self.acl_mut() = Protected::object(self).given_to(&owner);
        *field!(mut self.owner) = owner;
    }

    /// What was granted to others.
    pub fn acl(&self) -> &Acl {
        field!(self.acl)
    }

    /// As [`Self::acl`], to change it.
    pub fn acl_mut(&mut self) -> &mut Acl {
        field!(mut self.acl)
    }

    /// Sets or removes its comment.
    pub fn set_comment(&mut self, comment: Option<String>) {
        *field!(mut self.comment) = comment;
    }

    /// Its OID.
    pub fn oid(&self) -> Oid {
        *field!(self.oid)
    }

    /// The OIDs that it and its parts have taken from the counter.
    pub fn numbers(&self) -> Vec<u32> {
        let mut all = vec![self.oid().0];
        all.extend(self.triggers().iter().map(|trigger| trigger.oid.0));
        match self {
            Self::Schema(schema) => {
                all.extend(schema.extensions.iter().map(|found| found.oid.0));
                for publication in &schema.publications {
                    all.push(publication.oid.0);
                    all.extend(publication.members.iter().map(|(_, own)| own.0));
                }
            }
            Self::Table(table) => {
                all.extend(Some(table.storage).filter(|storage| *storage < FIRST_AHEAD));
                all.extend(table.indexes.iter().map(|index| index.oid.0));
                all.extend(table.row_security.policies.iter().map(|policy| policy.oid.0));
                all.extend(table.constraints().map(|(_, oid)| oid.0));
            }
            Self::View(_) | Self::Routine(_) | Self::Collation(_) => {}
            Self::Sequence(sequence) => all.extend(Some(sequence.generation).filter(|number| *number > 0)),
            Self::Enum(found) => all.push(found.array.0),
            Self::Type(found) => {
                all.extend(found.as_domain().map(|domain| domain.array.0));
                all.extend(found.checks().iter().map(|check| check.oid.0));
                all.extend(
                    found
                        .as_domain()
                        .and_then(|it| Some(it.not_null_constraint.as_ref()?.oid.0)),
                );
            }
        }
        all
    }

    /// Its name.
    pub fn name(&self) -> &str {
        field!(self.name)
    }

    /// Its schema; for a schema, itself.
    pub fn schema(&self) -> Oid {
        match self {
            Self::Schema(found) => found.oid,
            Self::Routine(found) => found.schema,
            Self::Table(found) => found.schema,
            Self::View(found) => found.schema,
            Self::Sequence(found) => found.schema,
            Self::Enum(found) => found.schema,
            Self::Type(found) => found.schema,
            Self::Collation(found) => found.schema,
        }
    }

    /// The text of COMMENT ON.
    pub fn comment(&self) -> Option<&str> {
        field!(self.comment).as_deref()
    }

    /// The columns of a table or view, hidden ones too, or the attributes of a composite type.
    pub fn all_columns(&self) -> &[Column] {
        match self {
            Self::Table(Table { columns, .. }) | Self::View(View { columns, .. }) => columns,
            Self::Type(found) => found.attributes(),
            Self::Schema(_) | Self::Routine(_) | Self::Sequence(_) | Self::Enum(_) | Self::Collation(_) => {
                &[]
            }
        }
    }

    /// The columns that users see.
    pub fn columns(&self) -> impl Iterator<Item = &Column> {
        self.all_columns().iter().filter(|column| !column.is_hidden)
    }

    /// As [`Self::all_columns`], to change them.
    pub fn columns_mut(&mut self) -> Option<&mut Vec<Column>> {
        match self {
            Self::Table(Table { columns, .. }) | Self::View(View { columns, .. }) => Some(columns),
            Self::Type(found) => match &mut found.definition {
                TypeDefinition::Composite(found) => Some(&mut found.attributes),
                TypeDefinition::Domain(_) | TypeDefinition::Range(_) => None,
            },
            Self::Schema(_) | Self::Routine(_) | Self::Sequence(_) | Self::Enum(_) | Self::Collation(_) => {
                None
            }
        }
    }

    /// The column or attribute with this id.
    pub fn column_mut(&mut self, id: u32) -> Option<&mut Column> {
        self.columns_mut()?.iter_mut().find(|column| column.id == id)
    }

    /// The policies of a table.
    pub fn policies(&self) -> &[Policy] {
        self.as_table().map_or(&[], |table| &table.row_security.policies)
    }

    /// The publications that a schema holds.
    pub fn publications(&self) -> &[Publication] {
        self.as_schema().map_or(&[], |schema| &schema.publications)
    }

    /// The schema, if it is one.
    pub fn as_schema(&self) -> Option<&Schema> {
        match self {
            Self::Schema(found) => Some(found),
            _ => None,
        }
    }

    /// The view, if it is one.
    pub fn as_view(&self) -> Option<&View> {
        match self {
            Self::View(found) => Some(found),
            _ => None,
        }
    }

    /// The sequence, if it is one.
    pub fn as_sequence(&self) -> Option<&Sequence> {
        match self {
            Self::Sequence(found) => Some(found),
            _ => None,
        }
    }

    /// The enum, if it is one.
    pub fn as_enum(&self) -> Option<&EnumType> {
        match self {
            Self::Enum(found) => Some(found),
            _ => None,
        }
    }

    /// The table, if it is one.
    pub fn as_table(&self) -> Option<&Table> {
        match self {
            Self::Table(table) => Some(table),
            _ => None,
        }
    }
}
