//! Cursors: their declarations, OPEN, FETCH and MOVE.

use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlResult};

use super::program::BoundCursor;
use super::reader::Piece;
use super::{Compiler, Iteration, Op, Slot, Source, Sql, Target, Variable};
use crate::ast::Direction;

impl Compiler<'_> {
    /// `[[NO] SCROLL]`
    fn scroll(&mut self) -> SqlResult<Option<bool>> {
        match self.eat("no") {
            true => self.expect("scroll").map(|()| Some(false)),
            false => Ok(self.eat("scroll").then_some(true)),
        }
    }

    pub(super) fn cursor_declaration(&mut self, name: String) -> SqlResult<()> {
        let scroll = self.scroll()?;
        self.expect("cursor")?;
        let (outer, mut arguments) = (self.begin_scope(Some(&name)), Vec::new());
        while self.eat(if arguments.is_empty() { "(" } else { "," }) {
            let (name, ty) = (self.new_name()?, self.data_type()?);
            let slot = self.declare(&name, ty);
            arguments.push((name, slot));
        }
        if !arguments.is_empty() {
            self.expect(")")?;
        }
        self.expect_any(&["for", "is"])?;
        let query = self.sql_statement(&[";"])?;
        self.scope = outer;
        // The cursor has the name of its variable, unless another one is assigned.
        let text = &format!("E'{}'", name.replace('\\', "\\\\").replace('\'', "''"));
        let default = Some(self.expression_of(Piece { text, start: 0 })?);
        let mut variable = Variable::new(name, Oid::REFCURSOR.into());
        variable.cursor = Some(BoundCursor {
            arguments,
            query,
            scroll,
        });
        let slot = self.declare_variable(variable);
        self.emit(Op::Initialize { slot, default });
        Ok(())
    }

    pub(super) fn at_cursor(&mut self) -> bool {
        let parts = self.peeking(|compiler| compiler.at_name().then(|| compiler.dotted()));
        let Some(Ok(parts)) = parts else { return false };
        let found = self.program.lookup(self.scope, &parts);
        found.is_some_and(|(slot, _)| self.variable(slot).is_ok_and(Self::is_cursor))
    }

    /// A variable of type `refcursor`.
    pub(super) fn cursor(&mut self) -> SqlResult<Slot> {
        let offset = self.offset();
        let Target { slot, field } = self.reference()?;
        let variable = self.variable(slot)?;
        let what = match field {
            None if Self::is_cursor(variable) => return Ok(slot),
            None => format!(
                "variable \"{}\" must be of type cursor or refcursor",
                variable.name
            ),
            Some(_) => "cursor variable must be a simple variable".to_owned(),
        };
        Err(self.error(offset, state::DATATYPE_MISMATCH, what))
    }

    /// `[(arguments)]`, which are assigned to the variables of the cursor's query.
    fn cursor_arguments(&mut self, cursor: Slot, declared: &[(String, Slot)]) -> SqlResult<()> {
        let cursor = self.variable(cursor)?.name.clone();
        if self.at("(") == declared.is_empty() {
            let count = if declared.is_empty() { "no " } else { "" };
            let what = format!("cursor \"{cursor}\" has {count}arguments");
            return Err(self.syntax_error(self.offset(), what));
        }
        let mut values: Vec<Option<Sql>> = vec![None; declared.len()];
        for mut position in 0..declared.len() {
            if self.at(")") {
                let what = format!("not enough arguments for cursor \"{cursor}\"");
                return Err(self.syntax_error(self.offset(), what));
            }
            self.expect_any(&["(", ","])?;
            let offset = self.offset();
            if self.at_name() && (self.is(1, ":=") || self.is(1, "=>")) {
                let name = self.take();
                self.index += 1;
                position = declared
                    .iter()
                    .position(|(known, _)| *known == name)
                    .ok_or_else(|| {
                        let what = format!("cursor \"{cursor}\" has no argument named \"{name}\"");
                        self.syntax_error(offset, what)
                    })?;
            }
            let value = self.expression(&[")", ","])?;
            if let (Some(given), Some((name, _))) = (values.get_mut(position), declared.get(position))
                && given.replace(value).is_some()
            {
                let what =
                    format!("value for parameter \"{name}\" of cursor \"{cursor}\" specified more than once");
                return Err(self.syntax_error(offset, what));
            }
        }
        if !declared.is_empty() && !self.eat(")") {
            let what = format!("too many arguments for cursor \"{cursor}\"");
            return Err(self.syntax_error(self.offset(), what));
        }
        for (value, &(_, slot)) in values.into_iter().flatten().zip(declared) {
            let (target, path) = (Target { slot, field: None }, Vec::new());
            self.emit(Op::Assign { target, path, value });
        }
        Ok(())
    }

    /// `cursor [(arguments)]` in a FOR loop.
    pub(super) fn cursor_iteration(&mut self) -> SqlResult<Iteration> {
        let offset = self.offset();
        let cursor = self.cursor()?;
        let Some(bound) = self.variable(cursor)?.cursor.clone() else {
            return Err(self.syntax_error(offset, "cursor FOR loop must use a bound cursor variable"));
        };
        self.cursor_arguments(cursor, &bound.arguments)?;
        let query = Source::Static(bound.query);
        Ok(Iteration::Cursor { cursor, query })
    }

    pub(super) fn open(&mut self) -> SqlResult<Op> {
        let cursor = self.cursor()?;
        let (scroll, query) = match self.variable(cursor)?.cursor.clone() {
            Some(bound) => {
                self.cursor_arguments(cursor, &bound.arguments)?;
                (bound.scroll, Source::Static(bound.query))
            }
            None => {
                let scroll = self.scroll()?;
                if !self.eat("for") {
                    return Err(self.near("syntax error, expected \"FOR\""));
                }
                (scroll, self.source()?)
            }
        };
        Ok(Op::Open {
            cursor,
            query,
            scroll,
        })
    }

    pub(super) fn fetch(&mut self, is_move: bool) -> SqlResult<Op> {
        let offset = self.offset();
        let (direction, count) = self.direction()?;
        let (cursor, mut targets) = (self.cursor()?, Vec::new());
        if !is_move {
            self.expect("into")?;
            targets = self.targets()?;
            if matches!(
                (direction, &count),
                (Direction::AllForward | Direction::AllBackward, _) | (Direction::By(_), Some(_))
            ) {
                let what = "FETCH statement cannot return multiple rows";
                return Err(self.error(offset, state::FEATURE_NOT_SUPPORTED, what));
            }
        }
        Ok(Op::Fetch {
            cursor,
            direction,
            count,
            targets,
        })
    }

    /// `[direction {FROM | IN}]`
    fn direction(&mut self) -> SqlResult<(Direction, Option<Sql>)> {
        const ENDS: [&str; 2] = ["from", "in"];
        if self.eat_any(&ENDS)
            || self.peeking(|compiler| compiler.reference().is_ok() && compiler.at_any(&["into", ";"]))
        {
            return Ok((Direction::By(1), None));
        }
        let fixed = [
            ("next", Direction::By(1)),
            ("prior", Direction::By(-1)),
            ("first", Direction::Absolute(1)),
            ("last", Direction::Absolute(-1)),
        ];
        let counted = [
            ("absolute", Direction::Absolute(1)),
            ("relative", Direction::Relative(1)),
            ("forward", Direction::By(1)),
            ("backward", Direction::By(-1)),
        ];
        let found = match self.choice(&fixed) {
            Some(direction) => (direction, None),
            None => match self.choice(&counted).unwrap_or(Direction::By(1)) {
                Direction::By(1) if self.eat("all") => (Direction::AllForward, None),
                Direction::By(_) if self.eat("all") => (Direction::AllBackward, None),
                direction @ Direction::By(_) if self.at_any(&ENDS) => (direction, None),
                direction => (direction, Some(self.expression(&ENDS)?)),
            },
        };
        match self.eat_any(&ENDS) {
            true => Ok(found),
            false => Err(self.near("expected FROM or IN")),
        }
    }
}
