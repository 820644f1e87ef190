//! One call of a routine: the user, the settings and the catalog with which its statements run.
//! PostgreSQL calls this the server programming interface.
//!
//! SET in a body is a request, like a call of `set_config()`. Each statement runs with the requests
//! so far, and the session applies them at the end.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::Poll;

use futures::future::BoxFuture;
use meridian_sql_executor::ExecutionContext;
use meridian_sql_ir::catalog::{Catalog, Routine};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Volatility;
use meridian_sql_plpgsql::{CachedBody, CallStack};
use meridian_sql_types::settings::SettingRequest;
use meridian_sql_types::stack::{Nested, with_stack};
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};
use parking_lot::Mutex;

use super::at_once::HandledWaits;
use super::detached::Sandbox;
use super::fetches::Fetches;
use super::generation::Generation;
use super::transactions::{Control, can_commit};
use super::{Embedded, RoutineRuntime};
use crate::engine::cursor::DefinerCall;
use crate::engine::frame::Frame;
use crate::engine::tracking::Recorder;

/// The capacity of a session's cache of compiled bodies.
const MAX_BODIES: usize = 500;
/// The length of their texts together. A compiled body takes many times as much.
const MAX_BODY_BYTES: usize = 2 << 20;

/// The environment of the body of a routine.
pub(crate) struct Spi {
    state: Mutex<State>,
    pub(super) calls: Arc<CallStack<Self>>,
    /// If it may end transactions, or the query of a cursor calls it during a fetch.
    pub(super) control: Option<Arc<Control>>,
    /// How many of its blocks with handlers are running.
    pub(super) subtransactions: AtomicUsize,
    /// The most that one of them handles.
    pub(super) handled_waits: Mutex<HandledWaits>,
    /// The wait for the locks of earlier writes has failed, which none of them may handle.
    pub(super) has_failed: AtomicBool,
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
}

/// What a call has of its present transaction.
pub(in crate::engine) struct Level {
    pub(in crate::engine) host: Arc<RoutineRuntime>,
    pub(in crate::engine) run: ExecutionContext,
    /// The context without the requests.
    context: Arc<Context>,
    /// Its running statement locks what it writes, even if the client's does not.
    pub(super) locks_writes: AtomicBool,
}

/// What the next statement runs with.
#[derive(Clone)]
pub(super) struct Present {
    pub(super) env: Arc<Env>,
    pub(super) search_path: Arc<[Oid]>,
    /// Whether its catalog [lags](crate::engine::lagging).
    pub(super) lags: bool,
}

/// What the statements of a call can change.
pub(super) struct State {
    level: Arc<Level>,
    pub(super) env: Arc<Env>,
    pub(super) generation: Arc<Generation>,
    /// Those that the context reflects.
    requests: Vec<SettingRequest>,
}

