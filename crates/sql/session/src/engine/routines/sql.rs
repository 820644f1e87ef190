//! Bodies in SQL: statements, of which the last gives the result.

use std::sync::Arc;

use futures::TryStreamExt;
use meridian_sql_binder::definitions::body_options;
use meridian_sql_binder::{Binder, Checks, Inputs, is_polymorphic};
use meridian_sql_executor::Output;
use meridian_sql_ir::catalog::{Catalog, Routine};
use meridian_sql_ir::expr::{Callee, Fields, Row};
use meridian_sql_parser::ast::{Dml, Statement as Tree};
use meridian_sql_plpgsql::{Spi as _, Statement as _};
use meridian_sql_types::error::state;
use meridian_sql_types::types::Category;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::value::Record;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult, Type};

use super::spi::apply_settings;
use super::statements::Reading;
use super::{Embedded, Spi};
use crate::engine::client::search_path_of;
use crate::engine::describe::fields_of;
use crate::engine::plans::Plannable;

/// How a row of the last statement becomes a result.
#[derive(Clone, Copy)]
enum Form {
    /// Its only column is the result.
    Value,
    /// Its columns are the fields of the result.
    Fields,
}

pub(super) fn statements(routine: &Routine, context: &Context) -> SqlResult<Vec<Embedded>> {
    let options = body_options(context);
    let Some(body) = &routine.standard_body else {
        return Embedded::parse(&routine.body, options);
    };
    let mut all = Vec::new();
    for (text, _) in &body.statements {
        all.extend(Embedded::parse(text, options)?);
    }
    Ok(all)
}

/// Checks the body of a new routine. The types of a polymorphic one are known only in its calls.
pub(crate) fn check(routine: &Arc<Routine>, catalog: &Catalog, context: &Context) -> SqlResult<()> {
    let mut context = context.clone();
    apply_settings(&mut context, routine)?;
    let (search_path, context) = (search_path_of(&context, catalog), Arc::new(context));
    let inputs = Inputs::declared(routine);
    let binder = |text| {
        meridian_sql_pg_catalog::binder(catalog, &context, &search_path, text, Vec::new())
            .checking(Checks::Names)
    };
    let all = statements(routine, &context)?;
    if routine.types().any(is_polymorphic) {
        return Ok(());
    }
    let mut columns = None;
    for statement in &all {
        columns = None;
        if let Some(body) = statement.tree().and_then(Plannable::of) {
            let mut binder: Binder<'_> = binder(&routine.body);
            binder.variables = Some(&inputs);
            let results = body.bind(&mut binder)?.columns;
            let has_rows = match statement.tree() {
                Some(Tree::Dml(dml)) => matches!(dml, Dml::Query(_)) || !results.is_empty(),
                _ => false,
            };
            columns = has_rows.then(|| fields_of(&results));
        }
    }
    let binder = binder("");
    let types = routine.parameters.iter().map(|parameter| parameter.ty).collect();
    let callee = binder.callee(routine.clone(), types, routine.result);
    match routine.result {
        Oid::VOID => Ok(()),
        _ => form(&binder, &callee, columns.as_ref()).map(drop),
    }
}

/// Refuses columns that do not fit the declared result.
fn form(binder: &Binder<'_>, callee: &Callee, columns: Option<&Fields>) -> SqlResult<Form> {
    let mismatch = |detail: String| {
        let what = format!(
            "return type mismatch in function declared to return {}",
            binder.type_name(callee.result)
        );
        Err(SqlError::new(state::INVALID_FUNCTION_DEFINITION, what).detail(detail))
    };
    let Some(columns) = columns else {
        return mismatch(
            "Function's final statement must be SELECT or INSERT/UPDATE/DELETE RETURNING.".to_owned(),
        );
    };
    let base = |ty: Oid| binder.catalog.base_type(ty.into()).oid;
    let fits = |from: Type, to: Oid| {
        from.oid == base(to)
            || binder
                .cast_context(from.oid, base(to))
                .is_some_and(|needed| needed <= CastContext::Assignment)
    };
    let is_row = callee.columns.is_some() || callee.result == Oid::RECORD;
    let is_whole = |ty: Type| match is_row {
        true => ty.oid.is_row() && !callee.routine.is_procedure,
        false => true,
    };
    match (&**columns, &callee.columns) {
        ([(_, ty)], _) if is_whole(*ty) && fits(*ty, callee.result) => Ok(Form::Value),
        ([(_, ty)], _) if !is_row => mismatch(format!("Actual return type is {}.", binder.type_name(ty.oid))),
        (_, _) if !is_row => mismatch("Final statement must return exactly one column.".to_owned()),
        (_, None) => Ok(Form::Fields),
        (_, Some(fields)) => {
            for (((_, from), (_, to)), number) in columns.iter().zip(fields.iter()).zip(1..) {
                if !fits(*from, to.oid) {
                    let (from, to) = (binder.type_name(from.oid), binder.type_name(to.oid));
                    return mismatch(format!(
                        "Final statement returns {from} instead of {to} at column {number}."
                    ));
                }
            }
            match columns.len().cmp(&fields.len()) {
                std::cmp::Ordering::Less => mismatch("Final statement returns too few columns.".to_owned()),
                std::cmp::Ordering::Equal => Ok(Form::Fields),
                std::cmp::Ordering::Greater => {
                    mismatch("Final statement returns too many columns.".to_owned())
                }
            }
        }
    }
}

