//! The forms of SQL/JSON, as calls whose first arguments stand for their clauses.

pub(crate) mod paths;

use meridian_sql_functions::json::sql;
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_parser::ast::{self, JsonClauses, JsonForm, Location, QualifiedName};
use meridian_sql_types::types::Category;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Oid, SqlError, SqlResult, Type};

use super::Clauses;
use super::lookup::Arguments;
use crate::Binder;
use crate::expr::text_constant;

/// An immutable function, and its twin for values whose text depends on settings.
const fn constructors(name: &'static str, call: meridian_sql_functions::Call) -> [Descriptor; 2] {
    let function = Descriptor::pure(name, &[Oid::ANY], Oid::ANY, call)
        .variadic()
        .with_nulls();
    [function, function.stable()]
}

static OBJECT: [Descriptor; 2] = constructors("json object", sql::object);
static ARRAY: [Descriptor; 2] = constructors("json array", sql::array);
static IS_JSON: Descriptor = Descriptor::pure(
    "is json",
    &[Oid::TEXT, Oid::TEXT, Oid::BOOL],
    Oid::BOOL,
    sql::is_json,
);
static UNIQUE_KEYS: Descriptor =
    Descriptor::pure("unique keys", &[Oid::JSON], Oid::JSON, sql::with_unique_keys);

fn constructed(functions: &'static [Descriptor; 2], flags: &[bool], values: Vec<Expr>, ty: Oid) -> Expr {
    let is_fixed = |value: &Expr| {
        let ty = value.ty.oid.element().unwrap_or(value.ty.oid);
        matches!(
            ty,
            Oid::BOOL | Oid::INT2 | Oid::INT4 | Oid::INT8 | Oid::NUMERIC | Oid::UUID | Oid::JSON | Oid::JSONB
        ) || ty.is_text()
    };
    let function = &functions[usize::from(!values.iter().all(is_fixed))];
    let flags = [ty == Oid::JSONB].into_iter().chain(flags.iter().copied());
    Expr::call(function, flags.map(Expr::boolean).chain(values).collect(), ty)
}

