//! Index unions: access paths with a scan for each arm of an OR.

use meridian_sql_ir::expr::{Expr, Kind};

use super::{Path, Planner, Request};
use crate::cost;
use crate::ordering::Wanted;
use crate::properties::{conjuncts_of, is_volatile};

/// An OR with more arms is no union of scans.
const MAX_ARMS: usize = 65_536;
/// How many ORs are tried, and how many other conditions join each arm. Planning a long conjunction
/// would otherwise take quadratic time.
const MAX_CONDITIONS: usize = 100;

impl Planner<'_> {
    /// For each OR whose arms all have an index, the union of their scans.
    pub(super) fn unions(&self) -> Vec<Path> {
        let conditions = self.request.conditions.iter().enumerate();
        conditions
            .filter(|(_, condition)| matches!(condition.kind, Kind::Or(_)))
            .take(MAX_CONDITIONS)
            .filter_map(|(position, condition)| match &condition.kind {
                Kind::Or(arms) if arms.len() <= MAX_ARMS && !is_volatile(condition) => {
                    self.union(position, arms)
                }
                _ => None,
            })
            .collect()
    }

    fn union(&self, position: usize, arms: &[Expr]) -> Option<Path> {
        let request = self.request;
        let (mut union, mut is_exact) = (Path::whole(request.scan), !request.is_joining(position));
        // The other conditions may complete a key.
        let mut conditions = request.conditions.to_vec();
        conditions.retain(|condition| !matches!(condition.kind, Kind::Or(_)));
        let first_own = conditions.len().min(MAX_CONDITIONS);
        for arm in arms {
            conditions.truncate(first_own);
            conditions.extend(conjuncts_of(Some(arm)));
            let unordered = Wanted::default();
            let request = Request {
                first_joining: Some(first_own),
                ..Request::new(request.scan, &conditions, &|_| true, &unordered)
            };
            let paths = Planner::new(self.estimator, &request).paths();
            let part = paths
                .into_iter()
                .filter(|path| path.is_lookup)
                .min_by(|a, b| a.work.total_cmp(&b.work))?;
            union.scan.entries += part.scan.entries;
            union.work += part.work + part.scan.entries * f64::from(part.round_trips < 2.0) * cost::GET;
            is_exact &= part.is_exact_lookup;
            match part.scan.is_inverted() {
                true => union.scan.union.extend(part.scan.union),
                false => union.scan.union.push(part.scan),
            }
        }
        union.served.extend(is_exact.then_some(position));
        union.round_trips = 2.0;
        union.is_lookup = request.is_joining(position);
        self.order_by_primary_key(&mut union)?;
        Some(union)
    }
}
