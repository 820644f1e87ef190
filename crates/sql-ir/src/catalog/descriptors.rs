//! The descriptors of objects. They are stored as JSON: new fields need a default, and unknown ones
//! are kept out by the version of the catalogue's format.

use serde::{Deserialize, Serialize};

use crate::privileges::{Acl, DefaultGrant, Protected};
use meridian_sql_types::{Oid, Type};

/// An object of the catalogue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Object {
    /// A schema.
    Schema(Schema),
    /// A table with its indexes and constraints.
    Table(Table),
    /// A view.
    View(View),
    /// A sequence.
    Sequence(Sequence),
    /// An enum type.
    Enum(EnumType),
}

/// A schema.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Schema {
    /// Its number.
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
    /// The owner of the database, who has the rights of `pg_database_owner`. The catalogue sets it.
    #[serde(skip)]
    pub database_owner: Option<String>,
    /// The text of COMMENT ON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
}

/// A table.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Table {
    /// Its number.
    pub oid: Oid,
    /// Its schema.
    pub schema: Oid,
    /// Its name.
    pub name: String,
    /// The user who owns it.
    pub owner: String,
    /// The number under which its rows are stored. TRUNCATE gives it a new one.
    pub storage: u32,
    /// Its columns, in their order.
    pub columns: Vec<Column>,
    /// The id of the next column.
    pub next_column: u32,
    /// Its indexes. The first one is the primary key, under which the rows are stored. If none was
    /// declared, its only column is a hidden one.
    pub indexes: Vec<Index>,
    /// The number of the next index.
    pub next_index: u32,
    /// Its CHECK constraints.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<Check>,
    /// Its foreign keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub foreign_keys: Vec<ForeignKey>,
    /// Foreign keys from and to it that do not apply to changes of its rows: DISABLE TRIGGER ALL.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disabled_keys: Vec<Oid>,
    /// The comments on its indexes and constraints.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub part_comments: Vec<PartComment>,
    /// What was granted to others.
    #[serde(default, skip_serializing_if = "Acl::is_empty")]
    pub acl: Acl,
    /// The text of COMMENT ON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
}

/// A comment on an index or a constraint of a table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartComment {
    /// The number of the index or constraint.
    pub oid: Oid,
    /// Whether it is on the constraint. An index may have the same number.
    pub is_constraint: bool,
    /// The text.
    pub text: String,
}

/// A column.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Column {
    /// Its id in stored rows, and its attnum. Never used again after the column was dropped.
    pub id: u32,
    /// Its name.
    pub name: String,
    /// Its type.
    #[serde(with = "type_as_numbers")]
    pub ty: Type,
    /// Whether NULL is refused.
    #[serde(default)]
    pub not_null: bool,
    /// The expression for rows that do not give a value, as SQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default: Option<String>,
    /// GENERATED … AS IDENTITY.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<Identity>,
    /// GENERATED ALWAYS AS (…) STORED, as SQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generated: Option<String>,
    /// The value of rows that are older than the column, in the encoding of rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing: Option<Vec<u8>>,
    /// Whether users see it. A table without a primary key has a hidden column for one.
    #[serde(default)]
    pub is_hidden: bool,
    /// The text of COMMENT ON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
}

/// Whether INSERT may give a value for an identity column.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Identity {
    /// Only with OVERRIDING SYSTEM VALUE.
    Always,
    /// Yes.
    ByDefault,
}

/// An index.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Index {
    /// Its number as a relation.
    pub oid: Oid,
    /// Its name.
    pub name: String,
    /// Its number in keys.
    pub id: u32,
    /// Its columns.
    pub columns: Vec<IndexColumn>,
    /// Whether two rows may not have the same values.
    pub is_unique: bool,
    /// Whether it belongs to a PRIMARY KEY or UNIQUE constraint of the same name.
    #[serde(default)]
    pub is_constraint: bool,
    /// Whether NULLs count as equal.
    #[serde(default)]
    pub nulls_not_distinct: bool,
    /// Only rows for which this is true are in the index, as SQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub predicate: Option<String>,
    /// Whether it belongs to the PRIMARY KEY without holding the rows: USING INDEX.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_primary: bool,
    /// Whether entries of older rows are still missing. Writers keep the index, and nobody reads
    /// it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_building: bool,
    /// The number in keys of an index that gets its entries when it is complete: REINDEX.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<u32>,
    /// INCLUDE: columns that the index names, although queries take them from the row.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub included: Vec<u32>,
}

