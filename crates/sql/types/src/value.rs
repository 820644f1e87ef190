//! Values.

use std::sync::Arc;

use bigdecimal::BigDecimal;
use bytes::Bytes;

use crate::interrupt::tick;
use crate::types::Oid;
pub use crate::types::range::{Range, Span};

/// A value of any type. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub enum Datum {
    /// NULL, of any type.
    #[default]
    Null,
    /// boolean
    Bool(bool),
    /// smallint
    Int2(i16),
    /// integer
    Int4(i32),
    /// bigint
    Int8(i64),
    /// real
    Float4(f32),
    /// double precision
    Float8(f64),
    /// numeric
    Numeric(Numeric),
    /// text, character varying, character, name, "char", and literals of unknown type
    Text(Arc<str>),
    /// bytea
    Bytea(Bytes),
    /// date: days since 2000-01-01; `i32::MIN` and `i32::MAX` are -infinity and infinity
    Date(i32),
    /// time: microseconds since midnight, up to and including 24:00
    Time(i64),
    /// time with time zone: microseconds since midnight, and seconds west of UTC
    TimeTz(i64, i32),
    /// timestamp: microseconds since 2000-01-01; `i64::MIN` and `i64::MAX` are -infinity and
    /// infinity
    Timestamp(i64),
    /// timestamp with time zone: the same, in UTC
    TimestampTz(i64),
    /// interval
    Interval(Interval),
    /// uuid
    Uuid([u8; 16]),
    /// inet and cidr
    Inet(Inet),
    /// json, as it was written
    Json(Arc<str>),
    /// jsonb
    Jsonb(Arc<Json>),
    /// oid, and the types that show an oid as a name: regclass, regtype and others
    Oid(Oid),
    /// A value of an enum type: its ordinal, and its label
    Enum(EnumValue),
    /// An array of any element type
    Array(Arc<Array>),
    /// A row
    Record(Record),
    /// A range or a multirange
    Range(Arc<Range>),
    /// A value of an [opaque](crate::types::opaque) type
    Opaque(Oid, Arc<[u8]>),
}

/// The fields of a row value. Their names are not compared, hashed or stored.
#[derive(Clone, Debug)]
pub struct Record {
    pub(crate) values: Arc<[Datum]>,
    shape: Option<Arc<Shape>>,
}

/// What the values of a record do not tell.
#[derive(Clone, Debug, Default)]
struct Shape {
    names: Option<Arc<[String]>>,
    /// The positions of the fields of type `character`, in ascending order.
    padded: Vec<usize>,
    /// The types of the fields, where a composite type declares them.
    types: Vec<Oid>,
}

impl Record {
    /// A row of a relation, whose fields have the names of its columns.
    pub fn named(values: Vec<Datum>, names: Arc<[String]>) -> Self {
        Self {
            values: values.into(),
            shape: Some(Arc::new(Shape {
                names: Some(names),
                ..Shape::default()
            })),
        }
    }

    /// A record without values, whose [copies](Self::with_values) have these names and types.
    #[must_use]
    pub fn of_type(names: Arc<[String]>, types: Vec<Oid>) -> Self {
        let mut record = Self::named(Vec::new(), names);
        Arc::make_mut(record.shape.get_or_insert_default()).types = types;
        record
    }

    /// The declared type of a field, if the record knows it.
    pub fn field_type(&self, position: usize) -> Option<Oid> {
        self.shape.as_ref()?.types.get(position).copied()
    }

    /// The names of the fields; `None` for `ROW(…)`.
    pub fn names(&self) -> Option<&Arc<[String]>> {
        self.shape.as_ref()?.names.as_ref()
    }

    /// Notes the types of the fields, so that comparisons ignore the padding of `character`.
    #[must_use]
    pub fn with_types(mut self, types: impl Iterator<Item = Oid>) -> Self {
        for (position, _) in types.enumerate().filter(|(_, ty)| *ty == Oid::BPCHAR) {
            Arc::make_mut(self.shape.get_or_insert_default())
                .padded
                .push(position);
        }
        self
    }

    /// A record of the same type with other values.
    #[must_use]
    pub fn with_values(&self, values: Vec<Datum>) -> Self {
        Self {
            values: values.into(),
            shape: self.shape.clone(),
        }
    }

    /// Its values, which are copied first if another record shares them.
    pub fn values_mut(&mut self) -> &mut [Datum] {
        Arc::make_mut(&mut self.values)
    }

    /// Whether a field is known to have the type `character`.
    pub fn is_padded(&self, position: usize) -> bool {
        self.shape
            .as_ref()
            .is_some_and(|shape| shape.padded.binary_search(&position).is_ok())
    }
}

