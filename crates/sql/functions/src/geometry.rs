//! Functions and operators of the geometric types. Those that convert one shape to another, such
//! as `circle(box)`, are casts.

mod areas;
mod lines;
mod subscripts;

use meridian_sql_types::types::geometry::{
    Circle, EPSILON, Line, Path, Point, Polygon, Rectangle, Segment, Shape, hypotenuse, is_near,
};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use self::areas::{Bounded, Outline};
pub use self::subscripts::{ASSIGN, SUBSCRIPT, element_type};
use crate::args::{any, elements, float, int4, reserve};
use crate::arithmetic::{product, ratio, sum};
use crate::{Function, Operator};

/// The Rust type of an argument.
trait Argument: Sized {
    fn read(args: &[Datum], index: usize) -> SqlResult<Self>;
}

/// The Rust type of an argument or a result.
trait Value {
    const OID: Oid;
    fn write(self) -> Datum;
}

macro_rules! values {
    ($($type:ty = $oid:expr, $write:expr $(, $read:expr)?;)*) => {$(
        impl Value for $type {
            const OID: Oid = $oid;
            fn write(self) -> Datum {
                $write(self)
            }
        }
        $(impl Argument for $type {
            fn read(args: &[Datum], index: usize) -> SqlResult<Self> {
                $read(args, index)
            }
        })?
    )*};
    ($($shape:ident)*) => {
        values! { $($shape = $shape::TYPE, write_shape, read_shape;)* }
    };
}

values! {
    bool = Oid::BOOL, Datum::Bool;
    i32 = Oid::INT4, Datum::Int4, int4;
    f64 = Oid::FLOAT8, Datum::Float8, float;
}
values! { Point Segment Rectangle Line Path Polygon Circle }

impl<T: Value> Value for Option<T> {
    const OID: Oid = T::OID;
    fn write(self) -> Datum {
        self.map_or(Datum::Null, T::write)
    }
}

fn read_shape<S: Shape>(args: &[Datum], index: usize) -> SqlResult<S> {
    S::of(any(args, index)?)
}

fn write_shape(shape: impl Shape) -> Datum {
    shape.datum()
}

/// The implementation of a call, from a Rust expression over typed arguments.
macro_rules! call {
    ($context:pat, ($($name:ident: $type:ty),*) -> $result:ty = $body:expr) => {
        |$context, args| {
            let mut positions = 0..;
            $(let $name = <$type>::read(args, positions.next().unwrap_or_default())?;)*
            Ok(<$result as Value>::write($body))
        }
    };
}

macro_rules! binary {
    ($context:pat, $(
        $symbol:literal ($a:ident: $left:ty, $b:ident: $right:ty) -> $result:ty = $body:expr;
    )*) => {
        &[$(Operator::binary($symbol, <$left>::OID, <$right>::OID, <$result>::OID,
            call!($context, ($a: $left, $b: $right) -> $result = $body)),)*]
    };
}

macro_rules! prefix {
    ($($symbol:literal ($a:ident: $type:ty) -> $result:ty = $body:expr;)*) => {
        &[$(Operator::prefix($symbol, <$type>::OID, <$result>::OID,
            call!(_, ($a: $type) -> $result = $body)),)*]
    };
}

macro_rules! functions {
    ($context:pat, $($function:ident ($($name:ident: $type:ty),*) -> $result:ty = $body:expr;)*) => {
        &[$(Function::new(stringify!($function), &[$(<$type>::OID),*], <$result>::OID,
            call!($context, ($($name: $type),*) -> $result = $body)),)*]
    };
}

/// Both directions of commutative operators.
macro_rules! commuted {
    ($(
        $symbol:literal $swapped:literal ($a:ident: $left:ty, $b:ident: $right:ty)
            -> $result:ty = $body:expr;
    )*) => {
        binary! { _, $(
            $symbol ($a: $left, $b: $right) -> $result = $body;
            $swapped ($b: $right, $a: $left) -> $result = $body;
        )* }
    };
}

