//! Boxes, polygons and paths: what they contain, and how far away they are.

use meridian_sql_types::SqlResult;
use meridian_sql_types::interrupt::{Pace, spend};
use meridian_sql_types::types::geometry::{Circle, Path, Point, Polygon, Rectangle, Segment};
use meridian_sql_types::types::order::compare_float;

use super::lines::{self, Nearest};
use super::{is_at_most, is_less, is_zero};

/// The steps that a test of two segments counts as.
const PAIR_STEPS: usize = 20;

/// A shape with a bounding box.
pub(super) trait Bounded {
    fn bounds(&self) -> Rectangle;
}

impl Bounded for Rectangle {
    fn bounds(&self) -> Rectangle {
        *self
    }
}

impl Bounded for Circle {
    fn bounds(&self) -> Rectangle {
        self.square(self.radius)
    }
}

impl Bounded for Polygon {
    fn bounds(&self) -> Rectangle {
        Rectangle::around(&self.0)
    }
}

pub(super) fn of_box(it: &Rectangle) -> f64 {
    (it.high.x - it.low.x) * (it.high.y - it.low.y)
}

pub(super) fn of_circle(it: &Circle) -> f64 {
    it.radius * it.radius * std::f64::consts::PI
}

/// The area within these corners, by the shoelace formula.
pub(super) fn within(corners: &[Point]) -> f64 {
    let edges = corners.iter().zip(corners.iter().cycle().skip(1));
    edges
        .fold(0.0, |sum: f64, (from, to)| sum + from.x * to.y - from.y * to.x)
        .abs()
        / 2.0
}

/// This test has no tolerance.
pub(super) fn box_has(it: Rectangle, point: Point) -> bool {
    (it.low.x..=it.high.x).contains(&point.x) && (it.low.y..=it.high.y).contains(&point.y)
}

/// Whether a point is neither to the right of another one, nor above it.
fn precedes(a: Point, b: Point) -> bool {
    is_at_most(a.x, b.x) && is_at_most(a.y, b.y)
}

pub(super) fn box_contains(outer: Rectangle, inner: Rectangle) -> bool {
    precedes(outer.low, inner.low) && precedes(inner.high, outer.high)
}

pub(super) fn boxes_overlap(a: Rectangle, b: Rectangle) -> bool {
    precedes(a.low, b.high) && precedes(b.low, a.high)
}

pub(super) fn intersection(a: Rectangle, b: Rectangle) -> Option<Rectangle> {
    boxes_overlap(a, b).then(|| Rectangle {
        high: Rectangle::new(a.high, b.high).low,
        low: Rectangle::new(a.low, b.low).high,
    })
}

/// Left, top, bottom and right.
pub(super) fn sides(it: Rectangle) -> [Segment; 4] {
    let [low, upper_left, high, lower_right] = it.corners();
    [
        Segment(upper_left, low),
        Segment(upper_left, high),
        Segment(lower_right, low),
        Segment(lower_right, high),
    ]
}

fn nearest_side(it: Rectangle, nearest: impl Fn(Segment) -> Nearest) -> Nearest {
    let [left, top, bottom, right] = sides(it).map(nearest);
    left.or(top).or(bottom).or(right)
}

pub(super) fn on_box(it: Rectangle, from: Point) -> Nearest {
    match box_has(it, from) {
        true => Nearest::touching(from),
        false => nearest_side(it, |side| lines::on_segment(side, from)),
    }
}

pub(super) fn box_meets(it: Rectangle, segment: Segment) -> bool {
    let crosses = |side| lines::crossing_segment(side, segment).is_some();
    boxes_overlap(it, Rectangle::new(segment.0, segment.1))
        && (box_has(it, segment.0) || box_has(it, segment.1) || sides(it).into_iter().any(crosses))
}

/// If they meet, it is the point of the segment that is nearest to the center of the box.
pub(super) fn nearest_to_segment(it: Rectangle, segment: Segment) -> Nearest {
    match box_meets(it, segment) {
        true => Nearest::touching(lines::on_segment(segment, it.diagonal().center()).point),
        false => nearest_side(it, |side| lines::nearest_to_segment(side, segment)),
    }
}

/// The edges of a path or a polygon.
#[derive(Clone, Copy)]
pub(super) struct Outline<'a> {
    points: &'a [Point],
    is_closed: bool,
}

impl<'a> From<&'a Path> for Outline<'a> {
    fn from(path: &'a Path) -> Self {
        Self {
            points: &path.points,
            is_closed: path.is_closed,
        }
    }
}

impl<'a> From<&'a Polygon> for Outline<'a> {
    fn from(polygon: &'a Polygon) -> Self {
        Self {
            points: &polygon.0,
            is_closed: true,
        }
    }
}

fn least(distances: impl Iterator<Item = f64>) -> Option<f64> {
    distances.min_by(|a, b| compare_float(*a, *b))
}

