//! Joins.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};

use super::batches::collect;
use super::{Output, Rows, Run, pause, produce};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::plan::{Join, JoinKind, TableScan};
use meridian_sql_types::{Datum, SqlResult};

/// Up to this many left rows, the right rows are looked up through an index. Beyond, reading all of
/// them once is cheaper.
const LOOKUPS: usize = 256;
/// How many lookups run at the same time.
const CONCURRENT: usize = 16;

impl Run {
    pub(crate) fn join<'a>(&'a self, join: &'a Join, env: Arc<Env>) -> Rows<'a> {
        produce(move |mut out| async move {
            if join.is_lateral {
                return self.lateral(join, env, &mut out).await;
            }
            let mut left = self.rows(&join.left, env.clone()).fuse();
            let Some(lookup) = &join.lookup else {
                return self.hash_join(join, left.boxed(), &env, &mut out).await;
            };
            let (mut first, mut held) = (Vec::<Row>::new(), self.memory.hold());
            while first.len() <= LOOKUPS
                && let Some(rows) = left.try_next().await?
            {
                held.add_rows(&rows)?;
                first.extend(rows);
            }
            if first.len() <= LOOKUPS {
                return self.look_up(join, lookup, &first, &env, &mut out).await;
            }
            let left = stream::iter([Ok(first)]).chain(left).boxed();
            self.hash_join(join, left, &env, &mut out).await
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
        let mut all = stream::iter(lookups).buffered(CONCURRENT);
        for row in left {
            let Some((right, _held)) = all.try_next().await? else {
                break;
            };
            let [left, right] = [vec![row.clone()], right].map(|rows| stream::iter([Ok(rows)]).boxed());
            self.hash_join_of(join, left, right, env, out).await?;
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

fn joined(left: &[Datum], right: &[Datum]) -> Row {
    let mut row = Vec::with_capacity(left.len() + right.len());
    row.extend_from_slice(left);
    row.extend_from_slice(right);
    row
}
