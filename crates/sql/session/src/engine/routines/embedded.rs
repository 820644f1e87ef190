//! A statement in the body of a routine, with its plan.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use meridian_sql_binder::{Checks, Conflict, Shape, Variables};
use meridian_sql_ir::catalog::{Basis, Catalog};
use meridian_sql_ir::expr::{Env, Expr, Fields};
use meridian_sql_ir::plan::Plan;
use meridian_sql_parser::{Options, ast};
use meridian_sql_plpgsql::{self as plpgsql, Statement as _};
use meridian_sql_types::session::{Prepared, Statement};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};
use parking_lot::Mutex;

use super::spi::Present;
use crate::engine::cursor::{limit_locked_rows, returns_locked_rows};
use crate::engine::describe::fields_of;
use crate::engine::frame::Frame;
use crate::engine::plans::{Destination, Plannable, StatementPlan, Validity, Variants};
use crate::engine::removers::note_relations;
use crate::engine::statistics::Shown;
use crate::syntax;

/// A statement of a body. It must always be run with the same names of variables.
pub(crate) struct Embedded {
    pub(in crate::engine) prepared: Arc<Prepared>,
    pub(in crate::engine) is_for_cursor: AtomicBool,
    /// If it returns locked rows, a loop needs the plan of a cursor, which also has their keys.
    pub(super) is_for_loop: AtomicBool,
    planned: Mutex<Variants<Planned>>,
}

/// A plan with all that its binding has read.
pub(super) struct Planned {
    validity: Validity,
    search_path: Arc<[Oid]>,
    pub(super) bound: Bound,
    pub(super) statement: StatementPlan,
    /// `None`: it returns no rows.
    pub(super) columns: Option<Fields>,
    /// Whether it only computes one expression, without a subquery.
    is_simple: bool,
    expression: OnceLock<Arc<plpgsql::Simple>>,
}

/// What binding a statement with variables has shown.
pub(super) struct Bound {
    /// The variable for each parameter.
    variables: Vec<(usize, Shape)>,
    pub(super) shapes: Vec<Shape>,
    returns_locked_rows: bool,
}

impl plpgsql::Statement for Embedded {
    fn new(text: Arc<str>, tree: ast::Statement) -> Self {
        let source = 0..text.len();
        let statement = syntax::statement(text, source, tree, Options::default(), None);
        Self::of(Arc::new(statement))
    }

    fn tree(&self) -> Option<&ast::Statement> {
        syntax::tree(&self.prepared.statement)
    }

    fn text(&self) -> &str {
        &self.prepared.statement.text
    }

    fn begins_with(&self, word: &str) -> bool {
        let first = syntax::source(&self.prepared.statement).get(..word.len());
        first.is_some_and(|first| first.eq_ignore_ascii_case(word))
    }

    fn used_variables(&self) -> Vec<usize> {
        let planned = self.planned.lock().find(|_| true);
        let used = planned.iter().flat_map(|planned| &planned.bound.variables);
        used.map(|(slot, _)| *slot).collect()
    }
}

impl Embedded {
    /// The statements of a stored body.
    pub(super) fn parse(text: &str, options: Options) -> SqlResult<Vec<Self>> {
        Ok(syntax::parse_with(text, options)?
            .into_iter()
            .map(Self::of)
            .collect())
    }

    pub(super) fn of(statement: Arc<Statement>) -> Self {
        Self {
            prepared: syntax::undescribed(statement),
            is_for_cursor: AtomicBool::new(false),
            is_for_loop: AtomicBool::new(false),
            planned: Mutex::default(),
        }
    }

    /// Its last plan, if the statement still means the same.
    pub(super) fn planned(&self, present: &Present, variables: &dyn Variables) -> Option<Arc<Planned>> {
        self.planned
            .lock()
            .find(|planned| planned.is_valid(&present.env, &present.search_path, variables))
    }

    /// A plan for the values of the variables, which the frame gets as its parameters.
    pub(super) fn plan_for(&self, frame: &mut Frame, variables: &dyn Variables) -> Option<Arc<Planned>> {
        self.planned.lock().find(|planned| {
            if !planned.is_current(frame, variables) {
                return false;
            }
            Arc::make_mut(&mut frame.env).params = planned.bound.values(variables);
            planned.statement.parameters.hold(&frame.env)
        })
    }

