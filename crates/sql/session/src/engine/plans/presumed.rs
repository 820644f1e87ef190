//! Describes a statement that runs at once, by the catalog that it will presumably see.
//!
//! That needs no snapshot, and its execution uses the same binding or template. The execution
//! confirms the presumption before it has any effect. If that was wrong, or if anything fails here,
//! the protocol server prepares the statement in the usual way, which also reports all errors.

use std::sync::Arc;

use meridian_sql_ir::catalog::{Basis, Catalog};
use meridian_sql_ir::expr::Env;
use meridian_sql_optimizer::PlanCacheMode;
use meridian_sql_parser::ast::{self, Dml, Literal};
use meridian_sql_types::session::{Prepared, Statement, is_misdescribed, misdescribed};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::cache::{PlanCache, Validity};
use super::literals::normalize;
use super::shared::Lookup;
use super::templates::Template;
use super::trial::{self, unaudited};
use super::{Bound, Destination, Plannable, StatementPlan};
use crate::engine::block::Arrival;
use crate::engine::client::{EngineSession, search_path_of};
use crate::engine::describe::{describe_in, result_columns};
use crate::engine::frame::Frame;
use crate::syntax;

/// A statement that was described by presumption.
pub(super) struct Presumed {
    prepared: Arc<Prepared>,
    validity: Arc<Validity>,
    source: Source,
    /// Whether it has held for the statement's first snapshot.
    is_confirmed: bool,
    /// The statement's time, with which `'now'` was read.
    began: i64,
}

/// Where the plan of such a statement comes from.
enum Source {
    /// Its own binding, until that is planned.
    Own(Option<Box<Bound>>),
    /// A template, and until the execution the parameters that stand for the literals.
    Template(Arc<Template>, Vec<Datum>),
}

impl Presumed {
    fn new(prepared: Prepared, validity: Arc<Validity>, source: Source, env: &Env) -> Self {
        Self {
            prepared: Arc::new(prepared),
            validity,
            source,
            is_confirmed: false,
            began: env.context.statement_time,
        }
    }

    fn instance(
        template: Arc<Template>,
        statement: &Arc<Statement>,
        literals: &[&Literal],
        env: &Env,
    ) -> SqlResult<Self> {
        let prepared = Prepared {
            statement: statement.clone(),
            parameters: template.parameters.clone(),
            columns: template.columns.clone(),
        };
        let (values, validity) = (template.values(literals, env)?, template.validity.clone());
        Ok(Self::new(
            prepared,
            validity,
            Source::Template(template, values),
            env,
        ))
    }

    fn is_of(&self, prepared: &Arc<Prepared>) -> bool {
        Arc::ptr_eq(&self.prepared, prepared)
    }

    pub(super) fn template_of(&self, prepared: &Arc<Prepared>) -> Option<&Template> {
        match &self.source {
            Source::Template(template, _) if self.is_of(prepared) => Some(&**template),
            _ => None,
        }
    }
}

impl PlanCache {
    /// Comes before each execution. For a presumed statement, adds the values of its literals to
    /// the parameters, and returns the time at which it began.
    pub(in crate::engine) fn begin_execution(
        &mut self,
        prepared: &Arc<Prepared>,
        params: &mut Vec<Datum>,
    ) -> Option<i64> {
        self.presumed.take_if(|presumed| !presumed.is_of(prepared));
        let presumed = self.presumed.as_mut()?;
        if let Source::Template(_, values) = &mut presumed.source {
            params.append(values);
        }
        Some(presumed.began)
    }

    /// Lets a presumed statement be taken back again, once its attempts are undone. Returns `false`
    /// for any other, whose description the client may have seen.
    pub(in crate::engine) fn unconfirm(&mut self, prepared: &Arc<Prepared>) -> bool {
        let Some(presumed) = self.presumed.as_mut().filter(|presumed| presumed.is_of(prepared)) else {
            return false;
        };
        presumed.is_confirmed = false;
        true
    }

    /// A further execution of the same statement is that of any prepared one.
    pub(in crate::engine) fn end_execution(&mut self) {
        self.presumed = None;
    }

