//! Lists of options: storage parameters, and options of statements, databases and sequences.

use meridian_sql_types::{SqlError, SqlResult};

use super::Parser;
use crate::ast::*;
use crate::lexer::Kind;

pub(super) fn option(name: &str, value: Option<Value>, location: Location) -> Parameter {
    Parameter {
        namespace: None,
        name: Ident {
            value: name.to_owned(),
            location,
        },
        value,
    }
}

impl Parser<'_> {
    pub(super) fn signed_number(&mut self) -> SqlResult<Value> {
        let sign = self.choice(&[("-", "-"), ("+", "")]).unwrap_or_default();
        self.require(self.token(0).kind == Kind::Number)?;
        let digits = format!("{sign}{}", self.take_value());
        Ok(digits.parse().map_or(Value::Numeric(digits), Value::Integer))
    }

    /// A number, a string or a word.
    pub(super) fn value(&mut self) -> SqlResult<Value> {
        match self.peek(0) {
            "true" | "false" | "on" => Ok(Value::String(self.take_value())),
            _ if self.at_number() => self.signed_number(),
            _ => self.word_or_string().map(Value::String),
        }
    }

    /// `[namespace.]name [= value]`
    pub(super) fn storage_parameter(&mut self) -> SqlResult<Parameter> {
        let first = self.label()?;
        let (namespace, name) = match self.after(".", Self::label)? {
            Some(name) => (Some(first.value), name),
            None => (None, first),
        };
        let value = self.after("=", |parser| {
            if parser.token(0).is_word() {
                let first = parser.label()?;
                return Ok(Value::String(parser.dotted(first)?.join(".")));
            }
            if parser.at_operator() && parser.token(1).kind != Kind::Number {
                return Ok(Value::String(parser.take_value()));
            }
            parser.value()
        })?;
        Ok(Parameter {
            namespace,
            name,
            value,
        })
    }

    /// `[WITH ( parameters )]`
    pub(super) fn storage_parameters(&mut self) -> SqlResult<Vec<Parameter>> {
        self.tuple_after("with", Self::storage_parameter)
    }

    /// `( name [value] [, …] )`, or any of these keywords in their order.
    pub(super) fn utility_options(&mut self, keywords: &[&str]) -> SqlResult<Vec<Parameter>> {
        if self.at("(") && !self.token(0).opens_query {
            return self.tuple(|parser| {
                let location = parser.location();
                let name = match parser.eat_any(&["analyze", "analyse"]) {
                    true => "analyze".to_owned(),
                    false => parser.word(parser.at_non_reserved())?.value,
                };
                let value = parser.when(!matches!(parser.peek(0), "," | ")"), Self::value)?;
                Ok(option(&name, value, location))
            });
        }
        Ok(keywords
            .iter()
            .filter_map(|keyword| self.keyword_option(keyword))
            .collect())
    }

    pub(super) fn keyword_option(&mut self, keyword: &str) -> Option<Parameter> {
        let location = self.location();
        (self.eat(keyword) || keyword == "analyze" && self.eat("analyse"))
            .then(|| option(keyword, None, location))
    }

    pub(super) fn database_options(&mut self) -> SqlResult<Vec<Parameter>> {
        self.eat("with");
        let mut options = Vec::new();
        while !self.at(";") {
            let location = self.location();
            let is_name = self.token(0).kind == Kind::Identifier
                || matches!(
                    self.peek(0),
                    "encoding" | "location" | "owner" | "tablespace" | "template"
                );
            let name = if self.eat_phrase("connection limit") {
                "connection_limit".to_owned()
            } else {
                let first = self.word(is_name)?;
                self.dotted(first)?.join(".")
            };
            self.eat("=");
            let is_default = self.eat("default");
            options.push(option(
                &name,
                self.untruncated().when(!is_default, Self::value)?,
                location,
            ));
        }
        Ok(options)
    }

    pub(super) fn at_sequence_option(&self) -> bool {
        match self.peek(0) {
            "as" | "increment" | "start" | "restart" | "cache" | "minvalue" | "maxvalue" | "cycle" => true,
            "owned" | "sequence" | "logged" | "unlogged" => true,
            "no" => !matches!(self.peek(1), "force" | "inherit"),
            _ => false,
        }
    }

    pub(super) fn sequence_options(&mut self) -> SqlResult<Vec<SequenceOption>> {
        let mut options = Vec::new();
        while self.at_sequence_option() {
            self.add_sequence_option(&mut options)?;
        }
        Ok(options)
    }

    pub(super) fn add_sequence_option(&mut self, options: &mut Vec<SequenceOption>) -> SqlResult<()> {
        let location = self.location();
        let option = self.sequence_option()?;
        let kind = std::mem::discriminant(&option);
        self.refuse_repeated(
            options.iter().any(|other| std::mem::discriminant(other) == kind),
            location,
        )?;
        options.push(option);
        Ok(())
    }

    fn sequence_option(&mut self) -> SqlResult<SequenceOption> {
        Ok(if self.eat("as") {
            SequenceOption::As(Box::new(self.type_name()?))
        } else if self.eat_phrase("increment by") || self.eat("increment") {
            SequenceOption::Increment(self.bigint()?)
        } else if self.eat_phrase("start with") || self.eat("start") {
            SequenceOption::Start(self.bigint()?)
        } else if self.eat("restart") {
            let has_value = self.eat("with") || self.at_number();
            SequenceOption::Restart(self.when(has_value, Self::bigint)?)
        } else if self.eat("cache") {
            SequenceOption::Cache(self.bigint()?)
        } else if let Some(has_value) = self.choice(&[("minvalue", true), ("no minvalue", false)]) {
            SequenceOption::MinValue(self.when(has_value, Self::bigint)?)
        } else if let Some(has_value) = self.choice(&[("maxvalue", true), ("no maxvalue", false)]) {
            SequenceOption::MaxValue(self.when(has_value, Self::bigint)?)
        } else if let Some(cycles) = self.choice(&[("cycle", true), ("no cycle", false)]) {
            SequenceOption::Cycle(cycles)
        } else if self.peek(3) != "." && self.eat_phrase("owned by none") {
            SequenceOption::OwnedBy(None)
        } else if self.eat_phrase("owned by") {
            SequenceOption::OwnedBy(Some(self.column_of_relation("invalid OWNED BY option")?))
        } else if self.eat_phrase("sequence name") {
            SequenceOption::SequenceName(self.qualified_name()?)
        } else {
            SequenceOption::Logged(self.expect_choice(&[("logged", true), ("unlogged", false)])?)
        })
    }

    fn bigint(&mut self) -> SqlResult<i64> {
        let digits = self.signed_number()?.text();
        digits.parse().map_err(|_| {
            if digits.contains(['.', 'e', 'E']) {
                let message = format!("invalid input syntax for type bigint: \"{digits}\"");
                return SqlError::invalid_text(message);
            }
            let message = format!("value \"{digits}\" is out of range for type bigint");
            SqlError::out_of_range(message)
        })
    }
}
