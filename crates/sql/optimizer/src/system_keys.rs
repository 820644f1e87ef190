//! Finds predicates on the keys of system relations, and propagates them across joins.
//!
//! In `pg_class c JOIN pg_attribute a ON a.attrelid = c.oid WHERE c.relname = 't'`, `a` gets the
//! condition `attrelid = ANY (ARRAY (SELECT oid FROM pg_class WHERE relname = 't'))`, as in magic
//! sets. Few rows are computed twice, and the order and the methods of the joins do not matter.

use std::collections::BTreeMap;

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Comparison;
use meridian_sql_ir::large_objects::PG_LARGEOBJECT;
use meridian_sql_ir::logical::{
    ColumnId, ColumnSet, JoinKind, Plan, Relation, Subquery, SubqueryKind, free_columns,
};
use meridian_sql_ir::plan::KeyTest;
use meridian_sql_ir::system::{self, Needs};
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Datum, Oid};

use crate::properties::{calls_volatile, comparison, conjuncts_of, contains, definition, is_volatile};

/// The ids of copied columns begin here, above those of the binder and the rewrites.
const FIRST_ID: u32 = 7 << 29;
/// A larger input is not copied.
const MAX_OPERATORS: usize = 100;
/// With more inputs, nothing is propagated.
const MAX_INPUTS: usize = 32;

/// A condition that a lookup can serve.
pub(crate) struct KeyCondition<'e> {
    /// Its position among the conditions.
    pub(crate) condition: usize,
    /// The position of the key among those of the relation.
    pub(crate) key: usize,
    pub(crate) test: KeyTest,
    pub(crate) value: &'e Expr,
}

/// The best of the conditions on the keys of a relation with these columns.
pub(crate) fn best<'e>(
    relation: &system::Relation,
    columns: &[ColumnId],
    conditions: &[&'e Expr],
) -> Option<KeyCondition<'e>> {
    let mut found = Vec::new();
    for (condition, expr) in conditions.iter().enumerate() {
        for (test, operand, value) in tests(expr) {
            let key = column_of(operand).and_then(|id| key_of(relation, columns, id));
            let (Some((key, is_costly)), used) = (key, free_columns(value)) else {
                continue;
            };
            let is_fixed = !columns.iter().any(|id| used.contains(id)) && !is_volatile(value);
            if is_fixed && (!is_costly || used.is_empty()) {
                found.push((
                    is_costly,
                    KeyCondition {
                        condition,
                        key,
                        test,
                        value,
                    },
                ));
            }
        }
    }
    let best = found
        .into_iter()
        .min_by_key(|(is_costly, it)| (it.test >= KeyTest::Like, *is_costly, it.key));
    best.map(|(_, condition)| condition)
}

/// Whether a relation has the comments on large objects, and no condition names another class.
pub(crate) fn wants_large_objects(
    relation: &system::Relation,
    columns: &[ColumnId],
    conditions: &[Expr],
) -> bool {
    let mut named = relation.columns.iter().zip(columns);
    let is_other = |class: ColumnId, (test, operand, value): (KeyTest, &Expr, &Expr)| {
        test == KeyTest::Equal
            && column_of(operand) == Some(class)
            && matches!(value.as_constant(), Some(Datum::Oid(oid)) if *oid != PG_LARGEOBJECT)
    };
    relation.needs == Needs::LargeObjectComments
        && !named.any(|((name, _), id)| {
            *name == "classoid" && conditions.iter().flat_map(tests).any(|test| is_other(*id, test))
        })
}

/// Whether a plan is a system relation with a condition on a key.
pub(crate) fn is_lookup(plan: &Plan) -> bool {
    filtered_system(plan).is_some_and(|(relation, columns, condition)| {
        best(relation, columns, &conjuncts_of(condition)).is_some()
    })
}

fn filtered_system(plan: &Plan) -> Option<(&'static system::Relation, &[ColumnId], Option<&Expr>)> {
    let (input, condition) = match plan {
        Plan::Filter(input, condition) => (&**input, Some(condition)),
        input => (input, None),
    };
    match input {
        Plan::System(relation, columns) => Some((relation, columns, condition)),
        _ => None,
    }
}

/// The position of the key in this column, and whether it is costly.
fn key_of(relation: &system::Relation, columns: &[ColumnId], id: ColumnId) -> Option<(usize, bool)> {
    let position = columns.iter().position(|known| *known == id)?;
    let mut keys = relation.keys.iter().enumerate();
    keys.find_map(|(at, key)| (relation.position(key) == Some(position)).then_some((at, key.is_costly)))
}

