//! WITH queries, the working tables of recursive ones, and the caller's input.
//!
//! A WITH query runs only as far as it is read. Its stream belongs to the `With` operator, through
//! which all of its readers are polled. A reader that has run out of rows asks for more and is
//! pending; the operator then advances the query, and polls its body again.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use futures::{StreamExt, TryStreamExt};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::plan::{CteId, Plan};
use meridian_sql_types::memory::Held;
use meridian_sql_types::{SqlError, SqlResult};

use crate::run::lock;
use crate::set::Seen;
use crate::{BATCH, Rows, Run, produce};

/// The rows that operators read from elsewhere than their inputs.
#[derive(Default)]
pub(crate) struct Ctes {
    buffers: Mutex<BTreeMap<CteId, std::sync::Weak<Mutex<Buffer>>>>,
    input: Mutex<Vec<Row>>,
}

#[derive(Default)]
struct Buffer {
    rows: Vec<Row>,
    is_complete: bool,
    /// A reader waits for more rows.
    is_wanted: bool,
}

impl Buffer {
    /// The rows from `start` on; none at the end.
    fn poll_rows(&mut self, start: usize) -> Poll<Vec<Row>> {
        let rest = self.rows.get(start..).unwrap_or_default();
        if rest.is_empty() && !self.is_complete {
            self.is_wanted = true;
            return Poll::Pending;
        }
        Poll::Ready(rest.iter().take(BATCH).cloned().collect())
    }
}

/// A running `With` operator.
struct With<'a> {
    buffer: Arc<Mutex<Buffer>>,
    query: Rows<'a>,
    body: Rows<'a>,
    held: Held,
}

impl With<'_> {
    fn poll_body(&mut self, context: &mut Context<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        loop {
            if lock(&self.buffer).is_wanted {
                let batch = ready!(self.query.poll_next_unpin(context)).transpose()?;
                self.held.add_rows(batch.as_deref().unwrap_or_default())?;
                let mut buffer = lock(&self.buffer);
                (buffer.is_wanted, buffer.is_complete) = (false, batch.is_none());
                buffer.rows.extend(batch.unwrap_or_default());
            }
            let polled = self.body.poll_next_unpin(context);
            if polled.is_ready() || !lock(&self.buffer).is_wanted {
                return polled.map(Option::transpose);
            }
        }
    }
}

impl Run {
    /// Sets the rows that [`Plan::Input`] returns next.
    pub fn set_input(&self, rows: Vec<Row>) {
        *lock(&self.ctes.input) = rows;
    }

    pub(crate) fn input(&self) -> Rows<'_> {
        let rows = std::mem::take(&mut *lock(&self.ctes.input));
        produce(move |mut out| async move {
            out.send_all(rows).await;
            Ok(())
        })
    }

    /// Makes rows readable under an id, as long as the result lives.
    fn publish(&self, id: CteId, buffer: Buffer) -> Arc<Mutex<Buffer>> {
        let buffer = Arc::new(Mutex::new(buffer));
        lock(&self.ctes.buffers).insert(id, Arc::downgrade(&buffer));
        buffer
    }

    pub(crate) fn cte_scan(&self, id: CteId) -> Rows<'_> {
        let buffer = lock(&self.ctes.buffers)
            .get(&id)
            .and_then(std::sync::Weak::upgrade);
        produce(move |mut out| async move {
            let buffer =
                buffer.ok_or_else(|| SqlError::internal("a WITH query is read outside of its scope"))?;
            let mut read = 0;
            loop {
                let batch = poll_fn(|_| lock(&buffer).poll_rows(read)).await;
                if batch.is_empty() {
                    return Ok(());
                }
                read += batch.len();
                out.send(batch).await;
            }
        })
    }

    pub(crate) fn with<'a>(&'a self, id: CteId, query: &'a Plan, body: &'a Plan, env: Arc<Env>) -> Rows<'a> {
        produce(move |mut out| async move {
            let mut with = With {
                buffer: self.publish(id, Buffer::default()),
                query: self.rows(query, env.clone()),
                body: self.rows(body, env),
                held: self.memory.hold(),
            };
            while let Some(batch) = poll_fn(|context| with.poll_body(context)).await? {
                out.send(batch).await;
            }
            if query.writes() && !lock(&with.buffer).is_complete {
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
        padded: &'a [usize],
        env: Arc<Env>,
    ) -> Rows<'a> {
        produce(move |mut out| async move {
            // The rows of all iterations count, which also ends a recursion that never would.
            let mut held = self.memory.hold();
            let mut seen = Seen::new(self.memory.hold());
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
                        false => batch = seen.fresh(batch, padded)?,
                    }
                    new.extend_from_slice(&batch);
                    out.send(batch).await;
                }
                if new.is_empty() {
                    return Ok(());
                }
                lock(&working_table).rows = new;
                rows = self.rows(step, Arc::new(env.inside(Arc::new(Row::new()))));
            }
        })
    }
}
