//! Functions in FROM whose columns a column definition list gives.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_parser::ast;
use meridian_sql_types::error::state;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::value::Json;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult, Type};

use super::{Functions, plain_call};
use crate::composites::JSON_FUNCTIONS;
use crate::expr::text_constant;
use crate::records::field;
use crate::scope::ScopeColumn;
use crate::{Binder, names_objects};

static OBJECT: Descriptor = Descriptor::pure("json object", &[Oid::ANY, Oid::TEXT], Oid::ANY, object);
static CHECKED: Descriptor =
    Descriptor::pure("checked record", &[Oid::RECORD, Oid::OID], Oid::RECORD, checked).variadic();

pub(super) fn definitions_required() -> SqlError {
    SqlError::syntax("a column definition list is required for functions returning \"record\"")
}

/// Whether it is `NULL::record`.
fn is_null_record(expr: &ast::Expr) -> bool {
    let ast::ExprKind::Cast { operand, type_name } = &expr.kind else {
        return false;
    };
    matches!(operand.kind, ast::ExprKind::Literal(ast::Literal::Null)) && type_name.name.name == "record"
}

impl Binder<'_> {
    /// Adds the call if it is to `json_to_record` or a related function, which turns objects into
    /// rows.
    pub(super) fn add_json_records(
        &mut self,
        written: &ast::Expr,
        definitions: &[ast::TypedColumn],
        all: &mut Functions,
    ) -> SqlResult<bool> {
        let Some((name, mut arguments)) = plain_call(written) else {
            return Ok(false);
        };
        // With nothing to start from, only the definitions tell the fields.
        let meant = match arguments.as_slice() {
            [base, _]
                if is_null_record(base) && !definitions.is_empty() && JSON_FUNCTIONS.contains(&name) =>
            {
                arguments.remove(0);
                name.replace("populate", "to")
            }
            _ => name.to_owned(),
        };
        let (json, elements) = match meant.as_str() {
            "json_to_record" => (Oid::JSON, None),
            "jsonb_to_record" => (Oid::JSONB, None),
            "json_to_recordset" => (Oid::JSON, Some("json_array_elements")),
            "jsonb_to_recordset" => (Oid::JSONB, Some("jsonb_array_elements")),
            _ => return Ok(false),
        };
        let mut arguments = arguments
            .into_iter()
            .map(|argument| self.expr(argument))
            .collect::<SqlResult<Vec<_>>>()?;
        let mut call = match arguments.as_mut_slice() {
            [only] if [json, Oid::UNKNOWN].contains(&only.ty.oid) => {
                self.coerce(only.take(), json.into(), CastContext::Implicit)?
            }
            others => {
                let types: Vec<String> = others
                    .iter()
                    .map(|argument| self.type_name(argument.ty.oid))
                    .collect();
                let what = format!("function {name}({}) does not exist", types.join(", "));
                return Err(SqlError::new(state::UNDEFINED_FUNCTION, what));
            }
        };
        if let Some(elements) = elements {
            call = self.function(elements, vec![call])?;
        }
        let mut object = self.add_call(call, all)?;
        if !self.is_lenient() {
            object = Expr::call(&OBJECT, vec![object, text_constant(name)], json);
        }
        for (definition, ty) in definitions.iter().zip(self.defined_types(definitions)?) {
            let value = self.json_field(object.clone(), &definition.name.value, ty)?;
            self.add_field(definition, value, all)?;
        }
        Ok(true)
    }

    /// The value of a key, as the input function of a type reads it.
    fn json_field(&mut self, object: Expr, key: &str, ty: Type) -> SqlResult<Expr> {
        let base = self.catalog.base_type(ty);
        if base.oid.element().unwrap_or(base.oid).is_composite() {
            let value = self.operator("->", Some(object), text_constant(key))?;
            return self.value_from_json(value, ty);
        }
        if base != ty {
            let value = self.json_field(object, key, base)?;
            return self.checked(value, ty.oid);
        }
        let element = self.element_of(ty.oid);
        // The typmod of an interval gives a bare number its unit, so it cannot be applied later.
        let is_interval = element.unwrap_or(ty.oid) == Oid::INTERVAL;
        let is_read_as_json = is_interval || element.is_some() || matches!(ty.oid, Oid::JSON | Oid::JSONB);
        let symbol = if is_read_as_json { "->" } else { "->>" };
        let mut value = self.operator(symbol, Some(object), text_constant(key))?;
        if is_read_as_json {
            let read_as = if is_interval {
                ty
            } else if names_objects(ty.oid) {
                // Only a cast finds objects by their names.
                self.array_type(Oid::TEXT)?.into()
            } else {
                ty.oid.into()
            };
            value = self.value_from_json(value, read_as)?;
        }
        if self.is_lenient() {
            return self.coerce(value, ty, CastContext::Explicit);
        }
        // An explicit cast to the length would cut a value that is too long.
        let value = self.coerce(value, ty.oid.into(), CastContext::Explicit)?;
        self.coerce(value, ty, CastContext::Assignment)
    }

    /// Adds a call that returns records, whose fields must have the defined types.
    pub(super) fn add_records(
        &mut self,
        mut call: Expr,
        definitions: &[ast::TypedColumn],
        all: &mut Functions,
    ) -> SqlResult<()> {
        let types = self.defined_types(definitions)?;
        if let Kind::Routine { callee, args: _ } = &mut call.kind {
            let names = definitions.iter().map(|column| column.name.value.clone());
            std::sync::Arc::make_mut(callee).columns = Some(names.zip(types.iter().copied()).collect());
        }
        let mut args = vec![self.add_call(call, all)?];
        args.extend(
            types
                .iter()
                .map(|ty| Expr::constant(Datum::Oid(self.base_of(ty.oid)), Oid::OID)),
        );
        let record = Expr::call(&CHECKED, args, Oid::RECORD);
        for (position, (definition, ty)) in definitions.iter().zip(types).enumerate() {
            let value = field(record.clone(), position, self.base_of(ty.oid).into());
            let value = self.coerce(value, ty, CastContext::Assignment)?;
            self.add_field(definition, value, all)?;
        }
        Ok(())
    }

    fn defined_types(&mut self, definitions: &[ast::TypedColumn]) -> SqlResult<Vec<Type>> {
        if definitions.is_empty() {
            return Err(definitions_required());
        }
        let mut types = Vec::new();
        for (position, column) in definitions.iter().enumerate() {
            let invalid = |code, why| {
                Err(SqlError::new(
                    code,
                    format!("column \"{}\" {why}", column.name.value),
                ))
            };
            if definitions[..position]
                .iter()
                .any(|other| other.name == column.name)
                && !self.is_lenient()
            {
                return invalid(state::DUPLICATE_COLUMN, "specified more than once");
            }
            if column.type_name.setof {
                return invalid(state::INVALID_TABLE_DEFINITION, "cannot be declared SETOF");
            }
            types.push(self.data_type(&column.type_name)?);
        }
        Ok(types)
    }

    pub(super) fn add_field(
        &mut self,
        definition: &ast::TypedColumn,
        mut value: Expr,
        all: &mut Functions,
    ) -> SqlResult<()> {
        // The value has the type already.
        let ast::TypedColumn {
            name,
            type_name: _,
            collation,
        } = definition;
        if let Some(collation) = collation {
            let ty = value.ty;
            value = Expr::new(
                Kind::Collate(Box::new(value), self.collation_for(collation, ty.oid)?),
                ty,
            );
        }
        let id = self.column_for(&value)?;
        self.adopt_column(id);
        all.columns
            .push(ScopeColumn::new(name.value.clone(), Expr::var(id, value.ty)));
        all.fields.push((id, value));
        all.returns_rows = true;
        Ok(())
    }
}

