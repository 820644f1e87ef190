//! Applies a publisher's updates and deletes to the leaves of a partitioned table.
//!
//! Only a row that moves connects two leaves. So the changes between such rows are grouped by leaf.
//! If the replica identity lacks a column of the partition key, a row is sought in each leaf.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::expr::{Env, eval_all};
use meridian_sql_types::{Datum, Oid, SqlResult};

use super::{Outcome, Replica, RowChange, Tuple};
use crate::partitions::Layout;
use crate::{ExecutionContext, Router};

/// What the replica of a partitioned table needs for those of its leaves.
pub(super) struct Tree {
    /// That of the subscription, since each leaf may have another owner.
    pub(super) env: Arc<Env>,
    /// As for [`Replica::new`].
    pub(super) columns: Vec<(usize, bool)>,
    pub(super) is_full: bool,
}

/// One call of [`Replica::apply`].
struct Routing<'a> {
    root: &'a Replica,
    tree: &'a Tree,
    run: &'a ExecutionContext,
    router: Router,
    leaves: BTreeMap<Oid, Replica>,
    /// The changes that are not applied yet, by the table that takes them.
    pending: BTreeMap<Oid, Vec<RowChange>>,
}

impl Tree {
    pub(super) async fn apply(
        &self,
        root: &Replica,
        run: &ExecutionContext,
        changes: Vec<RowChange>,
    ) -> SqlResult<()> {
        let mut routing = Routing {
            root,
            tree: self,
            run,
            router: Router::new(root.table.clone(), Some(run.session.definitions)),
            leaves: BTreeMap::new(),
            pending: BTreeMap::new(),
        };
        for change in changes {
            routing.add(change).await?;
        }
        routing.flush().await
    }
}

impl<'a> Routing<'a> {
    async fn add(&mut self, change: RowChange) -> SqlResult<()> {
        let (old, new) = match &change {
            // The writer routes it, when it has its defaults.
            RowChange::Insert(_) => return self.defer(self.root.table.oid, change).await,
            RowChange::Delete(old) => (old, None),
            RowChange::Update(old, new) => (old.as_ref().unwrap_or(new), Some(new)),
        };
        // No partition could have the row, so the change is skipped.
        let Some(from) = self.home(old, true)? else {
            return Ok(());
        };
        let to = match new {
            Some(new) => self.home(new, false)?.map(|table| table.oid),
            None => Some(from.oid),
        };
        if !from.is_partitioned() && to == Some(from.oid) {
            self.open(from)?;
            return self.defer(from.oid, change).await;
        }
        self.flush().await?;
        let mut candidates = self.tree.env.catalog.leaves(from);
        // Most updates leave their rows where they are.
        candidates.sort_by_key(|leaf| Some(leaf.oid) != to);
        for leaf in candidates {
            if self.apply_alone(leaf, change.clone()).await? {
                break;
            }
        }
        Ok(())
    }

    /// The lowest table that the values of a tuple lead to. `is_old`: only its identity counts.
    fn home(&self, tuple: &Tuple, is_old: bool) -> SqlResult<Option<&'a Table>> {
        let (mut table, env) = (&*self.root.table, &self.root.env);
        let (mut row, mut known) = (vec![Datum::Null; table.columns.len()], Vec::new());
        for ((position, is_key), value) in self.tree.columns.iter().zip(tuple) {
            if let Some((slot, value)) = row.get_mut(*position).zip(value.as_ref())
                && (*is_key || self.tree.is_full || !is_old)
            {
                slot.clone_from(value);
                known.push(*position);
            }
        }
        while table.is_partitioned() {
            let key = self.router.key_of(table, env)?;
            if key
                .iter()
                .flat_map(|part| part.columns())
                .any(|at| !known.contains(&at))
            {
                break;
            }
            let values = eval_all(&key, &row, env)?;
            match env.catalog.partition_for(table, &values, &env.context)? {
                Some(partition) => table = partition,
                None => return Ok(None),
            }
        }
        Ok(Some(table))
    }

    fn open(&mut self, leaf: &Table) -> SqlResult<&Replica> {
        let Tree {
            env,
            columns,
            is_full,
        } = self.tree;
        Ok(match self.leaves.entry(leaf.oid) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(free) => {
                let (named, are_keys): (Vec<usize>, Vec<bool>) = columns.iter().copied().unzip();
                let own = Layout::new(&self.root.table, leaf).positions(&named);
                let columns = Vec::from_iter(own.into_iter().zip(are_keys));
                free.insert(Replica::new(self.run, env, leaf, &columns, *is_full)?)
            }
        })
    }

    async fn defer(&mut self, table: Oid, change: RowChange) -> SqlResult<()> {
        // An insert may be for any leaf.
        let is_ordered = self.root.has_triggers()
            || table == self.root.table.oid
            || self.pending.contains_key(&self.root.table.oid);
        if is_ordered && !self.pending.contains_key(&table) {
            self.flush().await?;
        }
        self.pending.entry(table).or_default().push(change);
        Ok(())
    }

    async fn flush(&mut self) -> SqlResult<()> {
        for (table, changes) in std::mem::take(&mut self.pending) {
            let replica = self.leaves.get(&table).unwrap_or(self.root);
            replica
                .apply_here(self.run, changes, &mut Outcome::default())
                .await?;
        }
        Ok(())
    }

    /// Returns whether the leaf has the row. As in PostgreSQL, a move is a delete and an insert.
    async fn apply_alone(&mut self, leaf: &Table, change: RowChange) -> SqlResult<bool> {
        let (root, run) = (self.root, self.run);
        let mut outcome = Outcome {
            root: Some(root),
            ..Outcome::default()
        };
        self.open(leaf)?
            .apply_here(run, vec![change], &mut outcome)
            .await?;
        Ok(outcome.is_found)
    }
}
