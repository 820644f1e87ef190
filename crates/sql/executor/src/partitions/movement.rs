//! Row movement: an updated row that belongs to another partition is deleted and inserted.
//!
//! The row triggers of the two partitions see just that. For transition tables, and for foreign
//! keys that refer to the table that the statement names, it remains an update.

use meridian_sql_ir::catalog::Event;
use meridian_sql_ir::expr::Row;
use meridian_sql_ir::logical::PolicyStage;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use crate::write::{Results, Writer};

impl Writer<'_> {
    /// [`Self::update`] for any table. In a partitioned one, it moves the new rows that
    /// [`Self::updated_row`] has left without a locator. `changes` then has the rows as stored.
    pub(crate) async fn update_or_move(
        &mut self,
        changes: &mut Vec<(Row, Row)>,
        assigned: &[usize],
        may_wait: bool,
        results: Option<&Results<'_>>,
    ) -> SqlResult<()> {
        match self.table.is_partitioned() {
            true => Box::pin(self.update_partitions(changes, assigned, may_wait, results)).await,
            false => self.update(changes, assigned, may_wait).await,
        }
    }

    async fn update_partitions(
        &mut self,
        changes: &mut Vec<(Row, Row)>,
        assigned: &[usize],
        may_wait: bool,
        results: Option<&Results<'_>>,
    ) -> SqlResult<()> {
        let moves = Vec::from_iter(changes.iter().map(|(_, new)| self.locator(new).is_none()));
        for ((old, new), _) in changes.iter().zip(&moves).filter(|(_, moves)| **moves) {
            self.refuse_inner_references(self.home_of(old)?)?;
            self.open(self.route(new)?).await?;
        }
        // Triggers see one row after another. Otherwise all keys are given up before any is taken.
        let is_observed = self.triggers.is_some() || self.leaves().any(|leaf| leaf.triggers.is_some());
        let all = Vec::from_iter(0..changes.len());
        for run in all.chunk_by(|a, b| !(is_observed && (moves[*a] || moves[*b]))) {
            let (moving, staying): (Vec<usize>, Vec<usize>) = run.iter().partition(|at| moves[**at]);
            let deleted = self.move_out(changes, &moving).await?;
            self.update_staying(changes, &staying, assigned, may_wait).await?;
            self.move_in(changes, &deleted, results).await?;
            self.finish_moves(deleted.iter().map(|at| changes[*at].clone()).collect())?;
        }
        changes.retain(|(_, new)| self.locator(new).is_some());
        Ok(())
    }

    async fn update_staying(
        &mut self,
        changes: &[(Row, Row)],
        positions: &[usize],
        assigned: &[usize],
        may_wait: bool,
    ) -> SqlResult<()> {
        let homes = positions
            .iter()
            .map(|at| Ok((self.home_of(&changes[*at].0)?, &changes[*at])));
        for (oid, changes) in self.batches(homes.collect::<SqlResult<_>>()?, false) {
            let mut leaf = self.lend(oid)?;
            let own = Vec::from_iter(
                changes
                    .iter()
                    .map(|(old, new)| (leaf.as_own(old), leaf.as_own(new))),
            );
            leaf.update(&own, &leaf.own_positions(assigned.to_vec()), may_wait)
                .await?;
            self.put_back(leaf);
        }
        Ok(())
    }

    /// Tells foreign keys and transition tables of rows that have left their partitions. One that a
    /// trigger has kept from arriving is deleted.
    fn finish_moves(&mut self, mut moved: Vec<(Row, Row)>) -> SqlResult<()> {
        let lost = moved.extract_if(.., |(_, new)| self.locator(new).is_none());
        let lost = Vec::from_iter(lost.map(|(old, _)| old));
        self.children_of_deleted(&lost, &self.places(lost.iter()))?;
        self.children_of_updated(&moved, &self.places(moved.iter().map(|(old, _)| old)))?;
        for ((old, new), triggers) in moved.iter().zip(self.triggers.iter().cycle()) {
            triggers.capture(self.run, Event::Update, [Some(old), Some(new)])?;
        }
        Ok(())
    }

    /// Deletes old rows, and returns the positions of those that no trigger has spared.
    async fn move_out(&mut self, changes: &[(Row, Row)], positions: &[usize]) -> SqlResult<Vec<usize>> {
        let homes = positions
            .iter()
            .map(|at| Ok((self.home_of(&changes[*at].0)?, *at)));
        let mut deleted = Vec::new();
        for (oid, positions) in self.batches(homes.collect::<SqlResult<_>>()?, false) {
            let (mut leaf, mut rows) = (self.lend_to_move(oid, Event::Delete)?, Vec::new());
            for position in positions {
                let old = leaf.as_own(&changes[position].0);
                if leaf.may_delete(&old).await? {
                    rows.push(old);
                    deleted.push(position);
                }
            }
            leaf.note_exits(&rows).await?;
            leaf.delete(&rows).await?;
            leaf.set_moving(false);
            self.put_back(leaf);
        }
        Ok(deleted)
    }

    /// Inserts new rows, and replaces them by what was stored.
    async fn move_in(
        &mut self,
        changes: &mut [(Row, Row)],
        positions: &[usize],
        results: Option<&Results<'_>>,
    ) -> SqlResult<()> {
        let homes = positions.iter().map(|at| Ok((self.route(&changes[*at].1)?, *at)));
        for (oid, positions) in self.batches(homes.collect::<SqlResult<_>>()?, false) {
            let (mut leaf, mut rows) = (self.lend_to_move(oid, Event::Insert)?, Vec::new());
            for position in positions {
                let mut new = Some(leaf.as_own(&changes[position].1));
                if let Some(triggers) = leaf.before_rows() {
                    new = triggers.before_row(leaf.run, Event::Insert, None, new).await?;
                }
                if let Some(mut new) = new {
                    leaf.generate(&mut new)?;
                    if let Some(results) = results {
                        results.check_policies(PolicyStage::Update, &new, &leaf).await?;
                    }
                    changes[position].1 = leaf.as_named(&new).into_owned();
                    rows.push(new);
                }
            }
            leaf.insert_chunk(rows, None, None, &mut Results::default())
                .await?;
            leaf.set_moving(false);
            self.put_back(leaf);
        }
        Ok(())
    }

    fn lend_to_move(&mut self, oid: Oid, command: Event) -> SqlResult<Box<Self>> {
        let mut leaf = self.lend(oid)?;
        if let Some(published) = &leaf.rules.published {
            published.require_identity(&leaf.table, command)?;
        }
        leaf.set_moving(true);
        Ok(leaf)
    }

    fn set_moving(&mut self, is_moving: bool) {
        if let Some(member) = self
            .partitions
            .as_mut()
            .and_then(|partitions| partitions.member.as_mut())
        {
            member.is_moving = is_moving;
        }
    }

    /// For a foreign key to a table between the statement's and the leaf, a move may be an update
    /// or a deletion. PostgreSQL refuses that too.
    fn refuse_inner_references(&self, leaf: Oid) -> SqlResult<()> {
        let catalog = &self.env.catalog;
        let above = catalog
            .table(leaf)
            .into_iter()
            .flat_map(|leaf| catalog.ancestors(leaf));
        for inner in above.take_while(|table| table.oid != self.table.oid) {
            if catalog
                .references_to(inner.oid)
                .any(|(_, key)| key.to == inner.oid)
            {
                let what = "cannot move tuple across partitions when a non-root ancestor of the source partition is directly referenced in a foreign key";
                return Err(SqlError::no_feature(what)
                    .detail(format!(
                        "A foreign key points to ancestor \"{}\" but not the root ancestor \"{}\".",
                        inner.name, self.table.name
                    ))
                    .hint(format!(
                        "Consider defining the foreign key on table \"{}\".",
                        self.table.name
                    )));
            }
        }
        Ok(())
    }
}
