//! `COPY`, with both forms of its options.

use meridian_sql_types::SqlResult;

use super::Parser;
use super::options::option;
use crate::ast::*;

impl Parser<'_> {
    pub(super) fn copy(&mut self) -> SqlResult<Statement> {
        self.expect("copy")?;
        let is_table = !self.at("(");
        let mut options = Vec::from_iter(self.when(self.at("binary"), Self::old_copy_option)?);
        let source = if is_table {
            CopySource::Table {
                name: self.qualified_name()?,
                columns: self.optional_tuple(Self::name)?,
            }
        } else {
            CopySource::Query(self.enclosed(Self::dml)?)
        };
        let is_from = is_table && self.eat("from");
        if !is_from {
            self.expect("to")?;
        }
        let endpoint = if self.eat("program") {
            CopyEndpoint::Program(self.string()?)
        } else if self.eat_any(&["stdin", "stdout"]) {
            CopyEndpoint::Client
        } else {
            CopyEndpoint::File(self.string()?)
        };
        let location = self.location();
        if is_table && (self.eat("delimiters") || self.eat_phrase("using delimiters")) {
            options.push(option("delimiter", Some(Value::String(self.string()?)), location));
        }
        self.eat("with");
        if self.at("(") {
            options.extend(self.tuple(Self::copy_option)?);
        } else {
            while !self.at(";") && !self.at("where") {
                options.push(self.old_copy_option()?);
            }
        }
        if !is_from && self.at("where") {
            return Err(self.syntax_error(self.location(), "WHERE clause not allowed with COPY TO"));
        }
        let filter = self.after("where", Self::expr)?;
        Ok(Statement::Copy(Box::new(CopyStatement {
            source,
            is_from,
            endpoint,
            options,
            filter,
        })))
    }

    fn copy_option(&mut self) -> SqlResult<Parameter> {
        let name = self.label()?;
        let value = match self.peek(0) {
            "," | ")" => None,
            "(" => Some(Value::List(self.tuple(|parser| {
                parser.require(!parser.at_number())?;
                Ok(parser.value()?.text())
            })?)),
            _ if self.eat("*") => Some(Value::Star),
            _ => Some(self.value()?),
        };
        Ok(Parameter {
            namespace: None,
            name,
            value,
        })
    }

    fn old_copy_option(&mut self) -> SqlResult<Parameter> {
        let location = self.location();
        let (name, value) = match self.peek(0) {
            "binary" | "csv" => ("format", Some(Value::String(self.take_value()))),
            "freeze" | "header" => (self.advance(), None),
            "encoding" => (self.advance(), Some(Value::String(self.string()?))),
            "delimiter" | "null" | "quote" | "escape" => {
                let name = self.advance();
                self.eat("as");
                (name, Some(Value::String(self.string()?)))
            }
            _ if self.eat_phrase("force quote *") => ("force_quote", Some(Value::Star)),
            _ => {
                let name = self.expect_choice(&[
                    ("force quote", "force_quote"),
                    ("force not null", "force_not_null"),
                    ("force null", "force_null"),
                ])?;
                (
                    name,
                    Some(Value::List(self.list(|parser| Ok(parser.name()?.value))?)),
                )
            }
        };
        Ok(option(name, value, location))
    }
}
