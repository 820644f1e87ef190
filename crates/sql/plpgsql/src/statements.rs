//! Static and dynamic SQL statements.

use meridian_sql_binder::Variables;
use meridian_sql_executor::Rows;
use meridian_sql_parser::ast::{self, Statement as Tree};
use meridian_sql_parser::plpgsql::{IntoClause, Source, Sql, Target};
use meridian_sql_types::error::state;
use meridian_sql_types::variables::{Conflict, Fields, Shape};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::locals::{Locals, Typed, Visible};
use super::spi::{Collected, Frame, LoopSource, Reader, Spi, Statement};
use super::trace::in_statement;

/// The values after USING.
pub(super) struct Using(Vec<Typed>);

impl Variables for Using {
    fn find(&self, _: &[String]) -> Option<(usize, usize)> {
        None
    }

    fn numbered(&self, number: usize) -> Option<usize> {
        number.checked_sub(1).filter(|slot| *slot < self.0.len())
    }

    fn shape(&self, slot: usize) -> Shape {
        self.0
            .get(slot)
            .map_or_else(|| Oid::TEXT.into(), |(_, shape)| shape.clone())
    }

    fn value(&self, slot: usize) -> Datum {
        self.0
            .get(slot)
            .map(|(value, _)| value.clone())
            .unwrap_or_default()
    }

    fn conflict(&self) -> Conflict {
        Conflict::UseColumn
    }
}

/// The statements of a [`Source`], with their variables.
pub(super) enum Ready<'a, S: Spi> {
    Static(&'a S::Statement, Visible<'a, S>),
    Dynamic(Vec<S::Statement>, Using),
}

impl<S: Spi> Ready<'_, S> {
    fn parts(&self) -> (&[S::Statement], &dyn Variables) {
        match self {
            Self::Static(statement, visible) => (std::slice::from_ref(*statement), visible),
            Self::Dynamic(statements, using) => (statements, using),
        }
    }

    /// The only statement, which must be of a kind that returns rows.
    pub(super) fn query(&self, spi: &S) -> SqlResult<(&S::Statement, &dyn Variables)> {
        let ([query], variables) = self.parts() else {
            return Err(no_cursor("multi-query plan"));
        };
        let command = match query.tree() {
            Some(Tree::Dml(ast::Dml::Insert(insert))) if insert.returning.is_empty() => "INSERT query",
            Some(Tree::Dml(ast::Dml::Update(update))) if update.returning.is_empty() => "UPDATE query",
            Some(Tree::Dml(ast::Dml::Delete(delete))) if delete.returning.is_empty() => "DELETE query",
            Some(Tree::Execute(execute)) => {
                let prepared = spi.env()?.context.objects.statement(&execute.name.value);
                // Running the statement reports an unknown name.
                if !prepared.is_ok_and(|prepared| prepared.columns.is_none()) {
                    return Ok((query, variables));
                }
                "EXECUTE query"
            }
            Some(
                Tree::Dml(_)
                | Tree::Show(_)
                | Tree::Explain(_)
                | Tree::Call(_)
                | Tree::Fetch { is_move: false, .. },
            ) => {
                return Ok((query, variables));
            }
            _ => "this statement",
        };
        Err(no_cursor(command))
    }
}

fn too_many_rows() -> SqlError {
    SqlError::new(state::TOO_MANY_ROWS, "query returned more than one row")
        .hint("Make sure that the query returns a single row, or use LIMIT 1.")
}

fn no_cursor(what: &str) -> SqlError {
    SqlError::new(
        state::INVALID_CURSOR_DEFINITION,
        format!("cannot open {what} as cursor"),
    )
}

