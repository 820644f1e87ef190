//! `EXPLAIN`, prepared statements, cursors, locks and maintenance.

use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::Parser;
use super::unsupported::feature;
use crate::ast::*;
use crate::lexer::Kind;

impl Parser<'_> {
    pub(super) fn explain(&mut self) -> SqlResult<Statement> {
        self.expect("explain")?;
        let options = self.utility_options(&["analyze", "verbose"])?;
        let location = self.location();
        let statement = match self.peek(0) {
            "execute" | "declare" | "create" | "refresh" => self.statement()?,
            _ => self.dml_statement()?,
        };
        let has_plan = match &statement {
            Statement::Unsupported(_) => return Ok(statement),
            Statement::Ddl(ddl) => matches!(
                **ddl,
                Ddl::CreateTableAs(_) | Ddl::CreateMaterializedView(_) | Ddl::Refresh(_)
            ),
            other => !matches!(other, Statement::CreateDatabase(_)),
        };
        if !has_plan {
            return Err(self.syntax_error(location, "this statement has no plan that EXPLAIN could show"));
        }
        Ok(Statement::Explain(Box::new(Explain { options, statement })))
    }

    pub(super) fn prepare(&mut self) -> SqlResult<Statement> {
        self.expect("prepare")?;
        if self.token(1).kind == Kind::String && self.after("transaction", Self::string)?.is_some() {
            return Ok(feature("PREPARE TRANSACTION"));
        }
        let name = self.name()?;
        let types = self.optional_tuple(Self::type_name)?;
        self.expect("as")?;
        Ok(Statement::Prepare(Box::new(Prepare {
            name,
            types,
            statement: self.dml_statement()?,
        })))
    }

    pub(super) fn execute(&mut self) -> SqlResult<Execute> {
        self.expect("execute")?;
        Ok(Execute {
            name: self.name()?,
            arguments: self.optional_tuple(Self::expr)?,
        })
    }

    pub(super) fn deallocate(&mut self) -> SqlResult<Statement> {
        self.expect("deallocate")?;
        if self.peek(1) != ";" {
            self.eat("prepare");
        }
        self.name_or_all().map(Statement::Deallocate)
    }

    pub(super) fn declare(&mut self) -> SqlResult<Statement> {
        self.expect("declare")?;
        let name = self.name()?;
        let mut given = Vec::new();
        let options = ["binary", "scroll", "no scroll", "asensitive", "insensitive"];
        while let Some(option) = options.into_iter().find(|option| self.eat_phrase(option)) {
            given.push(option);
        }
        let [binary, scroll, no_scroll, asensitive, insensitive] =
            options.map(|option| given.contains(&option));
        self.expect("cursor")?;
        let hold = !self.eat_phrase("without hold") && self.eat_phrase("with hold");
        self.expect("for")?;
        let query = Box::new(self.query()?);
        let conflicts = [
            (scroll && no_scroll, "SCROLL and NO SCROLL"),
            (asensitive && insensitive, "ASENSITIVE and INSENSITIVE"),
        ];
        if let Some((_, both)) = conflicts.iter().find(|(is_given, _)| *is_given) {
            return Err(SqlError::new(
                state::INVALID_CURSOR_DEFINITION,
                format!("cannot specify both {both}"),
            ));
        }
        let scroll = (scroll || no_scroll).then_some(scroll);
        Ok(Statement::Declare(Box::new(Declare {
            name,
            binary,
            insensitive,
            scroll,
            hold,
            query,
        })))
    }

    pub(super) fn fetch(&mut self) -> SqlResult<Statement> {
        let is_move = self.advance() == "move";
        // A cursor may have the name of a direction.
        let direction = if self.is_name(0) && self.peek(1) == ";" {
            Direction::By(1)
        } else {
            self.direction()?
        };
        self.eat_any(&["from", "in"]);
        Ok(Statement::Fetch {
            cursor: self.name()?,
            direction,
            is_move,
        })
    }

    fn direction(&mut self) -> SqlResult<Direction> {
        let fixed = self.choice(&[
            ("next", Direction::By(1)),
            ("prior", Direction::By(-1)),
            ("first", Direction::Absolute(1)),
            ("last", Direction::Absolute(-1)),
            ("all", Direction::AllForward),
            ("forward all", Direction::AllForward),
            ("backward all", Direction::AllBackward),
        ]);
        Ok(match fixed {
            Some(direction) => direction,
            None if self.eat("absolute") => Direction::Absolute(self.signed_integer()?.into()),
            None if self.eat("relative") => Direction::Relative(self.signed_integer()?.into()),
            None => {
                let sign = self.choice(&[("forward", 1), ("backward", -1)]).unwrap_or(1);
                let count = self.when(self.at_number(), Self::signed_integer)?.unwrap_or(1);
                Direction::By(i64::from(sign * count))
            }
        })
    }

    pub(super) fn discard(&mut self) -> SqlResult<Statement> {
        self.expect("discard")?;
        Ok(Statement::Discard(self.expect_choice(&[
            ("all", Discard::All),
            ("plans", Discard::Plans),
            ("sequences", Discard::Sequences),
            ("temp", Discard::Temporary),
            ("temporary", Discard::Temporary),
        ])?))
    }

    pub(super) fn lock(&mut self) -> SqlResult<Statement> {
        self.expect("lock")?;
        self.eat("table");
        let tables = self.list(Self::relation)?;
        let mode = self.choice(&[
            ("in access share mode", LockMode::AccessShare),
            ("in row share mode", LockMode::RowShare),
            ("in row exclusive mode", LockMode::RowExclusive),
            ("in share update exclusive mode", LockMode::ShareUpdateExclusive),
            ("in share mode", LockMode::Share),
            ("in share row exclusive mode", LockMode::ShareRowExclusive),
            ("in exclusive mode", LockMode::Exclusive),
            ("in access exclusive mode", LockMode::AccessExclusive),
        ]);
        Ok(Statement::Lock(Box::new(Lock {
            tables,
            mode: mode.unwrap_or(LockMode::AccessExclusive),
            nowait: self.eat("nowait"),
        })))
    }

    pub(super) fn truncate(&mut self) -> SqlResult<Ddl> {
        self.expect("truncate")?;
        self.eat("table");
        Ok(Ddl::Truncate(Truncate {
            tables: self.list(Self::relation)?,
            restart_identity: !self.eat_phrase("continue identity") && self.eat_phrase("restart identity"),
            cascade: self.cascade(),
            is_on_commit: false,
        }))
    }

    pub(super) fn vacuum(&mut self) -> SqlResult<Statement> {
        let is_vacuum = self.advance() == "vacuum";
        let options = self.utility_options(if is_vacuum {
            &["full", "freeze", "verbose", "analyze"]
        } else {
            &["verbose"]
        })?;
        let mut tables = Vec::new();
        if !self.at(";") {
            tables =
                self.list(|parser| Ok((parser.qualified_name()?, parser.optional_tuple(Self::name)?)))?;
        }
        Ok(Statement::Vacuum(Box::new(Vacuum {
            is_vacuum,
            options,
            tables,
        })))
    }

    pub(super) fn cluster(&mut self) -> SqlResult<Statement> {
        self.expect("cluster")?;
        let has_list = self.at("(");
        let options = self.utility_options(&["verbose"])?;
        let (table, index);
        if !has_list && self.peek(1) == "on" {
            index = Some(self.name()?);
            table = self.after("on", Self::qualified_name)?;
        } else {
            table = self.when(has_list || !self.at(";"), Self::qualified_name)?;
            index = self.after("using", Self::name)?;
        }
        Ok(Statement::Cluster(Box::new(Cluster {
            options,
            table,
            index,
        })))
    }

    pub(super) fn reindex(&mut self) -> SqlResult<Ddl> {
        self.expect("reindex")?;
        let mut options = self.utility_options(&[])?;
        let target = self.expect_choice(&[
            ("index", ReindexTarget::Index),
            ("table", ReindexTarget::Table),
            ("schema", ReindexTarget::Schema),
            ("database", ReindexTarget::Database),
            ("system", ReindexTarget::System),
        ])?;
        options.extend(self.keyword_option("concurrently"));
        let name = match target {
            ReindexTarget::Index | ReindexTarget::Table => self.qualified_name()?,
            ReindexTarget::Schema => self.plain_name()?,
            ReindexTarget::Database | ReindexTarget::System => self.untruncated().plain_name()?,
        };
        Ok(Ddl::Reindex(Reindex {
            target,
            name,
            options,
        }))
    }
}
