//! RAISE, ASSERT and GET DIAGNOSTICS.

use std::collections::BTreeSet;

use meridian_sql_parser::plpgsql::{Diagnostic, ErrorField, Raise, Sql, Target, condition_code, is_sqlstate};
use meridian_sql_types::error::{ErrorNames, state};
use meridian_sql_types::session::Notice;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};
use parking_lot::Mutex;

use super::locals::Locals;
use super::machine::Machine;
use super::spi::Spi;

/// The function of PostgreSQL that reports what RAISE says.
const RAISING_ROUTINE: &str = "exec_stmt_raise";
/// How many different SQLSTATEs the routines of a process can raise.
const MAX_CODES: usize = 100_000;

/// Whether an error comes from RAISE, rather than from the engine.
pub(super) fn is_raised(error: &SqlError) -> bool {
    error
        .names
        .as_ref()
        .is_some_and(|names| names.routine == Some(RAISING_ROUTINE))
}

/// The code for a SQLSTATE or the name of a condition. Codes are static, so each one is interned.
fn code_of(condition: &str) -> SqlResult<&'static str> {
    static CODES: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());
    if !is_sqlstate(condition) {
        return condition_code(condition);
    }
    let mut codes = CODES.lock();
    if let Some(code) = codes.get(condition) {
        return Ok(code);
    }
    if codes.len() >= MAX_CODES {
        let what = format!("routines have raised more than {MAX_CODES} different SQLSTATEs");
        return Err(SqlError::over_limit(what));
    }
    let code: &str = String::leak(condition.to_owned());
    codes.insert(code);
    Ok(code)
}

impl<S: Spi> Locals<'_, S> {
    pub(super) async fn raise(&self, raise: &Raise) -> SqlResult<()> {
        let Raise {
            severity,
            condition,
            format,
            arguments,
            options,
        } = raise;
        let (mut message, mut held) = (format.first().cloned(), self.spi.hold());
        for (argument, after) in arguments.iter().zip(format.iter().skip(1)) {
            let text = self.text(*argument).await?;
            let text = text.as_deref().unwrap_or("<NULL>");
            held.add(text.len())?;
            message.get_or_insert_default().extend([text, after.as_str()]);
        }
        let (mut condition, mut detail, mut hint) = (condition.clone(), None, None);
        let mut names = ErrorNames {
            routine: Some(RAISING_ROUTINE),
            ..ErrorNames::default()
        };
        for (option, value) in options {
            let value = self
                .text(*value)
                .await?
                .ok_or_else(|| SqlError::null_value("RAISE statement option cannot be null"))?;
            let field = match option {
                ErrorField::Code => &mut condition,
                ErrorField::Message => &mut message,
                ErrorField::Detail => &mut detail,
                ErrorField::Hint => &mut hint,
                ErrorField::Column => &mut names.column,
                ErrorField::Constraint => &mut names.constraint,
                ErrorField::DataType => &mut names.data_type,
                ErrorField::Table => &mut names.table,
                ErrorField::Schema => &mut names.schema,
            };
            if field.replace(value).is_some() {
                let found = ErrorField::OPTIONS.iter().find(|(_, known)| known == option);
                let name = found.map(|(name, _)| name.to_uppercase()).unwrap_or_default();
                let what = format!("RAISE option already specified: {name}");
                return Err(SqlError::syntax(what));
            }
        }
        let code = match (condition.as_deref().map(code_of).transpose()?, *severity) {
            (Some(code), _) if code != state::SUCCESSFUL_COMPLETION => code,
            (_, None) => state::RAISE_EXCEPTION,
            (_, Some("WARNING")) => state::WARNING,
            (_, Some(_)) => state::SUCCESSFUL_COMPLETION,
        };
        let message = message.or(condition).unwrap_or_else(|| code.to_owned());
        let mut error = SqlError::new(code, message).names(names);
        error.detail = detail;
        error.hint = hint;
        let Some(severity) = *severity else {
            return Err(error);
        };
        self.spi.notice(Notice { severity, error });
        Ok(())
    }

    pub(super) async fn assert(&self, condition: Sql, message: Option<Sql>) -> SqlResult<()> {
        let is_checked = self.spi.env()?.context.settings.is_on("plpgsql.check_asserts");
        if !is_checked || self.holds(condition).await? {
            return Ok(());
        }
        let message = match message {
            Some(message) => self.text(message).await?,
            None => None,
        };
        Err(SqlError::new(
            state::ASSERT_FAILURE,
            message.as_deref().unwrap_or("assertion failed"),
        ))
    }
}

impl<S: Spi> Machine<'_, S> {
    pub(super) async fn diagnostics(
        &mut self,
        is_stacked: bool,
        items: &[(Target, Diagnostic)],
    ) -> SqlResult<()> {
        if is_stacked && self.handled().is_none() {
            let what = "GET STACKED DIAGNOSTICS cannot be used outside an exception handler";
            return Err(SqlError::new(
                state::STACKED_DIAGNOSTICS_ACCESSED_WITHOUT_ACTIVE_HANDLER,
                what,
            ));
        }
        for (target, item) in items {
            let error = self.handled();
            let value = match item {
                Diagnostic::RowCount => Datum::Int8(i64::try_from(self.row_count).unwrap_or(i64::MAX)),
                Diagnostic::CallStack => Datum::text(self.activation.with_callers(None)),
                Diagnostic::ErrorContext => {
                    let context = error.and_then(|error| error.names.as_ref()?.context.as_deref());
                    Datum::text(self.activation.with_callers(context))
                }
                Diagnostic::Error(field) => {
                    Datum::text(error.and_then(|error| part(error, *field)).unwrap_or_default())
                }
            };
            let ty = if *item == Diagnostic::RowCount {
                Oid::INT8
            } else {
                Oid::TEXT
            };
            self.locals.assign_target(target, &[], (value, ty.into())).await?;
        }
        Ok(())
    }
}

fn part(error: &SqlError, field: ErrorField) -> Option<&str> {
    let names = error.names.as_deref();
    match field {
        ErrorField::Code => Some(error.code),
        ErrorField::Message => Some(&error.message),
        ErrorField::Detail => error.detail.as_deref(),
        ErrorField::Hint => error.hint.as_deref(),
        ErrorField::Column => names?.column.as_deref(),
        ErrorField::Constraint => names?.constraint.as_deref(),
        ErrorField::DataType => names?.data_type.as_deref(),
        ErrorField::Table => names?.table.as_deref(),
        ErrorField::Schema => names?.schema.as_deref(),
    }
}