impl std::ops::Deref for Record {
    type Target = [Datum];

    fn deref(&self) -> &[Datum] {
        &self.values
    }
}

impl<T: Into<Arc<[Datum]>>> From<T> for Record {
    fn from(values: T) -> Self {
        Self {
            values: values.into(),
            shape: None,
        }
    }
}

impl FromIterator<Datum> for Record {
    fn from_iter<I: IntoIterator<Item = Datum>>(values: I) -> Self {
        Arc::<[Datum]>::from_iter(values).into()
    }
}

/// A value of numeric. The scale of the number is the number of digits that are shown after the
/// point.
#[derive(Clone, Debug, PartialEq)]
pub enum Numeric {
    /// -Infinity
    NegativeInfinity,
    /// A number.
    Finite(BigDecimal),
    /// Infinity
    Infinity,
    /// NaN. Equal to itself, and greater than all other values.
    NaN,
}

/// A value of interval. Months, days and time are kept apart, because months and days vary in
/// length.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Interval {
    /// Months, with years.
    pub months: i32,
    /// Days.
    pub days: i32,
    /// The rest.
    pub micros: i64,
}

/// A value of inet or cidr: an address and how many of its first bits name the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Inet {
    /// The address.
    pub address: std::net::IpAddr,
    /// The length of the mask.
    pub bits: u8,
}

/// A value of jsonb: no duplicate keys, and keys in the order of PostgreSQL (shorter ones first,
/// then by their bytes).
#[derive(Debug, PartialEq)]
pub enum Json {
    /// null
    Null,
    /// true, false
    Bool(bool),
    /// A number, with the digits after the point as they were written.
    Number(BigDecimal),
    /// A string.
    String(Arc<str>),
    /// An array.
    Array(Vec<Json>),
    /// An object. Sorted: see above.
    Object(Vec<(Arc<str>, Json)>),
}

impl Json {
    /// About the steps of one pass over the value, without what is nested in it.
    pub fn steps(&self) -> usize {
        8 + match self {
            Self::Null | Self::Bool(_) => 0,
            Self::Number(number) => crate::types::numeric::steps(number),
            Self::String(text) => text.len(),
            Self::Array(values) => values.len(),
            Self::Object(pairs) => pairs.len(),
        }
    }
}

/// Copying a document is an interrupt point, because it can have millions of nodes.
impl Clone for Json {
    fn clone(&self) -> Self {
        tick(16);
        match self {
            Self::Null => Self::Null,
            Self::Bool(value) => Self::Bool(*value),
            Self::Number(number) => Self::Number(number.clone()),
            Self::String(text) => Self::String(text.clone()),
            Self::Array(values) => Self::Array(values.clone()),
            Self::Object(pairs) => Self::Object(pairs.clone()),
        }
    }
}

/// A value of an enum type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnumValue {
    /// The type.
    pub oid: Oid,
    /// Its ordinal: its position in the sort order of the type.
    pub ordinal: i64,
    /// Its label.
    pub label: Arc<str>,
}

/// An array.
#[derive(Clone, Debug)]
pub struct Array {
    /// The type of the elements.
    pub element: Oid,
    /// For each dimension its lower bound and its length. Empty for an empty array.
    pub dimensions: Vec<(i32, usize)>,
    /// The elements of all dimensions, in row-major order.
    pub values: Vec<Datum>,
}

impl Array {
    /// An array with one dimension that begins at 1.
    pub fn new(element: Oid, values: Vec<Datum>) -> Self {
        let dimensions = if values.is_empty() {
            Vec::new()
        } else {
            vec![(1, values.len())]
        };
        Self {
            element,
            dimensions,
            values,
        }
    }

    /// The element at these subscripts, unless one is out of bounds.
    pub fn get(&self, subscripts: &[Datum]) -> Option<&Datum> {
        let mut position = 0;
        for (subscript, (lower, length)) in subscripts.iter().zip(&self.dimensions) {
            let offset = usize::try_from(subscript.as_int()? - i64::from(*lower)).ok();
            position = position * length + offset.filter(|offset| offset < length)?;
        }
        self.values.get(position)
    }

    /// An array with the same dimensions and other elements.
    pub fn with_values(&self, element: Oid, values: Vec<Datum>) -> Datum {
        Datum::Array(Arc::new(Self {
            element,
            dimensions: self.dimensions.clone(),
            values,
        }))
    }
}

