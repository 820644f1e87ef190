//! Calls every function, operator, aggregate, cast and type input with large arguments, and finds
//! those that work for long without an interrupt point.
//!
//! Work that reports no steps shows only as time. So this measures the processor time of the
//! thread, in units of a simple pass over a large argument, and asks again before it accuses.

use std::hint::black_box;
use std::pin::pin;
use std::sync::Arc;
use std::task::{self, Poll, Waker};
use std::time::Duration;

use meridian_sql::catalog::Catalog;
use meridian_sql::expr::{Env, Expr, Kind};
use meridian_sql::function::{Descriptor, Implementation, interruptibly};
use meridian_sql::functions::collation::VARIANTS;
use meridian_sql::memory::Budget;
use meridian_sql::types::{BUILT_IN, binary, cast, text};
use meridian_sql::{Context, Datum, Oid, SqlResult, builtins};
use meridian_sql_types::interrupt::{self, Handler};
use meridian_sql_types::session::{Execution, Session};
use nix::time::ClockId;
use parking_lot::Mutex;

use super::arguments::{Arguments, concrete, small};

/// So many simple passes may lie between two checks.
const MAX_PASSES: u32 = 10;
/// Bounds the results, because one copy of a value is not interrupted.
const MEMORY_BYTES: usize = 16 << 20;
/// The rows of a window. They are enough to show work that is quadratic.
const WINDOW_ROWS: usize = 10_000;

fn processor_time() -> Duration {
    ClockId::CLOCK_THREAD_CPUTIME_ID.now().unwrap().into()
}

/// Measures the time between checks, and cancels a call that has shown enough of them.
struct Watch(Mutex<Watched>);

struct Watched {
    checks_left: usize,
    last: Duration,
    longest: Duration,
}

impl Handler for Watch {
    fn check(&self) -> SqlResult<()> {
        let mut watched = self.0.lock();
        let now = processor_time();
        watched.longest = watched.longest.max(now - watched.last);
        watched.last = now;
        watched.checks_left = watched.checks_left.checked_sub(1).ok_or_else(super::cancelled)?;
        Ok(())
    }
}

/// Polls until the work ends, is cancelled, or seems to wait for something that never comes.
fn drive<T>(work: impl Future<Output = SqlResult<T>>) -> SqlResult<T> {
    let mut work = pin!(work);
    for _ in 0..100 {
        if let Poll::Ready(outcome) = work.as_mut().poll(&mut task::Context::from_waker(Waker::noop())) {
            return outcome;
        }
        interrupt::repeat_failure()?;
    }
    Err(super::cancelled())
}

/// The text of a call whose arguments are parameters.
fn call_of(function: &Descriptor) -> String {
    let parameters = Vec::from_iter((1..=function.args.len()).map(|number| format!("${number}")));
    format!("{}.{}({})", function.schema, function.name, parameters.join(", "))
}

struct Walk {
    arguments: Arguments,
    is_thorough: bool,
    pass: Duration,
    accused: Vec<String>,
}

impl Walk {
    fn new(bytes: usize, is_thorough: bool) -> Self {
        let text = "é".repeat(bytes / 2);
        let pass = |_| {
            let start = processor_time();
            black_box(
                text.bytes()
                    .map(|byte| char::from(black_box(byte)))
                    .collect::<String>(),
            );
            processor_time() - start
        };
        Self {
            arguments: Arguments::new(bytes),
            is_thorough,
            pass: (0..5).map(pass).min().unwrap(),
            accused: Vec::new(),
        }
    }

    /// Errors are as good as results, if they come soon.
    fn watch<T>(&mut self, name: &str, work: impl Fn(&Env) -> SqlResult<T>) {
        self.watch_for(if self.is_thorough { 25 } else { 2 }, name, work);
    }

    fn watch_for<T>(&mut self, checks: usize, name: &str, mut work: impl FnMut(&Env) -> SqlResult<T>) {
        let mut longest = || {
            let env = Env {
                context: Arc::new(Context {
                    memory: Arc::new(Budget::new(MEMORY_BYTES)),
                    ..Context::default()
                }),
                catalog: Arc::new(Catalog::new(1, [])),
                params: Arc::default(),
                outer: Vec::new(),
            };
            interrupt::check().unwrap();
            let watch = Arc::new(Watch(Mutex::new(Watched {
                checks_left: checks,
                last: processor_time(),
                longest: Duration::ZERO,
            })));
            let _outcome = interrupt::with_handler(watch.clone(), || work(&env));
            let watched = watch.0.lock();
            watched.longest.max(processor_time() - watched.last)
        };
        if (0..3).all(|_| longest() > MAX_PASSES * self.pass) {
            self.accused.push(name.to_owned());
        }
    }

    /// For the functions that are parts of the executor, and need a transaction.
    fn query(&mut self, text: &str, function: &Descriptor, args: &[Datum]) {
        let mut session = super::session();
        interrupt::check().unwrap();
        let statement = session.parse(text).unwrap().remove(0);
        let types = Vec::from_iter(function.args.iter().copied().map(concrete));
        let prepared = drive(session.prepare(&statement, &types)).expect(text);
        self.watch_for(2_000, text, |_| {
            let outcome = drive(async {
                if let Execution::Rows(portal) = session.execute(prepared.clone(), args.to_vec()).await? {
                    while session.fetch(portal, 0).await?.done.is_none() {}
                }
                Ok(())
            });
            session.abort();
            drive(session.sync()).and(outcome)
        });
    }

