//! Starts a join with its method.

use std::sync::Arc;

use futures::TryStreamExt;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::plan::Join;
use meridian_sql_types::SqlResult;

use crate::lookup_join::NestedLoop;
use crate::{ExecutionContext, Output, Rows, produce};

impl ExecutionContext {
    /// `columns`: those of its rows that are returned; `None`: all.
    pub(crate) fn join<'a>(&'a self, join: &'a Join, columns: Option<Vec<usize>>, env: Arc<Env>) -> Rows<'a> {
        produce(move |mut out| async move {
            match &join.lookup {
                _ if join.is_lateral => self.lateral(join, columns, &env, &mut out).await,
                Some(lookup) => self.lookup_join(join, lookup, columns, &env, &mut out).await,
                None => {
                    self.hash_join(join, columns, self.rows(&join.left, env.clone()), &env, &mut out)
                        .await
                }
            }
        })
    }

    /// A nested loop: runs the right input for each left row.
    async fn lateral(
        &self,
        join: &Join,
        columns: Option<Vec<usize>>,
        env: &Arc<Env>,
        out: &mut Output,
    ) -> SqlResult<()> {
        let (mut left, mut nested) = (
            self.rows(&join.left, env.clone()),
            NestedLoop::new(self, join, columns, env),
        );
        while let Some(batch) = left.try_next().await? {
            self.prefetch(&join.right, &batch, env).await?;
            for row in &batch {
                nested.one(&join.right, row, out).await?;
            }
        }
        Ok(())
    }
}
