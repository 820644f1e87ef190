//! `CREATE`, `ALTER` and `DROP TRIGGER`.

use meridian_sql_types::{SqlError, SqlResult};

use super::Parser;
use super::statement::ddl;
use super::unsupported::feature;
use crate::ast::*;

impl Parser<'_> {
    pub(super) fn create_trigger(&mut self, or_replace: bool) -> SqlResult<Ddl> {
        let is_constraint = self.eat("constraint");
        self.expect("trigger")?;
        let name = self.name()?;
        self.require(!is_constraint || self.at("after"))?;
        let timing = self.expect_choice(&[
            ("before", TriggerTiming::Before),
            ("after", TriggerTiming::After),
            ("instead of", TriggerTiming::InsteadOf),
        ])?;
        let (events, columns) = self.trigger_events()?;
        self.expect("on")?;
        let table = self.qualified_name()?;
        let constraint = self.when(is_constraint, Self::trigger_constraint)?;
        let mut referencing = Vec::new();
        if !is_constraint && self.eat("referencing") {
            while referencing.is_empty() || matches!(self.peek(0), "old" | "new") {
                referencing.push(self.transition_name()?);
            }
        }
        let for_each_row = if is_constraint {
            self.expect("for each row").map(|()| true)?
        } else if self.eat("for") {
            self.eat("each");
            self.expect_choice(&[("row", true), ("statement", false)])?
        } else {
            false
        };
        let when = self.after("when", |parser| parser.enclosed(Self::expr))?;
        self.expect("execute")?;
        self.expect_any(&["function", "procedure"])?;
        let function = self.function_name()?;
        self.expect("(")?;
        let arguments = self.list_until(")", Self::trigger_argument)?;
        if or_replace && is_constraint {
            return Err(SqlError::unsupported("CREATE OR REPLACE CONSTRAINT TRIGGER"));
        }
        Ok(Ddl::CreateTrigger(CreateTrigger {
            or_replace,
            name,
            timing,
            events,
            columns,
            table,
            constraint,
            referencing,
            for_each_row,
            when,
            function,
            arguments,
        }))
    }

    fn trigger_events(&mut self) -> SqlResult<(Vec<TriggerEvent>, Vec<Ident>)> {
        let (mut events, mut columns) = (Vec::new(), Vec::new());
        while events.is_empty() || self.eat("or") {
            let event = self.expect_choice(&[
                ("insert", TriggerEvent::Insert),
                ("update", TriggerEvent::Update),
                ("delete", TriggerEvent::Delete),
                ("truncate", TriggerEvent::Truncate),
            ])?;
            if event == TriggerEvent::Update {
                columns = self.list_after("of", Self::name)?;
            }
            if events.contains(&event) {
                return Err(self.syntax_error(self.location(), "duplicate trigger events specified"));
            }
            events.push(event);
        }
        Ok((events, columns))
    }

    fn trigger_constraint(&mut self) -> SqlResult<TriggerConstraint> {
        let from = self.after("from", Self::qualified_name)?;
        let attributes = self.attributes(false)?;
        attributes.allow_only("TRIGGER", &["DEFERRABLE"])?;
        Ok(TriggerConstraint {
            from,
            deferrable: attributes.is_deferrable(),
            initially_deferred: attributes.is_initially_deferred(),
        })
    }

    fn transition_name(&mut self) -> SqlResult<TransitionName> {
        let is_new = self.expect_choice(&[("old", false), ("new", true)])?;
        if self.at("row") {
            let error = SqlError::unsupported("ROW variable naming in the REFERENCING clause");
            return Err(error.hint("Name a transition table with OLD TABLE or NEW TABLE."));
        }
        self.expect("table")?;
        self.eat("as");
        Ok(TransitionName {
            is_new,
            name: self.name()?,
        })
    }

    /// The function gets numbers and words as strings, too.
    fn trigger_argument(&mut self) -> SqlResult<String> {
        if self.at_string() {
            self.string()
        } else if self.at_number() && !matches!(self.peek(0), "+" | "-") {
            Ok(self.signed_number()?.text())
        } else {
            Ok(self.label()?.value)
        }
    }

    pub(super) fn trigger_name(&mut self) -> SqlResult<TriggerName> {
        let name = self.name()?;
        self.expect("on")?;
        Ok(TriggerName {
            name,
            table: self.qualified_name()?,
        })
    }

    pub(super) fn alter_trigger(&mut self) -> SqlResult<Statement> {
        let trigger = self.trigger_name()?;
        if let Some(to) = self.after("rename to", Self::name)? {
            return Ok(ddl(Ddl::RenameTrigger { trigger, to }));
        }
        self.eat("no");
        self.expect("depends on extension")?;
        self.name()?;
        Ok(feature("ALTER TRIGGER … DEPENDS ON EXTENSION"))
    }

    pub(super) fn drop_trigger(&mut self) -> SqlResult<Ddl> {
        Ok(Ddl::DropTrigger {
            if_exists: self.eat_phrase("if exists"),
            trigger: self.trigger_name()?,
            cascade: self.cascade(),
        })
    }
}