impl Binder<'_> {
    /// The form that a call is. Without clauses, a user's function of that name comes first.
    pub(crate) fn json_form(&self, call: &ast::Call) -> Option<JsonForm> {
        let form = call.json_form()?;
        if call.json.is_some() {
            return Some(form);
        }
        let fits = match (form, call.arguments.len()) {
            (JsonForm::Object, 0) | (JsonForm::Array, _) => true,
            // In version 15 it is a cast, as it has always been.
            (JsonForm::Parse, 1) => self.catalog.postgres_version().is_18(),
            (JsonForm::ArrayAggregate | JsonForm::Scalar | JsonForm::Serialize, 1) => true,
            (JsonForm::Exists | JsonForm::Value | JsonForm::Query, 2) => true,
            _ => false,
        };
        let is_plain = !call.variadic && call.arguments.iter().all(|argument| argument.name.is_none());
        (fits && is_plain && !self.is_lenient() && !self.has_own_routine(&call.name.name)).then_some(form)
    }

    pub(super) fn sql_json(
        &mut self,
        form: JsonForm,
        call: &ast::Call,
        mut values: Vec<Expr>,
        others: Clauses<'_>,
        location: Location,
    ) -> SqlResult<Expr> {
        self.require_newer_sql("SQL/JSON in a definition")?;
        let none = JsonClauses::default();
        let clauses = call.json.as_deref().unwrap_or(&none);
        let returning = clauses
            .returning
            .as_ref()
            .map(|written| self.json_result_type(written))
            .transpose()?;
        if !matches!(form, JsonForm::ObjectAggregate | JsonForm::ArrayAggregate) {
            others.require_none(&call.name.name)?;
        }
        let mut only = || {
            values
                .pop()
                .ok_or_else(|| SqlError::internal("a form of SQL/JSON lacks its argument"))
        };
        match form {
            JsonForm::Object | JsonForm::Array | JsonForm::ObjectAggregate | JsonForm::ArrayAggregate => {
                let values = self.json_values(values, clauses, 0)?;
                let is_jsonb = returning.map_or_else(
                    || values.iter().any(|it| it.ty.oid == Oid::JSONB),
                    |ty| ty.oid == Oid::JSONB,
                );
                let ty = if is_jsonb { Oid::JSONB } else { Oid::JSON };
                let built = self.json_constructor((form, ty), clauses, values, others, location)?;
                self.json_as(built, returning.unwrap_or(ty.into()))
            }
            JsonForm::Parse => {
                let value = self.json_document(only()?, Oid::JSON)?;
                Ok(match clauses.unique_keys {
                    Some(true) => Expr::call(&UNIQUE_KEYS, vec![value], Oid::JSON),
                    _ => value,
                })
            }
            JsonForm::Scalar => {
                let value = self.settled(only()?)?;
                self.function("to_json", vec![value])
            }
            JsonForm::Serialize => {
                let ty = returning.unwrap_or(Oid::TEXT.into());
                if ty.oid != Oid::BYTEA && self.category(ty.oid) != Category::String {
                    let what = format!(
                        "cannot use type {} in RETURNING clause of JSON_SERIALIZE()",
                        self.type_name(ty.oid)
                    );
                    return Err(SqlError::type_mismatch(what).hint("Try returning a string type or bytea."));
                }
                let value = self.json_document(only()?, Oid::JSON)?;
                self.json_as(value, ty)
            }
            JsonForm::Is => {
                let value = only()?;
                let ty = value.ty.oid;
                let text = self.json_document(value, Oid::TEXT).map_err(|_| {
                    SqlError::type_mismatch(format!(
                        "cannot use type {} in IS JSON predicate",
                        self.type_name(ty)
                    ))
                })?;
                let (kind, is_unique) = (
                    clauses.item_type.unwrap_or("value"),
                    clauses.unique_keys == Some(true),
                );
                Ok(Expr::call(
                    &IS_JSON,
                    vec![text, text_constant(kind), Expr::boolean(is_unique)],
                    Oid::BOOL,
                ))
            }
            JsonForm::Exists | JsonForm::Value | JsonForm::Query => {
                let source = self.json_source(&mut values, clauses)?;
                let ty = returning.unwrap_or(match form {
                    JsonForm::Value => Oid::TEXT.into(),
                    _ => Oid::JSONB.into(),
                });
                self.json_path_call(form, source, ty, &clauses.result, &mut values)
            }
            JsonForm::Table => Err(SqlError::syntax("JSON_TABLE can only be used in FROM")),
        }
    }

    fn json_constructor(
        &mut self,
        (form, ty): (JsonForm, Oid),
        clauses: &JsonClauses,
        values: Vec<Expr>,
        others: Clauses<'_>,
        location: Location,
    ) -> SqlResult<Expr> {
        let is_array = matches!(form, JsonForm::Array | JsonForm::ArrayAggregate);
        let (omits_nulls, is_unique) = (
            clauses.absent_on_null.unwrap_or(is_array),
            clauses.unique_keys == Some(true),
        );
        let name = match form {
            JsonForm::Object => return Ok(constructed(&OBJECT, &[omits_nulls, is_unique], values, ty)),
            JsonForm::Array => return Ok(constructed(&ARRAY, &[omits_nulls], values, ty)),
            _ => [
                if ty == Oid::JSONB { "jsonb" } else { "json" },
                if is_array { "_agg" } else { "_object_agg" },
                if is_unique { "_unique" } else { "" },
                if omits_nulls { "_strict" } else { "" },
            ],
        };
        let name = QualifiedName::new(Some("pg_catalog"), name.concat());
        self.apply(&name, Arguments::positional(values), others, location)
    }

    /// Values that become parts of JSON. `first`: the position of the first among the arguments.
    fn json_values(
        &mut self,
        values: Vec<Expr>,
        clauses: &JsonClauses,
        first: usize,
    ) -> SqlResult<Vec<Expr>> {
        let mut all = Vec::with_capacity(values.len());
        for (position, value) in (first..).zip(values) {
            all.push(
                match clauses.formats.contains(&position) && value.ty.oid != Oid::JSONB {
                    true => self.json_document(value, Oid::JSON)?,
                    false => self.settled(value).and_then(|value| self.printable(value))?,
                },
            );
        }
        Ok(all)
    }

    /// JSON that is given as such, as a string or as bytes, in the type `to`.
    fn json_document(&mut self, mut value: Expr, to: Oid) -> SqlResult<Expr> {
        let from = value.ty.oid;
        if from == Oid::BYTEA {
            let encoding = self.implicitly(text_constant("UTF8"), Oid::NAME)?;
            value = self.function("convert_from", vec![value, encoding])?;
        } else if !matches!(from, Oid::UNKNOWN | Oid::JSON | Oid::JSONB)
            && self.category(from) != Category::String
        {
            return Err(self.no_cast(from, to, CastContext::Explicit));
        }
        self.coerce(value, to.into(), CastContext::Explicit)
    }

    /// JSON in the type of RETURNING. A string that is too long for it is an error.
    fn json_as(&mut self, json: Expr, ty: Type) -> SqlResult<Expr> {
        if ty.oid != Oid::BYTEA {
            return self.coerce(json, ty, CastContext::Assignment);
        }
        let text = self.coerce(json, Oid::TEXT.into(), CastContext::Explicit)?;
        let encoding = self.implicitly(text_constant("UTF8"), Oid::NAME)?;
        self.function("convert_to", vec![text, encoding])
    }

    /// The type of RETURNING, or of a column of JSON_TABLE.
    pub(crate) fn json_result_type(&mut self, written: &ast::TypeName) -> SqlResult<Type> {
        let ty = self.data_type(written)?;
        if self
            .catalog
            .nested_types([ty.oid])
            .into_iter()
            .any(|part| self.catalog.domain(part).is_some())
        {
            return Err(
                SqlError::unsupported("a domain as the result of SQL/JSON").hint("Cast the result instead.")
            );
        }
        if self.category(ty.oid) == Category::Pseudo || written.setof {
            return Err(SqlError::no_feature(
                "returning pseudo-types is not supported in SQL/JSON functions",
            ));
        }
        Ok(ty)
    }
}
