//! `INSERT`, `UPDATE`, `DELETE` and `MERGE`.

use meridian_sql_types::SqlResult;

use super::Parser;
use crate::ast::*;

impl Parser<'_> {
    pub(super) fn dml(&mut self) -> SqlResult<Dml> {
        let with = self.with()?;
        let statement = match self.peek(0) {
            "insert" => return Ok(Dml::Insert(Box::new(self.insert(with)?))),
            "update" => Dml::Update(Box::new(self.update(with)?)),
            "delete" => Dml::Delete(Box::new(self.delete(with)?)),
            "merge" => return Ok(Dml::Merge(Box::new(self.merge(with)?))),
            _ => return Ok(Dml::Query(Box::new(self.query_after(with)?))),
        };
        if matches!(self.peek(0), "order" | "limit" | "offset" | "fetch") {
            let hint = "Choose the rows in a subquery: WHERE id IN (SELECT id FROM … ORDER BY … LIMIT …).";
            return Err(self.unexpected().hint(hint));
        }
        Ok(statement)
    }

    fn insert(&mut self, with: Option<With>) -> SqlResult<Insert> {
        self.expect("insert into")?;
        let table = self.qualified_name()?;
        let alias = self.after("as", Self::name)?;
        let has_source = !self.eat_phrase("default values");
        let has_columns = has_source && !self.token(0).opens_query;
        Ok(Insert {
            with,
            table,
            alias,
            columns: if has_columns {
                self.optional_tuple(Self::target)?
            } else {
                Vec::new()
            },
            overriding: if has_source { self.overriding() } else { None },
            source: self.when(has_source, Self::query)?.map(Box::new),
            on_conflict: self.when(self.at("on"), Self::on_conflict)?,
            returning: self.returning()?,
        })
    }

    fn returning(&mut self) -> SqlResult<Vec<SelectItem>> {
        if self.after("returning with", Self::skip_parentheses)?.is_some() {
            self.unsupported = Some("RETURNING WITH");
            return self.list(Self::select_item);
        }
        self.list_after("returning", Self::select_item)
    }

    fn overriding(&mut self) -> Option<Overriding> {
        self.choice(&[
            ("overriding system value", Overriding::SystemValue),
            ("overriding user value", Overriding::UserValue),
        ])
    }

    fn target(&mut self) -> SqlResult<Target> {
        Ok(Target {
            column: self.name()?,
            path: self.indirection()?,
        })
    }

    fn on_conflict(&mut self) -> SqlResult<Box<OnConflict>> {
        let location = self.location();
        self.expect("on conflict")?;
        let target = if self.at("(") {
            Some(ConflictTarget::Index {
                elements: self.tuple(Self::index_element)?,
                predicate: self.after("where", Self::expr)?,
            })
        } else {
            self.after("on constraint", Self::name)?
                .map(ConflictTarget::Constraint)
        };
        let action = if self.eat_phrase("do nothing") {
            ConflictAction::Nothing
        } else {
            self.expect("do update")?;
            ConflictAction::Update {
                assignments: self.assignments()?,
                filter: self.after("where", Self::expr)?,
            }
        };
        Ok(Box::new(OnConflict {
            target,
            action,
            location,
        }))
    }

    fn assignments(&mut self) -> SqlResult<Vec<Assignment>> {
        self.expect("set")?;
        self.list(|parser| {
            if parser.at("(") {
                let targets = parser.tuple(Self::target)?;
                parser.expect("=")?;
                return Ok(Assignment::Multiple {
                    targets,
                    source: parser.expr()?,
                });
            }
            let target = parser.target()?;
            parser.expect("=")?;
            Ok(Assignment::Single {
                target,
                value: parser.expr()?,
            })
        })
    }

    fn target_alias(&mut self) -> SqlResult<Option<Ident>> {
        let has_alias = self.eat("as") || self.is_name(0) && !self.at("set");
        self.when(has_alias, Self::name)
    }

    fn row_filter(&mut self) -> SqlResult<Expr> {
        let location = self.location();
        let Some(cursor) = self.after("current of", Self::name)? else {
            return self.expr();
        };
        let kind = ExprKind::CurrentOf(cursor);
        Ok(Expr { kind, location })
    }

    fn update(&mut self, with: Option<With>) -> SqlResult<Update> {
        self.expect("update")?;
        Ok(Update {
            with,
            table: self.relation()?,
            alias: self.target_alias()?,
            assignments: self.assignments()?,
            from: self.list_after("from", Self::table_reference)?,
            filter: self.after("where", Self::row_filter)?,
            returning: self.returning()?,
        })
    }

    fn delete(&mut self, with: Option<With>) -> SqlResult<Delete> {
        self.expect("delete from")?;
        Ok(Delete {
            with,
            table: self.relation()?,
            alias: self.target_alias()?,
            using: self.list_after("using", Self::table_reference)?,
            filter: self.after("where", Self::row_filter)?,
            returning: self.returning()?,
        })
    }

    fn merge(&mut self, with: Option<With>) -> SqlResult<Merge> {
        self.expect("merge into")?;
        let (table, alias) = (self.relation()?, self.target_alias()?);
        self.expect("using")?;
        let source = self.table_reference()?;
        self.expect("on")?;
        let (condition, mut clauses) = (self.expr()?, Vec::new());
        while clauses.is_empty() || self.at("when") {
            let matched = self.expect_choice(&[("when matched", true), ("when not matched", false)])?;
            let by_source =
                !matched && self.word_choice(&[("by source", true), ("by target", false)]) == Some(true);
            let matched = matched || by_source;
            let condition = self.after("and", Self::expr)?;
            self.expect("then")?;
            clauses.push(MergeClause {
                matched,
                by_source,
                condition,
                action: self.merge_action(matched)?,
            });
        }
        Ok(Merge {
            with,
            table,
            alias,
            source,
            condition,
            clauses,
            returning: self.returning()?,
        })
    }

    fn merge_action(&mut self, is_matched: bool) -> SqlResult<MergeAction> {
        if self.eat_phrase("do nothing") {
            return Ok(MergeAction::Nothing);
        }
        if is_matched {
            if self.eat("delete") {
                return Ok(MergeAction::Delete);
            }
            self.expect("update")?;
            return self.assignments().map(MergeAction::Update);
        }
        self.expect("insert")?;
        let (mut columns, mut overriding, mut values) = (Vec::new(), None, Vec::new());
        if !self.eat_phrase("default values") {
            columns = self.optional_tuple(Self::target)?;
            overriding = self.overriding();
            self.expect("values")?;
            values = self.tuple(Self::expr)?;
        }
        Ok(MergeAction::Insert {
            columns,
            overriding,
            values,
        })
    }
}
