//! The descriptors of CHECK and NOT NULL constraints, and of foreign keys.

pub use meridian_sql_types::clauses::ReferentialAction as Action;
use meridian_sql_types::{Datum, Oid};
use serde::{Deserialize, Serialize};

use super::stored::is_false;

/// A CHECK constraint.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Check {
    /// Its OID.
    pub oid: Oid,
    /// Its name.
    pub name: String,
    /// The condition, as SQL.
    pub condition: String,
    /// NOT VALID: whether older rows may break it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_unchecked: bool,
    /// NO INHERIT.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_no_inherit: bool,
    /// NOT ENFORCED: no row is checked, so it is also NOT VALID.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_not_enforced: bool,
}

/// The NOT NULL of a column or a domain as a constraint with a name. Only databases of version 18
/// have these.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NotNull {
    /// Its OID.
    pub oid: Oid,
    /// Its name.
    pub name: String,
    /// NOT VALID: older rows may have NULL, so `not_null` of the column is false.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_unchecked: bool,
    /// NO INHERIT.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_no_inherit: bool,
}

/// A foreign key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ForeignKey {
    /// Its OID.
    pub oid: Oid,
    /// Its name.
    pub name: String,
    /// The ids of the referencing columns.
    pub columns: Vec<u32>,
    /// The referenced table.
    pub to: Oid,
    /// The ids of the columns there.
    pub to_columns: Vec<u32>,
    /// MATCH FULL: the referencing columns are all NULL, or none is.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_match_full: bool,
    /// The action for ON DELETE.
    pub on_delete: Action,
    /// The action for ON UPDATE.
    pub on_update: Action,
    /// DEFERRABLE: whether it may be checked at the end of the transaction.
    #[serde(default)]
    pub is_deferrable: bool,
    /// INITIALLY DEFERRED: checked at the commit unless SET CONSTRAINTS says otherwise.
    #[serde(default)]
    pub is_deferred: bool,
    /// NOT VALID: whether older rows may break it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_unchecked: bool,
    /// NOT ENFORCED: no row is checked and no action runs, so it is also NOT VALID.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_not_enforced: bool,
    /// The ids of the columns that ON DELETE SET NULL or SET DEFAULT sets. Empty: all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub on_delete_columns: Vec<u32>,
    /// In a partition, the parent's foreign key for which it stands.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inherited_from: Option<Oid>,
}

impl ForeignKey {
    /// Whether a row with these values needs no referenced row.
    pub fn is_exempt(&self, values: &[Datum]) -> bool {
        match self.is_match_full {
            true => values.iter().all(Datum::is_null),
            false => values.iter().any(Datum::is_null),
        }
    }
}
