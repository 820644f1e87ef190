use meridian_sql_types::types::json::parse_jsonb;

use super::*;

fn keys(kind: ItemKind, value: &Datum) -> Vec<String> {
    let items = kind.items(value).unwrap();
    let keys = items.iter().map(|item| entry_prefix(b"", item));
    keys.map(|key| key.iter().map(|byte| format!("{byte:02x}")).collect())
        .collect()
}

#[test]
fn stored_items_never_change() {
    let document = parse_jsonb(r#"{"a": [true]}"#).unwrap();
    assert_eq!(
        keys(ItemKind::Json, &document),
        ["6b6100", "70089be207b544f1e40600"]
    );
    assert_eq!(keys(ItemKind::Unpadded, &Datum::text("a  ")), ["61010100"]);
    let long = keys(ItemKind::Value, &Datum::text("a".repeat(200)));
    assert_eq!(long, [format!("{}9a24dfda0ce8b71700", "61".repeat(120))]);
    let point = Datum::Opaque(meridian_sql_types::Oid::POINT, [0; 16].into());
    let left = !(-2e-6_f64).to_bits();
    assert_eq!(
        ItemKind::Shape.items(&point).unwrap(),
        [[&[16][..], &left.to_be_bytes()].concat()]
    );
    assert_eq!(extent::item(Some((256, 300))), [2, 0, 0, 0, 0, 0, 0, 1, 0]);
}

#[test]
fn every_overlapping_extent_is_found() {
    let points = [
        0,
        1,
        15,
        16,
        17,
        255,
        256,
        4_000,
        1 << 40,
        u64::MAX - 16,
        u64::MAX,
    ];
    let ends = |start: u64| {
        points
            .into_iter()
            .filter(move |end| *end >= start)
            .map(move |end| (start, end))
    };
    let all: Vec<(u64, u64)> = points.into_iter().flat_map(ends).collect();
    for wanted in &all {
        let ranges = extent::overlapping(Some(*wanted)).ranges(b"p").unwrap();
        for stored in all
            .iter()
            .filter(|stored| stored.0 <= wanted.1 && wanted.0 <= stored.1)
        {
            let key = Bytes::from(entry_prefix(b"p", &extent::item(Some(*stored))));
            assert!(
                ranges.iter().any(|(start, end)| *start <= key && key < *end),
                "{stored:?} for {wanted:?}"
            );
        }
    }
}
