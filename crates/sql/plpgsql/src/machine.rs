//! Runs the instructions of a body, and handles its errors.
//!
//! It does not recurse: loops, blocks and handlers keep their state on a stack, which a jump
//! unwinds. A restart of the statement needs no error, so no handler can hide one.

use meridian_sql_ir::store::{STATEMENT_ROWS, pace};
use meridian_sql_parser::plpgsql::{Handlers, Op, Sql};
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt;
use meridian_sql_types::{Datum, SqlError, SqlResult};

use super::direct::{Direct, Rest};
use super::locals::{Locals, Typed};
use super::loops::Loop;
use super::messages::is_raised;
use super::results::Results;
use super::spi::Spi;
use super::trace::Activation;

/// So many instructions run between two interrupt points. Each counts as a row, and its expressions
/// count their own work.
const DIRECT_INSTRUCTIONS: usize = 64;

/// What lasts while a part of the code runs.
pub(super) enum Control<'a, S: Spi> {
    Block,
    /// A block with handlers.
    Guarded(Box<S::Subtransaction>, &'a Handlers),
    /// A handler, with its error.
    Handling(SqlError),
    Loop(Loop),
}

pub(super) struct Machine<'a, S: Spi> {
    pub(super) locals: Locals<'a, S>,
    /// The innermost is last.
    pub(super) controls: Vec<Control<'a, S>>,
    pub(super) activation: Activation<'a, S>,
    /// `ROW_COUNT`
    pub(super) row_count: u64,
    /// The address of the next instruction.
    next: usize,
    /// How many instructions may run before the next interrupt point.
    until_pause: usize,
    direct: Direct,
}

/// Why a run of instructions that need no future has stopped.
enum Stop<'a> {
    /// The body has no more instructions.
    End,
    /// An interrupt point is due.
    Pause,
    /// This one takes the general way, perhaps with the value that it returns.
    At(&'a Op, Option<Typed>),
}

impl<'a, S: Spi> Machine<'a, S> {
    /// `generation`: that of the environment with which the call began.
    pub(super) fn new(locals: Locals<'a, S>, generation: u64) -> Self {
        Self {
            activation: Activation::begin(locals.spi.call_stack(), locals.body),
            direct: Direct::new(&locals, generation),
            locals,
            controls: Vec::new(),
            row_count: 0,
            next: 0,
            until_pause: DIRECT_INSTRUCTIONS,
        }
    }

    /// Runs the body, and returns the value of RETURN.
    pub(super) async fn run(mut self, results: &mut Results<'_>) -> SqlResult<Datum> {
        loop {
            let error = match self.run_directly() {
                Ok(Stop::End) => return self.finish(results, None).await,
                Ok(Stop::Pause) => {
                    pace(DIRECT_INSTRUCTIONS).await;
                    continue;
                }
                Ok(Stop::At(op, known)) => match op {
                    Op::Return(sql) => match self.result(known, *sql).await {
                        Ok(value) => return self.finish(results, value).await,
                        Err(error) => self.activation.located(error),
                    },
                    Op::Reraise => match self.handled() {
                        Some(error) => error.clone(),
                        None => self.activation.located(SqlError::new(
                            state::STACKED_DIAGNOSTICS_ACCESSED_WITHOUT_ACTIVE_HANDLER,
                            "RAISE without parameters cannot be used outside an exception handler",
                        )),
                    },
                    _ => match Box::pin(self.step(op, known, results)).await {
                        Ok(()) => continue,
                        Err(error) => self.activation.located(error),
                    },
                },
                Err(error) => self.activation.located(error),
            };
            self.direct.outdate();
            Box::pin(self.handle(error)).await?;
        }
    }

    /// The value of RETURN or RETURN NEXT, if it has one.
    async fn result(&mut self, known: Option<Typed>, sql: Option<Sql>) -> SqlResult<Option<Typed>> {
        if let (None, Some(sql)) = (&known, sql) {
            return Box::pin(self.locals.evaluate(sql)).await.map(Some);
        }
        pace(STATEMENT_ROWS).await;
        Ok(known)
    }

    async fn finish(&mut self, results: &mut Results<'_>, value: Option<Typed>) -> SqlResult<Datum> {
        self.unwind(0)?;
        results.last(&self.locals, value).await
    }

