//! Counts what a session keeps between its statements: syntax trees, and the steps from which a
//! transaction can run again.

use std::sync::Arc;

use super::Engine;
use super::lock_table::lock_of;
use super::transaction::{Open, Step};
use meridian_sql_types::memory::{Held, Memory, size};
use crate::session::Statement;
use meridian_sql_types::{SqlResult, syntax};

/// Shorter texts are not counted. A session has a limited number of them.
const COUNTED_TEXT: usize = 512;
/// The memory for each token while a text is parsed and planned, and that of its tree and plan.
const PARSING_BYTES: usize = 600;
const TREE_BYTES: usize = 250;
/// A transaction whose steps take more does not run again.
const MAX_STEP_BYTES: usize = 64 << 20;

impl Engine {
    /// Memory that counts against the budget of the process, like that of one statement.
    pub(super) fn memory(&self) -> Memory {
        Memory::within(self.budget.clone(), self.options.memory)
    }

    /// Parses a text. Its memory counts as long as one of its statements lives.
    pub(super) fn parse(&self, text: &str) -> SqlResult<Vec<Arc<Statement>>> {
        if text.len() < COUNTED_TEXT {
            return syntax::parse(text);
        }
        let tokens = syntax::count_tokens(text)?;
        let mut held = self.memory().hold();
        held.set(tokens * PARSING_BYTES + text.len() * 4)?;
        let mut statements = syntax::parse(text)?;
        held.set(tokens * TREE_BYTES + text.len() * 3)?;
        let held = Arc::new(held);
        for statement in &mut statements {
            Arc::make_mut(statement).memory = Some(held.clone());
        }
        Ok(statements)
    }

    /// The statement of PREPARE, which is a part of `text`.
    pub(super) fn retain(&self, text: &str, tree: &sqlparser::ast::Statement) -> SqlResult<Arc<Statement>> {
        let mut held = self.memory().hold();
        let tokens = syntax::count_tokens(&tree.to_string())?;
        held.set(size_of::<Statement>() + tokens * TREE_BYTES + text.len() * 3)?;
        let mut statement = Statement::new(text, Some(tree.clone()));
        statement.memory = Some(Arc::new(held));
        Ok(Arc::new(statement))
    }
}

/// The memory of the steps of a transaction.
pub(super) struct StepMemory {
    held: Held,
    /// Of their syntax trees, which count by themselves.
    trees: usize,
}

impl StepMemory {
    pub(super) fn new(memory: &Memory) -> Self {
        Self {
            held: memory.hold(),
            trees: 0,
        }
    }
}

impl Open {
    /// Remembers a statement, and returns its place. `None`: the transaction cannot run again, so
    /// it needs only a step besides LOCK TABLE, which shows that it has read or written.
    pub(super) fn add_step(&mut self, step: Step) -> Option<usize> {
        let statement = &step.prepared.statement;
        let last = self.steps.last().map(|last| &last.prepared.statement);
        let mut bytes = size::slot::<Step>() + size_of::<meridian_sql_types::Context>();
        if last.is_none_or(|last| !Arc::ptr_eq(&last.text, &statement.text)) {
            match &statement.memory {
                Some(held) => self.step_memory.trees += held.bytes(),
                None => bytes += size_of::<Statement>(),
            }
        }
        let StepMemory { held, trees } = &mut self.step_memory;
        let bytes = step
            .params
            .iter()
            .map(size::heap)
            .fold(bytes, usize::saturating_add);
        self.is_replayable &= held.add(bytes).is_ok() && held.bytes() + *trees <= MAX_STEP_BYTES;
        if !self.is_replayable && self.steps.last().is_some_and(|last| lock_of(last).is_none()) {
            held.release(bytes);
            return None;
        }
        self.steps.push(step);
        Some(self.steps.len() - 1)
    }
}
