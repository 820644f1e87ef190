//! Lends a call of a routine to the interpreter of PL/pgSQL.

use std::any::Any;
use std::sync::Arc;

use futures::TryFutureExt;
use meridian_sql_binder::{Binder, Shape, Variables};
use meridian_sql_executor::Rows;
use meridian_sql_ir::catalog::{Catalog, Routine};
use meridian_sql_ir::expr::{Env, Fields};
use meridian_sql_parser::ast::Direction;
use meridian_sql_plpgsql::{self as plpgsql, CallStack, Collected, Fetched};
use meridian_sql_types::memory::Held;
use meridian_sql_types::session::Notice;
use meridian_sql_types::{Datum, Oid, SqlResult, Type};

use super::statements::Unread;
use super::{Embedded, Results, Spi, Subtransaction};
use crate::engine::cursor::Caller;
use crate::engine::frame::Frame;

impl plpgsql::Spi for Spi {
    type Statement = Embedded;
    type Frame = Frame;
    type Subtransaction = Subtransaction;
    type CursorRows = (Results, Option<Unread>);

    fn env(&self) -> SqlResult<Arc<Env>> {
        self.env()
    }

    fn frame(&self) -> SqlResult<Self::Frame> {
        self.frame()
    }

    fn hold(&self) -> Held {
        self.hold()
    }

    fn call_stack(&self) -> &CallStack<Self> {
        self.call_stack()
    }

    fn notice(&self, notice: Notice) {
        self.notice(notice);
    }

    fn check_result(&self, shape: &Shape) -> SqlResult<()> {
        self.check_result(shape)
    }

    fn compiled<T: Any + Send + Sync>(
        &self,
        routine: &Arc<Routine>,
        key: &[Oid],
        compile: impl FnOnce() -> SqlResult<T>,
    ) -> SqlResult<Arc<T>> {
        self.compiled(routine, key, compile)
    }

    fn cast(&self, value: Datum, from: Type, to: Type) -> impl Future<Output = SqlResult<Datum>> {
        self.cast(value, from, to)
    }

    fn value(
        &self,
        statement: &Embedded,
        variables: &dyn Variables,
    ) -> impl Future<Output = SqlResult<(Datum, Shape)>> {
        self.value(statement, variables)
    }

    fn run(
        &self,
        statement: &Embedded,
        variables: &dyn Variables,
        limit: Option<usize>,
    ) -> impl Future<Output = SqlResult<Collected>> {
        self.run(statement, variables, limit)
            .map_ok(Results::into_collected)
    }

    fn drain(&self, statement: &Embedded, variables: &dyn Variables) -> impl Future<Output = SqlResult<u64>> {
        self.drain(statement, variables)
    }

    fn open(
        &self,
        statement: &Embedded,
        variables: &dyn Variables,
    ) -> impl Future<Output = SqlResult<(Fields, Rows<'static>)>> {
        self.open(statement, variables)
            .map_ok(|opened| (opened.columns.unwrap_or_default(), opened.rows))
    }

    fn cursor_rows(
        &self,
        statement: &Embedded,
        variables: &dyn Variables,
    ) -> impl Future<Output = SqlResult<Self::CursorRows>> {
        self.cursor_rows(statement, variables)
    }

    fn add_cursor(
        &self,
        name: Option<String>,
        query: &Embedded,
        rows: Self::CursorRows,
        is_scrollable: bool,
    ) -> SqlResult<String> {
        self.add_cursor(name, &query.prepared, rows, is_scrollable, None)
    }

    fn fetch(&self, name: &str, direction: Direction) -> impl Future<Output = SqlResult<Fetched>> {
        // In PL/pgSQL only MOVE passes several rows.
        let is_move = !matches!(
            direction,
            Direction::By(-1..=1) | Direction::Absolute(_) | Direction::Relative(_)
        );
        self.fetch_rows(name, direction, is_move)
            .map_ok(|(columns, mut rows, count)| Fetched {
                count,
                last: rows.pop(),
                columns,
            })
    }

    fn close_cursor(&self, name: &str) -> SqlResult<()> {
        self.level()
            .host
            .cursors
            .close(Some(name), Caller::Routine)
            .map(drop)
    }

    fn begin_subtransaction(&self) -> impl Future<Output = SqlResult<Self::Subtransaction>> {
        self.begin_subtransaction()
    }

    fn release(&self, subtransaction: &Self::Subtransaction) -> SqlResult<()> {
        self.release(subtransaction)
    }

    fn roll_back(&self, subtransaction: Self::Subtransaction) -> impl Future<Output = SqlResult<()>> {
        self.roll_back(subtransaction)
    }

    fn end_transaction(&self, is_commit: bool, is_chained: bool) -> impl Future<Output = SqlResult<()>> {
        self.end_transaction(is_commit, is_chained)
    }
}

impl plpgsql::Frame for Frame {
    fn binder<'a>(&'a self, text: &'a str) -> Binder<'a> {
        self.binder(text)
    }

    fn catalog(&self) -> &Catalog {
        &self.env.catalog
    }

    fn search_path(&self) -> &[Oid] {
        &self.search_path
    }
}
