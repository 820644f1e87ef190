//! Runs the instructions of a body, and handles its errors.
//!
//! It does not recurse: loops, blocks and handlers keep their state on a stack, which a jump
//! unwinds. A restart of the statement needs no error, so no handler can hide one.

use meridian_sql_ir::store::pace;
use meridian_sql_parser::plpgsql::{Handlers, Op};
use meridian_sql_types::error::state;
use meridian_sql_types::interrupt;
use meridian_sql_types::{Datum, SqlError, SqlResult};

use super::locals::{Locals, Typed};
use super::loops::Loop;
use super::messages::is_raised;
use super::results::Results;
use super::spi::Spi;
use super::trace::Activation;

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
}

impl<'a, S: Spi> Machine<'a, S> {
    pub(super) fn new(locals: Locals<'a, S>) -> Self {
        Self {
            activation: Activation::begin(locals.spi.call_stack(), locals.body),
            locals,
            controls: Vec::new(),
            row_count: 0,
            next: 0,
        }
    }

    /// Runs the body, and returns the value of RETURN.
    pub(super) async fn run(mut self, results: &mut Results<'_>) -> SqlResult<Datum> {
        let body = self.locals.body;
        while let Some(instruction) = body.program.code.get(self.next) {
            self.activation.reach(self.next);
            self.next += 1;
            let error = match &instruction.op {
                Op::Return(value) => {
                    let value = match value {
                        Some(value) => Box::pin(self.locals.evaluate(*value)).await.map(Some),
                        None => Ok(None),
                    };
                    match value {
                        Ok(value) => return Box::pin(self.finish(results, value)).await,
                        Err(error) => self.activation.located(error),
                    }
                }
                Op::Reraise => match self.handled() {
                    Some(error) => error.clone(),
                    None => self.activation.located(SqlError::new(
                        state::STACKED_DIAGNOSTICS_ACCESSED_WITHOUT_ACTIVE_HANDLER,
                        "RAISE without parameters cannot be used outside an exception handler",
                    )),
                },
                op => match self.step(op, results).await {
                    Ok(()) => continue,
                    Err(error) => self.activation.located(error),
                },
            };
            Box::pin(self.handle(error)).await?;
        }
        Box::pin(self.finish(results, None)).await
    }

    async fn finish(&mut self, results: &mut Results<'_>, value: Option<Typed>) -> SqlResult<Datum> {
        self.unwind(0)?;
        results.last(&self.locals, value).await
    }

    /// The instructions of tight loops, which allocate no future.
    async fn step(&mut self, op: &'a Op, results: &mut Results<'_>) -> SqlResult<()> {
        match op {
            Op::Assign { target, path, value } => {
                let value = self.locals.evaluate(*value).await?;
                self.locals.assign_target(target, path, value).await?;
            }
            Op::Jump { to, controls } => {
                self.unwind(*controls)?;
                if std::mem::replace(&mut self.next, *to) > *to {
                    pace(1).await;
                }
            }
            Op::JumpUnless { condition, to } => {
                if !self.locals.holds(*condition).await? {
                    self.next = *to;
                }
            }
            Op::Next { targets, to } => {
                let Some(Control::Loop(running)) = self.controls.last_mut() else {
                    return Err(SqlError::internal("a loop has no state"));
                };
                if !running.advance(&mut self.locals, targets).await? {
                    self.unwind(self.controls.len() - 1)?;
                    self.next = *to;
                }
            }
            Op::Block(None) => self.controls.push(Control::Block),
            _ => Box::pin(self.larger_step(op, results)).await?,
        }
        Ok(())
    }

    async fn larger_step(&mut self, op: &'a Op, results: &mut Results<'_>) -> SqlResult<()> {
        let locals = &mut self.locals;
        let (count, sets_found) = match op {
            Op::Initialize { slot, default } => return locals.initialize(*slot, *default).await,
            Op::Append {
                slot,
                element,
                otherwise,
            } => return locals.append(*slot, *element, *otherwise).await,
            Op::Block(Some(handlers)) => {
                let begun = Box::new(locals.spi.begin_subtransaction().await?);
                self.controls.push(Control::Guarded(begun, handlers));
                return Ok(());
            }
            Op::Loop(iteration) => {
                let begun = Box::pin(Loop::begin(locals, iteration)).await?;
                self.controls.push(Control::Loop(begun));
                return Ok(());
            }
            Op::CaseNotFound => {
                return Err(SqlError::new(state::CASE_NOT_FOUND, "case not found")
                    .hint("Add an ELSE part to the CASE statement."));
            }
            Op::ReturnNext(value) => return Box::pin(results.next(locals, *value)).await,
            Op::ReturnQuery(source) => (Box::pin(results.query(locals, source)).await?, true),
            Op::Perform(query) => (Box::pin(locals.perform(*query)).await?, true),
            Op::Execute { source, into } => Box::pin(locals.execute(source, into.as_ref())).await?,
            Op::Call(call) => return Box::pin(locals.call(*call)).await,
            Op::Open {
                cursor,
                query,
                scroll,
            } => {
                return Box::pin(locals.open_cursor(*cursor, query, *scroll))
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
            Op::Assign { .. }
            | Op::Jump { .. }
            | Op::JumpUnless { .. }
            | Op::Next { .. }
            | Op::Block(None)
            | Op::Return(_)
            | Op::Reraise => return Err(SqlError::internal("an instruction was passed over")),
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
            let Some((_, address)) = conditions.find(|(code, _)| catches(code.as_deref(), &error)) else {
                // Whoever handles it undoes more than this block.
                spi.release(&subtransaction)?;
                continue;
            };
            spi.roll_back(*subtransaction).await?;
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

/// Whether a handler for a SQLSTATE, for a class, or for OTHERS takes an error.
pub fn catches(condition: Option<&str>, error: &SqlError) -> bool {
    // These say that the transaction or the store has failed, not the statement. Going on could
    // commit a result that is due to an outage.
    let is_beyond_statement = matches!(error.code.get(..2), Some("08" | "57" | "58" | "72"))
        || [state::SERIALIZATION_FAILURE, state::INSUFFICIENT_RESOURCES].contains(&error.code);
    match condition {
        _ if is_beyond_statement && !is_raised(error) => false,
        None => ![state::QUERY_CANCELED, state::ASSERT_FAILURE].contains(&error.code),
        Some(code) => error
            .code
            .starts_with(code.get(..2).filter(|_| code.ends_with("000")).unwrap_or(code)),
    }
}