/// Where the bounding box of one shape lies relative to that of another.
macro_rules! positions {
    ($($type:ty, $tolerance:expr;)*) => {
        binary! { _, $(
            "<<" (a: $type, b: $type) -> bool = a.bounds().high.x + $tolerance < b.bounds().low.x;
            ">>" (a: $type, b: $type) -> bool = a.bounds().low.x > b.bounds().high.x + $tolerance;
            "<<|" (a: $type, b: $type) -> bool = a.bounds().high.y + $tolerance < b.bounds().low.y;
            "|>>" (a: $type, b: $type) -> bool = a.bounds().low.y > b.bounds().high.y + $tolerance;
            "&<" (a: $type, b: $type) -> bool = a.bounds().high.x <= b.bounds().high.x + $tolerance;
            "&>" (a: $type, b: $type) -> bool = a.bounds().low.x + $tolerance >= b.bounds().low.x;
            "&<|" (a: $type, b: $type) -> bool = a.bounds().high.y <= b.bounds().high.y + $tolerance;
            "|&>" (a: $type, b: $type) -> bool = a.bounds().low.y + $tolerance >= b.bounds().low.y;
        )* }
    };
}

/// Comparisons by a measure.
macro_rules! sizes {
    ($($type:ty, $size:path;)*) => {
        binary! { _, $(
            "<" (a: $type, b: $type) -> bool = is_less($size(&a), $size(&b));
            ">" (a: $type, b: $type) -> bool = is_less($size(&b), $size(&a));
            "<=" (a: $type, b: $type) -> bool = is_at_most($size(&a), $size(&b));
            ">=" (a: $type, b: $type) -> bool = is_at_most($size(&b), $size(&a));
        )* }
    };
}

/// Moves a shape by a point, or scales and rotates it by the point as a complex number.
macro_rules! transformations {
    ($($symbol:literal $apply:ident $scale:expr;)*) => {
        binary! { _, $(
            $symbol (a: Point, by: Point) -> Point = $apply(a, by)?;
            $symbol (a: Rectangle, by: Point) -> Rectangle =
                Rectangle::new($apply(a.high, by)?, $apply(a.low, by)?);
            $symbol (a: Path, by: Point) -> Path = Path {
                points: a.points.iter().map(|point| $apply(*point, by)).collect::<SqlResult<_>>()?,
                ..a
            };
            $symbol (a: Circle, by: Point) -> Circle = Circle {
                center: $apply(a.center, by)?,
                radius: $scale(a.radius, hypotenuse(by.x, by.y))?,
            };
        )* }
    };
}

fn is_less(a: f64, b: f64) -> bool {
    a + EPSILON < b
}

fn is_at_most(a: f64, b: f64) -> bool {
    a <= b + EPSILON
}

fn is_zero(a: f64) -> bool {
    a.abs() <= EPSILON
}

fn plus(a: f64, b: f64) -> SqlResult<f64> {
    sum(a, b, a + b)
}

fn times(a: f64, b: f64) -> SqlResult<f64> {
    product(a, b, a * b)
}

fn over(a: f64, b: f64) -> SqlResult<f64> {
    ratio(a, b, a / b)
}

fn unscaled(radius: f64, _: f64) -> SqlResult<f64> {
    Ok(radius)
}

fn add(a: Point, b: Point) -> SqlResult<Point> {
    Ok(Point::new(plus(a.x, b.x)?, plus(a.y, b.y)?))
}

fn subtract(a: Point, b: Point) -> SqlResult<Point> {
    add(a, Point::new(-b.x, -b.y))
}

fn multiply(a: Point, b: Point) -> SqlResult<Point> {
    let x = plus(times(a.x, b.x)?, -times(a.y, b.y)?)?;
    Ok(Point::new(x, plus(times(a.x, b.y)?, times(a.y, b.x)?)?))
}

fn divide(a: Point, b: Point) -> SqlResult<Point> {
    let norm = plus(times(b.x, b.x)?, times(b.y, b.y)?)?;
    let Point { x, y } = multiply(a, Point::new(b.x, -b.y))?;
    Ok(Point::new(over(x, norm)?, over(y, norm)?))
}

fn count(points: &[Point]) -> i32 {
    i32::try_from(points.len()).unwrap_or(i32::MAX)
}

fn point_count(path: &Path) -> f64 {
    count(&path.points).into()
}

/// A distance from the center of a circle, as one from its area.
fn beyond(distance: f64, radius: f64) -> f64 {
    if distance < radius { 0.0 } else { distance - radius }
}

fn line_through(a: Point, b: Point) -> SqlResult<Line> {
    if a.is_same(b) {
        let what = "invalid line specification: must be two distinct points";
        return Err(SqlError::invalid_value(what));
    }
    Ok(Segment(a, b).line())
}

fn regular_polygon(context: &Context, corners: i32, circle: Circle) -> SqlResult<Polygon> {
    let corners = corners.max(0).cast_unsigned();
    let _scratch = reserve(context, elements(corners as usize))?;
    circle.polygon(corners)
}

