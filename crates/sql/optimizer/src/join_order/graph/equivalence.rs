//! The transitive closure of the equalities between inputs.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_types::Oid;

use super::{Condition, Input, Inputs, Side};
use crate::leakproof::is_leakproof;

/// Adds the equalities that follow from others: `a = c` from `a = b` and `b = c`.
pub(super) fn close(conditions: &mut Vec<Condition>, inputs: &[Input<'_>]) {
    let inner = inputs
        .iter()
        .enumerate()
        .filter(|(_, input)| !input.is_dependent());
    let inner: Inputs = inner.map(|(position, _)| 1 << position).sum();
    let mut classes: Vec<Class> = Vec::new();
    for (position, condition) in conditions.iter().enumerate() {
        if let Some(new) = Class::of(position, condition).filter(|_| condition.uses & !inner == 0) {
            new.merge_into(&mut classes);
        }
    }
    for (number, class) in classes
        .iter()
        .enumerate()
        .filter(|(_, class)| class.members.len() > 2)
    {
        let mut written = Vec::new();
        for position in &class.conditions {
            if let Some(condition) = conditions.get_mut(*position) {
                condition.class = Some(number);
                written.push(condition.uses);
            }
        }
        for (at, (b, second)) in class.members.iter().enumerate() {
            let pairs = class
                .members
                .iter()
                .take(at)
                .map(|(a, first)| (a, first, first.inputs | second.inputs));
            let implied = pairs.filter(|(.., uses)| !written.contains(uses));
            conditions.extend(implied.map(|(a, first, uses)| Condition {
                expr: Expr::call(class.operator, vec![a.clone(), b.clone()], Oid::BOOL),
                uses,
                sides: Some([*first, *second]),
                class: Some(number),
                selectivity: 1.0,
            }));
        }
    }
}

/// An equivalence class: values that are all equal in the result. Each input has at most one, so
/// that those of a set of inputs are equal once it is joined.
struct Class {
    operator: &'static Descriptor,
    members: Vec<(Expr, Side)>,
    /// The positions of the conditions from which it follows.
    conditions: Vec<usize>,
}

impl Class {
    fn of(position: usize, condition: &Condition) -> Option<Self> {
        let Kind::Call { function, args } = &condition.expr.kind else {
            return None;
        };
        let sides = condition
            .sides
            .filter(|sides| sides.iter().all(|side| side.inputs.is_power_of_two()))?;
        let is_uniform = function.args.first() == function.args.last();
        (is_uniform && args.iter().all(is_leakproof)).then(|| Self {
            operator: function,
            members: args.iter().cloned().zip(sides).collect(),
            conditions: vec![position],
        })
    }

    fn has(&self, value: &Expr) -> bool {
        self.members.iter().any(|(member, _)| member == value)
    }

    fn merge_into(mut self, classes: &mut Vec<Self>) {
        let is_touched = |class: &mut Self| {
            class.operator == self.operator && self.members.iter().any(|(value, _)| class.has(value))
        };
        let mut touched: Vec<Self> = classes.extract_if(.., is_touched).collect();
        self.members
            .retain(|(value, _)| !touched.iter().any(|class| class.has(value)));
        let all = touched.iter().chain([&self]).flat_map(|class| &class.members);
        let inputs = all.clone().fold(0, |set: Inputs, (_, side)| set | side.inputs);
        if inputs.count_ones() as usize != all.count() {
            return classes.append(&mut touched);
        }
        for mut class in touched {
            self.members.append(&mut class.members);
            self.conditions.append(&mut class.conditions);
        }
        classes.push(self);
    }
}
