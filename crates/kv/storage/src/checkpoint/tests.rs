//! The format of checkpoints, and which files are refused.

mod copying;
mod increments;
mod model;
mod slices;
mod thin;

use std::sync::Arc;

use bytes::Bytes;
use meridian_files::{File, Files, MemoryFiles};
use meridian_protocol::deletions::RangeDeletion;
use meridian_types::{ClusterId, ClusterVersion, KeyRange, Position, StreamId, Timestamp};
use proptest::prelude::*;

use super::Checkpoints;
use super::directory::{CHECKPOINT, COPY, NEXT};
use super::format::{self, Checksums, Content, Footer, Header, Versions};
use super::reader::{Next, Reader};
use crate::error::CheckpointFault;
use crate::shared::Figures;
use crate::store::{Progress, VersionWrite};

const CLUSTER: ClusterId = ClusterId(uuid_of(7));

const fn uuid_of(n: u128) -> uuid::Uuid {
    uuid::Uuid::from_u128(n)
}

fn header() -> Header {
    let progress = |epoch, lsn, commit| Progress {
        position: Position::new(epoch, lsn),
        last_commit: Timestamp(commit),
    };
    Header {
        id: [9; 16],
        cluster: CLUSTER,
        keys: KeyRange::new("a".into(), "x".into()),
        begun: Timestamp(77),
        progress: [
            (StreamId(1), progress(3, 40, 20)),
            (StreamId(8), progress(1, 2, 0)),
        ]
        .into(),
        content: Content::Whole,
    }
}

fn write(key: &str, timestamp: u64, value: Option<&str>) -> VersionWrite {
    VersionWrite {
        key: key.into(),
        timestamp: Timestamp(timestamp),
        value: value.map(|value| Bytes::copy_from_slice(value.as_bytes())),
    }
}

fn some_versions() -> Vec<VersionWrite> {
    vec![
        write("a", 30, Some("three")),
        write("a", 20, None),
        write("a", 10, Some("")),
        write("a\0", 50, Some("x")),
        write("b", 7, Some("seven")),
    ]
}

/// A checkpoint as the writer creates it, with this many versions per frame.
fn encode(header: &Header, versions: &[VersionWrite], per_frame: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut sums = Checksums::default();
    let mut frame = |body: Vec<u8>, sums: &mut Checksums| {
        let (frame, crc) = format::frame(body);
        sums.add(crc);
        bytes.extend(frame.concat());
    };
    frame(format::header(header), &mut sums);
    for chunk in versions.chunks(per_frame) {
        let mut gathered = Versions::with_capacity(0);
        chunk.iter().for_each(|write| gathered.push(write.borrowed()));
        frame(gathered.into_body_for(header.content), &mut sums);
    }
    let footer = Footer {
        frames: sums.frames,
        versions: versions.len() as u64,
        horizon: Timestamp(5),
        sums: sums.sums,
    };
    frame(format::footer(&footer), &mut Checksums::default());
    bytes
}

fn file(bytes: &[u8]) -> Arc<dyn File> {
    let files = MemoryFiles::new();
    let file = files.create(CHECKPOINT).unwrap();
    file.write_all_at(0, &[Bytes::copy_from_slice(bytes)]).unwrap();
    file.into()
}

fn read(bytes: &[u8]) -> Result<(Header, Vec<VersionWrite>, Footer), CheckpointFault> {
    let (header, mut reader) = Reader::open(file(bytes))?;
    let mut all = Vec::new();
    loop {
        match reader.next()? {
            Next::Deletions(_) | Next::List(_) => {}
            Next::Versions(versions) => all.extend(versions.writes()),
            Next::End(footer) => return Ok((header, all, footer)),
        }
    }
}

#[test]
fn a_written_checkpoint_is_read_back() {
    let (header, versions) = (header(), some_versions());
    for per_frame in 1..=6 {
        let (found, all, footer) = read(&encode(&header, &versions, per_frame)).unwrap();
        assert_eq!((found, all), (header.clone(), versions.clone()));
        assert_eq!((footer.versions, footer.horizon), (5, Timestamp(5)));
    }
    let (_, all, _) = read(&encode(&header, &[], 1)).unwrap();
    assert_eq!(all, [], "an empty one is one too");
}