/// The ways to read a condition as a test of an operand against a value.
fn tests(condition: &Expr) -> Vec<(KeyTest, &Expr, &Expr)> {
    let mut found = match (&condition.kind, comparison(condition)) {
        (_, Some((Comparison::Equal, a, b))) => vec![(KeyTest::Equal, a, b), (KeyTest::Equal, b, a)],
        (
            Kind::Quantified {
                left,
                array,
                function,
                is_all: false,
            },
            _,
        ) if function.comparison == Some(Comparison::Equal) => {
            vec![(KeyTest::Any, &**left, &**array)]
        }
        (Kind::Call { function, args }, _) => match (function.name, args.as_slice()) {
            ("~~", [a, b]) if constant(b).is_none_or(|it| !it.starts_with(['%', '_'])) => {
                vec![(KeyTest::Like, a, b)]
            }
            ("~", [a, b]) if constant(b).is_none_or(|it| it.starts_with('^')) => {
                vec![(KeyTest::Regex, a, b)]
            }
            _ => Vec::new(),
        },
        _ => Vec::new(),
    };
    found.retain(|(test, operand, value)| {
        let ty = if *test == KeyTest::Any {
            value.ty.oid.element()
        } else {
            Some(value.ty.oid)
        };
        ty.is_some_and(|ty| are_alike(operand.ty.oid, ty))
    });
    found
}

fn constant(expr: &Expr) -> Option<&str> {
    expr.as_constant()?.as_text()
}

/// Whether both types are identifiers, or both are strings.
fn are_alike(a: Oid, b: Oid) -> bool {
    let both = |types: &[Oid]| types.contains(&a) && types.contains(&b);
    both(&[Oid::OID, Oid::REGCLASS]) || both(&[Oid::NAME, Oid::TEXT, Oid::VARCHAR])
}

/// The column that an expression is, apart from casts that keep its value.
fn column_of(expr: &Expr) -> Option<ColumnId> {
    match &expr.kind {
        Kind::Var(id) => Some(*id),
        // A cast to `name` may cut a text.
        Kind::Cast { input, .. }
            if are_alike(input.ty.oid, expr.ty.oid) && expr.ty.modifier < 0 && expr.ty.oid != Oid::NAME =>
        {
            column_of(input)
        }
        _ => None,
    }
}

/// Gives the system relations in joins conditions on their keys, where other inputs have few rows.
pub(crate) fn pass_on(plan: &mut Plan) {
    if contains(
        plan,
        &|plan| matches!(plan, Plan::System(relation, _) if !relation.keys.is_empty()),
    ) {
        within(plan, &mut { FIRST_ID });
    }
}

fn within(plan: &mut Plan, next_id: &mut u32) {
    let (mut equalities, mut inputs) = (Vec::new(), Vec::new());
    take_apart(plan, &mut equalities, &mut inputs, next_id);
    for input in &mut inputs {
        input.for_each_input_mut(&mut |below| within(below, next_id));
        input.subqueries_mut(&mut |subquery| within(&mut subquery.query.plan, next_id));
    }
    if equalities.is_empty() || inputs.len() > MAX_INPUTS {
        return;
    }
    let columns: Vec<ColumnSet> = inputs.iter().map(|input| input.columns()).collect();
    // Each round turns one more relation into a lookup.
    for _ in 0..equalities.len() {
        let found = equalities
            .iter()
            .find_map(|equality| equality.restrict(&inputs, &columns, next_id));
        match found.and_then(|(target, restricted)| Some((inputs.get_mut(target)?, restricted))) {
            Some((input, restricted)) => {
                **input = restricted;
                input.for_each_input_mut(&mut |below| within(below, next_id));
            }
            None => return,
        }
    }
}

/// Collects the inputs of a join tree, and the equalities that their rows must pass.
fn take_apart<'p>(
    plan: &'p mut Plan,
    equalities: &mut Vec<Equality>,
    inputs: &mut Vec<&'p mut Plan>,
    next_id: &mut u32,
) {
    let (condition, tested) = match &*plan {
        Plan::Filter(input, condition) if matches!(**input, Plan::Join(_)) => {
            (Some(condition), input.columns())
        }
        Plan::Join(join) => (
            join.condition.as_ref(),
            match join.kind {
                JoinKind::Inner | JoinKind::Semi | JoinKind::RightSemi => {
                    &join.left.columns() | &join.right.columns()
                }
                JoinKind::Left | JoinKind::Anti => join.right.columns(),
                JoinKind::Right | JoinKind::RightAnti => join.left.columns(),
                JoinKind::Full => ColumnSet::new(),
            },
        ),
        _ => return inputs.push(plan),
    };
    for condition in conjuncts_of(condition) {
        for (test, operand, value) in tests(condition) {
            if test == KeyTest::Equal && column_of(operand).is_some_and(|id| tested.contains(&id)) {
                let (condition, operand, value) = (condition.clone(), operand.clone(), value.clone());
                equalities.push(Equality {
                    condition,
                    operand,
                    value,
                });
            }
        }
    }
    plan.subqueries_mut(&mut |subquery| within(&mut subquery.query.plan, next_id));
    for input in plan.inputs_mut() {
        with_stack(|| take_apart(input, equalities, inputs, next_id));
    }
}

/// A row counts only if its `operand` equals the `value` of some row.
struct Equality {
    condition: Expr,
    operand: Expr,
    value: Expr,
}

