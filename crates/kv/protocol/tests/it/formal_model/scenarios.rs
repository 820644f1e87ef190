//! The sizes of the model: which transactions run, for how long, and with which faults.

use super::invariants::{
    A_RECORD_IS_LOST, A_REFRESH, A_SUCCESSOR_CLOSES, A_SUCCESSOR_COMMITS, ALL_COMMIT, AN_ABORT,
    CLOSED_OVER_A_VOTE, TWO_COMMIT, Witness,
};
use super::state::Range::{A, B};
use super::state::{Committed, Range};

/// What a transaction does. It has read all of its keys.
#[derive(Clone, Copy)]
pub struct Program {
    /// The first of them is its home.
    pub writes: &'static [Range],
    /// Read for update, or by a serializable transaction.
    pub checks: &'static [Range],
    pub refresh: Option<Refresh>,
}

/// Who checks the time between the first snapshot and the start.
#[derive(Clone, Copy, PartialEq)]
pub enum Refresh {
    /// R25.
    ByOwners,
    /// R28.
    ByStorage,
}

#[derive(Clone, Copy)]
pub struct Scenario {
    pub name: &'static str,
    pub programs: &'static [Program],
    /// The clock runs from 1 to this. A lease lasts for 2 ticks, and a promise for 1.
    pub until: u64,
    /// In ticks.
    pub lead: u32,
    /// The ranges whose owners close.
    pub closes: &'static [Range],
    /// A range is taken over at most as often as it is named.
    pub takeovers: &'static [Range],
    pub renewals: u8,
    pub witnesses: &'static [Witness],
}

impl Program {
    pub fn home(&self) -> Range {
        self.writes[0]
    }

    pub fn keys(&self) -> impl Iterator<Item = Range> {
        self.writes.iter().chain(self.checks).copied()
    }

    pub fn crosses_ranges(&self) -> bool {
        self.writes.len() + self.checks.len() > 1
    }

    const fn writing(writes: &'static [Range]) -> Self {
        Self {
            writes,
            checks: &[],
            refresh: None,
        }
    }

    const fn checking(self, checks: &'static [Range]) -> Self {
        Self { checks, ..self }
    }

    const fn refreshed(self, by: Refresh) -> Self {
        Self {
            refresh: Some(by),
            ..self
        }
    }
}

impl Scenario {
    pub fn writes(&self, commit: &Committed, key: Range) -> bool {
        self.programs[commit.attempt.txn].writes.contains(&key)
    }
}

const PLAIN: Scenario = Scenario {
    name: "",
    programs: &[],
    until: 2,
    lead: 0,
    closes: &[],
    takeovers: &[],
    renewals: 0,
    witnesses: &[],
};

/// Two commits across the same ranges, with different homes.
const CROSSING: Scenario = Scenario {
    name: "crossing",
    programs: &[Program::writing(&[A, B]), Program::writing(&[B, A])],
    until: 3,
    lead: 1,
    closes: &[A, B],
    witnesses: &[ALL_COMMIT, AN_ABORT],
    ..PLAIN
};

/// A commit across ranges meets a writer at its participant.
const WRITER: Scenario = Scenario {
    name: "writer",
    programs: &[Program::writing(&[A, B]), Program::writing(&[B])],
    until: 3,
    closes: &[B],
    witnesses: &[ALL_COMMIT, AN_ABORT],
    ..PLAIN
};

/// The same, but the participant only holds a checked read.
const READER: Scenario = Scenario {
    name: "reader",
    programs: &[Program::writing(&[A]).checking(&[B]), Program::writing(&[B])],
    until: 3,
    takeovers: &[B],
    witnesses: &[ALL_COMMIT, AN_ABORT],
    ..PLAIN
};

/// Both ranges close during a commit. Leases end, and one is renewed.
const CLOSING: Scenario = Scenario {
    name: "closing",
    programs: &[Program::writing(&[A, B])],
    until: 4,
    closes: &[A, B],
    renewals: 1,
    witnesses: &[CLOSED_OVER_A_VOTE, AN_ABORT],
    ..PLAIN
};

/// Two writers of one key, and a takeover.
const TAKEOVER: Scenario = Scenario {
    name: "takeover",
    programs: &[Program::writing(&[A]), Program::writing(&[A])],
    until: 3,
    takeovers: &[A],
    witnesses: &[ALL_COMMIT, A_SUCCESSOR_COMMITS, A_RECORD_IS_LOST],
    ..PLAIN
};

/// The replaced owner goes on closing.
const OLD_OWNER: Scenario = Scenario {
    name: "old-owner",
    programs: &[Program::writing(&[A])],
    until: 4,
    closes: &[A],
    takeovers: &[A],
    witnesses: &[A_SUCCESSOR_COMMITS, A_RECORD_IS_LOST],
    ..PLAIN
};

/// The participant is taken over, and closes (R19).
const LOST_VOTER: Scenario = Scenario {
    name: "lost-voter",
    programs: &[Program::writing(&[A, B])],
    closes: &[B],
    takeovers: &[B],
    until: 3,
    witnesses: &[A_SUCCESSOR_CLOSES, AN_ABORT],
    ..PLAIN
};

/// The home is taken over while the participant closes.
const LOST_HOME: Scenario = Scenario {
    name: "lost-home",
    programs: &[Program::writing(&[A, B])],
    closes: &[B],
    takeovers: &[A],
    until: 3,
    witnesses: &[CLOSED_OVER_A_VOTE, A_RECORD_IS_LOST, AN_ABORT],
    ..PLAIN
};

/// A second snapshot that the owners check (R25), and a takeover.
const REFRESH: Scenario = Scenario {
    name: "refresh",
    programs: &[
        Program::writing(&[A, B]).refreshed(Refresh::ByOwners),
        Program::writing(&[B]),
    ],
    until: 3,
    takeovers: &[B],
    witnesses: &[ALL_COMMIT, A_REFRESH],
    ..PLAIN
};

/// A second snapshot that a lagging storage node validates (R28).
const VALIDATION: Scenario = Scenario {
    name: "validation",
    programs: &[
        Program::writing(&[B]).refreshed(Refresh::ByStorage),
        Program::writing(&[A, B]),
    ],
    closes: &[B],
    until: 3,
    witnesses: &[ALL_COMMIT, A_REFRESH],
    ..PLAIN
};

/// Write skew across ranges, with a concurrent third writer.
const THREE: Scenario = Scenario {
    name: "three",
    programs: &[
        Program::writing(&[A]).checking(&[B]),
        Program::writing(&[B]).checking(&[A]),
        Program::writing(&[B]),
    ],
    until: 3,
    witnesses: &[TWO_COMMIT, AN_ABORT],
    ..PLAIN
};

pub const SMALL: [Scenario; 11] = [
    THREE, CROSSING, WRITER, READER, CLOSING, TAKEOVER, OLD_OWNER, LOST_VOTER, LOST_HOME, REFRESH, VALIDATION,
];

pub const LARGE: [Scenario; 3] = [
    Scenario {
        name: "both-lost",
        until: 2,
        takeovers: &[A, B],
        ..LOST_VOTER
    },
    Scenario {
        name: "writer-and-lost-voter",
        takeovers: &[B],
        ..WRITER
    },
    Scenario {
        name: "two-takeovers",
        takeovers: &[A, A],
        until: 3,
        ..OLD_OWNER
    },
];
