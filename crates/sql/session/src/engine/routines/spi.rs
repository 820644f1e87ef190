//! One call of a routine: the user, the settings and the catalog with which its statements run.
//! PostgreSQL calls this the server programming interface.
//!
//! SET in a body is a request, like a call of `set_config()`. Each statement runs with the requests
//! so far, and the session applies them at the end.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::Poll;

use futures::future::BoxFuture;
use meridian_sql_executor::ExecutionContext;
use meridian_sql_ir::catalog::routine::Language;
use meridian_sql_ir::catalog::{Catalog, PG_CATALOG, Routine};
use meridian_sql_ir::expr::{Env, Expr, Kind};
use meridian_sql_ir::function::Volatility;
use meridian_sql_optimizer::optimize_expr;
use meridian_sql_plpgsql::{CachedBody, CallStack};
use meridian_sql_types::settings::SettingRequest;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult, Type};
use parking_lot::Mutex;

use super::detached::Sandbox;
use super::transactions::Control;
use super::{Embedded, RoutineRuntime};
use crate::engine::client::search_path_of;
use crate::engine::cursor::DefinerCall;
use crate::engine::frame::Frame;
use crate::engine::tracking::Recorder;

/// The capacity of a session's cache of compiled bodies.
const MAX_BODIES: usize = 500;
/// The length of their texts together. A compiled body takes many times as much.
const MAX_BODY_BYTES: usize = 2 << 20;

/// The environment of the body of a routine.
pub(crate) struct Spi {
    level: Mutex<Arc<Level>>,
    pub(super) calls: Arc<CallStack<Self>>,
    /// If it may end transactions.
    pub(super) control: Option<Arc<Control>>,
    /// How many of its blocks with handlers are running.
    pub(super) subtransactions: AtomicUsize,
    /// Whether its statements may write, and see all earlier writes.
    pub(super) is_volatile: bool,
    /// Its statements name all objects with their schemas.
    has_standard_body: bool,
    /// The catalog with which it began, and which gave its variables their fields.
    pub(super) first_catalog: Arc<Catalog>,
    /// The context in which it began. Later ones share its requests and objects.
    pub(super) base: Arc<Context>,
    /// If it has a user or settings of its own: the caller's context, and the names of those.
    caller: Option<(Arc<Context>, Vec<String>)>,
    definer: Option<DefinerCall>,
    present: Mutex<Present>,
    casts: Mutex<Vec<(Type, Type, Arc<Expr>)>>,
}

/// What a call has of its present transaction.
pub(in crate::engine) struct Level {
    pub(in crate::engine) host: Arc<RoutineRuntime>,
    pub(in crate::engine) run: ExecutionContext,
    /// The context without the requests.
    context: Arc<Context>,
}

/// What the next statement runs with.
#[derive(Clone)]
pub(super) struct Present {
    pub(super) env: Arc<Env>,
    pub(super) search_path: Arc<[Oid]>,
    /// Those that the context reflects.
    requests: Vec<SettingRequest>,
}

/// A routine, and the types of its parameters in a call.
type BodyKey = (Oid, Vec<Oid>);

/// The body of a routine, which its first call compiles.
#[derive(Default)]
pub(super) struct Compiled {
    routine: Weak<Routine>,
    pub(super) sql: OnceLock<Vec<Embedded>>,
    pub(super) plpgsql: Arc<CachedBody<Spi>>,
}

/// What a session keeps for its routines.
#[derive(Default)]
pub(in crate::engine) struct Kept {
    /// Counts their statements.
    pub(in crate::engine) recorder: OnceLock<Mutex<Recorder>>,
    bodies: Mutex<HashMap<BodyKey, Arc<Compiled>>>,
    /// The length of the texts that were compiled since `bodies` was empty.
    body_bytes: AtomicUsize,
    pub(super) sandboxes: Mutex<Vec<Sandbox>>,
    /// How many of them are in use.
    pub(super) detached_calls: AtomicUsize,
}

impl Kept {
    pub(in crate::engine) fn of(context: &Context) -> SqlResult<&Self> {
        let kept = context.objects.routines.get_or_init(|| Box::new(Self::default()));
        kept.downcast_ref()
            .ok_or_else(|| SqlError::internal("the session keeps routines of another engine"))
    }
}

