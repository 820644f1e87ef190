//! The FROM clause.

use meridian_sql_types::SqlResult;
use meridian_sql_types::keywords::Category;

use super::Parser;
use super::primary::literal;
use crate::ast::*;
use crate::lexer::Kind;

impl Parser<'_> {
    /// An item of FROM with all that is joined to it.
    pub(super) fn table_reference(&mut self) -> SqlResult<FromItem> {
        self.nested(1, |parser| {
            let mut item = parser.table_primary()?;
            while matches!(
                parser.peek(0),
                "join" | "inner" | "left" | "right" | "full" | "cross" | "natural"
            ) {
                parser.deepen(1)?;
                item = FromItem::Join(Box::new(parser.join(item)?));
            }
            Ok(item)
        })
    }

    fn join(&mut self, left: FromItem) -> SqlResult<Join> {
        let location = self.location();
        let is_cross = self.eat("cross");
        let is_natural = !is_cross && self.eat("natural");
        let mut kind = JoinKind::Inner;
        let outer = [
            ("left", JoinKind::Left),
            ("right", JoinKind::Right),
            ("full", JoinKind::Full),
        ];
        if !is_cross
            && !self.eat("inner")
            && let Some(outer) = self.choice(&outer)
        {
            kind = outer;
            self.eat("outer");
        }
        self.expect("join")?;
        // Joins before the condition belong to the right side: `a JOIN b JOIN c ON x ON y`.
        let right = if is_cross || is_natural {
            self.table_primary()?
        } else {
            self.table_reference()?
        };
        let condition = if is_cross {
            JoinCondition::Cross
        } else if is_natural {
            JoinCondition::Natural
        } else if self.eat("using") {
            JoinCondition::Using {
                columns: self.tuple(Self::name)?,
                alias: self.after("as", Self::name)?,
            }
        } else if self.eat("on") {
            JoinCondition::On(self.expr()?)
        } else {
            self.require(self.is_legacy())?;
            JoinCondition::On(literal(Literal::Boolean(true), location))
        };
        Ok(Join {
            left,
            kind,
            right,
            condition,
            alias: None,
        })
    }

    fn table_primary(&mut self) -> SqlResult<FromItem> {
        let lateral = self.eat("lateral");
        if self.token(0).opens_query || lateral && self.at("(") {
            let (query, alias) = (self.subquery()?, self.alias()?);
            if self.is_legacy() {
                self.after("tablesample", Self::table_sample)?;
            }
            return Ok(FromItem::Subquery {
                lateral,
                query,
                alias,
            });
        }
        if self.eat("(") {
            let FromItem::Join(mut join) = self.table_reference()? else {
                return Err(self.unexpected());
            };
            self.require(join.alias.is_none() || self.is_legacy())?;
            self.expect(")")?;
            join.alias = self.alias()?.or(join.alias);
            return Ok(FromItem::Join(join));
        }
        if self.eat_phrase("rows from") {
            let functions = self.tuple(|parser| {
                let call = parser.plain_call()?.ok_or_else(|| parser.unexpected())?;
                Ok(TableFunction {
                    call,
                    definitions: parser.tuple_after("as", Self::typed_column)?,
                })
            })?;
            return self.function_item(lateral, true, functions);
        }
        if let Some(table) = self.xml_table()? {
            return Ok(FromItem::Function(Box::new(FromFunction {
                lateral,
                rows_from: false,
                functions: vec![table],
                with_ordinality: false,
                alias: self.alias()?,
                definitions: Vec::new(),
            })));
        }
        // In a legacy definition, `user` is a table.
        let is_table = self.is_legacy() && !matches!(self.peek(1), "(" | ".");
        if !is_table && let Some(call) = self.plain_call()? {
            return self.function_item(
                lateral,
                false,
                vec![TableFunction {
                    call,
                    definitions: Vec::new(),
                }],
            );
        }
        let relation = self.relation()?;
        self.require(!lateral)?;
        if self.is_legacy() {
            self.eat_phrase("with ordinality");
        }
        Ok(FromItem::Table {
            relation,
            alias: self.alias()?,
            sample: self.after("tablesample", Self::table_sample)?,
        })
    }

    fn alias(&mut self) -> SqlResult<Option<Alias>> {
        let is_legacy_name = self.is_legacy()
            && self.token(0).kind == Kind::Keyword(Category::Reserved)
            && !self.ends_select_list(0)
            && !self.at("using");
        if !self.eat("as") && !self.is_name(0) && !is_legacy_name {
            return Ok(None);
        }
        Ok(Some(Alias {
            name: self.name()?,
            columns: self.optional_tuple(Self::alias_column)?,
        }))
    }

    pub(super) fn alias_column(&mut self) -> SqlResult<Ident> {
        let name = self.name()?;
        // A legacy definition may have a type here, which had no effect.
        self.when(self.is_legacy() && self.token(0).is_word(), Self::type_name)?;
        Ok(name)
    }

    fn function_item(
        &mut self,
        lateral: bool,
        rows_from: bool,
        functions: Vec<TableFunction>,
    ) -> SqlResult<FromItem> {
        let with_ordinality = self.peek(1) == "ordinality" && self.eat_phrase("with ordinality");
        let has_as = self.eat("as");
        let mut alias = self.optional_name()?.map(|name| Alias {
            name,
            columns: Vec::new(),
        });
        let mut definitions = Vec::new();
        match &mut alias {
            Some(alias) if matches!(self.peek(2), "," | ")") => {
                alias.columns = self.optional_tuple(Self::name)?
            }
            Some(_) => definitions = self.optional_tuple(Self::typed_column)?,
            None if has_as => definitions = self.tuple(Self::typed_column)?,
            None => {}
        }
        Ok(FromItem::Function(Box::new(FromFunction {
            lateral,
            rows_from,
            functions,
            with_ordinality,
            alias,
            definitions,
        })))
    }

    pub(super) fn typed_column(&mut self) -> SqlResult<TypedColumn> {
        Ok(TypedColumn {
            name: self.name()?,
            type_name: self.type_name()?,
            collation: self.after("collate", Self::qualified_name)?,
        })
    }

    fn table_sample(&mut self) -> SqlResult<Box<TableSample>> {
        Ok(Box::new(TableSample {
            method: self.function_name()?,
            arguments: self.tuple(Self::expr)?,
            repeatable: self.after("repeatable", |parser| parser.enclosed(Self::expr))?,
        }))
    }
}
