//! Keeps the plans of a statement, and decides whether one can serve an execution.

use std::sync::{Arc, Weak};

use meridian_sql_ir::catalog::{Basis, Catalog};
use meridian_sql_ir::logical::Query;
use meridian_sql_ir::plan::Plan;
use meridian_sql_optimizer::Assumptions;
use meridian_sql_types::memory::Held;
use meridian_sql_types::roles::Roles;
use meridian_sql_types::session::Prepared;
use meridian_sql_types::settings::Generation;
use meridian_sql_types::{Context, Oid, SqlResult};
use parking_lot::Mutex;

use super::presumed::Presumed;
use super::shared::{SharedTemplates, Templates};
use super::{Plannable, Properties, StatementPlan, trial};
use crate::engine::client::{EngineSession, search_path_of};
use crate::engine::frame::Frame;
use crate::engine::removers::note_targets;
use crate::syntax;

/// How many prepared statements of a session keep plans, and how many each statement keeps.
const MAX_STATEMENTS: usize = 500;
const MAX_VARIANTS: usize = 16;

/// All that binding or planning a statement has read.
pub(in crate::engine) struct Validity {
    basis: Basis,
    /// That of the binding, if the statement was planned later.
    pub(super) binding: Option<Arc<Validity>>,
    settings: Generation,
    temporary_schema: Option<Oid>,
    user: String,
    roles: Arc<Roles>,
    /// The last catalog in which the statement was found to ignore temporary objects.
    ignores_in: Mutex<Weak<Catalog>>,
}

impl Validity {
    pub(in crate::engine) fn new(basis: Basis, context: &Context) -> Self {
        Self {
            basis,
            binding: None,
            settings: context.settings.generation().clone(),
            temporary_schema: context.temporary_schema,
            user: context.user.clone(),
            roles: context.roles.clone(),
            ignores_in: Mutex::default(),
        }
    }

    /// Whether the statement still means the same, and is still allowed.
    pub(in crate::engine) fn holds(&self, catalog: &Arc<Catalog>, context: &Context) -> bool {
        self.settings == *context.settings.generation()
            && Arc::ptr_eq(&self.roles, &context.roles)
            && self.temporary_schema == context.temporary_schema
            && self.user == context.user
            && self.holds_in(catalog)
    }

    /// Whether it holds for a statement with these properties, whichever temporary objects other
    /// sessions have created, changed or dropped since this catalog.
    pub(in crate::engine) fn ignores_temporary_objects(
        &self,
        properties: &Properties,
        catalog: &Arc<Catalog>,
        context: &Context,
    ) -> bool {
        if context.temporary_schema.is_some() || !self.holds(catalog, context) {
            return false;
        }
        if std::ptr::eq(self.ignores_in.lock().as_ptr(), Arc::as_ptr(catalog)) {
            return true;
        }
        let mut all = std::iter::successors(Some(self), |validity| validity.binding.as_deref());
        let ignores = !all.any(|validity| validity.basis.may_have_temporary_objects(catalog))
            && trial::passes(context, catalog, |env| {
                Ok(!properties.catalog_reads.are_possible(env))
            });
        if ignores {
            *self.ignores_in.lock() = Arc::downgrade(catalog);
        }
        ignores
    }

    fn holds_in(&self, catalog: &Arc<Catalog>) -> bool {
        self.basis.holds(catalog)
            && self
                .binding
                .as_ref()
                .is_none_or(|binding| binding.holds_in(catalog))
    }
}

impl StatementPlan {
    fn is_valid(&self, catalog: &Arc<Catalog>, context: &Context) -> bool {
        self.validity
            .as_ref()
            .is_some_and(|validity| validity.holds(catalog, context))
    }

    /// See [`Validity::ignores_temporary_objects`].
    pub(in crate::engine) fn ignores_temporary_objects(
        &self,
        catalog: &Arc<Catalog>,
        context: &Context,
    ) -> bool {
        let validity = self.validity.as_ref();
        validity.is_some_and(|it| it.ignores_temporary_objects(&self.properties, catalog, context))
    }

    /// Whether it can serve the frame's statement with some values of the parameters.
    pub(super) fn is_current(&self, frame: &Frame) -> bool {
        !self.parameters.is_custom()
            && self.is_valid(&frame.env.catalog, &frame.env.context)
            && self.assumptions.hold(frame)
    }

    /// Whether it can with the frame's own.
    pub(super) fn serves(&self, frame: &Frame) -> bool {
        self.is_current(frame) && self.parameters.hold(&frame.env)
    }

