//! JSON_EXISTS, JSON_VALUE and JSON_QUERY.

use meridian_sql_functions::json::sql;
use meridian_sql_ir::expr::{Env, Expr, Kind};
use meridian_sql_ir::function::{Descriptor, Implementation};
use meridian_sql_parser::ast::{JsonBehavior, JsonClauses, JsonForm, JsonResult, JsonWrapper};
use meridian_sql_types::error::state;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::types::json::{datum, is_scalar, write_jsonb};
use meridian_sql_types::value::Json;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

use super::{OBJECT, constructed};
use crate::Binder;
use crate::composites::json::value_of;
use crate::expr::{oid_constant, text_constant};

/// Takes a document, a path, its variables, the name of a [`Shape`], the type and the typmod of the
/// result; and for ON EMPTY and ON ERROR each whether it raises, and the value otherwise. The
/// second is for results that depend on settings.
static EVALUATE: [Descriptor; 2] = {
    let function = Descriptor::new(
        "json path",
        &[Oid::ANY],
        Oid::ANY,
        Implementation::Catalog(evaluate),
    );
    [
        function.variadic().with_nulls(),
        function.variadic().with_nulls().stable(),
    ]
};

/// How the values of a path become a result.
#[derive(Clone, Copy, PartialEq)]
enum Shape {
    Exists,
    Scalar,
    Single,
    Unquoted,
    WrappedIfSeveral,
    Wrapped,
}

const SHAPES: [(&str, Shape); 6] = [
    ("exists", Shape::Exists),
    ("scalar", Shape::Scalar),
    ("single", Shape::Single),
    ("unquoted", Shape::Unquoted),
    ("conditional wrapper", Shape::WrappedIfSeveral),
    ("wrapper", Shape::Wrapped),
];

impl Shape {
    fn of(form: JsonForm, result: &JsonResult) -> Self {
        match (form, result.wrapper) {
            (JsonForm::Exists, _) => Self::Exists,
            (JsonForm::Value, _) => Self::Scalar,
            (_, Some(JsonWrapper::Unconditional)) => Self::Wrapped,
            (_, Some(JsonWrapper::Conditional)) => Self::WrappedIfSeveral,
            _ if result.omit_quotes == Some(true) => Self::Unquoted,
            _ => Self::Single,
        }
    }
}

/// Whether ON ERROR handles an error: one in the data, as opposed to the query or the server.
pub(crate) fn is_handled(error: &SqlError) -> bool {
    // The input of `ltree` and `tsvector` reports its faults as syntax errors.
    error.code.starts_with("22") || error.code == state::SYNTAX_ERROR
}

impl Binder<'_> {
    /// Takes the document, the path and the object of its variables from the arguments.
    pub(crate) fn json_source(&mut self, values: &mut [Expr], clauses: &JsonClauses) -> SqlResult<[Expr; 3]> {
        let [document, path, rest @ ..] = values else {
            return Err(SqlError::internal("a form of SQL/JSON lacks its path"));
        };
        let document = self.json_document(document.take(), Oid::JSONB)?;
        let path = self.coerce(path.take(), Oid::JSONPATH.into(), CastContext::Explicit)?;
        let passed = rest
            .iter_mut()
            .take(clauses.passing.len())
            .map(Expr::take)
            .collect();
        let pairs = clauses.passing.iter().zip(self.json_values(passed, clauses, 2)?);
        let pairs = pairs.flat_map(|(name, value)| [text_constant(&name.value), value]);
        Ok([
            document,
            path,
            constructed(&OBJECT, &[false, false], pairs.collect(), Oid::JSONB),
        ])
    }

    /// One of the three forms. `values`: the arguments, from which it takes those of DEFAULT.
    pub(crate) fn json_path_call(
        &mut self,
        form: JsonForm,
        source: [Expr; 3],
        ty: Type,
        result: &JsonResult,
        values: &mut [Expr],
    ) -> SqlResult<Expr> {
        let is_test = form == JsonForm::Exists;
        let ty = if is_test { Oid::BOOL.into() } else { ty };
        let has_no_times = matches!(&source[1].kind, Kind::Const(Datum::Opaque(_, path))
            if !String::from_utf8_lossy(path).contains("time"));
        let is_fixed = has_no_times && meridian_sql_types::types::cast::is_immutable(Oid::TEXT, ty.oid);
        let shape = SHAPES.iter().find(|(_, shape)| *shape == Shape::of(form, result));
        let mut args = Vec::from(source);
        args.push(text_constant(shape.map_or("", |(name, _)| name)));
        args.extend([
            oid_constant(ty.oid),
            Expr::constant(Datum::Int4(ty.modifier), Oid::INT4),
        ]);
        for (behavior, event) in [(result.on_empty, "EMPTY"), (result.on_error, "ERROR")] {
            let text = |json: &str| Expr::constant(Datum::text(json), Oid::UNKNOWN);
            let value = match (behavior, form) {
                (Some(_), JsonForm::Exists) if event == "EMPTY" => None,
                (None | Some(JsonBehavior::False), JsonForm::Exists) => Some(Expr::boolean(false)),
                (Some(JsonBehavior::True), JsonForm::Exists) => Some(Expr::boolean(true)),
                (Some(JsonBehavior::Unknown), JsonForm::Exists) | (None | Some(JsonBehavior::Error), _) => {
                    Some(Expr::null(ty))
                }
                (_, JsonForm::Exists) => None,
                (Some(JsonBehavior::Null), _) => Some(Expr::null(ty)),
                (Some(JsonBehavior::Default(at)), _) => values.get_mut(at).map(Expr::take),
                (Some(JsonBehavior::EmptyArray), JsonForm::Query) if ty.oid.element().is_some() => {
                    Some(text("{}"))
                }
                (Some(JsonBehavior::EmptyArray), JsonForm::Query) => Some(text("[]")),
                (Some(JsonBehavior::EmptyObject), JsonForm::Query) => Some(text("{}")),
                _ => None,
            };
            let value = value.ok_or_else(|| SqlError::syntax(format!("invalid ON {event} behavior")))?;
            args.push(Expr::boolean(behavior == Some(JsonBehavior::Error)));
            args.push(self.coerce(value, ty, CastContext::Explicit)?);
        }
        Ok(Expr::call(&EVALUATE[usize::from(!is_fixed)], args, ty))
    }
}

