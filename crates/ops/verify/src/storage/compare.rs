//! Compares the pages of storage nodes. No I/O.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_rpc::internal::ScannedPage;
use meridian_rpc::v1::Row;
use meridian_types::{Key, KeyRange, NodeName, Timestamp};

use super::RULE;
use crate::finding::{Finding, majority};

/// The keys from `start` on that the same nodes hold, and these nodes.
pub(super) fn shard(nodes: &[(NodeName, KeyRange)], start: &Key) -> (KeyRange, Vec<NodeName>) {
    let borders = nodes
        .iter()
        .flat_map(|(_, keys)| [Some(&keys.start), keys.end.as_ref()]);
    let keys = KeyRange {
        start: start.clone(),
        end: borders.flatten().filter(|border| *border > start).min().cloned(),
    };
    let holders = nodes.iter().filter(|(_, held)| held.contains(start.as_ref()));
    let mut holders: Vec<NodeName> = holders.map(|(node, _)| node.clone()).collect();
    // During a split a node has two replicas of a key, and answers from one of them.
    holders.dedup();
    (keys, holders)
}

pub(super) struct Compared {
    pub(super) findings: Vec<Finding>,
    pub(super) keys: u64,
    /// The first key that not all pages cover. `None`: they reach the end of their range.
    pub(super) until: Option<Key>,
}

/// Pages that begin at the same key must have the same versions, as far as all of them reach. They
/// end at different keys, because each also counts the old versions that its node has passed.
pub(super) fn compare(pages: &[(NodeName, ScannedPage)], at: Timestamp) -> Compared {
    let until = pages
        .iter()
        .filter(|(_, page)| page.more)
        .map(|(_, page)| &page.resume)
        .min();
    let mut covered: Vec<&[Row]> = Vec::new();
    for (_, page) in pages {
        let count = page
            .rows
            .partition_point(|row| until.is_none_or(|until| row.key < *until));
        covered.push(&page.rows[..count]);
    }
    let mut compared = Compared {
        findings: Vec::new(),
        keys: covered.first().map_or(0, |rows| rows.len() as u64),
        until: until.cloned().map(Key),
    };
    if covered.windows(2).all(|pair| pair[0] == pair[1]) {
        return compared;
    }
    let mut versions: BTreeMap<&Bytes, Vec<Option<&Row>>> = BTreeMap::new();
    for (position, rows) in covered.into_iter().enumerate() {
        for row in rows {
            versions
                .entry(&row.key)
                .or_insert_with(|| vec![None; pages.len()])[position] = Some(row);
        }
    }
    compared.keys = versions.len() as u64;
    for (key, copies) in versions {
        if copies.windows(2).all(|pair| pair[0] == pair[1]) {
            continue;
        }
        let right = majority(&copies).map(|position| copies[position]);
        let all = || pages.iter().map(|(node, _)| node).zip(&copies);
        let described: Vec<String> = all()
            .map(|(node, copy)| format!("{node} has {}", describe(*copy)))
            .collect();
        let wrong = all()
            .filter(|(_, copy)| Some(**copy) != right)
            .map(|(node, _)| node);
        let value = copies.iter().flatten().next().map(|row| row.value.clone());
        let finding = Finding::violation(RULE, format!("at {at}, {}", described.join("; ")));
        compared
            .findings
            .push(finding.of_key(key.clone(), value).on(wrong));
    }
    compared
}

fn describe(version: Option<&Row>) -> String {
    let Some(Row { value, timestamp, .. }) = version else {
        return "no value".to_owned();
    };
    format!(
        "{} bytes with the checksum {:08x} from {timestamp}",
        value.len(),
        crc32c::crc32c(value)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rows as `KEY VALUE TIMESTAMP`, one character each. `resume`: empty at the end.
    fn page(node: &str, rows: &[&'static str], resume: &'static str) -> (NodeName, ScannedPage) {
        let rows = rows.iter().map(|row| Row {
            key: row[..1].into(),
            value: row[1..2].into(),
            timestamp: row[2..].parse().unwrap(),
        });
        let page = ScannedPage {
            rows: rows.collect(),
            more: !resume.is_empty(),
            resume: resume.into(),
            ..ScannedPage::default()
        };
        (node.into(), page)
    }

    fn blamed(pages: &[(NodeName, ScannedPage)]) -> Vec<String> {
        let findings = compare(pages, Timestamp(9)).findings.into_iter();
        let names = |finding: &Finding| {
            finding
                .nodes
                .iter()
                .map(|node| node.0.clone())
                .collect::<String>()
        };
        findings
            .map(|finding| format!("{} {}", Key(finding.key.clone()), names(&finding)))
            .collect()
    }

    #[test]
    fn pages_count_as_far_as_the_shortest_reaches() {
        let pages = [
            page("x", &["av1", "cv1"], "d"),
            page("y", &["av1"], "b"),
            page("z", &["av1", "cw2"], ""),
        ];
        let compared = compare(&pages, Timestamp(9));
        assert_eq!(
            (compared.findings, compared.keys, compared.until),
            (vec![], 1, Some("b".into()))
        );
    }

    #[test]
    fn the_minority_is_named_and_without_a_majority_all() {
        let right = ["av1", "bv1", "cv1"];
        let wrong = page("z", &["aw1", "bv2", "dv1"], "");
        let three = [page("x", &right, ""), page("y", &right, ""), wrong];
        assert_eq!(blamed(&three), ["a z", "b z", "c z", "d z"]);
        assert_eq!(blamed(&three[1..]), ["a yz", "b yz", "c yz", "d yz"]);
    }

    #[test]
    fn a_shard_ends_where_a_node_begins_or_ends() {
        let (middle, end) = (KeyRange::new("g".into(), "p".into()), |key: &str| {
            Some(Key::from(key))
        });
        let nodes: [(NodeName, KeyRange); 3] = [
            ("x".into(), KeyRange::all()),
            ("x".into(), middle.clone()),
            ("y".into(), middle),
        ];
        let from = |key: &str| {
            let (keys, holders) = shard(&nodes, &key.into());
            (keys.end, holders.len())
        };
        assert_eq!(
            [from(""), from("g"), from("p")],
            [(end("g"), 1), (end("p"), 2), (None, 1)]
        );
    }
}
