//! Accounts for the memory that a session keeps between its statements, such as syntax trees.

use std::sync::Arc;

use meridian_sql_parser::{Options, Reservation, ast, count_tokens, parse_reserved, parse_with};
use meridian_sql_types::error::state;
use meridian_sql_types::memory::{Budget, Memory};
use meridian_sql_types::session::{Notice, Reparse, Statement};
use meridian_sql_types::{Context, SqlError, SqlResult};

use super::Engine;
use crate::syntax;

/// Shorter texts count only when a name or a transaction keeps them.
const COUNTED_TEXT: usize = 512;
/// The memory of a short statement.
pub(super) const STATEMENT_BYTES: usize = 3 << 10;

impl Engine {
    /// Memory that counts against the budget of the process, like that of one statement.
    pub(super) fn memory(&self) -> Memory {
        self.memory_in(&self.budget)
    }

    /// The same for a session, whose budget has the limits of its user and its database.
    pub(super) fn memory_in(&self, budget: &Arc<Budget>) -> Memory {
        Memory::within(budget.clone(), self.options.memory)
    }

    /// Parses a text. Its memory counts as long as one of its statements lives.
    pub(super) fn parse(
        &self,
        text: &str,
        context: &Context,
        notices: &mut Vec<Notice>,
    ) -> SqlResult<Vec<Arc<Statement>>> {
        let settings = &context.settings;
        let options = Options {
            standard_conforming_strings: settings.is_on("standard_conforming_strings"),
            backslash_quote: settings.text("backslash_quote") != "off",
            escape_string_warning: settings.is_on("escape_string_warning"),
            is_sql_ascii: context.client_encoding.is_unconverted(),
        };
        self.parser(options, &context.memory).parse(text, notices)
    }

    pub(super) fn parser(&self, options: Options, budget: &Arc<Budget>) -> CountingParser {
        CountingParser {
            options,
            budget: budget.clone(),
            limit: self.options.memory,
        }
    }
}

/// Makes the statements of one session, and counts their memory.
pub(super) struct CountingParser {
    pub(super) options: Options,
    pub(super) budget: Arc<Budget>,
    pub(super) limit: usize,
}

impl CountingParser {
    fn memory(&self) -> Memory {
        Memory::within(self.budget.clone(), self.limit)
    }

    fn parse(&self, text: &str, notices: &mut Vec<Notice>) -> SqlResult<Vec<Arc<Statement>>> {
        let options = self.options;
        let (parsed, memory) = if text.len() < COUNTED_TEXT {
            (parse_with(text, options)?, None)
        } else {
            let reserved = Reservation::new(text, options, &self.memory())?;
            let (parsed, held) = parse_reserved(text, options, reserved)?;
            (parsed, Some(Arc::new(held)))
        };
        let text: Arc<str> = text.into();
        let statements = parsed.into_iter().map(|mut parsed| {
            notices.extend(parsed.notices.drain(..).map(|error| Notice {
                severity: if error.code == state::NAME_TOO_LONG {
                    "NOTICE"
                } else {
                    "WARNING"
                },
                error,
            }));
            let mut statement = syntax::of_parsed(text.clone(), parsed, options);
            statement.memory.clone_from(&memory);
            Arc::new(statement)
        });
        Ok(statements.collect())
    }

    /// The statement inside PREPARE, which keeps the text of the whole message.
    pub(super) fn retain(&self, prepare: &Statement, tree: &ast::Statement) -> SqlResult<Arc<Statement>> {
        let (source, mut held) = (syntax::source(prepare), self.memory().hold());
        let counts = count_tokens(source, syntax::options(prepare), usize::MAX)?;
        held.set(STATEMENT_BYTES + counts.tree_bytes() + prepare.text.len() + source.len() * 2)?;
        let mut statement = syntax::prepared_by(prepare, tree);
        statement.memory = Some(Arc::new(held));
        Ok(Arc::new(statement))
    }

    /// How to make a statement again from its text.
    pub(super) fn reparse(self, statement: &Statement) -> Reparse {
        let text = statement.text.clone();
        if statement.is_empty() {
            return Box::new(move || Ok(Arc::new(Statement::empty(&text))));
        }
        let source = statement.source.clone();
        let is_prepare = matches!(syntax::tree(statement), Some(ast::Statement::Prepare(_)));
        Box::new(move || {
            // The client has had the notices already.
            let all = self.parse(&text, &mut Vec::new())?;
            let found = all.into_iter().find(|parsed| parsed.source == source);
            let found = found.ok_or_else(|| SqlError::internal("a prepared statement is not in its text"))?;
            match syntax::tree(&found) {
                Some(ast::Statement::Prepare(prepare)) if !is_prepare => {
                    self.retain(&found, &prepare.statement)
                }
                _ => Ok(found),
            }
        })
    }
}