/// The least and the greatest x at which a shape may meet another one, with room for the
/// tolerance and for rounding. `None`: anywhere.
pub fn horizontal_extent(value: &Datum) -> Option<(f64, f64)> {
    let Rectangle { high, low } = match value.type_of() {
        Oid::POINT => Rectangle::around(&[Point::of(value).ok()?]),
        Oid::BOX => Rectangle::of(value).ok()?,
        Oid::POLYGON => Polygon::of(value).ok()?.bounds(),
        Oid::CIRCLE => Circle::of(value).ok().map(|it| it.square(it.radius.abs()))?,
        _ => return None,
    };
    let room = 2.0 * EPSILON + (low.x.abs() + high.x.abs()) * 1e-12;
    room.is_finite().then_some((low.x - room, high.x + room))
}

pub(super) const OPERATORS: &[&[Operator]] = &[
    positions! { Rectangle, EPSILON; Circle, EPSILON; Polygon, 0.0; },
    sizes! { Rectangle, areas::of_box; Circle, areas::of_circle; Segment, lines::length; Path, point_count; },
    transformations! { "+" add unscaled; "-" subtract unscaled; "*" multiply times; "/" divide over; },
    prefix! {
        "#" (a: Path) -> i32 = count(&a.points);
        "#" (a: Polygon) -> i32 = count(&a.0);
        "@-@" (a: Segment) -> f64 = lines::length(&a);
        "@-@" (a: Path) -> f64 = Outline::from(&a).length();
        "@@" (a: Segment) -> Point = a.center();
        "@@" (a: Rectangle) -> Point = a.diagonal().center();
        "@@" (a: Polygon) -> Point = a.circle().center;
        "@@" (a: Circle) -> Point = a.center;
        "?-" (a: Line) -> bool = is_zero(a.a);
        "?|" (a: Line) -> bool = is_zero(a.b);
        "?-" (a: Segment) -> bool = is_near(a.0.y, a.1.y);
        "?|" (a: Segment) -> bool = is_near(a.0.x, a.1.x);
    },
    commuted! {
        "<->" "<->" (a: Point, b: Line) -> f64 = lines::on_line(b, a).distance;
        "<->" "<->" (a: Point, b: Segment) -> f64 = lines::on_segment(b, a).distance;
        "<->" "<->" (a: Point, b: Rectangle) -> f64 = areas::on_box(b, a).distance;
        "<->" "<->" (a: Point, b: Path) -> f64 = Outline::from(&b).distance_to(a);
        "<->" "<->" (a: Point, b: Polygon) -> f64 = areas::polygon_distance(&b, a);
        "<->" "<->" (a: Point, b: Circle) -> f64 = beyond(a.distance(b.center), b.radius);
        "<->" "<->" (a: Segment, b: Line) -> f64 = lines::nearest_to_line(a, b).distance;
        "<->" "<->" (a: Segment, b: Rectangle) -> f64 = areas::nearest_to_segment(b, a).distance;
        "<->" "<->" (a: Circle, b: Polygon) -> f64 = beyond(areas::polygon_distance(&b, a.center), a.radius);
        "@>" "<@" (a: Rectangle, b: Point) -> bool = areas::box_has(a, b);
        "@>" "<@" (a: Path, b: Point) -> bool = Outline::from(&a).has(b);
        "@>" "<@" (a: Polygon, b: Point) -> bool = Outline::from(&a).has(b);
        "@>" "<@" (a: Circle, b: Point) -> bool = a.center.distance(b) <= a.radius;
        "@>" "<@" (a: Rectangle, b: Rectangle) -> bool = areas::box_contains(a, b);
        "@>" "<@" (a: Circle, b: Circle) -> bool =
            is_at_most(a.center.distance(b.center), a.radius - b.radius);
    },
    binary! { _,
        "<<" (a: Point, b: Point) -> bool = is_less(a.x, b.x);
        ">>" (a: Point, b: Point) -> bool = is_less(b.x, a.x);
        "<<|" (a: Point, b: Point) -> bool = is_less(a.y, b.y);
        "|>>" (a: Point, b: Point) -> bool = is_less(b.y, a.y);
        "<^" (a: Point, b: Point) -> bool = is_less(a.y, b.y);
        ">^" (a: Point, b: Point) -> bool = is_less(b.y, a.y);
        "<^" (a: Rectangle, b: Rectangle) -> bool = is_at_most(a.high.y, b.low.y);
        ">^" (a: Rectangle, b: Rectangle) -> bool = is_at_most(b.high.y, a.low.y);
        "?-" (a: Point, b: Point) -> bool = is_near(a.y, b.y);
        "?|" (a: Point, b: Point) -> bool = is_near(a.x, b.x);
        "?||" (a: Line, b: Line) -> bool = lines::crossing(a, b).is_none();
        "?||" (a: Segment, b: Segment) -> bool = is_near(a.slope(), b.slope());
        "?-|" (a: Line, b: Line) -> bool = lines::are_perpendicular(a, b);
        "?-|" (a: Segment, b: Segment) -> bool = is_near(a.slope(), lines::normal_slope(b));

        "~=" (a: Point, b: Point) -> bool = a.is_same(b);
        "~=" (a: Rectangle, b: Rectangle) -> bool = lines::are_same(a.diagonal(), b.diagonal());
        "~=" (a: Circle, b: Circle) -> bool = a.center.is_same(b.center)
            && (is_near(a.radius, b.radius) || a.radius.is_nan() && b.radius.is_nan());
        "=" (a: Segment, b: Segment) -> bool = lines::are_same(a, b);
        "=" (a: Line, b: Line) -> bool = lines::coincide(a, b);
        "=" (a: Path, b: Path) -> bool = a.points.len() == b.points.len();
        "=" (a: Rectangle, b: Rectangle) -> bool = is_near(areas::of_box(&a), areas::of_box(&b));
        "=" (a: Circle, b: Circle) -> bool = is_near(areas::of_circle(&a), areas::of_circle(&b));
        "<>" (a: Circle, b: Circle) -> bool = (areas::of_circle(&a) - areas::of_circle(&b)).abs() > EPSILON;
        "<>" (a: Point, b: Point) -> bool = !a.is_same(b);
        "<>" (a: Segment, b: Segment) -> bool = !lines::are_same(a, b);

        "<->" (a: Point, b: Point) -> f64 = a.distance(b);
        "<->" (a: Line, b: Line) -> f64 = lines::distance(a, b);
        "<->" (a: Segment, b: Segment) -> f64 = lines::nearest_to_segment(a, b).distance;
        "<->" (a: Rectangle, b: Rectangle) -> f64 = a.diagonal().center().distance(b.diagonal().center());
        "<->" (a: Circle, b: Circle) -> f64 = beyond(a.center.distance(b.center), a.radius + b.radius);
        "##" (a: Point, b: Line) -> Option<Point> = lines::on_line(b, a).found();
        "##" (a: Point, b: Segment) -> Option<Point> = lines::on_segment(b, a).found();
        "##" (a: Point, b: Rectangle) -> Option<Point> = areas::on_box(b, a).found();
        "##" (a: Segment, b: Rectangle) -> Option<Point> = areas::nearest_to_segment(b, a).found();
        "##" (a: Line, b: Segment) -> Option<Point> =
            lines::nearest_to_line(b, a).found().filter(|_| lines::slope(a) != b.slope());
        "##" (a: Segment, b: Segment) -> Option<Point> =
            lines::nearest_to_segment(b, a).found().filter(|_| a.slope() != b.slope());

        "<@" (a: Point, b: Line) -> bool = lines::line_has(b, a);
        "<@" (a: Point, b: Segment) -> bool = lines::segment_has(b, a);
        "<@" (a: Segment, b: Line) -> bool = lines::line_has(b, a.0) && lines::line_has(b, a.1);
        "<@" (a: Segment, b: Rectangle) -> bool = areas::box_has(b, a.0) && areas::box_has(b, a.1);
        "&&" (a: Rectangle, b: Rectangle) -> bool = areas::boxes_overlap(a, b);
        "&&" (a: Circle, b: Circle) -> bool = is_at_most(a.center.distance(b.center), a.radius + b.radius);
        "?#" (a: Rectangle, b: Rectangle) -> bool = areas::boxes_overlap(a, b);
        "?#" (a: Line, b: Line) -> bool = lines::crossing(a, b).is_some();
        "?#" (a: Segment, b: Line) -> bool = lines::crossing_line(a, b).is_some();
        "?#" (a: Segment, b: Segment) -> bool = lines::crossing_segment(a, b).is_some();
        "?#" (a: Segment, b: Rectangle) -> bool = areas::box_meets(b, a);
        "?#" (a: Line, b: Rectangle) -> bool =
            areas::sides(b).into_iter().any(|side| lines::crossing_line(side, a).is_some());
        "#" (a: Line, b: Line) -> Option<Point> = lines::crossing(a, b);
        "#" (a: Segment, b: Segment) -> Option<Point> = lines::crossing_segment(a, b);
        "#" (a: Rectangle, b: Rectangle) -> Option<Rectangle> = areas::intersection(a, b);
        "+" (a: Path, b: Path) -> Option<Path> = (!a.is_closed && !b.is_closed)
            .then(|| Path { is_closed: false, points: [a.points, b.points].concat() });
    },
    binary! { _,
        "?#" (a: Path, b: Path) -> bool = Outline::from(&a).crosses((&b).into())?;
        "&&" (a: Polygon, b: Polygon) -> bool = areas::polygons_overlap(&a, &b)?;
        "@>" (a: Polygon, b: Polygon) -> bool = areas::polygon_contains(&a, &b)?;
        "<@" (a: Polygon, b: Polygon) -> bool = areas::polygon_contains(&b, &a)?;
        "~=" (a: Polygon, b: Polygon) -> bool = areas::are_same(&a, &b)?;
        "<->" (a: Path, b: Path) -> Option<f64> = Outline::from(&a).distance((&b).into())?;
        "<->" (a: Polygon, b: Polygon) -> Option<f64> =
            match areas::polygons_overlap(&a, &b)? {
                true => Some(0.0),
                false => Outline::from(&a).distance((&b).into())?,
            };
    },
];

