//! The recycled segments of earlier releases: what their files held before never counts, and never
//! hides damage.

use std::sync::Arc;

use meridian_journal::Config;
use meridian_journal::files::{Fault, Files, MemoryFiles};
use meridian_journal::wal::format::{Body, HEADER_BYTES, Header, Tag};
use meridian_journal::wal::{NewBase, segment_header, segment_name};
use serde::Deserialize;
use serde::de::value::{Error, MapDeserializer};

use crate::log::{entry, groups, is_prefix, open};
use crate::support::registered;

/// Holds [`groups`], and behind them valid records of the file's earlier use.
const RELEASED: &[u8] = include_bytes!("../../fixtures/2.segment");
const RECYCLED: u64 = 4;
/// The offsets of its last group, and of the end of that.
const LAST_GROUP: usize = 909;
const END: usize = 1_094;

/// The log in which [`RELEASED`] was the active segment, and its records. The mark lies before it.
fn released_log() -> (MemoryFiles, Vec<Body>) {
    let files = registered("j1", 1);
    let (mut wal, _) = open(&files).unwrap();
    let mut room = u32::MAX;
    while wal.end().segment < 2 || room > 400 {
        let last = wal.append(&[entry(1, 50)]).unwrap()[0];
        room = 4_096 - last.offset - last.len;
    }
    let kept = vec![entry(1, 3_490)];
    wal.append(&kept).unwrap();
    let header = Header {
        number: 2,
        ..segment_header(&files, 3).unwrap()
    };
    let mut base = NewBase::create(Arc::new(files.clone()), &header).unwrap();
    base.finish().unwrap();
    base.publish().unwrap();
    files.remove(&segment_name(1)).unwrap();
    files
        .rename(&segment_name(2), "wal-0000000000000002.spare")
        .unwrap();
    let recycled = files.create(&segment_name(RECYCLED)).unwrap();
    recycled.write_all_at(0, &[RELEASED.into()]).unwrap();
    recycled.sync_data().unwrap();
    files.sync_dir().unwrap();
    (files, [kept, groups().concat()].concat())
}

fn changed(files: &MemoryFiles, change: impl FnOnce(&mut [u8])) -> MemoryFiles {
    let (files, mut bytes) = (files.after_process_death(), RELEASED.to_vec());
    change(&mut bytes);
    files.set_content(&segment_name(RECYCLED), bytes);
    files
}

#[test]
fn a_released_segment_of_format_2_opens_and_the_log_continues_in_a_new_one() {
    let (files, records) = released_log();
    let (mut wal, found) = open(&files).unwrap();
    assert_eq!(found, records);
    assert!(files.list().unwrap().iter().all(|name| !name.ends_with(".spare")));
    wal.append(&[entry(5, 5)]).unwrap();
    assert_eq!(u64::from(wal.end().segment), RECYCLED + 1);
    assert_eq!(segment_header(&files, RECYCLED + 1).unwrap().tag, None);
    assert_eq!(files.content(&segment_name(RECYCLED)).unwrap(), RELEASED);
    assert_eq!(open(&files).unwrap().1, [records, vec![entry(5, 5)]].concat());
}

#[test]
fn damage_before_the_last_group_is_detected_with_an_old_mark() {
    let (files, records) = released_log();
    for at in 0..END {
        match open(&changed(&files, |bytes| bytes[at] ^= 1 << (at % 8))) {
            Ok((_, found)) => {
                assert!(at >= LAST_GROUP && is_prefix(&found, &records), "flip at {at}");
                assert!((5..records.len()).contains(&found.len()), "flip at {at}");
            }
            Err(error) => assert!(error.is_loss() && at < LAST_GROUP, "{at}: {error}"),
        }
    }
}

#[test]
fn a_torn_first_group_is_erased() {
    let (files, records) = released_log();
    let files = changed(&files, |bytes| {
        bytes[HEADER_BYTES as usize..][..8].fill(9);
        // From the second group on.
        bytes[653..END].fill(9);
    });
    let Tag(tag) = segment_header(&files, RECYCLED).unwrap().tag.unwrap();
    let (mut wal, found) = open(&files).unwrap();
    assert_eq!(found, records[..1]);
    wal.append(&[entry(2, 5)]).unwrap();
    let durable = files.after_power_loss(|| false);
    let bytes = durable.content(&segment_name(RECYCLED)).unwrap();
    let tags = bytes.windows(tag.len()).filter(|found| *found == tag);
    assert_eq!(tags.count(), 1, "only the header has the tag");
    assert_eq!(open(&durable).unwrap().1, [found, vec![entry(2, 5)]].concat());
}

#[test]
fn a_power_loss_while_the_log_leaves_a_recycled_segment_keeps_what_was_acknowledged() {
    for (step, is_sync, survives) in (0..32).map(|n| (n / 4, n & 1 == 1, n & 2 == 2)) {
        let (files, mut written) = released_log();
        let (mut wal, _) = open(&files).unwrap();
        files.set_fault(Fault {
            fail_write_after: (!is_sync).then_some(step),
            fail_sync_after: is_sync.then_some(step),
            ..Fault::default()
        });
        let acknowledged = written.len() + usize::from(wal.append(&[entry(5, 5)]).is_ok());
        written.push(entry(5, 5));
        let left = files.after_power_loss(|| survives);
        let (mut wal, found) = open(&left).unwrap();
        assert!(
            found.len() >= acknowledged && is_prefix(&found, &written),
            "step {step}"
        );
        wal.append(&[entry(6, 10)]).unwrap();
        assert_eq!(open(&left).unwrap().1, [found, vec![entry(6, 10)]].concat());
    }
}

#[test]
fn the_setting_for_spares_is_still_accepted() {
    let read =
        |name: &str| Config::deserialize(MapDeserializer::<_, Error>::new([(name, 8_u64)].into_iter()));
    assert!(read("spare_segments").is_ok());
    assert!(read("spare_segment").is_err());
}
