//! The descriptor of a view.

use meridian_sql_types::Oid;
use serde::{Deserialize, Serialize};

use super::Column;
use super::conversions::Conversions;
use crate::privileges::Acl;

/// A view.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct View {
    /// Its OID.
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
    /// Its triggers, in the order of their names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub triggers: Vec<super::Trigger>,
    /// What was granted to others.
    #[serde(default, skip_serializing_if = "Acl::is_empty")]
    pub acl: Acl,
    /// The text of COMMENT ON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
    /// What its definitions convert.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversions: Conversions,
}