/// These bytes are in checkpoints of released versions, and must be readable for ever.
#[test]
fn deletions_of_key_ranges_follow_the_header_in_format_2() {
    let deletion = |timestamp, keys| RangeDeletion {
        timestamp: Timestamp(timestamp),
        keys,
    };
    let deletions = [
        deletion(0x0102, KeyRange::new("a".into(), "b".into())),
        deletion(7, KeyRange::all()),
    ];
    let (body, count) = format::deletions(&deletions, 1_000);
    let expected = [
        &[4_u8][..],
        &[0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 7, 0, 0, 0, 1, b'a', 1, b'b'],
        &[0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 5, 0, 0, 0, 0, 0],
    ];
    assert_eq!((body, count), (expected.concat(), 2));
    assert_eq!(format::deletions(&deletions, 1).1, 1, "a frame is bounded");

    let file_of = |content| {
        let (mut bytes, mut sums) = (Vec::new(), Checksums::default());
        let header = Header { content, ..header() };
        for body in [format::header(&header), format::deletions(&deletions, 1_000).0] {
            let (frame, crc) = format::frame(body);
            sums.add(crc);
            bytes.extend(frame.concat());
        }
        let footer = format::footer(&Footer {
            frames: sums.frames,
            versions: 0,
            horizon: Timestamp(5),
            sums: sums.sums,
        });
        bytes.extend(format::frame(footer).0.concat());
        file(&bytes)
    };
    let (header, mut reader) = Reader::open(file_of(Content::WholeWithDeletions)).unwrap();
    assert_eq!(header.content as u32, 2);
    assert!(matches!(reader.next(), Ok(Next::Deletions(found)) if found == deletions));
    assert!(matches!(reader.next(), Ok(Next::End(_))));
    let (_, mut reader) = Reader::open(file_of(Content::Whole)).unwrap();
    assert!(reader.next().is_err(), "format 1 has no deletions");
}

/// These bytes are in checkpoints of released versions, and must be readable for ever.
#[test]
fn a_compressed_frame_is_read_only_with_its_true_length() {
    // 20 literals, 15 more of the last one, and 6 literals.
    let block = b"\xfb\x05\x02\0\0\0\x01k\0\0\0\0\0\0\0\x07\x01\0\0\0\x16v\x01\0\x60vvvvvv";
    let decode = |length: u32| {
        let body = [&[6_u8][..], &length.to_be_bytes()[..], &block[..]].concat();
        format::decode(&Bytes::from(body), 0)
    };
    let Ok(format::Body::Versions(versions)) = decode(41) else {
        panic!("it has versions");
    };
    let found: Vec<_> = versions.writes().collect();
    assert_eq!(found, [write("k", 7, Some(&"v".repeat(22)))]);
    for length in [0, 40, 42, u32::MAX] {
        assert!(decode(length).is_err(), "{length}");
    }
}

#[test]
fn formats_5_and_6_are_compressed_and_wait_for_their_cluster_version() {
    let versions = [write("a", 1, Some(&"long".repeat(2_000))), write("b", 1, None)];
    for (plain, number) in [(Content::Whole, 5), (Content::Part, 6)] {
        assert_eq!(plain.at(ClusterVersion::ELASTIC), plain);
        let compressed = plain.at(ClusterVersion::LARGE_DATA);
        assert_eq!(compressed as u32, number);
        for content in [plain, compressed] {
            let bytes = encode(&Header { content, ..header() }, &versions, 1);
            assert_eq!(bytes.len() < 1_000, content == compressed);
            let (found, all, _) = read(&bytes).unwrap();
            assert_eq!((found.content, all), (content, versions.to_vec()));
        }
    }
}

#[test]
fn truncated_damaged_and_extended_files_are_refused() {
    let bytes = encode(&header(), &some_versions(), 2);
    read(&bytes).unwrap();
    for length in 0..bytes.len() {
        assert!(read(&bytes[..length]).is_err(), "cut to {length} bytes");
    }
    for bit in 0..bytes.len() * 8 {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert!(read(&flipped).is_err(), "bit {bit}");
    }
    for more in [&[0][..], &[0; 600], &bytes] {
        let longer = [&bytes[..], more].concat();
        assert!(matches!(read(&longer), Err(CheckpointFault::Corrupt { .. })));
    }
}

#[test]
fn versions_out_of_order_are_refused_although_all_sums_match() {
    let versions = some_versions();
    for per_frame in 1..=versions.len() {
        for second in 1..versions.len() {
            let (mut swapped, mut repeated) = (versions.clone(), versions.clone());
            swapped.swap(second - 1, second);
            repeated[second] = versions[second - 1].clone();
            for wrong in [swapped, repeated] {
                let error = read(&encode(&header(), &wrong, per_frame)).unwrap_err();
                assert!(error.to_string().contains("out of order"), "{error}");
            }
        }
    }
}

#[test]
fn a_frame_that_ends_within_a_version_is_refused() {
    let mut gathered = Versions::with_capacity(0);
    gathered.push(write("key", 1, Some("value")).borrowed());
    let body = Bytes::from(gathered.into_body());
    for cut in 2..body.len() {
        assert!(format::decode(&body.slice(..cut), 0).is_err(), "cut at {cut}");
    }
}

