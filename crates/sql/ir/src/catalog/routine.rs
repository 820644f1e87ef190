//! The descriptors of functions and procedures.

use std::sync::Arc;

use meridian_sql_types::Oid;
pub use meridian_sql_types::clauses::ParameterMode as Mode;
use serde::{Deserialize, Serialize};

use super::conversions::Conversions;
use super::operators_and_casts::Notation;
use super::role_settings::Assignments;
use super::stored::is_false;
use super::terms::Term;
use super::{Catalog, Object, PG_CATALOG};
use crate::acl::Acl;
use crate::function::Volatility;

/// A function or a procedure.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Routine {
    /// Its OID; 0 for the block of DO.
    pub oid: Oid,
    /// Its schema.
    pub schema: Oid,
    /// Its name. Overloads share it.
    pub name: String,
    /// The user who owns it.
    pub owner: String,
    /// What was granted to others, or revoked from everyone.
    #[serde(default, skip_serializing_if = "Acl::is_empty")]
    pub acl: Acl,
    /// The text of COMMENT ON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
    /// Whether CALL runs it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_procedure: bool,
    /// The language of its body.
    pub language: Language,
    /// Its inputs and outputs, and then the columns of RETURNS TABLE.
    pub parameters: Vec<Parameter>,
    /// The type of its result, or of each of its results.
    pub result: Oid,
    /// Whether it is set-returning.
    #[serde(default, skip_serializing_if = "is_false")]
    pub returns_set: bool,
    /// The text after AS. Empty if it has a standard body.
    pub body: String,
    /// RETURN or BEGIN ATOMIC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standard_body: Option<StandardBody>,
    /// What takes the place of the body if it is an aggregate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aggregate: Option<Aggregate>,
    /// The same if it is an operator or a cast.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notation: Option<Notation>,
    /// Its declared volatility.
    pub volatility: Volatility,
    /// STRICT: whether it is not called if an argument is NULL.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_strict: bool,
    /// SECURITY DEFINER: whether it runs as its owner.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_security_definer: bool,
    /// LEAKPROOF: whether a superuser has declared that it reveals nothing about its arguments.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_leakproof: bool,
    /// What PARALLEL says.
    pub parallel: Parallel,
    /// What COST says.
    pub cost: f32,
    /// How many rows the planner expects of it; 0 unless it returns a set.
    pub rows: f32,
    /// The settings with which it runs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settings: Assignments,
    /// What its definitions convert.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversions: Conversions,
}

/// The language of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Language {
    /// Statements, of which the last gives the result.
    Sql,
    /// PL/pgSQL
    PlPgSql,
}

/// A body whose names were resolved when it was created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandardBody {
    /// Whether it stands between BEGIN ATOMIC and END.
    pub is_atomic: bool,
    /// Stored definitions, each with whether it was written as RETURN.
    pub statements: Vec<(String, bool)>,
}

/// How an aggregate computes its result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Aggregate {
    /// The type of its state.
    pub state_type: Oid,
    /// The text of the initial state.
    pub initial: Option<String>,
    /// The transition function: computes the next state from the last one and the arguments.
    pub transition: Support,
    /// The final function: computes the result from the last state.
    pub finish: Option<Support>,
    /// Whether that also takes a NULL for each argument.
    pub finish_takes_arguments: bool,
    /// The combine function: merges two states. No plan needs it.
    pub combine: Option<Support>,
}

/// A function that an aggregate, an operator or a cast uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Support {
    /// The name of a built-in one, whose OID may change.
    BuiltIn(String),
    /// A user-defined one.
    Routine(Oid),
}

/// Whether parallel workers could call a function. Meridian has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Parallel {
    /// Not even their leader.
    Unsafe,
    /// Only their leader.
    Restricted,
    /// All of them.
    Safe,
}

/// A parameter of a routine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parameter {
    /// Empty if it has none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Its declared type. That of a variadic one is an array.
    pub ty: Oid,
    /// Its direction.
    pub mode: Mode,
    /// A stored definition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default: Option<String>,
}

impl Language {
    /// Its name in `pg_language`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sql => "sql",
            Self::PlPgSql => "plpgsql",
        }
    }
}

impl Routine {
    /// A procedure without a name or parameters, with the defaults of all options.
    pub fn new(language: Language, body: String, owner: String) -> Self {
        Self {
            oid: Oid(0),
            schema: PG_CATALOG,
            name: String::new(),
            owner,
            acl: Acl::default(),
            comment: None,
            is_procedure: true,
            language,
            parameters: Vec::new(),
            result: Oid::VOID,
            returns_set: false,
            body,
            standard_body: None,
            aggregate: None,
            notation: None,
            volatility: Volatility::Volatile,
            is_strict: false,
            is_security_definer: false,
            is_leakproof: false,
            parallel: Parallel::Unsafe,
            cost: 100.0,
            rows: 0.0,
            settings: Vec::new(),
            conversions: None,
        }
    }

