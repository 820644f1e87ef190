//! Passes the changes of a partitioned table on to the writers of its leaves.
//!
//! The writer of the partitioned table keeps what belongs to the statement: its triggers, and the
//! queues of checks and actions, which it lends to the writer of a leaf for each call.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_sql_ir::catalog::{Event, Table, Timing};
use meridian_sql_ir::expr::{Expr, Row};
use meridian_sql_ir::logical::OnConflict;
use meridian_sql_types::error::state;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::{Layout, Router};
use crate::table_names;
use crate::triggers::Triggers;
use crate::write::{Results, Writer};

/// The part of a writer that only a partitioned table or a partition needs.
pub(crate) struct Partitions<'r> {
    pub(super) router: Router,
    /// The writers of the leaves that the statement has reached.
    pub(super) leaves: BTreeMap<Oid, Writer<'r>>,
    /// The statement's commands, and the positions of the columns that it assigns.
    commands: (Vec<Event>, Vec<usize>),
    /// For a leaf, unless the statement names it.
    pub(crate) member: Option<Membership>,
}

/// What the writer of a leaf knows of the table that the statement names.
pub(crate) struct Membership {
    pub(crate) root: Arc<Table>,
    /// The positions of its columns to which the statement gives values.
    pub(crate) assigned: Vec<usize>,
    pub(crate) layout: Layout,
    /// Those of that table, for their transition tables.
    pub(crate) triggers: Option<Arc<Triggers>>,
    /// Whether the rows that it deletes or inserts are only moving.
    pub(crate) is_moving: bool,
}

impl Partitions<'_> {
    /// `None`: the table is in no partition tree.
    pub(crate) fn of(table: &Arc<Table>, run: &crate::ExecutionContext) -> Option<Box<Self>> {
        (table.is_partitioned() || table.partition_of.is_some()).then(|| {
            Box::new(Self {
                router: Router::new(table.clone(), Some(run.session.definitions)),
                leaves: BTreeMap::new(),
                commands: Default::default(),
                member: None,
            })
        })
    }
}

/// A call of a writer that calls those of its leaves in the same way.
type Work<'a, T = ()> = BoxFuture<'a, SqlResult<T>>;

fn missing_leaf() -> SqlError {
    SqlError::internal("a row is in no partition of its table")
}

impl<'r> Writer<'r> {
    /// Says for which commands and assigned columns the triggers of partitions fire.
    pub(crate) fn expect_commands(&mut self, events: &[Event], assigned: &[usize]) {
        if let Some(partitions) = &mut self.partitions {
            partitions.commands = (events.to_vec(), assigned.to_vec());
        }
    }

    pub(crate) fn member(&self) -> Option<&Membership> {
        self.partitions.as_ref()?.member.as_ref()
    }

