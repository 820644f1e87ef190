//! The text form of the geometric types. Most of their parentheses are optional.

use super::{Circle, Line, Path, Point, Polygon, Rectangle, Segment, Shape};
use crate::error::state;
use crate::interrupt::tick;
use crate::types::float;
use crate::types::text::{invalid, is_space};
use crate::{Oid, SqlError, SqlResult};

struct Reader<'a> {
    type_name: &'static str,
    whole: &'a str,
    rest: &'a str,
}

impl<'a> Reader<'a> {
    fn new(type_name: &'static str, whole: &'a str) -> Self {
        let rest = whole.trim_start_matches(is_space);
        Self {
            type_name,
            whole,
            rest,
        }
    }

    fn require(&self, condition: bool) -> SqlResult<()> {
        condition.ok_or_else(|| invalid(self.type_name, self.whole))
    }

    fn eat(&mut self, wanted: char) -> bool {
        let after = self.rest.strip_prefix(wanted);
        self.rest = after.map_or(self.rest, |after| after.trim_start_matches(is_space));
        after.is_some()
    }

    fn expect(&mut self, wanted: char) -> SqlResult<()> {
        let is_there = self.eat(wanted);
        self.require(is_there)
    }

    fn end<T>(self, value: T) -> SqlResult<T> {
        self.require(self.rest.is_empty()).map(|()| value)
    }

    fn number(&mut self) -> SqlResult<f64> {
        tick(64);
        let end = self
            .rest
            .find(|c| matches!(c, ',' | '(' | ')' | ']' | '>' | '}') || is_space(c));
        let (number, rest) = self.rest.split_at(end.unwrap_or(self.rest.len()));
        self.rest = rest.trim_start_matches(is_space);
        float::parse_f64(number).map_err(|error| match error.code == state::INVALID_TEXT_REPRESENTATION {
            true => invalid(self.type_name, self.whole),
            false => error,
        })
    }

    fn point(&mut self) -> SqlResult<Point> {
        let is_enclosed = self.eat('(');
        let x = self.number()?;
        self.expect(',')?;
        let y = self.number()?;
        if is_enclosed {
            self.expect(')')?;
        }
        Ok(Point { x, y })
    }

    fn begins_with_two_parentheses(&self) -> bool {
        let after = self.rest.strip_prefix('(');
        after.is_some_and(|after| after.trim_start_matches(is_space).starts_with('('))
    }

    /// So many points up to the end of the text, and whether they are in square brackets.
    fn points(mut self, count: usize, may_be_open: bool) -> SqlResult<(Vec<Point>, bool)> {
        let is_open = may_be_open && self.eat('[');
        let encloses_all = self.begins_with_two_parentheses() || self.rest.rfind('(') == Some(0);
        let is_enclosed = !is_open && encloses_all && self.eat('(');
        let mut points = Vec::new();
        for _ in 0..count {
            points.push(self.point()?);
            self.eat(',');
        }
        if is_enclosed || is_open && !self.eat(']') {
            self.expect(')')?;
        }
        self.end((points, is_open))
    }

    /// As many points as the commas tell.
    fn all_points(self, may_be_open: bool) -> SqlResult<(Vec<Point>, bool)> {
        let commas = self.rest.matches(',').count();
        self.require(commas % 2 == 1)?;
        self.points(commas.div_ceil(2), may_be_open)
    }

    fn two_points(self, may_be_open: bool) -> SqlResult<Segment> {
        match self.points(2, may_be_open)?.0[..] {
            [from, to] => Ok(Segment(from, to)),
            _ => Err(SqlError::internal("a segment lacks an end")),
        }
    }
}

pub(super) fn point(text: &str) -> SqlResult<Point> {
    let mut reader = Reader::new("point", text);
    let point = reader.point()?;
    reader.end(point)
}

pub(super) fn segment(text: &str) -> SqlResult<Segment> {
    Reader::new("lseg", text).two_points(true)
}

pub(super) fn rectangle(text: &str) -> SqlResult<Rectangle> {
    let Segment(a, b) = Reader::new("box", text).two_points(false)?;
    Ok(Rectangle::new(a, b))
}

pub(super) fn line(text: &str) -> SqlResult<Line> {
    let refuse = |why: &str| {
        let what = format!("invalid line specification: {why}");
        Err(SqlError::invalid_text(what))
    };
    let mut reader = Reader::new("line", text);
    if !reader.eat('{') {
        return match reader.two_points(true)? {
            Segment(a, b) if a.is_same(b) => refuse("must be two distinct points"),
            segment => Ok(segment.line()),
        };
    }
    let mut before = |end| {
        reader
            .number()
            .and_then(|number| reader.expect(end).map(|()| number))
    };
    let (a, b, c) = (before(',')?, before(',')?, before('}')?);
    match reader.end(Line { a, b, c })? {
        line if line.is_valid() => Ok(line),
        _ => refuse("A and B cannot both be zero"),
    }
}

pub(super) fn path(text: &str) -> SqlResult<Path> {
    let (points, is_open) = Reader::new("path", text).all_points(true)?;
    Ok(Path {
        is_closed: !is_open,
        points,
    })
}

pub(super) fn polygon(text: &str) -> SqlResult<Polygon> {
    Ok(Polygon(Reader::new("polygon", text).all_points(false)?.0))
}

pub(super) fn circle(text: &str) -> SqlResult<Circle> {
    let mut reader = Reader::new("circle", text);
    let is_enclosed = reader.eat('<') || reader.begins_with_two_parentheses() && reader.eat('(');
    let center = reader.point()?;
    reader.eat(',');
    let radius = reader.number()?;
    reader.require(radius >= 0.0 || radius.is_nan())?;
    if is_enclosed && !reader.eat('>') {
        reader.expect(')')?;
    }
    reader.end(Circle { center, radius })
}

/// Appends the text of a shape. `extra_digits` is the setting `extra_float_digits`.
pub(in crate::types) fn write(ty: Oid, bytes: &[u8], extra_digits: i32, out: &mut String) {
    let number = |value: f64| {
        tick(64);
        let mut text = String::new();
        float::write_f64(value, extra_digits, &mut text);
        text
    };
    let list = |points: &[Point]| {
        let pairs = points
            .iter()
            .map(|point| format!("({},{})", number(point.x), number(point.y)));
        pairs.collect::<Vec<_>>().join(",")
    };
    let text = match ty {
        Oid::POINT => Point::decode(bytes).map(|point| list(&[point])),
        Oid::LSEG => Segment::decode(bytes).map(|Segment(a, b)| format!("[{}]", list(&[a, b]))),
        Oid::BOX => Rectangle::decode(bytes).map(|Rectangle { high, low }| list(&[high, low])),
        Oid::LINE => {
            Line::decode(bytes).map(|Line { a, b, c }| format!("{{{}}}", [a, b, c].map(number).join(",")))
        }
        Oid::PATH => Path::decode(bytes).map(|path| match path.is_closed {
            true => format!("({})", list(&path.points)),
            false => format!("[{}]", list(&path.points)),
        }),
        Oid::POLYGON => Polygon::decode(bytes).map(|polygon| format!("({})", list(&polygon.0))),
        _ => Circle::decode(bytes).map(|it| format!("<{},{}>", list(&[it.center]), number(it.radius))),
    };
    out.extend(text);
}
