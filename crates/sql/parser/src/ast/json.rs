//! SQL/JSON. Each of its forms is a [`Call`], whose arguments are all the expressions in it.

use super::{Call, Ident, TypeName};

/// The name of the call that stands for `IS JSON`.
pub const IS_JSON: &str = "is json";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JsonForm {
    Object,
    Array,
    ObjectAggregate,
    ArrayAggregate,
    /// `JSON(…)`
    Parse,
    Scalar,
    Serialize,
    Is,
    Exists,
    Value,
    Query,
    Table,
}

impl Call {
    /// The form that has its name. Without clauses, it may be a call of a user's function instead.
    pub fn json_form(&self) -> Option<JsonForm> {
        if self.name.name == IS_JSON && self.json.is_some() {
            return Some(JsonForm::Is);
        }
        Some(
            match self
                .name
                .name
                .strip_prefix("json")
                .filter(|_| self.name.schema.is_none())?
            {
                "" => JsonForm::Parse,
                "_object" => JsonForm::Object,
                "_array" => JsonForm::Array,
                "_objectagg" => JsonForm::ObjectAggregate,
                "_arrayagg" => JsonForm::ArrayAggregate,
                "_scalar" => JsonForm::Scalar,
                "_serialize" => JsonForm::Serialize,
                "_exists" => JsonForm::Exists,
                "_value" => JsonForm::Value,
                "_query" => JsonForm::Query,
                "_table" => JsonForm::Table,
                _ => return None,
            },
        )
    }
}

/// The clauses of a form. The parser has checked that they suit it.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct JsonClauses {
    /// The positions of the arguments with `FORMAT JSON`.
    pub formats: Vec<usize>,
    /// The number of `key : value` among the arguments.
    pub pairs: usize,
    pub absent_on_null: Option<bool>,
    pub unique_keys: Option<bool>,
    /// `object`, `array` or `scalar` after `IS JSON`.
    pub item_type: Option<&'static str>,
    /// The names of the arguments after the document and the path.
    pub passing: Vec<Ident>,
    pub returning: Option<TypeName>,
    pub result: JsonResult,
    /// The name of the path of `JSON_TABLE`.
    pub path_name: Option<Ident>,
    pub columns: Vec<JsonColumn>,
}

/// How the values that a path leads to become one result.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct JsonResult {
    pub wrapper: Option<JsonWrapper>,
    pub omit_quotes: Option<bool>,
    pub on_empty: Option<JsonBehavior>,
    pub on_error: Option<JsonBehavior>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JsonWrapper {
    Without,
    Conditional,
    Unconditional,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JsonBehavior {
    Error,
    Null,
    True,
    False,
    Unknown,
    EmptyArray,
    EmptyObject,
    /// With the position of its argument.
    Default(usize),
}

/// A column of `JSON_TABLE`.
#[derive(Debug, Clone, PartialEq)]
pub enum JsonColumn {
    Ordinality(Ident),
    Typed(Box<JsonTypedColumn>),
    Nested {
        path: String,
        name: Option<Ident>,
        columns: Vec<JsonColumn>,
    },
}

#[derive(Debug, Clone, PartialEq)]
pub struct JsonTypedColumn {
    pub name: Ident,
    pub type_name: TypeName,
    pub exists: bool,
    pub has_format: bool,
    pub path: Option<String>,
    pub result: JsonResult,
}