    /// Makes a plan, and caches it.
    pub(super) async fn plan(
        &self,
        mut frame: Frame,
        body: Plannable<'_>,
        variables: &dyn Variables,
        first: &Catalog,
    ) -> SqlResult<Arc<Planned>> {
        let catalog = frame.env.catalog.clone();
        let planning = Box::pin(async {
            let bound = capture(&mut frame, body, variables, first)?;
            let needs_keys = bound.returns_locked_rows && self.is_for_loop.load(Ordering::Relaxed);
            let to = match needs_keys || self.is_for_cursor.load(Ordering::Relaxed) {
                true => Destination::RoutineCursor,
                false => Destination::Routine,
            };
            SqlResult::Ok((bound, frame.plan(self.text(), body, to).await?))
        });
        let (planned, basis) = Basis::of(&catalog, planning).await;
        let (bound, statement) = planned?;
        let is_query = matches!(body, Plannable::Dml(ast::Dml::Query(_)));
        let context = &frame.env.context;
        let planned = Arc::new(Planned {
            validity: Validity::new(basis, context),
            search_path: frame.search_path.clone(),
            columns: (is_query || !statement.columns.is_empty()).then(|| fields_of(&statement.columns)),
            is_simple: matches!(statement.properties.shown, Shown::Nothing)
                && statement.parameters.is_generic()
                && only_value(&statement.plan).is_some_and(|value| !value.has_subplan()),
            expression: OnceLock::new(),
            bound,
            statement,
        });
        let bytes = planned.statement.properties.bytes;
        let is_current = |known: &Planned| known.is_current(&frame, variables);
        self.planned
            .lock()
            .add(planned.clone(), bytes, context, is_current);
        Ok(planned)
    }
}

impl Planned {
    fn is_valid(&self, env: &Env, search_path: &[Oid], variables: &dyn Variables) -> bool {
        let mut used = self.bound.variables.iter();
        self.validity.holds(&env.catalog, &env.context)
            && *self.search_path == *search_path
            && used.all(|(slot, shape)| variables.shape(*slot) == *shape)
    }

    /// Whether it can serve the frame's statement with some values of the variables.
    fn is_current(&self, frame: &Frame, variables: &dyn Variables) -> bool {
        !self.statement.parameters.is_custom()
            && self.is_valid(&frame.env, &frame.search_path, variables)
            && self.statement.assumptions.hold(frame)
    }

    /// See [`Validity::ignores_temporary_objects`].
    pub(super) fn ignores_temporary_objects(&self, env: &Env) -> bool {
        (self.validity).ignores_temporary_objects(&self.statement.properties, &env.catalog, &env.context)
    }

    /// The expression that is all that it computes, if that needs no executor.
    pub(super) fn simple(&self) -> Option<&Expr> {
        let needs_run = self.expression()?.can_wait || !self.statement.properties.implied_reads.is_empty();
        only_value(&self.statement.plan).filter(|_| !needs_run)
    }

    /// The expression that is all that it computes, over the row of all variables.
    pub(super) fn expression(&self) -> Option<&Arc<plpgsql::Simple>> {
        let value = only_value(&self.statement.plan).filter(|_| self.is_simple)?;
        let [shape] = self.bound.shapes.as_slice() else {
            return None;
        };
        Some(self.expression.get_or_init(|| {
            let slots = self.bound.variables.iter().map(|(slot, _)| *slot).collect();
            Arc::new(plpgsql::Simple::new(value.clone(), shape.clone(), slots))
        }))
    }
}

impl Bound {
    /// The values of the parameters, given those of all variables.
    pub(super) fn among(&self, all: &[Datum]) -> Arc<[Datum]> {
        let slots = self.variables.iter().map(|(slot, _)| *slot);
        slots
            .map(|slot| all.get(slot).cloned().unwrap_or_default())
            .collect()
    }

    /// The values of the parameters.
    pub(super) fn values(&self, variables: &dyn Variables) -> Arc<[Datum]> {
        self.variables
            .iter()
            .map(|(slot, _)| variables.value(*slot))
            .collect()
    }
}

fn only_value(plan: &Plan) -> Option<&Expr> {
    let values = match plan {
        Plan::Values(rows) if rows.len() == 1 => rows.first()?,
        Plan::Project(input, values) if matches!(&**input, Plan::Values(rows) if matches!(rows.as_slice(), [row] if row.is_empty())) => {
            values
        }
        _ => return None,
    };
    values.first().filter(|_| values.len() == 1)
}

