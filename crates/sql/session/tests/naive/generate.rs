//! Generates tables and queries. Everything that it generates is valid, and no query fails.

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use crate::evaluate::{Row, Table};
use crate::query::{
    Aggregate, Body, COLUMNS, Comparison, Expr, From, JoinKind, Query, Select, SetKind, Ty, Value,
};

/// How many tables there are.
pub const TABLES: usize = 3;

/// The table whose column `b` becomes unique and NOT NULL.
const KEYED_TABLE: usize = 2;

/// A few rows with many duplicates and NULLs.
pub fn table(rng: &mut StdRng, table: usize) -> Table {
    let count = rng.random_range(0..8);
    let row = |rng: &mut StdRng| -> Row { COLUMNS.iter().map(|(_, ty)| value(rng, *ty)).collect() };
    let mut rows: Table = (0..count).map(|_| row(rng)).collect();
    if table == KEYED_TABLE {
        rows.iter_mut()
            .zip(-1..)
            .for_each(|(row, key)| row[1] = Value::Int(key));
    }
    rows
}

/// Statements that add indexes to a table.
pub fn indexes(rng: &mut StdRng, table: usize) -> Vec<String> {
    let parts = [
        "a",
        "b",
        "c",
        "b DESC",
        "c DESC",
        "(a + b)",
        "a, b",
        "c, a DESC",
        "b DESC, c",
    ];
    let filters = ["", "", "", " WHERE a IS NOT NULL", " WHERE b > 0"];
    let mut index = || {
        let (part, filter) = (parts.choose(rng).unwrap(), filters.choose(rng).unwrap());
        format!("CREATE INDEX ON t{table} ({part}){filter}")
    };
    let mut statements: Vec<String> = (0..3).map(|_| index()).collect();
    if table == KEYED_TABLE {
        statements.push(format!("ALTER TABLE t{table} ALTER b SET NOT NULL"));
        statements.push(format!("CREATE UNIQUE INDEX ON t{table} (b)"));
    }
    statements
}

fn value(rng: &mut StdRng, ty: Ty) -> Value {
    if rng.random_bool(0.2) {
        return Value::Null;
    }
    match ty {
        Ty::Bool => Value::Bool(rng.random()),
        Ty::Int => Value::Int(rng.random_range(-1..4)),
        Ty::Text => Value::Text((*["", "a", "b", "B", "ab"].choose(rng).unwrap()).to_owned()),
    }
}

/// Generates the parts of one query.
pub struct Generator<'a> {
    pub rng: &'a mut StdRng,
    next_alias: usize,
    /// The relations whose columns can be used, the innermost last.
    scope: Vec<usize>,
}

impl<'a> Generator<'a> {
    pub fn new(rng: &'a mut StdRng) -> Self {
        Self {
            rng,
            next_alias: 0,
            scope: Vec::new(),
        }
    }

    /// A query with columns of these types. `depth`: how deep others may lie within it.
    pub fn query(&mut self, types: &[Ty], depth: usize) -> Query {
        let body = self.body(types, depth);
        let mut order = Vec::new();
        let mut limit = None;
        let mut offset = 0;
        if self.rng.random_bool(0.5) {
            // With all columns, equal rows are the same, so LIMIT has one right result.
            order = (0..types.len())
                .map(|column| (column, self.rng.random(), self.rng.random()))
                .collect();
            if self.rng.random_bool(0.5) {
                limit = Some(self.rng.random_range(0..6));
                offset = self.rng.random_range(0..3);
            } else {
                order.truncate(self.rng.random_range(1..=types.len()));
            }
        }
        Query {
            body,
            order,
            limit,
            offset,
        }
    }

    /// A predicate on the columns of one table.
    pub fn condition_on(&mut self, alias: usize) -> Expr {
        self.next_alias = alias + 1;
        self.scope = vec![alias];
        self.condition(2)
    }

    fn body(&mut self, types: &[Ty], depth: usize) -> Body {
        if depth > 0 && self.rng.random_bool(0.15) {
            let kind = *[SetKind::Union, SetKind::Intersect, SetKind::Except]
                .choose(self.rng)
                .unwrap();
            let is_all = self.rng.random();
            let left = Box::new(self.body(types, depth - 1));
            return Body::Set(kind, is_all, left, Box::new(self.body(types, depth - 1)));
        }
        Body::Select(self.select(types, depth))
    }

