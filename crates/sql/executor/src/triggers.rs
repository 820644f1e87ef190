//! Triggers.
//!
//! ```text
//! BEFORE STATEMENT
//! for each row    BEFORE ROW ─> write ─> WHEN of AFTER ROW ─> queue
//! referential actions, which do the same with their tables
//! checks of foreign keys
//! the queue       AFTER ROW and AFTER STATEMENT, or on to the queue of the transaction
//! ```
//!
//! The scans of a statement do not see what its triggers write. A BEFORE ROW trigger sees the rows
//! before its own as written, so these are written one by one.

mod after;
mod built_in;
mod deferred;

use std::sync::Arc;

use meridian_sql_ir::catalog::{Event, Object, Table, Timing, Trigger, TriggerFunction};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::function::Volatility;
use meridian_sql_ir::logical::TransitionTables;
use meridian_sql_ir::plan::TableRules;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

pub(crate) use self::after::{AfterEvents, TransitionRows};
pub(crate) use self::built_in::FUNCTIONS;
pub(crate) use self::deferred::EventLog;
use crate::{Acting, ExecutionContext};

/// One call of a trigger's function. Its rows have only the columns that users see.
pub struct TriggerCall<'a> {
    /// The table or view.
    pub relation: &'a Arc<Object>,
    /// The trigger.
    pub trigger: &'a Trigger,
    /// The command.
    pub event: Event,
    /// OLD
    pub old: Option<Row>,
    /// NEW
    pub new: Option<Row>,
}

/// What the statements inside a trigger know about it.
#[derive(Clone, Default)]
pub(crate) struct TriggerScope {
    /// How many triggers enclose them.
    depth: i32,
    pub(crate) transition: Option<Arc<TransitionRows>>,
}

/// The triggers of one table that fire for a statement, or for a referential action.
pub(crate) struct Triggers {
    relation: Arc<Object>,
    table: Arc<Table>,
    rules: Arc<TableRules>,
    env: Acting,
    /// The positions of the triggers, each with an event, in the order of the events.
    armed: Vec<(usize, Event)>,
    /// The positions, among the visible columns, of those that SET names.
    assigned: Vec<usize>,
}

fn is_replica(env: &Env) -> bool {
    env.context.settings.text("session_replication_role") == "replica"
}

/// Whether UPDATE OF names a column that is assigned, or generated from one that is.
fn watches(trigger: &Trigger, table: &Table, rules: &TableRules, assigned: &[usize]) -> bool {
    let is_changed = |position| {
        let mut generated = rules.generated.iter().filter(|(at, _)| *at == position);
        assigned.contains(&position)
            || generated.any(|(_, value)| value.columns().iter().any(|at| assigned.contains(at)))
    };
    let mut positions = trigger.columns.iter().filter_map(|id| table.position(*id));
    trigger.columns.is_empty() || positions.any(is_changed)
}

impl Triggers {
    /// `None`: none fires. `assigned`: the positions of the columns that SET names.
    pub(crate) fn arm(
        (table, rules): (&Arc<Table>, &Arc<TableRules>),
        events: &[Event],
        assigned: &[usize],
        env: &Acting,
    ) -> Option<Arc<Self>> {
        Self::arm_if((table, rules), events, assigned, env, |_| true)
    }

    /// The same for a partition of the table that a statement names.
    pub(crate) fn arm_for_rows(
        table: (&Arc<Table>, &Arc<TableRules>),
        events: &[Event],
        assigned: &[usize],
        env: &Acting,
    ) -> Option<Arc<Self>> {
        Self::arm_if(table, events, assigned, env, |trigger| trigger.is_for_rows)
    }

