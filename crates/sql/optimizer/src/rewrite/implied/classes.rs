//! Equivalence classes: columns that are equal, with the comparisons that hold for all of them.
//!
//! Only comparisons propagate between columns. Anything else might tell `1.0` from `1.00`.

use std::rc::Rc;

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Comparison;
use meridian_sql_ir::logical::{ColumnId, ColumnSet, Set, SetOperation, free_columns};
use meridian_sql_types::{Datum, Oid, Type};

use crate::fold;
use crate::properties::{comparison, widened};
use crate::restriction::unwidened;
use crate::rewrite::Rewriter;
use crate::rewrite::conditions::{can_fail, is_repeatable};

/// How many restrictions a class keeps. Each is copied for each of its columns.
const MAX_RESTRICTIONS: usize = 8;

/// A column, as an expression.
type Member = Expr;

/// A comparison of a column with a value that is the same for all rows.
pub(super) struct Restriction {
    /// `None`: the column equals an element of the value.
    operator: Option<Comparison>,
    /// The type in which both are compared.
    ty: Oid,
    /// The types that the operator declares.
    signature: &'static [Oid],
    value: Expr,
}

#[derive(Clone)]
struct Class {
    members: Vec<Member>,
    restrictions: Vec<Rc<Restriction>>,
}

/// What holds for all rows of a plan.
#[derive(Clone, Default)]
pub(super) struct Classes(Vec<Class>);

/// Restrictions that hold for a column, although no condition says so yet.
pub(super) type Consequences = Vec<(Member, Rc<Restriction>)>;

impl Classes {
    pub(super) fn append(&mut self, mut other: Self) {
        self.0.append(&mut other.0);
    }

    pub(super) fn forget(&mut self, columns: &ColumnSet) {
        for class in &mut self.0 {
            class
                .members
                .retain(|member| member.as_var().is_some_and(|id| !columns.contains(&id)));
        }
    }

    /// What holds for the keys of groups of these rows.
    pub(super) fn of_keys(&self, keys: &[(ColumnId, Expr)]) -> Self {
        let class = |(id, key): &(ColumnId, Expr)| {
            Some(Class {
                members: vec![Expr::var(*id, key.ty)],
                restrictions: self.restrictions(unwidened(key).as_var()?).to_vec(),
            })
        };
        Self(keys.iter().filter_map(class).collect())
    }

    /// What holds for the result of a set operation, given what holds for its inputs.
    pub(super) fn of_set(set: &Set, inputs: &[Self]) -> Self {
        // The rows of INTERSECT and EXCEPT are among those of their first input.
        let sources = if set.operation == SetOperation::Union {
            inputs.len()
        } else {
            1
        };
        let class = |(position, (id, ty)): (usize, (&ColumnId, &Type))| {
            let mut all = set.inputs.iter().zip(inputs).take(sources).map(|(input, known)| {
                input
                    .columns
                    .get(position)
                    .map_or(&[][..], |id| known.restrictions(*id))
            });
            let mut restrictions = all.next()?.to_vec();
            all.for_each(|others| restrictions.retain(|restriction| restriction.is_among(others)));
            let members = vec![Expr::var(*id, *ty)];
            (!restrictions.is_empty()).then_some(Class {
                members,
                restrictions,
            })
        };
        Self(
            set.columns
                .iter()
                .zip(&set.types)
                .enumerate()
                .filter_map(class)
                .collect(),
        )
    }

    /// Adds a condition that is true for all rows. `outer`: the columns that count as values.
    pub(super) fn learn(&mut self, condition: &Expr, outer: &ColumnSet, found: &mut Consequences) {
        if let Some((column, restriction)) = Restriction::of(condition, outer) {
            let position = self.class_of(column);
            self.0[position].restrict(&Rc::new(restriction), Some(column), found);
        } else if let Some((Comparison::Equal, a, b)) = comparison(condition)
            && let (Some(a), Some(b)) = (member(a, outer), member(b, outer))
        {
            let (a, b) = (self.class_of(a), self.class_of(b));
            if a != b {
                let other = self.0.swap_remove(a.max(b));
                self.0[a.min(b)].merge(other, found);
            }
        }
    }

    fn position(&self, id: ColumnId) -> Option<usize> {
        self.0
            .iter()
            .position(|class| class.members.iter().any(|member| member.as_var() == Some(id)))
    }

    fn restrictions(&self, id: ColumnId) -> &[Rc<Restriction>] {
        self.position(id)
            .map_or(&[], |position| &self.0[position].restrictions)
    }

    fn class_of(&mut self, column: &Member) -> usize {
        column
            .as_var()
            .and_then(|id| self.position(id))
            .unwrap_or_else(|| {
                self.0.push(Class {
                    members: vec![column.clone()],
                    restrictions: Vec::new(),
                });
                self.0.len() - 1
            })
    }
}

