//! Referential actions: ON DELETE and ON UPDATE.
//!
//! Actions are queued, and run breadth-first at the end of the statement. So a long chain of
//! cascades needs no stack. As in PostgreSQL, each is a statement of the referencing table's owner.
//! There each row has its own. Here one serves many rows, unless triggers would show that.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::catalog::{Action, Catalog, Event, ForeignKey, Table, Timing};
use meridian_sql_ir::expr::{Expr, Row};
use meridian_sql_ir::plan::TableRules;
use meridian_sql_types::{Datum, Oid, SqlResult};

use super::checks::CHUNK_CHECKS;
use super::foreign_keys::{CheckKind, PendingCheck, positions, referenced_in, resolve, values};
use super::key_types::{KeyTypes, unpad};
use super::locks::{LAST_TURN, Place, Places, Step};
use super::referring::{Search, Source};
use super::rows::encode_value;
use super::sort::HashKey;
use super::spill::Spool;
use super::triggers::Triggers;
use super::write::Writer;
use super::{Acting, ExecutionContext, pause};

/// So many deleted rows of a statement may have actions of their own. Each needs a search.
const MAX_SINGLE_ROWS: usize = 128;

/// The actions that have yet to run.
#[derive(Default)]
pub(crate) struct Actions {
    queue: VecDeque<PendingAction>,
    /// So many of the first ones come from earlier changes than the present ones.
    earlier: usize,
    /// So many of the first ones take no further deleted rows.
    closed: usize,
    /// How many deleted rows have had actions of their own.
    single_rows: usize,
}

impl Actions {
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }
}

/// A change of the rows that refer to deleted or updated ones.
struct PendingAction {
    /// The referencing table and the foreign key.
    key: (Oid, Oid),
    is_update: bool,
    /// The referenced values that are gone, and after an update what has replaced them. A value is
    /// replaced only once in an action, so no row is changed twice by it. The place of the
    /// referenced row follows.
    values: Spool,
}

/// What a chunk of an action says about each of the values that are gone.
#[derive(Default)]
struct Changes {
    replacements: HashMap<HashKey, Row>,
    /// Empty unless the statement locks its writes.
    places: HashMap<HashKey, Place>,
}

impl Changes {
    /// Leaves only those values in the chunk.
    fn split(chunk: &mut [Row], is_update: bool, types: &KeyTypes, run: &ExecutionContext) -> Self {
        let mut changes = Self::default();
        for values in chunk {
            let place = Place::from_datum(&values.pop().unwrap_or_default());
            if is_update {
                let new = values.split_off(values.len() / 2);
                changes.replacements.insert(types.key(values.clone()), new);
            }
            if run.locking.locks_writes {
                changes.places.insert(types.key(values.clone()), place);
            }
        }
        changes
    }
}

fn kind_of(key: &ForeignKey, is_update: bool) -> Action {
    if is_update { key.on_update } else { key.on_delete }
}

/// The foreign keys that refer to a table. That of a partitioned table acts for its partitions.
fn acting_keys(catalog: &Catalog, table: Oid) -> impl Iterator<Item = (&Table, &ForeignKey)> {
    catalog
        .references_to(table)
        .filter(|(_, key)| key.inherited_from.is_none())
}

/// Whether triggers can tell in which order the ON DELETE actions of these foreign keys run.
fn shows_order(keys: &[(&Table, &ForeignKey)]) -> bool {
    let acting = || {
        keys.iter()
            .filter(|(_, key)| !matches!(key.on_delete, Action::Restrict | Action::NoAction))
    };
    acting().any(|(child, key)| {
        let event = match key.on_delete {
            Action::Cascade => Event::Delete,
            _ => Event::Update,
        };
        let mut triggers = (child.triggers.iter()).filter(|it| it.is_for_rows && it.events.contains(&event));
        triggers.any(|trigger| {
            let mut others = acting().filter(|(_, other)| other.oid != key.oid);
            others.any(|(table, _)| trigger.timing != Timing::After || table.oid == child.oid)
        })
    })
}

/// What an action does to each row that it finds.
enum Effect {
    Delete,
    /// Gives the columns at these positions the new referenced values.
    Follow(Vec<usize>),
    /// Gives them these defaults, or else NULL.
    Reset(Vec<usize>, Vec<Expr>),
}

/// A referencing table with its rules, which a chain of cascades binds only once.
type Bound = (Arc<Table>, Arc<TableRules>);