    /// What messages call it.
    pub fn kind(&self) -> &'static str {
        match self.notation {
            Some(Notation::Operator(_)) => "operator",
            Some(Notation::Cast(_)) => "cast",
            None if self.is_procedure => "procedure",
            None => "function",
        }
    }

    /// The parameters for which it gets values.
    pub fn inputs(&self) -> impl Iterator<Item = &Parameter> {
        self.parameters.iter().filter(|found| found.mode.is_input())
    }

    /// The parameters of which its result consists.
    pub fn outputs(&self) -> impl Iterator<Item = &Parameter> {
        self.parameters.iter().filter(|found| found.mode.is_output())
    }

    /// The types that tell it from others of its name and schema.
    pub fn input_types(&self) -> Vec<Oid> {
        self.inputs().map(|input| input.ty).collect()
    }

    /// Whether its result is a record of its outputs, rather than the only one.
    pub fn returns_outputs(&self) -> bool {
        self.outputs().count() > usize::from(!self.is_procedure)
    }

    /// The types in its signature, and that of the state of an aggregate.
    pub fn types(&self) -> impl Iterator<Item = Oid> {
        let state = self.aggregate.as_ref().map(|found| found.state_type);
        self.parameters
            .iter()
            .map(|found| found.ty)
            .chain([self.result])
            .chain(state)
    }

    /// The user-defined functions that it needs as an aggregate, an operator or a cast.
    pub fn supports(&self) -> impl Iterator<Item = Oid> {
        let all = self
            .aggregate
            .iter()
            .flat_map(|it| it.finish.iter().chain(&it.combine).chain([&it.transition]));
        let all = all.chain(self.notation.as_ref().and_then(Notation::function));
        all.filter_map(|support| match support {
            Support::BuiltIn(_) => None,
            Support::Routine(oid) => Some(*oid),
        })
    }

    /// Its defaults and the statements of a standard body.
    pub fn definitions(&self) -> impl Iterator<Item = &String> {
        let statements = self.standard_body.iter().flat_map(|body| &body.statements);
        let defaults = self.parameters.iter().filter_map(|found| found.default.as_ref());
        defaults.chain(statements.map(|(text, _)| text))
    }
}

impl Object {
    /// The function or procedure, if it is one.
    pub fn as_routine(&self) -> Option<&Arc<Routine>> {
        match self {
            Self::Routine(found) => Some(found),
            _ => None,
        }
    }
}

impl Catalog {
    /// The function or procedure with this OID.
    pub fn routine(&self, oid: Oid) -> Option<&Arc<Routine>> {
        self.object(oid)?.as_routine()
    }

    /// The functions and procedures of all schemas that have this name.
    pub fn routines_named(&self, name: &str) -> impl Iterator<Item = &Arc<Routine>> + use<'_> {
        self.all_named(name).filter(|found| found.notation.is_none())
    }

    pub(crate) fn all_named(&self, name: &str) -> impl Iterator<Item = &Arc<Routine>> + use<'_> {
        self.find(Term::Routine(name.to_owned()))
            .filter_map(|object| object.as_routine())
    }

    /// The routine with this name and these types of inputs in a schema.
    pub fn routine_in(&self, schema: Oid, name: &str, inputs: &[Oid]) -> Option<&Arc<Routine>> {
        self.routines_named(name)
            .find(|found| found.schema == schema && found.input_types() == inputs)
    }
}

/// Stores what an `Arc` holds.
pub(super) mod shared {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::{Arc, Routine};

    pub(crate) fn serialize<S: Serializer>(routine: &Arc<Routine>, serializer: S) -> Result<S::Ok, S::Error> {
        Routine::serialize(routine, serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Arc<Routine>, D::Error> {
        Routine::deserialize(deserializer).map(Arc::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_stays_readable() {
        let stored = concat!(
            r#"{"kind":"routine","oid":16400,"schema":2200,"name":"f","owner":"ann","language":"sql","#,
            r#""parameters":[{"name":"a","ty":23,"mode":"in_out","default":"/*2*/1"}],"result":23,"#,
            r#""body":"","standard_body":{"is_atomic":false,"statements":[["/*2*/SELECT $1",true]]},"#,
            r#""volatility":"stable","is_strict":true,"parallel":"safe","cost":100.0,"rows":0.0,"#,
            r#""settings":[["search_path","app"]]}"#
        );
        let object: Object = serde_json::from_str(stored).unwrap();
        assert_eq!(object.as_routine().unwrap().input_types(), [Oid::INT4]);
        assert_eq!(serde_json::to_string(&object).unwrap(), stored);
    }
}
