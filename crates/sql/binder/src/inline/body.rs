//! Binds the body of a function as a call would, but with the column ids of the calling statement.

use std::sync::Arc;

use meridian_sql_ir::catalog::routine::Language;
use meridian_sql_ir::catalog::{PG_CATALOG, Routine};
use meridian_sql_ir::expr::{Callee, Expr, Kind};
use meridian_sql_ir::function::Volatility;
use meridian_sql_ir::logical::Plan;
use meridian_sql_ir::privileges::{Privilege, may};
use meridian_sql_parser::ast;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Context, Oid, Type};

use super::Inliner;
use crate::query::value_of;
use crate::records::field;
use crate::{Binder, Inputs};

/// How many inlined calls may enclose each other.
const MAX_NESTING: usize = 16;
/// How many bodies are bound for one statement.
const MAX_BODIES: usize = 256;

/// The query of a function. Its parameters are the inputs of the function.
#[derive(Clone)]
pub(super) struct Body {
    pub(super) plan: Plan,
    /// The columns with its result, or with the fields of a set of rows.
    pub(super) results: Vec<Expr>,
    /// The function, and the relations that it names.
    pub(super) uses: Vec<Oid>,
}

/// Whether the options of a routine allow inlining.
pub(super) fn is_candidate(routine: &Routine) -> bool {
    routine.language == Language::Sql
        && !routine.is_procedure
        && !routine.is_security_definer
        && routine.aggregate.is_none()
        && routine.settings.is_empty()
        && routine.result != Oid::VOID
}

/// The body of a routine, if that is one query.
fn only_query(routine: &Routine, context: &Context) -> Option<Box<ast::Query>> {
    let text = match routine
        .standard_body
        .as_ref()
        .map(|body| body.statements.as_slice())
    {
        None => &routine.body,
        Some([(text, _)]) => text,
        Some(_) => return None,
    };
    let mut all = meridian_sql_parser::parse_with(text, crate::definitions::body_options(context)).ok()?;
    match all.pop()?.statement {
        ast::Statement::Dml(ast::Dml::Query(query)) if all.is_empty() => Some(query),
        _ => None,
    }
}

impl Inliner<'_, '_> {
    /// The body for a call, with its own calls inlined.
    pub(super) fn body(&mut self, callee: &Callee) -> Option<Body> {
        let routine = &callee.routine;
        if self.open.len() >= MAX_NESTING || self.bound_bodies >= MAX_BODIES || !self.may_execute(routine) {
            return None;
        }
        self.bound_bodies += 1;
        let query = only_query(routine, self.binder.context)?;
        let is_expression = matches!(&query.body, ast::QueryBody::Select(select) if select.from.is_empty());
        if !routine.returns_set && !is_expression {
            return None;
        }
        let mut body = self.bind(callee, &query)?;
        // A wrapper that claims less volatility than its body has is there to hide it.
        if !routine.returns_set && volatility(&body.plan) > routine.volatility {
            return None;
        }
        self.open.push(routine.oid);
        self.plan(&mut body.plan);
        self.open.pop();
        (volatility(&body.plan) != Volatility::Volatile).then_some(body)
    }

    /// Also within a view or a policy, the privileges of the current user count.
    fn may_execute(&self, routine: &Routine) -> bool {
        let (catalog, context) = (self.binder.catalog, self.binder.context);
        catalog.object(routine.oid).is_some_and(|object| {
            routine.acl.is_empty() || may(&context.roles, &context.user, object, Privilege::Execute)
        })
    }

    fn bind(&mut self, callee: &Callee, query: &ast::Query) -> Option<Body> {
        let search_path: &[Oid] = match callee.routine.standard_body {
            Some(_) => &[PG_CATALOG],
            None => self.search_path?,
        };
        let caller = &mut *self.binder;
        // A refusal belongs in the audit log only if the call is made.
        let context = Arc::new(Context {
            directory: Default::default(),
            ..Context::clone(caller.context)
        });
        let inputs = Inputs::new(callee, Vec::new());
        let mut binder = Binder::new(
            caller.builtins,
            caller.catalog,
            &context,
            search_path,
            "",
            Vec::new(),
        );
        binder.variables = Some(&inputs);
        binder.columns = std::mem::take(&mut caller.columns);
        binder.next_cte = caller.next_cte;
        let body = binder.function_body(callee, query);
        caller.columns = std::mem::take(&mut binder.columns);
        caller.next_cte = binder.next_cte;
        caller.exprs.nullable_rows.append(&mut binder.exprs.nullable_rows);
        body
    }
}

fn volatility(plan: &Plan) -> Volatility {
    let mut highest = Volatility::Immutable;
    plan.visit_exprs(&mut |node| highest = highest.max(node.own_volatility()));
    highest
}

impl Binder<'_> {
    fn function_body(&mut self, callee: &Callee, query: &ast::Query) -> Option<Body> {
        let query = self.query(query).ok()?;
        let (mut results, mut converted) = (Vec::new(), Vec::new());
        for (value, ty) in self.declared_results(callee, query.columns.iter().map(value_of).collect())? {
            // A call converts an anonymous record by the values of its fields.
            if value.ty.oid.element().unwrap_or(value.ty.oid) == Oid::RECORD {
                return None;
            }
            let value = self.coerce(value, ty, CastContext::Assignment).ok()?;
            let id = self.new_column();
            results.push(Expr::var(id, value.ty));
            converted.push((id, value));
        }
        let mut plan = query.plan.project(converted);
        plan.visit_exprs_mut(&mut |node| {
            if let Kind::Param(index) = &mut node.kind
                && let Some((slot, _)) = self.used_variables.get(*index)
            {
                *index = *slot;
            }
        });
        let mut uses = std::mem::take(&mut self.uses);
        uses.push(callee.routine.oid);
        Some(Body { plan, results, uses })
    }

    /// Pairs the columns of a body with the types that the function declares for them.
    fn declared_results(&self, callee: &Callee, mut values: Vec<Expr>) -> Option<Vec<(Expr, Type)>> {
        let is_whole = matches!(values.as_slice(), [only] if only.ty.oid.is_row());
        let is_declared_row = matches!(values.as_slice(), [only] if only.ty.oid == callee.result);
        let types: Vec<Type> = match &callee.columns {
            None if callee.result == Oid::RECORD => return None,
            None => vec![callee.result.into()],
            Some(_) if self.base_of(callee.result) != callee.result => return None,
            Some(_) if !callee.routine.returns_set => is_declared_row.then(|| vec![callee.result.into()])?,
            Some(fields) if is_whole => {
                let row = values
                    .pop()
                    .filter(|_| is_declared_row && callee.result != Oid::RECORD)?;
                let types: Vec<Type> = fields.iter().map(|(_, ty)| self.catalog.base_type(*ty)).collect();
                values.extend(
                    types
                        .iter()
                        .enumerate()
                        .map(|(at, ty)| field(row.clone(), at, *ty)),
                );
                types
            }
            Some(fields) => fields.iter().map(|(_, ty)| *ty).collect(),
        };
        (values.len() == types.len()).then(|| values.into_iter().zip(types).collect())
    }
}
