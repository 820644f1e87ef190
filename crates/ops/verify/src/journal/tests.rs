use bytes::Bytes;
use meridian_rpc::internal::entry::Kind;
use meridian_rpc::internal::{
    CommitBasis, DeletedRange, Entry, FetchResponse, LeaseRecord, LogBase, Position, WriteRecord, WriteSet,
};
use meridian_rpc::write_set;
use meridian_types::{Key, Lsn, NodeName, StreamId, Timestamp};
use prost::Message;

use super::conflicts::Window;
use super::copies::reconcile;
use super::order::Order;
use crate::finding::Finding;

/// `writes`: keys, `a-c` for a deleted range, and `+a` for a repeated addition. Start 0: blind.
fn commit(start: u64, commit: u64, writes: &'static str) -> Entry {
    let (mut set, mut basis) = (
        WriteSet::default(),
        CommitBasis::new(Timestamp(start), start == 0),
    );
    for word in writes.split(' ') {
        let key = Bytes::from(word.trim_start_matches('+'));
        basis
            .repeated_keys
            .extend(word.starts_with('+').then(|| key.clone()));
        match word.split_once('-') {
            Some((start, end)) => set.deleted.push(DeletedRange {
                start: start.into(),
                end: end.into(),
            }),
            None => set.writes.push(WriteRecord { key, value: None }),
        }
    }
    Entry {
        epoch: 1,
        kind: Kind::Commit.into(),
        timestamp: commit,
        txn: u128::from(commit * 1_000 + start).to_be_bytes().to_vec().into(),
        payload: write_set::encode_with(&set, &basis),
        ..Entry::default()
    }
}

fn other(kind: Kind, epoch: u64) -> Entry {
    let lease = LeaseRecord {
        owner: "owner".to_owned(),
        ..LeaseRecord::default()
    };
    Entry {
        epoch,
        kind: kind.into(),
        payload: lease.encode_to_vec().into(),
        ..Entry::default()
    }
}

/// Each as its rule, its key and its nodes.
fn shown(findings: Vec<Finding>) -> Vec<String> {
    let show = |finding: Finding| {
        let nodes: Vec<String> = finding.nodes.into_iter().map(|node| node.0).collect();
        format!("{} {} {}", finding.rule, Key(finding.key), nodes.join(","))
    };
    findings.into_iter().map(show).collect()
}

fn check_in(window: &mut Window, entries: Vec<Entry>) -> Vec<String> {
    let (mut findings, holders) = (Vec::new(), [NodeName::from("j")]);
    for record in Order::default().check(StreamId(1), Timestamp(2), entries, &holders, &mut findings) {
        window.check(&record, &mut findings);
    }
    shown(findings)
}

fn check(entries: Vec<Entry>) -> Vec<String> {
    check_in(&mut Window::new(Timestamp::ZERO, 1 << 20), entries)
}

#[test]
fn of_two_concurrent_writers_of_a_key_the_second_is_named() {
    for (first, second) in [
        ("a b", "b c"),
        ("a-c", "b"),
        ("b", "a-c"),
        ("a-c", "b-"),
        ("b", "+a b"),
    ] {
        let history = |start| {
            vec![
                other(Kind::Opened, 1),
                commit(5, 10, first),
                commit(start, 20, second),
            ]
        };
        assert_eq!(check(history(9)), ["conflict b owner"], "{first}, {second}");
        assert_eq!(check(history(10)), [""; 0], "it has seen the first");
        assert_eq!(check(history(0)), [""; 0], "it is blind");
    }
    for (first, second) in [
        ("a", "b"),
        ("a-b", "b"),
        ("b", "a-b"),
        ("a-b", "b-c"),
        ("b", "+b"),
        ("a", "b-d c"),
    ] {
        assert_eq!(
            check(vec![commit(5, 10, first), commit(9, 20, second)]),
            [""; 0],
            "{first}, {second}"
        );
    }
}