impl Outline<'_> {
    fn edges(self) -> impl Iterator<Item = Segment> {
        let closing = self.points.last().filter(|_| self.is_closed);
        let points = closing.into_iter().chain(self.points);
        points
            .clone()
            .zip(points.skip(1))
            .paced()
            .map(|(from, to)| Segment(*from, *to))
    }

    pub(super) fn length(self) -> f64 {
        self.edges().fold(0.0, |sum, edge| sum + lines::length(&edge))
    }

    /// Whether a point is on it, or a closed one winds around the point.
    pub(super) fn has(self, point: Point) -> bool {
        if !self.is_closed {
            return self.edges().any(|edge| lines::segment_has(edge, point));
        }
        // Indexes search by x, so no NaN may put such a point inside.
        let Rectangle { low, high } = Rectangle::around(self.points);
        if is_less(point.x, low.x) || is_less(high.x, point.x) {
            return false;
        }
        // PostgreSQL mostly takes such a point for inside.
        if point.y.is_nan() {
            return true;
        }
        let mut winding = 0_i64;
        for Segment(from, to) in self.edges() {
            let (start, end) = (offset(from, point), offset(to, point));
            let side = cross_product(start, end);
            if is_zero(side) && box_contains(Rectangle::new(from, to), Rectangle::new(point, point)) {
                return true;
            }
            winding += i64::from(start.y <= 0.0 && 0.0 < end.y && side > 0.0);
            winding -= i64::from(end.y <= 0.0 && 0.0 < start.y && side < 0.0);
        }
        winding != 0
    }

    pub(super) fn distance_to(self, point: Point) -> f64 {
        least(self.edges().map(|edge| lines::on_segment(edge, point).distance)).unwrap_or_default()
    }

    pub(super) fn crosses(self, other: Outline<'_>) -> SqlResult<bool> {
        if !boxes_overlap(Rectangle::around(self.points), Rectangle::around(other.points)) {
            return Ok(false);
        }
        for own in self.edges() {
            spend(PAIR_STEPS * other.points.len())?;
            if other
                .edges()
                .any(|edge| lines::crossing_segment(own, edge).is_some())
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// `None` if one of them has no edge.
    pub(super) fn distance(self, other: Outline<'_>) -> SqlResult<Option<f64>> {
        let mut found = None;
        for own in self.edges() {
            spend(4 * PAIR_STEPS * other.points.len())?;
            let distances = other
                .edges()
                .map(|edge| lines::nearest_to_segment(own, edge).distance);
            found = least(distances.chain(found));
        }
        Ok(found)
    }
}

/// A corner as seen from a point. Equal coordinates, infinite ones too, give 0. The tolerance
/// counts for x only at the height of the corner.
fn offset(corner: Point, point: Point) -> Point {
    let along = |a: f64, b: f64| if a == b { 0.0 } else { a - b };
    let (x, y) = (along(corner.x, point.x), along(corner.y, point.y));
    match is_zero(y) {
        true => Point::new(if is_zero(x) { 0.0 } else { x }, 0.0),
        false => Point::new(x, y),
    }
}

/// Positive if `to` lies counterclockwise of `from`. An infinite factor does not outweigh a 0.
fn cross_product(from: Point, to: Point) -> f64 {
    let product = |a: f64, b: f64| if a == 0.0 || b == 0.0 { 0.0 } else { a * b };
    product(from.x, to.y) - product(from.y, to.x)
}

pub(super) fn polygon_distance(polygon: &Polygon, point: Point) -> f64 {
    let outline = Outline::from(polygon);
    if outline.has(point) {
        0.0
    } else {
        outline.distance_to(point)
    }
}

pub(super) fn polygons_overlap(a: &Polygon, b: &Polygon) -> SqlResult<bool> {
    if !boxes_overlap(a.bounds(), b.bounds()) {
        return Ok(false);
    }
    let begins_in = |inner: &Polygon, outer| inner.0.first().is_some_and(|it| Outline::has(outer, *it));
    Ok(begins_in(a, b.into()) || begins_in(b, a.into()) || Outline::from(a).crosses(b.into())?)
}

/// An edge can leave a polygon only where it crosses the outline. So one point of each piece
/// between such crossings tells where that piece lies.
pub(super) fn polygon_contains(outer: &Polygon, inner: &Polygon) -> SqlResult<bool> {
    if !box_contains(outer.bounds(), inner.bounds()) {
        return Ok(false);
    }
    let outline = Outline::from(outer);
    for edge in Outline::from(inner).edges() {
        let crossings = outline
            .edges()
            .filter_map(|side| lines::crossing_segment(edge, side));
        let mut cuts: Vec<Point> = crossings.chain([edge.0, edge.1]).collect();
        cuts.sort_by(|a, b| compare_float(a.distance(edge.0), b.distance(edge.0)));
        let middles = cuts
            .iter()
            .zip(cuts.iter().skip(1))
            .map(|(from, to)| Segment(*from, *to).center());
        for point in middles.chain([edge.0]) {
            spend(PAIR_STEPS * outer.0.len())?;
            if !outline.has(point) {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// Whether they have the same corners, from any start and in either direction.
pub(super) fn are_same(a: &Polygon, b: &Polygon) -> SqlResult<bool> {
    if a.0.len() != b.0.len() {
        return Ok(false);
    }
    for start in 0..b.0.len() {
        let (before, after) = b.0.split_at(start);
        let rotated = after.iter().chain(before);
        let is_same = |(own, other): &(&Point, &Point)| own.is_same(**other);
        let forward = a.0.iter().zip(rotated.clone()).take_while(is_same).count();
        let backward = a.0.iter().zip(rotated.rev()).take_while(is_same).count();
        if forward.max(backward) == a.0.len() {
            return Ok(true);
        }
        spend(forward + backward + 1)?;
    }
    Ok(false)
}
