//! OPEN, FETCH and MOVE.

use meridian_sql_parser::ast::Direction;
use meridian_sql_parser::plpgsql::{Slot, Source, Sql, Target};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::locals::Locals;
use super::spi::{Reader, Spi};
use super::trace::in_statement;

impl<S: Spi> Locals<'_, S> {
    /// The name in a variable of type `refcursor`, unless it is NULL.
    fn named_cursor(&self, slot: Slot) -> SqlResult<Option<String>> {
        Ok(self.value(slot)?.as_text().map(str::to_owned))
    }

    pub(super) fn cursor_name(&self, slot: Slot) -> SqlResult<String> {
        let variable = &self.declared(slot)?.name;
        self.named_cursor(slot)?.ok_or_else(|| {
            let what = format!("cursor variable \"{variable}\" is null");
            SqlError::null_value(what)
        })
    }

    /// Opens a cursor, and returns its name. A variable without one gets a new one.
    pub(super) async fn open_cursor(
        &mut self,
        slot: Slot,
        source: &Source,
        scroll: Option<bool>,
        reader: Reader,
    ) -> SqlResult<String> {
        let name = self.named_cursor(slot)?;
        if name.is_none() {
            self.require_assignable(slot)?;
        }
        let ready = self.ready(source).await?;
        let (query, variables) = ready.query(self.spi)?;
        let opening = self.spi.open_cursor(
            name,
            query,
            variables,
            scroll != Some(false),
            reader,
            in_statement,
        );
        let name = opening.await?;
        drop(ready);
        self.assign(slot, (Datum::text(name.as_str()), Oid::REFCURSOR.into()))
            .await?;
        Ok(name)
    }

    /// Returns how many rows the cursor has passed.
    pub(super) async fn fetch(
        &mut self,
        cursor: Slot,
        direction: Direction,
        count: Option<Sql>,
        targets: &[Target],
    ) -> SqlResult<u64> {
        let name = self.cursor_name(cursor)?;
        let count = match count {
            Some(count) => {
                self.integer(count, "relative or absolute cursor position is null")
                    .await?
            }
            None => 1,
        };
        let direction = match direction {
            Direction::By(sign) => Direction::By(sign * count),
            Direction::Absolute(sign) => Direction::Absolute(sign * count),
            Direction::Relative(sign) => Direction::Relative(sign * count),
            Direction::AllForward | Direction::AllBackward => direction,
        };
        let fetched = self.spi.fetch(&name, direction).await?;
        self.assign_row(targets, fetched.last, &fetched.columns).await?;
        Ok(fetched.count)
    }
}