impl Class {
    /// `source`: the member for which a condition says so already.
    fn restrict(&mut self, restriction: &Rc<Restriction>, source: Option<&Member>, found: &mut Consequences) {
        if self.restrictions.len() < MAX_RESTRICTIONS && !restriction.is_among(&self.restrictions) {
            let others = self.members.iter().filter(|member| Some(*member) != source);
            found.extend(others.map(|member| (member.clone(), restriction.clone())));
            self.restrictions.push(restriction.clone());
        }
    }

    fn merge(&mut self, mut other: Self, found: &mut Consequences) {
        for restriction in &self.restrictions {
            other.restrict(restriction, None, found);
        }
        for restriction in &other.restrictions {
            self.restrict(restriction, None, found);
        }
        self.members.append(&mut other.members);
    }
}

impl Restriction {
    fn of<'a>(condition: &'a Expr, outer: &ColumnSet) -> Option<(&'a Member, Self)> {
        let (function, operator, operand, value) = match &condition.kind {
            Kind::Quantified {
                left,
                array,
                function,
                is_all: false,
            } if function.comparison == Some(Comparison::Equal) => (function, None, &**left, &**array),
            Kind::Call { function, .. } => match comparison(condition)? {
                (Comparison::NotEqual, ..) => return None,
                (operator, a, b) if member(a, outer).is_some() => (function, Some(operator), a, b),
                (operator, a, b) => (function, Some(operator.commuted()), b, a),
            },
            _ => return None,
        };
        let column = member(operand, outer)?;
        let is_value = is_repeatable(value) && free_columns(value).is_subset(outer) && !can_fail(condition);
        let restriction = is_value.then(|| Self {
            operator,
            ty: operand.ty.oid,
            signature: function.args,
            value: value.clone(),
        })?;
        Some((column, restriction))
    }

    fn is_among(&self, others: &[Rc<Self>]) -> bool {
        others
            .iter()
            .any(|other| other.operator == self.operator && is_same_value(&other.value, &self.value))
    }

    /// The condition for a column, which may be of a narrower or a wider type.
    pub(super) fn on(&self, column: &Member, rewriter: &Rewriter<'_>) -> Option<Expr> {
        let (mut operand, mut value, mut signature) = (column.clone(), self.value.clone(), self.signature);
        let wider = [column.ty.oid; 2];
        if column.ty.oid != self.ty {
            operand = Expr::cast(operand, self.ty, false);
        }
        if column.ty.oid != self.ty && widened(&operand).is_none() {
            widened(&Expr::cast(Expr::null(self.ty), column.ty.oid, false))?;
            let ty = if self.operator.is_some() {
                column.ty.oid
            } else {
                column.ty.oid.array()?
            };
            (operand, value, signature) = (column.clone(), Expr::cast(value, ty, false), &wider);
            fold::expression(&mut value, rewriter.env).ok()?;
        }
        let function = rewriter.metadata.operator(symbol(self.operator), signature)?;
        let kind = match self.operator {
            Some(_) => Kind::Call {
                function,
                args: vec![operand, value],
            },
            None => Kind::Quantified {
                left: Box::new(operand),
                array: Box::new(value),
                function,
                is_all: false,
            },
        };
        Some(Expr::new(kind, Oid::BOOL))
    }
}

fn symbol(operator: Option<Comparison>) -> &'static str {
    match operator {
        None | Some(Comparison::Equal) => "=",
        Some(Comparison::NotEqual) => "<>",
        Some(Comparison::Less) => "<",
        Some(Comparison::LessOrEqual) => "<=",
        Some(Comparison::Greater) => ">",
        Some(Comparison::GreaterOrEqual) => ">=",
    }
}

/// Whether two values are the same but for the width of integers.
fn is_same_value(a: &Expr, b: &Expr) -> bool {
    let is_same_integer = |a: &Datum, b: &Datum| a.as_int().is_some() && a.as_int() == b.as_int();
    let (a, b) = (unwidened(a), unwidened(b));
    a == b
        || match (&a.kind, &b.kind) {
            (Kind::Const(Datum::Array(a)), Kind::Const(Datum::Array(b))) => {
                a.values.len() == b.values.len()
                    && a.values.iter().zip(&b.values).all(|(a, b)| is_same_integer(a, b))
            }
            (Kind::Const(a), Kind::Const(b)) => is_same_integer(a, b),
            _ => false,
        }
}

fn member<'a>(operand: &'a Expr, outer: &ColumnSet) -> Option<&'a Member> {
    Some(unwidened(operand)).filter(|column| column.as_var().is_some_and(|id| !outer.contains(&id)))
}
