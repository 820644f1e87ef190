//! Which column stands at which position of a physical plan's rows.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::ColumnId;
use meridian_sql_ir::plan::Plan;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use crate::properties::is_volatile;

/// The id of columns that only the physical plan has.
const ANONYMOUS: ColumnId = ColumnId(u32::MAX);

/// A physical plan with the columns of its rows.
pub(super) struct Lowered {
    pub(super) plan: Plan,
    pub(super) columns: Vec<ColumnId>,
    /// How many keys of the wanted order its rows have.
    pub(super) ordered: usize,
}

impl Lowered {
    pub(super) fn new(plan: Plan, columns: Vec<ColumnId>) -> Self {
        Self {
            plan,
            columns,
            ordered: 0,
        }
    }

    /// Adds an operator that leaves the columns where they are.
    pub(super) fn wrap(self, operator: impl FnOnce(Box<Plan>) -> Plan) -> Self {
        Self {
            plan: operator(Box::new(self.plan)),
            ..self
        }
    }

    /// Keeps the live columns, and adds computed ones.
    pub(super) fn project(self, live: &[ColumnId], computed: Vec<(ColumnId, Expr)>) -> Self {
        let kept = self
            .columns
            .iter()
            .enumerate()
            .filter(|(_, id)| live.contains(id));
        let (columns, exprs) = kept
            .map(|(position, id)| (*id, passed_on(position)))
            .chain(computed)
            .unzip();
        Self {
            plan: projection(self.plan, self.columns.len(), exprs),
            columns,
            ..self
        }
    }

    /// Keeps only the live columns.
    pub(super) fn narrow(self, live: &[ColumnId]) -> Self {
        self.project(live, Vec::new())
    }

    /// A plan with exactly these columns.
    pub(super) fn arrange(self, columns: &[ColumnId]) -> SqlResult<Plan> {
        let column = |id: &ColumnId| {
            self.columns
                .iter()
                .position(|known| known == id)
                .map(passed_on)
                .ok_or_else(|| undefined(*id))
        };
        let exprs = columns.iter().map(column).collect::<SqlResult<_>>()?;
        Ok(projection(self.plan, self.columns.len(), exprs))
    }

    /// Replaces the expressions that can wait by new columns, for an operator that cannot.
    pub(super) fn precompute<'a>(self, exprs: impl IntoIterator<Item = &'a mut Expr>) -> Self {
        self.append(exprs.into_iter().filter(|expr| expr.can_wait()).collect())
    }

    /// The same for the arguments of an aggregate, which are evaluated only if its filter holds.
    pub(super) fn precompute_filtered(mut self, mut args: Vec<&mut Expr>, filter: Option<&mut Expr>) -> Self {
        args.retain(|arg| arg.can_wait());
        if let Some(filter) = filter.filter(|filter| filter.can_wait() || !args.is_empty()) {
            self = self.append(vec![&mut *filter]);
            for arg in &mut args {
                arg.kind = Kind::Case(vec![(filter.clone(), arg.take())], Box::new(Expr::null(arg.ty)));
            }
        }
        self.append(args)
    }

    fn append(mut self, exprs: Vec<&mut Expr>) -> Self {
        if exprs.is_empty() {
            return self;
        }
        let mut all: Vec<Expr> = (0..self.columns.len()).map(passed_on).collect();
        for expr in exprs {
            let column = Expr::column(all.len(), expr.ty);
            all.push(std::mem::replace(expr, column));
            self.columns.push(ANONYMOUS);
        }
        self.wrap(|input| Plan::Project(input, all))
    }
}

/// A column that is only copied, so that nothing looks at its type.
fn passed_on(position: usize) -> Expr {
    Expr::column(position, Oid::UNKNOWN)
}

pub(super) fn undefined(id: ColumnId) -> SqlError {
    SqlError::internal(format!("a plan uses column {} where it is not defined", id.0))
}

/// Computes `exprs` over an input with `width` columns, with as few operators as possible.
pub(super) fn projection(input: Plan, width: usize, exprs: Vec<Expr>) -> Plan {
    if exprs.iter().map(position).eq((0..width).map(Some)) {
        return input;
    }
    match input {
        Plan::Project(input, mut inner) if only_rearranges(&exprs, &inner) => {
            let source = |expr: &Expr| {
                let source = inner.get_mut(position(expr)?)?;
                Some(if position(source).is_some() {
                    source.clone()
                } else {
                    source.take()
                })
            };
            Plan::Project(input, exprs.iter().filter_map(source).collect())
        }
        input => Plan::Project(Box::new(input), exprs),
    }
}

/// Whether `outer` takes columns of `inner`: the computed ones at most once and in their order,
/// and all volatile ones.
fn only_rearranges(outer: &[Expr], inner: &[Expr]) -> bool {
    let Some(mut taken) = outer.iter().map(position).collect::<Option<Vec<_>>>() else {
        return false;
    };
    taken.retain(|index| inner.get(*index).and_then(position).is_none());
    taken.is_sorted_by(|a, b| a < b)
        && inner
            .iter()
            .enumerate()
            .all(|(index, expr)| taken.binary_search(&index).is_ok() || !is_volatile(expr))
}

fn position(expr: &Expr) -> Option<usize> {
    match expr.kind {
        Kind::Column(position) => Some(position),
        _ => None,
    }
}