impl Equality {
    /// If it can turn an input into a lookup: its position, and what it becomes.
    fn restrict(
        &self,
        inputs: &[&mut Plan],
        columns: &[ColumnSet],
        next_id: &mut u32,
    ) -> Option<(usize, Plan)> {
        let holder = |id: ColumnId| columns.iter().position(|own| own.contains(&id));
        let (position, source) = (
            holder(column_of(&self.operand)?)?,
            holder(cast_column(&self.value)?)?,
        );
        let (target, source) = (&**inputs.get(position)?, &**inputs.get(source)?);
        if !is_small(source) || source.free_columns().into_iter().any(|id| holder(id).is_some()) {
            return None;
        }
        let Kind::Call { function, .. } = self.condition.kind else {
            return None;
        };
        let mut restricted = target.clone();
        let (origin, id) = origin(&mut restricted, column_of(&self.operand)?)?;
        let (relation, ids, condition) = filtered_system(origin).filter(|_| !is_lookup(origin))?;
        key_of(relation, ids, id)?;
        let (_, ty) = relation.columns.get(ids.iter().position(|known| *known == id)?)?;
        let implied = Kind::Quantified {
            left: Box::new(Expr::var(id, *ty)),
            array: Box::new(all_values(source, &self.value, next_id)?),
            function,
            is_all: false,
        };
        let conditions = [Expr::new(implied, Oid::BOOL)]
            .into_iter()
            .chain(condition.cloned());
        *origin = Plan::System(relation, ids.to_vec()).filter(Expr::all(conditions.collect()));
        is_lookup(origin).then_some((position, restricted))
    }
}

/// The system relation and its column from which a column of a plan comes. Without its rows that
/// have some value there, only the plan's rows with that value or with NULL change.
fn origin(mut plan: &mut Plan, mut id: ColumnId) -> Option<(&mut Plan, ColumnId)> {
    while filtered_system(plan).is_none() {
        plan = match plan {
            Plan::Filter(input, _) | Plan::Sort(input, _) | Plan::ProjectSet(input, _) => input,
            Plan::Project(input, columns) => {
                id = definition(columns, id).map_or(Some(id), column_of)?;
                input
            }
            Plan::Aggregate(aggregate) if aggregate.sets.len() == 1 => {
                id = column_of(definition(&aggregate.keys, id)?)?;
                &mut aggregate.input
            }
            Plan::Join(join) => match join.left.columns().contains(&id) {
                true => &mut join.left,
                false => &mut join.right,
            },
            _ => return None,
        };
    }
    Some((plan, id))
}

/// The column of which an expression is a cast. So it is NULL where an outer join makes that NULL.
fn cast_column(expr: &Expr) -> Option<ColumnId> {
    match &expr.kind {
        Kind::Var(id) => Some(*id),
        Kind::Cast { input, .. } => cast_column(input),
        _ => None,
    }
}

/// Whether a plan has few rows, and the same ones each time.
fn is_small(plan: &Plan) -> bool {
    let (mut operators, mut unrestricted, mut is_plain) = (0, 0, true);
    plan.visit(&mut |operator| {
        operators += 1;
        match operator {
            Plan::System(relation, _) => {
                unrestricted += i32::from(!relation.is_empty);
                is_plain &= matches!(relation.needs, Needs::Nothing | Needs::LargeObjectComments);
            }
            Plan::Filter(..) => unrestricted -= i32::from(is_lookup(operator)),
            Plan::Functions(calls, _) | Plan::ProjectSet(_, calls) => {
                let is_series = |call: &Expr| matches!(call.kind, Kind::Call { function, .. } if function.name == "generate_series");
                is_plain &= !calls.iter().any(|it| is_series(&it.call));
            }
            Plan::Values(..) | Plan::Project(..) | Plan::Join(_) | Plan::Set(_) | Plan::Aggregate(_) => {}
            _ => is_plain = false,
        }
    });
    is_plain && unrestricted == 0 && operators <= MAX_OPERATORS && !calls_volatile(plan)
}

/// `ARRAY (SELECT value FROM source)`, with new ids for its columns.
fn all_values(source: &Plan, value: &Expr, next_id: &mut u32) -> Option<Expr> {
    let mut new_id = || {
        *next_id += 1;
        ColumnId(*next_id)
    };
    let mut renamed = BTreeMap::new();
    source.visit(&mut |plan| plan.defined(&mut |id| _ = renamed.insert(*id, new_id())));
    let result = new_id();
    let mut plan = source.clone().project(vec![(result, value.clone())]);
    plan.rename_columns(&mut |id| *id = renamed.get(id).copied().unwrap_or(*id));
    let subquery = Subquery {
        query: Relation {
            plan,
            columns: vec![result],
        },
        kind: SubqueryKind::Array,
    };
    Some(Expr::new(
        Kind::Subquery(Box::new(subquery)),
        value.ty.oid.array()?,
    ))
}
