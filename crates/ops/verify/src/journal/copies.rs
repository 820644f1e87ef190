//! Compares the copies of a stream: all have the same committed entry at each position (I7, I8).
//! No I/O.

use meridian_rpc::internal::{Entry, FetchResponse, WriteRecord};
use meridian_rpc::write_set;
use meridian_types::{Lsn, NodeName, StreamId, Timestamp};

use crate::finding::{Finding, majority};

/// The last position that an answer says something about.
pub(super) fn reach(answer: &FetchResponse) -> Lsn {
    let base = answer.trimmed.and_then(|base| base.position);
    Lsn(base.map_or(answer.after_lsn + answer.entries.len() as u64, |base| base.lsn))
}

pub(super) struct Agreed {
    pub(super) entries: Vec<Entry>,
    /// The stream is read up to here.
    pub(super) through: Lsn,
    /// No copy has the entries any more. This was their last commit.
    pub(super) trimmed: Option<Timestamp>,
}

/// The entries as far as all answers reach, and not beyond `end`. Where copies differ, those of the
/// majority count. Each node trims by itself, so an entry need not be in all of them.
pub(super) fn reconcile(
    stream: StreamId,
    end: Lsn,
    copies: &[(NodeName, FetchResponse)],
    findings: &mut Vec<Finding>,
) -> Agreed {
    let through = copies.iter().map(|(_, answer)| reach(answer)).fold(end, Lsn::min);
    let holding = || copies.iter().filter(|(_, answer)| answer.trimmed.is_none());
    let Some(after) = holding().map(|(_, answer)| answer.after_lsn).min() else {
        let commits = copies.iter().filter_map(|(_, answer)| answer.trimmed);
        return Agreed {
            entries: Vec::new(),
            through,
            trimmed: commits.map(|base| Timestamp(base.last_commit)).min(),
        };
    };
    let (mut entries, mut nodes, mut found) = (Vec::new(), Vec::new(), Vec::new());
    for lsn in after + 1..=through.0 {
        nodes.clear();
        found.clear();
        for (node, answer) in holding() {
            let offset = lsn
                .checked_sub(answer.after_lsn + 1)
                .and_then(|offset| usize::try_from(offset).ok());
            if let Some(entry) = offset.and_then(|offset| answer.entries.get(offset)) {
                nodes.push(node);
                found.push(entry);
            }
        }
        let mut right = Some(0);
        if found.windows(2).any(|pair| pair[0] != pair[1]) {
            right = majority(&found);
            findings.push(difference(stream, lsn, &nodes, &found, right));
        }
        entries.extend(found.get(right.unwrap_or(0)).copied().cloned());
    }
    Agreed {
        entries,
        through,
        trimmed: None,
    }
}

fn difference(
    stream: StreamId,
    lsn: u64,
    nodes: &[&NodeName],
    found: &[&Entry],
    right: Option<usize>,
) -> Finding {
    let all = || nodes.iter().copied().zip(found.iter().copied());
    let described = all().map(|(node, entry)| {
        let (epoch, timestamp, checksum) = (entry.epoch, entry.timestamp, crc32c::crc32c(&entry.payload));
        format!("{node} has one of epoch {epoch} at {timestamp} with the checksum {checksum:08x}")
    });
    let described = described.collect::<Vec<_>>().join("; ");
    let wrong = all().filter(|(_, entry)| right.is_none_or(|right| found[right] != *entry));
    let finding = Finding::violation(
        "journal-copy",
        format!("entry {lsn} of stream {stream} differs (I8): {described}"),
    );
    let finding = finding.on(wrong.map(|(node, _)| node));
    match differing_write(found) {
        Some(write) => finding.of_key(write.key, write.value),
        None => finding,
    }
}

/// A write that not all of these entries have, or else any.
fn differing_write(entries: &[&Entry]) -> Option<WriteRecord> {
    let writes = |entry: &&Entry| {
        write_set::decode(entry.payload.clone())
            .unwrap_or_default()
            .writes
    };
    let all: Vec<Vec<WriteRecord>> = entries.iter().map(writes).collect();
    let is_common = |at: usize, write: &WriteRecord| all.iter().all(|writes| writes.get(at) == Some(write));
    let mut numbered = all.iter().flat_map(|writes| writes.iter().enumerate());
    let differing = numbered
        .find(|(at, write)| !is_common(*at, write))
        .map(|(_, write)| write);
    differing.or_else(|| all.iter().flatten().next()).cloned()
}