/// A context in which the requests have taken effect.
fn with_requests(base: &Context, requests: &[SettingRequest]) -> SqlResult<Context> {
    let mut context = base.clone();
    for request in requests {
        context.apply_request(request)?;
    }
    Ok(context)
}

/// Gives a context the settings of a routine.
pub(super) fn apply_settings(context: &mut Context, routine: &Routine) -> SqlResult<()> {
    routine.settings.iter().try_for_each(|(name, value)| {
        let value = context.check_setting(name, Some(value))?;
        context.assign_setting(name, &value, true)
    })
}

impl Spi {
    /// Begins a call from a statement with this run.
    pub(crate) fn enter(
        host: Arc<RoutineRuntime>,
        run: &ExecutionContext,
        env: &Env,
        routine: &Routine,
    ) -> SqlResult<Self> {
        let is_plain = routine.is_procedure && !routine.is_security_definer && routine.settings.is_empty();
        let control = run
            .control
            .get()
            .filter(|_| is_plain && routine.language == Language::PlPgSql);
        let control = control.and_then(|control| control.clone().downcast().ok());
        run.transaction.locks.note_read(routine.oid.0);
        let run = run.for_routine()?;
        let (mut base, mut caller) = (env.context.clone(), None);
        if routine.is_security_definer || !routine.settings.is_empty() {
            let mut context = with_requests(&base, &base.requests.lock())?;
            context.requests = Arc::default();
            if routine.is_security_definer {
                context.run_as(&routine.owner);
            }
            apply_settings(&mut context, routine)?;
            let names = routine.settings.iter().map(|(name, _)| name.clone());
            caller = Some((std::mem::replace(&mut base, Arc::new(context)), names.collect()));
        }
        let definer = routine
            .is_security_definer
            .then(|| DefinerCall::begin(&host.cursors, &routine.owner, &env.context.user));
        let env = Env::new(base.clone(), env.catalog.clone());
        let has_standard_body = routine.standard_body.is_some();
        Ok(Self {
            calls: host.calls.get_or_init(Arc::default).clone(),
            definer,
            level: Mutex::new(Arc::new(Level {
                host,
                run,
                context: base.clone(),
            })),
            control,
            subtransactions: AtomicUsize::new(0),
            is_volatile: routine.volatility == Volatility::Volatile,
            has_standard_body,
            first_catalog: env.catalog.clone(),
            base,
            caller,
            present: Mutex::new(Present::new(env, Vec::new(), has_standard_body)),
            casts: Mutex::default(),
        })
    }

    pub(in crate::engine) fn level(&self) -> Arc<Level> {
        self.level.lock().clone()
    }

    /// Goes on in the transaction of this frame.
    pub(super) fn move_to(&self, host: Arc<RoutineRuntime>, frame: &Frame) {
        host.calls.get_or_init(|| self.calls.clone());
        let (run, context) = (frame.run.continuing(&self.level().run), frame.env.context.clone());
        *self.level.lock() = Arc::new(Level { host, run, context });
        *self.present.lock() = Present::new((*frame.env).clone(), Vec::new(), self.has_standard_body);
    }

    /// Ends a call that has succeeded. What it has set stays, except that SET LOCAL ends with the
    /// routine's own value for the setting.
    pub(crate) async fn leave(&self) -> SqlResult<()> {
        let Some((caller, own)) = &self.caller else {
            return Ok(());
        };
        for request in self.base.take_requests() {
            if !(request.is_local && own.iter().any(|name| name == request.name.as_str())) {
                caller.request(request);
            }
        }
        if let Some(definer) = &self.definer {
            Box::pin(definer.read_left(|| with_requests(caller, &caller.requests.lock()))).await?;
        }
        Ok(())
    }

    pub(super) fn present(&self) -> SqlResult<Present> {
        let level = self.level();
        let (mut present, pending) = (self.present.lock(), level.host.pending.lock());
        let requests = self.base.requests.lock();
        let catalog = match level.host.is_changing() {
            true => &present.env.catalog,
            false => &pending.catalog,
        };
        if !Arc::ptr_eq(catalog, &present.env.catalog) || *requests != present.requests {
            let mut context = with_requests(&level.context, &requests)?;
            let mut created = pending.temporary.iter();
            let schema = created.find_map(|(oid, _)| Some(catalog.object(*oid)?.schema()));
            let known = present.env.context.temporary_schema;
            context.temporary_schema = schema.or(known);
            if let Some(roles) = &pending.roles {
                context.roles = roles.clone();
            }
            let env = Env {
                context: Arc::new(context),
                catalog: catalog.clone(),
                ..(*present.env).clone()
            };
            *present = Present::new(env, requests.clone(), self.has_standard_body);
        }
        Ok(Present {
            env: present.env.clone(),
            search_path: present.search_path.clone(),
            requests: Vec::new(),
        })
    }

