//! MERGE: a join of the source with the target, and what to do with each of its rows.

use meridian_sql_ir::catalog::Object;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{ColumnId, JoinKind, MergeAction, MergeClause, Operation, Query};
use meridian_sql_ir::privileges::Privilege;
use meridian_sql_parser::ast;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::target::{Command, Target};
use crate::scope::Visibility;
use crate::with::with_ctes;
use crate::{Binder, Clause, Found};

/// Each row takes the first clause that applies, so none may follow one without a condition.
fn require_reachable(clauses: &[ast::MergeClause]) -> SqlResult<()> {
    for kind in [(true, false), (true, true), (false, false)] {
        let own = clauses
            .iter()
            .filter(|clause| (clause.matched, clause.by_source) == kind);
        if own.skip_while(|clause| clause.condition.is_some()).count() > 1 {
            let what = "unreachable WHEN clause specified after unconditional WHEN clause";
            return Err(SqlError::syntax(what));
        }
    }
    Ok(())
}

impl Binder<'_> {
    pub(crate) fn merge(&mut self, merge: &ast::Merge) -> SqlResult<Query> {
        let ast::Merge {
            with,
            table: ast::Relation { name, only },
            alias,
            source,
            condition,
            clauses,
            returning,
        } = merge;
        if with.as_ref().is_some_and(|with| with.recursive) {
            let what = "WITH RECURSIVE is not supported for MERGE statement";
            return Err(SqlError::syntax(what));
        }
        self.in_level(|binder| {
            let ctes = binder.with_clause(with.as_ref())?;
            require_reachable(clauses)?;
            let target = binder.merge_target(name, alias.as_ref(), clauses)?;
            let (existing, old) = binder.affected_rows((&target, *only), &[], None)?;
            binder.level.scope.set_visibility(Visibility::Target);
            let (source, _) = binder.bind_from(std::slice::from_ref(source))?;
            let source = source.ok_or_else(|| SqlError::internal("MERGE without a source"))?;
            let condition = binder.predicate(condition, Clause::Plain("JOIN conditions"), "JOIN/ON")?;
            // It is NULL for the rows of the target that no row of the source matches.
            let marker = clauses
                .iter()
                .any(|clause| clause.by_source)
                .then(|| binder.new_column());
            if marker.is_some() || !returning.is_empty() {
                binder.require_newer_sql("this form of MERGE in a definition")?;
            }
            let source = source.project(Vec::from_iter(marker.map(|id| (id, Expr::boolean(true)))));
            let input = match (clauses.iter().all(|clause| clause.matched), marker) {
                (true, None) => source.join(JoinKind::Inner, existing, Some(condition)),
                (false, None) => source.join(JoinKind::Left, existing, Some(condition)),
                (true, Some(_)) => existing.join(JoinKind::Left, source, Some(condition)),
                (false, Some(_)) => source.join(JoinKind::Full, existing, Some(condition)),
            };
            let clauses = clauses
                .iter()
                .map(|clause| binder.merge_clause(clause, name, alias.as_ref(), (&old, marker)))
                .collect::<SqlResult<_>>()?;
            let operation = Operation::Merge { old, clauses };
            let query = binder.modification(&target, input, operation, Vec::new(), returning)?;
            Ok(with_ctes(ctes, query))
        })
    }

    /// The table, as the join reads it.
    fn merge_target(
        &mut self,
        name: &ast::QualifiedName,
        alias: Option<&ast::Ident>,
        clauses: &[ast::MergeClause],
    ) -> SqlResult<Target> {
        if let Found::Object(object) = self.existing_relation(name)?
            && (!matches!(*object, Object::Table(_)) || object.is_materialized())
        {
            let what = format!("cannot execute MERGE on relation \"{}\"", name.name);
            return Err(SqlError::no_feature(what)
                .detail(format!("This operation is not supported for {}s.", object.kind())));
        }
        // Otherwise each clause asks for the privilege that it needs.
        let is_idle = clauses
            .iter()
            .all(|clause| clause.action == ast::MergeAction::Nothing);
        let target = self.target(name, alias, Command::Merge)?;
        if is_idle {
            self.require_all(&target.accesses, Privilege::Select)?;
        }
        Ok(target)
    }

    fn merge_clause(
        &mut self,
        clause: &ast::MergeClause,
        name: &ast::QualifiedName,
        alias: Option<&ast::Ident>,
        (old, marker): (&[ColumnId], Option<ColumnId>),
    ) -> SqlResult<MergeClause> {
        let ast::MergeClause {
            matched,
            by_source,
            condition,
            action,
        } = clause;
        let scope = self.level.scope.clone();
        if !matched {
            // The first range is the target, which has no row then.
            self.level.scope.entries = scope.entries.iter().skip(1).cloned().collect();
        }
        if *by_source {
            self.level.scope.entries.truncate(1);
        }
        let condition = condition
            .as_ref()
            .map(|condition| self.predicate(condition, Clause::Plain("MERGE WHEN conditions"), "WHEN"))
            .transpose()?;
        let condition = match marker.filter(|_| *matched) {
            Some(id) => {
                let lacks_source = Expr::new(Kind::IsNull(Box::new(Expr::var(id, Oid::BOOL))), Oid::BOOL);
                let (holds, fails) = (
                    condition.unwrap_or_else(|| Expr::boolean(true)),
                    Expr::boolean(false),
                );
                let (without, with) = if *by_source {
                    (holds, fails)
                } else {
                    (fails, holds)
                };
                Some(Expr::new(
                    Kind::Case(vec![(lacks_source, without)], Box::new(with)),
                    Oid::BOOL,
                ))
            }
            None => condition,
        };
        let (action, shared, set) = match action {
            ast::MergeAction::Insert {
                columns,
                overriding,
                values,
            } => {
                let target = self.target(name, alias, Command::Insert)?;
                let row = self.merged_row(&target, columns, *overriding, values)?;
                (
                    MergeAction::Insert,
                    Vec::new(),
                    row.into_iter().enumerate().collect(),
                )
            }
            ast::MergeAction::Update(assignments) => {
                let target = self.target(name, alias, Command::Update)?;
                let values = self.assignments(assignments, &target, old)?;
                (MergeAction::Update, values.shared, values.set)
            }
            ast::MergeAction::Delete => {
                self.target(name, alias, Command::Delete)?;
                (MergeAction::Delete, Vec::new(), Vec::new())
            }
            ast::MergeAction::Nothing => (MergeAction::Nothing, Vec::new(), Vec::new()),
        };
        self.level.scope = scope;
        Ok(MergeClause {
            is_matched: *matched,
            condition,
            action,
            shared,
            set,
        })
    }
}
