//! Row movement: an updated row that belongs to another partition is deleted and inserted.
//!
//! The row triggers of the two partitions see just that. For transition tables, and for foreign
//! keys that refer to the table that the statement names, it remains an update.

use meridian_sql_ir::catalog::Event;
use meridian_sql_ir::expr::Row;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use crate::write::{Results, Writer};

impl Writer<'_> {
    /// Moves the new rows that [`Self::updated_row`] has left without a locator, and gives them
    /// one. Removes the changes that a trigger skips.
    pub(crate) async fn move_rows(&mut self, changes: &mut Vec<(Row, Row)>) -> SqlResult<()> {
        match self.table.is_partitioned() {
            true => Box::pin(self.move_between_leaves(changes)).await,
            false => Ok(()),
        }
    }

    async fn move_between_leaves(&mut self, changes: &mut Vec<(Row, Row)>) -> SqlResult<()> {
        let mut moving = Vec::new();
        for (position, (old, new)) in changes.iter().enumerate() {
            if self.locator(new).is_none() {
                self.refuse_inner_references(self.home_of(old)?)?;
                self.open(self.route(new)?).await?;
                moving.push(position);
            }
        }
        let is_observed = self.leaves().any(|leaf| leaf.triggers.is_some());
        for positions in moving.chunks(if is_observed { 1 } else { usize::MAX }) {
            let deleted = self.move_out(changes, positions).await?;
            self.move_in(changes, deleted).await?;
        }
        let moved = Vec::from_iter(
            moving
                .iter()
                .map(|at| &changes[*at])
                .filter(|(_, new)| self.locator(new).is_some())
                .cloned(),
        );
        let places = self.places(moved.iter().map(|(old, _)| old));
        self.children_of_updated(&moved, &places)?;
        if let Some(triggers) = &self.triggers {
            for (old, new) in &moved {
                triggers.capture(self.run, Event::Update, [Some(old), Some(new)])?;
            }
        }
        changes.retain(|(_, new)| self.locator(new).is_some());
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
            leaf.delete(&rows).await?;
            leaf.set_moving(false);
            self.put_back(leaf);
        }
        Ok(deleted)
    }

    /// Inserts new rows, and replaces them by what was stored.
    async fn move_in(&mut self, changes: &mut [(Row, Row)], positions: Vec<usize>) -> SqlResult<()> {
        let homes = positions
            .into_iter()
            .map(|at| Ok((self.route(&changes[at].1)?, at)));
        for (oid, positions) in self.batches(homes.collect::<SqlResult<_>>()?, false) {
            let (mut leaf, mut rows) = (self.lend_to_move(oid, Event::Insert)?, Vec::new());
            for position in positions {
                let mut new = Some(leaf.as_own(&changes[position].1));
                if let Some(triggers) = leaf.before_rows() {
                    new = triggers.before_row(leaf.run, Event::Insert, None, new).await?;
                }
                if let Some(mut new) = new {
                    leaf.generate(&mut new)?;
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
