//! CTEs, the working tables of recursive ones, and the caller's input.
//!
//! A WITH query runs only as far as it is read. Its stream belongs to the `With` operator, through
//! which all of its readers are polled. A reader that has run out of rows asks for more and is
//! pending; the operator then advances the query, and polls its body again.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::{StreamExt, TryStreamExt, stream};
use meridian_sql_ir::catalog::KeyForm;
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::plan::{CteId, Plan};
use meridian_sql_types::memory::Held;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{SqlError, SqlResult};
use parking_lot::Mutex;

use crate::locks::Demand;
use crate::sort::normalized;
use crate::spill::{Tape, TapeWriter};
use crate::tables::KeyTable;
use crate::{BATCH, ExecutionContext, Rows, produce};

/// Beyond `work_mem`, the newest rows spill to a tape when they have about this size.
const TAPE_BYTES: usize = 4 << 20;

/// The rows that operators read from elsewhere than their inputs.
#[derive(Default)]
pub(crate) struct Ctes {
    buffers: Mutex<BTreeMap<CteId, std::sync::Weak<Mutex<Buffer>>>>,
    input: Mutex<Vec<Row>>,
}

/// The rows of a WITH query so far: the first ones in memory, then tapes, then the newest ones.
#[derive(Default)]
struct Buffer {
    rows: Vec<Row>,
    /// Each with the number of rows before it.
    tapes: Vec<(usize, Arc<Tape>)>,
    newest: Vec<Row>,
    is_complete: bool,
    /// A reader waits for more rows.
    is_wanted: bool,
    /// How the newest reader reads.
    demand: Option<Demand>,
}

/// What a reader gets next.
enum Next {
    Rows(Vec<Row>),
    /// It has read so many of these rows already.
    Tape(Arc<Tape>, usize),
}

impl Buffer {
    /// The number of rows before the newest ones.
    fn older(&self) -> usize {
        self.tapes
            .last()
            .map_or(self.rows.len(), |(start, tape)| start + tape.len())
    }

    /// The rows from `start` on; none at the end.
    fn poll_rows(&mut self, start: usize) -> Poll<Next> {
        let rest = match start.checked_sub(self.older()) {
            Some(start) => self.newest.get(start..),
            None => match self
                .tapes
                .partition_point(|(first, _)| *first <= start)
                .checked_sub(1)
            {
                Some(at) => {
                    let (first, tape) = &self.tapes[at];
                    return Poll::Ready(Next::Tape(tape.clone(), start - first));
                }
                None => self.rows.get(start..),
            },
        };
        let rest = rest.unwrap_or_default();
        if rest.is_empty() && !self.is_complete {
            self.is_wanted = true;
            return Poll::Pending;
        }
        Poll::Ready(Next::Rows(rest.iter().take(BATCH).cloned().collect()))
    }
}

/// A running `With` operator.
struct With<'a> {
    run: &'a ExecutionContext,
    env: Arc<Env>,
    buffer: Arc<Mutex<Buffer>>,
    query: Rows<'a>,
    body: Rows<'a>,
    /// Account for the memory of the buffer's first rows, and of its newest ones.
    held: Held,
    newest: Held,
    is_spilling: bool,
}

impl With<'_> {
    fn poll_body(&mut self, context: &mut Context<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        loop {
            if self.buffer.lock().is_wanted {
                let batch = ready!(self.query.poll_next_unpin(context)).transpose()?;
                self.add(batch)?;
            }
            let polled = self.body.poll_next_unpin(context);
            if polled.is_ready() || !self.buffer.lock().is_wanted {
                return polled.map(Option::transpose);
            }
        }
    }

    /// Buffers the next rows of the query. `None`: it has ended.
    fn add(&mut self, batch: Option<Vec<Row>>) -> SqlResult<()> {
        let buffer = &mut *self.buffer.lock();
        (buffer.is_wanted, buffer.is_complete) = (false, batch.is_none());
        let Some(batch) = batch else { return Ok(()) };
        let spill = || self.run.spill(&self.env);
        self.is_spilling |= !buffer.rows.is_empty() && spill().is_sort_full(buffer.rows.len(), &self.held);
        if !self.is_spilling {
            self.held.add_rows(&batch)?;
            buffer.rows.extend(batch);
            return Ok(());
        }
        if self.newest.bytes() > TAPE_BYTES || spill().is_queue_full(buffer.newest.len(), &self.newest) {
            let mut tape = TapeWriter::new(spill());
            for row in std::mem::take(&mut buffer.newest) {
                tape.push(row.iter())?;
            }
            buffer.tapes.push((buffer.older(), tape.close()?));
            self.newest.clear();
        }
        self.newest.add_rows(&batch)?;
        buffer.newest.extend(batch);
        Ok(())
    }
}

impl ExecutionContext {
    /// Sets the rows that [`Plan::Input`] returns next.
    pub fn set_input(&self, rows: Vec<Row>) {
        *self.ctes.input.lock() = rows;
    }