impl Writer<'_> {
    /// Queues what happens to the rows that refer to deleted ones.
    pub(crate) fn children_of_deleted(&mut self, rows: &[Row], places: &Places) -> SqlResult<()> {
        let catalog = self.env.catalog.clone();
        let is_moving = self.member().is_some_and(|member| member.is_moving);
        let keys = acting_keys(&catalog, self.table.oid);
        let mut keys = Vec::from_iter(keys.filter(|(_, key)| !is_moving || key.to == self.table.oid));
        let (is_ordered, mut first) = (shows_order(&keys), 0);
        if is_ordered {
            keys.sort_by_key(|(_, key)| key.oid);
        }
        while first < rows.len() {
            let is_single = is_ordered && self.actions.single_rows < MAX_SINGLE_ROWS;
            let end = if is_single { first + 1 } else { rows.len() };
            for (child, key) in &keys {
                let (_, positions) = referenced_in(&self.table, key, &catalog);
                let old = (first..end).map(|at| (places.at(at), values(&rows[at], &positions), Row::new()));
                self.queue(child, key, false, old)?;
            }
            if is_single {
                self.actions.closed = self.actions.queue.len();
                self.actions.single_rows += 1;
            }
            first = end;
        }
        Ok(())
    }

    /// Queues what happens to the rows that refer to updated ones.
    pub(crate) fn children_of_updated(&mut self, changes: &[(Row, Row)], places: &Places) -> SqlResult<()> {
        let catalog = self.env.catalog.clone();
        for (child, key) in acting_keys(&catalog, self.table.oid) {
            let (_, positions) = referenced_in(&self.table, key, &catalog);
            let changed = changes
                .iter()
                .enumerate()
                .map(|(at, (old, new))| (places.at(at), values(old, &positions), values(new, &positions)));
            self.queue(child, key, true, changed)?;
        }
        Ok(())
    }

    /// `rows`: the place of each written row, and its old and new referenced values.
    fn queue(
        &mut self,
        child: &Table,
        key: &ForeignKey,
        is_update: bool,
        rows: impl Iterator<Item = (Place, Row, Row)>,
    ) -> SqlResult<()> {
        let mut changed = rows
            .filter(|(_, old, new)| is_referable(old) && !(is_update && is_identical(old, new)))
            .peekable();
        if changed.peek().is_none() || !self.enforces(key) {
            return Ok(());
        }
        let (table, catalog) = (self.table.clone(), self.env.catalog.clone());
        let (named, _) = referenced_in(&table, key, &catalog);
        for (place, mut values, new) in changed {
            unpad(named, key, &mut values);
            let (kind, id) = (kind_of(key, is_update), (child.oid, key.oid));
            if !matches!(kind, Action::Restrict | Action::NoAction) {
                let place = [place.to_datum()];
                self.add_action(
                    id,
                    is_update,
                    values.iter().cloned().chain(new).chain(place).collect(),
                )?;
            }
            let check = |kind| PendingCheck::new(kind, id, values);
            match kind {
                Action::Restrict => self.checks.push(check(CheckKind::Restrict)),
                // The default may be a value that is gone, too.
                Action::NoAction | Action::SetDefault => self.checks.push(check(CheckKind::Children)),
                Action::Cascade | Action::SetNull => {
                    self.run.recheck([check(CheckKind::Children)].into_iter())
                }
            }
        }
        Ok(())
    }

    /// Adds values to a waiting action if that has the same effect, so that actions are few.
    fn add_action(&mut self, key: (Oid, Oid), is_update: bool, values: Row) -> SqlResult<()> {
        let Actions {
            queue,
            earlier,
            closed,
            ..
        } = &mut self.actions;
        let mut open = queue.iter_mut().skip(if is_update { *earlier } else { *closed });
        if let Some(action) = open.find(|action| (action.key, action.is_update) == (key, is_update)) {
            return action.values.push(values, self.run, &self.env);
        }
        let mut spool = Spool::new(self.run);
        spool.push(values, self.run, &self.env)?;
        queue.push_back(PendingAction {
            key,
            is_update,
            values: spool,
        });
        Ok(())
    }

    /// Runs the queued actions, and those that they cause.
    pub(super) async fn run_actions(&mut self) -> SqlResult<()> {
        self.env
            .context
            .progress
            .update(|shown| shown.enter("cascading", None));
        // An action serves many rows, and precedes all AFTER triggers.
        self.run.leave_order();
        let mut bound = Vec::new();
        while let Some(action) = self.actions.queue.pop_front() {
            self.actions.earlier = self.actions.queue.len();
            self.actions.closed = self.actions.closed.saturating_sub(1);
            self.run_action(action, &mut bound).await?;
            pause().await;
        }
        Ok(())
    }

    fn bind(&self, child: &Table, owner: &Acting, bound: &mut Vec<Bound>) -> SqlResult<Bound> {
        if let Some(known) = bound.iter().find(|(table, _)| table.oid == child.oid) {
            return Ok(known.clone());
        }
        let rules = self.run.session.definitions.rules(child, owner)?;
        let new = (Arc::new(child.clone()), Arc::new(rules));
        bound.push(new.clone());
        Ok(new)
    }

    fn effect(&self, child: &Table, key: &ForeignKey, is_update: bool, owner: &Acting) -> SqlResult<Effect> {
        let columns = match (kind_of(key, is_update), is_update) {
            (Action::Cascade, false) => return Ok(Effect::Delete),
            (Action::Cascade, true) => return Ok(Effect::Follow(positions(child, &key.columns))),
            (_, false) if !key.on_delete_columns.is_empty() => &key.on_delete_columns,
            _ => &key.columns,
        };
        let mut defaults = Vec::new();
        if kind_of(key, is_update) == Action::SetDefault {
            for column in columns.iter().filter_map(|id| child.column(*id)) {
                defaults.push(self.run.session.definitions.default(child, column, owner)?);
            }
        }
        Ok(Effect::Reset(positions(child, columns), defaults))
    }

    async fn run_action(&mut self, action: PendingAction, bound: &mut Vec<Bound>) -> SqlResult<()> {
        let (run, env) = (self.run, self.env.clone());
        let Some((child, key, parent)) = resolve(&env.catalog, action.key) else {
            return Ok(());
        };
        let mut owner = Acting::owner(child, &env);
        let (types, effect) = (
            KeyTypes::new(child, parent, key),
            self.effect(child, key, action.is_update, &owner)?,
        );
        let (table, rules) = self.bind(child, &owner, bound)?;
        if let Some(published) = &rules.published {
            let command = effect.assigned().map_or(Event::Delete, |_| Event::Update);
            published.require_identity(child, command)?;
        }
        let large = rules.needed_columns(child, effect.assigned());
        let mut chunks = run.chunks_of(CHUNK_CHECKS, action.values.rows(), &env);
        let (mut writer, mut view, mut is_last) = (None, None, false);
        let exprs = || rules.conditions().chain(effect.defaults());
        if child.is_partitioned() || !child.triggers.is_empty() || exprs().any(Expr::can_wait) {
            owner.snapshot = Some(run.frozen_view()?);
        }
        let (events, assigned) = match effect.assigned() {
            Some(assigned) => ([Event::Update], assigned),
            None => ([Event::Delete], &[][..]),
        };
        let triggers = Triggers::arm((&table, &rules), &events, assigned, &owner);
        let is_row_by_row = exprs().any(|expr| env.catalog.calls_observer(expr));
        if is_row_by_row || triggers.as_deref().is_some_and(Triggers::fire_before) {
            // A routine may ask for a lock, which must not overtake those of the earlier actions.
            run.reach_turn(LAST_TURN);
        }
        let (first_lock, referring) = (run.next_wanted(), positions(child, &key.columns));
        if let Some(triggers) = &triggers {
            triggers.begin(run).await?;
        }
        // The search must not meet what routines do to the rows that it has yet to read.
        if is_row_by_row
            || child.is_partitioned()
            || triggers.as_deref().is_some_and(Triggers::fire_before_rows)
        {
            view = Some(run.frozen_view()?);
        }
        while !is_last {
            let mut old;
            (old, is_last) = chunks.next().await?;
            // A row that has got a value which a later chunk replaces must not be found again.
            if !is_last && view.is_none() && !matches!(effect, Effect::Delete) {
                view = Some(run.frozen_view()?);
            }
            let Changes { replacements, places } = Changes::split(&mut old, action.is_update, &types, run);
            let last = places.values().max().copied();
            let cause_of = |row: &Row| {
                let referenced = types.referenced(&values(row, &referring), &env.context);
                places.get(&types.key(referenced)).copied().or(last)
            };
            let search = Search::referenced(child, key, &types, &old);
            let source = Source {
                view: view.as_deref(),
                large: Some(&large),
            };
            let (mut found, mut is_found) = (run.chunks(run.referring(&search, source, &env), &env), false);
            while !is_found {
                let mut rows;
                (rows, is_found) = found.next().await?;
                if rows.is_empty() {
                    break;
                }
                let writer = match &mut writer {
                    Some(writer) => writer,
                    None => {
                        let mut new = Writer::new(run, owner.clone(), table.clone(), rules.clone()).await?;
                        new.is_row_by_row = is_row_by_row;
                        new.expect_commands(&events, assigned);
                        new.exchange_queues(self);
                        new.triggers.clone_from(&triggers);
                        writer.insert(new)
                    }
                };
                let causes = writer.place_children(&mut rows, cause_of)?;
                writer
                    .act(&effect, rows, (&types, &replacements), !(is_last && is_found))
                    .await?;
                // The other locks of a row follow its own.
                let mut cause = causes.values().min().copied().unwrap_or_default();
                run.hold_back(first_lock, |lock| {
                    cause = causes.get(&lock.key.0).copied().unwrap_or(cause);
                    (cause, Step::Action(key.oid))
                });
                pause().await;
            }
        }
        if let Some(mut writer) = writer {
            writer.add_waiting().await?;
            writer.exchange_queues(self);
        }
        match triggers {
            Some(triggers) => triggers.end(run).await,
            None => Ok(()),
        }
    }

    /// Puts the rows that an action has found in the order of the rows that they refer to, and
    /// returns the places of those by the keys of these.
    fn place_children(
        &mut self,
        rows: &mut [Row],
        cause_of: impl Fn(&Row) -> Option<Place>,
    ) -> SqlResult<BTreeMap<Bytes, Place>> {
        let mut causes = BTreeMap::new();
        if self.run.locking.locks_writes {
            self.placed.clear();
            rows.sort_by_cached_key(&cause_of);
            for row in &*rows {
                let (key, cause) = (self.key(row)?, cause_of(row).unwrap_or_default());
                let place = self.run.turns.caused_by(cause, self.table.oid);
                self.placed.insert(key.clone(), place);
                causes.insert(key, cause);
            }
        }
        Ok(causes)
    }

    /// The writers of a statement's actions take turns in adding to its queues.
    pub(crate) fn exchange_queues(&mut self, other: &mut Writer<'_>) {
        std::mem::swap(&mut self.checks, &mut other.checks);
        std::mem::swap(&mut self.actions, &mut other.actions);
    }

    async fn act(
        &mut self,
        effect: &Effect,
        rows: Vec<Row>,
        (types, replacements): (&KeyTypes, &HashMap<HashKey, Row>),
        may_wait: bool,
    ) -> SqlResult<()> {
        self.open_homes(&rows).await?;
        let Some(assigned) = effect.assigned() else {
            return self.delete_unspared(rows).await.map(drop);
        };
        let (context, mut changes) = (&self.env.context.clone(), Vec::with_capacity(rows.len()));
        for row in rows {
            let mut new = vec![Datum::Null; assigned.len()];
            if let Effect::Reset(_, defaults) = effect {
                for (value, default) in new.iter_mut().zip(defaults) {
                    *value = self.run.eval_stored(default, &row, &self.env).await?;
                }
            } else {
                let old = types.referenced(&values(&row, assigned), context);
                let Some(replacement) = replacements.get(&types.key(old)) else {
                    continue;
                };
                new = types.referring(replacement, context)?;
            }
            changes.extend(self.assign(row, assigned, new).await?);
            if self.fires_before_rows() || self.is_row_by_row {
                Box::pin(self.update_or_move(&mut std::mem::take(&mut changes), assigned, false, None))
                    .await?;
            }
        }
        self.update_or_move(&mut changes, assigned, may_wait, None).await
    }

    /// A row before and after it gets these values. `None`: a trigger skips it.
    async fn assign(&self, old: Row, positions: &[usize], values: Row) -> SqlResult<Option<(Row, Row)>> {
        let mut new = old.clone();
        for (position, value) in positions.iter().zip(values) {
            if let Some(slot) = new.get_mut(*position) {
                *slot = value;
            }
        }
        Ok(self.updated_row(&old, new, None).await?.map(|new| (old, new)))
    }
}

