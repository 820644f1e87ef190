//! Recycled segments: what their files held before never counts, and never hides damage.

use std::sync::Arc;

use bytes::BytesMut;
use meridian_journal::WriteError;
use meridian_journal::files::{Fault, Files, MemoryFiles};
use meridian_journal::wal::format::{self, Body, HEADER_BYTES, Header, Tag};
use meridian_journal::wal::{MARK_FILE, NewBase, SPARE_SUFFIX, Wal, segment_header, segment_name};
use meridian_types::StreamId;
use proptest::prelude::*;

use crate::log::{entry, groups, is_prefix, open};
use crate::support::{commit, registered};

/// The first segment that [`with_spares`] lets the log recycle.
const RECYCLED: u64 = 4;

/// Trims all completed segments and keeps their files. The random numbers repeat.
fn trim(files: &MemoryFiles, wal: &Wal) {
    let active = u64::from(wal.active());
    let header = Header {
        number: active - 1,
        tag: None,
        ..segment_header(files, active).unwrap()
    };
    let mut base = NewBase::create(Arc::new(files.clone()), &header).unwrap();
    base.finish().unwrap();
    base.publish().unwrap();
    for number in (1..active).filter(|number| files.content(&segment_name(*number)).is_some()) {
        wal.spares().add(number, 0x1234_5678_9abc_def0).unwrap();
    }
}

/// A log with two spares that are full of `old`, and a full active segment. Returns its records.
fn with_spares(old: &Body) -> (MemoryFiles, Wal, Vec<Body>) {
    let files = registered("j1", 1);
    let (mut wal, _) = open(&files).unwrap();
    let mut room = u32::MAX;
    while wal.active() < 2 || room > 400 {
        let last = wal.append(std::slice::from_ref(old)).unwrap()[0];
        room = 4_096 - last.offset - last.len;
    }
    let kept = vec![entry(1, 3_490)];
    wal.append(&kept).unwrap();
    trim(&files, &wal);
    assert_eq!(spares(&files).len(), 2);
    (files, wal, kept)
}

fn spares(files: &MemoryFiles) -> Vec<String> {
    let mut names = files.list().unwrap();
    names.retain(|name| name.ends_with(SPARE_SUFFIX));
    names
}

fn is_recycled(files: &MemoryFiles, number: u64) -> bool {
    segment_header(files, number).unwrap().tag.is_some()
}

/// Appends [`groups`] to a recycled segment, and puts the old content back where the writer has
/// padded them with zeros. Returns the offsets of the last group and of its end.
fn append_before_old_content(files: &MemoryFiles, wal: &mut Wal) -> (usize, usize) {
    let old = files.content(&spares(files)[0]).unwrap();
    let written: Vec<_> = groups().iter().map(|group| wal.append(group).unwrap()).collect();
    let (first, last) = (written[2][0], written[2][2]);
    let end = (last.offset + last.len) as usize;
    let mut bytes = files.content(&segment_name(RECYCLED)).unwrap();
    bytes[end..].copy_from_slice(&old[end..]);
    files.set_content(&segment_name(RECYCLED), bytes);
    (first.offset as usize, end)
}

#[test]
fn neither_old_records_nor_values_that_imitate_records_count() {
    let mut imitation = BytesMut::new();
    for tag in [None, Some(Tag(RECYCLED.to_le_bytes()))] {
        format::encode(&Body::Rejoined(StreamId(7)), 0, 2_000, tag, &mut imitation).unwrap();
    }
    let (files, mut wal, kept) = with_spares(&Body::Entry(StreamId(1), commit(1, 1, &imitation)));
    append_before_old_content(&files, &mut wal);
    let (mut wal, found) = open(&files).unwrap();
    assert_eq!(found, [kept, groups().concat()].concat());
    assert_eq!(spares(&files), [""; 0], "a start deletes spares");
    wal.append(&[entry(5, 5)]).unwrap();
    assert_eq!(open(&files).unwrap().1, [found, vec![entry(5, 5)]].concat());
}

#[test]
fn a_file_gets_another_tag_for_each_use() {
    let (files, mut wal, _) = with_spares(&entry(1, 50));
    let mut tags = Vec::new();
    for lsn in 2..12 {
        wal.append(&[entry(lsn, 3_000)]).unwrap();
        let tag = segment_header(&files, wal.active().into()).unwrap().tag;
        assert!(tag.is_some() && !tags.contains(&tag), "{tag:?}");
        tags.push(tag);
        trim(&files, &wal);
        assert_eq!(open(&files.after_process_death()).unwrap().1, [entry(lsn, 3_000)]);
    }
}

#[test]
fn damage_before_the_last_group_is_detected_with_an_old_mark() {
    let (files, mut wal, kept) = with_spares(&entry(1, 50));
    let old_mark = files.content(MARK_FILE).unwrap();
    let (last_group, end) = append_before_old_content(&files, &mut wal);
    files.set_content(MARK_FILE, old_mark);
    let all = [kept, groups().concat()].concat();
    for at in 0..end {
        let files = files.after_process_death();
        let mut bytes = files.content(&segment_name(RECYCLED)).unwrap();
        bytes[at] ^= 1 << (at % 8);
        files.set_content(&segment_name(RECYCLED), bytes);
        match open(&files) {
            Ok((_, found)) => {
                assert!(at >= last_group && is_prefix(&found, &all), "flip at {at}");
                assert!((5..all.len()).contains(&found.len()), "flip at {at}");
            }
            Err(error) => assert!(error.is_loss() && at < last_group, "{at}: {error}"),
        }
    }
}