#[test]
fn missing_repeated_and_reordered_frames_are_refused() {
    let versions = some_versions();
    let frames = |order: &[usize]| {
        let mut bytes = Vec::new();
        let (head, _) = format::frame(format::header(&header()));
        bytes.extend(head.concat());
        for index in order {
            let mut gathered = Versions::with_capacity(0);
            gathered.push(versions[*index].borrowed());
            bytes.extend(format::frame(gathered.into_body()).0.concat());
        }
        let whole = encode(&header(), &versions, 1);
        let footer = format::FRAME_BYTES + 29;
        bytes.extend_from_slice(&whole[whole.len() - footer..]);
        bytes
    };
    read(&frames(&[0, 1, 2, 3, 4])).unwrap();
    for wrong in [
        &[0, 1, 2, 3][..],
        &[0, 1, 3, 4],
        &[0, 1, 2, 2, 3, 4],
        &[0, 2, 1, 3, 4],
    ] {
        assert!(
            matches!(read(&frames(wrong)), Err(CheckpointFault::Corrupt { .. })),
            "{wrong:?}"
        );
    }
}

proptest! {
    #[test]
    fn random_bytes_are_refused_without_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..300), at in 0_usize..300) {
        prop_assert!(read(&bytes).is_err());
        let whole = encode(&header(), &some_versions(), 2);
        let at = at.min(whole.len() - 1);
        if whole[at..].get(..bytes.len()).is_some_and(|found| !found.is_empty() && found != bytes) {
            let mut wrong = whole;
            wrong[at..at + bytes.len()].copy_from_slice(&bytes);
            prop_assert!(read(&wrong).is_err());
        }
    }

    #[test]
    fn any_versions_are_read_back(
        keys in prop::collection::btree_map(
            (prop::collection::vec(any::<u8>(), 1..5), any::<u64>().prop_map(std::cmp::Reverse)),
            prop::option::of(prop::collection::vec(any::<u8>(), 0..20)), 0..30,
        ),
        per_frame in 1_usize..8,
    ) {
        let versions: Vec<VersionWrite> = keys.into_iter().map(|((key, timestamp), value)| VersionWrite {
            key: key.into(), timestamp: Timestamp(timestamp.0), value: value.map(Bytes::from),
        }).collect();
        let (_, all, _) = read(&encode(&header(), &versions, per_frame)).unwrap();
        prop_assert_eq!(all, versions);
    }
}

fn open(files: &MemoryFiles, cluster: u128, keys: KeyRange) -> Result<Checkpoints, CheckpointFault> {
    let cluster = Some(ClusterId(uuid_of(cluster)));
    Checkpoints::open(Arc::new(files.clone()), "st1".into(), cluster, keys)
}

fn directory(bytes: &[u8]) -> MemoryFiles {
    let files = MemoryFiles::new();
    for name in [CHECKPOINT, NEXT, COPY, "other"] {
        let file = files.create(name).unwrap();
        file.write_all_at(0, &[Bytes::copy_from_slice(bytes)]).unwrap();
        file.sync_data().unwrap();
    }
    files
}

#[tokio::test]
async fn unfinished_files_are_deleted_and_a_checkpoint_counts_only_when_verified() {
    let ours = || KeyRange::new("b".into(), "c".into());
    let good = encode(&header(), &some_versions(), 2);
    let files = directory(&good);
    let checkpoints = open(&files, 7, ours()).unwrap();
    assert_eq!(files.list().unwrap(), [CHECKPOINT, "other"]);
    assert!(checkpoints.header().is_some() && checkpoints.verified().is_none());
    checkpoints.verify_existing(&Figures::default()).await;
    assert_eq!(checkpoints.verified().unwrap().header, header());
    assert!(checkpoints.wait_for_verified().await.is_some());

    let mut bad = good.clone();
    let offset = bad.len() / 2;
    bad[offset] ^= 1;
    let checkpoints = open(&directory(&bad), 7, ours()).unwrap();
    checkpoints.verify_existing(&Figures::default()).await;
    assert!(checkpoints.header().is_none() && checkpoints.wait_for_verified().await.is_none());
}

#[test]
fn foreign_checkpoints_are_not_overwritten_and_ones_with_fewer_keys_are_ignored() {
    let files = directory(&encode(&header(), &some_versions(), 2));
    let all = open(&files, 7, KeyRange::all()).unwrap();
    assert!(all.header().is_none(), "fewer keys");
    let other = open(&files, 8, KeyRange::point("b".into())).err().unwrap();
    assert!(matches!(other, CheckpointFault::OtherCluster { .. }), "{other}");
    let mut body = format::header(&header());
    body[12] = 99;
    let files = directory(&format::frame(body).0.concat());
    let other = open(&files, 7, KeyRange::point("b".into())).err().unwrap();
    assert!(
        matches!(other, CheckpointFault::UnknownFormat { found: 99 }),
        "{other}"
    );
}