fn evaluate(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let unexpected = || SqlError::internal("a form of SQL/JSON has unexpected arguments");
    let [
        document,
        path,
        variables,
        Datum::Text(shape),
        Datum::Oid(oid),
        Datum::Int4(modifier),
        behaviors @ ..,
    ] = args
    else {
        return Err(unexpected());
    };
    let [
        Datum::Bool(raises_if_empty),
        if_empty,
        Datum::Bool(raises),
        if_failed,
    ] = behaviors
    else {
        return Err(unexpected());
    };
    if document.is_null() || path.is_null() {
        return Ok(Datum::Null);
    }
    let (_, shape) = SHAPES
        .into_iter()
        .find(|(name, _)| *name == &**shape)
        .ok_or_else(unexpected)?;
    let (source, ty) = (
        [document, path, variables],
        Type {
            oid: *oid,
            modifier: *modifier,
        },
    );
    let found = match shape {
        Shape::Exists => sql::exists(&env.context, source).map(|exists| Some(Datum::Bool(exists))),
        _ => sql::items(&env.context, source).and_then(|items| {
            (!items.is_empty())
                .then(|| result_of(env, items, shape, ty))
                .transpose()
        }),
    };
    match found {
        Ok(Some(value)) => Ok(value),
        Ok(None) if *raises_if_empty => Err(SqlError::new(
            "22035",
            "no SQL/JSON item found for specified path",
        )),
        Ok(None) => Ok(if_empty.clone()),
        Err(error) if !raises && is_handled(&error) => Ok(if_failed.clone()),
        Err(error) => Err(error),
    }
}

fn result_of(env: &Env, items: Vec<Json>, shape: Shape, ty: Type) -> SqlResult<Datum> {
    const NO_SCALAR: &str = "JSON path expression in JSON_VALUE must return single scalar item";
    let item = match (<[Json; 1]>::try_from(items), shape) {
        (Ok(item), Shape::Wrapped) => Json::Array(item.into()),
        (Ok([item]), Shape::Scalar) if !is_scalar(&item) => return Err(SqlError::new("2203F", NO_SCALAR)),
        (Ok([item]), _) => item,
        (Err(items), Shape::Wrapped | Shape::WrappedIfSeveral) => Json::Array(items),
        (Err(_), Shape::Scalar) => return Err(SqlError::new("22034", NO_SCALAR)),
        (Err(_), _) => {
            let what =
                "JSON path expression in JSON_QUERY must return single item when no wrapper is requested";
            return Err(SqlError::new("22034", what)
                .hint("Use the WITH WRAPPER clause to wrap SQL/JSON items into an array."));
        }
    };
    let read = |text: &str| env.catalog.read_text(text, ty, &env.context);
    let is_json = matches!(ty.oid, Oid::JSON | Oid::JSONB);
    let has_parts = ty.oid.is_composite() || env.catalog.element_type(ty.oid).is_some();
    match (&item, shape) {
        (Json::Null, Shape::Scalar) => Ok(Datum::Null),
        (Json::String(text), Shape::Unquoted) => read(text),
        (Json::String(text), Shape::Scalar) if !is_json => read(text),
        (Json::Bool(value), Shape::Scalar) if !is_json => read(if *value { "t" } else { "f" }),
        _ if ty.oid == Oid::JSONB => datum(item),
        _ if has_parts && !matches!(item, Json::String(_)) => value_of(env, &datum(item)?, ty, &Datum::Null),
        _ => {
            let mut text = String::new();
            write_jsonb(&item, &mut text);
            read(&text)
        }
    }
}
