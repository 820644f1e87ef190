//! Checks of foreign keys for statements that write many rows.

use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, PoisonError};

use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_types::{Oid, SqlResult};
use meridian_types::limits::MAX_TXN_READS;

use super::foreign_keys::resolve;
use super::key_types::KeyTypes;
use super::parents::CHUNK;
use super::referring::Search;
use super::sort::HashKey;
use super::{PendingCheck, Run};

/// How many referenced rows are locked one by one. A transaction has a limited number of locks.
const MAX_LOCKS: usize = MAX_TXN_READS * 4 / 5;

/// The checks of a COPY. They wait for its end, because a row may refer to a later one.
#[derive(Default)]
pub struct PostponedChecks {
    checks: Vec<PendingCheck>,
    /// COPY changes no row that it has written, so one check for each value is enough.
    seen: HashSet<(Oid, HashKey)>,
}

fn removed_values(check: &PendingCheck) -> Option<&Row> {
    match check {
        PendingCheck::Children { values, .. } | PendingCheck::Restrict { values, .. } => Some(values),
        PendingCheck::Parent { .. } | PendingCheck::Unique { .. } => None,
    }
}

impl Run {
    /// From now on, `postpone` keeps checks.
    pub fn begin_postponing(&self) {
        *self.postponed.lock().unwrap_or_else(PoisonError::into_inner) = Some(PostponedChecks::default());
    }

    /// Returns the checks that are due now.
    pub(super) fn postpone(&self, checks: Vec<PendingCheck>) -> Vec<PendingCheck> {
        let mut postponed = self.postponed.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(PostponedChecks { checks: kept, seen }) = &mut *postponed else {
            return checks;
        };
        kept.extend(checks.into_iter().filter(|check| match check {
            PendingCheck::Parent { key, values, .. } => seen.insert((*key, HashKey(values.clone()))),
            _ => true,
        }));
        Vec::new()
    }

    /// Returns the checks that were postponed.
    pub fn end_postponing(&self) -> Vec<PendingCheck> {
        let postponed = self
            .postponed
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
        postponed.map(|postponed| postponed.checks).unwrap_or_default()
    }

    /// Drops the checks of values that no row refers to, with one search for each foreign key.
    pub(super) async fn without_unreferenced(
        &self,
        mut checks: Vec<PendingCheck>,
        env: &Arc<Env>,
    ) -> SqlResult<Vec<PendingCheck>> {
        let mut gone: BTreeMap<(Oid, Oid), Vec<Row>> = BTreeMap::new();
        for check in &checks {
            if let Some(values) = removed_values(check) {
                gone.entry(check.key()).or_default().push(values.clone());
            }
        }
        for (id, gone) in gone {
            let Some((child, key, parent)) = resolve(&env.catalog, id) else {
                continue;
            };
            if gone.len() == 1 {
                continue;
            }
            let types = KeyTypes::new(child, parent, key);
            let search = Search::referenced(child, key, &types, &gone);
            let referenced = self.referenced_values(&search, env).await?;
            checks.retain(|check| {
                check.key() != id
                    || removed_values(check).is_none_or(|gone| referenced.contains(&HashKey(gone.clone())))
            });
        }
        Ok(checks)
    }

    /// If the checks refer to more rows than can be locked, reads them in batches and locks their
    /// whole index. Returns the checks that are left.
    pub(super) async fn check_in_bulk(
        &self,
        checks: Vec<PendingCheck>,
        env: &Env,
    ) -> SqlResult<Vec<PendingCheck>> {
        if checks.len() <= MAX_LOCKS {
            return Ok(checks);
        }
        let mut wanted: BTreeMap<(Oid, Oid), Vec<Row>> = BTreeMap::new();
        let mut open = HashSet::new();
        for check in &checks {
            if let PendingCheck::Parent { key, values, .. } = check
                && open.insert((*key, HashKey(values.clone())))
            {
                wanted.entry(check.key()).or_default().push(values.clone());
            }
        }
        // Small tables, which many rows refer to, keep their row locks.
        let limit = MAX_LOCKS / wanted.len().max(1);
        wanted.retain(|_, values| open.len() > MAX_LOCKS && values.len() > limit);
        for ((table, oid), values) in wanted {
            let Some(child) = env.catalog.table(table) else {
                continue;
            };
            let key = child.foreign_keys.iter().find(|key| key.oid == oid);
            let Some((key, parent)) = key.and_then(|key| Some((key, env.catalog.table(key.to)?))) else {
                continue;
            };
            self.lock_parents(parent, key).await?;
            for chunk in values.chunks(CHUNK) {
                if self
                    .first_orphan((child, parent), key, chunk, false, &env.context)
                    .await?
                    .is_none()
                {
                    for values in chunk {
                        open.remove(&(oid, HashKey(values.clone())));
                    }
                }
            }
        }
        let is_left = |check: &PendingCheck| match check {
            PendingCheck::Parent { key, values, .. } => open.contains(&(*key, HashKey(values.clone()))),
            _ => true,
        };
        Ok(checks.into_iter().filter(is_left).collect())
    }
}
