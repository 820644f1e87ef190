//! `SET`, `SHOW`, `RESET` and transaction control.

use meridian_sql_types::{SqlError, SqlResult};

use super::Parser;
use super::unsupported::feature;
use crate::ast::*;
use crate::lexer::Kind;

impl Parser<'_> {
    pub(super) fn set(&mut self) -> SqlResult<Statement> {
        self.expect("set")?;
        if !self.at_variable() && self.eat("constraints") {
            let names = if self.eat("all") {
                Vec::new()
            } else {
                self.list(Self::qualified_name)?
            };
            let deferred = self.expect_choice(&[("deferred", true), ("immediate", false)])?;
            return Ok(Statement::SetConstraints { names, deferred });
        }
        let has_scope = !self.at_variable() && !matches!(self.peek(1), "authorization" | "characteristics");
        let local = has_scope && !self.eat("session") && self.eat("local");
        Ok(Statement::Set {
            local,
            setting: self.setting()?,
        })
    }

    /// Whether the next word names a variable, even if it is a keyword of `SET`.
    fn at_variable(&self) -> bool {
        matches!(self.peek(1), "to" | "=" | "." | "from")
    }

    fn variable_name(&mut self) -> SqlResult<String> {
        let mut name = self.name()?.value;
        while self.eat(".") {
            name.push('.');
            name += &self.name()?.value;
        }
        Ok(name)
    }

    pub(super) fn setting(&mut self) -> SqlResult<Setting> {
        if !self.at_variable()
            && let Some(setting) = self.keyword_setting()?
        {
            return Ok(setting);
        }
        let name = self.variable_name()?;
        if self.eat_phrase("from current") {
            return Ok(Setting::FromCurrent(name));
        }
        self.expect_any(&["to", "="])?;
        let values = if self.eat("default") {
            Vec::new()
        } else {
            self.list(Self::value)?
        };
        Ok(Setting::Variable { name, values })
    }

    fn keyword_setting(&mut self) -> SqlResult<Option<Setting>> {
        let (name, value) = if self.eat_phrase("transaction snapshot") {
            return Ok(Some(Setting::TransactionSnapshot(self.string()?)));
        } else if self.eat("transaction") {
            return Ok(Some(Setting::Transaction(self.transaction_modes()?)));
        } else if self.eat_phrase("session characteristics as transaction") {
            return Ok(Some(Setting::SessionCharacteristics(self.transaction_modes()?)));
        } else if self.eat_phrase("time zone") {
            return self.time_zone().map(Some);
        } else if self.after("catalog", Self::string)?.is_some() {
            return Err(SqlError::no_feature("current database cannot be changed"));
        } else if self.eat("schema") {
            ("search_path", Some(self.string()?))
        } else if self.eat("names") {
            let has_value = !self.eat("default") && self.at_string();
            ("client_encoding", self.when(has_value, Self::string)?)
        } else if self.eat("role") {
            ("role", Some(self.untruncated().word_or_string()?))
        } else if self.eat_phrase("session authorization") {
            let has_value = !self.eat("default");
            (
                "session_authorization",
                self.untruncated().when(has_value, Self::word_or_string)?,
            )
        } else if self.eat_phrase("xml option") {
            (
                "xmloption",
                Some(self.word(self.at("document") || self.at("content"))?.value),
            )
        } else {
            return Ok(None);
        };
        Ok(Some(Setting::Variable {
            name: name.to_owned(),
            values: Vec::from_iter(value.map(Value::String)),
        }))
    }

    fn time_zone(&mut self) -> SqlResult<Setting> {
        let location = self.location();
        if self.at("interval") {
            let kind = self.typed_literal()?;
            if let ExprKind::Cast { type_name, .. } = &kind
                && let Some((first, last)) = type_name.interval_fields
                && (first < IntervalField::Hour || last > IntervalField::Minute)
            {
                return Err(self.syntax_error(location, "time zone interval must be HOUR or HOUR TO MINUTE"));
            }
            return Ok(Setting::TimeZoneInterval(Box::new(Expr { kind, location })));
        }
        let mut values = Vec::new();
        if !self.eat_any(&["default", "local"]) {
            self.require(!matches!(self.token(0).kind, Kind::Keyword(_)))?;
            values.push(self.value()?);
        }
        Ok(Setting::Variable {
            name: "timezone".to_owned(),
            values,
        })
    }

    /// After `ALTER`.
    pub(super) fn alter_role(&mut self) -> SqlResult<Ddl> {
        self.expect_any(&["role", "user"])?;
        let is_one = !self.eat("all");
        let role = self.when(is_one, Self::role)?;
        let mut database = None;
        if self.eat("in") {
            self.expect("database")?;
            database = Some(self.untruncated().name()?);
        }
        Ok(Ddl::AlterRole(AlterRole {
            role,
            database,
            change: self.setting_change()?,
        }))
    }

    pub(super) fn setting_change(&mut self) -> SqlResult<SettingChange> {
        match self.eat("set") {
            true => self.setting().map(SettingChange::Set),
            false => self.setting_or_all("reset").map(SettingChange::Reset),
        }
    }

    /// `SHOW` or `RESET`
    pub(super) fn setting_or_all(&mut self, verb: &str) -> SqlResult<Option<String>> {
        self.expect(verb)?;
        let special = self.choice(&[
            ("time zone", "timezone"),
            ("transaction isolation level", "transaction_isolation"),
            ("session authorization", "session_authorization"),
        ]);
        match special {
            Some(name) => Ok(Some(name.to_owned())),
            None if self.eat("all") => Ok(None),
            None => self.variable_name().map(Some),
        }
    }

    fn transaction_modes(&mut self) -> SqlResult<Vec<TransactionMode>> {
        use IsolationLevel::*;
        use TransactionMode::*;
        let mut modes = Vec::new();
        while modes.is_empty() || self.eat(",") || !self.at(";") {
            modes.push(self.expect_choice(&[
                ("isolation level read uncommitted", Isolation(ReadUncommitted)),
                ("isolation level read committed", Isolation(ReadCommitted)),
                ("isolation level repeatable read", Isolation(RepeatableRead)),
                ("isolation level serializable", Isolation(Serializable)),
                ("read only", ReadOnly(true)),
                ("read write", ReadOnly(false)),
                ("deferrable", Deferrable(true)),
                ("not deferrable", Deferrable(false)),
            ])?);
        }
        Ok(modes)
    }

    pub(super) fn transaction(&mut self) -> SqlResult<Statement> {
        let verb = self.advance();
        if matches!(verb, "commit" | "rollback") && self.after("prepared", Self::string)?.is_some() {
            return Ok(feature(&format!("{} PREPARED", verb.to_ascii_uppercase())));
        }
        if verb == "start" {
            self.expect("transaction")?;
        } else if !matches!(verb, "savepoint" | "release") {
            self.eat_any(&["work", "transaction"]);
        }
        Ok(Statement::Transaction(match verb {
            "begin" | "start" => Transaction::Begin {
                is_start: verb == "start",
                modes: self
                    .when(!self.at(";"), Self::transaction_modes)?
                    .unwrap_or_default(),
            },
            "savepoint" => Transaction::Savepoint(self.name()?),
            "release" => Transaction::Release(self.savepoint()?),
            "rollback" if self.eat("to") => Transaction::RollbackTo(self.savepoint()?),
            "commit" | "end" => Transaction::Commit { chain: self.chain() },
            _ => Transaction::Rollback { chain: self.chain() },
        }))
    }

    fn chain(&mut self) -> bool {
        !self.eat_phrase("and no chain") && self.eat_phrase("and chain")
    }

    fn savepoint(&mut self) -> SqlResult<Ident> {
        if self.is_name(1) {
            self.eat("savepoint");
        }
        self.name()
    }
}
