//! Joins.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};

use super::batches::{Batch, collect};
use super::eval::is_plain;
use super::sort::HashKey;
use super::{Output, Rows, Run, pause, produce};
use meridian_sql_ir::expr::{Env, Expr, Row};
use meridian_sql_ir::plan::{Join, JoinKind, TableScan};
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::{Datum, SqlResult};

/// Up to this many left rows, the right rows are looked up through an index. Beyond, reading all of
/// them once is cheaper.
const LOOKUPS: usize = 256;
/// How many pairs of rows are compared before other tasks may run.
const PAIRS: usize = 1_000;
/// How many lookups run at the same time.
const CONCURRENT: usize = 16;

impl Run {
    pub(crate) fn join<'a>(&'a self, join: &'a Join, env: Arc<Env>) -> Rows<'a> {
        produce(move |mut out| async move {
            if join.is_lateral {
                return self.lateral(join, env, &mut out).await;
            }
            let mut left = self.rows(&join.left, env.clone()).fuse();
            let mut first: Vec<Row> = Vec::new();
            let (mut held, mut batch) = (self.memory.hold(), self.batch());
            let keeps_right = matches!(join.kind, JoinKind::Right | JoinKind::Full);
            let few = if join.lookup.is_some() { LOOKUPS } else { 0 };
            while first.len() <= few
                && let Some(rows) = left.try_next().await?
            {
                held.add_rows(&rows)?;
                first.extend(rows);
            }
            match &join.lookup {
                Some(lookup) if first.len() <= few => {
                    return self.look_up(join, lookup, &first, &env, &mut out).await;
                }
                None if first.is_empty() && !keeps_right => return Ok(()),
                _ => {}
            }
            let right = self.all_rows(&join.right, env.clone(), &mut held).await?;
            if right.is_empty() && matches!(join.kind, JoinKind::Inner | JoinKind::Right) {
                return Ok(());
            }
            let mut table = BuildSide::new(self, join, right, &env, &mut held)?;
            table.probe(&first, &env, &mut batch, &mut out).await?;
            while let Some(rows) = left.try_next().await? {
                table.probe(&rows, &env, &mut batch, &mut out).await?;
                pause().await;
            }
            if keeps_right {
                let nulls = vec![Datum::Null; join.left_width];
                for (row, is_matched) in table.rows.iter().zip(&table.matched) {
                    if !is_matched {
                        batch.add(joined(&nulls, row), &mut out).await?;
                    }
                }
            }
            batch.send(&mut out).await
        })
    }

    /// Finds the right rows for each left row through an index.
    async fn look_up(
        &self,
        join: &Join,
        lookup: &TableScan,
        left: &[Row],
        env: &Arc<Env>,
        out: &mut Output,
    ) -> SqlResult<()> {
        let mut lookups = Vec::new();
        for row in left {
            let found = self.scan(lookup, Arc::new(env.inside(Arc::new(row.clone()))), false);
            let (found, mut held) = (self.measured(lookup, found), self.memory.hold());
            lookups.push(async move { collect(found, &mut held).await.map(|rows| (rows, held)) });
        }
        let (mut all, mut batch) = (stream::iter(lookups).buffered(CONCURRENT), self.batch());
        for row in left {
            let Some((right, mut held)) = all.try_next().await? else {
                break;
            };
            let mut table = BuildSide::new(self, join, right, env, &mut held)?;
            table
                .probe(std::slice::from_ref(row), env, &mut batch, out)
                .await?;
        }
        Ok(())
    }

    /// Runs the right input for each left row.
    async fn lateral(&self, join: &Join, env: Arc<Env>, out: &mut Output) -> SqlResult<()> {
        let mut left = self.rows(&join.left, env.clone());
        while let Some(batch) = left.try_next().await? {
            for row in batch {
                let inside = Arc::new(env.inside(Arc::new(row.clone())));
                let mut right = self.rows(&join.right, inside);
                let mut is_alone = true;
                while let Some(batch) = right.try_next().await? {
                    let mut both = Vec::new();
                    for other in batch {
                        let candidate = joined(&row, &other);
                        match &join.condition {
                            Some(condition) if !self.holds(condition, &candidate, &env).await? => {}
                            _ => both.push(candidate),
                        }
                    }
                    is_alone &= both.is_empty();
                    match join.kind.returns_right() {
                        true => out.send(both).await,
                        false if is_alone => {}
                        false => break,
                    }
                }
                if join.kind == if is_alone { JoinKind::Anti } else { JoinKind::Semi } {
                    out.send(vec![row]).await;
                } else if is_alone && join.kind == JoinKind::Left {
                    out.send(vec![joined(&row, &vec![Datum::Null; join.right_width])])
                        .await;
                } else if is_alone {
                    pause().await;
                }
            }
        }
        Ok(())
    }
}

