//! UNION, INTERSECT and EXCEPT.

use meridian_sql_ir::catalog::Collated;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{ColumnId, Plan, Query, QueryColumn, Relation, Set, SetOperation};
use meridian_sql_parser::ast::{self, Location};
use meridian_sql_types::collation::Collation;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult, Type};

use crate::Binder;
use crate::collation::Derivation;
use crate::query::{Ordered, column_location, value_of};
use crate::scope::{Range, Scope, ScopeColumn};
use crate::select_list::Item;

/// How often the equality of rows may change in one chain. Each change makes the plan deeper.
const MAX_EQUALITIES: usize = 100;

impl Binder<'_> {
    /// Types and collations are resolved for two operands at a time, from the left. As long as the
    /// types and the equality stay the same, the operands become inputs of one operator.
    pub(crate) fn set_operation(
        &mut self,
        operator: SetOperation,
        all: bool,
        operands: &[ast::Query],
    ) -> SqlResult<Query> {
        let mut inputs: Vec<Query> = Vec::with_capacity(operands.len());
        let (is_compared, mut equalities) = (operator != SetOperation::Union || !all, 0);
        for written in operands {
            let mut right = self.set_operand(written)?;
            if let Some(left) = inputs.first() {
                let types = self.set_types(operator, all, left, &right, written)?;
                if left
                    .columns
                    .iter()
                    .zip(&types)
                    .any(|(column, ty)| column.ty.oid != ty.oid)
                {
                    let mut left = self.combined(operator, all, inputs)?;
                    self.convert_all(&mut left, &types, &operands[0])?;
                    inputs = vec![left];
                }
                self.convert_all(&mut right, &types, written)?;
            }
            // A literal has a collation only once it has its type.
            if is_compared && self.changes_equality(&inputs, &right)? {
                equalities += 1;
                if equalities > MAX_EQUALITIES {
                    let what = format!("so long a {} with a nondeterministic collation", operator.name());
                    return Err(SqlError::unsupported(what).hint("Give all operands the same collation."));
                }
                inputs = vec![self.combined(operator, all, inputs)?];
            }
            inputs.push(right);
        }
        self.combined(operator, all, inputs)
    }

    /// Whether several operands and the next one differ in their nondeterministic collations.
    fn changes_equality(&self, inputs: &[Query], next: &Query) -> SqlResult<bool> {
        let [first, .., last] = inputs else {
            return Ok(false);
        };
        let of = |query: &Query| self.collated_columns(&query.columns, true);
        let own = of(next)?;
        Ok(of(first)? != own || of(last)? != own)
    }

    pub(crate) fn set_operand(&mut self, written: &ast::Query) -> SqlResult<Query> {
        if !self.is_lenient() {
            self.locking(&written.locking, None)?
                .refuse_with("UNION/INTERSECT/EXCEPT", &[])?;
        }
        self.untyped_query(written)
    }

    /// The types of the result for two operands. `written`: the right one.
    pub(crate) fn set_types(
        &self,
        operator: SetOperation,
        all: bool,
        left: &Query,
        right: &Query,
        written: &ast::Query,
    ) -> SqlResult<Vec<Type>> {
        let name = operator.name();
        if left.columns.len() != right.columns.len() {
            let what = format!("each {name} query must have the same number of columns");
            return Err(self.error_at(state::SYNTAX_ERROR, what, column_location(written, 0)));
        }
        let mut types = Vec::with_capacity(left.columns.len());
        for (position, (left, right)) in left.columns.iter().zip(&right.columns).enumerate() {
            let at = |error| self.at(error, column_location(written, position));
            let ty = match (
                self.column_type(&[left.ty, right.ty], name),
                left.ty.oid,
                right.ty.oid,
            ) {
                // In stored queries, literals take the other type even where they have become text.
                (Err(_), Oid::TEXT, other) | (Err(_), other, Oid::TEXT) if self.is_lenient() => other.into(),
                (common, _, _) => common.map_err(at)?,
            };
            if operator != SetOperation::Union || !all {
                self.require_equality(ty).map_err(at)?;
            }
            types.push(ty);
        }
        Ok(types)
    }

    /// The type of a column with values of these types. It has a typmod only if all have it.
    pub(crate) fn column_type(&self, types: &[Type], construct: &str) -> SqlResult<Type> {
        match types.first() {
            Some(first) if first.oid != Oid::UNKNOWN && types.iter().all(|ty| ty == first) => Ok(*first),
            _ => Ok(self.common_type(types.iter().copied(), construct)?.oid.into()),
        }
    }

    pub(crate) fn convert_all(
        &mut self,
        query: &mut Query,
        types: &[Type],
        written: &ast::Query,
    ) -> SqlResult<()> {
        for (position, ty) in types.iter().enumerate() {
            self.convert(query, position, *ty)
                .map_err(|error| self.at(error, column_location(written, position)))?;
        }
        Ok(())
    }

    /// The operation over inputs of the same types.
    fn combined(&mut self, operator: SetOperation, all: bool, mut inputs: Vec<Query>) -> SqlResult<Query> {
        if inputs.len() < 2 {
            return inputs
                .pop()
                .ok_or_else(|| SqlError::internal("a set operation without operands"));
        }
        // Only UNION takes many inputs. These rules keep the other plans shallow as well.
        match operator {
            SetOperation::Union => {}
            SetOperation::Except => {
                let removed = self.combined(SetOperation::Union, true, inputs.split_off(1))?;
                inputs.push(removed);
            }
            SetOperation::Intersect => {
                let right = inputs.split_off(inputs.len() / 2);
                inputs = vec![
                    self.combined(operator, all, inputs)?,
                    self.combined(operator, all, right)?,
                ];
            }
        }
        let mut columns = Vec::new();
        for (position, first) in inputs[0].columns.iter().enumerate() {
            let values: Vec<Expr> = inputs
                .iter()
                .map(|input| value_of(&input.columns[position]))
                .collect();
            let types: Vec<Type> = values.iter().map(|value| value.ty).collect();
            let id = self.merged_column(&values, operator != SetOperation::Union || !all)?;
            let ty = self.column_type(&types, operator.name())?;
            columns.push(QueryColumn::new(id, first.name.clone(), ty));
        }
        let inputs = inputs.into_iter().map(Relation::from).collect();
        let set = Set {
            collated: self.collated_columns(&columns, operator != SetOperation::Union || !all)?,
            operation: operator,
            all,
            inputs,
            columns: columns.iter().map(|column| column.id).collect(),
            types: columns.iter().map(|column| column.ty).collect(),
        };
        Ok(Query {
            plan: Plan::Set(Box::new(set)),
            columns,
        })
    }

    /// The parts of each column that are under nondeterministic collations, if rows are compared.
    pub(crate) fn collated_columns(
        &self,
        columns: &[QueryColumn],
        is_compared: bool,
    ) -> SqlResult<Vec<Collated>> {
        let compared = columns.iter().filter(|_| is_compared);
        compared
            .map(|column| self.nondeterministic(&[value_of(column)]))
            .collect()
    }

    /// A new column for the values of several expressions. If they are compared, their collations
    /// must agree.
    pub(crate) fn merged_column(&mut self, values: &[Expr], is_compared: bool) -> SqlResult<ColumnId> {
        let mut properties = self.common_properties(values);
        for value in values {
            if let Kind::Var(id) = value.kind
                && self.column_info(id).has_explicit_collation
            {
                let explicit = Derivation::Explicit(self.column_collation(id).unwrap_or(Collation::DEFAULT));
                properties.collation = properties.collation.merge(explicit);
            }
        }
        self.require_agreement(properties.collation)?;
        if let (Derivation::Indeterminate(one, other), true) = (properties.collation, is_compared) {
            return Err(self.implicit_mismatch(one, other));
        }
        properties.collation = properties.collation.implicit();
        let id = self.new_column();
        self.exprs.columns.insert(id, properties);
        self.set_column_domain(id, self.common_domain(values));
        Ok(id)
    }

    /// ORDER BY of a set operation, which can only name columns of the result.
    pub(crate) fn sorted_set(&mut self, query: Query, order_by: &[ast::OrderBy]) -> SqlResult<Ordered> {
        let columns = query
            .columns
            .iter()
            .map(|column| ScopeColumn::new(column.name.clone(), value_of(column)));
        let mut items: Vec<Item> = columns
            .clone()
            .map(|column| Item::new(column, Location::NONE))
            .collect();
        self.level.scope = Scope::of(Range::new("", columns.collect()));
        let ordering = self.order_by(order_by, &mut items)?;
        self.level.scope = Scope::default();
        if let Some(other) = items.get(query.columns.len()) {
            let what = "invalid UNION/INTERSECT/EXCEPT ORDER BY clause";
            return Err(self
                .error_at(state::FEATURE_NOT_SUPPORTED, what, other.location)
                .detail("Only result column names can be used, not expressions or functions.")
                .hint("Add the expression/function to every SELECT, or move the UNION into a FROM clause."));
        }
        self.ordered(query.plan, items, &ordering, false)
    }
}
