//! Values of all types, for the tests of both encodings.

use bigdecimal::BigDecimal;
use proptest::prelude::*;

use crate::types::{json, text};
use crate::value::{Array, EnumValue, Inet, Interval, Json, Numeric};
use crate::{Context, Datum, Oid};

/// A type that is not built in: an enum.
pub const ENUM: Oid = Oid(20_000);

/// The value that a text stands for.
pub fn value(text: &str, ty: Oid) -> Datum {
    text::parse(text, ty.into(), &Context::default()).unwrap()
}

/// Integers that have few or many bytes, and are often equal.
fn integers() -> BoxedStrategy<i64> {
    prop_oneof![-3..3i64, 200..300i64, -70_000..70_000i64, any::<i64>()].boxed()
}

fn decimals() -> BoxedStrategy<BigDecimal> {
    prop_oneof![
        (-20..20i64, 0..3i64).prop_map(|(digits, scale)| BigDecimal::new(digits.into(), scale)),
        (any::<i128>(), 0..60i64).prop_map(|(digits, scale)| BigDecimal::new(digits.into(), scale)),
    ]
    .boxed()
}

fn texts() -> BoxedStrategy<String> {
    prop_oneof![
        "[ab\u{1}\u{2}]{0,3}",
        ".{0,4}".prop_map(|text| text.replace('\0', ""))
    ]
    .boxed()
}

fn jsons() -> BoxedStrategy<Json> {
    let scalar = prop_oneof![
        Just(Json::Null),
        any::<bool>().prop_map(Json::Bool),
        decimals().prop_map(Json::Number),
        texts().prop_map(|text| Json::String(text.into())),
    ];
    scalar
        .prop_recursive(2, 8, 3, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..3).prop_map(Json::Array),
                prop::collection::vec(("[ab]{0,2}", inner), 0..3).prop_map(|pairs| {
                    json::object(
                        pairs
                            .into_iter()
                            .map(|(key, value)| (key.into(), value))
                            .collect(),
                    )
                }),
            ]
        })
        .boxed()
}

/// Types that keys can hold.
pub fn types() -> impl Strategy<Value = Oid> {
    prop::sample::select(vec![
        Oid::BOOL,
        Oid::INT2,
        Oid::INT4,
        Oid::INT8,
        Oid::FLOAT4,
        Oid::FLOAT8,
        Oid::NUMERIC,
        Oid::TEXT,
        Oid::BYTEA,
        Oid::DATE,
        Oid::TIME,
        Oid::TIMETZ,
        Oid::TIMESTAMP,
        Oid::TIMESTAMPTZ,
        Oid::INTERVAL,
        Oid::UUID,
        Oid::MACADDR,
        Oid::INET,
        Oid::OID,
        Oid::JSONB,
        ENUM,
        Oid(1007),
        Oid(1009),
        Oid(1231),
    ])
}

/// Values of a type, NULL among them.
pub fn values(ty: Oid) -> BoxedStrategy<Datum> {
    let present = match ty {
        Oid::BOOL => any::<bool>().prop_map(Datum::Bool).boxed(),
        Oid::INT2 => any::<i16>().prop_map(Datum::Int2).boxed(),
        Oid::INT4 => integers().prop_map(|value| Datum::Int4(value as i32)).boxed(),
        Oid::INT8 => integers().prop_map(Datum::Int8).boxed(),
        Oid::FLOAT4 => prop::num::f32::ANY.prop_map(Datum::Float4).boxed(),
        Oid::FLOAT8 => prop_oneof![prop::num::f64::ANY, Just(0.0), Just(-0.0), Just(f64::NAN)]
            .prop_map(Datum::Float8)
            .boxed(),
        Oid::NUMERIC => prop_oneof![
            9 => decimals().prop_map(Numeric::Finite),
            1 => prop::sample::select(vec![Numeric::NaN, Numeric::Infinity, Numeric::NegativeInfinity]),
        ]
        .prop_map(Datum::Numeric)
        .boxed(),
        Oid::BYTEA => prop_oneof![
            prop::collection::vec(0..3u8, 0..4),
            prop::collection::vec(any::<u8>(), 0..4)
        ]
        .prop_map(|bytes| Datum::Bytea(bytes.into()))
        .boxed(),
        Oid::DATE => integers().prop_map(|value| Datum::Date(value as i32)).boxed(),
        Oid::TIME => (0..=86_400_000_000i64).prop_map(Datum::Time).boxed(),
        Oid::TIMETZ => (0..24i64, -5..5i32)
            .prop_map(|(hour, zone)| Datum::TimeTz(hour * 3_600_000_000, zone * 3600))
            .boxed(),
        Oid::TIMESTAMP => integers().prop_map(Datum::Timestamp).boxed(),
        Oid::TIMESTAMPTZ => integers().prop_map(Datum::TimestampTz).boxed(),
        Oid::INTERVAL => prop_oneof![
            (-2..3i32, -60..61i32, Just(0i64)),
            (any::<i32>(), any::<i32>(), any::<i64>())
        ]
        .prop_map(|(months, days, micros)| Datum::Interval(Interval { months, days, micros }))
        .boxed(),
        Oid::MACADDR => any::<[u8; 6]>()
            .prop_map(|bytes| Datum::Opaque(Oid::MACADDR, bytes.into()))
            .boxed(),
        Oid::UUID => any::<[u8; 16]>().prop_map(Datum::Uuid).boxed(),
        Oid::INET => (any::<u32>(), any::<bool>(), any::<u8>())
            .prop_map(|(number, is_v4, bits)| {
                let value = Inet {
                    address: if is_v4 {
                        std::net::Ipv4Addr::from_bits(number & 0x0300_0003).into()
                    } else {
                        std::net::Ipv6Addr::from_bits(u128::from(number & 0x0003_0003) << 48).into()
                    },
                    bits: 0,
                };
                Datum::Inet(Inet {
                    bits: bits % (value.length() + 1),
                    ..value
                })
            })
            .boxed(),
        Oid::OID => any::<u32>().prop_map(|value| Datum::Oid(Oid(value))).boxed(),
        Oid::JSONB => jsons().prop_map(|value| Datum::Jsonb(value.into())).boxed(),
        ENUM => integers()
            .prop_map(|ordinal| {
                Datum::Enum(EnumValue {
                    oid: ENUM,
                    ordinal,
                    label: "".into(),
                })
            })
            .boxed(),
        _ => match ty.element() {
            Some(element) => arrays(element),
            None => texts().prop_map(Datum::text).boxed(),
        },
    };
    prop_oneof![1 => Just(Datum::Null), 9 => present].boxed()
}

fn arrays(element: Oid) -> BoxedStrategy<Datum> {
    let line = (-1..3i32, prop::collection::vec(values(element), 0..4)).prop_map(move |(lower, values)| {
        let mut array = Array::new(element, values);
        array
            .dimensions
            .iter_mut()
            .for_each(|dimension| dimension.0 = lower);
        array
    });
    let square = (1..3usize, 1..3usize).prop_flat_map(move |(rows, columns)| {
        prop::collection::vec(values(element), rows * columns).prop_map(move |values| Array {
            element,
            dimensions: vec![(1, rows), (1, columns)],
            values,
        })
    });
    prop_oneof![3 => line, 1 => square]
        .prop_map(|array| Datum::Array(array.into()))
        .boxed()
}