    fn arm_if(
        (table, rules): (&Arc<Table>, &Arc<TableRules>),
        events: &[Event],
        assigned: &[usize],
        env: &Acting,
        is_wanted: fn(&Trigger) -> bool,
    ) -> Option<Arc<Self>> {
        let (mut armed, is_replica) = (Vec::new(), is_replica(env));
        for event in events {
            for (position, trigger) in table.triggers.iter().enumerate() {
                if trigger.events.contains(event)
                    && is_wanted(trigger)
                    && trigger.is_enabled(is_replica)
                    && (*event != Event::Update || watches(trigger, table, rules, assigned))
                {
                    armed.push((position, *event));
                }
            }
        }
        let relation = env.catalog.object(table.oid).filter(|_| !armed.is_empty())?;
        let visible = |at: &usize| {
            table
                .columns
                .iter()
                .take(*at)
                .filter(|column| !column.is_hidden)
                .count()
        };
        Some(Arc::new(Self {
            assigned: assigned.iter().map(visible).collect(),
            relation: relation.clone(),
            table: table.clone(),
            rules: rules.clone(),
            env: env.clone(),
            armed,
        }))
    }

    fn all(&self) -> impl Iterator<Item = (&Trigger, Event)> {
        let armed = self.armed.iter();
        armed.filter_map(|(position, event)| Some((self.table.triggers.get(*position)?, *event)))
    }

    /// An armed trigger, if it fires for each row at this time of this command.
    fn for_row(&self, (position, armed): (usize, Event), timing: Timing, event: Event) -> Option<&Trigger> {
        let trigger = self.table.triggers.get(position)?;
        (armed == event && trigger.is_for_rows && trigger.timing == timing).then_some(trigger)
    }

    /// The statement triggers, in the order in which they fire.
    fn for_statement(&self, timing: Timing) -> Vec<(&Trigger, Event)> {
        let is_wanted = |trigger: &Trigger| trigger.timing == timing && !trigger.is_for_rows;
        self.all().filter(|(trigger, _)| is_wanted(trigger)).collect()
    }

    /// Whether the order in which rows are written shows.
    pub(crate) fn fire_for_rows(&self) -> bool {
        self.all().any(|(trigger, _)| trigger.is_for_rows)
    }

    /// Whether one of them runs before the end of the statement.
    pub(crate) fn fire_before(&self) -> bool {
        self.all().any(|(trigger, _)| trigger.timing != Timing::After)
    }

    /// Whether one of them runs while the statement is writing.
    pub(crate) fn fire_before_rows(&self) -> bool {
        self.all()
            .any(|(trigger, _)| trigger.is_for_rows && trigger.timing != Timing::After)
    }

    /// Fires BEFORE STATEMENT, once however many parts of the statement write the table.
    pub(crate) async fn begin(&self, run: &ExecutionContext) -> SqlResult<()> {
        for (trigger, event) in self.for_statement(Timing::Before) {
            if run.after_events.begins(trigger.oid, event) && self.applies(run, trigger, None, None).await? {
                run.call_trigger(self.call(trigger, event, None, None), None, &self.env)
                    .await?;
            }
        }
        Ok(())
    }

    /// Fires BEFORE ROW or INSTEAD OF. Returns the row to write or delete, unless one of them
    /// returns NULL.
    pub(crate) async fn before_row(
        &self,
        run: &ExecutionContext,
        event: Event,
        old: Option<&[Datum]>,
        mut new: Option<Row>,
    ) -> SqlResult<Option<Row>> {
        let timing = match self.table.stands_for_view() {
            true => Timing::InsteadOf,
            false => Timing::Before,
        };
        for armed in &self.armed {
            let Some(trigger) = self.for_row(*armed, timing, event) else {
                continue;
            };
            if !self.applies(run, trigger, old, new.as_deref()).await? {
                continue;
            }
            let call = self.call(trigger, event, old, new.as_deref());
            let returned = match &trigger.function {
                TriggerFunction::BuiltIn(name) => {
                    let result = async { built_in::call(name, call, &self.assigned, &self.env) };
                    run.measured_trigger((&self.table.name, &trigger.name), result)
                        .await?
                }
                TriggerFunction::Routine(_) => run.call_trigger(call, None, &self.env).await?,
            };
            let Some(returned) = returned else {
                return Ok(None);
            };
            let slots = self.table.columns.iter().zip(new.iter_mut().flatten());
            let slots = slots.filter(|(column, _)| !column.is_hidden);
            slots.zip(returned).for_each(|((_, slot), value)| *slot = value);
        }
        Ok(new.or_else(|| old.map(|old| old.iter().take(self.table.columns.len()).cloned().collect())))
    }