    /// The plan of `query`, which is its own with partners. It keeps the first one, because some
    /// drivers send a row limit with every execution.
    pub(in crate::engine) fn with_partners(&self, frame: &Frame, query: &Query) -> SqlResult<Arc<Plan>> {
        if let Some(known) = self.with_partners.get()
            && known.basis.holds(&frame.env.catalog)
            && known.parameters.hold(&frame.env)
        {
            return Ok(known.plan.clone());
        }
        let (optimized, basis) = Basis::of_call(&frame.env.catalog, || frame.optimize(query.clone()));
        let (plan, parameters) = optimized?;
        self.with_partners.get_or_init(|| {
            Box::new(PartnerPlan {
                plan: plan.clone(),
                parameters,
                basis,
            })
        });
        Ok(plan)
    }
}

/// The plan of a locking join that also returns its partners.
pub(super) struct PartnerPlan {
    plan: Arc<Plan>,
    parameters: Assumptions,
    /// It may have joins that the ordinary plan lacks.
    basis: Basis,
}

/// The plans of one statement for different kinds of values, the one last added or found first.
pub(in crate::engine) struct Variants<T>(Vec<(Arc<T>, Option<Held>)>);

impl<T> Default for Variants<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> Variants<T> {
    pub(in crate::engine) fn find(&mut self, mut test: impl FnMut(&T) -> bool) -> Option<Arc<T>> {
        let position = self.0.iter().position(|(plan, _)| test(plan))?;
        self.0.get_mut(..=position)?.rotate_right(1);
        self.0.first().map(|(plan, _)| plan.clone())
    }

    pub(super) fn get(&self, position: usize) -> Option<Arc<T>> {
        self.0.get(position).map(|(plan, _)| plan.clone())
    }

    /// Adds a plan of so many bytes. The memory of a statement includes one plan, so without
    /// memory for another, it replaces all.
    pub(in crate::engine) fn add(
        &mut self,
        plan: Arc<T>,
        bytes: usize,
        context: &Context,
        is_current: impl Fn(&T) -> bool,
    ) {
        self.0.retain(|(known, _)| is_current(known));
        self.0.truncate(MAX_VARIANTS - 1);
        let held = if self.0.is_empty() {
            None
        } else {
            hold(bytes, context)
        };
        if held.is_none() {
            self.0.clear();
        }
        self.0.insert(0, (plan, held));
    }
}

/// Memory for something that need not be kept.
pub(super) fn hold(bytes: usize, context: &Context) -> Option<Held> {
    let held = context.memory.retain(bytes);
    held.inspect_err(|error| tracing::debug!(%error, "no memory to cache a plan"))
        .ok()
}

/// The plans that lie with the syntax tree of a statement.
#[derive(Default)]
pub(crate) struct CachedPlans {
    /// The description for which they were made.
    prepared: Weak<Prepared>,
    variants: Variants<StatementPlan>,
    /// The plan of its last execution, which may be a template's.
    last: Option<Arc<StatementPlan>>,
}

impl CachedPlans {
    fn are_for(&self, prepared: &Arc<Prepared>) -> bool {
        std::ptr::eq(self.prepared.as_ptr(), Arc::as_ptr(prepared))
    }
}

/// The plan cache of a session.
pub(in crate::engine) struct PlanCache {
    /// The statements that have plans of their own.
    statements: Vec<Weak<Prepared>>,
    pub(super) templates: Templates,
    /// Lasts from the description of a statement to the end of its first execution.
    pub(super) presumed: Option<Presumed>,
    search_path: Mutex<Option<(Arc<[Oid]>, Validity)>>,
}

impl PlanCache {
    pub(in crate::engine) fn new(shared: &SharedTemplates, login_user: &str) -> Self {
        Self {
            statements: Vec::new(),
            templates: Templates::new(shared, login_user),
            presumed: None,
            search_path: Mutex::default(),
        }
    }

    pub(super) fn add(&mut self, frame: &Frame, plan: &Arc<StatementPlan>) {
        if self.statements.len() >= MAX_STATEMENTS {
            self.statements.retain(|prepared| prepared.strong_count() > 0);
            if self.statements.len() >= MAX_STATEMENTS {
                self.discard_statements();
            }
        }
        let Some(mut cached) = syntax::plans(&frame.prepared.statement) else {
            return;
        };
        if !cached.are_for(&frame.prepared) {
            cached.prepared = Arc::downgrade(&frame.prepared);
            cached.variants = Variants::default();
            self.statements.push(cached.prepared.clone());
        }
        cached
            .variants
            .add(plan.clone(), plan.properties.bytes, &frame.env.context, |known| {
                known.is_current(frame)
            });
    }