    /// Its rows are the large argument of a window function. The frame excludes all of them.
    fn window(&mut self, function: &Descriptor) {
        let text = format!(
            "SELECT {} OVER (RANGE CURRENT ROW EXCLUDE GROUP) FROM generate_series(1, {WINDOW_ROWS}) LIMIT 1",
            call_of(function)
        );
        self.query(
            &text,
            function,
            &Vec::from_iter(function.args.iter().copied().map(small)),
        );
    }

    fn function(&mut self, function: &Descriptor) {
        if let Implementation::Window(_) = function.implementation {
            self.window(function);
        }
        for (number, args) in self
            .arguments
            .lists(function.args, self.is_thorough)
            .iter()
            .enumerate()
        {
            let name = format!("{}{:?} with list {number}", function.name, function.args);
            match function.implementation {
                Implementation::Pure(_) | Implementation::Catalog(_) => {
                    self.watch(&name, |env| function.invoke(args, env))
                }
                Implementation::Set(_) | Implementation::CatalogSet(_) => {
                    self.watch(&name, |env| {
                        function.invoke_set(args, env)?.try_for_each(|row| row.map(drop))
                    });
                }
                Implementation::Aggregate(aggregate) => self.watch(&name, |env| {
                    let mut state = (aggregate.begin)(&Vec::from_iter(args.iter().map(Datum::type_of)));
                    interruptibly(args, || {
                        state.add(args)?;
                        state.add(args)?;
                        state.result(&env.context)
                    })
                }),
                // No statement can name it.
                Implementation::Waiting(_) | Implementation::WaitingSet(_) if function.is_internal => {}
                Implementation::Waiting(_) | Implementation::WaitingSet(_) => {
                    self.query(&format!("SELECT {}", call_of(function)), function, args);
                }
                Implementation::Window(_) => {
                    let text = format!(
                        "SELECT {} OVER (ORDER BY $1) FROM generate_series(1, 100)",
                        call_of(function)
                    );
                    self.query(&text, function, args);
                }
            }
        }
    }

    fn functions(&mut self, are_operators: bool) {
        let registry = &builtins().functions;
        let variants = VARIANTS
            .iter()
            .flat_map(|variants| variants.functions)
            .map(Descriptor::of_function);
        for function in registry.all().iter().copied().chain(variants) {
            // The function behind an operator is the same code.
            if function.is_operator == are_operators && registry.symbol_of(&function).is_none() {
                self.function(&function);
            }
        }
    }

    /// Casts from and to `text` are the input and output functions.
    fn types(&mut self) {
        let all = BUILT_IN.iter().map(|ty| ty.oid).chain(Oid::TEXT.array());
        for from in all.clone() {
            for written in self.arguments.texts(from) {
                self.watch(&format!("input of {from}"), |env| {
                    text::parse(&written, from.into(), &env.context)
                });
            }
            let values = self.arguments.large(from).to_vec();
            let values = values.iter().filter(|value| value.type_of() == from);
            for value in values.take(if self.is_thorough { usize::MAX } else { 1 }) {
                self.watch(&format!("binary form of {from}"), |_| {
                    let mut bytes = Vec::new();
                    interrupt::catch(|| binary::write(value, from.into(), &mut bytes))?;
                    binary::parse(&bytes, from.into())
                });
                for to in all.clone().filter(|to| cast::context(from, *to).is_some()) {
                    let input = Box::new(Expr::constant(value.clone(), from));
                    let cast = Expr::new(
                        Kind::Cast {
                            input,
                            is_explicit: true,
                        },
                        to,
                    );
                    self.watch(&format!("cast from {from} to {to}"), |env| cast.eval(&[], env));
                }
            }
        }
    }
}

/// What a quick walk accuses.
fn quickly(visit: impl FnOnce(&mut Walk)) -> Vec<String> {
    let mut walk = Walk::new(1 << 17, false);
    visit(&mut walk);
    walk.accused
}

const NONE: [&str; 0] = [];

#[test]
fn every_function_has_interrupt_points() {
    assert_eq!(quickly(|walk| walk.functions(false)), NONE);
}

#[test]
fn every_operator_has_interrupt_points() {
    assert_eq!(quickly(|walk| walk.functions(true)), NONE);
}

#[test]
fn every_cast_and_input_has_interrupt_points() {
    assert_eq!(quickly(Walk::types), NONE);
}

#[test]
#[ignore = "tries more arguments, and follows each call further"]
fn everything_has_interrupt_points_throughout() {
    let mut walk = Walk::new(1 << 17, true);
    walk.functions(false);
    walk.functions(true);
    walk.types();
    assert_eq!(walk.accused, NONE);
}

#[test]
fn a_function_without_interrupt_points_is_found() {
    let forgetful = Descriptor::pure("forgetful", &[Oid::BIT], Oid::VOID, |_, args| {
        for number in 0..args[0].steps() * 120 {
            black_box(format!("{number:e}"));
        }
        Ok(Datum::Null)
    });
    assert_eq!(quickly(|walk| walk.function(&forgetful)).len(), 1);
}
