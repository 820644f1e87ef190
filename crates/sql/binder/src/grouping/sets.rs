//! The GROUP BY clause, as a list of grouping sets.

use std::collections::BTreeSet;

use meridian_sql_parser::ast;
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use crate::select_list::Item;
use crate::{Binder, Clause};

const MAX_SETS: usize = 4_096;
const MAX_CUBE_ELEMENTS: usize = 12;

/// Positions in [`GroupBy::keys`].
pub(super) type GroupingSet = BTreeSet<usize>;

/// A GROUP BY clause.
pub(crate) struct GroupBy {
    /// Items of the select list. Two equal items are two keys, which a set can have separately.
    pub(super) keys: Vec<usize>,
    pub(super) sets: Vec<GroupingSet>,
}

impl GroupBy {
    /// One group of all rows.
    pub(crate) fn whole_input() -> Self {
        Self {
            keys: Vec::new(),
            sets: vec![GroupingSet::new()],
        }
    }
}

impl Binder<'_> {
    pub(crate) fn group_by(
        &mut self,
        elements: &[ast::GroupingElement],
        is_distinct: bool,
        items: &mut Vec<Item>,
    ) -> SqlResult<Option<GroupBy>> {
        if elements.is_empty() {
            return Ok(None);
        }
        let GroupBy { mut keys, mut sets } = GroupBy::whole_input();
        for element in elements {
            let factor = self.grouping_sets(element, &mut keys, items)?;
            check_count(sets.len() * factor.len())?;
            sets = sets
                .iter()
                .flat_map(|set| factor.iter().map(move |other| set | other))
                .collect();
        }
        if is_distinct {
            let mut known = BTreeSet::new();
            sets.retain(|set| known.insert(set.clone()));
        }
        Ok(Some(GroupBy { keys, sets }))
    }

    fn grouping_sets(
        &mut self,
        element: &ast::GroupingElement,
        keys: &mut Vec<usize>,
        items: &mut Vec<Item>,
    ) -> SqlResult<Vec<GroupingSet>> {
        let mut sets = vec![GroupingSet::new()];
        match element {
            ast::GroupingElement::Empty => {}
            ast::GroupingElement::Expr(expr) => sets = vec![self.grouping_keys(expr, keys, items)?],
            ast::GroupingElement::Rollup(parts) => {
                check_count(parts.len() + 1)?;
                let mut prefix = GroupingSet::new();
                for part in parts {
                    prefix.extend(self.grouping_keys(part, keys, items)?);
                    sets.push(prefix.clone());
                }
                sets.reverse();
            }
            ast::GroupingElement::Cube(parts) => {
                if parts.len() > MAX_CUBE_ELEMENTS {
                    let what = format!("CUBE is limited to {MAX_CUBE_ELEMENTS} elements");
                    return Err(SqlError::new(state::TOO_MANY_COLUMNS, what));
                }
                for part in parts {
                    let part = self.grouping_keys(part, keys, items)?;
                    sets = sets.into_iter().flat_map(|set| [&set | &part, set]).collect();
                }
            }
            ast::GroupingElement::Sets(elements) => {
                sets.clear();
                for element in elements {
                    sets.extend(self.nested(|binder| binder.grouping_sets(element, keys, items))?);
                    check_count(sets.len())?;
                }
            }
        }
        Ok(sets)
    }

    /// The keys of an expression, or of a list of them in parentheses.
    fn grouping_keys(
        &mut self,
        expr: &ast::Expr,
        keys: &mut Vec<usize>,
        items: &mut Vec<Item>,
    ) -> SqlResult<GroupingSet> {
        let mut set = GroupingSet::new();
        if let ast::ExprKind::Row {
            fields,
            explicit: false,
        } = &expr.kind
        {
            for field in fields {
                set.extend(self.nested(|binder| binder.grouping_keys(field, keys, items))?);
            }
            return Ok(set);
        }
        let item = self.key_item(expr, items, Clause::GroupBy)?;
        self.require_equality(items[item].expr.ty)
            .map_err(|error| self.at(error, expr.start()))?;
        if !keys.contains(&item) {
            keys.push(item);
        }
        set.extend(keys.iter().position(|key| *key == item));
        Ok(set)
    }
}

fn check_count(sets: usize) -> SqlResult<()> {
    if sets > MAX_SETS {
        let what = format!("too many grouping sets present (maximum {MAX_SETS})");
        return Err(SqlError::new(state::STATEMENT_TOO_COMPLEX, what));
    }
    Ok(())
}