    /// Runs instructions, and moves past the first that may have to wait.
    fn run_directly(&mut self) -> SqlResult<Stop<'a>> {
        let body = self.locals.body;
        let code = body.program.code.as_slice();
        while self.until_pause > 0 {
            self.until_pause -= 1;
            let address = self.next;
            let Some(instruction) = code.get(address) else {
                return Ok(Stop::End);
            };
            self.activation.reach(address);
            self.next += 1;
            let op = &instruction.op;
            match op {
                Op::Jump { to, controls } => {
                    if self.controls.len() > *controls {
                        self.unwind(*controls)?;
                    }
                    self.next = *to;
                }
                Op::Next { targets, to } => {
                    match innermost(&mut self.controls)?.advance_directly(&mut self.locals, targets)? {
                        Some(true) => {}
                        Some(false) => self.leave_loop(*to)?,
                        None => return Ok(Stop::At(op, None)),
                    }
                }
                Op::Block(None) => self.controls.push(Control::Block),
                _ => match self.direct.run(&mut self.locals, address, op)? {
                    Rest::Nothing => {}
                    Rest::Jump(to) => self.next = to,
                    Rest::Begin(begun) => self.controls.push(Control::Loop(begun)),
                    Rest::Result(value) => return Ok(Stop::At(op, Some(value))),
                    Rest::Everything => return Ok(Stop::At(op, None)),
                },
            }
        }
        self.until_pause = DIRECT_INSTRUCTIONS;
        Ok(Stop::Pause)
    }

    fn leave_loop(&mut self, to: usize) -> SqlResult<()> {
        self.unwind(self.controls.len() - 1)?;
        self.next = to;
        Ok(())
    }

    /// The general way of an instruction. `known`: the value that it returns, if that is computed.
    async fn step(&mut self, op: &'a Op, known: Option<Typed>, results: &mut Results<'_>) -> SqlResult<()> {
        self.direct.outdate();
        let locals = &mut self.locals;
        let (count, sets_found) = match op {
            Op::Initialize { slot, default } => return locals.initialize(*slot, *default).await,
            Op::Assign { target, path, value } => {
                let value = locals.evaluate(*value).await?;
                return locals.assign_target(target, path, value).await;
            }
            Op::Append { slot, otherwise, .. } => {
                let value = locals.evaluate(*otherwise).await?;
                return locals.assign(*slot, value).await;
            }
            Op::JumpUnless { condition, to } => {
                if !locals.holds(*condition).await? {
                    self.next = *to;
                }
                return Ok(());
            }
            Op::Next { targets, to } => {
                let running = innermost(&mut self.controls)?;
                let has_item = Box::pin(running.advance(locals, targets)).await?;
                return if has_item { Ok(()) } else { self.leave_loop(*to) };
            }
            Op::Block(Some(handlers)) => {
                let begun = Box::new(locals.spi.begin_subtransaction(handlers).await?);
                self.controls.push(Control::Guarded(begun, handlers));
                return Ok(());
            }
            Op::Loop(iteration) => {
                let begun = Box::pin(Loop::begin(locals, iteration, self.next)).await?;
                self.controls.push(Control::Loop(begun));
                return Ok(());
            }
            Op::CaseNotFound => {
                return Err(SqlError::new(state::CASE_NOT_FOUND, "case not found")
                    .hint("Add an ELSE part to the CASE statement."));
            }
            Op::ReturnNext(sql) => {
                let value = self.result(known, *sql).await?;
                return results.next(&self.locals, value).await;
            }
            Op::ReturnQuery(source) => (Box::pin(results.query(locals, source)).await?, true),
            Op::Perform(query) => (Box::pin(locals.perform(*query)).await?, true),
            Op::Execute { source, into } => Box::pin(locals.execute(source, into.as_ref())).await?,
            Op::Call(call) => return Box::pin(locals.call(*call)).await,
            Op::Open {
                cursor,
                query,
                scroll,
            } => {
                let reader = super::loops::cursor_reader(&locals.body.program.code);
                return Box::pin(locals.open_cursor(*cursor, query, *scroll, reader))
                    .await
                    .map(drop);
            }
            Op::Fetch {
                cursor,
                direction,
                count,
                targets,
            } => (
                Box::pin(locals.fetch(*cursor, *direction, *count, targets)).await?,
                true,
            ),
            Op::Close(cursor) => return locals.spi.close_cursor(&locals.cursor_name(*cursor)?),
            Op::Diagnostics { is_stacked, items } => {
                return Box::pin(self.diagnostics(*is_stacked, items)).await;
            }
            Op::Raise(raise) => return Box::pin(locals.raise(raise)).await,
            Op::Assert { condition, message } => return Box::pin(locals.assert(*condition, *message)).await,
            Op::EndTransaction { is_commit, chain } => {
                return locals.spi.end_transaction(*is_commit, *chain).await;
            }
            Op::Jump { .. } | Op::Block(None) | Op::Return(_) | Op::Reraise => {
                return Err(SqlError::internal("an instruction was passed over"));
            }
        };
        self.row_count = count;
        match sets_found {
            true => self.locals.set_found(count > 0),
            false => Ok(()),
        }
    }

    /// Ends all controls but so many, without an error.
    fn unwind(&mut self, kept: usize) -> SqlResult<()> {
        while self.controls.len() > kept {
            match self.controls.pop() {
                Some(Control::Guarded(subtransaction, _)) => self.locals.spi.release(&subtransaction)?,
                Some(Control::Loop(ended)) => ended.end(&mut self.locals)?,
                Some(Control::Block | Control::Handling(_)) | None => {}
            }
        }
        Ok(())
    }

    /// The error of the innermost handler that is running.
    pub(super) fn handled(&self) -> Option<&SqlError> {
        self.controls.iter().rev().find_map(|control| match control {
            Control::Handling(error) => Some(error),
            _ => None,
        })
    }

    /// Goes on at the innermost handler for an error. Fails with it if there is none.
    async fn handle(&mut self, error: SqlError) -> SqlResult<()> {
        // No handler catches the interruption of the statement, whatever its code.
        if interrupt::repeat_failure().is_err() {
            return Err(error);
        }
        let spi = self.locals.spi;
        while let Some(control) = self.controls.pop() {
            let Control::Guarded(subtransaction, handlers) = control else {
                continue;
            };
            let mut conditions = handlers.conditions.iter();
            let found = conditions.find(|(code, _)| catches(code.as_deref(), &error));
            let Some((_, address)) = found.filter(|_| !spi.has_failed()) else {
                // Whoever handles it undoes more than this block.
                spi.release(&subtransaction)?;
                continue;
            };
            spi.roll_back(*subtransaction, &error).await?;
            self.locals.set(handlers.sqlstate, Datum::text(error.code))?;
            self.locals
                .set(handlers.sqlerrm, Datum::text(error.message.as_str()))?;
            self.controls.push(Control::Handling(error));
            self.next = *address;
            return Ok(());
        }
        Err(error)
    }
}

