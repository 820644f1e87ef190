//! `CREATE`, `ALTER`, `DROP` and `COMMENT ON POLICY`. Each rule begins after that word.

use meridian_sql_types::SqlResult;
use meridian_sql_types::error::state;

use super::Parser;
use super::statement::ddl;
use crate::ast::*;

impl Parser<'_> {
    /// `name ON table`, and what `action` reads.
    fn policy(&mut self, action: impl FnOnce(&mut Self) -> SqlResult<PolicyAction>) -> SqlResult<Statement> {
        let name = self.name()?;
        self.expect("on")?;
        Ok(ddl(Ddl::Policy(PolicyStatement {
            name,
            table: self.qualified_name()?,
            action: action(self)?,
        })))
    }

    pub(super) fn create_policy(&mut self) -> SqlResult<Statement> {
        self.policy(|parser| {
            let is_restrictive = match parser.after("as", Self::name)? {
                None => false,
                Some(kind) if ["permissive", "restrictive"].contains(&kind.value.as_str()) => {
                    kind.value == "restrictive"
                }
                Some(kind) => {
                    let what = format!("unrecognized row security option \"{}\"", kind.value);
                    return Err(parser.error(kind.location, state::SYNTAX_ERROR, &what));
                }
            };
            let command = parser.after("for", |parser| {
                parser.expect_choice(&[
                    ("all", None),
                    ("select", Some(PolicyCommand::Select)),
                    ("insert", Some(PolicyCommand::Insert)),
                    ("update", Some(PolicyCommand::Update)),
                    ("delete", Some(PolicyCommand::Delete)),
                ])
            })?;
            Ok(PolicyAction::Create {
                is_restrictive,
                command: command.flatten(),
                clauses: parser.policy_clauses()?,
            })
        })
    }

    pub(super) fn alter_policy(&mut self) -> SqlResult<Statement> {
        self.policy(|parser| match parser.after("rename to", Self::name)? {
            Some(name) => Ok(PolicyAction::Rename(name)),
            None => parser.policy_clauses().map(PolicyAction::Alter),
        })
    }

    pub(super) fn drop_policy(&mut self) -> SqlResult<Statement> {
        let if_exists = self.eat_phrase("if exists");
        self.policy(|parser| {
            parser.cascade();
            Ok(PolicyAction::Drop { if_exists })
        })
    }

    pub(super) fn comment_on_policy(&mut self) -> SqlResult<Statement> {
        self.policy(|parser| parser.comment_text().map(PolicyAction::Comment))
    }

    fn policy_clauses(&mut self) -> SqlResult<Box<PolicyClauses>> {
        Ok(Box::new(PolicyClauses {
            roles: self.list_after("to", Self::role)?,
            using: self.after("using", |parser| parser.enclosed(Self::expr))?,
            check: self.after("with check", |parser| parser.enclosed(Self::expr))?,
        }))
    }
}