    /// Evaluates WHEN.
    async fn applies(
        &self,
        run: &ExecutionContext,
        trigger: &Trigger,
        old: Option<&[Datum]>,
        new: Option<&[Datum]>,
    ) -> SqlResult<bool> {
        if trigger.condition.is_none() {
            return Ok(true);
        }
        let found = self
            .rules
            .trigger_conditions
            .iter()
            .find(|(oid, _)| *oid == trigger.oid);
        let (_, condition) = found.ok_or_else(|| SqlError::internal("WHEN of a trigger is not bound"))?;
        let width = self.table.columns.len();
        let mut both = Row::with_capacity(2 * width);
        for (row, end) in [(old, width), (new, 2 * width)] {
            both.extend(row.unwrap_or_default().iter().take(width).cloned());
            both.resize(end, Datum::Null);
        }
        Ok(run.eval_rule(condition, &both, &self.env).await?.as_bool() == Some(true))
    }

    /// A row without its hidden key, and without the values that follow those of the table.
    fn visible(&self, row: &[Datum]) -> Row {
        let mut values = Row::with_capacity(self.table.columns.len());
        self.add_visible(row, &mut values);
        values
    }

    fn add_visible(&self, row: &[Datum], values: &mut Row) {
        let all = self.table.columns.iter().zip(row);
        let visible = all.filter(|(column, _)| !column.is_hidden);
        values.extend(visible.map(|(_, value)| value.clone()));
    }

    fn call<'a>(
        &'a self,
        trigger: &'a Trigger,
        event: Event,
        old: Option<&[Datum]>,
        new: Option<&[Datum]>,
    ) -> TriggerCall<'a> {
        TriggerCall {
            relation: &self.relation,
            trigger,
            event,
            old: old.map(|row| self.visible(row)),
            new: new.map(|row| self.visible(row)),
        }
    }
}

impl ExecutionContext {
    /// Runs the function of a trigger, and returns its row.
    async fn call_trigger(
        &self,
        call: TriggerCall<'_>,
        transition: Option<Arc<TransitionRows>>,
        env: &Acting,
    ) -> SqlResult<Option<Row>> {
        let oid = match &call.trigger.function {
            TriggerFunction::BuiltIn(name) => return built_in::call(name, call, &[], env),
            TriggerFunction::Routine(oid) => *oid,
        };
        let routine = env.catalog.routine(oid);
        let routine =
            routine.ok_or_else(|| SqlError::internal("the function of a trigger does not exist"))?;
        let mut run = self.for_body(Some(call.relation.oid()))?;
        // Each statement of a volatile function takes a view of its own.
        if routine.volatility != Volatility::Volatile {
            if let Some(snapshot) = env.snapshot.as_ref().or(self.frozen.get()) {
                run.frozen = snapshot.clone().into();
            }
            run.freeze()?;
        }
        run.trigger = TriggerScope {
            depth: self.trigger.depth + 1,
            transition,
        };
        let (relation, trigger, routines) = (call.relation, call.trigger, self.session.routines.clone());
        let result = routines.call_trigger(run, env, routine, call);
        self.measured_trigger((relation.name(), &trigger.name), result)
            .await
    }

    /// The transition tables that its statement may name.
    pub fn transition_tables(&self) -> Option<&TransitionTables> {
        self.trigger.transition.as_ref().map(|rows| &rows.tables)
    }

    /// Fires the triggers of a table BEFORE or AFTER TRUNCATE.
    pub async fn fire_truncate(&self, table: Oid, timing: Timing, env: &Arc<Env>) -> SqlResult<()> {
        let Some(table) = env
            .catalog
            .table(table)
            .filter(|table| !table.triggers.is_empty())
        else {
            return Ok(());
        };
        let env = &self.acting_on(table, env);
        let (table, rules) = (
            Arc::new(table.clone()),
            Arc::new(self.session.definitions.rules(table, env)?),
        );
        let Some(triggers) = Triggers::arm((&table, &rules), &[Event::Truncate], &[], env) else {
            return Ok(());
        };
        for (trigger, event) in triggers.for_statement(timing) {
            if triggers.applies(self, trigger, None, None).await? {
                self.call_trigger(triggers.call(trigger, event, None, None), None, env)
                    .await?;
            }
        }
        Ok(())
    }
}
