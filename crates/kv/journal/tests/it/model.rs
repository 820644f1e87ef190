//! Random appends to one node whose disk is sometimes full, compared with a plain list.

use std::sync::Arc;

use meridian_journal::Config;
use meridian_journal::files::{Fault, MemoryFiles};
use meridian_journal::wal::format::Body;
use meridian_rpc::internal::append_reply::Result as Reply;
use meridian_rpc::internal::{AppendRequest, Entry};
use meridian_types::ClusterVersion;
use proptest::prelude::*;

use crate::support::*;

/// A quarter of a segment. Half of the payloads are larger.
const COMPRESSED_FROM_BYTES: usize = 2 << 10;

#[derive(Clone, Debug)]
struct Step {
    is_full: bool,
    /// The other replicas hold everything already, so the entries of this node are committed.
    is_committing: bool,
    messages: Vec<Message>,
    payload_bytes: usize,
    is_restart: bool,
}

/// Sent without waiting for the replies to earlier messages.
#[derive(Clone, Debug)]
struct Message {
    /// Sent by the owner of the next epoch.
    is_takeover: bool,
    /// How many of the last entries that owner lacks.
    replaced: usize,
    added: usize,
}

fn step() -> impl Strategy<Value = Step> {
    let message = (prop::bool::weighted(0.3), 0_usize..4, 0_usize..4);
    let message = message.prop_map(|(is_takeover, replaced, added)| Message {
        is_takeover,
        replaced,
        added,
    });
    let flags = (
        prop::bool::weighted(0.4),
        prop::bool::weighted(0.3),
        prop::bool::weighted(0.2),
    );
    let messages = prop::collection::vec(message, 1..5);
    (flags, messages, 0..2 * COMPRESSED_FROM_BYTES).prop_map(
        |((is_full, is_committing, is_restart), messages, payload_bytes)| Step {
            is_full,
            is_committing,
            messages,
            payload_bytes,
            is_restart,
        },
    )
}

fn last(log: &[Entry]) -> (u64, u64) {
    log.last().map_or((0, 0), |entry| (entry.epoch, entry.lsn))
}

/// Compresses only to half, so that the disk still fills.
fn payload(lsn: u64, bytes: usize) -> Vec<u8> {
    let noise = (lsn * 1_000..).flat_map(|number| crc32c::crc32c(&number.to_le_bytes()).to_le_bytes());
    std::iter::repeat_n(1, bytes / 2)
        .chain(noise)
        .take(bytes)
        .collect()
}

fn compressing_world() -> World {
    let mut world = World::default();
    world.sql.version = Some(ClusterVersion::LARGE_DATA);
    world
}

fn assert_large_entries_are_compressed(files: &MemoryFiles) {
    let (_, records) = crate::log::open(&files.after_power_loss(|| false)).unwrap();
    for record in records {
        if let Body::Entry(_, entry) = record {
            assert!(entry.payload.len() < COMPRESSED_FROM_BYTES);
        }
    }
}

/// The next append of an owner with this log, which the append extends. Replaces nothing up to
/// `committed`.
fn next_append(
    believed: &mut Vec<Entry>,
    epoch: u64,
    committed: u64,
    message: &Message,
    step: &Step,
) -> AppendRequest {
    if message.added > 0 && message.is_takeover {
        // An owner chooses the log to continue when its epoch begins.
        let is_open = |entry: &&Entry| entry.epoch < epoch && entry.lsn > committed;
        let older = believed
            .iter()
            .rev()
            .take(message.replaced)
            .take_while(is_open)
            .count();
        believed.truncate(believed.len() - older);
    }
    let prev = last(believed);
    let entries: Vec<Entry> = (1..=message.added as u64)
        .map(|offset| {
            commit(
                epoch,
                prev.1 + offset,
                &payload(prev.1 + offset, step.payload_bytes),
            )
        })
        .collect();
    believed.extend(entries.clone());
    let acked = if step.is_committing { 1_000_000 } else { 0 };
    let mut request = append(epoch, prev, entries, acked);
    // After a refusal, a node would take such a claim about itself for a sign of an older disk.
    request.acked.retain(|acked| acked.node != "j1");
    request
}

