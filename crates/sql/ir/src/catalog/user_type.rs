//! The descriptors of composite types, domains and range types.

use meridian_sql_types::{Oid, Type};
use serde::{Deserialize, Serialize};

use super::Column;
use super::conversions::Conversions;
use super::routine::Support;
use super::stored::{is_false, type_as_numbers};
use crate::acl::Acl;

/// A user-defined type other than an enum.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UserType {
    /// Its OID as an object. That of the type is [`Self::ty`].
    pub oid: Oid,
    /// Its schema.
    pub schema: Oid,
    /// Its name.
    pub name: String,
    /// The user who owns it.
    pub owner: String,
    /// What its values are.
    pub definition: TypeDefinition,
    /// What was granted to others, or revoked from everyone.
    #[serde(default, skip_serializing_if = "Acl::is_empty")]
    pub acl: Acl,
    /// The text of COMMENT ON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
    /// What its definitions convert.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversions: Conversions,
}

/// What the values of a type are.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TypeDefinition {
    /// Rows.
    Composite(Composite),
    /// Some values of another type.
    Domain(Domain),
    /// Ranges.
    Range(RangeType),
}

/// A composite type. Values hold their fields by position.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Composite {
    /// Its attributes, in their order.
    pub attributes: Vec<Column>,
    /// The id of the next one.
    pub next_attribute: u32,
}

/// A domain.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Domain {
    /// The OID of its array type.
    pub array: Oid,
    /// The type over which it was declared, which may be a domain.
    #[serde(with = "type_as_numbers")]
    pub over: Type,
    /// Whether NULL is refused.
    #[serde(default, skip_serializing_if = "is_false")]
    pub not_null: bool,
    /// The constraint that refuses it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_null_constraint: Option<Box<super::NotNull>>,
    /// The default of its columns, as SQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default: Option<String>,
    /// The name of its collation, unless that is the default of its base type.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collation: Option<String>,
    /// Its CHECK constraints, sorted by name, in which order they are tested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<DomainCheck>,
}

/// A CHECK constraint of a domain.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DomainCheck {
    /// Its OID.
    pub oid: Oid,
    /// Its name.
    pub name: String,
    /// The condition, as SQL over the column `value`.
    pub condition: String,
    /// NOT VALID: whether older values may break it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_unchecked: bool,
    /// The text of COMMENT ON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
}

/// A range type.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RangeType {
    /// The type of its bounds, which may be a domain.
    pub subtype: Oid,
    /// The name of its multirange type.
    pub multirange: String,
    /// The schema of that, if it is another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub multirange_schema: Option<Oid>,
    /// The function `subtype_diff`. Only the page splits of PostgreSQL's GiST need it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub difference: Option<Support>,
}

impl UserType {
    /// The OID of the type.
    pub fn ty(&self) -> Oid {
        match self.definition {
            TypeDefinition::Composite(_) => self.oid.row_type(),
            TypeDefinition::Domain(_) => self.oid,
            TypeDefinition::Range(_) => self.oid.range_type(),
        }
    }

    /// The schemas, names and OIDs of the types that it defines, without those of arrays.
    pub fn names(&self) -> impl Iterator<Item = ((Oid, &str), Oid)> {
        let own = ((self.schema, self.name.as_str()), self.ty());
        std::iter::once(own).chain(self.multirange().zip(self.ty().multirange()))
    }

    /// The schema and the name of the multirange type, if it is a range type.
    pub fn multirange(&self) -> Option<(Oid, &str)> {
        let range = self.as_range()?;
        Some((range.multirange_schema.unwrap_or(self.schema), &range.multirange))
    }

    /// Its attributes. Only a composite type has any.
    pub fn attributes(&self) -> &[Column] {
        self.as_composite().map_or(&[], |found| &found.attributes)
    }

    /// The composite type, if it is one.
    pub fn as_composite(&self) -> Option<&Composite> {
        match &self.definition {
            TypeDefinition::Composite(found) => Some(found),
            _ => None,
        }
    }

    /// The domain, if it is one.
    pub fn as_domain(&self) -> Option<&Domain> {
        match &self.definition {
            TypeDefinition::Domain(found) => Some(found),
            _ => None,
        }
    }

    /// The range type, if it is one.
    pub fn as_range(&self) -> Option<&RangeType> {
        match &self.definition {
            TypeDefinition::Range(found) => Some(found),
            _ => None,
        }
    }

    /// Its CHECK constraints. Only a domain has any.
    pub fn checks(&self) -> &[DomainCheck] {
        self.as_domain().map_or(&[], |found| &found.checks)
    }
}

impl Domain {
    /// The OID of the table that [`Catalog::value_table`](super::Catalog::value_table) makes.
    pub const VALUE_TABLE: Oid = Oid(0);
}

#[cfg(test)]
mod tests {
    use crate::catalog::Object;

    #[test]
    fn stored_descriptors_stay_readable() {
        let definitions = [
            r#"{"composite":{"attributes":[{"id":2,"name":"a","ty":[23,-1],"not_null":false,"is_hidden":false,"domain":16390}],"next_attribute":3}}"#,
            r#"{"domain":{"array":16401,"over":[1043,9],"not_null":true,"default":"'a'","collation":"C","checks":[{"oid":16402,"name":"c","condition":"true","is_unchecked":true}]}}"#,
            r#"{"range":{"subtype":701,"multirange":"m"}}"#,
            r#"{"range":{"subtype":701,"multirange":"m","multirange_schema":16390,"difference":{"built_in":"float8mi"}}}"#,
        ];
        for definition in definitions {
            let stored = format!(
                r#"{{"kind":"type","oid":16400,"schema":2200,"name":"t","owner":"a","definition":{definition}}}"#
            );
            let object: Object = serde_json::from_str(&stored).unwrap();
            assert_eq!(serde_json::to_string(&object).unwrap(), stored);
        }
    }
}