pub(super) async fn call(
    spi: &Spi,
    callee: &Arc<Callee>,
    args: Vec<Datum>,
    out: &mut Output,
) -> SqlResult<()> {
    let routine = &callee.routine;
    let compiled = spi.compiled(routine, &callee.parameters)?;
    let all = match compiled.sql.get() {
        Some(all) => all,
        None => statements(routine, &spi.base).map(|all| compiled.sql.get_or_init(|| all))?,
    };
    let inputs = Inputs::new(callee, args);
    let is_void = callee.result == Oid::VOID;
    let (others, last) = all.split_at(all.len().saturating_sub(usize::from(!is_void)));
    let place = |number: usize| {
        let text = all.get(number - 1).map_or("", Embedded::text);
        move |error: SqlError| {
            let line = format!("SQL function \"{}\" statement {number}", routine.name);
            error.in_query(text).within(&line)
        }
    };
    for (statement, number) in others.iter().zip(1..) {
        spi.drain(statement, &inputs).await.map_err(place(number))?;
    }
    let at_end = place(all.len().max(1));
    let form_of = |columns: Option<&Fields>| {
        let env = spi.env()?;
        form(
            &meridian_sql_pg_catalog::binder(&env.catalog, &env.context, &[], "", Vec::new()),
            callee,
            columns,
        )
    };
    let Some(last) = last.first() else {
        return if is_void { Ok(()) } else { form_of(None).map(drop) };
    };
    if !routine.returns_set {
        let results = spi.run(last, &inputs, Some(1)).await.map_err(at_end)?;
        let form = form_of(results.columns.as_ref())?;
        let columns = results.columns.unwrap_or_default();
        let value = match results.rows.into_iter().next() {
            Some(row) => result(spi, callee, form, &columns, row).await?,
            None => Datum::Null,
        };
        if others.is_empty() {
            spi.cache_if_simple(callee, last, &inputs)?;
        }
        out.send(vec![vec![value]]).await;
        return Ok(());
    }
    let (mut opened, _) = spi
        .begin(last, &inputs, Reading::Streaming)
        .await
        .map_err(at_end)?;
    let form = form_of(opened.columns.as_ref())?;
    let columns = opened.columns.unwrap_or_default();
    while let Some(rows) = opened.rows.try_next().await.map_err(at_end)? {
        let mut results = Vec::with_capacity(rows.len());
        for row in rows {
            results.push(vec![result(spi, callee, form, &columns, row).await?]);
        }
        out.send(results).await;
    }
    Ok(())
}

async fn result(spi: &Spi, callee: &Callee, form: Form, columns: &Fields, mut row: Row) -> SqlResult<Datum> {
    let mut types: Vec<Type> = columns.iter().map(|(_, ty)| *ty).collect();
    if let (Form::Value, Some(ty)) = (form, types.first()) {
        match (row.pop().unwrap_or_default(), &callee.columns) {
            // Nothing has compared the fields of such a record with the outputs yet.
            (Datum::Record(record), Some(fields)) if callee.result == Oid::RECORD => {
                // A value tells the type of a number, but not `text` from `varchar`.
                let is_other_number = |(value, (_, ty)): (&Datum, &(String, Type))| {
                    let is_number = |ty: Oid| ty.category() == Category::Numeric && !ty.is_oid();
                    !value.is_null()
                        && is_number(value.type_of())
                        && is_number(ty.oid)
                        && value.type_of() != ty.oid
                };
                if record.len() != fields.len() || record.iter().zip(fields.iter()).any(is_other_number) {
                    let what = "function return row and query-specified return row do not match";
                    return Err(SqlError::type_mismatch(what));
                }
                types = record.iter().map(|value| value.type_of().into()).collect();
                row = record.to_vec();
            }
            (value, _) => return spi.cast(value, *ty, callee.result.into()).await,
        }
    }
    let fields = callee.columns.as_ref().unwrap_or(columns);
    let mut values = Vec::with_capacity(row.len());
    for ((value, from), (_, to)) in row.into_iter().zip(types).zip(fields.iter()) {
        values.push(if value.is_null() {
            value
        } else {
            spi.cast(value, from, *to).await?
        });
    }
    let record = Record::named(values, fields.iter().map(|(name, _)| name.clone()).collect());
    Ok(Datum::Record(
        record.with_types(fields.iter().map(|(_, ty)| ty.oid)),
    ))
}
