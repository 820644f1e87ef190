//! The geometric types, and the casts between them. A value is stored in its binary form of the
//! protocol. These types have no order: their `=` and `<` compare areas or lengths, within a
//! tolerance.

mod text;

use super::opaque::Codec;
use super::order::compare_float;
use crate::interrupt::Pace;
use crate::{Datum, Oid, SqlError, SqlResult};

pub(super) use text::write;

/// Coordinates that differ by no more than this are equal.
pub const EPSILON: f64 = 1e-6;
/// The corners of the polygon that a circle is cast to.
const CIRCLE_CORNERS: u32 = 12;

/// A value of `point`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Point {
    /// To the right.
    pub x: f64,
    /// Upwards.
    pub y: f64,
}

/// A value of `lseg`: its ends.
#[derive(Clone, Copy, Debug)]
pub struct Segment(pub Point, pub Point);

/// A value of `box`.
#[derive(Clone, Copy, Debug)]
pub struct Rectangle {
    /// The upper right corner.
    pub high: Point,
    /// The lower left corner.
    pub low: Point,
}

/// A value of `line`: the points with `ax + by + c = 0`.
#[derive(Clone, Copy, Debug)]
pub struct Line {
    /// The factor of x.
    pub a: f64,
    /// The factor of y.
    pub b: f64,
    /// The constant.
    pub c: f64,
}

/// A value of `path`.
#[derive(Clone, Debug)]
pub struct Path {
    /// Whether the last point is joined to the first.
    pub is_closed: bool,
    /// At least one.
    pub points: Vec<Point>,
}

/// A value of `polygon`: at least one corner.
#[derive(Clone, Debug)]
pub struct Polygon(pub Vec<Point>);

/// A value of `circle`.
#[derive(Clone, Copy, Debug)]
pub struct Circle {
    /// Its center.
    pub center: Point,
    /// Its radius.
    pub radius: f64,
}

/// Whether two coordinates are equal within the tolerance.
pub fn is_near(a: f64, b: f64) -> bool {
    a == b || (a - b).abs() <= EPSILON
}

impl Point {
    /// The point with these coordinates.
    pub fn new(x: f64, y: f64) -> Self {
        Self { x, y }
    }

    /// Equality within the tolerance. With a NaN, it is exact.
    pub fn is_same(self, other: Self) -> bool {
        match [self.x, self.y, other.x, other.y].iter().any(|it| it.is_nan()) {
            true => compare_float(self.x, other.x).is_eq() && compare_float(self.y, other.y).is_eq(),
            false => is_near(self.x, other.x) && is_near(self.y, other.y),
        }
    }

    /// The Euclidean distance.
    pub fn distance(self, other: Self) -> f64 {
        hypotenuse(self.x - other.x, self.y - other.y)
    }
}

/// Unlike `f64::hypot`, it has the same last digit on all platforms.
pub fn hypotenuse(a: f64, b: f64) -> f64 {
    let (long, short) = (a.abs().max(b.abs()), a.abs().min(b.abs()));
    match () {
        () if long.is_infinite() => long,
        () if a.is_nan() || b.is_nan() => f64::NAN,
        () if short == 0.0 => long,
        () => long * (1.0 + (short / long) * (short / long)).sqrt(),
    }
}

impl Segment {
    /// Halfway between the ends.
    pub fn center(self) -> Point {
        Point::new((self.0.x + self.1.x) / 2.0, (self.0.y + self.1.y) / 2.0)
    }

    /// Infinite if it is vertical.
    pub fn slope(self) -> f64 {
        match self {
            Self(a, b) if is_near(a.x, b.x) => f64::INFINITY,
            Self(a, b) if is_near(a.y, b.y) => 0.0,
            Self(a, b) => (a.y - b.y) / (a.x - b.x),
        }
    }

    /// The line on which it lies.
    pub fn line(self) -> Line {
        Line::through(self.0, self.slope())
    }
}

impl Line {
    /// The line through a point with a slope.
    pub fn through(point: Point, slope: f64) -> Self {
        let (a, b, c) = match slope {
            _ if slope.is_infinite() => (-1.0, 0.0, point.x),
            0.0 => (0.0, -1.0, point.y),
            _ => (slope, -1.0, point.y - slope * point.x + 0.0),
        };
        Self { a, b, c }
    }

    fn is_valid(self) -> bool {
        !(is_near(self.a, 0.0) && is_near(self.b, 0.0))
    }
}

impl Rectangle {
    /// The box with these opposite corners.
    pub fn new(a: Point, b: Point) -> Self {
        Self { high: a, low: a }.including(b)
    }

