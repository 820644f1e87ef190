//! Rows that are buffered in the order of their arrival, however many they are.

use std::sync::Arc;

use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_types::SqlResult;
use meridian_sql_types::memory::{Held, size};

use super::{Tape, TapeWriter};
use crate::{ExecutionContext, Output, Rows, produce};

/// The first rows in memory, and the others spilled to a tape.
pub struct Spool {
    first: Vec<Row>,
    held: Held,
    rest: Option<Box<TapeWriter>>,
    len: usize,
}

impl Spool {
    /// An empty one, in the memory of this statement.
    pub fn new(run: &ExecutionContext) -> Self {
        Self {
            first: Vec::new(),
            held: run.memory.hold(),
            rest: None,
            len: 0,
        }
    }

    /// Appends a row. [`ExecutionContext::flush_spilled`] must follow soon.
    pub(crate) fn push(&mut self, row: Row, run: &ExecutionContext, env: &Env) -> SqlResult<()> {
        if self.rest.is_none() && self.len > 0 && run.spill(env).is_queue_full(self.len, &self.held) {
            self.rest = Some(Box::new(TapeWriter::new(run.spill(env))));
        }
        self.len += 1;
        match &mut self.rest {
            Some(tape) => tape.push(row.iter()).map(drop),
            None => {
                self.held.add_row(&row, size::slot::<Row>())?;
                self.first.push(row);
                Ok(())
            }
        }
    }

    /// Appends rows, and writes those that are spilled.
    pub async fn append(&mut self, rows: Vec<Row>, run: &ExecutionContext, env: &Env) -> SqlResult<()> {
        rows.into_iter().try_for_each(|row| self.push(row, run, env))?;
        run.flush_spilled().await
    }

    /// Emits all rows.
    pub(crate) async fn send(mut self, out: &mut Output) -> SqlResult<()> {
        out.send_held(self.first, &mut self.held).await;
        match self.rest {
            Some(tape) => Box::pin(async { out.forward(tape.finish().await?.rows()).await }).await,
            None => Ok(()),
        }
    }

    /// Ends it, so that its rows can be read repeatedly.
    pub async fn share(self) -> SqlResult<Arc<SharedRows>> {
        let rest = match self.rest {
            Some(tape) => Some(tape.finish().await?),
            None => None,
        };
        Ok(Arc::new(SharedRows {
            first: self.first,
            _held: self.held,
            rest,
        }))
    }

    pub(crate) fn rows(self) -> Rows<'static> {
        produce(move |mut out| async move { self.send(&mut out).await })
    }
}

/// The rows of a spool, which can be read any number of times.
pub struct SharedRows {
    first: Vec<Row>,
    _held: Held,
    rest: Option<Arc<Tape>>,
}

impl SharedRows {
    /// Reads them from the start.
    pub fn rows(self: Arc<Self>) -> Rows<'static> {
        produce(move |mut out| async move {
            out.send_all(self.first.iter().cloned()).await;
            match self.rest.clone() {
                Some(tape) => out.forward(tape.rows()).await,
                None => Ok(()),
            }
        })
    }
}