/// Applies the append as a correct node does.
fn apply(log: &mut Vec<Entry>, append: &AppendRequest) {
    let prev = append.prev.unwrap();
    assert_eq!(
        last(&log[..prev.lsn as usize]),
        (prev.epoch, prev.lsn),
        "accepted without the entry before it"
    );
    if !append.entries.is_empty() {
        log.truncate(prev.lsn as usize);
        log.extend(append.entries.clone());
    }
}

async fn run(steps: Vec<Step>, group_bytes: usize, tail_bytes: usize) {
    let config = Config {
        segment_bytes: 4 * COMPRESSED_FROM_BYTES as u64,
        group_bytes,
        tail_bytes,
        ..small_config()
    };
    let mut files = registered("j1", 1);
    let mut world = compressing_world();
    let mut node = world
        .try_start(config.clone(), "j1", Arc::new(files.clone()))
        .await
        .unwrap();
    let (mut link, mut epoch) = (Link::open(world.client("j1"), "a1").await, 1);
    let mut log: Vec<Entry> = Vec::new();
    let (mut committed, mut known_committed) = (0, 0);
    for step in steps {
        let room = if step.is_full {
            files.used_bytes()
        } else {
            u64::MAX
        };
        files.set_fault(Fault {
            capacity_bytes: Some(room),
            ..Fault::default()
        });
        let mut believed = log.clone();
        let mut appends: Vec<AppendRequest> = Vec::new();
        for message in &step.messages {
            epoch += u64::from(message.is_takeover);
            // What an earlier message of this step may commit is not replaced either.
            let keep = if step.is_committing && !appends.is_empty() {
                u64::MAX
            } else {
                committed
            };
            appends.push(next_append(&mut believed, epoch, keep, message, &step));
        }
        for append in &appends {
            link.send(vec![append.clone()], vec![]).await;
        }
        for append in &appends {
            match link.reply().await {
                Reply::Matched(matched) => {
                    apply(&mut log, append);
                    // An entry of the append's own epoch commits what is before it. The node may
                    // not notice when it hears of a higher epoch first.
                    if step.is_committing && matched.epoch == append.epoch && append.epoch == epoch {
                        committed = committed.max(matched.lsn);
                        known_committed = committed;
                    }
                }
                Reply::Invalid(why) => assert!(step.is_full && why.contains("disk full"), "{why}"),
                Reply::Mismatch(_) => assert!(step.is_full, "only a refused append can be missing"),
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(world.read_all("j1").await, log);
        let known = world.state("j1").await.committed_lsn;
        // A refused append still reports what the others have, and so which entries are committed.
        let highest = if step.is_committing {
            log.len() as u64
        } else {
            committed
        };
        assert!(
            known_committed <= known && known <= highest,
            "{known_committed} <= {known} <= {highest}"
        );
        (committed, known_committed) = (committed.max(known), known);
        if step.is_restart {
            files = files.after_power_loss(|| false);
            world = compressing_world();
            known_committed = 0;
            drop(node);
            node = world
                .try_start(config.clone(), "j1", Arc::new(files.clone()))
                .await
                .unwrap();
            link = Link::open(world.client("j1"), "a1").await;
            assert_eq!(world.read_all("j1").await, log);
        }
    }
    let expected = log.iter().map(|entry| entry.timestamp).max().unwrap_or_default();
    assert_eq!(world.state("j1").await.last_commit, expected);
    assert_large_entries_are_compressed(&files);
    drop(node);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(120))]

    #[test]
    fn a_node_holds_exactly_the_accepted_appends_despite_a_full_disk(
        steps in prop::collection::vec(step(), 1..12),
        is_grouped in any::<bool>(),
        is_in_memory in any::<bool>(),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(run(steps, if is_grouped { 8 << 20 } else { 1 }, if is_in_memory { 8 << 20 } else { 0 }));
    }
}