    /// The bounding box of some points.
    pub fn around(points: &[Point]) -> Self {
        let first = points.first().copied().unwrap_or_default();
        points
            .iter()
            .paced()
            .copied()
            .fold(Self::new(first, first), Self::including)
    }

    /// The smallest box around this one and a point. NaN is the greatest coordinate.
    #[must_use]
    pub fn including(self, point: Point) -> Self {
        let greater = |a, b| if compare_float(a, b).is_lt() { b } else { a };
        let less = |a, b| if compare_float(a, b).is_lt() { a } else { b };
        Self {
            high: Point::new(greater(self.high.x, point.x), greater(self.high.y, point.y)),
            low: Point::new(less(self.low.x, point.x), less(self.low.y, point.y)),
        }
    }

    /// From the upper right to the lower left.
    pub fn diagonal(self) -> Segment {
        Segment(self.high, self.low)
    }

    /// Clockwise from the lower left.
    pub fn corners(self) -> [Point; 4] {
        let Self { high, low } = self;
        [low, Point::new(low.x, high.y), high, Point::new(high.x, low.y)]
    }
}

impl Polygon {
    /// The circle around the mean of the corners, at their mean distance.
    pub fn circle(&self) -> Circle {
        let mean = |of: &dyn Fn(&Point) -> f64| {
            self.0.iter().paced().fold(0.0, |sum, point| sum + of(point)) / self.0.len() as f64
        };
        let center = Point::new(mean(&|point| point.x), mean(&|point| point.y));
        let radius = mean(&|point| point.distance(center));
        Circle { center, radius }
    }
}

impl Circle {
    /// The square that reaches so far from the center.
    pub fn square(self, reach: f64) -> Rectangle {
        let Point { x, y } = self.center;
        Rectangle {
            high: Point::new(x + reach, y + reach),
            low: Point::new(x - reach, y - reach),
        }
    }

    /// The inscribed regular polygon, clockwise from the left.
    pub fn polygon(self, corners: u32) -> SqlResult<Polygon> {
        if is_near(self.radius, 0.0) {
            let what = "cannot convert circle with radius zero to polygon";
            return Err(SqlError::no_feature(what));
        }
        if corners < 2 {
            return Err(SqlError::invalid_value("must request at least 2 points"));
        }
        let (Point { x, y }, step) = (self.center, std::f64::consts::TAU / f64::from(corners));
        let corner = |angle: f64| Point::new(x - self.radius * angle.cos(), y + self.radius * angle.sin());
        Ok(Polygon(
            (0..corners)
                .paced()
                .map(|index| corner(step * f64::from(index)))
                .collect(),
        ))
    }
}

/// A geometric type.
pub trait Shape: Sized {
    /// Its OID.
    const TYPE: Oid;

    /// Reads the binary form; `None` if that is malformed.
    fn decode(bytes: &[u8]) -> Option<Self>;

    /// The binary form.
    fn encode(&self) -> Vec<u8>;

    /// The shape that a value of this type holds.
    fn of(value: &Datum) -> SqlResult<Self> {
        match value {
            Datum::Opaque(ty, bytes) if *ty == Self::TYPE => Self::decode(bytes),
            _ => None,
        }
        .ok_or_else(|| SqlError::internal(format!("a value is not of the type {}", Self::TYPE)))
    }

    /// The shape as a value.
    fn datum(&self) -> Datum {
        Datum::Opaque(Self::TYPE, self.encode().into())
    }
}

fn numbers<const N: usize>(mut bytes: &[u8]) -> Option<[f64; N]> {
    let mut numbers = [0.0; N];
    for number in &mut numbers {
        let (first, rest) = bytes.split_first_chunk()?;
        (*number, bytes) = (f64::from_be_bytes(*first), rest);
    }
    bytes.is_empty().then_some(numbers)
}

/// Implements [`Shape`] for a type of so many numbers.
macro_rules! fixed {
    ($shape:ident $ty:ident, $numbers:pat => $decoded:expr, $value:ident => $encoded:expr) => {
        impl Shape for $shape {
            const TYPE: Oid = Oid::$ty;

            fn decode(bytes: &[u8]) -> Option<Self> {
                numbers(bytes).map(|$numbers| $decoded)
            }

            fn encode(&self) -> Vec<u8> {
                let $value = self;
                $encoded.map(f64::to_be_bytes).concat()
            }
        }
    };
}

fixed!(Point POINT, [x, y] => Self { x, y }, it => [it.x, it.y]);
fixed!(Line LINE, [a, b, c] => Self { a, b, c }, it => [it.a, it.b, it.c]);
fixed!(Segment LSEG, [a, b, c, d] => Self(Point::new(a, b), Point::new(c, d)),
    it => [it.0.x, it.0.y, it.1.x, it.1.y]);
