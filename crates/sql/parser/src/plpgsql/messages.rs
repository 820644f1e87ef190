//! RAISE, ASSERT, GET DIAGNOSTICS, and the conditions of handlers.

use meridian_sql_types::{SqlError, SqlResult};

use super::{Compiler, Diagnostic, ErrorField, Op, Raise, condition_code, is_sqlstate};
use crate::lexer::Kind;

const LEVELS: [(&str, Option<&str>); 6] = [
    ("exception", None),
    ("warning", Some("WARNING")),
    ("notice", Some("NOTICE")),
    ("info", Some("INFO")),
    ("log", Some("LOG")),
    ("debug", Some("DEBUG")),
];

const DIAGNOSTICS: [(&str, Diagnostic); 12] = [
    ("row_count", Diagnostic::RowCount),
    ("pg_context", Diagnostic::CallStack),
    ("pg_exception_context", Diagnostic::ErrorContext),
    ("returned_sqlstate", Diagnostic::Error(ErrorField::Code)),
    ("message_text", Diagnostic::Error(ErrorField::Message)),
    ("pg_exception_detail", Diagnostic::Error(ErrorField::Detail)),
    ("pg_exception_hint", Diagnostic::Error(ErrorField::Hint)),
    ("column_name", Diagnostic::Error(ErrorField::Column)),
    ("constraint_name", Diagnostic::Error(ErrorField::Constraint)),
    ("pg_datatype_name", Diagnostic::Error(ErrorField::DataType)),
    ("table_name", Diagnostic::Error(ErrorField::Table)),
    ("schema_name", Diagnostic::Error(ErrorField::Schema)),
];

impl Compiler<'_> {
    /// The string after SQLSTATE.
    fn sqlstate(&mut self) -> SqlResult<String> {
        self.require(self.token(0).kind == Kind::String)?;
        match is_sqlstate(&self.token(0).value) {
            true => Ok(self.take()),
            false => Err(self.near("invalid SQLSTATE code")),
        }
    }

    /// The SQLSTATE that a handler names; `None` for OTHERS.
    pub(super) fn handled_condition(&mut self) -> SqlResult<Option<String>> {
        if self.eat("sqlstate") {
            return self.sqlstate().map(Some);
        }
        match self.name()?.as_str() {
            "others" => Ok(None),
            name => Ok(Some(condition_code(name)?.to_owned())),
        }
    }

    pub(super) fn raise(&mut self) -> SqlResult<Op> {
        if self.at(";") {
            return Ok(Op::Reraise);
        }
        let mut raise = Raise {
            severity: self.choice(&LEVELS).flatten(),
            condition: None,
            format: Vec::new(),
            arguments: Vec::new(),
            options: Vec::new(),
        };
        if self.token(0).kind == Kind::String {
            raise.format = split_format(&self.take());
            while self.eat(",") {
                raise.arguments.push(self.expression(&[";", ",", "using"])?);
            }
            let wanted = raise.format.len() - 1;
            if raise.arguments.len() != wanted {
                let amount = if raise.arguments.len() < wanted {
                    "few"
                } else {
                    "many"
                };
                let what = format!("too {amount} parameters specified for RAISE");
                return Err(SqlError::syntax(what));
            }
        } else if self.eat("sqlstate") {
            raise.condition = Some(self.sqlstate()?);
        } else if !self.at("using") {
            let name = self.name()?;
            condition_code(&name)?;
            raise.condition = Some(name);
        }
        while self.eat(if raise.options.is_empty() { "using" } else { "," }) {
            let option = self.choice(&ErrorField::OPTIONS);
            let option = option.ok_or_else(|| self.near("unrecognized RAISE statement option"))?;
            if !self.eat_any(&["=", ":="]) {
                return Err(self.near("syntax error, expected \"=\""));
            }
            raise.options.push((option, self.expression(&[";", ","])?));
        }
        Ok(Op::Raise(Box::new(raise)))
    }

    pub(super) fn assert(&mut self) -> SqlResult<Op> {
        Ok(Op::Assert {
            condition: self.expression(&[";", ","])?,
            message: self.expression_after(",", &[";"])?,
        })
    }

    pub(super) fn diagnostics(&mut self) -> SqlResult<Op> {
        let is_stacked = !self.eat("current") && self.eat("stacked");
        if is_stacked {
            self.statement.1 = "GET STACKED DIAGNOSTICS";
        }
        self.expect("diagnostics")?;
        let mut items = Vec::new();
        while items.is_empty() || self.eat(",") {
            let offset = self.offset();
            let target = self.target()?;
            if self.is_row(&target) {
                let name = &self.variable(target.slot)?.name;
                return Err(self.syntax_error(offset, format!("\"{name}\" is not a scalar variable")));
            }
            self.expect_any(&["=", ":="])?;
            let (offset, name) = (self.offset(), self.token(0).value.to_uppercase());
            let item = self.choice(&DIAGNOSTICS);
            let item = item.ok_or_else(|| self.near("unrecognized GET DIAGNOSTICS item"))?;
            if item != Diagnostic::CallStack && is_stacked == (item == Diagnostic::RowCount) {
                let area = if is_stacked { "STACKED" } else { "CURRENT" };
                let what = format!("diagnostics item {name} is not allowed in GET {area} DIAGNOSTICS");
                return Err(self.syntax_error(offset, what));
            }
            items.push((target, item));
        }
        Ok(Op::Diagnostics { is_stacked, items })
    }
}

/// The parts of a format around its placeholders. There is at least one.
fn split_format(format: &str) -> Vec<String> {
    let (mut parts, mut part) = (Vec::new(), String::new());
    let mut characters = format.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            '%' if characters.next_if_eq(&'%').is_none() => parts.push(std::mem::take(&mut part)),
            _ => part.push(character),
        }
    }
    parts.push(part);
    parts
}