pub(super) const FUNCTIONS: &[&[Function]] = &[
    functions! { _,
        point(x: f64, y: f64) -> Point = Point { x, y };
        lseg(a: Point, b: Point) -> Segment = Segment(a, b);
        line(a: Point, b: Point) -> Line = line_through(a, b)?;
        box(a: Point, b: Point) -> Rectangle = Rectangle::new(a, b);
        circle(center: Point, radius: f64) -> Circle = Circle { center, radius };
        bound_box(a: Rectangle, b: Rectangle) -> Rectangle = a.including(b.high).including(b.low);
        area(a: Rectangle) -> f64 = times(a.high.x - a.low.x, a.high.y - a.low.y)?;
        area(a: Circle) -> f64 = times(times(a.radius, a.radius)?, std::f64::consts::PI)?;
        area(a: Path) -> Option<f64> = a.is_closed.then(|| areas::within(&a.points));
        center(a: Rectangle) -> Point = a.diagonal().center();
        center(a: Circle) -> Point = a.center;
        diagonal(a: Rectangle) -> Segment = a.diagonal();
        width(a: Rectangle) -> f64 = plus(a.high.x, -a.low.x)?;
        height(a: Rectangle) -> f64 = plus(a.high.y, -a.low.y)?;
        radius(a: Circle) -> f64 = a.radius;
        diameter(a: Circle) -> f64 = times(a.radius, 2.0)?;
        length(a: Segment) -> f64 = lines::length(&a);
        length(a: Path) -> f64 = Outline::from(&a).length();
        npoints(a: Path) -> i32 = count(&a.points);
        npoints(a: Polygon) -> i32 = count(&a.0);
        isclosed(a: Path) -> bool = a.is_closed;
        isopen(a: Path) -> bool = !a.is_closed;
        pclose(a: Path) -> Path = Path { is_closed: true, ..a };
        popen(a: Path) -> Path = Path { is_closed: false, ..a };
        slope(a: Point, b: Point) -> f64 = Segment(a, b).slope();
        ishorizontal(a: Point, b: Point) -> bool = is_near(a.y, b.y);
        ishorizontal(a: Segment) -> bool = is_near(a.0.y, a.1.y);
        ishorizontal(a: Line) -> bool = is_zero(a.a);
        isvertical(a: Point, b: Point) -> bool = is_near(a.x, b.x);
        isvertical(a: Segment) -> bool = is_near(a.0.x, a.1.x);
        isvertical(a: Line) -> bool = is_zero(a.b);
        isparallel(a: Line, b: Line) -> bool = lines::crossing(a, b).is_none();
        isparallel(a: Segment, b: Segment) -> bool = is_near(a.slope(), b.slope());
        isperp(a: Line, b: Line) -> bool = lines::are_perpendicular(a, b);
        isperp(a: Segment, b: Segment) -> bool = is_near(a.slope(), lines::normal_slope(b));
    },
    functions! { context,
        polygon(corners: i32, a: Circle) -> Polygon = regular_polygon(context, corners, a)?;
    },
];