    pub(crate) fn input(&self) -> Rows<'_> {
        let rows = std::mem::take(&mut *self.ctes.input.lock());
        produce(move |mut out| async move {
            out.send_all(rows).await;
            Ok(())
        })
    }

    /// Makes rows readable under an id, as long as the result lives.
    fn publish(&self, id: CteId, buffer: Buffer) -> Arc<Mutex<Buffer>> {
        let buffer = Arc::new(Mutex::new(buffer));
        self.ctes.buffers.lock().insert(id, Arc::downgrade(&buffer));
        buffer
    }

    pub(crate) fn cte_scan(&self, id: CteId, demand: Option<Demand>) -> Rows<'_> {
        if let Some(rows) = self
            .trigger
            .transition
            .as_ref()
            .and_then(|tables| tables.scan(id))
        {
            return rows;
        }
        let buffer = self
            .ctes
            .buffers
            .lock()
            .get(&id)
            .and_then(std::sync::Weak::upgrade);
        produce(move |mut out| async move {
            let buffer =
                buffer.ok_or_else(|| SqlError::internal("a WITH query is read outside of its scope"))?;
            buffer.lock().demand = demand;
            let mut read = 0;
            loop {
                self.flush_spilled().await?;
                match poll_fn(|_| buffer.lock().poll_rows(read)).await {
                    Next::Rows(batch) if batch.is_empty() => return Ok(()),
                    Next::Rows(batch) => {
                        read += batch.len();
                        out.send(batch).await;
                    }
                    Next::Tape(tape, mut known) => {
                        read += tape.len() - known;
                        let mut rows = tape.rows();
                        while let Some(mut batch) = rows.try_next().await? {
                            known -= batch.drain(..known.min(batch.len())).len();
                            out.send(batch).await;
                        }
                    }
                }
            }
        })
    }

    pub(crate) fn with<'a>(&'a self, id: CteId, query: &'a Plan, body: &'a Plan, env: Arc<Env>) -> Rows<'a> {
        produce(move |mut out| async move {
            let buffer = self.publish(id, Buffer::default());
            // The query starts after its first reader, which alone may know how many rows it needs.
            let start = {
                let (buffer, env) = (buffer.clone(), env.clone());
                async move {
                    let demand = buffer.lock().demand;
                    if let Some(demand) = demand.filter(|_| count_readers(body, id) == 1) {
                        self.note_demand(query, demand);
                    }
                    self.rows(query, env)
                }
            };
            let mut with = With {
                buffer,
                query: stream::once(start).flatten().boxed(),
                body: self.rows(body, env.clone()),
                held: self.memory.hold(),
                newest: self.memory.hold(),
                is_spilling: false,
                run: self,
                env,
            };
            while let Some(batch) = poll_fn(|context| with.poll_body(context)).await? {
                out.send(batch).await;
            }
            if query.writes() && !with.buffer.lock().is_complete {
                Self::drain(with.query).await?;
            }
            Ok(())
        })
    }

    pub(crate) fn recursive<'a>(
        &'a self,
        id: CteId,
        first: &'a Plan,
        step: &'a Plan,
        all: bool,
        forms: &'a [(usize, KeyForm)],
        env: Arc<Env>,
    ) -> Rows<'a> {
        produce(move |mut out| async move {
            // The rows of all iterations count as memory, which also ends a recursion that never
            // would.
            let mut held = self.memory.hold();
            let mut seen = KeyTable::new();
            let working_table = self.publish(
                id,
                Buffer {
                    is_complete: true,
                    ..Buffer::default()
                },
            );
            let mut rows = self.rows(first, env.clone());
            loop {
                let mut new = Vec::new();
                while let Some(mut batch) = rows.try_next().await? {
                    match all {
                        true => held.add_rows(&batch)?,
                        false => batch = unseen(batch, forms, &mut seen, &mut held)?,
                    }
                    new.extend_from_slice(&batch);
                    out.send(batch).await;
                }
                if new.is_empty() {
                    return Ok(());
                }
                working_table.lock().rows = new;
                rows = self.rows(step, Arc::new(env.inside(Arc::new(Row::new()))));
            }
        })
    }
}

/// How many operators of a plan and of its subqueries read a WITH query.
fn count_readers(plan: &Plan, id: CteId) -> usize {
    let mut readers = usize::from(matches!(plan, Plan::Cte(read, _) if *read == id));
    plan.for_each_input(&mut |input| readers += count_readers(input, id));
    for subplan in plan.subplans() {
        readers += with_stack(|| count_readers(&subplan.plan, id));
    }
    readers
}

/// The rows that are new to `seen`, the distinct rows so far, which stay in memory.
fn unseen(
    rows: Vec<Row>,
    forms: &[(usize, KeyForm)],
    seen: &mut KeyTable,
    held: &mut Held,
) -> SqlResult<Vec<Row>> {
    let mut fresh = Vec::new();
    for row in rows {
        let changed = (!forms.is_empty()).then(|| normalized(row.clone(), forms));
        if seen.insert(changed.as_ref().unwrap_or(&row), held)? {
            fresh.push(row);
        }
    }
    Ok(fresh)
}