#[test]
fn a_torn_tail_is_erased() {
    let (files, mut wal, _) = with_spares(&entry(1, 50));
    let old_mark = files.content(MARK_FILE).unwrap();
    wal.append(&[entry(2, 600), entry(3, 600)]).unwrap();
    files.set_content(MARK_FILE, old_mark);
    let mut bytes = files.content(&segment_name(RECYCLED)).unwrap();
    bytes[HEADER_BYTES as usize..][..512].fill(9);
    files.set_content(&segment_name(RECYCLED), bytes);
    let Tag(tag) = segment_header(&files, RECYCLED).unwrap().tag.unwrap();
    assert_eq!(open(&files).unwrap().1.len(), 1);
    let durable = files.after_power_loss(|| false);
    let bytes = durable.content(&segment_name(RECYCLED)).unwrap();
    let tags = bytes.windows(tag.len()).filter(|found| *found == tag);
    assert_eq!(tags.count(), 1, "only the header has the tag");
}

#[test]
fn a_group_that_does_not_fit_into_a_spare_gets_a_new_file() {
    let recycled = (3_500..3_530).map(|bytes| {
        let (files, mut wal, kept) = with_spares(&entry(1, 50));
        wal.append(&[entry(2, bytes)]).unwrap();
        assert_eq!(open(&files).unwrap().1, [kept, vec![entry(2, bytes)]].concat());
        let len = files.content(&segment_name(RECYCLED)).unwrap().len();
        assert!(len == 4_096 || !is_recycled(&files, RECYCLED), "{bytes}");
        is_recycled(&files, RECYCLED)
    });
    let recycled: Vec<bool> = recycled.collect();
    assert!(recycled.contains(&true) && recycled.contains(&false));
}

#[test]
fn spares_may_be_deleted_while_the_log_is_open() {
    let (files, mut wal, _) = with_spares(&entry(1, 50));
    spares(&files).iter().for_each(|name| files.remove(name).unwrap());
    wal.append(&[entry(2, 100)]).unwrap();
    assert!(!is_recycled(&files, RECYCLED));
}

#[test]
fn spares_make_room_on_a_full_disk() {
    for (full_writes, bytes) in [(0, 6_000), (1, 100)] {
        let (files, mut wal, kept) = with_spares(&entry(1, 50));
        files.set_fault(Fault {
            capacity_bytes: Some(files.used_bytes()),
            full_writes,
            ..Fault::default()
        });
        let group = vec![entry(2, bytes)];
        assert!(matches!(wal.append(&group), Err(WriteError::Full(_))));
        assert_eq!(spares(&files), [""; 0]);
        wal.append(&group).unwrap();
        assert_eq!(open(&files).unwrap().1, [kept, group].concat());
    }
}

#[test]
fn a_group_that_a_full_disk_refuses_leaves_neither_records_nor_spares() {
    let (files, mut wal, kept) = with_spares(&entry(1, 50));
    wal.append(&[entry(2, 100)]).unwrap();
    files.set_fault(Fault {
        full_writes: 1,
        ..Fault::default()
    });
    let refused = wal.append(&[entry(3, 100), entry(4, 100)]);
    assert!(matches!(refused, Err(WriteError::Full(_))));
    assert_eq!(spares(&files), [""; 0]);
    assert_eq!(open(&files).unwrap().1, [kept, vec![entry(2, 100)]].concat());
}

#[test]
fn a_released_segment_of_format_2_opens() {
    let (files, _, kept) = with_spares(&entry(1, 50));
    files.create(&segment_name(RECYCLED)).unwrap();
    let released = include_bytes!("../../fixtures/2.segment");
    files.set_content(&segment_name(RECYCLED), released.to_vec());
    assert_eq!(open(&files).unwrap().1, [kept, groups().concat()].concat());
}

proptest! {
    #[test]
    fn a_power_loss_at_any_step_keeps_what_was_acknowledged(
        sizes in prop::collection::vec(prop::collection::vec(0..900_usize, 1..4), 8),
        step in 0..14_u64,
        is_sync: bool,
        survivors in prop::collection::vec(any::<bool>(), 64),
    ) {
        let (files, mut wal, mut written) = with_spares(&entry(1, 50));
        files.set_fault(Fault {
            fail_write_after: (!is_sync).then_some(step),
            fail_sync_after: is_sync.then_some(step),
            ..Fault::default()
        });
        let mut acknowledged = written.len();
        for sizes in sizes {
            written.extend(sizes.into_iter().zip(acknowledged as u64..).map(|(bytes, lsn)| entry(lsn, bytes)));
            if wal.append(&written[acknowledged..]).is_err() {
                break;
            }
            acknowledged = written.len();
        }
        let mut survivors = survivors.into_iter().cycle();
        let left = files.after_power_loss(|| survivors.next().unwrap());
        let (mut wal, found) = open(&left).unwrap();
        prop_assert!(found.len() >= acknowledged && is_prefix(&found, &written));
        wal.append(&[entry(99, 10)]).unwrap();
        prop_assert_eq!(open(&left).unwrap().1, [found, vec![entry(99, 10)]].concat());
    }
}
