//! Lowers a system relation with conditions on its keys.

use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::logical::ColumnId;
use meridian_sql_ir::plan::{HashLookup, KeyTest, Plan, SystemLookup, SystemScan};
use meridian_sql_ir::system::Relation;
use meridian_sql_types::SqlResult;

use super::expr::cache_key;
use super::{Lowered, Lowering};
use crate::system_keys;

impl Lowering<'_> {
    /// Takes the condition that a lookup serves. Also returns whether that is correlated.
    pub(super) fn system(
        &mut self,
        relation: &'static Relation,
        columns: Vec<ColumnId>,
        conditions: &mut Vec<Expr>,
    ) -> SqlResult<(Lowered, bool)> {
        let has_large_objects = system_keys::wants_large_objects(relation, &columns, conditions);
        let scan = |lookup| {
            Plan::System(SystemScan {
                relation,
                lookup,
                has_large_objects,
            })
        };
        let best = system_keys::best(relation, &columns, &Vec::from_iter(&*conditions));
        let Some(best) = best.filter(|_| self.estimator.is_optimizing) else {
            return Ok((Lowered::new(scan(None), columns), false));
        };
        let (key, test, mut value) = (best.key, best.test, best.value.clone());
        if matches!(test, KeyTest::Equal | KeyTest::Any) {
            let served = best.condition;
            conditions.remove(served);
        }
        let ((), depends_on) = self.tracked(|this| this.expr(&mut value, &[]))?;
        let is_hashable = depends_on.is_some() && test == KeyTest::Equal && !value.can_wait();
        let position = relation.keys.get(key).and_then(|key| relation.position(key));
        let column = position.and_then(|at| Some(Expr::column(at, relation.columns.get(at)?.1)));
        let values = vec![value.clone()];
        let mut plan = scan(Some(Box::new(SystemLookup { key, test, value })));
        if let Some(column) = column.filter(|_| is_hashable) {
            // For many runs, computing all rows once is cheaper.
            plan = Plan::HashLookup(Box::new(HashLookup {
                input: scan(None),
                keys: vec![column],
                values,
                indexed: Some(plan),
                cache: cache_key(None),
            }));
        }
        Ok((Lowered::new(plan, columns), depends_on.is_some()))
    }
}