/// A column of an index.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct IndexColumn {
    /// The id of the table's column; 0 for an expression.
    pub column: u32,
    /// The expression, as SQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expression: Option<String>,
    /// Whether the order is descending.
    #[serde(default)]
    pub is_descending: bool,
}

/// A CHECK constraint.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Check {
    /// Its number.
    pub oid: Oid,
    /// Its name.
    pub name: String,
    /// The condition, as SQL.
    pub condition: String,
    /// NOT VALID: whether older rows may break it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_unchecked: bool,
}

/// A foreign key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ForeignKey {
    /// Its number.
    pub oid: Oid,
    /// Its name.
    pub name: String,
    /// The ids of the referring columns.
    pub columns: Vec<u32>,
    /// The table that it refers to.
    pub to: Oid,
    /// The ids of the columns there.
    pub to_columns: Vec<u32>,
    /// MATCH FULL: the referring columns are all NULL, or none is.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_match_full: bool,
    /// What happens to rows whose target is deleted.
    pub on_delete: Action,
    /// What happens to rows whose target gets other values.
    pub on_update: Action,
    /// Whether it may be checked at the end of the transaction.
    #[serde(default)]
    pub is_deferrable: bool,
    /// Whether it is checked at the end of the transaction unless SET CONSTRAINTS says otherwise.
    #[serde(default)]
    pub is_deferred: bool,
    /// NOT VALID: whether older rows may break it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_unchecked: bool,
}

impl ForeignKey {
    /// Whether a row with these values needs no referenced row.
    pub fn is_exempt(&self, values: &[meridian_sql_types::Datum]) -> bool {
        match self.is_match_full {
            true => values.iter().all(meridian_sql_types::Datum::is_null),
            false => values.iter().any(meridian_sql_types::Datum::is_null),
        }
    }
}

/// What a foreign key does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(clippy::enum_variant_names)] // NO ACTION
pub enum Action {
    /// Refuse, at the end of the statement or transaction.
    #[default]
    NoAction,
    /// Refuse at once.
    Restrict,
    /// Delete the row, or give it the new values.
    Cascade,
    /// Set the columns to NULL.
    SetNull,
    /// Set the columns to their defaults.
    SetDefault,
}

/// A view.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct View {
    /// Its number.
    pub oid: Oid,
    /// Its schema.
    pub schema: Oid,
    /// Its name.
    pub name: String,
    /// The user who owns it.
    pub owner: String,
    /// Its columns.
    pub columns: Vec<Column>,
    /// The query, as SQL.
    pub query: String,
    /// The schemas in which the query looks up names.
    #[serde(default)]
    pub search_path: Vec<Oid>,
    /// The objects that the query uses.
    #[serde(default)]
    pub uses: Vec<Oid>,
    /// Its options with their values as they were written, in lower case.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub options: Vec<(String, String)>,
    /// What was granted to others.
    #[serde(default, skip_serializing_if = "Acl::is_empty")]
    pub acl: Acl,
    /// The text of COMMENT ON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
}

/// A sequence. Its current value is a record of its own.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sequence {
    /// Its number.
    pub oid: Oid,
    /// Its schema.
    pub schema: Oid,
    /// Its name.
    pub name: String,
    /// The user who owns it.
    pub owner: String,
    /// smallint, integer or bigint.
    #[serde(with = "type_as_numbers")]
    pub ty: Type,
    /// The first value.
    pub start: i64,
    /// The step.
    pub increment: i64,
    /// The smallest value.
    pub min: i64,
    /// The largest value.
    pub max: i64,
    /// Whether it begins again after the last value.
    pub cycles: bool,
    /// How many values a session takes at once.
    pub cache: i64,
    /// Grows with every restart and every change of the options above.
    #[serde(default, skip_serializing_if = "is_first_generation")]
    pub generation: u32,
    /// The table and column with which it is dropped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owned_by: Option<(Oid, u32)>,
    /// Whether the default of that column needs USAGE on it. For sequences that were stored without
    /// this field, INSERT on the table is enough.
    #[serde(default, skip_serializing_if = "is_false")]
    pub needs_usage: bool,
    /// What was granted to others.
    #[serde(default, skip_serializing_if = "Acl::is_empty")]
    pub acl: Acl,
    /// The text of COMMENT ON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
}

