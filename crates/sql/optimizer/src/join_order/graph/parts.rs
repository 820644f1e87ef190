//! Flattens a join tree, as far as its joins can be reordered.

use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::logical::{Join, JoinKind, Plan};
use meridian_sql_types::stack::with_stack;

use crate::properties::{calls_volatile, conjuncts_of, is_volatile};

/// Inputs and conditions, in the order in which they were written.
#[derive(Default)]
pub(super) struct Parts<'p> {
    pub(super) inputs: Vec<Part<'p>>,
    pub(super) conditions: Vec<&'p Expr>,
    /// Whether the sides must not be swapped.
    pub(super) is_fixed: bool,
}

pub(super) struct Part<'p> {
    pub(super) plan: &'p Plan,
    pub(super) kind: JoinKind,
    /// The conditions of its join, if they stay with it.
    pub(super) on: Option<Vec<&'p Expr>>,
}

impl<'p> Part<'p> {
    fn inner(plan: &'p Plan) -> Self {
        let (kind, on) = (JoinKind::Inner, None);
        Self { plan, kind, on }
    }
}

impl<'p> Parts<'p> {
    /// With more than `max_inputs`, only the topmost join is flattened.
    pub(super) fn of(plan: &'p Plan, max_inputs: usize) -> Self {
        let mut parts = Self::default();
        parts.add(plan);
        match plan {
            Plan::Join(join) if !(2..=max_inputs).contains(&parts.inputs.len()) => {
                let (plan, kind, on) = (
                    &join.right,
                    join.kind,
                    Some(conjuncts_of(join.condition.as_ref())),
                );
                Self {
                    inputs: vec![Part::inner(&join.left), Part { plan, kind, on }],
                    conditions: Vec::new(),
                    is_fixed: is_volatile_join(join),
                }
            }
            _ => parts,
        }
    }

    fn add(&mut self, plan: &'p Plan) {
        with_stack(|| match plan {
            Plan::Join(join) if is_reorderable(join) => self.add_join(join),
            Plan::Filter(input, condition)
                if matches!(&**input, Plan::Join(join) if is_reorderable(join))
                    && !is_volatile(condition) =>
            {
                self.add(input);
                self.conditions.extend(conjuncts_of(Some(condition)));
            }
            _ => self.inputs.push(Part::inner(plan)),
        });
    }

    fn add_join(&mut self, join: &'p Join) {
        let on = conjuncts_of(join.condition.as_ref());
        let (kept, plan, kind) = match join.kind {
            JoinKind::Right => (&join.right, &join.left, JoinKind::Left),
            kind => (&join.left, &join.right, kind),
        };
        self.add(kept);
        if kind != JoinKind::Inner {
            return self.inputs.push(Part {
                plan,
                kind,
                on: Some(on),
            });
        }
        self.add(plan);
        self.conditions.extend(on);
    }
}

/// The order decides how often a volatile condition or lateral input is evaluated.
fn is_volatile_join(join: &Join) -> bool {
    join.condition.iter().any(is_volatile)
        || calls_volatile(&join.right) && !join.right.free_columns().is_empty()
}

fn is_reorderable(join: &Join) -> bool {
    join.kind != JoinKind::Full && join.kind.returns_left() && !is_volatile_join(join)
}
