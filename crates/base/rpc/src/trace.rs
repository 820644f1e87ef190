//! Puts the hops of a trace into words, and on a time axis.

use crate::v1::hop::Kind;
use crate::v1::{Hop, Trace};

impl Hop {
    /// Its stable name, such as `commit_wait`.
    pub fn name(&self) -> String {
        self.kind().as_str_name().to_ascii_lowercase()
    }

    /// What the step waits for, in a few words.
    pub fn description(&self) -> String {
        let location = match self.region.as_str() {
            "" => self.node.clone(),
            region => format!("{} in region {region}", self.node),
        };
        let stream = self.stream;
        match self.kind() {
            Kind::Call => "the answer of the router, as measured here".to_owned(),
            Kind::Network => "the network: the part of the step above that no node measured".to_owned(),
            Kind::Get => "the query processor: reading keys".to_owned(),
            Kind::ScanPage => "the query processor: reading a page of a scan".to_owned(),
            Kind::Commit => "the query processor: committing".to_owned(),
            Kind::Snapshot => "the timestamp of the snapshot".to_owned(),
            Kind::Storage => format!("a read at {location}"),
            Kind::ClosedWait => "the owner's promise that no earlier commit is missing (R5)".to_owned(),
            Kind::Evaluate => "looking up the keys".to_owned(),
            Kind::UncertaintyWait => "the clock to pass the timestamps that were read (R4)".to_owned(),
            Kind::Plan => "encoding the writes and grouping them by range".to_owned(),
            Kind::FindOwners => "finding the owners of the ranges".to_owned(),
            Kind::Home => format!("the decision of {location}, the owner of stream {stream}"),
            Kind::Queue => "its turn in the owner's queue".to_owned(),
            Kind::Decide => "the owner's check for conflicts".to_owned(),
            Kind::Votes => "the votes of the owners of all other ranges".to_owned(),
            Kind::Vote => format!("the vote of {location}, the owner of stream {stream}"),
            Kind::Journal => match self.by.as_slice() {
                [] => "a majority of the journal nodes to store the record".to_owned(),
                by => format!(
                    "a majority of the journal nodes to store the record: {}",
                    by.join(", ")
                ),
            },
            Kind::Learn => format!(
                "the message from {} that the record is durable",
                self.by.join(", ")
            ),
            Kind::Prepare => format!("the reply of {location} to the prepare request for stream {stream}"),
            Kind::CommitWait => "the clock to pass the commit's timestamp (R3)".to_owned(),
            Kind::Collect => "the measurements of the owner, only because of the trace".to_owned(),
            Kind::Retry => "another attempt, after one that was refused or lost".to_owned(),
            Kind::Unspecified => "a step that this version does not know".to_owned(),
        }
    }
}

/// Where the next part of a hop begins.
#[derive(Clone, Copy, Default)]
struct Cursor {
    /// One that follows the part before it.
    sequential_us: u64,
    /// One that runs in parallel with its neighbours.
    parallel_us: u64,
}

impl Trace {
    /// When each hop begins, in microseconds after the first.
    ///
    /// Only durations are measured, so the parts of a hop follow one another from its beginning.
    /// The time on the network is one part for both directions.
    pub fn starts_us(&self) -> Vec<u64> {
        let mut top = Cursor::default();
        let mut enclosing: Vec<(u32, Cursor)> = Vec::new();
        let mut starts = Vec::with_capacity(self.hops.len());
        for hop in &self.hops {
            enclosing.retain(|(depth, _)| *depth < hop.depth);
            let cursor = enclosing.last_mut().map_or(&mut top, |(_, cursor)| cursor);
            let start = match hop.beside {
                true => cursor.parallel_us,
                false => cursor.sequential_us,
            };
            if !hop.beside {
                cursor.sequential_us = start.saturating_add(hop.duration_us);
                // The prepares are sent together with the attempt, but listed when they end.
                let attempt = [Kind::Home, Kind::Learn, Kind::CommitWait, Kind::Collect];
                if !attempt.contains(&hop.kind()) {
                    cursor.parallel_us = cursor.sequential_us;
                }
            }
            let first = Cursor {
                sequential_us: start,
                parallel_us: start,
            };
            enclosing.push((hop.depth, first));
            starts.push(start);
        }
        starts
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn hop(kind: Kind, depth: u32, duration_us: u64) -> Hop {
        Hop {
            kind: kind.into(),
            depth,
            duration_us,
            beside: matches!(kind, Kind::Prepare | Kind::Vote),
            ..Hop::default()
        }
    }

    #[test]
    fn every_kind_has_a_description_and_a_stable_name() {
        let kinds: Vec<Kind> = (0..).map_while(|kind| Kind::try_from(kind).ok()).collect();
        assert!(kinds.len() > 20);
        let words: BTreeSet<String> = kinds.iter().map(|kind| hop(*kind, 0, 0).description()).collect();
        assert_eq!(words.len(), kinds.len());
        assert_eq!(hop(Kind::CommitWait, 0, 0).name(), "commit_wait");
    }

    #[test]
    fn parts_follow_one_another_and_prepares_begin_with_their_attempt() {
        let expected = [
            (hop(Kind::Commit, 0, 1_000), 0),
            (hop(Kind::Plan, 1, 10), 0),
            (hop(Kind::Prepare, 1, 40), 10),
            (hop(Kind::Home, 1, 90), 10),
            (hop(Kind::Retry, 1, 100), 100),
            (hop(Kind::Home, 1, 500), 200),
            (hop(Kind::Queue, 2, 5), 200),
            (hop(Kind::Votes, 2, 300), 205),
            (hop(Kind::Vote, 3, 300), 205),
            (hop(Kind::Decide, 4, 7), 205),
            (hop(Kind::Vote, 3, 100), 205),
            (hop(Kind::Decide, 2, 20), 505),
            (hop(Kind::Learn, 1, 200), 700),
            (hop(Kind::Prepare, 1, 600), 200),
            (hop(Kind::CommitWait, 1, 100), 900),
            (hop(Kind::Get, 0, 1), 1_000),
        ];
        let (hops, starts): (Vec<Hop>, Vec<u64>) = expected.into_iter().unzip();
        assert_eq!(Trace { hops, left_out: 0 }.starts_us(), starts);
    }
}