fn wrong_arguments() -> SqlError {
    SqlError::internal("a function for column definition lists got wrong arguments")
}

/// The first argument, which must be an object. The second names the function for the error.
fn object(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    match args {
        [value @ Datum::Json(text), _] if text.trim_start().starts_with('{') => Ok(value.clone()),
        [value @ Datum::Jsonb(json), _] if matches!(**json, Json::Object(_)) => Ok(value.clone()),
        [_, Datum::Text(name)] => {
            let expected = if name.ends_with("set") {
                "an array of objects"
            } else {
                "an object"
            };
            Err(SqlError::invalid_value(format!(
                "argument of {name} must be {expected}"
            )))
        }
        _ => Err(wrong_arguments()),
    }
}

/// A record, whose fields must have the types that follow it.
fn checked(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let Some((record @ Datum::Record(fields), types)) = args.split_first() else {
        return Err(wrong_arguments());
    };
    let fits = |(field, ty): (&Datum, &Datum)| match (field, ty) {
        (Datum::Null, _) | (Datum::Text(_), Datum::Oid(Oid::VARCHAR | Oid::NAME)) => true,
        (Datum::Record(_), Datum::Oid(ty)) => ty.is_row(),
        (_, ty) => matches!(ty, Datum::Oid(ty) if *ty == field.type_of()),
    };
    if fields.len() != types.len() || !fields.iter().zip(types).all(fits) {
        let what = "function return row and query-specified return row do not match";
        return Err(SqlError::type_mismatch(what));
    }
    Ok(record.clone())
}
