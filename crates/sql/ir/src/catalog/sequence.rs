//! The descriptor of a sequence.

use meridian_sql_types::{Oid, Type};
use serde::{Deserialize, Serialize};

use super::stored::{is_false, type_as_numbers};
use crate::acl::Acl;

/// A sequence. Its current value is a record of its own.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sequence {
    /// Its OID.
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
    /// The increment.
    pub increment: i64,
    /// The smallest value.
    pub min: i64,
    /// The largest value.
    pub max: i64,
    /// CYCLE: whether it wraps around after the last value.
    pub cycles: bool,
    /// CACHE: how many values are preallocated.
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
    /// UNLOGGED. It is as durable as all others.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_unlogged: bool,
    /// What was granted to others.
    #[serde(default, skip_serializing_if = "Acl::is_empty")]
    pub acl: Acl,
    /// The text of COMMENT ON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
}

impl Sequence {
    /// Whether the fields that must fit those of its table are the same in another version.
    pub fn is_attached_like(&self, other: &Self) -> bool {
        (self.schema, &self.owner, self.owned_by) == (other.schema, &other.owner, other.owned_by)
    }
}

fn is_first_generation(generation: &u32) -> bool {
    *generation == 0
}
