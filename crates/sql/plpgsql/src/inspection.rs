//! Binds every statement of a body in the order of its text, whichever branch it is in. A `record`
//! has the columns of the last query that was assigned to it.

use std::collections::BTreeMap;

use meridian_sql_binder::{Binder, Checks, Variables};
use meridian_sql_ir::catalog::{Routine, TriggerFunction};
use meridian_sql_ir::logical::TransitionTables;
use meridian_sql_parser::ast::Statement;
use meridian_sql_parser::plpgsql::{
    Iteration, Op, Program, Scope, Slot, Source, Sql, Step, Subscript, Target,
};
use meridian_sql_types::error::state;
use meridian_sql_types::variables::{Conflict, Fields, Shape};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::body::{Parameters, compile, parameters, trigger_parameters};
use super::conversions::shape_of;

/// An error, with the line of its statement if that is known.
pub type Defect = (Option<u32>, SqlError);

/// Binds a statement of SQL, and returns its columns.
pub type Describe = fn(&Statement, &mut Binder<'_>) -> SqlResult<Fields>;

/// The warning for what only a call can check.
pub fn unchecked(what: &str) -> SqlError {
    SqlError::new(state::WARNING, format!("{what} is checked only when it runs"))
}

/// The statements that cannot be bound. A trigger function is tried with each of its triggers.
pub fn inspect(routine: &Routine, binder: &Binder<'_>, describe: Describe) -> SqlResult<Vec<Defect>> {
    let catalog = binder.catalog;
    if routine.result != Oid::TRIGGER {
        let types: Vec<Oid> = routine.parameters.iter().map(|parameter| parameter.ty).collect();
        let parameters = parameters(routine, &types, routine.result, catalog);
        return Ok(walk(routine, parameters, binder, describe, None)?
            .into_values()
            .collect());
    }
    let mut walks = Vec::new();
    for relation in catalog.possible_users([routine.oid]) {
        let triggers = relation.triggers().iter();
        for trigger in triggers.filter(|trigger| trigger.function == TriggerFunction::Routine(routine.oid)) {
            let tables = TransitionTables {
                relation: relation.clone(),
                names: [trigger.old_table.clone(), trigger.new_table.clone()],
            };
            let row = shape_of(catalog, relation.oid().row_type().into());
            walks.push(walk(
                routine,
                trigger_parameters(row),
                binder,
                describe,
                Some(&tables),
            )?);
        }
    }
    if walks.is_empty() {
        walks.push(walk(
            routine,
            trigger_parameters(Oid::RECORD.into()),
            binder,
            describe,
            None,
        )?);
    }
    // A statement that suits one of the triggers is probably in a branch for that one.
    let mut defects = Vec::new();
    for (id, defect) in walks.iter().flatten() {
        if walks.iter().all(|walk| walk.contains_key(id)) && !defects.contains(defect) {
            defects.push(defect.clone());
        }
    }
    Ok(defects)
}

fn walk(
    routine: &Routine,
    parameters: Parameters,
    binder: &Binder<'_>,
    describe: Describe,
    tables: Option<&TransitionTables>,
) -> SqlResult<BTreeMap<usize, Defect>> {
    let program = compile(routine, parameters, binder).map_err(|(error, _)| error)?;
    let mut walk = Walk {
        binder,
        describe,
        tables,
        visible: Visible {
            program: &program,
            shapes: program
                .variables
                .iter()
                .map(|variable| variable.ty.clone())
                .collect(),
            scope: Scope::default(),
        },
        line: 0,
        iterated: None,
        cursors: BTreeMap::new(),
        defects: BTreeMap::new(),
    };
    for instruction in &program.code {
        walk.line = instruction.line;
        walk.step(&instruction.op);
    }
    Ok(walk.defects)
}

struct Walk<'a> {
    binder: &'a Binder<'a>,
    describe: Describe,
    tables: Option<&'a TransitionTables>,
    visible: Visible<'a>,
    line: u32,
    /// The columns of the loop that has just begun, if they are known.
    iterated: Option<Fields>,
    cursors: BTreeMap<Slot, Option<Fields>>,
    /// By the ids of their statements.
    defects: BTreeMap<usize, Defect>,
}