/// The right rows of a join, by their keys.
struct BuildSide<'a> {
    run: &'a Run,
    join: &'a Join,
    rows: Vec<Row>,
    by_key: HashMap<HashKey, Vec<usize>>,
    /// Which rows a left row has met.
    matched: Vec<bool>,
    /// How many pairs were compared.
    pairs: usize,
}

impl<'a> BuildSide<'a> {
    fn new(run: &'a Run, join: &'a Join, rows: Vec<Row>, env: &Env, held: &mut Held) -> SqlResult<Self> {
        let mut by_key: HashMap<HashKey, Vec<usize>> = HashMap::new();
        if !join.keys.is_empty() {
            for (position, row) in rows.iter().enumerate() {
                let key = key_of(join.keys.iter().map(|(_, right)| right), row, env)?;
                // NULL equals nothing.
                if !key.iter().any(Datum::is_null) {
                    held.add(size::slot::<usize>())?;
                    match by_key.entry(HashKey(key)) {
                        Entry::Occupied(positions) => positions.into_mut().push(position),
                        Entry::Vacant(positions) => {
                            let key = &positions.key().0;
                            held.add(HashKey::SLOT + size::slot::<Row>() + size::owned_row(key))?;
                            positions.insert(vec![position]);
                        }
                    }
                }
            }
        }
        let matched = vec![false; rows.len()];
        Ok(Self {
            run,
            join,
            rows,
            by_key,
            matched,
            pairs: 0,
        })
    }

    /// Sends the joined rows for these left rows. Notes which right rows were used.
    async fn probe(
        &mut self,
        left: &[Row],
        env: &Arc<Env>,
        batch: &mut Batch,
        out: &mut Output,
    ) -> SqlResult<()> {
        let join = self.join;
        let is_lazy = !join.condition.iter().all(is_plain);
        for row in left {
            // Without keys, each left row meets all right ones.
            let (all, keyed) = match join.keys.is_empty() {
                true => (0..self.rows.len(), None),
                false => {
                    let key = key_of(join.keys.iter().map(|(left, _)| left), row, env)?;
                    (0..0, self.by_key.get(&HashKey(key)))
                }
            };
            let keyed = keyed.map(Vec::as_slice).unwrap_or_default();
            let mut is_alone = true;
            for position in all.chain(keyed.iter().copied()) {
                let (Some(other), Some(is_matched)) =
                    (self.rows.get(position), self.matched.get_mut(position))
                else {
                    continue;
                };
                let both = joined(row, other);
                let holds = match &join.condition {
                    None => true,
                    Some(condition) if is_lazy => self.run.holds(condition, &both, env).await?,
                    Some(condition) => condition.holds(&both, env)?,
                };
                if holds {
                    (is_alone, *is_matched) = (false, true);
                    if !join.kind.returns_right() {
                        break;
                    }
                    if batch.push(both)? || is_lazy {
                        batch.send(out).await?;
                    }
                }
                self.pairs += 1;
                if self.pairs.is_multiple_of(PAIRS) {
                    // A LIMIT above may be content with what was found so far.
                    batch.send(out).await?;
                    pause().await;
                }
            }
            if join.kind == if is_alone { JoinKind::Anti } else { JoinKind::Semi } {
                batch.add(row.clone(), out).await?;
            }
            if is_alone && matches!(join.kind, JoinKind::Left | JoinKind::Full) {
                batch
                    .add(joined(row, &vec![Datum::Null; join.right_width]), out)
                    .await?;
            }
        }
        batch.send(out).await
    }
}

fn key_of<'a>(exprs: impl ExactSizeIterator<Item = &'a Expr>, row: &[Datum], env: &Env) -> SqlResult<Row> {
    let mut key = Vec::with_capacity(exprs.len());
    let mut scratch = env.context.memory.scratch();
    for expr in exprs {
        key.push(expr.eval_counted(row, env, &mut scratch)?);
    }
    Ok(key)
}

fn joined(left: &[Datum], right: &[Datum]) -> Row {
    let mut row = Vec::with_capacity(left.len() + right.len());
    row.extend_from_slice(left);
    row.extend_from_slice(right);
    row
}