fixed!(Rectangle BOX, [a, b, c, d] => Self::new(Point::new(a, b), Point::new(c, d)),
    it => [it.high.x, it.high.y, it.low.x, it.low.y]);
fixed!(Circle CIRCLE, [x, y, radius] => Self { center: Point { x, y }, radius },
    it => [it.center.x, it.center.y, it.radius]);

impl Shape for Polygon {
    const TYPE: Oid = Oid::POLYGON;

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (count, rest) = bytes.split_first_chunk()?;
        let points: Vec<Point> = rest
            .chunks(16)
            .paced()
            .map(Point::decode)
            .collect::<Option<_>>()?;
        (!points.is_empty() && points.len() == u32::from_be_bytes(*count) as usize).then_some(Self(points))
    }

    fn encode(&self) -> Vec<u8> {
        encode_points(&self.0).collect()
    }
}

impl Shape for Path {
    const TYPE: Oid = Oid::PATH;

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (closed, rest) = bytes.split_first()?;
        Some(Self {
            is_closed: *closed != 0,
            points: Polygon::decode(rest)?.0,
        })
    }

    fn encode(&self) -> Vec<u8> {
        std::iter::once(u8::from(self.is_closed))
            .chain(encode_points(&self.points))
            .collect()
    }
}

fn encode_points(points: &[Point]) -> impl Iterator<Item = u8> {
    let numbers = points.iter().paced().flat_map(|point| [point.x, point.y]);
    (points.len() as u32)
        .to_be_bytes()
        .into_iter()
        .chain(numbers.flat_map(f64::to_be_bytes))
}

macro_rules! codecs {
    ($($name:ident $shape:ident $read:ident $is_valid:expr;)*) => {$(
        pub(super) const $name: Codec = Codec {
            input: |written| Ok(text::$read(written)?.encode()),
            output: |bytes, out| write(Oid::$name, bytes, 1, out),
            receive: |bytes| Some($shape::decode(bytes).filter($is_valid)?.encode()),
            send: |bytes, out| out.extend(bytes),
        };
    )*};
}

codecs! {
    POINT Point point |_| true;
    LSEG Segment segment |_| true;
    BOX Rectangle rectangle |_| true;
    LINE Line line |line| line.is_valid();
    PATH Path path |_| true;
    POLYGON Polygon polygon |_| true;
    CIRCLE Circle circle |circle| circle.radius >= 0.0 || circle.radius.is_nan();
}

/// Converts a shape to another geometric type.
pub(super) fn cast(value: &Datum, to: Oid) -> SqlResult<Datum> {
    Ok(match (value.type_of(), to) {
        (Oid::POINT, _) => Rectangle::around(&[Point::of(value)?]).datum(),
        (Oid::LSEG, _) => Segment::of(value)?.center().datum(),
        (Oid::PATH, _) => match Path::of(value)? {
            path if path.is_closed => Polygon(path.points).datum(),
            _ => {
                let what = "open path cannot be converted to polygon";
                return Err(SqlError::invalid_value(what));
            }
        },
        (Oid::BOX, Oid::POINT) => Rectangle::of(value)?.diagonal().center().datum(),
        (Oid::BOX, Oid::LSEG) => Rectangle::of(value)?.diagonal().datum(),
        (Oid::BOX, Oid::POLYGON) => Polygon(Rectangle::of(value)?.corners().into()).datum(),
        (Oid::BOX, _) => {
            let diagonal = Rectangle::of(value)?.diagonal();
            let center = diagonal.center();
            let radius = center.distance(diagonal.0);
            Circle { center, radius }.datum()
        }
        (Oid::POLYGON, Oid::POINT) => Polygon::of(value)?.circle().center.datum(),
        (Oid::POLYGON, Oid::BOX) => Rectangle::around(&Polygon::of(value)?.0).datum(),
        (Oid::POLYGON, Oid::CIRCLE) => Polygon::of(value)?.circle().datum(),
        (Oid::POLYGON, _) => {
            let (is_closed, points) = (true, Polygon::of(value)?.0);
            Path { is_closed, points }.datum()
        }
        (_, Oid::POINT) => Circle::of(value)?.center.datum(),
        (_, Oid::BOX) => {
            let circle = Circle::of(value)?;
            circle.square(circle.radius / std::f64::consts::SQRT_2).datum()
        }
        _ => Circle::of(value)?.polygon(CIRCLE_CORNERS)?.datum(),
    })
}
