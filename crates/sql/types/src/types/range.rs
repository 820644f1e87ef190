//! Ranges and multiranges. Both are lists of spans, of which a range has one at most. So they
//! share their order and all their operators.

mod io;

use std::cmp::Ordering;
use std::ops::Bound;
use std::sync::Arc;

pub use io::{parse, receive, send, write};

use super::datetime::calendar;
use super::order;
use crate::error::state;
use crate::interrupt::tick;
use crate::{Datum, Oid, SqlError, SqlResult};

/// A range or a multirange.
#[derive(Clone, Debug)]
pub struct Range {
    /// Its type.
    pub ty: Oid,
    /// In ascending order, with a gap after each. None if it is empty.
    pub spans: Vec<Span>,
}

/// The values between two bounds. There is at least one.
#[derive(Clone, Debug)]
pub struct Span {
    /// Where they begin.
    pub lower: Bound<Datum>,
    /// Where they end.
    pub upper: Bound<Datum>,
}

/// The point at which a bound divides the values of the subtype.
#[derive(Clone, Copy, Debug)]
pub enum Cut<'a> {
    /// Before all of them.
    First,
    /// Just before one.
    Before(&'a Datum),
    /// Just after one.
    After(&'a Datum),
    /// After all of them.
    Last,
}

impl Ord for Cut<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        let rank = |cut: &Self| match cut {
            Self::First => 0,
            Self::Before(_) => 1,
            Self::After(_) => 2,
            Self::Last => 3,
        };
        let values = match (self, other) {
            (Self::Before(a) | Self::After(a), Self::Before(b) | Self::After(b)) => {
                tick(8 + a.steps());
                order::compare(a, b)
            }
            _ => Ordering::Equal,
        };
        values.then(rank(self).cmp(&rank(other)))
    }
}

impl PartialOrd for Cut<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Cut<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Cut<'_> {}

impl Span {
    /// The bound at a value. NULL is none.
    pub fn bound(value: Datum, is_inclusive: bool) -> Bound<Datum> {
        match value {
            Datum::Null => Bound::Unbounded,
            value if is_inclusive => Bound::Included(value),
            value => Bound::Excluded(value),
        }
    }

    /// The value of a bound, if there is one.
    pub fn value(bound: &Bound<Datum>) -> Option<&Datum> {
        match bound {
            Bound::Included(value) | Bound::Excluded(value) => Some(value),
            Bound::Unbounded => None,
        }
    }

    /// The span from one cut to another, unless it is empty.
    pub fn between(start: Cut<'_>, end: Cut<'_>) -> Option<Self> {
        let bound = |cut, is_upper: bool| match cut {
            Cut::First | Cut::Last => Bound::Unbounded,
            Cut::Before(value) => Self::bound(value.clone(), !is_upper),
            Cut::After(value) => Self::bound(value.clone(), is_upper),
        };
        (start < end).then(|| Self {
            lower: bound(start, false),
            upper: bound(end, true),
        })
    }

    /// Where it begins.
    pub fn start(&self) -> Cut<'_> {
        match &self.lower {
            Bound::Unbounded => Cut::First,
            Bound::Included(value) => Cut::Before(value),
            Bound::Excluded(value) => Cut::After(value),
        }
    }

    /// Where it ends.
    pub fn end(&self) -> Cut<'_> {
        match &self.upper {
            Bound::Unbounded => Cut::Last,
            Bound::Included(value) => Cut::After(value),
            Bound::Excluded(value) => Cut::Before(value),
        }
    }
}