/// Gives a frame the variables that a statement uses, and their values as its parameters. The
/// optimizer reads those, so they must be known before the frame binds the statement itself.
/// `first`: the catalog with which the call began.
pub(super) fn capture(
    frame: &mut Frame,
    body: Plannable<'_>,
    variables: &dyn Variables,
    first: &Catalog,
) -> SqlResult<Bound> {
    let recorder = Recorder {
        variables,
        names: Mutex::default(),
        numbers: Mutex::default(),
    };
    let mut binder = frame
        .binder(&frame.prepared.statement.text)
        .checking(Checks::Names);
    binder.variables = Some(&recorder);
    let query = body.bind(&mut binder);
    let mut query = query.inspect_err(|_| note_relations(&frame.run, &frame.env, body, &binder.uses))?;
    limit_locked_rows(&mut query);
    let bound = Bound {
        returns_locked_rows: returns_locked_rows(&query.plan),
        shapes: query
            .columns
            .iter()
            .map(|column| binder.shape_of(column))
            .collect(),
        variables: std::mem::take(&mut binder.used_variables),
    };
    let shapes = bound.variables.iter().map(|(_, shape)| shape);
    require_same_fields(first, &frame.env.catalog, shapes, "using a variable")?;
    drop(binder);
    let names = std::mem::take(&mut *recorder.names.lock());
    let numbers = std::mem::take(&mut *recorder.numbers.lock());
    let slots = names.values().map(|(slot, _)| slot).chain(numbers.values());
    frame.variables = Some(Arc::new(Captured {
        shapes: slots.map(|slot| (*slot, variables.shape(*slot))).collect(),
        conflict: variables.conflict(),
        names,
        numbers,
    }));
    Arc::make_mut(&mut frame.env).params = bound.values(variables);
    Ok(bound)
}

/// Stored rows are rewritten when their type gets other fields, but the values of a call are not.
pub(super) fn require_same_fields<'s>(
    first: &Catalog,
    now: &Catalog,
    shapes: impl IntoIterator<Item = &'s Shape>,
    action: &str,
) -> SqlResult<()> {
    let types = shapes.into_iter().flat_map(|shape| {
        let fields = shape.fields.iter().flat_map(|fields| fields.iter());
        fields.map(|(_, ty)| ty.oid).chain([shape.ty.oid])
    });
    now.reshaped_since(first, types).map_or(Ok(()), |ty| {
        let name = first.type_name(ty).map_or("", |(_, name)| name);
        Err(SqlError::unsupported(format!(
            "{action} after its type {name} has changed"
        )))
    })
}

/// Notes what a binder asks about variables.
struct Recorder<'v> {
    variables: &'v dyn Variables,
    names: Mutex<BTreeMap<Vec<String>, (usize, usize)>>,
    numbers: Mutex<BTreeMap<usize, usize>>,
}

impl Variables for Recorder<'_> {
    fn find(&self, parts: &[String]) -> Option<(usize, usize)> {
        let found = self.variables.find(parts)?;
        self.names.lock().insert(parts.to_vec(), found);
        Some(found)
    }

    fn numbered(&self, number: usize) -> Option<usize> {
        let slot = self.variables.numbered(number)?;
        self.numbers.lock().insert(number, slot);
        Some(slot)
    }

    fn shape(&self, slot: usize) -> Shape {
        self.variables.shape(slot)
    }

    fn value(&self, slot: usize) -> Datum {
        self.variables.value(slot)
    }

    fn conflict(&self) -> Conflict {
        self.variables.conflict()
    }
}

/// The answers that were noted, for binding the same statement again.
pub(in crate::engine) struct Captured {
    names: BTreeMap<Vec<String>, (usize, usize)>,
    numbers: BTreeMap<usize, usize>,
    shapes: BTreeMap<usize, Shape>,
    conflict: Conflict,
}

impl Variables for Captured {
    fn find(&self, parts: &[String]) -> Option<(usize, usize)> {
        self.names.get(parts).copied()
    }

    fn numbered(&self, number: usize) -> Option<usize> {
        self.numbers.get(&number).copied()
    }

    fn shape(&self, slot: usize) -> Shape {
        self.shapes
            .get(&slot)
            .cloned()
            .unwrap_or_else(|| Type::from(Oid::TEXT).into())
    }

    /// The frame has the values.
    fn value(&self, _: usize) -> Datum {
        Datum::Null
    }

    fn conflict(&self) -> Conflict {
        self.conflict
    }
}
