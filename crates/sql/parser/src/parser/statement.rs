//! Finds the rule for a statement by its first words.

use meridian_sql_types::{SqlError, SqlResult};

use super::Parser;
use crate::ast::*;

pub(super) fn ddl(statement: Ddl) -> Statement {
    Statement::Ddl(Box::new(statement))
}

impl Parser<'_> {
    pub(super) fn statement(&mut self) -> SqlResult<Statement> {
        match self.peek(0) {
            "select" | "insert" | "update" | "delete" | "with" | "values" | "table" | "(" | "merge" => {
                self.dml_statement()
            }
            "begin" | "start" | "commit" | "end" | "rollback" | "abort" | "savepoint" | "release" => {
                self.transaction()
            }
            "set" => self.set(),
            "reset" => self.setting_or_all("reset").map(Statement::Reset),
            "show" => self.setting_or_all("show").map(Statement::Show),
            "create" | "alter" | "drop" if self.peek(1) == "subscription" => self.subscription(),
            "create" => self.create(),
            "alter" => self.alter(),
            "drop" => self.drop_statement(),
            "truncate" => self.truncate().map(ddl),
            "comment" => self.comment(),
            "refresh" => self.refresh().map(ddl),
            "reindex" => self.reindex().map(ddl),
            "grant" | "revoke" => self.grant(),
            "reassign" => self.reassign_owned().map(ddl),
            "explain" => self.explain(),
            "do" => self.do_statement(),
            "copy" => self.copy(),
            "prepare" => self.prepare(),
            "execute" => Ok(Statement::Execute(Box::new(self.execute()?))),
            "deallocate" => self.deallocate(),
            "declare" => self.declare(),
            "fetch" | "move" => self.fetch(),
            "close" => self
                .expect("close")
                .and_then(|()| self.name_or_all())
                .map(Statement::Close),
            "discard" => self.discard(),
            "lock" => self.lock(),
            "vacuum" | "analyze" | "analyse" => self.vacuum(),
            "cluster" => self.cluster(),
            "checkpoint" => self.expect("checkpoint").map(|()| Statement::Checkpoint),
            "call" => {
                self.advance();
                let name = self.function_name()?;
                self.call(name).map(Statement::Call)
            }
            "listen" => self
                .expect("listen")
                .and_then(|()| self.name())
                .map(Statement::Listen),
            "notify" => {
                self.advance();
                let (channel, payload) = (self.name()?, self.after(",", Self::string)?);
                Ok(Statement::Notify { channel, payload })
            }
            "unlisten" if self.eat_phrase("unlisten *") => Ok(Statement::Unlisten(None)),
            "unlisten" => self.after("unlisten", Self::name).map(Statement::Unlisten),
            _ => self.unsupported_statement(),
        }
    }

    /// DML in a place where `SELECT INTO` is allowed.
    pub(super) fn dml_statement(&mut self) -> SqlResult<Statement> {
        let mut query = match self.dml()? {
            Dml::Query(query) => query,
            other => return Ok(Statement::Dml(other)),
        };
        Ok(match take_into(&mut query) {
            None => Statement::Dml(Dml::Query(query)),
            Some(into) => ddl(Ddl::CreateTableAs(CreateTableAs {
                name: into.name,
                persistence: into.persistence,
                if_not_exists: false,
                columns: Vec::new(),
                options: TableOptions::default(),
                source: TableSource::Query(query),
                with_data: true,
            })),
        })
    }

    fn create(&mut self) -> SqlResult<Statement> {
        self.advance();
        let or_replace = self.eat_phrase("or replace");
        let persistence = self.persistence();
        match self.peek(0) {
            "view" | "recursive" => self.create_view(or_replace, persistence).map(ddl),
            "table" if !or_replace => self.create_table(persistence).map(ddl),
            "sequence" if !or_replace => self.create_sequence(persistence).map(ddl),
            "materialized" if !or_replace && persistence != Persistence::Temporary => {
                self.create_materialized_view(persistence).map(ddl)
            }
            _ if persistence != Persistence::Permanent => Err(self.unexpected()),
            "trigger" | "constraint" => self.create_trigger(or_replace).map(ddl),
            "function" | "procedure" => self.create_routine(or_replace),
            "aggregate" => self.create_aggregate(or_replace),
            "language" | "procedural" if self.eat_old_language() => {
                Ok(ddl(Ddl::CreateExtension(CreateExtension {
                    name: Ident::new("plpgsql"),
                    if_not_exists: or_replace,
                    schema: None,
                    version: None,
                    cascade: false,
                })))
            }
            _ if or_replace => self.create_unsupported(),
            "index" | "unique" => self.create_index().map(ddl),
            "type" => self.create_type(),
            "domain" => self.create_domain(),
            "collation" => self.create_collation().map(ddl),
            "schema" => self.create_schema().map(ddl),
            "extension" => self.create_extension().map(ddl),
            "database" => self.create_database(),
            _ if self.at_notation() => self.create_notation(),
            _ if self.eat("policy") => self.create_policy(),
            _ if self.eat("publication") => self.create_publication(),
            _ if self.at_role() => self.create_role(),
            _ => self.create_unsupported(),
        }
    }

    /// `[PROCEDURAL] LANGUAGE plpgsql` and nothing more, which old dumps have for the extension.
    fn eat_old_language(&mut self) -> bool {
        let at = usize::from(self.at("procedural"));
        let is_it = self.peek(at) == "language"
            && self
                .token(at + 1)
                .source(self.tokens.text)
                .eq_ignore_ascii_case("plpgsql")
            && self.peek(at + 2) == ";";
        self.index += if is_it { at + 2 } else { 0 };
        is_it
    }

    pub(super) fn persistence(&mut self) -> Persistence {
        if self.eat("unlogged") {
            return Persistence::Unlogged;
        }
        let location = self.location();
        let has_scope =
            matches!(self.peek(1), "temp" | "temporary") && matches!(self.peek(0), "local" | "global");
        if has_scope && self.advance() == "global" {
            let warning = SqlError::new("01000", "GLOBAL is deprecated in temporary table creation");
            self.tokens.notices.push((location.0 as usize, warning));
        }
        if self.eat_any(&["temp", "temporary"]) {
            Persistence::Temporary
        } else {
            Persistence::Permanent
        }
    }
}

/// Removes `INTO` from the leftmost `SELECT`.
fn take_into(mut query: &mut Query) -> Option<Box<SelectInto>> {
    loop {
        match &mut query.body {
            QueryBody::Select(select) => return select.into.take(),
            QueryBody::Values(_) => return None,
            QueryBody::SetOperation { operands, .. } => query = operands.first_mut()?,
        }
    }
}
