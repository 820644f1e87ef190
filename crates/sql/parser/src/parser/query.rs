//! Queries: `SELECT`, `VALUES`, set operations, and the clauses around them.

use std::ops::Range;

use meridian_sql_types::SqlResult;

use super::Parser;
use super::primary::{literal, number};
use crate::ast::*;
use crate::limits;

/// `SELECT items FROM relation`
pub(super) fn select_from(items: Vec<Expr>, relation: Relation) -> QueryBody {
    QueryBody::Select(Box::new(Select {
        items: items
            .into_iter()
            .map(|expr| SelectItem { expr, alias: None })
            .collect(),
        from: vec![FromItem::Table {
            relation,
            alias: None,
            sample: None,
        }],
        ..Select::default()
    }))
}

impl Parser<'_> {
    pub(crate) fn query(&mut self) -> SqlResult<Query> {
        let with = self.with()?;
        self.query_after(with)
    }

    /// `( query )`
    pub(super) fn subquery(&mut self) -> SqlResult<Box<Query>> {
        self.enclosed(Self::query).map(Box::new)
    }

    pub(super) fn query_after(&mut self, with: Option<With>) -> SqlResult<Query> {
        let mut query = self.nested(limits::QUERY_LEVELS, |parser| {
            let mut query = parser.set_operations(false)?;
            if parser.token(0).is_word() {
                parser.query_clauses(&mut query)?;
            }
            Ok(query)
        })?;
        if let Some(with) = with {
            if query.with.is_some() {
                self.repeated_clause(&mut query, "WITH", with.location)?;
            }
            query.with = Some(with);
        }
        Ok(query)
    }

    /// A chain of set operations. `INTERSECT` binds more tightly than the others.
    fn set_operations(&mut self, only_intersect: bool) -> SqlResult<Query> {
        // Programs write `((a UNION b) UNION c) UNION d`, which is one chain.
        let mut may_continue = !only_intersect && self.at("(") && !self.is_legacy();
        let mut left = match may_continue {
            true => self.on_same_level(limits::QUERY_LEVELS, Self::simple_query)?,
            false => self.simple_query()?,
        };
        loop {
            let operator = match self.peek(0) {
                "intersect" => SetOperation::Intersect,
                "union" if !only_intersect => SetOperation::Union,
                "except" if !only_intersect => SetOperation::Except,
                _ => return Ok(left),
            };
            let (symbol, all, location) = (self.peek(0), self.peek(1) == "all", left.location);
            let (left_depth, mut right) = (self.deepest, Vec::new());
            while (self.peek(1) == "all") == all && self.eat(symbol) {
                self.eat_any(&["all", "distinct"]);
                right.push(self.nested(1, |parser| match operator {
                    SetOperation::Intersect => parser.simple_query(),
                    SetOperation::Union | SetOperation::Except => parser.set_operations(true),
                })?);
                limits::check_operands(1 + right.len())?;
            }
            let is_open = may_continue && !left.has_clauses();
            let mut operands = match left.body {
                QueryBody::SetOperation {
                    operator: inner,
                    all: inner_all,
                    operands,
                } if is_open
                    && (inner, inner_all) == (operator, all)
                    && operands.len() + right.len() <= limits::MAX_OPERANDS =>
                {
                    operands
                }
                body => {
                    // Only the left operand moves down.
                    let deepest = std::mem::replace(&mut self.deepest, left_depth);
                    self.deepen(1 + usize::from(may_continue) * limits::QUERY_LEVELS)?;
                    self.deepest = self.deepest.max(deepest);
                    vec![Query { body, ..left }]
                }
            };
            operands.append(&mut right);
            may_continue = false;
            left = Query {
                location,
                ..Query::new(QueryBody::SetOperation {
                    operator,
                    all,
                    operands,
                })
            };
        }
    }

    fn simple_query(&mut self) -> SqlResult<Query> {
        let location = self.location();
        let body = if self.eat("select") {
            QueryBody::Select(self.select()?)
        } else if self.eat("values") {
            QueryBody::Values(self.list(|parser| {
                if parser.is_legacy() {
                    parser.eat("row");
                }
                parser.tuple(Self::expr)
            })?)
        } else if self.eat("table") {
            select_from(
                vec![Expr {
                    kind: ExprKind::Star(Vec::new()),
                    location,
                }],
                self.relation()?,
            )
        } else {
            let query = self.enclosed(Self::query)?;
            // Legacy definitions apply the clauses within parentheses before those around them.
            let is_limited = query.limit.is_some() || query.offset.is_some();
            let has_more = matches!(self.peek(0), "order" | "limit" | "offset" | "fetch");
            return Ok(if self.is_legacy() && is_limited && has_more {
                crate::legacy::derived_table(query, self.location())
            } else {
                query
            });
        };
        Ok(Query {
            location,
            ..Query::new(body)
        })
    }

    pub(super) fn select(&mut self) -> SqlResult<Box<Select>> {
        let mut select = Box::<Select>::default();
        if !self.eat("all") && self.eat("distinct") {
            select.distinct = Some(if self.eat("on") {
                Distinct::On(self.tuple(Self::number_or_expr)?)
            } else {
                Distinct::Rows
            });
        }
        if select.distinct.is_some() || !self.ends_select_list(0) {
            select.items = self.list(Self::select_item)?;
        }
        if self.eat("into") {
            // The table itself may be called `temp`.
            let has_prefix = self.is_name(1) || self.peek(1) == "table";
            let persistence = if has_prefix {
                self.persistence()
            } else {
                Persistence::Permanent
            };
            self.eat("table");
            select.into = Some(Box::new(SelectInto {
                name: self.qualified_name()?,
                persistence,
            }));
        }
        select.from = self.list_after("from", Self::table_reference)?;
        select.filter = self.after("where", Self::expr)?;
        if self.eat_phrase("group by") {
            select.group_distinct = !self.eat("all") && self.eat("distinct");
            select.group_by = self.list(Self::grouping_element)?;
        }
        select.having = self.after("having", Self::expr)?;
        select.windows = self.list_after("window", Self::named_window)?;
        Ok(select)
    }

    pub(super) fn ends_select_list(&self, ahead: usize) -> bool {
        match self.peek(ahead) {
            ";" | ")" | "into" | "from" | "where" | "group" | "having" | "window" => true,
            "union" | "intersect" | "except" | "order" | "limit" | "offset" | "fetch" | "for" => true,
            // The clauses of a statement around the query.
            "on" | "returning" | "with" | "create" | "grant" => true,
            _ => false,
        }
    }

    /// Whether the next token can name an output column without `AS`.
    pub(super) fn at_bare_label(&self) -> bool {
        self.token(0).is_word()
            && meridian_sql_types::keywords::lookup(self.peek(0)).is_none_or(|keyword| keyword.is_bare_label)
    }

    pub(super) fn select_item(&mut self) -> SqlResult<SelectItem> {
        let location = self.location();
        if self.eat("*") {
            if self.is_legacy() {
                self.after("as", Self::label)?;
            }
            return Ok(SelectItem {
                expr: Expr {
                    kind: ExprKind::Star(Vec::new()),
                    location,
                },
                alias: None,
            });
        }
        let expr = self.expr()?;
        let has_alias = self.eat("as") || !self.at("from") && self.at_bare_label();
        Ok(SelectItem {
            expr,
            alias: self.when(has_alias, Self::label)?,
        })
    }

    fn grouping_element(&mut self) -> SqlResult<GroupingElement> {
        Ok(if self.eat_phrase("( )") {
            GroupingElement::Empty
        } else if self.peek(1) == "(" && self.eat("rollup") {
            GroupingElement::Rollup(self.tuple(Self::number_or_expr)?)
        } else if self.peek(1) == "(" && self.eat("cube") {
            GroupingElement::Cube(self.tuple(Self::number_or_expr)?)
        } else if self.eat_phrase("grouping sets") {
            GroupingElement::Sets(self.nested(limits::QUERY_LEVELS, |parser| {
                parser.tuple(Self::grouping_element)
            })?)
        } else {
            GroupingElement::Expr(self.number_or_expr()?)
        })
    }

    /// Adds `ORDER BY`, limits and locks to a query, which may have had some within parentheses.
    pub(super) fn query_clauses(&mut self, query: &mut Query) -> SqlResult<()> {
        let order_by = self.order_by()?;
        order_by.iter().for_each(|key| self.keep_number(&key.expr));
        if let Some(first) = order_by.first() {
            if !query.order_by.is_empty() {
                self.repeated_clause(query, "ORDER BY", first.expr.start())?;
            }
            query.order_by = order_by;
        }
        let has_locks = self.locking(query)?;
        let has_limit = self.limit(query)?;
        if self.offset(query)? && !has_limit {
            self.limit(query)?;
        }
        if self.is_legacy() && self.at("fetch") {
            query.limit = None;
            self.limit(query)?;
        }
        if !has_locks {
            self.locking(query)?;
        }
        if query.with_ties && !self.is_legacy() {
            if query.order_by.is_empty() {
                return Err(self.syntax_error(
                    Location::NONE,
                    "WITH TIES cannot be specified without ORDER BY clause",
                ));
            }
            if query.locking.iter().any(|locking| locking.wait == LockWait::Skip) {
                return Err(self.syntax_error(
                    Location::NONE,
                    "SKIP LOCKED and WITH TIES options cannot be used together",
                ));
            }
        }
        Ok(())
    }

    /// A clause stands both within parentheses and around them, as only legacy definitions may.
    fn repeated_clause(&self, query: &mut Query, clause: &str, location: Location) -> SqlResult<()> {
        if !self.is_legacy() {
            return Err(self.syntax_error(location, &format!("multiple {clause} clauses not allowed")));
        }
        *query = crate::legacy::derived_table(query.clone(), Location(location.0 + 1));
        Ok(())
    }

    fn limit(&mut self, query: &mut Query) -> SqlResult<bool> {
        let location = self.location();
        let count = if self.eat_phrase("limit all") {
            self.mark_constant(self.index - 1);
            literal(Literal::Null, location)
        } else if self.eat("limit") {
            let count = self.expr()?;
            if self.at(",") {
                return Err(self
                    .syntax_error(location, "LIMIT #,# syntax is not supported")
                    .hint("Write LIMIT count OFFSET start."));
            }
            count
        } else if self.eat("fetch") {
            self.expect_any(&["first", "next"])?;
            let is_one = matches!(self.peek(0), "row" | "rows") && matches!(self.peek(1), "only" | "with");
            let count = if is_one {
                literal(Literal::Integer(1), location)
            } else {
                self.row_count()?
            };
            self.expect_any(&["row", "rows"])?;
            query.with_ties = self.expect_choice(&[("only", false), ("with ties", true)])?;
            count
        } else {
            return Ok(false);
        };
        if query.limit.is_some() {
            self.repeated_clause(query, "LIMIT", count.start())?;
        }
        query.limit = Some(Box::new(count));
        Ok(true)
    }

    /// The count of `FETCH FIRST`, whose operators need parentheses.
    fn row_count(&mut self) -> SqlResult<Expr> {
        let location = self.location();
        if self.at_number() {
            let count = number(&self.signed_number()?.text());
            self.mark_constant(self.index - 1);
            return Ok(literal(count, location));
        }
        self.primary()
    }

    fn offset(&mut self, query: &mut Query) -> SqlResult<bool> {
        let Some(count) = self.after("offset", Self::boxed_expr)? else {
            return Ok(false);
        };
        self.eat_any(&["row", "rows"]);
        if query.offset.is_some() {
            self.repeated_clause(query, "OFFSET", count.start())?;
        }
        query.offset = Some(count);
        Ok(true)
    }

    fn locking(&mut self, query: &mut Query) -> SqlResult<bool> {
        let is_present = self.at("for");
        if self.eat_phrase("for read only") {
            return Ok(true);
        }
        while self.eat("for") {
            let strength = self.expect_choice(&[
                ("update", LockStrength::Update),
                ("no key update", LockStrength::NoKeyUpdate),
                ("share", LockStrength::Share),
                ("key share", LockStrength::KeyShare),
            ])?;
            let of = self.list_after("of", Self::qualified_name)?;
            let wait = self.choice(&[("nowait", LockWait::Fail), ("skip locked", LockWait::Skip)]);
            query.locking.push(Locking {
                strength,
                of,
                wait: wait.unwrap_or(LockWait::Wait),
            });
        }
        Ok(is_present)
    }

    pub(super) fn with(&mut self) -> SqlResult<Option<With>> {
        let location = self.location();
        if !self.eat("with") {
            return Ok(None);
        }
        let recursive = !matches!(self.peek(1), "as" | "(") && self.eat("recursive");
        let ctes = self.nested(limits::QUERY_LEVELS, |parser| parser.list(Self::cte))?;
        Ok(Some(With {
            recursive,
            ctes,
            location,
        }))
    }

    fn cte(&mut self) -> SqlResult<Cte> {
        let name = self.name()?;
        let columns = self.optional_tuple(Self::alias_column)?;
        self.expect("as")?;
        let materialized = self.choice(&[("materialized", true), ("not materialized", false)]);
        let (body, source) = self.enclosed(Self::cte_body)?;
        Ok(Cte {
            name,
            columns,
            materialized,
            body,
            source,
            search: self.after("search", Self::search)?,
            cycle: self.after("cycle", Self::cycle)?,
        })
    }

    fn cte_body(&mut self) -> SqlResult<(Dml, Range<Location>)> {
        let start = self.location();
        let body = self.dml()?;
        let end = Location(self.previous_end() as u32);
        Ok((body, start..end))
    }

    fn search(&mut self) -> SqlResult<Search> {
        let breadth_first = self.expect_choice(&[("depth first by", false), ("breadth first by", true)])?;
        let columns = self.list(Self::name)?;
        self.expect("set")?;
        Ok(Search {
            breadth_first,
            columns,
            sequence_column: self.name()?,
        })
    }

    fn cycle(&mut self) -> SqlResult<Box<Cycle>> {
        let columns = self.list(Self::name)?;
        self.expect("set")?;
        let mark_column = self.name()?;
        let mut mark_values = None;
        if let Some(marked) = self.after("to", Self::constant)? {
            self.expect("default")?;
            mark_values = Some((marked, self.constant()?));
        }
        self.expect("using")?;
        Ok(Box::new(Cycle {
            columns,
            mark_column,
            mark_values,
            path_column: self.name()?,
        }))
    }

    /// A literal, with or without a type.
    fn constant(&mut self) -> SqlResult<Expr> {
        let constant = self.primary()?;
        let value = match &constant.kind {
            ExprKind::Cast { operand, .. } => &operand.kind,
            other => other,
        };
        self.require(matches!(value, ExprKind::Literal(_)))?;
        Ok(constant)
    }
}