    /// One of its rows as the statement's expressions and its client see it.
    pub(crate) fn as_named<'a>(&self, row: &'a [Datum]) -> Cow<'a, [Datum]> {
        match self.member() {
            Some(member) => member.layout.to_root(&self.table, row).into(),
            None => row.into(),
        }
    }

    /// The reverse.
    pub(crate) fn as_own(&self, row: &[Datum]) -> Row {
        match self.member() {
            Some(member) => member.layout.to_leaf(&self.table, row),
            None => row.to_vec(),
        }
    }

    /// Its positions of some of the statement's columns.
    pub(crate) fn own_positions(&self, named: Vec<usize>) -> Vec<usize> {
        self.member()
            .map(|member| member.layout.positions(&named))
            .unwrap_or(named)
    }

    /// Whether a row meets the partition constraint of the table.
    pub(crate) fn fits(&self, row: &[Datum]) -> SqlResult<bool> {
        (self.partitions.as_ref()).map_or(Ok(true), |partitions| partitions.router.fits(row, &self.env))
    }

    /// Refuses a new row that belongs elsewhere. One that was routed here may have met a trigger.
    #[cold]
    pub(crate) fn require_fit(&self, row: &Row) -> SqlResult<()> {
        match self.member() {
            Some(_) if self.before_rows().is_none() => Ok(()),
            _ if self.fits(row)? => Ok(()),
            Some(_)
                if self
                    .table
                    .triggers
                    .iter()
                    .any(|it| it.inherited_from.is_some() && it.timing == Timing::Before) =>
            {
                let what =
                    "moving row to another partition during a BEFORE FOR EACH ROW trigger is not supported";
                let schema = self.env.catalog.schema_name(self.table.schema);
                Err(SqlError::no_feature(what).detail(format!(
                    "Before executing trigger, the row was to be in partition \"{schema}.{}\".",
                    self.table.name
                )))
            }
            _ => Err(self.misfit(row)),
        }
    }

    /// Refuses an updated row that belongs elsewhere, where the statement cannot move it.
    #[cold]
    pub(crate) fn require_stay(&self, row: &Row) -> SqlResult<()> {
        match self.member() {
            _ if self.fits(row)? => Ok(()),
            Some(_) => Err(SqlError::no_feature("invalid ON UPDATE specification")
                .detail("The result tuple would appear in a different partition than the original tuple.")),
            None => Err(self.misfit(row)),
        }
    }

    /// Keeps a changed row of a leaf for the transition tables of the statement.
    pub(crate) fn capture_for_statement(&self, event: Event, rows: [Option<&Row>; 2]) -> SqlResult<()> {
        let member = self.member().filter(|member| !member.is_moving);
        let Some(triggers) = member.and_then(|member| member.triggers.as_ref()) else {
            return Ok(());
        };
        let [old, new] = rows.map(|row| row.map(|row| self.as_named(row)));
        triggers.capture(self.run, event, [old.as_deref(), new.as_deref()])
    }

    fn misfit(&self, row: &Row) -> SqlError {
        let what = format!(
            "new row for relation \"{}\" violates partition constraint",
            self.table.name
        );
        self.failing(state::CHECK_VIOLATION, what, row).names(table_names(
            &self.table,
            None,
            &self.env.catalog,
        ))
    }

    /// The leaf for a new row.
    pub(super) fn route(&self, row: &Row) -> SqlResult<Oid> {
        let router = &self.partitions.as_ref().ok_or_else(missing_leaf)?.router;
        match router.fits(row, &self.env)? {
            true => router.route(row, self.run, &self.env),
            false => Err(self.misfit(row)),
        }
    }

    /// The locator of a row. `None`: it stands for the missing row of an outer join.
    #[inline]
    pub(crate) fn locator<'a>(&self, row: &'a [Datum]) -> Option<&'a Bytes> {
        match row.get(self.table.locator()?)? {
            Datum::Bytea(key) => Some(key),
            _ => None,
        }
    }

    pub(super) fn home_of(&self, row: &[Datum]) -> SqlResult<Oid> {
        let leaf = self.locator(row).and_then(|key| self.env.catalog.located(key));
        leaf.map(|leaf| leaf.oid).ok_or_else(missing_leaf)
    }

    /// The writer of the leaf that has a row. [`Self::open_homes`] has made it.
    pub(crate) fn leaf_with(&self, row: &[Datum]) -> SqlResult<&Self> {
        self.leaf(self.home_of(row)?)
    }

    pub(super) fn leaf(&self, oid: Oid) -> SqlResult<&Self> {
        let found = self
            .partitions
            .as_ref()
            .and_then(|partitions| partitions.leaves.get(&oid));
        found.ok_or_else(missing_leaf)
    }

    /// The writers of its leaves so far.
    pub(crate) fn leaves(&self) -> impl Iterator<Item = &Self> {
        self.partitions
            .iter()
            .flat_map(|partitions| partitions.leaves.values())
    }

    /// Prepares a partitioned table for changing these rows.
    pub(crate) async fn open_homes(&mut self, rows: &[Row]) -> SqlResult<()> {
        if !self.table.is_partitioned() {
            return Ok(());
        }
        for row in rows {
            if self.locator(row).is_some() {
                Box::pin(self.open(self.home_of(row)?)).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn open(&mut self, oid: Oid) -> SqlResult<()> {
        let (run, root) = (self.run, &self.table);
        let Some(partitions) = self
            .partitions
            .as_mut()
            .filter(|known| !known.leaves.contains_key(&oid))
        else {
            return Ok(());
        };
        let table = Arc::new(self.env.catalog.table(oid).ok_or_else(missing_leaf)?.clone());
        let (layout, (events, assigned)) = (Layout::new(root, &table), &partitions.commands);
        let rules = run.session.definitions.rules(&table, &self.env)?;
        if let Some(published) = &rules.published {
            events
                .iter()
                .try_for_each(|command| published.require_identity(&table, *command))?;
        }
        let mut leaf = Box::pin(Writer::new(run, self.env.clone(), table, Arc::new(rules))).await?;
        // An update may move rows, and so delete and insert them.
        let all = [Event::Insert, Event::Update, Event::Delete];
        let events = if events.contains(&Event::Update) {
            &all[..]
        } else {
            events
        };
        leaf.triggers = Triggers::arm_for_rows(
            (&leaf.table, &leaf.rules),
            events,
            &layout.positions(assigned),
            &self.env,
        );
        // The plan has chosen its mode of writing without the rules that only this leaf has.
        if leaf.triggers.is_some() || leaf.rules.conditions().any(Expr::can_wait) {
            run.freeze()?;
            run.expect_later_locks();
        }
        leaf.is_row_by_row = self.is_row_by_row
            || leaf
                .rules
                .conditions()
                .any(|condition| self.env.catalog.calls_observer(condition));
        leaf.partitions.as_mut().ok_or_else(missing_leaf)?.member = Some(Membership {
            root: root.clone(),
            assigned: self.rules.assigned.clone(),
            layout,
            triggers: self.triggers.clone(),
            is_moving: false,
        });
        partitions.leaves.insert(oid, leaf);
        Ok(())
    }

    /// Takes out the writer of a leaf, with the statement's queues. [`Self::put_back`] must follow.
    pub(super) fn lend(&mut self, oid: Oid) -> SqlResult<Box<Self>> {
        let found = self
            .partitions
            .as_mut()
            .and_then(|partitions| partitions.leaves.remove(&oid));
        let mut leaf = Box::new(found.ok_or_else(missing_leaf)?);
        leaf.exchange_queues(self);
        leaf.queued = self.queued;
        Ok(leaf)
    }

    pub(super) fn put_back(&mut self, mut leaf: Box<Self>) {
        leaf.exchange_queues(self);
        self.queued = leaf.queued;
        if let Some(partitions) = &mut self.partitions {
            partitions.leaves.insert(leaf.table.oid, *leaf);
        }
    }

    /// Divides items among their leaves. If the order of writes shows, only neighbours share one.
    pub(super) fn batches<T>(&self, items: Vec<(Oid, T)>, keeps_order: bool) -> Vec<(Oid, Vec<T>)> {
        let keeps_order =
            keeps_order || self.triggers.is_some() || self.leaves().any(|leaf| leaf.triggers.is_some());
        let (mut batches, mut places) = (Vec::<(Oid, Vec<T>)>::new(), BTreeMap::<Oid, usize>::new());
        for (oid, item) in items {
            let place = places
                .get(&oid)
                .copied()
                .filter(|place| !keeps_order || place + 1 == batches.len())
                .filter(|_| !self.leaf(oid).is_ok_and(|leaf| leaf.is_row_by_row));
            match place {
                Some(place) => batches[place].1.push(item),
                None => {
                    places.insert(oid, batches.len());
                    batches.push((oid, vec![item]));
                }
            }
        }
        batches
    }

    /// [`Self::insert`] for a partitioned table.
    pub(crate) fn insert_routed<'a>(
        &'a mut self,
        rows: Vec<Row>,
        conflict: Option<&'a OnConflict>,
        results: &'a mut Results<'_>,
    ) -> Work<'a> {
        Box::pin(async move {
            let (mut routed, mut unrouted) = (Vec::with_capacity(rows.len()), Ok(()));
            for row in rows {
                crate::pace(1).await;
                // An error in an earlier row is reported first.
                match self.route(&row) {
                    Ok(oid) => routed.push((oid, (routed.len(), row))),
                    Err(error) => {
                        unrouted = Err(error);
                        break;
                    }
                }
            }
            for (oid, _) in &routed {
                self.open(*oid).await?;
            }
            let count = routed.len();
            // Programs match the rows of RETURNING with those of VALUES by their order.
            for (oid, rows) in self.batches(routed, results.returned.is_some()) {
                let mut leaf = self.lend(oid)?;
                let own = conflict
                    .map(|conflict| self.conflict_in(&leaf.table, conflict))
                    .transpose()?;
                let converted = Vec::from_iter(rows.iter().map(|(_, row)| leaf.as_own(row)));
                let inserted = leaf.insert(converted, own.as_deref(), results).await;
                inserted.inspect_err(|_| {
                    results.refused = results.refused.and_then(|at| Some(rows.get(at)?.0))
                })?;
                self.put_back(leaf);
            }
            unrouted.inspect_err(|_| results.refused = Some(count))
        })
    }

    /// ON CONFLICT with the arbiters of a leaf. Its expressions stay those of the statement.
    fn conflict_in<'c>(&self, leaf: &Table, conflict: &'c OnConflict) -> SqlResult<Cow<'c, OnConflict>> {
        let Some(arbiters) = &conflict.indexes else {
            return Ok(Cow::Borrowed(conflict));
        };
        let own = arbiters.iter().map(|position| {
            let index = self.table.indexes.get(*position)?;
            self.env.catalog.inherited_index(leaf, self.table.oid, index.oid)
        });
        let own = own.collect::<Option<Vec<_>>>();
        Ok(Cow::Owned(OnConflict {
            indexes: Some(own.ok_or_else(|| SqlError::internal("a partition lacks an arbiter index"))?),
            update: conflict.update.clone(),
        }))
    }

    /// [`Self::updated_row`] for a partitioned table. A row that has to move is checked then.
    pub(crate) async fn updated_in_leaf(
        &self,
        old: &[Datum],
        new: Row,
        results: Option<&Results<'_>>,
    ) -> SqlResult<Option<Row>> {
        let leaf = self.leaf_with(old)?;
        let Some(new) = leaf
            .triggered_row(&leaf.as_own(old), leaf.as_own(&new), results)
            .await?
        else {
            return Ok(None);
        };
        let mut named = leaf.as_named(&new).into_owned();
        if leaf.fits(&new)? {
            leaf.check_constraints(&new)?;
        } else if let Some(position) = self.table.locator() {
            named[position] = Datum::Null;
        }
        Ok(Some(named))
    }

    /// [`Self::may_delete`] for a partitioned table.
    pub(crate) fn may_delete_in_leaf<'a>(&'a self, old: &'a [Datum]) -> Work<'a, bool> {
        Box::pin(async move {
            let leaf = self.leaf_with(old)?;
            leaf.may_delete(&leaf.as_own(old)).await
        })
    }

    /// [`Self::delete`] for a partitioned table.
    pub(crate) fn delete_routed<'a>(&'a mut self, rows: &'a [Row]) -> Work<'a> {
        Box::pin(async move {
            let homes = rows.iter().map(|row| Ok((self.home_of(row)?, row)));
            for (oid, rows) in self.batches(homes.collect::<SqlResult<_>>()?, false) {
                let mut leaf = self.lend(oid)?;
                let own = Vec::from_iter(rows.into_iter().map(|row| leaf.as_own(row)));
                leaf.delete(&own).await?;
                self.put_back(leaf);
            }
            Ok(())
        })
    }

    /// [`Self::add_waiting`] for a partitioned table.
    pub(crate) fn add_waiting_in_leaves(&mut self) -> Work<'_> {
        Box::pin(async move {
            for oid in Vec::from_iter(self.leaves().map(|leaf| leaf.table.oid)) {
                let mut leaf = self.lend(oid)?;
                leaf.add_waiting().await?;
                self.put_back(leaf);
            }
            Ok(())
        })
    }
}