impl Effect {
    fn defaults(&self) -> &[Expr] {
        match self {
            Self::Reset(_, defaults) => defaults,
            Self::Delete | Self::Follow(_) => &[],
        }
    }

    /// The positions of the columns that get values. `None`: the rows are deleted.
    fn assigned(&self) -> Option<&[usize]> {
        match self {
            Self::Delete => None,
            Self::Follow(positions) | Self::Reset(positions, _) => Some(positions),
        }
    }
}

fn is_referable(values: &[Datum]) -> bool {
    !values.iter().any(Datum::is_null)
}

/// Stricter than equality: a change from 1.0 to 1.00 cascades.
pub(crate) fn is_identical(old: &[Datum], new: &[Datum]) -> bool {
    old.iter().zip(new).all(|pair| match pair {
        (Datum::Null, Datum::Null) => true,
        (Datum::Bool(old), Datum::Bool(new)) => old == new,
        (Datum::Int2(old), Datum::Int2(new)) => old == new,
        (Datum::Int4(old), Datum::Int4(new)) | (Datum::Date(old), Datum::Date(new)) => old == new,
        (Datum::Int8(old), Datum::Int8(new))
        | (Datum::Timestamp(old), Datum::Timestamp(new))
        | (Datum::TimestampTz(old), Datum::TimestampTz(new)) => old == new,
        (Datum::Text(old), Datum::Text(new)) => old == new,
        (Datum::Bytea(old), Datum::Bytea(new)) => old == new,
        (Datum::Uuid(old), Datum::Uuid(new)) => old == new,
        (old, new) => encode_value(old) == encode_value(new),
    })
}
