//! Assignments, RETURN, and the statements that run SQL.

use meridian_sql_types::SqlResult;
use meridian_sql_types::error::state;

use super::reader::Piece;
use super::{Compiler, IntoClause, Op, Returns, Source, Sql, Step, Subscript};
use crate::parser::Parser;

/// How many fields and lists of subscripts the target of an assignment may have.
const MAX_STEPS: usize = 32;

/// What follows the first word of a statement.
type Rule<'a> = fn(&mut Compiler<'a>) -> SqlResult<Op>;

impl<'a> Compiler<'a> {
    /// A statement that contains no others.
    pub(super) fn simple_statement(&mut self) -> SqlResult<()> {
        let rules: [(&str, (&'static str, Rule<'a>)); 14] = [
            ("return", ("RETURN", Self::return_statement)),
            ("raise", ("RAISE", Self::raise)),
            ("assert", ("ASSERT", Self::assert)),
            ("perform", ("PERFORM", Self::perform)),
            ("execute", ("EXECUTE", Self::execute)),
            ("call", ("CALL", Self::call)),
            ("do", ("DO", Self::call)),
            ("get", ("GET DIAGNOSTICS", Self::diagnostics)),
            ("open", ("OPEN", Self::open)),
            ("fetch", ("FETCH", |compiler| compiler.fetch(false))),
            ("move", ("MOVE", |compiler| compiler.fetch(true))),
            ("close", ("CLOSE", |compiler| compiler.cursor().map(Op::Close))),
            ("commit", ("COMMIT", |compiler| compiler.end_transaction(true))),
            (
                "rollback",
                ("ROLLBACK", |compiler| compiler.end_transaction(false)),
            ),
        ];
        if self.eat("null") {
            return Ok(());
        }
        let (name, rule) = self.choice(&rules).unwrap_or(("SQL statement", Self::embedded));
        self.statement.1 = name;
        let op = rule(self)?;
        self.emit(op);
        Ok(())
    }

    pub(super) fn at_assignment(&mut self) -> bool {
        // The second word rules out most statements, without the cost of an error.
        [":=", "=", "[", "."].iter().any(|symbol| self.is(1, symbol))
            && self.at_name()
            && self.peeking(|compiler| compiler.dotted().is_ok() && compiler.at_any(&[":=", "=", "["]))
    }

    pub(super) fn assignment(&mut self) -> SqlResult<()> {
        self.statement.1 = "assignment";
        let (target, mut path) = (self.target()?, Vec::new());
        while !self.eat_any(&[":=", "="]) {
            if path.len() >= MAX_STEPS {
                return Err(self.near("too many fields and subscripts"));
            }
            if self.eat(".") {
                self.require(self.token(0).is_word())?;
                path.push(Step::Field(self.take()));
                continue;
            }
            let mut subscripts = Vec::new();
            while subscripts.is_empty() || self.at("[") {
                subscripts.push(self.subscript()?);
            }
            path.push(Step::Subscripts(subscripts));
        }
        let value = self.expression(&[";"])?;
        if target.field.is_some() || !path.is_empty() || self.append(target.slot, value).is_none() {
            self.emit(Op::Assign { target, path, value });
        }
        Ok(())
    }

    fn subscript(&mut self) -> SqlResult<Subscript> {
        self.expect("[")?;
        let lower = (!self.at(":")).then(|| self.expression(&["]", ":"]));
        let subscript = match (lower.transpose()?, self.eat(":")) {
            (Some(index), false) => Subscript::Index(index),
            (lower, _) => {
                let upper = (!self.at("]")).then(|| self.expression(&["]"]));
                Subscript::Slice(lower, upper.transpose()?)
            }
        };
        self.expect("]").map(|()| subscript)
    }

    /// The offset of the word that has begun the statement.
    fn first_word(&self) -> usize {
        let token = self.tokens.list.get(self.index.wrapping_sub(1));
        token.map_or(0, |token| token.start as usize)
    }

    fn return_statement(&mut self) -> SqlResult<Op> {
        let start = self.first_word();
        let variant = self.choice(&[("next", "RETURN NEXT"), ("query", "RETURN QUERY")]);
        if let Some(name) = variant {
            self.statement.1 = name;
            if !self.is_set {
                let what = format!("cannot use {name} in a non-SETOF function");
                return Err(self.error(start, state::DATATYPE_MISMATCH, what));
            }
        }
        if variant == Some("RETURN QUERY") {
            return self.source().map(Op::ReturnQuery);
        }
        let (name, offset) = (self.statement.1, self.offset());
        let refusal = |code, place: &str| {
            let error = self.error(offset, code, format!("{name} cannot have a parameter in {place}"));
            Some(error)
        };
        let refusal = match self.returns {
            _ if self.is_set && variant.is_none() => {
                refusal(state::DATATYPE_MISMATCH, "function returning set")
                    .map(|error| error.hint("Use RETURN NEXT or RETURN QUERY."))
            }
            Returns::Procedure => refusal(state::SYNTAX_ERROR, "a procedure"),
            Returns::Outputs => refusal(state::DATATYPE_MISMATCH, "function with OUT parameters"),
            Returns::Void if variant.is_none() => {
                refusal(state::DATATYPE_MISMATCH, "function returning void")
            }
            Returns::Void | Returns::Value => None,
        };
        let value = match refusal {
            Some(error) if !self.at(";") => return Err(error),
            Some(_) => None,
            None => Some(self.expression(&[";"])?),
        };
        Ok(match variant {
            Some(_) => Op::ReturnNext(value),
            None => Op::Return(value),
        })
    }