    fn select(&mut self, types: &[Ty], depth: usize) -> Select {
        let outer = self.scope.len();
        let count = if self.rng.random_bool(0.15) { 2 } else { 1 };
        let from: Vec<From> = (0..count).map(|_| self.relation(depth)).collect();
        let aliases: Vec<usize> = from.iter().flat_map(aliases).collect();
        self.scope.extend(&aliases);
        let filter = self.rng.random_bool(0.7).then(|| self.correlated(outer, depth));
        let (mut group, mut having) = (None, None);
        let items = if self.rng.random_bool(0.3) {
            let column = |rng: &mut StdRng| {
                let alias = *aliases.choose(rng).unwrap();
                (alias, rng.random_range(0..COLUMNS.len()))
            };
            let keys: Vec<(usize, usize)> = (0..self.rng.random_range(0..3))
                .map(|_| column(self.rng))
                .collect();
            if self.rng.random_bool(0.4) {
                let count = Expr::Aggregate(Aggregate::Count, None, false);
                let least = Expr::Value(Value::Int(self.rng.random_range(0..3)), Ty::Int);
                having = Some(Expr::Compare(Comparison::Less, least.into(), count.into()));
            }
            let items = types
                .iter()
                .map(|ty| self.grouped(*ty, &keys, &aliases))
                .collect();
            let keys = keys
                .into_iter()
                .map(|(alias, column)| Expr::Column(alias, column));
            group = Some(keys.collect());
            items
        } else {
            types.iter().map(|ty| self.expr(*ty, depth)).collect()
        };
        self.scope.truncate(outer);
        Select {
            is_distinct: self.rng.random_bool(0.2),
            items,
            from,
            filter,
            group,
            having,
        }
    }

    /// An expression over a group: one of its keys, or an aggregate.
    fn grouped(&mut self, ty: Ty, keys: &[(usize, usize)], aliases: &[usize]) -> Expr {
        let fitting: Vec<_> = keys
            .iter()
            .filter(|(_, column)| COLUMNS[*column].1 == ty)
            .collect();
        if let Some((alias, column)) = fitting.choose(self.rng)
            && self.rng.random_bool(0.6)
        {
            return Expr::Column(*alias, *column);
        }
        let alias = *aliases.choose(self.rng).unwrap();
        let is_distinct = self.rng.random_bool(0.3);
        match ty {
            Ty::Text => {
                let aggregate = *[Aggregate::Min, Aggregate::Max].choose(self.rng).unwrap();
                Expr::Aggregate(aggregate, Some(Expr::Column(alias, 2).into()), is_distinct)
            }
            Ty::Int => {
                let all = [Aggregate::Count, Aggregate::Sum, Aggregate::Min, Aggregate::Max];
                let argument = Expr::Column(alias, self.rng.random_range(0..2));
                Expr::Aggregate(*all.choose(self.rng).unwrap(), Some(argument.into()), is_distinct)
            }
            Ty::Bool => {
                let count = Expr::Aggregate(Aggregate::Count, None, false);
                let one = Expr::Value(Value::Int(1), Ty::Int);
                Expr::Compare(Comparison::Less, one.into(), count.into())
            }
        }
    }

    fn relation(&mut self, depth: usize) -> From {
        if depth > 0 && self.rng.random_bool(0.35) {
            let left = Box::new(self.relation(depth - 1));
            let right = Box::new(self.relation(depth - 1));
            let outer = self.scope.len();
            self.scope
                .extend(aliases(&left).into_iter().chain(aliases(&right)));
            let kinds = [JoinKind::Inner, JoinKind::Left, JoinKind::Right, JoinKind::Full];
            let kind = *kinds.choose(self.rng).unwrap();
            let on = match kind {
                // PostgreSQL accepts only simple conditions for it.
                JoinKind::Full => self.equality(&left, &right),
                _ if self.rng.random_bool(0.6) => self.equality(&left, &right),
                _ if self.rng.random_bool(0.5) => Expr::And(
                    self.equality(&left, &right).into(),
                    self.condition(depth - 1).into(),
                ),
                _ => self.condition(0),
            };
            self.scope.truncate(outer);
            return From::Join(kind, left, right, on);
        }
        let derived = (depth > 0 && self.rng.random_bool(0.15)).then(|| {
            // It does not see its neighbours.
            let scope = std::mem::take(&mut self.scope);
            let query = self.query(&COLUMNS.map(|(_, ty)| ty), depth - 1);
            self.scope = scope;
            query
        });
        let alias = self.next_alias;
        self.next_alias += 1;
        match derived {
            Some(query) => From::Derived(query.into(), alias),
            None => From::Table(self.rng.random_range(0..TABLES), alias),
        }
    }

    fn equality(&mut self, left: &From, right: &From) -> Expr {
        let column = self.rng.random_range(0..COLUMNS.len());
        let mut one = |from: &From| Expr::Column(*aliases(from).choose(self.rng).unwrap(), column);
        let (left, right) = (one(left), one(right));
        Expr::Compare(Comparison::Equal, left.into(), right.into())
    }

