//! The descriptor of a column.

use meridian_sql_types::types::text::truncate_name;
use meridian_sql_types::{Oid, Type};
use serde::{Deserialize, Serialize};

use super::stored::{is_false, type_as_numbers};
use super::{NotNull, StorageParameters};
use crate::acl::Acl;

/// A column.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Column {
    /// Its id in stored rows, and its attnum. Never used again after the column was dropped.
    pub id: u32,
    /// Its name.
    pub name: String,
    /// The type of its values, which is never a domain.
    #[serde(with = "type_as_numbers")]
    pub ty: Type,
    /// Whether NULL is refused, and no row has it.
    #[serde(default)]
    pub not_null: bool,
    /// The constraint that refuses NULL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_null_constraint: Option<Box<NotNull>>,
    /// The expression for rows that do not give a value, as SQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default: Option<String>,
    /// GENERATED … AS IDENTITY.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<Identity>,
    /// GENERATED ALWAYS AS (…) STORED, as SQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generated: Option<String>,
    /// Whether that was declared VIRTUAL. Its values are stored all the same.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_virtual: bool,
    /// `attmissingval`: the value for rows that are older than the column, in the encoding of rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing: Option<Vec<u8>>,
    /// Whether users see it. A table without a primary key has a hidden column for one.
    #[serde(default)]
    pub is_hidden: bool,
    /// The domain, or the array of one, that it was declared with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub domain: Option<Oid>,
    /// The text of COMMENT ON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
    /// What was granted for it alone.
    #[serde(default, skip_serializing_if = "Acl::is_empty")]
    pub acl: Acl,
    /// The name of its collation, unless that is the default of its type.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collation: Option<String>,
    /// SET STATISTICS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub statistics_target: Option<i32>,
    /// SET STORAGE, as the letter of `attstorage`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<char>,
    /// COMPRESSION, as the letter of `attcompression`. It has no effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compression: Option<char>,
    /// SET (…): `attoptions`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub options: StorageParameters,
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

/// The one of these column names that a statement means, or else `written` itself.
///
/// Identifiers are truncated, but views and CREATE TABLE AS of earlier versions have stored longer
/// names. A truncated name that fits several of them means none.
pub fn stored_name<'a>(written: &'a str, names: impl Iterator<Item = &'a str>) -> &'a str {
    let mut fitting = names.filter(|name| truncate_name(name) == written);
    fitting
        .next()
        .filter(|_| fitting.next().is_none())
        .unwrap_or(written)
}

impl Column {
    /// Whether new rows must have a value. Older ones may lack it if the constraint is NOT VALID.
    pub fn refuses_null(&self) -> bool {
        self.not_null
            || self
                .not_null_constraint
                .as_ref()
                .is_some_and(|it| it.is_unchecked)
    }

    /// The type that it was declared with.
    pub fn declared(&self) -> Type {
        self.domain.map_or(self.ty, Type::from)
    }

    /// A column without default and constraints.
    pub fn new(id: u32, name: String, ty: Type) -> Self {
        Self {
            id,
            name,
            ty,
            not_null: false,
            not_null_constraint: None,
            default: None,
            identity: None,
            generated: None,
            is_virtual: false,
            missing: None,
            is_hidden: false,
            domain: None,
            comment: None,
            acl: Acl::default(),
            collation: None,
            statistics_target: None,
            storage: None,
            compression: None,
            options: Vec::new(),
        }
    }
}
