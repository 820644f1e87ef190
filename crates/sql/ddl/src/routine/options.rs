//! The options of functions and procedures.

use meridian_sql_ir::catalog::Routine;
use meridian_sql_ir::catalog::routine::{Language, Parallel};
use meridian_sql_ir::privileges::refusal;
use meridian_sql_parser::ast::{self, RoutineOption};
use meridian_sql_types::{SqlError, SqlResult};

use super::invalid;
use crate::Ddl;

/// The language of a new routine, and the text after AS.
pub(super) fn language_and_body(
    options: &[RoutineOption],
    has_standard_body: bool,
) -> SqlResult<(Language, String)> {
    let (mut name, mut texts) = (has_standard_body.then_some("sql"), &[][..]);
    for option in options {
        match option {
            RoutineOption::Language(given) => name = Some(given),
            RoutineOption::As(given) => texts = given,
            _ => {}
        }
    }
    let language = match name.ok_or_else(|| invalid("no language specified"))? {
        "sql" => Language::Sql,
        "plpgsql" => Language::PlPgSql,
        other => {
            return Err(SqlError::unsupported(format!("the language \"{other}\""))
                .hint("Write the routine in sql or plpgsql."));
        }
    };
    match (texts, has_standard_body) {
        ([text], false) => Ok((language, text.clone())),
        ([], true) if language == Language::Sql => Ok((language, String::new())),
        ([], true) => Err(invalid("inline SQL function body only valid for language SQL")),
        ([], false) => Err(invalid("no function body specified")),
        (_, true) => Err(invalid("duplicate function body specified")),
        (_, false) => Err(invalid(format!(
            "only one AS item needed for language \"{}\"",
            language.name()
        ))),
    }
}

fn positive(value: &ast::Value, option: &str) -> SqlResult<f32> {
    let number = value
        .text()
        .parse()
        .ok()
        .filter(|number: &f32| *number > 0.0 && number.is_finite());
    number.ok_or_else(|| SqlError::invalid_value(format!("{option} must be positive")))
}

impl Ddl<'_> {
    pub(super) fn apply_options(&self, routine: &mut Routine, options: &[RoutineOption]) -> SqlResult<()> {
        for option in options {
            match option {
                // See `language_and_body`.
                RoutineOption::As(_) | RoutineOption::Language(_) => {}
                RoutineOption::SecurityDefiner(is_definer) => routine.is_security_definer = *is_definer,
                RoutineOption::Setting(change) => {
                    self.change_settings(&mut routine.settings, change, |_| true)?
                }
                _ if routine.is_procedure => {
                    return Err(invalid("invalid attribute in procedure definition"));
                }
                RoutineOption::Volatility(volatility) => routine.volatility = *volatility,
                RoutineOption::Strict(is_strict) => routine.is_strict = *is_strict,
                RoutineOption::Leakproof(true) if !self.context.roles.is_superuser(&self.context.user) => {
                    return Err(refusal(
                        self.context,
                        "only superuser can define a leakproof function".to_owned(),
                    ));
                }
                RoutineOption::Leakproof(is_leakproof) => routine.is_leakproof = *is_leakproof,
                RoutineOption::Parallel(word) => {
                    routine.parallel = match word.value.as_str() {
                        "unsafe" => Parallel::Unsafe,
                        "restricted" => Parallel::Restricted,
                        "safe" => Parallel::Safe,
                        _ => {
                            let what = "parameter \"parallel\" must be SAFE, RESTRICTED, or UNSAFE";
                            return Err(SqlError::syntax(what));
                        }
                    }
                }
                RoutineOption::Cost(cost) => routine.cost = positive(cost, "COST")?,
                RoutineOption::Rows(rows) if routine.returns_set => routine.rows = positive(rows, "ROWS")?,
                RoutineOption::Rows(_) => {
                    let what = "ROWS is not applicable when function does not return a set";
                    return Err(SqlError::invalid_value(what));
                }
            }
        }
        Ok(())
    }
}
