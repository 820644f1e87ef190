//! Queries: WITH, set operations, VALUES, and the clauses that follow them.

use meridian_sql_parser::ast::{
    self, Dml, ExprKind, Literal, LockStrength, LockWait, QueryBody, SetOperation,
};
use meridian_sql_types::stack::with_stack;

use super::calls::sort_options;
use super::columns::Output;
use super::precedence::{Class, Fragment, OPERAND};
use super::{Deparser, QUERY_INDENT, concat, list, separated, when};

/// How the output columns of a query are named.
#[derive(Clone, Copy)]
pub(super) struct Outputs<'n> {
    /// The columns of the view, which replace the query's own names.
    pub(super) names: &'n [String],
    /// Whether anything can refer to the names.
    pub(super) are_visible: bool,
    /// Whether a set operation decides the types.
    pub(super) are_combined: bool,
}

impl Outputs<'_> {
    pub(super) const VISIBLE: Self = Self {
        names: &[],
        are_visible: true,
        are_combined: false,
    };
}

/// An output column that only its position can refer to.
fn positional(name: String) -> Output {
    Output {
        value: Fragment::new("", Class::Constant),
        name,
        column: None,
    }
}

impl Deparser<'_> {
    /// The query of a view with these columns.
    pub(crate) fn view(&mut self, query: &ast::Query, names: &[String]) -> String {
        self.is_view = matches!(query.body, QueryBody::Select(_));
        let mut first = query;
        // The first operand of any set operation names the columns.
        while let QueryBody::SetOperation {
            operands,
            operator: _,
            all: _,
        } = &first.body
            && let Some(operand) = operands.first()
        {
            first = operand;
        }
        let (text, outputs) = self.query(
            query,
            Outputs {
                names,
                are_visible: self.routine.is_none() || self.is_stored(),
                are_combined: false,
            },
        );
        let is_renamed = outputs
            .iter()
            .zip(names)
            .any(|(output, name)| output.name != *name);
        if !(is_renamed && matches!(first.body, QueryBody::Values(_))) {
            return text;
        }
        // VALUES cannot name its columns.
        let columns = names
            .iter()
            .map(|name| format!("\"*VALUES*\".{}", self.quoted(name)));
        format!(
            " SELECT {}\n   FROM ({text}) \"*VALUES*\"({})",
            separated(columns.collect(), ",\n    "),
            self.name_list(names)
        )
    }

    /// A subquery in an expression, in its parentheses.
    pub(super) fn sublink(&mut self, query: &ast::Query) -> String {
        format!(
            "({})",
            self.query(
                query,
                Outputs {
                    are_visible: false,
                    ..Outputs::VISIBLE
                }
            )
            .0
        )
    }

    pub(super) fn query(&mut self, query: &ast::Query, naming: Outputs<'_>) -> (String, Vec<Output>) {
        let (ranges, ctes) = (self.ranges_in_scope.len(), self.ctes_in_scope.len());
        let outer_start = std::mem::replace(&mut self.level_start, ranges);
        let bare = self.only_range(query);
        let outer_bare = std::mem::replace(&mut self.bare_range, bare);
        self.indent += QUERY_INDENT;
        let printed = with_stack(|| self.clauses(query, naming));
        self.bare_range = outer_bare;
        self.indent -= QUERY_INDENT;
        self.level_start = outer_start;
        self.ranges_in_scope.truncate(ranges);
        self.ctes_in_scope.truncate(ctes);
        printed
    }

    /// Since version 16, a view with one item in FROM shows the columns of that without its name.
    fn only_range(&self, query: &ast::Query) -> Option<usize> {
        let QueryBody::Select(select) = &query.body else {
            return None;
        };
        let is_outermost = self.is_view && self.indent == 0 && self.routine.is_none();
        match select.from.as_slice() {
            [ast::FromItem::Join(_)] => None,
            [item] if is_outermost && !self.is_stored() && self.names.catalog.postgres_version().is_18() => {
                self.mentions.item(item)?.range
            }
            _ => None,
        }
    }

    fn clauses(&mut self, query: &ast::Query, naming: Outputs<'_>) -> (String, Vec<Output>) {
        // The location is for errors.
        let ast::Query {
            with,
            body,
            order_by,
            limit,
            with_ties,
            offset,
            locking,
            location: _,
        } = query;
        if let QueryBody::Select(select) = body {
            let mentions = self.mentions;
            let items = select.from.iter().filter_map(|item| mentions.item(item));
            items
                .flat_map(|item| &item.ranges)
                .for_each(|range| self.name_range(*range));
        }
        let mut text = with.as_ref().map_or_else(String::new, |with| self.with(with));
        let (body, outputs) = match body {
            QueryBody::Select(select) => self.select(select, naming),
            QueryBody::Values(rows) => self.values(rows),
            QueryBody::SetOperation {
                operator,
                all,
                operands,
            } => self.set_operation(*operator, *all, operands, naming),
        };
        text += &body;
        if !order_by.is_empty() {
            let keys = list(
                order_by
                    .iter()
                    .map(|key| self.sort_key(&key.expr, &outputs) + &sort_options(key)),
            );
            text += &concat(&[&self.clause_line(2), "ORDER BY ", &keys]);
        }
        let line = self.clause_line(1);
        if let Some(offset) = offset {
            text += &format!("{line}OFFSET {}", self.row_count(offset));
        }
        match limit {
            None => {}
            Some(count) if *with_ties => {
                text += &format!("{line}FETCH FIRST ({}) ROWS WITH TIES", self.text(count))
            }
            Some(count) if count.kind == ExprKind::Literal(Literal::Null) => {
                text += &format!("{line}LIMIT ALL")
            }
            Some(count) => text += &format!("{line}LIMIT {}", self.row_count(count)),
        }
        for lock in locking {
            text += &format!("{line}{}", self.locking(lock));
        }
        (text, outputs)
    }

    fn row_count(&mut self, count: &ast::Expr) -> String {
        self.names.style.at(self.expr(count), OPERAND)
    }

    fn with(&mut self, with: &ast::With) -> String {
        // The location is for errors.
        let ast::With {
            recursive,
            ctes,
            location: _,
        } = with;
        self.ctes_in_scope
            .extend(ctes.iter().map(|cte| cte.name.value.clone()));
        let ctes = list(ctes.iter().map(|cte| self.cte(cte)));
        format!(
            " WITH {}{ctes}{}",
            when(*recursive, "RECURSIVE "),
            self.clause_line(0)
        )
    }

    fn cte(&mut self, cte: &ast::Cte) -> String {
        let ast::Cte {
            name,
            columns,
            materialized,
            body,
            source,
            search,
            cycle,
        } = cte;
        let mut text = self.quoted(&name.value);
        if !columns.is_empty() {
            text += &format!("({})", self.ident_list(columns));
        }
        let materialized =
            materialized.map_or("", |is| if is { "MATERIALIZED " } else { "NOT MATERIALIZED " });
        let body = match body {
            Dml::Query(query) => self.query(query, Outputs::VISIBLE).0,
            // Only the body of a routine and a view of version 1 can have these.
            Dml::Insert(_) | Dml::Update(_) | Dml::Delete(_) | Dml::Merge(_) => {
                self.with_present_names(source.start.0 as usize..source.end.0 as usize)
            }
        };
        let line = self.line(self.indent);
        text += &format!(" AS {materialized}({line}{body}{line})");
        if let Some(ast::Search {
            breadth_first,
            columns,
            sequence_column,
        }) = search
        {
            let order = if *breadth_first { "BREADTH" } else { "DEPTH" };
            text += &format!(
                " SEARCH {order} FIRST BY {} SET {}",
                self.ident_list(columns),
                self.quoted(&sequence_column.value)
            );
        }
        if let Some(ast::Cycle {
            columns,
            mark_column,
            mark_values,
            path_column,
        }) = cycle.as_deref()
        {
            text += &format!(
                " CYCLE {} SET {}",
                self.ident_list(columns),
                self.quoted(&mark_column.value)
            );
            if let Some((mark, default)) = mark_values {
                text += &format!(
                    " TO {} DEFAULT {}",
                    self.cycle_mark(mark),
                    self.cycle_mark(default)
                );
            }
            text += &format!(" USING {}", self.quoted(&path_column.value));
        }
        text
    }

    /// The grammar allows only literals here, so a type stands before its string.
    fn cycle_mark(&mut self, mark: &ast::Expr) -> String {
        let style = std::mem::replace(&mut self.names.style, super::Style::Stored);
        let text = match &mark.kind {
            ExprKind::Cast { operand, type_name } => {
                format!("{} {}", self.type_name(type_name), self.text(operand))
            }
            _ => self.text(mark),
        };
        self.names.style = style;
        text
    }

    fn values(&mut self, rows: &[Vec<ast::Expr>]) -> (String, Vec<Output>) {
        let (style, mut width) = (self.names.style, 0);
        let rows = list(rows.iter().map(|row| {
            let values = self.expanded_list(row);
            width = values.len();
            format!(
                "({})",
                separated(
                    values.into_iter().map(|value| style.delimited(value)).collect(),
                    ","
                )
            )
        }));
        (
            format!(" VALUES {rows}"),
            (1..=width)
                .map(|number| positional(format!("column{number}")))
                .collect(),
        )
    }

    fn set_operation(
        &mut self,
        operator: SetOperation,
        all: bool,
        operands: &[ast::Query],
        naming: Outputs<'_>,
    ) -> (String, Vec<Output>) {
        let word = operator.name();
        let (line, inner_line) = (self.clause_line(0), self.line(self.indent));
        let (mut text, mut outputs, mut separator) = (String::new(), Vec::new(), "");
        for (index, operand) in operands.iter().enumerate() {
            let is_nested = matches!(operand.body, QueryBody::SetOperation { .. }) && !operand.has_clauses();
            if index > 0 {
                text += &format!(
                    "{separator}{word}{}{}",
                    when(all, " ALL"),
                    if is_nested { " " } else { &line }
                );
            }
            // Only a nested set operation is indented.
            let outdent = if is_nested { 0 } else { QUERY_INDENT };
            self.indent -= outdent;
            let (body, own) = self.query(
                operand,
                Outputs {
                    are_visible: naming.are_visible && index == 0,
                    are_combined: true,
                    ..naming
                },
            );
            self.indent += outdent;
            text += &match (is_nested, operand.has_clauses()) {
                (true, _) => format!("({inner_line}{body}{line})"),
                (false, true) => format!("({body})"),
                (false, false) => body,
            };
            separator = if is_nested && index == 0 { " " } else { &line };
            if index == 0 {
                outputs = own.into_iter().map(|output| positional(output.name)).collect();
            }
        }
        (text, outputs)
    }

    fn locking(&self, locking: &ast::Locking) -> String {
        let ast::Locking { strength, of, wait } = locking;
        let strength = match strength {
            LockStrength::KeyShare => "KEY SHARE",
            LockStrength::Share => "SHARE",
            LockStrength::NoKeyUpdate => "NO KEY UPDATE",
            LockStrength::Update => "UPDATE",
        };
        let wait = match wait {
            LockWait::Wait => "",
            LockWait::Skip => " SKIP LOCKED",
            LockWait::Fail => " NOWAIT",
        };
        let ranges = list(of.iter().map(|written| {
            let mut local = self.ranges_in_scope.iter().skip(self.level_start);
            let range = local.find(|id| {
                self.mentions
                    .range(**id)
                    .is_some_and(|range| range.name == written.name)
            });
            self.quoted(range.map_or(&written.name, |id| self.range_name(*id)))
        }));
        format!("FOR {strength}{}{ranges}{wait}", when(!of.is_empty(), " OF "))
    }
}