impl<S: Spi> Locals<'_, S> {
    pub(super) async fn ready(&self, source: &Source) -> SqlResult<Ready<'_, S>> {
        let (text, parameters) = match source {
            Source::Static(sql) => {
                return Ok(Ready::Static(
                    self.body.statement(*sql)?,
                    Visible(self, sql.scope),
                ));
            }
            Source::Dynamic { text, parameters } => (text, parameters),
        };
        let text = self
            .text(*text)
            .await?
            .ok_or_else(|| SqlError::null_value("query string argument of EXECUTE is null"))?;
        let mut values = Vec::with_capacity(parameters.len());
        for parameter in parameters {
            let (value, shape) = self.evaluate(*parameter).await?;
            let shape = self.with_fields(&value, &shape)?;
            values.push((value, shape));
        }
        let statements = self
            .spi
            .parse_dynamic(&text)
            .map_err(|error| error.in_query(&text))?;
        Ok(Ready::Dynamic(statements, Using(values)))
    }

    /// Begins a statement whose rows are read one by one.
    pub(super) async fn open(&self, source: &Source) -> SqlResult<(Fields, Rows<'static>)> {
        let ready = self.ready(source).await?;
        let (query, variables) = ready.query(self.spi)?;
        let opened = self.spi.open(query, variables).await;
        opened.map_err(|error| in_statement(error, query.text()))
    }

    /// The same for a loop.
    pub(super) async fn open_loop(&self, source: &Source, reader: Reader) -> SqlResult<(Fields, LoopSource)> {
        let ready = self.ready(source).await?;
        let (query, variables) = ready.query(self.spi)?;
        let opened = self.spi.open_loop(query, variables, reader).await;
        opened.map_err(|error| in_statement(error, query.text()))
    }

    /// Returns the number of rows.
    pub(super) async fn perform(&self, sql: Sql) -> SqlResult<u64> {
        let query = self.body.statement(sql)?;
        let count = self.spi.drain(query, &Visible(self, sql.scope)).await;
        count.map_err(|error| in_statement(error, query.text()))
    }

    /// Returns the number of rows, and whether FOUND follows it.
    pub(super) async fn execute(
        &mut self,
        source: &Source,
        into: Option<&IntoClause>,
    ) -> SqlResult<(u64, bool)> {
        let ready = self.ready(source).await?;
        let ((statements, variables), is_static) = (ready.parts(), matches!(source, Source::Static(_)));
        let (mut count, mut results) = (0, None);
        for (index, statement) in statements.iter().enumerate() {
            refuse(statement, is_static)?;
            let located = |error| in_statement(error, statement.text());
            let limit = match into {
                Some(into) if index + 1 == statements.len() && is_static => {
                    1 + usize::from(into.is_strict || is_change(statement) || self.checks("too_many_rows"))
                }
                Some(_) if index + 1 == statements.len() => usize::MAX,
                None if is_static => 1,
                _ => {
                    count = self.spi.drain(statement, variables).await.map_err(located)?;
                    continue;
                }
            };
            let done = self
                .spi
                .run(statement, variables, Some(limit))
                .await
                .map_err(located)?;
            count = done.count;
            results = Some((done, statement));
        }
        let sets_found = is_static
            && statements
                .iter()
                .all(|found| matches!(found.tree(), Some(Tree::Dml(_))));
        let Some(into) = into else {
            return match results.is_some_and(|(done, _)| done.columns.is_some()) {
                true => Err(SqlError::syntax("query has no destination for result data")
                    .hint("To discard the results of a SELECT, use PERFORM instead.")),
                false => Ok((count, sets_found)),
            };
        };
        let Some((
            Collected {
                columns: Some(columns),
                rows,
                ..
            },
            statement,
        )) = results
        else {
            let what = "INTO used with a command that cannot return data";
            return Err(SqlError::syntax(what));
        };
        let refusal = match rows.len() {
            0 if into.is_strict => Some(SqlError::new(state::NO_DATA_FOUND, "query returned no rows")),
            2.. if into.is_strict || is_static && is_change(statement) => Some(too_many_rows()),
            2.. if is_static => self.report("too_many_rows", too_many_rows()).err(),
            _ => None,
        };
        if let Some(mut error) = refusal {
            error.detail = self.strict_parameters(statement, &ready).await?;
            return Err(error);
        }
        drop(ready);
        self.assign_row(&into.targets, rows.into_iter().next(), &columns)
            .await?;
        Ok((count, sets_found))
    }

    /// The values that a statement has used, if `print_strict_params` asks for them.
    async fn strict_parameters(
        &self,
        statement: &S::Statement,
        ready: &Ready<'_, S>,
    ) -> SqlResult<Option<String>> {
        let is_on = self
            .spi
            .env()?
            .context
            .settings
            .is_on("plpgsql.print_strict_params");
        if !self.body.program.prints_strict_params.unwrap_or(is_on) {
            return Ok(None);
        }
        let (variables, mut shown) = (ready.parts().1, Vec::new());
        let mut slots = match ready {
            Ready::Static(..) => statement.used_variables(),
            Ready::Dynamic(_, using) => (0..using.0.len()).collect(),
        };
        slots.sort_unstable();
        for slot in slots {
            let name = match ready {
                Ready::Static(..) => self.declared(slot)?.name.clone(),
                Ready::Dynamic(..) => format!("${}", slot + 1),
            };
            shown.push(
                match self
                    .printed(variables.value(slot), &variables.shape(slot))
                    .await?
                {
                    Some(value) => format!("{name} = '{}'", value.replace('\'', "''")),
                    None => format!("{name} = NULL"),
                },
            );
        }
        Ok((!shown.is_empty()).then(|| format!("parameters: {}", shown.join(", "))))
    }

    /// CALL or DO. The outputs of a procedure go to the variables that are their arguments.
    pub(super) async fn call(&mut self, sql: Sql) -> SqlResult<()> {
        let statement = self.body.statement(sql)?;
        let located = |error| in_statement(error, statement.text());
        let targets = match statement.tree() {
            Some(Tree::Call(call)) => {
                let mut outputs = self.outputs(call, statement.text(), sql);
                // Only a qualified name reaches a temporary procedure.
                let is_temporary = call
                    .name
                    .schema
                    .as_ref()
                    .is_some_and(|it| it.starts_with("pg_temp"));
                if (outputs.is_err() || is_temporary) && self.spi.lags() {
                    self.spi.catch_up().await?;
                    outputs = self.outputs(call, statement.text(), sql);
                }
                outputs.map_err(located)?
            }
            _ => Vec::new(),
        };
        let done = self
            .spi
            .run(statement, &Visible(self, sql.scope), None)
            .await
            .map_err(located)?;
        let (columns, row) = (done.columns.unwrap_or_default(), done.rows.into_iter().next());
        for ((target, value), (_, ty)) in targets.iter().zip(row.unwrap_or_default()).zip(columns.iter()) {
            self.assign_target(target, &[], (value, (*ty).into())).await?;
        }
        Ok(())
    }

    fn outputs(&self, call: &ast::Call, text: &str, sql: Sql) -> SqlResult<Vec<Target>> {
        let (frame, visible) = (self.spi.frame()?, Visible(self, sql.scope));
        let mut binder = frame.binder(text);
        binder.variables = Some(&visible);
        let target = |(name, position): (String, Option<usize>)| {
            let argument = position.and_then(|position| call.arguments.get(position));
            let parts = match argument.map(|argument| &argument.value.kind) {
                Some(ast::ExprKind::Column(parts)) => parts.clone(),
                Some(ast::ExprKind::Parameter(number)) => vec![format!("${number}")],
                _ => Vec::new(),
            };
            let Some((slot, field @ ([] | [_]))) = self.body.program.lookup(sql.scope, &parts) else {
                let what = format!(
                    "procedure parameter \"{name}\" is an output parameter but corresponding argument is not writable"
                );
                return Err(SqlError::syntax(what));
            };
            self.require_assignable(slot)?;
            Ok(Target {
                slot,
                field: field.first().cloned(),
            })
        };
        binder.output_arguments(call)?.into_iter().map(target).collect()
    }

    pub(super) fn require_assignable(&self, slot: usize) -> SqlResult<()> {
        let variable = self.declared(slot)?;
        match variable.is_constant {
            true => Err(SqlError::new(
                state::ERROR_IN_ASSIGNMENT,
                format!("variable \"{}\" is declared CONSTANT", variable.name),
            )),
            false => Ok(()),
        }
    }
}

fn is_change(statement: &impl Statement) -> bool {
    matches!(statement.tree(), Some(Tree::Dml(dml)) if !matches!(dml, ast::Dml::Query(_)))
}

/// Refuses what a body cannot do.
fn refuse(statement: &impl Statement, is_static: bool) -> SqlResult<()> {
    let what = match statement.tree() {
        Some(Tree::Transaction(_)) if is_static => "unsupported transaction command in PL/pgSQL",
        Some(Tree::Transaction(_)) => "EXECUTE of transaction commands is not implemented",
        Some(Tree::Copy(_)) => "cannot COPY to/from client in PL/pgSQL",
        // The parser has made CREATE TABLE AS of it.
        Some(Tree::Ddl(_)) if statement.begins_with("select") => {
            "EXECUTE of SELECT ... INTO is not implemented"
        }
        _ => return Ok(()),
    };
    Err(SqlError::no_feature(what))
}