    fn presume(
        &mut self,
        statement: &Arc<Statement>,
        dml: &Dml,
        given: &[Oid],
        env: &Env,
        changes_schema: bool,
    ) -> SqlResult<Presumed> {
        let mut repeated = None;
        if let Some((normalized, literals)) = normalize(statement, dml, given) {
            let key = self.templates.key(&normalized, &env.context, changes_schema);
            match self.templates.find(key, &normalized, env) {
                Lookup::Found(template) => return Presumed::instance(template, statement, &literals, env),
                Lookup::Repeated => repeated = Some((key, normalized, literals)),
                Lookup::Missing => {}
            }
        }
        let env = &unaudited(&env.context, &env.catalog);
        let (own, basis) = Basis::of_call(&env.catalog, || bind(statement, dml, given, env));
        let (prepared, own) = own?;
        if let Some((key, normalized, literals)) = repeated {
            let objects = &env.context.objects;
            let notices = objects.take_notices();
            let template =
                Template::new(normalized, &literals, &prepared, &own, env).unwrap_or_else(|error| {
                    tracing::debug!(code = error.code, "a statement gets no template");
                    None
                });
            // The instances of a template would lack the notices of its constants.
            let is_silent = objects.take_notices().is_empty();
            let template = template.filter(|_| is_silent).map(Arc::new);
            self.templates.add(key, template.as_ref(), &env.context);
            if let Some(template) = template {
                return Presumed::instance(template, statement, &literals, env);
            }
            notices.into_iter().for_each(|notice| objects.notify(notice));
        }
        let validity = Arc::new(Validity::new(basis, &env.context));
        Ok(Presumed::new(
            prepared,
            validity,
            Source::Own(Some(Box::new(own))),
            env,
        ))
    }
}

/// Binds a statement for both its description and its plan.
fn bind(statement: &Arc<Statement>, dml: &Dml, given: &[Oid], env: &Env) -> SqlResult<(Prepared, Bound)> {
    let path = search_path_of(&env.context, &env.catalog);
    let mut prepared = describe_in(statement, given, env, &path)?;
    let types = prepared.parameters.clone();
    let mut binder =
        meridian_sql_pg_catalog::binder(&env.catalog, &env.context, &path, &statement.text, types);
    let bound = Bound::new(
        &mut binder,
        &env.catalog,
        Plannable::Dml(dml),
        Destination::Client,
    )?;
    let returns_rows = matches!(dml, Dml::Query(_)) || !bound.columns.is_empty();
    prepared.columns = returns_rows.then(|| result_columns(bound.columns.clone()));
    Ok((prepared, bound))
}

impl EngineSession {
    /// See [`Session::presume`](crate::session::Session::presume).
    pub(in crate::engine) fn describe_by_presumption(
        &mut self,
        statement: &Arc<Statement>,
        given: &[Oid],
    ) -> Option<Arc<Prepared>> {
        let ast::Statement::Dml(dml) = syntax::tree(statement)? else {
            return None;
        };
        let catalog = match &self.open {
            Some(open) => open.catalog.clone(),
            None => Some(self.likely_catalog()).filter(|known| known.version > 0)?,
        };
        let context = Arc::make_mut(&mut self.context);
        context.statement_time = (self.engine.clock)();
        if !self.block.has_begun {
            context.transaction_time = context.statement_time;
        }
        let env = Env::new(self.context.clone(), catalog);
        let changes_schema = self.open.as_ref().is_some_and(|open| open.changes_schema());
        match self.plans.presume(statement, dml, given, &env, changes_schema) {
            Ok(presumed) => {
                self.tracker.forget_description();
                self.block.described = Arc::downgrade(&presumed.prepared);
                Some(self.plans.presumed.insert(presumed).prepared.clone())
            }
            Err(error) => {
                tracing::trace!(code = error.code, "a statement needs a snapshot to be described");
                self.context.objects.take_notices();
                None
            }
        }
    }