impl Datum {
    /// About the steps of one pass over the value, without what is nested in it.
    #[inline]
    pub fn steps(&self) -> usize {
        match self {
            Self::Text(text) | Self::Json(text) => text.len(),
            Self::Bytea(bytes) => bytes.len(),
            Self::Opaque(_, bytes) => bytes.len(),
            Self::Numeric(Numeric::Finite(number)) => crate::types::numeric::steps(number),
            Self::Jsonb(json) => json.steps(),
            Self::Array(array) => array.values.len(),
            Self::Range(range) => range.spans.len(),
            _ => 1,
        }
    }

    /// A text.
    pub fn text(text: impl Into<Arc<str>>) -> Self {
        Self::Text(text.into())
    }

    /// An array with one dimension that begins at 1.
    pub fn array(element: Oid, values: Vec<Self>) -> Self {
        Self::Array(Arc::new(Array::new(element, values)))
    }

    /// An array with these lower bounds and lengths. One without values has no dimensions.
    pub fn shaped(element: Oid, mut dimensions: Vec<(i32, usize)>, values: Vec<Self>) -> Self {
        if values.is_empty() {
            dimensions.clear();
        }
        Self::Array(Arc::new(Array {
            element,
            dimensions,
            values,
        }))
    }

    /// The type that a value without a known type is shown as. Texts are text, and the names of
    /// objects are oids.
    pub fn type_of(&self) -> Oid {
        match self {
            Self::Null => Oid::UNKNOWN,
            Self::Bool(_) => Oid::BOOL,
            Self::Int2(_) => Oid::INT2,
            Self::Int4(_) => Oid::INT4,
            Self::Int8(_) => Oid::INT8,
            Self::Float4(_) => Oid::FLOAT4,
            Self::Float8(_) => Oid::FLOAT8,
            Self::Numeric(_) => Oid::NUMERIC,
            Self::Text(_) => Oid::TEXT,
            Self::Bytea(_) => Oid::BYTEA,
            Self::Date(_) => Oid::DATE,
            Self::Time(_) => Oid::TIME,
            Self::TimeTz(..) => Oid::TIMETZ,
            Self::Timestamp(_) => Oid::TIMESTAMP,
            Self::TimestampTz(_) => Oid::TIMESTAMPTZ,
            Self::Interval(_) => Oid::INTERVAL,
            Self::Uuid(_) => Oid::UUID,
            Self::Inet(_) => Oid::INET,
            Self::Json(_) => Oid::JSON,
            Self::Jsonb(_) => Oid::JSONB,
            Self::Oid(_) => Oid::OID,
            Self::Enum(value) => value.oid,
            Self::Array(array) => array.element.array().unwrap_or(Oid::ANYARRAY),
            Self::Record(_) => Oid::RECORD,
            Self::Range(range) => range.ty,
            Self::Opaque(ty, _) => *ty,
        }
    }

    /// The value with the labels of enums, which stored values lack, also within arrays, ranges and
    /// records. `label` finds the label for a type and an ordinal.
    #[must_use]
    pub fn with_labels(self, label: &dyn Fn(Oid, i64) -> Arc<str>) -> Self {
        let all = |values: &[Self]| {
            values
                .iter()
                .map(|value| value.clone().with_labels(label))
                .collect()
        };
        match self {
            Self::Enum(value) => Self::Enum(EnumValue {
                label: label(value.oid, value.ordinal),
                ..value
            }),
            // Built-in types contain no enums.
            Self::Array(array) if array.element.built_in().is_none() => {
                array.with_values(array.element, all(&array.values))
            }
            Self::Record(record) => Self::Record(record.with_values(all(&record))),
            Self::Range(mut range) if range.ty.built_in().is_none() => {
                for value in Arc::make_mut(&mut range).values_mut() {
                    *value = std::mem::take(value).with_labels(label);
                }
                Self::Range(range)
            }
            _ => self,
        }
    }

    /// Whether it is NULL.
    pub fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    /// The text of a text value.
    pub fn as_text(&self) -> Option<&str> {
        match self {
            Self::Text(text) => Some(text),
            _ => None,
        }
    }

    /// The value of a boolean.
    pub fn as_bool(&self) -> Option<bool> {
        match self {
            Self::Bool(value) => Some(*value),
            _ => None,
        }
    }

    /// The value of an integer of any size, or of an oid.
    pub fn as_int(&self) -> Option<i64> {
        match self {
            Self::Int2(value) => Some((*value).into()),
            Self::Int4(value) => Some((*value).into()),
            Self::Int8(value) => Some(*value),
            Self::Oid(Oid(value)) => Some((*value).into()),
            _ => None,
        }
    }
}
