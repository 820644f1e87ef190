//! Finds everything that a DROP cascades to.

use std::collections::{BTreeMap, BTreeSet};

use meridian_sql_ir::expr::Env;
use meridian_sql_pg_catalog::dependencies::{Graph, Kind, Target};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

/// How many dependents a message lists.
const LISTED: usize = 100;

/// The targets of a DROP and their transitive dependents.
pub(super) struct Cascade<'a> {
    env: &'a Env,
    targets: &'a [Target],
    all: BTreeSet<Target>,
    /// Those that only CASCADE drops, each with the object that it depends on.
    others: Vec<(Target, Target)>,
}

impl<'a> Cascade<'a> {
    pub(super) fn of(env: &'a Env, targets: &'a [Target]) -> SqlResult<Self> {
        let mut graph = Graph::new(env);
        let mut found = Self {
            env,
            targets,
            all: BTreeSet::new(),
            others: Vec::new(),
        };
        let mut implied: BTreeSet<Target> = targets.iter().copied().collect();
        let mut wholes = BTreeMap::new();
        // Depth first from the newest dependent, so that the reverse order lists the oldest first.
        let mut pending: Vec<_> = targets
            .iter()
            .rev()
            .map(|target| (*target, *target, false))
            .collect();
        while let Some((target, needed, is_finished)) = pending.pop() {
            if is_finished {
                found.others.push((target, needed));
            }
            if !found.all.insert(target) {
                continue;
            }
            pending.push((target, needed, true));
            wholes.extend(graph.whole_of(target).map(|whole| (target, whole)));
            let mut dependents = graph.dependents(target);
            dependents.sort_by_key(|found| found.dependent.age());
            for dependency in dependents {
                // A part cannot go without its whole.
                let whole = graph
                    .whole_of(dependency.dependent)
                    .filter(|_| dependency.kind != Kind::Internal);
                let dependent = whole.unwrap_or(dependency.dependent);
                if dependency.kind != Kind::Normal {
                    implied.insert(dependent);
                }
                pending.push((dependent, target, false));
            }
        }
        if let Some((part, whole)) = wholes
            .iter()
            .find(|(_, whole)| !found.all.contains(whole) && !found.goes_with_object(**whole))
        {
            let (part, whole) = (part.describe(env), whole.describe(env));
            return Err(SqlError::new(
                state::DEPENDENT_OBJECTS_STILL_EXIST,
                format!("cannot drop {part} because {whole} requires it"),
            )
            .hint(format!("You can drop {whole} instead.")));
        }
        let others = found
            .others
            .iter()
            .filter(|(other, _)| !implied.contains(other) && !found.goes_with_object(*other));
        found.others = others.rev().copied().collect();
        Ok(found)
    }

    /// Whether it is stored in a relation that is dropped, too.
    fn goes_with_object(&self, part: Target) -> bool {
        let object = part.object(&self.env.catalog).map(Target::Object);
        object.is_some_and(|object| object != part && self.all.contains(&object))
    }

    /// The notice about what CASCADE drops, or the error of RESTRICT.
    pub(super) fn report(&self, cascade: bool) -> SqlResult<Option<SqlError>> {
        let count = self.others.len();
        let line = |(other, needed): &(Target, Target)| match cascade {
            true => format!("drop cascades to {}", other.describe(self.env)),
            false => format!(
                "{} depends on {}",
                other.describe(self.env),
                needed.describe(self.env)
            ),
        };
        let mut lines: Vec<String> = self.others.iter().take(LISTED).map(line).collect();
        if count > LISTED {
            lines.push(format!("and {} other objects", count - LISTED));
        }
        let lines = lines.join("\n");
        let what = match (count, cascade, self.targets) {
            (0, ..) => return Ok(None),
            (1, true, _) => return Ok(Some(SqlError::new("00000", lines))),
            (_, true, _) => {
                return Ok(Some(
                    SqlError::new("00000", format!("drop cascades to {count} other objects")).detail(lines),
                ));
            }
            (_, false, [one]) => format!(
                "cannot drop {} because other objects depend on it",
                one.describe(self.env)
            ),
            (_, false, _) => "cannot drop desired object(s) because other objects depend on them".to_owned(),
        };
        Err(SqlError::new(state::DEPENDENT_OBJECTS_STILL_EXIST, what)
            .detail(lines)
            .hint("Use DROP ... CASCADE to drop the dependent objects too."))
    }

    /// What is to be removed. A table that loses its primary key is rewritten, and must still be
    /// readable then: so expressions go first, and columns and their types last.
    pub(super) fn in_order(&self) -> impl Iterator<Item = Target> + use<> {
        let holds_rows = |oid| {
            self.env
                .catalog
                .index(oid)
                .is_some_and(|(table, index)| table.primary() == Some(index))
        };
        let phase = |target| match target {
            Target::Index(oid) if holds_rows(oid) => 1,
            Target::Column(..) => 2,
            Target::Object(_) => 3,
            Target::Default(..)
            | Target::Constraint(..)
            | Target::Trigger(..)
            | Target::Policy(..)
            | Target::Published(..)
            | Target::Index(_)
            | Target::Query(_)
            | Target::Extension(_) => 0,
        };
        let own = self
            .all
            .iter()
            .copied()
            .filter(|target| !self.goes_with_object(*target));
        let ordered: BTreeSet<_> = own.map(|target| (phase(target), target)).collect();
        ordered.into_iter().map(|(_, target)| target)
    }
}
