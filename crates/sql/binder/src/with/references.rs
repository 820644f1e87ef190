//! Finds the names in a syntax tree that may mean WITH queries defined outside of it.
//!
//! This only inspects the tree, so it passes over the fields that cannot hold a query.

use meridian_sql_parser::ast::{self, ExprKind, JoinKind, Location, SetOperation};
use meridian_sql_types::stack::with_stack;

/// An unqualified name in a FROM.
pub(super) struct Reference<'q> {
    pub(super) name: &'q str,
    pub(super) location: Location,
    /// The construct around it in which recursion is not allowed.
    pub(super) within: Option<&'static str>,
}

#[derive(Default)]
pub(super) struct References<'q> {
    found: Vec<Reference<'q>>,
    /// The WITH queries of the tree that are in scope.
    shadowing: Vec<&'q str>,
    within: Option<&'static str>,
}

impl<'q> References<'q> {
    pub(super) fn of_statement(statement: &'q ast::Dml) -> Vec<Reference<'q>> {
        let mut references = Self::default();
        references.statement(statement);
        references.found
    }

    pub(super) fn of_query(query: &'q ast::Query) -> Vec<Reference<'q>> {
        let mut references = Self::default();
        references.query(query);
        references.found
    }

    pub(super) fn of_with(with: Option<&'q ast::With>) -> Vec<Reference<'q>> {
        let mut references = Self::default();
        references.with(with);
        references.found
    }

    /// Visits a subtree. What it defines ends with it.
    fn enter(&mut self, within: Option<&'static str>, visit: &mut dyn FnMut(&mut Self)) {
        let (known, around) = (self.shadowing.len(), self.within);
        self.within = around.or(within);
        with_stack(|| visit(self));
        self.shadowing.truncate(known);
        self.within = around;
    }

    fn with(&mut self, with: Option<&'q ast::With>) {
        let Some(with) = with else { return };
        if with.recursive {
            self.shadowing
                .extend(with.ctes.iter().map(|cte| cte.name.value.as_str()));
        }
        for cte in &with.ctes {
            self.enter(None, &mut |this| this.statement(&cte.body));
            self.shadowing.push(&cte.name.value);
        }
    }

    fn statement(&mut self, statement: &'q ast::Dml) {
        let returning = match statement {
            ast::Dml::Query(query) => return self.query(query),
            // It is refused as a WITH query.
            ast::Dml::Merge(_) => return,
            ast::Dml::Insert(insert) => {
                self.with(insert.with.as_ref());
                insert.columns.iter().for_each(|target| self.path(&target.path));
                insert
                    .source
                    .iter()
                    .for_each(|source| self.enter(None, &mut |this| this.query(source)));
                if let Some(ast::ConflictAction::Update { assignments, filter }) =
                    insert.on_conflict.as_ref().map(|clause| &clause.action)
                {
                    self.assignments(assignments);
                    self.exprs(filter.as_slice());
                }
                &insert.returning
            }
            ast::Dml::Update(update) => {
                self.with(update.with.as_ref());
                self.assignments(&update.assignments);
                update.from.iter().for_each(|item| self.item(item));
                self.exprs(update.filter.as_slice());
                &update.returning
            }
            ast::Dml::Delete(delete) => {
                self.with(delete.with.as_ref());
                delete.using.iter().for_each(|item| self.item(item));
                self.exprs(delete.filter.as_slice());
                &delete.returning
            }
        };
        returning.iter().for_each(|item| self.expr(&item.expr));
    }

    fn assignments(&mut self, assignments: &'q [ast::Assignment]) {
        for assignment in assignments {
            let (targets, value) = match assignment {
                ast::Assignment::Single { target, value } => (std::slice::from_ref(target), value),
                ast::Assignment::Multiple { targets, source } => (targets.as_slice(), source),
            };
            targets.iter().for_each(|target| self.path(&target.path));
            self.expr(value);
        }
    }

    fn query(&mut self, query: &'q ast::Query) {
        self.with(query.with.as_ref());
        match &query.body {
            ast::QueryBody::Select(select) => self.select(select),
            ast::QueryBody::Values(rows) => rows.iter().for_each(|row| self.exprs(row)),
            ast::QueryBody::SetOperation {
                operator,
                all,
                operands,
            } => {
                for (position, operand) in operands.iter().enumerate() {
                    let within = match operator {
                        SetOperation::Union => None,
                        SetOperation::Intersect => all.then_some("INTERSECT"),
                        SetOperation::Except => (*all || position > 0).then_some("EXCEPT"),
                    };
                    self.enter(within, &mut |this| this.query(operand));
                }
            }
        }
        self.order(&query.order_by);
        query
            .offset
            .iter()
            .chain(&query.limit)
            .for_each(|count| self.expr(count));
    }

    fn select(&mut self, select: &'q ast::Select) {
        let ast::Select {
            distinct,
            items,
            into: _,
            from,
            filter,
            group_by,
            group_distinct: _,
            having,
            windows,
        } = select;
        if let Some(ast::Distinct::On(exprs)) = distinct {
            self.exprs(exprs);
        }
        items.iter().for_each(|item| self.expr(&item.expr));
        from.iter().for_each(|item| self.item(item));
        self.exprs(filter.as_slice());
        self.grouping(group_by);
        self.exprs(having.as_slice());
        windows.iter().for_each(|named| self.window(&named.window));
    }

    fn grouping(&mut self, elements: &'q [ast::GroupingElement]) {
        for element in elements {
            match element {
                ast::GroupingElement::Expr(expr) => self.expr(expr),
                ast::GroupingElement::Empty => {}
                ast::GroupingElement::Rollup(exprs) | ast::GroupingElement::Cube(exprs) => self.exprs(exprs),
                ast::GroupingElement::Sets(elements) => self.enter(None, &mut |this| this.grouping(elements)),
            }
        }
    }

    fn item(&mut self, item: &'q ast::FromItem) {
        match item {
            ast::FromItem::Table {
                relation,
                alias: _,
                sample,
            } => {
                if let Some(sample) = sample {
                    self.exprs(&sample.arguments);
                    self.exprs(sample.repeatable.as_slice());
                }
                let (name, location) = (relation.name.name.as_str(), relation.name.location);
                if relation.name.schema.is_none() && !self.shadowing.contains(&name) {
                    self.found.push(Reference {
                        name,
                        location,
                        within: self.within,
                    });
                }
            }
            ast::FromItem::Subquery {
                lateral: _,
                query,
                alias: _,
            } => self.enter(None, &mut |this| this.query(query)),
            ast::FromItem::Function(item) => item
                .functions
                .iter()
                .for_each(|function| self.expr(&function.call)),
            ast::FromItem::Join(join) => {
                for (side, nulling) in [(&join.left, JoinKind::Right), (&join.right, JoinKind::Left)] {
                    let is_nullable = [nulling, JoinKind::Full].contains(&join.kind);
                    self.enter(is_nullable.then_some("an outer join"), &mut |this| {
                        this.item(side)
                    });
                }
                if let ast::JoinCondition::On(condition) = &join.condition {
                    self.expr(condition);
                }
            }
        }
    }

    fn order(&mut self, keys: &'q [ast::OrderBy]) {
        keys.iter().for_each(|key| self.expr(&key.expr));
    }

    fn window(&mut self, window: &'q ast::Window) {
        self.exprs(&window.partition_by);
        self.order(&window.order_by);
        for bound in window
            .frame
            .iter()
            .flat_map(|frame| std::iter::once(&frame.start).chain(&frame.end))
        {
            if let ast::FrameBound::Preceding(offset) | ast::FrameBound::Following(offset) = bound {
                self.expr(offset);
            }
        }
    }

    fn path(&mut self, path: &'q [ast::Indirection]) {
        for step in path {
            match step {
                ast::Indirection::Field(_) | ast::Indirection::Star => {}
                ast::Indirection::Index(index) => self.expr(index),
                ast::Indirection::Slice { lower, upper } => {
                    lower.iter().chain(upper).for_each(|bound| self.expr(bound))
                }
            }
        }
    }

    fn call(&mut self, call: &'q ast::Call) {
        call.arguments
            .iter()
            .for_each(|argument| self.expr(&argument.value));
        self.order(&call.order_by);
        self.exprs(call.filter.as_slice());
        if let Some(ast::Over::Window(window)) = &call.over {
            self.window(window);
        }
    }

    fn exprs(&mut self, exprs: &'q [ast::Expr]) {
        exprs.iter().for_each(|expr| self.expr(expr));
    }

    fn expr(&mut self, expr: &'q ast::Expr) {
        self.enter(Some("a subquery"), &mut |this| this.operands(expr));
    }

    #[rustfmt::skip] // One line for each kind of node.
    fn operands(&mut self, expr: &'q ast::Expr) {
        match &expr.kind {
            ExprKind::Literal(_)
            | ExprKind::Parameter(_)
            | ExprKind::Column(_)
            | ExprKind::Star(_)
            | ExprKind::Default
            | ExprKind::CurrentOf(_)
            | ExprKind::ValueFunction { function: _, precision: _ } => {}
            ExprKind::Unary { operator: _, operand }
            | ExprKind::Not(operand)
            | ExprKind::Is { operand, negated: _, test: _ }
            | ExprKind::Cast { operand, type_name: _ }
            | ExprKind::Collate { operand, collation: _ } => self.expr(operand),
            ExprKind::Binary { left, operator: _, right }
            | ExprKind::IsDistinct { left, negated: _, right }
            | ExprKind::QuantifiedArray { left, operator: _, quantifier: _, array: right }
            | ExprKind::NullIf(left, right) => [left, right].into_iter().for_each(|side| self.expr(side)),
            ExprKind::And(list)
            | ExprKind::Or(list)
            | ExprKind::Array(list)
            | ExprKind::Row { fields: list, explicit: _ }
            | ExprKind::Coalesce(list)
            | ExprKind::Greatest(list)
            | ExprKind::Least(list)
            | ExprKind::Grouping(list) => self.exprs(list),
            ExprKind::Exists(query)
            | ExprKind::Subquery(query)
            | ExprKind::ArraySubquery(query) => self.query(query),
            ExprKind::InSubquery { operand: left, negated: _, query }
            | ExprKind::QuantifiedSubquery { left, operator: _, quantifier: _, query } => {
                self.expr(left);
                self.query(query);
            }
            ExprKind::Indirection { base, path } => {
                self.expr(base);
                self.path(path);
            }
            ExprKind::Between { operand, negated: _, symmetric: _, low, high } => {
                [operand, low, high].into_iter().for_each(|part| self.expr(part));
            }
            ExprKind::InList { operand, negated: _, list } => {
                self.expr(operand);
                self.exprs(list);
            }
            ExprKind::Case { operand, branches, otherwise } => {
                operand.iter().chain(otherwise).for_each(|part| self.expr(part));
                for ast::When { condition, result } in branches {
                    self.expr(condition);
                    self.expr(result);
                }
            }
            ExprKind::Call(call) => self.call(call),
        }
    }
}