    /// Converts a value by an assignment cast, or else through its text.
    pub(crate) async fn cast(&self, value: Datum, from: Type, to: Type) -> SqlResult<Datum> {
        let is_same = from == to || from.oid == to.oid && to.modifier < 0;
        if is_same || value.is_null() && to.oid.built_in().is_some() {
            return Ok(value);
        }
        let Present {
            env,
            search_path,
            requests: _,
        } = self.present()?;
        let known = self
            .casts
            .lock()
            .iter()
            .find(|known| (known.0, known.1) == (from, to))
            .cloned();
        let cast = match known {
            Some((_, _, cast)) => cast,
            None => {
                let mut binder =
                    meridian_sql_pg_catalog::binder(&env.catalog, &env.context, &search_path, "", Vec::new());
                let given = Expr::new(Kind::Param(0), env.catalog.base_type(from));
                let bound = binder
                    .coerce(given.clone(), to, CastContext::Assignment)
                    .or_else(|_| {
                        let text = binder.coerce(given, Oid::TEXT.into(), CastContext::Explicit)?;
                        // An explicit cast with a typmod would truncate a value that is too long.
                        let read = binder.coerce(text, to.oid.into(), CastContext::Explicit)?;
                        binder.coerce(read, to, CastContext::Assignment)
                    })?;
                let cast = Arc::new(optimize_expr(bound, &env.context, &env.catalog)?);
                self.casts.lock().push((from, to, cast.clone()));
                cast
            }
        };
        let env = Arc::new(Env {
            params: Arc::new([value]),
            ..(*env).clone()
        });
        self.level().run.eval(&cast, &[], &env).await
    }

    /// The compiled body of a routine, which the session caches. `key`: what else it depends on.
    pub(super) fn compiled(&self, routine: &Arc<Routine>, key: &[Oid]) -> SqlResult<Arc<Compiled>> {
        let Kept {
            bodies, body_bytes, ..
        } = Kept::of(&self.base)?;
        let key = (routine.oid, key.to_vec());
        let mut bodies = bodies.lock();
        if let Some(known) = bodies.get(&key)
            && std::ptr::eq(known.routine.as_ptr(), Arc::as_ptr(routine))
        {
            return Ok(known.clone());
        }
        let body = Arc::new(Compiled {
            routine: Arc::downgrade(routine),
            ..Compiled::default()
        });
        let earlier_bytes = body_bytes.fetch_add(routine.body.len(), Ordering::Relaxed);
        if bodies.len() >= MAX_BODIES || earlier_bytes > MAX_BODY_BYTES {
            body_bytes.store(routine.body.len(), Ordering::Relaxed);
            bodies.clear();
        }
        bodies.insert(key, body.clone());
        Ok(body)
    }
}

impl Present {
    fn new(env: Env, requests: Vec<SettingRequest>, has_standard_body: bool) -> Self {
        Self {
            search_path: match has_standard_body {
                true => Arc::new([PG_CATALOG]),
                false => search_path_of(&env.context, &env.catalog),
            },
            env: Arc::new(env),
            requests,
        }
    }
}

/// Polls and drops a future with enough stack, however many enclose it.
pub(crate) fn guarded<'a, T: 'a>(
    work: impl Future<Output = T> + Send + 'a,
) -> impl Future<Output = T> + Send + 'a {
    Guarded(Some(Box::pin(work)))
}

struct Guarded<'a, T>(Option<BoxFuture<'a, T>>);

impl<T> Future for Guarded<'_, T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, task: &mut std::task::Context<'_>) -> Poll<T> {
        self.0
            .as_mut()
            .map_or(Poll::Pending, |work| with_stack(|| work.as_mut().poll(task)))
    }
}

impl<T> Drop for Guarded<'_, T> {
    fn drop(&mut self) {
        with_stack(|| drop(self.0.take()));
    }
}