impl Range {
    /// The values of all its bounds.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Datum> {
        let bounds = self
            .spans
            .iter_mut()
            .flat_map(|span| [&mut span.lower, &mut span.upper]);
        bounds.filter_map(|bound| match bound {
            Bound::Included(value) | Bound::Excluded(value) => Some(value),
            Bound::Unbounded => None,
        })
    }

    /// The range of a type between two bounds, in its canonical form.
    pub fn new(ty: Oid, lower: Bound<Datum>, upper: Bound<Datum>) -> SqlResult<Self> {
        if let Some((lower, upper)) = Span::value(&lower).zip(Span::value(&upper))
            && order::compare(lower, upper).is_gt()
        {
            let message = "range lower bound must be less than or equal to range upper bound";
            return Err(SqlError::new(state::DATA_EXCEPTION, message));
        }
        let mut span = Span { lower, upper };
        if matches!(ty, Oid::INT4RANGE | Oid::INT8RANGE | Oid::DATERANGE) && span.start() < span.end() {
            if let Bound::Excluded(value) = &span.lower
                && let Some(next) = successor(value)?
            {
                span.lower = Bound::Included(next);
            }
            if let Bound::Included(value) = &span.upper
                && let Some(next) = successor(value)?
            {
                span.upper = Bound::Excluded(next);
            }
        }
        let spans = Vec::from_iter(Some(span).filter(|span| span.start() < span.end()));
        Ok(Self { ty, spans })
    }

    /// The union of spans in any order.
    pub fn union(ty: Oid, mut spans: Vec<Span>) -> Self {
        spans.sort_by(|a, b| a.start().cmp(&b.start()));
        spans.dedup_by(|next, kept| {
            let touches = next.start() <= kept.end();
            if touches && next.end() > kept.end() {
                std::mem::swap(&mut kept.upper, &mut next.upper);
            }
            touches
        });
        Self { ty, spans }
    }

    /// Where its first span begins and its last one ends.
    pub fn extent(&self) -> Option<(Cut<'_>, Cut<'_>)> {
        Some((self.spans.first()?.start(), self.spans.last()?.end()))
    }

    /// The values of all its bounds.
    pub fn bounds(&self) -> impl Iterator<Item = &Datum> {
        let bounds = self.spans.iter().flat_map(|span| [&span.lower, &span.upper]);
        bounds.filter_map(Span::value)
    }

    /// The order of indexes: the empty range first, then by the lower and by the upper bound.
    pub fn compare(&self, other: &Self) -> Ordering {
        self.cuts().cmp(other.cuts())
    }

    fn cuts(&self) -> impl Iterator<Item = Cut<'_>> {
        self.spans.iter().flat_map(|span| [span.start(), span.end()])
    }

    /// Whether all values from one cut to another are in it.
    pub fn covers(&self, start: Cut<'_>, end: Cut<'_>) -> bool {
        let first = self.spans.partition_point(|span| span.end() < end);
        self.spans.get(first).is_some_and(|span| span.start() <= start)
    }

    /// The parts of it from one cut to another.
    pub fn within<'a>(&'a self, start: Cut<'a>, end: Cut<'a>) -> impl Iterator<Item = Span> + 'a {
        let first = self.spans.partition_point(|span| span.end() <= start);
        let spans = self.spans.iter().skip(first);
        spans.map_while(move |span| Span::between(span.start().max(start), span.end().min(end)))
    }

    /// The spans of its intersection with another.
    pub fn intersection<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = Span> + 'a {
        other
            .spans
            .iter()
            .flat_map(|span| self.within(span.start(), span.end()))
    }

    /// The spans of its difference from another.
    pub fn difference(&self, other: &Self) -> Vec<Span> {
        let starts = std::iter::once(Cut::First).chain(other.spans.iter().map(Span::end));
        let ends = other.spans.iter().map(Span::start).chain([Cut::Last]);
        starts
            .zip(ends)
            .flat_map(|(start, end)| self.within(start, end))
            .collect()
    }
}

impl From<Range> for Datum {
    fn from(range: Range) -> Self {
        Self::Range(Arc::new(range))
    }
}

/// The next value of a discrete subtype. Infinite dates have none.
fn successor(value: &Datum) -> SqlResult<Option<Datum>> {
    let (next, code, name) = match value {
        Datum::Int4(value) => (
            value.checked_add(1).map(Datum::Int4),
            state::NUMERIC_VALUE_OUT_OF_RANGE,
            "integer",
        ),
        Datum::Int8(value) => (
            value.checked_add(1).map(Datum::Int8),
            state::NUMERIC_VALUE_OUT_OF_RANGE,
            "bigint",
        ),
        Datum::Date(days) if calendar::date((*days).into()).is_some() => {
            let next = calendar::date(i64::from(*days) + 1);
            (next.map(Datum::Date), state::DATETIME_FIELD_OVERFLOW, "date")
        }
        _ => return Ok(None),
    };
    next.map(Some)
        .ok_or_else(|| SqlError::new(code, format!("{name} out of range")))
}

#[cfg(test)]
mod tests;