/// The loop whose body ends or begins.
fn innermost<'c, S: Spi>(controls: &'c mut [Control<'_, S>]) -> SqlResult<&'c mut Loop> {
    match controls.last_mut() {
        Some(Control::Loop(running)) => Ok(running),
        _ => Err(SqlError::internal("a loop has no state")),
    }
}

/// Whether a handler for a SQLSTATE, for a class, or for OTHERS takes an error.
pub fn catches(condition: Option<&str>, error: &SqlError) -> bool {
    // These say that the transaction or the store has failed, not the statement. Going on could
    // commit a result that is due to an outage.
    let is_beyond_statement = matches!(error.code.get(..2), Some("08" | "57" | "58" | "72"))
        || [state::SERIALIZATION_FAILURE, state::INSUFFICIENT_RESOURCES].contains(&error.code);
    match condition {
        _ if is_beyond_statement && !is_raised(error) => false,
        None => ![state::QUERY_CANCELED, state::ASSERT_FAILURE].contains(&error.code),
        Some(condition) => names_code(condition, error.code),
    }
}

/// Whether the condition of a handler is a SQLSTATE, or its class.
pub fn names_code(condition: &str, code: &str) -> bool {
    let class = condition.get(..2).filter(|_| condition.ends_with("000"));
    code.starts_with(class.unwrap_or(condition))
}