    /// An expression of a type.
    pub fn expr(&mut self, ty: Ty, depth: usize) -> Expr {
        let fitting: Vec<usize> = (0..COLUMNS.len())
            .filter(|column| COLUMNS[*column].1 == ty)
            .collect();
        match self.rng.random_range(0..10) {
            0 => Expr::Value(value(self.rng, ty), ty),
            1 if depth > 0 => {
                let (a, b) = (self.expr(ty, depth - 1), self.expr(ty, depth - 1));
                Expr::Coalesce(a.into(), b.into())
            }
            2 if depth > 0 => {
                let condition = self.condition(depth - 1);
                let (a, b) = (self.expr(ty, depth - 1), self.expr(ty, depth - 1));
                Expr::Case(condition.into(), a.into(), b.into())
            }
            3 if depth > 0 && ty == Ty::Int => {
                let (a, b) = (self.expr(ty, depth - 1), self.expr(ty, depth - 1));
                Expr::Add(a.into(), b.into())
            }
            4 if depth > 0 && ty != Ty::Bool => Expr::Scalar(self.single(ty, depth - 1).into()),
            _ => match (fitting.choose(self.rng), self.scope.choose(self.rng)) {
                (Some(column), Some(alias)) => Expr::Column(*alias, *column),
                (None, _) => self.condition(depth),
                (_, None) => Expr::Value(value(self.rng, ty), ty),
            },
        }
    }

    /// A scalar subquery.
    fn single(&mut self, ty: Ty, depth: usize) -> Query {
        let outer = self.scope.len();
        let from = self.relation(depth);
        let aliases = aliases(&from);
        self.scope.extend(&aliases);
        let filter = Some(self.correlated(outer, depth));
        let items = vec![self.grouped(ty, &[], &aliases)];
        self.scope.truncate(outer);
        let select = Select {
            is_distinct: false,
            items,
            from: vec![from],
            filter,
            group: Some(Vec::new()),
            having: None,
        };
        Query {
            body: Body::Select(select),
            order: Vec::new(),
            limit: None,
            offset: 0,
        }
    }

    /// Often an equality with a relation that was in scope when it had the length `outer`.
    fn correlated(&mut self, outer: usize, depth: usize) -> Expr {
        let (enclosing, own) = self.scope.split_at(outer);
        let (Some(&a), Some(&b)) = (enclosing.choose(self.rng), own.choose(self.rng)) else {
            return self.condition(depth);
        };
        let columns = *[(0, 0), (0, 1), (1, 0), (1, 1), (2, 2)].choose(self.rng).unwrap();
        let (a, b) = (Expr::Column(a, columns.0), Expr::Column(b, columns.1));
        let equality = Expr::Compare(Comparison::Equal, a.into(), b.into());
        match self.rng.random_range(0..3) {
            0 => self.condition(depth),
            1 => equality,
            _ => Expr::And(equality.into(), self.condition(depth).into()),
        }
    }

    fn condition(&mut self, depth: usize) -> Expr {
        let ty = *[Ty::Int, Ty::Text].choose(self.rng).unwrap();
        let less = depth.saturating_sub(1);
        match self.rng.random_range(0..17) {
            0 if depth > 0 => Expr::And(self.condition(less).into(), self.condition(less).into()),
            1 if depth > 0 => Expr::Or(self.condition(less).into(), self.condition(less).into()),
            2 if depth > 0 => Expr::Not(self.condition(less).into()),
            3 if depth > 0 => {
                let value = self.expr(ty, less);
                Expr::InQuery(value.into(), self.query(&[ty], less).into())
            }
            4 if depth > 0 => {
                let value = self.expr(ty, less);
                let query = self.query(&[ty], less);
                Expr::Not(Expr::InQuery(value.into(), query.into()).into())
            }
            5 if depth > 0 => Expr::Exists(self.query(&[ty], less).into()),
            6 => Expr::IsNull(self.expr(ty, less).into()),
            7 => {
                let count = self.rng.random_range(1..4);
                let list = (0..count).map(|_| Expr::Value(value(self.rng, ty), ty)).collect();
                Expr::InList(self.expr(ty, less).into(), list)
            }
            8 if depth > 0 => Expr::Not(Expr::Exists(self.query(&[ty], less).into()).into()),
            9 if depth > 0 => {
                let common = self.condition(0);
                let mut arm = || Expr::And(common.clone().into(), self.condition(0).into());
                Expr::Or(arm().into(), arm().into())
            }
            10 => {
                let operand = self.expr(ty, 0);
                let mut arm = || {
                    let value = Expr::Value(value(self.rng, ty), ty);
                    Expr::Compare(Comparison::Equal, operand.clone().into(), value.into())
                };
                Expr::Or(arm().into(), arm().into())
            }
            _ => {
                let all = [
                    Comparison::Equal,
                    Comparison::Equal,
                    Comparison::NotEqual,
                    Comparison::Less,
                    Comparison::LessOrEqual,
                    Comparison::IsDistinct,
                ];
                let a = self.expr(ty, less);
                let b = match self.rng.random_bool(0.5) {
                    true => Expr::Value(value(self.rng, ty), ty),
                    false => self.expr(ty, less),
                };
                Expr::Compare(*all.choose(self.rng).unwrap(), a.into(), b.into())
            }
        }
    }
}

/// The aliases of a relation.
fn aliases(from: &From) -> Vec<usize> {
    match from {
        From::Table(_, alias) | From::Derived(_, alias) => vec![*alias],
        From::Join(_, left, right, _) => [aliases(left), aliases(right)].concat(),
    }
}