    /// Whether a statement may run with a catalog that [lags](crate::engine::lagging).
    pub(in crate::engine) fn ignores_temporary_objects(
        &self,
        prepared: &Arc<Prepared>,
        catalog: &Arc<Catalog>,
    ) -> bool {
        let context = &*self.context;
        let Some(presumed) = self.plans.presumed.as_ref().filter(|it| it.is_of(prepared)) else {
            let ignores = |plan: &StatementPlan| plan.ignores_temporary_objects(catalog, context);
            return self.cached_plan(prepared, catalog, ignores).is_some()
                || trial::statement(prepared, context, catalog);
        };
        let bound = match &presumed.source {
            Source::Own(bound) => bound.as_deref(),
            Source::Template(template, _) => Some(&template.bound),
        };
        bound
            .is_some_and(|it| (presumed.validity).ignores_temporary_objects(&it.properties, catalog, context))
    }

    /// Takes an execution back if its error may be due to a wrong presumption, and then returns
    /// `true`. Its transaction stays open, so that the next description has its catalog.
    pub(in crate::engine) fn takes_back(&mut self, error: &SqlError) -> bool {
        let Some(presumed) = self
            .plans
            .presumed
            .take()
            .filter(|presumed| !presumed.is_confirmed)
        else {
            return false;
        };
        let catalog = self.open.as_ref().map(|open| &open.catalog);
        let has_held = catalog.is_none_or(|catalog| presumed.validity.holds(catalog, &self.context));
        if has_held && !is_misdescribed(error) {
            return false;
        }
        self.tracker.take_back();
        self.context.objects.take_notices();
        if self.block.is_autocommit() {
            self.arrival = Arrival::Alone;
        }
        true
    }

    /// The plan of a presumed statement. `None`: it is none, or has restarted and must be bound.
    pub(super) async fn presumed_plan(&mut self, frame: &Frame) -> SqlResult<Option<Arc<StatementPlan>>> {
        let presumed = self.plans.presumed.as_mut();
        let Some(presumed) = presumed.filter(|presumed| presumed.is_of(&frame.prepared)) else {
            return Ok(None);
        };
        if !presumed.validity.holds(&frame.env.catalog, &frame.env.context) {
            return if presumed.is_confirmed {
                Ok(None)
            } else {
                Err(misdescribed())
            };
        }
        presumed.is_confirmed = true;
        let (bound, template) = match &mut presumed.source {
            Source::Own(bound) => (bound.take(), None),
            Source::Template(template, _) => {
                let known = template.plan(|plan| plan.serves(frame));
                if known.is_some() {
                    return Ok(known);
                }
                (Some(Box::new(template.bound.clone())), Some(template.clone()))
            }
        };
        let Some(bound) = bound else { return Ok(None) };
        let binding = presumed.validity.clone();
        Box::pin(self.plan_presumed(frame, *bound, binding, template))
            .await
            .map(Some)
    }

    async fn plan_presumed(
        &mut self,
        frame: &Frame,
        bound: Bound,
        binding: Arc<Validity>,
        template: Option<Arc<Template>>,
    ) -> SqlResult<Arc<StatementPlan>> {
        let (env, began) = (&frame.env, self.tracker.begin_planning(&self.context));
        let mode = match PlanCacheMode::of(&env.context) {
            // Literals count for the plan in every mode.
            PlanCacheMode::ForceGeneric if frame.prepared.parameters.is_empty() => PlanCacheMode::Auto,
            mode => mode,
        };
        let planning = Box::pin(frame.plan_bound(bound, Destination::Client, mode));
        let (plan, basis) = Basis::of(&env.catalog, planning).await;
        let (mut plan, mut validity) = (plan?, Validity::new(basis, &env.context));
        self.tracker.planned(env, began);
        validity.binding = Some(binding);
        plan.validity = Some(validity);
        let plan = Arc::new(plan);
        match template {
            Some(template) => {
                let mut plans = template.plans.write();
                plans.add(plan.clone(), plan.properties.bytes, &env.context, |known| {
                    known.is_current(frame)
                });
            }
            None => self.plans.add(frame, &plan),
        }
        Ok(plan)
    }
}