fn is_first_generation(generation: &u32) -> bool {
    *generation == 0
}

/// An enum type.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EnumType {
    /// Its number.
    pub oid: Oid,
    /// The number of the type of its arrays.
    pub array: Oid,
    /// Its schema.
    pub schema: Oid,
    /// Its name.
    pub name: String,
    /// The user who owns it.
    pub owner: String,
    /// Its labels with their places, in order.
    pub labels: Vec<(i64, String)>,
    /// What was granted to others, or revoked from everyone.
    #[serde(default, skip_serializing_if = "Acl::is_empty")]
    pub acl: Acl,
}

impl Object {
    /// What it is.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Schema(_) => "schema",
            Self::Table(_) => "table",
            Self::View(_) => "view",
            Self::Sequence(_) => "sequence",
            Self::Enum(_) => "type",
        }
    }

    /// Gives it another name.
    pub fn set_name(&mut self, name: String) {
        match self {
            Self::Schema(found) => found.name = name,
            Self::Table(found) => found.name = name,
            Self::View(found) => found.name = name,
            Self::Sequence(found) => found.name = name,
            Self::Enum(found) => found.name = name,
        }
    }

    /// The user who owns it.
    pub fn owner(&self) -> &str {
        match self {
            Self::Schema(found) => &found.owner,
            Self::Table(found) => &found.owner,
            Self::View(found) => &found.owner,
            Self::Sequence(found) => &found.owner,
            Self::Enum(found) => &found.owner,
        }
    }

    /// Gives it to another user, together with what the old owner has and has granted.
    pub fn set_owner(&mut self, owner: String) {
        let given = Protected::object(self).given_to(&owner);
        if let Some(acl) = self.acl_mut() {
            *acl = given;
        }
        match self {
            Self::Schema(found) => found.owner = owner,
            Self::Table(found) => found.owner = owner,
            Self::View(found) => found.owner = owner,
            Self::Sequence(found) => found.owner = owner,
            Self::Enum(found) => found.owner = owner,
        }
    }

    /// What was granted to others.
    pub fn acl(&self) -> Option<&Acl> {
        match self {
            Self::Schema(found) => Some(&found.acl),
            Self::Table(found) => Some(&found.acl),
            Self::View(found) => Some(&found.acl),
            Self::Sequence(found) => Some(&found.acl),
            Self::Enum(found) => Some(&found.acl),
        }
    }

    /// As [`Self::acl`], to change it.
    pub fn acl_mut(&mut self) -> Option<&mut Acl> {
        match self {
            Self::Schema(found) => Some(&mut found.acl),
            Self::Table(found) => Some(&mut found.acl),
            Self::View(found) => Some(&mut found.acl),
            Self::Sequence(found) => Some(&mut found.acl),
            Self::Enum(found) => Some(&mut found.acl),
        }
    }

    /// Sets or removes its comment.
    pub fn set_comment(&mut self, comment: Option<String>) {
        match self {
            Self::Schema(found) => found.comment = comment,
            Self::Table(found) => found.comment = comment,
            Self::View(found) => found.comment = comment,
            Self::Sequence(found) => found.comment = comment,
            Self::Enum(_) => {}
        }
    }

    /// Its number.
    pub fn oid(&self) -> Oid {
        match self {
            Self::Schema(found) => found.oid,
            Self::Table(found) => found.oid,
            Self::View(found) => found.oid,
            Self::Sequence(found) => found.oid,
            Self::Enum(found) => found.oid,
        }
    }

    /// Its name.
    pub fn name(&self) -> &str {
        match self {
            Self::Schema(found) => &found.name,
            Self::Table(found) => &found.name,
            Self::View(found) => &found.name,
            Self::Sequence(found) => &found.name,
            Self::Enum(found) => &found.name,
        }
    }

    /// Its schema; for a schema, itself.
    pub fn schema(&self) -> Oid {
        match self {
            Self::Schema(found) => found.oid,
            Self::Table(found) => found.schema,
            Self::View(found) => found.schema,
            Self::Sequence(found) => found.schema,
            Self::Enum(found) => found.schema,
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

impl Table {
    /// The column with this id.
    pub fn column(&self, id: u32) -> Option<&Column> {
        self.columns.iter().find(|column| column.id == id)
    }

    /// The place of the column with this id.
    pub fn position(&self, id: u32) -> Option<usize> {
        self.columns.iter().position(|column| column.id == id)
    }

    /// The place of the visible column with this name.
    pub fn named(&self, name: &str) -> Option<usize> {
        self.columns
            .iter()
            .position(|column| !column.is_hidden && column.name == name)
    }

    /// The columns that users see.
    pub fn visible(&self) -> impl Iterator<Item = &Column> {
        self.columns.iter().filter(|column| !column.is_hidden)
    }

    /// The index under which the rows are stored.
    pub fn primary(&self) -> Option<&Index> {
        self.indexes.first()
    }

    /// The index of the PRIMARY KEY constraint, if there is one.
    pub fn primary_key(&self) -> Option<&Index> {
        let mut constraints = self.index_constraints();
        constraints.find_map(|(index, is_primary)| is_primary.then_some(index))
    }

    /// The indexes that enforce a constraint for all rows, and whether it is the PRIMARY KEY.
    pub fn index_constraints(&self) -> impl Iterator<Item = (&Index, bool)> {
        let all = self.indexes.iter().enumerate();
        let constraints = all.filter(|(_, index)| index.is_constraint && !index.is_building);
        constraints.map(|(place, index)| (index, place == 0 || index.is_primary))
    }

    /// Says that all indexes are complete: the rows were written anew, or there are none.
    pub fn set_built(&mut self) {
        self.indexes.retain(|index| index.replaces.is_none());
        self.indexes
            .iter_mut()
            .for_each(|index| index.is_building = false);
    }

    /// Says that an index is complete. One that was built for another one gives it its entries, and
    /// is gone. Returns the number in keys whose entries nothing needs any more.
    pub fn complete(&mut self, index: Oid) -> Option<u32> {
        let place = self.indexes.iter().position(|known| known.oid == index)?;
        let found = self.indexes.get_mut(place)?;
        found.is_building = false;
        let replaced = found.replaces?;
        let new = self.indexes.remove(place);
        self.part_comments
            .retain(|comment| comment.is_constraint || comment.oid != index);
        match self.indexes.iter_mut().find(|known| known.id == replaced) {
            Some(old) => Some(std::mem::replace(&mut old.id, new.id)),
            // It was dropped meanwhile.
            None => Some(new.id),
        }
    }

    /// The place of the index that finds the row with these columns, as a foreign key needs it:
    /// unique, and over all rows.
    pub fn unique_over(&self, columns: &[u32]) -> Option<usize> {
        self.indexes.iter().position(|index| {
            index.is_unique
                && index.has_all_rows()
                && index.columns.len() == columns.len()
                && index.columns.iter().all(|part| columns.contains(&part.column))
        })
    }
}

impl Index {
    /// Whether every row of the table can be found through it.
    pub fn has_all_rows(&self) -> bool {
        self.predicate.is_none() && !self.is_building
    }
}

impl Column {
    /// A column without rules.
    pub fn new(id: u32, name: String, ty: Type) -> Self {
        Self {
            id,
            name,
            ty,
            not_null: false,
            default: None,
            identity: None,
            generated: None,
            missing: None,
            is_hidden: false,
            comment: None,
        }
    }
}

fn is_false(value: &bool) -> bool {
    !value
}

/// Stores a type as `[oid, modifier]`.
mod type_as_numbers {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use meridian_sql_types::{Oid, Type};

    pub(super) fn serialize<S: Serializer>(ty: &Type, serializer: S) -> Result<S::Ok, S::Error> {
        (ty.oid.0, ty.modifier).serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Type, D::Error> {
        let (oid, modifier) = Deserialize::deserialize(deserializer)?;
        Ok(Type {
            oid: Oid(oid),
            modifier,
        })
    }
}