#[test]
fn timestamps_rise_above_the_last_commit_the_start_and_the_floor() {
    assert_eq!(
        check(vec![commit(0, 10, "a"), commit(1, 10, "b")]),
        ["commit-order b j"]
    );
    assert_eq!(check(vec![commit(10, 10, "a")]), ["commit-order a j"]);
    assert_eq!(check(vec![commit(0, 2, "a")]), ["commit-order a j"]);
    assert_eq!(
        check(vec![other(Kind::Sealed, 1), commit(0, 9, "a")]),
        ["commit-order a j"]
    );
    assert_eq!(
        check(vec![other(Kind::Opened, 2), commit(0, 9, "a")]),
        ["epoch-order a j"]
    );
}

#[test]
fn a_transaction_is_applied_once_and_its_record_can_be_read() {
    let (first, mut again) = (commit(0, 10, "a"), commit(0, 20, "a"));
    again.txn = first.txn.clone();
    assert_eq!(check(vec![first.clone(), again.clone()]), ["applied-twice a j"]);
    again.payload = Bytes::from_static(b"\xff");
    assert_eq!(check(vec![first, again]), ["record  j"]);
}

#[test]
fn what_is_forgotten_or_not_recorded_is_noted() {
    let window = &mut Window::new(Timestamp::ZERO, 100);
    assert_eq!(
        check_in(
            window,
            vec![commit(5, 10, "a"), commit(5, 11, "b"), commit(5, 12, "c")]
        ),
        [""; 0]
    );
    assert_eq!(window.take_note(), None);
    assert_eq!(check_in(window, vec![commit(5, 13, "a")]), [""; 0]);
    assert!(window.take_note().is_some());
    assert_eq!(check_in(window, vec![commit(11, 14, "c")]), ["conflict c j"]);
    assert_eq!(window.take_note(), None);
    let mut older = commit(0, 15, "a");
    older.payload = write_set::encode(&write_set::decode(older.payload).unwrap());
    assert_eq!(check_in(window, vec![older]), [""; 0]);
    assert!(window.take_note().is_some());
}

fn copy(node: &str, after_lsn: u64, keys: &[&'static str]) -> (NodeName, FetchResponse) {
    let entries = (after_lsn + 1..).zip(keys).map(|(lsn, keys)| Entry {
        lsn,
        ..commit(0, lsn, keys)
    });
    let (entries, trimmed) = (entries.collect(), None);
    (
        node.into(),
        FetchResponse {
            after_lsn,
            entries,
            trimmed,
        },
    )
}

fn trimmed(node: &str, lsn: u64) -> (NodeName, FetchResponse) {
    let (node, mut answer) = copy(node, 0, &[]);
    answer.trimmed = Some(LogBase {
        position: Some(Position { epoch: 1, lsn }),
        last_commit: lsn,
        lease_end: 0,
    });
    (node, answer)
}

/// The positions of the entries, how far the stream is read, the lost commit, and the findings.
fn agree(end: u64, copies: &[(NodeName, FetchResponse)]) -> (Vec<u64>, u64, Option<u64>, Vec<String>) {
    let mut findings = Vec::new();
    let agreed = reconcile(StreamId(1), Lsn(end), copies, &mut findings);
    let positions = agreed.entries.iter().map(|entry| entry.lsn).collect();
    (
        positions,
        agreed.through.0,
        agreed.trimmed.map(|commit| commit.0),
        shown(findings),
    )
}

#[test]
fn copies_are_compared_as_far_as_all_reach() {
    let copies = [
        copy("x", 0, &["a", "b c", "d"]),
        copy("y", 1, &["b c"]),
        copy("z", 0, &["a", "b e", "f"]),
    ];
    assert_eq!(
        agree(9, &copies),
        (vec![1, 2], 2, None, vec!["journal-copy c z".to_owned()])
    );
    assert_eq!(agree(9, &copies[1..]).3, ["journal-copy c y,z"]);
    assert_eq!(agree(1, &copies), (vec![1], 1, None, vec![]));
}

#[test]
fn entries_are_lost_only_if_all_have_trimmed_them() {
    assert_eq!(
        agree(9, &[trimmed("x", 2), copy("y", 0, &["a", "b", "c"])]),
        (vec![1, 2], 2, None, vec![])
    );
    assert_eq!(
        agree(9, &[trimmed("x", 2), trimmed("y", 5)]),
        (vec![], 2, Some(2), vec![])
    );
}
