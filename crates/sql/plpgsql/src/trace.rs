//! Says where a body is: for the context of errors, and for `PG_CONTEXT`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use meridian_sql_parser::plpgsql::{Op, Source};
use meridian_sql_types::SqlError;
use parking_lot::Mutex;

use super::body::Body;
use super::spi::{Spi, Statement};

/// The calls that are running in a transaction, the innermost last.
pub struct CallStack<S: Spi>(Mutex<Vec<Arc<StackFrame<S>>>>);

struct StackFrame<S: Spi> {
    body: Arc<Body<S>>,
    /// That of the running instruction.
    address: AtomicUsize,
}

/// Keeps a call on the stack until it is dropped.
pub(super) struct Activation<'a, S: Spi> {
    stack: &'a CallStack<S>,
    frame: Arc<StackFrame<S>>,
}

/// Adds the statement of a body to an error that it has raised.
pub(super) fn in_statement(error: SqlError, text: &str) -> SqlError {
    match error.position {
        Some(_) => error.in_query(text),
        None => error.within(&statement_line(text)),
    }
}

fn statement_line(text: &str) -> String {
    // Each level of a recursion adds its statement.
    const MAX_CHARACTERS: usize = 10_000;
    format!("SQL statement \"{text:.MAX_CHARACTERS$}\"")
}

impl<S: Spi> Default for CallStack<S> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<S: Spi> StackFrame<S> {
    fn line(&self) -> String {
        let title = &self.body.title;
        let Some(instruction) = self.body.program.code.get(self.address.load(Ordering::Relaxed)) else {
            return format!("PL/pgSQL function {title}");
        };
        let line = instruction.line;
        match instruction.op {
            Op::Initialize { .. } => {
                format!(
                    "PL/pgSQL function {title} line {line} during statement block local variable initialization"
                )
            }
            _ => format!(
                "PL/pgSQL function {title} line {line} at {}",
                instruction.statement
            ),
        }
    }

    /// The statement that it is running, if that is static SQL.
    fn statement(&self) -> Option<String> {
        match self
            .body
            .program
            .code
            .get(self.address.load(Ordering::Relaxed))?
            .op
        {
            Op::Perform(sql)
            | Op::Call(sql)
            | Op::Execute {
                source: Source::Static(sql),
                ..
            } => Some(statement_line(self.body.statement(sql).ok()?.text())),
            _ => None,
        }
    }
}

impl<'a, S: Spi> Activation<'a, S> {
    pub(super) fn begin(stack: &'a CallStack<S>, body: &Arc<Body<S>>) -> Self {
        let frame = Arc::new(StackFrame {
            body: body.clone(),
            address: AtomicUsize::new(0),
        });
        stack.0.lock().push(frame.clone());
        Self { stack, frame }
    }

    pub(super) fn reach(&self, address: usize) {
        self.frame.address.store(address, Ordering::Relaxed);
    }

    /// Adds the running instruction to the context of an error.
    pub(super) fn located(&self, error: SqlError) -> SqlError {
        error.within(&self.frame.line())
    }

    /// The context of an error, or else the running instruction, and then the enclosing calls.
    pub(super) fn with_callers(&self, context: Option<&str>) -> String {
        let mut lines = vec![context.map_or_else(|| self.frame.line(), str::to_owned)];
        for caller in self.stack.0.lock().iter().rev().skip(1) {
            lines.extend(caller.statement().into_iter().chain([caller.line()]));
        }
        lines.join("\n")
    }
}

impl<S: Spi> Drop for Activation<'_, S> {
    fn drop(&mut self) {
        let mut frames = self.stack.0.lock();
        if let Some(index) = frames.iter().rposition(|frame| Arc::ptr_eq(frame, &self.frame)) {
            frames.remove(index);
        }
    }
}
