//! WITH, SET and RESET for the options of views.

use sqlparser::ast::{self, AlterTableOperation, AlterViewOperation, Expr, SqlOption};

use super::Ddl;
use meridian_sql_binder::{Found, ident, object_name};
use meridian_sql_ir::catalog::{Object, View};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

impl Ddl<'_> {
    pub(super) fn alter_view(&mut self, alter: &ast::AlterView) -> SqlResult<&'static str> {
        let tag = "ALTER VIEW";
        let mut view = match self.owned_relation(&alter.name, alter.if_exists)? {
            Some(Object::View(view)) => view,
            Some(other) => {
                let what = format!("\"{}\" is not a view", other.name());
                return Err(SqlError::new(state::WRONG_OBJECT_TYPE, what));
            }
            None => return Ok(tag),
        };
        match &alter.operation {
            AlterViewOperation::SetOptions { options } => set_options(&mut view, options)?,
            AlterViewOperation::ResetOptions { options } => {
                options.iter().for_each(|name| view.reset_option(&ident(name)));
            }
            other => return Err(SqlError::unsupported(format!("ALTER VIEW … {other}"))),
        }
        self.put(Object::View(view));
        Ok(tag)
    }

    /// ALTER TABLE may set the options of a view, too. Returns whether the statement was that.
    pub(super) fn alter_view_as_table(&mut self, alter: &ast::AlterTable) -> SqlResult<bool> {
        let (schema, bare) = object_name(&alter.name);
        let Ok(Some(Found::Object(object))) = self.binder().find_relation(schema.as_deref(), &bare) else {
            return Ok(false);
        };
        let Object::View(view) = &*object else {
            return Ok(false);
        };
        self.require_owner(view.oid)?;
        let mut view = view.clone();
        for operation in &alter.operations {
            match operation {
                AlterTableOperation::SetOptionsParens { options } => set_options(&mut view, options)?,
                AlterTableOperation::ResetOptions { options } => {
                    options
                        .iter()
                        .for_each(|name| view.reset_option(&object_name(name).1));
                }
                _ => return Ok(false),
            }
        }
        self.put(Object::View(view));
        Ok(true)
    }
}

pub(super) fn set_options(view: &mut View, options: &[SqlOption]) -> SqlResult<()> {
    for option in options {
        let (name, value) = parts(option)?;
        view.set_option(name, value)?;
    }
    Ok(())
}

/// Refuses options of views for a table. Its own are about storage, and mean nothing here.
pub(super) fn refuse_for_table(options: &[SqlOption]) -> SqlResult<()> {
    for option in options {
        let (name, _) = parts(option)?;
        if View::is_option(&name) {
            let what = format!("unrecognized parameter \"{name}\"");
            return Err(SqlError::new(state::INVALID_PARAMETER_VALUE, what));
        }
    }
    Ok(())
}

/// The name and the value of an option.
fn parts(option: &SqlOption) -> SqlResult<(String, String)> {
    let (name, value) = match option {
        SqlOption::Ident(name) => (name, "true".to_owned()),
        SqlOption::KeyValue { key, value } => match value {
            Expr::Identifier(word) => (key, word.value.clone()),
            other => (key, other.to_string().trim_matches('\'').to_owned()),
        },
        other => return Err(SqlError::unsupported(format!("the option {other}"))),
    };
    Ok((object_name(name).1, value.to_lowercase()))
}