    pub(in crate::engine) fn discard_statements(&mut self) {
        for prepared in self
            .statements
            .drain(..)
            .filter_map(|prepared| prepared.upgrade())
        {
            if let Some(mut cached) = syntax::plans(&prepared.statement) {
                *cached = CachedPlans::default();
            }
        }
    }
}

fn own_plan(
    prepared: &Arc<Prepared>,
    test: impl FnMut(&StatementPlan) -> bool,
) -> Option<Arc<StatementPlan>> {
    let mut cached = syntax::plans(&prepared.statement).filter(|cached| cached.are_for(prepared))?;
    cached.variants.find(test)
}

/// Notes the plan with which a statement runs.
pub(in crate::engine) fn note_plan(prepared: &Prepared, plan: &Arc<StatementPlan>) {
    if let Some(mut cached) = syntax::plans(&prepared.statement)
        && !cached.last.as_ref().is_some_and(|last| Arc::ptr_eq(last, plan))
    {
        cached.last = Some(plan.clone());
    }
}

/// The plan with which a statement ran last, even if that is no longer valid.
pub(in crate::engine) fn last_plan(prepared: &Prepared) -> Option<Arc<StatementPlan>> {
    syntax::plans(&prepared.statement)?.last.clone()
}

/// The plan of an earlier run of a statement, if it is still cached and suits this catalog.
pub(in crate::engine) fn kept_plan(
    used: &Weak<StatementPlan>,
    catalog: &Arc<Catalog>,
) -> Option<Arc<StatementPlan>> {
    let plan = used.upgrade()?;
    plan.validity.as_ref()?.holds_in(catalog).then_some(plan)
}

impl EngineSession {
    /// The schemas in which unqualified names are looked up. They are cached, so code that records
    /// a [`Basis`] must call [`search_path_of`].
    pub(in crate::engine) fn search_path(&self, catalog: &Arc<Catalog>) -> Arc<[Oid]> {
        let mut cached = self.plans.search_path.lock();
        if let Some((path, validity)) = &*cached
            && validity.holds(catalog, &self.context)
        {
            return path.clone();
        }
        let (path, basis) = Basis::of_call(catalog, || search_path_of(&self.context, catalog));
        *cached = Some((path.clone(), Validity::new(basis, &self.context)));
        path
    }

    /// A plan of a statement that is valid for this catalog, and passes a test.
    pub(in crate::engine) fn cached_plan(
        &self,
        prepared: &Arc<Prepared>,
        catalog: &Arc<Catalog>,
        test: impl Fn(&StatementPlan) -> bool,
    ) -> Option<Arc<StatementPlan>> {
        let test = |plan: &StatementPlan| plan.is_valid(catalog, &self.context) && test(plan);
        match self
            .plans
            .presumed
            .as_ref()
            .and_then(|presumed| presumed.template_of(prepared))
        {
            Some(template) => template.plan(test),
            None => own_plan(prepared, test),
        }
    }

    /// Makes the session plan all statements again.
    pub(in crate::engine) fn discard_plans(&mut self) {
        self.plans.discard_statements();
        self.plans.templates.discard();
    }

    /// The plan of a frame's statement; cached for its next execution.
    pub(in crate::engine) async fn plan(
        &mut self,
        frame: &Frame,
        body: Plannable<'_>,
    ) -> SqlResult<Arc<StatementPlan>> {
        let presumed = self.presumed_plan(frame).await;
        let presumed = presumed.inspect_err(|error| note_targets(frame, body, error))?;
        let known = presumed.or_else(|| own_plan(&frame.prepared, |plan| plan.serves(frame)));
        let plan = match known {
            Some(plan) => plan,
            None => Box::pin(self.new_plan(frame, body)).await?,
        };
        if plan.parameters.is_custom() && frame.run.attempt == 0 {
            frame.prepared.statement.count_custom_plan();
        }
        note_plan(&frame.prepared, &plan);
        Ok(plan)
    }

    async fn new_plan(&mut self, frame: &Frame, body: Plannable<'_>) -> SqlResult<Arc<StatementPlan>> {
        let (env, began) = (&frame.env, self.tracker.begin_planning(&self.context));
        let planning = Box::pin(async {
            // The basis notes these lookups, so no execution has to repeat them.
            search_path_of(&env.context, &env.catalog);
            frame.plan_prepared(body).await
        });
        let (plan, basis) = Basis::of(&env.catalog, planning).await;
        let mut plan = plan?;
        self.tracker.planned(env, began);
        plan.validity = Some(Validity::new(basis, &env.context));
        let plan = Arc::new(plan);
        self.plans.add(frame, &plan);
        Ok(plan)
    }
}
