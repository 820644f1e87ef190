//! Prints where the time of one transaction went.

use std::io;

use meridian_client::{Hop, HopKind, Trace};
use serde_json::{Map, Value, json};

use crate::output::{Format, Printer};

/// Prints the steps in the order of time. The parts of a step are indented below it.
pub fn print(printer: &mut Printer, trace: &Trace) -> io::Result<()> {
    match printer.format() {
        Format::Json => printer.object(object(trace)),
        Format::Csv => {
            let header = [
                "hop",
                "depth",
                "beside",
                "duration_us",
                "node",
                "region",
                "stream",
                "by",
            ];
            let rows: Vec<Vec<String>> = trace.hops.iter().map(record).collect();
            printer.columns(None, &header, &rows)
        }
        Format::Table | Format::Raw => {
            let rows: Vec<Vec<String>> = trace.hops.iter().map(row).collect();
            printer.columns(None, &["step", "ms", "what it waited for"], &rows)?;
            match trace.left_out {
                0 => Ok(()),
                more => printer.text(&format!("{more} more steps were left out")),
            }
        }
    }
}

/// The stable name of a hop.
fn name(hop: &Hop) -> String {
    hop.kind().as_str_name().to_ascii_lowercase()
}

fn row(hop: &Hop) -> Vec<String> {
    let indent = "  ".repeat(usize::try_from(hop.depth).unwrap_or_default().min(8));
    // Steps that run in parallel do not add up to their whole.
    let mark = if hop.beside { "| " } else { "" };
    vec![
        format!("{indent}{mark}{}", name(hop).replace('_', " ")),
        milliseconds(hop.duration_us),
        sentence(hop),
    ]
}

/// Milliseconds with three decimals, right-aligned for values below a thousand seconds.
fn milliseconds(us: u64) -> String {
    format!("{:>6}.{:03}", us / 1_000, us % 1_000)
}

fn record(hop: &Hop) -> Vec<String> {
    vec![
        name(hop),
        hop.depth.to_string(),
        hop.beside.to_string(),
        hop.duration_us.to_string(),
        hop.node.clone(),
        hop.region.clone(),
        hop.stream.to_string(),
        hop.by.join(" "),
    ]
}

fn object(trace: &Trace) -> Map<String, Value> {
    let hops: Vec<Value> = trace
        .hops
        .iter()
        .map(|hop| {
            json!({
                "hop": name(hop),
                "depth": hop.depth,
                "beside": hop.beside,
                "duration_us": hop.duration_us,
                "node": hop.node,
                "region": hop.region,
                "stream": hop.stream,
                "by": hop.by,
                "what": sentence(hop),
            })
        })
        .collect();
    let trace = json!({ "hops": hops, "left_out": trace.left_out });
    Map::from_iter([("trace".to_owned(), trace)])
}

/// What the step waits for, in a few words.
fn sentence(hop: &Hop) -> String {
    let location = match hop.region.as_str() {
        "" => hop.node.clone(),
        region => format!("{} in region {region}", hop.node),
    };
    let stream = hop.stream;
    match hop.kind() {
        HopKind::Call => "the answer of the router, as measured here".to_owned(),
        HopKind::Network => "the network: the part of the step above that no node measured".to_owned(),
        HopKind::Get => "the query processor: reading keys".to_owned(),
        HopKind::ScanPage => "the query processor: reading a page of a scan".to_owned(),
        HopKind::Commit => "the query processor: committing".to_owned(),
        HopKind::Snapshot => "the timestamp of the snapshot".to_owned(),
        HopKind::Storage => format!("a read at {location}"),
        HopKind::ClosedWait => "the owner's promise that no earlier commit is missing (R5)".to_owned(),
        HopKind::Evaluate => "looking up the keys".to_owned(),
        HopKind::UncertaintyWait => "the clock to pass the timestamps that were read (R4)".to_owned(),
        HopKind::Plan => "encoding the writes and grouping them by range".to_owned(),
        HopKind::FindOwners => "finding the owners of the ranges".to_owned(),
        HopKind::Home => format!("the decision of {location}, the owner of stream {stream}"),
        HopKind::Queue => "its turn in the owner's queue".to_owned(),
        HopKind::Decide => "the owner's check for conflicts".to_owned(),
        HopKind::Votes => "the votes of the owners of all other ranges".to_owned(),
        HopKind::Vote => format!("the vote of {location}, the owner of stream {stream}"),
        HopKind::Journal => match hop.by.as_slice() {
            [] => "a majority of the journal nodes to store the record".to_owned(),
            by => format!(
                "a majority of the journal nodes to store the record: {}",
                by.join(", ")
            ),
        },
        HopKind::Learn => format!(
            "the message from {} that the record is durable",
            hop.by.join(", ")
        ),
        HopKind::Prepare => format!("the reply of {location} to the prepare request for stream {stream}"),
        HopKind::CommitWait => "the clock to pass the commit's timestamp (R3)".to_owned(),
        HopKind::Collect => "the measurements of the owner, only because of the trace".to_owned(),
        HopKind::Retry => "another attempt, after one that was refused or lost".to_owned(),
        HopKind::Unspecified => "a step that this version of kv-cli does not know".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hop(kind: HopKind, depth: u32, duration_us: u64) -> Hop {
        Hop {
            kind: kind.into(),
            depth,
            duration_us,
            ..Hop::default()
        }
    }

    #[test]
    fn parts_are_indented_and_have_microseconds() {
        assert_eq!(
            row(&hop(HopKind::Call, 0, 12_345_678))[..2],
            ["call", " 12345.678"]
        );
        let vote = Hop {
            node: "adj-b".to_owned(),
            region: "b".to_owned(),
            stream: 2,
            beside: true,
            ..hop(HopKind::Vote, 3, 7)
        };
        assert_eq!(
            row(&vote),
            [
                "      | vote",
                "     0.007",
                "the vote of adj-b in region b, the owner of stream 2"
            ]
        );
    }

    #[test]
    fn every_kind_has_a_description_and_a_stable_name() {
        let kinds: Vec<HopKind> = (0..).map_while(|kind| HopKind::try_from(kind).ok()).collect();
        assert!(kinds.len() > 20);
        let words: std::collections::BTreeSet<String> =
            kinds.iter().map(|kind| sentence(&hop(*kind, 0, 0))).collect();
        assert_eq!(words.len(), kinds.len());
        assert_eq!(name(&hop(HopKind::CommitWait, 0, 0)), "commit_wait");
    }
}
