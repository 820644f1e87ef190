//! Sort keys, windows and their frames.

use meridian_sql_types::SqlResult;
use meridian_sql_types::error::state;

use super::Parser;
use crate::ast::*;

impl Parser<'_> {
    pub(super) fn order_by(&mut self) -> SqlResult<Vec<OrderBy>> {
        self.list_after("order by", Self::sort_key)
    }

    pub(super) fn sort_key(&mut self) -> SqlResult<OrderBy> {
        let expr = self.expr()?;
        let direction = match self.descending() {
            Some(true) => Some(SortDirection::Descending),
            Some(false) => Some(SortDirection::Ascending),
            None => self.after("using", Self::operator)?.map(SortDirection::Using),
        };
        Ok(OrderBy {
            expr,
            direction,
            nulls_first: self.nulls_first(),
        })
    }

    pub(super) fn descending(&mut self) -> Option<bool> {
        self.choice(&[("asc", false), ("desc", true)])
    }

    pub(super) fn nulls_first(&mut self) -> Option<bool> {
        (matches!(self.peek(1), "first" | "last") && self.eat("nulls")).then(|| self.advance() == "first")
    }

    pub(super) fn named_window(&mut self) -> SqlResult<NamedWindow> {
        let name = self.name()?;
        self.expect("as")?;
        Ok(NamedWindow {
            name,
            window: self.window()?,
        })
    }

    pub(super) fn window(&mut self) -> SqlResult<Window> {
        let location = self.location();
        self.expect("(")?;
        let has_base = self.is_name(0) && !matches!(self.peek(0), "partition" | "range" | "rows" | "groups");
        let mut window = Window {
            base: self.when(has_base, Self::name)?,
            partition_by: self.list_after("partition by", Self::expr)?,
            order_by: self.order_by()?,
            frame: self.frame()?,
            location,
        };
        self.expect(")")?;
        if self.is_legacy() {
            crate::legacy::translate_window(&mut window);
        }
        Ok(window)
    }

    fn frame(&mut self) -> SqlResult<Option<Frame>> {
        let units = [
            ("rows", FrameUnit::Rows),
            ("range", FrameUnit::Range),
            ("groups", FrameUnit::Groups),
        ];
        let Some(units) = self.choice(&units) else {
            return Ok(None);
        };
        let has_end = self.eat("between");
        let mut location = self.location();
        let start = self.frame_bound()?;
        if has_end {
            self.expect("and")?;
            if !matches!(start, FrameBound::UnboundedFollowing) {
                location = self.location();
            }
        }
        let end = self.when(has_end, Self::frame_bound)?;
        if let Some(message) = misordered(&start, end.as_ref())
            && !self.is_legacy()
        {
            return Err(self.error(location, state::WINDOWING_ERROR, message));
        }
        let exclusion = self.choice(&[
            ("exclude current row", Some(Exclude::Current)),
            ("exclude group", Some(Exclude::Group)),
            ("exclude ties", Some(Exclude::Ties)),
            ("exclude no others", None),
        ]);
        Ok(Some(Frame {
            units,
            start,
            end,
            exclusion: exclusion.flatten(),
        }))
    }

    fn frame_bound(&mut self) -> SqlResult<FrameBound> {
        Ok(if self.eat_phrase("unbounded preceding") {
            FrameBound::UnboundedPreceding
        } else if self.eat_phrase("unbounded following") {
            FrameBound::UnboundedFollowing
        } else if self.eat_phrase("current row") {
            FrameBound::CurrentRow
        } else {
            let offset = self.expr()?;
            match self.expect_choice(&[("preceding", true), ("following", false)])? {
                true => FrameBound::Preceding(offset),
                false => FrameBound::Following(offset),
            }
        })
    }
}

/// What is wrong with the bounds of a frame.
fn misordered(start: &FrameBound, end: Option<&FrameBound>) -> Option<&'static str> {
    use FrameBound::*;
    Some(match (start, end) {
        (UnboundedFollowing, _) => "frame start cannot be UNBOUNDED FOLLOWING",
        (_, Some(UnboundedPreceding)) => "frame end cannot be UNBOUNDED PRECEDING",
        (Following(_), None) => "frame starting from following row cannot end with current row",
        (CurrentRow, Some(Preceding(_))) => "frame starting from current row cannot have preceding rows",
        (Following(_), Some(Preceding(_) | CurrentRow)) => {
            "frame starting from following row cannot have preceding rows"
        }
        _ => return None,
    })
}