    fn perform(&mut self) -> SqlResult<Op> {
        // SELECT is one letter shorter, so positions stay right if it begins one later.
        let start = self.first_word();
        self.index -= 1;
        let written = self.until(&[";"], "statement")?;
        let text = &format!(
            "SELECT{}",
            written.text.get("perform".len()..).unwrap_or_default()
        );
        let start = start + 1;
        let query = self.parse(Piece { text, start }, |parser| parser.whole(Parser::query))?;
        Ok(Op::Perform(self.query_sql(text, query)))
    }

    /// CALL or DO.
    fn call(&mut self) -> SqlResult<Op> {
        self.index -= 1;
        self.sql_statement(&[";"]).map(Op::Call)
    }

    fn end_transaction(&mut self, is_commit: bool) -> SqlResult<Op> {
        let mut chain = false;
        if self.eat("and") {
            chain = !self.eat("no");
            self.expect("chain")?;
        }
        Ok(Op::EndTransaction { is_commit, chain })
    }

    /// `query` or `EXECUTE text [USING parameters]`, up to the end of the statement.
    pub(super) fn source(&mut self) -> SqlResult<Source> {
        match self.eat("execute") {
            true => self.dynamic_source(";"),
            false => self.sql_statement(&[";"]).map(Source::Static),
        }
    }

    /// `text [USING parameters]`
    pub(super) fn dynamic_source(&mut self, end: &str) -> SqlResult<Source> {
        let text = self.expression(&[end, "using"])?;
        let parameters = self.using(&[end, ","])?;
        Ok(Source::Dynamic { text, parameters })
    }

    fn using(&mut self, ends: &[&str]) -> SqlResult<Vec<Sql>> {
        let mut parameters = Vec::new();
        while self.eat(if parameters.is_empty() { "using" } else { "," }) {
            parameters.push(self.expression(ends)?);
        }
        Ok(parameters)
    }

    fn destination(&mut self) -> SqlResult<Option<IntoClause>> {
        if !self.eat("into") {
            return Ok(None);
        }
        Ok(Some(IntoClause {
            is_strict: self.eat("strict"),
            targets: self.targets()?,
        }))
    }

    fn execute(&mut self) -> SqlResult<Op> {
        let text = self.expression(&[";", "into", "using"])?;
        let mut into = self.destination()?;
        let parameters = self.using(&[";", ",", "into"])?;
        if into.is_none() {
            into = self.destination()?;
        }
        let source = Source::Dynamic { text, parameters };
        Ok(Op::Execute { source, into })
    }

    /// A statement of SQL. Its INTO clause can stand anywhere, and is replaced by spaces.
    fn embedded(&mut self) -> SqlResult<Op> {
        self.require(self.at_name() || self.at("("))?;
        let (start, is_import) = (self.offset(), self.at("import"));
        let is_routine = self.at("create")
            && (1..=3).any(|ahead| self.is(ahead, "function") || self.is(ahead, "procedure"));
        let (mut into, mut clause, mut names_table) = (None, 0..0, false);
        // Semicolons within parentheses, or within BEGIN ATOMIC, do not end it.
        let mut open = 0_usize;
        while open > 0 || !self.at(";") {
            if self.is_at_end() {
                return Err(self.near("unexpected end of function definition"));
            }
            if self.at("into") && !names_table && !is_import {
                if into.is_some() {
                    return Err(self.near("INTO specified more than once"));
                }
                let offset = self.offset();
                into = self.destination()?;
                clause = offset - start..self.offset() - start;
                continue;
            }
            if self.at("(") || is_routine && self.at_any(&["begin", "case"]) {
                open += 1;
            } else if self.at(")") || is_routine && self.at("end") {
                open = open.saturating_sub(1);
            }
            names_table = self.at_any(&["insert", "merge"]);
            self.index += 1;
        }
        let written = self.since(start).text.char_indices();
        let text: String = written
            .map(|(offset, character)| if clause.contains(&offset) { ' ' } else { character })
            .collect();
        let text = text.trim_end();
        let source = Source::Static(self.statement_of(Piece { text, start })?);
        Ok(Op::Execute { source, into })
    }
}
