//! `ALTER` of tables, indexes, views and sequences.

use meridian_sql_types::SqlResult;
use meridian_sql_types::error::state;

use super::Parser;
use super::constraints::GENERATED;
use super::statement::ddl;
use super::unsupported::feature;
use crate::ast::DetachMode;
use crate::ast::*;

impl Parser<'_> {
    pub(super) fn alter_relation(&mut self, kind: ObjectKind) -> SqlResult<Statement> {
        let is_table = kind == ObjectKind::Table;
        if (is_table || matches!(kind, ObjectKind::Index | ObjectKind::MaterializedView))
            && self.eat_phrase("all in tablespace")
        {
            self.skip_statement()?;
            return Ok(feature("ALL IN TABLESPACE"));
        }
        // A table may be called `async`.
        let is_async = is_table
            && self.at_plain_word("async")
            && self.peek(1) != "."
            && (2..10)
                .take_while(|ahead| !matches!(self.peek(*ahead), ";" | ","))
                .any(|ahead| self.peek(ahead) == "validate");
        if is_async {
            self.advance();
        }
        let if_exists = self.eat_phrase("if exists");
        let relation = if is_table {
            self.relation()?
        } else {
            Relation {
                name: self.qualified_name()?,
                only: false,
            }
        };
        let is_list = self.at("owner") && self.peek(3) == ",";
        let actions = if is_async {
            self.expect("validate constraint")?;
            vec![TableAction::ValidateConstraint(self.name()?)]
        } else if !is_list && let Some(action) = self.object_action(kind)? {
            return Ok(ddl(Ddl::AlterObject(AlterObject {
                kind,
                name: relation.name,
                if_exists,
                action,
            })));
        } else if kind == ObjectKind::Sequence && self.at_sequence_option() {
            let options = self.sequence_options()?;
            return Ok(ddl(Ddl::AlterSequence(AlterSequence {
                name: relation.name,
                if_exists,
                options,
            })));
        } else if let Some(action) = self.lone_action(kind)? {
            vec![action]
        } else {
            self.list(Self::table_action)?
        };
        Ok(ddl(Ddl::AlterTable(AlterTable {
            kind,
            relation,
            if_exists,
            is_async,
            actions,
        })))
    }

    /// An action that cannot be part of a list.
    fn lone_action(&mut self, kind: ObjectKind) -> SqlResult<Option<TableAction>> {
        let (is_table, is_index) = (kind == ObjectKind::Table, kind == ObjectKind::Index);
        Ok(Some(if !is_index && self.eat("rename") {
            let is_constraint = !self.eat("column") && is_table && self.eat("constraint");
            let (from, to) = self.renaming()?;
            if is_constraint {
                TableAction::RenameConstraint { from, to }
            } else {
                TableAction::RenameColumn { from, to }
            }
        } else if (is_table || is_index) && self.eat_phrase("attach partition") {
            let name = self.qualified_name()?;
            match is_table {
                true => TableAction::AttachPartition(Box::new(self.bound_table(name)?)),
                false => TableAction::AttachIndex(name),
            }
        } else if is_table && self.eat_phrase("detach partition") {
            let name = self.qualified_name()?;
            let modes = [
                ("concurrently", DetachMode::Concurrently),
                ("finalize", DetachMode::Finalize),
            ];
            TableAction::DetachPartition(name, self.choice(&modes).unwrap_or(DetachMode::Plain))
        } else if is_index
            && (self.eat_phrase("depends on extension") || self.eat_phrase("no depends on extension"))
        {
            self.name()?;
            TableAction::Unsupported("DEPENDS ON EXTENSION")
        } else {
            return Ok(None);
        }))
    }

    fn table_action(&mut self) -> SqlResult<TableAction> {
        Ok(if self.eat("add") {
            if self.at_table_constraint() {
                return self.table_constraint().map(TableAction::AddConstraint);
            }
            self.eat("column");
            TableAction::AddColumn {
                if_not_exists: self.eat_phrase("if not exists"),
                column: self.column_definition()?,
            }
        } else if self.eat_phrase("drop constraint") {
            TableAction::DropConstraint {
                if_exists: self.eat_phrase("if exists"),
                name: self.name()?,
                cascade: self.cascade(),
            }
        } else if self.eat("drop") {
            self.eat("column");
            TableAction::DropColumn {
                if_exists: self.eat_phrase("if exists"),
                name: self.name()?,
                cascade: self.cascade(),
            }
        } else if let Some(name) = self.after("alter constraint", Self::name)? {
            if self.eat("inherit") || self.eat_phrase("no inherit") {
                return Ok(TableAction::Unsupported("ALTER CONSTRAINT … [NO] INHERIT"));
            }
            let attributes = self.attributes(false)?;
            if attributes.enforced.is_some() {
                return Ok(TableAction::Unsupported("ALTER CONSTRAINT … [NOT] ENFORCED"));
            }
            attributes.allow_only("FOREIGN KEY", &["DEFERRABLE"])?;
            TableAction::AlterConstraint {
                name,
                deferrable: attributes.is_deferrable(),
                initially_deferred: attributes.is_initially_deferred(),
            }
        } else if self.eat("alter") {
            self.alter_column()?
        } else if self.eat_phrase("validate constraint") {
            TableAction::ValidateConstraint(self.name()?)
        } else if self.eat_phrase("owner to") {
            TableAction::Owner(self.role()?)
        } else if self.eat_phrase("cluster on") {
            TableAction::ClusterOn(Some(self.name()?))
        } else if self.eat("set") {
            self.set_table_property()?
        } else if self.eat("reset") {
            TableAction::ResetParameters(self.tuple(Self::storage_parameter)?)
        } else if self.eat_phrase("replica identity") {
            TableAction::ReplicaIdentity(self.replica_identity()?)
        } else if let Some(feature) = self.choice(&[("inherit", "INHERIT"), ("no inherit", "NO INHERIT")]) {
            self.qualified_name()?;
            TableAction::Unsupported(feature)
        } else if self.eat_phrase("not of") {
            TableAction::Of(None)
        } else if self.eat("of") {
            TableAction::Of(Some(self.qualified_name()?))
        } else if self.after("options", Self::skip_parentheses)?.is_some() {
            TableAction::Unsupported("OPTIONS of a foreign table")
        } else {
            self.switch()?
        })
    }

    fn set_table_property(&mut self) -> SqlResult<TableAction> {
        Ok(if self.eat_phrase("without oids") {
            TableAction::SetWithoutOids
        } else if self.eat_phrase("without cluster") {
            TableAction::ClusterOn(None)
        } else if let Some(is_logged) = self.choice(&[("logged", true), ("unlogged", false)]) {
            TableAction::SetLogged(is_logged)
        } else if self.eat_phrase("access method") {
            TableAction::SetAccessMethod(self.name()?)
        } else if self.eat("tablespace") {
            TableAction::SetTablespace(self.name()?)
        } else {
            TableAction::SetParameters(self.tuple(Self::storage_parameter)?)
        })
    }

    fn replica_identity(&mut self) -> SqlResult<ReplicaIdentity> {
        Ok(if self.eat("default") {
            ReplicaIdentity::Default
        } else if self.eat("full") {
            ReplicaIdentity::Full
        } else if self.eat("nothing") {
            ReplicaIdentity::Nothing
        } else {
            self.expect("using index")?;
            ReplicaIdentity::Index(self.name()?)
        })
    }

    /// Turns triggers, a rule or row-level security on or off.
    fn switch(&mut self) -> SqlResult<TableAction> {
        if let Some(is_forced) = self.choice(&[("force", true), ("no force", false)]) {
            self.expect("row level security")?;
            return Ok(TableAction::ForceRowSecurity(is_forced));
        }
        let firing = self.expect_choice(&[
            ("enable always", Enabled::Always),
            ("enable replica", Enabled::Replica),
            ("enable", Enabled::Origin),
            ("disable", Enabled::Never),
        ])?;
        let is_plain = matches!(firing, Enabled::Origin | Enabled::Never);
        if is_plain && self.eat_phrase("row level security") {
            return Ok(TableAction::RowSecurity(firing == Enabled::Origin));
        }
        if let Some(name) = self.after("rule", Self::name)? {
            return Ok(TableAction::Rule { firing, name });
        }
        self.expect("trigger")?;
        let triggers = if is_plain && self.eat("all") {
            Triggers::All
        } else if is_plain && self.eat("user") {
            Triggers::User
        } else {
            Triggers::Named(self.name()?)
        };
        Ok(TableAction::Trigger { firing, triggers })
    }

    fn alter_column(&mut self) -> SqlResult<TableAction> {
        self.eat("column");
        if self.at_number() {
            let (location, number) = (self.location(), self.integer()?);
            self.expect("set statistics")?;
            let target = self.signed_integer()?;
            if !(1..=32767).contains(&number) {
                let message = "column number must be in range from 1 to 32767";
                return Err(self.error(location, state::INVALID_PARAMETER_VALUE, message));
            }
            return Ok(TableAction::SetStatisticsByNumber { number, target });
        }
        let name = self.name()?;
        if self.after("options", Self::skip_parentheses)?.is_some() {
            return Ok(TableAction::Unsupported("OPTIONS of a foreign table"));
        }
        Ok(TableAction::AlterColumn {
            name,
            action: self.column_action()?,
        })
    }

    fn column_action(&mut self) -> SqlResult<ColumnAction> {
        Ok(if self.eat("type") || self.eat_phrase("set data type") {
            ColumnAction::SetType {
                type_name: self.type_name()?,
                collation: self.after("collate", Self::qualified_name)?,
                using: self.after("using", Self::expr)?,
            }
        } else if self.eat_phrase("set default") {
            ColumnAction::SetDefault(self.expr()?)
        } else if self.eat_phrase("drop default") {
            ColumnAction::DropDefault
        } else if self.eat_phrase("set not null") {
            ColumnAction::SetNotNull
        } else if self.eat_phrase("drop not null") {
            ColumnAction::DropNotNull
        } else if self.eat_phrase("set expression as") {
            ColumnAction::SetExpression(self.enclosed(Self::expr)?)
        } else if self.eat_phrase("set statistics default") {
            ColumnAction::SetStatistics(-1)
        } else if self.eat_phrase("drop expression") {
            ColumnAction::DropExpression {
                if_exists: self.eat_phrase("if exists"),
            }
        } else if self.eat_phrase("drop identity") {
            ColumnAction::DropIdentity {
                if_exists: self.eat_phrase("if exists"),
            }
        } else if self.eat("add") {
            let always = self.expect_choice(GENERATED)?;
            ColumnAction::AddIdentity(self.identity(always)?)
        } else if self.eat_phrase("set statistics") {
            ColumnAction::SetStatistics(self.signed_integer()?)
        } else if self.eat_phrase("set storage") {
            ColumnAction::SetStorage(self.compression()?)
        } else if self.eat_phrase("set compression") {
            ColumnAction::SetCompression(self.compression()?)
        } else if self.peek(1) == "(" && self.eat("set") {
            ColumnAction::SetParameters(self.tuple(Self::storage_parameter)?)
        } else if self.eat("reset") {
            ColumnAction::ResetParameters(self.tuple(Self::storage_parameter)?)
        } else {
            self.alter_identity()?
        })
    }

    fn alter_identity(&mut self) -> SqlResult<ColumnAction> {
        let (mut always, mut options) = (None, Vec::new());
        self.require(self.at("set") || self.at("restart"))?;
        while self.at("set") || self.at("restart") {
            if self.eat("set") {
                self.require(!matches!(self.peek(0), "as" | "restart" | "owned"))?;
            }
            let location = self.location();
            match self.choice(GENERATED) {
                Some(value) => self.refuse_repeated(always.replace(value).is_some(), location)?,
                None => self.add_sequence_option(&mut options)?,
            }
        }
        Ok(ColumnAction::AlterIdentity { always, options })
    }
}