impl Walk<'_> {
    fn step(&mut self, op: &Op) {
        match op {
            Op::Initialize {
                slot,
                default: Some(value),
            } => self.assign(*slot, value),
            Op::Assign { target, path, value } if path.is_empty() && target.field.is_none() => {
                self.assign(target.slot, value)
            }
            Op::Assign { path, value, .. } => {
                self.bind(value);
                path.iter().for_each(|step| self.subscripts(step));
            }
            Op::Append { otherwise: sql, .. }
            | Op::JumpUnless { condition: sql, .. }
            | Op::Perform(sql)
            | Op::Call(sql) => self.bind_all([sql]),
            Op::Return(sql) | Op::ReturnNext(sql) => self.bind_all(sql),
            Op::ReturnQuery(source) => drop(self.source(source)),
            Op::Loop(iteration) => match &**iteration {
                Iteration::Integers {
                    first, last, step, ..
                } => self.bind_all([first, last].into_iter().chain(step)),
                Iteration::Rows(query) | Iteration::Cursor { query, .. } => {
                    self.iterated = self.source(query)
                }
                Iteration::Elements { array, .. } => self.bind_all([array]),
            },
            Op::Next { targets, .. } => {
                let columns = self.iterated.take();
                self.receive(targets, columns);
            }
            Op::Execute { source, into } => {
                let columns = self.source(source);
                if let Some(into) = into {
                    self.receive(&into.targets, columns);
                }
            }
            Op::Open { cursor, query, .. } => {
                let columns = self.source(query);
                self.cursors.insert(*cursor, columns);
            }
            Op::Fetch {
                cursor,
                count,
                targets,
                ..
            } => {
                self.bind_all(count);
                self.receive(targets, self.cursors.get(cursor).cloned().flatten());
            }
            Op::Raise(raise) => self.bind_all(
                raise
                    .arguments
                    .iter()
                    .chain(raise.options.iter().map(|(_, value)| value)),
            ),
            Op::Assert { condition, message } => self.bind_all([condition].into_iter().chain(message)),
            Op::Initialize { default: None, .. }
            | Op::Jump { .. }
            | Op::CaseNotFound
            | Op::Block(_)
            | Op::Close(_)
            | Op::Diagnostics { .. }
            | Op::Reraise
            | Op::EndTransaction { .. } => {}
        }
    }

    fn subscripts(&mut self, step: &Step) {
        let Step::Subscripts(all) = step else { return };
        for subscript in all {
            match subscript {
                Subscript::Index(index) => self.bind_all([index]),
                Subscript::Slice(from, to) => self.bind_all(from.iter().chain(to)),
            }
        }
    }

    fn source(&mut self, source: &Source) -> Option<Fields> {
        match source {
            Source::Static(sql) => self.bind(sql),
            Source::Dynamic { text, parameters } => {
                self.defects
                    .insert(text.id, (Some(self.line), unchecked("dynamic SQL")));
                self.bind_all([text].into_iter().chain(parameters));
                None
            }
        }
    }

    fn bind_all<'s>(&mut self, all: impl IntoIterator<Item = &'s Sql>) {
        for sql in all {
            self.bind(sql);
        }
    }

    /// The columns of a statement, unless it has a defect.
    fn bind(&mut self, sql: &Sql) -> Option<Fields> {
        self.visible.scope = sql.scope;
        let (text, tree) = self.visible.program.sql.get(sql.id)?;
        let outer = self.binder;
        let mut binder = Binder::new(
            outer.builtins,
            outer.catalog,
            outer.context,
            &outer.search_path,
            text,
            Vec::new(),
        )
        .checking(Checks::Names);
        binder.variables = Some(&self.visible);
        binder.transition_tables = self.tables;
        let error = match (self.describe)(tree, &mut binder) {
            Ok(columns) => return Some(columns),
            Err(error) if error.code == state::FEATURE_NOT_SUPPORTED => error,
            Err(_) if binder.used_variables.iter().any(|(_, shape)| shape.is_dynamic()) => {
                unchecked("a statement with a record of unknown type")
            }
            Err(error) => error,
        };
        self.defects.insert(sql.id, (Some(self.line), error));
        None
    }

    fn assign(&mut self, slot: Slot, value: &Sql) {
        let ty = self.bind(value).and_then(|columns| Some(columns.first()?.1));
        self.reshape(slot, ty.map(|ty| shape_of(self.binder.catalog, ty)));
    }

    fn receive(&mut self, targets: &[Target], columns: Option<Fields>) {
        if let [Target { slot, field: None }] = targets {
            self.reshape(*slot, columns.map(Shape::record));
        }
    }

    fn reshape(&mut self, slot: Slot, shape: Option<Shape>) {
        if let Some(declared) = self.visible.program.variables.get(slot)
            && declared.ty.is_dynamic()
            && let Some(current) = self.visible.shapes.get_mut(slot)
        {
            let shape = shape.filter(|shape| shape.is_row() || !declared.ty.is_row());
            *current = shape.unwrap_or_else(|| declared.ty.clone());
        }
    }
}

/// The variables of a statement, without values.
struct Visible<'a> {
    program: &'a Program,
    shapes: Vec<Shape>,
    scope: Scope,
}

impl Variables for Visible<'_> {
    fn find(&self, parts: &[String]) -> Option<(usize, usize)> {
        let (slot, fields) = self.program.lookup(self.scope, parts)?;
        Some((slot, parts.len() - fields.len()))
    }

    fn numbered(&self, number: usize) -> Option<usize> {
        Some(self.find(&[format!("${number}")])?.0)
    }

    fn shape(&self, slot: usize) -> Shape {
        self.shapes.get(slot).cloned().unwrap_or_else(|| Oid::TEXT.into())
    }

    fn value(&self, _: usize) -> Datum {
        Datum::Null
    }

    /// Whether an ambiguous name is an error depends on the session that calls the routine.
    fn conflict(&self) -> Conflict {
        self.program.conflict.unwrap_or(Conflict::UseVariable)
    }
}
