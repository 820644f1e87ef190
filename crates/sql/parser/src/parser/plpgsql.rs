//! DO, and the expressions of PL/pgSQL.

use meridian_sql_types::SqlResult;

use super::Parser;
use crate::ast::*;
use crate::limits;

impl Parser<'_> {
    pub(super) fn do_statement(&mut self) -> SqlResult<Statement> {
        self.expect("do")?;
        let (mut language, mut body) = (None, None);
        self.require(!self.at(";"))?;
        while !self.at(";") {
            let location = self.location();
            let repeated = match self.eat("language") {
                true => language.replace(self.word_or_string()?),
                false => body.replace(self.string()?),
            };
            self.refuse_repeated(repeated.is_some(), location)?;
        }
        let body = body.ok_or_else(|| self.syntax_error(Location::NONE, "no inline code specified"))?;
        Ok(Statement::Do(Box::new(Do { language, body })))
    }

    /// An expression is a SELECT without that word.
    pub(crate) fn expression_query(&mut self) -> SqlResult<Query> {
        let location = self.location();
        self.nested(limits::QUERY_LEVELS, |parser| {
            let mut query = Query {
                location,
                ..Query::new(QueryBody::Select(parser.select()?))
            };
            parser.query_clauses(&mut query)?;
            Ok(query)
        })
    }
}
