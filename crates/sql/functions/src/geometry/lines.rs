//! Where lines and segments cross, and where they come nearest.

use meridian_sql_types::types::geometry::{Line, Point, Segment, hypotenuse, is_near};
use meridian_sql_types::types::order::compare_float;

use super::is_zero;

/// The point of one shape that is nearest to another shape.
#[derive(Clone, Copy)]
pub(super) struct Nearest {
    pub(super) point: Point,
    /// NaN if infinite coordinates leave the point undefined.
    pub(super) distance: f64,
}

impl Nearest {
    /// The shapes share this point.
    pub(super) fn touching(point: Point) -> Self {
        Self { point, distance: 0.0 }
    }

    /// The nearer of two, and the first if they are equally near.
    pub(super) fn or(self, other: Self) -> Self {
        match compare_float(other.distance, self.distance).is_lt() {
            true => other,
            false => self,
        }
    }

    pub(super) fn found(self) -> Option<Point> {
        (!self.distance.is_nan()).then_some(self.point)
    }
}

pub(super) fn length(segment: &Segment) -> f64 {
    segment.0.distance(segment.1)
}

pub(super) fn are_same(a: Segment, b: Segment) -> bool {
    a.0.is_same(b.0) && a.1.is_same(b.1)
}

pub(super) fn slope(line: Line) -> f64 {
    match line {
        _ if is_zero(line.a) => 0.0,
        _ if is_zero(line.b) => f64::INFINITY,
        _ => line.a / -line.b,
    }
}

/// The slope at a right angle to a segment.
pub(super) fn normal_slope(Segment(from, to): Segment) -> f64 {
    match () {
        () if is_near(from.x, to.x) => 0.0,
        () if is_near(from.y, to.y) => f64::INFINITY,
        () => (from.x - to.x) / (to.y - from.y),
    }
}

pub(super) fn are_perpendicular(first: Line, second: Line) -> bool {
    let pairs = [
        (first.a, second.b),
        (second.a, first.b),
        (first.b, second.a),
        (second.b, first.a),
    ];
    match pairs.into_iter().find(|(own, _)| is_zero(*own)) {
        Some((_, other)) => is_zero(other),
        None => is_near(first.a * second.a / (first.b * second.b), -1.0),
    }
}

/// Whether the coefficients of two lines are proportional. With a NaN, they must be equal.
pub(super) fn coincide(first: Line, second: Line) -> bool {
    let pairs = [(first.a, second.a), (first.b, second.b), (first.c, second.c)];
    if pairs.iter().any(|(a, b)| a.is_nan() || b.is_nan()) {
        return pairs.iter().all(|(a, b)| compare_float(*a, *b).is_eq());
    }
    let factor = pairs
        .iter()
        .find(|(_, b)| !is_zero(*b))
        .map_or(1.0, |(a, b)| a / b);
    pairs.iter().all(|(a, b)| is_near(*a, factor * b))
}

pub(super) fn line_has(line: Line, point: Point) -> bool {
    is_zero(line.a * point.x + line.b * point.y + line.c)
}

/// Whether the way from end to end is no longer through the point.
pub(super) fn segment_has(segment: Segment, point: Point) -> bool {
    is_near(
        point.distance(segment.0) + point.distance(segment.1),
        length(&segment),
    )
}

/// `None` for parallel lines, also if they coincide.
pub(super) fn crossing(first: Line, second: Line) -> Option<Point> {
    // The first one must not be vertical, because it gives y.
    let (one, other) = if is_zero(first.b) {
        (second, first)
    } else {
        (first, second)
    };
    if is_zero(one.b) || is_near(other.a, one.a * (other.b / one.b)) {
        return None;
    }
    let x = (one.b * other.c - other.b * one.c) / (one.a * other.b - other.a * one.b);
    // Adding zero turns -0 into 0.
    Some(Point::new(x + 0.0, -(one.a * x + one.c) / one.b + 0.0))
}

pub(super) fn crossing_line(segment: Segment, line: Line) -> Option<Point> {
    let point = crossing(segment.line(), line).filter(|point| segment_has(segment, *point))?;
    // An end has no rounding error.
    Some(
        [segment.0, segment.1]
            .into_iter()
            .find(|end| end.is_same(point))
            .unwrap_or(point),
    )
}

pub(super) fn crossing_segment(first: Segment, second: Segment) -> Option<Point> {
    crossing_line(first, second.line()).filter(|point| segment_has(second, *point))
}

pub(super) fn distance(first: Line, second: Line) -> f64 {
    if crossing(first, second).is_some() {
        return 0.0;
    }
    let pairs = [(first.a, second.a), (first.b, second.b)];
    let usable = pairs
        .into_iter()
        .find(|(a, b)| [a, b].iter().all(|it| !is_zero(**it) && !it.is_nan()));
    (first.c - usable.map_or(1.0, |(a, b)| a / b) * second.c).abs() / hypotenuse(first.a, first.b)
}

/// The foot of the perpendicular from a point.
pub(super) fn on_line(line: Line, from: Point) -> Nearest {
    let normal = slope(Line {
        a: -line.b,
        b: line.a,
        c: 0.0,
    });
    let foot = crossing(Line::through(from, normal), line);
    Nearest {
        point: foot.unwrap_or(from),
        distance: foot.map_or(f64::NAN, |foot| foot.distance(from)),
    }
}

pub(super) fn on_segment(segment: Segment, from: Point) -> Nearest {
    let point = nearest_to_line(segment, Line::through(from, normal_slope(segment))).point;
    let distance = point.distance(from);
    Nearest { point, distance }
}

pub(super) fn nearest_to_line(segment: Segment, line: Line) -> Nearest {
    let end = |point| Nearest {
        point,
        ..on_line(line, point)
    };
    crossing_line(segment, line).map_or_else(|| end(segment.1).or(end(segment.0)), Nearest::touching)
}

/// The point of the first segment. Unless they cross, an end of one of them is nearest.
pub(super) fn nearest_to_segment(own: Segment, other: Segment) -> Nearest {
    if let Some(point) = crossing_segment(own, other) {
        return Nearest::touching(point);
    }
    let end = |point| Nearest {
        point,
        ..on_segment(other, point)
    };
    on_segment(own, other.0)
        .or(on_segment(own, other.1))
        .or(end(own.0))
        .or(end(own.1))
}
