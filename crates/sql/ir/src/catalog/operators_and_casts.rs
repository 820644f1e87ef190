//! User-defined operators and casts. Each is a routine without a body, which stands for a function.
//!
//! An operator has its symbol as its name, and its operands as parameters. A cast has no name and
//! is in `pg_catalog`; its parameter is the source, and its result the target.

use std::sync::Arc;

use meridian_sql_types::Oid;
use meridian_sql_types::types::cast::CastContext;
use serde::{Deserialize, Serialize};

use super::routine::Support;
use super::stored::is_false;
use super::{Catalog, Routine};

/// What a routine is if no call can name it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Notation {
    /// An operator.
    Operator(Operator),
    /// A cast.
    Cast(Cast),
}

/// An operator. Only its function takes effect: no plan relies on the rest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operator {
    /// Computes its result.
    pub function: Support,
    /// The symbol of the operator that gives the same result for swapped operands.
    pub commutator: Option<String>,
    /// The symbol of the one that gives the opposite result.
    pub negator: Option<String>,
    /// HASHES
    #[serde(default, skip_serializing_if = "is_false")]
    pub hashes: bool,
    /// MERGES
    #[serde(default, skip_serializing_if = "is_false")]
    pub merges: bool,
}

/// A cast.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cast {
    /// Converts a value. `None`: the text form does.
    pub function: Option<Support>,
    /// The weakest context in which it is applied.
    #[serde(with = "StoredContext")]
    pub context: CastContext,
    /// Whether it is newer than all descriptors that lack a record of their
    /// [conversions](super::conversions), so that none of those needs it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_tracked: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "CastContext", rename_all = "snake_case")]
enum StoredContext {
    Implicit,
    Assignment,
    Explicit,
}

impl Notation {
    /// The function that it stands for.
    pub fn function(&self) -> Option<&Support> {
        match self {
            Self::Operator(operator) => Some(&operator.function),
            Self::Cast(cast) => cast.function.as_ref(),
        }
    }
}

impl Routine {
    /// The operator, if it is one.
    pub fn as_operator(&self) -> Option<&Operator> {
        match &self.notation {
            Some(Notation::Operator(found)) => Some(found),
            _ => None,
        }
    }

    /// The cast, if it is one.
    pub fn as_cast(&self) -> Option<&Cast> {
        match &self.notation {
            Some(Notation::Cast(found)) => Some(found),
            _ => None,
        }
    }
}

impl Catalog {
    /// The operators of all schemas that have this symbol.
    pub fn operators_named(&self, symbol: &str) -> impl Iterator<Item = &Arc<Routine>> + use<'_> {
        self.all_named(symbol)
            .filter(|found| found.as_operator().is_some())
    }

    /// The operator with this symbol and these types of operands in a schema.
    pub fn operator_in(&self, schema: Oid, symbol: &str, operands: &[Oid]) -> Option<&Arc<Routine>> {
        self.operators_named(symbol)
            .find(|found| found.schema == schema && found.input_types() == operands)
    }

    /// The user-defined casts, each with its source.
    pub fn casts(&self) -> impl Iterator<Item = (Oid, &Arc<Routine>, &Cast)> {
        self.all_named("")
            .filter_map(|found| Some((found.parameters.first()?.ty, found, found.as_cast()?)))
    }

    /// The cast that a user has defined between two types.
    pub fn cast(&self, from: Oid, to: Oid) -> Option<(&Arc<Routine>, &Cast)> {
        self.casts()
            .find(|(source, found, _)| *source == from && found.result == to)
            .map(|(_, found, cast)| (found, cast))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_stays_readable() {
        for stored in [
            r#"{"operator":{"function":{"routine":16400},"commutator":"<>","negator":null,"hashes":true}}"#,
            r#"{"cast":{"function":{"built_in":"length"},"context":"assignment"}}"#,
            r#"{"cast":{"function":null,"context":"implicit","is_tracked":true}}"#,
        ] {
            let notation: Notation = serde_json::from_str(stored).unwrap();
            assert_eq!(serde_json::to_string(&notation).unwrap(), stored);
        }
    }
}