/// The bodies of a routine, by the types of its parameters in a call.
type Bodies = BTreeMap<Vec<Oid>, Arc<Compiled>>;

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
    bodies: Mutex<BTreeMap<Oid, Bodies>>,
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
        let mut spi = Self::with_run(host, run.for_routine()?, env, routine)?;
        if let Some(fetches) = Fetches::of(run) {
            spi.control = fetches.control().filter(|_| spi.is_volatile);
            spi.follow_transaction();
        } else if let Some(control) = run.control.get().filter(|_| can_commit(routine)) {
            spi.control = control.clone().downcast().ok();
        }
        Ok(spi)
    }

    /// Begins a call whose body has this run. It cannot end transactions.
    pub(super) fn with_run(
        host: Arc<RoutineRuntime>,
        run: ExecutionContext,
        env: &Env,
        routine: &Routine,
    ) -> SqlResult<Self> {
        run.transaction.locks.note_read(routine.oid.0);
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
        let (calls, context) = (host.calls.get_or_init(Arc::default).clone(), base.clone());
        let level = Arc::new(Level::new(host, run, context));
        Ok(Self {
            calls,
            definer,
            control: None,
            subtransactions: AtomicUsize::new(0),
            handled_waits: Mutex::new(HandledWaits::None),
            has_failed: AtomicBool::new(false),
            is_volatile: routine.volatility == Volatility::Volatile,
            has_standard_body,
            first_catalog: env.catalog.clone(),
            base,
            caller,
            state: Mutex::new(State::new(level, env, Vec::new(), has_standard_body)),
        })
    }

    pub(in crate::engine) fn level(&self) -> Arc<Level> {
        self.state.lock().level.clone()
    }

    /// The context of the statement that has called it.
    pub(super) fn caller_context(&self) -> &Arc<Context> {
        self.caller.as_ref().map_or(&self.base, |(context, _)| context)
    }

    /// Goes on in the transaction of this frame.
    pub(super) fn move_to(&self, host: Arc<RoutineRuntime>, frame: &Frame) {
        host.calls.get_or_init(|| self.calls.clone());
        // A function keeps its user and settings. Those of a procedure follow the transaction.
        let context = if self.may_commit() {
            &frame.env.context
        } else {
            &self.base
        };
        let env = Env {
            context: context.clone(),
            ..(*frame.env).clone()
        };
        let level = Level::new(host, frame.run.continuing(&self.level().run), context.clone());
        *self.state.lock() = State::new(Arc::new(level), env, Vec::new(), self.has_standard_body);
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
        self.with_state(|state| Present {
            env: state.env.clone(),
            search_path: state.generation.search_path.clone(),
            lags: state.lags(),
        })
    }

    /// Whether the catalog of its last statement has lagged.
    pub(super) fn has_lagged(&self) -> bool {
        self.state.lock().lags()
    }

    /// Reads the state with which the next statement runs.
    pub(super) fn with_state<T>(&self, read: impl FnOnce(&State) -> T) -> SqlResult<T> {
        let mut state = self.state.lock();
        if let Some(changed) = self.changed(&state)? {
            *state = changed;
        }
        Ok(read(&state))
    }

    /// The successor of a state, if there is another catalog or there are other requests.
    fn changed(&self, state: &State) -> SqlResult<Option<State>> {
        let level = &state.level;
        let (pending, requests) = (level.host.pending.lock(), self.base.requests.lock());
        let catalog = match level.host.is_changing() {
            true => &state.env.catalog,
            false => &pending.catalog,
        };
        if Arc::ptr_eq(catalog, &state.env.catalog) && *requests == state.requests {
            return Ok(None);
        }
        let has_only_caught_up = state.lags()
            && *requests == state.requests
            && pending.temporary.is_empty()
            && pending.roles.is_none();
        // With a new context, each further call from the same plan would begin a generation.
        let context = if has_only_caught_up {
            state.env.context.clone()
        } else {
            let mut context = with_requests(&level.context, &requests)?;
            let mut created = pending.temporary.iter();
            let schema = created.find_map(|(oid, _)| Some(catalog.object(*oid)?.schema()));
            context.temporary_schema = schema.or(state.env.context.temporary_schema);
            if let Some(roles) = &pending.roles {
                context.roles = roles.clone();
            }
            Arc::new(context)
        };
        let env = Env {
            context,
            catalog: catalog.clone(),
            ..(*state.env).clone()
        };
        Ok(Some(State::new(
            level.clone(),
            env,
            requests.clone(),
            self.has_standard_body,
        )))
    }

    /// The compiled body of a routine, which the session caches. `key`: what else it depends on.
    pub(super) fn compiled(&self, routine: &Arc<Routine>, key: &[Oid]) -> SqlResult<Arc<Compiled>> {
        let Kept {
            bodies, body_bytes, ..
        } = Kept::of(&self.base)?;
        let mut bodies = bodies.lock();
        if let Some(known) = bodies.get(&routine.oid).and_then(|all| all.get(key))
            && std::ptr::eq(known.routine.as_ptr(), Arc::as_ptr(routine))
        {
            return Ok(known.clone());
        }
        let body = Arc::new(Compiled {
            routine: Arc::downgrade(routine),
            ..Compiled::default()
        });
        let earlier_bytes = body_bytes.fetch_add(routine.body.len(), Ordering::Relaxed);
        if bodies.values().map(Bodies::len).sum::<usize>() >= MAX_BODIES || earlier_bytes > MAX_BODY_BYTES {
            body_bytes.store(routine.body.len(), Ordering::Relaxed);
            bodies.clear();
        }
        bodies
            .entry(routine.oid)
            .or_default()
            .insert(key.to_vec(), body.clone());
        Ok(body)
    }
}

impl Level {
    fn new(host: Arc<RoutineRuntime>, run: ExecutionContext, context: Arc<Context>) -> Self {
        Self {
            host,
            run,
            context,
            locks_writes: AtomicBool::new(false),
        }
    }

    /// The run for a statement of a body.
    pub(super) fn statement_run(&self, is_volatile: bool) -> ExecutionContext {
        let mut run = self.run.for_statement(is_volatile);
        run.locking.locks_writes |= self.locks_writes.load(Ordering::Relaxed);
        let pending = self.host.pending.lock();
        if pending.has_changed {
            run.committed = Some(pending.committed.clone());
            run.locking.has_new_parents |= pending.has_new_parents;
        }
        run
    }
}

impl State {
    fn new(level: Arc<Level>, env: Env, requests: Vec<SettingRequest>, has_standard_body: bool) -> Self {
        let Level { host, run, .. } = &*level;
        Self {
            generation: host.generations.of(&env, &run.transaction, has_standard_body),
            level,
            env: Arc::new(env),
            requests,
        }
    }

    pub(super) fn lags(&self) -> bool {
        self.level.host.lag.affects(&self.env.catalog)
    }
}

/// Polls and drops a future with enough stack, however many enclose it.
pub(crate) fn guarded<'a, T: 'a>(
    work: impl Future<Output = T> + Send + 'a,
) -> impl Future<Output = T> + Send + 'a {
    let work: BoxFuture<'a, T> = Box::pin(work);
    Guarded(Nested(Some(work)))
}

struct Guarded<'a, T>(Nested<BoxFuture<'a, T>>);

impl<T> Future for Guarded<'_, T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, task: &mut std::task::Context<'_>) -> Poll<T> {
        let Nested(work) = &mut self.0;
        work.as_mut()
            .map_or(Poll::Pending, |work| with_stack(|| work.as_mut().poll(task)))
    }
}
